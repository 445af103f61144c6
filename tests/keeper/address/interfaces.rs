//! Changes to the interface of IPv4 and IPv6 addresses: a new MAC address, carrier loss, shutdown, recreation and
//! joining a bridge.

use std::net::IpAddr;

use pkgctl::host::tap::Mac;
use pkgctl::keeper_protocol::{FromKeeper, Op, OperationOutcome, Place};

use super::{ask, has, on_device, start};
use crate::bench::{Bench, MEDIUM_TTL};
use crate::scene::{
    BRIDGE, DEVICE, Scene, add_bridge, make_port, neighbour, remove_link, scene, set_mac, set_neighbour, set_up, until,
};

const VIPS: [(&str, u8); 2] = [("10.0.0.100", 24), ("fd00::100", 64)];
/// An unused MAC address.
const UNUSED_MAC: Mac = Mac([2, 0, 0, 0, 0, 0x66]);

fn vips() -> [IpAddr; 2] {
    VIPS.map(|(address, _)| address.parse().unwrap())
}

/// Starts both addresses with echo servers.
fn both_up(b: &mut Bench) -> [Place; 2] {
    [("four", VIPS[0]), ("six", VIPS[1])].map(|(name, (address, prefix))| {
        let place = start(b, name, on_device(address, prefix));
        ask::serve(address.parse().unwrap());
        place
    })
}

/// Waits until the keeper reports the `wanted` interface fault, or no fault for `None`.
fn await_interface(b: &mut Bench, wanted: Option<&str>) {
    b.agent.wait_for(|frame| {
        let FromKeeper::Lease(view) = frame else { return None };
        let why = view.dead_interfaces.get(DEVICE);
        (why.is_some() == wanted.is_some() && why.is_none_or(|why| why.contains(wanted.unwrap_or("")))).then_some(())
    });
}

fn both_answer(scene: &Scene) {
    until("both answer", || scene.on_client(|| vips().into_iter().all(|vip| ask::by_udp(vip)(1))));
}

/// Asserts that no address has lapsed.
fn none_lapsed(b: &mut Bench, places: &[Place]) {
    // A round trip ensures that all earlier frames have been received.
    let place = places[0].clone();
    let ip = on_device(VIPS[0].0, VIPS[0].1);
    assert_eq!(b.agent.ask(Op::StartIp { place, ip }), OperationOutcome::Ok);
    let lapsed = b.agent.received().iter().find(|frame| matches!(frame, FromKeeper::Lapsed { .. }));
    assert!(lapsed.is_none(), "{lapsed:?}");
}

#[test]
fn a_new_mac_address_or_restored_link_is_announced() {
    scene(|scene| {
        let mut b = Bench::leased();
        both_up(&mut b);
        let forget = || scene.on_client(|| vips().map(|vip| set_neighbour(vip, UNUSED_MAC)));
        let received = |mac: Mac| {
            until(&format!("the client hears {mac}"), || {
                scene.on_client(move || vips().into_iter().all(|vip| neighbour(vip) == Some(mac)))
            });
        };
        for last in [0x11, 0x12] {
            forget();
            let mac = Mac([2, 0, 0, 0, 0, last]);
            set_mac(DEVICE, mac);
            received(mac);
        }
        scene.link(false);
        until("the link is gone", || !super::has_carrier());
        scene.link(true);
        // Taking the link down flushed the client's neighbour cache.
        forget();
        received(Mac([2, 0, 0, 0, 0, 0x12]));
    });
}

#[test]
fn a_link_failure_is_reported_and_the_addresses_stay_held() {
    scene(|scene| {
        let mut b = Bench::leased();
        let places = both_up(&mut b);
        scene.link(false);
        await_interface(&mut b, Some("has no carrier"));
        scene.link(true);
        await_interface(&mut b, None);
        // An interface that is down loses its IPv6 addresses, but keeps those of IPv4.
        set_up(DEVICE, false);
        await_interface(&mut b, Some("is down"));
        set_up(DEVICE, true);
        await_interface(&mut b, None);
        until("both are back", || VIPS.iter().all(|(address, _)| has(address)));
        both_answer(scene);
        none_lapsed(&mut b, &places);
    });
}

/// The start must succeed: placement is the planner's decision, and the package's other resources may be reachable.
fn start_without_link(scene: &Scene, is_up: bool) {
    let mut b = Bench::leased();
    scene.link(false);
    until("the link is gone", || !super::has_carrier());
    set_up(DEVICE, is_up);
    let places = both_up(&mut b);
    set_up(DEVICE, true);
    scene.link(true);
    both_answer(scene);
    none_lapsed(&mut b, &places);
}

#[test]
fn addresses_start_without_carrier_and_answer_once_it_returns() {
    scene(|scene| {
        start_without_link(scene, true);
    });
}

#[test]
fn addresses_start_on_an_interface_that_is_down_and_answer_once_it_is_up() {
    scene(|scene| {
        start_without_link(scene, false);
    });
}

#[test]
fn addresses_are_restored_on_a_recreated_interface() {
    scene(|scene| {
        let mut b = Bench::leased_for(MEDIUM_TTL);
        let places = both_up(&mut b);
        remove_link(DEVICE);
        await_interface(&mut b, Some("does not exist"));
        scene.plug_in();
        await_interface(&mut b, None);
        both_answer(scene);
        none_lapsed(&mut b, &places);
        // The recreated interface is guarded too.
        b.voter.stop_acking();
        super::await_lapse(&mut b, &places[0]);
        super::await_lapse(&mut b, &places[1]);
        assert!(VIPS.iter().all(|(address, _)| !has(address)));
    });
}

#[test]
fn an_address_on_a_port_of_a_bridge_is_refused_with_the_bridges_name() {
    scene(|scene| {
        let mut b = Bench::leased();
        add_bridge();
        set_up(BRIDGE, true);
        make_port(DEVICE, true);
        let (place, ip) = (b.place("ip", 100), on_device(VIPS[0].0, VIPS[0].1));
        let OperationOutcome::Failed { why } = b.agent.ask(Op::StartIp { place, ip }) else {
            panic!("it is not refused")
        };
        assert!(why.contains("a port of the bridge br0") && why.contains("device = \"br0\""), "{why}");
        assert!(!has(VIPS[0].0));

        make_port(DEVICE, false);
        let places = both_up(&mut b);
        both_answer(scene);
        // The interface joins the bridge while it has active addresses.
        make_port(DEVICE, true);
        await_interface(&mut b, Some("a port of the bridge br0"));
        make_port(DEVICE, false);
        await_interface(&mut b, None);
        both_answer(scene);
        none_lapsed(&mut b, &places);
    });
}
