//! Simulates the load of web UI sessions and Prometheus scrapes on the leader.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The number of web UI sessions.
const PAGES: usize = 10;
const SCRAPE_EVERY: Duration = Duration::from_secs(5);

/// Client threads that run until `end` is called.
pub struct Watchers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Watchers {
    /// Starts the clients against a node's API socket.
    pub fn begin(socket: &Path) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let page = |_| {
            let (socket, stop) = (socket.to_owned(), stop.clone());
            std::thread::spawn(move || follow(&socket, &stop))
        };
        let mut threads: Vec<_> = (0..PAGES).map(page).collect();
        let (socket, scraper_stop) = (socket.to_owned(), stop.clone());
        threads.push(std::thread::spawn(move || scrape(&socket, &scraper_stop)));
        Self { stop, threads }
    }

    pub fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| drop(thread.join()));
    }
}

/// Long-polls the overview, as the web UI does.
fn follow(socket: &PathBuf, stop: &AtomicBool) {
    let mut tag = String::new();
    while !stop.load(Ordering::Relaxed) {
        let head = get(socket, "/v1/overview?within_ms=4000", &format!("if-none-match: {tag}\r\n"));
        let named = head.lines().find_map(|line| line.strip_prefix("etag: ")).map(str::to_owned);
        tag = named.unwrap_or(tag);
    }
}

fn scrape(socket: &PathBuf, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        get(socket, "/metrics", "");
        std::thread::park_timeout(SCRAPE_EVERY);
    }
}

fn get(socket: &PathBuf, path: &str, header: &str) -> String {
    let mut said = Vec::new();
    let asked = UnixStream::connect(socket).and_then(|mut stream| {
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n{header}connection: close\r\n\r\n").as_bytes())?;
        stream.read_to_end(&mut said)
    });
    if asked.is_err() {
        std::thread::park_timeout(Duration::from_millis(100));
    }
    String::from_utf8_lossy_owned(said)
}
