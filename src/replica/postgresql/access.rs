//! The block in `pg_hba.conf` with the replication role and the package's rules. The rest of the file belongs to the administrator.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use super::config::ROLE;
use super::directory::replace;
use crate::engine::BootTime;

const BEGIN: &str = "# BEGIN pkgctl: replication between the nodes. Changes within this block are overwritten.";
const END: &str = "# END pkgctl";
/// Editors and `cp` truncate a file and then write it. Replacing it in between would discard the administrator's rules.
const UNCHANGED_FOR: Duration = Duration::from_secs(1);

pub(super) struct AccessRules {
    path: PathBuf,
    /// Contents that lack the current block, and when they were first read.
    outdated: Option<(Vec<u8>, BootTime)>,
}

impl AccessRules {
    /// Writes the block immediately, for a server that is about to start.
    pub(super) fn prepare(path: PathBuf, block: &str) -> Result<Self> {
        let rules = Self { path, outdated: None };
        if let Some(old) = rules.read_if_outdated(block)? {
            replace(&rules.path, with_block(&old, block))?;
        }
        Ok(rules)
    }

    /// Restores or updates the block once the file has stopped changing. Returns whether the server must reload it.
    pub(super) fn maintain(&mut self, block: &str, now: BootTime) -> Result<bool> {
        let previous = self.outdated.take();
        let Some(old) = self.read_if_outdated(block)? else { return Ok(false) };
        let since = previous.filter(|(contents, _)| *contents == old).map_or(now, |(_, since)| since);
        if now < since + UNCHANGED_FOR {
            self.outdated = Some((old, since));
            return Ok(false);
        }
        replace(&self.path, with_block(&old, block))?;
        Ok(true)
    }

    pub(super) fn is_current(&self) -> bool {
        self.outdated.is_none()
    }

    /// PostgreSQL rejects an empty file and keeps its rules, whereas the block alone would lock every client out.
    fn read_if_outdated(&self, block: &str) -> Result<Option<Vec<u8>>> {
        let old = fs::read(&self.path).with_context(|| format!("cannot read {}", self.path.display()))?;
        Ok(Some(old).filter(|old| !old.is_empty() && with_block(old, block) != *old))
    }
}

/// The first matching rule counts, so ours come first, and exclude the role from all later ones.
pub(super) fn block(peers: &[IpAddr], user: &str, rules: &[String]) -> String {
    let mut lines = vec![BEGIN.to_owned()];
    for peer in peers {
        let length = if peer.is_ipv4() { 32 } else { 128 };
        lines.push(format!("hostssl replication,postgres {ROLE} {peer}/{length} scram-sha-256"));
    }
    lines.push(format!("host replication,all {ROLE} all reject"));
    // The package's rules must not lock the controller out. It connects to each database, to look up vanished files.
    if rules.iter().any(|rule| rule.starts_with("local")) {
        let databases = if rules.iter().any(|rule| may_refuse_locally(rule, user)) { "all" } else { "postgres" };
        lines.push(format!("local {databases} \"{user}\" peer"));
    }
    lines.extend(rules.iter().map(|rule| rule.replace(END, "#")));
    lines.push(END.to_owned());
    lines.join("\n")
}

/// Whether a rule could deny the user a local connection without a password. Groups, patterns and files may include the user.
fn may_refuse_locally(rule: &str, user: &str) -> bool {
    let includes = |name: &str| ["all", user].contains(&name.trim_matches('"')) || name.starts_with(['+', '/', '@']);
    match rule.split_whitespace().collect::<Vec<_>>()[..] {
        ["local", _, _, "peer" | "trust"] => false,
        ["local", _, users, _] => users.split(',').any(includes),
        ["local", ..] => true,
        _ => false,
    }
}

/// Splits a line of `pg_hba.conf` at unquoted spaces, and drops its comment. A list may have spaces after its commas.
pub(super) fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    for character in line.chars() {
        if character == '"' {
            is_quoted = !is_quoted;
        }
        if character == '#' && !is_quoted {
            break;
        }
        if is_quoted || !character.is_whitespace() {
            field.push(character);
        } else if !field.ends_with(',') {
            fields.push(std::mem::take(&mut field));
        }
    }
    fields.push(field);
    fields.retain(|field| !field.is_empty());
    fields
}

/// The file may have any encoding.
pub(super) fn with_block(old: &[u8], block: &str) -> Vec<u8> {
    match split_once(old, BEGIN).and_then(|(before, rest)| Some((before, split_once(rest, END)?.1))) {
        Some((before, after)) => [before, block.as_bytes(), after].concat(),
        None => [block.as_bytes(), b"\n", old].concat(),
    }
}

/// Whether pkgctl has written its block to the file.
pub(super) fn has_block(contents: &[u8]) -> bool {
    split_once(contents, BEGIN).is_some()
}

fn split_once<'a>(bytes: &'a [u8], marker: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(marker.len()).position(|window| window == marker.as_bytes())?;
    Some((&bytes[..at], &bytes[at + marker.len()..]))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// With a comment in Latin-1.
    const OWN: &[u8] = b"local all postgres peer # B\xfcro\r\nhost all all 0.0.0.0/0 md5";

    fn peers() -> String {
        block(&["10.0.0.1", "fd00::2"].map(|address| address.parse().unwrap()), "postgres", &[])
    }

    #[test]
    fn the_block_is_replaced_and_the_rest_of_the_file_is_kept() {
        let first = with_block(OWN, &peers());
        assert!(first.starts_with(BEGIN.as_bytes()) && first.ends_with(OWN));
        assert!(split_once(&first, "fd00::2/128").is_some());
        assert_eq!(with_block(&first, &peers()), first);
        assert_eq!(with_block(&first, &block(&[], "", &[])), with_block(OWN, &block(&[], "", &[])));
    }

    #[test]
    fn local_rules_are_overridden_in_other_databases_only_if_they_could_refuse_the_controller() {
        for (rule, databases) in [
            ("local all all trust", "postgres"),
            ("local shop app scram-sha-256", "postgres"),
            ("local shop app,postgres md5", "all"),
            ("local all all peer map=staff", "all"),
        ] {
            let block = block(&[], "postgres", &[rule.to_owned()]);
            assert!(block.contains(&format!("local {databases} \"postgres\" peer\n{rule}")), "{block}");
        }
    }

    #[test]
    fn a_file_that_is_being_saved_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pg_hba.conf");
        fs::write(&path, OWN).unwrap();
        let mut rules = AccessRules::prepare(path.clone(), &peers()).unwrap();
        assert_eq!(fs::read(&path).unwrap(), with_block(OWN, &peers()));
        let mut changes_at = |millis| rules.maintain(&peers(), BootTime(0) + Duration::from_millis(millis)).unwrap();

        let mut editor = fs::File::create(&path).unwrap();
        assert!(!changes_at(0) && !changes_at(5000));
        editor.write_all(&OWN[..10]).unwrap();
        assert!(!changes_at(5100));
        editor.write_all(&OWN[10..]).unwrap();
        assert!(!changes_at(6200) && !changes_at(7100));
        assert!(changes_at(7200) && !changes_at(9000));
        assert_eq!(fs::read(&path).unwrap(), with_block(OWN, &peers()));
    }
}
