//! Redis clients in the network of the lab's client.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use pkgctl::lab::{CLIENT, Lab, floating_address};
use redis::{Connection, FromRedisValue, RedisResult};
use test_support::pause;

pub const PASSWORD: &str = "sesame-correct";
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, because a connection to a lost node stays silent.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct Client {
    network: Arc<File>,
}

impl Client {
    pub fn new(lab: &Lab) -> Self {
        let path = format!("/proc/{}/ns/net", lab.init_pid(CLIENT).unwrap());
        Self { network: Arc::new(File::open(path).unwrap()) }
    }

    /// Runs `open` on a thread in the lab's network. A socket stays in the network in which it was created.
    pub fn in_network<T: Send>(&self, open: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let opener = scope.spawn(|| {
                setns(&*self.network, CloneFlags::CLONE_NEWNET).unwrap();
                open()
            });
            opener.join().unwrap()
        })
    }

    pub fn connect(&self, server: Ipv4Addr) -> RedisResult<Connection> {
        self.connect_within(server, QUERY_TIMEOUT)
    }

    fn connect_within(&self, server: Ipv4Addr, timeout: Duration) -> RedisResult<Connection> {
        let client = redis::Client::open(format!("redis://:{PASSWORD}@{server}"))?;
        let connection = self.in_network(|| client.get_connection_with_timeout(timeout))?;
        connection.set_read_timeout(Some(timeout))?;
        Ok(connection)
    }

    /// Sends one command, whose words are separated by spaces, on a new connection.
    pub fn query<T: FromRedisValue>(&self, server: Ipv4Addr, line: &str) -> RedisResult<T> {
        let words: Vec<&str> = line.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).query(&mut self.connect(server)?)
    }
}

/// Writes the keys 1, 2, 3 and so on to the floating address, until it is dropped.
pub struct Writer {
    record: Arc<Record>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Record {
    acknowledged: Mutex<BTreeSet<u64>>,
    is_stopped: AtomicBool,
}

impl Writer {
    pub fn start(client: Client) -> Self {
        let record = Arc::new(Record::default());
        let shared = Arc::clone(&record);
        let thread = thread::spawn(move || {
            let mut key = 0;
            while !shared.is_stopped.load(Ordering::Relaxed) {
                // An error only means that no server takes writes now.
                let _ = write_until_error(&client, &shared, &mut key);
                pause(RETRY_PAUSE);
            }
        });
        Self { record, thread: Some(thread) }
    }

    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.record.acknowledged.lock().unwrap().clone()
    }

    pub fn count(&self) -> usize {
        self.record.acknowledged.lock().unwrap().len()
    }

    /// The latest acknowledged key, or 0.
    pub fn latest(&self) -> u64 {
        self.record.acknowledged.lock().unwrap().last().copied().unwrap_or_default()
    }

    /// Removes writes from the record, after a fault that was allowed to lose them.
    pub fn forget(&self, keys: &BTreeSet<u64>) {
        self.record.acknowledged.lock().unwrap().retain(|key| !keys.contains(key));
    }

    pub fn stop(&mut self) {
        self.record.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop();
    }
}

fn write_until_error(client: &Client, record: &Record, key: &mut u64) -> RedisResult<()> {
    let mut connection = client.connect_within(floating_address(0), WRITE_TIMEOUT)?;
    while !record.is_stopped.load(Ordering::Relaxed) {
        *key += 1;
        redis::cmd("SET").arg(*key).arg(1).exec(&mut connection)?;
        record.acknowledged.lock().unwrap().insert(*key);
        pause(WRITE_PAUSE);
    }
    Ok(())
}
