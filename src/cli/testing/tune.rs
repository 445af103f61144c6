//! `pkgctl tune`: measures which timing profiles are safe for the nodes, and applies one without interrupting packages.

use std::time::Duration;

use clap::Parser;
use itertools::Itertools;
use tokio::time::timeout;

use crate::api::route::Route;
use crate::api::types::{Changed, MeasuredNode, ProfileRequest, Progress, Status, TuneRequest};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::Profile;
use crate::engine::membership::tuning::{ProfileAdvice, advise};
use crate::engine::model::state::Watchdog;

/// `pkgctl tune`.
#[derive(Clone, Debug, Parser)]
pub struct TuneArgs {
    /// How long to measure, at most 600; for reliable results, measure under peak load
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// After measuring, apply this profile (fastest, fast, default, vm or wan) to the running cluster; without a value,
    /// the safe profile with the shortest lease. An unsafe profile is refused unless it lengthens the lease
    #[arg(long, value_name = "PROFILE", num_args = 0..=1, default_missing_value = "best")]
    pub apply: Option<String>,
}

/// Added to the measurement's duration for the response timeout.
const RESPONSE_MARGIN: Duration = Duration::from_secs(20);
/// How long the nodes may take to adopt the new lease duration.
const ADOPTED_WITHIN: Duration = Duration::from_secs(60);

/// Measures the nodes, prints the results and, with `--apply`, changes the profile.
pub async fn tune(client: &Client, out: &Out, verb: &TuneArgs) -> Result<(), Failed> {
    let wanted = match verb.apply.as_deref() {
        None => None,
        Some("best") => Some(None),
        Some(word) => Some(Some(word.parse::<Profile>().map_err(|why| Failed::usage(format!("--apply: {why}")))?)),
    };
    out.progress(&format!("(measuring on every member for {} s)", verb.seconds));
    let request = TuneRequest { seconds: verb.seconds };
    let within = Duration::from_secs(verb.seconds) + RESPONSE_MARGIN;
    let nodes: Vec<MeasuredNode> = client.call_within(within, Route::Tune, &request).await?;
    let measured: Vec<_> = nodes.iter().map(|one| (one.node.clone(), one.measured.clone())).collect();
    let cluster = client.get::<Status>(Route::Status).await?.cluster;
    let witness = cluster.iter().flat_map(|cluster| &cluster.nodes).any(|node| node.witness);
    let advice = advise(witness, &measured);
    show(out, &nodes, &advice);
    let best = advice.iter().find(|one| one.against.is_empty()).map(|one| one.profile);
    let Some(wanted) = wanted else {
        out.value(&serde_json::json!({"nodes": nodes, "profiles": advice, "best": best}));
        return Ok(());
    };
    let against = |profile| advice.iter().filter(|one| one.profile == profile).flat_map(|one| &one.against).join("; ");
    let profile = wanted.or(best).ok_or_else(|| {
        let why = against(Profile::Wan);
        Failed::rejected(format!(
            "no profile is safe for these nodes: {why}; nothing was changed. Use `--apply PROFILE` to select a \
             longer lease anyway"
        ))
    })?;
    let present = cluster.map(|cluster| cluster.profile);
    let against = against(profile);
    if !against.is_empty() {
        // Allow an unsafe profile if it lengthens the lease, which can only help machines that stall.
        if present.is_none_or(|present| profile.ttl() <= present.ttl()) {
            return Err(Failed::rejected(format!(
                "cannot apply profile {}: {against}; nothing was changed",
                profile.word()
            )));
        }
        out.progress(&format!("(applying the longer lease although {against})"));
    }
    let changed: Changed = client.call(Route::SetProfile, &ProfileRequest { profile }).await?;
    let adopted = timeout(ADOPTED_WITHIN, until_adopted(client, out, profile)).await;
    adopted.map_err(|_| {
        Failed::waiting(
            "some nodes do not use the new lease duration yet; each will apply it as soon as it can".to_owned(),
        )
    })??;
    out.say(&format!(
        "profile {}: the lease duration is now {} on every node. The agents will restart one at a time; running \
         packages are not affected",
        profile.word(),
        profile.ttl()
    ));
    report_unusable_watchdogs(client, out).await?;
    out.value(&serde_json::json!({"nodes": nodes, "profiles": advice, "best": best, "applied": profile, "index": changed.index}));
    Ok(())
}

/// Reports unusable watchdogs. An explicitly configured timeout may be too short for a longer lease.
async fn report_unusable_watchdogs(client: &Client, out: &Out) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    for node in status.cluster.into_iter().flat_map(|cluster| cluster.nodes) {
        if let Some(watchdog @ Watchdog::Unusable { .. }) = node.watchdog {
            out.say(&format!("{} {}", node.name, watchdog.sentence()));
        }
    }
    Ok(())
}

fn show(out: &Out, nodes: &[MeasuredNode], advice: &[ProfileAdvice]) {
    let row = |one: &MeasuredNode| match &one.measured {
        Some(seen) => {
            let scheduling = if seen.fifo { "real time" } else { "best-effort" };
            vec![
                one.node.to_string(),
                seen.stall.to_string(),
                seen.answer.to_string(),
                seen.sync.to_string(),
                scheduling.to_owned(),
            ]
        }
        None => vec![one.node.to_string(), "-".into(), "-".into(), "-".into(), one.failed.clone().unwrap_or_default()],
    };
    out.table(&["NODE", "STALL", "LATENCY", "DISK", "SCHEDULING"], &nodes.iter().map(row).collect::<Vec<_>>());
    out.say("");
    let row = |one: &ProfileAdvice| {
        let verdict =
            if one.against.is_empty() { "safe".to_owned() } else { format!("unsafe: {}", one.against.join("; ")) };
        vec![one.profile.word().to_owned(), one.profile.ttl().to_string(), one.outage.to_string(), verdict]
    };
    out.table(&["PROFILE", "LEASE", "FAILOVER", "VERDICT"], &advice.iter().map(row).collect::<Vec<_>>());
}

/// Waits until every member with a session uses the profile's lease duration.
async fn until_adopted(client: &Client, out: &Out, profile: Profile) -> Result<(), Failed> {
    let client = client.after_change();
    let mut shown = String::new();
    loop {
        let status: Status = client.get(Route::Status).await?;
        let nodes = status.cluster.map_or_default(|cluster| cluster.nodes);
        let others: Vec<String> = nodes
            .iter()
            .filter(|node| node.lease.is_some_and(|lease| lease != profile.ttl()))
            .map(|node| node.name.to_string())
            .collect();
        if others.is_empty() {
            return Ok(());
        }
        let line = format!("  still using the previous lease duration: {}", others.join(", "));
        if line != shown {
            out.progress(&line);
            shown = line;
        }
        let _: Progress = client.get(Route::Changes.query(&format!("after={}&within_ms=1000", status.applied))).await?;
    }
}
