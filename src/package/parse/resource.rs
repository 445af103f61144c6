//! Parses the `[[resource]]` tables of a package file: the kind, and the keys that all kinds share.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::super::problem::quoted;
use super::super::{Check, Claim, Kind, Millis, On, Resource, ResourceName, check, foreign};
use super::devices;
use crate::package::file::keys::name;
use crate::package::file::suggest::{choice, nearest};
use crate::package::file::{Diagnostics, Keys};
use crate::package::kind::Options;
use crate::package::kind::ip::is_on_two_links;
use crate::package::kind::{self, Named, Schema, systemd};

/// Keys of every resource.
pub const KEYS: &[&str] = &["kind", "name", "on", "start_timeout", "stop_timeout", "check"];

/// The minimum timeout. With less, load alone could make an operation time out.
pub const TIMEOUT_MIN: Millis = Millis(100);
/// The maximum timeout. No operator would wait longer for a result.
pub(crate) const TIMEOUT_MAX: Millis = Millis::from_secs(24 * 3600);

const KIND: &str = "kind = \"ip\" or kind = \"program\"";

/// Whether `key` is valid in some resource but not at the top level, where it is therefore just misplaced.
pub(crate) fn is_key(key: &str) -> bool {
    let is_known = KEYS.contains(&key) || kind::KINDS.iter().any(|kind| kind.has(key));
    is_known && !super::KEYS.contains(&key)
}

/// A partially parsed resource.
#[derive(Debug)]
pub struct Read {
    /// The explicit or generated name, or `None` if it is invalid.
    pub name: Option<ResourceName>,
    /// Invalid values are replaced by defaults. `None` if a required value is missing or invalid.
    pub resource: Option<Resource>,
}

/// Reads all resources of a file, in order.
pub(crate) fn read_all(tables: Vec<Keys<'_>>, report: &mut Diagnostics) -> Vec<Read> {
    let names = names(&tables, report);
    let named: Vec<_> =
        tables.iter().map(|keys| kind_of_table(keys).map_or_default(|kind| (kind.named)(keys))).collect();
    check_addresses(&tables, &named, &names, report);
    check_units(&named, report);
    devices::check(&named, report);
    let floating: Vec<IpAddr> = named.iter().filter_map(|named| Some(named.address.as_ref()?.1)).collect();
    let mut claimed = Vec::new();
    let read = |(mut keys, name): (Keys<'_>, &Option<ResourceName>)| {
        let resource = read(&mut keys, name.clone(), &floating, report);
        if let Some(resource) = &resource {
            check_bind_source(&keys, resource, &claimed, report);
            check_claims(&keys, resource, &mut claimed, report);
            check_route_holder(&keys, resource, &names, report);
        }
        Read { name: name.clone(), resource }
    };
    tables.into_iter().zip(&names).map(read).collect()
}

/// Reports a port, route or destination that the package has already claimed.
fn check_claims(keys: &Keys<'_>, resource: &Resource, claimed: &mut Vec<Claim>, report: &mut Diagnostics) {
    for claim in resource.claims() {
        let is_repeated =
            matches!(claim, Claim::Port(_) | Claim::Route(_) | Claim::Source(_)) && claimed.contains(&claim);
        if let Some(value) = keys.get(claim.key())
            && is_repeated
        {
            report.add(value.span(), format!("{claim} occurs twice in this package"), "remove or change one of them");
        }
        claimed.push(claim);
    }
}

/// Reports a bind mount whose source does not fail over with the package.
fn check_bind_source(keys: &Keys<'_>, resource: &Resource, earlier: &[Claim], report: &mut Diagnostics) {
    let Some((source, value)) = resource.hold().bind_source().zip(keys.get("source")) else { return };
    if !earlier.iter().any(|claim| matches!(claim, Claim::Mount(mount) if kind::filesystem::is_below(source, mount))) {
        let what = format!("{} is not on an earlier filesystem of this package", quoted(source));
        report.add(
            value.span(),
            what,
            "put its filesystem resource above this one; to bind-mount a local directory, use /etc/fstab instead",
        );
    }
}

/// Reports an address whose implicit route resource would have no valid name of its own.
fn check_route_holder(keys: &Keys<'_>, resource: &Resource, names: &[Option<ResourceName>], report: &mut Diagnostics) {
    if !resource.announces_route() {
        return;
    }
    let Some(value) = keys.get("announce") else { return };
    if resource.route_holder().is_none_or(|holder| names.contains(&Some(holder.name))) {
        let what = format!(
            "announce = \"route\" adds a resource named '{}.route', but that name is taken or too long",
            resource.name
        );
        report.add(value.span(), what, "rename this resource");
    }
}

