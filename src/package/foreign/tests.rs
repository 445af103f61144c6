//! Follows the remedies mechanically, as a user would, and expects the errors to go.

use super::{CHECK, Form, Hint, PACKAGE, RESOURCE, names};
use crate::package::{Package, Problem, parse};

const HEAD: &str = "name = \"p\"\nnodes = [\"n1\", \"n2\"]\n";

/// Applies a remedy to its line. Returns false if the remedy is not a replacement or a removal.
fn follow(problem: &Problem, lines: &mut [String]) -> bool {
    let line = &mut lines[problem.line - 1];
    if let Some(word) = problem.remedy.strip_circumfix("did you mean '", "'?") {
        let span = problem.column - 1..problem.column - 1 + problem.width;
        let word = if line[span.clone()].starts_with('"') { format!("\"{word}\"") } else { word.to_owned() };
        line.replace_range(span, &word);
    } else if let Some(replacement) = problem.remedy.strip_prefix("write ") {
        let end = ["; `command -v", ", below the", "; resources", "; it runs on"]
            .iter()
            .find_map(|note| replacement.find(note));
        *line = replacement[..end.unwrap_or(replacement.len())].replace(" and ", "\n");
    } else if problem.remedy.starts_with("remove it") {
        line.clear();
    } else {
        return false;
    }
    true
}

/// The package after following the remedies for `rounds` runs of the parser.
fn fixed(text: &str, rounds: usize) -> Package {
    let mut current = text.to_owned();
    for _ in 0..rounds {
        let problems = parse("p", &current).expect_err(&current);
        assert!(!problems.to_string().contains("valid keys:"), "{problems}");
        let mut lines: Vec<String> = current.lines().map(str::to_owned).collect();
        let followed = problems.problems.iter().filter(|problem| follow(problem, &mut lines)).count();
        assert!(followed > 0, "{problems}");
        current = lines.join("\n");
    }
    parse("p", &current).unwrap_or_else(|problems| panic!("{text}\nbecame\n{current}\n{problems}"))
}

/// A valid resource of each kind, with each key that a hint leads to.
const RESOURCES: &[&str] = &[
    "kind = 'ip'\nname = 'a'\naddress = '10.0.0.7/24'\ndevice = 'eth0'\nstart_timeout = '7s'\nstop_timeout = '7s'",
    "kind = 'filesystem'\ndevice = '/dev/sdx'\nmount = '/srv/x'\ntype = 'xfs'\noptions = ['ro']\nunfenced = true",
    "kind = 'network_mount'\nsource = '10.0.0.5:/x'\nmount = '/srv/x'\ntype = 'nfs4'\nunfenced = true",
    "kind = 'volume_group'\ngroup = 'vg1'\nunfenced = true",
    "kind = 'drbd'\nresource = 'r0'",
    "kind = 'redis'\nconfig = '/etc/valkey/valkey.conf'",
    "kind = 'postgresql'\ndata = '/srv/db'\nbin = '/opt/bin'",
    "kind = 'program'\ncommand = ['/x']\nworking_directory = '/srv'\nenvironment = { A = 'b' }\nstop_signal = 'SIGINT'\n\
     restarts = 7\nrestart_window = '7s'\ncheck = { tcp = '127.0.0.1:7' }",
    "kind = 'container'\nimage = 'x'\nvolumes = ['/a:/b']",
    "kind = 'systemd'\nunit = 'x'",
    "kind = 'script'\nscript = '/x'",
    "kind = 'ocf'\nagent = 'heartbeat:nginx'\nparameters = { a = 'b' }",
    "kind = 'lun'\ndevice = '/dev/sdx'\nabort = false",
    "kind = 'bind_mount'\nsource = '/srv/x/y'\nmount = '/srv/y'",
    "kind = 'health_port'\nport = 7",
    "kind = 'mariadb'",
];

