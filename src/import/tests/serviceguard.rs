//! Tests for the translation of Serviceguard parameters.

use super::*;

fn one(lines: &str) -> Conversion {
    let text = format!("package_name shop\nnode_name hpa\nnode_name hpb\n{lines}\n");
    read(&[("shop.conf", &text)], &[])
}

#[test]
fn timeout_applies_regardless_of_its_position() {
    let times = "run_script_timeout 240\nhalt_script_timeout 360\n";
    let script = "external_script /etc/shop/cache.sh\n";
    let pre_script = "external_pre_script /etc/shop/first.sh\n";
    for lines in [format!("{times}{script}"), format!("{script}{times}"), format!("{times}{pre_script}")] {
        let imported = one(&lines);
        let text = package(&imported, "shop");
        assert!(text.contains("start_timeout = \"240s\"\nstop_timeout = \"360s\""), "{text}");
    }
    let service = one(
        "service_halt_timeout 90\nservice_name till\nservice_cmd /opt/till\nservice_halt_timeout 30\nservice_name desk\nservice_cmd /opt/desk\n",
    );
    let text = package(&service, "shop");
    let desk = text.split_once("name = \"desk\"").unwrap();
    assert!(desk.0.contains("stop_timeout = \"90s\"") && desk.1.contains("stop_timeout = \"30s\""), "{text}");
    // Settings that apply to no resource are reported.
    assert_note(&one(times), ImportOutcome::LeftOut, "run_script_timeout 240", "start_timeout");
    assert_note(
        &one(&format!("halt_script_timeout no_timeout\n{script}")),
        ImportOutcome::ToFillIn,
        "halt_script_timeout no_timeout",
        "stop_timeout",
    );
    assert_note(&one("fs_type ext4"), ImportOutcome::LeftOut, "fs_type ext4", "no resource in this file");
}

#[test]
fn fail_fast_and_auto_run_are_reported() {
    let imported = one(
        "auto_run no\nnode_fail_fast_enabled yes\nservice_name till\nservice_cmd /opt/till\nservice_fail_fast_enabled YES\nmonitored_subnet 192.0.2.0\nfs_fsck_opt \"\"\n",
    );
    for what in ["node_fail_fast_enabled yes", "service_fail_fast_enabled YES", "monitored_subnet"] {
        assert_note(&imported, ImportOutcome::LeftOut, what, "");
    }
    assert_note(&imported, ImportOutcome::Differs, "auto_run no", "fails over");
    assert_note(&imported, ImportOutcome::Differs, "two machines", "third");
    let usual = one(
        "auto_run yes\nnode_fail_fast_enabled no\nservice_name till\nservice_cmd /opt/till\nservice_fail_fast_enabled no\nmonitored_subnet 192.0.2.0\nip_subnet 192.0.2.0\n",
    );
    assert_eq!(notes(&usual, ImportOutcome::LeftOut), []);
}

#[test]
fn control_script_must_be_rewritten_as_resources() {
    let script = "/etc/cmcluster/shop/shop.cntl";
    let imported =
        one(&format!("RUN_SCRIPT {script}\nHALT_SCRIPT {script}\nSERVICE_NAME till\nSERVICE_HALT_TIMEOUT 45\n"));
    let text = package(&imported, "shop");
    assert!(!text.contains("[[resource]]"), "{text}");
    assert!(lacks(&imported, "shop"), "it is refused until they are written");
    for kind in ["volume_group", "filesystem", "ip", "program"] {
        assert_note(&imported, ImportOutcome::ToFillIn, "run_script", kind);
    }
    assert_note(&imported, ImportOutcome::ToFillIn, "service_name till", "stop_timeout = \"45s\"");
}

#[test]
fn placement_and_dependencies_are_imported() {
    let text = "package_name shop\nnode_name *\nfailover_policy min_package_node\nfailback_policy automatic\n\
                dependency_name a\ndependency_condition DB = up\ndependency_location any_node\n\
                dependency_name b\ndependency_condition test = DOWN\ndependency_location same_node\n\
                dependency_name c\ndependency_condition far = up\ndependency_location different_node\n\
                service_name till\nservice_cmd /opt/till\n";
    let sources = [Source { name: "shop.conf".to_owned(), text: text.to_owned() }];
    let imported = convert(&sources, &ImportOptions::default()).unwrap();
    let text = package(&imported, "shop");
    for line in
        ["nodes = [\"*\"]", "placement = \"fewest\"", "after = [\"DB\", \"far\"]", "apart_from = [\"test\", \"far\"]"]
    {
        assert!(text.contains(line), "{line}: {text}");
    }
    assert_note(&imported, ImportOutcome::LeftOut, "failback_policy automatic", "no preferred node");
}

