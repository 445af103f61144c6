//! The address guard against a real kernel: two hosts in network namespaces, and a keeper process to stop and kill.
//!
//! No test depends on tight timing. They assert that no probe *sent* after the lease's expiry is answered, and that
//! active addresses do answer.

mod firewalls;
mod keeper;
mod lifetimes;
mod nft_command;
mod two_interfaces;

use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use crate::ask::{self, Probe, ProbeLog, Prober, now};
use crate::scene::{DEVICE, Scene, add_address, rename, scene, set_up, until};
use keeper::Keeper;
use netlink_packet_netfilter::NetfilterProtoFamily;
use pkgctl::engine::HolderTime;
use pkgctl::engine::base::profile::lease_length;
use pkgctl::engine::base::time::BootTime;
use pkgctl::host::netlink::nft::{Nft, Path, RulesetWatch, Seat, Shape, element};
use pkgctl::host::netlink::route::{Address, Route};
use pkgctl::host::tap::{Hears, Mac, Tap};
use pkgctl::host::timed::TimedSocket;
use pkgctl::keeper::guard::Pace;
use pkgctl::package::Millis;

const VIP4: &str = "10.0.0.100";
const VIP6: &str = "fd00::100";
/// For tests that wait for the lease or its element to expire.
const TTL_MS: u64 = 4000;
/// For all other tests. Its slice of 12 s outlasts any stall of a busy machine.
const LONG_TTL_MS: u64 = 30_000;

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// A keeper with a lease and both addresses, each with an echo server.
fn serving_keeper(run: &std::path::Path, ttl_ms: u64) -> Keeper {
    let mut keeper = Keeper::start(run);
    keeper.order(&format!("lease {ttl_ms}"));
    for address in [VIP4, VIP6] {
        keeper.up("testpkg1", address);
        ask::serve(ip(address));
    }
    keeper
}

/// Starts every kind of probe, from the client and from the node itself.
fn start_all_probers(scene: &Scene) -> Vec<Prober> {
    type Way = (&'static str, fn() -> Probe);
    let ways: [Way; 8] = [
        ("udp4", || ask::by_udp(ip(VIP4))),
        ("udp6", || ask::by_udp(ip(VIP6))),
        ("established tcp4", || ask::by_established_tcp(ip(VIP4))),
        ("established tcp6", || ask::by_established_tcp(ip(VIP6))),
        ("new tcp4", || ask::by_new_tcp(ip(VIP4))),
        ("arp", || ask::by_neighbour(ip(VIP4))),
        ("nd", || ask::by_neighbour(ip(VIP6))),
        ("new tcp6", || ask::by_new_tcp(ip(VIP6))),
    ];
    let mut probers: Vec<_> =
        ways.into_iter().map(|(way, ask)| scene.on_client(move || Prober::start(way, ask()))).collect();
    let local: [(&'static str, Probe); 3] = [
        ("local udp4", ask::by_udp(ip(VIP4))),
        ("local udp6", ask::by_udp(ip(VIP6))),
        ("local established tcp4", ask::by_established_tcp(ip(VIP4))),
    ];
    probers.extend(local.map(|(way, ask)| Prober::start(way, ask)));
    probers
}

fn sleep_until(until: HolderTime) {
    test_support::pause(until.since(now()));
}

fn sleep_ms(ms: u64) {
    sleep_until(now() + Duration::from_millis(ms));
}

fn node_addresses() -> Vec<Address> {
    Route::open().and_then(|mut route| route.addresses()).expect("addresses")
}

fn node_has(address: &str) -> bool {
    node_addresses().iter().any(|a| a.ip == ip(address))
}

fn tables() -> Vec<NetfilterProtoFamily> {
    Nft::open().and_then(|mut nft| nft.tables()).expect("tables")
}

fn mac_here() -> Mac {
    mac_of(DEVICE)
}

fn mac_of(device: &str) -> Mac {
    let link = Route::open().and_then(|mut route| route.link(device)).expect("links").expect("the interface");
    Mac(link.mac[..].try_into().expect("an Ethernet address"))
}

const END: HolderTime = HolderTime(u64::MAX);

fn assert_answers(asked: &[ProbeLog], from: HolderTime, to: HolderTime) {
    for asked in asked {
        assert!(asked.answered(from, to) > 0, "{} of {} {} answered", 0, asked.sent(from, to), asked.way);
    }
}

fn assert_silence(asked: &[ProbeLog], from: HolderTime) {
    for asked in asked {
        assert!(asked.sent(from, END) > 0, "{}: nothing was asked, so silence proves nothing", asked.way);
        let late = asked.last_answered().map(|last| last.since(from));
        assert_eq!(asked.answered(from, END), 0, "{} answered, {late:?} after the lease's end", asked.way);
    }
}

/// The keeper process of the other tests.
#[test]
#[ignore = "run by the other tests as a process of its own"]
fn keeper_process() {
    keeper::child();
}

#[lab_test::extended]
fn everything_stops_at_the_deadline_when_the_renewer_is_stopped() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run.path(), TTL_MS);
        let began = now();
        let probers = start_all_probers(scene);
        probers.iter().for_each(Prober::await_answer);
        let frozen = keeper.freeze();
        // An upper bound on the expiry of its lease and elements.
        let t = frozen + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(400));
        for prober in &probers {
            prober.await_probe(t);
        }
        let thawed = now();
        keeper.thaw();
        keeper.expect("lapsed testpkg1/10.0.0.100");
        keeper.expect("lapsed testpkg1/fd00::100");
        sleep_ms(200);
        let asked: Vec<_> = probers.into_iter().map(Prober::finish).collect();
        for a in &asked {
            let before_end = a.last_answered().map(|last| t.since(last));
            println!("{:>24}: {} asked, last answer {before_end:?} before T", a.way, a.probes.len());
        }
        assert_answers(&asked, began, frozen);
        assert_silence(&asked, t);
        assert!(asked[0].sent(thawed, END) > 0);
        assert!(!node_has(VIP4) && !node_has(VIP6), "the addresses are taken away");
        assert_eq!(tables(), [], "and the rules");
    });
}

