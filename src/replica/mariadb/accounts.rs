//! pkgctl's accounts. Each server has its own: they are not replicated.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Result, bail};
use tokio::time::sleep;

use super::sql::{Link, Session, literal};
use crate::engine::replication::{CopyId, Orders};
use crate::replica::driver::SOON;

/// The controller's own, on the Unix socket. Its password changes at every start.
pub(super) const ADMINISTRATOR: &str = "pkgctl";
/// For asynchronous replication, and for the questions that the copies ask each other.
pub(super) const REPLICA: &str = "pkgctl_replica";
const ACKNOWLEDGER_PREFIX: &str = "pkgctl_sync_";

/// The accounts that a server should have.
#[derive(Clone, PartialEq)]
pub(super) struct Accounts {
    acknowledger: Option<CopyId>,
    password: String,
    peers: Vec<IpAddr>,
}

/// The only account through which a copy acknowledges commits.
pub(super) fn acknowledger(copy: CopyId) -> String {
    format!("{ACKNOWLEDGER_PREFIX}{:016x}", copy.0)
}

fn is_acknowledger(user: &str) -> bool {
    user.starts_with(ACKNOWLEDGER_PREFIX)
}

pub(super) fn is_own(user: &str) -> bool {
    user == ADMINISTRATOR || user == REPLICA || is_acknowledger(user)
}

/// Adds the classes of characters that `simple_password_check` requires.
pub(super) fn password_from(secret: &str) -> String {
    format!("{secret}-aZ0")
}

pub(super) fn password(orders: &Orders) -> String {
    password_from(orders.password.as_ref().map_or("", |password| &password.0))
}

/// The server runs these statements before it accepts connections, so the administrator's own passwords are not needed.
pub(super) fn init_file(password: &str) -> String {
    format!(
        "SET sql_log_bin = 0, sql_log_off = 1, slow_query_log = 0, sql_mode = '';\n\
         CREATE OR REPLACE USER {ADMINISTRATOR}@localhost IDENTIFIED BY {} PASSWORD EXPIRE NEVER;\n\
         GRANT ALL ON *.* TO {ADMINISTRATOR}@localhost WITH GRANT OPTION;\n",
        literal(password)
    )
}

/// The statement that restores the controller's own account.
pub(super) fn administrator(password: &str) -> String {
    format!("GRANT ALL ON *.* TO {ADMINISTRATOR}@localhost IDENTIFIED BY {} WITH GRANT OPTION", literal(password))
}

/// Changes with each password and global privilege of pkgctl's accounts.
pub(super) async fn rows(link: &mut Link) -> Result<Vec<String>> {
    link.all("SELECT CONCAT(user, host, priv) FROM mysql.global_priv WHERE user LIKE 'pkgctl%' ORDER BY host, user")
        .await
}

impl Accounts {
    pub(super) fn of(orders: &Orders, acknowledger: Option<CopyId>) -> Self {
        Self { acknowledger, password: password(orders), peers: orders.peers.clone() }
    }

    /// Returns once no other copy can acknowledge commits.
    pub(super) async fn apply(&self, link: &mut Link) -> Result<()> {
        let member = self.acknowledger.map(acknowledger);
        let users = [REPLICA].into_iter().chain(member.as_deref());
        let account = |user: &str, host: &str| format!("{}@{}", literal(user), literal(host));
        let wanted: BTreeSet<String> =
            users.flat_map(|user| self.peers.iter().map(move |peer| account(user, &peer.to_string()))).collect();
        for (user, host) in link.all::<(String, String)>("SELECT user, host FROM mysql.global_priv").await? {
            if (user == REPLICA || is_acknowledger(&user)) && !wanted.contains(&account(&user, &host)) {
                link.execute(&format!("DROP USER {}", account(&user, &host))).await?;
            }
        }
        // A session shows its user before the account is looked up, so none can appear later.
        let is_former = |session: &Session| is_acknowledger(&session.user) && Some(&session.user) != member.as_ref();
        for _ in 0..100 {
            if link.kill(is_former).await?.is_empty() {
                return self.grant(link, &wanted).await;
            }
            sleep(SOON).await;
        }
        bail!("the connection of a former synchronous replica does not end")
    }

    async fn grant(&self, link: &mut Link, accounts: &BTreeSet<String>) -> Result<()> {
        let password = literal(&self.password);
        let with_passwords: Vec<String> = accounts.iter().map(|it| format!("{it} IDENTIFIED BY {password}")).collect();
        // One statement, so that no replica finds its account without the privilege.
        link.execute(&format!(
            "GRANT REPLICATION SLAVE, SLAVE MONITOR, BINLOG MONITOR ON *.* TO {}",
            with_passwords.join(", ")
        ))
        .await?;
        let accounts = Vec::from_iter(accounts.iter().map(String::as_str)).join(", ");
        link.execute(&format!("GRANT SELECT (db, name, status) ON mysql.event TO {accounts}")).await?;
        link.execute(&format!("ALTER USER {accounts} PASSWORD EXPIRE NEVER")).await
    }
}
