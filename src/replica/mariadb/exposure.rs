//! Finds the clients that an account admits, and that only `bind_address` keeps out.
//!
//! pkgctl's server listens on all addresses, so a takeover is refused until one of the two has changed. Every clone takes
//! the accounts to another node, which may be on any network.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};

use anyhow::Result;
use ipnet::{IpNet, Ipv4Net};

use super::options::Options;
use super::sql::Link;
use crate::replica::opening::{EVERYWHERE, Host, Opening};
use crate::resource::replica::INTENDED_VARIABLE;

/// Roles and locked accounts cannot log in.
const ACCOUNTS: &str =
    "SELECT user, host FROM mysql.global_priv WHERE NOT (JSON_VALUE(priv, '$.is_role') IN ('1', 'true')
    OR JSON_VALUE(priv, '$.account_locked') IN ('1', 'true')) IS TRUE";

/// The setting that keeps clients out, and the addresses that it leaves. None if the server listens on all.
pub(super) fn restriction(options: &Options) -> Option<(String, Vec<IpAddr>)> {
    if options.is_on("skip_networking") {
        return Some(("skip_networking".to_owned(), Vec::new()));
    }
    if options.listens_everywhere() {
        return None;
    }
    let setting = options.get("bind_address")?;
    let addresses = setting.split(',').flat_map(|name| resolve(name.trim())).collect();
    Some((format!("bind_address = {setting}"), addresses))
}

/// The first account that a takeover would expose, and the network of its new clients.
pub(super) async fn find(link: &mut Link, listened: &[IpAddr]) -> Result<Option<(String, IpNet)>> {
    let intended = serde_json::from_slice(std::env::var(INTENDED_VARIABLE)?.as_bytes())?;
    let mut host = Host::read()?;
    host.add_unknown_networks();
    let opening = Opening::new(&host, listened, &intended);
    Ok(link.all::<(String, String)>(ACCOUNTS).await?.into_iter().find_map(|(user, host)| {
        let network = admitted(&host).into_iter().find_map(|network| opening.new_part(network, &[]))?;
        Some((format!("'{user}'@'{host}'"), network))
    }))
}

/// The networks that the host of an account matches. In doubt, it matches all.
fn admitted(host: &str) -> Vec<IpNet> {
    if let Some((address, mask)) = host.split_once('/') {
        let network = address.parse().ok().zip(mask.parse().ok());
        let network = network.and_then(|(address, mask)| Ipv4Net::with_netmask(address, mask).ok());
        return network.map_or(EVERYWHERE.to_vec(), |network| vec![network.trunc().into()]);
    }
    let Some(wildcard) = host.find(['%', '_']).or(host.is_empty().then_some(0)) else {
        return resolve(host).into_iter().map(IpNet::from).collect();
    };
    // Only the complete numbers before the wildcard narrow it.
    let numbers = host[..wildcard].rsplit_once('.').map_or("", |(numbers, _)| numbers);
    match numbers.split('.').map(str::parse).collect::<Result<Vec<u8>, _>>() {
        Ok(numbers) if numbers.len() < 4 => {
            let mut octets = [0; 4];
            octets[..numbers.len()].copy_from_slice(&numbers);
            vec![IpNet::new_assert(Ipv4Addr::from(octets).into(), numbers.len() as u8 * 8)]
        }
        Ok(_) | Err(_) => EVERYWHERE.to_vec(),
    }
}

fn resolve(name: &str) -> Vec<IpAddr> {
    (name, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_at_least_the_networks_that_the_server_admits() {
        for (host, network) in [
            ("%", "0.0.0.0/0"),
            ("", "0.0.0.0/0"),
            ("%.example.com", "0.0.0.0/0"),
            ("app.%", "0.0.0.0/0"),
            ("10.1.2.%", "10.1.2.0/24"),
            ("10.1%", "10.0.0.0/8"),
            ("10.1.2.1_", "10.1.2.0/24"),
            ("10.1.0.0/255.255.0.0", "10.1.0.0/16"),
            ("10.1.2.3", "10.1.2.3/32"),
        ] {
            assert_eq!(admitted(host)[0].to_string(), network, "{host}");
        }
    }
}
