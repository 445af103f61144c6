//! Tests for the translation of CIB resources, constraints and fence devices.

mod behaviour;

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

fn cib(resources: &str, constraints: &str) -> Conversion {
    let standby = pairs("instance_attributes", &[("standby", "on")]);
    let text = format!(
        "<cib><configuration><nodes><node uname=\"east\"/><node uname=\"west\">{standby}</node></nodes>\n\
         <resources>{resources}</resources>\n<constraints>{constraints}</constraints></configuration></cib>"
    );
    read(&[("cib.xml", &text)], &[])
}

#[test]
fn unsupported_resource_settings_are_reported() {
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
        assert_note(&imported, ImportOutcome::Differs, what, why);
    }
    for what in ["front clusterip_hash=sourceip", "front iflabel=shop"] {
        assert_note(&imported, ImportOutcome::LeftOut, what, "");
    }
}

#[test]
fn ordering_and_anti_colocation_are_imported() {
    let dummies: String = ["one", "two", "three"].map(|id| primitive(id, "heartbeat:Dummy", "")).concat();
    let imported = cib(
        &dummies,
        "<rsc_colocation id=\"a\" rsc=\"one\" with-rsc=\"two\" score=\"-INFINITY\"/>\
         <rsc_order id=\"b\" first=\"one\" then=\"three\"/>\
         <rsc_order id=\"c\" first=\"two\" then=\"three\" kind=\"Optional\"/>",
    );
    let placement = |name: &str| {
        package(&imported, name).lines().skip(3).take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("; ")
    };
    assert_eq!([placement("one"), placement("three")], ["priority = -1; apart_from = [\"two\"]", "after = [\"one\"]"]);
    assert_note(&imported, ImportOutcome::LeftOut, "c", "optional ordering is not supported");
}

fn dummy(id: &str, meta: &[(&str, &str)]) -> String {
    primitive(id, "heartbeat:Dummy", &pairs("meta_attributes", meta))
}

fn device(id: &str, agent: &str, options: &[(&str, &str)]) -> String {
    let options = pairs("instance_attributes", options);
    format!("<primitive id=\"{id}\" class=\"stonith\" type=\"{agent}\">{options}</primitive>")
}

#[test]
fn fencing_levels_keep_their_order_and_a_level_that_lacks_a_device_is_dropped() {
    let devices = [("dump", "fence_kdump"), ("bmc", "fence_ipmilan"), ("a", "fence_apc"), ("b", "fence_wti")];
    let devices = devices.map(|(id, agent)| device(id, agent, &[("pcmk_host_list", "east")])).concat();
    let levels = [(9, "a, b"), (1, "dump,a"), (2, "bmc")].map(|(index, devices)| {
        format!("<fencing-level id=\"l{index}\" index=\"{index}\" target-pattern=\"^e\" devices=\"{devices}\"/>")
    });
    let imported =
        cib(&devices, &format!("</constraints><fencing-topology>{}</fencing-topology><constraints>", levels.concat()));
    assert_eq!(
        fences(&imported),
        ["east fence_ipmilan ", "east fence_apc # level 2 port=east", "east fence_wti # level 2 port=east"]
    );
    assert_note(&imported, ImportOutcome::LeftOut, "l1 for east", "may not power it off");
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
    assert_eq!(
        fences(&imported),
        ["east fence_apc port=1", "east fence_apc # level 1 port=2", "west fence_virsh port=b"]
    );
    for (what, why) in [("dump", "crashed"), ("hv for gone", "new name")] {
        assert_note(&imported, ImportOutcome::LeftOut, what, why);
    }
    assert_note(&imported, ImportOutcome::Differs, "action=reboot", "leaves it off");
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
    assert_note(&imported, ImportOutcome::Differs, "cli-ban-shop", "move or ban");
    assert_note(&imported, ImportOutcome::LeftOut, "old", "its node was not imported");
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
        assert_note(&imported, ImportOutcome::LeftOut, what, why);
    }
}

