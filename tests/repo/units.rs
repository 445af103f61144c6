//! Checks the units in systemd/ with `systemd-analyze verify`, and tests their restart, ordering and limit settings.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use pkgctl::EXIT_DISK_FAILED;

const UNITS: [&str; 2] = ["pkgctl-keeper.service", "pkgctl-agent.service"];
/// The unit to which a package's systemd services are bound.
const LEASE: &str = "pkgctl-lease@.service";
const SHUTDOWN: &str = "pkgctl-shutdown.service";
/// Keys that systemd before 254 ignores with a warning. The restart delay is constant there.
const NEWER_KEYS: [&str; 2] = ["RestartSteps", "RestartMaxDelaySec"];
/// The minimum `agent_grace` in seconds. An agent that restarts within this time interrupts no package.
const AGENT_GRACE_MIN_S: u64 = 5;
/// Units that storage may depend on. At shutdown they must stop after the packages.
const NEEDED_BY_STORAGE: [&str; 12] = [
    "iscsid.service",
    "iscsi.service",
    "open-iscsi.service",
    "multipathd.service",
    "blk-availability.service",
    "lvm2-monitor.service",
    "drbd.service",
    "remote-fs-pre.target",
    "remote-fs.target",
    "network.target",
    "network-online.target",
    "nvmf-autoconnect.service",
];

fn text(name: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("systemd").join(name)).unwrap()
}

/// The words in all assignments of a list-valued key.
fn words(text: &str, key: &str) -> BTreeSet<String> {
    let lines = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

/// The last assignment of a key, which overrides earlier ones.
fn value(text: &str, key: &str) -> Option<String> {
    text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).next_back().map(str::to_owned)
}

fn set(words: &[&str]) -> BTreeSet<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn systemd_accepts_every_unit() {
    let scratch = tempfile::tempdir().unwrap();
    let binary = scratch.path().join("pkgctl");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_pkgctl"), &binary).unwrap();
    let mut units: Vec<PathBuf> = vec![];
    for name in UNITS.into_iter().chain([LEASE, SHUTDOWN]) {
        let text = text(name);
        assert!(text.contains("/usr/bin/pkgctl "), "{name} runs the installed binary");
        let kept = format!("RestartPreventExitStatus={EXIT_DISK_FAILED}");
        assert!(name == SHUTDOWN || text.contains("\nType=notify\n"), "{name}");
        assert!(name != "pkgctl-agent.service" || text.contains(&kept), "{name}");
        for namespace in ["PrivateTmp", "ProtectSystem", "ProtectHome", "PrivateMounts", "ReadOnlyPaths"] {
            assert_eq!(value(&text, namespace), None, "{name}: that gives it a mount namespace of its own");
        }
        let unit = scratch.path().join(name);
        std::fs::write(&unit, text.replace("/usr/bin/pkgctl", binary.to_str().unwrap())).unwrap();
        units.push(unit);
    }
    let verify = Command::new("systemd-analyze").args(["verify", "--man=no"]).args(&units).output();
    let Ok(output) = verify else {
        test_support::skip!("systemd-analyze is not installed (Debian package systemd)");
        return;
    };
    let said = String::from_utf8_lossy(&output.stderr);
    let is_newer = |line: &&str| NEWER_KEYS.iter().any(|key| line.contains(&format!("'{key}'")));
    let ours: Vec<&str> = said.lines().filter(|line| line.contains("pkgctl") && !is_newer(line)).collect();
    assert!(ours.is_empty() && (output.status.success() || !said.contains("pkgctl")), "{said}");
}

#[test]
fn units_always_restart_within_agent_grace() {
    for name in UNITS {
        let text = text(name);
        let (head, service) = text.split_once("[Service]").unwrap();
        assert_eq!(value(head, "StartLimitIntervalSec").as_deref(), Some("0"), "{name}, in [Unit]");
        assert_eq!(value(service, "Restart").as_deref(), Some("always"), "{name}");
        let seconds = |key| value(service, key).and_then(|v| v.strip_suffix('s')?.parse::<u64>().ok()).unwrap();
        let (first, longest) = (seconds("RestartSec"), seconds("RestartMaxDelaySec"));
        // systemd never resets the restart counter automatically, so the longest delay can apply to any restart.
        assert!(first < longest && longest + 1 < AGENT_GRACE_MIN_S, "{name}: {first} s to {longest} s");
    }
}

#[test]
fn units_are_ordered_after_storage_without_pulling_it_in() {
    let (keeper, agent) = (text(UNITS[0]), text(UNITS[1]));
    let after = words(&keeper, "After");
    let missing: Vec<&str> = NEEDED_BY_STORAGE.into_iter().filter(|unit| !after.contains(*unit)).collect();
    assert!(missing.is_empty(), "the keeper is not ordered after {missing:?}");
    assert!(words(&agent, "After").contains(UNITS[0]), "and the agent by way of it");
    for key in ["Wants", "Requires", "Requisite", "BindsTo", "PartOf", "Upholds"] {
        assert_eq!(words(&keeper, key), set(&[]), "{key}");
        let wanted = if key == "Wants" { set(&[UNITS[0], "pkgctl-shutdown.service"]) } else { set(&[]) };
        assert_eq!(words(&agent, key), wanted, "{key}");
    }
}

#[test]
fn the_keepers_unit_limits_no_program_of_a_package() {
    let text = text(UNITS[0]);
    let wanted = [("TasksMax", "infinity"), ("OOMPolicy", "continue"), ("LimitNOFILE", "524288"), ("Delegate", "yes")];
    for (key, wanted) in wanted {
        assert_eq!(value(&text, key).as_deref(), Some(wanted), "{key}");
    }
    // Settings that a program would inherit and could not undo.
    let inherited = ["UMask", "Nice", "CPUSchedulingPolicy", "CapabilityBoundingSet", "NoNewPrivileges", "LimitNPROC"];
    let limits = ["MemoryMax", "MemoryHigh", "CPUQuota", "LimitCORE", "LimitAS", "LimitFSIZE", "SystemCallFilter"];
    for key in inherited.into_iter().chain(limits) {
        assert_eq!(value(&text, key), None, "{key}");
    }
}
