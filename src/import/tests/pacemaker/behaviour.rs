//! Imported resources react to failures as in Pacemaker, defaults included, or the report says why not.

use super::*;

/// Imports resources on three nodes, with further sections of the configuration.
fn configured(resources: &str, sections: &str) -> Conversion {
    let text = format!("<cib><configuration><resources>{resources}</resources>{sections}</configuration></cib>");
    read(&[("cib.xml", &text)], &["east", "west", "north"])
}

fn properties(settings: &[(&str, &str)]) -> String {
    format!("<crm_config>{}</crm_config>", pairs("cluster_property_set", settings))
}

fn agent(id: &str, name: &str, parameters: &[(&str, &str)]) -> String {
    primitive(id, name, &pairs("instance_attributes", parameters))
}

fn monitored(attributes: &str, meta: &[(&str, &str)]) -> String {
    let monitor = format!("<operations><op name='monitor' interval='4s' {attributes}/></operations>");
    primitive("app", "heartbeat:Dummy", &(monitor + &pairs("meta_attributes", meta)))
}

fn files(device: &str, further: &[(&str, &str)]) -> String {
    let usual = [("device", device), ("directory", "/srv//data/"), ("fstype", "xfs")];
    agent("data", "heartbeat:Filesystem", &[further, &usual].concat())
}

#[track_caller]
fn assert_has(imported: &Conversion, name: &str, part: &str) {
    assert!(package(imported, name).contains(part), "{part}\n{}", package(imported, name));
}

/// The names of the packages that `init` refuses.
fn refused(imported: &Conversion) -> Vec<&str> {
    imported.packages.iter().filter(|draft| parse("p", &draft.text).is_err()).map(|draft| draft.name.as_str()).collect()
}

#[test]
fn the_current_name_of_an_option_overrides_its_former_name() {
    let resources = device("pdu", "fence_apc", &[("pcmk_host_list", "east west north")]) + &files("/dev/sdx", &[]);
    for (settings, is_fenced) in [
        (&[("fencing-enabled", "false")][..], false),
        (&[("stonith-enabled", "false")], false),
        (&[("stonith-enabled", "true"), ("fencing-enabled", "false")], false),
        (&[("stonith-enabled", "false"), ("fencing-enabled", "true")], true),
    ] {
        let imported = configured(&resources, &properties(settings));
        assert_eq!(!imported.fences.is_empty(), is_fenced, "{settings:?}");
        assert_eq!(package(&imported, "data").contains("unfenced"), is_fenced, "{settings:?}");
    }
    for name in ["stonith-timeout", "fencing-timeout"] {
        assert_note(&configured("", &properties(&[(name, "99")])), ImportOutcome::LeftOut, name, "--timeout");
    }
}

#[test]
fn the_host_argument_of_a_fence_device_names_the_outlet() {
    for (argument, expected) in [("uuid", "east fence_virsh uuid=7"), ("none", "east fence_virsh ")] {
        let options = [("pcmk_host_map", "east:7"), ("pcmk_host_argument", argument)];
        assert_eq!(fences(&cib(&device("d", "fence_virsh", &options), "")), [expected]);
    }
}

#[test]
fn monitors_and_restarts_follow_pacemakers_defaults() {
    for (attributes, meta, expected) in [
        ("", &[][..], "restarts = 1000\ncheck = { every = \"4s\", failures = 1, timeout = \"20s\" }"),
        ("", &[("migration-threshold", "3")], "restarts = 2\nrestart_window = \"604800s\""),
        ("", &[("migration-threshold", "2"), ("failure-timeout", "PT1M30S")], "restart_window = \"90s\""),
        ("on-fail='standby'", &[], "restarts = 0"),
        ("start-delay='2min'", &[], "start_timeout = \"140s\""),
        ("on-fail='ignore'", &[], "/bin/true"),
        ("enabled='false'", &[], "/bin/true"),
    ] {
        assert_has(&cib(&monitored(attributes, meta), ""), "app", expected);
    }
    let unit = cib("<primitive id='app' class='systemd' type='app'/>", "");
    assert_has(&unit, "app", "restarts = 5\nrestart_window = \"10s\"\ncheck = { timeout = \"20s\" }");
    assert_note(&unit, ImportOutcome::Differs, "without a monitor", "restarts");
    let timer = cib("<primitive id='app' class='systemd' type='backup.timer'/>", "");
    assert_has(&timer, "app", "unit = \"backup.timer\"");
    assert_eq!(refused(&timer), [""; 0]);
    assert_eq!(refused(&cib(&monitored("on-fail='block'", &[]), "")), ["app"]);
}

