//! Whether what was mounted is still what programs find: somebody may unmount it, mount something over it, move or rename
//! its place, and the kernel stops writing after errors. Programs would go on on the disk below.
//!
//! A thread waits for the kernel's word that the table of mounts has changed, and looks once a second besides, because
//! nobody tells of a renamed directory or of errors. It is there only once something is mounted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::stat::stat;
use serde::{Deserialize, Serialize};

use crate::host::clock::boot_now;
use crate::host::mounts::{self, Mounted};
use crate::keeper_protocol::Place;

/// Time between two looks for what nobody tells of.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Reading a long table may take up to this part of the thread's time, however often it changes.
const PART: u32 = 10;

/// A mount of ours, as it was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    id: u32,
    device: String,
    point: String,
    is_read_only: bool,
}

impl Mark {
    /// What was mounted last at a mount point.
    pub fn of(table: &[Mounted], point: &str) -> Option<Self> {
        let there = table.iter().rev().find(|mounted| mounted.point == point)?;
        let (device, is_read_only) = (there.device.to_string(), there.is_read_only);
        Some(Self { id: there.id, device, point: point.to_owned(), is_read_only })
    }

    /// The mount itself, wherever it is by now.
    pub fn find<'m>(&self, table: &'m [Mounted]) -> Option<&'m Mounted> {
        table.iter().find(|mounted| mounted.id == self.id && mounted.device.to_string() == self.device)
    }

    /// Why programs do not find it any more as it was; none if they do.
    fn trouble(&self, table: &[Mounted]) -> Option<String> {
        let point = &self.point;
        let Some(own) = self.find(table) else { return Some(format!("{point} was unmounted by another process")) };
        if own.point != *point {
            return Some(format!("{point} was moved to {} by another process", own.point));
        }
        match mounts::reached(table, point) {
            Some(other) if other.id != self.id => {
                Some(format!("{} was mounted over {point}, at {}, by another process", other.source, other.point))
            }
            Some(_) | None if own.is_read_only && !self.is_read_only => Some(format!(
                "{point} is no longer writable: the filesystem shut down after errors or was remounted read-only; \
                 see dmesg"
            )),
            Some(_) | None => None,
        }
    }

    /// XFS says nothing of its end in the table, but refuses to tell of its root, which needs no disk.
    fn has_stopped(&self) -> Option<String> {
        let point = &self.point;
        // A filesystem without a block device may be on a server that does not answer.
        let is_dead = !self.device.starts_with("0:") && stat(point.as_str()) == Err(Errno::EIO);
        is_dead.then(|| format!("{point} is no longer writable: the filesystem shut down after errors; see dmesg"))
    }
}

/// Everything that is mounted.
#[derive(Debug, Default)]
struct Marks {
    of: BTreeMap<Place, Kept>,
    /// How many there have been.
    count: u64,
}

#[derive(Debug)]
struct Kept {
    mark: Mark,
    /// Tells it from every other mount: the kernel gives the number of one that is gone to the next, so that two marks of
    /// one place may be alike.
    number: u64,
    /// Whether it is to stay mounted.
    stays: bool,
}

impl Marks {
    fn add(&mut self, place: Place, mark: Mark) {
        self.count += 1;
        self.of.insert(place, Kept { mark, number: self.count, stays: true });
    }

    /// Those that are to stay.
    fn staying(&self) -> Vec<(Place, u64, Mark)> {
        let staying = self.of.iter().filter(|(_, kept)| kept.stays);
        staying.map(|(place, kept)| (place.clone(), kept.number, kept.mark.clone())).collect()
    }

    fn stays(&self, place: &Place, number: u64) -> bool {
        self.of.get(place).is_some_and(|kept| kept.stays && kept.number == number)
    }
}

/// What is not as it was, and why.
#[derive(Debug)]
struct Loss {
    place: Place,
    number: u64,
    why: String,
}

