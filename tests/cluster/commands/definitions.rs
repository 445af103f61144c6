//! `new`, `show`, `list`, `edit` and `apply`, and files as arguments.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::support::bench::{Bench, PATIENCE, PKGCTL};
use crate::support::commands::{expect, json, run_script};

/// A package with one program; `settings` are additional top-level lines.
fn sleeper(name: &str, settings: &str) -> String {
    format!(
        "name = \"{name}\"\nnodes = [\"n1\"]\n{settings}\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/sleep\", \"1000\"]\n"
    )
}

fn with_address(name: &str, host: u8) -> String {
    sleeper(name, "") + &format!("[[resource]]\nkind = \"ip\"\naddress = \"192.0.2.{host}/24\"\ndevice = \"eth0\"\n")
}

/// Replaces the contents of the package directory.
fn directory(bench: &Bench, files: &[(&str, String)]) -> String {
    let dir = bench.lab.scratch().join("packages");
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir(&dir).unwrap();
    for (name, text) in files.iter() {
        fs::write(dir.join(name), text).unwrap();
    }
    dir.display().to_string()
}

fn names(bench: &Bench) -> Vec<String> {
    let (_, list) = json(bench, "list");
    list.as_array().unwrap().iter().map(|package| package["name"].as_str().unwrap().to_owned()).collect()
}

/// Runs `apply`, and returns its changes as `ACTION PACKAGE`.
fn apply(bench: &Bench, arguments: &str) -> Vec<String> {
    let (code, output) = json(bench, &format!("apply {arguments}"));
    assert_eq!(code, 0, "{output}");
    let changes = output["changes"].as_array().unwrap().iter();
    changes.map(|one| format!("{} {}", one["action"].as_str().unwrap(), one["package"].as_str().unwrap())).collect()
}

/// Runs pkgctl on n1 in the scratch directory.
fn in_scratch(bench: &Bench, line: &str) -> (i32, String) {
    let (scratch, root) = (bench.lab.scratch(), bench.lab.place("n1").disk.clone());
    let script = format!("cd {} && {PKGCTL} --root {} {line}", scratch.display(), root.display());
    let output = bench.lab.run_in("n1", &["/bin/sh", "-c", &script], PATIENCE).unwrap();
    (output.code.unwrap(), output.stdout + &output.stderr)
}

#[lab]
fn the_commands_that_new_prints_run_the_package() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let status = bench.ctl("n1", &["status"]);
    assert!(status.contains("pkgctl new"), "{status}");
    let (code, output) = in_scratch(&bench, "new web --ip 192.0.2.9/24 --device eth0 -- sleep 1000");
    assert!(code == 0 && output.contains("wrote web.toml with nodes n1\n"), "{output}");
    for line in output.lines().filter_map(|line| line.strip_prefix("  pkgctl ")) {
        let (code, output) = in_scratch(&bench, line);
        assert_eq!(code, 0, "{line}: {output}");
    }
    assert_eq!(json(&bench, "status web").1["view"]["state"], "running");
    for line in ["init web.toml", "init -f web.toml", "init web"] {
        assert!(in_scratch(&bench, line).1.contains("package 'web' is already stored"), "{line}");
    }
    assert!(in_scratch(&bench, "check web.toml").1.contains("meets the requirements of 'web'"));

    // A package may be named like a file, and then the name wins.
    fs::write(bench.lab.scratch().join("web.toml.toml"), sleeper("web.toml", "")).unwrap();
    assert!(in_scratch(&bench, "init web.toml").1.contains("package 'web.toml' is stored"));
    fs::remove_file(bench.lab.scratch().join("web.toml.toml")).unwrap();
    assert!(in_scratch(&bench, "check web.toml").1.contains("meets the requirements of 'web.toml'"));
    assert!(in_scratch(&bench, "check ./web.toml").1.contains("meets the requirements of 'web'"));
}

