//! Serves one client's connection, within its time limits.
//!
//! hyper's buffers would be most of an idle HTTP/1 connection's memory. So after a response, the stream is taken back
//! from hyper, which frees them, and is given to a new hyper connection when the next request arrives.
//!
//! Each connection has a *watchdog*, which enforces the time limits. It first asks for a graceful shutdown, and then
//! aborts the connection.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::activity::Activity;
use crate::batch::Batched;
use crate::limits::{
    BUSY_TIME, HEADER_BYTES_MAX, HEADER_TIME, IDLE_TIME, LINGER_TIME, STREAM_WINDOW, STREAMS_MAX, WATCH_INTERVAL,
};
use crate::request;
use crate::state::{Origin, Peer, ProxyState};
use crate::tls::Acceptors;
use crate::watched::{Stream, Watched};

/// A connection that has just been accepted, and the thread that will serve it.
pub(crate) struct Accepted {
    pub(crate) stream: std::net::TcpStream,
    pub(crate) address: IpAddr,
    pub(crate) tls: Option<Acceptors>,
    pub(crate) thread: usize,
    pub(crate) permit: OwnedSemaphorePermit,
}

/// Reads the PROXY header and completes the TLS handshake, where they apply. Then spawns one Tokio task that serves the
/// connection and one that watches its time limits. Returns `None` if the client did not get that far.
pub(crate) async fn open(proxy: Arc<ProxyState>, accepted: Accepted) -> Option<()> {
    let Accepted {
        stream,
        mut address,
        tls,
        thread,
        permit,
    } = accepted;
    let first_request_deadline = Instant::now() + HEADER_TIME;
    let mut stream = TcpStream::from_std(stream).ok()?;
    let settings = Arc::clone(&proxy.table.load().settings);
    if settings.proxy_protocol && settings.trusts(address.to_canonical()) {
        address = timeout_at(
            first_request_deadline,
            proxy.missing_headers.read_client(&mut stream, address),
        )
        .await
        .ok()??;
    }
    let mut peer = Peer {
        proxy,
        thread,
        activity: Arc::default(),
        origin: Origin::new(address, tls.is_some()),
    };
    // Nothing is sent on this channel. The watchdog drops `close` to ask for a graceful shutdown.
    let (close, closing) = oneshot::channel();
    let stream: Box<dyn Stream> = match tls {
        Some(tls) => {
            let tls = if settings.trusts(peer.origin.address) {
                tls.trusted
            } else {
                tls.public
            };
            let Ok(Ok(stream)) = timeout_at(first_request_deadline, tls.accept(stream)).await else {
                return None;
            };
            let (_, session) = stream.get_ref();
            let is_http2 = session.alpn_protocol() == Some(b"h2");
            peer.activity.is_http2.store(is_http2, Relaxed);
            peer.origin.is_tls12 = session.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_2);
            Box::new(stream)
        }
        None => Box::new(stream),
    };
    let peer = Arc::new(peer);
    let stream = Watched::new(stream, Arc::clone(&peer.activity), permit);
    let serving = shoal_spawn::spawn(serve(Box::new(stream), Arc::clone(&peer), closing));
    let connection = serving.abort_handle();
    // The watchdog has a Tokio task of its own, so that its timers are not polled for each request.
    shoal_spawn::spawn(async move {
        tokio::select! {
            _ = serving => {}
            () = run_watchdog(&peer, first_request_deadline, close, connection) => {}
        }
    });
    Some(())
}

/// Serves requests until the connection ends. Its errors are not reported, because they concern only its client. The
/// result is an `Option` only so that `?` can end the connection.
async fn serve(mut stream: Box<Watched>, peer: Arc<Peer>, mut closing: oneshot::Receiver<()>) -> Option<()> {
    if peer.activity.is_http2.load(Relaxed) || stream.has_http2_preface().await.ok()? {
        return Box::pin(serve_http2(stream, &peer, closing)).await.ok();
    }
    let mut keep_buffers_for = Duration::ZERO;
    loop {
        stream = Box::pin(serve_http1(stream, &peer, &mut closing, keep_buffers_for)).await?;
        let released = Instant::now();
        // `serve_http1` has polled the stream and `closing`, so both still have this Tokio task's waker. The wait
        // therefore ends when data arrives or the watchdog asks for a shutdown.
        next_wake().await;
        // If the next request came at once, hyper keeps the stream for a while instead of being set up again each time.
        keep_buffers_for = if released.elapsed() < BUSY_TIME {
            BUSY_TIME
        } else {
            Duration::ZERO
        };
    }
}

