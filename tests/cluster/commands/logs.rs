//! `pkgctl logs` finds the owner's log, selects lines across rotations, knows when each was captured, and merges the logs
//! of all nodes.

use std::fs;

use crate::support::commands::{expect, run, run_script};
use crate::support::http::get;
use crate::support::packages::{cluster, program, script, start};

#[lab]
fn logs_follows_a_package_across_nodes_and_rotations() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    start(&bench, "web", &program("web", &["/bin/sh", "-c", "echo serving-from-$PKG_NODE; exec sleep 1001"]));
    bench.until("n3 shows the owner's log", || run(&bench, "n3", "logs web").1.contains("serving-from-n1"));
    expect(run(&bench, "n3", "logs web"), 0, "showing that of its owner, n1");
    let follow_a_move = "exec 3< <(exec $PKGCTL logs web -f 2>&1); read -r _ <&3; $PKGCTL move web --to n2; \
                         grep -m1 'is now on' <&3; kill $!";
    expect(run_script(&bench, "n1", follow_a_move), 0, "is now on n2");
    expect(run(&bench, "n1", "logs web"), 0, "`pkgctl logs web --node n2`");
    expect(run(&bench, "n1", "logs web --tail 20"), 0, "use `-n 20`");
    expect(run(&bench, "n1", "logs web --all-nodes -f"), 2, "cannot be used with");
    bench.until("both sides are shown in order", || {
        let merged = bench.ctl("n3", &["logs", "web", "--all-nodes", "--since", "1h"]);
        merged.split_once("n1 | serving-from-n1").is_some_and(|(_, later)| later.contains("n2 | serving-from-n2"))
    });

    // The only timestamp is two files and several responses before the end.
    let directory = bench.lab.place("n3").disk.join("var/log/pkgctl/packages");
    let output: Vec<String> = (0..60_000).map(|number| format!("line {number}\n")).collect();
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("web.log.2"), "2020-01-01T00:00:00.000Z pkgctl: starting\n").unwrap();
    fs::write(directory.join("web.log.1"), output.concat() + "split ").unwrap();
    fs::write(directory.join("web.log"), "line\n").unwrap();
    assert_eq!(bench.ctl("n1", &["logs", "web", "--node", "n3", "-n", "2"]), "line 59999\nsplit line\n");
    let first = run_script(&bench, "n1", "$PKGCTL logs web --node n3 -n 50000 | head -n 1");
    assert_eq!(first, (0, "line 10001\n".to_owned()));
    let timed = bench.ctl("n1", &["logs", "web", "--node", "n3", "-n", "1", "--since", "2020-01-01T00:00Z"]);
    assert_eq!(timed, "split line\n");
    let merged = bench.ctl("n1", &["logs", "web", "--all-nodes"]);
    assert!(merged.starts_with("n3 | line 59901\n"), "{merged}");
    expect(run(&bench, "n1", "--json logs web --all-nodes"), 0, r#""time":"2020-01-01T00:00:00.000Z""#);

    fs::remove_file(directory.join("web.log")).unwrap();
    fs::create_dir(directory.join("web.log")).unwrap();
    let partial = run(&bench, "n1", "logs web --all-nodes");
    expect(partial.clone(), 5, "warning: n3: cannot read the log");
    expect(partial, 5, "n2 | serving-from-n2");
}

