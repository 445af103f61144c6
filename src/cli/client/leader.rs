//! Makes a remote client with several endpoints prefer a member that has a leader.
//!
//! An isolated member answers many reads from its own copy of the state, and holds a change until it times out, so its responses do
//! not show that another member could do better. The client therefore probes it with a read that needs a leader. The probe runs
//! alongside a read, and so adds no round trip. If no member has a leader, the endpoints are tried in their usual order.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::{Client, get_request};
use crate::api::route::Route;
use crate::cli::exit::Failed;
use crate::net::http::{Call, HttpResponse, Method};

/// A small linearizable read that every role may make, and that every supported release serves.
const PROBE: Route = Route::Fences;
/// How long the current member has to answer before the others are probed too.
const HEAD_START: Duration = Duration::from_millis(500);
/// Less than an agent waits for a leader, so that `status` takes no longer without one.
const SEARCH_WITHIN: Duration = Duration::from_secs(2);
/// How long a member is believed to have a leader. A long poll moves on before its member reports the loss.
const FOUND_VALID_FOR: Duration = Duration::from_secs(1);
/// How long a fruitless search is not repeated. Each delays the requests that wait for it.
const NONE_VALID_FOR: Duration = Duration::from_secs(5);

/// The result of a search for a member with a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    found: Option<usize>,
    ended: Instant,
}

impl Search {
    fn is_valid_for(self, current: usize) -> bool {
        match self.found {
            Some(found) => found == current && self.ended.elapsed() < FOUND_VALID_FOR,
            None => self.ended.elapsed() < NONE_VALID_FOR,
        }
    }
}

impl Client {
    /// Sends a request, if possible to a member that has a leader.
    pub(super) async fn send_preferring_leader(&self, call: &Call) -> Result<HttpResponse, Failed> {
        if call.method != Method::GET {
            self.prefer_leader().await;
        } else if self.has_choice()
            && let Some(answer) = Box::pin(self.read_unless_switched(call)).await
        {
            return answer;
        }
        // A read is moved only once, so that a slow one cannot be abandoned on every member in turn.
        self.rounds(call).await
    }

    /// Returns `None` as soon as another member turns out to be the better one to ask.
    async fn read_unless_switched(&self, call: &Call) -> Option<Result<HttpResponse, Failed>> {
        let answered = async {
            let answer = self.rounds(call).await;
            let responder = self.current.load(Ordering::Relaxed);
            self.prefer_leader().await.is_none_or(|found| found == responder).then_some(answer)
        };
        tokio::select! {
            biased;
            answer = answered => answer,
            () = self.until_switched() => None,
        }
    }

    /// Resolves once the client has left its current member for one that has a leader.
    pub(in crate::cli) async fn until_switched(&self) {
        if !self.has_choice() {
            return std::future::pending().await;
        }
        let first = self.current.load(Ordering::Relaxed);
        while self.prefer_leader().await.is_none_or(|found| found == first) {
            sleep(FOUND_VALID_FOR).await;
        }
    }

    /// Makes a member that has a leader the current one, and returns it. `None` if there is none, or no choice.
    pub(super) async fn prefer_leader(&self) -> Option<usize> {
        if !self.has_choice() {
            return None;
        }
        // Concurrent requests share one search.
        let mut last = self.last_search.lock().await;
        if let Some(search) = *last
            && search.is_valid_for(self.current.load(Ordering::Relaxed))
        {
            return search.found;
        }
        let found = timeout(SEARCH_WITHIN, Box::pin(self.find_member_with_leader())).await.ok().flatten();
        if let Some(found) = found {
            self.current.store(found, Ordering::Relaxed);
        }
        #[expect(clippy::disallowed_methods, reason = "only the choice of an endpoint depends on this clock")]
        let ended = Instant::now();
        *last = Some(Search { found, ended });
        found
    }

    fn has_choice(&self) -> bool {
        self.endpoints.ways.len() > 1 && !self.is_on_this_node()
    }

    async fn find_member_with_leader(&self) -> Option<usize> {
        let mut members = self.order();
        let mut probes = FuturesUnordered::new();
        probes.push(self.probe(members.next()?));
        if let Ok(Some(Some(found))) = timeout(HEAD_START, probes.next()).await {
            return Some(found);
        }
        for member in members {
            probes.push(self.probe(member));
        }
        while let Some(result) = probes.next().await {
            if result.is_some() {
                return result;
            }
        }
        None
    }

    /// Returns the member if it has a leader.
    async fn probe(&self, member: usize) -> Option<usize> {
        let answer = self.call_endpoint(member, &get_request(PROBE.into()), true).await;
        answer.is_ok_and(|answer| answer.status == 200).then_some(member)
    }
}
