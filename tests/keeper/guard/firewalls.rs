//! The guard alongside other firewalls. Saving, loading and flushing rulesets or filling large sets must not harm
//! addresses, and the guard must not harm the firewall.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use pkgctl::engine::base::profile::lease_length;
use pkgctl::host::netlink::nft::{Nft, Path, element};
use pkgctl::package::Millis;

use super::keeper::Keeper;
use super::nft_command::{block_list, programs, run, run_at_boot};
use super::{
    END, LONG_TTL_MS, TTL_MS, VIP4, VIP6, assert_silence, guarding, ip, node_has, serving_keeper, sleep_ms,
    sleep_until, tables,
};
use crate::ask::{self, Prober, now};
use crate::bench::PATIENCE;
use crate::scene::{DEVICE, Scene, scene, until};

/// More packages than fitted in one netlink message in 0.1.0.
const MANY: u32 = 240;

fn address(n: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 10).to_bits() + n)
}

/// A keeper with `count` addresses, one per package, and an echo server on all of them.
fn keeper_of_many(run: &std::path::Path, count: u32) -> Keeper {
    let mut keeper = Keeper::start(run);
    keeper.order(&format!("lease {TTL_MS}"));
    for n in 0..count {
        keeper.order(&format!("up package{n} {}", address(n)));
    }
    for n in 0..count {
        keeper.expect(&format!("done up package{n}/{}", address(n)));
    }
    ask::serve(IpAddr::from(Ipv4Addr::UNSPECIFIED));
    keeper
}

/// Probes all addresses simultaneously and counts those that reply, until all have or none has for `wait`.
fn answering(scene: &Scene, count: u32, wait: Duration) -> usize {
    scene.on_client(move || {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
        socket.set_read_timeout(Some(wait)).expect("a timeout");
        for n in 0..count {
            socket.send_to(&n.to_be_bytes(), (address(n), ask::PORT)).expect("the link takes it");
        }
        let mut answer = [0; 4];
        let answers = std::iter::from_fn(|| socket.recv_from(&mut answer).ok().map(|_| u32::from_be_bytes(answer)));
        answers.take(count as usize).collect::<std::collections::BTreeSet<_>>().len()
    })
}

#[lab_test::extended]
fn the_guard_of_many_packages_is_restored_after_a_flush() {
    scene(|scene| {
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = keeper_of_many(run_dir.path(), MANY);
        let all = usize::try_from(MANY).expect("a count");
        let briefly = Duration::from_millis(300);
        until("every address answers", || answering(scene, MANY, briefly) == all);
        Nft::open().expect("nftables").commit(&pkgctl::host::netlink::nft::Shape::default().build()).expect("flushed");
        let note = keeper.expect("floating addresses were changed");
        println!("{note}");
        assert!(answering(scene, MANY, PATIENCE) == all, "all are open again");
        assert_eq!(keeper.count("lapsed"), 0);

        let t = keeper.freeze() + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(100));
        assert!(node_has("10.0.0.10"), "the addresses themselves are still there");
        assert_eq!(answering(scene, MANY, briefly), 0, "and let nobody in after the lease");
    });
}

#[lab_test::extended]
fn the_maximum_number_of_addresses_can_be_guarded_and_verified() {
    scene(|_| {
        let most = 1000 * u32::try_from(pkgctl::package::parse::RESOURCES_MAX).expect("a count");
        let all = (0..most).map(|n| IpAddr::from(Ipv4Addr::from_bits(0x0b00_0000 + n)));
        let mut shape = guarding(all, Path::Leased);
        let mut nft = Nft::open().expect("nftables");
        nft.commit(&shape.build()).expect("the guard");
        assert_eq!(nft.holds(&shape), Ok(true));
        let mut next = shape.clone();
        next.addresses.pop_last().expect("an address");
        assert_eq!(nft.holds(&next), Ok(false));
        nft.commit(&shape.change_to(&next)).expect("one less");
        shape = next;
        assert_eq!(nft.holds(&shape), Ok(true));
    });
}

#[test]
fn a_saved_ruleset_loads_before_interfaces_exist() {
    scene(|_| {
        let Some(programs) = programs() else { return };
        let run_dir = tempfile::tempdir().expect("a run directory");
        let _keeper = serving_keeper(run_dir.path(), LONG_TTL_MS);
        for lists in &programs {
            for words in [&["list", "ruleset"][..], &["-a", "list", "ruleset"], &["-s", "list", "ruleset"]] {
                let printed = run(lists, words, "").expect("it lists");
                assert!(printed.contains("pkgctl") && printed.contains(VIP4) && printed.contains(VIP6), "{printed}");
                for loads in &programs {
                    if let Err(e) = run_at_boot(loads, &["-f", "-"], &printed) {
                        panic!("{loads} does not load what {lists} {words:?} printed: {e}\n{printed}");
                    }
                }
            }
            let printed = run(lists, &["-j", "list", "ruleset"], "").expect("it lists");
            run_at_boot(lists, &["-j", "-f", "-"], &printed).expect("it loads");
        }
    });
}