/// Everything that is looked at, for who mounts and unmounts.
#[derive(Debug)]
pub struct MountWatch {
    marks: Arc<Mutex<Marks>>,
    /// Wakes the thread: there is another mark.
    more: Arc<EventFd>,
    /// Wakes the keeper.
    news: Arc<EventFd>,
    /// The thread's, until it is started.
    sender: Option<Sender<Loss>>,
}

/// What is not as it was, for who ends what lay on it.
#[derive(Debug)]
pub struct Losses {
    marks: Arc<Mutex<Marks>>,
    news: Arc<EventFd>,
    losses: Receiver<Loss>,
}

/// Nothing yet, and nothing lost.
///
/// # Errors
/// As the kernel gives them.
pub fn watch() -> Result<(MountWatch, Losses), Errno> {
    let bell = || EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK).map(Arc::new);
    let (marks, news, (sender, losses)) = (Arc::<Mutex<Marks>>::default(), bell()?, channel());
    let watch = MountWatch { marks: Arc::clone(&marks), more: bell()?, news: Arc::clone(&news), sender: Some(sender) };
    Ok((watch, Losses { marks, news, losses }))
}

impl MountWatch {
    /// What is mounted now, and is looked at from now on.
    ///
    /// # Errors
    /// Nobody can look.
    pub fn add(&mut self, place: Place, mark: Mark) -> io::Result<()> {
        lock(&self.marks).add(place, mark);
        if let Some(sender) = self.sender.take() {
            let eyes =
                Eyes { marks: Arc::clone(&self.marks), more: Arc::clone(&self.more), news: Arc::clone(&self.news) };
            let table = File::open("/proc/self/mountinfo")?;
            thread::Builder::new().name("pkgctl-mounts".into()).spawn(move || eyes.look(&table, &sender))?;
        }
        self.more.write(1)?;
        Ok(())
    }

    /// What is to stay mounted, as it was made.
    pub fn marks(&self) -> Vec<(Place, Mark)> {
        lock(&self.marks).staying().into_iter().map(|(place, _, mark)| (place, mark)).collect()
    }

    /// It is to be unmounted from now on. Answers what it was.
    pub fn give_up(&self, place: &Place) -> Option<Mark> {
        lock(&self.marks).of.get_mut(place).map(|kept| {
            kept.stays = false;
            kept.mark.clone()
        })
    }

    /// Nothing of it is left.
    pub fn forget(&self, place: &Place) {
        lock(&self.marks).of.remove(place);
    }
}

impl Losses {
    /// The next thing that is not as it was, and why; each is told once. Call it until it has nothing.
    pub fn next(&self) -> Option<(Place, String)> {
        // Read first: what comes after it rings again.
        let _ = self.news.read();
        loop {
            let Loss { place, number, why } = self.losses.try_recv().ok()?;
            // It may have been given up or mounted anew meanwhile.
            if lock(&self.marks).stays(&place, number) {
                return Some((place, why));
            }
        }
    }
}

impl AsFd for Losses {
    /// Readable when [`Losses::next`] has something.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.news.as_fd()
    }
}

/// The thread.
struct Eyes {
    marks: Arc<Mutex<Marks>>,
    more: Arc<EventFd>,
    news: Arc<EventFd>,
}

impl Eyes {
    fn look(&self, table: &File, losses: &Sender<Loss>) {
        // What was told is left alone until it is mounted anew.
        let mut told: BTreeSet<u64> = BTreeSet::new();
        loop {
            let begun = boot_now();
            let marks = lock(&self.marks).staying();
            told.retain(|number| marks.iter().any(|(_, staying, _)| staying == number));
            let is_any = !marks.is_empty();
            let mounted = if is_any { mounts::of_process(None).unwrap_or_default() } else { Vec::new() };
            // An empty table is one that could not be read.
            for (place, number, mark) in marks.into_iter().filter(|_| !mounted.is_empty()) {
                let why = mark.trouble(&mounted).or_else(|| mark.has_stopped());
                let Some(why) = why else { continue };
                if !told.insert(number) {
                    continue;
                }
                if losses.send(Loss { place, number, why }).is_err() {
                    return;
                }
                let _ = self.news.write(1);
            }
            let pause = boot_now().since(begun) * PART;
            let _ = poll(&mut [], PollTimeout::try_from(pause).unwrap_or(PollTimeout::ZERO));
            self.wait(table, is_any);
        }
    }

