//! What persons wish of containers, as it is kept on disk.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_network::{EndpointConfig, PortRequest};
use shoal_proto::model::{
    GenericResources, Id, Labels, Meta, ServiceId, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};

use super::PersonsError;
use super::limits::PORTS_MAX;
use crate::container::StandaloneOptions;
use crate::events::now;

/// A container, as a person wishes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PersonSpec {
    /// Its name.
    pub name: String,
    /// What runs, and with what.
    pub task: TaskSpec,
    /// The network mode, as given: `default`, `bridge`, `host`, `none`, or a network's name.
    pub mode: String,
    /// Its networks, in order; none where the mode says so.
    pub networks: Vec<EndpointConfig>,
    /// Ports of the host that it has while it runs.
    pub ports: Vec<PortRequest>,
    /// Standard input ends with the first client's.
    pub stdin_once: bool,
    /// It is removed when it ended.
    pub auto_remove: bool,
    /// What follows its end.
    pub restart: RestartWish,
    /// Settings that `task` has no field for.
    #[serde(default)]
    pub options: StandaloneOptions,
}

/// What follows a container's end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartWish {
    /// Nothing.
    #[default]
    No,
    /// It is started again, also with the daemon.
    Always,
    /// The same, unless a person stopped it.
    UnlessStopped,
    /// It is started again when it failed, at most so many times; zero: always.
    OnFailure(u32),
}

/// What is kept of a container, beside its record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Kept {
    /// The container's id follows from it.
    pub(super) task: TaskId,
    pub(super) image: String,
    pub(super) spec: PersonSpec,
    /// It should run: it was started, and nobody stopped it since.
    pub(super) wanted: bool,
}

impl PersonSpec {
    /// What Docker calls the host's own network, and none, can't be joined by others.
    pub(super) fn check_mode(&self) -> Result<(), PersonsError> {
        match self.mode.as_str() {
            "host" => Err(PersonsError::Private(
                "container cannot be disconnected from host network or connected to host network",
            )),
            "none" => Err(PersonsError::Private(
                "container cannot be connected to multiple networks with one of the networks in private (none) mode",
            )),
            _ => Ok(()),
        }
    }

    /// Whether its name, its number of ports and its restarts can be.
    pub(super) fn check(&self) -> Result<(), PersonsError> {
        let begins = self.name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
        let letters = self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        if !begins || !letters || self.name.len() < 2 {
            let message = format!("Invalid container name ({}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed", self.name);
            return Err(PersonsError::invalid("container name", &self.name, message));
        }
        if self.ports.len() > PORTS_MAX {
            let remedy = format!("at most {PORTS_MAX} are possible");
            return Err(PersonsError::invalid("published ports", self.ports.len().to_string(), remedy));
        }
        if self.auto_remove && self.restart != RestartWish::No {
            let remedy = "can't create 'AutoRemove' container with restart policy";
            return Err(PersonsError::invalid("HostConfig.RestartPolicy", format!("{:?}", self.restart), remedy));
        }
        Ok(())
    }
}

impl Kept {
    /// What runs, in the words of a task: no manager knows of it.
    pub(super) fn task(&self) -> Task {
        let status = TaskStatus::new(TaskState::New, "", now());
        Task {
            id: self.task,
            meta: Meta {
                version: Version::default(),
                created_at: Timestamp::default(),
                updated_at: Timestamp::default(),
            },
            spec: Arc::new(self.spec.task.clone()),
            spec_version: Version::default(),
            service: ServiceId::from_random(0),
            service_name: self.spec.name.clone(),
            service_labels: Labels::default(),
            slot: 0,
            node: None,
            status,
            desired: TaskState::Running,
            host_ports: Vec::new(),
            attachments: Vec::new(),
            job_iteration: None,
            failures: 0,
            generic: GenericResources::default(),
        }
    }
}
