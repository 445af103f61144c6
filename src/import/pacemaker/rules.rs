//! Evaluates rules whose result depends only on the configuration.

use std::cmp::Ordering;

use super::cib::{Cib, Element};
use super::cluster::{Cluster, Host};
use super::values::duration;
use crate::package::Millis;

/// Whether a rule or expression holds on a node. None if that depends on the time or on transient attributes.
pub fn holds<'d>(cib: &Cib<'d>, cluster: &Cluster<'d>, element: Element<'d>, host: &Host<'d>) -> Option<bool> {
    match element.tag_name().name() {
        "rule" if !element.has_attribute("id-ref") => {
            cib.touch(element);
            let parts = element.children().filter(Element::is_element).map(|part| holds(cib, cluster, part, host));
            let parts: Vec<bool> = parts.collect::<Option<_>>()?;
            let is_any = cib.read(element, "boolean-op", |op| matches!(op, "and" | "or").then_some(op == "or"));
            Some(if is_any == Some(true) { parts.contains(&true) } else { !parts.contains(&false) })
        }
        "expression" if !element.has_attribute("value-source") => {
            compare(cib, element, attribute(cluster, cib.text(element, "attribute")?, host)?)
        }
        _ => None,
    }
}

/// The value of a node attribute, which the node may lack. None if no node has it in the configuration.
#[expect(clippy::option_option, reason = "an attribute can be unknown, or known to be unset")]
pub fn attribute<'a>(cluster: &Cluster<'_>, name: &str, host: &'a Host<'_>) -> Option<Option<&'a str>> {
    match name {
        "#uname" => Some(Some(&host.uname)),
        "#id" => Some(host.element.and_then(|node| node.attribute("id"))),
        "#kind" => Some(Some("cluster")),
        _ => cluster
            .hosts
            .iter()
            .any(|other| other.attributes.names().contains(&name))
            .then(|| host.attributes.text(name)),
    }
}

fn compare<'d>(cib: &Cib<'d>, expression: Element<'d>, actual: Option<&str>) -> Option<bool> {
    let operation = cib.text(expression, "operation")?;
    if matches!(operation, "defined" | "not_defined") {
        return Some(actual.is_some() == (operation == "defined"));
    }
    let wanted = cib.text(expression, "value")?;
    let default = if matches!(operation, "eq" | "ne") { "string" } else { "number" };
    let numbers = actual.and_then(|actual| actual.parse::<f64>().ok()).zip(wanted.parse::<f64>().ok());
    let order = match (cib.text(expression, "type").unwrap_or(default), numbers) {
        ("number" | "integer", Some((actual, wanted))) => actual.partial_cmp(&wanted),
        ("number" | "integer" | "string", _) => {
            actual.map(|actual| actual.to_ascii_lowercase().cmp(&wanted.to_ascii_lowercase()))
        }
        _ => return None,
    };
    let accepts: fn(Ordering) -> bool = match operation {
        "ne" => return Some(order != Some(Ordering::Equal)),
        "eq" => Ordering::is_eq,
        "lt" => Ordering::is_lt,
        "lte" => Ordering::is_le,
        "gt" => Ordering::is_gt,
        "gte" => Ordering::is_ge,
        _ => return None,
    };
    Some(order.is_some_and(accepts))
}

/// The one attribute that a rule tests, if the rule prefers nodes on which that is positive.
pub(crate) fn prefers_positive<'d>(rule: Element<'d>, score: Option<i64>) -> Option<&'d str> {
    let operations: &[&str] = match score {
        Some(..0) => &["not_defined", "lt", "lte"],
        Some(0..) | None => &["defined", "gt", "gte"],
    };
    let parts = || rule.children().filter(Element::is_element);
    let name = parts().next()?.attribute("attribute")?;
    let is_test = |part: Element<'d>| {
        part.attribute("attribute") == Some(name)
            && part.attribute("operation").is_some_and(|op| operations.contains(&op))
    };
    parts().all(is_test).then_some(name)
}

/// Whether a rule in `rsc_defaults` or `op_defaults` selects an agent (class, provider and type) and an operation (name and
/// interval). None if it tests anything else.
pub fn selects(element: Element<'_>, agent: [&str; 3], operation: Option<(&str, Millis)>) -> Option<bool> {
    let allows = |(name, actual): (&str, &str)| element.attribute(name).is_none_or(|wanted| wanted == actual);
    match element.tag_name().name() {
        "rule" if element.first_element_child().is_some() => {
            let parts = element.children().filter(Element::is_element).map(|part| selects(part, agent, operation));
            let parts: Vec<bool> = parts.collect::<Option<_>>()?;
            Some(if element.attribute("boolean-op") == Some("or") {
                parts.contains(&true)
            } else {
                !parts.contains(&false)
            })
        }
        "rsc_expression" => Some(["class", "provider", "type"].into_iter().zip(agent).all(allows)),
        "op_expression" => {
            let (name, interval) = operation?;
            Some(
                allows(("name", name))
                    && element.attribute("interval").is_none_or(|wanted| duration(wanted) == Some(interval)),
            )
        }
        _ => None,
    }
}
