//! Renders a definition as a package file, and compares definitions. `init` uses this for diffs, and the API for
//! validation.

use std::fmt::Write;

use itertools::Itertools;
use toml::Value;

use super::parse::{ALL_NODES, parse_definition};
use super::{On, Package, Resource, ResourceName};

/// Without this comment, a change to only a secret would give an empty diff.
const MASKED_CHANGE: &str = "  # a masked value has changed";

/// The definition as a file, with every default written out. [`parse`] reads the same definition back.
pub fn to_toml(package: &Package) -> String {
    render(package, |_, _| false)
}

/// `is_marked` selects the settings, by resource index and key, that get the comment [`MASKED_CHANGE`].
fn render(package: &Package, is_marked: impl Fn(usize, &str) -> bool) -> String {
    let mut out = String::new();
    line(&mut out, "name", package.name.as_str());
    if !package.description.is_empty() {
        line(&mut out, "description", package.description.as_str());
    }
    let listed = package.nodes.iter().map(|n| n.as_str().to_owned());
    line(&mut out, "nodes", if package.constraints.all_nodes { vec![ALL_NODES.to_owned()] } else { listed.collect() });
    package.constraints.values().into_iter().for_each(|(key, value)| line(&mut out, key, value));
    if let Some((_, targets)) = package.ping() {
        line(&mut out, "ping", targets.iter().map(ToString::to_string).collect::<Vec<_>>());
    }
    for (at, resource) in package.resources.iter().enumerate() {
        out.push_str("\n[[resource]]\n");
        for (key, value) in settings(resource) {
            line(&mut out, key, value);
            if is_marked(at, key) {
                out.insert_str(out.len() - 1, MASKED_CHANGE);
            }
        }
    }
    out
}

/// Validates a definition that did not come from a file, and returns its problems.
pub fn check(package: &Package) -> Vec<String> {
    match parse_definition(&to_toml(package)) {
        Ok(read) if read == package.clone().into_written() => Vec::new(),
        Ok(_) => vec![
            "the definition changes when it is written as TOML and parsed again; submit it as a package file instead"
                .to_owned(),
        ],
        Err(problems) => {
            let shown = problems.problems.iter();
            shown.map(|p| format!("{}: {} ({})", p.excerpt, p.what, p.remedy)).collect()
        }
    }
}

fn settings(resource: &Resource) -> Vec<(&'static str, Value)> {
    let mut settings = vec![("kind", resource.kind.word().into()), ("name", resource.name.as_str().into())];
    if !resource.on.is_owner() {
        settings.push(("on", resource.on.word().into()));
    }
    settings.extend(resource.values());
    settings.push(("start_timeout", resource.start_timeout.to_string().into()));
    settings.push(("stop_timeout", resource.stop_timeout.to_string().into()));
    settings.extend(resource.check.iter().map(|check| ("check", check.value())));
    settings
}

fn line(out: &mut String, key: &str, value: impl Into<Value>) {
    // Writing into a String does not fail.
    let _ = writeln!(out, "{key} = {}", value.into());
}

/// Whether a setting differs only in values that are masked.
fn is_masked_change(was: &Resource, is: &Resource, key: &str) -> bool {
    let value = |resource: &Resource| settings(resource).into_iter().find(|(name, _)| *name == key);
    value(was) != value(is) && value(&was.clone().masked()) == value(&is.clone().masked())
}

/// A unified diff of two definitions. Values that may be secret are masked.
pub(crate) fn diff(old: &Package, new: &Package) -> String {
    let is_marked = |at: usize, key: &str| {
        let is = &new.resources[at];
        old.resources.iter().any(|was| was.name == is.name && is_masked_change(was, is, key))
    };
    let old = to_toml(&old.clone().masked());
    let new = render(&new.clone().masked(), is_marked);
    let mut options = diffy::DiffOptions::new();
    options.set_context_len(2).set_original_filename("stored").set_modified_filename("new");
    let patch = options.create_patch(&old, &new);
    diffy::PatchFormatter::new().suppress_blank_empty(false).fmt_patch(&patch).to_string()
}

/// Why an update would stop running resources, a sentence each; empty if it would at most start new ones.
pub(crate) fn restart_needed(old: &Package, new: &Package) -> Vec<String> {
    stopped(old, new).into_iter().map(|(name, why)| format!("resource '{name}' {why}")).collect()
}