#[test]
fn operation_defaults_apply_where_their_rule_holds() {
    let defaults = |agent: &str| {
        format!(
            "<op_defaults><meta_attributes><rule><rsc_expression type='{agent}'/><op_expression name='monitor'/></rule>\
             <nvpair name='timeout' value='45'/></meta_attributes>{}</op_defaults>",
            pairs("meta_attributes", &[("timeout", "70")])
        )
    };
    for (attributes, agent, seconds) in [("", "Dummy", 45), ("", "nginx", 70), ("timeout='9'", "Dummy", 9)] {
        let imported = configured(&monitored(attributes, &[]), &defaults(agent));
        assert_has(&imported, "app", &format!(" timeout = \"{seconds}s\""));
        assert_has(&imported, "app", "start_timeout = \"70s\"");
        assert_eq!(imported.notes, []);
    }
}

#[test]
fn the_users_of_a_mount_are_killed_unless_that_is_disabled() {
    let is_forced = |further: &[_]| package(&cib(&files("/dev/sdx", further), ""), "data").contains("force_unmount");
    assert!(is_forced(&[]));
    for (value, expected) in [("true", true), ("safe", true), ("move", true), ("false", false), ("never", false)] {
        assert_eq!(is_forced(&[("force_unmount", value)]), expected, "{value}");
    }
}

#[test]
fn a_filesystem_is_checked_when_the_agent_would_check_it() {
    for (fstype, run_fsck, expected) in [
        ("ext2", None, true),
        ("ext2", Some("auto"), true),
        ("ext2", Some("no"), false),
        ("ext4", None, false),
        ("ext4", Some("auto"), false),
        ("ext4", Some("force"), true),
    ] {
        let mut parameters = vec![("device", "/dev/sdx"), ("directory", "/srv/data"), ("fstype", fstype)];
        parameters.extend(run_fsck.map(|value| ("run_fsck", value)));
        let imported = cib(&agent("data", "heartbeat:Filesystem", &parameters), "");
        assert_eq!(package(&imported, "data").contains("fsck = true"), expected, "{fstype} {run_fsck:?}");
    }
}

#[test]
fn a_follower_is_a_companion_whose_preferences_count_for_its_base() {
    let constraints = with("app", "vip") + "<rsc_location id='l' rsc='app' node='west' score='50'/>";
    let imported = cib(&(address("vip", 1) + &dummy("app", &[])), &constraints);
    assert_has(&imported, "app", "with = [\"vip\"]");
    assert_has(&imported, "vip", "nodes = [\"west\", \"east\"]\nfailback");
    let optional = cib(&(address("vip", 1) + &dummy("app", &[("critical", "false")])), &constraints);
    assert_has(&optional, "app", "priority = -1\nwith = [\"vip\"]");
    assert_has(&optional, "vip", "nodes = [\"east\", \"west\"]");
    assert_has(&cib(&(address("a", 1) + &address("b", 2)), &with("b", "a")), "b", "with = [\"a\"]");
}

#[test]
fn a_follower_that_shares_a_package_is_reported() {
    let merged = cib(&(address("vip", 1) + &dummy("app", &[])), &with("vip", "app"));
    assert_note(&merged, ImportOutcome::Differs, "vip with app", "down too");
    let group = |meta| cib(&format!("<group id='g'>{}{}</group>", dummy("db", &[]), dummy("last", meta)), "");
    for why in ["down too", "only the one that failed"] {
        assert_note(&group(&[]), ImportOutcome::Differs, "last", why);
    }
    assert_eq!(refused(&group(&[("critical", "false")])), ["g"]);
}

