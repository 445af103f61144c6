//! `pkgctl kv save`: writes a snapshot of a key range. The output file is replaced atomically.

use std::io::Write;
use std::path::{Path, PathBuf};

use super::backup::{BackupWriter, Head};
use super::verbs::Save;
use super::{Client, Failed, Out, below, directory};
use crate::api::route::{Route, Target};
use crate::api::types::Failure;
use crate::api::types::kv::{KvItem, KvSaved};
use crate::atomic_file::{AtomicFile, PRIVATE, sync_parent};
use crate::bounded;
use crate::cli::print::count;
use crate::config::FILE_LIMIT;
use crate::engine::LogIndex;
use crate::engine::kv::Range;
use crate::net::http::Lines;

/// A streamed snapshot of a key range.
pub(crate) struct Saved {
    /// The first line of the response.
    pub head: KvSaved,
    lines: Lines,
    left: u64,
}

impl Saved {
    /// Requests a snapshot of `range` at the consistency `level`.
    pub async fn request(client: &Client, range: &Range, level: &str) -> Result<Self, Failed> {
        Self::of(client, Route::KvSave.of(&below(range)).query(&format!("level={level}"))).await
    }

    /// Requests a snapshot from an API path.
    async fn of(client: &Client, target: Target) -> Result<Self, Failed> {
        Self::from_lines(open(client, target).await?).await
    }

    /// Reads a snapshot from the rest of a response.
    pub(super) async fn from_lines(mut lines: Lines) -> Result<Self, Failed> {
        let head: KvSaved = next_value(&mut lines).await?;
        Ok(Self { left: head.keys, head, lines })
    }

    /// The header for a backup file of this snapshot.
    pub(super) fn file_head(&self, dir: String) -> Head {
        Head::new(self.head.cluster, dir, self.head.revision, self.head.keys)
    }

    pub async fn next(&mut self) -> Result<Option<KvItem>, Failed> {
        let line = self.lines.next().await.map_err(stream_error)?;
        match (line, self.left) {
            (None, 0) => Ok(None),
            (Some(line), 1..) => {
                self.left -= 1;
                serde_json::from_str(&line).map(Some).map_err(parse_error)
            }
            (None, left) => {
                let left = count(left, "key", "keys");
                Err(Failed::unreachable(format!("the agent's response is incomplete, with {left} missing; try again")))
            }
            (Some(_), 0) => Err(Failed::outcome("the agent sent more keys than it announced".to_owned())),
        }
    }
}

/// Requests a response in JSON Lines.
pub(super) async fn open(client: &Client, target: Target) -> Result<Lines, Failed> {
    let (status, mut lines) = client.lines(&target.call()).await?;
    if status == 200 {
        return Ok(lines);
    }
    let first = lines.next().await.map_err(stream_error)?.unwrap_or_default();
    let message = serde_json::from_str::<Failure>(&first).map_or(first, |failure| failure.message);
    Err(if status == 503 { Failed::unreachable(message) } else { Failed::rejected(message) })
}

pub(super) async fn next_value<T: serde::de::DeserializeOwned>(lines: &mut Lines) -> Result<T, Failed> {
    serde_json::from_slice(lines.next().await.map_err(stream_error)?.unwrap_or_default().as_bytes())
        .map_err(parse_error)
}

fn stream_error(error: crate::net::http::HttpError) -> Failed {
    Failed::unreachable(format!("{error}; nothing was changed"))
}

fn parse_error(error: serde_json::Error) -> Failed {
    Failed::outcome(format!(
        "cannot parse the agent's response: {error}; check that the agent runs the same version of pkgctl"
    ))
}

/// `pkgctl kv save [DIR] [-o FILE]`.
pub async fn save(client: &Client, out: &Out, verb: &Save) -> Result<(), Failed> {
    // `kv load` takes a file here, so the argument is easily mistaken for the output file.
    let names_keys =
        |given: &str| given.is_empty() || given == "/" || (given.ends_with('/') && !Path::new(given).is_dir());
    let possible_file = verb.dir.as_deref().filter(|given| verb.output.is_none() && !names_keys(given));
    let range = directory(verb.dir.as_deref()).map_err(|failed| match possible_file {
        Some(given) => failed.and(&output_hint(given)),
        None => failed,
    })?;
    let dir = match &range {
        Range::Below(dir) => format!("{dir}/"),
        Range::All | Range::Between { .. } => String::new(),
    };
    let output = verb.output.as_deref().filter(|path| *path != Path::new("-")).map(resolve_output).transpose()?;
    let saved = Saved::request(client, &range, verb.level.word()).await?;
    if saved.head.keys == 0 {
        if let Some(given) = possible_file {
            return Err(Failed::usage(format!(
                "cannot save '{given}': there are no keys in that directory; no backup was written; {}",
                output_hint(given)
            )));
        }
        if let Some(path) = &output {
            protect_contents(path, &empty(&dir))?;
        }
        out.progress(&empty(&dir));
    }
    let head = saved.file_head(dir);
    match &output {
        None => write(saved, &head, &mut std::io::stdout().lock()).await,
        Some(path) => {
            let head = into_file(saved, head, path).await?;
            out.value(&serde_json::json!({"revision": head.revision, "keys": head.keys, "file": path}));
            let keys = count(head.keys, "key", "keys");
            let are = if head.keys == 1 { "is" } else { "are" };
            out.say(&format!("{keys} at revision {} {are} saved in {}", head.revision, path.display()));
            Ok(())
        }
    }
}

