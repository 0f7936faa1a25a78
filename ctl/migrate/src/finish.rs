//! `shoal migrate finish`: ends Docker's swarm and its daemons, once every group serves in Shoal. Deletes no volume.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use shoal_api::types::{LocalNodeState, SystemInfo};
use shoal_client::ssh::DOCKER;
use shoal_console::error::{Error, Operation};
use shoal_console::streams::note;
use shoal_hosts::{Findings, SurveyedHost, runner, script};

use crate::fleet::Fleet;
use crate::groups::{self, Group};
use crate::inventory::Inventory;
use crate::objects::Copies;
use crate::settings::SOCKET_MARKER;
use crate::state::{self, Lock, Record};
use crate::{cutover, obstacles, secrets};

const REPLACE_DOCKER: &str = include_str!("../scripts/replace-docker.sh");

/// Docker's data root, if dockerd no longer runs and cannot be asked.
const DEFAULT_DOCKER_ROOT: &str = "/var/lib/docker";

/// The end of a migration. It holds the lock on every host.
#[derive(Debug)]
pub struct Finish<'a> {
    fleet: &'a Fleet,
    records: Vec<Record>,
    _lock: Lock,
}

/// The directory in which Docker's volumes remain on one host.
#[derive(Debug)]
pub struct LeftVolumes {
    pub host: String,
    pub directory: String,
}

impl<'a> Finish<'a> {
    /// Checks that everything has moved, and changes nothing. Returns `None` if the migration is already finished.
    ///
    /// # Errors
    /// Fails if something is left in Docker, or another migration is at work.
    pub async fn gather(fleet: &'a Fleet) -> Result<Option<Self>, Error> {
        let lock = state::lock(fleet).await?;
        let records = state::load(fleet).await?;
        let has_docker = fleet.hosts.iter().any(|host| host.docker.is_some());
        if records.is_empty() && !has_docker && fleet.existing_swarm().is_some() {
            return Ok(None);
        }
        let finish = Self {
            fleet,
            records,
            _lock: lock,
        };
        if !finish.has_begun() {
            check_all_moved(fleet).await?;
        }
        Ok(Some(finish))
    }

    /// Returns whether an earlier run has passed the point from which no group can go back.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.records.iter().any(|record| record.is_finished)
    }

    /// Ends Docker's swarm and daemons, and gives their sockets to Shoal.
    ///
    /// # Errors
    /// Fails with every host on which that fails. The same command then continues.
    pub async fn apply(mut self) -> Result<Vec<LeftVolumes>, Error> {
        let steps = async {
            for record in &mut self.records {
                record.is_finished = true;
                record.store(self.fleet).await?;
            }
            let left_volumes = runner::collect(join_all(self.fleet.hosts.iter().map(replace_docker)).await)?;
            for record in &self.records {
                record.remove(self.fleet).await?;
            }
            Ok(left_volumes)
        };
        runner::apply(Operation::Steps, steps).await
    }
}

/// Fails unless Shoal has all that Docker has. Warns of the volumes that stay behind.
async fn check_all_moved(fleet: &Fleet) -> Result<(), Error> {
    let begun = state::begun(fleet).await?;
    cutover::check_moved(fleet, &begun).await?;
    let moved: Vec<Group> = begun.into_iter().map(|record| record.group).collect();
    let inventory = Inventory::read(fleet).await?;
    let mut left = left_in_docker(&groups::groups(&inventory, &moved), &moved);
    // Each host's shoald must run, because it is about to take over.
    for host in &fleet.hosts {
        host.shoal()?;
    }
    let uncopied = secrets::missing(fleet.existing_swarm(), &inventory).await?;
    left.extend(uncopied.iter().map(|secret| format!("secret {}", secret.spec.name)));
    let copies = Copies::list(fleet.shoal()?, "config").await?;
    for config in &inventory.configs {
        if !copies.contains(&config.spec.name) {
            left.push(format!("config {}", config.spec.name));
        }
    }
    if !left.is_empty() {
        return Err(Error::Task {
            message: format!("these have not moved to Shoal: {}", left.join(", ")),
            hint: "move them with `shoal migrate start`, or remove them from Docker".to_owned(),
        });
    }
    let mut findings = Findings::default();
    obstacles::warn_of_uncopied_volumes(&inventory, &Vec::from_iter(&moved), &mut findings);
    Error::all(findings.sorted().report())
}

/// Describes each service, container and volume that is in Docker but in none of the groups that have `moved`. That
/// includes those that were created in Docker after their group moved.
pub(crate) fn left_in_docker(in_docker: &[Group], moved: &[Group]) -> Vec<String> {
    let in_docker = contents(in_docker);
    let moved = contents(moved);
    in_docker
        .difference(&moved)
        .map(|item| item.description.clone())
        .collect()
}

/// A service, a container or a volume of a group.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Item<'a> {
    /// Its kind and its name.
    description: String,
    /// Tells a member from one that was created again with the same name.
    id: Option<&'a str>,
}

fn contents(groups: &[Group]) -> BTreeSet<Item<'_>> {
    let mut items = BTreeSet::new();
    for group in groups {
        items.extend(group.services.iter().map(|service| Item {
            description: format!("service {}", service.name),
            id: Some(&service.id),
        }));
        items.extend(group.containers.iter().map(|container| Item {
            description: format!("container {}", container.name),
            id: Some(&container.id),
        }));
        // A volume's host is not compared. Docker has deleted the tasks of a moved service, so its group now lists the
        // volume on every host that has one of that name, and not only on the host where it was in use.
        items.extend(group.volumes.iter().map(|volume| Item {
            description: format!("volume {}", volume.name),
            id: None,
        }));
    }
    items
}

/// Takes the host out of Docker's swarm, stops its dockerd, and gives the socket to Shoal.
async fn replace_docker(host: &SurveyedHost) -> Result<LeftVolumes, Error> {
    let mut root = DEFAULT_DOCKER_ROOT.to_owned();
    if let Some(docker) = &host.docker {
        let info: SystemInfo = docker.get("/info", "ask dockerd").fetch().await?;
        if info.swarm.local_node_state != LocalNodeState::Inactive {
            note(&format!("{}: leaving Docker's swarm", host.name()));
            docker
                .post("/swarm/leave", "leave Docker's swarm")
                .query("force", "1")
                .done()
                .await?;
        }
        note(&format!("{}: stopping dockerd", host.name()));
        root = info.docker_root_dir;
    }
    let inputs = [("DOCKER_CLIENT", DOCKER), ("SOCKET_MARKER", SOCKET_MARKER)];
    host.connection
        .run("replace dockerd", &script::render(REPLACE_DOCKER, &inputs))
        .await?;
    Ok(LeftVolumes {
        host: host.name().to_owned(),
        directory: format!("{root}/volumes"),
    })
}
