//! Lets a user's context reach any manager of its swarm.
//!
//! The context begins with the managers that `shoal user create` knew, and each command saves the current ones. All are
//! verified with the context's own CA, so no other swarm can take their place.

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

use super::config::replace;
use super::endpoint::{Endpoint, Stream};
use super::host::Host;
use crate::limits::{MANAGER_TIMEOUT, NEXT_MANAGER_DELAY};

#[derive(Debug)]
pub(super) struct Managers {
    known: Vec<String>,
    file: PathBuf,
    /// A command stays with one manager while it can, because images and execs belong to one.
    chosen: Mutex<Option<Host>>,
}

impl Managers {
    pub(super) fn new(known: Vec<String>, file: PathBuf) -> Self {
        Self { known, file, chosen: Mutex::default() }
    }

    /// Saves the list in the response to a ping. It is empty for a client that is not signed in.
    pub(super) fn learn(&self, list: &str) {
        if !list.is_empty() && list != self.known.join(",") {
            let _read_only = replace(&self.file, list);
        }
    }

    pub(super) async fn dial(&self, endpoint: &Endpoint) -> Result<Box<dyn Stream>, Error> {
        let chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(host) = chosen
            && let Ok(Ok(stream)) = timeout(MANAGER_TIMEOUT, endpoint.dial_host(&host)).await
        {
            return Ok(stream);
        }
        let mut hosts = vec![endpoint.host.clone()];
        for host in self.known.iter().filter_map(|address| Host::parse(address).ok()) {
            if matches!(host, Host::Tcp(..)) && !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        if hosts.len() == 1 {
            return endpoint.dial_host(&endpoint.host).await;
        }
        let host = choose(endpoint, hosts).await?;
        if host != endpoint.host {
            note(&format!("WARNING: the manager at {} is unavailable; using {host}", endpoint.host));
        }
        *self.chosen.lock().unwrap_or_else(PoisonError::into_inner) = Some(host.clone());
        endpoint.dial_host(&host).await
    }
}

/// Returns the first manager that can serve users, or else one that responds and so can say why it cannot. Each is tried
/// when the one before it has failed or is slow.
async fn choose(endpoint: &Endpoint, hosts: Vec<Host>) -> Result<Host, Error> {
    let mut untried = hosts.into_iter();
    let mut probes = FuturesUnordered::new();
    let mut fallback = Err(timed_out(endpoint, &endpoint.host));
    loop {
        if let Some(host) = untried.next() {
            probes.push(async move { (timeout(MANAGER_TIMEOUT, can_serve(endpoint, &host)).await, host) });
        }
        match timeout(NEXT_MANAGER_DELAY, probes.next()).await {
            Ok(None) => return fallback,
            Ok(Some((Ok(Ok(true)), host))) => return Ok(host),
            Ok(Some((Ok(Ok(false)), host))) => fallback = fallback.or(Ok(host)),
            Ok(Some((Ok(Err(error)), host))) if host == endpoint.host => fallback = fallback.or(Err(error)),
            Ok(Some(_)) | Err(_) => {}
        }
    }
}

fn timed_out(endpoint: &Endpoint, host: &Host) -> Error {
    Error::Connect { host: host.to_string(), origin: endpoint.origin.clone(), source: io::ErrorKind::TimedOut.into() }
}

async fn can_serve(endpoint: &Endpoint, host: &Host) -> Result<bool, Error> {
    let failed = |error: hyper::Error| endpoint.handshake_error(host, &error);
    let (mut connection, driver) = handshake(TokioIo::new(endpoint.dial_host(host).await?)).await.map_err(failed)?;
    let ping = Request::head("/_ping").header("host", host.header()).body(Empty::<bytes::Bytes>::new());
    let response =
        connection.send_request(ping.map_err(|source| Error::Request { action: "reach the daemon", source })?);
    shoal_spawn::spawn(driver);
    Ok(response.await.map_err(failed)?.headers().contains_key(UserCredentials::MANAGERS_HEADER))
}
