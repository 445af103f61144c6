//! HAProxy's configuration, backends and package.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use pkgctl::lab::floating_address;

pub const PROGRAM: &str = "/usr/sbin/haproxy";
/// The configuration's file name, which also identifies HAProxy's processes.
pub const CONFIGURATION: &str = "haproxy.cfg";
pub const PORT: u16 = 8080;

/// Writes the configuration, which all nodes share, and returns the package file. The health check fails without a
/// backend.
pub fn package(scratch: &Path) -> Result<String> {
    let (configuration, scratch) = (scratch.join(CONFIGURATION), scratch.display());
    let text = format!(
        "defaults\n  mode http\n  timeout connect 1s\n  timeout client 5s\n  timeout server 5s\n\
         frontend web\n  bind :{PORT}\n  monitor-uri /up\n  monitor fail if {{ nbsrv(app) lt 1 }}\n  \
         http-request return status 503 if {{ nbsrv(app) lt 1 }}\n  \
         http-request return status 200 content-type application/json string \
         \"{{\\\"node\\\":\\\"${{PKG_NODE}}\\\",\\\"token\\\":0,\\\"at\\\":1}}\"\n\
         backend app\n  server one \"unix@{scratch}/${{PKG_NODE}}.app\" check inter 50ms\n"
    );
    fs::write(&configuration, text).with_context(|| format!("cannot write {}", configuration.display()))?;
    Ok(format!(
        "name = \"testpkg1\"\nnodes = [\"n1\", \"n2\"]\n\n[[resource]]\nkind = \"program\"\nname = \"haproxy\"\non = \
         \"every-node\"\ncommand = [\"{PROGRAM}\", \"-W\", \"-db\", \"-f\", {:?}]\nrestarts = 1000\nstop_timeout = \"200ms\"\n\
         check = {{ http = \"http://127.0.0.1:{PORT}/up\", every = \"100ms\", timeout = \"200ms\", failures = 2 }}\n\n\
         [[resource]]\nkind = \"ip\"\naddress = \"{}/24\"\ndevice = \"eth0\"\n",
        configuration.display().to_string(),
        floating_address(0)
    ))
}

/// HAProxy's backends by node. They survive restarts of HAProxy.
pub struct Backends {
    scratch: PathBuf,
    running: BTreeMap<String, Backend>,
}

impl Backends {
    pub fn new(scratch: &Path) -> Self {
        Self { scratch: scratch.to_owned(), running: BTreeMap::new() }
    }

    /// Starts a node's backend unless it is running.
    pub fn put(&mut self, node: &str) -> Result<()> {
        if !self.running.contains_key(node) {
            let backend = Backend::listen(self.scratch.join(format!("{node}.app")))?;
            self.running.insert(node.to_owned(), backend);
        }
        Ok(())
    }

    pub fn take(&mut self, node: &str) {
        self.running.remove(node);
    }
}

/// Accepts connections, which is all that HAProxy's check requires.
struct Backend {
    path: PathBuf,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Backend {
    fn listen(path: PathBuf) -> Result<Self> {
        let listener = UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            while !seen.load(Ordering::Relaxed) {
                drop(listener.accept());
            }
        });
        Ok(Self { path, stop, thread: Some(thread) })
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(UnixStream::connect(&self.path));
        let _ = fs::remove_file(&self.path);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
