//! Ages a cluster. Each round replaces all packages with new ones, moves them, and rewrites keys.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use test_support::pause;

use crate::calls::{count_packages, until_running};
use crate::cluster::{Cluster, NODES};
use crate::packages;

const PACKAGES: usize = 124;
const KEY_WRITES: usize = 2100;
const KEYS: usize = 100;
const REPORT_EVERY: usize = 3;
const IDLE: Duration = Duration::from_secs(3);

pub fn run(cluster: &Cluster, rounds: usize, seed: u64) -> Result<()> {
    println!("ROUND  DELETED  MOVES  KEY WRITES  AGENT MB  KEEPER MB  STATE MB  LOG FILES  IDLE CPU %");
    let mut moves = 0;
    for round in 1..=rounds {
        let names = packages::write(&cluster.package_directory(), &format!("r{round}-"), PACKAGES, seed)?;
        cluster.command("apply packages --prune")?;
        cluster.command(&format!("run {}", names.join(" ")))?;
        for node in NODES {
            until_running(cluster, PACKAGES)?;
            moves += count_packages(cluster, |package| package["owner"] == node)?;
            cluster.command(&format!("node drain {node}"))?;
            cluster.command(&format!("node undrain {node}"))?;
        }
        cluster.command("halt --all")?;
        for write in 0..KEY_WRITES {
            cluster.request("PUT", &format!("/v1/kv/key{}", write % KEYS), &format!("round {round}"))?;
        }
        if round.is_multiple_of(REPORT_EVERY) {
            let idle = cluster.cost(|| {
                pause(IDLE);
                Ok(())
            })?;
            println!(
                "{round:5}  {:7}  {moves:5}  {:10}  {:8.1}  {:9.1}  {:8.1}  {:9}  {:10.2}",
                (round - 1) * PACKAGES,
                round * KEY_WRITES,
                anonymous_megabytes(cluster.daemons[0].as_raw())?,
                anonymous_megabytes(cluster.daemons[1].as_raw())?,
                size(&cluster.root().join("var/lib/pkgctl")) as f64 / 1e6,
                fs::read_dir(cluster.root().join("var/log/pkgctl/packages"))?.count(),
                100.0 * idle.cpu.div_duration_f64(idle.wall) / NODES.len() as f64
            );
        }
    }
    Ok(())
}

fn anonymous_megabytes(pid: i32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kilobytes = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"));
    Ok(kilobytes.context("the kernel does not report RssAnon")?.parse::<f64>()? / 1e3)
}

fn size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}
