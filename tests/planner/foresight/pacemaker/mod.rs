//! `pkgctl import` against Pacemaker's scheduler. For random configurations, healthy and after the loss of each node:
//!
//! - Pacemaker accepts the placement that pkgctl's planner chooses, when every resource is banned from all other nodes.
//! - pkgctl runs every resource that Pacemaker runs, unless a note explains why not.
//!
//! `PKGCTL_IMPORT_SEEDS=2000` runs that many configurations; `PKGCTL_FORESIGHT_SEED=N` prints one.

mod generate;

use std::path::{Path, PathBuf};

use generate::{Configuration, Unit};
use pkgctl::import::{ImportOptions, Imported, Note, Source, import};

use super::*;

const SEEDS: u64 = 30;
/// Parts of notes that do not excuse a stopped resource.
const HARMLESS: [&str; 9] = [
    "advisory",
    "completely or not at all",
    "only the one that failed",
    "runs this clone, so",
    "failback",
    "no equivalent",
    "optional ordering",
    "replica seed",
    "serialization",
];
/// Parts of notes about a mandatory colocation that was dropped.
const BREAKS_COLOCATION: [&str; 2] = ["anti-colocation of clones", "on the same node"];
/// Parts of notes about an order that was dropped. Pacemaker lets a stopped resource block those that are serialized after it.
const NO_LONGER_WAITS: [&str; 3] = ["no longer waits", "cannot wait", "serialization"];

/// The nodes of each primitive. A promotable one is listed where it is promoted.
type Placement = BTreeMap<String, BTreeSet<String>>;

fn simulate(program: &Path, cib: &str) -> Placement {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, cib).unwrap();
    let output =
        std::process::Command::new(program).args(["-S", "--output-as=xml", "-x"]).arg(file.path()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let document = roxmltree::Document::parse(&text).unwrap();
    let status = document.descendants().find(|element| element.has_tag_name("revised_cluster_status"));
    let mut placement = Placement::new();
    for resource in status.unwrap_or_else(|| panic!("{cib}\n{text}")).descendants() {
        let node = resource.first_element_child().and_then(|node| node.attribute("name"));
        if let (Some("Started" | "Promoted" | "Master"), Some(node)) = (resource.attribute("role"), node) {
            placement.entry(resource.attribute("id").unwrap().to_owned()).or_default().insert(node.to_owned());
        }
    }
    placement
}

/// Parses a package as if the operator had accepted its unresolved differences, unless they can violate a colocation.
fn accept(text: &str) -> Option<Package> {
    let is_accepted = !BREAKS_COLOCATION.iter().any(|part| text.contains(part));
    let lines: Vec<&str> = text.lines().filter(|line| !(is_accepted && line.starts_with("unresolved ="))).collect();
    parse("p", &lines.join("\n")).ok()
}

/// Runs the packages that `init` accepts, then loses a node.
fn plan(imported: &Imported, lost: Option<u64>) -> Placement {
    let packages: Vec<Package> = imported.packages.iter().filter_map(|draft| accept(&draft.text)).collect();
    let program = parse("p", "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'program'\ncommand = ['/x']").unwrap();
    let mut world = World::new(0, 3, false);
    // A package is refused until those that it names exist. The world has no replicas or every-node instances.
    for package in packages.iter().cycle().take(packages.len().pow(2)) {
        let definition = Package { resources: program.resources.clone(), ..package.clone() };
        world.commit(Command::DefinePackage { definition, replaces: None });
    }
    for package in &packages {
        world.commit(Command::RunPackage { package: package.name.clone(), node: None });
    }
    world.settle().unwrap();
    world.seen.silent.extend(lost.map(SessionId));
    world.settle().unwrap();
    let (owners, mut placement) = (world.owners(), Placement::new());
    for (package, owner) in packages.iter().filter_map(|package| Some((package, owners.get(&package.name)?))) {
        for resource in &package.resources {
            let runs_on = |name: &&NodeName| {
                if resource.on.is_owner() {
                    owner.as_ref().is_some_and(|(owner, _)| owner == *name)
                } else {
                    lost.map(node).as_ref() != Some(*name)
                }
            };
            for name in package.nodes.iter().filter(runs_on) {
                placement.entry(resource.name.to_string()).or_default().insert(name.to_string());
            }
        }
    }
    placement
}

