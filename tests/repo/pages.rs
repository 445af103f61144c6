//! The manual's pages: links, the index, and the pages that messages and templates name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The Markdown pages, keyed by their path from the repository root.
pub(crate) fn pages() -> BTreeMap<String, String> {
    let root = Path::new(ROOT);
    let names = ["", "docs", "docs/guides", "docs/reference", "docs/internals", "packaging/ansible"]
        .into_iter()
        .flat_map(|dir| {
            let entries = fs::read_dir(root.join(dir)).unwrap();
            entries.map(move |entry| Path::new(dir).join(entry.unwrap().file_name()).to_str().unwrap().to_owned())
        });
    let pages = names.filter(|name| name.ends_with(".md"));
    pages.map(|name| (name.clone(), fs::read_to_string(root.join(name)).unwrap())).collect()
}

/// The path and anchor of each relative link outside code blocks.
fn links(page: &str) -> Vec<(String, Option<String>)> {
    let prose: String = page.split("```").step_by(2).collect();
    let targets =
        prose.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned());
    let split = |target: String| match target.split_once('#') {
        Some((path, heading)) => (path.to_owned(), Some(heading.to_owned())),
        None => (target, None),
    };
    targets.filter(|target| !target.contains("://")).map(split).collect()
}

/// Converts a heading to its anchor.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The target of a link, as a path from the repository root.
fn resolve(page: &str, link: &str) -> String {
    let root = Path::new(ROOT).canonicalize().unwrap();
    let file = if link.is_empty() { root.join(page) } else { root.join(page).with_file_name(link) };
    let file = file.canonicalize().unwrap_or_else(|_| panic!("{page} links to {link}, which does not exist"));
    file.strip_prefix(root).unwrap().to_str().unwrap().to_owned()
}

#[test]
fn links_lead_to_current_pages_and_headings() {
    let pages = pages();
    for (name, text) in &pages {
        for (path, heading) in links(text) {
            let Some(target) = pages.get(&resolve(name, &path)) else { continue };
            let has = |heading: &String| target.lines().any(|line| line.starts_with('#') && anchor(line) == *heading);
            assert!(heading.as_ref().is_none_or(has), "{name} links to {path}#{heading:?}, which is not there");
        }
    }
}

#[test]
fn links_for_users_work_in_the_installed_manual() {
    let installed = include_str!("../../src/service/setup/manual.rs");
    let is_for_users = |name: &str| name.starts_with("docs/") && !name.starts_with("docs/internals/");
    for (name, text) in pages().iter().filter(|(name, _)| *name == "README.md" || is_for_users(name)) {
        for (path, _) in links(text) {
            let entry = format!("\"{}\",", resolve(name, &path));
            assert!(installed.contains(&entry), "{name} links to {path}, which `setup` does not install");
        }
    }
}

#[test]
fn the_index_lists_every_page() {
    const INDEX: &str = "docs/README.md";
    let pages = pages();
    let listed: BTreeSet<String> = links(&pages[INDEX]).iter().map(|(path, _)| resolve(INDEX, path)).collect();
    for name in pages.keys() {
        assert!(name == INDEX || listed.contains(name), "{INDEX} has no link to {name}");
    }
}

#[test]
fn pages_that_the_product_names_are_current() {
    let mut search = Command::new("grep");
    search.current_dir(ROOT).args(["-rIoE", r"docs/[A-Za-z0-9/_-]+\.md"]);
    let output = search.args(["src", "conf", "pkg-templates", "systemd", "packaging"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let pages = pages();
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let (file, name) = line.split_once(':').unwrap();
        assert!(pages.contains_key(name), "{file} names {name}, which does not exist");
    }
}
