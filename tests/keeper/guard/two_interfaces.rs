//! A host with two interfaces on one network. Linux answers ARP for all local addresses on both, and each receives the
//! other's packets. This must neither keep an address responding after the lease nor prevent a takeover.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use pkgctl::engine::base::profile::lease_length;
use pkgctl::host::arp;
use pkgctl::host::netlink::nft::Nft;
use pkgctl::host::netlink::route::Route;
use pkgctl::host::tap::{Hears, Mac, Tap};
use pkgctl::package::Millis;

use super::keeper::Keeper;
use super::{
    END, LONG_TTL_MS, TTL_MS, VIP4, assert_answers, assert_silence, ip, mac_of, node_has, sleep_until, tables,
};
use crate::ask::{self, Prober, now};
use crate::scene::{
    BRIDGE, CLIENT, DEVICE, SECOND, Scene, add_address, add_address_to, delete_address, neighbour, scene, until,
};

/// An unguarded address of the node.
const PLAIN: &str = "10.0.0.77";

fn leased_keeper(run: &std::path::Path, ttl_ms: u64) -> Keeper {
    let mut keeper = Keeper::start(run);
    keeper.order(&format!("lease {ttl_ms}"));
    keeper
}

/// Whether the node answers a neighbour probe that the client sends on `device`.
fn answers_on(scene: &Scene, device: &'static str, address: &'static str) -> bool {
    scene.on_client(move || ask::by_neighbour_on(device, ip(address))(1))
}

#[lab_test::extended]
fn only_the_interface_that_has_an_address_answers_arp_for_it_and_none_after_the_lease() {
    scene(|scene| {
        if Nft::open().expect("nftables").lacks_arp() {
            test_support::skip!("this kernel cannot filter ARP");
            return;
        }
        scene.second_interface();
        add_address(ip(PLAIN), 24);
        until("the kernel answers for a plain address on both", || {
            [DEVICE, SECOND].iter().all(|device| answers_on(scene, device, PLAIN))
        });

        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = leased_keeper(run.path(), TTL_MS);
        let before_start = now();
        let ways: [(&'static str, &'static str); 2] = [("own interface", DEVICE), ("other interface", SECOND)];
        let probers = ways
            .map(|(way, device)| scene.on_client(move || Prober::start(way, ask::by_neighbour_on(device, ip(VIP4)))));
        keeper.up("testpkg1", VIP4);
        let began = now();
        for prober in &probers {
            prober.await_probe(began);
        }
        probers[0].await_answer();
        let frozen = keeper.freeze();
        let t = frozen + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(400));
        assert!(node_has(VIP4), "the address itself is still there");
        until("what is not guarded is left alone", || answers_on(scene, SECOND, PLAIN));
        probers[0].await_probe(t);
        keeper.thaw();
        keeper.expect("lapsed testpkg1/10.0.0.100");
        assert_eq!(tables(), []);

        let [own, other] = probers.map(Prober::finish);
        assert_eq!(other.answered(before_start, END), 0, "of {}", other.sent(before_start, END));
        assert!(other.sent(began, frozen) > 0);
        let asked = [own];
        assert_answers(&asked, before_start, frozen);
        assert_silence(&asked, t);
    });
}

/// The client's address on the second interface's network, and the node's.
const FAR: [&str; 2] = ["10.0.1.9", "10.0.1.1"];

#[test]
fn replies_can_leave_through_another_interface() {
    scene(|scene| {
        scene.second_interface();
        add_address_to(SECOND, ip(FAR[1]), 24);
        scene.on_client(|| {
            // Move the client's addresses to its bridge.
            delete_address(ip(CLIENT[0]), 24);
            for address in [CLIENT[0], FAR[0]] {
                add_address_to(BRIDGE, ip(address), 24);
            }
        });
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = leased_keeper(run.path(), LONG_TTL_MS);
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        assert!(neighbour(ip(FAR[0])).is_none(), "the node has yet to find it, in the address's name");
        assert!(scene.on_client(|| ask::by_udp_from(ip(FAR[0]), ip(VIP4))(1)));
    });
}

