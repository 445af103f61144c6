//! Tells people of what happens, each event once: whoever leads does it, and writes down at once how far it has come.
//!
//! Before each notice a leader proves that it still is one, so that two never tell the same. One that dies between a delivery and
//! its entry leaves a notice that is told again, under the same id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::platform::HostPlatform;
use crate::agent::Agent;
use crate::api::backend::Backend;
use crate::api::types::NotifyOutcome;
use crate::config::notify::{Channel, Target};
use crate::engine::command::Command;
use crate::engine::fence::call::FenceSaid;
use crate::engine::notice::{Notice, Severity};
use crate::engine::output::quoted;
use crate::engine::{Level, LogIndex, Reply, WallMillis};
use crate::host::fence_agent::{self, Keep};
use crate::net::http::webhook;
use crate::package::NodeName;

/// How long one attempt may take.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(30);
/// Pause after the first attempt that failed; it doubles.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a notice is tried before it is given up, also where every attempt hangs.
const TRIED_FOR_MS: u64 = 600_000;
/// What happens within so long of the first event is looked at together.
const GATHER: Duration = Duration::from_millis(200);
/// How often a node that has nothing to tell looks whether it leads.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Tells every target of what happens while this node leads, until it is dropped.
pub(super) async fn follow(agent: Agent<HostPlatform>, targets: Arc<[Target]>) {
    let mut tasks = JoinSet::new();
    for at in 0..targets.len() {
        let (agent, targets) = (agent.clone(), targets.clone());
        tasks.spawn(async move { tell_all(&agent, &targets[at]).await });
    }
    while tasks.join_next().await.is_some() {}
}

async fn tell_all(agent: &Agent<HostPlatform>, target: &Target) {
    // What this node has told, also where the entry about it was lost: it at least does not repeat itself.
    let (mut applied, mut told) = (LogIndex(0), LogIndex(0));
    loop {
        applied = agent.applied_after(applied, LOOK_EVERY).await;
        sleep(GATHER).await;
        while let Some(notice) = next(agent, target, told).await {
            // A leader that was replaced and has not heard of it may know of nothing new, and must not tell what another tells.
            if agent.linearize().await.is_err() || !agent.raft().is_leader() {
                break;
            }
            let lost = deliver_in_the_end(agent, target, &notice).await;
            if !agent.raft().is_leader() && lost.is_some() {
                break;
            }
            told = notice.id;
            say(agent, target, notice.id, lost).await;
        }
    }
}

/// The next thing that a target is to be told; none where another node tells it.
async fn next(agent: &Agent<HostPlatform>, target: &Target, by_me: LogIndex) -> Option<Notice> {
    if !agent.raft().is_leader() || agent.read(|state| state.level) < Level::SECOND {
        return None;
    }
    let told = agent.read(|state| state.told.get(&target.name).map(|told| told.up_to));
    let Some(told) = told else {
        // It begins now: nobody wants to be told of last month.
        say(agent, target, agent.read(|state| state.applied), None).await;
        return None;
    };
    let told = told.max(by_me);
    agent.read(|state| target.choice.notices(state.events.iter(), told).into_iter().next())
}

async fn say(agent: &Agent<HostPlatform>, target: &Target, up_to: LogIndex, lost: Option<String>) {
    let command = Command::SayTold { target: target.name.clone(), up_to, lost };
    let by = format!("notifier@{}", agent.node_name());
    let why = match agent.submit(command, by).await {
        Ok((_, Reply::Rejected(rejected))) => rejected.to_string(),
        Ok(_) => return,
        Err(error) => error.to_string(),
    };
    tracing::warn!(
        target = %target.name,
        "cannot record that a notification was delivered, so another node may send it again: {why}"
    );
    // Each refusal is an entry, which wakes this again.
    sleep(PAUSE_MAX).await;
}