#[test]
fn new_and_offline_checks_need_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let mut command = std::process::Command::new(PKGCTL);
        let output =
            command.current_dir(&dir).args(["--json", "--socket", "none"]).args(line.split(' ')).output().unwrap();
        (output.status.code().unwrap(), serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap())
    };
    let (code, web) = run("new web --ip 10.0.0.100/24 --unit nginx");
    assert_eq!((code, &web["nodes"], &web["changed"]), (0, &json!(["*"]), &json!(true)), "{web}");
    assert_eq!(run("new db --template drbd --nodes a,b").1["nodes"], json!(["a", "b"]));
    let written = fs::read(dir.path().join("web.toml")).unwrap();
    for (line, cause) in [
        ("new web --unit other", "already exists"),
        ("new x --ip 10.0.0.100", "prefix length"),
        ("new x --ip 10.0.0.100/32", "--device"),
        ("new x --unit a.socket", "not a service"),
        ("new x --template drbd", "exactly two nodes"),
        ("new x -- no-such-program", "in PATH"),
    ] {
        let (code, output) = run(line);
        assert!(code == 2 && output["message"].as_str().unwrap().contains(cause), "{line}: {output}");
    }
    assert_eq!(fs::read(dir.path().join("web.toml")).unwrap(), written);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);

    assert_eq!(run("check --offline web db.toml .").1["files"].as_array().unwrap().len(), 4);
    assert_eq!(run("check --offline -f web.toml").0, 0);
    fs::write(dir.path().join("bad.toml"), sleeper("bad", "colour = 1")).unwrap();
    let (code, output) = run("check --offline bad.toml absent.toml web.toml");
    let files = &output["files"];
    assert_eq!((code, &files[0]["problems"][0]["line"], &files[2]["valid"]), (2, &json!(3), &json!(true)), "{output}");
    assert!(files[1]["error"].as_str().unwrap().contains("absent.toml"), "{output}");
}

#[lab]
fn show_prints_a_file_that_init_reads_back_unchanged() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let text = sleeper("web", "description = \"caf\u{e9} \\\"x\\\"\"").replace("[\"n1\"]", "[\"*\"]")
        + "environment = { PASSWORD = \"a\\tb\\nc\\u001b[0m\\\\\" }\ncheck = { command = [\"/bin/true\", \"x\"] }\n";
    let dir = directory(&bench, &[("web.toml", text)]);
    apply(&bench, &dir);
    let file = format!("{dir}/shown");
    fs::write(&file, bench.ctl("n1", &["show", "web"])).unwrap();
    assert!(bench.ctl("n1", &["init", "web", "-f", &file]).contains("already stored"));
    assert_eq!(json(&bench, "show web").1["toml"], fs::read_to_string(&file).unwrap());
    assert_eq!(bench.try_ctl("n1", &["show", "none"]).0, 4);
    bench.ctl("n1", &["start", "web"]);
    let list = bench.ctl("n1", &["list"]);
    assert_eq!(list.lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>(), ["web", "running", "n1", "n1"]);
}

#[lab]
fn edit_stores_a_valid_edit_and_keeps_every_other() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let dir = directory(&bench, &[("web.toml", sleeper("web", ""))]);
    apply(&bench, &dir);
    bench.ctl("n1", &["run", "web"]);
    let (root, tmp) = (bench.lab.place("n1").disk.display().to_string(), bench.lab.scratch().join("tmp"));
    fs::create_dir(&tmp).unwrap();
    let edit = |editor: &str, flags: &[&str]| {
        let (editor, tmp) = (format!("EDITOR={editor}"), format!("TMPDIR={}", tmp.display()));
        let argv =
            [&["/usr/bin/env", "VISUAL=", &editor, &tmp, PKGCTL, "--root", &root, "edit", "web"], flags].concat();
        let output = bench.lab.run_in("n1", &argv, PATIENCE).unwrap();
        (output.code.unwrap(), output.stdout + &output.stderr)
    };
    let revision = || json(&bench, "show web").1["revision"].clone();
    let first = revision();
    let (code, output) = edit("f() { stat -c %a \"$1\" \"${1%/*}\"; }; f", &["--json"]);
    assert!(code == 0 && output.starts_with("600\n700\n") && output.contains("\"changed\":false"), "{output}");
    assert_eq!(edit("/no/such/editor", &[]).0, 1);
    assert_eq!(fs::read_dir(&tmp).unwrap().count(), 0);

    let kept = |editor: &str, exit: i32, reason: &str, content: &str| {
        let (code, output) = edit(editor, &[]);
        assert!(code == exit && output.contains(reason), "{editor}: {code}: {output}");
        let path = PathBuf::from(output.split("saved in ").nth(1).unwrap().split(';').next().unwrap());
        assert!(fs::read_to_string(&path).unwrap().contains(content));
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
    };
    kept("sed -i s/command/comand/", 2, "comand", "comand");
    kept("sed -i s/1000/2000/", 4, "--update --restart", "2000");
    kept("f() { echo '# note' >>\"$1\"; false; }; f", 1, "editor", "# note");
    assert_eq!(revision(), first);
    fs::write(Path::new(&dir).join("web.toml"), sleeper("web", "priority = 7")).unwrap();
    let racing = format!("{PKGCTL} --root {root} apply {dir} && sed -i '1a description = \"mine\"'");
    kept(&racing, 4, "while you were editing", "mine");

    let (code, output) = edit("sed -i s/1000/2000/", &["--restart", "--json"]);
    assert!(code == 0 && output.contains("\"changed\":true"), "{output}");
    let stored = bench.ctl("n1", &["show", "web"]);
    assert!(stored.contains("2000") && stored.contains("priority = 7") && !stored.contains("mine"), "{stored}");
    assert_eq!(fs::read_dir(&tmp).unwrap().count(), 0);

    assert_eq!(edit("sed -i s/sleep/slep/", &["--restart"]).0, 4);
    let (code, output) = edit("sed -i s/sleep/slep/", &["--restart", "--force"]);
    assert!(code == 1 && output.contains("was restored") && output.contains("--restart --force"), "{output}");
}

