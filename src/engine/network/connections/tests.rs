//! Takeovers between trackers, with clients identified by their ports.

use super::*;
use crate::engine::base::codec;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 100));
const NONE: [u16; 0] = [];

fn owned(address: IpAddr, token: u64, is_serving: bool) -> BTreeMap<IpAddr, Owned> {
    BTreeMap::from([(address, Owned { package: "web".parse().unwrap(), token: Token(token), is_serving })])
}

/// Returns the clients that are tickled.
fn sample(tracker: &mut Tracker, ms: u64, token: u64, is_serving: bool, clients: &[u16]) -> Vec<u16> {
    let mut sample = Sample::new([ADDRESS]);
    for port in clients {
        sample.add((ADDRESS, 80).into(), ([10, 0, 0, 7], *port).into());
    }
    let rounds =
        tracker.update(&owned(ADDRESS, token, is_serving), sample, VoterTime::default() + Duration::from_millis(ms));
    rounds.iter().flat_map(|round| &round.connections).map(|connection| connection.client_port).collect()
}

fn share(from: &Tracker, to: &mut Tracker) {
    from.lists().for_each(|list| to.receive(codec::decode(&codec::encode(list)).unwrap()));
}

#[test]
fn a_new_owner_tickles_only_while_it_serves_and_skips_open_connections() {
    let [mut old, mut new] = [(); 2].map(|()| Tracker::default());
    assert_eq!(sample(&mut old, 0, 1, true, &[2, 1]), NONE);
    share(&old, &mut new);
    assert_eq!(sample(&mut new, 0, 2, false, &[]), NONE);
    assert!(new.is_outdated(|_| Some(Token(2))) && !new.is_outdated(|_| None));
    assert_eq!(sample(&mut new, 0, 2, true, &[3]), [1, 2]);
    assert_eq!(sample(&mut new, 599, 2, true, &[3]), NONE);
    assert_eq!(sample(&mut new, 600, 2, true, &[2, 3]), [1]);
    assert_eq!(sample(&mut new, 2_000, 2, false, &[]), NONE);
    assert_eq!(new.next_round(), None);
}

#[test]
fn connections_that_vanish_with_the_lease_are_tickled_on_the_same_node_and_then_dropped() {
    let mut tracker = Tracker::default();
    sample(&mut tracker, 0, 1, true, &[1, 9]);
    sample(&mut tracker, 0, 1, true, &[1]);
    for is_serving in [true, false, false, false] {
        sample(&mut tracker, 0, 1, is_serving, &[]);
    }
    let tickled: Vec<u16> = (0..60).flat_map(|second| sample(&mut tracker, second * 1000, 2, true, &[])).collect();
    assert_eq!(tickled, [1; ROUNDS_MS.len()]);
    assert!(tracker.lists().all(|list| list.packed.is_empty()));
}

#[test]
fn a_second_failover_inherits_the_orphans_and_ignores_a_late_list() {
    let [mut first, mut second, mut third] = [(); 3].map(|()| Tracker::default());
    sample(&mut first, 0, 1, true, &[1]);
    share(&first, &mut second);
    sample(&mut second, 0, 2, true, &[2]);
    share(&second, &mut third);
    share(&first, &mut third);
    assert_eq!(sample(&mut third, 0, 3, true, &[]), [2, 1]);
}

#[test]
fn a_rebooted_owner_gets_its_list_back_once() {
    let [mut before, mut rebooted] = [(); 2].map(|()| Tracker::default());
    sample(&mut before, 0, 1, true, &[1]);
    assert_eq!(sample(&mut rebooted, 0, 2, true, &[2]), NONE);
    for expected in [&[1][..], &[]] {
        share(&before, &mut rebooted);
        assert_eq!(sample(&mut rebooted, 0, 2, true, &[2]), expected);
    }
}

#[test]
fn the_limit_is_applied_and_reported_to_the_standby() {
    let address: IpAddr = "fd00::1".parse().unwrap();
    for count in [CONNECTIONS_MAX, CONNECTIONS_MAX + 1] {
        let [mut old, mut new] = [(); 2].map(|()| Tracker::default());
        let client =
            |number: u128| SocketAddr::from((std::net::Ipv6Addr::from_bits((0xfd01_u128 << 112) + number), 999));
        let mut sample = Sample::new([address]);
        sample.add((ADDRESS, 80).into(), ([10, 0, 0, 7], 1).into());
        sample.add((address, 80).into(), (address, 1).into());
        (0..).take(count).for_each(|number| sample.add((address, 80).into(), client(number)));
        old.update(&owned(address, 1, true), sample, VoterTime::default());
        share(&old, &mut new);
        assert_eq!(new.lists().next().unwrap().is_truncated, count > CONNECTIONS_MAX);
        let rounds = new.update(&owned(address, 2, true), Sample::new([address]), VoterTime::default());
        assert_eq!(rounds[0].connections.len(), CONNECTIONS_MAX);
        assert_eq!(rounds[0].connections[5], Connection::new(80, client(5)));
    }
}
