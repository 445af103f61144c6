//! Finds the files that define a unit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Ends a cycle of aliases.
const ALIAS_STEPS_MAX: usize = 8;

/// The unit file and the drop-ins that a reload would read, as systemd.unit(5) describes.
pub(crate) fn on_disk(unit: &str, search_path: &[PathBuf]) -> Vec<PathBuf> {
    let Some((_, unit_type)) = unit.rsplit_once('.') else { return Vec::new() };
    let names = [Some(unit.to_owned()), with_instance(unit, "")];
    let mut files = names.iter().flatten().flat_map(|name| search_path.iter().map(move |root| root.join(name)));
    let fragment = files.find(|path| path.exists());

    // Of drop-ins with the same file name, the first counts.
    let mut directories = drop_in_directories(unit, search_path);
    for alias in aliases(unit, search_path) {
        directories.extend(drop_in_directories(&alias, search_path));
    }
    directories.extend(search_path.iter().map(|root| root.join(format!("{unit_type}.d"))));
    let mut drop_ins = BTreeMap::new();
    for entry in directories.iter().flat_map(fs::read_dir).flatten().flatten() {
        let path = entry.path();
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if !is_hidden && path.extension().is_some_and(|extension| extension == "conf") {
            drop_ins.entry(entry.file_name()).or_insert(path);
        }
    }
    // A link to /dev/null only hides other drop-ins, and not every version of systemd lists it.
    fragment.into_iter().chain(drop_ins.into_values().filter(|path| path.is_file())).collect()
}

/// The directories for one name of a unit, its template and its prefixes.
fn drop_in_directories(name: &str, search_path: &[PathBuf]) -> Vec<PathBuf> {
    let Some((stem, unit_type)) = name.rsplit_once('.') else { return Vec::new() };
    let mut names = vec![name.to_owned()];
    names.extend(with_instance(name, ""));
    let prefix = stem.split_once('@').map_or(stem, |(template, _)| template);
    names.extend(prefix.rmatch_indices('-').map(|(at, _)| format!("{}.{unit_type}", &prefix[..=at])));
    search_path.iter().flat_map(|root| names.iter().map(|name| root.join(format!("{name}.d")))).collect()
}

/// Another instance of the same template, or the template itself for an empty `instance`. None for a plain unit.
fn with_instance(name: &str, instance: &str) -> Option<String> {
    let (stem, unit_type) = name.rsplit_once('.')?;
    Some(format!("{}@{instance}.{unit_type}", stem.split_once('@')?.0))
}

fn instance_of(name: &str) -> Option<&str> {
    Some(name.rsplit_once('.')?.0.split_once('@')?.1)
}

/// The other names of a unit. They are read from the disk, because systemd knows only those of its last reload.
fn aliases(unit: &str, search_path: &[PathBuf]) -> BTreeSet<String> {
    let targets = alias_targets(search_path);
    // An alias of a template applies to each of its instances.
    let instantiated = |name: &String| match (instance_of(name), instance_of(unit)) {
        (Some(""), Some(instance)) => with_instance(name, instance),
        _ => Some(name.clone()),
    };
    let target_of = |name: &String| {
        let target = targets.get(name).or_else(|| targets.get(&with_instance(name, "")?))?;
        instantiated(target.as_ref()?)
    };
    let leads_to_unit = |name: &String| {
        std::iter::successors(target_of(name), target_of).take(ALIAS_STEPS_MAX).any(|target| target == unit)
    };
    let candidates = targets.keys().filter_map(instantiated).filter(|name| instance_of(name) == instance_of(unit));
    candidates.filter(|name| name != unit && leads_to_unit(name)).collect()
}

/// Every name in the search path, with the name that it is an alias of. The first entry with a name hides the others.
fn alias_targets(search_path: &[PathBuf]) -> BTreeMap<String, Option<String>> {
    let roots: Vec<PathBuf> = search_path.iter().filter_map(|root| root.canonicalize().ok()).collect();
    let target_name = |link: &Path| {
        let target = link.parent()?.join(fs::read_link(link).ok()?);
        // A link that leaves the search path is a unit of its own, or masks one.
        if !roots.contains(&target.parent()?.canonicalize().ok()?) {
            return None;
        }
        target.file_name()?.to_str().map(str::to_owned)
    };
    let mut targets = BTreeMap::new();
    for entry in roots.iter().flat_map(fs::read_dir).flatten().flatten() {
        let Ok(name) = entry.file_name().into_string() else { continue };
        let is_link = entry.file_type().is_ok_and(|it| it.is_symlink());
        targets.entry(name).or_insert_with(|| if is_link { target_name(&entry.path()) } else { None });
    }
    targets
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Whether the unit has the drop-in of `other`, given these links.
    fn has_drop_in_of(unit: &str, other: &str, links: &[(&str, &str)]) -> bool {
        let root = tempfile::tempdir().unwrap();
        let drop_in = format!("etc/{other}.d/a.conf");
        for name in ["lib/app.service", "lib/app@.service", "opt/app.service", &drop_in] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        for (link, target) in links {
            symlink(target, root.path().join(link)).unwrap();
        }
        on_disk(unit, &["etc", "lib"].map(|name| root.path().join(name))).contains(&root.path().join(drop_in))
    }

    #[test]
    fn the_drop_ins_of_an_alias_belong_to_the_unit() {
        let has = |links: &[(&str, &str)]| has_drop_in_of("app.service", "old.service", links);
        assert!(has(&[("lib/old.service", "app.service")]));
        assert!(has(&[("etc/old.service", "../lib/new.service"), ("lib/new.service", "app.service")]));
        assert!(!has(&[]));
        assert!(!has(&[("lib/old.service", "app.service"), ("etc/old.service", "/dev/null")]));
        assert!(!has(&[("etc/old.service", "../opt/app.service")]));
        assert!(!has(&[("lib/old.service", "new.service"), ("lib/new.service", "old.service")]));
    }

    #[test]
    fn an_alias_of_a_template_applies_to_the_same_instance() {
        let has = |other, link| has_drop_in_of("app@a.service", other, &[(link, "app@.service")]);
        assert!(has("old@.service", "lib/old@.service") && has("old@a.service", "lib/old@.service"));
        assert!(has("old@a.service", "lib/old@a.service"));
        assert!(!has("old@b.service", "lib/old@.service") && !has("old@b.service", "lib/old@b.service"));
    }
}
