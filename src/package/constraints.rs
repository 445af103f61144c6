//! The placement constraints of a package, other than its list of nodes. Each field is the package file key of that name.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use super::file::keys::{kind_of, name};
use super::file::{Diagnostics, Keys};
use super::kind::Field;
use super::problem::quoted;
use super::{Millis, PackageName};

/// The package file keys for constraints.
pub static FIELDS: &[Field] = &[
    Field::new(
        "placement",
        "`\"listed\"`, `\"fewest\"` or `\"free\"`",
        "`\"listed\"`",
        "selects the first eligible node, the one with the fewest packages, or the one with the most free capacity \
         for `needs`",
    ),
    Field::new(
        "failback",
        "`\"manual\"`, `\"automatic\"` or `\"02:00-04:00\"`",
        "`\"manual\"`",
        "when the package returns to a node earlier in `nodes`: on `pkgctl move` only, automatically, or \
         automatically within a daily window (UTC)",
    ),
    Field::new(
        "failback_after",
        "duration, 1 s to 7 days",
        "`\"5m\"`",
        "how long the preferred node must be healthy before failback",
    ),
    Field::new(
        "priority",
        "-1000 to 1000",
        "`0`",
        "higher priorities are placed first and displace lower ones when capacity is short",
    ),
    Field::new(
        "needs",
        "table of names and numbers",
        "none",
        "required capacity: `{ memory = 8 }`. Node capacity is unlimited unless set: `pkgctl node set n1 memory=64`",
    ),
    Field::new(
        "after",
        "list of package names",
        "none",
        "packages that must be running, on any node; this package starts after them and stops before them",
    ),
    Field::new(
        "with",
        "list of package names",
        "none",
        "like `after`, but on the same node (colocation); those packages prefer nodes that can also run this one",
    ),
    Field::new(
        "apart_from",
        "list of package names",
        "none",
        "packages that never share a node with this one; the package with the lower priority is displaced",
    ),
    Field::new(
        "autostart",
        "`true` or `false`",
        "`true`",
        "start again without `pkgctl run` after an outage. With `false`, the package still fails over. But it is halted \
         if its owner fails while no standby is up, or if the failed owner restarts before a standby has taken over. \
         A clean shutdown does not halt it",
    ),
];

/// The maximum number of names in each of `needs`, `after`, `with` and `apart_from`.
const LISTED_MAX: usize = 64;
pub(crate) const PRIORITY_MAX: i32 = 1000;
const DAY_MIN: u16 = 24 * 60;
const FAILBACK_AFTER: Millis = Millis::from_secs(300);

/// The placement constraints of a package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Constraints {
    #[serde(skip_serializing_if = "is_default")]
    pub placement: Preference,
    #[serde(skip_serializing_if = "is_default")]
    pub failback: Failback,
    /// How long the preferred node must be healthy before failback.
    #[serde(skip_serializing_if = "is_usual")]
    pub failback_after: Millis,
    /// Higher priorities are placed first when capacity is short.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: i32,
    /// The amount of each named node capacity that the package uses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub needs: BTreeMap<String, u32>,
    /// Packages that must be running, on any node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<PackageName>,
    /// Packages that must be running on the same node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<PackageName>,
    /// Packages that never share a node with this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart_from: Vec<PackageName>,
    /// `nodes = ["*"]`: the list includes every member that may own packages, and follows membership changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_nodes: bool,
    /// Whether the package starts automatically after its owner and all standbys were lost.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub autostart: bool,
}