/// Constraints that leave Pacemaker no other placement. Clones that pkgctl does not run are left to start at boot.
fn bans(units: &[Unit], placement: &Placement) -> String {
    let mut bans = String::new();
    for (unit, node) in units.iter().flat_map(|unit| ["n1", "n2", "n3"].map(|node| (unit, node))) {
        let nodes = placement.get(&unit.primitives[0]);
        if nodes.map_or(!unit.is_clone || unit.is_promotable, |nodes| !nodes.contains(node)) {
            let (id, role) = (&unit.id, if unit.is_promotable { "Promoted" } else { "Started" });
            bans.extend([format!(
                r#"<rsc_location id="ban-{id}-{node}" rsc="{id}" role="{role}" node="{node}" score="-INFINITY"/>"#
            )]);
        }
    }
    bans
}

/// Returns how many running resources both managers agreed on, and how many differences a note explained.
fn compare(program: &Path, seed: u64) -> Result<[usize; 2], String> {
    let configuration = Configuration::new(seed);
    let text = configuration.cib(None, "");
    let imported = import(&[Source { name: "cib".to_owned(), text: text.clone() }], &ImportOptions::default()).unwrap();
    println!("{text}\n{:#?}", imported.notes);
    imported.packages.iter().for_each(|package| println!("{}", package.text));
    let mut counts = [0, 0];
    for lost in [None, Some(1), Some(2), Some(3)] {
        let ours = plan(&imported, lost);
        let theirs = simulate(program, &configuration.cib(lost, ""));
        let accepted = simulate(program, &configuration.cib(lost, &bans(&configuration.units, &ours)));
        for (unit, id) in configuration.units.iter().flat_map(|unit| unit.primitives.iter().map(move |id| (unit, id))) {
            let is_about =
                |note: &&Note| note.what.split(' ').chain(note.file.split('.')).any(|word| unit.related.contains(word));
            let says = |note: &Note, parts: &[&str]| parts.iter().any(|part| note.why.contains(part));
            let mut notes = imported.notes.iter().filter(is_about);
            let [ours_at, theirs_at, accepted_at] =
                [&ours, &theirs, &accepted].map(|all| all.get(id).cloned().unwrap_or_default());
            let (is_explained, what) = if !ours_at.is_subset(&accepted_at) {
                // Pacemaker promotes no copy that cannot follow an advisory colocation.
                let excuses = |note| says(note, &NO_LONGER_WAITS) || (unit.is_promotable && says(note, &["advisory"]));
                (notes.any(excuses), "runs where Pacemaker forbids it")
            } else if ours_at.len() < theirs_at.len() {
                (notes.any(|note| !says(note, &HARMLESS)), "runs only in Pacemaker")
            } else {
                counts[0] += usize::from(!ours_at.is_empty());
                continue;
            };
            if !is_explained {
                return Err(format!(
                    "{SEED_VARIABLE}={seed}: {id} {what}; lost {lost:?}, pkgctl {ours:?}, Pacemaker {theirs:?}, pinned {accepted:?}"
                ));
            }
            counts[1] += 1;
        }
    }
    Ok(counts)
}

#[lab_test::extended]
fn imported_packages_run_where_pacemaker_allows_and_what_it_runs() {
    let programs =
        [concat!(env!("CARGO_MANIFEST_DIR"), "/target/pacemaker/usr/sbin/crm_simulate"), "/usr/sbin/crm_simulate"];
    let Some(program) = programs.into_iter().map(PathBuf::from).find(|program| program.exists()) else {
        test_support::skip!("there is no crm_simulate here; .ci/install unpacks it");
        return;
    };
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let seeds = number(SEED_VARIABLE).map_or(0..number("PKGCTL_IMPORT_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1);
    let results: Vec<_> = seeds.map(|seed| compare(&program, seed)).collect();
    let [agreed, explained] = [0, 1].map(|index| results.iter().flatten().map(|counts| counts[index]).sum::<usize>());
    println!("{} configurations: {agreed} placements agreed, {explained} differences explained", results.len());
    let failures: Vec<&str> = results.iter().filter_map(|result| result.as_ref().err().map(String::as_str)).collect();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
    assert!(results.len() == 1 || agreed > 3 * explained, "notes must not replace the translation");
}
