//! Imports of complete configurations, modelled on published ones.

mod consumption;
mod keepalived;
mod pacemaker;
mod patterns;
mod serviceguard;

use std::assert_matches;

use super::*;
use crate::package::parse;

/// The text of the generated package with this name.
fn package<'i>(imported: &'i Conversion, name: &str) -> &'i str {
    &imported.packages.iter().find(|package| package.name == name).unwrap_or_else(|| panic!("no {name}")).text
}

fn read(files: &[(&str, &str)], nodes: &[&str]) -> Conversion {
    let sources: Vec<Source> =
        files.iter().map(|(name, text)| Source { name: (*name).to_owned(), text: (*text).to_owned() }).collect();
    let nodes = nodes.iter().map(|node| NodeName::new(*node).unwrap()).collect();
    let imported = convert(&sources, &ImportOptions { nodes, device: None }).unwrap();
    for package in imported
        .packages
        .iter()
        .filter(|package| !lacks(&imported, &package.name) && package.spec.unresolved.is_empty())
    {
        parse(&package.name, &package.text).unwrap_or_else(|problems| panic!("{problems}\n{}", package.text));
    }
    imported
}

fn lacks(imported: &Conversion, package: &str) -> bool {
    let file = format!("{package}.toml");
    imported.notes.iter().any(|note| note.file == file && note.outcome == ImportOutcome::ToFillIn)
}

fn notes(imported: &Conversion, outcome: ImportOutcome) -> Vec<(usize, &str)> {
    imported.notes.iter().filter(|note| note.outcome == outcome).map(|note| (note.line, note.what.as_str())).collect()
}

fn fences(imported: &Conversion) -> Vec<String> {
    imported.fences.iter().map(|fence| format!("{} {} {}", fence.node, fence.agent, fence.options.join(" "))).collect()
}

/// Asserts that a note with this outcome has `what` in its subject and `why` in its explanation.
fn assert_note(imported: &Conversion, outcome: ImportOutcome, what: &str, why: &str) {
    let is_reported =
        imported.notes.iter().any(|note| note.outcome == outcome && note.what.contains(what) && note.why.contains(why));
    assert!(is_reported, "{what}: {why}: {:#?}", imported.notes);
}

