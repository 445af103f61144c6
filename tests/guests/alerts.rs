//! Tests the alerts for a slewed clock and a slow disk, two faults that cannot be injected on a shared host. A real
//! Prometheus with the shipped rules must fire each alert and resolve it when the fault ends.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, ExitCode};

use pkgctl::lab::LabNode;

use crate::bench::{self, Bench};
use crate::facts::Facts;
use crate::machine::{dmsetup, load};
use crate::prometheus::Prometheus;

/// The RAM disk that holds the node's state, behind a dm-delay device.
const MEMORY: &str = "/dev/ram0";
const MEMORY_KIB: u64 = 256 << 10;
const NAME: &str = "slow";
const DEVICE: &str = "/dev/mapper/slow";
/// The delay of each block write. Persisting a change takes two or three sequential writes.
const DELAY_MS: u32 = 200;
/// The kernel's tick length in microseconds, at 100 ticks per second. `SLEWED` is 5 % off.
const TICK: u32 = 10_000;
const SLEWED: [u32; 2] = [9_500, 10_500];

const CLOCK: &str = "PkgctlClockSkew";
const DISK: &str = "PkgctlDiskSlow";

pub fn run(facts: &Facts) {
    disk();
    let bench = Bench::founded_with(&["n1"], "wan", agent).expect("a lab");
    let own = std::env::current_exe().unwrap();
    let get = [own.to_str().unwrap(), "get"];
    let Some(prometheus) = Prometheus::start(&bench, &["n1"], "2s", &get) else {
        facts.noted("SKIPPED guests::alerts: there is no Prometheus where this image was made; install prometheus");
        return;
    };
    bench.until("the node is scraped", || prometheus.number("sum(up)") == Some(1.0));
    clock(facts, &bench, &prometheus);
    slow_disk(facts, &bench, &prometheus);
}

/// Prints the body of an HTTP GET response.
pub fn get(url: &str) -> ExitCode {
    let (address, path) = url.strip_prefix("http://").and_then(|url| url.split_once('/')).expect("http://ADDRESS/PATH");
    let mut answer = String::new();
    let asked = TcpStream::connect(address).and_then(|mut stream| {
        write!(stream, "GET /{path} HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut answer)
    });
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body);
    match (asked, body) {
        (Ok(_), Some(body)) => {
            println!("{body}");
            ExitCode::SUCCESS
        }
        (asked, _) => {
            eprintln!("{url}: {asked:?}");
            ExitCode::FAILURE
        }
    }
}

fn disk() {
    load("brd", &["rd_nr=1", &format!("rd_size={MEMORY_KIB}")]);
    load("dm_delay", &[]);
    dmsetup(&["create", NAME, "--table", &table(0)]);
    let made = Command::new("mkfs.ext4").args(["-q", DEVICE]).status().unwrap();
    assert!(made.success(), "mkfs.ext4");
}

/// A dm-delay table that delays only writes.
fn table(millis: u32) -> String {
    format!("0 {} delay {MEMORY} 0 0 {MEMORY} 0 {millis}", MEMORY_KIB * 2)
}

fn delay(millis: u32) {
    dmsetup(&["reload", NAME, "--table", &table(millis)]);
    dmsetup(&["suspend", NAME]);
    dmsetup(&["resume", NAME]);
}

/// The command line of an agent whose state is on the delayed disk.
fn agent(place: &LabNode) -> Vec<String> {
    let state = place.disk.join("var/lib/pkgctl").display().to_string();
    std::fs::create_dir_all(&state).unwrap();
    // Mount in the node's namespace, and only once, because the node's init reruns this command when the agent exits.
    let line = format!("[ -e $0/lost+found ] || {{ mount -t ext4 {DEVICE} $0 && chmod 700 $0; }}; exec \"$@\"");
    ["/bin/sh".to_owned(), "-c".to_owned(), line, state].into_iter().chain(bench::plain(place)).collect()
}

fn clock(facts: &Facts, bench: &Bench, prometheus: &Prometheus) {
    let is_healthy =
        || prometheus.number("pkgctl_clock_skew_ratio") == Some(0.0) && !prometheus.firing().contains_key(CLOCK);
    bench.until("the clock runs evenly", is_healthy);
    for tick in SLEWED {
        set_tick(tick);
        let summary = Cell::default();
        bench.until(CLOCK, || prometheus.firing().remove(CLOCK).map(|said| summary.set(said)).is_some());
        facts.shown(format_args!("with a tick of {tick} µs in place of {TICK} {CLOCK} fires: {}", summary.take()));
        set_tick(TICK);
        bench.until("the clock runs evenly again", is_healthy);
    }
    facts.shown(format_args!("{CLOCK} ends once the clock runs evenly"));
}

/// Slews this machine's clock as ntpd and chronyd do.
fn set_tick(tick: u32) {
    let done = Command::new("/bin/busybox").args(["adjtimex", "-q", "-t", &tick.to_string()]).status().unwrap();
    assert!(done.success(), "adjtimex: {done}");
}

fn slow_disk(facts: &Facts, bench: &Bench, prometheus: &Prometheus) {
    let written = Cell::new(0);
    let write = || {
        written.set(written.get() + 1);
        assert_eq!(bench.request("n1", "PUT", "/v1/kv/key", &written.get().to_string()), Some(200));
    };
    let slowest = || prometheus.number("histogram_quantile(0.99,rate(pkgctl_store_sync_seconds_bucket[5m]))");
    let is_healthy = || slowest().is_some() && !prometheus.firing().contains_key(DISK);
    bench.until("writes are kept in time", || {
        write();
        is_healthy()
    });
    delay(DELAY_MS);
    let summary = Cell::default();
    bench.until(DISK, || {
        write();
        prometheus.firing().remove(DISK).map(|said| summary.set(said)).is_some()
    });
    facts.shown(format_args!("with {DELAY_MS} ms more for each block written {DISK} fires: {}", summary.take()));
    delay(0);
    // The rule allows for one slow write in a hundred.
    bench.until("writes are kept in time again", || {
        (0..100).for_each(|_| write());
        is_healthy()
    });
    facts.shown(format_args!("{DISK} ends once writes are kept in time again"));
}
