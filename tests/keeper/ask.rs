//! Probes of a floating address. Each probe records when it was *sent* and waits for its own reply, so results do not
//! depend on how late a loaded machine reads the reply.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use pkgctl::engine::HolderTime;
use pkgctl::host::netlink::route::Route;
use pkgctl::host::tap::{Hears, Tap};
use std::os::fd::AsFd;

use super::scene::{DEVICE, until};

pub const PORT: u16 = 7;
/// Timeout of a probe.
const WAIT: Duration = Duration::from_millis(40);
/// Timeout of a probe that must succeed, even on a very slow machine.
const PATIENCE: Duration = Duration::from_secs(10);

/// Starts UDP and TCP echo servers on `ip`. Call this in the node's namespace once the address is up.
pub fn serve(ip: IpAddr) {
    let udp = UdpSocket::bind((ip, PORT)).expect("the address is here");
    thread::spawn(move || {
        let mut bytes = [0; 64];
        while let Ok((length, from)) = udp.recv_from(&mut bytes) {
            // The send fails if the guard drops the packet.
            let _ = udp.send_to(&bytes[..length], from);
        }
    });
    let tcp = TcpListener::bind((ip, PORT)).expect("the address is here");
    thread::spawn(move || {
        for stream in tcp.incoming().map_while(Result::ok) {
            thread::spawn(move || {
                let (mut reader, mut writer) = (&stream, &stream);
                std::io::copy(&mut reader, &mut writer)
            });
        }
    });
}

/// Sends the probe with the given number, and returns whether it was answered.
pub type Probe = Box<dyn FnMut(u64) -> bool + Send>;

/// Probes by UDP echo.
pub fn by_udp(ip: IpAddr) -> Probe {
    by_udp_within(WAIT, any_for(ip), ip)
}

/// Like [`by_udp`], but waits so long that only a dropped datagram fails.
pub fn by_udp_patiently(ip: IpAddr) -> Probe {
    by_udp_within(PATIENCE, any_for(ip), ip)
}

/// Like [`by_udp_patiently`], with a given source address.
pub fn by_udp_from(from: IpAddr, ip: IpAddr) -> Probe {
    by_udp_within(PATIENCE, from, ip)
}

