//! The body of a request or response as it passes through. Nothing is buffered.

use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use shoal_spawn::boxed;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::limits::{DISCARD_PAUSE, DISCARD_TIME};

#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the body exceeds the route's limit")]
    TooLarge,
    #[error("the body was cut short")]
    Broken,
}

/// A value that lives as long as a body, and is told how its transfer goes.
pub(crate) trait Guard: Unpin {
    /// The sender has yet to send the next frame.
    fn on_wait(&mut self, _: &mut Context<'_>) {}

    fn on_frame(&mut self) {}

    /// The sender has cut the body short.
    fn on_broken(&mut self) {}
}

impl Guard for () {}

/// Where a body's frames come from.
#[derive(Default)]
enum Source {
    #[default]
    Empty,
    /// A complete body in memory, such as one of the proxy's own responses.
    Text(Bytes),
    Stream(Incoming),
    /// Another body behind a wrapper, such as a compressor.
    Filter(Pin<Box<dyn hyper::body::Body<Data = Bytes, Error = BodyError> + Send>>),
}

/// The body of a request or a response. `guard` is dropped when the body has been sent or abandoned.
#[derive(Default)]
pub(crate) struct Body<G = ()> {
    source: Source,
    /// How much more data the size limit allows, or `None` without a limit.
    bytes_left: Option<u64>,
    is_request: bool,
    pub(crate) guard: G,
}

impl<G: Guard + Default> Body<G> {
    fn new(source: Source, is_request: bool) -> Self {
        Self {
            source,
            bytes_left: None,
            is_request,
            guard: G::default(),
        }
    }

    pub(crate) fn request(stream: Incoming) -> Self {
        Self::new(Source::Stream(stream), true)
    }

    pub(crate) fn response(stream: Incoming) -> Self {
        Self::new(Source::Stream(stream), false)
    }

    pub(crate) fn text(text: Bytes) -> Self {
        Self::new(Source::Text(text), false)
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self.source, Source::Text(_))
    }

    /// Limits the size of the body; `None` means no limit. Fails at once if the body is known to be larger. Otherwise
    /// reading the body fails when it passes the limit.
    pub(crate) fn limit(&mut self, bytes: Option<u64>) -> Result<(), StatusCode> {
        if bytes.is_some_and(|limit| self.size_hint().lower() > limit) {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        self.bytes_left = bytes;
        Ok(())
    }

    /// Passes the frames through the body that `wrap` returns. The limit and the guard see its output.
    pub(crate) fn filter<F>(&mut self, wrap: impl FnOnce(Body) -> F)
    where
        F: hyper::body::Body<Data = Bytes, Error = BodyError> + Send + 'static,
    {
        let unfiltered = Body::new(take(&mut self.source), self.is_request);
        self.source = Source::Filter(Box::pin(wrap(unfiltered)));
    }
}

/// Discards the rest of an abandoned request body. Many clients read the response only after they have sent the whole
/// body, so a reset would hide it from them.
impl<G> Drop for Body<G> {
    fn drop(&mut self) {
        if self.is_request
            && let Source::Stream(stream) = take(&mut self.source)
            && !stream.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(boxed(timeout(DISCARD_TIME, discard(stream))));
        }
    }
}

/// Reads a body to its end, or until the client pauses.
async fn discard(mut stream: Incoming) {
    loop {
        let next_frame = poll_fn(|context| Pin::new(&mut stream).poll_frame(context));
        let frame = timeout(DISCARD_PAUSE, next_frame).await.unwrap_or(None);
        if frame.is_none_or(|frame| frame.is_err()) {
            return;
        }
    }
}

impl<G: Guard> hyper::body::Body for Body<G> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = match &mut self.source {
            Source::Empty => return Poll::Ready(None),
            Source::Text(text) => {
                let frame = Frame::data(take(text));
                self.source = Source::Empty;
                return Poll::Ready(Some(Ok(frame)));
            }
            Source::Stream(stream) => Pin::new(stream).poll_frame(context).map_err(|_| BodyError::Broken),
            Source::Filter(filter) => filter.as_mut().poll_frame(context),
        };
        let Poll::Ready(frame) = polled else {
            self.guard.on_wait(context);
            return Poll::Pending;
        };
        self.guard.on_frame();
        let Ok(frame) = frame.transpose() else {
            self.guard.on_broken();
            return Poll::Ready(Some(Err(BodyError::Broken)));
        };
        if let (Some(left), Some(data)) = (&mut self.bytes_left, frame.as_ref().and_then(Frame::data_ref)) {
            *left = left.checked_sub(data.len() as u64).ok_or(BodyError::TooLarge)?;
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Empty => true,
            Source::Text(_) => false,
            Source::Stream(stream) => stream.is_end_stream(),
            Source::Filter(filter) => filter.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Empty => SizeHint::with_exact(0),
            Source::Text(text) => SizeHint::with_exact(text.len() as u64),
            Source::Stream(stream) => stream.size_hint(),
            Source::Filter(filter) => filter.size_hint(),
        }
    }
}
