//! The database server: a durable log that replicas stream from their upstream, and a client that writes to a primary.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pkgctl::engine::LogIndex;
use pkgctl::engine::replication::{Content, CopyId, Follower, Positions, Upstream};

use crate::machine::Machine;
use crate::plant::Plant;
use crate::process::Process;
use crate::world::{World, now, sleep};

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A replica that has been silent for this long counts as disconnected.
const SILENT_NS: u64 = 300 * crate::MS;

/// An entry of the log. Each is unique, so two logs that share one also share all before it.
pub type Record = u64;

/// A data directory. Every change is durable at once.
#[derive(Clone, Debug)]
pub struct Data {
    /// The result of inspecting the directory.
    pub content: Content,
    /// The last rebuild that was carried out.
    pub rebuilt: LogIndex,
    /// A position is a length of this log.
    pub log: Vec<Record>,
}

impl Data {
    /// Before the first start, and after a wipe.
    pub const EMPTY: Self = Self { content: Content::Empty, rebuilt: LogIndex(0), log: Vec::new() };
}

/// A running server. It is a process of its own, so it continues while its controller is frozen.
pub struct Server {
    pub process: Arc<Process>,
    world: Arc<World>,
    machine: Arc<Machine>,
    memory: Mutex<Memory>,
}

/// A server's volatile state.
#[derive(Default)]
pub struct Memory {
    pub is_primary: bool,
    /// Commits wait for all of these.
    pub wait_for: Vec<CopyId>,
    /// Commits wait while there are fewer copies.
    pub min_copies: usize,
    /// The server that a replica streams from.
    pub upstream: Option<Upstream>,
    /// The claim whose primary has answered the last request, and whether this copy's log is a prefix of its log.
    pub stream: Option<(LogIndex, bool)>,
    /// Each replica's flushed position, and the time of its last report.
    flushed: BTreeMap<CopyId, (usize, u64)>,
}

/// The server that runs on a machine.
pub fn of(machine: &Machine) -> Option<Arc<Server>> {
    let controller = machine.kernel().controller.clone()?;
    controller.lock().server.clone()
}

/// Sends a request over the network to the server of `upstream`; none if no answer arrives.
pub async fn request<T: Send + 'static>(
    world: &World,
    from: &Machine,
    upstream: &Upstream,
    answer: impl FnOnce(&Server) -> T + Send + 'static,
) -> Option<T> {
    let there = world.machines().iter().find(|machine| machine.address.ip() == upstream.address)?;
    sleep(world.net.stream(from.index, there.index)?).await;
    let answer = of(there)?.query(answer).await?;
    sleep(world.net.stream(there.index, from.index)?).await;
    Some(answer)
}

impl Server {
    /// Starts a server as a replica.
    pub fn start(world: &Arc<World>, machine: &Arc<Machine>) -> Arc<Self> {
        let process = Process::new(machine.ppm(), world.fork_random());
        let server =
            Arc::new(Self { process, world: world.clone(), machine: machine.clone(), memory: Mutex::default() });
        drop(server.process.spawn(server.clone().run()));
        server
    }

    pub fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `query` in the server's process; none if that is frozen or dead.
    pub async fn query<T: Send + 'static>(
        self: Arc<Self>,
        query: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        self.process.clone().ask(ANSWER_WITHIN, async move { query(&self) }).await
    }

    /// Appends a new record, and returns its position with it.
    pub fn append(&self) -> (usize, Record) {
        let (record, mut data) = (self.world.chance().next(), self.machine.data());
        data.log.push(record);
        (data.log.len(), record)
    }

    /// A copy of a primary's data directory.
    pub fn backup(&self) -> Option<Data> {
        self.lock().is_primary.then(|| self.machine.data().clone())
    }

    /// Its own position, and those of the connected members of its wait set.
    pub fn positions(&self) -> Positions {
        let (current, memory) = (self.machine.data().log.len() as u64, self.lock());
        let follower = |id: &CopyId| {
            let at = memory.connected(id)? as u64;
            Some((*id, Follower { flushed: at, replayed: at }))
        };
        let mut positions = Positions { current, recoverable: current, ..Positions::default() };
        positions.is_replay_idle = !memory.is_primary;
        positions.followers.extend(memory.wait_for.iter().filter_map(follower));
        positions
    }

    async fn run(self: Arc<Self>) {
        loop {
            sleep(self.world.pause(1_000, 40_000)).await;
            let is_primary = self.lock().is_primary;
            if is_primary { self.write().await } else { self.stream().await }
        }
    }

    /// One write of a client. It bypasses the floating address, which would hide a second primary.
    async fn write(&self) {
        let (position, record) = self.append();
        while !self.is_committed(position) {
            sleep(Duration::from_millis(5)).await;
        }
        self.world.writes.acknowledge(position, record);
    }

    fn is_committed(&self, position: usize) -> bool {
        let memory = self.lock();
        let has_flushed = |id| memory.flushed.get(id).is_some_and(|(flushed, _)| *flushed >= position);
        let is_skipped = |id| self.world.has(Plant::EarlyDrop) && memory.connected(id).is_none();
        memory.wait_for.len() + 1 >= memory.min_copies
            && memory.wait_for.iter().all(|id| has_flushed(id) || is_skipped(id))
    }

    /// Confirms this copy's position to the upstream, and fetches newer records.
    async fn stream(&self) {
        let Some(upstream) = self.lock().upstream.clone() else { return };
        let (id, position, last) = {
            let data = self.machine.data();
            (data.content.id(), data.log.len(), data.log.last().copied())
        };
        let send = move |server: &Server| {
            let (data, mut memory) = (server.machine.data(), server.lock());
            let is_prefix = data.log.get(..position).is_some_and(|prefix| prefix.last().copied() == last);
            memory.flushed.extend(id.filter(|_| is_prefix).map(|id| (id, (position, now()))));
            (memory.is_primary, is_prefix.then(|| data.log[position..].to_vec()))
        };
        let answer = request(&self.world, &self.machine, &upstream, send).await;
        let mut memory = self.lock();
        // A promotion or a new upstream closes the connection.
        if memory.upstream.as_ref() == Some(&upstream) {
            let (is_primary, records) = answer.unwrap_or_default();
            memory.stream = is_primary.then_some((upstream.claim, records.is_some()));
            self.machine.data().log.extend(records.unwrap_or_default());
        }
    }
}

impl Memory {
    fn connected(&self, id: &CopyId) -> Option<usize> {
        self.flushed.get(id).filter(|(_, heard)| now() - heard < SILENT_NS).map(|(flushed, _)| *flushed)
    }
}
