//! The CIB document, with a record of the elements and attributes that the translation has consumed.
//!
//! A value counts as consumed only if it was read through this module and was valid.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use roxmltree::{Document, Node};

use super::options::former_name;
use super::values::score;
use crate::import::Unread;
use crate::import::draft::{Conversion, DraftSpec, ImportOutcome, Note};

pub type Element<'d> = Node<'d, 'd>;

/// Elements that contain settings.
pub(crate) const SETS: [&str; 4] = ["instance_attributes", "meta_attributes", "utilization", "cluster_property_set"];
/// This set of cluster properties overrides all others, whatever their scores.
const BOOTSTRAP_OPTIONS: &str = "cib-bootstrap-options";

pub struct Cib<'d> {
    file: &'d str,
    pub root: Element<'d>,
    line_ends: Vec<usize>,
    by_id: BTreeMap<&'d str, Element<'d>>,
    /// The consumed attributes of each element.
    consumed: RefCell<BTreeMap<u32, BTreeSet<&'static str>>>,
    /// Elements that are accounted for with all their content.
    covered: RefCell<BTreeSet<u32>>,
    notes: RefCell<Vec<Note>>,
    /// Differences that must be resolved, by the top-level resource that they affect.
    unresolved: RefCell<BTreeMap<u32, Vec<Note>>>,
    /// The line and text of each setting without effect.
    without_effect: RefCell<BTreeSet<(usize, String)>>,
}

/// An element's `id`.
pub fn id(element: Element<'_>) -> &str {
    element.attribute("id").unwrap_or_default()
}

pub fn children<'d>(parent: Element<'d>, tag: &'static str) -> impl Iterator<Item = Element<'d>> {
    parent.children().filter(move |child| child.has_tag_name(tag))
}

/// Whether a set of settings applies only where its rule holds.
pub(crate) fn is_conditional(set: Element<'_>) -> bool {
    children(set, "rule").next().is_some()
}

/// `OWNER NAME=VALUE`, where the owner is the resource, operation, node or constraint that has the setting.
pub fn describe(element: Element<'_>, name: &str, value: &str) -> String {
    let is_owner = |one: &Element<'_>| {
        let tag = one.tag_name().name();
        one.has_attribute("id") && !SETS.contains(&tag) && !matches!(tag, "nvpair" | "operations")
    };
    match element.ancestors().find(is_owner) {
        Some(owner) => format!("{} {name}={value}", owner.attribute("uname").unwrap_or(id(owner))),
        None => format!("{name}={value}"),
    }
}

impl<'d> Cib<'d> {
    pub fn new(file: &'d str, document: &'d Document<'d>) -> Self {
        let top = document.root_element();
        // Pacemaker's status section repeats the ids of resources.
        let root = top.descendants().find(|element| element.has_tag_name("configuration")).unwrap_or(top);
        Self {
            file,
            root,
            line_ends: document.input_text().match_indices('\n').map(|(offset, _)| offset).collect(),
            by_id: root.descendants().filter_map(|element| Some((element.attribute("id")?, element))).collect(),
            consumed: RefCell::default(),
            covered: RefCell::default(),
            notes: RefCell::default(),
            unresolved: RefCell::default(),
            without_effect: RefCell::default(),
        }
    }

    /// A section such as `resources`, which can also be the whole file.
    pub fn section(&self, tag: &'static str) -> Option<Element<'d>> {
        [self.root].into_iter().chain(self.root.children()).find(|element| element.has_tag_name(tag))
    }

    /// The elements with that tag in a section.
    pub fn entries(&self, section: &'static str, tag: &'static str) -> impl Iterator<Item = Element<'d>> + use<'d> {
        self.section(section).into_iter().flat_map(move |section| children(section, tag))
    }

    pub fn named(&self, id: &str) -> Option<Element<'d>> {
        self.by_id.get(id).copied()
    }

    /// Parses an attribute, and consumes it if it is valid.
    pub fn read<T>(&self, element: Element<'d>, name: &'static str, parse: impl Fn(&'d str) -> Option<T>) -> Option<T> {
        let value = parse(element.attribute(name)?)?;
        self.consumed.borrow_mut().entry(element.id().get()).or_default().insert(name);
        Some(value)
    }

    pub fn text(&self, element: Element<'d>, name: &'static str) -> Option<&'d str> {
        self.read(element, name, Some)
    }