/// Refuses to replace data with an empty backup: a directory may be misspelt, or a scheduled backup may run before a restore.
pub(super) fn protect_contents(path: &Path, why_empty: &str) -> Result<(), Failed> {
    if !has_contents(path) {
        return Ok(());
    }
    Err(Failed::usage(format!(
        "refusing to replace {}: {why_empty}. Nothing was written; to save an empty backup, specify a new file",
        path.display()
    )))
}

/// Whether the file exists, and is neither empty nor a backup without keys and packages.
fn has_contents(path: &Path) -> bool {
    let is_empty_backup = |text: String| {
        let head = serde_json::from_slice::<Head>(text.lines().next().unwrap_or_default().as_bytes());
        head.is_ok_and(|head| head.keys == 0 && head.settings.is_none_or(|settings| settings.packages.is_empty()))
    };
    path.metadata().is_ok_and(|file| file.len() > 0) && !bounded::read_text(path, FILE_LIMIT).is_ok_and(is_empty_backup)
}

fn output_hint(given: &str) -> String {
    format!("to save all keys to a file, use `pkgctl kv save -o {given}`")
}

/// Resolves symbolic links in the output path. The backup replaces the target, which must therefore be a regular file.
fn resolve_output(path: &Path) -> Result<PathBuf, Failed> {
    let shown = path.display();
    match std::fs::canonicalize(path) {
        Ok(place) if place.is_file() => Ok(place),
        Ok(place) if place.is_dir() => Err(Failed::usage(format!("{shown} is a directory; specify a file"))),
        Ok(_) => Err(Failed::usage(format!(
            "{shown} is not a regular file, and the backup would replace it; nothing was written. To write to it, \
             omit -o: `pkgctl kv save > {shown}`"
        ))),
        Err(_) if path.is_symlink() => {
            Err(Failed::usage(format!("{shown} is a dangling symbolic link; nothing was written")))
        }
        Err(_) => Ok(path.to_owned()),
    }
}

/// The message for a backup without keys.
fn empty(dir: &str) -> String {
    match dir.trim_end_matches('/') {
        "" => "there are no keys: the backup is empty".to_owned(),
        dir => format!(
            "there are no keys below '{dir}/': the backup is empty (the key '{dir}' itself is not included). `pkgctl \
             kv list` shows all keys"
        ),
    }
}

/// Saves all keys of this node's local state, which works without quorum. `alone_after` is the index at which the node
/// was forced standalone, if it was.
pub(crate) async fn save_local_keys(
    client: &Client,
    path: &Path,
    alone_after: Option<LogIndex>,
) -> Result<Head, Failed> {
    let saved = Saved::of(client, Route::LeaveKeys.into()).await?;
    let mut head = saved.file_head(String::new());
    head.alone_after = alone_after;
    into_file(saved, head, path).await
}

/// Writes the backup atomically and durably.
pub(super) async fn into_file(saved: Saved, head: Head, path: &Path) -> Result<Head, Failed> {
    let failed = |e: std::io::Error| Failed::outcome(format!("cannot write {}: {e}", path.display()));
    let new = AtomicFile::new(path, PRIVATE).map_err(failed)?;
    write(saved, &head, &mut new.file()).await?;
    new.sync_and_commit().map_err(failed)?;
    // Best effort: some filesystems cannot sync a directory.
    let _ = sync_parent(path);
    Ok(head)
}

async fn write(mut saved: Saved, head: &Head, to: &mut impl Write) -> Result<(), Failed> {
    let failed = |e: std::io::Error| Failed::outcome(format!("cannot write the backup: {e}"));
    let (mut writer, line) = BackupWriter::begin(head);
    to.write_all(&line).map_err(failed)?;
    while let Some(item) = saved.next().await? {
        to.write_all(&writer.item(&item)).map_err(failed)?;
    }
    to.write_all(&writer.end()).and_then(|()| to.flush()).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_replaces_only_regular_files() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("file"), "old").unwrap();
        std::os::unix::fs::symlink(at("file"), at("link")).unwrap();
        std::os::unix::fs::symlink(at("none"), at("nowhere")).unwrap();
        let file = at("file").canonicalize().unwrap();
        assert_eq!((resolve_output(&at("file")).unwrap(), resolve_output(&at("link")).unwrap()), (file.clone(), file));
        assert_eq!(resolve_output(&at("new")).unwrap(), at("new"));
        let refused = |path: &Path| resolve_output(path).unwrap_err().message;
        assert!(refused(Path::new("/dev/null")).contains("kv save > /dev/null"));
        assert!(refused(dir.path()).contains("is a directory") && refused(&at("nowhere")).contains("dangling"));
    }

    #[test]
    fn the_message_for_an_empty_backup_names_the_directory() {
        assert!(empty("").starts_with("there are no keys:"));
        assert!(empty("app/").starts_with("there are no keys below 'app/'"), "{}", empty("app/"));
    }
}
