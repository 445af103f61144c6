//! `pkgctl top`: the web UI's overview in a terminal, with keys for the same actions.
//!
//! `screen` holds the state and handles keys without I/O, and `draw` renders it. This module drives the terminal and
//! the requests.

mod draw;
mod screen;

use std::io::IsTerminal;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};

use self::screen::{Action, Detail, Effect, Screen, Update};
use crate::api::route::Route;
use crate::api::types::operations::OutcomeReport;
use crate::api::types::overview::Overview;
use crate::api::types::{Asker, Progress};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::WallMillis;
use crate::engine::reporting::incident::Incident;
use crate::engine::reporting::outcome::Outcome;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::forecast::Forecast;
use crate::net::http::Call;
use crate::package::PackageName;

/// Timeout of one long poll of the overview.
const POLL_MS: u64 = 4_000;
/// Delay before a failed overview request is retried.
const PAUSE: Duration = Duration::from_secs(1);
/// How often a failed query for an outcome is repeated.
const OUTCOME_RETRIES: u32 = 30;
/// How often elapsed times are refreshed. Only changed cells are sent to the terminal.
const TICK: Duration = Duration::from_secs(5);
/// How far back the incidents of a package are shown.
const PAST_MS: u64 = 30 * 24 * 60 * 60 * 1000;

type PendingRequest<'a> = LocalBoxFuture<'a, Update>;

/// Shows the cluster until the user quits.
pub async fn top(client: &Client, out: &Out) -> Result<(), Failed> {
    if out.is_json() || !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        let text = "`pkgctl top` needs a terminal; use `pkgctl status` instead, with --json for scripts";
        return Err(Failed::usage(text.to_owned()));
    }
    let client = client.quiet();
    // Report an unreachable agent before switching to full-screen mode.
    let first: Overview = client.get(Route::Overview).await?;
    let Asker { now, .. } = client.get(Route::Whoami).await?;
    let mut terminal = ratatui::init();
    let ended = show(&client, first, now, &mut terminal).await;
    ratatui::restore();
    ended.map_err(|e| Failed::outcome(format!("cannot use the terminal: {e}")))
}

async fn show(
    client: &Client,
    first: Overview,
    began: WallMillis,
    terminal: &mut ratatui::DefaultTerminal,
) -> std::io::Result<()> {
    let mut screen = Screen::new(first);
    let mut keys = terminal_events();
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Use the agent's clock, which may differ from this machine's.
    let first_tick = tick.tick().await;
    let mut now = began;
    let mut requests: FuturesUnordered<PendingRequest<'_>> = FuturesUnordered::new();
    requests.push(follow(client, String::new()).boxed_local());
    loop {
        terminal.draw(|frame| draw::draw(frame, &screen, now))?;
        let effect = tokio::select! {
            event = keys.recv() => match event {
                Some(Event::Key(key)) if key.kind == KeyEventKind::Press => screen.press(key),
                Some(_) => Effect::Nothing,
                None => return Ok(()),
            },
            Some(update) = requests.next() => {
                if let Update::Overview { tag, .. } | Update::Same { tag } = &update {
                    requests.push(follow(client, tag.clone()).boxed_local());
                }
                if let Update::Lost(_) = &update {
                    requests.push(async { sleep(PAUSE).await; follow(client, String::new()).await }.boxed_local());
                }
                screen.apply(update)
            }
            at = tick.tick() => {
                now = WallMillis(began.0 + u64::try_from((at - first_tick).as_millis()).unwrap_or(0));
                Effect::Nothing
            }
        };
        match effect {
            Effect::Nothing => {}
            Effect::Quit => return Ok(()),
            Effect::FetchDetail(name) => requests.push(fetch_detail(client, name).boxed_local()),
            Effect::Preview(action) => requests.push(preview(client, action).boxed_local()),
            Effect::Perform(action) => requests.push(perform(client, action).boxed_local()),
            Effect::AwaitOutcome(action, operation) => {
                requests.push(await_outcome(client, action, operation).boxed_local())
            }
        }
    }
}

