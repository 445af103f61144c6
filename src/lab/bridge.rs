//! The switch of a lab: one bridge in the testbed's network namespace, a port per node.

use std::io::{Error, Result};

use super::cut::Wrong;
use super::line::Line;
use super::spec::Wiring;
use super::{cut, link};

const BRIDGE: &str = "switch";
/// The name of every node's only interface.
pub(super) const DEVICE: &str = "eth0";

/// Sets the bridge up in the current network namespace.
pub(super) fn build() -> Result<()> {
    link::set_up("lo", true)?;
    link::add_bridge(BRIDGE)?;
    link::set_up(BRIDGE, true)?;
    cut::prepare()
}

/// Lays a cable from the bridge to the network namespace of process `pid`; one in two parts, with a long line between them, to
/// a node that is far away.
pub(super) fn plug(wiring: &Wiring, pid: i32) -> Result<Option<Line>> {
    if wiring.delay.is_zero() {
        link::add_cable(&wiring.port, Some(BRIDGE), DEVICE, wiring.mac, pid)?;
        link::set_up(&wiring.port, true)?;
        return Ok(None);
    }
    let [near, far] = ends(wiring);
    let own = i32::try_from(std::process::id()).map_err(Error::other)?;
    link::add_cable(&wiring.port, Some(BRIDGE), &near, [0x02, 0x78, 0, 0, 0, wiring.mac[5]], own)?;
    link::add_cable(&far, None, DEVICE, wiring.mac, pid)?;
    [&wiring.port, &near, &far].into_iter().try_for_each(|end| link::set_up(end, true))?;
    Line::lay([&near, &far], wiring.delay).map(Some)
}

/// The two ends of the long line.
fn ends(wiring: &Wiring) -> [String; 2] {
    ["near", "far"].map(|end| format!("{end}-{}", wiring.port))
}

/// Takes the port down: from here on nothing of that node leaves or arrives.
pub(super) fn darken(wiring: &Wiring) -> Result<()> {
    link::set_up(&wiring.port, false)
}

/// Removes the cable, both ends.
pub(super) fn unplug(wiring: &Wiring) -> Result<()> {
    // The namespace that has its other end may go later than its processes.
    if !wiring.delay.is_zero() {
        link::delete(&ends(wiring)[1])?;
    }
    link::delete(&wiring.port)
}

/// Replaces what is wrong with a node's cable by something else, or by nothing.
pub(super) fn change(wiring: &Wiring, from: &Wrong, to: &Wrong) -> Result<()> {
    cut::change(&wiring.port, from, to)
}