/// A file that ends with the resource.
fn file_with(resource: &str) -> String {
    let below =
        if resource.contains("bind_mount") { format!("[[resource]]\n{}\n", RESOURCES[1]) } else { String::new() };
    format!("{HEAD}{below}[[resource]]\n{resource}\n")
}

/// Tries every name of every hint in the first of `files` that sets the hint's key.
fn try_all(hints: &[Hint], files: &[String]) {
    for Hint { names, key, form } in hints {
        let own = format!("\n{key} = ");
        let file = files.iter().find(|file| file.contains(&own)).unwrap_or_else(|| panic!("no file sets {key}"));
        let (before, after) = file.rsplit_once(&own).unwrap();
        for name in names.split(' ') {
            match form {
                Form::Advice(_) => drop(fixed(&format!("{before}\n{name} = 'x'{own}{after}"), 1)),
                // The values of these differ from those of the key; see the next test.
                Form::Uuid | Form::Port | Form::Threshold => {}
                _ => {
                    let text = format!("{before}\n{name} = {after}");
                    assert_eq!(fixed(&text, 1), parse("p", file).unwrap(), "{text}");
                }
            }
        }
    }
}

#[test]
fn every_foreign_key_has_a_remedy_that_fixes_the_file() {
    try_all(RESOURCE, &RESOURCES.iter().map(|resource| file_with(resource)).collect::<Vec<_>>());
    let packages = ["after = ['a']\napart_from = ['c']\nautostart = false\nfailback = 'automatic'", "with = ['b']"];
    try_all(PACKAGE, &packages.map(|keys| format!("\n{HEAD}{keys}\n[[resource]]\nkind = 'systemd'\nunit = 'x'")));
    let checks = [
        "tcp = '127.0.0.1:7'\nevery = '7s'\ntimeout = '7s'\nfailures = 7",
        "http = 'http://127.0.0.1/'\nstatus = 204",
        "command = ['/x']",
    ];
    try_all(CHECK, &checks.map(|check| file_with(&format!("kind = 'systemd'\nunit = 'x'\n[resource.check]\n{check}"))));
}

#[test]
fn every_foreign_kind_has_a_remedy_that_fixes_the_file() {
    for (kind, names) in names::KINDS {
        let own = format!("kind = '{kind}'");
        let file = file_with(RESOURCES.iter().find(|resource| resource.starts_with(&own)).unwrap());
        for name in names.split(' ').filter(|name| name != kind) {
            assert_eq!(fixed(&file.replace(&own, &format!("kind = \"{name}\"")), 1), parse("p", &file).unwrap());
        }
    }
}

