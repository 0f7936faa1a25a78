//! `shoal service port-forward`: listens on local ports and relays each connection to a task, over a hijacked API
//! connection of its own.
//!
//! All connections go to one task. When a connection fails and that task is no longer available, the user's
//! `SERVICE[.SLOT]` is resolved again. The relayed bytes cannot carry an error, so a lost node looks like a task that
//! closed the connection. [`Forwarder::report_losses`] asks the daemon afterwards which of the two happened.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use shoal_client::{Client, read_hijacked};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::limits::POLL_INTERVAL;
use shoal_console::streams::{note, print_error_bytes, print_line};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use super::selector::{RunningTask, Selection};
use crate::failure::CommandError;
use crate::flags::port_mapping::{PortMapping, port_mapping};
use crate::limits::{FORWARD_BUFFER_BYTES, FORWARD_CHECK_INTERVAL, FORWARDED_CONNECTIONS_MAX};

#[derive(Args, Debug)]
pub(crate) struct PortForwardArgs {
    /// A service (its running task with the lowest slot), SERVICE.SLOT, SERVICE.NODE for a global service, or a task's
    /// ID
    #[arg(value_name = "SERVICE[.SLOT]")]
    task: String,
    /// TCP ports. A single port is both LOCAL and REMOTE, an empty or zero LOCAL is any free port, and ADDRESS defaults
    /// to 127.0.0.1
    #[arg(required = true, value_name = "[ADDRESS:]LOCAL:REMOTE", value_parser = port_mapping)]
    ports: Vec<PortMapping>,
}

/// Forwards connections until Ctrl-C.
pub(super) async fn port_forward(args: PortForwardArgs, client: &Client) -> Result<u8, Error> {
    let task = Selection::fetch(client, &args.task).await?.best()?;
    let mut listeners = Vec::new();
    for mapping in &args.ports {
        listeners.push(Listener::bind(*mapping).await?);
    }
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|source| Error::Signals { source })?;
    for Listener { address, port, .. } in &listeners {
        if !address.ip().is_loopback() {
            note(&format!(
                "WARNING: anyone who can reach {address} can connect to the task, without authentication"
            ));
        }
        print_line(&format!("Forwarding {address} to port {port} of {task}"))?;
    }
    let forwarder = Forwarder {
        client,
        reference: &args.task,
        task: RefCell::new(task),
        unchecked: RefCell::default(),
        closed: Notify::new(),
    };
    let accepted = listeners
        .iter()
        .map(|listener| Box::pin(stream::repeat(listener).then(Listener::accept)));
    let serve = stream::select_all(accepted)
        .map(Ok)
        .try_for_each_concurrent(FORWARDED_CONNECTIONS_MAX, |(local, port)| forwarder.serve(local, port));
    tokio::select! {
        served = serve => served?,
        () = forwarder.report_losses() => {}
        _ = interrupt.recv() => {}
    }
    Ok(EXIT_SUCCESS)
}

struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    /// The task's port.
    port: u16,
}

impl Listener {
    async fn bind(mapping: PortMapping) -> Result<Self, Error> {
        let failed = |source| Error::Local {
            action: format!("listen on {}", mapping.local),
            source,
        };
        let socket = TcpListener::bind(mapping.local).await.map_err(failed)?;
        Ok(Self {
            address: socket.local_addr().map_err(failed)?,
            socket,
            port: mapping.remote,
        })
    }