impl Default for Constraints {
    fn default() -> Self {
        Self {
            placement: Preference::Listed,
            failback: Failback::Manual,
            failback_after: FAILBACK_AFTER,
            priority: 0,
            needs: BTreeMap::new(),
            after: Vec::new(),
            with: Vec::new(),
            apart_from: Vec::new(),
            all_nodes: false,
            autostart: true,
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_usual(after: &Millis) -> bool {
    *after == FAILBACK_AFTER
}

/// The policy for choosing among a package's eligible nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Preference {
    /// The first in the list.
    #[default]
    Listed,
    /// The one with the fewest packages.
    Fewest,
    /// The one with the most free capacity for `needs`.
    Free,
}

impl Preference {
    const ALL: [(Self, &'static str); 3] = [(Self::Listed, "listed"), (Self::Fewest, "fewest"), (Self::Free, "free")];

    /// The value in a package file.
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// When a package returns to a node that precedes its owner in the list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Failback {
    /// Only on an operator's request.
    #[default]
    Manual,
    Automatic,
    /// Automatically, between these minutes of the day (UTC). The window spans midnight if the second is smaller.
    Within(u16, u16),
}

impl Failback {
    /// Whether automatic failback is allowed at this minute of the day.
    pub fn is_open(self, minute: u16) -> bool {
        match self {
            Self::Manual => false,
            Self::Automatic => true,
            Self::Within(from, to) if from <= to => (from..to).contains(&minute),
            Self::Within(from, to) => minute >= from || minute < to,
        }
    }
}

impl fmt::Display for Failback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manual => f.write_str("manual"),
            Self::Automatic => f.write_str("automatic"),
            Self::Within(from, to) => {
                write!(f, "{:02}:{:02}-{:02}:{:02}", from / 60, from % 60, to / 60, to % 60)
            }
        }
    }
}

impl From<Failback> for String {
    fn from(failback: Failback) -> Self {
        failback.to_string()
    }
}

impl TryFrom<String> for Failback {
    type Error = String;
    fn try_from(given: String) -> Result<Self, String> {
        given.parse()
    }
}

impl FromStr for Failback {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        let bad =
            || format!("{} is not \"manual\", \"automatic\" or a time window such as \"02:00-04:00\"", quoted(given));
        let time = |text: &str| {
            let (hours, minutes) = text.trim().split_once(':')?;
            let hours: u16 = hours.parse().ok()?;
            let minutes: u16 = minutes.parse().ok()?;
            (hours < 24 && minutes < 60).then(|| hours * 60 + minutes)
        };
        match given.trim() {
            "manual" => Ok(Self::Manual),
            "automatic" => Ok(Self::Automatic),
            hours => {
                let (from, to) = hours.split_once(['-', '–']).ok_or_else(bad)?;
                let from = time(from).ok_or_else(bad)?;
                let to = time(to).ok_or_else(bad)?;
                if from == to { Err(bad()) } else { Ok(Self::Within(from % DAY_MIN, to % DAY_MIN)) }
            }
        }
    }
}

