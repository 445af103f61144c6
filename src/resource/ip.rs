//! A floating address. Everything that must end with the lease is the keeper's; see `keeper::ip`.

use super::port::AddressStep;
use super::{Host, Target, Trouble};
use crate::package::IpResource;

/// Begins to take the address over: it is there for programs to bind to, and silent.
///
/// # Errors
/// The device is missing, or a rule refused it.
pub async fn start<H: Host>(host: &H, target: &Target, ip: &IpResource) -> Result<String, Trouble> {
    let (place, vacated, options) = (target.place(), target.vacated, target.resource.kind.ip_options());
    match options {
        Some(options) => host.ip_take(place, ip.clone(), options.clone(), AddressStep::Set { vacated }).await?,
        None => host.ip_set(place, ip.clone(), vacated).await?,
    }
    let probes = options.is_none_or(|options| options.announce.is_arp());
    Ok(format!("{}{}", describe(ip), if probes { ": checking for an address conflict" } else { "" }))
}

/// Opens it, once nobody else has claimed it.
///
/// # Errors
/// Somebody else answers for the address (named by its MAC), or a rule refused it.
pub async fn open<H: Host>(host: &H, target: &Target, ip: &IpResource) -> Result<String, Trouble> {
    match target.resource.kind.ip_options() {
        Some(options) => host.ip_take(target.place(), ip.clone(), options.clone(), AddressStep::Open).await?,
        None => host.ip_up(target.place(), ip.clone()).await?,
    }
    Ok(describe(ip))
}

fn describe(ip: &IpResource) -> String {
    let on = if ip.device.is_empty() { "" } else { " on " };
    format!("{}/{}{on}{}", ip.address, ip.prefix, ip.device)
}

/// Gives the address up: its connections are reset, so that clients reconnect at once.
///
/// # Errors
/// The address could not be deleted.
pub async fn stop<H: Host>(host: &H, target: &Target) -> Result<String, Trouble> {
    host.ip_down(target.place()).await?;
    Ok(String::new())
}