/// Reads key and resize events in a thread that lasts until the process exits.
fn terminal_events() -> mpsc::Receiver<Event> {
    let (to, from) = mpsc::channel(16);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if to.blocking_send(event).is_err() {
                return;
            }
        }
    });
    from
}

/// Long-polls for an overview whose ETag differs from `tag`.
async fn follow(client: &Client, tag: String) -> Update {
    let headers = if tag.is_empty() { Vec::new() } else { vec![("if-none-match", tag.clone())] };
    let target = Route::Overview.query(&format!("within_ms={POLL_MS}"));
    match client.send(Call { headers, ..target.call() }).await {
        Ok(answer) if answer.status == 304 => Update::Same { tag },
        Ok(answer) => {
            let tag = answer.header("etag").unwrap_or_default().to_owned();
            match crate::cli::client::value::<Overview>(answer) {
                Ok(overview) => Update::Overview { tag, overview: Box::new(overview) },
                Err(failed) => Update::Lost(failed.message),
            }
        }
        Err(failed) => Update::Lost(failed.message),
    }
}

async fn fetch_detail(client: &Client, name: PackageName) -> Update {
    let view = client.get::<PackageView>(Route::PackageView.of(&name)).await;
    let past = client.get::<Vec<Incident>>(Route::Incidents.query(&format!("package={name}&last_ms={PAST_MS}"))).await;
    match view {
        Ok(view) => Update::Package(Detail { view, past: past.unwrap_or_default() }),
        Err(failed) => Update::Message(failed.message),
    }
}

async fn preview(client: &Client, action: Action) -> Update {
    let forecast = client.get::<Forecast>(Route::Plan.query(&action.query())).await;
    Update::Previewed { action, forecast: forecast.map_err(|failed| failed.message) }
}

async fn perform(client: &Client, action: Action) -> Update {
    match client.call::<_, Value>(action.target(), &action.body()).await {
        Ok(response) => Update::Accepted { operation: action.operation(response), action },
        Err(failed) if failed.is_refusal() => {
            let refused = Outcome::Refused(failed.message);
            Update::ended(&action, refused.word(), refused.reason().unwrap_or_default())
        }
        Err(failed) => Update::Message(format!("{}: {}", action.title(), failed.message)),
    }
}

/// Waits for the agent's verdict on an accepted request.
async fn await_outcome(client: &Client, action: Action, operation: Value) -> Update {
    let client = client.after_change();
    let ended = async {
        let mut retries = 0..OUTCOME_RETRIES;
        loop {
            let report: OutcomeReport = match client.call(Route::Outcome, &operation).await {
                // The client repeats no POST, but this one only reads, and an election must not hide the outcome.
                Err(failed) if (failed.is_unreachable() || failed.is_unknown()) && retries.next().is_some() => {
                    sleep(PAUSE).await;
                    continue;
                }
                answer => answer?,
            };
            if report.is_final {
                return Ok::<_, Failed>(report);
            }
            client.get::<Progress>(Route::Changes.query(&format!("after={}&within_ms=1000", report.applied))).await?;
        }
    };
    match ended.await {
        Ok(report) => {
            Update::ended(&action, &report.outcome, &[vec![report.reason], report.warnings].concat().join("; "))
        }
        Err(failed) if failed.is_any_of(&["no_such_route"]) => Update::Message(format!(
            "{}: requested. This agent is too old to report the outcome; see the package's state",
            action.title()
        )),
        Err(failed) => {
            Update::Message(format!("{}: requested, but the outcome is unknown: {}", action.title(), failed.message))
        }
    }
}

/// The elapsed time in short form, such as `5 min`.
fn since(now: WallMillis, at: WallMillis) -> String {
    let seconds = now.0.saturating_sub(at.0) / 1000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}
