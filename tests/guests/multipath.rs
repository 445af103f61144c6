//! Reservations through multipath maps, where each path has its own registration and paths fail and recover.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::libc;
use pkgctl::engine::{ClusterId, NodeId, Token};
use pkgctl::host::pr::BlockDevice;
use pkgctl::lab::wait_until;
use pkgctl::resource::reservation::{Abort, Policy, ReservationKey, Reservations, give_up, take};

use crate::bench::{self, Bench};
use crate::disk::{BLOCK, Disk};
use crate::facts::Facts;
use crate::lun::{BYTES, LunPath};
use crate::machine::{dmsetup, load};
use crate::writers::{FILESYSTEM_BLOCKS, RAW_BLOCK, Rogue};

const POLICY: Policy = Policy { abort: Abort::No, preempt_foreign: false };
/// The number of the LUN under test.
const LUN: u8 = 2;
const PATHS: u8 = 8;
/// The other node's only path.
const OTHER: u8 = PATHS + 1;
/// The map that the package uses.
const DEVICE: &str = "/dev/mapper/mine";
const MOUNT: &str = "/srv/paths";
const TOKENS_AHEAD: u64 = 1 << 30;
/// How long to observe when asserting that an event does not occur.
const QUIET: Duration = Duration::from_secs(5);

fn key(node: u64, token: u64) -> ReservationKey {
    ReservationKey::of(ClusterId(77), NodeId(node), Token(token)).unwrap()
}

fn is_refused(disk: &Path) -> bool {
    Disk::open(disk).write(RAW_BLOCK, 1).is_err_and(|e| e.raw_os_error() == Some(libc::EBADE))
}

/// A multipath map of the LUN, created as multipathd would.
struct Map {
    name: &'static str,
    device: PathBuf,
}

impl Map {
    fn over(name: &'static str, paths: &[LunPath]) -> Self {
        for module in ["dm_mod", "dm_multipath", "dm_round_robin"].iter() {
            load(module, &[]);
        }
        let map = Self { name, device: Path::new("/dev/mapper").join(name) };
        dmsetup(&["create", name, "--uuid", &format!("mpath-{name}"), "--table", &table(paths)]);
        map
    }

    /// Whether the path is active in the map.
    fn uses(&self, path: &LunPath) -> bool {
        let status = dmsetup(&["status", self.name]);
        status.contains(&format!("{} A", number(path)))
    }

    fn remove(self) {
        dmsetup(&["remove", "--retry", self.name]);
    }
}

/// The device number as `MAJOR:MINOR`.
fn number(path: &LunPath) -> String {
    let name = path.disk.file_name().unwrap().to_str().unwrap();
    fs::read_to_string(format!("/sys/block/{name}/dev")).unwrap().trim().to_owned()
}

/// A table with all paths in one round-robin group that switches after every request.
fn table(paths: &[LunPath]) -> String {
    let entries: Vec<String> = paths.iter().map(|path| format!("{} 1", number(path))).collect();
    format!("0 {} multipath 0 0 1 1 round-robin 0 {} 1 {}", BYTES / 512, paths.len(), entries.join(" "))
}

pub fn run(facts: &Facts) {
    let paths: Vec<LunPath> = (1..=PATHS).map(|path| LunPath::to(LUN, path)).collect();
    let other = LunPath::to(LUN, OTHER).disk;
    without_a_cluster(facts, &paths, &other);
    as_a_package(facts, &paths, &other);
}

/// Calls the reservation code directly on a map with eight paths.
fn without_a_cluster(facts: &Facts, paths: &[LunPath], other: &Path) {
    let map = Map::over("eight", paths);
    let mut by_other = BlockDevice::open(other).unwrap();
    let all_write = |paths: &[LunPath]| paths.iter().all(|path| Disk::open(&path.disk).write(RAW_BLOCK, 1).is_ok());

    let mut device = BlockDevice::open(&map.device).unwrap();
    take(&mut device, key(1, 10), POLICY).unwrap();
    assert!(all_write(paths) && is_refused(other));
    give_up(&mut device, key(1, 10)).unwrap();
    assert_eq!((by_other.keys().unwrap(), by_other.reservation().unwrap()), (vec![], None));
    facts.shown("taken over eight paths every one of them writes; given up, no registration is left over any");

    paths[0].cut(true);
    let mut device = BlockDevice::open(&map.device).unwrap();
    take(&mut device, key(1, 11), POLICY).unwrap();
    assert!(all_write(&paths[1..]) && is_refused(other));
    facts.shown("with a dead path in the map the LUN is taken over the seven others");

    // Fail the path that holds the reservation, and two other registered paths.
    paths[0].cut(false);
    paths[1..4].iter().for_each(|path| path.cut(true));
    let mut device = BlockDevice::open(&map.device).unwrap();
    give_up(&mut device, key(1, 11)).unwrap();
    assert_eq!((by_other.keys().unwrap(), by_other.reservation().unwrap()), (vec![], None));
    paths[1..4].iter().for_each(|path| path.cut(false));
    facts.shown("given up while three paths are dead, nothing is left registered over those either");

    take(&mut BlockDevice::open(&map.device).unwrap(), key(1, 12), POLICY).unwrap();
    take(&mut by_other, key(2, 13), POLICY).unwrap();
    assert!(paths.iter().all(|path| is_refused(&path.disk)));
    by_other.clear(key(2, 13).heir()).unwrap();
    facts.shown("the next owner's preemption ends every path of the old one (EBADE)");
    drop(device);
    map.remove();
}