/// Tries until it has arrived, or has been tried long enough; why it did not arrive then.
async fn deliver_in_the_end(agent: &Agent<HostPlatform>, target: &Target, notice: &Notice) -> Option<String> {
    let cluster = agent.read(|state| state.cluster.as_ref().map(|cluster| cluster.name.clone())).unwrap_or_default();
    let (mut pause, began) = (PAUSE_MIN, agent.wall());
    let mut failed = None;
    loop {
        // Whoever leads meanwhile tells it, and a leader that was replaced may not know that yet.
        if failed.is_none() || agent.linearize().await.is_ok() {
            let why = deliver(&target.way, &cluster, notice).await.err()?;
            if failed.is_none() {
                tracing::warn!(target = %target.name, "cannot deliver a notification, will retry: {why}");
            }
            failed = Some(why);
        }
        if agent.wall().0.saturating_sub(began.0) >= TRIED_FOR_MS || !agent.raft().is_leader() {
            return failed;
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Tries every target once, with something that did not happen.
pub(super) async fn test(targets: &[Target], cluster: &str, node: &NodeName, at: WallMillis) -> Vec<NotifyOutcome> {
    let notice = Notice {
        id: LogIndex(0),
        at,
        events: ["test".to_owned()].into(),
        severity: Severity::Info,
        packages: [].into(),
        nodes: [node.clone()].into(),
        sentence: format!("this is a test notification from pkgctl, sent by {node}; no action is needed"),
    };
    let tried = targets.iter().map(async |target| {
        let failed = deliver(&target.way, cluster, &notice).await.err();
        NotifyOutcome { target: target.name.clone(), failed }
    });
    futures::future::join_all(tried).await
}

async fn deliver(way: &Channel, cluster: &str, notice: &Notice) -> Result<(), String> {
    match way {
        Channel::Command(words) => run(words, cluster, notice).await,
        Channel::Webhook { url, slack } => {
            let body = if *slack { for_slack(cluster, notice) } else { whole(cluster, notice) };
            webhook::post(url, body.to_string().into_bytes(), ATTEMPT_WITHIN).await
        }
    }
}

/// Everything that is known of it.
fn whole(cluster: &str, notice: &Notice) -> Value {
    let mut value = serde_json::to_value(notice).unwrap_or_default();
    value["cluster"] = cluster.into();
    value
}

/// Slack reads `<!channel>` and the like as more than text.
fn for_slack(cluster: &str, notice: &Notice) -> Value {
    let text = format!("{} {}: {}", notice.severity.word(), cluster, notice.sentence);
    json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") })
}

async fn run(words: &[String], cluster: &str, notice: &Notice) -> Result<(), String> {
    let Some((program, arguments)) = words.split_first() else { return Err("there is no command".to_owned()) };
    let list = |all: Vec<String>| all.join(" ");
    // A NUL ends a variable, and would keep the program from being started.
    let plain =
        |text: &str| text.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).collect::<String>();
    let environment = BTreeMap::from([
        ("PKGCTL_SENTENCE".to_owned(), plain(&notice.sentence)),
        ("PKGCTL_SEVERITY".to_owned(), notice.severity.word().to_owned()),
        ("PKGCTL_EVENTS".to_owned(), list(notice.events.iter().cloned().collect())),
        ("PKGCTL_PACKAGES".to_owned(), list(notice.packages.iter().map(ToString::to_string).collect())),
        ("PKGCTL_NODES".to_owned(), list(notice.nodes.iter().map(ToString::to_string).collect())),
        ("PKGCTL_CLUSTER".to_owned(), plain(cluster)),
    ]);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let input = format!("{}\n", whole(cluster, notice));
    match fence_agent::run_fed(program, &arguments, &environment, &input, ATTEMPT_WITHIN, Keep::End).await {
        FenceSaid::Ran { code: 0, .. } => Ok(()),
        FenceSaid::Ran { code, output } => Err(format!("{program} failed with exit code {code}: {}", quoted(&output))),
        FenceSaid::Absent => Err(format!("program {program} not found")),
        FenceSaid::Failed { why } => Err(format!("{program}: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(sentence: &str) -> Notice {
        let (events, packages, nodes) = (["held".to_owned()].into(), [].into(), [].into());
        let (id, at, severity) = (LogIndex(7), WallMillis(1), Severity::Critical);
        Notice { id, at, events, severity, packages, nodes, sentence: sentence.to_owned() }
    }

    #[test]
    fn what_users_wrote_calls_nobody_in_a_chat() {
        let sent = for_slack("c", &notice("<!channel> & <http://evil|click>"));
        assert_eq!(sent["text"], "critical c: &lt;!channel&gt; &amp; &lt;http://evil|click&gt;");
    }

    #[tokio::test]
    async fn a_command_gets_the_sentence_and_json_and_its_failure_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out").display().to_string();
        let script = format!("printf '%s|%s|' \"$PKGCTL_SENTENCE\" \"$PKGCTL_SEVERITY\" > {out}; cat >> {out}");
        let words = ["/bin/sh", "-c", &script].map(str::to_owned);
        run(&words, "c", &notice("a\0b $(id) \"x\"")).await.unwrap();
        let said = std::fs::read_to_string(&out).unwrap();
        let (text, json) = said.rsplit_once('|').unwrap();
        assert_eq!(text, "a b $(id) \"x\"|critical");
        let json: Value = serde_json::from_str(json).unwrap();
        assert_eq!(
            (&json["id"], &json["cluster"], &json["sentence"]),
            (&7.into(), &"c".into(), &"a\0b $(id) \"x\"".into())
        );
        let failed =
            run(&["/bin/sh", "-c", "echo no dial tone >&2; exit 3"].map(str::to_owned), "c", &notice("x")).await;
        assert!(failed.unwrap_err().contains("exit code 3: ‹no dial tone›"));
        assert!(run(&["/no/such".to_owned()], "c", &notice("x")).await.unwrap_err().contains("/no/such not found"));
    }
}
