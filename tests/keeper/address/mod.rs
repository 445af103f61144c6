//! Floating addresses of a real keeper, probed by a client in another network namespace.
//!
//! This file tests frozen, stopped and killed keepers. `coexistence` covers other addresses and routes, `interfaces`
//! link changes, and `unguarded` an address that cannot be guarded.

mod coexistence;
mod interfaces;
mod unguarded;

use std::net::IpAddr;
use std::time::Duration;

use crate::ask::{self, Probe, ProbeLog, Prober};
use crate::bench::{self, Bench, Keeper};
use crate::processes::{await_end, children, eventually, freeze, open, thaw};
use crate::scene::{DEVICE, Scene, scene};
use pkgctl::engine::HolderTime;
use pkgctl::host::netlink::route::Route;
use pkgctl::keeper_protocol::{FromKeeper, Op, OperationOutcome, Place};
use pkgctl::package::IpResource;

const VIP: &str = "10.0.0.100";

fn vip() -> IpAddr {
    VIP.parse().unwrap()
}

fn ip() -> IpResource {
    IpResource { address: vip(), prefix: 24, device: DEVICE.to_owned() }
}

fn probers(scene: &Scene) -> Vec<Prober> {
    type Way = (&'static str, fn() -> Probe);
    let ways: [Way; 4] = [
        ("udp", || ask::by_udp(vip())),
        ("established tcp", || ask::by_established_tcp(vip())),
        ("new tcp", || ask::by_new_tcp(vip())),
        ("arp", || ask::by_neighbour(vip())),
    ];
    ways.into_iter().map(|(way, ask)| scene.on_client(move || Prober::start(way, ask()))).collect()
}

fn is_here() -> bool {
    has(VIP)
}

/// Whether the node has an address.
fn has(address: &str) -> bool {
    let addresses = Route::open().and_then(|mut route| route.addresses()).unwrap();
    addresses.iter().any(|found| found.ip == address.parse::<IpAddr>().unwrap())
}

/// Whether the node's interface has a link.
fn has_carrier() -> bool {
    Route::open().and_then(|mut route| route.link(DEVICE)).unwrap().is_some_and(|link| link.carrier)
}

/// An address resource on the node's interface.
fn on_device(address: &str, prefix: u8) -> IpResource {
    IpResource { address: address.parse().unwrap(), prefix, device: DEVICE.to_owned() }
}

/// Starts an address resource.
fn start(b: &mut Bench, resource: &str, ip: IpResource) -> Place {
    let place = b.place(resource, 100);
    assert_eq!(b.agent.ask(Op::StartIp { place: place.clone(), ip }), OperationOutcome::Ok);
    place
}

fn stop(b: &mut Bench, place: &Place) {
    assert_eq!(b.agent.ask(Op::StopIp { place: place.clone() }), OperationOutcome::Ok);
}

fn await_lapse(b: &mut Bench, place: &Place) -> String {
    b.agent.wait_for(|frame| match frame {
        FromKeeper::Lapsed { place: of, why } if of == place => Some(why.clone()),
        _ => None,
    })
}

const END: HolderTime = HolderTime(u64::MAX);

fn assert_silent_from(asked: &[ProbeLog], from: HolderTime) {
    for asked in asked {
        let margin = asked.last_answered().map(|last| from.since(last));
        println!("{:>16}: last answer asked for {margin:?} before the promise's end", asked.way);
        assert!(asked.sent(from, END) > 0, "{}: nothing was asked, so silence proves nothing", asked.way);
        assert_eq!(asked.answered(from, END), 0, "{} answered after the promise's end", asked.way);
    }
}

#[test]
fn a_frozen_owners_address_and_program_stop_before_the_promise_expires() {
    scene(|scene| {
        let mut b = Bench::leased_for(bench::TTL);
        let (address, program) = (b.place("ip", 100), b.place("program", 100));
        assert_eq!(b.agent.ask(Op::StartIp { place: address.clone(), ip: ip() }), OperationOutcome::Ok);
        let Some(pid) = b.start(&program, "sleep 1000", "frozen owner") else { return };
        ask::serve(vip());
        let began = ask::now();
        let probers = probers(scene);
        probers.iter().for_each(Prober::await_answer);

        let process = open(pid);
        let server = children(b.keeper.pid())[0];
        let leash = children(server)[0];
        let init = children(leash)[0];
        [b.keeper.pid(), server, leash, init].into_iter().for_each(freeze);
        let frozen = ask::now();
        await_end(&process, "the program of a frozen owner");
        let promise = HolderTime(b.voter.promise_ends().0);
        eventually("the promise's end and a while", || {
            (ask::now() > promise + Duration::from_millis(300)).then_some(())
        });
        for prober in &probers {
            prober.await_probe(promise);
        }
        b.voter.stop_acking();
        thaw(b.keeper.pid());
        println!("{}", await_lapse(&mut b, &address));
        await_lapse(&mut b, &program);
        let session = b.session;
        b.agent.over_session(session);
        assert!(!is_here(), "the address is taken away before the session is called over (rule 5)");

        let asked: Vec<_> = probers.into_iter().map(Prober::finish).collect();
        for asked in &asked {
            assert!(asked.answered(began, frozen) > 0, "{} never answered", asked.way);
        }
        assert_silent_from(&asked, promise);
    });
}

#[lab_test::extended]
fn an_address_survives_an_agent_restart_and_is_removed_on_shutdown() {
    scene(|scene| {
        let mut b = Bench::leased_for(bench::MEDIUM_TTL);
        let place = b.place("ip", 100);
        assert_eq!(b.agent.ask(Op::SetIp { place: place.clone(), ip: ip(), vacated: false }), OperationOutcome::Ok);
        assert!(is_here(), "what comes next may bind to it");
        ask::serve(vip());
        assert_eq!(b.agent.ask(Op::StartIp { place: place.clone(), ip: ip() }), OperationOutcome::Ok);
        let prober = scene.on_client(|| Prober::start("udp", ask::by_udp_patiently(vip())));
        let began = ask::now();
        b.agent = bench::Agent::attach(&mut b.keeper);
        assert_eq!(b.agent.welcome.running.len(), 1);
        assert_eq!(b.agent.ask(Op::StartIp { place, ip: ip() }), OperationOutcome::Ok, "it is found");
        eventually("two ttl", || (ask::now().since(began) > 2 * bench::MEDIUM_TTL.duration()).then_some(()));
        let ended = ask::now();
        let asked = prober.finish();
        let lost = asked.sent(began, ended) - asked.answered(began, ended);
        assert_eq!(lost, 0, "of {} questions", asked.sent(began, ended));
        b.agent.hang_up();
        b.keeper.signal(nix::sys::signal::Signal::SIGTERM);
        assert_eq!(b.keeper.wait(), Some(0));
        assert!(!is_here());
    });
}

#[test]
fn the_next_keeper_removes_a_killed_keepers_address() {
    scene(|_scene| {
        let mut b = Bench::leased();
        let place = b.place("ip", 100);
        assert_eq!(b.agent.ask(Op::StartIp { place, ip: ip() }), OperationOutcome::Ok);
        b.keeper.signal(nix::sys::signal::Signal::SIGKILL);
        b.keeper.wait();
        assert!(is_here(), "nobody took it away");
        b.keeper = Keeper::start(&b.dir);
        b.agent = bench::Agent::attach(&mut b.keeper);
        assert!(b.agent.welcome.clean);
        assert!(!is_here(), "rule 5");
    });
}