/// What an update that needs `--restart` does, such as `stop 1 resource and restart 2 resources`.
pub(crate) fn interruption(old: &Package, new: &Package) -> String {
    let mut names: Vec<ResourceName> = Vec::new();
    for (name, _) in stopped(old, new) {
        // A replicated resource is in both parts.
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let kept = names.iter().filter(|name| new.resources.iter().any(|is| is.name == **name)).count();
    let effects = [("stop", names.len() - kept), ("restart", kept)].into_iter().filter(|(_, count)| *count > 0);
    effects.map(|(verb, count)| format!("{verb} {count} resource{}", if count == 1 { "" } else { "s" })).join(" and ")
}

/// The running resources that an update stops, each with the reason.
fn stopped(old: &Package, new: &Package) -> Vec<(ResourceName, &'static str)> {
    let mut reasons = Vec::new();
    for on in [On::Owner, On::EveryNode] {
        let before = old.part(on).resources;
        let after = new.part(on).resources;
        for was in &before[unchanged_prefix(&before, &after)..] {
            let why = match new.resources.iter().chain(&after).find(|is| is.name == was.name) {
                None => "is removed",
                Some(is) if !(runs_unchanged(was, is) || (was.is_replicated() && was.runs_alike(is))) => "is changed",
                Some(_) => "comes after a change in the start order",
            };
            reasons.push((was.name.clone(), why));
        }
    }
    reasons
}

fn runs_unchanged(was: &Resource, is: &Resource) -> bool {
    // The settings of a replicated resource belong to its copies, not to the promotion.
    let is_promotion = was.on.is_owner() && was.is_replicated() && is.is_replicated();
    was == is || (was.name == is.name && was.on == is.on && (is_promotion || was.runs_alike(is)))
}

/// The number of leading resources that an update leaves running. Each resource may rely on all before it.
pub(crate) fn unchanged_prefix(old: &[Resource], new: &[Resource]) -> usize {
    old.iter().zip(new).take_while(|(was, is)| runs_unchanged(was, is)).count()
}

/// Whether the lists differ at most in settings that apply to running resources.
pub(crate) fn same_resources(old: &[Resource], new: &[Resource]) -> bool {
    old.len() == new.len() && unchanged_prefix(old, new) == old.len()
}

/// Whether an update would start or stop any resource.
pub(crate) fn changes_resources(old: &Package, new: &Package) -> bool {
    [On::Owner, On::EveryNode].into_iter().any(|on| !same_resources(&old.part(on).resources, &new.part(on).resources))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{Kind, parse};

    const FILE: &str = r#"name = "p"
description = "a \"quoted\" text"
nodes = ["n1", "n2"]
[[resource]]
kind = "ip"
address = "fd00::7/64"
device = "eth0"
[[resource]]
kind = "program"
command = ["/bin/x", "-f", "a b"]
user = "www-data"
environment = { LANG = "C", "X" = "new\nline" }
stop_signal = "SIGINT"
restart_window = "1m30s"
stop_timeout = "1500ms"
"#;

    fn package() -> Package {
        parse("p", FILE).unwrap()
    }

    #[test]
    fn a_definition_written_out_reads_back_the_same() {
        assert_eq!(parse("p", &to_toml(&package())).unwrap(), package());
        assert_eq!(check(&package()), Vec::<String>::new());
    }

    #[test]
    fn a_definition_from_elsewhere_is_checked_like_a_file() {
        let mut bad = package();
        let Kind::Program(program) = &mut bad.resources[1].kind else { panic!("not a program") };
        program.command = vec!["x".into()];
        program.environment.insert("PKG_TOKEN".into(), "1".into());
        assert_eq!(check(&bad).len(), 2, "{:?}", check(&bad));
    }

    #[test]
    fn live_settings_change_without_a_restart() {
        let mut new = package();
        new.nodes.pop();
        new.resources[1].stop_timeout = super::super::Millis(7000);
        let Kind::Program(program) = &mut new.resources[1].kind else { panic!("not a program") };
        program.restarts = 9;
        assert_eq!(restart_needed(&package(), &new), Vec::<String>::new());
        let Kind::Program(program) = &mut new.resources[1].kind else { panic!("not a program") };
        program.command.push("-v".into());
        assert_eq!(restart_needed(&package(), &new), ["resource 'program' is changed"]);
        new.resources.swap(0, 1);
        assert!(!restart_needed(&package(), &new).is_empty());
    }

    #[test]
    fn a_removed_resource_is_stopped_and_only_those_after_it_restart() {
        let without = |at: usize| {
            let mut new = package();
            new.resources.remove(at);
            interruption(&package(), &new)
        };
        assert_eq!(without(1), "stop 1 resource");
        assert_eq!(without(0), "stop 1 resource and restart 1 resource");
        let mut new = package();
        new.resources.swap(0, 1);
        assert_eq!(interruption(&package(), &new), "restart 2 resources");
    }

    #[test]
    fn an_appended_resource_restarts_nothing_and_an_inserted_one_restarts_those_after_it() {
        let mut new = package();
        let mut added = package().resources.remove(0);
        added.name = "second".parse().unwrap();
        new.resources.push(added);
        assert!(restart_needed(&package(), &new).is_empty() && changes_resources(&package(), &new));
        new.resources.swap(1, 2);
        assert_eq!(restart_needed(&package(), &new), ["resource 'program' comes after a change in the start order"]);
    }

    #[test]
    fn a_difference_shows_the_lines() {
        let mut new = package();
        new.nodes.pop();
        let text = diff(&package(), &new);
        let expected = "--- stored\n+++ new\n@@ -1,5 +1,5 @@\n name = \"p\"\n description = 'a \"quoted\" text'\n-nodes = [\"n1\", \
                        \"n2\"]\n+nodes = [\"n1\"]\n \n [[resource]]\n";
        assert_eq!(text, expected);
    }
}
