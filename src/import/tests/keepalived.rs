//! Tests for keepalived settings that an import could easily lose.

use super::*;

/// A file with one instance `v`, with these lines in it and before it.
fn file(before: &str, within: &str) -> String {
    format!("{before}\nvrrp_instance v {{\n interface eth0\n nopreempt\n {within}\n}}\n")
}

const VIP: &str = "virtual_ipaddress {\n 192.0.2.9/24\n }";

fn one(before: &str, within: &str) -> Imported {
    read(&[("a.conf", &file(before, &format!("{VIP}\n{within}")))], &["a", "b", "c"])
}

fn noted(imported: &Imported, outcome: ImportOutcome, file: &str, what: &str) -> bool {
    let is_noted =
        imported.notes.iter().any(|note| note.outcome == outcome && note.file == file && note.what.contains(what));
    assert!(is_noted, "{what}: {:#?}", imported.notes);
    is_noted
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
    for what in ["up as defined in this file", master.split_once('"').unwrap().0] {
        noted(&imported, ImportOutcome::LeftOut, "b.conf", what);
    }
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
    let reversed = r#"command = ["/bin/sh", "-c", "! ( /usr/bin/test -e /etc/maint )"]"#;
    for (weight, tracked) in [("weight 0 reverse", ""), ("", "weight 0 reverse")] {
        let text = maintenance(weight, tracked);
        assert!(text.contains(reversed), "{text}");
    }
    assert!(maintenance("", "").contains(r#"command = ["/usr/bin/test", "-e", "/etc/maint"]"#));
    let service = "vrrp_script chk {\n script \"pidof backup\"\n weight -5 reverse\n}";
    let imported = one(service, "track_script {\n chk\n }");
    let text = package(&imported, "v");
    assert!(text.contains(r#""! /usr/bin/systemctl is-active --quiet backup""#), "{text}");
    assert!(imported.notes.iter().any(|note| note.why.contains("weight -5")), "{:#?}", imported.notes);
}

#[test]
fn restarted_service_becomes_a_check_and_started_service_a_resource() {
    let tracked = "track_script {\n chk\n }\nnotify_master";
    let chk = "vrrp_script chk {\n script \"pidof haproxy\"\n}";
    let restarted = one(chk, &format!("{tracked} \"systemctl restart haproxy\""));
    let text = package(&restarted, "v");
    assert!(text.matches("is-active").count() == 1 && !text.contains("unit ="), "{text}");
    noted(&restarted, ImportOutcome::Differs, "a.conf", "notify_master systemctl restart haproxy");
    let alone = one("", "notify_master \"service nginx reload\"");
    let text = package(&alone, "v");
    assert!(text.contains("on = \"every-node\"") && text.contains("\"nginx\"]") && !text.contains("unit ="), "{text}");
    let started = one(chk, &format!("{tracked} \"systemctl start haproxy\""));
    let text = package(&started, "v");
    assert!(text.contains("unit = \"haproxy\"") && !text.contains("every-node"), "{text}");
    let instance = |name: &str, ip: u8| {
        format!(
            "vrrp_instance {name} {{\n interface e0\n virtual_ipaddress {{\n 192.0.2.{ip}\n }}\n notify_master \"systemctl start x\"\n}}\n"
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
    noted(&imported, ImportOutcome::ToFillIn, "a.conf", "include");
    for what in ["net_namespace", "intervall 9", "virtual_ipadress", "smtp_alert"] {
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
            "unit = \"shop\"\ncheck = {{ command = [{words}], every = \"3s\", failures = 2, timeout = \"3s\" }}"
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
    assert!(!package(&listed, "v").contains("check"), "no check sees the unit's processes");
    assert_note(&listed, ImportOutcome::Differs, "chk", "already monitors");
}

#[test]
fn a_file_for_several_machines_is_read_once_for_each() {
    let lines = "@east priority 90\n @west priority 180\n @^west track_interface {\n @^west eth7\n @^west }";
    let text = file("", &format!("{VIP}\n {lines}"));
    for nodes in [&[][..], &["east", "west"], &["east", "west", "vote"]] {
        let imported = read(&[("both.conf", &text)], nodes);
        let text = package(&imported, "v");
        assert!(text.contains("nodes = [\"west\", \"east\""), "{text}");
        assert_eq!(notes(&imported, ImportOutcome::LeftOut).len(), 1, "{:#?}", imported.notes);
    }
    let apart = read(&[("east.conf", &text), ("west.conf", &text)], &[]);
    assert!(package(&apart, "v").contains("nodes = [\"west\", \"east\"]"), "{}", package(&apart, "v"));
    let others = read(&[("both.conf", &text)], &["a", "b"]);
    assert_note(&others, ImportOutcome::ToFillIn, "@west", "--nodes east,west");
}

#[test]
fn protocol_keywords_share_one_note_and_unsupported_ones_get_their_own() {
    let protocol =
        "native_ipv6\nadvert_int 1\ngarp_master_delay 3\nunicast_ttl 9\ntrack_src_ip\nmcast_dst_ip 224.0.0.9";
    let blocks = "global_defs {\n vrrp_version 3\n max_auto_priority 9\n}\nbfd_instance far {\n neighbor_ip 192.0.2.2\n}\n\
                  static_routes {\n 192.0.2.64/26 via 192.0.2.1\n}\ngarp_group {\n interface eth0\n}";
    let imported = one(blocks, &format!("{protocol}\ntrack_bfd {{\n far\n}}\nvirtual_routs {{\n}}"));
    let left_out: Vec<&str> = notes(&imported, ImportOutcome::LeftOut).into_iter().map(|(_, what)| what).collect();
    let together = "advert_int, garp_group, garp_master_delay, max_auto_priority, mcast_dst_ip, native_ipv6, track_src_ip, \
                    unicast_ttl, vrrp_version";
    assert_eq!(left_out, ["bfd_instance far", "static_routes", "track_bfd", "virtual_routs", together]);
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
    let package = parse("v", package(&imported, "v")).map(|package| crate::package::to_toml(&package)).unwrap();
    assert!(package.contains("routes = [{ to = \"10.8.0.0/16\", via = \"192.0.2.1\" }]"), "{package}");
    assert!(package.contains(r#"'/bin/sh -c "test -e /x"'"#), "{package}");
    assert_note(&imported, ImportOutcome::ToFillIn, "notification_email", "\"ops@example.org\"]");
    let left_out: Vec<&str> = notes(&imported, ImportOutcome::LeftOut).into_iter().map(|(_, what)| what).collect();
    assert_eq!(left_out, ["virtual_routes 10.9.0.0/16 via 192.0.2.1 table 7", "virtual_routes 10.7.0.0/16 dev eth1"]);
}
