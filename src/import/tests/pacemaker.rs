//! What a CIB says of its resources that no resource here has.

use super::*;

fn pairs(set: &str, pairs: &[(&str, &str)]) -> String {
    let pairs: String =
        pairs.iter().map(|(name, value)| format!("<nvpair name=\"{name}\" value=\"{value}\"/>")).collect();
    format!("<{set}>{pairs}</{set}>")
}

fn primitive(id: &str, agent: &str, within: &str) -> String {
    let (provider, agent) = agent.split_once(':').unwrap();
    format!("<primitive id=\"{id}\" class=\"ocf\" provider=\"{provider}\" type=\"{agent}\">{within}</primitive>")
}

fn cib(resources: &str, constraints: &str) -> Imported {
    let standby = pairs("instance_attributes", &[("standby", "on")]);
    let text = format!(
        "<cib><configuration><nodes><node uname=\"east\"/><node uname=\"west\">{standby}</node></nodes>\n\
         <resources>{resources}</resources>\n<constraints>{constraints}</constraints></configuration></cib>"
    );
    read(&[("cib.xml", &text)], &[])
}

#[test]
fn what_pacemaker_does_about_a_resource_and_pkgctl_does_not_is_told() {
    let address = pairs(
        "instance_attributes",
        &[("ip", "192.0.2.7"), ("cidr_netmask", "24"), ("iflabel", "shop"), ("clusterip_hash", "sourceip")],
    );
    let meta = pairs("meta_attributes", &[("is-managed", "false")]);
    let monitor = "<operations><op name=\"monitor\" interval=\"9s\" on-fail=\"fence\"/></operations>";
    let imported = cib(&primitive("front", "heartbeat:IPaddr2", &format!("{address}{meta}{monitor}")), "");
    for (what, why) in [
        ("front is-managed=false", "pkgctl maintenance"),
        ("front monitor on-fail=fence", "does not fence the node"),
        ("west standby=on", "pkgctl node drain west"),
        ("two machines", "third"),
    ] {
        told(&imported, ImportOutcome::Differs, what, why);
    }
    told(&imported, ImportOutcome::LeftOut, "front clusterip_hash=sourceip iflabel=shop", "");
    told(&imported, ImportOutcome::ToFillIn, "", "--device");
}

#[test]
fn data_on_drbd_is_reported_with_a_remedy() {
    let files =
        pairs("instance_attributes", &[("device", "/dev/drbd4"), ("directory", "/srv/shop"), ("fstype", "xfs")]);
    let promoted = format!(
        "<clone id=\"mirror-clone\">{}{}</clone>",
        pairs("meta_attributes", &[("promotable", "true")]),
        primitive("mirror", "linbit:drbd", "")
    );
    let tied = "<rsc_colocation id=\"c\" rsc=\"files\" with-rsc=\"mirror-clone\" with-rsc-role=\"Promoted\" score=\"INFINITY\"/>";
    let volumes = pairs("instance_attributes", &[("vgname", "vgshop")]);
    for resource in
        [primitive("files", "heartbeat:Filesystem", &files), primitive("files", "heartbeat:LVM-activate", &volumes)]
    {
        let imported = cib(&format!("{promoted}{resource}"), tied);
        told(&imported, ImportOutcome::LeftOut, "mirror-clone", "in Pacemaker");
        let advice: Vec<&str> =
            imported.notes.iter().filter(|note| note.file == "files.toml").map(|note| note.why.as_str()).collect();
        assert!(!advice.is_empty() && advice.iter().all(|why| why.contains("in Pacemaker")), "{advice:?}");
    }
}

#[test]
fn packages_that_wait_for_one_another_or_stay_apart_do_so_here() {
    let dummies: String = ["one", "two", "three"].map(|id| primitive(id, "heartbeat:Dummy", "")).concat();
    let imported = cib(
        &dummies,
        "<rsc_colocation id=\"a\" rsc=\"one\" with-rsc=\"two\" score=\"-INFINITY\"/>\
         <rsc_order id=\"b\" first=\"one\" then=\"three\"/>\
         <rsc_order id=\"c\" first=\"two\" then=\"three\" kind=\"Optional\"/>",
    );
    let wishes = |name: &str| package(&imported, name).lines().nth(2).unwrap_or_default().to_owned();
    assert_eq!([wishes("one"), wishes("three")], ["apart_from = [\"two\"]", "after = [\"one\"]"]);
    told(&imported, ImportOutcome::LeftOut, "c", "optional ordering is not supported");
}

fn dummy(id: &str, meta: &[(&str, &str)]) -> String {
    primitive(id, "heartbeat:Dummy", &pairs("meta_attributes", meta))
}

fn device(id: &str, agent: &str, options: &[(&str, &str)]) -> String {
    let options = pairs("instance_attributes", options);
    format!("<primitive id=\"{id}\" class=\"stonith\" type=\"{agent}\">{options}</primitive>")
}