#[test]
fn a_package_without_its_database_is_refused_by_init() {
    let clone = format!(
        "<clone id=\"dbs\">{}{}</clone>",
        pairs("meta_attributes", &[("promotable", "True")]),
        primitive("db", "heartbeat:mysql", "")
    );
    let tied = "<rsc_colocation id=\"c\" rsc=\"writer\" with-rsc=\"dbs\" score=\"INFINITY\"/>";
    let imported = cib(&(clone + &dummy("writer", &[])), tied);
    assert_note(&imported, ImportOutcome::ToFillIn, "writer needs dbs", "delete this line");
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
    assert_note(&imported, ImportOutcome::ToFillIn, "ruled", "depend on a rule");
    assert_note(&imported, ImportOutcome::LeftOut, "s", "serialization");
}

fn address(id: &str, last: u8) -> String {
    let ip = format!("192.0.2.{last}");
    primitive(id, "heartbeat:IPaddr2", &pairs("instance_attributes", &[("ip", &ip), ("cidr_netmask", "24")]))
}

fn with(dependent: &str, base: &str) -> String {
    format!("<rsc_colocation id=\"{dependent}-{base}\" rsc=\"{dependent}\" with-rsc=\"{base}\" score=\"INFINITY\"/>")
}

#[test]
fn separate_services_stay_separate_packages() {
    let clone = "<clone id=\"proxies\"><primitive id=\"proxy\" class=\"systemd\" type=\"proxy\"/></clone>";
    let resources = [clone, &address("a", 1), &address("b", 2), &dummy("db", &[]), &dummy("exporter", &[])].concat();
    let imported = cib(&resources, &[with("a", "proxies"), with("b", "proxies"), with("exporter", "db")].concat());
    assert!(package(&imported, "a").contains("unit = \"proxy\"") && package(&imported, "b").contains("is-active"));
    assert!(package(&imported, "exporter").contains("with = [\"db\"]") && imported.packages.len() == 4);
}

#[test]
fn a_cycle_between_packages_is_broken_and_reported() {
    let resources = format!("<group id=\"g\">{}{}</group>{}", dummy("a", &[]), dummy("c", &[]), dummy("b", &[]));
    let imported =
        cib(&resources, "<rsc_order id=\"ab\" first=\"a\" then=\"b\"/><rsc_order id=\"bc\" first=\"b\" then=\"c\"/>");
    assert!(package(&imported, "b").contains("after = [\"g\"]") && !package(&imported, "g").contains("after ="));
    assert_note(&imported, ImportOutcome::ToFillIn, "bc", "cycle");
}

#[test]
fn ping_rules_routes_mounts_and_monitors_are_translated() {
    let agent =
        |id, agent, parameters: &[(&str, &str)]| primitive(id, agent, &pairs("instance_attributes", parameters));
    let ping =
        format!("<clone id=\"pings\">{}</clone>", agent("ping", "pacemaker:ping", &[("host_list", "192.0.2.1")]));
    let route = agent("route", "heartbeat:Route", &[("destination", "10.8.0.0/16"), ("gateway", "192.0.2.1")]);
    let share = [("device", "nas:/x"), ("directory", "/srv/x"), ("fstype", "nfs"), ("options", "ro")];
    let monitors = "<operations><op id=\"deep\" name=\"monitor\" interval=\"1h\"/><op name=\"monitor\" interval=\"7\"/></operations>";
    let group =
        format!("<group id=\"g\">{}{route}{}</group>", address("ip", 9), primitive("app", "heartbeat:Dummy", monitors));
    let rule = "<rsc_location id=\"connected\" rsc=\"g\"><rule score=\"-INFINITY\" boolean-op=\"or\"><expression attribute=\"pingd\" \
        operation=\"not_defined\"/><expression attribute=\"pingd\" operation=\"lte\" value=\"0\"/></rule></rsc_location>";
    let imported =
        cib(&[ping, group, agent("share", "heartbeat:Filesystem", &share)].concat(), &(with("g", "share") + rule));
    let text = package(&imported, "g");
    for part in
        ["ping = [\"192.0.2.1\"]\n\n[[resource]]\nkind = \"network_mount\"", "to = \"10.8.0.0/16\"", "every = \"7s\""]
    {
        assert!(text.contains(part), "{part}\n{text}");
    }
    assert_eq!(notes(&imported, ImportOutcome::LeftOut), [(2, "app monitor deep")]);
}

