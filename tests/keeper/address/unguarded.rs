//! An address must be removed if its guard rules are lost and cannot be restored.

use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute, TableFlags, TableMessage};
use pkgctl::host::netlink::nft::{Batch, Nft, Shape, TABLE};

use super::{has, on_device, start};
use crate::bench::Bench;
use crate::scene::scene;

#[test]
fn an_address_that_cannot_be_guarded_is_deleted_immediately() {
    scene(|_| {
        let mut b = Bench::leased();
        let places = [("one", "10.0.0.100"), ("two", "fd00::100")]
            .map(|(name, address)| start(&mut b, name, on_device(address, if name == "one" { 24 } else { 64 })));
        // Another process flushes the ruleset and creates an owned table of the same name, which only it can change.
        let mut other = Nft::open().expect("nftables");
        let mut batch = Shape::default().build();
        take_table(&mut batch);
        other.commit(&batch).expect("the kernel knows tables with an owner");
        for place in &places {
            println!("{}", super::await_lapse(&mut b, place));
        }
        assert!(!has("10.0.0.100") && !has("fd00::100"), "it would answer when the lease is long over");
    });
}

fn take_table(batch: &mut Batch) {
    let attributes = vec![TableAttribute::Name(TABLE.into()), TableAttribute::Flags(TableFlags::Owner)];
    let table = NfTablesMessage::NewTable(TableMessage { attributes });
    batch.push("take a table", NetfilterProtoFamily::Inet, NLM_F_CREATE, table);
}
