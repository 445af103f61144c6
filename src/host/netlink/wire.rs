//! Encodes requests and parses replies.
//!
//! netlink-packet-route implements the traits of netlink-packet-core 1.0, whereas the latest netlink-packet-netfilter and
//! netlink-packet-sock-diag implement those of 0.9. Only this file uses both.

use std::convert::Infallible;

use netlink_packet_core::{
    DefaultMessage, Emitable, EncodeError, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkMessagePayload,
};
use netlink_packet_core_0_9 as core_0_9;
use netlink_packet_netfilter::NetfilterMessage;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};

/// A message for the kernel.
pub trait Request {
    /// Why a value does not fit into its attribute.
    type Error: std::error::Error + Send + Sync + 'static;

    /// The message with its header, as bytes.
    ///
    /// # Errors
    /// A value does not fit into its attribute.
    fn encode(self, flags: u16, seq: u32) -> Result<Vec<u8>, Self::Error>;
}

/// A message from the kernel.
pub trait Reply: Sized {
    /// Parses the payload of a message of the type `kind`, if possible.
    fn parse(kind: u16, payload: &[u8]) -> Option<Self>;
}

impl Request for RouteNetlinkMessage {
    type Error = EncodeError;

    fn encode(self, flags: u16, seq: u32) -> Result<Vec<u8>, EncodeError> {
        encode(self, flags, seq)
    }
}

impl Request for DefaultMessage {
    type Error = EncodeError;

    fn encode(self, flags: u16, seq: u32) -> Result<Vec<u8>, EncodeError> {
        encode(self, flags, seq)
    }
}

impl Request for NetfilterMessage {
    type Error = Infallible;

    fn encode(self, flags: u16, seq: u32) -> Result<Vec<u8>, Infallible> {
        Ok(encode_0_9(self, flags, seq))
    }
}

impl Request for SockDiagMessage {
    type Error = Infallible;

    fn encode(self, flags: u16, seq: u32) -> Result<Vec<u8>, Infallible> {
        Ok(encode_0_9(self, flags, seq))
    }
}

impl Request for SockDiagDestroy {
    type Error = Infallible;

    fn encode(self, flags: u16, seq: u32) -> Result<Vec<u8>, Infallible> {
        Ok(encode_0_9(self, flags, seq))
    }
}

impl Reply for RouteNetlinkMessage {
    fn parse(kind: u16, payload: &[u8]) -> Option<Self> {
        let mut header = NetlinkHeader::default();
        header.message_type = kind;
        Self::deserialize(&header, payload).ok()
    }
}

impl Reply for NetfilterMessage {
    fn parse(kind: u16, payload: &[u8]) -> Option<Self> {
        parse_0_9(kind, payload)
    }
}

impl Reply for SockDiagMessage {
    fn parse(kind: u16, payload: &[u8]) -> Option<Self> {
        parse_0_9(kind, payload)
    }
}

fn encode<M: NetlinkMessagePayload>(message: M, flags: u16, seq: u32) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    NetlinkMessage::new(NetlinkHeader::new(flags, seq, 0), message.into()).emit(&mut bytes)?;
    Ok(bytes)
}

fn encode_0_9<M: core_0_9::NetlinkSerializable>(message: M, flags: u16, seq: u32) -> Vec<u8> {
    let mut header = core_0_9::NetlinkHeader::default();
    header.flags = flags;
    header.sequence_number = seq;
    let mut packet = core_0_9::NetlinkMessage::new(header, core_0_9::NetlinkPayload::InnerMessage(message));
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    bytes
}

fn parse_0_9<M: core_0_9::NetlinkDeserializable>(kind: u16, payload: &[u8]) -> Option<M> {
    let mut header = core_0_9::NetlinkHeader::default();
    header.message_type = kind;
    M::deserialize(&header, payload).ok()
}
