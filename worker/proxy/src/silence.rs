//! Ends a request that carries no data for its route's `timeout`. Its total time has no limit.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use hyper::{Request, StatusCode};
use shoal_spawn::boxed;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::body::{Body, BodyError};
use crate::forward::{Forward, Reply};

/// The timeout of one request, which the request's body and the response's body share.
#[derive(Clone)]
struct Silence {
    limit: Duration,
    /// Notified for each frame in either direction.
    progress: Arc<Notify>,
}

impl Silence {
    /// Completes once there has been no progress for the whole limit.
    async fn exceeded(self) {
        while timeout(self.limit, self.progress.notified()).await.is_ok() {}
    }
}

/// Forwards a request. After `limit` of silence, answers 504 or, if the response has begun, breaks it off.
pub(crate) async fn forward(
    forward: Forward<'_>,
    mut request: Request<Body>,
    limit: Duration,
) -> Result<Reply, StatusCode> {
    let silence = Silence {
        limit,
        progress: Arc::default(),
    };
    request.body_mut().filter(|body| Timed {
        body,
        silence: silence.clone(),
        is_response: false,
        timer: None,
    });
    let mut reply = tokio::select! {
        biased;
        reply = forward.run(request) => reply?,
        () = silence.clone().exceeded() => return Err(StatusCode::GATEWAY_TIMEOUT),
    };
    reply.body_mut().filter(|body| Timed {
        body,
        silence,
        is_response: true,
        timer: None,
    });
    Ok(reply)
}

/// A body that reports its frames as progress.
struct Timed {
    body: Body,
    silence: Silence,
    /// Only a response's body fails when the limit is exceeded. A request's body only reports progress.
    is_response: bool,
    /// Runs only while the proxy waits for the task, so a slow client does not count against the task.
    timer: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl hyper::body::Body for Timed {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let frame = Pin::new(&mut this.body).poll_frame(context);
        if frame.is_ready() {
            this.timer = None;
            this.silence.progress.notify_waiters();
        } else if this.is_response {
            let timer = this.timer.get_or_insert_with(|| boxed(this.silence.clone().exceeded()));
            ready!(timer.as_mut().poll(context));
            this.timer = None;
            return Poll::Ready(Some(Err(BodyError::Broken)));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
