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