#[lab]
fn apply_reports_all_problems_and_changes_nothing() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let files = [
        ("good.toml", sleeper("good", "")),
        ("twin.toml", sleeper("good", "")),
        ("broken.toml", sleeper("broken", "colour = 1")),
        ("child.toml", sleeper("child", "after = [\"broken\", \"ring1\"]")),
        ("orphan.toml", sleeper("orphan", "after = [\"absent\"]")),
        ("ring1.toml", sleeper("ring1", "after = [\"ring2\"]")),
        ("ring2.toml", sleeper("ring2", "with = [\"ring1\"]")),
        ("ip1.toml", with_address("ip1", 1)),
        ("ip2.toml", with_address("ip2", 1)),
        ("far.toml", sleeper("far", "").replace("n1", "n9")),
    ];
    let (code, output) = json(&bench, &format!("apply {}", directory(&bench, &files)));
    assert_eq!((code, &output["changed"]), (2, &json!(false)), "{output}");
    let problems = output["problems"].as_array().unwrap();
    let expected =
        ["colour", "is also defined in", "'absent'", "ring1 -> ring2 -> ring1", "192.0.2.1", "unknown nodes: n9"];
    assert_eq!(problems.len(), expected.len(), "{output}");
    for part in expected {
        assert!(problems.iter().any(|problem| problem.as_str().unwrap().contains(part)), "{part}: {output}");
    }
    assert!(names(&bench).is_empty());
    for arguments in [format!("{} --prune", directory(&bench, &[])), "/no/such/directory".to_owned()] {
        assert_eq!(json(&bench, &format!("apply {arguments}")).0, 2);
    }
}

#[lab]
fn apply_reports_a_missing_program_once() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let dir = directory(&bench, &[("db.toml", sleeper("db", "").replace("/bin/sleep", "/bin/slep"))]);
    for arguments in [&["apply", &dir, "--dry-run"][..], &["apply", &dir]] {
        let output = bench.ctl("n1", arguments);
        assert_eq!(output.matches("/bin/slep does not exist").count(), 1, "{output}");
    }
}

