//! Pauses and resumes the routes of a host.

use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, HostPause, PausedHost};

use crate::limits::{PAUSE_HOLD_MAX, PAUSE_MESSAGE_BYTES, PAUSED_HOSTS_MAX};
use crate::routes::check_serving_nodes;
use crate::store::{PendingState, Tables};

/// Pauses a host, or resumes it if `pause` is `None`. Resuming a host that has routes and is not paused does nothing.
pub(super) fn set(
    pending_state: &mut PendingState,
    host: String,
    pause: Option<HostPause>,
) -> Result<ControlReply, ControlError> {
    let tables = pending_state.tables();
    let service = tables.host_services(&host).next().map(|(service, ..)| service);
    let is_paused = tables.paused_hosts().contains_key(&host);
    match (pause, service) {
        (Some(pause), Some(service)) => {
            let paused = PausedHost {
                stack: service.spec.stack().map(str::to_owned),
                pause,
            };
            check(tables, &host, &paused).map_err(|text| ControlError::new(ControlErrorKind::Invalid, text))?;
            pending_state.change_cluster(|cluster| {
                cluster.routes.pauses.insert(host, paused);
            });
        }
        // A pause can outlast the routes of its host.
        (None, _) if is_paused => pending_state.change_cluster(|cluster| {
            cluster.routes.pauses.remove(&host);
        }),
        (None, Some(_)) => {}
        (_, None) => {
            let text =
                format!("no route has the host {host:?}: write it as `shoal route ls` does, without a scheme or path");
            return Err(ControlError::new(ControlErrorKind::NotFound, text));
        }
    }
    Ok(ControlReply::Done)
}

fn check(tables: &Tables, host: &str, paused: &PausedHost) -> Result<(), String> {
    let HostPause { hold, message } = &paused.pause;
    if *hold > PAUSE_HOLD_MAX {
        return Err(format!(
            "cannot hold requests for {hold:?}: use at most {PAUSE_HOLD_MAX:?}"
        ));
    }
    if message.len() > PAUSE_MESSAGE_BYTES || message.contains(char::is_control) {
        return Err(format!(
            "invalid message: write one line of at most {PAUSE_MESSAGE_BYTES} bytes"
        ));
    }
    let mut others = tables
        .paused_hosts()
        .iter()
        .filter(|(name, other)| *name != host && other.stack == paused.stack);
    // The stack is at its limit if it already has `PAUSED_HOSTS_MAX` other paused hosts.
    if let Some((name, _)) = others.nth(PAUSED_HOSTS_MAX - 1) {
        return Err(format!(
            "a stack can have {PAUSED_HOSTS_MAX} paused hosts: resume one, such as {name}"
        ));
    }
    check_serving_nodes(tables, "a pause")
}