/// Reports duplicate addresses, even in resources with other errors.
fn check_addresses(tables: &[Keys<'_>], named: &[Named<'_>], names: &[Option<ResourceName>], report: &mut Diagnostics) {
    let mut taken: Vec<(IpAddr, &str, &Option<ResourceName>)> = Vec::new();
    for ((keys, named), name) in tables.iter().zip(named).zip(names) {
        let Some((span, address)) = &named.address else { continue };
        let device = keys.get("device").and_then(|value| value.get_ref().as_str()).unwrap_or_default();
        let first = taken.iter().find(|(other, on, _)| other == address && !is_on_two_links(*address, device, on));
        let first = first.map(|(.., first)| *first);
        taken.push((*address, device, name));
        if let Some(first) = first {
            let whose = first.as_ref().map_or_else(|| "an earlier resource".to_owned(), |n| format!("resource '{n}'"));
            let what = format!("{address} is already the address of {whose}");
            report.add(span.clone(), what, "give each ip resource its own address, or remove this resource");
        }
    }
}

/// Reports duplicate systemd units; a unit can run only once.
fn check_units(named: &[Named<'_>], report: &mut Diagnostics) {
    let mut taken = BTreeSet::new();
    for (span, word) in named.iter().filter_map(|named| named.unit.clone()) {
        if let Ok(unit) = systemd::unit(word)
            && !taken.insert(unit.clone())
        {
            report.add(
                span,
                format!("{unit} is already the unit of an earlier resource"),
                "remove one of the two resources",
            );
        }
    }
}

/// Each resource's explicit name, or one generated from its kind. `None` if the name is invalid.
fn names(tables: &[Keys<'_>], report: &mut Diagnostics) -> Vec<Option<ResourceName>> {
    let mut taken = BTreeSet::new();
    let mut given = Vec::new();
    for keys in tables {
        let text = keys.text("name", "name = \"web\"", report);
        if let Some(text) = &text
            && !taken.insert((*text.get_ref()).to_owned())
        {
            let what = format!("another resource is already named {}", quoted(text.get_ref()));
            report.add(text.span(), what, "use a unique name, or omit 'name' to name the resource after its kind");
        }
        given.push(text);
    }
    let mut named = Vec::new();
    for (keys, given) in tables.iter().zip(given) {
        named.push(match given {
            Some(text) => name(&text, report),
            None => kind_of_table(keys).and_then(|kind| free_name(kind.word, &mut taken)),
        });
    }
    named
}

/// The first unused name of the series `ip`, `ip-2`, `ip-3` and so on.
fn free_name(word: &str, taken: &mut BTreeSet<String>) -> Option<ResourceName> {
    let numbered = (2..).map(|n| format!("{word}-{n}"));
    let free = std::iter::once(word.to_owned()).chain(numbered).find(|name| !taken.contains(name))?;
    taken.insert(free.clone());
    ResourceName::new(free).ok()
}

/// A table's kind, or the one that was probably intended, so that the other keys can be validated in the same pass. An
/// invalid kind is reported by `kind`.
fn kind_of_table(keys: &Keys<'_>) -> Option<&'static Schema> {
    if let Some(value) = keys.get("kind").or_else(|| keys.misspelt("kind")) {
        let word = value.get_ref().as_str()?;
        // A "service" with a command line describes a program, not an installed unit.
        let is_command = |key| key == "command" || foreign::key(foreign::RESOURCE, &["command"], key).is_some();
        if word == "service" && keys.iter().any(|(key, _)| is_command(key)) {
            return kind_of_word("program");
        }
        return kind_named(word).or_else(|| kind_of_word(nearest(word, &words())?));
    }
    // Try other products' names for the key `kind`. Skip one that is a valid key of the guessed kind: it would not be
    // reported as unknown, so the resource would be accepted without `kind`.
    let mut aliases = keys.iter().filter(|(key, _)| foreign::key(foreign::RESOURCE, &["kind"], key).is_some());
    aliases.find_map(|(key, value)| kind_named(value.as_str()?).filter(|kind| !kind.has(key)))
}

/// The kind with this name, or with this name in another product.
pub(super) fn kind_named(word: &str) -> Option<&'static Schema> {
    kind_of_word(word).or_else(|| kind_of_word(foreign::kind(word)?))
}

fn kind_of_word(word: &str) -> Option<&'static Schema> {
    kind::KINDS.iter().copied().find(|kind| kind.word == word)
}

/// The names of all kinds.
fn words() -> Vec<&'static str> {
    kind::KINDS.iter().map(|kind| kind.word).collect()
}

