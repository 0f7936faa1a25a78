//! Keeps an HTTP proxy running while this node has routes, and passes it their changes.
//!
//! A proxy that runs another executable, as after an upgrade, or has other ports or log limits is replaced. Its
//! successor accepts on the same sockets before the old proxy is told to stop, so no connection is refused. Nothing is
//! touched until a manager has sent the routes.
//!
//! A *sample* is the proxy's report of its load, which the leader uses for autoscaling and canary releases. It is
//! *urgent* if the leader must act at once, as when a request waits for a service that has scaled to zero.

mod access_log;
mod process;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use shoal_proto::model::{RouteKey, RouteRecord, RouteTable, TaskId};
use shoal_proxy::control::{Channel, ProxyRequest, Reply};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::limits::{
    HELPER_POLL, HELPER_RETRY, HELPER_TIMEOUT, PROXY_APPLY_WAIT, PROXY_BUSY_POLL, REQUEST_QUEUE_CAPACITY,
};

pub(crate) use access_log::AccessLogFiles;
pub use access_log::{LogVisitor, LogWalk};
pub use process::PROXY_DIRECTORY;
pub(crate) use process::Processes;

type Query = (ProxyRequest, oneshot::Sender<Result<Reply, String>>);

/// Sends routes and queries to the task that supervises the proxy.
#[derive(Debug, Clone)]
pub struct ProxyHandle {
    /// The routes to serve, or `None` until a manager has sent them.
    wanted: watch::Sender<Option<Arc<RouteTable>>>,
    progress: watch::Receiver<Progress>,
    /// The tasks that have left the routes and still have open requests.
    busy_tasks: watch::Receiver<BTreeSet<TaskId>>,
    queries: mpsc::Sender<Query>,
    /// Notified when the proxy may have a load sample that the leader needs at once.
    urgent: Arc<Notify>,
    log: AccessLogFiles,
}

/// How far the supervisor has come with the wanted routes.
#[derive(Debug, Default)]
struct Progress {
    /// The last table that was applied, or that failed.
    handled: Option<Arc<RouteTable>>,
    /// The proxy is giving the requests of removed tasks a short time to finish.
    is_draining: bool,
}

impl ProxyHandle {
    /// Passes new routes to the supervisor, and waits a short time until it has handled them. The supervisor retries
    /// after a failure, and `query` reports it.
    pub(crate) async fn apply(&self, routes: &RouteTable) {
        if self.wanted.borrow().as_deref() != Some(routes) {
            let routes = Some(Arc::new(routes.clone()));
            self.wanted.send_replace(routes.clone());
            let mut progress = self.progress.clone();
            let handled = progress.wait_for(|progress| progress.handled == routes);
            drop(timeout(PROXY_APPLY_WAIT, handled).await);
        }
    }

    /// Waits until the proxy has the latest routes, and the tasks removed from them have finished their requests or
    /// have had a short time to do so.
    pub(crate) async fn drained(&self) {
        let is_drained = |progress: &Progress| !progress.is_draining && progress.handled == *self.wanted.borrow();
        drop(self.progress.clone().wait_for(is_drained).await);
    }

    /// Returns the tasks that have left the routes and still have open requests.
    pub(crate) fn open_requests(&self) -> watch::Receiver<BTreeSet<TaskId>> {
        self.busy_tasks.clone()
    }

    pub(crate) fn routes(&self) -> watch::Receiver<Option<Arc<RouteTable>>> {
        self.wanted.subscribe()
    }

    /// Waits until the proxy may have a sample that the leader needs at once.
    pub(crate) async fn until_urgent(&self) {
        self.urgent.notified().await;
    }

