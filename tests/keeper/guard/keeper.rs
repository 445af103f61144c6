//! A minimal keeper that tests can freeze, thaw and kill: the address worker with a simulated lease. It is this test
//! binary, re-executed to run only [`child`].

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use pkgctl::engine::base::profile::lease_length;
use pkgctl::engine::{HolderTime, SessionId, Token};
use pkgctl::keeper::ip::{AddressAction, Clock, IpEvent, IpWorker, Lease, Order, Setup};
use pkgctl::keeper_protocol::Place;
use pkgctl::package::{IpResource, Millis, PackageName, ResourceName};

use crate::ask::now;

/// The environment variable that passes the run directory to the child.
const CHILD: &str = "PKGCTL_GUARD_KEEPER";
/// Far more than any machine takes; only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(20);

pub struct Keeper {
    child: Child,
    orders: ChildStdin,
    lines: mpsc::Receiver<String>,
    seen: VecDeque<String>,
}

impl Keeper {
    /// Starts the process in this thread's network namespace. It has no lease until the `lease` order, and then renews
    /// it while it runs.
    pub fn start(run: &Path) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("this test's executable"));
        command.args(["guard::keeper_process", "--exact", "--ignored", "--nocapture", "--test-threads=1"]);
        command.env(CHILD, run).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("a keeper process");
        let (send, lines) = mpsc::channel();
        let output = BufReader::new(child.stdout.take().expect("its output"));
        thread::spawn(move || {
            output.lines().map_while(Result::ok).filter(|l| l.contains("event ")).try_for_each(|l| send.send(l))
        });
        let orders = child.stdin.take().expect("its input");
        Self { child, orders, lines, seen: VecDeque::new() }
    }

    pub fn order(&mut self, order: &str) {
        writeln!(self.orders, "{order}").expect("the keeper reads");
    }

    /// Takes an address over and waits until it is up.
    pub fn up(&mut self, package: &str, address: &str) {
        self.order(&format!("up {package} {address}"));
        self.expect(&format!("done up {package}/{address}"));
    }

    /// Waits for an event that contains `text`; events before it stay for later.
    pub fn expect(&mut self, text: &str) -> String {
        if let Some(at) = self.seen.iter().position(|line| line.contains(text)) {
            return self.seen.remove(at).expect("it is there");
        }
        // One deadline for all lines: a keeper that renews its lease never stops printing.
        let deadline = now() + PATIENCE;
        loop {
            match self.lines.recv_timeout(deadline.since(now())) {
                Ok(line) if line.contains(text) => return line,
                Ok(line) => self.seen.push_back(line),
                Err(_) => panic!("no event with '{text}'; seen: {:#?}", self.seen),
            }
        }
    }

    /// Events so far that contain `text`.
    pub fn seen(&mut self, text: &str) -> Vec<&str> {
        self.seen.extend(self.lines.try_iter());
        self.seen.iter().map(String::as_str).filter(|line| line.contains(text)).collect()
    }

    /// The number of events so far that contain `text`.
    pub fn count(&mut self, text: &str) -> usize {
        self.seen(text).len()
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).expect("a pid"))
    }

    /// Stops all its threads, and returns an upper bound on its last clock reading.
    pub fn freeze(&self) -> HolderTime {
        kill(self.pid(), Signal::SIGSTOP).expect("it can be stopped");
        match waitpid(self.pid(), Some(WaitPidFlag::WUNTRACED)) {
            Ok(WaitStatus::Stopped(..)) => now(),
            other => panic!("the keeper did not stop: {other:?}"),
        }
    }

    pub fn thaw(&self) {
        kill(self.pid(), Signal::SIGCONT).expect("it can be continued");
    }

    pub fn kill(mut self) {
        self.child.kill().expect("it can be killed");
        self.child.wait().expect("it is ours");
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn place(package: &str, resource: &str) -> Place {
    Place {
        package: PackageName::new(package).expect("a name"),
        resource: ResourceName::new(resource.replace(':', "_")).expect("a name"),
        token: Token(7),
        session: SessionId(3),
    }
}

/// How far `advance` orders have moved the child's clock ahead of the kernel's.
static ADVANCED_MS: AtomicU64 = AtomicU64::new(0);

fn child_now() -> HolderTime {
    now() + Duration::from_millis(ADVANCED_MS.load(Ordering::SeqCst))
}

/// How the lease is simulated.
#[derive(Clone, Copy)]
enum Feed {
    None,
    /// Renewed continuously, but never after it has expired (rule 8a).
    Renewed(Millis, HolderTime),
    Fixed,
}

/// The child's main function. Returns immediately in any other process.
pub fn child() {
    let Some(run) = std::env::var_os(CHILD) else { return };
    let setup = Setup {
        clock: Clock::reading(child_now),
        record: Path::new(&run).join("addresses.json"),
        on_thread: Arc::new(|_| {}),
    };
    let worker = IpWorker::start(setup).expect("the worker starts");
    let (send, orders) = mpsc::channel();
    thread::spawn(move || std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| send.send(line)));
    let mut feed = Feed::None;
    loop {
        feed = renew(&worker, feed);
        poll(&mut [PollFd::new(worker.as_fd(), PollFlags::POLLIN)], 10_u16).expect("poll");
        while let Some(event) = worker.next_event() {
            println!("event {}", words(&event));
        }
        loop {
            match orders.try_recv() {
                Ok(line) => feed = obey(&worker, &line, feed),
                Err(mpsc::TryRecvError::Empty) => break,
                Err(mpsc::TryRecvError::Disconnected) => return,
            }
        }
    }
}

