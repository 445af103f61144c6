//! Observes what a connection is doing, and reports it to the connection's [`Slot`].

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use hyper::Request;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::slots::{Activity, Slot, now};

/// Transferring this much counts as progress. A trickle, or the keep-alives of a watch, do not.
const PROGRESS_BYTES: usize = 16 << 10;
/// The query parameter with which every long poll gives its timeout.
const LONG_POLL_PARAMETER: &str = "within_ms=";

/// Reports the beginning of a request.
pub(super) fn observe(request: Request<Incoming>, slot: &Arc<Slot>) -> Request<ObservedBody> {
    let query = request.uri().query().unwrap_or_default();
    let activity = if !request.method().is_safe() {
        Activity::Changing
    } else if query.split('&').any(|parameter| parameter.starts_with(LONG_POLL_PARAMETER)) {
        Activity::Waiting
    } else {
        Activity::Reading
    };
    slot.begin(activity);
    request.map(|body| ObservedBody { body, slot: slot.clone(), activity, progress: Progress::default(), since: now() })
}

/// Counts the bytes since the last progress.
#[derive(Default)]
struct Progress(usize);

impl Progress {
    /// Returns whether the bytes complete another [`PROGRESS_BYTES`].
    fn add(&mut self, bytes: usize) -> bool {
        self.0 += bytes;
        let is_enough = self.0 >= PROGRESS_BYTES;
        if is_enough {
            self.0 = 0;
        }
        is_enough
    }
}

/// A request's body. A handler that waits for it has changed nothing yet.
pub(super) struct ObservedBody {
    body: Incoming,
    slot: Arc<Slot>,
    /// What the connection does while the handler is not waiting.
    activity: Activity,
    progress: Progress,
    /// When the body last made progress.
    since: Instant,
}

impl Body for ObservedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            self.slot.begin_at(Activity::Waiting, self.since);
            return Poll::Pending;
        };
        if let Some(Ok(frame)) = &frame
            && self.progress.add(frame.data_ref().map_or(0, Bytes::len))
        {
            self.since = now();
        }
        self.slot.begin(self.activity);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A connection that reports the progress of its responses, so that a long download is not taken for a slow client.
pub(super) struct ObservedStream<S> {
    stream: S,
    slot: Arc<Slot>,
    progress: Progress,
}

impl<S> ObservedStream<S> {
    pub(super) fn new(stream: S, slot: Arc<Slot>) -> Self {
        Self { stream, slot, progress: Progress::default() }
    }

    fn note_written(&mut self, bytes: usize) -> usize {
        if self.progress.add(bytes) {
            self.slot.note_progress();
        }
        bytes
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        Poll::Ready(Ok(self.note_written(written)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices))?;
        Poll::Ready(Ok(self.note_written(written)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