/// Runs a package whose filesystem is on a map with eight paths.
fn as_a_package(facts: &Facts, paths: &[LunPath], other: &Path) {
    let size = FILESYSTEM_BLOCKS.to_string();
    let made = Command::new("mkfs.ext4").args(["-q", "-F", "-b", &BLOCK.to_string()]).arg(other).arg(size).status();
    assert!(made.unwrap().success(), "mkfs.ext4");
    let bench = Bench::founded_with(&["n1"], "wan", bench::agent).expect("a lab");
    let record = bench.lab.scratch().join("paths.record");
    let file = bench.lab.scratch().join("testpkg1.toml");
    fs::write(&file, definition(&record)).unwrap();
    let lines = || fs::read_to_string(&record).map_or(0, |text| text.lines().count());
    let grows = || {
        let before = lines();
        bench.until("the program writes", || lines() > before + 5);
    };
    let mut by_other = BlockDevice::open(other).unwrap();
    facts.noted("a cluster of one");

    bench.ctl("n1", &["init", "testpkg1", "-f", file.to_str().unwrap()]);
    bench.ctl("n1", &["run", "testpkg1", "--no-wait"]);
    bench.until("status says what is waited for", || {
        bench.ctl("n1", &["status", "testpkg1"]).contains(&format!("waiting for {DEVICE} to appear"))
    });
    facts.noted("waits");
    let map = Map::over("mine", paths);
    grows();
    facts.shown(
        "soon after a boot a LUN that is not there yet is waited for, which status says, and the package starts",
    );

    bench.ctl("n1", &["stop", "testpkg1", "--everywhere"]);
    assert_eq!((by_other.keys().unwrap(), by_other.reservation().unwrap()), (vec![], None));
    facts.shown("stopped, the package leaves no registration over any of its eight paths");

    paths[0].cut(true);
    bench.ctl("n1", &["run", "testpkg1"]);
    grows();
    assert!(!map.uses(&paths[0]), "written over without a registration");
    facts.shown("it starts with a dead path in the map, which is not used");

    paths[0].cut(false);
    bench.until("the path is used again", || map.uses(&paths[0]));
    Disk::open(&paths[0].disk).write(RAW_BLOCK, 2).unwrap();
    paths[1..].iter().for_each(|path| path.cut(true));
    grows();
    facts
        .shown("the path comes back, is registered and used; with all others dead the program writes on over it alone");
    facts.noted(
        bench.ctl("n1", &["logs", "testpkg1"]).lines().find(|line| line.contains("recover")).unwrap_or_default(),
    );
    paths[1..].iter().for_each(|path| path.cut(false));
    // Reinstate the recovered paths, as multipathd would.
    paths[1..].iter().for_each(|path| drop(dmsetup(&["message", map.name, "0", "reinstate_path", &number(path)])));

    // While the node is frozen, another node takes the LUN, one path fails and recovers, and a new path appears.
    let raw = Rogue::start(&bench.lab, "n1", "raw", map.device.to_str().unwrap());
    let rogues = raw.processes(&bench.lab, "n1");
    bench.lab.freeze(&rogues).unwrap();
    let (_, ours) = bench.lab.freeze_ours("n1").unwrap();
    paths[1].cut(true);
    // A token higher than any that this one-node cluster will assign.
    let newer = ReservationKey(by_other.keys().unwrap()[0].0 + TOKENS_AHEAD);
    take(&mut by_other, newer, POLICY).unwrap();
    paths[1].cut(false);
    let late = LunPath::to(LUN, OTHER + 1);
    bench.lab.thaw(&rogues).unwrap();
    bench.lab.thaw(&ours).unwrap();
    let is_refused_everywhere = || paths.iter().chain([&late]).all(|path| is_refused(&path.disk));
    let written = wait_until(QUIET, || (!is_refused_everywhere()).then_some(()));
    assert_eq!(written, None, "the old owner writes after the next has taken the LUN");
    assert_eq!(by_other.keys().unwrap(), [newer.heir()]);
    raw.end();
    facts.shown(
        "a frozen owner that thaws after the next one has taken the LUN is refused over each path, and registers none",
    );
}

fn definition(record: &Path) -> String {
    let own = std::env::current_exe().unwrap();
    format!(
        "name = \"testpkg1\"\nnodes = [\"n1\"]\n\n[[resource]]\nkind = \"lun\"\ndevice = {DEVICE:?}\nabort = false\nstart_timeout = \"5m\"\n\n\
         [[resource]]\nkind = \"filesystem\"\ndevice = {DEVICE:?}\nmount = {MOUNT:?}\ntype = \"ext4\"\n\n[[resource]]\n\
         kind = \"program\"\nname = \"writer\"\ncommand = [{own:?}, \"writer\", \"program\", \"{MOUNT}/lines\", {record:?}]\n"
    )
}
