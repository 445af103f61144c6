//! `pkgctl kv watch`: prints one line per change, and reconnects when the connection or the agent fails.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::save::Saved;
use super::verbs::WatchArgs;
use super::{Client, Failed, Out, below, escape, url_encode};
use crate::api::route::Route;
use crate::api::routes::APPLIED;
use crate::api::types::Failure;
use crate::api::types::kv::{KvGone, KvItem, KvOne, Meant};
use crate::engine::LogIndex;
use crate::engine::kv::{Key, Range};
use crate::net::http::Lines;

/// A watch without data for this long is considered lost. Members send a keep-alive every ten seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before a lost watch is opened again.
const PAUSE: Duration = Duration::from_millis(500);

/// The state of the watch after an event.
enum WatchState {
    /// No changes were missed.
    Current,
    /// Changes were missed.
    Behind,
}

/// A server-sent event.
#[derive(Default)]
struct Event {
    id: Option<LogIndex>,
    name: String,
    data: String,
}

/// `pkgctl kv watch [KEY|DIR/]`. Runs until it is interrupted or refused.
pub async fn watch(client: &Client, out: &Out, verb: &WatchArgs) -> Result<(), Failed> {
    let meant = super::meant(verb.path.as_deref().unwrap_or("/"))?;
    let mut after = verb.after.map(LogIndex);
    loop {
        match follow(client, out, &meant, &mut after).await {
            Ok(()) => out.progress("(the watch was closed; reconnecting)"),
            Err(Lost::Behind) => {
                out.warn("some changes were missed; listing the current keys");
                after = Some(print_current(client, out, &meant).await?);
            }
            Err(Lost::Broken(why)) => out.progress(&format!("({why}; reconnecting)")),
            Err(Lost::Refused(failed)) => return Err(failed),
        }
        sleep(PAUSE).await;
    }
}

/// Why a watch was interrupted.
enum Lost {
    Behind,
    Broken(String),
    Refused(Failed),
}

async fn follow(client: &Client, out: &Out, meant: &Meant, after: &mut Option<LogIndex>) -> Result<(), Lost> {
    let from = after.map_or_default(|after| format!("?after={after}"));
    let target = match meant {
        Meant::Key(key) => Route::KvWatch.of(&url_encode(key.as_str())).query(&from),
        Meant::Below(range) => Route::KvWatch.of(&below(range)).query(&from),
    };
    let broken = |failed: Failed| Lost::Broken(failed.message);
    let (status, mut lines) = client.lines(&target.call()).await.map_err(broken)?;
    if status != 200 {
        return Err(refused(status, lines.next().await.ok().flatten().unwrap_or_default()));
    }
    // An isolated member keeps the watch open, but learns of no changes.
    tokio::select! {
        ended = print_events(out, &mut lines, after) => ended,
        () = client.until_switched() => Err(Lost::Broken("the member cannot reach a leader".to_owned())),
    }
}

async fn print_events(out: &Out, lines: &mut Lines, after: &mut Option<LogIndex>) -> Result<(), Lost> {
    let mut event = Event::default();
    while let Some(line) = next(lines).await? {
        if let Some(id) = line.strip_prefix("id: ") {
            event.id = id.parse().ok().map(LogIndex);
        } else if let Some(name) = line.strip_prefix("event: ") {
            event.name = name.to_owned();
        } else if let Some(data) = line.strip_prefix("data: ") {
            event.data = data.to_owned();
        } else if line.is_empty() {
            let event = std::mem::take(&mut event);
            match print_event(out, &event).map_err(Lost::Refused)? {
                // Advance only after printing, or a disconnect within the event would skip it.
                WatchState::Current => *after = event.id.or(*after),
                WatchState::Behind => return Err(Lost::Behind),
            }
        }
    }
    Ok(())
}

async fn next(lines: &mut Lines) -> Result<Option<String>, Lost> {
    match timeout(IDLE_TIMEOUT, lines.next()).await {
        Ok(Ok(line)) => Ok(line),
        Ok(Err(error)) => Err(Lost::Broken(error.to_string())),
        Err(_elapsed) => Err(Lost::Broken(format!("the member has sent no data for {IDLE_TIMEOUT:?}"))),
    }
}

fn refused(status: u16, body: String) -> Lost {
    let message = serde_json::from_str::<Failure>(&body).map_or(body, |failure| failure.message);
    match status {
        410 => Lost::Behind,
        // There is no leader, there are too many watches, or the agent is shutting down. Another member may succeed.
        503 => Lost::Broken(message),
        400 => Lost::Refused(Failed::usage(message)),
        _ => Lost::Refused(Failed::rejected(message)),
    }
}

fn print_event(out: &Out, event: &Event) -> Result<WatchState, Failed> {
    let parse_error = |e: serde_json::Error| {
        Failed::outcome(format!(
            "cannot parse the agent's event: {e}; check that the agent runs the same version of pkgctl"
        ))
    };
    match event.name.as_str() {
        "put" => put(out, &serde_json::from_str(&event.data).map_err(parse_error)?)?,
        "delete" => print_deletion(out, &serde_json::from_str(&event.data).map_err(parse_error)?)?,
        "end" => {
            let failure: Failure = serde_json::from_str(&event.data).map_err(parse_error)?;
            if failure.code == "behind" {
                return Ok(WatchState::Behind);
            }
            out.progress(&format!("({})", failure.message));
        }
        // An empty event is a keep-alive.
        _ => {}
    }
    Ok(WatchState::Current)
}

fn put(out: &Out, item: &KvItem) -> Result<(), Failed> {
    if out.is_json() {
        return out.line(&serde_json::json!({"event": "put", "item": item}).to_string());
    }
    let value = item.value.as_ref().map_or_default(|value| escape::line(value.0.bytes()));
    out.line(&format!("{} put {} {value}", item.revision, item.key))
}

fn print_deletion(out: &Out, gone: &KvGone) -> Result<(), Failed> {
    if out.is_json() {
        return out.line(&serde_json::json!({"event": "delete", "item": gone}).to_string());
    }
    out.line(&format!("{} delete {}", gone.revision, gone.key))
}

/// Prints the current values, and returns the revision from which to resume.
async fn print_current(client: &Client, out: &Out, meant: &Meant) -> Result<LogIndex, Failed> {
    match meant {
        Meant::Below(range) => print_range(client, out, range).await,
        Meant::Key(key) => print_key(client, out, key).await,
    }
}

async fn print_range(client: &Client, out: &Out, range: &Range) -> Result<LogIndex, Failed> {
    let mut saved = Saved::request(client, range, "default").await?;
    while let Some(item) = saved.next().await? {
        put(out, &item)?;
    }
    Ok(saved.head.revision)
}

async fn print_key(client: &Client, out: &Out, key: &Key) -> Result<LogIndex, Failed> {
    let target = Route::KvGet.of(&url_encode(key.as_str())).query("json=true");
    let answer = client.send(target.call()).await?;
    let applied = answer.header(APPLIED.as_str()).and_then(|text| text.parse().ok()).map(LogIndex);
    if answer.status == 404 {
        return Ok(applied.unwrap_or_default());
    }
    let one: KvOne = super::outcome(answer)?;
    put(out, &one.item)?;
    Ok(one.applied)
}