#[test]
fn without_acks_an_address_answers_nearly_to_the_end_and_never_past_it() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        let before = now();
        keeper.order(&format!("until {TTL_MS} 3900"));
        keeper.up("testpkg1", VIP4);
        let after = now();
        ask::serve(ip(VIP4));
        let prober = scene.on_client(|| Prober::start("udp4", ask::by_udp(ip(VIP4))));
        prober.await_answer();
        let lapsed = keeper.expect("lapsed testpkg1/10.0.0.100");
        // T is 3900 ms after some instant between the two readings.
        let (earliest, latest) = [before, after].map(|at| at + Duration::from_millis(3900)).into();
        sleep_until(latest + Duration::from_millis(200));
        let asked = prober.finish();
        println!("last answer {:?} before T", latest.since(asked.last_answered().expect("answers")));
        assert!(lapsed.contains("no majority of voters"), "{lapsed}");
        assert_silence(&[asked], latest);
        assert!(earliest > after);
        assert!(!node_has(VIP4));
    });
}

#[test]
fn a_thawed_renewer_with_a_valid_lease_replaces_its_expired_element() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("until {TTL_MS} 600000"));
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        let mut connection = scene.on_client(|| ask::by_established_tcp(ip(VIP4)));
        let prober = scene.on_client(|| Prober::start("udp4", ask::by_udp(ip(VIP4))));
        prober.await_answer();
        let frozen = keeper.freeze();
        // One slice after its last renewal the element has run out, kernel lateness included.
        let over = frozen + Duration::from_millis(TTL_MS * 4 / 10 + 25);
        sleep_until(over + Duration::from_millis(50));
        // Finish first, because a probe could be stamped before the thaw and sent after it.
        let asked = prober.finish();
        keeper.thaw();
        let note = keeper.expect("is now unblocked, and its connections were preserved");
        // A freeze during a transaction looks like a slow transaction.
        assert!(note.contains("did not run") || note.contains("renewal"), "{note}");
        until("it answers again", || scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        ask::await_answer("the connection from before goes on", &mut connection);
        assert_silence(&[asked], over);
        assert_eq!(keeper.count("lapsed"), 0);
    });
}

