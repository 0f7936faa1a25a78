//! The body of a request or response as it passes through. Nothing is buffered.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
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

pub(crate) trait Guard: Unpin {
    /// The sender has yet to send the next frame.
    fn on_wait(&mut self, _: &mut Context<'_>) {}

    fn on_frame(&mut self) {}

    /// The sender has cut the body short.
    fn on_broken(&mut self) {}
}

impl Guard for () {}

/// `guard` is dropped when the body has been sent or abandoned.
#[derive(Debug, Default)]
pub(crate) struct Body<G = ()> {
    stream: Option<Incoming>,
    text: Option<Bytes>,
    pub(crate) bytes_left: Option<u64>,
    is_request: bool,
    pub(crate) guard: G,
}

impl<G: Default> Body<G> {
    pub(crate) fn request(stream: Incoming) -> Self {
        let mut body = Self::response(stream);
        body.is_request = true;
        body
    }

    pub(crate) fn response(stream: Incoming) -> Self {
        let mut body = Self::default();
        body.stream = Some(stream);
        body
    }

    pub(crate) fn text(text: String) -> Self {
        let mut body = Self::default();
        body.text = Some(text.into());
        body
    }

    pub(crate) fn is_text(&self) -> bool {
        self.text.is_some()
    }
}

/// Many clients read the response only after they have sent the whole body, so a reset would hide it from them.
impl<G> Drop for Body<G> {
    fn drop(&mut self) {
        if self.is_request
            && let Some(stream) = self.stream.take_if(|stream| !stream.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(boxed(timeout(DISCARD_TIME, discard(stream))));
        }
    }
}

async fn discard(mut stream: Incoming) {
    while let Ok(Some(Ok(_))) =
        timeout(DISCARD_PAUSE, poll_fn(|context| Pin::new(&mut stream).poll_frame(context))).await
    {}
}

impl<G: Guard> hyper::body::Body for Body<G> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(self.text.take().map(|text| Ok(Frame::data(text))));
        };
        let Poll::Ready(frame) = Pin::new(stream).poll_frame(context) else {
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
        self.stream.as_ref().map_or(self.text.is_none(), Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.stream
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(self.text.as_ref().map_or(0, Bytes::len) as u64), Incoming::size_hint)
    }
}