#[test]
fn two_load_balancers_become_one_package_with_a_health_check() {
    let files = [("lb2.conf", include_str!("lb2.conf")), ("lb1.conf", include_str!("lb1.conf"))];
    let imported = read(&files, &["lb2", "lb1"]);
    assert_eq!(imported.packages.len(), 1);
    let expected = r#"
# This resource exists only for its health check: the address runs on a node where the check passes.
[[resource]]
kind = "program"
name = "track"
on = "every-node"
command = ["/usr/bin/sleep", "infinity"]
check = { command = ["/usr/bin/killall", "-0", "haproxy"], every = "2s", failures = 3, on_host = true, timeout = "2s" }

[[resource]]
kind = "ip"
address = "192.0.2.80/24"
device = "ens18"

[[resource]]
kind = "ip"
name = "ip-2"
address = "2001:db8::80/64"
device = "ens18"
"#;
    let text = package(&imported, "front");
    for expected in [expected, r#"nodes = ["lb1", "lb2"]"#, r#""front", "MASTER", "150"], node = "lb1""#] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert_eq!(notes(&imported, ImportOutcome::LeftOut), [(12, "rise 2"); 2]);
    assert_eq!(notes(&imported, ImportOutcome::ToFillIn), [(38, "virtual_server 192.0.2.80 53")]);
}

#[test]
fn node_names_fall_back_to_file_names() {
    let text = "global_defs {\n router_id LVS_DEVEL\n}\nvrrp_instance v {\n interface e0\n virtual_ipaddress {\n 192.0.2.9\n }\n}\n";
    let imported = read(&[("a/keepalived.conf", text), ("b/keepalived.conf", text), ("b.conf", text)], &[]);
    assert!(package(&imported, "v").contains("nodes = [\"a\", \"b\", \"b-2\"]"), "{}", package(&imported, "v"));
}

#[test]
fn sync_group_becomes_one_package_with_its_started_service() {
    let imported = read(&[("gw.conf", include_str!("gateway.conf"))], &["gw1", "gw2"]);
    let package = package(&imported, "gateway");
    assert!(package.contains("nodes = [\"gw1\", \"gw2\"]"), "{package}");
    for line in [
        "address = \"198.51.100.1/28\"\ndevice = \"wan0\"",
        "address = \"10.20.0.1/16\"\ndevice = \"lan0\"",
        "unit = \"openvpn@site\"",
    ] {
        assert!(package.contains(line), "{line}\n{package}");
    }
    assert!(package.contains(r#"{ to = "0.0.0.0/0", via = "198.51.100.14" }"#), "{package}");
}

#[test]
fn colocated_resources_form_one_package_in_start_order() {
    let imported = read(&[("cib.xml", include_str!("cib.xml"))], &[]);
    let names: Vec<&str> = imported.packages.iter().map(|package| package.name.as_str()).collect();
    assert_eq!(names, ["db", "web", "replica-clone"]);
    let db = package(&imported, "db");
    assert!(db.contains("nodes = [\"alpha\", \"beta\"]"), "{db}");
    let at = |word: &str| db.find(word).unwrap_or_else(|| panic!("no {word} in\n{db}"));
    assert!(
        at("group = \"vgdb\"") < at("mount = \"/srv/db\"")
            && at("mount = \"/srv/db\"") < at("unit = \"postgresql@15-main\"")
    );
    assert!(at("unit = \"postgresql@15-main\"") < at("address = \"192.0.2.10/24\""), "ordered by a constraint\n{db}");
    assert!(
        db.contains("start_timeout = \"120s\"")
            && db.contains("restarts = 2")
            && db.contains("restart_window = \"600s\"")
    );
    let web = package(&imported, "web");
    assert!(web.contains("nodes = [\"beta\", \"alpha\"]"), "the left-over of a move counts for nothing\n{web}");
    assert!(web.contains("on = \"every-node\"") && web.contains("agent = \"heartbeat:nginx\""), "{web}");
    let fence = FenceDraft {
        node: "alpha".to_owned(),
        agent: "fence_ipmilan".to_owned(),
        options: vec!["ip=192.0.2.201".to_owned(), "username=admin".to_owned(), "password=secret".to_owned()],
    };
    assert_eq!(imported.fences, [fence]);
    assert!(lacks(&imported, "replica-clone"), "its DRBD resource has no name");
}

#[test]
fn cluster_defaults_apply_to_each_resource_and_omissions_are_reported() {
    let nodes = ["alpha", "beta", "gamma"].map(|name| format!("<node uname=\"{name}\"/>")).concat();
    let pair = |name: &str, value: &str| format!("<nvpair name=\"{name}\" value=\"{value}\"/>");
    let service = |id: &str| format!("<primitive id=\"{id}\" class=\"systemd\" type=\"{id}\"/>");
    let power = |id: &str, agent: &str| {
        let hosts = pair("pcmk_host_list", "alpha beta");
        format!(
            "<primitive id=\"{id}\" class=\"stonith\" type=\"{agent}\"><instance_attributes>{hosts}</instance_attributes></primitive>"
        )
    };
    let cib = format!(
        "<cib><configuration><crm_config><cluster_property_set>{}</cluster_property_set></crm_config><nodes>{nodes}</nodes>\n<resources>{}{}{}{}{}</resources>\n<constraints>\n\
         <rsc_order id=\"db-first\" first=\"db\" then=\"web\"/><rsc_location id=\"a\" rsc=\"db\" node=\"alpha\" score=\"9\"/>\
         <rsc_location id=\"b\" rsc=\"web\" node=\"beta\" score=\"9\"/></constraints>\n<rsc_defaults><meta_attributes>{}</meta_attributes>\
         </rsc_defaults><op_defaults><meta_attributes>{}</meta_attributes></op_defaults></configuration></cib>",
        pair("symmetric-cluster", "false"),
        service("db"),
        service("web"),
        power("pdu", "fence_apc"),
        power("second", "fence_apc"),
        power("keys", "fence_scsi"),
        pair("migration-threshold", "2"),
        pair("timeout", "77s"),
    );
    let imported = read(&[("cib.xml", &cib)], &[]);
    let db = package(&imported, "db");
    assert!(db.contains("nodes = [\"alpha\"]\n"), "nobody else has asked for it\n{db}");
    assert!(db.contains("restarts = 1") && db.contains("start_timeout = \"77s\""), "{db}");
    let of = |node: &str| [format!("{node} fence_apc port={node}"), format!("{node} fence_apc # level 2 port={node}")];
    assert_eq!(fences(&imported), [of("alpha"), of("beta")].concat());
    let left_out = notes(&imported, ImportOutcome::LeftOut);
    assert!(package(&imported, "web").contains("after = [\"db\"]"), "{}", package(&imported, "web"));
    assert!(left_out.iter().any(|(_, said)| *said == "fence_scsi keys"), "{left_out:?}");
}

#[test]
fn serviceguard_package_keeps_its_order_and_timeouts() {
    let sources = [Source { name: "pkg1.conf".to_owned(), text: include_str!("serviceguard.conf").to_owned() }];
    let imported = convert(&sources, &ImportOptions { nodes: Vec::new(), device: Some("bond0".to_owned()) }).unwrap();
    let expected = r#"name = "orders"
description = "Order entry"
nodes = ["hpa", "hpb"]
with = ["directory"]
unresolved = ["service_cmd /opt/orders/bin/server -f", "external_script /etc/cmcluster/orders/prepare.sh", "run_script_timeout no_timeout", "halt_script_timeout no_timeout"]

[[resource]]
kind = "volume_group"
name = "vgorders"
group = "vgorders"

[[resource]]
kind = "filesystem"
device = "/dev/vgorders/data"
mount = "/srv/orders"
type = "ext4"
options = ["noatime"]
fsck = true
force_unmount = true
start_timeout = "86400s"

[[resource]]
kind = "ip"
address = "192.0.2.33/24"
device = "bond0"

[[resource]]
kind = "script"
script = "/etc/cmcluster/orders/prepare.sh"

[[resource]]
kind = "program"
name = "orders_srv"
command = ["/opt/orders/bin/server", "-f"]
restarts = 3
stop_timeout = "300s"
restart_window = "604800s"
"#;
    let settings = package(&imported, "orders").split_inclusive('\n').filter(|line| !line.starts_with('#'));
    assert_eq!(settings.collect::<String>(), expected);
    let refusal = parse("orders.toml", expected).unwrap_err().to_string();
    assert!(refusal.contains("resolve them before you delete this key"), "{refusal}");
}

#[test]
fn unknown_malformed_and_mixed_files_are_rejected() {
    let one = |text: &str| {
        convert(&[Source { name: "f".to_owned(), text: text.to_owned() }], &ImportOptions::default()).unwrap_err()
    };
    assert_eq!(one("hello\n"), Unread::Unknown("f".to_owned()));
    assert_matches!(one("vrrp_instance a {\n"), Unread::Broken { line: 1, .. });
    assert_matches!(one("<cib>\n<configuration>\n</cib>"), Unread::Broken { line: 3, .. });
    let two = [("a", "vrrp_instance a {\n}\n"), ("b", "package_name x\n")]
        .map(|(name, text)| Source { name: name.to_owned(), text: text.to_owned() });
    assert_eq!(convert(&two, &ImportOptions::default()).unwrap_err(), Unread::Mixed("a".to_owned(), "b".to_owned()));
}

#[test]
fn files_of_patroni_and_sentinel_are_refused_with_their_guides() {
    for (text, guide) in [
        ("# Debian\nscope: 15-main\nname: n1\n", "docs/guides/from-patroni.md"),
        ("name: n1\nrestapi:\n  listen: 10.0.0.11:8008\n", "docs/guides/from-patroni.md"),
        ("port 26379\nsentinel monitor mymaster 10.0.0.11 6379 2\n", "docs/guides/redis.md"),
    ] {
        let source = Source { name: "f".to_owned(), text: text.to_owned() };
        let refusal = convert(&[source], &ImportOptions::default()).unwrap_err().to_string();
        assert!(refusal.starts_with("f:2: ") && refusal.contains(guide), "{refusal}");
    }
}

#[test]
fn input_that_must_be_converted_or_exceeds_a_limit_is_refused_with_the_cause() {
    let cib =
        |resources: String| format!("<cib><configuration><resources>{resources}</resources></configuration></cib>");
    for (text, cause) in [
        ("primitive vip IPaddr2".to_owned(), "crm shell"),
        ("vrrp_instance v {\n {{ address }}\n}".to_owned(), "template"),
        ("vrrp_instance v { # \u{fffd}\n interface \u{fffd}\n}".to_owned(), "f:2: this line is not UTF-8"),
        (cib("<a b='/>'>".repeat(200_000)), "nested more than 32"),
        (cib("<primitive/>".repeat(1001)), "more than 1000 resources"),
        ("vrrp_instance v {\n}\n".repeat(2001), "more than 2000 VRRP blocks"),
        (format!("package_name p\n{}", "vg x\n".repeat(5000)), "more than 5000 parameters"),
    ] {
        let refusal =
            convert(&[Source { name: "f".to_owned(), text }], &ImportOptions::default()).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}