#[test]
fn preferences_and_capacities_follow_renamed_nodes() {
    let memory = |count| pairs("utilization", &[("memory", count)]);
    let text = |stickiness| {
        format!(
            "<cib><configuration><crm_config>{}</crm_config><nodes><node uname=\"east\">{}</node><node uname=\"west\"/></nodes><resources>{}\
             </resources><constraints><rsc_location id=\"l\" rsc=\"db\" node=\"west\" score=\"100\"/></constraints></configuration></cib>",
            pairs("cluster_property_set", &[("placement-strategy", "utilization")]),
            memory("16"),
            primitive(
                "db",
                "heartbeat:Dummy",
                &(memory("8") + &pairs("meta_attributes", &[("priority", "10"), ("resource-stickiness", stickiness)]))
            ),
        )
    };
    let imported = read(&[("cib.xml", &text("99"))], &["a", "b"]);
    let keys = "nodes = [\"b\", \"a\"]\nfailback = \"automatic\"\nfailback_after = \"1s\"\npriority = 10\nneeds = { memory = 8 }\n";
    assert!(package(&imported, "db").contains(keys), "{}", package(&imported, "db"));
    assert_note(&imported, ImportOutcome::Differs, "east becomes a", "renamed");
    for command in ["node set a memory=16", "node set b memory=0"] {
        assert_note(&imported, ImportOutcome::ToFillIn, "capacity", command);
    }
    assert!(!package(&read(&[("cib.xml", &text("100"))], &[]), "db").contains("failback"));
}

#[test]
fn a_note_does_not_show_a_password() {
    let imported = cib(&dummy("app", &[("db_password", "hunter2")]), "");
    assert_note(&imported, ImportOutcome::LeftOut, "app db_password=*******", "");
}

#[test]
fn a_device_that_might_fence_the_wrong_machine_is_not_imported() {
    let with_options = |agent, options: &[(&str, &str)]| cib(&device("d", agent, options), "");
    let escaped = with_options("fence_virsh", &[("pcmk_host_map", r"east:VM\ one"), ("port", "dynamic")]);
    assert_eq!(fences(&escaped), ["east fence_virsh port=VM one"]);
    for (imported, why) in [
        (with_options("fence_ipmilan", &[("pcmk_host_list", "east west")]), "same machine"),
        (with_options("fence_apc", &[("pcmk_host_map", "east:1;west:2"), ("port", "1")]), "same machine"),
        (with_options("fence_apc", &[("pcmk_host_map", "east:1;east:2")]), "names a node twice"),
    ] {
        assert_note(&imported, ImportOutcome::LeftOut, " d", why);
        assert_eq!(imported.fences, []);
    }
}

#[test]
fn the_timeouts_of_a_promotable_clone_cover_promotion_and_demotion() {
    let timeouts = |wrapper: &str, given: &[(&str, &str)]| {
        let ops = given.iter().map(|(name, timeout)| format!("<op name=\"{name}\" timeout=\"{timeout}\"/>"));
        let db =
            primitive("db", "vendor:store", &format!("<operations>{}</operations>", ops.collect::<Vec<_>>().concat()));
        let imported = cib(&format!("<{wrapper} id=\"dbs\">{db}</{wrapper}>"), "");
        package(&imported, "dbs").lines().filter(|line| line.contains("_timeout")).collect::<Vec<_>>().join("; ")
    };
    let slow = [("start", "20s"), ("stop", "20s"), ("promote", "600s"), ("demote", "90s")];
    assert_eq!(timeouts("master", &slow), "start_timeout = \"600s\"; stop_timeout = \"90s\"");
    assert_eq!(timeouts("group", &slow), "start_timeout = \"20s\"; stop_timeout = \"20s\"");
    assert_eq!(timeouts("master", &[("start", "120s"), ("promote", "30s")]), "start_timeout = \"120s\"");
    assert_eq!(timeouts("master", &[("promote", "30s")]), "", "the default is longer");
}

#[test]
fn a_copy_that_may_not_be_promoted_is_reported_as_lost() {
    let clone = format!("<master id=\"dbs\">{}</master>", primitive("db", "heartbeat:redis", ""));
    let imported =
        cib(&clone, "<rsc_location id=\"l\" rsc=\"dbs\" role=\"Master\" node=\"west\" score=\"-INFINITY\"/>");
    assert!(package(&imported, "dbs").contains("nodes = [\"east\"]"));
    assert_note(&imported, ImportOutcome::Differs, "db on west", "also run it there");
}
