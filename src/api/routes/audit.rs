//! Logs the requests that an audit needs but the ledger lacks: backups and denied requests. They stay out of the Raft log, so
//! that a caller without permissions cannot cause replicated writes.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::extract::{MatchedPath, Request};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use tokio::time::Instant;

use super::body::By;
use crate::api::route::{Effect, Route};
use crate::engine::reporting::output::plain_text;
use crate::net::http::{Caller, Login};

/// Each kind of line is logged at most this often within a [`WINDOW`].
const LINES_MAX: u32 = 20;
const WINDOW: Duration = Duration::from_secs(60);
const PATH_MAX_CHARS: usize = 200;

// Separate, so that a flood of denied requests cannot hide a backup.
static DENIED_LINES: Mutex<RateLimit> = Mutex::new(RateLimit::UNUSED);
static BACKUP_LINES: Mutex<RateLimit> = Mutex::new(RateLimit::UNUSED);

/// Middleware that logs a backup or a denied request.
#[expect(clippy::disallowed_methods, reason = "only the log depends on this clock")]
pub(super) async fn log(request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let route = request.extensions().get::<MatchedPath>().and_then(|path| Route::with_pattern(&method, path.as_str()));
    let is_backup = route.is_some_and(|route| route.effect() == Effect::Exports);
    let caller = request.extensions().get::<Caller>().cloned();
    let login = request.extensions().get::<Login>().copied();
    let response = next.run(request).await;
    let is_denied = response.status() == StatusCode::FORBIDDEN;
    let limit = match (is_denied, is_backup && response.status().is_success()) {
        (true, _) => &DENIED_LINES,
        (false, true) => &BACKUP_LINES,
        (false, false) => return response,
    };
    let Some(omitted) = limit.lock().unwrap_or_else(PoisonError::into_inner).admit(Instant::now()) else {
        return response;
    };
    let omitted = Some(omitted).filter(|count| *count > 0);
    let By(by) = By::of(caller.as_ref(), login).await;
    let path: String = plain_text(uri.path()).chars().take(PATH_MAX_CHARS).collect();
    if is_denied {
        tracing::warn!(event = "denied", by, omitted, "denied {method} {path}");
    } else {
        tracing::info!(event = "backup", by, omitted, "sending a backup: {method} {path}");
    }
    response
}

struct RateLimit {
    window_began: Option<Instant>,
    logged: u32,
    omitted: u64,
}

impl RateLimit {
    const UNUSED: Self = Self { window_began: None, logged: 0, omitted: 0 };

    /// If a line may be logged now, returns how many were omitted since the last one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_began.is_none_or(|began| now >= began + WINDOW) {
            self.window_began = Some(now);
            self.logged = 0;
        }
        if self.logged == LINES_MAX {
            self.omitted += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn the_first_line_of_the_next_window_counts_the_omitted_ones() {
        let mut limit = RateLimit::UNUSED;
        let now = Instant::now();
        assert_eq!((0..100).filter_map(|_| limit.admit(now)).collect::<Vec<_>>(), [0; LINES_MAX as usize]);
        assert_eq!(limit.admit(now + WINDOW), Some(100 - u64::from(LINES_MAX)));
        assert_eq!(limit.admit(now + WINDOW), Some(0));
    }
}
