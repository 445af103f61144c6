//! Two hosts for a test: the node (this process) and a client, each in a network namespace of its own, joined by a
//! pair of virtual Ethernet interfaces. Every test runs in a process of its own, so that nothing of it can outlive it.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use pkgctl::host::netlink::route::Route;
use pkgctl::host::netlink::socket::{Protocol, Socket};
use pkgctl::host::tap::Mac;
use pkgctl::lab::wait_until;
use test_support::paced;

/// Set in the process that runs a test's body.
const INSIDE: &str = "PKGCTL_GUARD_SCENE";
/// The interface of both hosts.
pub const DEVICE: &str = "eth0";
/// The additional interface and the client's bridge that [`Scene::second_interface`] creates.
pub const SECOND: &str = "eth1";
pub const BRIDGE: &str = "br0";
pub const NODE: [&str; 2] = ["10.0.0.1", "fd00::1"];
pub const CLIENT: [&str; 2] = ["10.0.0.9", "fd00::9"];

/// Runs `body` in new namespaces, or skips the test if they are not permitted.
///
/// The calling test is re-executed in a child process, which runs the body.
pub fn scene(body: fn(&Scene)) {
    if std::env::var_os(INSIDE).is_some() {
        body(&Scene::build());
        return;
    }
    let test = test_support::test_name();
    let mut command = Command::new(std::env::current_exe().expect("this test's executable"));
    command.args([&test, "--exact", "--nocapture", "--include-ignored", "--test-threads=1"]).env(INSIDE, "1");
    enter_new_namespaces(&mut command);
    // A file, because a process that the child leaves behind would keep a pipe open.
    let output = tempfile::NamedTempFile::new().expect("a file for the output");
    command.stdout(output.reopen().expect("the output file"));
    match command.status() {
        Ok(status) => {
            // libtest shows this only after a failure or with --nocapture.
            print!("{}", String::from_utf8_lossy(&std::fs::read(output.path()).expect("the output")));
            assert!(status.success(), "{test} failed inside its namespaces: {status}");
        }
        // EACCES comes from AppArmor, EROFS from a read-only /proc, ENOSPC from the sysctls user.max_*_namespaces,
        // EINVAL from a kernel without them.
        Err(e)
            if matches!(
                e.raw_os_error(),
                Some(libc::EPERM | libc::EACCES | libc::EROFS | libc::ENOSPC | libc::EINVAL)
            ) =>
        {
            test_support::skip!("no namespaces allowed: {e}");
        }
        Err(e) => panic!("cannot run {test} in namespaces: {e}"),
    }
}

fn enter_new_namespaces(command: &mut Command) {
    let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
    let root = uid.is_root();
    let maps = [("/proc/self/setgroups", "deny".to_owned()), ("/proc/self/uid_map", format!("0 {uid} 1"))];
    let gid_map = ("/proc/self/gid_map", format!("0 {gid} 1"));
    // SAFETY: between fork and exec of a child that shares nothing; it only unshares and writes three small files.
    unsafe {
        command.pre_exec(move || {
            let user = if root { CloneFlags::empty() } else { CloneFlags::CLONE_NEWUSER };
            unshare(user | CloneFlags::CLONE_NEWNET)?;
            if !root {
                for (file, text) in maps.iter().chain([&gid_map]) {
                    std::fs::write(file, text)?;
                }
            }
            // Kill the child if the test is aborted.
            nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?;
            Ok(())
        });
    }
}

type Task = Box<dyn FnOnce() + Send>;

/// The two hosts. The calling thread, and every thread it starts, is in the node's namespace.
pub struct Scene {
    tasks: mpsc::Sender<Task>,
    client: OwnedFd,
}