#[test]
fn a_service_is_not_silently_made_to_follow_the_primary_that_followed_it() {
    let resources =
        format!("<master id='dbs'>{}</master>{}", primitive("db", "heartbeat:redis", ""), dummy("app", &[]));
    let follows = "<rsc_colocation id='c' rsc='dbs' rsc-role='Promoted' with-rsc='app' score='INFINITY'/>";
    assert_note(&cib(&resources, follows), ImportOutcome::ToFillIn, "dbs with app", "can be promoted");
    let waits = "<rsc_order id='o' first='dbs' first-action='promote' then='app' then-action='start'/>";
    assert_eq!(refused(&cib(&resources, &[follows, waits].concat())), [""; 0]);
}

#[test]
fn other_notations_of_paths_interfaces_and_routes_need_no_edit() {
    let mirror = format!("<master id='m'>{}</master>", agent("r", "linbit:drbd", &[("drbd_resource", "web")]));
    let on = |device| cib(&(files(device, &[("options", "noauto,nofail")]) + &mirror), &with("data", "m"));
    for device in ["/dev/drbd/by-res/web", "/dev/drbd/by-res/web/0", "/dev//drbd0"] {
        assert_has(&on(device), "data", "device = \"/dev/drbd0\"\nmount = \"/srv/data\"");
        assert_eq!(refused(&on(device)), [""; 0]);
    }
    for device in ["/dev/drbd/by-res/web/1", "/dev/drbd/by-res/web2"] {
        assert_eq!(refused(&on(device)), ["data"]);
    }
    let vip = agent("vip", "heartbeat:IPaddr2", &[("ip", "192.0.2.9/24"), ("nic", "eth0:1")]);
    let route =
        agent("r", "heartbeat:Route", &[("destination", "default"), ("gateway", "192.0.2.1"), ("family", "ip4")]);
    let imported = cib(&(vip + &route), &with("r", "vip"));
    assert_has(&imported, "vip", "device = \"eth0\"\nlabel = \"eth0:1\"\nroutes = [{ to = \"0.0.0.0/0\"");
    assert_eq!(refused(&imported), [""; 0]);
}

#[test]
fn ipsrcaddr_becomes_source_for_and_a_default_route_must_be_reviewed() {
    let import = |parameters: &[(&str, &str)]| {
        let vip = agent("vip", "heartbeat:IPaddr2", &[("ip", "192.0.2.9/24")]);
        cib(&(vip + &agent("src", "heartbeat:IPsrcaddr", parameters)), &with("src", "vip"))
    };
    let listed = import(&[("ipaddress", "192.0.2.9"), ("cidr_netmask", "24"), ("destination", "10.20.0.0/16")]);
    assert_has(&listed, "vip", "source_for = [\"10.20.0.0/16\"]");
    assert_eq!(refused(&listed), [""; 0]);
    let default = import(&[("ipaddress", "192.0.2.9")]);
    assert_has(&default, "vip", "source_for = [\"0.0.0.0/0\"]");
    assert_note(&default, ImportOutcome::ToFillIn, "default route", "list only the required networks");
    assert_eq!(refused(&default), ["vip"]);
    assert_note(&import(&[("ipaddress", "192.0.2.8")]), ImportOutcome::LeftOut, "src", "same package");
    assert_note(&import(&[("ipaddress", "192.0.2.9"), ("table", "7")]), ImportOutcome::LeftOut, "src", "main routing");
}