#[test]
fn priorities_weights_and_mounts_are_translated() {
    let imported = one(
        "priority 10\nweight_name memory\nweight_value 8\nfs_name /export\nfs_server nas\nfs_directory /srv/x\nfs_type nfs\n\
         fs_mount_opt \"-r -o noatime -o nodev\"",
    );
    let text = package(&imported, "shop");
    for line in [
        "priority = 991",
        "needs = { memory = 8 }",
        "source = \"nas:/export\"",
        "options = [\"ro\", \"noatime\", \"nodev\"]",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
    assert!(!lacks(&imported, "shop"));
}

#[test]
fn init_refuses_a_command_with_a_variable_of_serviceguard_and_a_multi_node_package() {
    for (lines, cause) in
        [("service_cmd $SGCONF/watch.sh", "$SGCONF"), ("service_cmd /x\npackage_type multi_node", "multi_node")]
    {
        assert_note(&one(&format!("service_name app\n{lines}")), ImportOutcome::ToFillIn, cause, "delete this line");
    }
}

#[test]
fn a_repeated_parameter_is_reported_and_the_file_stays_valid() {
    let imported = one("priority 1\npriority 2\nservice_restart 1\nservice_restart 2\nservice_name a\nservice_cmd /a");
    assert_eq!(notes(&imported, ImportOutcome::LeftOut), [(5, "priority 2"), (7, "service_restart 2")]);
    assert!(!lacks(&imported, "shop"));
}

#[test]
fn mounts_and_services_keep_the_defaults_of_serviceguard() {
    let imported = one("fs_name /dev/vg/lv\nfs_directory /srv//x/\nfs_type xfs\nservice_name a\nservice_cmd /a");
    let text = package(&imported, "shop");
    for line in ["mount = \"/srv/x\"", "force_unmount = true", "restarts = 0"] {
        assert!(text.contains(line), "{line}: {text}");
    }
}

#[test]
fn a_filesystem_is_checked_with_or_without_fsck_options() {
    for (lines, expected) in [
        ("fs_type ext2", 1),
        ("fs_fsck_opt \"\"\nfs_type \"ext4\"", 1),
        ("fs_fsck_opt \"-y\"\nfs_type ext3", 1),
        ("fs_type xfs", 0),
        ("fs_type nfs\nfs_server nas", 0),
    ] {
        let imported = one(&format!("fs_name /dev/vg/lv\nfs_directory /srv/x\n{lines}"));
        assert_eq!(package(&imported, "shop").matches("fsck = true").count(), expected, "{lines}");
    }
}

#[test]
fn the_package_timeout_covers_fsck() {
    let mount = "vg data\nfs_name /dev/data/lv\nfs_directory /srv/x\nfs_type ext4";
    for (line, limit) in [("run_script_timeout 900", 900), ("run_script_timeout NO_TIMEOUT", 86_400), ("", 86_400)] {
        let imported = one(&format!("{line}\n{mount}"));
        let text = package(&imported, "shop").replace("group = ", "unfenced = true\ngroup = ");
        let resources = parse("shop", &text).unwrap().resources;
        assert_eq!(resources[1].start_timeout.duration().as_secs(), limit, "{line}");
        assert!(resources[0].start_timeout < resources[1].start_timeout, "missing disks must fail the start soon");
        assert!(imported.notes.iter().all(|note| !note.what.contains("timeout")), "{:?}", imported.notes);
    }
}

#[test]
fn an_unlimited_timeout_that_cannot_be_kept_must_be_resolved() {
    let imported = one("vg data\nfs_name /dev/sdx1\nfs_directory /srv/x\nfs_type ext4");
    assert_note(&imported, ImportOutcome::ToFillIn, "run_script_timeout no_timeout", "fsck");
    assert!(!package(&imported, "shop").contains("start_timeout ="));
    assert!(package(&imported, "shop").contains("unresolved = [\"run_script_timeout no_timeout\"]"));
    let imported = one("external_script /etc/shop/cache.sh");
    assert_note(&imported, ImportOutcome::ToFillIn, "run_script_timeout no_timeout", "start_timeout");
    assert_note(&imported, ImportOutcome::ToFillIn, "halt_script_timeout no_timeout", "stop_timeout");
}

#[test]
fn a_reserved_device_must_be_resolved() {
    let imported = one("pv /dev/sdx\nservice_name a\nservice_cmd /a");
    assert_note(&imported, ImportOutcome::ToFillIn, "pv /dev/sdx", "add a `lun`");
    assert!(parse("shop", package(&imported, "shop")).is_err());
}

#[test]
fn a_service_that_may_watch_other_processes_must_be_resolved() {
    for lines in [
        "service_cmd /opt/loop\nexternal_script /opt/start",
        "service_cmd /opt/oramon.sh",
        "service_cmd /opt/shop/monitor/run.sh",
        "service_cmd /opt/monitor/bin/run",
        "service_cmd /usr/sbin/cmresserviced /dev/sdx",
        "service_cmd \"while pgrep db; do sleep 5; done\"",
    ] {
        let imported = one(&format!("service_name a\n{lines}"));
        assert_note(&imported, ImportOutcome::ToFillIn, "service_cmd", "only its own processes");
        assert!(parse("shop", package(&imported, "shop")).is_err());
    }
    for server in ["/usr/bin/mongod", "/opt/check-in/shop/bin/server"] {
        assert_eq!(notes(&one(&format!("service_name a\nservice_cmd {server}")), ImportOutcome::ToFillIn), []);
    }
}

#[test]
fn a_guessed_subnet_is_no_wider_than_the_address_requires() {
    for (address, length) in [("10.0.0.9", 24), ("10.0.3.9", 16), ("10.2.0.9", 8)] {
        let imported = one(&format!("ip_subnet 10.0.0.0\nip_address {address}"));
        assert!(package(&imported, "shop").contains(&format!("{address}/{length}")), "{address}");
    }
}