    fn wait(&self, table: &File, is_any: bool) {
        let changed = PollFlags::POLLPRI | PollFlags::POLLERR;
        let mut watched = [PollFd::new(self.more.as_fd(), PollFlags::POLLIN), PollFd::new(table.as_fd(), changed)];
        // Without anything of ours there, nobody's mounts matter.
        let (watched, within) = match is_any {
            true => (&mut watched[..], PollTimeout::try_from(LOOK_EVERY).unwrap_or(PollTimeout::MAX)),
            false => (&mut watched[..1], PollTimeout::NONE),
        };
        let _ = poll(watched, within);
        let _ = self.more.read();
    }
}

fn lock(marks: &Mutex<Marks>) -> MutexGuard<'_, Marks> {
    marks.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{SessionId, Token};

    fn mounted(id: u32, parent: u32, minor: u64, point: &str) -> Mounted {
        Mounted {
            id,
            parent,
            device: format!("7:{minor}").parse().unwrap(),
            root: "/".to_owned(),
            point: point.to_owned(),
            is_shared: true,
            is_read_only: false,
            source: format!("/dev/loop{minor}"),
        }
    }

    #[test]
    fn every_way_in_which_a_mount_is_lost_is_told_apart() {
        let table = vec![mounted(1, 0, 0, "/"), mounted(2, 1, 1, "/srv/x")];
        let mark = Mark::of(&table, "/srv/x").unwrap();
        assert_eq!((mark.trouble(&table), Mark::of(&table, "/srv")), (None, None));
        let told = |change: &dyn Fn(&mut Vec<Mounted>)| {
            let mut table = table.clone();
            change(&mut table);
            mark.trouble(&table).unwrap_or_default()
        };
        assert!(told(&|table| drop(table.pop())).contains("was unmounted"));
        let by_another = |table: &mut Vec<Mounted>| table[1].device = "7:5".parse().unwrap();
        assert!(told(&by_another).contains("was unmounted"), "its number was given to another mount");
        assert!(told(&|table| table[1].point = "/srv/y".to_owned()).contains("was moved to /srv/y"));
        let over_it = told(&|table| table.push(mounted(3, 2, 2, "/srv/x")));
        assert!(over_it.contains("/dev/loop2 was mounted over /srv/x, at /srv/x"), "{over_it}");
        assert!(told(&|table| table.push(mounted(3, 1, 2, "/srv"))).contains("over /srv/x, at /srv,"));
        assert!(told(&|table| table[1].is_read_only = true).contains("is no longer writable"));
    }

    #[test]
    fn a_mount_with_the_number_of_the_lost_one_is_told_when_it_is_lost_too() {
        let (mut watch, losses) = watch().unwrap();
        let place = Place {
            package: "testpkg1".parse().unwrap(),
            resource: "data".parse().unwrap(),
            token: Token(1),
            session: SessionId::NONE,
        };
        let gone = Mark::of(&[mounted(u32::MAX, 1, 1, "/srv/x")], "/srv/x").unwrap();
        for time in ["first", "second"] {
            watch.add(place.clone(), gone.clone()).unwrap();
            let mut rings = [PollFd::new(losses.as_fd(), PollFlags::POLLIN)];
            assert_eq!(poll(&mut rings, 20_000_u16), Ok(1), "the {time} loss");
            assert_eq!(losses.next(), Some((place.clone(), "/srv/x was unmounted by another process".to_owned())));
            assert_eq!(losses.next(), None);
        }
    }

    #[test]
    fn what_was_mounted_read_only_is_as_it_was() {
        let mut table = vec![mounted(1, 0, 0, "/"), mounted(2, 1, 1, "/srv/x")];
        table[1].is_read_only = true;
        assert_eq!(Mark::of(&table, "/srv/x").unwrap().trouble(&table), None);
    }
}
