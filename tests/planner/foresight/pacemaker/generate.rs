//! Random Pacemaker configurations on three nodes.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use test_support::Random;

/// A top-level resource.
pub struct Unit {
    pub id: String,
    pub primitives: Vec<String>,
    pub is_clone: bool,
    pub is_promotable: bool,
    /// Its ids, and those of the constraints and resources that are connected to it.
    pub related: BTreeSet<String>,
}

#[derive(Default)]
pub struct Configuration {
    pub units: Vec<Unit>,
    properties: String,
    resources: String,
    constraints: String,
    tags: String,
}

fn pick<'a>(random: &mut Random, choices: &[&'a str]) -> &'a str {
    choices[random.index(choices.len())]
}

fn settings(tag: &str, owner: &str, pairs: &[(&str, &str)]) -> String {
    let pairs =
        pairs.iter().map(|(name, value)| format!(r#"<nvpair id="{owner}-{name}" name="{name}" value="{value}"/>"#));
    format!(r#"<{tag} id="{owner}-{tag}">{}</{tag}>"#, pairs.collect::<String>())
}

fn primitive(random: &mut Random, id: &str, agent: &str) -> String {
    let address = format!("192.0.2.{}", &id[1..]);
    let parameters = [("ip", address.as_str()), ("cidr_netmask", "24")];
    let parameters = if agent == "IPaddr2" { settings("instance_attributes", id, &parameters) } else { String::new() };
    let meta = match random.below(16) {
        0 => settings("meta_attributes", id, &[("target-role", pick(random, &["Stopped", "stopped"]))]),
        1 => settings("meta_attributes", id, &[("priority", "10")]),
        _ => String::new(),
    };
    format!(r#"<primitive id="{id}" class="ocf" provider="heartbeat" type="{agent}">{parameters}{meta}</primitive>"#)
}

impl Configuration {
    pub fn new(seed: u64) -> Self {
        let (mut random, mut all) = (Random::new(seed), Self::default());
        let is_opt_in = random.chance(150);
        let symmetric = pick(&mut random, if is_opt_in { &["false", "No", "0"] } else { &["true", "YES", "on"] });
        all.properties =
            settings("cluster_property_set", "o", &[("stonith-enabled", "false"), ("symmetric-cluster", symmetric)]);
        for number in 1..=random.between(2, 5) {
            all.add_unit(&mut random, number);
        }
        for (unit, node) in (0..all.units.len()).flat_map(|unit| (1..=3).map(move |node| (unit, node))) {
            if is_opt_in && random.chance(800) {
                let (id, score) = (all.units[unit].id.clone(), pick(&mut random, &["0", "50"]));
                all.add(
                    &format!("in{unit}{node}"),
                    "location",
                    &[unit],
                    &format!(r#"rsc="{id}" node="n{node}" score="{score}">"#),
                );
            }
        }
        // Constraints follow one order of the units for colocation and one for starts, because Pacemaker mishandles circles.
        let is_reversed = random.chance(250);
        for number in 0..random.between(1, 5) {
            let id = format!("c{number}");
            let mut units: Vec<usize> = (0..all.units.len()).collect();
            while units.len() > 3 || (units.len() > 2 && random.chance(750)) {
                units.remove(random.index(units.len()));
            }
            match random.below(3) {
                0 => all.add_location(&mut random, &id, units[0], units[1]),
                1 => all.add_colocation(&mut random, &id, &units),
                _ => {
                    units.sort_by_key(|unit| if is_reversed { usize::MAX - unit } else { *unit });
                    all.add_order(&mut random, &id, &units);
                }
            }
        }
        all
    }

    fn add_unit(&mut self, random: &mut Random, number: u64) {
        let shape =
            pick(random, &["single", "single", "single", "single", "group", "group", "group", "clone", "promotable"]);
        let count = if shape == "group" { random.between(2, 3) } else { 1 };
        let primitives: Vec<String> = (0..count).map(|member| format!("r{number}{member}")).collect();
        let agents: &[&str] = match shape {
            "promotable" => &["Stateful"],
            "clone" => &["Dummy"],
            _ => &["Dummy", "Dummy", "IPaddr2"],
        };
        let mut members = String::new();
        for id in &primitives {
            let agent = pick(random, agents);
            members += &primitive(random, id, agent);
        }
        let id = if shape == "single" { primitives[0].clone() } else { format!("u{number}") };
        let promotable = pick(random, if shape == "clone" { &["false", "n"] } else { &["true", "True", "1"] });
        self.resources += &match shape {
            "single" => members,
            "group" => format!(r#"<group id="{id}">{members}</group>"#),
            _ => format!(
                r#"<clone id="{id}">{}{members}</clone>"#,
                settings("meta_attributes", &id, &[("promotable", promotable)])
            ),
        };
        let related = primitives.iter().cloned().chain([id.clone()]).collect();
        let (is_clone, is_promotable) = (matches!(shape, "clone" | "promotable"), shape == "promotable");
        self.units.push(Unit { id, primitives, is_clone, is_promotable, related });
    }

    /// The unit's id, or sometimes that of a member of a group.
    fn reference(&self, random: &mut Random, unit: usize) -> String {
        let Unit { id, primitives, is_clone, .. } = &self.units[unit];
        if !is_clone && random.chance(250) { primitives[random.index(primitives.len())].clone() } else { id.clone() }
    }

    fn add(&mut self, id: &str, kind: &str, units: &[usize], rest: &str) {
        writeln!(self.constraints, r#"<rsc_{kind} id="{id}" {rest}</rsc_{kind}>"#).unwrap();
        let related: BTreeSet<String> =
            units.iter().flat_map(|unit| self.units[*unit].related.clone()).chain([id.to_owned()]).collect();
        self.units
            .iter_mut()
            .filter(|unit| related.contains(&unit.id))
            .for_each(|unit| unit.related.clone_from(&related));
    }

    fn add_location(&mut self, random: &mut Random, id: &str, one: usize, other: usize) {
        let (first, second) = (self.reference(random, one), &self.units[other].id);
        let score = pick(random, &["-INFINITY", "-INFINITY", "INFINITY", "+INFINITY", "100", "-50"]);
        let node = pick(random, &["n1", "n2", "n3"]);
        let (attribute, value) = if random.chance(500) { ("#uname", node) } else { ("site", "A") };
        let operation = pick(random, &["eq", "ne"]);
        let rule = format!(
            r#"<rule id="{id}-r" score="{score}"><expression id="{id}-e" attribute="{attribute}" operation="{operation}" value="{value}"/></rule>"#
        );
        let on = format!(r#"node="{node}" score="{score}">"#);
        let (units, rest) = match random.below(7) {
            0 | 1 => (vec![one], format!(r#"rsc="{first}">{rule}"#)),
            2 => (vec![other], format!(r#"rsc-pattern="^{second}$" {on}"#)),
            3 => {
                write!(self.tags, r#"<tag id="{id}-t"><obj_ref id="{first}"/><obj_ref id="{second}"/></tag>"#).unwrap();
                (vec![one, other], format!(r#"rsc="{id}-t" {on}"#))
            }
            _ => (vec![one], format!(r#"rsc="{first}" {on}"#)),
        };
        self.add(id, "location", &units, &rest);
    }

    fn set(&self, id: &str, units: &[usize], sequential: &str) -> String {
        let members = units.iter().map(|unit| format!(r#"<resource_ref id="{}"/>"#, self.units[*unit].id));
        format!(r#"<resource_set id="{id}" sequential="{sequential}">{}</resource_set>"#, members.collect::<String>())
    }

    fn add_colocation(&mut self, random: &mut Random, id: &str, units: &[usize]) {
        let score = pick(random, &["INFINITY", "INFINITY", "INFINITY", "-INFINITY", "100"]);
        let role = |unit: usize| if self.units[unit].is_promotable { "Promoted" } else { "Started" };
        let rest = match *units {
            [base, dependent] => {
                let (with, rsc) = (self.reference(random, base), self.reference(random, dependent));
                format!(
                    r#"rsc="{rsc}" rsc-role="{}" with-rsc="{with}" with-rsc-role="{}">"#,
                    role(dependent),
                    role(base)
                )
            }
            _ if random.chance(500) => format!(">{}", self.set(&format!("{id}-s"), units, "true")),
            _ => {
                let dependents = self.set(&format!("{id}-a"), &units[1..], pick(random, &["true", "false"]));
                format!(">{dependents}{}", self.set(&format!("{id}-b"), &units[..1], "true"))
            }
        };
        self.add(id, "colocation", units, &format!(r#"score="{score}" {rest}"#));
    }

    fn add_order(&mut self, random: &mut Random, id: &str, units: &[usize]) {
        let kind = pick(random, &["Mandatory", "Mandatory", "Mandatory", "Optional", "Serialize"]);
        let rest = match *units {
            [first, then] => {
                format!(r#"first="{}" then="{}">"#, self.reference(random, first), self.reference(random, then))
            }
            _ => {
                let firsts = self.set(&format!("{id}-a"), &units[..2], pick(random, &["true", "false"]));
                format!(">{firsts}{}", self.set(&format!("{id}-b"), &units[2..], "true"))
            }
        };
        self.add(id, "order", units, &format!(r#"kind="{kind}" {rest}"#));
    }

    /// The CIB with further constraints, while all nodes but `lost` are online and nothing runs yet.
    pub fn cib(&self, lost: Option<u64>, further: &str) -> String {
        let Self { properties, resources, constraints, tags, .. } = self;
        let (mut nodes, mut status) = (String::new(), String::new());
        for (node, site) in [(1, "a"), (2, "a"), (3, "b")] {
            let promotable = self.units.iter().filter(|unit| unit.is_promotable);
            let scores: Vec<String> = promotable.map(|unit| format!("master-{}", unit.primitives[0])).collect();
            let scores: Vec<(&str, &str)> = scores.iter().map(|name| (name.as_str(), "10000")).collect();
            let attributes = settings("instance_attributes", &format!("n{node}"), &[("site", site)]);
            write!(nodes, r#"<node id="{node}" uname="n{node}">{attributes}</node>"#).unwrap();
            let state = if lost == Some(node) {
                r#"in_ccm="false" crmd="offline" join="down" expected="down""#
            } else {
                r#"in_ccm="true" crmd="online" join="member" expected="member""#
            };
            let scores = settings("instance_attributes", &format!("s{node}"), &scores);
            write!(status, r#"<node_state id="{node}" uname="n{node}" {state}><transient_attributes id="{node}">{scores}</transient_attributes></node_state>"#).unwrap();
        }
        let tags = if tags.is_empty() { String::new() } else { format!("<tags>{tags}</tags>") };
        format!(
            "<cib validate-with=\"pacemaker-3.7\" epoch=\"1\" num_updates=\"0\" admin_epoch=\"0\" have-quorum=\"1\"><configuration>\n\
             <crm_config>{properties}</crm_config>\n<nodes>{nodes}</nodes>\n<resources>{resources}</resources>\n\
             <constraints>\n{constraints}{further}</constraints>{tags}</configuration>\n<status>{status}</status></cib>"
        )
    }
}