/// A thread that keeps announcing an address with a given MAC address on the second interface.
struct Claimer {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Claimer {
    fn start(address: &str, mac: Mac) -> Self {
        let IpAddr::V4(address) = ip(address) else { panic!("{address} is no IPv4 address") };
        let index = Route::open().and_then(|mut r| r.link(SECOND)).expect("links").expect("the interface").index;
        // The tap is only there to send.
        let tap = Tap::open(index, Ipv4Addr::BROADCAST.into(), Hears::Later).expect("a tap");
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                for frame in arp::announcements(mac, address) {
                    tap.send(&frame).expect("the link takes it");
                }
            }
        });
        Self { stop, thread }
    }

    fn finish(self) {
        drop(self.stop);
        self.thread.join().expect("it did not panic");
    }
}

#[test]
fn claims_from_the_hosts_other_interface_are_not_conflicts() {
    scene(|scene| {
        scene.second_interface();
        let foreign = Mac([2, 0, 0, 0, 0, 0x66]);
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = leased_keeper(run.path(), LONG_TTL_MS);

        let stranger = Claimer::start("10.0.0.101", foreign);
        keeper.order("up testpkg2 10.0.0.101");
        let failed = keeper.expect("failed up testpkg2/10.0.0.101");
        assert!(failed.contains(&foreign.to_string()), "whoever it is that is not us: {failed}");
        stranger.finish();

        let ourselves = Claimer::start(VIP4, mac_of(SECOND));
        keeper.up("testpkg1", VIP4);
        // The host's own claims arrive first, but only the foreign one is reported.
        let stranger = Claimer::start(VIP4, foreign);
        let note = keeper.expect("note address conflict: the machine with hardware address");
        assert!(note.contains(&foreign.to_string()), "{note}");
        ourselves.finish();
        stranger.finish();
        assert_eq!(keeper.count(&mac_of(SECOND).to_string()), 0);
        assert_eq!(keeper.count("lapsed"), 0);
    });
}

#[lab_test::extended]
fn one_packet_socket_detects_conflicts_for_any_number_of_addresses() {
    scene(|scene| {
        scene.second_interface();
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = leased_keeper(run.path(), LONG_TTL_MS);
        let address = |number: u32| format!("10.0.{}.{}", 8 + number / 200, 1 + number % 200);
        // The socket's filter lists up to 255 addresses, and accepts every claim beyond that.
        for (added, claimed) in [(0..255, &[0, 254][..]), (255..256, &[255])] {
            added.clone().for_each(|number| keeper.order(&format!("up p{number} {}", address(number))));
            added.for_each(|number| drop(keeper.expect(&format!("done up p{number}/"))));
            for claimed in claimed.iter().copied().map(address) {
                let stranger = Claimer::start(&claimed, Mac([2, 0, 0, 0, 0, 0x66]));
                keeper.expect(&format!("claims {claimed} on"));
                stranger.finish();
            }
        }
        let sockets = std::fs::read_to_string("/proc/thread-self/net/packet").expect("the packet sockets");
        assert_eq!(sockets.lines().filter(|line| line.split_whitespace().nth(3) == Some("0806")).count(), 1);
    });
}

#[test]
fn an_address_starts_although_another_local_interface_receives_the_probe() {
    scene(|scene| {
        scene.second_interface();
        add_address(ip(PLAIN), 24);
        until("the kernel answers for a plain address on the other", || answers_on(scene, SECOND, PLAIN));
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = leased_keeper(run.path(), LONG_TTL_MS);
        for _ in 0..3 {
            keeper.up("testpkg1", VIP4);
            keeper.order(&format!("down testpkg1 {VIP4}"));
            keeper.expect("done down testpkg1/10.0.0.100");
        }
    });
}

#[test]
fn an_address_that_another_interface_of_the_host_has_is_not_started() {
    scene(|scene| {
        scene.second_interface();
        add_address_to(SECOND, ip(VIP4), 16);
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = leased_keeper(run.path(), LONG_TTL_MS);
        keeper.order(&format!("up testpkg1 {VIP4}"));
        let failed = keeper.expect("failed up testpkg1/10.0.0.100");
        assert!(failed.contains("eth1 already has 10.0.0.100/16"), "{failed}");
        assert_eq!(tables(), []);
    });
}
