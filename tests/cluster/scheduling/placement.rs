//! Placement constraints, drains and capacities on real nodes. The outcome matches the preview of `plan`.

use std::fmt::Write;

use serde_json::Value;

use crate::support::bench::Bench;

/// Stores a package that has only a program.
fn store(bench: &Bench, name: &str, nodes: &[&str], constraints: &str) {
    store_program(bench, name, nodes, constraints, &["/bin/sleep", "100000"]);
}

fn store_program(bench: &Bench, name: &str, nodes: &[&str], constraints: &str, command: &[&str]) {
    let mut text = format!("name = {name:?}\nnodes = {nodes:?}\n{constraints}\n");
    write!(text, "[[resource]]\nkind = \"program\"\ncommand = {command:?}\nstop_timeout = \"200ms\"\n").unwrap();
    let file = bench.lab.scratch().join(format!("{name}.toml"));
    std::fs::write(&file, text).unwrap();
    bench.ctl("n1", &["init", name, "-f", file.to_str().unwrap()]);
}

/// Each package's name and owner.
fn owners(bench: &Bench) -> Vec<(String, String)> {
    let status: Value = serde_json::from_str(&bench.ctl("n3", &["status", "--json"])).unwrap();
    let each = status["packages"].as_array().unwrap().iter();
    let word = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    each.map(|package| (word(&package["name"]), word(&package["owner"]))).collect()
}

fn owner(bench: &Bench, name: &str) -> String {
    owners(bench).into_iter().find(|(package, _)| package == name).map_or_default(|(_, owner)| owner)
}

/// Three nodes and no package.
fn three() -> Option<Bench> {
    let bench = Bench::founded(&["n1", "n2", "n3"])?;
    for node in ["n2", "n3"].iter() {
        bench.join(node);
    }
    Some(bench)
}

#[lab]
fn a_drain_matches_its_preview_and_blocks_placement_until_undrained() {
    let Some(bench) = three() else { return };
    for (name, nodes) in [("web", &["n1", "n2"][..]), ("tape", &["n1"])] {
        store(&bench, name, nodes, "");
        bench.ctl("n1", &["run", name]);
    }
    let preview = bench.ctl("n2", &["plan", "--drain", "n1"]);
    assert!(preview.contains("web") && preview.contains("tape would stay on n1"), "{preview}");
    let file = bench.lab.scratch().join("web.toml");
    let changed = bench.ctl("n2", &["plan", "web", "-f", file.to_str().unwrap()]);
    assert!(changed.contains("no package would move"), "{changed}");
    let (code, said) = bench.try_ctl("n2", &["node", "drain", "n1"]);
    assert!(code == 1 && said.contains("cannot move tape"), "{said}");
    assert_eq!([owner(&bench, "web"), owner(&bench, "tape")], ["n2", "n1"]);
    assert!(bench.ctl("n3", &["status"]).contains("n1 was drained by"));
    let (code, refused) = bench.try_ctl("n1", &["move", "web", "--to", "n1"]);
    assert!(code != 0 && refused.contains("was drained by"), "{refused}");
    let why = bench.ctl("n1", &["why", "web"]);
    assert!(why.contains("'web' is running on n2") && why.contains("n1    no"), "{why}");
    bench.ctl("n2", &["node", "undrain", "n1"]);
    bench.ctl("n1", &["move", "web", "--to", "n1"]);
    assert_eq!(owner(&bench, "web"), "n1");

    // `undrain` also reverses `node leave`.
    let (code, said) = bench.try_ctl("n1", &["node", "leave"]);
    assert!(code == 1 && said.contains("cannot move tape"), "{said}");
    assert_eq!(owner(&bench, "web"), "n2");
    let said = bench.ctl("n2", &["node", "undrain", "n1"]);
    assert!(said.contains("n1 accepts packages again"), "{said}");
    bench.ctl("n3", &["move", "web", "--to", "n1"]);
    assert_eq!(owner(&bench, "web"), "n1");
}

