//! Translates keepalived, Pacemaker and Serviceguard configurations into package files for `pkgctl import`. Does no I/O.
//!
//! - `draft`: the package file being built, and notes on settings that were not translated.
//! - `keepalived`, `pacemaker`, `serviceguard`: one translator per source format.

mod command;
mod draft;
mod keepalived;
mod pacemaker;
mod route;
mod secrets;
mod serviceguard;

pub(crate) use self::draft::Conversion;
pub use self::draft::{Draft, FenceDraft, ImportOutcome, Imported, Note};
use crate::package::NodeName;

/// How deeply blocks, elements and variables may nest.
const NESTING_MAX: usize = 32;
/// How many resources, addresses, nodes or packages a file may have.
const ITEMS_MAX: usize = 1000;

/// Refuses a file that has more than `most` of something.
fn limit(at: (&str, usize), count: usize, most: usize, of: &str) -> Result<(), Unread> {
    if count <= most {
        return Ok(());
    }
    Err(Unread::Broken { file: at.0.to_owned(), line: at.1, what: format!("there are more than {most} {of}") })
}

/// A configuration file to import.
#[derive(Clone, Debug)]
pub struct Source {
    /// The file name, as shown in notes and errors.
    pub name: String,
    pub text: String,
}

/// Settings that the source files do not provide.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// The node names in pkgctl. For keepalived, they follow the order of the files, with any additional nodes last.
    pub nodes: Vec<NodeName>,
    /// The default interface for addresses.
    pub device: Option<String>,
}

/// The cluster manager that a file belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Keepalived,
    Pacemaker,
    Serviceguard,
}

/// An error that prevents the whole import.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unread {
    /// The file's format is not recognized.
    #[error(
        "'{0}' is not a keepalived.conf, a Pacemaker CIB (cibadmin --query, or pcs cluster cib) or a Serviceguard \
         package file (cmgetconf -p); nothing was written"
    )]
    Unknown(String),
    /// The two files belong to different cluster managers.
    #[error("'{0}' and '{1}' come from different cluster managers: import them separately. Nothing was written")]
    Mixed(String, String),
    /// The file is malformed or exceeds a limit.
    #[error("{file}:{line}: {what}; nothing was written")]
    Broken {
        file: String,
        line: usize,
        /// The cause.
        what: String,
    },
}

/// Imports the files of one cluster manager: one file per machine for keepalived, or the files of one cluster
/// otherwise.
///
/// # Errors
/// Fails if a file is unrecognized or malformed, or if the formats are mixed.
pub fn import(sources: &[Source], options: &ImportOptions) -> Result<Imported, Unread> {
    let Conversion { packages, fences, notes, .. } = convert(sources, options)?;
    Ok(Imported { packages, fences, notes })
}

/// Like [`import`], but also returns the settings without effect.
pub(crate) fn convert(sources: &[Source], options: &ImportOptions) -> Result<Conversion, Unread> {
    let mut first: Option<(&Source, Format)> = None;
    for source in sources {
        let format = format_of(&source.text);
        if let Some((line, what)) =
            (1..).zip(source.text.lines()).find_map(|(at, line)| Some((at, unreadable(line, format)?)))
        {
            return Err(Unread::Broken { file: source.name.clone(), line, what: what.to_owned() });
        }
        let format = format.ok_or_else(|| Unread::Unknown(source.name.clone()))?;
        match first {
            Some((other, known)) if known != format => {
                return Err(Unread::Mixed(other.name.clone(), source.name.clone()));
            }
            _ => first = Some((source, format)),
        }
    }
    let imported = match first {
        None => Conversion::default(),
        Some((_, Format::Keepalived)) => keepalived::import(sources, options)?,
        Some((_, Format::Pacemaker)) => pacemaker::import(sources, options)?,
        Some((_, Format::Serviceguard)) => serviceguard::import(sources, options)?,
    };
    Ok(imported.finished())
}

/// An error message, if the line shows that the file must be converted first, or migrated by a guide instead.
fn unreadable(line: &str, format: Option<Format>) -> Option<&'static str> {
    let code = if format == Some(Format::Keepalived) { keepalived::uncommented(line) } else { line }.trim_start();
    let is_template =
        || ["{{ ", "{% ", "{%-", "<%"].iter().any(|mark| code.split('"').step_by(2).any(|part| part.contains(mark)));
    match format {
        _ if code.starts_with('#') => None,
        None if code.starts_with("primitive ") => {
            Some("this is crm shell syntax: pass the output of `cibadmin --query`")
        }
        None if code.starts_with("Cluster Name:") || code.starts_with("pcs ") => {
            Some("this is pcs syntax: pass the output of `pcs cluster cib`")
        }
        None if line.starts_with("scope:") || line.starts_with("restapi:") => {
            Some("this is Patroni's configuration, which is not imported: follow docs/guides/from-patroni.md")
        }
        None if code.starts_with("sentinel ") => {
            Some("this is Redis Sentinel's configuration, which is not imported: follow docs/guides/redis.md")
        }
        Some(Format::Keepalived | Format::Serviceguard) if is_template() => {
            Some("this is a template: pass the file that it generates")
        }
        Some(_) if code.contains(char::REPLACEMENT_CHARACTER) => {
            Some("this line is not UTF-8: convert the file with iconv")
        }
        None | Some(_) => None,
    }
}

/// Detects the format from its characteristic keywords.
fn format_of(text: &str) -> Option<Format> {
    if text.trim_start().starts_with('<') {
        return text
            .contains("<cib")
            .then_some(Format::Pacemaker)
            .or_else(|| text.contains("<resources").then_some(Format::Pacemaker));
    }
    let firsts = || text.lines().filter_map(|line| line.split_whitespace().next());
    if firsts().any(serviceguard::names_package) {
        return Some(Format::Serviceguard);
    }
    firsts().any(|word| keepalived::BLOCKS.contains(&word.trim_end_matches('{'))).then_some(Format::Keepalived)
}

#[cfg(test)]
mod tests;
