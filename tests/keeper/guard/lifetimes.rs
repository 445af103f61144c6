//! Addresses expire shortly after the lease, without a keeper or a guard, and never before.

use std::time::Duration;

use pkgctl::engine::base::profile::lease_length;
use pkgctl::host::netlink::nft::{Nft, Shape};
use pkgctl::host::netlink::socket::{Protocol, Socket};
use pkgctl::host::netlink::watch::{Change, change_of};
use pkgctl::package::Millis;

use super::keeper::Keeper;
use super::{TTL_MS, VIP4, VIP6, ip, node_has};
use crate::ask::now;
use crate::scene::{DEVICE, NODE, add_address, delete_address, scene, until};

/// RTNLGRP_IPV4_IFADDR and RTNLGRP_IPV6_IFADDR.
const ADDRESS_EVENTS: [u32; 2] = [5, 9];

#[test]
fn addresses_expire_within_ten_seconds_after_the_lease_of_a_dead_keeper_whose_guard_was_flushed() {
    scene(|_| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {TTL_MS}"));
        // The first address becomes the primary of its subnet.
        for of in ["all", DEVICE] {
            std::fs::write(format!("/proc/sys/net/ipv4/conf/{of}/promote_secondaries"), "0").expect("the sysctl");
        }
        delete_address(ip(NODE[0]), 24);
        // Permanent, as 0.7.0 passes it on in an upgrade.
        let adopted = "10.0.0.101";
        add_address(ip(adopted), 32);
        let mut events = Socket::subscribe(Protocol::Route, &ADDRESS_EVENTS).expect("a subscription");
        keeper.order(&format!("adopt testpkg2 {adopted}"));
        keeper.up("testpkg1", VIP4);
        keeper.up("testpkg1", VIP6);
        until("the adopted address is renewed", || {
            let is_adopted = |change: &Change| matches!(change, Change::AddressNew(it) if it.ip == ip(adopted));
            changes(&mut events).iter().any(is_adopted)
        });
        let t = keeper.freeze() + lease_length(Millis(TTL_MS));
        keeper.kill();
        add_address(ip(NODE[0]), 24);
        Nft::open().expect("nftables").commit(&Shape::default().build()).expect("the guard is flushed");
        until("the addresses expire", || {
            let asked = now();
            let remains = [VIP4, VIP6, adopted].into_iter().any(node_has);
            assert!(!remains || asked < t + Duration::from_secs(10), "an address has outlasted the lease by 10 s");
            !remains
        });
        assert!(NODE.into_iter().all(node_has), "a secondary address was deleted with its primary");
    });
}

#[lab_test::extended]
fn addresses_outlast_their_first_lifetime_while_the_lease_advances() {
    scene(|_| {
        let run = tempfile::tempdir().expect("a run directory");
        let mut keeper = Keeper::start(run.path());
        keeper.order(&format!("lease {TTL_MS}"));
        let mut events = Socket::subscribe(Protocol::Route, &ADDRESS_EVENTS).expect("a subscription");
        keeper.up("testpkg1", VIP4);
        keeper.up("testpkg1", VIP6);
        // Without renewals, the addresses would be gone by this time.
        let end = now() + lease_length(Millis(TTL_MS)) + Duration::from_secs(8);
        until("the first lifetime is over", || now() > end);
        let mut changes = changes(&mut events);
        changes.retain(|change| matches!(change, Change::AddressGone(_)));
        assert_eq!(changes, []);
        assert!(node_has(VIP4) && node_has(VIP6));
    });
}

fn changes(events: &mut Socket) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut read = || {
        events.next_datagram("watch addresses", |message| {
            changes.extend(change_of(&message));
            Ok(())
        })
    };
    while read().expect("no event is lost") {}
    changes
}
