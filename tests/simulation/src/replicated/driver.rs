//! The controller's operations on the server and its data, modelled on `pkgctl::replica::postgresql`.
//!
//! An operation returns none when a server does not answer.

use pkgctl::engine::LogIndex;
use pkgctl::engine::replication::{Barrier, Content, CopyId, Orders, Positions, Rebuild, Role};

use super::controller::Controller;
use super::server::{Data, Memory, Server, request};
use crate::check::writes::check_promotion;
use crate::world::sleep;

const DATASET: u64 = 7;

impl Controller {
    /// One pass of a replica. It can be cancelled at any await.
    pub(super) async fn replicate(&self, orders: &Orders) -> Option<()> {
        let Data { content, rebuilt, .. } = *self.machine.data();
        self.observe(|seen| (seen.content, seen.rebuilt) = (content, rebuilt));
        if orders.state.is_none() {
            self.shut_down();
            self.observe(|seen| seen.needs_rebuild = content == Content::Empty);
        } else if let Some(rebuild) = orders.rebuild.filter(|rebuild| rebuild.index > rebuilt) {
            self.rebuild(orders, rebuild).await?;
        } else if self.lock().server.is_some() {
            self.follow(orders).await?;
        } else if content == Content::Empty && orders.initialize {
            self.observe(|seen| seen.activity = Some("creating the database".to_owned()));
            sleep(self.world.pause(100_000, 1_000_000)).await;
            self.install(Data::EMPTY, LogIndex(0));
        } else {
            self.observe(|seen| (seen.needs_rebuild, seen.activity) = (content.id().is_none(), None));
            content.id()?;
            sleep(self.world.pause(10_000, 300_000)).await;
            self.lock().server = Some(Server::start(&self.world, &self.machine));
        }
        Some(())
    }

    async fn follow(&self, orders: &Orders) -> Option<()> {
        self.read_positions().await?;
        self.observe(|seen| seen.role = Role::Replica);
        let (upstream, claim) = (orders.upstream.clone(), orders.upstream.as_ref().map(|it| it.claim));
        let configure = |server: &Server| {
            let mut memory = server.lock();
            memory.upstream = upstream;
            memory.stream
        };
        let stream = self.query(configure).await?.filter(|(of, _)| Some(*of) == claim);
        let is_prefix = stream.map(|(_, is_prefix)| is_prefix);
        self.observe(|seen| {
            (seen.following, seen.needs_rebuild) =
                (claim.filter(|_| is_prefix == Some(true)), is_prefix == Some(false));
        });
        Some(())
    }

    /// Like a rewind, this destroys the old data before installing the new, so an untimely rebuild loses writes (R11).
    async fn rebuild(&self, orders: &Orders, rebuild: Rebuild) -> Option<()> {
        self.observe(|seen| (seen.needs_rebuild, seen.following) = (false, None));
        let upstream = orders.upstream.as_ref()?;
        self.observe(|seen| seen.activity = Some(format!("rebuilding from {}", upstream.node)));
        let backup = request(&self.world, &self.machine, upstream, Server::backup).await??;
        self.shut_down();
        *self.machine.data() = Data { content: Content::Damaged, ..Data::EMPTY };
        sleep(self.world.pause(20_000, 1_500_000)).await;
        self.install(backup, rebuild.index);
        self.observe(|seen| seen.activity = None);
        Some(())
    }

    fn install(&self, data: Data, rebuilt: LogIndex) {
        let content = Content::Data { dataset: DATASET, id: Some(CopyId(self.world.chance().next())) };
        self.log(&format!("is created at position {}", data.log.len()));
        *self.machine.data() = Data { content, rebuilt, ..data };
    }

    pub(super) async fn promote(&self, orders: &Orders) -> Option<()> {
        sleep(self.world.pause(1_000, 200_000)).await;
        let (world, machine, orders) = (self.world.clone(), self.machine.clone(), orders.clone());
        let promote = move |server: &Server| {
            check_promotion(&world, &machine).unwrap_or_else(|what| world.broken(what));
            // Like a new timeline, this record makes any longer log diverge.
            let (position, _) = server.append();
            let mut memory = server.lock();
            (memory.is_primary, memory.upstream) = (true, None);
            set_wait_set(&mut memory, &orders);
            position
        };
        let position = self.query(promote).await?;
        self.log(&format!("is promoted at position {position}"));
        Some(())
    }

    /// One pass of a primary.
    pub(super) async fn lead(&self, orders: &Orders) -> Option<()> {
        self.read_positions().await?;
        let revision = orders.revision;
        if self.lock().seen.barrier.is_some_and(|barrier| barrier.revision == revision) {
            return Some(());
        }
        self.observe(|seen| seen.barrier = None);
        // Writes continue under the previous wait set meanwhile.
        sleep(self.world.pause(1_000, 300_000)).await;
        let names: Vec<&str> = orders.wait_for.iter().map(|member| member.node.as_str()).collect();
        let orders = orders.clone();
        self.query(move |server| set_wait_set(&mut server.lock(), &orders)).await?;
        let position = self.query(Server::append).await?.0 as u64;
        self.log(&format!("waits for {names:?} from position {position}, at revision {revision}"));
        self.observe(|seen| seen.barrier = Some(Barrier { revision, position }));
        Some(())
    }

    pub(super) async fn demote(&self) -> Option<()> {
        sleep(self.world.pause(1_000, 200_000)).await;
        self.query(|_| ()).await?;
        self.shut_down();
        self.log("is demoted");
        Some(())
    }

    pub(super) fn shut_down(&self) {
        let server = self.lock().server.take();
        server.inspect(|server| server.process.kill());
        self.observe(|seen| {
            (seen.role, seen.following, seen.positions) = (Role::Stopped, None, Some(Positions::default()))
        });
    }

    async fn read_positions(&self) -> Option<()> {
        let positions = self.query(Server::positions).await;
        self.observe(|seen| match positions.clone() {
            Some(positions) => seen.record(positions),
            None => seen.positions = None,
        });
        positions.map(drop)
    }

    async fn query<T: Send + 'static>(&self, query: impl FnOnce(&Server) -> T + Send + 'static) -> Option<T> {
        let server = self.lock().server.clone()?;
        server.query(query).await
    }
}

fn set_wait_set(memory: &mut Memory, orders: &Orders) {
    memory.wait_for = orders.wait_for.iter().map(|member| member.id).collect();
    memory.min_copies = orders.min_copies as usize;
}