#[lab_test::extended]
fn a_firewall_reload_preserves_connections_and_the_guard() {
    scene(|scene| {
        let Some(nft) = programs().and_then(|all| all.last().cloned()) else { return };
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run_dir.path(), TTL_MS);
        // Reload rulesets both with and without a saved copy of the guard.
        let saved = run(&nft, &["list", "ruleset"], "").expect("it lists");
        let own = "table inet filter { chain input { type filter hook input priority 0; policy accept; }; }\n";
        let mut connection = scene.on_client(|| ask::by_established_tcp(ip(VIP4)));
        let mut goes_on = || ask::await_answer("the connection goes on", &mut connection);
        goes_on();
        for rules in [own.to_owned(), format!("{own}{saved}"), saved] {
            run(&nft, &["-f", "-"], &format!("flush ruleset\n{rules}")).expect("it loads");
            let note = keeper.expect("floating addresses were changed");
            assert!(note.contains("(by nft, process "), "{note}");
            println!("{note}");
            goes_on();
        }
        assert_eq!(keeper.count("lapsed"), 0);
        let probers = super::start_all_probers(scene);
        let t = keeper.freeze() + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(300));
        assert_silence(&probers.into_iter().map(Prober::finish).collect::<Vec<_>>(), t);
    });
}

#[test]
fn a_stale_copy_of_the_guard_is_removed() {
    scene(|scene| {
        let Some(nft) = programs().and_then(|all| all.last().cloned()) else { return };
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run_dir.path(), LONG_TTL_MS);
        let saved = run(&nft, &["list", "ruleset"], "").expect("it lists");
        for address in [VIP4, VIP6] {
            keeper.order(&format!("down testpkg1 {address}"));
            keeper.expect(&format!("done down testpkg1/{address}"));
        }
        // This order completes only after the previous one's cleanup.
        keeper.order(&format!("down testpkg1 {VIP4}"));
        keeper.expect(&format!("done down testpkg1/{VIP4}"));
        assert_eq!(tables(), []);

        // Load the copy while the keeper holds no address.
        run(&nft, &["-f", "-"], &saved).expect("it loads");
        keeper.expect("note removed a copy of the guard");
        assert_eq!(tables(), []);

        // Load it before a keeper starts. The address is on another host, and this host is an ordinary client.
        keeper.kill();
        run(&nft, &["-f", "-"], &saved).expect("it loads");
        scene.on_client(|| {
            super::add_address(ip(VIP4), 24);
            ask::serve(ip(VIP4));
        });
        assert!(ask::by_udp_patiently(ip(VIP4))(1), "the copy keeps nobody here from reaching it");
        let mut keeper = Keeper::start(run_dir.path());
        keeper.order("clean");
        keeper.expect("cleaned");
        assert_eq!(tables(), []);
    });
}

/// The ruleset of 0.1.0, with an element that is no longer renewed.
const OLD_GUARD: &str = "
table netdev pkgctl {
  set lease { type mark; flags timeout; elements = { 0x1 timeout 1m } }
  chain p1-testpkg1 { drop; }
  map v4 { type ipv4_addr : verdict; elements = { 10.0.0.100 : jump p1-testpkg1 } }
  chain ingress-2 { type filter hook ingress device \"eth0\" priority -500; ip daddr vmap @v4; }
}
table inet pkgctl {
  set lease { type mark; flags timeout; elements = { 0x1 timeout 1m } }
  chain input { type filter hook input priority -500; ip daddr 10.0.0.100 drop; }
}
table arp pkgctl { chain input { type filter hook input priority -500; }; }
";

#[test]
fn the_ruleset_of_an_earlier_version_is_removed() {
    scene(|scene| {
        let Some(nft) = programs().and_then(|all| all.last().cloned()) else { return };
        run(&nft, &["-f", "-"], OLD_GUARD).expect("it loads");
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run_dir.path());
        keeper.order("clean");
        keeper.expect("cleaned");
        assert_eq!(tables(), []);
        keeper.order(&format!("lease {LONG_TTL_MS}"));
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        assert!(scene.on_client(|| ask::by_udp_patiently(ip(VIP4))(1)));
    });
}

/// Forwards the address's traffic to a server on the client by NAT, as container engines do.
const TRANSLATION: &str = "
table ip translation {
  chain prerouting { type nat hook prerouting priority -100; ip daddr 10.0.0.100 udp dport 7 dnat to 10.0.0.9:7; }
  chain postrouting { type nat hook postrouting priority 100; ip daddr 10.0.0.9 udp dport 7 masquerade; }
}
";

