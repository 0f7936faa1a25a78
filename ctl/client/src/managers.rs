//! Lets a user's context, which `shoal user create` writes, reach any manager of its swarm.
//!
//! The context begins with the managers that were known at its creation, and each command saves the current ones. All
//! are verified with the context's own CA, so no other swarm can take their place.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::Empty;
use hyper::Request;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use shoal_api::types::UserCredentials;
use shoal_console::error::Error;
use shoal_console::streams::note;
use tokio::time::timeout;

use crate::config::replace;
use crate::dialer::{Dialer, Stream};
use crate::host::DaemonAddress;
use crate::limits::{MANAGER_TIMEOUT, NEXT_MANAGER_DELAY};

/// The managers that a user's context can fall back to.
#[derive(Debug)]
pub(crate) struct Managers {
    /// Their addresses, as of the last command.
    known: Vec<String>,
    /// Where the addresses are saved for later commands.
    file: PathBuf,
    /// The manager in use. A command stays with it while it can, because images and execs exist on only one node.
    chosen: Mutex<Option<DaemonAddress>>,
}

impl Managers {
    pub(crate) fn new(known: Vec<String>, file: PathBuf) -> Self {
        Self {
            known,
            file,
            chosen: Mutex::default(),
        }
    }

    /// Saves the comma-separated addresses from the response to a ping. The list is empty for a client that is not
    /// signed in.
    pub(crate) fn learn(&self, list: &str) {
        if !list.is_empty() && list != self.known.join(",") {
            // The configuration directory may be read-only, and the command works without the new list.
            let _ignored = replace(&self.file, list);
        }
    }

    /// Connects to `first`, or else to another manager.
    pub(crate) async fn dial(&self, dialer: &Dialer, first: &DaemonAddress) -> Result<Box<dyn Stream>, Error> {
        if let Some(stream) = self.dial_chosen(dialer).await {
            return Ok(stream);
        }
        let hosts = self.candidates(first);
        if hosts.len() == 1 {
            return dialer.dial(first).await;
        }
        let host = choose(dialer, first, hosts).await?;
        if host != *first {
            note(&format!("WARNING: the manager at {first} is unavailable; using {host}"));
        }
        *self.chosen.lock().unwrap_or_else(PoisonError::into_inner) = Some(host.clone());
        dialer.dial(&host).await
    }

    /// Returns the manager in use, if one had to be chosen.
    pub(crate) fn chosen(&self) -> Option<DaemonAddress> {
        self.chosen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Connects to the manager in use. Returns `None` if there is none yet, or if it is unavailable.
    async fn dial_chosen(&self, dialer: &Dialer) -> Option<Box<dyn Stream>> {
        let host = self.chosen()?;
        let outcome = timeout(MANAGER_TIMEOUT, dialer.dial(&host)).await.ok()?;
        outcome.ok()
    }

    /// Returns `first`, followed by the other known TCP addresses.
    fn candidates(&self, first: &DaemonAddress) -> Vec<DaemonAddress> {
        let mut hosts = vec![first.clone()];
        for address in &self.known {
            if let Ok(host @ DaemonAddress::Tcp(..)) = DaemonAddress::parse(address)
                && !hosts.contains(&host)
            {
                hosts.push(host);
            }
        }
        hosts
    }
}

/// What a ping has shown of a manager.
enum Probe {
    /// The manager serves users.
    Serves,
    /// The manager responds, but does not serve users. Its response to the next request will say why.
    Refuses,
    Failed(Error),
    TimedOut,
}

/// Returns the first manager that serves users, or else one that at least responds. The `hosts` are probed in order:
/// the next probe starts when an earlier one has failed, or after [`NEXT_MANAGER_DELAY`]. If no manager responds,
/// returns the error of `first`, which is the context's own address.
async fn choose(dialer: &Dialer, first: &DaemonAddress, hosts: Vec<DaemonAddress>) -> Result<DaemonAddress, Error> {
    let mut untried = hosts.into_iter();
    let mut probes = FuturesUnordered::new();
    let mut responding = None;
    let mut error = timed_out(dialer, first);
    loop {
        if let Some(host) = untried.next() {
            probes.push(async move { (probe(dialer, &host).await, host) });
        }
        let Ok(next) = timeout(NEXT_MANAGER_DELAY, probes.next()).await else {
            // The probes so far are slow. They continue while the next manager is tried.
            continue;
        };
        let Some((outcome, host)) = next else {
            // All probes have ended, and no manager serves users.
            return responding.ok_or(error);
        };
        match outcome {
            Probe::Serves => return Ok(host),
            Probe::Refuses => responding = responding.or(Some(host)),
            Probe::Failed(failure) if host == *first => error = failure,
            Probe::Failed(_) | Probe::TimedOut => {}
        }
    }
}

fn timed_out(dialer: &Dialer, host: &DaemonAddress) -> Error {
    Error::Connect {
        host: host.to_string(),
        origin: dialer.origin.clone(),
        source: io::ErrorKind::TimedOut.into(),
    }
}

async fn probe(dialer: &Dialer, host: &DaemonAddress) -> Probe {
    let Ok(outcome) = timeout(MANAGER_TIMEOUT, ping(dialer, host)).await else {
        return Probe::TimedOut;
    };
    outcome.unwrap_or_else(Probe::Failed)
}

async fn ping(dialer: &Dialer, host: &DaemonAddress) -> Result<Probe, Error> {
    let failed = |error: hyper::Error| dialer.handshake_error(host, &error);
    let (mut connection, driver) = handshake(TokioIo::new(dialer.dial(host).await?))
        .await
        .map_err(failed)?;
    let request = Request::head("/_ping")
        .header("host", host.header())
        .body(Empty::<bytes::Bytes>::new());
    let request = request.map_err(|source| Error::Request {
        action: "reach the daemon",
        source,
    })?;
    let response = connection.send_request(request);
    shoal_spawn::spawn(driver);
    let response = response.await.map_err(failed)?;
    let serves_users = response.headers().contains_key(UserCredentials::MANAGERS_HEADER);
    Ok(if serves_users { Probe::Serves } else { Probe::Refuses })
}