    /// Returns whether this node should serve routes.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.wanted.borrow().as_ref().is_some_and(|routes| !routes.0.is_empty())
    }

    /// Returns the ports of the proxy, if this node serves routes.
    pub(crate) fn ports(&self) -> Option<[u16; 2]> {
        match self.wanted.borrow().as_ref()?.0.get(&RouteKey::Settings)? {
            RouteRecord::Settings(settings) => Some(settings.ports()),
            RouteRecord::Service(_) | RouteRecord::Host(_) => None,
        }
    }

    /// Sends a request to the proxy. If no proxy runs, the error says why.
    pub async fn query(&self, request: ProxyRequest) -> Result<Reply, String> {
        let (reply, response) = oneshot::channel();
        drop(self.queries.send((request, reply)).await);
        response
            .await
            .unwrap_or_else(|_| Err("the daemon is stopping".to_owned()))
    }

    /// Visits the requests that follow the sequence number `after`, from the latest to the oldest.
    pub async fn walk_log(&self, after: u64, visit: LogVisitor<'_>) -> Result<LogWalk, String> {
        // Also ask for the request at the cursor. If it is still in memory, the walk ends there and reads no file.
        let recent = self.query(ProxyRequest::Log(after.saturating_sub(1))).await?.log;
        self.log
            .walk(recent, after, visit)
            .await
            .map_err(|error| format!("failed to read the access log: {error}"))
    }

    /// Stops the proxy and deletes its log, which another swarm must not read.
    pub(crate) async fn clear(&self) {
        self.apply(&RouteTable::default()).await;
        if let Err(error) = self.log.delete() {
            tracing::error!(%error, "failed to delete the access log");
        }
    }
}

/// A handle without a proxy behind it.
impl Default for ProxyHandle {
    fn default() -> Self {
        Self {
            wanted: watch::Sender::default(),
            progress: watch::channel(Progress::default()).1,
            busy_tasks: watch::channel(BTreeSet::new()).1,
            queries: mpsc::channel(1).0,
            log: AccessLogFiles::default(),
            urgent: Arc::default(),
        }
    }
}

/// The actor that starts, updates and replaces the proxy.
#[derive(Debug)]
pub(crate) struct ProxySupervisor {
    processes: Processes,
    wanted: watch::Receiver<Option<Arc<RouteTable>>>,
    progress: watch::Sender<Progress>,
    busy_tasks: watch::Sender<BTreeSet<TaskId>>,
    queries: mpsc::Receiver<Query>,
    urgent: Arc<Notify>,
    /// The control connection to the current proxy.
    channel: Option<Channel>,
    /// The routes that the current proxy has. Only differences from them are sent.
    sent: Arc<RouteTable>,
    /// Why the last attempt to apply the routes failed.
    error: Option<String>,
}

impl ProxySupervisor {
    pub(crate) fn new(processes: Processes) -> (Self, ProxyHandle) {
        let (sender, queries) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let progress = watch::Sender::default();
        let busy_tasks = watch::Sender::default();
        let handle = ProxyHandle {
            wanted: watch::Sender::default(),
            progress: progress.subscribe(),
            busy_tasks: busy_tasks.subscribe(),
            queries: sender,
            log: processes.log.clone(),
            urgent: Arc::default(),
        };
        let supervisor = Self {
            processes,
            wanted: handle.wanted.subscribe(),
            progress,
            busy_tasks,
            queries,
            urgent: Arc::clone(&handle.urgent),
            channel: None,
            sent: Arc::default(),
            error: None,
        };
        (supervisor, handle)
    }

