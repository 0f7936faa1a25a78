//! `shoal migrate finish`: ends Docker's swarm and its daemons, once every group serves in Shoal. Deletes no volume.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use shoal_api::types::{LocalNodeState, SystemInfo};
use shoal_client::ssh::DOCKER;
use shoal_console::error::{Error, Operation};
use shoal_console::streams::note;
use shoal_hosts::{Findings, SurveyedHost, runner};

use crate::fleet::Fleet;
use crate::groups::{self, Group};
use crate::inventory::Inventory;
use crate::settings::SOCKET_MARKER;
use crate::state::{self, Lock, Record};
use crate::{cutover, objects, obstacles, secrets};

/// The mask keeps an upgrade of Docker's package from starting it. A unit in /etc/systemd/system cannot be masked.
const REPLACE_DOCKER: &str = r#"
trap '' HUP PIPE
for unit in docker.socket docker.service; do
    if [ ! -L "/etc/systemd/system/$unit" ] && systemctl cat "$unit" >/dev/null 2>&1; then
        systemctl --quiet disable --now "$unit"
        [ -e "/etc/systemd/system/$unit" ] || systemctl --quiet mask "$unit"
    fi
done
if [ "$(readlink /var/run/docker.sock)" != shoal.sock ] && $docker version >/dev/null 2>&1; then
    echo "dockerd does not belong to docker.service; stop and disable it, and run this command again" >&2
    exit 1
fi
echo host >"$marker"
sync "$marker"
ln -sfn shoal.sock /var/run/docker.sock
rm -f /etc/systemd/system/docker.service.d/shoal.conf /etc/shoal/accept-bridges.sh
"#;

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
        if records.is_empty() && !has_docker && fleet.swarm().is_some() {
            return Ok(None);
        }
        let finish = Self {
            fleet,
            records,
            _lock: lock,
        };
        if !finish.has_begun() {
            check(fleet).await?;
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
            let left = runner::collect(join_all(self.fleet.hosts.iter().map(replace_docker)).await)?;
            for record in &self.records {
                record.remove(self.fleet).await?;
            }
            Ok(left)
        };
        runner::apply(Operation::Steps, steps).await
    }
}

async fn check(fleet: &Fleet) -> Result<(), Error> {
    let begun = state::begun(fleet).await?;
    cutover::check_moved(fleet, &begun).await?;
    let moved: Vec<Group> = begun.into_iter().map(|record| record.group).collect();
    let inventory = Inventory::read(fleet).await?;
    let mut left = left_in_docker(&groups::groups(&inventory, &moved), &moved);
    fleet.hosts.iter().try_for_each(|host| host.shoal().map(drop))?;
    let uncopied = secrets::missing(fleet.swarm(), &inventory).await?;
    left.extend(uncopied.iter().map(|secret| format!("secret {}", secret.spec.name)));
    let copied = objects::list(fleet.shoal()?, "config").await?;
    let uncopied = inventory
        .configs
        .iter()
        .filter(|config| !copied.contains_key(&config.spec.name));
    left.extend(uncopied.map(|config| format!("config {}", config.spec.name)));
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

/// Names what Docker has beyond the groups that have `moved`, including what was created since they did.
pub(crate) fn left_in_docker(in_docker: &[Group], moved: &[Group]) -> Vec<String> {
    let members = |groups: &[Group]| {
        let mut all = BTreeSet::new();
        for group in groups {
            all.extend(
                group
                    .services
                    .iter()
                    .map(|it| (format!("service {}", it.name), it.id.clone())),
            );
            all.extend(
                group
                    .containers
                    .iter()
                    .map(|it| (format!("container {}", it.name), it.id.clone())),
            );
            // Without its task, each copy of a service's volume looks like the one in use.
            all.extend(
                group
                    .volumes
                    .iter()
                    .map(|it| (format!("volume {}", it.name), String::new())),
            );
        }
        all
    };
    members(in_docker)
        .difference(&members(moved))
        .map(|(name, _)| name.clone())
        .collect()
}

async fn replace_docker(host: &SurveyedHost) -> Result<LeftVolumes, Error> {
    let mut root = "/var/lib/docker".to_owned();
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
    let script = format!("docker='{DOCKER}' marker={SOCKET_MARKER}{REPLACE_DOCKER}");
    host.connection.run("replace dockerd", &script).await?;
    Ok(LeftVolumes {
        host: host.name().to_owned(),
        directory: format!("{root}/volumes"),
    })
}
