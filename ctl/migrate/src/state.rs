//! Stores the state of a migration in Shoal's swarm, and keeps two runs from acting at once.
//!
//! Each group has a config, with its record as JSON in a label. A label can change without rotating the config.

use std::collections::BTreeMap;

use futures_util::future::{LocalBoxFuture, select_all};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_api::types::{Config, ConfigSpec, RestartPolicyConfig, TaskState};
use shoal_client::Filters;
use shoal_console::error::Error;
use shoal_hosts::{Session, SurveyedHost};

use crate::fleet::Fleet;
use crate::groups::Group;
use crate::inventory::Inventory;
use crate::step::Phase;

const PREFIX: &str = "shoal-migration-";
const LABEL: &str = "state";

/// The wait covers the end of the session of a client that was just killed.
const LOCK: &str = "flock -w 5 -E 0 /run/shoal-migrate.lock sh -c 'echo locked; exec cat'; echo busy";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub(crate) group: Group,
    pub(crate) phase: Phase,
    /// By Docker's ID: how many tasks or containers of a member were ready before the move.
    pub(crate) ready: BTreeMap<String, usize>,
    /// By Docker's ID: a container's restart policy before the move.
    pub(crate) policies: BTreeMap<String, RestartPolicyConfig>,
    /// By host: its Unix time after the final copy from Docker, or after the last copy back. Empty during a copy back.
    pub(crate) copied_at: BTreeMap<String, f64>,
    /// Why the last move went back. Empty if it did not.
    pub(crate) failure: String,
    /// The user has moved it back, so it moves again only by name.
    pub(crate) is_reverted: bool,
    /// `finish` has begun, so there is no way back.
    pub(crate) is_finished: bool,
}

impl Record {
    /// Describes a group that is in Docker.
    pub(crate) fn new(group: Group, inventory: &Inventory) -> Self {
        let mut record = Self::default();
        for docker in &inventory.services {
            if group.services.iter().any(|member| member.id == docker.service.id) {
                let running = docker.tasks.iter().filter(|task| task.state == TaskState::Running);
                record.ready.insert(docker.service.id.clone(), running.count());
            }
        }
        for container in inventory.hosts.iter().flat_map(|host| &host.containers) {
            if group.containers.iter().any(|member| member.id == container.id) {
                let state = &container.state;
                let is_healthy = state.health.as_ref().is_none_or(|health| health.status != "unhealthy");
                record.ready.insert(
                    container.id.clone(),
                    usize::from(state.running && !state.restarting && is_healthy),
                );
                record
                    .policies
                    .insert(container.id.clone(), container.host_config.restart_policy.clone());
            }
        }
        Self { group, ..record }
    }

    /// Not every group's name is valid for a config.
    fn config_name(&self) -> String {
        let digest = Sha256::digest(&self.group.name);
        digest[..8]
            .iter()
            .fold(PREFIX.to_owned(), |name, byte| format!("{name}{byte:02x}"))
    }

    /// The caller must hold the lock.
    pub(crate) async fn store(&self, fleet: &Fleet) -> Result<(), Error> {
        const ACTION: &str = "store the migration's state";
        let shoal = fleet.shoal()?;
        let text = serde_json::to_string(self).map_err(|source| Error::Encode { action: ACTION, source })?;
        let spec = ConfigSpec {
            name: self.config_name(),
            labels: [(LABEL.to_owned(), text)].into(),
            data: b"See `shoal migrate status`.\n".to_vec().into(),
            templating: None,
        };
        let call = match shoal
            .get(format!("/configs/{}", spec.name), ACTION)
            .fetch::<Config>()
            .await
        {
            Ok(Config { id, version, .. }) => shoal
                .post(format!("/configs/{id}/update"), ACTION)
                .query("version", version.index.to_string()),
            Err(Error::Api { status: 404, .. }) => shoal.post("/configs/create", ACTION),
            Err(error) => return Err(error),
        };
        call.json(&spec).done().await
    }

    pub(crate) async fn remove(&self, fleet: &Fleet) -> Result<(), Error> {
        fleet
            .shoal()?
            .delete(
                format!("/configs/{}", self.config_name()),
                "remove the migration's state",
            )
            .done()
            .await
    }
}

