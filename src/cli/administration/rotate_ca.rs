//! `pkgctl cluster rotate-ca`: starts the rotation, follows it, and lists the credentials that remain to be renewed.

use std::fmt::Display;
use std::time::Duration;

use clap::Parser;
use itertools::Itertools;
use tokio::time::{sleep, timeout};

use crate::api::route::Route;
use crate::api::types::Changed;
use crate::api::types::ClientView;
use crate::api::types::credentials::{CaRotationStatus, Renewals};
use crate::cli::client::Client;
use crate::cli::confirm::{ask_to_continue, can_ask};
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::Reply;

/// How long one member may take for one step.
const STEP_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Replace the CA, all node keys and the datagram key, without stopping packages
///
/// Each member's agent restarts three times, one member at a time. The rotation waits for a member that is down until it
/// returns or is removed. Remote users need new certificates, join tokens are cancelled, the shared secret is retired,
/// and the passwords that pkgctl has generated for PostgreSQL replication are renewed.
/// If a stolen key may already have been used, create a new cluster instead.
#[derive(Debug, Parser)]
#[command(name = "rotate-ca")]
pub struct RotateCa {
    /// Do not wait for the rotation to finish
    #[arg(long)]
    no_wait: bool,
    /// Only show the progress or result of the latest rotation; exits with 5 while it is in progress
    #[arg(long, conflicts_with = "no_wait")]
    status: bool,
    /// Do not ask at a terminal before remote users lose access
    #[arg(long, conflicts_with = "status")]
    yes: bool,
}

pub(in crate::cli) async fn rotate_ca(client: &Client, out: &Out, verb: &RotateCa) -> Result<(), Failed> {
    if verb.status {
        return report(out, &client.get(Route::CaRotation).await?);
    }
    // A remote user would lose access halfway.
    client.on_this_node("cluster rotate-ca")?;
    let changed = begin(client, out, can_ask(out) && !verb.yes).await?;
    if changed.as_ref().is_none_or(|changed| changed.reply == Reply::Already) {
        out.progress("a rotation is already in progress");
    }
    if verb.no_wait {
        out.say("the CA is being replaced; `pkgctl cluster rotate-ca --status` shows the progress and what to renew");
        out.value(&changed);
        return Ok(());
    }
    let client = client.after_change().quiet();
    let mut step = None;
    loop {
        let Ok(status) = timeout(STEP_WITHIN, next_step(&client, step.as_deref())).await else {
            return Err(in_progress(step.as_deref().unwrap_or("no leader is reachable")));
        };
        let Some(progress) = status.progress else { return report(out, &status) };
        out.progress(&format!("  {progress}"));
        step = Some(progress);
    }
}

/// Requests a rotation. Returns `None` if it finds one in progress instead.
async fn begin(client: &Client, out: &Out, asks: bool) -> Result<Option<Changed>, Failed> {
    if asks {
        let status: CaRotationStatus = client.get(Route::CaRotation).await?;
        // That rotation could end before the request arrives, which would then start another without asking.
        if status.progress.is_some() {
            return Ok(None);
        }
        let users: Vec<ClientView> = client.get(Route::Clients).await?;
        if let Some(warning) = lockout_warning(&users, status.replaced) {
            out.progress(&warning);
            ask_to_continue()?;
        }
    }
    client.call(Route::RotateCa, &serde_json::json!({})).await.map(Some)
}

/// `None` if no user has a certificate of the current CA.
fn lockout_warning(users: &[ClientView], was_replaced: bool) -> Option<String> {
    let current = users.iter().filter(|user| user.operator.revoked.is_none() && !user.outdated);
    let names: Vec<String> = current.map(|user| user.name.to_string()).collect();
    let earlier = if was_replaced {
        "the last rotation is complete; `pkgctl cluster rotate-ca --status` shows its result\n"
    } else {
        ""
    };
    (!names.is_empty()).then(|| {
        format!(
            "{earlier}a new rotation cannot be cancelled, and locks out these remote users until they have new \
             certificates: {}",
            names.join(", ")
        )
    })
}

/// Errors are expected while the agents restart.
async fn next_step(client: &Client, current: Option<&str>) -> CaRotationStatus {
    loop {
        match client.get::<CaRotationStatus>(Route::CaRotation).await {
            Ok(status) if current.is_none() || status.progress.as_deref() != current => return status,
            Ok(_) | Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn in_progress(step: &str) -> Failed {
    Failed::waiting(format!(
        "the CA rotation is not complete ({step}). It continues in the background; follow it with `pkgctl cluster \
         rotate-ca --status`, which never starts another"
    ))
}

fn report(out: &Out, status: &CaRotationStatus) -> Result<(), Failed> {
    if let Some(step) = &status.progress {
        return Err(in_progress(step).with_found(status));
    }
    out.value(status);
    if !status.replaced {
        out.say("the CA has never been replaced");
        return Ok(());
    }
    out.say("the CA, the node keys and the datagram key are replaced; the old CA and its join tokens are refused");
    out.say("renew these yourself:");
    let Renewals { users, user_commands, fence_devices, packages } = &status.renew;
    list(out, "certificates of remote users", users);
    for command in user_commands {
        out.say(&format!("    {command}"));
    }
    list(out, "passwords of fence devices (`pkgctl fence set NODE`)", fence_devices);
    list(out, "any passwords in packages (`pkgctl edit PACKAGE`)", packages);
    if !status.retired_secrets.is_empty() {
        out.say("  the shared secret, which is now refused (`pkgctl cluster secret --renew`)");
    }
    out.say("  any secrets in the key-value store, in agent.toml and in files on a lost disk");
    Ok(())
}

fn list(out: &Out, what: &str, names: &[impl Display]) {
    if !names.is_empty() {
        out.say(&format!("  {what}: {}", names.iter().join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::WallMillis;
    use crate::engine::access::operator::{ClientName, Grant, Operator};

    #[test]
    fn the_prompt_names_the_users_who_would_lose_access() {
        let user = |name: &str, revoked, outdated| {
            let operator = Operator { since: WallMillis(0), revoked, grant: Grant::default() };
            ClientView { name: ClientName::new(name).unwrap(), operator, expires: None, outdated, renewal: None }
        };
        let users =
            [user("revoked", Some(WallMillis(1)), false), user("outdated", None, true), user("alice", None, false)];
        assert_eq!(lockout_warning(&users[..2], true), None);
        let first = lockout_warning(&users, false).unwrap();
        let again = lockout_warning(&users, true).unwrap();
        assert!(first.ends_with(": alice") && !first.contains("--status"), "{first}");
        assert!(again.ends_with(&first) && again.contains("--status"), "{again}");
    }
}
