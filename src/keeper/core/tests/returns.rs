//! What the address worker needs to defend an address: the time of the last granted renewal, and the return of other nodes.

use super::*;

fn take_announcements(b: &mut Bench) -> usize {
    std::mem::take(&mut b.said).iter().filter(|effect| matches!(effect, Effect::Announce)).count()
}

#[test]
fn a_renewal_counts_from_when_it_was_sent_and_only_with_a_majority() {
    let (mut b, session) = Bench::leased();
    let first = b.renewed();
    let Message::Renew { seq, .. } = b.next_renewal() else { panic!("no renewal") };
    b.frozen(50);
    assert_eq!(b.core.renewed_at(), Some(first));
    b.ack(2, session, seq);
    assert_eq!(b.core.renewed_at(), Some(HolderTime(seq)));
    b.run(2000);
    assert_eq!(b.core.renewed_at(), None);
}

#[test]
fn addresses_are_announced_when_another_node_renews_an_ended_session_or_registers_a_new_one() {
    let (mut b, session) = Bench::leased();
    let register = |b: &mut Bench| {
        let other = SessionId(b.index + 1);
        b.learn(Fact::Registered { session: other, node: NodeId(3), nonce: Nonce(3), ttl: TTL });
        other
    };
    let other = register(&mut b);
    let place = Place { package: "web".parse().unwrap(), resource: "ip".parse().unwrap(), token: Token(9), session };
    let ip = IpResource { address: "10.0.0.100".parse().unwrap(), prefix: 24, device: "eth0".to_owned() };
    b.frame(ToKeeper::Do { id: 1, op: Op::StartIp { place, ip } });
    let renew = |b: &mut Bench| {
        let message = Message::Renew { session: other, seq: b.ms, ttl: TTL, life: NONCE };
        b.input(Input::Datagram { from: NodeId(3), message });
    };
    renew(&mut b);
    b.learn(Fact::Expired { session: other });
    assert_eq!(take_announcements(&mut b), 0);
    renew(&mut b);
    renew(&mut b);
    assert_eq!(take_announcements(&mut b), 1);
    b.live(200);
    register(&mut b);
    assert_eq!(take_announcements(&mut b), 1);
}

#[test]
fn a_host_name_that_no_longer_resolves_keeps_its_addresses() {
    let (mut b, _) = Bench::leased();
    let address: IpAddr = "10.0.0.9".parse().unwrap();
    b.frame(ToKeeper::Infrastructure([("bmc".to_owned(), [address].into())].into()));
    b.frame(ToKeeper::Infrastructure([("bmc".to_owned(), [].into())].into()));
    assert_eq!(b.core.infrastructure(), [address].into());
    b.frame(ToKeeper::Infrastructure([].into()));
    assert_eq!(b.core.infrastructure(), [].into());
}
