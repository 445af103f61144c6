//! Tests for keepalived settings that an import could easily lose.

use super::*;
use crate::package::kind::Hook;

/// A file with one instance `v`, with these lines in it and before it.
fn file(before: &str, within: &str) -> String {
    format!("{before}\nvrrp_instance v {{\n interface eth0\n nopreempt\n {within}\n}}\n")
}

const VIP: &str = "virtual_ipaddress {\n 192.0.2.9/24\n }";

fn one(before: &str, within: &str) -> Conversion {
    read(&[("a.conf", &file(before, &format!("{VIP}\n{within}")))], &["a", "b", "c"])
}

fn noted(imported: &Conversion, outcome: ImportOutcome, file: &str, what: &str) -> bool {
    let is_noted =
        imported.notes.iter().any(|note| note.outcome == outcome && note.file == file && note.what.contains(what));
    assert!(is_noted, "{what}: {:#?}", imported.notes);
    is_noted
}

/// The hooks of the first package, as `[NODE] [USER] ROLES: COMMAND`.
fn hooks(imported: &Conversion) -> Vec<String> {
    let keys = imported.packages[0].spec.resources.iter().flat_map(|part| &part.keys);
    let lists = keys.filter(|(key, _)| *key == "hooks").map(|(_, list)| list.clone().try_into::<Vec<Hook>>().unwrap());
    let describe = |hook: Hook| {
        let mut words: Vec<&str> = hook.node.iter().map(NodeName::as_str).chain(hook.user.as_deref()).collect();
        words.extend(hook.when.iter().map(|role| role.word()));
        format!("{}: {}", words.join(" "), hook.command.join("|"))
    };
    lists.flatten().map(describe).collect()
}

fn unresolved(imported: &Conversion) -> Vec<&str> {
    imported.packages[0].spec.unresolved.iter().map(|note| note.what.as_str()).collect()
}

#[test]
fn notify_scripts_keep_their_arguments_users_and_machines() {
    let group = "global_defs {\n script_user ha\n}\nvrrp_sync_group g {\n group {\n v\n }\n notify /tell root\n}";
    let scripts = "notify_master \"/up 'a b' $x\" db\nnotify_backup \"/follow 192.0.2.2\"";
    let a = file(group, &format!("{VIP}\n{scripts}"));
    let imported = read(&[("a.conf", &a), ("b.conf", &a.replace("2.2", "2.1"))], &["a", "b"]);
    let expected = [
        "db owner: /up|a b|$x",
        "owner: /tell|GROUP|g|MASTER|0",
        "a ha standby: /follow|192.0.2.2",
        "a standby: /tell|GROUP|g|BACKUP|0",
        "b ha standby: /follow|192.0.2.1",
        "b standby: /tell|GROUP|g|BACKUP|0",
        "unhealthy lost: /tell|GROUP|g|FAULT|0",
    ];
    assert_eq!(hooks(&imported), expected);
    assert!(unresolved(&imported).is_empty());
    assert_eq!(unresolved(&one("", scripts)).len(), 1, "b would follow itself");
}

#[test]
fn a_weighted_check_leads_to_backup_and_is_reported_if_it_moved_nothing() {
    for (weight, is_reported) in [(-20, false), (2, true)] {
        let script = format!("vrrp_script up {{\n script /up\n weight {weight}\n}}");
        let lines = format!("{VIP}\ntrack_script {{\n up\n}}\nnotify_backup /backup\nnotify_fault /fault");
        let [a, b] = ["priority 110", ""].map(|priority| file(&script, &lines).replace("nopreempt", priority));
        let imported = read(&[("a.conf", &a), ("b.conf", &b)], &["a", "b"]);
        assert_eq!(hooks(&imported), ["standby unhealthy: /backup", "lost: /fault"]);
        assert_eq!(imported.notes.iter().any(|note| note.what.contains("weight")), is_reported);
        assert!(package(&imported, "v").contains("start_timeout = \"4s\""));
        assert!(package(&imported, "v").contains("failback_after = \"3s\""));
    }
}