impl Scene {
    fn build() -> Self {
        let (tasks, inbox) = mpsc::channel::<Task>();
        let (send, receive) = mpsc::channel();
        thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace for the client");
            let namespace = std::fs::File::open("/proc/thread-self/ns/net").expect("its file");
            send.send(OwnedFd::from(namespace)).expect("the test waits");
            for task in inbox.into_iter() {
                task();
            }
        });
        let client: OwnedFd = receive.recv().expect("the client's namespace");
        let scene = Self { tasks, client };
        join_by_veth(&scene.client, DEVICE);
        configure(NODE);
        scene.on_client(|| configure(CLIENT));
        scene
    }

    /// Gives the node a second interface on the same network, through a bridge on the client. The client can still
    /// observe each of the node's interfaces on the corresponding bridge port.
    pub fn second_interface(&self) {
        join_by_veth(&self.client, SECOND);
        self.on_client(|| {
            add_bridge();
            for name in [SECOND, BRIDGE] {
                set_up(name, true);
            }
            for name in [DEVICE, SECOND] {
                make_port(name, true);
            }
        });
        set_up(SECOND, true);
    }

    /// Recreates the node's first interface, without addresses, after [`remove_link`].
    pub fn plug_in(&self) {
        join_by_veth(&self.client, DEVICE);
        set_up(DEVICE, true);
        self.on_client(|| {
            set_up(DEVICE, true);
            add_addresses(CLIENT);
        });
    }

    /// Removes or restores the carrier of the node's interface.
    pub fn link(&self, up: bool) {
        self.on_client(move || {
            set_up(DEVICE, up);
            if up {
                // The interface lost its IPv6 addresses when it went down.
                add_address(CLIENT[1].parse().expect("an address"), 64);
            }
        });
    }

    /// Runs `task` in the client's namespace; threads that it starts stay there.
    pub fn on_client<T: Send + 'static>(&self, task: impl FnOnce() -> T + Send + 'static) -> T {
        let (send, receive) = mpsc::channel();
        self.tasks.send(Box::new(move || drop(send.send(task())))).expect("the client's thread lives");
        receive.recv().expect("the client's task did not panic")
    }
}

/// Attaches a link to [`BRIDGE`] or detaches it.
pub fn make_port(name: &str, of_bridge: bool) {
    let bridge = if of_bridge { index_of(BRIDGE) } else { 0 };
    let port = change_link(name, |link| link.attributes.push(LinkAttribute::Controller(bridge)));
    let mut route = Route::open().expect("a route socket");
    route.request("join a bridge", RouteNetlinkMessage::SetLink(port), 0).expect("the port joins or leaves");
}

/// Gives a link another hardware address.
pub fn set_mac(name: &str, mac: Mac) {
    let message = change_link(name, |link| link.attributes.push(LinkAttribute::Address(mac.0.to_vec())));
    let mut route = Route::open().expect("a route socket");
    route.request("set a hardware address", RouteNetlinkMessage::SetLink(message), 0).expect("it changes");
}

/// Adds [`BRIDGE`], with no port.
pub fn add_bridge() {
    let mut bridge = LinkMessage::default();
    bridge.attributes =
        vec![LinkAttribute::IfName(BRIDGE.into()), LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)])];
    let mut route = Route::open().expect("a route socket");
    route.request("add a bridge", RouteNetlinkMessage::NewLink(bridge), NLM_F_CREATE | NLM_F_EXCL).expect("a bridge");
}

fn join_by_veth(client: &OwnedFd, name: &str) {
    let mut peer = LinkMessage::default();
    peer.attributes = vec![LinkAttribute::IfName(name.into()), LinkAttribute::NetNsFd(client.as_raw_fd())];
    let mut pair = LinkMessage::default();
    pair.attributes = vec![
        LinkAttribute::IfName(name.into()),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
        ]),
    ];
    let mut route = Route::open().expect("a route socket");
    route.request("add a veth pair", RouteNetlinkMessage::NewLink(pair), NLM_F_CREATE | NLM_F_EXCL).expect("a veth");
}

fn configure(addresses: [&str; 2]) {
    for name in ["lo", DEVICE] {
        set_up(name, true);
    }
    add_addresses(addresses);
}

fn add_addresses(addresses: [&str; 2]) {
    for (address, prefix) in addresses.into_iter().zip([24, 64]) {
        add_address(address.parse().expect("an address"), prefix);
    }
}

/// Sets a link up or down.
pub fn set_up(name: &str, up: bool) {
    let message = change_link(name, |message| {
        message.header.change_mask = LinkFlags::Up;
        message.header.flags = if up { LinkFlags::Up } else { LinkFlags::empty() };
    });
    let mut route = Route::open().expect("a route socket");
    route.request("set a link", RouteNetlinkMessage::SetLink(message), 0).expect("the link changes");
}