#[lab]
fn priority_decides_under_low_capacity_and_displaced_packages_return() {
    let Some(bench) = three() else { return };
    for node in ["n1", "n2"] {
        bench.ctl("n1", &["node", "set", node, "memory=16"]);
    }
    store(&bench, "test", &["n1", "n2"], "priority = -10\nneeds = { memory = 10 }");
    store(&bench, "shop", &["n1", "n2"], "priority = 10\nneeds = { memory = 10 }");
    store(&bench, "bank", &["n1", "n2"], "priority = 20\nneeds = { memory = 10 }");
    for name in ["test", "shop"] {
        bench.ctl("n1", &["run", name]);
    }
    bench.ctl("n1", &["run", "bank"]);
    bench.until("the least important one waits and says for what", || {
        let said = bench.ctl("n3", &["status", "test"]);
        said.contains("lacks capacity: the package needs memory = 10, with only 6 free")
    });
    assert!(["shop", "bank"].iter().all(|name| owner(&bench, name) != "-"), "{:?}", owners(&bench));
    // Every node also reports the reason for a package that has never run.
    store(&bench, "new", &["n1"], "priority = -20\nneeds = { memory = 16 }");
    bench.ctl("n1", &["run", "new", "--no-wait"]);
    for node in ["n1", "n2", "n3"] {
        bench.until("it says what it has no room for", || {
            bench.ctl(node, &["status", "new"]).contains("lacks capacity: the package needs memory = 16")
        });
    }
    bench.ctl("n1", &["node", "set", "n2", "memory=none"]);
    bench.until("it is back", || owner(&bench, "test") == "n2");
}

#[lab]
fn a_node_that_leaves_moves_the_highest_priority_first() {
    let Some(bench) = three() else { return };
    bench.ctl("n1", &["node", "set", "n2", "memory=10"]);
    for (name, priority) in [("archive", 0), ("shop", 10)] {
        store(&bench, name, &["n1", "n2"], &format!("priority = {priority}\nneeds = {{ memory = 10 }}"));
        bench.ctl("n1", &["run", name]);
    }
    let (code, said) = bench.try_ctl("n1", &["node", "leave"]);
    assert!(code == 1 && said.contains("cannot move archive:"), "{said}");
    assert_eq!([owner(&bench, "archive"), owner(&bench, "shop")], ["n1", "n2"]);
}

#[lab]
fn apart_from_is_honoured_after_a_failover() {
    let Some(bench) = three() else { return };
    store(&bench, "dns1", &["n1", "n2", "n3"], "failback = \"automatic\"\nfailback_after = \"1s\"");
    store(&bench, "dns2", &["n1", "n2", "n3"], "apart_from = [\"dns1\"]\nplacement = \"fewest\"");
    for name in ["dns1", "dns2"] {
        bench.ctl("n1", &["run", name]);
    }
    assert_eq!([owner(&bench, "dns1"), owner(&bench, "dns2")], ["n1", "n2"]);
    bench.lab.power_off("n1").unwrap();
    bench.until("it is on the third", || owner(&bench, "dns1") == "n3");
    assert_eq!(owner(&bench, "dns2"), "n2");
}

#[lab]
fn dependents_follow_their_base_and_stop_before_it() {
    let Some(bench) = three() else { return };
    store(&bench, "db", &["n1", "n2"], "");
    store(&bench, "exporter", &["*"], "with = [\"db\"]");
    store(&bench, "app", &["n3"], "after = [\"db\"]");
    let same = bench.lab.scratch().join("exporter.toml");
    let said = bench.ctl("n2", &["init", "exporter", "-f", same.to_str().unwrap()]);
    assert!(said.contains("with the same definition"), "{said}");
    let file = bench.lab.scratch().join("db.toml");
    let circle = std::fs::read_to_string(&file).unwrap().replace("[[resource]]", "after = [\"app\"]\n[[resource]]");
    std::fs::write(&file, circle).unwrap();
    let (code, refused) = bench.try_ctl("n1", &["init", "db", "--update", "-f", file.to_str().unwrap()]);
    assert!(code != 0 && refused.contains("dependency cycle: package 'db'") && refused.contains("'app'"), "{refused}");

    bench.ctl("n1", &["run", "app", "--no-wait"]);
    bench.until("it says what it waits for", || {
        bench.ctl("n3", &["status", "app"]).contains("it depends on 'db', which is halted")
    });
    bench.ctl("n1", &["run", "exporter", "--no-wait"]);
    bench.ctl("n1", &["run", "db"]);
    let all = |places: [&str; 3]| ["db", "exporter", "app"].map(|name| owner(&bench, name)) == places;
    bench.until("all run", || all(["n1", "n1", "n3"]));

    bench.ctl("n1", &["move", "db", "--to", "n2"]);
    bench.until("the exporter has followed, and the application is back", || all(["n2", "n2", "n3"]));
    let (code, refused) = bench.try_ctl("n1", &["move", "exporter", "--to", "n1"]);
    assert!(code != 0 && refused.contains("does not run 'db', which must be on the same node"), "{refused}");

    let preview = bench.ctl("n1", &["plan", "--lose", "n2"]);
    assert!(["app", "db", "exporter"].iter().all(|name| preview.contains(name)), "{preview}");
    bench.lab.power_off("n2").unwrap();
    bench.until("both are on the node that is left for them", || all(["n1", "n1", "n3"]));

    bench.ctl("n1", &["halt", "db"]);
    assert!(all(["-", "-", "-"]), "what needs it has stopped before it: {:?}", owners(&bench));
    let (code, refused) = bench.try_ctl("n1", &["delete", "db"]);
    assert!(
        code != 0 && refused.contains("cannot delete package 'db'") && refused.contains("depends on it"),
        "{refused}"
    );
}

