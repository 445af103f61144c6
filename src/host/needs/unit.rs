//! Checks the executables, environment files, working directory, user and group of a systemd unit. An object that something
//! may still provide is inconclusive, because a false failure would block switchovers.

use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{Group, User};

use super::links;
use super::local::check_blocking;
use crate::blocking;
use crate::host::systemd::{self, SEARCH_PATH};
use crate::host::units::prerequisites::{self, Object, Prerequisite};
use crate::package;
use crate::package::Outcome;
use crate::package::probe::UnitTest;

pub(super) async fn probe(test: &UnitTest) -> Outcome {
    let all = match prerequisites::read(&test.unit).await {
        Ok(all) => all,
        // That is reported as an unmet requirement.
        Err(_) if !systemd::is_booted() => Vec::new(),
        Err(why) => return Outcome::Unknown(why),
    };
    let search = move || all.into_iter().filter_map(|one| Some((problem(&one.object)?, one))).collect::<Vec<_>>();
    let unmet = match blocking::run(format!("files of {}", test.unit), search).await {
        Ok(unmet) => unmet,
        Err(error) => return Outcome::Unknown(error.to_string()),
    };
    let mut unknown = None;
    for ((what, remedy), prerequisite) in unmet {
        if let Object::Directory(path) | Object::Entrance { path, .. } = &prerequisite.object
            && links::mount_of(vec![path.clone()], test.mount_points.clone()).await.is_some()
        {
            continue;
        }
        let what = format!("{what} ({})", prerequisite.source);
        match doubt(test, prerequisite).await {
            None => return Outcome::Blocks(what, remedy),
            Some(doubt) => unknown = unknown.or(Some(format!("{what}, but {doubt}"))),
        }
    }
    unknown.map_or(Outcome::Met, Outcome::Unknown)
}

/// Why a missing object does not prove that a start would fail.
async fn doubt(test: &UnitTest, prerequisite: Prerequisite) -> Option<String> {
    if let Object::Executable(path) | Object::File(path) = prerequisite.object
        && let Some(mount) = links::mount_of(vec![path], test.mount_points.clone()).await
    {
        return Some(format!("the owner mounts {mount}"));
    }
    prerequisite.doubt.or_else(|| Some(format!("'{}' starts first, and may provide it", test.after.as_ref()?)))
}

/// The problem and its remedy. A user database that does not answer is no proof.
fn problem(object: &Object) -> Option<(String, String)> {
    let missing = |what: String| Some((what, "create it on that node".to_owned()));
    match object {
        Object::Executable(path) if path.starts_with('/') => {
            check_blocking(&package::Prerequisite::Executable(path.clone())).err()
        }
        Object::Executable(name) if !SEARCH_PATH.iter().any(|directory| Path::new(directory).join(name).exists()) => {
            Some((format!("there is no program {name}"), "install it on that node".to_owned()))
        }
        Object::File(path) if !Path::new(path).exists() => missing(format!("{path} does not exist")),
        Object::Directory(path) if lacks_directory(path) => missing(format!("there is no directory {path}")),
        Object::Entrance { path, user } => {
            let closed = closed_directory(Path::new(path), user)?;
            let what = format!("user {user} cannot enter {}", closed.display());
            Some((what, "correct its owner or mode on that node".to_owned()))
        }
        Object::User(name) if User::from_name(name) == Ok(None) => missing(format!("there is no user {name}")),
        Object::Group(name) if Group::from_name(name) == Ok(None) => missing(format!("there is no group {name}")),
        Object::Executable(_) | Object::File(_) | Object::Directory(_) | Object::User(_) | Object::Group(_) => None,
    }
}

/// Other errors are no proof: a file server can refuse root and admit the unit's user.
fn lacks_directory(path: &str) -> bool {
    match Path::new(path).metadata() {
        Ok(found) => !found.is_dir(),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// The directory, or a parent, that only another owner may enter. With any permission for a group, an ACL or a supplementary
/// group may admit the user.
fn closed_directory(path: &Path, user: &str) -> Option<PathBuf> {
    const SEARCH_BY_GROUP_OR_OTHERS: u32 = 0o011;
    let uid = User::from_name(user).ok()??.uid;
    if uid.is_root() {
        return None;
    }
    let is_closed = |found: Metadata| found.uid() != uid.as_raw() && found.mode() & SEARCH_BY_GROUP_OR_OTHERS == 0;
    let real = path.canonicalize().ok()?;
    real.ancestors().find(|directory| directory.metadata().is_ok_and(is_closed)).map(Path::to_owned)
}