#[test]
fn tracked_processes_and_interfaces_and_default_routes_are_imported() {
    let lists = "track_process {\n p\n}\ntrack_interface {\n eth7\n}\nvirtual_routes {\n default via 192.0.2.1\n}";
    let imported = one("vrrp_track_process p {\n process nginx\n}", lists);
    for expected in [r#"["/usr/bin/pgrep", "-x", "nginx"]"#, "eth7/carrier", "0.0.0.0/0"] {
        assert!(package(&imported, "v").contains(expected), "{expected}");
    }
    assert!(unresolved(&imported).is_empty());
}

#[test]
fn a_weight_among_several_checks_must_be_resolved() {
    assert_eq!(unresolved(&one("", "track_interface {\n eth1 weight 5\n eth2\n}")), ["weight of track_interface eth1"]);
}

#[test]
fn a_check_that_would_match_the_package_name_must_be_resolved() {
    let text = file("vrrp_script up {\n script \"pgrep -f nginx\"\n}", &format!("{VIP}\ntrack_script {{\n up\n}}"));
    assert!(unresolved(&read(&[("a", &text)], &["a", "b"])).is_empty());
    assert_eq!(unresolved(&read(&[("a", &text.replace(" v ", " nginx_vip "))], &["a", "b"])), ["pgrep -f nginx"]);
}

#[test]
fn differences_between_machines_are_reported() {
    let script = |port: u16| format!("vrrp_script up {{\n script \"/usr/bin/nc -z localhost {port}\"\n}}");
    let master = "notify_master \"systemctl start tftpd-hpa\"";
    let a = file(&script(80), &format!("{VIP}\ntrack_script {{\n up\n }}"));
    let b = file(
        &script(81),
        &format!("virtual_ipaddress {{\n 192.0.2.9\n 192.0.2.10/24\n }}\n{master}\ntrack_script {{\n up\n }}"),
    );
    let imported = read(&[("a.conf", &a), ("b.conf", &b.replace("eth0", "ens3"))], &["a", "b"]);
    assert_eq!(imported.packages.len(), 1);
    for what in ["virtual_ipaddress 192.0.2.10/24", "interface ens3"] {
        noted(&imported, ImportOutcome::ToFillIn, "b.conf", what);
    }
    let text = package(&imported, "v");
    assert!(text.contains("b) exec /usr/bin/nc -z localhost 81;; *) exec /usr/bin/nc -z localhost 80;;"), "{text}");
    assert_eq!(hooks(&imported), ["b owner: /usr/bin/env|systemctl|start|tftpd-hpa"]);
    let alike = read(&[("a.conf", &a), ("b.conf", &format!("\n\n{a}"))], &["a", "b"]);
    assert!(alike.notes.iter().all(|note| note.file != "b.conf"), "{:#?}", alike.notes);
    noted(&alike, ImportOutcome::Differs, "a.conf", "two machines");
}

