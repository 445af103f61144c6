//! Floating addresses that share an interface with the node's own and other packages' addresses, in any order, and
//! their routes.

use std::assert_matches;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Command;

use nix::sys::signal::Signal;
use pkgctl::host::netlink::route::{Route, host_prefix};
use pkgctl::host::netlink::subnet::{Subnet, SubnetRoute};
use pkgctl::keeper_protocol::{FromKeeper, Op, OperationOutcome};

use super::{ask, has, on_device, start, stop};
use crate::bench::{Agent, Bench, Keeper, MEDIUM_TTL};
use crate::scene::{DEVICE, add_address, add_address_to, delete_address, scene, set_up, until};

const OWN: [(&str, u8); 2] = [("10.0.0.1", 24), ("fd00::1", 64)];
const ONE: [(&str, u8); 2] = [("10.0.0.100", 24), ("fd00::100", 64)];
const TWO: [(&str, u8); 2] = [("10.0.0.101", 24), ("fd00::101", 64)];
const CLIENT: [&str; 2] = ["10.0.0.9", "fd00::9"];

fn ip(address: &str) -> IpAddr {
    address.parse().unwrap()
}

/// Sets `promote_secondaries`. When it is off, as on Debian 12, deleting a primary address deletes the others in its
/// subnet.
fn promote(promote: bool) {
    for of in ["all", DEVICE] {
        let path = format!("/proc/sys/net/ipv4/conf/{of}/promote_secondaries");
        std::fs::write(path, if promote { "1" } else { "0" }).unwrap();
    }
}

/// The source address for traffic to the client; `None` without a route.
fn source_to(client: &str) -> Option<IpAddr> {
    let any = if ip(client).is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).unwrap();
    socket.connect(SocketAddr::new(ip(client), 9)).ok()?;
    Some(socket.local_addr().unwrap().ip())
}

fn put_back(b: &mut Bench, address: &str) {
    b.agent.wait_for(|frame| match frame {
        FromKeeper::Note { text, .. }
            if text.contains(address) && text.contains("after another process deleted it") =>
        {
            Some(())
        }
        _ => None,
    });
}

#[test]
fn removing_an_address_preserves_the_others_in_any_order() {
    scene(|_| {
        promote(false);
        let mut b = Bench::leased_for(MEDIUM_TTL);
        let (own, own_prefix) = OWN[0];
        // The node's own address is added last, as with DHCP. Packages may use different prefix lengths.
        for (one_prefix, two_prefix) in [(24, 24), (25, 24), (24, 25)] {
            delete_address(ip(own), own_prefix);
            let one = start(&mut b, "one", on_device(ONE[0].0, one_prefix));
            let two = start(&mut b, "two", on_device(TWO[0].0, two_prefix));
            add_address(ip(own), own_prefix);
            stop(&mut b, &one);
            assert!(has(TWO[0].0) && has(own), "one of /{one_prefix} went, and with it another");
            stop(&mut b, &two);
            assert!(has(own), "one of /{two_prefix} went, and with it the node's own");
        }
        // The node's own address exists first, and is deleted and added again.
        let one = start(&mut b, "one", on_device(ONE[0].0, 24));
        delete_address(ip(own), own_prefix);
        assert!(has(ONE[0].0), "ours stays when the node's own goes");
        add_address(ip(own), own_prefix);
        // The lease expires without a stop request.
        b.voter.stop_acking();
        super::await_lapse(&mut b, &one);
        assert!(has(own) && !has(ONE[0].0));
    });
}