#[test]
fn a_renewal_of_an_element_that_has_run_out_is_refused() {
    scene(|_| {
        let mut nft = Nft::open().expect("nftables");
        nft.commit(&guarding([], Path::Shut).build()).expect("the guard");
        let length = Duration::from_millis(120);

        assert!(nft.commit(&element::grant(length)).expect_err("no permit yet").is_absent());
        nft.commit(&element::permit(Duration::from_millis(20))).expect("a permit");
        sleep_ms(60);
        assert!(nft.commit(&element::grant(length)).expect_err("the permit ran out").is_absent());
        nft.commit(&element::clear_permit()).expect("cleared");
        nft.commit(&element::permit(Duration::from_mins(1))).expect("a permit");
        nft.commit(&element::grant(Duration::from_mins(1))).expect("granted");
        assert!(nft.commit(&element::grant(length)).is_err(), "a permit serves once");

        nft.commit(&element::renew(length)).expect("renewed in time");
        sleep_ms(200);
        assert!(nft.commit(&element::renew(length)).expect_err("it ran out").is_absent());
        assert!(nft.commit(&element::renew(length)).expect_err("and stays out").is_absent());
    });
}

fn index_here() -> u32 {
    Route::open().and_then(|mut route| route.link(DEVICE)).expect("links").expect("the interface").index
}

/// A guard of these addresses on the node's interface.
fn guarding(addresses: impl IntoIterator<Item = IpAddr>, path: Path) -> Shape {
    let device = index_here();
    let mut shape = Shape::default();
    shape.devices.insert(device, DEVICE.into());
    shape.addresses = addresses.into_iter().map(|address| (address, Seat { device, path })).collect();
    shape
}

#[test]
fn announcements_stop_at_the_deadline_but_probes_are_allowed() {
    scene(|scene| {
        let gone = Mac([2, 0, 0, 0, 0, 0x66]);
        let index = index_here();
        let shut = guarding([ip(VIP4), ip(VIP6)], Path::Shut);
        Nft::open().expect("nftables").commit(&shut.build()).expect("the guard");
        let mut socket = TimedSocket::open().expect("a voice");
        for address in [VIP4, VIP6] {
            let tap = Tap::open(index, ip(address), Hears::BeforeTheGuard).expect("a tap");
            scene.on_client(move || crate::scene::set_neighbour(ip(address), gone));
            tap.probe().expect("a probe claims nothing");
            // A thawed keeper that announces what it no longer holds (rule 23).
            let late = tap.announce(&mut socket, BootTime(now().0)).expect_err("it is too late");
            assert_eq!(late.kind(), std::io::ErrorKind::TimedOut);
            assert_eq!(scene.on_client(move || crate::scene::neighbour(ip(address))), Some(gone));
            // An announcement before the deadline does arrive, which validates the check above.
            tap.announce(&mut socket, BootTime(u64::MAX)).expect("it is sent");
            assert_eq!(scene.on_client(move || crate::scene::neighbour(ip(address))), Some(mac_here()));
        }
    });
}

#[test]
fn nothing_is_lost_while_renewing() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {LONG_TTL_MS}"));
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        let asked = scene.on_client(|| Prober::start("udp4", ask::by_udp_patiently(ip(VIP4))));
        // Advancing the keeper's clock causes renewals without a slice so short that a stall would end it.
        let every = Pace::of(Millis(LONG_TTL_MS)).every;
        let mut renewals = RulesetWatch::open(&[]).expect("a watch");
        for _ in 0..50 {
            keeper.order(&format!("advance {}", every.as_millis()));
            until("the element is renewed", || renewals.touched().expect("events"));
            asked.await_probe(now());
        }
        let asked = asked.finish();
        assert_eq!(keeper.seen("is now unblocked"), [""; 0]);
        let lost = asked.probes.len() - asked.answered(HolderTime(0), END);
        println!("{} datagrams, {lost} lost", asked.probes.len());
        assert_eq!(lost, 0);
    });
}

#[lab_test::extended]
fn no_packet_is_lost_when_the_guard_is_adopted() {
    scene(|scene| {
        const TTL_MS: u64 = 10_000;
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {TTL_MS}"));
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        let mut next = Keeper::start(run.path());
        next.order(&format!("lease {TTL_MS}"));
        let asked = scene.on_client(|| Prober::start("udp4", ask::by_udp_patiently(ip(VIP4))));
        keeper.kill();
        next.order(&format!("adopt testpkg1 {VIP4}"));
        next.up("testpkg2", "10.0.0.101");
        // Outlast the first keeper's element.
        sleep_ms(TTL_MS / 2);
        let asked = asked.finish();
        assert_eq!(asked.probes.len() - asked.answered(HolderTime(0), END), 0, "lost");
        assert_eq!(next.count("lapsed") + next.count("note"), 0, "{:?}", next.seen(""));

        let ours = next.freeze() + lease_length(Millis(TTL_MS));
        sleep_until(ours + Duration::from_millis(100));
        assert!(!scene.on_client(|| ask::by_udp(ip(VIP4))(1)), "guarded as before");
    });
}

