//! Typed access to a table's keys, which reports unknown keys, missing keys and invalid values.
//!
//! Getters report a problem and still return a result, so that one pass finds every problem. A default that replaces an
//! invalid value never takes effect, because any reported problem fails the whole file.

use std::ops::{Range, RangeInclusive};
use std::str::FromStr;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Diagnostics;
use super::suggest::nearest;
use crate::package::problem::quoted;
use crate::package::{BadName, Millis};

/// A value and its span in the text.
pub type At<T> = Spanned<T>;

/// The keys of one table.
#[derive(Clone, Debug)]
pub struct Keys<'t> {
    table: &'t DeTable<'t>,
    /// The span of the table's header, where missing keys are reported.
    pub header: Range<usize>,
    /// The table's description for messages, such as `an ip resource`.
    pub whose: String,
}

impl<'t> Keys<'t> {
    /// The keys of a table that begins at `header`.
    pub fn new(table: &'t DeTable<'t>, header: Range<usize>, whose: impl Into<String>) -> Self {
        Self { table, header, whose: whose.into() }
    }

    /// Reports every key that is not in `known`. `elsewhere` can supply a specific remedy for a key.
    pub fn check(&self, known: &[&str], elsewhere: impl Fn(&str) -> Option<String>, report: &mut Diagnostics) {
        for key in self.table.keys().filter(|k| !known.contains(&k.get_ref().as_ref())) {
            let word = key.get_ref();
            let meant = |meant| format!("did you mean '{meant}'?");
            let remedy = elsewhere(word)
                .or_else(|| nearest(word, known).filter(|meant| self.get(meant).is_none()).map(meant))
                .unwrap_or_else(|| format!("remove it; valid keys: {}", known.join(", ")));
            report.add(key.span(), format!("{} does not accept the key {}", self.whose, quoted(word)), remedy);
        }
    }

    /// A key's value, of any type.
    pub fn get(&self, key: &str) -> Option<&'t At<DeValue<'t>>> {
        self.table.get(key)
    }

    /// All keys with their values.
    pub(in crate::package) fn iter(&self) -> impl Iterator<Item = (&'t str, &'t DeValue<'t>)> {
        self.table.iter().map(|(key, value)| (key.get_ref().as_ref(), value.get_ref()))
    }

    /// Whether a key is written as a header, `[key]` or `[[key]]`.
    pub(in crate::package) fn is_header(&self, key: &str) -> bool {
        self.table.iter().any(|(given, value)| given.get_ref() == key && value.span().start <= given.span().start)
    }

    /// The value of a key whose name is a likely misspelling of `key`.
    pub(crate) fn misspelt(&self, key: &str) -> Option<&'t At<DeValue<'t>>> {
        self.table.iter().find(|(given, _)| nearest(given.get_ref(), &[key]).is_some()).map(|(_, value)| value)
    }

    /// The value of a required key. `example` is a complete line for the remedy.
    pub fn need(&self, key: &str, example: &str, report: &mut Diagnostics) -> Option<&'t At<DeValue<'t>>> {
        let value = self.get(key);
        if value.is_none() {
            report.add_missing(self.header.clone(), key, &self.whose, example);
        }
        value
    }

