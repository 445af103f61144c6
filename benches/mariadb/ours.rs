//! MariaDB under pkgctl, behind a floating IP, with the profile `default`.

use std::fs;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode, floating_address};
use test_support::ClusterBuilder;

use crate::manager::{COPIES, MANAGED, Manager, PRIMARY, REPLICA, SCHEMA, VOTER};
use crate::nodes::{Agents, agent, pkgctl, retry};

pub struct Pkgctl;

impl Manager for Pkgctl {
    const NAME: &str = "pkgctl";

    fn command(place: &LabNode) -> Vec<String> {
        agent(place)
    }

    fn set_up(lab: &Lab) -> Result<()> {
        Agents(lab).form_cluster(&[REPLICA, VOTER], &["--name", "mariadb"])?;
        for node in COPIES {
            MANAGED.configure(lab, node, "")?;
        }
        let definition = format!(
            "name = 'db'\nnodes = {COPIES:?}\n[[resource]]\nkind = 'mariadb'\nconfig = '{}'\n\
             [[resource]]\nkind = 'ip'\naddress = '{}/24'\ndevice = 'eth0'\n",
            MANAGED.path("my.cnf"),
            floating_address(0)
        );
        let file = lab.scratch().join("db.toml");
        fs::write(&file, definition)?;
        pkgctl(lab, VOTER, &["init", "db", "-f", &file.display().to_string()])?;
        pkgctl(lab, VOTER, &["run", "db"])?;
        MANAGED.sql(lab, PRIMARY, SCHEMA)?;
        retry(|| {
            let status = pkgctl(lab, VOTER, &["replica", "status", "db", "--json"])?;
            ensure!(status.matches("\"in_sync\"").count() == COPIES.len(), "the replica is not in sync: {status}");
            Ok(())
        })
    }

    fn switch_over(lab: &Lab) -> Result<()> {
        pkgctl(lab, VOTER, &["move", "db"]).map(drop)
    }
}
