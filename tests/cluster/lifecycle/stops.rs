//! Planned stops: servers behind wrappers exit gracefully, and every use of force is reported.

use std::fs;

use serde_json::Value;

use crate::support::bench::Bench;
use crate::support::packages::script;

/// Takes `$2` seconds to shut down, and records in `$1` whether its worker was left alone until then.
const SERVER: &str = r#"sleep 1000 & worker=$!
trap 'sleep $2 && grep -q sleeping /proc/$worker/status && echo clean >>$1; kill $worker; exit' TERM
: >$1; wait"#;

#[lab]
fn servers_behind_wrappers_and_stop_commands_exit_gracefully() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let server = script(&bench, "server", SERVER);
    // Recognized by its name. The real one needs root, and kills two seconds later.
    let su = bench.lab.scratch().join("su");
    fs::copy("/bin/sh", &su).unwrap();
    let wrappers = [
        ("plain", format!("{server} $0.out 0.2; true"), "60s"),
        ("nested", format!("sh -c \"{server} $0.out 0.2; true\"; true"), "60s"),
        (
            "switching",
            format!("exec {} -c 'trap \"kill -9 \\$!\" TERM; {server} $0.out 0.2 & wait' $0", su.display()),
            "60s",
        ),
        (
            "trapping",
            "trap : TERM; sh -c 'trap \"echo clean >>$0; exit\" TERM; : >$0; sleep 1000 & wait' $0.out".to_owned(),
            "4s",
        ),
        ("control", format!("case $1 in start) {server} $0.out 0.2 & ;; status) test -e $0.out ;; esac"), "60s"),
    ];
    let resources = wrappers.iter().map(|(name, text, timeout)| {
        let path = script(&bench, name, text);
        let kind = match *name {
            "control" => format!("kind = 'script'\nscript = '{path}'"),
            _ => format!("kind = 'program'\ncommand = ['{path}']"),
        };
        format!("[[resource]]\nname = '{name}'\nstop_timeout = '{timeout}'\n{kind}\n")
    });
    bench.run_definition(&format!("name = 'testpkg1'\nnodes = ['n1']\n{}", resources.collect::<String>()));
    let result = |name: &str| fs::read_to_string(bench.lab.scratch().join(format!("{name}.out")));
    bench.until("all traps are set", || wrappers.iter().all(|(name, ..)| result(name).is_ok()));

    let output = bench.ctl("n1", &["halt", "testpkg1"]);
    assert!(!output.contains("by force"), "{output}");
    for (name, ..) in wrappers {
        assert_eq!(result(name).unwrap(), "clean\n", "{name}");
    }
}

#[lab]
fn a_forced_stop_is_reported_by_the_command_the_log_and_the_history() {
    let Some(bench) = Bench::founded(&["n1", "n2"]) else { return };
    bench.join("n2");
    let wrapper = script(&bench, "wrapper", "(trap '' TERM; : >$0.$PKG_TOKEN; exec sleep 1000); true");
    bench.run_definition(&format!(
        "name = 'testpkg1'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'program'\ncommand = ['{wrapper}']\n\
         stop_timeout = '1s'\ncheck = {{ command = ['/bin/sh', '-c', 'test -e {wrapper}.$PKG_TOKEN'] }}\n"
    ));
    for command in ["move", "logs", "history"] {
        // `history` wraps long lines.
        let output = bench.ctl("n1", &[command, "testpkg1"]).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(output.contains("ended by force: processes were still running"), "{command}: {output}");
    }
    for (command, node) in [(&["--json", "node", "drain", "n2"][..], "n2"), (&["--json", "halt", "testpkg1"], "n1")] {
        let answer: Value = serde_json::from_str(&bench.ctl("n1", command)).unwrap();
        let forced = answer["forced"].as_array().unwrap();
        assert!(forced.len() == 1 && forced[0]["node"] == node && forced[0]["resource"] == "program", "{answer}");
    }
    let events: Vec<_> = serde_json::from_value(bench.package()["events"].clone()).unwrap();
    let notices =
        pkgctl::engine::reporting::notice::Choice::default().notices(events.iter(), pkgctl::engine::LogIndex(0));
    assert_eq!(notices.iter().filter(|notice| notice.events.contains("forced")).count(), 3, "{notices:?}");
    assert!(events.iter().any(|event| event.why.to_string() == "n1 stopped the package by force"), "{events:?}");
}
