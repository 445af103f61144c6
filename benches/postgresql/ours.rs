//! The database under pkgctl: the cluster of `pkgctl demo --postgresql`.

use anyhow::{Context, Result};
use pkgctl::lab::demo::cluster::PACKAGE;
use pkgctl::lab::demo::postgresql::DatabaseCluster;
use pkgctl::lab::{Database, Lab, Moment, Writer};

use crate::manager::{Manager, NODES, node_named};
use crate::timeline::Timeline;

impl Manager for DatabaseCluster {
    fn lab(&self) -> &Lab {
        &self.cluster.lab
    }

    fn database(&self) -> &Database {
        &self.database
    }

    fn writer(&self) -> &Writer {
        &self.writer
    }

    fn primary(&self) -> Result<&'static str> {
        node_named(&self.cluster.owner()?.0)
    }

    fn switch_over(&self) -> Result<()> {
        self.cluster.verb(NODES[2], &["move", PACKAGE]).map(drop)
    }

    fn until_in_sync(&self, since: Moment) -> Result<Moment> {
        self.recover().with_context(|| diagnosis(self))?;
        // `recover` waits for more than the replica, so the time is taken from the history.
        Ok(since.after(self.timeline()?.first(&["in_sync"], since).unwrap_or_default()))
    }

    fn timeline(&self) -> Result<Timeline> {
        Timeline::read(&self.cluster)
    }
}

/// The state of a cluster that does not recover. Its logs are deleted with the lab.
pub fn diagnosis(cluster: &DatabaseCluster) -> String {
    let status = cluster.cluster.verb(NODES[2], &["status", PACKAGE]).unwrap_or_else(|error| format!("{error:#}"));
    let sessions = "SELECT backend_type, wait_event, count(*) FROM pg_stat_activity GROUP BY 1, 2";
    let sessions = cluster.database.sql(cluster.lab(), Database::address(), sessions).unwrap_or_else(|why| why);
    format!("the database does not recover\n{status}\nsessions at the floating address:\n{sessions}\n")
}