/// Renames a link. Returns false if the kernel refuses because the link is up (before Linux 6.2).
pub fn rename(name: &str, new: &str) -> bool {
    let message = change_link(name, |message| message.attributes.push(LinkAttribute::IfName(new.into())));
    match Route::open().expect("a route socket").request("rename", RouteNetlinkMessage::SetLink(message), 0) {
        Ok(()) => true,
        Err(e) if e.refusal() == Some(Errno::EBUSY) => false,
        Err(e) => panic!("{e}"),
    }
}

/// Removes a link.
pub fn remove_link(name: &str) {
    let message = change_link(name, |_| {});
    let mut route = Route::open().expect("a route socket");
    route.request("remove a link", RouteNetlinkMessage::DelLink(message), 0).expect("the link goes");
}

fn change_link(name: &str, change: impl FnOnce(&mut LinkMessage)) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index_of(name);
    change(&mut message);
    message
}

fn index_of(name: &str) -> u32 {
    let link = Route::open().and_then(|mut route| route.link(name)).expect("links");
    link.unwrap_or_else(|| panic!("no link {name}")).index
}

/// The MAC address of `ip` in this host's neighbour cache.
pub fn neighbour(ip: IpAddr) -> Option<Mac> {
    let mut socket = Socket::open(Protocol::Route).expect("a route socket");
    let ask = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
    let all = socket.dump("list neighbours", &ask).expect("neighbours");
    all.into_iter().find_map(|message| {
        let RouteNetlinkMessage::NewNeighbour(entry) = message else { return None };
        let wanted = NeighbourAttribute::Destination(address_of(ip));
        let mac = entry.attributes.iter().find_map(|attribute| match attribute {
            NeighbourAttribute::LinkLayerAddress(mac) => mac[..].try_into().ok().map(Mac),
            _ => None,
        });
        mac.filter(|_| entry.attributes.contains(&wanted))
    })
}

/// Adds a reachable entry to this host's neighbour cache.
pub fn set_neighbour(ip: IpAddr, mac: Mac) {
    let mut entry = NeighbourMessage::default();
    entry.header.family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    entry.header.ifindex = index_of(DEVICE);
    entry.header.state = NeighbourState::Reachable;
    entry.attributes =
        vec![NeighbourAttribute::Destination(address_of(ip)), NeighbourAttribute::LinkLayerAddress(mac.0.to_vec())];
    let mut route = Route::open().expect("a route socket");
    let flags = NLM_F_CREATE | NLM_F_REPLACE;
    route.request("set a neighbour", RouteNetlinkMessage::NewNeighbour(entry), flags).expect("the neighbour");
}

fn address_of(ip: IpAddr) -> NeighbourAddress {
    match ip {
        IpAddr::V4(ip) => NeighbourAddress::Inet(ip),
        IpAddr::V6(ip) => NeighbourAddress::Inet6(ip),
    }
}

/// Polls a condition, and panics after twenty seconds.
pub fn until(what: &str, mut so: impl FnMut() -> bool) {
    let met = wait_until(Duration::from_secs(20), paced(Duration::from_millis(10), || so().then_some(())));
    assert!(met.is_some(), "not within twenty seconds: {what}");
}

/// Deletes an address from the interface in the calling thread's namespace, as an administrator would.
pub fn delete_address(ip: IpAddr, prefix: u8) {
    let mut route = Route::open().expect("a route socket");
    route.delete_address(ip, prefix, index_of(DEVICE)).expect("the address goes");
}

/// Adds an address to the interface in the calling thread's namespace, as an administrator would.
pub fn add_address(ip: IpAddr, prefix: u8) {
    add_address_to(DEVICE, ip, prefix);
}

/// Like [`add_address`], on a given interface.
pub fn add_address_to(name: &str, ip: IpAddr, prefix: u8) {
    add_addresses_to(name, [ip], prefix);
}

/// Adds many addresses to an interface.
pub fn add_addresses_to(name: &str, all: impl IntoIterator<Item = IpAddr>, prefix: u8) {
    let (mut route, index) = (Route::open().expect("a route socket"), index_of(name));
    for ip in all {
        let message = address_message(ip, prefix, index);
        route.request("add an address", RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE).expect("the address");
    }
}

fn address_message(ip: IpAddr, prefix: u8, index: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = prefix;
    message.header.flags = AddressHeaderFlags::NoDad | AddressHeaderFlags::Permanent;
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(ip),
        AddressAttribute::Address(ip),
        AddressAttribute::Flags(AddressFlags::NoDad | AddressFlags::Permanent),
    ];
    message
}