/// Serves HTTP/1 requests with hyper. Returns the stream once it is idle and `keep_buffers_for` has passed, or `None` if
/// the connection has ended.
async fn serve_http1(
    stream: Box<Watched>,
    peer: &Arc<Peer>,
    closing: &mut oneshot::Receiver<()>,
    keep_buffers_for: Duration,
) -> Option<Box<Watched>> {
    let service = service_fn(|request| request::handle(Arc::clone(peer), request));
    let mut connection = http1::Builder::new()
        .max_buf_size(2 * HEADER_BYTES_MAX)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let idle = async {
        if !keep_buffers_for.is_zero() {
            sleep(keep_buffers_for).await;
        }
        // This needs no waker: the flag changes only while `connection` is polled, which `select!` does first.
        poll_fn(|_| {
            if peer.activity.is_idle.load(Relaxed) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    };
    tokio::select! {
        biased;
        _ = &mut connection => return None,
        // The graceful shutdown follows below.
        _ = closing => {}
        () = idle => {
            let parts = connection.into_parts()?;
            if !parts.read_buf.is_empty() {
                // The input that hyper has buffered would be lost, so the connection cannot continue.
                return None;
            }
            return Some(parts.io.into_inner());
        }
    }
    Pin::new(&mut connection).graceful_shutdown();
    drop(connection.await);
    None
}

/// Completes when the task is polled again, for whatever reason.
fn next_wake() -> impl Future<Output = ()> {
    let mut has_waited = false;
    poll_fn(move |_| {
        if has_waited {
            return Poll::Ready(());
        }
        has_waited = true;
        Poll::Pending
    })
}

async fn serve_http2(stream: Box<Watched>, peer: &Arc<Peer>, closing: oneshot::Receiver<()>) -> io::Result<()> {
    let stream = Batched::new(stream);
    let connection = pin!(run_http2(stream.clone(), peer, closing));
    stream.drive(connection).await
}

async fn run_http2(stream: Batched, peer: &Arc<Peer>, closing: oneshot::Receiver<()>) -> hyper::Result<()> {
    let service = service_fn(|request| Box::pin(request::handle(Arc::clone(peer), request)));
    let mut connection = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        biased;
        outcome = &mut connection => return outcome,
        _ = closing => {}
    }
    Pin::new(&mut connection).graceful_shutdown();
    connection.await
}

/// Asks the connection to close when it is idle or the proxy stops, and aborts it when it does not make progress.
async fn run_watchdog(
    peer: &Peer,
    first_request_deadline: Instant,
    close: oneshot::Sender<()>,
    connection: AbortHandle,
) {
    let activity = &peer.activity;
    let stopping = async {
        let mut is_stopping = peer.proxy.is_stopping.subscribe();
        drop(is_stopping.wait_for(|is_stopping| *is_stopping).await);
        // HTTP/1 can announce the close only in a response, so leave time for a request that is already on its way.
        if !activity.is_http2.load(Relaxed) {
            sleep(LINGER_TIME).await;
        }
    };
    let timed_out = async {
        sleep_until(first_request_deadline).await;
        // A client that has sent no request by now has timed out.
        if activity.started.load(Relaxed) > 0 {
            until_idle_or_stalled(activity).await;
        }
    };
    let mut timed_out = pin!(timed_out);
    tokio::select! {
        () = stopping => {
            drop(close);
            // Open requests may finish, within the usual time limits.
            timed_out.await;
        }
        () = &mut timed_out => {
            drop(close);
            // Give the graceful shutdown a moment before the abort.
            sleep(Duration::from_secs(1)).await;
        }
    }
    connection.abort();
}

/// Completes when the connection has had no request, or has carried no data, for too long.
async fn until_idle_or_stalled(activity: &Activity) {
    let mut idle = Duration::ZERO;
    let mut stalled = Duration::ZERO;
    while idle < IDLE_TIME && stalled < activity.stall_time() {
        let finished = activity.finished.load(Relaxed);
        sleep(WATCH_INTERVAL).await;
        // The connection was idle if no request was open before the sleep and none has started since.
        idle = if activity.started.load(Relaxed) == finished {
            idle + WATCH_INTERVAL
        } else {
            Duration::ZERO
        };
        let has_progressed = activity.has_progressed.swap(false, Relaxed);
        stalled = if has_progressed {
            Duration::ZERO
        } else {
            stalled + WATCH_INTERVAL
        };
    }
}
