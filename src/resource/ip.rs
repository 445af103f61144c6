//! Starts and stops a floating IP. The keeper does the work, because it is tied to the lease; see `keeper::ip`.

use super::port::AddressStep;
use super::{Host, OperationError, Target};
use crate::package::IpResource;

/// Assigns the address so that programs can bind to it. Its traffic stays blocked until [`open`].
///
/// # Errors
/// The interface is missing, or a lease rule refused the operation.
pub async fn start<H: Host>(host: &H, target: &Target, ip: &IpResource) -> Result<String, OperationError> {
    let place = target.place();
    let vacated = target.vacated;
    let options = target.resource.keeper_ip_options();
    match &options {
        Some(options) => host.ip_take(place, ip.clone(), options.clone(), AddressStep::Set { vacated }).await?,
        None => host.ip_set(place, ip.clone(), vacated).await?,
    }
    let probes = options.is_none_or(|options| options.announce.is_arp());
    Ok(format!("{}{}", describe(ip), if probes { ": checking for an address conflict" } else { "" }))
}

/// Unblocks the address once duplicate address detection has passed.
///
/// # Errors
/// Another host uses the address (the error names its MAC), or a lease rule refused the operation.
pub async fn open<H: Host>(host: &H, target: &Target, ip: &IpResource) -> Result<String, OperationError> {
    match target.resource.keeper_ip_options() {
        Some(options) => host.ip_take(target.place(), ip.clone(), options, AddressStep::Open).await?,
        None => host.ip_up(target.place(), ip.clone()).await?,
    }
    Ok(describe(ip))
}

fn describe(ip: &IpResource) -> String {
    let on = if ip.device.is_empty() { "" } else { " on " };
    format!("{}/{}{on}{}", ip.address, ip.prefix, ip.device)
}

/// Releases the address and resets its connections, so that clients reconnect immediately.
///
/// # Errors
/// The address could not be deleted.
pub async fn stop<H: Host>(host: &H, target: &Target) -> Result<String, OperationError> {
    host.ip_down(target.place()).await?;
    Ok(String::new())
}