#[lab_test::extended]
fn forwarded_traffic_stops_when_the_lease_expires() {
    scene(|scene| {
        let Some(nft) = programs().and_then(|all| all.last().cloned()) else { return };
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("this host forwards");
        run(&nft, &["-f", "-"], TRANSLATION).expect("it loads");
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run_dir.path());
        keeper.order(&format!("lease {TTL_MS}"));
        keeper.up("testpkg1", VIP4);
        let began = now();
        let prober = scene.on_client(|| {
            ask::serve(ip("10.0.0.9"));
            Prober::start("passed on", ask::by_udp(ip(VIP4)))
        });
        prober.await_answer();
        let frozen = keeper.freeze();
        let t = frozen + lease_length(Millis(TTL_MS));
        sleep_until(t + Duration::from_millis(300));
        let asked = [prober.finish()];
        super::assert_answers(&asked, began, frozen);
        assert_silence(&asked, t);
    });
}

#[test]
fn loading_a_large_unrelated_set_causes_no_outage_or_warning() {
    scene(|scene| {
        let Some(nft) = programs().and_then(|all| all.last().cloned()) else { return };
        let run_dir = tempfile::tempdir().expect("a run directory");
        // The load holds nftables' lock for a second or more, which delays renewals. That exceeds the default slice of
        // 600 ms, and then the guard rightly blocks the address (docs/reference/guarantees.md).
        let mut keeper = serving_keeper(run_dir.path(), LONG_TTL_MS);
        // Only the host's root can enlarge nft's socket buffer for so many elements in one transaction.
        let users = std::fs::read_to_string("/proc/self/uid_map").expect("the user namespace's map");
        let size = if users.contains(&u32::MAX.to_string()) { 50_000 } else { 5000 };
        let batches: Vec<_> = (0..50_000 / size).map(|n| block_list(n * size..(n + 1) * size)).collect();
        let prober = scene.on_client(|| Prober::start("udp4", ask::by_udp_patiently(ip(VIP4))));
        for _ in 0..3 {
            for rules in &batches {
                run(&nft, &["-f", "-"], rules).expect("it loads");
            }
            run(&nft, &["delete", "table", "inet", "blocklist"], "").expect("it goes");
        }
        // The worker handles pending events before the next order.
        keeper.up("testpkg2", "10.0.0.101");
        let asked = prober.finish();
        assert_eq!(keeper.seen("note"), [""; 0]);
        assert_eq!(keeper.count("lapsed"), 0);
        assert_eq!(asked.answered(super::HolderTime(0), END), asked.probes.len(), "nothing was shut");
    });
}

#[lab_test::extended]
fn missed_netlink_events_do_not_remove_addresses() {
    scene(|scene| {
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run_dir.path());
        keeper.order(&format!("until {LONG_TTL_MS} 600000"));
        keeper.up("testpkg1", VIP4);
        ask::serve(ip(VIP4));
        // Overflow the netlink subscription while the keeper is frozen.
        keeper.freeze();
        let many = (0..20_000).map(|n| IpAddr::from(Ipv4Addr::from_bits(0x7f10_0000 + n)));
        crate::scene::add_addresses_to("lo", many, 32);
        keeper.thaw();
        keeper.up("testpkg2", "10.0.0.101");
        until("it answers", || scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        assert_eq!(keeper.count("lapsed"), 0);
    });
}

#[test]
fn modified_guard_rules_are_restored() {
    scene(|scene| {
        let Some(nft) = programs().and_then(|all| all.last().cloned()) else { return };
        let run_dir = tempfile::tempdir().expect("a run directory");
        let mut keeper = serving_keeper(run_dir.path(), LONG_TTL_MS);
        for damage in [
            "flush chain inet pkgctl prerouting",
            "flush set inet pkgctl guarded4",
            "delete table arp pkgctl",
            "insert rule inet pkgctl entering accept",
        ] {
            run(&nft, &[damage], "").unwrap_or_else(|e| panic!("{damage}: {e}"));
            keeper.expect("floating addresses were changed");
            until("it is open again", || scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        }
        run(&nft, &["flush set inet pkgctl lease"], "").expect("it is there");
        keeper.expect("note another process deleted the guard's lease element");
        until("it is open again", || scene.on_client(|| ask::by_udp(ip(VIP4))(1)));
        assert_eq!(keeper.count("lapsed"), 0);
    });
}

#[test]
fn without_the_arp_family_the_addresses_own_interface_is_still_blocked() {
    scene(|scene| {
        let mut nft = Nft::open().expect("nftables");
        nft.do_without_arp();
        let shape = guarding([ip(VIP4)], Path::Leased);
        nft.commit(&shape.build()).expect("the guard");
        assert_eq!(nft.holds(&shape), Ok(true));
        super::add_address(ip(VIP4), 24);
        let asks = || scene.on_client(|| ask::by_neighbour_on(DEVICE, ip(VIP4))(1));
        assert!(!asks(), "it is shut");
        nft.commit(&element::permit(Duration::from_mins(1))).expect("a permit");
        nft.commit(&element::grant(Duration::from_mins(1))).expect("granted");
        until("it is open", asks);
        nft.commit(&element::renew(Duration::from_millis(100))).expect("shortened");
        sleep_ms(200);
        assert!(!asks(), "and shut again");
    });
}