    /// Runs until the future is dropped. The proxy keeps running.
    pub(crate) async fn run(mut self) {
        loop {
            let is_draining = self.reconcile().await;
            let is_busy = !self.busy_tasks.borrow().is_empty();
            // The proxy is polled only while there is something to wait for or to retry.
            let needs_polling = is_busy || self.error.is_some() || self.processes.has_others();
            let period = if is_draining {
                HELPER_POLL
            } else if is_busy {
                PROXY_BUSY_POLL
            } else {
                HELPER_RETRY
            };
            let mut pause = std::pin::pin!(sleep(period));
            loop {
                tokio::select! {
                    Ok(()) = self.wanted.changed() => break,
                    () = &mut pause, if needs_polling => break,
                    // Outside a call, the proxy only ever writes to ask for a sample.
                    tag = next_tag(&mut self.channel) => match tag {
                        Ok(_) => self.urgent.notify_one(),
                        Err(_) => {
                            self.abandon_proxy("it has exited");
                            break;
                        }
                    },
                    Some((request, reply)) = self.queries.recv() => {
                        let was_open = self.channel.is_some();
                        let outcome = self.call(&request).await;
                        drop(reply.send(outcome.map_err(|error| error.to_string())));
                        // If the call has given the proxy up, start its replacement at once.
                        if was_open && self.channel.is_none() {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Applies the wanted routes, and publishes the outcome to the handles. Returns whether the proxy is draining a
    /// task.
    async fn reconcile(&mut self) -> bool {
        let Some(routes) = self.wanted.borrow_and_update().clone() else {
            return false;
        };
        let outcome = self.apply(&routes).await.map_err(|error| shoal_fs::chain(&error));
        if let Err(error) = &outcome
            && self.error.as_ref() != Some(error)
        {
            tracing::error!(error, "failed to serve the routes; retrying");
        }
        self.error = outcome.as_ref().err().cloned();
        let Reply {
            is_draining,
            busy_tasks,
            ..
        } = outcome.unwrap_or_default();
        if *self.busy_tasks.borrow() != busy_tasks {
            self.busy_tasks.send_replace(busy_tasks);
        }
        self.progress.send_replace(Progress {
            handled: Some(routes),
            is_draining,
        });
        is_draining
    }

    /// Starts or replaces the proxy if necessary, and sends it the changes. A table without settings stops the proxy.
    async fn apply(&mut self, routes: &Arc<RouteTable>) -> io::Result<Reply> {
        let Some(settings) = routes.settings() else {
            self.channel = None;
            self.sent = Arc::default();
            self.processes.forget_current();
            return self.processes.stop_others().await.map(|()| Reply::default());
        };
        let mut opened = Ok(());
        if self.channel.is_none() || !self.processes.is_current(settings) {
            match self.processes.open(settings).await {
                Ok(channel) => {
                    // Requests may have waited since before this daemon started.
                    self.urgent.notify_one();
                    self.channel = Some(channel);
                    self.sent = Arc::default();
                }
                // The old proxy keeps serving, so it still gets the routes. The error is returned afterwards.
                Err(error) if self.channel.is_some() => opened = Err(error),
                Err(error) => return Err(error),
            }
        }
        let reply = self.call(&ProxyRequest::Apply(self.sent.difference(routes))).await?;
        self.sent = Arc::clone(routes);
        self.processes.stop_others().await?;
        opened.map(|()| reply)
    }

    /// Sends a request to the current proxy, and gives that proxy up if the call fails. While the routes cannot be
    /// applied, a request for statistics fails with the reason.
    async fn call(&mut self, request: &ProxyRequest) -> io::Result<Reply> {
        if let (Some(error), ProxyRequest::Stats | ProxyRequest::RouteStats) = (&self.error, request) {
            return Err(io::Error::other(error.clone()));
        }
        let Some(channel) = &mut self.channel else {
            let reason = self.error.as_deref().unwrap_or("it has not received any routes");
            return Err(io::Error::other(reason));
        };
        let outcome = timeout(HELPER_TIMEOUT, channel.call(request))
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        if outcome.as_ref().is_ok_and(|reply| reply.is_urgent) {
            self.urgent.notify_one();
        }
        outcome.inspect_err(|error| self.abandon_proxy(&error.to_string()))
    }

    /// Gives up the current proxy, so that the next reconciliation replaces it.
    fn abandon_proxy(&mut self, reason: &str) {
        tracing::warn!(reason, "replacing the HTTP proxy");
        self.channel = None;
        self.processes.forget_current();
    }
}

/// Reads the first byte of the proxy's next message. Without a proxy, it waits forever.
async fn next_tag(channel: &mut Option<Channel>) -> io::Result<u8> {
    match channel {
        Some(channel) => channel.next_tag().await,
        None => std::future::pending().await,
    }
}