impl Constraints {
    /// The keys and values for a package file, omitting defaults.
    pub fn values(&self) -> Vec<(&'static str, Value)> {
        let usual = Self::default();
        let mut all: Vec<(&'static str, Value)> = Vec::new();
        let mut add = |differs: bool, key, value: Value| all.extend(differs.then_some((key, value)));
        add(self.placement != usual.placement, "placement", self.placement.word().into());
        add(self.failback != usual.failback, "failback", self.failback.to_string().into());
        add(self.failback_after != usual.failback_after, "failback_after", self.failback_after.to_string().into());
        add(self.priority != usual.priority, "priority", self.priority.into());
        let needs = self.needs.iter().map(|(name, count)| (name.clone(), Value::from(i64::from(*count)))).collect();
        add(!self.needs.is_empty(), "needs", Value::Table(needs));
        for (key, others) in [("after", &self.after), ("with", &self.with), ("apart_from", &self.apart_from)] {
            let names = others.iter().map(|other| other.as_str().into()).collect();
            add(!others.is_empty(), key, Value::Array(names));
        }
        add(!self.autostart, "autostart", false.into());
        all
    }

    /// The packages that this one depends on: `after` and `with`.
    pub fn bases(&self) -> impl Iterator<Item = &PackageName> {
        self.after.iter().chain(&self.with)
    }
}

/// Parses the constraints. Invalid values are reported and replaced by defaults. `all_nodes` is true for `nodes =
/// ["*"]`.
pub fn read(keys: &Keys<'_>, all_nodes: bool, report: &mut Diagnostics) -> Constraints {
    let usual = Constraints::default();
    let placement = keys.text("placement", "placement = \"fewest\"", report).map_or(usual.placement, |given| {
        let word = given.get_ref().trim();
        let found = Preference::ALL.iter().find(|(_, known)| *known == word);
        if found.is_none() {
            report.add(
                given.span(),
                format!("{} is not a placement policy", quoted(word)),
                "write \"listed\", \"fewest\" or \"free\"",
            );
        }
        found.map_or(usual.placement, |(placement, _)| *placement)
    });
    let failback = keys.text("failback", "failback = \"automatic\"", report).map_or(usual.failback, |given| {
        given.get_ref().parse().unwrap_or_else(|what: String| {
            report.add(given.span(), what, "write failback = \"automatic\", or remove the key");
            usual.failback
        })
    });
    if let (false, Preference::Fewest | Preference::Free, Some(at)) =
        (failback == Failback::Manual, placement, keys.get("failback"))
    {
        let what = format!("with placement = \"{}\" there is no preferred node to fail back to", placement.word());
        report.add(at.span(), what, "remove 'failback' or 'placement'");
    }
    if let (false, Some(at), Some(_)) = (failback == Failback::Manual, keys.get("failback"), keys.get("with")) {
        let what = "a package that runs 'with' another package fails back when that one does";
        report.add(at.span(), what, "remove 'failback' here, and set it in the other package's file");
    }
    let limits = Millis::from_secs(1)..=Millis::from_secs(7 * 24 * 3600);
    Constraints {
        placement,
        failback,
        failback_after: keys.duration("failback_after", usual.failback_after, limits, report),
        priority: priority(keys, report),
        needs: needs(keys, report),
        after: others(keys, "after", report),
        with: others(keys, "with", report),
        apart_from: apart_from(keys, report),
        all_nodes,
        autostart: keys.truth("autostart", usual.autostart, report),
    }
}

fn priority(keys: &Keys<'_>, report: &mut Diagnostics) -> i32 {
    let Some(value) = keys.get("priority") else { return 0 };
    let given = value.get_ref().as_integer().and_then(|n| i32::from_str_radix(n.as_str(), n.radix()).ok());
    given.filter(|n| (-PRIORITY_MAX..=PRIORITY_MAX).contains(n)).unwrap_or_else(|| {
        let what = format!("'priority' must be a whole number from -{PRIORITY_MAX} to {PRIORITY_MAX}");
        report.add(value.span(), what, "write for example priority = 10, without quotes");
        0
    })
}

fn needs(keys: &Keys<'_>, report: &mut Diagnostics) -> BTreeMap<String, u32> {
    let Some(value) = keys.get("needs") else { return BTreeMap::new() };
    let example = "write needs = { memory = 8 }";
    let DeValue::Table(table) = value.get_ref() else {
        report.add(value.span(), format!("'needs' must be a table, not {}", kind_of(value.get_ref())), example);
        return BTreeMap::new();
    };
    if table.len() > LISTED_MAX {
        let what = format!("'needs' has {} entries; the maximum is {LISTED_MAX}", table.len());
        report.add(value.span(), what, "list only capacities that a node can run out of");
    }
    let mut found = BTreeMap::new();
    for (key, count) in table {
        let word = key.get_ref().as_ref();
        if !is_capacity(word) {
            report.add(key.span(), format!("{} is not a valid capacity name", quoted(word)), CAPACITY_RULE);
        }
        let number = count.get_ref().as_integer().and_then(|n| u32::from_str_radix(n.as_str(), n.radix()).ok());
        match number {
            Some(number) => drop(found.insert(word.to_owned(), number)),
            None => report.add(count.span(), format!("{word} must be a whole number from 0 to {}", u32::MAX), example),
        }
    }
    found
}

/// The rule for capacity names, for error messages.
pub(crate) const CAPACITY_RULE: &str = "use 1 to 32 characters from a-z 0-9 _ and begin with a letter";

/// Whether `word` is a valid capacity name.
pub(crate) fn is_capacity(word: &str) -> bool {
    let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    (1..=32).contains(&word.len()) && word.starts_with(|c: char| c.is_ascii_lowercase()) && word.chars().all(is_part)
}

/// Parses `apart_from`, which must not overlap with `with`.
fn apart_from(keys: &Keys<'_>, report: &mut Diagnostics) -> Vec<PackageName> {
    let apart = others(keys, "apart_from", report);
    let Some((with, away)) = keys.get("with").zip(keys.get("apart_from")) else { return apart };
    let Some(both) = with_names(with).into_iter().find(|name| with_names(away).contains(name)) else { return apart };
    let what = format!("package {} is in both 'with' and 'apart_from', which contradict each other", quoted(both));
    report.add(away.span(), what, "remove it from one of the lists");
    apart
}

fn with_names<'v>(value: &'v toml::Spanned<DeValue<'_>>) -> Vec<&'v str> {
    let DeValue::Array(names) = value.get_ref() else { return Vec::new() };
    names.iter().filter_map(|name| name.get_ref().as_str()).map(str::trim).collect()
}

/// A list of other packages.
fn others(keys: &Keys<'_>, key: &str, report: &mut Diagnostics) -> Vec<PackageName> {
    let Some(given) = keys.texts(key, &format!("{key} = [\"web2\"]"), report) else { return Vec::new() };
    let own = keys.get("name").and_then(|name| name.get_ref().as_str()).map(str::trim);
    if given.get_ref().len() > LISTED_MAX {
        let what = format!("{} packages are listed; the maximum is {LISTED_MAX}", given.get_ref().len());
        report.add(given.span(), what, "list fewer packages");
    }
    let mut found: Vec<PackageName> = Vec::new();
    for one in given.get_ref() {
        let Some(other) = name::<PackageName>(one, report) else { continue };
        if found.contains(&other) {
            report.add(one.span(), format!("package {} is listed twice", quoted(one.get_ref())), "list it once");
        }
        if own == Some(other.as_str()) {
            report.add(one.span(), format!("'{key}' names the package itself"), "list only other packages");
        }
        found.push(other);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{parse, to_toml};

    fn with(keys: &str) -> String {
        format!("name = \"p\"\nnodes = [\"n1\"]\n{keys}\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n")
    }

    #[test]
    fn constraints_round_trip() {
        for keys in [
            "",
            "placement = \"fewest\"\npriority = -1000",
            "failback = \"22:30-04:00\"\nfailback_after = \"10m\"",
            "failback = \"automatic\"\nautostart = false",
            "needs = { memory = 8, licences = 0 }\napart_from = [\"a\", \"b\"]\nplacement = \"free\"",
            "after = [\"a\", \"b\"]\nwith = [\"c\"]",
        ] {
            let package = parse("p", &with(keys)).unwrap_or_else(|problems| panic!("{keys}: {problems}"));
            assert_eq!(package.constraints == Constraints::default(), keys.is_empty(), "{keys}");
            assert_eq!(parse("p", &to_toml(&package)).unwrap(), package, "{keys}");
            let json = serde_json::to_string(&package).unwrap();
            assert_eq!(serde_json::from_str::<crate::package::Package>(&json).unwrap(), package, "{json}");
        }
    }

    #[test]
    fn an_invalid_constraint_is_reported_with_a_remedy() {
        for (keys, words) in [
            ("placement = \"spread\"", "\"fewest\""),
            ("failback = \"always\"", "\"automatic\""),
            ("failback = \"25:00-26:00\"", "02:00-04:00"),
            ("failback = \"02:00-02:00\"", "02:00-04:00"),
            ("failback = \"automatic\"\nplacement = \"free\"", "no preferred node"),
            ("priority = 2000", "from -1000 to 1000"),
            ("priority = \"10\"", "without quotes"),
            ("needs = 8", "{ memory = 8 }"),
            ("needs = { Memory = 8 }", "begin with a letter"),
            ("needs = { memory = -1 }", "from 0 to 4294967295"),
            ("apart_from = [\"a\", \"a\"]", "listed twice"),
            ("apart_from = \"a\"", "must be a list"),
            ("after = [\"p\"]", "names the package itself"),
            ("with = [\"a\"]\nfailback = \"automatic\"", "when that one does"),
            ("with = [\"a\"]\napart_from = [\"b\", \"a\"]", "is in both 'with' and 'apart_from'"),
            ("autostart = \"no\"", "true or false"),
        ] {
            let found = parse("p", &with(keys)).unwrap_err();
            assert!(found.count() == 1 && found.to_string().contains(words), "{keys}: {found}");
        }
    }

    #[test]
    fn a_failback_window_may_span_midnight() {
        let open = |text: &str, minutes: [u16; 4]| minutes.map(|m| text.parse::<Failback>().unwrap().is_open(m));
        assert_eq!(open("02:00-04:00", [119, 120, 239, 240]), [false, true, true, false]);
        assert_eq!(open("22:00-02:00", [0, 120, 1319, 1320]), [true, false, false, true]);
    }

    #[test]
    fn a_huge_hour_in_a_failback_window_is_refused() {
        assert!("2200:00-04:00".parse::<Failback>().is_err());
    }
}
