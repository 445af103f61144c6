//! The resource tree: its top-level units, their primitives, and the names by which constraints refer to them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::cib::{Cib, Element, Settings, children, id};
use super::cluster::Cluster;
use super::primitive::Primitive;
use super::relations::Relations;
use super::source::Source;
use super::values::{Role, number, parse_bool, role};
use super::{primitive, replicated};
use crate::import::draft::Part;
use crate::import::route::Route;
use crate::import::{ITEMS_MAX, ImportOptions, Unread};

/// Without a constraint, kinds start in this order, and before all others.
pub(crate) const STORAGE: [&str; 5] = ["drbd", "volume_group", "filesystem", "network_mount", "bind_mount"];

/// Consecutive members: a primitive, group or clone.
pub type Span = Range<usize>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Single,
    EveryNode,
    Promotable,
}

/// A resource directly below `<resources>`.
pub struct Unit<'d> {
    pub element: Element<'d>,
    pub shape: Shape,
    pub members: Span,
}

/// The translation of a primitive.
pub enum Outcome<'d> {
    Part(Part),
    /// An entry for the `routes` of the package's address.
    Route(Route),
    /// An entry for the `source_for` of the package's address.
    Source(Source),
    /// The node attribute of a ping resource. Location rules translate it.
    Ping(&'d str),
    /// Not imported, and other resources work without it.
    Needless,
    /// Not imported, so a package that contains it or depends on it is incomplete.
    Missing,
    /// Pacemaker does not run it.
    Stopped,
}

pub struct Member<'d> {
    pub element: Element<'d>,
    pub unit: usize,
    pub meta: Settings<'d>,
    pub outcome: Outcome<'d>,
}

impl Member<'_> {
    /// Whether it belongs in a package.
    pub fn is_active(&self) -> bool {
        matches!(self.outcome, Outcome::Part(_) | Outcome::Route(_) | Outcome::Source(_) | Outcome::Missing)
    }

    pub(crate) fn is_service(&self) -> bool {
        matches!(self.kind(), Some("script" | "ocf" | "systemd" | "postgresql" | "redis"))
    }

    pub(crate) fn is_address(&self) -> bool {
        self.kind() == Some("ip")
    }

    pub(crate) fn is_storage(&self) -> bool {
        self.kind().is_some_and(|kind| STORAGE.contains(&kind))
    }

    /// Whether its failure may move the resources that it follows.
    pub(crate) fn is_critical(&self) -> bool {
        self.meta.read("critical", parse_bool) != Some(false)
    }

    pub fn kind(&self) -> Option<&'static str> {
        if let Outcome::Part(part) = &self.outcome { Some(part.kind) } else { None }
    }
}

#[derive(Default)]
pub struct Resources<'d> {
    pub units: Vec<Unit<'d>>,
    pub members: Vec<Member<'d>>,
    pub fence_devices: Vec<Primitive<'d>>,
    /// The members of each resource id. A fence device has none.
    pub spans: BTreeMap<&'d str, Span>,
}

impl<'d> Resources<'d> {
    pub fn read(cib: &'d Cib<'d>, cluster: &Cluster<'d>, options: &ImportOptions) -> Result<Self, Unread> {
        let mut all = Self::default();
        let tops = cib.section("resources").into_iter().flat_map(|section| section.children());
        for (index, top) in tops.flat_map(|top| top.descendants()).filter(|one| is_resource(*one)).enumerate() {
            cib.limit(top, index + 1, ITEMS_MAX, "resources")?;
            if top.parent().is_some_and(|parent| parent.has_tag_name("resources")) {
                all.add_unit(cib, top, cluster.hosts.len(), options);
            }
        }
        Ok(all)
    }

    fn add_unit(&mut self, cib: &'d Cib<'d>, top: Element<'d>, node_count: usize, options: &ImportOptions) {
        let start = self.members.len();
        let unit = self.units.len();
        let meta = cib.settings([top], "meta_attributes");
        let is_clone = top.has_tag_name("clone") || top.has_tag_name("master");
        let instances = if is_clone { meta.read("clone-max", number) } else { None };
        let shape = match is_clone {
            true if top.has_tag_name("master") || meta.read("promotable", parse_bool) == Some(true) => {
                Shape::Promotable
            }
            true if instances != Some(1) => Shape::EveryNode,
            true | false => Shape::Single,
        };
        let primaries = || meta.read("promoted-max", number);
        let unsupported = match shape {
            _ if top.has_tag_name("bundle") => Some("bundles are not imported: use kind = \"container\""),
            _ if instances == Some(0) => Some("with clone-max=0, Pacemaker does not run it"),
            Shape::Promotable if primaries().is_some_and(|count| count != 1) => {
                Some("multi-primary resources are out of scope: a package has exactly one primary")
            }
            Shape::Promotable | Shape::EveryNode | Shape::Single => None,
        };
        if let Some(why) = unsupported {
            cib.omit(top, id(top), why);
            self.members.push(Member { element: top, unit, meta, outcome: Outcome::Missing });
            self.spans.extend(top.descendants().filter(|one| is_resource(*one)).map(|one| (id(one), start..start + 1)));
        } else {
            self.add_members(cib, top, shape, options);
            if let Some(limit) = instances.filter(|limit| shape != Shape::Single && (*limit as usize) < node_count) {
                let why = "it runs on every node of its package: shorten `nodes` to limit the number of instances";
                cib.differs(top, &format!("{} clone-max={limit}", id(top)), why);
            }
        }
        if self.members.len() > start {
            self.units.push(Unit { element: top, shape, members: start..self.members.len() });
        }
    }

