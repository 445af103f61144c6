//! Moves, drains and drills on real nodes whose standby cannot run the package.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::Value;

use crate::support::bench::{Bench, PATIENCE};

fn pair() -> Option<Bench> {
    let bench = Bench::founded(&["n1", "n2"])?;
    bench.join("n2");
    bench.until("the cluster is at the newest level", || {
        bench.cluster()["cluster"]["level"] == pkgctl::engine::Level::PROGRAM.0
    });
    Some(bench)
}

fn run(bench: &Bench, name: &str, settings: &str) {
    let file = bench.lab.scratch().join(format!("{name}.toml"));
    fs::write(&file, format!("name = '{name}'\nnodes = ['n1', 'n2']\n{settings}")).unwrap();
    bench.ctl("n1", &["init", name, "-f", file.to_str().unwrap()]);
    bench.ctl("n1", &["run", name]);
}

/// A program that fails on a node while the file `NAME-broken-NODE` exists.
fn program(bench: &Bench, name: &str) -> String {
    let flag = bench.lab.scratch().join(format!("{name}-broken-$PKG_NODE"));
    let line = format!("while [ ! -e {} ]; do sleep 0.1; done; exit 1", flag.display());
    format!("[[resource]]\nkind = 'program'\nrestarts = 0\ncommand = ['/bin/sh', '-c', '{line}']\n")
}

fn view(bench: &Bench, name: &str) -> Value {
    serde_json::from_str::<Value>(&bench.ctl("n1", &["--json", "status", name])).unwrap()["view"].take()
}

fn runs_on(bench: &Bench, name: &str, node: &str) -> bool {
    let view = view(bench, name);
    view["state"] == "running" && view["owner"] == node
}

#[track_caller]
fn fails(bench: &Bench, words: &[&str], code: i32, text: &str) {
    let (actual, output) = bench.try_ctl("n1", words);
    assert!(actual == code && output.contains(text), "{words:?} exited with {actual}: {output}");
}

#[lab]
fn no_command_stops_a_package_for_a_standby_that_is_not_ready() {
    let Some(bench) = pair() else { return };
    bench.run_package(&["n1", "n2"]);
    let token = bench.token();
    let ip = |verb: &str| {
        let line =
            format!("PATH=$PATH:/usr/sbin:/sbin; ip addr {verb} {}/24 dev eth0", pkgctl::lab::floating_address(0));
        assert!(bench.lab.run_in("n2", &["/bin/sh", "-c", &line], PATIENCE).unwrap().success());
    };
    ip("add");
    let problem = "is already on eth0";
    fails(&bench, &["node", "drain", "n1"], 1, problem);
    fails(&bench, &["node", "drain", "n1", "--no-wait"], 1, problem);
    fails(&bench, &["node", "leave"], 1, problem);
    fails(&bench, &["move", "testpkg1"], 4, problem);
    fails(&bench, &["drill", "testpkg1", "--yes-i-know", "testpkg1"], 4, problem);
    for words in [&["status"][..], &["why", "testpkg1"]] {
        assert!(bench.ctl("n2", words).contains(problem), "{words:?}");
    }
    assert!(bench.ctl("n2", &["plan", "--drain", "n1"]).contains("no package would move"));
    assert_eq!(bench.token(), token);
    ip("del");
    bench.ctl_briefly("n1", &["node", "drain", "n1"]);
    assert!(runs_on(&bench, "testpkg1", "n2"));
    fails(&bench, &["node", "drain", "n2"], 1, "n1 was drained");
    bench.ctl("n1", &["node", "drain", "n2", "--force"]);
    assert!(view(&bench, "testpkg1")["owner"].is_null());
    bench.ctl("n1", &["node", "undrain", "n1"]);
    bench.until("the package starts again", || runs_on(&bench, "testpkg1", "n1"));
}

