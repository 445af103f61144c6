//! The writer: it commits rows from the lab's client, and records which were acknowledged.

use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use nix::sched::{CloneFlags, setns};
use pkgctl::lab::{Acknowledged, CLIENT, Lab, Moment, floating_address};
use tokio::time::{MissedTickBehavior, interval, timeout};

const INTERVAL: Duration = Duration::from_millis(5);
const CONNECT_LIMIT: Duration = Duration::from_millis(20);
/// After this long without an answer, the outcome of a commit is unknown and the client reconnects.
const ANSWER_LIMIT: Duration = Duration::from_millis(100);

/// Writes to the floating address while `scenario` runs.
pub fn write_during(lab: &Lab, scenario: impl FnOnce() -> Result<()>) -> Result<Vec<Acknowledged>> {
    let network = File::open(format!("/proc/{}/ns/net", lab.init_pid(CLIENT)?))?;
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(move || -> Result<_> {
            setns(network, CloneFlags::CLONE_NEWNET).context("cannot enter the network of the lab's client")?;
            Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(write(is_done)))
        });
        let outcome = scenario();
        is_done.store(true, Ordering::Relaxed);
        outcome.and(writer.join().expect("the writer does not panic"))
    })
}

/// The ID of a row is its send time.
async fn write(is_done: &AtomicBool) -> Vec<Acknowledged> {
    let server = OptsBuilder::default().ip_or_hostname(floating_address(0).to_string()).prefer_socket(false);
    let server = server.user(Some("app")).pass(Some("app"));
    let mut pace = interval(INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut commits = Vec::new();
    let mut session = None;
    while !is_done.load(Ordering::Relaxed) {
        pace.tick().await;
        let Some(connection) = &mut session else {
            session = timeout(CONNECT_LIMIT, Conn::new(server.clone())).await.ok().and_then(Result::ok);
            continue;
        };
        let id = Moment::now().0;
        match timeout(ANSWER_LIMIT, connection.query_drop(format!("INSERT INTO app.writes VALUES ({id})"))).await {
            Ok(Ok(())) => commits.push(Acknowledged { id, at: Moment::now() }),
            Ok(Err(_)) | Err(_) => session = None,
        }
    }
    commits
}