/// Returns the records in the order of their groups' names.
pub(crate) async fn load(fleet: &Fleet) -> Result<Vec<Record>, Error> {
    const ACTION: &str = "read the migration's state";
    let shoal = fleet.shoal()?;
    let filters = Filters::from([("name".to_owned(), [(PREFIX.to_owned(), true)].into())]);
    let configs: Vec<Config> = shoal.get("/configs", ACTION).filters(&filters).fetch().await?;
    let mut records = BTreeMap::new();
    // A stack's configs, which a deployer can create, have an underscore.
    for Config { spec, .. } in configs.iter().filter(|config| !config.spec.name.contains('_')) {
        let Some(text) = spec.labels.get(LABEL) else { continue };
        let invalid = |error: serde_json::Error| Error::InvalidResponse {
            action: ACTION,
            source: error.into(),
        };
        let record: Record = serde_json::from_str(text).map_err(invalid)?;
        records.insert(record.group.name.clone(), record);
    }
    Ok(records.into_values().collect())
}

/// Returns the records of the groups that have left Docker, or are on their way. Without a swarm, there are none.
pub(crate) async fn begun(fleet: &Fleet) -> Result<Vec<Record>, Error> {
    let mut records = if fleet.swarm().is_some() {
        load(fleet).await?
    } else {
        Vec::new()
    };
    records.retain(|record| record.phase != Phase::Docker);
    Ok(records)
}

/// Held until it is dropped, or the client ends in any way.
#[derive(Debug, Default)]
pub(crate) struct Lock {
    sessions: Vec<Session>,
}

impl Lock {
    /// Ends the work if a host's lock is lost. `ssh` would log in again for the next session, and go on without it.
    pub(crate) async fn hold(mut self, work: LocalBoxFuture<'_, Result<(), Error>>) -> Result<(), Error> {
        let ends = self.sessions.iter_mut().map(|session| Box::pin(session.read_line()));
        tokio::select! {
            biased;
            _ = select_all(ends) => Err(Error::Task {
                message: "the connection to a host was lost, and a group may be down".to_owned(),
                hint: "run the same command again".to_owned(),
            }),
            outcome = work => outcome,
        }
    }
}

/// Locks a file on every host.
pub(crate) async fn lock(fleet: &Fleet) -> Result<Lock, Error> {
    let hosts: BTreeMap<&str, &SurveyedHost> = fleet.hosts.iter().map(|host| (host.name(), host)).collect();
    let mut sessions = Vec::new();
    for (name, host) in hosts {
        let failed = host.connection.failure("lock the migration");
        let mut session = host.connection.start(LOCK).await.map_err(failed)?;
        if session.read_line().await.map_err(failed)? != "locked\n" {
            return Err(Error::Task {
                message: format!("another `shoal migrate` is at work on {name}"),
                hint: "wait for it; if its client is gone, end the process `flock` there that has /run/shoal-migrate.lock, and its child"
                    .to_owned(),
            });
        }
        sessions.push(session);
    }
    Ok(Lock { sessions })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    /// A renamed field would be read as its default, and the default phase says that Docker has the newest data.
    #[test]
    fn the_stored_names_stay_as_they_are() {
        for phase in ["Docker", "Stopping", "Starting", "Shoal", "Returning", "Restoring"] {
            let stored = json!({
                "group": {
                    "name": "shop",
                    "services": [{"id": "s", "version": 7, "name": "db", "slots": {"1": "a"}, "is_completed": true}],
                    "containers": [{"host": "a", "id": "c", "name": "notes", "is_running": true}],
                    "volumes": [{"host": "a", "name": "data", "bytes": 9}],
                },
                "phase": phase,
                "ready": {"s": 1},
                "policies": {"c": {"Name": "on-failure", "MaximumRetryCount": 3}},
                "copied_at": {"a": 1.5},
                "failure": "not ready",
                "is_reverted": true,
                "is_finished": true,
            });
            let record: Record = from_value(stored.clone()).unwrap();
            assert_eq!(to_value(record).unwrap(), stored);
        }
    }
}
