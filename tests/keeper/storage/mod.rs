//! Storage on a real keeper process with loop devices. The test plays the agent and the other voters, in its own
//! network and mount namespaces. Tests are skipped without root and loop devices.
//!
//! Loop devices have no reservations. Those are covered by tests/guests, and by unit tests with an in-memory LUN.

mod disk;
mod lost;

use std::assert_matches;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command};

use crate::bench::{Agent, Bench, Keeper};
use crate::processes::eventually;
use crate::scene::scene;
use disk::{Disk, Root, run};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use pkgctl::engine::Token;
use pkgctl::keeper_protocol::{FromKeeper, Op, OperationOutcome, Place, Running, RunningKind, Storage};
use pkgctl::package::{Millis, PackageName};

const WITHIN: Millis = Millis(20_000);
const TOKEN: u64 = 100;

fn start(b: &mut Bench, place: &Place, storage: Storage) -> OperationOutcome {
    b.agent.ask(Op::StartStorage { place: place.clone(), storage })
}

fn stop(b: &mut Bench, place: &Place) -> OperationOutcome {
    b.agent.ask(Op::StopStorage { place: place.clone(), within: WITHIN })
}

fn release(b: &mut Bench) -> OperationOutcome {
    b.agent.ask(Op::Release { package: PackageName::new("p").unwrap(), token: Token(TOKEN) })
}

fn failed(outcome: OperationOutcome) -> String {
    match outcome {
        OperationOutcome::Failed { why } => why,
        other => panic!("{other:?}"),
    }
}

/// A mounted filesystem under a lease.
fn mounted(root: Root, test: &str) -> Option<(Bench, Disk, Place)> {
    let disk = Disk::make(root, test)?;
    let mut b = Bench::leased();
    let place = b.place("filesystem", TOKEN);
    assert_eq!(start(&mut b, &place, disk.filesystem()), OperationOutcome::Ok);
    assert_eq!(disk.mounts(), 1);
    Some((b, disk, place))
}

/// A process that keeps a mount busy.
struct MountUser(Child);

impl MountUser {
    fn in_dir(dir: &Path) -> Self {
        Self(Command::new("/bin/sleep").arg("1000").current_dir(dir).spawn().unwrap())
    }

    /// Holds private copies of all mounts, to which unmounts do not propagate.
    fn in_a_namespace_of_its_own() -> Self {
        let mut command = Command::new("/bin/sleep");
        // SAFETY: two system calls between fork and exec.
        unsafe {
            command.arg("1000").pre_exec(|| {
                unshare(CloneFlags::CLONE_NEWNS)?;
                let private = nix::mount::MsFlags::MS_REC | nix::mount::MsFlags::MS_PRIVATE;
                nix::mount::mount(None::<&str>, "/", None::<&str>, private, None::<&str>)?;
                Ok(())
            })
        };
        Self(command.spawn().unwrap())
    }

    fn named(&self) -> String {
        format!("process {} (sleep)", self.0.id())
    }

