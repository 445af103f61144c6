//! Tests of the network layer on loopback sockets: authentication, replies and invalid input.

mod cluster;
mod crowding;
mod http;
mod introduction;
mod join;
mod listener;
mod peers;