#[lab]
fn apply_orders_changes_and_restarts_or_deletes_only_on_request() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let app = ("1.toml", sleeper("app", "after = [\"db\"]"));
    let db = ("db.toml", sleeper("db", ""));
    let ignored = [("README", "x".to_owned()), (".#db.toml", "x".to_owned())];
    let dir = directory(&bench, &[&[app.clone(), db.clone(), ("z.toml", with_address("z", 1))], &ignored[..]].concat());
    assert_eq!(apply(&bench, &format!("{dir} --dry-run")), ["create db", "create z", "create app"]);
    assert!(names(&bench).is_empty());
    assert_eq!(apply(&bench, &dir).len(), 3);
    assert!(apply(&bench, &dir).is_empty());
    bench.ctl("n1", &["run", "db"]);

    // An address passes from one package to another.
    directory(&bench, &[("a.toml", with_address("a", 1)), ("z.toml", with_address("z", 2))]);
    assert_eq!(apply(&bench, &dir), ["update z", "create a"]);
    let (code, output) = bench.try_ctl("n1", &["apply", &dir, "--prune"]);
    assert!(code == 2 && output.contains("pkgctl halt db"), "{output}");
    assert_eq!(names(&bench), ["a", "app", "db", "z"]);

    let new = ("b.toml", sleeper("b", ""));
    directory(&bench, &[new.clone(), ("db.toml", db.1.replace("/bin/sleep", "/bin/slep"))]);
    let (code, output) = bench.try_ctl("n1", &["apply", &dir, "--restart"]);
    assert!(code == 2 && output.contains("/bin/slep does not exist"), "{output}");
    let (code, output) = bench.try_ctl("n1", &["apply", &format!("{dir}/db.toml"), "--restart", "--force"]);
    assert!(code == 1 && output.contains("was restored"), "{output}");
    directory(&bench, &[new.clone(), ("db.toml", db.1.replace("1000", "2000"))]);
    let output = bench.ctl("n1", &["apply", &dir, "--dry-run"]);
    assert!(output.contains("would restart 1 resource of 'db', which requires --restart"), "{output}");
    let (code, output) = bench.try_ctl("n1", &["apply", &dir]);
    assert!(code == 4 && output.contains("restart 1 resource of 'db'"), "{output}");
    assert_eq!(names(&bench), ["a", "app", "db", "z"]);
    assert_eq!(apply(&bench, &format!("{dir} --restart")), ["create b", "update db"]);

    bench.ctl("n1", &["halt", "db"]);
    directory(&bench, &[new, ("c.toml", with_address("c", 1))]);
    let changes = apply(&bench, &format!("{dir} --prune"));
    assert_eq!(changes, ["delete a", "delete app", "delete db", "delete z", "create c"]);
    assert_eq!(names(&bench), ["b", "c"]);
}

#[lab]
fn a_repeated_command_waits_for_the_update_that_is_in_progress() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let db = sleeper("db", "");
    let dir = directory(&bench, &[("db.toml", db.clone())]);
    apply(&bench, &dir);
    bench.ctl("n1", &["run", "db"]);
    let crash = bench.lab.scratch().join("crash").display().to_string();
    let command = format!("'/bin/sh', '-c', 'until [ -e {crash} ]; do sleep 0.05; done; exit 1'");
    let bad = db.replace(r#""/bin/sleep", "1000""#, &command) + "update_watch = '5m'\n";
    directory(&bench, &[("db.toml", bad), ("new.toml", sleeper("new", ""))]);
    let update = format!("init db -f {dir}/db.toml --update --restart");
    for repeated in [&format!("apply {dir} --restart"), &update] {
        let script = format!(
            "rm -f {crash}; $PKGCTL {update} --no-wait || exit 9; $PKGCTL {repeated} 2>&1 | while read -r line; do \
             echo \"$line\"; case $line in *'still being updated'*) touch {crash};; esac; done"
        );
        expect(run_script(&bench, "n1", &script), 1, "the previous definition was restored");
    }
    assert_eq!(names(&bench), ["db"]);
}

#[lab]
fn a_command_waits_for_the_update_of_a_package_without_an_owner() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let gate = bench.lab.scratch().join("gate").display().to_string();
    let script = bench.lab.scratch().join("base");
    let start = format!("until [ -e {gate} ]; do sleep 0.05; done; sleep 1000 &");
    fs::write(&script, format!("#!/bin/sh\ncase $1 in start) {start} ;; esac\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let base = format!("name = 'base'\nnodes = ['n1']\n[[resource]]\nkind = 'script'\nscript = {script:?}\n");
    let app = sleeper("app", "after = ['base']");
    let dir = directory(&bench, &[("base.toml", base), ("app.toml", app.clone())]);
    apply(&bench, &dir);
    fs::write(&gate, "").unwrap();
    directory(&bench, &[("app.toml", app.replace(r#""/bin/sleep", "1000""#, "'/bin/false'"))]);

    let first = format!(
        "(until $PKGCTL show app | grep /bin/false; do sleep 0.05; done; touch {gate}) & $PKGCTL apply {dir} --restart"
    );
    let repeated = format!(
        "$PKGCTL init app -f {dir}/app.toml --update --no-wait || exit 9; $PKGCTL apply {dir} 2>&1 | while read -r line; \
         do echo \"$line\"; case $line in *'still being updated'*) touch {gate};; esac; done"
    );
    for commands in [first, repeated] {
        bench.ctl("n1", &["run", "base", "app"]);
        fs::remove_file(&gate).unwrap();
        bench.ctl("n1", &["restart", "base", "--no-wait"]);
        bench.until("app waits for its base", || json(&bench, "status app").1["view"]["owner"].is_null());
        expect(run_script(&bench, "n1", &commands), 1, "the previous definition was restored");
    }
}
