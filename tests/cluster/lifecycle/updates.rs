//! Updates and restarts of running packages: what they touch, what they refuse, and what they undo.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use pkgctl::lab::floating_address;

use crate::support::commands::expect;
use crate::support::packages::{cluster, init, pid, program, start};

const RESTART: &[&str] = &["--update", "--restart"];

fn sleeper(name: &str, seconds: &str) -> String {
    program(name, &["/bin/sleep", seconds])
}

fn address(index: u8) -> String {
    format!("[[resource]]\nkind = \"ip\"\naddress = \"{}/24\"\ndevice = \"eth0\"\n", floating_address(index))
}

#[lab]
fn an_update_touches_only_what_changed_and_is_undone_if_it_fails() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let update = |body: &str, options: &[&str]| init(&bench, "testpkg1", body, options);
    let db = address(0) + &sleeper("db", "1001");
    start(&bench, "testpkg1", &(db.clone() + &sleeper("web", "1002")));
    start(&bench, "app", &format!("after = [\"testpkg1\"]\n{}", sleeper("app", "1009")));
    let pids = |words: [&str; 3]| words.map(|word| pid(&bench, "n1", word));
    let (token, first) = (bench.token(), pids(["1001", "1002", "1009"]));
    assert!(first.iter().all(Option::is_some), "{first:?}");

    let good = db.clone() + &sleeper("web", "1002") + &address(1);
    expect(update(&good, &["--update"]), 0, "is updated");
    assert_eq!(bench.package()["view"]["resources"][3]["state"], "up");
    expect(update(&good.replace("/bin/sleep", "/bin/slepe"), RESTART), 4, "--force");
    expect(update(&(good.clone() + &program("new", &["/bin/false"])), &["--update"]), 1, "was restored");
    let check = "check = { command = [\"/bin/false\"], every = \"100ms\", failures = 2 }\n";
    expect(update(&(db.clone() + check + &sleeper("web", "1002") + &address(1)), &["--update"]), 1, "was restored");
    assert_eq!(pids(["1001", "1002", "1009"]), first, "nothing has had to stop");

    let missing = db.clone() + &program("web", &["/bin/slepe"]);
    expect(update(&missing, &["--update", "--restart", "--force"]), 1, "was restored");
    expect(update(&good, &[]), 0, "same definition");
    let restored = pids(["1001", "1002", "1009"]);
    assert!(restored[0] == first[0] && restored.iter().all(Option::is_some), "{restored:?}");

    expect(update(&(db.clone() + &sleeper("web", "1002")), &["--update"]), 4, "would stop 1 resource: ");
    let changed = db + &sleeper("web", "1003");
    expect(update(&changed, &["--update"]), 4, "--restart");
    expect(update(&changed, RESTART), 0, "package 'app' runs");
    assert_matches!(pids(["1001", "1002", "1003"]), [db, None, Some(_)] if db == first[0]);
    assert_eq!(bench.token(), token);

    let (script, started) = (bench.lab.scratch().join("slow"), bench.lab.scratch().join("started"));
    fs::write(&script, format!("#!/bin/sh\nuntil [ -e {started:?} ]; do sleep 0.1; done\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let slow = format!("{changed}[[resource]]\nkind = \"script\"\nscript = {script:?}\n");
    assert_eq!(update(&slow, &["--update", "--no-wait"]).0, 0);
    expect(bench.try_ctl("n2", &["move", "testpkg1"]), 4, "until the update of 'testpkg1' has ended");
    fs::write(&started, "").unwrap();
    bench.until("the move is accepted", || bench.try_ctl("n2", &["move", "testpkg1"]).0 == 0);
}

#[lab]
fn an_update_during_maintenance_takes_effect_afterwards_even_if_the_agent_restarts() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    let body = |name, seconds| sleeper("db", "1001") + &sleeper(name, seconds);
    start(&bench, "testpkg1", &body("web", "1002"));
    let pids = || ["1001", "1002", "1004"].map(|word| pid(&bench, "n1", word));
    let before = pids();
    bench.ctl("n1", &["maintenance", "on", "testpkg1"]);
    expect(init(&bench, "testpkg1", &body("web", "1003"), RESTART), 0, "when maintenance ends");
    expect(init(&bench, "testpkg1", &body("renamed", "1004"), RESTART), 0, "when maintenance ends");
    expect(bench.try_ctl("n2", &["restart", "testpkg1"]), 4, "maintenance");
    bench.kill_role("n1", "agent");
    bench.agent_up("n1");
    assert_eq!(pids(), before);
    bench.ctl("n2", &["maintenance", "off", "testpkg1"]);
    assert!(pids()[2].is_some(), "the command waits for the update");
    assert_eq!(pids()[..2], [before[0], None]);

    bench.ctl("n1", &["maintenance", "on", "--all"]);
    let broken = body("renamed", "1004") + &program("new", &["/bin/false"]);
    expect(init(&bench, "testpkg1", &broken, RESTART), 0, "when maintenance ends");
    expect(bench.try_ctl("n2", &["maintenance", "off", "--all"]), 1, "was restored");
}