    fn add_members(&mut self, cib: &'d Cib<'d>, element: Element<'d>, shape: Shape, options: &ImportOptions) {
        let start = self.members.len();
        cib.touch(element);
        if element.has_tag_name("primitive") {
            let primitive = Primitive::read(cib, element);
            let target = primitive.meta.read("target-role", role);
            let is_stopped =
                target == Some(Role::Stopped) || (shape == Shape::Promotable && target == Some(Role::Unpromoted));
            if is_stopped {
                cib.omit(
                    element,
                    id(element),
                    "Pacemaker keeps it stopped (target-role): enable it and import again if it should run",
                );
            }
            if primitive.class == "stonith" {
                self.fence_devices.extend((!is_stopped).then_some(primitive));
            } else {
                let outcome = match shape {
                    _ if is_stopped => Outcome::Stopped,
                    Shape::Promotable => replicated::translate(&primitive),
                    Shape::Single | Shape::EveryNode => primitive::translate(&primitive, shape, options),
                };
                self.members.push(Member { element, unit: self.units.len(), meta: primitive.meta, outcome });
            }
        } else {
            for child in
                element.children().filter(|child| child.has_tag_name("primitive") || child.has_tag_name("group"))
            {
                self.add_members(cib, child, shape, options);
            }
        }
        self.spans.insert(id(element), start..self.members.len());
    }

    /// The resources that a constraint means by an id: one, or those of a tag or template. None if the id is unknown.
    pub fn named(&self, cib: &Cib<'d>, name: &str) -> Option<Vec<Span>> {
        let spans: Vec<Span> = match (self.spans.get(name), cib.named(name)) {
            (Some(span), _) => vec![span.clone()],
            (None, Some(tag)) if tag.has_tag_name("tag") => {
                children(tag, "obj_ref").filter_map(|one| self.spans.get(id(one)).cloned()).collect()
            }
            (None, Some(template)) if template.has_tag_name("template") => {
                let users =
                    self.members.iter().zip(0..).filter(|(one, _)| one.element.attribute("template") == Some(name));
                users.map(|(_, index)| index..index + 1).collect()
            }
            (None, _) => return None,
        };
        Some(spans.into_iter().filter(|span| !span.is_empty()).collect())
    }

    pub(crate) fn unit_of(&self, span: &Span) -> usize {
        self.members[span.start].unit
    }

    pub(crate) fn element_of(&self, span: &Span) -> Element<'d> {
        self.members[span.start].element
    }

    pub(crate) fn shape_of(&self, span: &Span) -> Shape {
        self.units[self.unit_of(span)].shape
    }

    /// Applies what the constraints imply for single resources.
    pub fn apply(&mut self, cib: &Cib<'d>, relations: &Relations<'d>) {
        // A clone that must be on the node of a single resource has only one instance.
        while let Some(relation) = relations.together.iter().find(|relation| {
            self.shape_of(&relation.dependent) == Shape::EveryNode && self.shape_of(&relation.base) != Shape::EveryNode
        }) {
            let unit = self.unit_of(&relation.dependent);
            self.units[unit].shape = Shape::Single;
        }
        let mut stopped: Vec<usize> =
            (0..self.members.len()).filter(|index| matches!(self.members[*index].outcome, Outcome::Stopped)).collect();
        while let Some(cause) = stopped.pop() {
            let needing = relations.together.iter().chain(&relations.after).filter(|one| one.base.contains(&cause));
            let next_in_group =
                Some(cause + 1).filter(|next| self.units[self.members[cause].unit].members.contains(next));
            let stopped_id = id(self.members[cause].element);
            for index in needing.map(|relation| relation.dependent.start).chain(next_in_group) {
                let member = &mut self.members[index];
                if !matches!(std::mem::replace(&mut member.outcome, Outcome::Stopped), Outcome::Stopped) {
                    let what = format!("{} (needs {stopped_id})", id(member.element));
                    cib.omit(
                        member.element,
                        &what,
                        "Pacemaker keeps it stopped, because it depends on a stopped resource",
                    );
                    stopped.push(index);
                }
            }
        }
    }
}

fn is_resource(element: Element<'_>) -> bool {
    matches!(element.tag_name().name(), "primitive" | "group" | "clone" | "master" | "bundle")
}