#[test]
fn an_address_in_use_elsewhere_fails_the_start_and_names_the_holder() {
    scene(|scene| {
        let holder = scene.on_client(|| {
            add_address(ip(VIP4), 24);
            add_address(ip(VIP6), 64);
            mac_here()
        });
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {LONG_TTL_MS}"));
        for address in [VIP4, VIP6] {
            keeper.order(&format!("up testpkg1 {address}"));
            let failed = keeper.expect(&format!("failed up testpkg1/{address}"));
            assert!(failed.contains(&holder.to_string()), "{failed}");
            assert!(!node_has(address), "nothing is left of it");
        }
        assert_eq!(tables(), []);
    });
}

#[lab_test::extended]
fn a_flushed_ruleset_is_restored_and_guards_again() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run.path(), TTL_MS);
        let guarded_by = tables().len();
        assert!(guarded_by >= 2, "netdev and inet, and arp where the kernel has it");
        for _ in 0..3 {
            // Equivalent to `nft flush ruleset` for the guard's tables.
            Nft::open().expect("nftables").commit(&Shape::default().build()).expect("flushed");
            keeper.expect("floating addresses were changed");
            assert_eq!(tables().len(), guarded_by, "the tables are back");
            assert!(scene.on_client(|| ask::by_udp_patiently(ip(VIP4))(1)), "and open");
        }
        assert_eq!(keeper.count("lapsed"), 0);
        let probers = start_all_probers(scene);
        let t = keeper.freeze() + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(300));
        let asked: Vec<_> = probers.into_iter().map(Prober::finish).collect();
        assert_silence(&asked, t);
    });
}

#[test]
fn a_planned_stop_resets_connections_and_leaves_nothing() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run.path(), LONG_TTL_MS);
        // A dual-stack listener, as most servers use. Its IPv4 connections are IPv6 sockets.
        let both = TcpListener::bind("[::]:0").expect("a port");
        let port = both.local_addr().expect("its number").port();
        std::thread::spawn(move || both.incoming().collect::<Vec<_>>());
        let reader = |(address, port): (&'static str, u16)| {
            let (send, receive) = mpsc::channel();
            let mut stream = TcpStream::connect((ip(address), port)).expect("a connection");
            std::thread::spawn(move || {
                stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
                send.send(stream.read(&mut [0; 8]))
            });
            receive
        };
        let asked = [(VIP4, ask::PORT), (VIP4, port), (VIP6, ask::PORT)];
        let waiting = scene.on_client(move || asked.map(reader));
        for address in [VIP4, VIP6] {
            keeper.order(&format!("down testpkg1 {address}"));
            for ((_, port), outcome) in asked.iter().zip(&waiting).filter(|((asked, _), _)| *asked == address) {
                let outcome = outcome.recv().expect("the client reads");
                let kind = outcome.expect_err("the connection ends").kind();
                assert_eq!(kind, std::io::ErrorKind::ConnectionReset, "{address} {port}");
            }
            keeper.expect(&format!("done down testpkg1/{address}"));
            assert!(!node_has(address));
        }
        // This order completes only after the previous one's cleanup.
        keeper.order(&format!("down testpkg1 {VIP4}"));
        keeper.expect("done down testpkg1/10.0.0.100");
        assert_eq!(tables(), []);
        assert!(!run.path().join("addresses.json").exists());
    });
}

