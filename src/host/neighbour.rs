//! Finds out whether another machine on the link has an address. Unlike a ping, this passes host firewalls.

use std::time::Duration;

use super::netlink::route::Route;
use super::tap::{Hears, Tap};
use crate::blocking;
use crate::package::IpResource;

const PROBES: usize = 3;
const REPLY_WITHIN: Duration = Duration::from_millis(200);
const PACKETS_MAX: usize = 256;

/// Whether a duplicate address probe is answered. False if none can be sent.
pub(crate) async fn is_claimed(ip: IpResource) -> bool {
    let Ok(Some(tap)) = blocking::run(format!("probe {}", ip.address), move || open(&ip)).await else { return false };
    for _ in 0..PROBES {
        if tap.probe().is_err() {
            break;
        }
        tokio::time::sleep(REPLY_WITHIN).await;
        if matches!(tap.claimant(PACKETS_MAX, |_| false), Ok(Some(_))) {
            return true;
        }
    }
    false
}

fn open(ip: &IpResource) -> Option<Tap> {
    let mut route = Route::open().ok()?;
    let link = match ip.interface_subnet() {
        Some(subnet) => route.link_on(subnet).ok()?,
        None => route.links().ok()?.into_iter().find(|link| link.name == ip.device),
    };
    Tap::open(link.filter(|link| link.speaks())?.index, ip.address, Hears::BeforeTheGuard).ok()
}
