//! A filesystem is lost while a program uses it. The program must be killed immediately, and the filesystem must be
//! mountable again once any obstacle is removed.

use std::path::Path;
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use pkgctl::host::clock::boot_now;
use pkgctl::host::mounts;
use pkgctl::keeper_protocol::{FromKeeper, OperationOutcome, Storage};
use pkgctl::package::FilesystemResource;

use super::disk::{Disk, Root, run};
use super::{TOKEN, start};
use crate::bench::Bench;
use crate::processes::{await_end, eventually, open};
use crate::scene::scene;

/// Reopens the file for each line, so that it does not keep the mount busy.
const BEATS: &str = "while :; do echo beat >>beats; sleep 0.01; done";

/// The expected refusal text, and the function that removes its cause.
type Obstacle = (&'static str, fn(&Disk));

struct Loss {
    kind: &'static str,
    root: Root,
    options: &'static [&'static str],
    script: &'static str,
    /// Causes the loss.
    harm: fn(&Disk),
    /// The expected text in the report.
    words: &'static str,
    /// An obstacle to mounting the filesystem again.
    in_the_way: Option<Obstacle>,
}

impl Default for Loss {
    fn default() -> Self {
        let harm = |_: &Disk| {};
        Self {
            kind: "ext4",
            root: Root::Shared,
            options: &["noatime"],
            script: BEATS,
            harm,
            words: "",
            in_the_way: None,
        }
    }
}

impl Loss {
    fn happens(self, test: &str) {
        let Some(disk) = Disk::make_a(self.kind, self.root, test) else { return };
        let Storage::Filesystem(plain) = disk.filesystem() else { unreachable!("it is a filesystem") };
        let options = self.options.iter().map(|option| (*option).to_owned()).collect();
        let storage = Storage::Filesystem(FilesystemResource { options, ..plain });
        let mut b = Bench::leased();
        let place = b.place("filesystem", TOKEN);
        assert_eq!(start(&mut b, &place, storage.clone()), OperationOutcome::Ok);
        let point = disk.mount_point();
        let script = self.script.replace("beats", &point.join("beats").display().to_string());
        let Some(pid) = b.start(&b.place("program", TOKEN), &script, test) else { return };
        eventually("what it writes", || point.join("beats").exists().then_some(()));
        let program = open(pid);

        // A filesystem error may discard unwritten data.
        nix::unistd::sync();
        (self.harm)(&disk);
        let harmed = boot_now();
        await_end(&program, "the program");
        println!("ended {:?} after that", boot_now().since(harmed));
        let why = b.agent.wait_for(|frame| match frame {
            FromKeeper::Lapsed { place: lost, why } => (*lost == place).then(|| why.clone()),
            _ => None,
        });
        assert!(why.contains(self.words), "{why}");

        if let Some((who, clear)) = self.in_the_way {
            eventually("who is in the way", || match start(&mut b, &place, storage.clone()) {
                OperationOutcome::Refused { why } => why.contains(who).then_some(()),
                other => panic!("{other:?}"),
            });
            clear(&disk);
        }
        eventually("a filesystem that is there again", || match start(&mut b, &place, storage.clone()) {
            OperationOutcome::Ok => Some(()),
            OperationOutcome::Refused { .. } => None,
            other => panic!("{other:?}"),
        });
        assert_eq!(disk.mounts(), 1);
        assert!(point.join("beats").exists(), "with everything that is on it");
        assert_eq!(super::stop(&mut b, &place), OperationOutcome::Ok);
        assert_eq!((disk.mounts(), disk.layers(), disk.is_free()), (0, 0, true));
    }
}

fn hide(point: &Path) {
    mount(None::<&str>, point, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
}

fn uncover(point: &Path) {
    mounts::unmount(point.to_str().unwrap()).unwrap();
}

#[test]
fn an_external_unmount_kills_the_program_and_allows_a_remount() {
    scene(|_| {
        let harm = |disk: &Disk| {
            eventually("a moment in which no file is open", || mounts::unmount(disk.mount_point().to_str()?).ok());
        };
        let loss = Loss { harm, words: "was unmounted by another process", ..Loss::default() };
        loss.happens("a filesystem that somebody unmounts ends its program and is mounted again");
    });
}

#[test]
fn a_lazy_unmount_kills_the_program_and_allows_a_remount() {
    scene(|_| {
        let harm = |disk: &Disk| umount2(&disk.mount_point(), MntFlags::MNT_DETACH).unwrap();
        let script = "exec 3>>beats; while :; do echo beat >&3; sleep 0.01; done";
        let loss =
            Loss { root: Root::Private, script, harm, words: "was unmounted by another process", ..Loss::default() };
        loss.happens("a filesystem that somebody unmounts lazily ends who has it open and is mounted again");
    });
}

#[test]
fn a_covering_mount_kills_the_program_and_is_reported() {
    scene(|_| {
        let loss = Loss {
            harm: |disk| hide(&disk.mount_point()),
            words: "was mounted over",
            in_the_way: Some(("unmount it first", |disk| uncover(&disk.mount_point()))),
            ..Loss::default()
        };
        loss.happens("a filesystem that another one hides ends its program and names what is in the way");
    });
}

#[test]
fn a_mount_over_a_parent_directory_kills_the_program() {
    scene(|_| {
        let loss = Loss {
            harm: |disk| hide(&disk.path("srv")),
            words: "was mounted over",
            in_the_way: Some(("unmount it first", |disk| uncover(&disk.path("srv")))),
            ..Loss::default()
        };
        loss.happens("a filesystem below a directory that another one hides ends its program too");
    });
}

#[test]
fn a_renamed_mount_point_is_detected_and_allows_a_remount() {
    scene(|_| {
        let harm = |disk: &Disk| std::fs::rename(disk.path("srv"), disk.path("elsewhere")).unwrap();
        let loss = Loss { root: Root::Private, harm, words: "was moved to", ..Loss::default() };
        loss.happens("a filesystem whose directory is renamed is found and mounted where it belongs");
    });
}

#[test]
fn a_filesystem_error_kills_the_program_and_allows_a_remount() {
    scene(|_| {
        let harm = |disk: &Disk| {
            let name = disk.device.trim_start_matches("/dev/");
            std::fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "an error of the test's").unwrap();
        };
        let loss = Loss { options: &["errors=remount-ro"], harm, words: "is no longer writable", ..Loss::default() };
        loss.happens("a filesystem that stops after errors ends its program and is mounted again");
    });
}

#[test]
fn an_xfs_shutdown_kills_the_program_and_allows_a_remount() {
    scene(|_| {
        let harm = |disk: &Disk| {
            run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(disk.mount_point())).unwrap();
        };
        let loss = Loss { kind: "xfs", harm, words: "is no longer writable", ..Loss::default() };
        loss.happens("an xfs that has shut itself down ends its program and is mounted again");
    });
}
