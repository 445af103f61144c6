//! Checksums of the configuration files that a server reads, without what may differ between the nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::access::{fields, with_block};
use super::directory::names;
use super::installation::assignment;
use crate::engine::replication::ConfigurationFiles;
use crate::package::kind::Configuration;

/// Settings that may differ between the nodes, besides file names and the managed settings.
const LOCAL: [&str; 4] = ["cluster_name", "data_directory", "hot_standby_feedback", "max_stack_depth"];
/// Limits the size of a log entry.
const FILES_MAX: usize = 128;

/// Whether a setting should be equal on all copies.
pub(super) fn is_compared(setting: &str) -> bool {
    !(LOCAL.contains(&setting) || setting.ends_with("_file") || Configuration::is_managed(setting))
}

/// Follows the includes from `postgresql.conf` in `config`. Files that the server ignores, such as `start.conf`, are left out.
pub(super) fn of_files(config: &Path) -> ConfigurationFiles {
    let mut walk = Walk {
        checksums: BTreeMap::new(),
        hba_file: config.join("pg_hba.conf"),
        ident_file: config.join("pg_ident.conf"),
    };
    match walk.add_all(config) {
        Ok(()) => ConfigurationFiles::Checksums(walk.checksums),
        Err(error) => ConfigurationFiles::Unreadable(format!("{error:#}")),
    }
}

#[derive(Clone, Copy)]
enum Syntax {
    Settings,
    /// That of `pg_hba.conf` and `pg_ident.conf`.
    Rules,
    Environment,
}

struct Walk {
    checksums: BTreeMap<String, u32>,
    hba_file: PathBuf,
    ident_file: PathBuf,
}

impl Walk {
    fn add_all(&mut self, config: &Path) -> Result<()> {
        self.add_file(&config.join("postgresql.conf"), Syntax::Settings)?;
        self.add_file(&self.hba_file.clone(), Syntax::Rules)?;
        self.add_file(&self.ident_file.clone(), Syntax::Rules)?;
        self.add_file(&config.join("environment"), Syntax::Environment)
    }

    fn add_file(&mut self, path: &Path, syntax: Syntax) -> Result<()> {
        let path = normalized(path);
        let name = path.display().to_string();
        if self.checksums.contains_key(&name) {
            return Ok(());
        }
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            bytes => bytes.with_context(|| format!("cannot read {name}"))?,
        };
        // It is entered before its includes, which may form a cycle.
        self.insert(name.clone(), ConfigurationFiles::EMPTY)?;
        let directory = path.parent().unwrap_or(&path);
        let mut entries = Vec::new();
        // An empty block replaces the one that pkgctl maintains.
        for line in String::from_utf8_lossy(&with_block(&bytes, "")).lines() {
            entries.extend(match syntax {
                Syntax::Settings => self.setting(line, directory)?,
                Syntax::Rules => self.rule(line, directory)?,
                // The values are often secrets, which a checksum would help to guess.
                Syntax::Environment => assignment(line).map(|(variable, _)| variable),
            });
        }
        self.insert(name, crc32fast::hash(entries.join("\n").as_bytes()))
    }

    fn insert(&mut self, name: String, checksum: u32) -> Result<()> {
        self.checksums.insert(name, checksum);
        ensure!(self.checksums.len() <= FILES_MAX, "the configuration has more than {FILES_MAX} files");
        Ok(())
    }

    /// The part of a line of `postgresql.conf` that is compared.
    fn setting(&mut self, line: &str, directory: &Path) -> Result<Option<String>> {
        let Some((name, value)) = assignment(line) else { return Ok(None) };
        let name = name.to_ascii_lowercase();
        match name.as_str() {
            "hba_file" => self.hba_file = directory.join(&value),
            "ident_file" => self.ident_file = directory.join(&value),
            _ if !is_compared(&name) => return Ok(None),
            _ => self.follow_include(&name, &directory.join(&value), Syntax::Settings)?,
        }
        Ok(Some(format!("{name}={value}")))
    }

    /// The part of a line of `pg_hba.conf` or `pg_ident.conf` that is compared.
    fn rule(&mut self, line: &str, directory: &Path) -> Result<Option<String>> {
        let fields = fields(line);
        if fields.is_empty() {
            return Ok(None);
        }
        if let [directive, target] = fields.as_slice() {
            self.follow_include(directive, &directory.join(target.trim_matches('"')), Syntax::Rules)?;
        }
        for list in fields.iter().flat_map(|field| field.split(',')).filter_map(|name| name.strip_prefix('@')) {
            self.add_file(&directory.join(list), Syntax::Rules)?;
        }
        Ok(Some(fields.join(" ")))
    }

    fn follow_include(&mut self, directive: &str, target: &Path, syntax: Syntax) -> Result<()> {
        match directive {
            "include" | "include_if_exists" => self.add_file(target, syntax),
            "include_dir" if target.is_dir() => self.add_directory(target, syntax),
            _ => Ok(()),
        }
    }

    /// The directory is entered too, because the server does not start without it.
    fn add_directory(&mut self, directory: &Path, syntax: Syntax) -> Result<()> {
        self.insert(format!("{}/", normalized(directory).display()), ConfigurationFiles::EMPTY)?;
        for name in names(directory) {
            let path = directory.join(&name);
            if path.extension().is_some_and(|it| it == "conf") && !name.starts_with('.') && !path.is_dir() {
                self.add_file(&path, syntax)?;
            }
        }
        Ok(())
    }
}

