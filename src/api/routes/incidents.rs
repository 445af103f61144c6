//! Package incidents and users' changes, reconstructed from the events stored on this node. The answers are streamed.

use std::collections::VecDeque;
use std::fmt::Display;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{BoxError, Extension, Json};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use super::body::{QueryParams, name};
use super::permits::WholeValues;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::engine::reporting::event::{Detail, Event, Gap};
use crate::engine::reporting::incident::Incident;
use crate::engine::reporting::incident::Incidents;
use crate::engine::reporting::scan::{Packages, Scan, Unreadable};
use crate::engine::{LogIndex, WallMillis};
use crate::package::{NodeName, PackageName};

/// How far before the requested period events are read, to cover incidents that were already in progress.
const LOOKBACK_MS: u64 = 60 * 60 * 1000;
/// A shorter answer is sent whole, with its length.
const BUFFERED_MAX_BYTES: usize = 256 << 10;
const JSON: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

type Batches<T> = BoxStream<'static, Result<Vec<T>, Unreadable>>;

/// The parameters of `GET /v1/incidents`, `GET /v1/audit` and `GET /v1/history/gaps`.
#[derive(Deserialize)]
pub(super) struct HistoryQuery {
    /// Only what overlaps the last `last_ms` milliseconds.
    last_ms: Option<u64>,
    package: Option<String>,
    node: Option<String>,
    /// Only incidents that began with this log entry.
    id: Option<u64>,
    /// Only the newest results.
    limit: Option<usize>,
}

/// A [`HistoryQuery`] with valid names.
struct Filter {
    since: WallMillis,
    package: Option<PackageName>,
    node: Option<NodeName>,
    id: Option<LogIndex>,
}

impl Filter {
    fn of(query: &HistoryQuery, now: WallMillis) -> Result<Self, ApiError> {
        Ok(Self {
            since: WallMillis(query.last_ms.map_or(0, |last| now.0.saturating_sub(last))),
            package: query.package.as_deref().map(name).transpose()?,
            node: query
                .node
                .as_deref()
                .map(NodeName::new)
                .transpose()
                .map_err(|error| ApiError::bad_request(error.to_string()))?,
            id: query.id.map(LogIndex),
        })
    }

    fn scan(&self, lookback_ms: u64) -> Scan {
        let packages = self.package.clone().map_or(Packages::All, Packages::One);
        Scan { since: WallMillis(self.since.0.saturating_sub(lookback_ms)), packages, ..Scan::default() }
    }

    fn takes_incident(&self, incident: &Incident) -> bool {
        incident.until.is_none_or(|until| until >= self.since)
            && self.id.is_none_or(|id| incident.id == id)
            && (self.node.is_none() || incident.from == self.node || incident.to == self.node)
    }

    fn takes_change(&self, event: &Event) -> bool {
        event.is_requested()
            && event.wall >= self.since
            && (self.package.is_none() || event.package == self.package)
            && (self.node.is_none() || event.node == self.node)
    }
}

/// `GET /v1/incidents`: incidents in the order in which they began.
pub(super) async fn list<D: Backend>(
    State(backend): State<D>,
    QueryParams(query): QueryParams<HistoryQuery>,
) -> Result<Response, ApiError> {
    let filter = Filter::of(&query, backend.wall())?;
    json_array(incidents(&backend, filter), query.limit).await
}

fn incidents<D: Backend>(backend: &D, filter: Filter) -> Batches<Incident> {
    let events = backend.history(filter.scan(LOOKBACK_MS));
    let batches = stream::try_unfold(Some((events, Incidents::default(), filter)), async |unread| {
        let Some((mut events, mut incidents, filter)) = unread else { return Ok(None) };
        let Some(batch) = events.try_next().await? else {
            let mut rest = incidents.finish();
            rest.retain(|record| filter.takes_incident(record));
            return Ok(Some((rest, None)));
        };
        let settled = incidents.read_batch(&batch, |record| filter.takes_incident(record));
        Ok(Some((settled, Some((events, incidents, filter)))))
    });
    batches.boxed()
}

/// The answer to `GET /v1/incidents`, for the simulation, which has no HTTP.
pub async fn incidents_of<D: Backend>(backend: D) -> serde_json::Value {
    let all = Filter { since: WallMillis(0), package: None, node: None, id: None };
    serde_json::to_value(incidents(&backend, all).try_concat().await.ok()).unwrap_or_default()
}

/// `GET /v1/audit`: the events that users have caused, oldest first.
pub(super) async fn changes<D: Backend>(
    State(backend): State<D>,
    QueryParams(query): QueryParams<HistoryQuery>,
) -> Result<Response, ApiError> {
    let filter = Filter::of(&query, backend.wall())?;
    // Includes a change that another member has just accepted. Without quorum, this node's record is all there is.
    let _ = backend.catch_up().await;
    let changes = backend.history(filter.scan(0)).map_ok(move |events| {
        events.iter().filter(|event| filter.takes_change(event)).map(Event::in_words).collect::<Vec<Event>>()
    });
    json_array(changes.boxed(), query.limit).await
}

/// `GET /v1/history/gaps`: the periods for which this node may lack events.
pub(super) async fn gaps<D: Backend>(
    State(backend): State<D>,
    QueryParams(query): QueryParams<HistoryQuery>,
) -> Result<Json<Vec<Gap>>, ApiError> {
    let filter = Filter::of(&query, backend.wall())?;
    let mut events = backend.history(Scan { packages: Packages::None, ..filter.scan(0) });
    let mut gaps = Vec::new();
    while let Some(batch) = events.try_next().await.map_err(failure)? {
        for event in batch {
            if let Some(Detail::Gap(gap)) = event.detail
                && gap.until >= filter.since
            {
                gaps.push(gap);
            }
        }
    }
    Ok(Json(gaps))
}

/// Sends the items as they come, or only the last `limit` of them. An error after the first part aborts the response.
async fn json_array<T: Serialize + Send + 'static>(
    mut batches: Batches<T>,
    limit: Option<usize>,
) -> Result<Response, ApiError> {
    if let Some(limit) = limit {
        let mut newest = VecDeque::new();
        while let Some(batch) = batches.try_next().await.map_err(failure)? {
            newest.extend(batch);
            newest.drain(..newest.len().saturating_sub(limit));
        }
        batches = stream::iter([Ok(newest.into())]).boxed();
    }
    let mut separator = "";
    let mut items = batches.map(move |batch| {
        let mut text = Vec::new();
        for item in &batch? {
            text.extend(std::mem::replace(&mut separator, ",").bytes());
            serde_json::to_writer(&mut text, item)?;
        }
        Ok::<_, BoxError>(text)
    });
    let mut head = b"[".to_vec();
    while head.len() < BUFFERED_MAX_BYTES {
        match items.try_next().await.map_err(failure)? {
            Some(text) => head.extend(text),
            None => return Ok((JSON, [&head[..], b"]"].concat()).into_response()),
        }
    }
    let body = stream::iter([Ok(head)]).chain(items).chain(stream::iter([Ok(b"]".to_vec())]));
    Ok((JSON, Extension(WholeValues), Body::from_stream(body)).into_response())
}

fn failure(error: impl Display) -> ApiError {
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", error.to_string())
}