fn kind(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<&'static Schema> {
    let meant = kind_of_table(keys);
    // A misspelt key is reported with the other unknown keys.
    if keys.get("kind").is_none() && meant.is_some() {
        return meant;
    }
    // `type` is also a key of filesystems, so it is not reported as unknown.
    if let (None, Some(value)) = (keys.get("kind"), keys.get("type"))
        && let Some(kind) = value.get_ref().as_str().and_then(kind_named)
    {
        report.add(value.span(), "a resource needs 'kind'".to_owned(), format!("write kind = \"{}\"", kind.word));
        return None;
    }
    let given = keys.need_text("kind", KIND, report)?;
    let word = *given.get_ref();
    if kind_of_word(word).is_none() {
        let remedy = foreign::qualified_kind(word).unwrap_or_else(|| match meant {
            Some(kind) => format!("did you mean '{}'?", kind.word),
            None => format!("use one of {}", choice(&words())),
        });
        report.add(given.span(), format!("unknown resource kind {}", quoted(word)), remedy);
    }
    meant
}

/// Parses one resource, and reports its problems. `floating` are the addresses of its package.
fn read(
    keys: &mut Keys<'_>,
    name: Option<ResourceName>,
    floating: &[IpAddr],
    report: &mut Diagnostics,
) -> Option<Resource> {
    // The other keys cannot be validated without a kind.
    let schema = kind(keys, report)?;
    schema.whose.clone_into(&mut keys.whose);
    let known: Vec<&str> = KEYS.iter().copied().chain(schema.fields.iter().map(|field| field.key)).collect();
    let remedy =
        |key: &str| foreign::remedy(foreign::RESOURCE, keys, &known, key).or_else(|| misplaced_key_remedy(schema, key));
    keys.check(&known, remedy, report);
    let on = on(keys, schema, report);
    let limits = TIMEOUT_MIN..=TIMEOUT_MAX;
    let start_timeout = keys.duration("start_timeout", schema.timeout, limits.clone(), report);
    let stop_timeout = keys.duration("stop_timeout", schema.timeout, limits, report);
    let options = Options::read(schema, keys, report);
    let kind = Kind::read(schema, keys, report);
    let check = check::read(keys, schema, report);
    if on == On::EveryNode {
        refuse_floating_ip_check(keys, check.as_ref(), floating, report);
    }
    let kind = kind?;
    Some(Resource { name: name?, on, start_timeout, stop_timeout, check, options: options.applied_to(&kind), kind })
}

/// Parses the key `on`. Only kinds with processes can run on every node.
fn on(keys: &Keys<'_>, schema: &Schema, report: &mut Diagnostics) -> On {
    let Some(given) = keys.text("on", "on = \"every-node\"", report) else { return On::Owner };
    let word = *given.get_ref();
    let is_replicated = schema.is_replicated || keys.get("replication").is_some();
    let (what, remedy) = match word {
        "owner" => return On::Owner,
        "every-node" if is_replicated => {
            ("a replicated resource already runs on every listed node".to_owned(), "remove 'on'".to_owned())
        }
        "every-node" if schema.has_processes => return On::EveryNode,
        "every-node" => {
            (format!("{} can only be active on one node at a time", schema.whose), "remove 'on'".to_owned())
        }
        _ => (
            format!("'on' cannot be {}", quoted(word)),
            "write on = \"every-node\", or remove the key to use the default, \"owner\"".to_owned(),
        ),
    };
    report.add(given.span(), what, remedy);
    On::Owner
}

/// Refuses an every-node check of the floating IP, which would test the owner instead of the local node.
fn refuse_floating_ip_check(keys: &Keys<'_>, check: Option<&Check>, floating: &[IpAddr], report: &mut Diagnostics) {
    let asked = check.and_then(|check| check.question.address());
    let Some(asked) = asked.filter(|asked| floating.contains(&asked.ip())) else { return };
    let Some(value) = keys.get("check") else { return };
    let what =
        format!("{} is the floating IP, so every node would check the package's owner instead of itself", asked.ip());
    report.add(value.span(), what, format!("check a local address, for example 127.0.0.1:{}", asked.port()));
}

/// The remedy for a key that belongs to the package, to an OCF agent's parameters or to another kind.
fn misplaced_key_remedy(schema: &Schema, key: &str) -> Option<String> {
    if super::KEYS.contains(&key) {
        return Some("this key belongs to the package: move it above the first [[resource]]".to_owned());
    }
    let own: Vec<&str> = KEYS.iter().copied().chain(schema.fields.iter().map(|field| field.key)).collect();
    if schema.has("parameters") && nearest(key, &own).is_none() {
        return Some(format!(
            "remove it; if it is a parameter of the agent, set it in parameters = {{ {key} = \"…\" }}"
        ));
    }
    let others = kind::KINDS.iter().filter(|other| other.word != schema.word && other.has(key));
    let whose: Vec<&str> = others.map(|other| other.whose).collect();
    (!whose.is_empty()).then(|| format!("only {} accepts this key; move it there or remove it", choice(&whose)))
}