    /// A required string. `example` is a complete line for the remedy.
    pub(crate) fn need_text(&self, key: &str, example: &str, report: &mut Diagnostics) -> Option<At<&'t str>> {
        self.need(key, example, report).and_then(|value| text(value, key, example, report))
    }

    /// An optional string.
    pub fn text(&self, key: &str, example: &str, report: &mut Diagnostics) -> Option<At<&'t str>> {
        self.get(key).and_then(|value| text(value, key, example, report))
    }

    /// An optional duration within `limits`.
    pub fn duration(
        &self,
        key: &str,
        default: Millis,
        limits: RangeInclusive<Millis>,
        report: &mut Diagnostics,
    ) -> Millis {
        let Some(value) = self.get(key) else { return default };
        let span = value.span();
        if let DeValue::Integer(number) = value.get_ref() {
            report.add(
                span,
                format!("'{key}' has no unit"),
                format!("write {key} = \"{number}s\" if you mean seconds"),
            );
            return default;
        }
        let example = format!("{key} = \"{default}\"");
        let Some(given) = text(value, key, &example, report) else { return default };
        match given.get_ref().parse::<Millis>() {
            Err(bad) => report.add(span, format!("{} is not a duration", quoted(given.get_ref())), bad.to_string()),
            Ok(length) if !limits.contains(&length) => report.add(
                span,
                format!(
                    "'{key}' must be between {} and {}",
                    natural_units(*limits.start()),
                    natural_units(*limits.end())
                ),
                format!("write for example {example}, which is the default"),
            ),
            Ok(length) => return length,
        }
        default
    }

    /// An optional integer within `limits`.
    pub fn number(&self, key: &str, default: u32, limits: RangeInclusive<u32>, report: &mut Diagnostics) -> u32 {
        let Some(value) = self.get(key) else { return default };
        let given = value.get_ref().as_integer().and_then(|n| u32::from_str_radix(n.as_str(), n.radix()).ok());
        match given.filter(|n| limits.contains(n)) {
            Some(number) => number,
            None => {
                let what = format!("'{key}' must be a whole number from {} to {}", limits.start(), limits.end());
                let quoted = value.get_ref().as_str().and_then(|text| text.trim().parse::<u32>().ok());
                let remedy = match quoted.filter(|n| limits.contains(n)) {
                    Some(number) => format!("write {key} = {number}, without quotes"),
                    None => format!("write for example {key} = {default}"),
                };
                report.add(value.span(), what, remedy);
                default
            }
        }
    }

    /// An optional boolean.
    pub(crate) fn truth(&self, key: &str, default: bool, report: &mut Diagnostics) -> bool {
        let Some(value) = self.get(key) else { return default };
        if let DeValue::Boolean(truth) = value.get_ref() {
            return *truth;
        }
        let what = format!("'{key}' must be true or false, not {}", kind_of(value.get_ref()));
        report.add(value.span(), what, format!("write {key} = true or {key} = false, without quotes"));
        default
    }

    /// A list of strings. Returns `None` if the key is missing or an element is not a string.
    pub fn texts(&self, key: &str, example: &str, report: &mut Diagnostics) -> Option<At<Vec<At<&'t str>>>> {
        let value = self.get(key)?;
        let DeValue::Array(elements) = value.get_ref() else {
            let what = format!("'{key}' must be a list of strings, not {}", kind_of(value.get_ref()));
            report.add(value.span(), what, format!("write {example}"));
            return None;
        };
        let texts: Vec<_> = elements.iter().map(|e| text(e, key, example, report)).collect();
        Some(Spanned::new(value.span(), texts.into_iter().collect::<Option<Vec<_>>>()?))
    }
}

/// Checks that a value is a string without NUL bytes.
pub fn text<'t>(value: &'t At<DeValue<'t>>, key: &str, example: &str, report: &mut Diagnostics) -> Option<At<&'t str>> {
    match value.get_ref() {
        DeValue::String(text) if text.contains('\0') => {
            report.add(
                value.span(),
                format!("'{key}' contains a NUL byte"),
                "remove \\u0000; it cannot be passed to the operating system",
            );
            None
        }
        DeValue::String(text) => Some(Spanned::new(value.span(), text.as_ref())),
        other => {
            report.add(
                value.span(),
                format!("'{key}' must be a string, not {}", kind_of(other)),
                format!("write {example}"),
            );
            None
        }
    }
}

/// Parses a string as a package, node or other name.
pub fn name<N: FromStr<Err = BadName>>(given: &At<&str>, report: &mut Diagnostics) -> Option<N> {
    let name = given.get_ref().parse();
    if name.is_err() {
        report.add(given.span(), format!("{} is not a valid name", quoted(given.get_ref())), BadName::RULE);
    }
    name.ok()
}

/// Formats a limit in natural units: `1day` rather than `86400s`.
fn natural_units(limit: Millis) -> humantime::FormattedDuration {
    humantime::format_duration(limit.duration())
}

/// The name of a value's type for messages, such as `an integer`.
pub(crate) fn kind_of(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "an integer",
        DeValue::Float(_) => "a floating-point number",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}