#[test]
fn remedies_convert_values() {
    const PROGRAM: &str = "kind = 'program'\ncommand = ['/x']\n";
    const MOUNT: &str = "kind = 'filesystem'\nmount = '/srv/x'\ntype = 'xfs'\nunfenced = true\n";
    const CHECKED: &str = "kind = 'systemd'\nunit = 'x'\n[resource.check]\n";
    for (start, given, meant) in [
        ("", "kind = \"systemd:nginx\"", "kind = 'systemd'\nunit = 'nginx'"),
        ("", "kind = \"lsb:x\"", "kind = 'script'\nscript = '/etc/init.d/x'"),
        ("", "kind = \"ocf:heartbeat:nginx\"", "kind = 'ocf'\nagent = 'heartbeat:nginx'"),
        (
            "",
            "kind = \"ocf::heartbeat:IPaddr2\"\nip = '10.0.0.7'\ncidr_netmask = 26",
            "kind = 'ip'\naddress = '10.0.0.7/26'",
        ),
        ("kind = 'program'\n", "start = \"/x -g 'a b;'\"", "command = ['/x', '-g', 'a b;']"),
        ("kind = 'program'\n", "command = 'x -f'", "command = ['/path/to/x', '-f']"),
        ("kind = 'program'\n", "command = '/x >> /log'", "command = ['/bin/sh', '-c', 'exec /x >> /log']"),
        ("kind = 'container'\nimage = 'x'\n", "command = 'x -f'", "command = ['x', '-f']"),
        ("kind = 'ip'\n", "ip = '10.0.0.7'\ncidr_netmask = '255.255.0.0'", "address = '10.0.0.7/16'"),
        ("kind = 'program'\n", "ExecStart = '-/x'", "command = ['/x']"),
        ("kind = 'container'\nimage = 'x'\n", "volume = '/a:/b:ro,z'", "volumes = ['/a:/b:ro,z']"),
        (PROGRAM, "migration-threshold = 1\nTimeoutStartSec = 0\nclone = false", "restarts = 0"),
        (PROGRAM, "Restart = 'no'\nTimeoutStopSec = 7", "restarts = 0\nstop_timeout = '7s'"),
        (PROGRAM, "restart = 'always'\nop = 'monitor interval=10s'", ""),
        ("", "kind = \"service\"\nExecStart = '/x'\nType = 'simple'", PROGRAM),
        (PROGRAM, "url = 'http://localhost/'", "check = { http = 'http://localhost/' }"),
        (PROGRAM, "check = 'localhost:7'", "check = { tcp = 'localhost:7' }"),
        (PROGRAM, "healthcheck = '/y -q'", "check = { command = ['/y', '-q'] }"),
        (PROGRAM, "[check]\ntcp = '127.0.0.1:7'", "check = { tcp = '127.0.0.1:7' }"),
        (PROGRAM, "[healthcheck]\ntcp = '127.0.0.1:7'", "check = { tcp = '127.0.0.1:7' }"),
        (PROGRAM, "[env]\nA = 'b'", "environment = { A = 'b' }"),
        (PROGRAM, "[resource.healthcheck]\nport = 7\nretries = 7", "check = { tcp = '127.0.0.1:7', failures = 7 }"),
        (PROGRAM, "[systemd]\nunit = 'x'", "[[resource]]\nkind = 'systemd'\nunit = 'x'"),
        (MOUNT, "uuid = '12-ab'", "device = 'UUID=12-ab'"),
        (MOUNT, "device = '/dev/x'\noptions = 'defaults,ro,noatime'", "device = '/dev/x'\noptions = ['ro', 'noatime']"),
        (CHECKED, "test = ['CMD', '/y', '-q']\ninterval = 7", "command = ['/y', '-q']\nevery = '7s'"),
        (CHECKED, "test = ['CMD-SHELL', '/y || exit 1']", "command = ['/bin/sh', '-c', '/y || exit 1']"),
    ] {
        let expected = parse("p", &file_with(&format!("{start}{meant}"))).unwrap();
        assert_eq!(fixed(&file_with(&format!("{start}{given}")), 1), expected, "{given}");
    }
    let file = |line: &str| format!("{line}\n{}", file_with(PROGRAM));
    for (given, meant) in
        [("depends_on = 'a, b'", "after = ['a', 'b']"), ("After = 'network.target'", ""), ("After = 'data.mount'", "")]
    {
        assert_eq!(fixed(&file(given), 1), parse("p", &file(meant)).unwrap(), "{given}");
    }
}

#[test]
fn no_remedy_suggests_a_key_that_is_already_set_or_only_looks_similar() {
    for line in ["cmd = ['/y']", "comand = ['/y']", "starts = 1"] {
        let problems = parse("p", &file_with(&format!("kind = 'program'\ncommand = ['/x']\nrestarts = 1\n{line}")));
        assert!(problems.unwrap_err().problems[0].remedy.starts_with("remove it"), "{line}");
    }
}

#[test]
fn a_fence_device_is_not_turned_into_a_resource() {
    let problems = parse("p", &file_with("kind = 'stonith:fence_ipmilan'")).unwrap_err();
    assert!(problems.to_string().contains("`pkgctl fence set`"), "{problems}");
}
