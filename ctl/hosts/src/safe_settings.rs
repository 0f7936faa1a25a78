//! The settings that `swarm create` gives a new swarm, and that `swarm init` takes on request.

use std::net::IpAddr;

use shoal_api::types::SwarmSpec;
use shoal_client::swarm::limited_logs;
use shoal_syntax::label::{ENCRYPT_NETWORKS, WAIT_FOR_VOLUMES};

use crate::addresses::is_public;

/// The size of each of a task's log files, in a swarm that limits them.
const LOG_FILE_SIZE: &str = "10m";

/// The settings that depend on the hosts. Tasks always wait for their volumes.
#[derive(Clone, Copy, Debug)]
pub struct SafeSettings {
    pub(crate) encrypts_networks: bool,
    pub(crate) limits_logs: bool,
}

impl SafeSettings {
    /// Returns the settings for a first node with this address. An unknown address may be public.
    #[must_use]
    pub fn for_address(address: Option<IpAddr>) -> Self {
        Self {
            encrypts_networks: address.is_none_or(is_public),
            limits_logs: true,
        }
    }

    pub fn apply(self, spec: &mut SwarmSpec) {
        spec.labels.insert(WAIT_FOR_VOLUMES.to_owned(), "true".to_owned());
        if self.encrypts_networks {
            spec.labels.insert(ENCRYPT_NETWORKS.to_owned(), "true".to_owned());
        }
        if self.limits_logs {
            spec.task_defaults.log_driver = Some(limited_logs(LOG_FILE_SIZE));
        }
    }
}
