//! The manual's examples: every TOML block is valid, and every guide, resource kind and placement key has an example.

use pkgctl::config::Config;
use pkgctl::package::kind::KINDS;
use pkgctl::package::{constraints, parse};

use crate::pages::pages;

const ADDRESS: &str = "[[resource]]\nkind = \"ip\"\naddress = \"10.0.0.100/24\"\n";
const DATABASE: &str = "[[resource]]\nkind = \"postgresql\"\ncluster = \"15/main\"\n";

/// A fenced code block.
struct Block {
    /// The line number of its opening fence.
    line: usize,
    language: String,
    text: String,
}

fn blocks(page: &str) -> Vec<Block> {
    let mut found = vec![];
    let mut open: Option<Block> = None;
    for (at, line) in page.lines().enumerate() {
        match (line.trim().strip_prefix("```"), open.as_mut()) {
            (Some(language), None) => {
                open = Some(Block { line: at + 1, language: language.to_owned(), text: String::new() });
            }
            (Some(_), Some(_)) => found.extend(open.take()),
            (None, Some(block)) => block.text.extend([line, "\n"]),
            (None, None) => {}
        }
    }
    assert!(open.is_none(), "a code block is not closed");
    found
}

fn toml_tables(page: &str) -> Vec<toml::Table> {
    let examples = blocks(page).into_iter().filter(|block| block.language == "toml");
    examples.map(|block| block.text.parse().unwrap()).collect()
}

/// Parses a block as the product would.
///
/// A block whose first line names `agent.toml` is part of that file. A block with a top-level `name` must be a complete
/// package file. Any other block is an excerpt of one, and gets the parts that it omits.
fn validate(text: &str) -> Result<(), String> {
    let table = text.parse::<toml::Table>().map_err(|error| error.to_string())?;
    if text.lines().next().is_some_and(|line| line.ends_with("agent.toml")) {
        let listen = if table.contains_key("listen") { "" } else { "listen = \"10.0.0.11:7420\"\n" };
        let config = Config::parse("agent.toml", &format!("{listen}{text}"));
        return config.map(drop).map_err(|problems| problems.to_string());
    }
    let mut file = text.to_owned();
    if !table.contains_key("name") {
        match table.get("resource") {
            None => file.push_str(ADDRESS),
            // `[resource.settings]` continues a resource that the page has shown earlier.
            Some(toml::Value::Table(_)) => file.insert_str(0, DATABASE),
            Some(_) => {}
        }
        if !table.contains_key("nodes") {
            file.insert_str(0, "nodes = [\"n1\", \"n2\"]\n");
        }
        file.insert_str(0, "name = \"example\"\n");
    }
    parse("example.toml", &file).map(drop).map_err(|problems| problems.to_string())
}

#[test]
fn every_toml_block_is_valid() {
    let mut checked = 0;
    let mut invalid = vec![];
    for (name, page) in pages().iter().filter(|(name, _)| *name == "README.md" || name.starts_with("docs/")) {
        for block in blocks(page).iter().filter(|block| block.language == "toml") {
            checked += 1;
            if let Err(problems) = validate(&block.text) {
                invalid.push(format!("{name}:{}: {problems}", block.line));
            }
        }
    }
    assert!(invalid.is_empty(), "\n{}", invalid.join("\n"));
    assert!(checked > KINDS.len(), "only {checked} blocks were found");
}

#[test]
fn mistakes_are_found_in_every_form_of_block() {
    for text in [
        "name = \"web\"\nnodes = [\"n1\"]\n",
        "failback = \"sometimes\"\n",
        "[[resource]]\nkind = \"systemd\"\nservice = \"nginx\"\n",
        "[resource.setting]\nwork_mem = \"64MB\"\n",
        "# /etc/pkgctl/agent.toml\n[[notify]]\nformat = \"slack\"\n",
        "not TOML\n",
    ] {
        assert!(validate(text).is_err(), "accepted:\n{text}");
    }
}

#[test]
fn every_kind_has_an_example_in_its_section() {
    let page = &pages()["docs/reference/resource-kinds.md"];
    for kind in KINDS {
        let heading = format!("`kind = \"{}\"`\n", kind.word);
        let section = page.split("\n## ").find(|section| section.starts_with(&heading)).unwrap_or_default();
        let examples = toml_tables(section);
        let mut resources = examples.iter().filter_map(|table| table.get("resource")?.as_array()).flatten();
        let is_shown = resources.any(|resource| resource.get("kind").and_then(toml::Value::as_str) == Some(kind.word));
        assert!(is_shown, "docs/reference/resource-kinds.md has no example under {heading}");
    }
}

#[test]
fn every_placement_key_has_an_example() {
    let examples = toml_tables(&pages()["docs/guides/placement.md"]);
    for key in constraints::FIELDS.iter().map(|field| field.key).chain(["nodes", "ping"]) {
        let is_shown = examples.iter().any(|table| table.contains_key(key));
        assert!(is_shown, "docs/guides/placement.md has no example of `{key}`");
    }
}

#[test]
fn every_guide_starts_with_commands_and_their_output() {
    for (name, page) in pages().iter().filter(|(name, _)| name.starts_with("docs/guides/")) {
        let opening: String = page.split_inclusive("\n## ").take(2).collect();
        let is_shown = blocks(&opening).iter().any(|block| block.language == "console");
        assert!(is_shown, "{name} has no console block before its second section");
    }
}