fn any_for(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn by_udp_within(patience: Duration, from: IpAddr, ip: IpAddr) -> Probe {
    let socket = UdpSocket::bind((from, 0)).expect("a socket");
    let to = SocketAddr::new(ip, PORT);
    socket.set_read_timeout(Some(patience)).expect("a timeout");
    Box::new(move |n| {
        // The guard rejects a local client's send immediately.
        if socket.send_to(&n.to_be_bytes(), to).is_err() {
            return false;
        }
        let mut answer = [0; 8];
        while let Ok((8, _)) = socket.recv_from(&mut answer) {
            if answer == n.to_be_bytes() {
                return true;
            }
        }
        false
    })
}

/// Probes by echo over an established TCP connection.
pub fn by_established_tcp(ip: IpAddr) -> Probe {
    let mut stream = TcpStream::connect((ip, PORT)).expect("a connection");
    stream.set_nodelay(true).expect("no delay");
    stream.set_read_timeout(Some(WAIT)).expect("a timeout");
    let mut buffer: Vec<u8> = Vec::new();
    Box::new(move |n| {
        if stream.write_all(&n.to_be_bytes()).is_err() {
            return false;
        }
        loop {
            // Skip replies to earlier probes.
            while let Some(answer) = buffer.first_chunk::<8>().copied() {
                buffer.drain(..8);
                if answer == n.to_be_bytes() {
                    return true;
                }
            }
            let mut bytes = [0; 64];
            match stream.read(&mut bytes) {
                Ok(length) if length > 0 => buffer.extend(&bytes[..length]),
                Ok(_) | Err(_) => return false,
            }
        }
    })
}

/// Probes by opening a TCP connection.
pub fn by_new_tcp(ip: IpAddr) -> Probe {
    Box::new(move |_| TcpStream::connect_timeout(&SocketAddr::new(ip, PORT), WAIT).is_ok())
}

/// Probes by ARP or neighbour discovery.
pub fn by_neighbour(ip: IpAddr) -> Probe {
    by_neighbour_on(DEVICE, ip)
}

/// Like [`by_neighbour`], on a given interface.
pub fn by_neighbour_on(device: &str, ip: IpAddr) -> Probe {
    let link = Route::open().expect("a route socket").link(device).expect("links").expect("the interface");
    let tap = Tap::open(link.index, ip, Hears::BeforeTheGuard).expect("a tap");
    Box::new(move |_| {
        while let Ok(Some(_)) = tap.claimant(64, |_| false) {}
        tap.probe().expect("the link takes a probe");
        let mut fds = [PollFd::new(tap.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, u16::try_from(WAIT.as_millis()).expect("short")).expect("poll");
        matches!(tap.claimant(64, |_| false), Ok(Some(_)))
    })
}

/// The send time and result of every probe.
pub struct ProbeLog {
    pub way: &'static str,
    pub probes: Vec<(HolderTime, bool)>,
}

impl ProbeLog {
    pub fn answered(&self, from: HolderTime, to: HolderTime) -> usize {
        self.probes.iter().filter(|(sent, yes)| *yes && (from..to).contains(sent)).count()
    }

    pub fn sent(&self, from: HolderTime, to: HolderTime) -> usize {
        self.probes.iter().filter(|(sent, _)| (from..to).contains(sent)).count()
    }

    pub fn last_answered(&self) -> Option<HolderTime> {
        self.probes.iter().rev().find(|(_, yes)| *yes).map(|(sent, _)| *sent)
    }
}

/// A thread that probes continuously, in the network namespace of the thread that starts it.
pub struct Prober {
    stop: mpsc::Sender<()>,
    thread: thread::JoinHandle<()>,
    log: Arc<Mutex<ProbeLog>>,
}

impl Prober {
    pub fn start(way: &'static str, mut ask: Probe) -> Self {
        let (stop, stopped) = mpsc::channel();
        let log = Arc::new(Mutex::new(ProbeLog { way, probes: Vec::new() }));
        let shared = Arc::clone(&log);
        let thread = thread::spawn(move || {
            for n in 0.. {
                let sent = now();
                let answered = ask(n);
                shared.lock().unwrap().probes.push((sent, answered));
                // Pause between probes, unless `finish` is called.
                if stopped.recv_timeout(Duration::from_millis(2)) != Err(mpsc::RecvTimeoutError::Timeout) {
                    break;
                }
            }
        });
        Self { stop, thread, log }
    }

    /// Waits until a probe has been answered.
    pub fn await_answer(&self) {
        let way = self.log.lock().unwrap().way;
        until(&format!("{way} is answered"), || self.log.lock().unwrap().last_answered().is_some());
    }

    /// Waits for the result of a probe that was sent at `from` or later.
    pub fn await_probe(&self, from: HolderTime) {
        until("a probe is sent", || self.log.lock().unwrap().probes.last().is_some_and(|(sent, _)| *sent >= from));
    }

    /// Stops after one more probe, so that the log reaches the time of this call even if the thread was starved.
    pub fn finish(self) -> ProbeLog {
        self.await_probe(now());
        drop(self.stop);
        self.thread.join().expect("the asker did not panic");
        Arc::into_inner(self.log).expect("the thread has ended").into_inner().unwrap()
    }
}

/// Waits until one of a series of probes is answered.
pub fn await_answer(what: &str, probe: &mut Probe) {
    // The clock gives each probe a new number, so a late reply to an earlier one does not count.
    until(what, || probe(now().0));
}

/// CLOCK_BOOTTIME, which all processes of a test share.
pub fn now() -> HolderTime {
    HolderTime(pkgctl::host::clock::boot_now().0)
}