    fn end(mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Checks that mounts and unmounts reach programs, with either kind of root propagation.
fn a_program_sees_it(root: Root, test: &str) {
    let Some((mut b, disk, filesystem)) = mounted(root, test) else { return };
    let program = b.place("program", TOKEN);
    let point = disk.mount_point();
    let script = format!("exec 3>{}/file; echo seen >&3; sleep 1000", point.display());
    if b.start(&program, &script, test).is_none() {
        return;
    }
    eventually("what the program writes", || point.join("file").exists().then_some(()));
    // A program started later inherits the mount, but must not keep the device busy.
    let other = b.start(&b.place("bystander", TOKEN), "sleep 1000", test).unwrap();
    eventually("its view", || {
        std::fs::read_to_string(format!("/proc/{other}/mountinfo")).ok()?.contains("srv/x").then_some(())
    });
    let why = failed(stop(&mut b, &filesystem));
    assert!(why.contains("is in use and stays mounted") && why.contains("has a file open there"), "{why}");

    let stopped = b.agent.ask(Op::StopProgram { place: program, signal: 15, grace: Millis(5000) });
    assert_eq!(stopped, OperationOutcome::Ok);
    assert_eq!(stop(&mut b, &filesystem), OperationOutcome::Ok);
    assert_eq!((disk.mounts(), disk.layers(), disk.is_free()), (0, 0, true));
    let seen = std::fs::read_to_string(format!("/proc/{other}/mountinfo")).unwrap();
    assert!(!seen.contains(&disk.device), "unmounted there too: {seen}");
    assert_matches!(release(&mut b), OperationOutcome::Refused { .. }, "the bystander is of the same package here");

    // Mount again with the next token. The data is preserved.
    let next = b.place("filesystem", TOKEN + 1);
    assert_eq!(start(&mut b, &next, disk.filesystem()), OperationOutcome::Ok);
    assert_eq!(std::fs::read_to_string(point.join("file")).unwrap(), "seen\n");
    assert_eq!(stop(&mut b, &next), OperationOutcome::Ok);
    assert!(disk.is_free());
}

#[test]
fn mounts_and_unmounts_reach_leashes_with_a_shared_root() {
    scene(|_| {
        a_program_sees_it(Root::Shared, "a program sees the mount");
    });
}

#[test]
fn mounts_and_unmounts_reach_leashes_with_a_private_root() {
    scene(|_| {
        a_program_sees_it(Root::Private, "a program sees the mount, private");
    });
}

#[test]
fn a_busy_filesystem_is_held_until_its_reported_user_exits() {
    scene(|_| {
        let Some((mut b, disk, place)) = mounted(Root::Shared, "busy") else { return };
        let mount_user = MountUser::in_dir(&disk.mount_point());
        let why = failed(stop(&mut b, &place));
        assert!(why.contains(&format!("{} has its working directory there", mount_user.named())), "{why}");
        assert_eq!(disk.mounts(), 1, "never lazily");
        assert_matches!(release(&mut b), OperationOutcome::Refused { .. });
        let refused = b.agent.ask(Op::StartProgram { place: b.place("program", TOKEN), program: b.script("true") });
        assert_matches!(refused, OperationOutcome::Refused { .. });
        mount_user.end();
        eventually("an unmount by itself", || disk.is_free().then_some(()));
        assert_eq!(stop(&mut b, &place), OperationOutcome::Ok);
        assert_eq!(release(&mut b), OperationOutcome::Ok);
    });
}

#[lab_test::extended]
fn force_unmount_terminates_only_the_users_of_the_mount() {
    scene(|_| {
        let Some(disk) = Disk::make(Root::Shared, "force_unmount") else { return };
        let Storage::Filesystem(filesystem) = disk.filesystem() else { unreachable!("it is a filesystem") };
        let mut b = Bench::leased();
        let (place, point) = (b.place("filesystem", TOKEN), disk.mount_point());
        assert_eq!(start(&mut b, &place, Storage::ForcedFilesystem(filesystem)), OperationOutcome::Ok);
        let (mut user, mut bystander) = (MountUser::in_dir(&point), MountUser::in_dir(point.parent().unwrap()));
        let ignores_sigterm = "trap '' TERM; : >ready; exec sleep 1000";
        let mut shell = Command::new("/bin/sh").args(["-c", ignores_sigterm]).current_dir(&point).spawn().unwrap();
        eventually("the shell's trap", || point.join("ready").exists().then_some(()));

        assert_eq!(stop(&mut b, &place), OperationOutcome::Ok);
        assert_eq!([user.0.wait(), shell.wait()].map(|exit| exit.unwrap().signal()), [Some(15), Some(9)]);
        assert!(disk.is_free() && bystander.0.try_wait().unwrap().is_none());
        bystander.end();
    });
}

#[test]
fn a_mount_in_another_namespace_fails_the_stop() {
    scene(|_| {
        let Some((mut b, disk, place)) = mounted(Root::Shared, "another namespace") else { return };
        let mount_user = MountUser::in_a_namespace_of_its_own();
        let why = failed(stop(&mut b, &place));
        let expected =
            format!("mounted at {} in the mount namespace of {}", disk.mount_point().display(), mount_user.named());
        assert!(why.contains(&expected), "{why}");
        assert_matches!(release(&mut b), OperationOutcome::Refused { .. });
        mount_user.end();
        eventually("a free device", || matches!(stop(&mut b, &place), OperationOutcome::Ok).then_some(()));
        assert!(disk.is_free());
    });
}

#[test]
fn a_frozen_filesystem_is_never_reported_as_stopped() {
    scene(|_| {
        let Some((mut b, disk, place)) = mounted(Root::Shared, "frozen") else { return };
        if let Err(why) = run(Command::new("fsfreeze").arg("--freeze").arg(disk.mount_point())) {
            test_support::skip!("frozen: {why}");
            return;
        }
        let why = failed(stop(&mut b, &place));
        assert!(why.contains("fsfreeze -u"), "the remedy: {why}");
        assert_matches!(release(&mut b), OperationOutcome::Refused { .. });
        assert!(!disk.is_free());
        // The remedy works.
        let elsewhere = disk.mount_at("elsewhere");
        run(Command::new("fsfreeze").arg("--unfreeze").arg(&elsewhere)).unwrap();
        pkgctl::host::mounts::unmount(elsewhere.to_str().unwrap()).unwrap();
        eventually("a free device", || matches!(stop(&mut b, &place), OperationOutcome::Ok).then_some(()));
        assert_eq!(release(&mut b), OperationOutcome::Ok);
    });
}

#[test]
fn lease_expiry_kills_the_program_and_unmounts_the_filesystem() {
    scene(|_| {
        let Some((mut b, disk, place)) = mounted(Root::Shared, "lapse") else { return };
        let script = format!("exec 3>{}/open; sleep 1000", disk.mount_point().display());
        if b.start(&b.place("program", TOKEN), &script, "lapse").is_none() {
            return;
        }
        let mount_user = MountUser::in_dir(&disk.mount_point());
        b.voter.stop_acking();
        b.agent.wait_for(|frame| match frame {
            FromKeeper::Note { text, .. } if text.contains(&mount_user.named()) => Some(()),
            _ => None,
        });
        assert_eq!(disk.mounts(), 1);
        mount_user.end();
        let session = b.session;
        b.agent.over_session(session);
        assert!(disk.is_free(), "over only when nothing is left");
        let refused = start(&mut b, &place, disk.filesystem());
        assert_matches!(refused, OperationOutcome::Refused { .. });
    });
}

#[test]
fn a_mount_survives_an_agent_restart_and_is_removed_after_a_keeper_crash() {
    scene(|_| {
        let Some((mut b, disk, place)) = mounted(Root::Private, "next life") else { return };
        let again = Agent::attach(&mut b.keeper);
        let what = RunningKind::Storage(disk.filesystem());
        assert_eq!(again.welcome.running, [Running { place, what }]);

        let mount_user = MountUser::in_dir(&disk.mount_point());
        b.keeper.signal(Signal::SIGKILL);
        b.keeper.wait();
        let mut next = Keeper::start(&b.dir);
        eventually("what prevents it", || {
            let log = b.read("keeper.log");
            (log.contains("left by a previous keeper") && log.contains(&mount_user.named())).then_some(())
        });
        assert!(std::os::unix::net::UnixStream::connect(next.places.keeper_socket()).is_err(), "it does not listen");
        let told = std::fs::read_to_string(next.places.keeper_waits()).unwrap();
        assert!(told.contains("left by a previous keeper"), "{told}");
        mount_user.end();
        let agent = Agent::attach(&mut next);
        assert!(!next.places.keeper_waits().exists());
        assert!(agent.welcome.clean && agent.welcome.running.is_empty());
        assert_eq!((disk.mounts(), disk.layers(), disk.is_free()), (0, 0, true));
    });
}

#[test]
fn a_full_run_directory_fails_starts_but_not_stops() {
    scene(|_| {
        let Some(disk) = Disk::make(Root::Shared, "full run directory") else { return };
        let mut b = Bench::leased_in(|run_dir| {
            let size = Some("size=64k,mode=700");
            nix::mount::mount(None::<&str>, run_dir, Some("tmpfs"), nix::mount::MsFlags::empty(), size).unwrap();
        });
        let filler = b.keeper.places.run_dir().join("filler");
        let fill = || assert!(std::fs::write(&filler, vec![1; 1 << 20]).is_err());
        let place = b.place("filesystem", TOKEN);
        fill();
        let why = failed(start(&mut b, &place, disk.filesystem()));
        assert!(why.contains("storage.new: No space left on device"), "{why}");
        assert_eq!((disk.mounts(), release(&mut b)), (0, OperationOutcome::Ok), "nothing is held");

        std::fs::remove_file(&filler).unwrap();
        let place = b.place("filesystem", TOKEN + 1);
        assert_eq!(start(&mut b, &place, disk.filesystem()), OperationOutcome::Ok);
        fill();
        assert_eq!(stop(&mut b, &place), OperationOutcome::Ok, "what is mounted goes without any room");
        assert!(disk.is_free());
    });
}

#[test]
fn a_device_or_mount_point_of_another_package_is_refused_whatever_its_name_and_stays_untouched() {
    scene(|_| {
        let Some((mut b, disk, place)) = mounted(Root::Shared, "aliases") else { return };
        let second = Disk::in_a_file().unwrap();
        let device_alias = disk.path("device").display().to_string();
        std::os::unix::fs::symlink(&disk.device, &device_alias).unwrap();
        let mount_alias = disk.path("alias");
        std::os::unix::fs::symlink(disk.path("srv"), &mount_alias).unwrap();
        let with = |disk: &Disk, device: &str, mount: &Path| match disk.filesystem() {
            Storage::Filesystem(filesystem) => Storage::Filesystem(pkgctl::package::FilesystemResource {
                device: device.to_owned(),
                mount: mount.display().to_string(),
                ..filesystem
            }),
            Storage::Lun(_) | Storage::VolumeGroup(_) | Storage::ForcedFilesystem(_) => {
                unreachable!("it is a filesystem")
            }
        };
        let own = b.keeper.places.run_dir().join("x");
        let other = |token| Place { package: PackageName::new("other").unwrap(), token: Token(token), ..place.clone() };
        let cases = [
            (with(&second, &second.device, &mount_alias.join("x")), "a mount point of package 'p'"),
            (with(&second, &second.device, &mount_alias.join("x/below")), "a mount point of package 'p'"),
            (with(&second, &second.device, &own), "pkgctl itself needs"),
        ];
        for (token, (storage, words)) in (TOKEN + 1..).zip(cases) {
            let why = failed(start(&mut b, &other(token), storage));
            assert!(why.contains(words), "{why}");
            assert!(second.is_free());
            let given_back = Op::Release { package: other(token).package, token: Token(token) };
            assert_eq!(b.agent.ask(given_back), OperationOutcome::Ok, "it may go elsewhere");
        }
        // With aliases for both device and mount point, the undo must not remove the first package's mount.
        let late = other(TOKEN + 9);
        let why = failed(start(&mut b, &late, with(&disk, &device_alias, &mount_alias.join("x"))));
        assert!(why.contains("of package 'p'") && why.contains(&device_alias), "{why}");
        assert_eq!(disk.mounts(), 1);
        let release = Op::Release { package: late.package.clone(), token: late.token };
        assert_matches!(
            b.agent.ask(release.clone()),
            OperationOutcome::Refused { .. },
            "no other node may get it meanwhile"
        );
        assert_eq!(stop(&mut b, &place), OperationOutcome::Ok);
        assert!(disk.is_free());
        eventually("the end of the other", || {
            matches!(b.agent.ask(release.clone()), OperationOutcome::Ok).then_some(())
        });
    });
}

#[test]
fn a_manual_mount_survives_a_refused_start_and_a_keeper_restart() {
    scene(|_| {
        let Some(disk) = Disk::make(Root::Shared, "an operator's mount") else { return };
        let mut b = Bench::leased();
        let place = b.place("filesystem", TOKEN);
        assert_eq!(disk.mount_at("srv/x"), disk.mount_point());
        let why = failed(start(&mut b, &place, disk.filesystem()));
        assert!(why.contains("in use on this node") && why.contains("pkgctl does not interrupt it"), "{why}");
        assert_eq!(disk.mounts(), 1);
        assert_matches!(release(&mut b), OperationOutcome::Refused { .. }, "another node must not mount it meanwhile");

        b.keeper.signal(Signal::SIGKILL);
        b.keeper.wait();
        let mut next = Keeper::start(&b.dir);
        assert!(Agent::attach(&mut next).welcome.clean);
        assert_eq!(disk.mounts(), 1);
    });
}

#[test]
fn a_device_without_reservations_is_refused_as_a_lun() {
    scene(|_| {
        let Some(disk) = Disk::make(Root::Shared, "no lun") else { return };
        let mut b = Bench::leased();
        let place = b.place("lun", TOKEN);
        let why = failed(start(&mut b, &place, disk.lun()));
        assert!(why.starts_with(&disk.device) && why.contains("has no persistent reservations"), "{why}");
        assert_eq!(release(&mut b), OperationOutcome::Ok, "nothing of it is left");
        let log = b.read("keeper.log");
        assert!(!log.contains("cannot unregister this node's key"), "there was none: {log}");
    });
}

#[test]
fn a_failed_mount_is_explained_and_leaves_nothing() {
    scene(|_| {
        let Some(disk) = Disk::make(Root::Private, "refusals") else { return };
        let mut b = Bench::leased();
        let place = b.place("filesystem", TOKEN);
        let other = |change: fn(&mut pkgctl::package::FilesystemResource)| match disk.filesystem() {
            Storage::Filesystem(mut filesystem) => {
                change(&mut filesystem);
                Storage::Filesystem(filesystem)
            }
            Storage::Lun(_) | Storage::VolumeGroup(_) | Storage::ForcedFilesystem(_) => {
                unreachable!("it is a filesystem")
            }
        };
        let elsewhere = disk.mount_at("elsewhere");
        let why = failed(start(&mut b, &place, disk.filesystem()));
        assert!(why.contains("in use on this node") && why.contains("elsewhere"), "{why}");
        assert_matches!(release(&mut b), OperationOutcome::Refused { .. }, "another node must not mount it meanwhile");
        pkgctl::host::mounts::unmount(elsewhere.to_str().unwrap()).unwrap();
        eventually("a free device", || matches!(stop(&mut b, &place), OperationOutcome::Ok).then_some(()));
        for (storage, words) in [
            (other(|f| f.filesystem = "pkgctlfs".to_owned()), "fsck.pkgctlfs is not installed"),
            (other(|f| (f.filesystem, f.fsck) = ("pkgctlfs".to_owned(), false)), "does not support filesystem type"),
            (other(|f| f.options = vec!["pkgctl=1".to_owned()]), "a mount option is invalid"),
            (other(|f| f.device = "/dev/pkgctl-none".to_owned()), "no such device"),
        ] {
            let why = failed(start(&mut b, &place, storage));
            assert!(why.contains(words), "{why}");
            assert_eq!((disk.mounts(), disk.layers(), disk.is_free()), (0, 0, true), "{why}");
        }
        assert_eq!(release(&mut b), OperationOutcome::Ok);
    });
}