#[test]
fn stopping_one_address_does_not_affect_the_others() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run.path(), LONG_TTL_MS);
        keeper.up("testpkg2", "10.0.0.101");
        ask::serve(ip("10.0.0.101"));
        keeper.order(&format!("down testpkg1 {VIP4}"));
        keeper.expect("done down testpkg1/10.0.0.100");
        assert!(!scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        assert!(scene.on_client(|| ask::by_udp_patiently(ip(VIP6))(1)), "the package's other address goes on");
        assert!(scene.on_client(|| ask::by_udp_patiently(ip("10.0.0.101"))(1)), "and the other package");
        keeper.up("testpkg1", VIP4);
        assert!(scene.on_client(|| ask::by_udp_patiently(ip(VIP4))(1)), "and it can come back");
        keeper.order(&format!("up testpkg1 {VIP4}"));
        keeper.expect("done up testpkg1/10.0.0.100");
        keeper.order(&format!("up testpkg2 {VIP4}"));
        let failed = keeper.expect("failed up testpkg2/10.0.0.100");
        assert!(failed.contains("package testpkg1 (fencing token 7)"), "{failed}");
    });
}

#[test]
fn a_take_over_updates_the_neighbours_caches() {
    scene(|scene| {
        let gone = Mac([2, 0, 0, 0, 0, 0x66]);
        scene.on_client(move || {
            for address in [VIP4, VIP6] {
                crate::scene::set_neighbour(ip(address), gone);
                assert_eq!(crate::scene::neighbour(ip(address)), Some(gone));
            }
        });
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {LONG_TTL_MS}"));
        for address in [VIP4, VIP6] {
            keeper.up("testpkg1", address);
            assert_eq!(scene.on_client(move || crate::scene::neighbour(ip(address))), Some(mac_here()), "{address}");
        }
        // Announcements can also be requested, as when a peer returns.
        scene.on_client(move || [VIP4, VIP6].map(|address| crate::scene::set_neighbour(ip(address), gone)));
        keeper.order("announce");
        until("the client hears again", || {
            let here = mac_here();
            scene.on_client(move || [VIP4, VIP6].iter().all(|a| crate::scene::neighbour(ip(a)) == Some(here)))
        });
    });
}

#[test]
fn cleanup_removes_everything_that_a_killed_keeper_left() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        for lose_record in [false, true] {
            let mut keeper = Keeper::start(run.path());
            keeper.order(&format!("lease {LONG_TTL_MS}"));
            for address in [VIP4, VIP6] {
                keeper.up("testpkg1", address);
            }
            keeper.kill();
            assert!(node_has(VIP4) && node_has(VIP6) && tables().len() >= 2, "a kill leaves it all");
            if lose_record {
                std::fs::remove_file(run.path().join("addresses.json")).expect("there was a record");
            }
            let mut keeper = Keeper::start(run.path());
            keeper.order("clean");
            keeper.expect("cleaned");
            assert!(!node_has(VIP4) && !node_has(VIP6), "addresses are left: {:?}", node_addresses());
            assert!(node_has(crate::scene::NODE[0]), "but not the node's own");
            assert_eq!(tables(), []);
            assert!(!run.path().join("addresses.json").exists());
            assert!(!scene.on_client(|| ask::by_neighbour(ip(VIP4))(1)));
        }
    });
}

#[test]
fn a_second_keeper_leaves_a_running_keepers_addresses_alone() {
    scene(|_| {
        let runs = [(); 2].map(|()| tempfile::tempdir().expect("a run directory"));
        let mut first = Keeper::start(runs[0].path());
        first.order(&format!("lease {LONG_TTL_MS}"));
        first.up("testpkg1", VIP4);
        let rules = tables();
        let mut second = Keeper::start(runs[1].path());
        second.order("clean");
        second.expect("cleaned");
        second.order(&format!("lease {LONG_TTL_MS}"));
        second.order("up other 10.0.0.101");
        let refused = second.expect("failed up other/10.0.0.101");
        assert!(refused.contains("another pkgctl on this machine already guards addresses"), "{refused}");
        assert!(node_has(VIP4) && tables() == rules);
        assert_eq!((first.count("note"), first.count("lapsed")), (0, 0));
        first.kill();
        second.up("other", "10.0.0.101");
        assert!(!node_has(VIP4), "what the first one left is taken away");
    });
}

#[test]
fn a_lost_lease_blocks_every_address_immediately() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run.path(), LONG_TTL_MS);
        keeper.order("none");
        keeper.expect("lapsed testpkg1/10.0.0.100");
        keeper.expect("lapsed testpkg1/fd00::100");
        assert!(!scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        assert_eq!(tables(), []);
        keeper.order(&format!("up testpkg1 {VIP4}"));
        let failed = keeper.expect("failed up testpkg1/10.0.0.100");
        assert!(failed.contains("no lease"), "{failed}");
        assert!(!node_has(VIP4));
    });
}