/// Removes `.` and `..` as PostgreSQL does, without resolving symbolic links.
fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::access::block;
    use super::*;

    /// The checksums of these files, by their relative names.
    fn checksums(files: &[(&str, &str)]) -> BTreeMap<String, u32> {
        let config = tempfile::tempdir().unwrap();
        fs::create_dir(config.path().join("conf.d")).unwrap();
        for (name, text) in files {
            fs::write(config.path().join(name), text).unwrap();
        }
        let ConfigurationFiles::Checksums(checksums) = of_files(config.path()) else { panic!("unreadable") };
        let prefix = format!("{}/", config.path().display());
        checksums.into_iter().map(|(name, checksum)| (name.replace(&prefix, ""), checksum)).collect()
    }

    #[test]
    fn only_the_files_that_the_server_reads_are_listed() {
        let found = checksums(&[
            ("postgresql.conf", "include_dir 'conf.d'\ninclude_if_exists = 'absent'\nhba_file = 'rules'"),
            ("conf.d/a.conf", "INCLUDE = '../tuning'"),
            ("conf.d/a.conf.~1~", "port = 1"),
            ("tuning", "include 'postgresql.conf'"),
            ("rules", "local all a,@staff peer\ninclude \"more rules\""),
            ("staff", "b"),
            ("more rules", ""),
            ("pg_hba.conf", "local all all peer"),
            ("start.conf", "auto"),
        ]);
        let expected = ["conf.d/", "conf.d/a.conf", "more rules", "postgresql.conf", "rules", "staff", "tuning"];
        assert_eq!(Vec::from_iter(found.keys()), expected);
    }

    #[test]
    fn comments_spacing_local_settings_and_the_managed_block_do_not_count() {
        let of = |settings: &str, rules: &str| checksums(&[("postgresql.conf", settings), ("pg_hba.conf", rules)]);
        let plain = of("port=1", "local all all peer");
        let rules = format!("{}\n# note\nlocal\tall  all peer # note\r\n", block(&[], "postgres", &[]));
        assert_eq!(of("# note\nPort = '1' # note\ncluster_name = 'n2'", &rules), plain);
        assert_ne!(of("port=2", "local all all peer"), plain);
        assert_ne!(of("port=1", "local all all trust"), plain);
    }

    #[test]
    fn an_unreadable_file_is_reported() {
        let config = tempfile::tempdir().unwrap();
        fs::create_dir(config.path().join("pg_hba.conf")).unwrap();
        assert_matches!(of_files(config.path()), ConfigurationFiles::Unreadable(why) if why.contains("pg_hba.conf"));
    }
}