#[lab]
fn a_restart_stays_on_the_owner_and_is_refused_if_the_package_could_not_start() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let script = bench.lab.scratch().join("server");
    fs::write(&script, "#!/bin/sh\nexec sleep 1001\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    start(&bench, "testpkg1", &(address(0) + &program("db", &[script.to_str().unwrap()])));
    let (token, before) = (bench.token(), pid(&bench, "n1", "1001"));
    expect(bench.try_ctl("n2", &["restart", "testpkg1", "--json"]), 0, "\"changed\":true");
    let after = pid(&bench, "n1", "1001");
    assert!(after.is_some() && after != before && bench.token() == token);

    fs::remove_file(&script).unwrap();
    expect(bench.try_ctl("n2", &["restart", "testpkg1"]), 4, "--force");
    assert_eq!(pid(&bench, "n1", "1001"), after);
    expect(
        bench.try_ctl("n2", &["restart", "testpkg1", "--force"]),
        1,
        &format!("db ({}) did not start", script.display()),
    );
    bench.ctl("n1", &["halt", "testpkg1"]);
    expect(bench.try_ctl("n2", &["restart", "testpkg1"]), 4, "pkgctl run testpkg1");
}

#[lab]
fn every_node_resources_are_updated_standbys_first_until_one_fails() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let log = bench.lab.scratch().join("starts");
    let body = |version: &str, rest: &str| {
        let line = format!("echo $PKG_NODE {version} >>{}; {rest}", log.display());
        program("proxy", &["/bin/sh", "-c", &line]) + "on = \"every-node\"\n" + &address(0)
    };
    let starts = || {
        let lines: Vec<String> = fs::read_to_string(&log).unwrap().lines().map(str::to_owned).collect();
        fs::write(&log, "").unwrap();
        lines
    };
    start(&bench, "testpkg1", &body("old", "exec sleep 1001"));
    let is_eligible = |at: usize| bench.package()["view"]["nodes"][at]["why"] == "eligible";
    bench.until("both copies are healthy", || is_eligible(0) && is_eligible(1));
    let owner = bench.owner();
    let standby = if owner == "n1" { "n2" } else { "n1" };
    let (token, serving) = (bench.token(), pid(&bench, &owner, "1001"));
    starts();

    expect(init(&bench, "testpkg1", &body("bad", "exit 3"), RESTART), 1, "was restored");
    assert_eq!(starts(), [format!("{standby} bad"), format!("{standby} old")]);
    assert_eq!((bench.token(), pid(&bench, &owner, "1001")), (token, serving));

    expect(init(&bench, "testpkg1", &body("new", "exec sleep 1002"), RESTART), 0, "is updated");
    assert_eq!(starts(), [format!("{standby} new"), format!("{owner} new")]);
    assert_eq!(bench.owner(), standby, "the address moved to the updated copy");

    bench.ctl("n1", &["restart", "testpkg1"]);
    assert_eq!(starts(), [format!("{owner} new"), format!("{standby} new")]);
}

#[lab]
fn constraints_and_dependents_are_checked_before_an_update_a_restart_or_a_move() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let db = sleeper("db", "1001");
    start(&bench, "testpkg1", &db);
    start(&bench, "app", &format!("with = [\"testpkg1\"]\n{}", sleeper("app", "1002")));
    expect(init(&bench, "cache", &sleeper("cache", "1003"), &[]), 0, "is stored");
    let pids = || ["1001", "1002"].map(|word| pid(&bench, "n1", word));
    let before = pids();

    expect(init(&bench, "testpkg1", &format!("after = [\"cache\"]\n{db}"), &["--update"]), 4, "would stop package");
    let file = bench.lab.scratch().join("testpkg1.toml");
    expect(bench.try_ctl("n2", &["apply", file.to_str().unwrap()]), 2, "would stop package");
    expect(bench.try_ctl("n2", &["apply", file.to_str().unwrap(), "--force", "--dry-run"]), 0, "1 to update");

    bench.ctl("n1", &["maintenance", "on", "app"]);
    expect(bench.try_ctl("n2", &["move", "testpkg1"]), 4, "'app' would have to move too, but is in maintenance");
    bench.ctl("n1", &["maintenance", "off", "app"]);
    assert_eq!(pids(), before);

    // The drain cannot move the packages, so a restart must bring the dependent back on the drained node.
    bench.ctl("n1", &["stop", "app", "--node", "n2"]);
    expect(bench.try_ctl("n2", &["node", "drain", "n1"]), 1, "still running on n1");
    bench.ctl("n2", &["restart", "testpkg1"]);
    assert!(pids().iter().zip(before).all(|(now, before)| now.is_some() && *now != before));
    bench.ctl("n2", &["node", "undrain", "n1"]);

    // `app` keeps running beside a package that it must avoid, but could not start there again.
    bench.ctl("n1", &["run", "cache", "--node", "n1"]);
    let apart = format!("apart_from = [\"app\"]\n{}", sleeper("cache", "1003"));
    expect(init(&bench, "cache", &apart, &["--update"]), 0, "is updated");
    expect(bench.try_ctl("n2", &["restart", "testpkg1"]), 4, "dependent package 'app' down");
}
