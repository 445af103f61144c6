//! Redis under pkgctl, behind a floating IP, with the profile `fastest`.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode, floating_address};
use test_support::ClusterBuilder;

use crate::manager::{CONFIG, Manager, PORT, PRIMARY, REPLICA, VOTER, until_replica_reports};
use crate::nodes::{Agents, agent, pkgctl, retry};

pub struct Pkgctl;

impl Manager for Pkgctl {
    const NAME: &str = "pkgctl";

    fn command(place: &LabNode) -> Vec<String> {
        agent(place)
    }

    fn set_up(lab: &Lab) -> Result<SocketAddr> {
        Agents(lab).form_cluster(&[REPLICA, VOTER], &["--name", "redis", "--profile", "fastest"])?;
        let address = floating_address(0);
        let definition = format!(
            "name = 'redis'\nnodes = ['{PRIMARY}', '{REPLICA}']\n\
             [[resource]]\nkind = 'ip'\naddress = '{address}/24'\ndevice = 'eth0'\n\
             [[resource]]\nkind = 'redis'\nconfig = '{CONFIG}'\n"
        );
        let file = lab.scratch().join("redis.toml");
        fs::write(&file, definition)?;
        // The kind is refused until the cluster's level has risen.
        retry(|| pkgctl(lab, VOTER, &["init", "redis", "-f", &file.display().to_string()]))?;
        pkgctl(lab, VOTER, &["replica", "seed", "redis", "--from", PRIMARY])?;
        until_replica_reports(lab, "master_link_status:up")?;
        retry(|| {
            let status = pkgctl(lab, VOTER, &["replica", "status", "redis", "--json"])?;
            ensure!(status.contains("\"following\""), "the replica does not follow: {status}");
            Ok(())
        })?;
        Ok((address, PORT).into())
    }

    fn sentinel(_lab: &Lab) -> Option<SocketAddr> {
        None
    }

    fn switch_over(lab: &Lab) -> Result<()> {
        pkgctl(lab, VOTER, &["move", "redis"]).map(drop)
    }
}