#[test]
fn a_fence_device_is_imported_only_where_it_switches_the_node_off() {
    let devices = [
        device("dump", "fence_kdump", &[("pcmk_host_list", "east west")]),
        device("pdu", "fence_apc", &[("pcmk_host_map", "east:1,2")]),
        format!(
            "<clone id=\"all\">{}</clone>",
            device(
                "hv",
                "fence_virsh",
                &[("pcmk_host_list", "west gone"), ("pcmk_host_map", "west:b"), ("action", "reboot")]
            )
        ),
    ];
    let imported = cib(&devices.concat(), "");
    let fence =
        FenceDraft { node: "west".to_owned(), agent: "fence_virsh".to_owned(), options: vec!["port=b".to_owned()] };
    assert_eq!(imported.fences, [fence]);
    for (what, why) in [("dump", "crashed"), ("pdu for east", "several outlets"), ("hv for gone", "new name")] {
        told(&imported, ImportOutcome::LeftOut, what, why);
    }
    told(&imported, ImportOutcome::Differs, "action=reboot", "leaves it off");
}

#[test]
fn a_node_that_pacemaker_forbids_is_not_listed() {
    let group = format!("<group id=\"shop\">{}{}</group>", dummy("one", &[]), dummy("two", &[]));
    let at = |id: &str, rsc: &str, node: &str, score: &str| {
        format!("<rsc_location id=\"{id}\" rsc=\"{rsc}\" node=\"{node}\" score=\"{score}\"/>")
    };
    for constraints in
        [at("a", "one", "east", "INFINITY") + &at("b", "two", "east", "-INFINITY"), at("a", "one", "east", "-50")]
    {
        assert!(package(&cib(&group, &constraints), "shop").contains("nodes = [\"west\"]\n"), "{constraints}");
    }
    let imported =
        cib(&group, &(at("cli-ban-shop", "shop", "east", "-INFINITY") + &at("old", "shop", "gone", "-INFINITY")));
    told(&imported, ImportOutcome::LeftOut, "cli-ban-shop", "move or ban");
    told(&imported, ImportOutcome::LeftOut, "old", "no imported node");
}

#[test]
fn a_resource_does_not_run_more_often_than_in_pacemaker() {
    let members = [dummy("one", &[]), dummy("two", &[("target-role", "Stopped")]), dummy("three", &[])].concat();
    let single =
        format!("<clone id=\"single\">{}{}</clone>", pairs("meta_attributes", &[("clone-max", "1")]), dummy("w", &[]));
    let imported = cib(
        &format!("<group id=\"shop\">{members}</group>{single}<bundle id=\"box\">{}</bundle>", dummy("b", &[])),
        "",
    );
    assert_eq!(package(&imported, "shop").matches("[[resource]]").count(), 1);
    assert!(!package(&imported, "single").contains("every-node") && imported.packages.len() == 2);
    for (what, why) in [("two", "stopped"), ("three", "stopped"), ("box", "bundles")] {
        told(&imported, ImportOutcome::LeftOut, what, why);
    }
}

#[test]
fn a_package_without_its_database_is_refused_by_init() {
    let clone = format!(
        "<clone id=\"dbs\">{}{}</clone>",
        pairs("meta_attributes", &[("promotable", "True")]),
        dummy("db", &[])
    );
    let tied = "<rsc_colocation id=\"c\" rsc=\"writer\" with-rsc=\"dbs\" score=\"INFINITY\"/>";
    let imported = cib(&(clone + &dummy("writer", &[])), tied);
    told(&imported, ImportOutcome::ToFillIn, "writer needs dbs", "delete this line");
    assert!(parse("writer", package(&imported, "writer")).is_err());
}

#[test]
fn sets_of_resources_and_of_attributes_follow_pacemakers_rules() {
    let set = |attributes: &str, within: &str, value: &str| {
        format!(
            "<instance_attributes {attributes}>{within}<nvpair name=\"state\" value=\"{value}\"/></instance_attributes>"
        )
    };
    let sets = [
        set("score=\"1\"", "", "low"),
        set("id=\"ruled\" score=\"9\"", "<rule/>", "rule"),
        set("score=\"2\"", "", "high"),
        set("", "", "last"),
    ];
    let resources = [primitive("a", "heartbeat:Dummy", &sets.concat()), dummy("b", &[]), dummy("c", &[])].concat();
    let order = "<rsc_order id=\"o\"><resource_set sequential=\"false\"><resource_ref id=\"a\"/><resource_ref id=\"b\"/></resource_set>\
        <resource_set><resource_ref id=\"c\"/></resource_set></rsc_order><rsc_order id=\"s\" first=\"a\" then=\"b\" kind=\"Serialize\"/>";
    let imported = cib(&resources, order);
    assert!(package(&imported, "a").contains("state = \"high\""), "{}", package(&imported, "a"));
    assert!(package(&imported, "c").contains("after = [\"a\", \"b\"]") && !package(&imported, "b").contains("after"));
    told(&imported, ImportOutcome::LeftOut, "ruled", "depend on a rule");
    told(&imported, ImportOutcome::LeftOut, "s", "serialization");
}
