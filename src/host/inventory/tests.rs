//! Tests of the inventory, on real directories.

use std::assert_matches;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::Path;

use nix::sys::stat::Mode;

use super::*;
use crate::engine::reporting::drift::{DEPTH_MAX, ENTRIES_MAX, FILE_MAX_BYTES};

const PATIENCE: Duration = Duration::from_secs(200);

/// The entries of a listed directory by their relative names, with `storage` in it as the package's mount point.
fn entries(directory: &Path, key: u8) -> BTreeMap<String, FileEntry> {
    let name = directory.display().to_string();
    let root = Root { source: Source::Listed(name.clone()), mounts: vec![format!("{name}/storage")] };
    let walk = Walk::new(root, [key; 32], Arc::default());
    walk.run();
    walk.entries().into_iter().map(|(path, entry)| (path.replacen(&name, "", 1), entry)).collect()
}

#[test]
fn links_are_followed_but_not_into_storage_loops_or_special_files() {
    let root = tempfile::tempdir().unwrap();
    let at = |name: &str| root.path().join(name);
    fs::create_dir(at("archive")).unwrap();
    fs::write(at("archive/cert2.pem"), "renewed").unwrap();
    nix::unistd::mkfifo(&at("fifo"), Mode::S_IRWXU).unwrap();
    let links = [
        ("cert.pem", "archive/cert2.pem"),
        ("live", "archive"),
        ("up", ".."),
        ("self", "self"),
        ("dangling", "absent"),
        ("zero", "/dev/zero"),
        ("kernel", "/proc/uptime"),
        ("site", "storage/site"),
    ];
    for (name, target) in links {
        symlink(target, at(name)).unwrap();
    }
    let standby = entries(root.path(), 1);
    assert_matches!(standby["/cert.pem"], FileEntry::File { .. });
    assert_eq!(standby["/cert.pem"], standby["/live/cert2.pem"]);
    assert_eq!(standby["/up"], FileEntry::Loop);
    assert_eq!([&standby["/self"], &standby["/dangling"]], [&FileEntry::BrokenLink; 2]);
    assert_eq!([&standby["/fifo"], &standby["/zero"], &standby["/kernel"]], [&FileEntry::Special; 3]);
    assert_eq!(standby["/site"], FileEntry::Storage);

    // A link that leads out of the storage again is one that the standby cannot see.
    fs::create_dir(at("storage")).unwrap();
    symlink("../cert.pem", at("storage/site")).unwrap();
    let mut owner = entries(root.path(), 1);
    assert_eq!(owner.remove("/storage"), Some(FileEntry::Storage));
    assert_eq!(owner, standby);
    assert_ne!(entries(root.path(), 2)["/cert.pem"], standby["/cert.pem"], "the digest depends on the key");
}

#[test]
fn odd_names_become_distinct_text() {
    let root = tempfile::tempdir().unwrap();
    for name in [&b"a\xff"[..], b"a\\xff", b"b\n\x1b[2J", "ü '\u{202e}".as_bytes()] {
        fs::write(root.path().join(OsStr::from_bytes(name)), "").unwrap();
    }
    let names: Vec<String> = entries(root.path(), 1).into_keys().collect();
    assert_eq!(names, ["", r"/a\\xff", r"/a\xff", r"/b\n\u{1b}[2J", r"/ü '\u{202e}"]);
}

#[test]
fn each_limit_leaves_a_mark_and_spares_the_other_files() {
    let root = tempfile::tempdir().unwrap();
    let at = |name: &str| root.path().join(name);
    let deep = "/d".repeat(DEPTH_MAX);
    fs::create_dir_all(at(&deep[1..])).unwrap();
    fs::create_dir(at("many")).unwrap();
    for number in 0..ENTRIES_MAX {
        fs::write(at(&format!("many/{number}")), "").unwrap();
    }
    fs::File::create(at("large")).unwrap().set_len(FILE_MAX_BYTES + 1).unwrap();
    fs::write(at("small"), "").unwrap();
    let found = entries(root.path(), 1);
    assert_eq!(found[&deep], FileEntry::Unknown(GapCause::TooDeep));
    assert_eq!(found["/many"], FileEntry::Unknown(GapCause::TooMany));
    assert_matches!(found["/large"], FileEntry::File { is_partial: true, .. });
    assert_matches!(found["/small"], FileEntry::File { is_partial: false, .. });
}

#[tokio::test]
async fn a_root_whose_thread_hangs_is_reported_as_unknown() {
    let directory = tempfile::tempdir().unwrap();
    let root = Root { source: Source::Listed(directory.path().display().to_string()), mounts: Vec::new() };
    let (release, hang) = std::sync::mpsc::channel::<()>();
    assert!(blocking::run(format!("inventory {root:?}"), move || hang.recv()).now_or_never().is_none());
    let read = async |time| {
        let mut trees = read_all([(root.clone(), BTreeSet::new())].into(), [0; 32], time).await;
        trees.remove(0).entries.into_values().collect::<Vec<_>>()
    };
    assert_eq!(read(Duration::from_millis(10)).await, [FileEntry::Unknown(GapCause::NotReached)]);
    drop(release);
    assert_eq!(read(PATIENCE).await, [FileEntry::Directory]);
}

#[test]
fn only_the_operand_of_an_interpreter_counts_as_a_program() {
    for (line, script) in [
        ("/usr/bin/python3.11 -u /opt/app.py /var/lib/db", Some("/opt/app.py")),
        ("/usr/bin/env A=b java -Xmx1g -jar /opt/app.jar", Some("/opt/app.jar")),
        ("/usr/bin/python3 -m http.server /srv", None),
        ("/usr/sbin/server /var/lib/db", None),
    ] {
        let command: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(roots::script_of(&command).map(String::as_str), script, "{line}");
    }
}
