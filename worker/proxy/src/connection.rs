//! Serves one client's connection, within its time limits.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::activity::{Activity, Watched};
use crate::limits::{
    HEADER_BYTES_MAX, HEADER_TIME, IDLE_TIME, LINGER_TIME, STREAM_WINDOW, STREAMS_MAX, WATCH_INTERVAL,
};
use crate::state::{Origin, Peer, Shared};
use crate::tls::Acceptors;
use crate::{proxy_protocol, request};

pub(crate) struct Accepted {
    pub(crate) stream: std::net::TcpStream,
    pub(crate) address: IpAddr,
    pub(crate) tls: Option<Acceptors>,
    pub(crate) thread: usize,
    pub(crate) permit: OwnedSemaphorePermit,
}

/// Completes the handshakes, and leaves the rest to tasks of its own. `None` means that the client did not get that far.
pub(crate) async fn open(shared: Arc<Shared>, accepted: Accepted) -> Option<()> {
    let Accepted { stream, mut address, tls, thread, permit } = accepted;
    let deadline = Instant::now() + HEADER_TIME;
    let mut stream = TcpStream::from_std(stream).ok()?;
    let settings = Arc::clone(&shared.table.load().settings);
    if settings.proxy_protocol && settings.trusts(address.to_canonical()) {
        address = timeout_at(deadline, proxy_protocol::read_client(&mut stream, address)).await.ok()??;
    }
    let peer = Arc::new(Peer { shared, thread, activity: Arc::default(), origin: Origin::new(address, tls.is_some()) });
    let (close, closing) = oneshot::channel();
    let serving = match tls {
        Some(tls) => {
            let tls = if settings.trusts(peer.origin.address) { tls.trusted } else { tls.public };
            let stream = timeout_at(deadline, tls.accept(stream)).await.ok()?.ok()?;
            shoal_spawn::spawn(serve(Box::new(stream), Arc::clone(&peer), permit, closing))
        }
        None => shoal_spawn::spawn(serve(stream, Arc::clone(&peer), permit, closing)),
    };
    let connection = serving.abort_handle();
    // A task of its own, so that its timers are not polled for each request.
    shoal_spawn::spawn(async move {
        tokio::select! {
            _ = serving => {}
            () = watch(&peer, deadline, close, connection) => {}
        }
    });
    Some(())
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: Arc<Peer>,
    permit: OwnedSemaphorePermit,
    closing: oneshot::Receiver<()>,
) {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(2 * HEADER_BYTES_MAX).title_case_headers(true);
    builder.http2().max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEADER_BYTES_MAX as u32);
    builder
        .http2()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW);
    let stream = TokioIo::new(Watched::new(stream, Arc::clone(&peer.activity), permit));
    // The box keeps a request's state out of an idle connection.
    let service = service_fn(move |request| Box::pin(request::handle(Arc::clone(&peer), request)));
    let mut connection = pin!(builder.serve_connection_with_upgrades(stream, service));
    tokio::select! {
        biased;
        _ = &mut connection => return,
        _ = closing => connection.as_mut().graceful_shutdown(),
    }
    // Errors of the connection concern only its client.
    drop(connection.await);
}

/// Asks the connection to close when it is idle or the proxy stops, and aborts it when it does not make progress.
async fn watch(peer: &Peer, first_request: Instant, close: oneshot::Sender<()>, connection: AbortHandle) {
    let activity = &peer.activity;
    let stopping = async {
        drop(peer.shared.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await);
        // An HTTP/1 client learns of it only with its next response.
        if !activity.is_http2.load(Relaxed) {
            sleep(LINGER_TIME).await;
        }
    };
    let quiet = async {
        sleep_until(first_request).await;
        if activity.started.load(Relaxed) > 0 {
            until_quiet(activity).await;
        }
    };
    let mut quiet = pin!(quiet);
    tokio::select! {
        () = stopping => {
            drop(close);
            quiet.await;
        }
        () = &mut quiet => {
            drop(close);
            sleep(Duration::from_secs(1)).await;
        }
    }
    connection.abort();
}

async fn until_quiet(activity: &Activity) {
    let mut idle = Duration::ZERO;
    let mut stalled = Duration::ZERO;
    while idle < IDLE_TIME && stalled < activity.stall_time() {
        let finished = activity.finished.load(Relaxed);
        sleep(WATCH_INTERVAL).await;
        idle = if activity.started.load(Relaxed) == finished { idle + WATCH_INTERVAL } else { Duration::ZERO };
        stalled = if activity.has_progressed.swap(false, Relaxed) { Duration::ZERO } else { stalled + WATCH_INTERVAL };
    }
}