#[test]
fn a_monitor_of_outside_processes_becomes_a_check_or_must_be_resolved() {
    let watching = |class: &str| {
        let meta = pairs("meta_attributes", &[("is-managed", "false")]);
        let clone = format!("<clone id='all'>{meta}<primitive id='proxy' class='{class}' type='proxy'/></clone>");
        cib(&(clone + &address("vip", 1)), &with("vip", "all"))
    };
    assert_has(&watching("systemd"), "vip", "is-active");
    assert_eq!(refused(&watching("systemd")), [""; 0]);
    assert_has(&watching("lsb"), "vip", "[\"/etc/init.d/proxy\", \"status\"], on_host = true");
    assert_eq!(refused(&watching("lsb")), [""; 0]);
    assert_eq!(refused(&watching("ocf' provider='site")), ["vip"]);
    assert_eq!(refused(&cib(&agent("app", "heartbeat:anything", &[("monitor_hook", "pgrep db")]), "")), ["app"]);
    assert_note(&cib(&agent("app", "site:watch", &[]), ""), ImportOutcome::Differs, "app", "sees only the processes");
}

#[test]
fn a_dropped_constraint_blocks_only_the_package_that_relies_on_it() {
    let rule = |score: &str| {
        format!("<rsc_location id='c' rsc='a'><rule score='{score}'><date_expression/></rule></rsc_location>")
    };
    let resources = dummy("a", &[]) + &dummy("b", &[]);
    for constraint in [
        &rule("-INFINITY"),
        "<rsc_ticket id='c' rsc='a' ticket='site'/>",
        "<rsc_order id='c' first='b' first-action='stop' then='a' then-action='start'/>",
        "<rsc_colocation id='c' rsc='a' with-rsc='b' score='500'/>",
    ] {
        let imported = cib(&resources, constraint);
        assert_eq!(refused(&imported), ["a"], "{constraint}");
        assert_eq!(notes(&imported, ImportOutcome::ToFillIn), [(3, "c")]);
    }
    assert_eq!(notes(&cib(&resources, &rule("50")), ImportOutcome::LeftOut), [(3, "c")]);
}

#[test]
fn harmless_invalid_and_unknown_settings_are_distinguished() {
    let vip = agent("vip", "heartbeat:IPaddr2", &[("ip", "192.0.2.9/24"), ("broadcast", "192.0.2.255")]);
    let imported = configured(&vip, &properties(&[("fencing-enabled", "true"), ("startup-fencing", "yes")]));
    assert_eq!(imported.notes, []);
    let harmless: Vec<&str> = imported.without_effect.iter().map(|setting| setting.what.as_str()).collect();
    assert_eq!(harmless, ["startup-fencing=yes", "vip broadcast=192.0.2.255"]);
    let health = |strategy| properties(&[("node-health-strategy", strategy), ("node-health-red", "-INFINITY")]);
    assert_eq!(configured(&vip, &health("none")).notes, []);
    assert_note(
        &configured(&vip, &health("progressive")),
        ImportOutcome::LeftOut,
        "node-health-strategy",
        "no equivalent",
    );
    let imported = cib(&monitored("timeout='soon'", &[("colour", "red")]), "");
    assert_note(&imported, ImportOutcome::LeftOut, "timeout=soon", "the value is invalid");
    assert_note(&imported, ImportOutcome::LeftOut, "colour=red", "no equivalent");
}

#[test]
fn an_address_without_interface_and_subnet_asks_for_the_device_option() {
    let imported = cib(&agent("vip", "heartbeat:IPaddr2", &[("ip", "192.0.2.9")]), "");
    assert_note(&imported, ImportOutcome::ToFillIn, "", "--device INTERFACE");
}

#[test]
fn a_promotable_redis_becomes_the_kind_redis() {
    let imported =
        |parameters| cib(&format!("<master id='dbs'>{}</master>", agent("db", "heartbeat:redis", parameters)), "");
    assert_has(&imported(&[]), "dbs", "kind = \"redis\"");
    assert_has(&imported(&[]), "dbs", "config = \"/etc/redis/redis.conf\"");
    let given =
        imported(&[("config", "/etc/a.conf"), ("bin", "/opt/redis-server"), ("user", "cache"), ("port", "6380")]);
    assert_has(&given, "dbs", "config = \"/etc/a.conf\"\nserver = \"/opt/redis-server\"\nuser = \"cache\"");
    assert_eq!(refused(&given), [""; 0]);
}
