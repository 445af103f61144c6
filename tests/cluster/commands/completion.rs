//! Tab completion, in real shells on a pseudo-terminal.

use std::fs;
use std::io::{self, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::support::bench::{Bench, PKGCTL, definition};

const BASH: &str = "bash --noprofile --rcfile bashrc -i";
const ZSH: &str = "zsh -d -i";
const FISH: &str = "fish -i";

/// A home directory from which each shell autoloads its script.
fn home() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    assert!(Command::new(PKGCTL).arg("manual").arg(dir.join("manual")).status().unwrap().success());
    for (script, installed) in [
        ("pkgctl.bash", ".local/share/bash-completion/completions/pkgctl"),
        ("pkgctl.fish", ".config/fish/completions/pkgctl.fish"),
        ("_pkgctl", "functions/_pkgctl"),
    ] {
        fs::create_dir_all(dir.join(installed).parent().unwrap()).unwrap();
        fs::copy(dir.join("manual").join(script), dir.join(installed)).unwrap();
    }
    // Otherwise fish starts to index the machine's man pages in the background.
    fs::create_dir_all(dir.join(".local/share/fish/generated_completions")).unwrap();
    fs::create_dir_all(dir.join(".cache/fish/generated_completions")).unwrap();
    fs::write(dir.join("bashrc"), ". /usr/share/bash-completion/bash_completion\n").unwrap();
    fs::write(dir.join(".zshrc"), "bindkey -e; fpath=(~/functions $fpath); autoload compinit; compinit -u\n").unwrap();
    home
}

/// Types `keys` into a new shell, and returns the words of the resulting line.
fn type_keys(home: &Path, shell: &str, keys: &str) -> String {
    let path = format!("{}:/usr/bin:/bin", Path::new(PKGCTL).parent().unwrap().display());
    let mut terminal = Command::new("timeout")
        .args(["60", "script", "--quiet", "--command", shell, "/dev/null"])
        .current_dir(home)
        .env_clear()
        .envs([("HOME", home.to_str().unwrap()), ("PATH", path.as_str()), ("TERM", "vt100")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Ctrl-A moves to the start of the line, so that `echo` runs instead of pkgctl.
    let mut keyboard = terminal.stdin.take().unwrap();
    write!(keyboard, "{keys}\x01echo >line \nexit\n").unwrap();
    let screen = String::from_utf8_lossy_owned(terminal.wait_with_output().unwrap().stdout);
    assert!(!screen.contains("pkgctl: "), "{shell} shows an error: {screen}");
    let line = fs::read_to_string(home.join("line")).unwrap_or_else(|_| panic!("{shell}; see .ci/install: {screen}"));
    fs::remove_file(home.join("line")).unwrap();
    line.trim().to_owned()
}

/// Asks for candidates as the scripts do, and asserts that nothing else is printed.
fn candidates(line: &str) -> Vec<String> {
    let output = Command::new(PKGCTL).env("PKGCTL_COMPLETE", "1").args(["--", line, line]).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| line.split('\t').next().unwrap().to_owned()).collect()
}

#[lab]
fn tab_completes_packages_and_nodes_in_every_shell() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let home = home();
    let file = bench.lab.scratch().join("testpkg1.toml");
    fs::write(&file, definition(&bench.lab, &["n1"])).unwrap();
    bench.ctl("n1", &["init", file.to_str().unwrap()]);

    let root = bench.lab.place("n1").disk.display().to_string();
    let keys = format!("pkgctl --root={root} mov\tte\t--to n\t");
    let expected = format!("pkgctl --root={root} move testpkg1 --to n1");
    for shell in [BASH, ZSH, FISH] {
        // On a busy machine, the agent may miss the deadline of a Tab.
        bench.until_observed(shell, || type_keys(home.path(), shell, &keys), |line| *line == expected);
    }

    let socket = format!("pkgctl --socket {root}/run/pkgctl/api.sock logs ");
    bench.until("--socket selects the agent", || candidates(&socket) == ["testpkg1"]);
}

#[extended]
fn tab_completes_subcommands_templates_and_paths_without_an_agent() {
    let home = home();
    fs::create_dir(home.path().join("packages")).unwrap();
    fs::write(home.path().join("packages/my web.toml"), "").unwrap();
    for shell in [BASH, ZSH, FISH] {
        for (keys, expected) in [
            ("mov\tte\t --no-w\t", "move te --no-wait"),
            ("new web --template=hap\t-f pack\tm\t", "new web --template=haproxy -f packages/my web.toml"),
        ] {
            let line = type_keys(home.path(), shell, &format!("pkgctl --root none {keys}"));
            assert_eq!(line, format!("pkgctl --root none {expected}"), "{shell}");
        }
    }
}

#[test]
fn completion_is_silent_if_the_agent_is_missing_or_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let _never_accepts = UnixListener::bind(dir.path().join("hanging")).unwrap();
    for (option, name) in [("--socket", "hanging"), ("--socket", "missing"), ("--client", "missing")] {
        let offered = candidates(&format!("pkgctl {option} {} run ", dir.path().join(name).display()));
        assert!(offered.contains(&"--node".to_owned()), "{option} {name}: {offered:?}");
    }
}

#[test]
fn completion_variables_do_not_affect_ordinary_commands() {
    let variables = [("COMPLETE", "bash"), ("PKGCTL_COMPLETE", "1")];
    let output = Command::new(PKGCTL).envs(variables).arg("--version").output().unwrap();
    assert!(output.stdout.starts_with(b"pkgctl "), "{output:?}");
}

#[test]
fn completions_ends_quietly_if_its_reader_is_gone() {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let output = Command::new(PKGCTL).args(["completions", "elvish"]).stdout(writer).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}
