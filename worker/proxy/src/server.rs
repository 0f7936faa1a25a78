//! The proxy's threads: one answers the daemon, and the others accept and serve clients.

use std::io::{self, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};
use shoal_proto::model::RouteTable;
use shoal_spawn::boxed;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::access_log::AccessLog;
use crate::connection::{self, Accepted};
use crate::control::{Channel, ProxyRequest, Reply};
use crate::limits::{CONNECTIONS_MAX, DRAIN_TIME, POOL_TIME, SHUTDOWN_TIME, THREADS_MAX};
use crate::prober::Prober;
use crate::state::ProxyState;
use crate::tls::Acceptors;
use crate::upstream::{Backend, tune};

/// Runs the proxy until SIGTERM. Each thread calls `on_idle` when it runs out of work.
pub fn run(socket: &Path, on_idle: fn()) -> io::Result<()> {
    // Other processes of this user must not read the keys.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?;
    let new_runtime = || {
        Builder::new_current_thread()
            .enable_all()
            .on_thread_park(on_idle)
            .build()
    };
    let mut threads = Vec::new();
    for _ in 0..std::thread::available_parallelism()?.get().min(THREADS_MAX) {
        let runtime = new_runtime()?;
        threads.push(runtime.handle().clone());
        // The thread only drives its runtime, on which the acceptor spawns connections. The timer wakes it now and
        // then, so that `on_idle` also runs after the last client has left.
        std::thread::Builder::new().spawn(move || {
            runtime.block_on(async {
                loop {
                    sleep(POOL_TIME).await;
                }
            })
        })?;
    }
    new_runtime()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        serve(UnixListener::bind(socket)?, threads, io::stdout(), terminate.recv()).await
    })
}