fn renew(worker: &IpWorker, feed: Feed) -> Feed {
    match feed {
        Feed::Renewed(_, until) if child_now() >= until => {
            worker.order(Order::SetLease(None)).expect("taken");
            Feed::None
        }
        Feed::Renewed(ttl, _) => {
            let until = child_now() + lease_length(ttl);
            worker.order(Order::SetLease(Some(Lease { until, ttl }))).expect("taken");
            Feed::Renewed(ttl, until)
        }
        Feed::None | Feed::Fixed => feed,
    }
}

fn obey(worker: &IpWorker, line: &str, feed: Feed) -> Feed {
    let words: Vec<&str> = line.split_whitespace().collect();
    let order = match words[..] {
        ["lease", ttl_ms] => {
            let ttl = Millis(ttl_ms.parse().expect("a ttl"));
            return renew(worker, Feed::Renewed(ttl, HolderTime(u64::MAX)));
        }
        ["until", ttl_ms, from_now_ms] => {
            let until = child_now() + Millis(from_now_ms.parse().expect("a time")).duration();
            let lease = Lease { until, ttl: Millis(ttl_ms.parse().expect("a ttl")) };
            worker.order(Order::SetLease(Some(lease))).expect("taken");
            return Feed::Fixed;
        }
        ["advance", ms] => {
            ADVANCED_MS.fetch_add(ms.parse().expect("a time"), Ordering::SeqCst);
            return feed;
        }
        ["none"] => {
            worker.order(Order::SetLease(None)).expect("taken");
            return Feed::None;
        }
        ["up", package, address] => up(package, address, crate::scene::DEVICE),
        ["up", package, address, device] => up(package, address, device),
        ["adopt", package, address] => {
            Order::Adopt(vec![(place(package, address), resource(address, crate::scene::DEVICE))])
        }
        ["down", package, address] => Order::Down { place: place(package, address) },
        ["announce"] => Order::Announce,
        ["clean"] => Order::CleanAll,
        _ => panic!("no such order: {line}"),
    };
    worker.order(order).expect("the order is taken");
    feed
}

fn up(package: &str, address: &str, device: &str) -> Order {
    Order::Up { place: place(package, address), ip: resource(address, device), vacated: false }
}

fn resource(address: &str, device: &str) -> IpResource {
    let ip: std::net::IpAddr = address.parse().expect("an address");
    IpResource { address: ip, prefix: if ip.is_ipv4() { 24 } else { 64 }, device: device.into() }
}

fn words(event: &IpEvent) -> String {
    let at = |place: &Place| format!("{}/{}", place.package, place.resource.as_str().replace('_', ":"));
    let act = |act: &AddressAction| match act {
        AddressAction::Up => "up",
        AddressAction::Down => "down",
    };
    match event {
        IpEvent::Done { place, act: a } => format!("done {} {}", act(a), at(place)),
        IpEvent::Failed { place, act: a, why } => format!("failed {} {}: {why}", act(a), at(place)),
        IpEvent::Set { place } => format!("set {}", at(place)),
        IpEvent::Lapsed { place, why } => format!("lapsed {}: {why}", at(place)),
        IpEvent::Cleaned(Ok(())) => "cleaned".into(),
        IpEvent::Cleaned(Err(why)) => format!("unclean: {why}"),
        IpEvent::DeadInterfaces(dead) => format!("dead {dead:?}"),
        IpEvent::Contested(contested) => format!("contested {contested:?}"),
        IpEvent::Note { text, .. } => format!("note {text}"),
    }
}