#[test]
fn reversed_script_is_negated() {
    let maintenance = |weight: &str, tracked: &str| {
        let script = format!("vrrp_script chk {{\n script \"/usr/bin/test -e /etc/maint\"\n {weight}\n}}");
        package(&one(&script, &format!("track_script {{\n chk {tracked}\n }}")), "v").to_owned()
    };
    let reversed = r#"command = ["/bin/sh", "-c", "! /usr/bin/test -e /etc/maint"]"#;
    for (weight, tracked) in [("weight 0 reverse", ""), ("", "weight 0 reverse")] {
        let text = maintenance(weight, tracked);
        assert!(text.contains(reversed), "{text}");
    }
    assert!(maintenance("", "").contains(r#"command = ["/usr/bin/test", "-e", "/etc/maint"]"#));
    let service = "vrrp_script chk {\n script \"pidof backup\"\n weight -5 reverse\n}";
    let imported = one(service, "track_script {\n chk\n }");
    let text = package(&imported, "v");
    assert!(text.contains(r#""! /usr/bin/env pidof backup""#), "{text}");
    assert!(imported.notes.iter().any(|note| note.what.contains("weight -5")), "{:#?}", imported.notes);
}

#[test]
fn restarted_service_becomes_a_hook_and_started_service_a_resource() {
    let tracked = "track_script {\n chk\n }\nnotify_master";
    let chk = "vrrp_script chk {\n script \"pidof haproxy\"\n}";
    let restarted = one(chk, &format!("{tracked} \"systemctl restart haproxy\""));
    let text = package(&restarted, "v");
    assert!(text.contains("pidof") && !text.contains("unit ="), "{text}");
    assert_eq!(hooks(&restarted), ["owner: /usr/bin/env|systemctl|restart|haproxy"]);
    let started = one(chk, &format!("{tracked} \"systemctl start haproxy\"\nnotify_backup \"systemctl stop haproxy\""));
    let text = package(&started, "v");
    assert!(text.contains("unit = \"haproxy\"") && !text.contains("every-node"), "{text}");
    let timer = one("", "notify_master \"systemctl start a.timer\"\nnotify_backup \"systemctl stop a.timer\"");
    let text = package(&timer, "v");
    assert!(text.contains("unit = \"a.timer\"") && crate::package::parse("v", text).is_ok(), "{text}");
    let instance = |name: &str, ip: u8| {
        format!(
            "vrrp_instance {name} {{\n interface e0\n virtual_ipaddress {{\n 192.0.2.{ip}\n }}\n notify_master \"systemctl start x\"\n\
             notify_backup \"systemctl stop x\"\n}}\n"
        )
    };
    let twice = read(&[("a.conf", &[instance("v", 1), instance("w", 2)].concat())], &["a", "b"]);
    noted(&twice, ImportOutcome::ToFillIn, "a.conf", "notify_master systemctl start x");
}

#[test]
fn invalid_address_is_kept_and_makes_the_file_invalid() {
    for wrong in ["10.5.0.300/24", "$NOBODY/24", "10.5.0.3/240"] {
        let text = file("", &format!("virtual_ipaddress {{\n {wrong}\n }}"));
        let imported = read(&[("a.conf", &text)], &["a", "b"]);
        assert!(package(&imported, "v").contains(&format!("address = \"{wrong}\"")), "{}", package(&imported, "v"));
        assert!(lacks(&imported, "v"), "{:#?}", imported.notes);
    }
    let text = file("$VIP=10.5.0.3\n$VIP2=10.6.0.3", "virtual_ipaddress {\n $VIP/24\n $VIP2/24\n }");
    let imported = read(&[("a.conf", &text)], &["a", "b"]);
    let text = package(&imported, "v");
    assert!(text.contains("\"10.5.0.3/24\"") && text.contains("\"10.6.0.3/24\""), "{text}");
}

#[test]
fn script_keeps_its_user_and_dropped_keywords_are_reported() {
    let global = "global_defs {\n script_user checker\n net_namespace lbns\n}\ninclude conf.d/*.conf\n";
    let script =
        |user: &str| format!("{global}vrrp_script chk {{\n script \"/usr/bin/true\"\n {user}\n intervall 9\n}}");
    let imported = one(&script(""), "track_script {\n chk\n }\nvirtual_ipadress {\n 192.0.2.77\n }\nsmtp_alert");
    assert!(package(&imported, "v").contains("user = \"checker\""), "{}", package(&imported, "v"));
    assert_eq!(unresolved(&imported), ["net_namespace lbns", "include conf.d/*.conf"]);
    for what in ["intervall 9", "virtual_ipadress"] {
        noted(&imported, ImportOutcome::LeftOut, "a.conf", what);
    }
    assert!(imported.notes.iter().any(|note| note.why.contains("did you mean 'virtual_ipaddress'?")));
    let imported = one(&script("user nobody nogroup"), "track_script {\n chk\n }");
    assert!(package(&imported, "v").contains("user = \"nobody\""), "{}", package(&imported, "v"));
    let imported = one(&script("user root"), "track_script {\n chk\n }");
    assert!(!package(&imported, "v").contains("user ="), "{}", package(&imported, "v"));
}

#[test]
fn script_that_tests_an_owner_only_service_becomes_its_check() {
    let tracking = |script: &str, more: &str| {
        let chk = format!("vrrp_script chk {{\n script \"{script}\"\n interval 3\n fall 2\n {more}\n}}");
        one(
            &chk,
            "track_script {\n chk\n }\nnotify_master \"systemctl start shop\"\nnotify_backup \"systemctl stop shop\"",
        )
    };
    for script in ["/usr/bin/curl -fs http://localhost:81/", "/usr/bin/nc -z 127.0.0.1 81", "/etc/keepalived/ask.sh"] {
        let imported = tracking(script, "weight -9");
        let text = package(&imported, "v");
        let words = script.split(' ').map(|word| format!("\"{word}\"")).collect::<Vec<_>>().join(", ");
        let check = format!(
            "unit = \"shop\"\ncheck = {{ command = [{words}], every = \"3s\", failures = 2, on_host = true, timeout = \"3s\" }}"
        );
        assert!(text.contains(&check) && !text.contains("every-node"), "{text}");
        assert_note(&imported, ImportOutcome::Differs, "chk", "on = \"every-node\"");
        assert_eq!(notes(&imported, ImportOutcome::LeftOut), [], "a package stops what it starts");
    }
    for (script, more) in [("/bin/ping -c1 192.0.2.1", ""), ("/etc/maintained.sh", "weight 0 reverse")] {
        let text = package(&tracking(script, more), "v").to_owned();
        assert!(text.contains("every-node") && text.ends_with("unit = \"shop\"\n"), "{text}");
    }
    let listed = tracking("ps ax | grep -q [s]hop", "");
    assert!(package(&listed, "v").contains("[s]hop"));
}

#[test]
fn a_file_for_several_machines_is_read_once_for_each() {
    let lines = "@east priority 90\n @west priority 180\n @^west track_interface {\n @^west eth7\n @^west }";
    let text = file("", &format!("{VIP}\n {lines}"));
    for nodes in [&[][..], &["east", "west"], &["east", "west", "vote"]] {
        let imported = read(&[("both.conf", &text)], nodes);
        let text = package(&imported, "v");
        assert!(text.contains("nodes = [\"west\", \"east\""), "{text}");
        assert!(text.contains("west) exec true;;"), "{text}");
    }
    let apart = read(&[("east.conf", &text), ("west.conf", &text)], &[]);
    assert!(package(&apart, "v").contains("nodes = [\"west\", \"east\"]"), "{}", package(&apart, "v"));
    let others = read(&[("both.conf", &text)], &["a", "b"]);
    assert_note(&others, ImportOutcome::ToFillIn, "@west", "--nodes east,west");
}

#[test]
fn protocol_keywords_have_no_effect_and_unsupported_ones_are_reported() {
    let protocol =
        "native_ipv6\nadvert_int 1\ngarp_master_delay 3\nunicast_ttl 9\ntrack_src_ip\nmcast_dst_ip 224.0.0.9";
    let blocks = "global_defs {\n vrrp_version 3\n max_auto_priority 9\n}\nbfd_instance far {\n neighbor_ip 192.0.2.2\n}\n\
                  static_routes {\n 192.0.2.64/26 via 192.0.2.1\n}\ngarp_group {\n interface eth0\n}";
    let imported = one(blocks, &format!("{protocol}\ntrack_bfd {{\n far\n}}\nvirtual_routs {{\n}}"));
    let left_out: Vec<&str> = notes(&imported, ImportOutcome::LeftOut).into_iter().map(|(_, what)| what).collect();
    assert_eq!(left_out, ["bfd_instance far", "virtual_routs"]);
    assert_eq!(unresolved(&imported), ["static_routes", "track_bfd"]);
    assert_eq!(imported.without_effect.len(), 9);
    let guesses: Vec<&str> =
        imported.notes.iter().filter(|note| note.why.contains("did you mean")).map(|note| note.what.as_str()).collect();
    assert_eq!(guesses, ["virtual_routs"]);
}

#[test]
fn labels_peers_and_group_tracking_are_imported() {
    let text = file(
        "",
        "virtual_ipaddress {\n 192.0.2.9/24 dev eth0 label eth0:9\n }\nunicast_peer {\n 192.0.2.2\n 192.0.2.3\n }",
    );
    let imported = read(&[("a.conf", &text)], &["a", "b"]);
    assert!(package(&imported, "v").contains("label = \"eth0:9\""));
    assert_note(&imported, ImportOutcome::ToFillIn, "3 machines", "--nodes");
    assert!(imported.notes.iter().all(|note| note.what != "two machines"), "{:#?}", imported.notes);
    let group = "vrrp_script up {\n script \"/bin/ping -c1 192.0.2.1\"\n}\n\
                 vrrp_sync_group all {\n group {\n v\n }\n track_script {\n up\n }\n}";
    assert!(package(&one(group, ""), "all").contains("/bin/ping"));
}

#[test]
fn guessed_name_and_missing_interface_are_reported_with_a_remedy() {
    let text = file("", VIP);
    let imported = read(&[("one.conf", &text), ("two.conf", &text)], &["first"]);
    assert_note(&imported, ImportOutcome::Differs, "two", "--nodes first,two");
    let imported = read(&[("one.conf", &text.replace("interface eth0", "").replace("/24", ""))], &["a", "b"]);
    assert_note(&imported, ImportOutcome::ToFillIn, "", "device");
}

#[test]
fn preemption_becomes_failback_if_a_higher_priority_preempts() {
    let automatic = |after: &str| format!("failback = \"automatic\"\nfailback_after = \"{after}\"\n");
    for (first, second, expected) in [
        ("priority 150\npreempt_delay 30", "nopreempt", automatic("30s")),
        ("priority 150\nnopreempt\nstate MASTER", "", automatic("1s")),
        ("priority 150\nnopreempt", "", String::new()),
        ("priority 100", "", String::new()),
    ] {
        let [a, b] = [first, second].map(|lines| format!("vrrp_instance v {{\n{VIP}\n{lines}\n}}"));
        let imported = read(&[("a.conf", &a), ("b.conf", &b)], &["a", "b"]);
        assert!(package(&imported, "v").contains(&format!("nodes = [\"a\", \"b\"]\n{expected}\n")), "{first}");
    }
}

#[test]
fn routes_mail_and_escaped_quotes_are_translated() {
    let before = "global_defs {\n notification_email {\n ops@example.org\n }\n}\nvrrp_script up {\n script \"/bin/sh -c \\\"test -e /x\\\"\"\n}";
    let routes = "virtual_routes {\n 10.8.0.0/16 via 192.0.2.1 dev eth0\n 10.9.0.0/16 via 192.0.2.1 table 7\n 10.7.0.0/16 dev eth1\n}";
    let imported = one(before, &format!("smtp_alert\ntrack_script {{\n up\n}}\n{routes}"));
    let package = package(&imported, "v");
    assert!(package.contains("routes = [{ to = \"10.8.0.0/16\", via = \"192.0.2.1\" }]"), "{package}");
    assert!(package.contains(r#"["/bin/sh", "-c", "test -e /x"]"#), "{package}");
    assert_note(&imported, ImportOutcome::LeftOut, "notification_email", "\"ops@example.org\"]");
    assert_eq!(
        unresolved(&imported),
        ["virtual_routes 10.9.0.0/16 via 192.0.2.1 table 7", "virtual_routes 10.7.0.0/16 dev eth1"]
    );
}

#[test]
fn a_default_that_is_spelled_out_needs_no_attention() {
    let with = |lines: &str| {
        let before = format!("static_routes {{\n}}\nvrrp_track_process dns {{\n process unbound\n {lines}\n}}");
        one(&before, "track_process {\n dns\n }\n track_file {\n }")
    };
    let imported = with("quorum 1\n delay 0");
    assert!(unresolved(&imported).is_empty() && notes(&imported, ImportOutcome::LeftOut).is_empty());
    assert_eq!(unresolved(&with("quorum 2")), ["quorum 2"]);
}

#[test]
fn dont_track_primary_differs_only_if_that_interface_carries_an_address() {
    assert_note(&one("", "dont_track_primary"), ImportOutcome::Differs, "dont_track_primary", "loses the link");
    let elsewhere = file("", "dont_track_primary\n virtual_ipaddress {\n 192.0.2.9/24 dev eth1\n }");
    let imported = read(&[("a.conf", &elsewhere)], &["a", "b", "c"]);
    assert_eq!(notes(&imported, ImportOutcome::Differs), []);
}