/// Serves clients on `threads` until `stop`, and then until the open connections have ended. `log` gets the access log.
pub async fn serve(
    control: UnixListener,
    threads: Vec<Handle>,
    mut log: impl Write + Send + 'static,
    stop: impl Future,
) -> io::Result<()> {
    let files = getrlimit(Resource::Nofile)
        .current
        .map_or(usize::MAX, |files| files as usize);
    // A third of the descriptors is left for the connections to tasks.
    let capacity = CONNECTIONS_MAX.min(files / 3 * 2);
    let proxy = Arc::new(ProxyState {
        table: Default::default(),
        log: AccessLog::new(),
        is_stopping: Default::default(),
        missing_headers: Default::default(),
    });
    let logged = Arc::clone(&proxy);
    let logging = std::thread::Builder::new().spawn(move || logged.log.copy_to(&mut log))?;
    let acceptor = Acceptor {
        proxy: Arc::clone(&proxy),
        threads,
        connections: Arc::new(Semaphore::new(capacity)),
    };
    let mut server = Server {
        acceptor,
        accepting: JoinSet::new(),
        draining: Vec::new(),
        prober: Prober::default(),
    };
    let answer_daemon = async {
        loop {
            match control.accept().await {
                Ok((stream, _)) => {
                    if let Err(error) = server.answer(Channel(stream)).await {
                        eprintln!("the daemon disconnected: {error}");
                    }
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    };
    tokio::select! {
        _ = stop => {}
        _ = answer_daemon => {}
        _ = close_idle_connections(&proxy) => {}
    }
    drop(control);
    server.accepting.shutdown().await;
    proxy.is_stopping.send_replace(true);
    // Each open connection holds a permit, so acquiring all permits waits until the last connection has ended.
    drop(timeout(SHUTDOWN_TIME, server.acceptor.connections.acquire_many(capacity as u32)).await);
    proxy.log.close();
    drop(logging.join());
    Ok(())
}

/// Periodically closes the idle connections to tasks. Never returns.
async fn close_idle_connections(proxy: &ProxyState) {
    loop {
        sleep(POOL_TIME).await;
        for upstream in proxy.table.load().upstreams() {
            for backend in upstream.backends.load().iter() {
                backend.close_idle(POOL_TIME);
            }
        }
    }
}

/// The wait after a failed `accept`, usually for a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state of the thread that answers the daemon.
struct Server {
    acceptor: Acceptor,
    accepting: JoinSet<io::Result<()>>,
    /// The removed backends that still have open requests, with the time of their removal.
    draining: Vec<(Arc<Backend>, Instant)>,
    prober: Prober,
}

impl Server {
    /// Answers the requests of one connection from the daemon, until that connection fails.
    async fn answer(&mut self, mut channel: Channel) -> io::Result<()> {
        let proxy = Arc::clone(&self.acceptor.proxy);
        let mut listeners = channel.receive_descriptors().await?;
        let mut routes = RouteTable::default();
        // Between requests, a canary or a waking service can ask the daemon to sample the load at once.
        let sample_wanted = Arc::clone(&proxy.table.load().urgent);
        loop {
            // Wait only for the tag byte that precedes each request. Unlike `receive`, that is safe to cancel.
            tokio::select! {
                request_started = channel.next_tag() => request_started?,
                () = sample_wanted.notified() => {
                    channel.send_urgent().await?;
                    continue;
                }
            };
            let mut reply = match channel.receive().await? {
                ProxyRequest::Apply(diff) if diff.is_empty() => Reply::default(),
                ProxyRequest::Apply(diff) => {
                    routes.apply(diff);
                    self.replace_table(&routes);
                    self.listen(std::mem::take(&mut listeners))?;
                    Reply::default()
                }
                ProxyRequest::Sample => Reply {
                    load: proxy.table.load().sample(),
                    ..Reply::default()
                },
                ProxyRequest::Probe(node) => Reply {
                    probes: self.prober.tick(&proxy.table.load_full(), node),
                    ..Reply::default()
                },
                ProxyRequest::Stats => proxy.table.load().stats(),
                ProxyRequest::RouteStats => Reply {
                    headerless_peer: proxy.headerless_peer(),
                    ..proxy.table.load().route_stats()
                },
                ProxyRequest::Log(after) => Reply {
                    log: proxy.log.read(after),
                    ..Reply::default()
                },
            };
            self.report_draining(&mut reply);
            channel.send(&reply).await?;
        }
    }

    /// Forgets the backends that have drained, and reports the others in `reply`.
    fn report_draining(&mut self, reply: &mut Reply) {
        self.draining.retain(|(backend, _)| backend.requests.load(Relaxed) > 0);
        reply.busy_tasks = self.draining.iter().map(|(backend, _)| backend.task).collect();
        // Unlike `busy_tasks`, this expires, because it delays the node's confirmation of the whole route change.
        reply.is_draining = self.draining.iter().any(|(_, since)| since.elapsed() < DRAIN_TIME);
    }

    /// Replaces the route table, and starts to drain the backends that the new table lacks.
    fn replace_table(&mut self, routes: &RouteTable) {
        let table = &self.acceptor.proxy.table;
        let mut removed = Vec::new();
        let rebuilt = table.load().rebuild(routes, &mut removed);
        table.store(Arc::new(rebuilt));
        for backend in removed {
            self.draining.push((Arc::clone(&backend), Instant::now()));
            backend.retire();
        }
    }

    /// Starts to accept clients on the HTTP and the HTTPS listener, once there are routes. A later daemon sends the
    /// same sockets again, and they are ignored.
    fn listen(&mut self, listeners: Vec<OwnedFd>) -> io::Result<()> {
        if self.accepting.is_empty() {
            let tls = Acceptors::new(&self.acceptor.proxy).map_err(io::Error::other)?;
            // The daemon sends the HTTP listener first, and the HTTPS listener second.
            for (listener, tls) in listeners.into_iter().zip([None, Some(tls)]) {
                tune(&listener)?;
                self.accepting
                    .spawn_on(self.acceptor.clone().run(listener, tls), &self.acceptor.threads[0]);
            }
        }
        Ok(())
    }
}

/// Accepts clients, and hands them to the threads in turn.
#[derive(Clone)]
struct Acceptor {
    proxy: Arc<ProxyState>,
    threads: Vec<Handle>,
    connections: Arc<Semaphore>,
}

impl Acceptor {
    async fn run(self, listener: OwnedFd, tls: Option<Acceptors>) -> io::Result<()> {
        let listener = TcpListener::from_std(listener.into())?;
        for (thread, handle) in self.threads.iter().enumerate().cycle() {
            let permit = Arc::clone(&self.connections)
                .acquire_owned()
                .await
                .map_err(io::Error::other)?;
            let Ok((stream, address)) = accept(&listener).await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let accepted = Accepted {
                stream,
                address,
                tls: tls.clone(),
                thread,
                permit,
            };
            handle.spawn(boxed(connection::open(Arc::clone(&self.proxy), accepted)));
        }
        Ok(())
    }
}

/// Accepts a client, and detaches its socket from this thread's runtime so that another thread can serve it.
async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, IpAddr)> {
    let (stream, address) = listener.accept().await?;
    Ok((stream.into_std()?, address.ip()))
}