    /// Returns the next connection and the task's port for it.
    async fn accept(&self) -> (TcpStream, u16) {
        loop {
            match self.accept_once().await {
                Ok(local) => return (local, self.port),
                Err(source) => {
                    report(&Error::Local {
                        action: format!("accept a connection on {}", self.address),
                        source,
                    });
                    // The usual cause is a lack of file descriptors, which lasts until a connection ends.
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn accept_once(&self) -> io::Result<TcpStream> {
        let (local, _) = self.socket.accept().await?;
        local.set_nodelay(true)?;
        Ok(local)
    }
}

/// Relays the connections of all listeners to the current task.
struct Forwarder<'a> {
    client: &'a Client,
    /// The `SERVICE[.SLOT]` that the user gave.
    reference: &'a str,
    /// The task that new connections go to.
    task: RefCell<RunningTask>,
    /// The distinct tasks whose side of a connection has closed since the last check.
    unchecked: RefCell<Vec<RunningTask>>,
    /// Wakes [`Self::report_losses`] when a task is added to `unchecked`.
    closed: Notify,
}

impl Forwarder<'_> {
    /// Serves one connection. Fails only if no later connection can succeed either.
    async fn serve(&self, local: TcpStream, port: u16) -> Result<(), Error> {
        match self.connect(port).await {
            Ok((task, remote)) => self.relay(local, remote, &task).await,
            Err(error @ Error::Unsupported { .. }) => return Err(error),
            Err(error) => report(&error),
        }
        Ok(())
    }

    /// Connects to the current task, or to its successor if it is gone.
    async fn connect(&self, port: u16) -> Result<(RunningTask, TokioIo<Upgraded>), Error> {
        let task = self.task.borrow().clone();
        let failure = match self.open(&task, port).await {
            Ok(remote) => return Ok((task, remote)),
            Err(error @ Error::Unsupported { .. }) => return Err(error),
            Err(error) => error,
        };
        // Switch to another task only if this one is no longer available. If it still is, or the lookup fails for a
        // reason other than a removed service, report the original failure.
        let selection = match Selection::fetch(self.client, self.reference).await {
            Ok(selection) if !selection.is_available(&task) => selection,
            Err(removed @ Error::NotFound { .. }) => return Err(removed),
            _ => return Err(failure),
        };
        let next = selection.best()?;
        if next == task {
            return Err(failure);
        }
        // Another connection may have switched to the same task already.
        let previous = self.task.replace(next.clone());
        if previous != next {
            note(&format!("Now forwarding to {next}"));
        }
        self.open(&next, port).await.map(|remote| (next, remote))
    }

    async fn open(&self, task: &RunningTask, port: u16) -> Result<TokioIo<Upgraded>, Error> {
        let call = self.client.post(
            format!("/shoal/containers/{}/forward", task.container),
            "forward the port",
        );
        let hijacked = call.query("port", port.to_string()).hijack().await;
        match hijacked.map_err(Error::or_unsupported) {
            Ok((_, remote)) => Ok(remote),
            Err(Error::Api { message, .. }) => Err(CommandError::Forward {
                event: format!("cannot connect to port {port} of {task}"),
                source: message.into(),
            }
            .into()),
            Err(other) => Err(other),
        }
    }

    /// Relays until both directions have ended, or either side has broken the connection.
    async fn relay(&self, mut local: TcpStream, remote: TokioIo<Upgraded>, task: &RunningTask) {
        let (from_local, to_local) = local.split();
        let (from_task, to_task) = split(remote);
        // Each direction returns `Err(())` to end the other direction too.
        let upload = async {
            match pump(from_local, to_task).await {
                // A task that has stopped reading may still have a response to deliver.
                Ok(()) | Err(Broken::Writer) => Ok(()),
                Err(Broken::Reader(_)) => Err(()),
            }
        };
        let download = async {
            match pump(from_task, to_local).await {
                Ok(()) => {
                    self.check_later(task);
                    return Ok(());
                }
                Err(Broken::Reader(source)) => report(&lost(task, source.into())),
                Err(Broken::Writer) => {}
            }
            Err(())
        };
        let _ended = tokio::try_join!(upload, download);
    }

    /// Asks [`Self::report_losses`] to find out why the task's side of a connection has closed.
    fn check_later(&self, task: &RunningTask) {
        let mut unchecked = self.unchecked.borrow_mut();
        if !unchecked.contains(task) {
            unchecked.push(task.clone());
        }
        self.closed.notify_one();
    }

    /// Reports tasks whose connections ended because they stopped or their node went away. It inspects the container,
    /// which fails as soon as the node is unreachable, before the swarm marks the node as down. Never returns.
    async fn report_losses(&self) {
        loop {
            self.closed.notified().await;
            for task in self.unchecked.take() {
                let call = self
                    .client
                    .get(format!("/containers/{}/json", task.container), "inspect the task");
                let reason = match call.fetch::<Value>().await {
                    Ok(container) if container["State"]["Running"] == true => continue,
                    Ok(_) | Err(Error::Api { status: 404, .. }) => "the task has stopped".into(),
                    Err(Error::Api { message, .. }) => message.into(),
                    Err(other) => other.into(),
                };
                report(&lost(&task, reason));
            }
            tokio::time::sleep(FORWARD_CHECK_INTERVAL).await;
        }
    }
}

/// The side of a [`pump`] that failed.
enum Broken {
    Reader(io::Error),
    Writer,
}

/// Copies one direction of a connection to its end, and then half-closes it.
async fn pump(mut reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) -> Result<(), Broken> {
    let mut buffer = vec![0; FORWARD_BUFFER_BYTES];
    loop {
        let count = read_hijacked(&mut reader, &mut buffer).await.map_err(Broken::Reader)?;
        if count == 0 {
            return writer.shutdown().await.map_err(|_| Broken::Writer);
        }
        writer.write_all(&buffer[..count]).await.map_err(|_| Broken::Writer)?;
        writer.flush().await.map_err(|_| Broken::Writer)?;
    }
}

fn lost(task: &RunningTask, source: Box<dyn std::error::Error + Send + Sync>) -> Error {
    Error::from(CommandError::Forward {
        event: format!("lost the connection to {task}"),
        source,
    })
}

/// Prints an error that does not end the command.
fn report(error: &Error) {
    // If standard error is closed, there is no way to report that.
    let _ignored = print_error_bytes(error.report().as_bytes());
}