#[lab]
fn a_follower_gets_the_lines_that_were_written_just_before_a_rotation() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let more = bench.lab.scratch().join("more");
    let printer =
        format!("seq 10000; until [ -e {} ]; do sleep 0.02; done; echo unread; exec sleep 1001", more.display());
    start(&bench, "web", &program("web", &["/bin/sh", &script(&bench, "printer", &printer)]));
    let path = bench.lab.place("n1").disk.join("var/log/pkgctl/packages/web.log");
    let text = || fs::read_to_string(&path).unwrap_or_default();
    let length = || fs::metadata(&path).unwrap().len();
    bench.until("the first lines are written", || text().contains("10000\n"));
    let offset = length();
    fs::write(&more, "").unwrap();
    bench.until("the last line is written", || text().contains("unread\n"));
    fs::File::options().write(true).open(&path).unwrap().set_len(17 << 20).unwrap();
    bench.until("the log is rotated", || length() < offset);

    for node in ["n1", "n2"] {
        let follow =
            |offset: u64| get(&bench, node, &format!("/v1/packages/web/log?node=n1&within_ms=1&offset={offset}")).body;
        assert!(String::from_utf8_lossy(&follow(offset)).contains("unread\n"), "through {node}");
        assert!(!follow(17 << 20).contains(&0), "the end of the copy leads to the new log");
    }
}

#[lab]
fn output_without_timestamps_is_selected_and_merged_by_its_time_of_capture() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let dir = bench.lab.scratch().display().to_string();
    // Each node prints the files that appear for it.
    let printer = format!(
        "for step in 1 2 3 4; do until [ -e {dir}/$PKG_NODE.$step ]; do sleep 0.02; done; cat {dir}/$PKG_NODE.$step; done\n\
         exec sleep 1001\n"
    );
    let resource = program("printer", &["/bin/sh", &script(&bench, "printer", &printer)]);
    let everywhere =
        format!("{resource}on = \"every-node\"\nenvironment = {{ PASSWORD = \"a-rather-long-secret\" }}\n");
    start(&bench, "web", &(program("main", &["/bin/sleep", "1002"]) + &everywhere));
    let file =
        |node: &str| fs::read(bench.lab.place(node).disk.join("var/log/pkgctl/packages/web.log")).unwrap_or_default();
    let print = |node: &str, step: u32, bytes: &[u8]| {
        fs::write(format!("{dir}/next"), bytes).unwrap();
        fs::rename(format!("{dir}/next"), format!("{dir}/{node}.{step}")).unwrap();
        bench.until("the file has the bytes as they were printed", || file(node).ends_with(bytes));
    };
    let logs = |options: &str| bench.ctl("n1", &format!("logs web {options}").split(' ').collect::<Vec<_>>());
    print("n1", 1, b"first a-rather-long-secret\n");
    print("n2", 1, b"second\n");
    print("n1", 2, b"third, ");
    print("n2", 2, b"2001-01-01T00:00:00.000Z fourth\n");
    print("n1", 3, b"completed fifth\n");
    print("n2", 3, b"sixth\n");

    let stamped = logs("--node n2 --timestamps -n 3");
    let (since, _) = stamped.lines().find_map(|line| line.split_once(" second")).expect(&stamped);
    let recent = logs(&format!("--all-nodes --since {since}"));
    let expected = "n2 | second\nn2 | 2001-01-01T00:00:00.000Z fourth\nn1 | third, completed fifth\nn2 | sixth\n";
    assert_eq!(recent, expected);
    assert_eq!(logs(&format!("--since {since}")), "third, completed fifth\n");
    assert!(logs("--node n2 --timestamps").ends_with(&stamped));
    assert!(logs("--node n2 --timestamps --json").contains(&format!(r#""line":"second","time":"{since}""#)));
    assert!(logs("-n 2").ends_with("first ********\nthird, completed fifth\n"));

    // A line that spans several responses, and bytes that are not text.
    let large = [&b"x".repeat(1_500_000)[..], b"\n\xff\x00 binary\nopen"].concat();
    print("n1", 4, &large);
    expect(run_script(&bench, "n1", &format!("$PKGCTL logs web --since {since} >{dir}/shown")), 0, "");
    assert!(
        fs::read(format!("{dir}/shown")).unwrap() == [&b"third, completed fifth\n"[..], &large[..], b"\n"].concat()
    );
    assert_eq!(get(&bench, "n1", "/v1/packages/web/log?tail=100").body, b"\xff\x00 binary\nopen");
}
