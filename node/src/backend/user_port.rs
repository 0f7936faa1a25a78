//! Runs the TLS port on which a manager serves users, while the swarm's settings ask for one.
//!
//! It also maintains `Access::is_current`, which says whether this manager's store is recent enough to authorize users.
//! Each notification of that value makes the open connections check their user's rights again.

use std::error::Error;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use shoal_api::{Listener, ServerTls};
use shoal_manager::{Change, Leadership, ManagerHandle, users};
use shoal_proto::model::UserPort;
use tokio::net::TcpListener;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Daemon;
use super::audit_copies::copy_audit_entries;
use super::user_execs::end_revoked_execs;
use super::users::{port_settings, user_ca};
use crate::limits::{LEADERLESS_USERS_MAX, USER_PORT_RETRY};

/// Serves users whenever this node is a manager. Also copies the audit log and ends revoked users' execs. Runs until
/// the swarm actor stops.
pub(crate) async fn serve_users(daemon: Arc<Daemon>) {
    let daemon = &daemon;
    let as_manager = daemon.nodes.swarm.with_each_manager(|manager| async move {
        let is_current = ResetOnDrop(&daemon.access.is_current);
        tokio::select! {
            () = follow_store(daemon, &manager) => {}
            () = follow_leader(is_current.0, &manager) => {}
        }
    });
    tokio::select! {
        () = as_manager => {}
        () = copy_audit_entries(&daemon.audit) => {}
        () = end_revoked_execs(&daemon.access) => {}
    }
}

/// Sets `is_current` to false when this node's manager exits.
struct ResetOnDrop<'a>(&'a watch::Sender<bool>);

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

/// Keeps `is_current` true while this manager's store is recent enough to authorize users.
async fn follow_leader(is_current: &watch::Sender<bool>, manager: &ManagerHandle) {
    let mut leadership = manager.leadership();
    while leadership.wait_for(has_leader).await.is_ok() {
        // A manager that was away may have yet to apply a revocation. Taking a snapshot waits until it has caught up.
        if manager.snapshot(LEADERLESS_USERS_MAX).await.is_err() {
            tokio::time::sleep(USER_PORT_RETRY).await;
            continue;
        }
        is_current.send_replace(true);
        lasting_loss_of_leader(&mut leadership).await;
        is_current.send_replace(false);
    }
}

fn has_leader(leadership: &Leadership) -> bool {
    !matches!(leadership, Leadership::Follower { leader: None })
}

/// Returns once there has been no leader for [`LEADERLESS_USERS_MAX`], or the manager has exited.
async fn lasting_loss_of_leader(leadership: &mut watch::Receiver<Leadership>) {
    while leadership.wait_for(|leadership| !has_leader(leadership)).await.is_ok() {
        let election = timeout(LEADERLESS_USERS_MAX, leadership.wait_for(has_leader));
        let has_new_leader = election.await.is_ok_and(|elected| elected.is_ok());
        if !has_new_leader {
            return;
        }
    }
}

/// Starts, restarts and stops the server as the swarm's settings change.
async fn follow_store(daemon: &Daemon, manager: &ManagerHandle) {
    let mut changes = manager.subscribe_changes();
    let mut serving: Option<(UserPort, DropGuard)> = None;
    loop {
        // This wakes the users' open connections, which then check their rights again.
        daemon.access.is_current.send_modify(|_| ());
        let wanted = manager.tables().await.and_then(|tables| port_settings(&tables));
        let is_outdated = serving
            .as_ref()
            .is_some_and(|(settings, _)| Some(settings) != wanted.as_ref());
        if is_outdated {
            serving = None;
            // Dropping the guard stops the server. Give it a moment to close its socket before the port is bound again.
            tokio::time::sleep(USER_PORT_RETRY / 20).await;
        }
        if let (None, Some(settings)) = (&serving, wanted) {
            let started = start(daemon, manager, &settings)
                .await
                .map_err(|error| error.to_string());
            let failure = started.as_ref().err().cloned();
            let previous_failure = daemon.users.port_failure.send_replace(failure.clone());
            // The start is retried until it succeeds, so the same failure is logged only once.
            if failure.is_some() && failure != previous_failure {
                tracing::error!(port = settings.port, error = failure, "failed to serve users");
            }
            let Ok(guard) = started else {
                tokio::time::sleep(USER_PORT_RETRY).await;
                continue;
            };
            serving = Some((settings, guard));
        }
        // Wait for the next change that may affect the users or the port.
        let affects_users = |change: &Change| matches!(change, Change::User(_) | Change::Cluster(_));
        loop {
            match changes.recv().await {
                Ok(set) if set.changes.iter().any(affects_users) => break,
                Ok(_) => {}
                Err(RecvError::Lagged(_)) => break,
                Err(RecvError::Closed) => return,
            }
        }
    }
}

/// Starts the server. Dropping the returned guard stops it.
async fn start(
    daemon: &Daemon,
    manager: &ManagerHandle,
    settings: &UserPort,
) -> Result<DropGuard, Box<dyn Error + Send + Sync>> {
    // The IPv6 socket also accepts IPv4. The fallback is for hosts without IPv6.
    let socket = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, settings.port)).await {
        Ok(socket) => socket,
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, settings.port)).await?,
    };
    let hostname = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    let host_names = [
        daemon.nodes.swarm.view().address.clone(),
        hostname,
        "localhost".to_owned(),
        "127.0.0.1".to_owned(),
    ];
    let config = users::server_config(
        &user_ca(manager).await?,
        settings.names.iter().cloned().chain(host_names).collect(),
    )?;
    let stop = CancellationToken::new();
    shoal_spawn::spawn(shoal_api::serve(
        vec![Listener::Users(socket, ServerTls::new(config))],
        daemon.api(),
        stop.clone(),
    ));
    Ok(stop.drop_guard())
}