#[lab]
fn a_service_that_is_unhealthy_during_maintenance_fails_the_nagios_check_and_keeps_running() {
    let Some(bench) = three() else { return };
    let (healthy, file) = (bench.lab.scratch().join("healthy"), bench.lab.scratch().join("web.toml"));
    std::fs::write(&healthy, "").unwrap();
    let text = format!(
        "name = 'web'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'program'\ncommand = ['/bin/sleep', '1000']\n\
         check = {{ command = ['/bin/test', '-e', {healthy:?}], every = '200ms', timeout = '10s' }}\n"
    );
    std::fs::write(&file, text).unwrap();
    bench.ctl("n1", &["init", "web", "-f", file.to_str().unwrap()]);
    bench.ctl("n1", &["run", "web"]);
    bench.ctl("n1", &["maintenance", "on", "web"]);
    let check = || bench.try_ctl("n1", &["status", "web", "--check"]).1;
    let programs = || bench.lab.processes("n1").unwrap().into_iter().filter(|it| it.argv == ["/bin/sleep", "1000"]);
    let before: Vec<_> = programs().map(|it| it.pid).collect();
    let has_only_maintenance = |said: &String| said.contains("is in maintenance") && said.lines().count() == 1;
    assert_eq!((has_only_maintenance(&check()), before.len()), (true, 1));

    std::fs::remove_file(&healthy).unwrap();
    bench.until_observed("the check warns", check, |said| {
        said.contains("WARNING") && said.contains("has failed: unhealthy")
    });
    // The next agent sees no failed check.
    bench.kill_role("n1", "agent");
    std::fs::write(&healthy, "").unwrap();
    bench.agent_up("n1");
    bench.until_observed("the check passes again", check, has_only_maintenance);
    assert_eq!(programs().map(|it| it.pid).collect::<Vec<_>>(), before);
}

#[lab]
fn maintenance_survives_restarts_and_expires_automatically() {
    let Some(bench) = three() else { return };
    let flag = bench.lab.scratch().join("flag");
    std::fs::write(&flag, "").unwrap();
    let line = format!("while [ -e {} ]; do sleep 0.05; done", flag.display());
    store_program(&bench, "web", &["n1", "n2"], "", &["/bin/sh", "-c", &line]);
    bench.ctl("n1", &["run", "web"]);
    bench.ctl("n2", &["maintenance", "on", "web", "--for", "1h"]);
    let check = || bench.try_ctl("n3", &["status", "web", "--check"]);
    let (code, said) = check();
    assert!(code == 1 && said.contains("is in maintenance") && !said.contains("cannot serve"), "{code}: {said}");
    std::fs::remove_file(&flag).unwrap();
    let is_down = || {
        let said: Value = serde_json::from_str(&bench.ctl("n3", &["status", "web", "--json"])).unwrap();
        said["view"]["resources"][0]["state"] == "down"
    };
    bench.until("its end is told", is_down);
    let (code, said) = check();
    assert!(code == 1 && said.contains("n1 cannot serve clients") && said.contains(" is down"), "{code}: {said}");
    for words in [&["halt", "web"][..], &["move", "web"], &["stop", "web"]] {
        let (code, refused) = bench.try_ctl("n1", words);
        assert!(code != 0 && refused.contains("was put in maintenance by"), "{refused}");
    }
    bench.kill_role("n1", "agent");
    bench.agent_up("n1");
    bench.wait_for_all_nodes();
    bench.ctl("n1", &["raft", "step-down"]);
    bench.wait_for_all_nodes();
    let status = bench.ctl("n3", &["status"]);
    assert!(status.contains("'web' is in maintenance, set by") && owner(&bench, "web") == "n1", "{status}");
    std::fs::write(&flag, "").unwrap();
    assert!(is_down(), "nobody starts it but who works on it");
    // Repeating the command replaces the deadline.
    bench.ctl("n1", &["maintenance", "on", "web", "--for", "1s"]);
    bench.until("it runs again by itself", || !is_down() && bench.ctl("n1", &["maintenance"]).contains("nothing is"));
    assert_eq!(owner(&bench, "web"), "n1");
}
