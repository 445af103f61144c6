//! Asks the replicas how far they are, because the primary does not know that.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use futures::{FutureExt, future};
use tokio::time::timeout;

use super::accounts::REPLICA;
use super::source::ReplicaStatus;
use super::sql::Link;
use crate::engine::replication::{CopyId, OtherCopy};

/// A later answer is used by the next pass.
const ANSWER_WITHIN: Duration = Duration::from_millis(50);

type Question = LocalBoxFuture<'static, (Link, Option<ReplicaStatus>)>;

/// The next question to each replica, which owns the session with it.
#[derive(Default)]
pub(super) struct Followers {
    password: String,
    questions: BTreeMap<SocketAddr, Question>,
}

impl Followers {
    /// The status of each copy that answers in time.
    pub(super) async fn ask(&mut self, copies: &[OtherCopy], password: &str) -> BTreeMap<CopyId, ReplicaStatus> {
        if self.password != password {
            *self = Self { password: password.to_owned(), ..Self::default() };
        }
        self.questions.retain(|address, _| copies.iter().any(|copy| copy.address == *address));
        for copy in copies {
            self.questions
                .entry(copy.address)
                .or_insert_with(|| question(Link::remote(copy.address, REPLICA, password)));
        }
        let answers = self.questions.iter_mut().map(|(address, pending)| {
            let id = copies.iter().find(|copy| copy.address == *address).map(|copy| copy.id);
            future::join(future::ready(id), answer(pending))
        });
        join_all(answers).await.into_iter().filter_map(|(id, status)| id.zip(status)).collect()
    }
}

fn question(mut link: Link) -> Question {
    async move {
        let status = ReplicaStatus::read(&mut link).await;
        (link, status.ok().flatten())
    }
    .boxed_local()
}

async fn answer(pending: &mut Question) -> Option<ReplicaStatus> {
    let (link, status) = timeout(ANSWER_WITHIN, &mut *pending).await.ok()?;
    *pending = question(link);
    status
}