#[test]
fn a_killed_keepers_address_is_cleaned_up_without_the_others_of_its_subnet() {
    scene(|_| {
        promote(false);
        let (own, prefix) = OWN[0];
        delete_address(ip(own), prefix);
        // As a 0.1.0 keeper left it: a primary address with a subnet prefix.
        add_address(ip(ONE[0].0), 24);
        add_address(ip(own), prefix);
        let _b = Bench::leased_in(|run_dir| {
            let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
            let record = format!(r#"{{"boot":"{}","addresses":[["{}",24]]}}"#, boot.trim(), ONE[0].0);
            std::fs::write(run_dir.join("addresses.json"), record).unwrap();
        });
        assert!(!has(ONE[0].0) && has(own));
        let setting = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{DEVICE}/promote_secondaries")).unwrap();
        assert_eq!(setting.trim(), "0", "what was set for it is as it was");
    });
}

#[test]
fn a_subnet_route_lasts_until_its_last_address_is_removed() {
    scene(|_| {
        promote(true);
        let mut b = Bench::leased();
        for (own, prefix) in OWN.into_iter() {
            delete_address(ip(own), prefix);
        }
        for family in [0, 1] {
            let ((own, prefix), client) = (OWN[family], CLIENT[family]);
            assert_eq!(source_to(client), None, "the node has nothing there");

            let one = start(&mut b, "one", on_device(ONE[family].0, ONE[family].1));
            let two = start(&mut b, "two", on_device(TWO[family].0, TWO[family].1));
            // IPv6 may choose either address.
            let source = source_to(client);
            assert!([ONE, TWO].iter().any(|package| source == Some(ip(package[family].0))), "{source:?}");
            stop(&mut b, &one);
            assert_eq!(source_to(client), Some(ip(TWO[family].0)), "the other package is still there");

            // The node's own address is the source whenever it exists.
            add_address(ip(own), prefix);
            until("the node's own address is the source", || source_to(client) == Some(ip(own)));
            delete_address(ip(own), prefix);
            assert_eq!(source_to(client), Some(ip(TWO[family].0)));

            // A network manager deletes routes that it did not create.
            let to = Subnet::of(ip(client), prefix).unwrap();
            let index = Route::open().and_then(|mut route| route.link(DEVICE)).unwrap().unwrap().index;
            let source = Some(ip(TWO[family].0)).filter(IpAddr::is_ipv4);
            let route = SubnetRoute { to, index, table: None, source };
            Route::open().and_then(|mut other| other.delete_route(&route)).unwrap();
            until("the route is put back", || source_to(client) == Some(ip(TWO[family].0)));

            // An interface that goes down loses its routes.
            set_up(DEVICE, false);
            set_up(DEVICE, true);
            until("it is reached again", || source_to(client) == Some(ip(TWO[family].0)));

            stop(&mut b, &two);
            assert_eq!(source_to(client), None, "the last address of the subnet is gone, and may be elsewhere");
        }
    });
}

#[test]
fn a_node_in_a_larger_subnet_keeps_its_own_source_address() {
    scene(|_| {
        let mut b = Bench::leased();
        let (own, client) = (OWN[0].0, CLIENT[0]);
        let place = start(&mut b, "one", on_device(ONE[0].0, 24));
        delete_address(ip(own), 24);
        assert_eq!(source_to(client), Some(ip(ONE[0].0)));
        add_address(ip(own), 16);
        until("its own address is the source", || source_to(client) == Some(ip(own)));
        delete_address(ip(own), 16);
        until("the package's subnet is reached again", || source_to(client) == Some(ip(ONE[0].0)));
        stop(&mut b, &place);
        assert_eq!(source_to(client), None);
    });
}

#[test]
fn a_flushed_address_is_restored_and_keeps_its_connections() {
    scene(|scene| {
        let mut b = Bench::leased();
        let places = [0, 1].map(|family| {
            let place =
                start(&mut b, if family == 0 { "four" } else { "six" }, on_device(ONE[family].0, ONE[family].1));
            ask::serve(ip(ONE[family].0));
            place
        });
        let mut connections =
            scene.on_client(|| [ONE[0].0, ONE[1].0].map(|address| ask::by_established_tcp(ip(address))));
        // Simulates `ip addr flush`, or the restart of a DHCP client or network manager.
        for (address, of_subnet) in OWN.into_iter().chain([(ONE[0].0, 32), (ONE[1].0, 128)]) {
            delete_address(ip(address), of_subnet);
        }
        put_back(&mut b, ONE[0].0);
        put_back(&mut b, ONE[1].0);
        assert!(has(ONE[0].0) && has(ONE[1].0));
        for connection in &mut connections {
            ask::await_answer("the connection goes on", connection);
        }
        for place in &places {
            stop(&mut b, place);
        }
        assert!(!has(ONE[0].0) && !has(ONE[1].0));
    });
}

#[test]
fn a_copy_of_an_address_does_not_outlast_it() {
    scene(|_| {
        promote(false);
        let mut b = Bench::leased();
        let place = start(&mut b, "one", on_device(ONE[0].0, 24));
        delete_address(ip(OWN[0].0), OWN[0].1);
        // An administrator also adds the address, which makes it the subnet's primary.
        add_address(ip(ONE[0].0), 24);
        add_address(ip(OWN[0].0), OWN[0].1);
        stop(&mut b, &place);
        assert!(!has(ONE[0].0), "it would answer with no lease and no guard");
        assert!(has(OWN[0].0));
    });
}

#[test]
fn an_address_that_is_added_and_deleted_between_starts_is_noticed() {
    scene(|_| {
        let mut b = Bench::leased_for(MEDIUM_TTL);
        start(&mut b, "one", on_device(ONE[0].0, ONE[0].1));
        for (name, (address, prefix)) in ["four", "six"].into_iter().zip(TWO) {
            add_address(ip(address), prefix);
            let refused = b.agent.ask(Op::StartIp { place: b.place(name, 100), ip: on_device(address, prefix) });
            assert_matches!(&refused, OperationOutcome::Failed { why } if why.contains("did not add"));
            delete_address(ip(address), prefix);
            start(&mut b, name, on_device(address, prefix));
        }
    });
}

#[test]
fn a_copy_on_an_interface_that_is_down_is_deleted_and_prevents_a_start() {
    scene(|_| {
        let mut b = Bench::leased_for(MEDIUM_TTL);
        let added = Command::new("ip").args(["link", "add", "down0", "type", "veth", "peer", "name", "down1"]).status();
        assert!(added.unwrap().success());
        for (name, (address, prefix)) in ["four", "six"].into_iter().zip(ONE) {
            let place = start(&mut b, name, on_device(address, prefix));
            // The kernel may send no event for such an IPv6 address.
            add_address_to("down0", ip(address), prefix);
            stop(&mut b, &place);
            assert!(!has(address));
            add_address_to("down0", ip(address), prefix);
            let refused = b.agent.ask(Op::StartIp { place, ip: on_device(address, prefix) });
            assert_matches!(&refused, OperationOutcome::Failed { why } if why.contains("down0"));
        }
    });
}

/// The interface and prefix length of each instance of an address.
fn instances(address: &str) -> Vec<String> {
    let mut route = Route::open().unwrap();
    let links = route.links().unwrap();
    let name = |index| &links.iter().find(|link| link.index == index).unwrap().name;
    let all = route.addresses().unwrap().into_iter().filter(|found| found.ip == ip(address));
    all.map(|found| format!("{}/{}", name(found.index), found.prefix)).collect()
}

#[test]
fn a_real_servers_hidden_address_on_lo_allows_a_start_and_is_left_alone() {
    scene(|scene| {
        let arp_ignore = |of: &str, value| std::fs::write(format!("/proc/sys/net/ipv4/conf/{of}/arp_ignore"), value);
        let mut b = Bench::leased();
        for (address, _) in ONE {
            add_address_to("lo", ip(address), host_prefix(ip(address)));
            ask::serve(ip(address));
        }
        arp_ignore("all", "0").and(arp_ignore(DEVICE, "0")).unwrap();
        let refused = b.agent.ask(Op::StartIp { place: b.place("four", 100), ip: on_device(ONE[0].0, 24) });
        assert_matches!(&refused, OperationOutcome::Failed { why } if why.contains("arp_ignore = 1"));

        arp_ignore("all", "1").unwrap();
        for (name, (address, prefix)) in ["four", "six"].into_iter().zip(ONE) {
            let place = start(&mut b, name, on_device(address, prefix));
            scene.on_client(move || ask::await_answer("the client is served", &mut ask::by_udp(ip(address))));
            stop(&mut b, &place);
            assert_eq!(instances(address), [format!("lo/{}", host_prefix(ip(address)))]);
            ask::await_answer("the real server is not blocked", &mut ask::by_udp(ip(address)));
            start(&mut b, name, on_device(address, prefix));
        }
        b.keeper.signal(Signal::SIGKILL);
        b.keeper.wait();
        b.keeper = Keeper::start(&b.dir);
        assert!(Agent::attach(&mut b.keeper).welcome.clean);
        assert_eq!(ONE.map(|(address, _)| instances(address)), [["lo/32"], ["lo/128"]]);
    });
}

#[test]
fn one_address_has_its_real_prefix_while_the_node_has_none_in_the_subnet() {
    scene(|scene| {
        promote(false);
        let (own, one, two, client) = (OWN[0].0, ONE[0].0, TWO[0].0, CLIENT[0]);
        delete_address(ip(own), 24);
        let mut b = Bench::leased();
        let first = start(&mut b, "one", on_device(one, 24));
        start(&mut b, "two", on_device(two, 24));
        assert_eq!([one, two].map(instances), [["eth0/24"], ["eth0/32"]]);
        ask::serve(ip(two));
        let mut connection = scene.on_client(move || ask::by_established_tcp(ip(two)));

        stop(&mut b, &first);
        assert_eq!(source_to(client), Some(ip(two)));
        until("the other address shows the subnet", || instances(two) == ["eth0/24"]);
        assert_eq!(source_to(client), Some(ip(two)));
        ask::await_answer("the connection continues", &mut connection);

        add_address(ip(own), 24);
        until("the node's own address shows the subnet", || instances(two) == ["eth0/32"]);
        until("it is the source", || source_to(client) == Some(ip(own)));
        ask::await_answer("the connection continues", &mut connection);
    });
}
