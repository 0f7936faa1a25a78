//! Lets a user's context reach any manager of its swarm.
//!
//! The context begins with the managers that `shoal user create` knew, and each command saves the current ones. All are
//! verified with the context's own CA, so no other swarm can take their place.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use crate::limits::{MANAGER_TIMEOUT, NEXT_MANAGER_DELAY};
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

#[derive(Debug)]
pub(crate) struct Managers {
    known: Vec<String>,
    file: PathBuf,
    /// A command stays with one manager while it can, because images and execs belong to one.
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

    /// Saves the list in the response to a ping. It is empty for a client that is not signed in.
    pub(crate) fn learn(&self, list: &str) {
        if !list.is_empty() && list != self.known.join(",") {
            let _read_only = replace(&self.file, list);
        }
    }

    /// Connects to `first`, or else to another manager.
    pub(crate) async fn dial(&self, dialer: &Dialer, first: &DaemonAddress) -> Result<Box<dyn Stream>, Error> {
        let chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(host) = chosen
            && let Ok(Ok(stream)) = timeout(MANAGER_TIMEOUT, dialer.dial(&host)).await
        {
            return Ok(stream);
        }
        let mut hosts = vec![first.clone()];
        for host in self
            .known
            .iter()
            .filter_map(|address| DaemonAddress::parse(address).ok())
        {
            if matches!(host, DaemonAddress::Tcp(..)) && !hosts.contains(&host) {
                hosts.push(host);
            }
        }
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
}

/// What a ping has shown of a manager.
enum Probe {
    Serves,
    /// It responds, but does not serve users. Its response to the next request will say why.
    Refuses,
    Failed(Error),
    TimedOut,
}

/// Returns the first manager that can serve users, or else one that responds. Each is tried when the one before it has
/// failed or is slow. If none responds, returns the error of `first`.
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
            continue;
        };
        let Some((found, host)) = next else {
            return responding.ok_or(error);
        };
        match found {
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
    let serves_users = response
        .await
        .map_err(failed)?
        .headers()
        .contains_key(UserCredentials::MANAGERS_HEADER);
    Ok(if serves_users { Probe::Serves } else { Probe::Refuses })
}
