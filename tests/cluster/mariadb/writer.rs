//! Clients that commit rows through the floating address. Their account has all privileges, so `read_only` does not stop them.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures::future::join_all;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use nix::sched::{CloneFlags, setns};
use pkgctl::lab::{CLIENT, Lab, Moment, floating_address};
use tokio::time::{interval, timeout};

pub const SETUP: &str = "CREATE DATABASE IF NOT EXISTS app; CREATE TABLE IF NOT EXISTS app.writes (id BIGINT PRIMARY KEY); \
                         GRANT ALL ON *.* TO app IDENTIFIED BY 'app'";
const CLIENTS: u64 = 3;
const WRITE_EVERY: Duration = Duration::from_millis(20);
/// Short, because a connection to a lost node stays silent.
const CONNECT_LIMIT: Duration = Duration::from_millis(100);
const ANSWER_LIMIT: Duration = Duration::from_millis(1000);

pub struct Writer {
    record: Arc<Record>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Record {
    /// When each row was acknowledged. Its ID is the time at which it was sent.
    acknowledged: Mutex<BTreeMap<u64, Moment>>,
    is_stopped: AtomicBool,
}

impl Writer {
    pub fn start(lab: &Lab) -> Self {
        let network = File::open(format!("/proc/{}/ns/net", lab.init_pid(CLIENT).unwrap())).unwrap();
        let record = Arc::new(Record::default());
        let shared = record.clone();
        let thread = thread::spawn(move || {
            setns(network, CloneFlags::CLONE_NEWNET).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(join_all((0..CLIENTS).map(|_| shared.write())));
        });
        Self { record, thread: Some(thread) }
    }

    pub fn acknowledged(&self) -> Vec<u64> {
        self.record.acknowledged.lock().unwrap().keys().copied().collect()
    }

    /// The number of acknowledged rows that were sent after `since`.
    pub fn count_since(&self, since: Moment) -> usize {
        self.record.acknowledged.lock().unwrap().range(since.0..).count()
    }

    /// The longest time without an acknowledgement that has ended after `since`.
    pub fn longest_pause(&self, since: Moment) -> Duration {
        let mut times: Vec<Moment> = self.record.acknowledged.lock().unwrap().values().copied().collect();
        times.sort();
        times.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1].since(pair[0])).max().unwrap_or_default()
    }
}

impl Record {
    async fn write(&self) {
        let server = OptsBuilder::default().ip_or_hostname(floating_address(0).to_string()).prefer_socket(false);
        let server = server.user(Some("app")).pass(Some("app"));
        let mut pace = interval(WRITE_EVERY);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut session = None;
        while !self.is_stopped.load(Ordering::Relaxed) {
            pace.tick().await;
            let Some(connection) = &mut session else {
                session = timeout(CONNECT_LIMIT, Conn::new(server.clone())).await.ok().and_then(Result::ok);
                continue;
            };
            let id = Moment::now().0;
            match timeout(ANSWER_LIMIT, connection.query_drop(format!("INSERT INTO app.writes VALUES ({id})"))).await {
                Ok(Ok(())) => drop(self.acknowledged.lock().unwrap().insert(id, Moment::now())),
                Ok(Err(_)) | Err(_) => session = None,
            }
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.record.is_stopped.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
