//! Random faults against a replicated database under write load. `PKGCTL_SOAK_FAULTS` and `PKGCTL_SOAK_SEED` adjust the run.

use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::lab::{CLIENT, Database, Direction, LabSpec, Moment, wait_until};

use super::bench::PATIENCE;
use super::postgresql::{Pair, copy};

/// Each promotion starts a timeline with a WAL segment of its own.
const DISK_BYTES: u64 = 2 << 30;
const COPIES: [&str; 2] = ["n1", "n2"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerOff,
    Partition,
    Freeze,
    KillServer,
    KillAgent,
    PowerOffAll,
    Wipe,
    FullDisk,
}

/// These can overlap in any way without destroying the last copy.
const TRANSIENT: [Fault; 6] =
    [Fault::PowerOff, Fault::Partition, Fault::Freeze, Fault::KillServer, Fault::KillAgent, Fault::PowerOffAll];

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 32) % bound
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[usize::try_from(self.below(from.len() as u64)).unwrap()]
    }

    /// Up to twice the lease, so that the next step can fall into a takeover, a promotion or a rewind.
    fn pause(&mut self) {
        wait_until(Duration::from_millis(self.below(3000)), || None::<()>);
    }
}

/// Runs a command beside a node's data directory, which is visible only inside the lab.
fn on_disk(pair: &Pair, node: &str, command: &str) -> String {
    let disk = Database::directory(pair.bench.lab.place(node)).with_file_name("");
    let script = format!("cd '{}' && {command}", disk.display());
    let ran = pair.bench.lab.run_in(CLIENT, &["sh", "-c", &script], PATIENCE).unwrap();
    assert!(ran.success(), "{script}: {}", ran.stderr);
    ran.stdout
}

/// Keeps a fault in place while `meanwhile` runs.
fn inject(pair: &Pair, fault: Fault, node: &str, meanwhile: impl FnOnce()) {
    let lab = &pair.bench.lab;
    match fault {
        Fault::PowerOff | Fault::PowerOffAll | Fault::Wipe => {
            let nodes = if matches!(fault, Fault::PowerOffAll) { &["n1", "n2", "n3"][..] } else { &[node] };
            nodes.iter().for_each(|node| _ = lab.power_off(node).unwrap());
            if matches!(fault, Fault::Wipe) {
                on_disk(pair, node, "rm -r main");
            }
            meanwhile();
            nodes.iter().for_each(|node| _ = lab.power_on(node).unwrap());
        }
        Fault::Partition => {
            lab.cut(node, Direction::Both).unwrap();
            meanwhile();
            lab.heal(node).unwrap();
        }
        Fault::Freeze => {
            let (_, frozen) = lab.freeze_ours(node).unwrap();
            meanwhile();
            lab.thaw(&frozen).unwrap();
        }
        Fault::KillServer => {
            pair.postmaster(node).inspect(|postmaster| _ = postmaster.send(Signal::SIGKILL).unwrap());
            meanwhile();
        }
        Fault::KillAgent => {
            let all = lab.processes(node).unwrap();
            let agents = all.iter().filter(|process| process.argv.iter().any(|word| word == "agent"));
            agents.for_each(|agent| _ = agent.send(Signal::SIGKILL).unwrap());
            meanwhile();
        }
        Fault::FullDisk => {
            on_disk(pair, node, "! cat /dev/zero >filler");
            // The next WAL segment has no room. The primary may already be gone.
            COPIES.iter().for_each(|node| drop(pair.sql(node, "SELECT pg_switch_wal()")));
            meanwhile();
            on_disk(pair, node, "rm filler");
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_no_acknowledged_write_is_lost_in_random_faults() {
    let small = |spec| COPIES.iter().fold(spec, |spec: LabSpec, node| spec.small(node, "database", DISK_BYTES));
    let Some(pair) = Pair::with("default", "keep_wal = \"64MB\"\n", small) else { return };
    let seed = number("PKGCTL_SOAK_SEED").unwrap_or(Moment::now().0);
    let (mut random, mut injected) = (Random(seed), 0);
    while injected < number("PKGCTL_SOAK_FAULTS").unwrap_or(200) {
        let kinds = [&TRANSIENT[..], &[Fault::Wipe, Fault::FullDisk]].concat();
        let faults = [(random.pick(&kinds), random.pick(&COPIES)), (random.pick(&TRANSIENT), random.pick(&COPIES))];
        eprintln!("seed {seed}, after {injected} faults and {} writes: {faults:?}", pair.writer.acknowledged().len());
        // The second fault hits the recovery from the first.
        for (fault, node) in faults {
            inject(&pair, fault, node, || random.pause());
            random.pause();
            injected += 1;
        }
        let is_in_sync = |node: &&str| copy(&pair.bench, node)["status"] == "in_sync";
        pair.bench.until("both copies are in sync, and the client has lost nothing", || {
            let since = Moment::now();
            let is_written = || wait_until(Duration::from_secs(1), || pair.writer.has_written(since, 3).then_some(()));
            COPIES.iter().all(is_in_sync)
                && is_written().is_some()
                && COPIES.iter().all(is_in_sync)
                && pair.has_lost_nothing()
        });
        let used = COPIES.map(|node| on_disk(&pair, node, "rm -rf main.old-* && df -m --output=used . | tail -n 1"));
        eprintln!("MB in use: {}", used.map(|used| used.trim().to_owned()).join(", "));
    }
    eprintln!("{injected} faults, {} acknowledged writes, none lost", pair.writer.acknowledged().len());
}