#[lab]
fn a_missing_program_is_noticed_in_the_background_and_force_overrides_the_preflight() {
    let Some(bench) = pair() else { return };
    let path = bench.lab.scratch().join("sleep");
    symlink("/bin/sleep", &path).unwrap();
    run(&bench, "db", &program(&bench, "db"));
    run(&bench, "app", &format!("with = ['db']\n[[resource]]\nkind = 'program'\ncommand = [{path:?}, '1000']\n"));
    fs::remove_file(&path).unwrap();
    let warns = || bench.ctl("n1", &["status"]).contains("'app' cannot start on n2");
    bench.until("status warns of the standby", warns);
    let detail: Value = serde_json::from_str(&bench.ctl("n1", &["--json", "status", "app"])).unwrap();
    let events: Vec<_> = serde_json::from_value(detail["events"].clone()).unwrap();
    let notices =
        pkgctl::engine::reporting::notice::Choice::default().notices(events.iter(), pkgctl::engine::LogIndex(0));
    assert!(notices.iter().any(|notice| notice.sentence.contains("n2 cannot start the package")), "{notices:?}");
    fails(&bench, &["move", "db"], 4, "would leave the dependent package 'app' down");
    symlink("/bin/sleep", &path).unwrap();
    bench.until("the warning is withdrawn", || !warns());

    bench.ctl("n1", &["stop", "app", "--node", "n2"]);
    fails(&bench, &["move", "db"], 4, "--force");
    bench.ctl("n1", &["move", "db", "--force"]);
    assert!(runs_on(&bench, "db", "n2") && view(&bench, "app")["owner"].is_null());

    let said = bench.ctl("n1", &["move", "db", "--verbose"]);
    assert!(said.contains("  running on n1"), "{said}");
    bench.until("the dependent runs again", || runs_on(&bench, "app", "n1"));
    let (drill, token) = (["drill", "db", "--yes-i-know", "db", "--target", "60s"], view(&bench, "db")["token"].take());
    fails(&bench, &drill, 4, "would leave the dependent package 'app' down");
    assert_eq!(view(&bench, "db")["token"], token);
    bench.ctl("n1", &[&drill[..], &["--force"]].concat());
    assert!(runs_on(&bench, "db", "n1") && view(&bench, "db")["token"].as_u64() > token.as_u64());
    bench.until("the dependent runs after the drill", || runs_on(&bench, "app", "n1"));
    fails(&bench, &["node", "leave"], 1, "would leave the dependent package 'app' down");
    assert!(runs_on(&bench, "db", "n1") && runs_on(&bench, "app", "n1"));
    bench.ctl("n1", &["node", "leave", "--force"]);
    assert!(runs_on(&bench, "db", "n2") && view(&bench, "app")["owner"].is_null());
}

#[lab]
fn an_update_that_drops_the_owner_suggests_only_a_move_that_works() {
    let Some(bench) = pair() else { return };
    run(&bench, "db", &program(&bench, "db"));
    let file = bench.lab.scratch().join("db.toml");
    fs::write(&file, format!("name = 'db'\nnodes = ['n2']\n{}", program(&bench, "db"))).unwrap();
    let update = ["init", "db", "--update", "-f", file.to_str().unwrap()];
    bench.ctl("n1", &["node", "drain", "n2"]);
    let (code, said) = bench.try_ctl("n1", &update);
    assert!(code != 0 && said.contains("keep n1 in the list") && !said.contains("pkgctl move"), "{said}");
    bench.ctl("n1", &["node", "undrain", "n2"]);
    let (_, said) = bench.try_ctl("n1", &update);
    let suggested = said.split('`').find(|text| text.starts_with("pkgctl move")).expect(&said);
    bench.ctl("n1", &suggested.split(' ').skip(1).collect::<Vec<_>>());
    bench.ctl("n1", &update);
}

#[lab]
fn a_start_that_fails_is_undone_and_a_failing_companion_moves_with_its_base() {
    let Some(bench) = pair() else { return };
    run(&bench, "db", &program(&bench, "db"));
    run(&bench, "app", &format!("with = ['db']\n{}", program(&bench, "app")));
    let both_on = |node| runs_on(&bench, "db", node) && runs_on(&bench, "app", node);
    for (broken, words, text) in
        [("db", &["node", "drain", "n1"][..], "still running on n1"), ("app", &["move", "db"], "did not start on n2")]
    {
        let flag = bench.lab.scratch().join(format!("{broken}-broken-n2"));
        fs::write(&flag, "").unwrap();
        fails(&bench, words, 1, text);
        assert!(both_on("n1"), "{words:?}");
        fs::remove_file(&flag).unwrap();
        bench.ctl("n1", &["node", "undrain", "n1"]);
        bench.ctl("n1", &["run", broken]);
    }

    // No check detects this failure, so the commands report it from the failed start.
    let flag = bench.lab.scratch().join("db-broken-n2");
    fs::write(&flag, "").unwrap();
    fails(&bench, &["move", "db"], 1, "on n2: program");
    fails(&bench, &["doctor"], 1, "'db' has failed on n2");
    bench.until("why shows the backoff", || bench.ctl("n1", &["why", "db"]).contains("automatic moves avoid"));
    fs::remove_file(&flag).unwrap();
    bench.ctl("n1", &["run", "db"]);
    assert!(!bench.try_ctl("n1", &["doctor"]).1.contains("has failed on"));

    // The package returns by itself, so the drill suggests no move.
    fs::write(&flag, "").unwrap();
    fails(&bench, &["drill", "db", "--yes-i-know", "db"], 1, "before the drill, it ran on n1");
    fs::remove_file(&flag).unwrap();
    bench.ctl("n1", &["run", "db"]);

    fs::write(bench.lab.scratch().join("app-broken-n1"), "").unwrap();
    bench.until("both have moved", || both_on("n2"));
}