    /// Marks an element as understood, without its attributes and children.
    pub fn touch(&self, element: Element<'d>) {
        self.consumed.borrow_mut().entry(element.id().get()).or_default();
    }

    /// Marks an element and its content as accounted for.
    pub fn cover(&self, element: Element<'d>) {
        self.covered.borrow_mut().insert(element.id().get());
    }

    pub(crate) fn is_covered(&self, element: Element<'d>) -> bool {
        self.covered.borrow().contains(&element.id().get())
    }

    /// None if the translation never looked at the element.
    pub(crate) fn consumed(&self, element: Element<'d>) -> Option<BTreeSet<&'static str>> {
        self.consumed.borrow().get(&element.id().get()).cloned()
    }

    /// The element itself, or the one that its `id-ref` names.
    pub fn resolve(&self, element: Element<'d>) -> Option<Element<'d>> {
        match element.attribute("id-ref") {
            None => Some(element),
            Some(_) => self.read(element, "id-ref", |id| self.named(id)),
        }
    }

    /// The unconditional settings in the `tag` sets of `owners`. Earlier owners win, then higher scores, then earlier sets.
    pub fn settings(&'d self, owners: impl IntoIterator<Item = Element<'d>>, tag: &'static str) -> Settings<'d> {
        self.settings_where(owners, tag, |_| None)
    }

    /// Like [`Self::settings`], with the sets whose rule holds. `holds` returns `None` for a rule that it cannot evaluate.
    pub(crate) fn settings_where(
        &'d self,
        owners: impl IntoIterator<Item = Element<'d>>,
        tag: &'static str,
        holds: impl Fn(Element<'d>) -> Option<bool>,
    ) -> Settings<'d> {
        let applies = |rule| holds(rule).inspect(|_| self.cover(rule)) == Some(true);
        let mut pairs = Vec::new();
        for owner in owners {
            let sets = children(owner, tag).filter_map(|set| self.resolve(set));
            let sets = sets.filter(|set| children(*set, "rule").all(applies));
            let mut sets: Vec<_> = sets.map(|set| (self.read(set, "score", score).unwrap_or(0), set)).collect();
            sets.sort_by_key(|(score, set)| (id(*set) != BOOTSTRAP_OPTIONS, Reverse(*score)));
            let all = sets.iter().flat_map(|(_, set)| set.descendants()).filter(|pair| pair.has_tag_name("nvpair"));
            pairs.extend(all.filter_map(|pair| {
                let value = self.resolve(pair)?;
                Some((self.text(pair, "name").or_else(|| self.text(value, "name"))?, value))
            }));
        }
        Settings { cib: self, pairs }
    }

    fn line(&self, element: Element<'d>) -> usize {
        self.line_ends.partition_point(|end| *end < element.range().start) + 1
    }

    pub fn note(&self, element: Element<'d>, outcome: ImportOutcome, what: &str, why: impl Into<String>) {
        self.notes.borrow_mut().push(Note::new((self.file, self.line(element)), outcome, what, why));
    }

    pub fn differs(&self, element: Element<'d>, what: &str, why: impl Into<String>) {
        self.note(element, ImportOutcome::Differs, what, why);
    }

    /// Reports an element as not imported, with all its content.
    pub(crate) fn omit(&self, element: Element<'d>, what: &str, why: impl Into<String>) {
        self.note(element, ImportOutcome::LeftOut, what, why);
        self.cover(element);
    }

    /// Reports a difference that makes `init` refuse the package of `resource`.
    pub(crate) fn must_resolve(&self, resource: Element<'d>, element: Element<'d>, what: &str, why: &str) {
        let is_top = |one: &Element<'d>| one.parent().is_some_and(|parent| parent.has_tag_name("resources"));
        let top = resource.ancestors().find(is_top).unwrap_or(resource);
        let note = Note::new((self.file, self.line(element)), ImportOutcome::LeftOut, what, why);
        self.unresolved.borrow_mut().entry(top.id().get()).or_default().push(note);
    }

    /// Reports a constraint that `resource` relies on as not imported.
    pub(crate) fn omit_mandatory(&self, resource: Element<'d>, constraint: Element<'d>, why: &str) {
        self.must_resolve(resource, constraint, id(constraint), why);
        self.cover(constraint);
    }

    /// Moves the unresolved differences of a top-level resource to its package.
    pub(crate) fn move_unresolved(&self, top: Element<'d>, spec: &mut DraftSpec) {
        for note in self.unresolved.borrow_mut().remove(&top.id().get()).unwrap_or_default() {
            spec.must_resolve((self.file, note.line), &note.what, note.why);
        }
    }

    pub(crate) fn no_effect(&self, element: Element<'d>, what: String) {
        self.without_effect.borrow_mut().insert((self.line(element), what));
    }

    /// Records an element and its content as having no effect.
    pub fn ignore(&self, element: Element<'d>) {
        self.no_effect(element, format!("{} {}", element.tag_name().name(), id(element)).trim_end().to_owned());
        self.cover(element);
    }

    /// Refuses the file at `element` if there are more than `limit` of something.
    pub fn limit(&self, element: Element<'d>, count: usize, limit: usize, of: &str) -> Result<(), Unread> {
        crate::import::limit((self.file, self.line(element)), count, limit, of)
    }

    /// Hands over the notes. An unresolved difference of a resource that is in no package becomes an ordinary note.
    pub fn finish(&self, imported: &mut Conversion) {
        let mut notes = self.notes.take();
        notes.extend(self.unresolved.take().into_values().flatten());
        notes.sort_by_key(|note| note.line);
        imported.notes.extend(notes);
        for (line, what) in self.without_effect.take() {
            imported.no_effect((self.file, line), &what);
        }
    }
}

/// Names and values (`nvpair`), in order of precedence.
pub struct Settings<'d> {
    cib: &'d Cib<'d>,
    pairs: Vec<(&'d str, Element<'d>)>,
}

impl<'d> Settings<'d> {
    /// The values of a setting, in order of precedence. Its current name overrides its former one.
    fn values(&self, name: &str) -> impl Iterator<Item = Element<'d>> {
        let names = [name].into_iter().chain(former_name(name));
        names.flat_map(|name| self.pairs.iter().filter(move |(known, _)| *known == name).map(|(_, pair)| *pair))
    }

    /// Parses the effective value. If it is valid, consumes it and the values that it overrides.
    pub fn read<T>(&self, name: &str, parse: impl Fn(&'d str) -> Option<T>) -> Option<T> {
        let mut pairs = self.values(name);
        let value = self.cib.read(pairs.next()?, "value", parse)?;
        pairs.for_each(|overridden| self.cib.cover(overridden));
        Some(value)
    }

    pub fn text(&self, name: &str) -> Option<&'d str> {
        self.read(name, |value| Some(value.trim()))
    }

    /// The first of several names for one setting.
    pub fn any(&self, names: &[&str]) -> Option<&'d str> {
        names.iter().find_map(|name| self.text(name)).filter(|value| !value.is_empty())
    }