#[lab_test::extended]
fn a_renamed_interface_stays_guarded() {
    scene(|scene| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {TTL_MS}"));
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        if !rename(DEVICE, "lan0") {
            // Before Linux 6.2, an interface must be down to be renamed.
            set_up(DEVICE, false);
            assert!(rename(DEVICE, "lan0"), "an interface that is down can be renamed");
            set_up("lan0", true);
        }
        keeper.expect("note interface eth0 was renamed to lan0");
        until("it goes on answering", || scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        assert_eq!(keeper.count("lapsed"), 0);
        let ways = || [("udp4", ask::by_udp(ip(VIP4))), ("arp", ask::by_neighbour(ip(VIP4)))];
        let probers = scene.on_client(move || ways().map(|(way, ask)| Prober::start(way, ask)));
        let t = keeper.freeze() + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(300));
        assert_silence(&probers.map(Prober::finish), t);
    });
}

#[test]
fn a_repeatedly_deleted_address_is_eventually_abandoned() {
    scene(|_| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run.path(), LONG_TTL_MS);
        for _ in 0..20 {
            crate::scene::delete_address(ip(VIP4), 32);
            keeper.expect("note restored 10.0.0.100 on eth0 after another process deleted it");
        }
        crate::scene::delete_address(ip(VIP4), 32);
        let lapsed = keeper.expect("lapsed testpkg1/10.0.0.100");
        assert!(lapsed.contains("keeps deleting the address"), "{lapsed}");
        assert!(node_has(VIP6) && keeper.count("lapsed") == 0);
    });
}

#[test]
fn a_failed_start_explains_the_cause() {
    scene(|_| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {LONG_TTL_MS}"));
        let mut fails = |order: &str, with: &str| {
            keeper.order(order);
            let failed = keeper.expect("failed up testpkg1/10.0.0.100");
            assert!(failed.contains(with), "{failed}");
            assert!(failed.contains("othing was started"), "{failed}");
        };
        fails("up testpkg1 10.0.0.100 eth7", "no interface 'eth7' (available: eth0)");
        fails("up testpkg1 10.0.0.100 lo", "loopback");
        add_address(ip(VIP4), 24);
        fails("up testpkg1 10.0.0.100", "eth0 already has 10.0.0.100/24");
        assert!(node_has(VIP4), "the operator's own address is left alone");
        assert_eq!(tables(), []);
    });
}

#[test]
#[ignore = "measures, asserts nothing"]
fn measure_the_cost_of_the_guard() {
    scene(|_| {
        for addresses in [1, 100, 1000, 10_000] {
            for watched in [false, true] {
                measure(addresses, watched);
            }
        }
    });
}

fn measure(addresses: u32, watched: bool) {
    const ROUNDS: u32 = 200;
    let mut nft = Nft::open().expect("nftables");
    let all = (1..=addresses).map(|n| IpAddr::from(Ipv4Addr::from_bits(0x0a01_0000 + n)));
    let shape = guarding(all, Path::Leased);
    let _watch = watched.then(|| RulesetWatch::open(&[nft.port()]).expect("a watch"));
    let length = Duration::from_secs(5);
    let began = now();
    nft.commit(&shape.build()).expect("the guard");
    let built = now().since(began);
    nft.commit(&element::permit(length)).expect("a permit");
    nft.commit(&element::grant(length)).expect("granted");
    let open = now().since(began);
    let before = now();
    assert_eq!(nft.holds(&shape), Ok(true));
    let looked = now().since(before);
    let mut each = Vec::new();
    for _ in 0..ROUNDS {
        let before = now();
        nft.commit(&element::renew(length)).expect("renewed");
        each.push(now().since(before));
    }
    each.sort();
    let at = |percent: usize| each[(each.len() - 1) * percent / 100];
    println!(
        "{addresses:>5} addresses, ruleset {}: guard built in {built:.1?}, open after {open:.1?}; looked at in \
         {looked:.1?}; renewal of all p50 {:.1?} p99 {:.1?} max {:.1?}",
        if watched { "watched" } else { "unwatched" },
        at(50),
        at(99),
        at(100),
    );
}