    /// Consumes a setting if it has one of the values that pkgctl implements anyway.
    pub fn accept(&self, name: &str, values: &[&str]) {
        if self.read(name, |value| values.iter().find(|known| known.eq_ignore_ascii_case(value.trim()))).is_some() {
            self.ignore(&[name]);
        }
    }

    /// Consumes settings that have no effect in pkgctl, whatever their value.
    pub fn ignore(&self, names: &[&str]) {
        for name in names {
            if let Some((pair, value)) = self.values(name).next().zip(self.text(name)) {
                self.cib.no_effect(pair, describe(pair, name, value));
            }
        }
    }

    /// Each name once, without consuming anything.
    pub fn names(&self) -> Vec<&'d str> {
        let mut seen = BTreeSet::new();
        self.pairs.iter().map(|(name, _)| *name).filter(|name| seen.insert(*name)).collect()
    }

    /// Consumes the settings that are passed on to an agent. `lrm://` stands for a secret that is not in the CIB.
    pub(crate) fn passed_on(&self, is_passed: impl Fn(&str) -> bool) -> Vec<(&'d str, &'d str)> {
        let names = self.names().into_iter().filter(|name| is_passed(name));
        names.filter_map(|name| Some((name, self.read(name, |value| (value != "lrm://").then_some(value))?))).collect()
    }
}
