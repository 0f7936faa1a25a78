//! `shoal migrate finish`: ends Docker's swarm and its daemons, once every group serves in Shoal. Deletes no volume.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use shoal_api::types::{LocalNodeState, SystemInfo};
use shoal_client::ssh::{DOCKER, quote};
use shoal_console::error::Error;
use shoal_console::streams::{note, print_line};

use super::fleet::Fleet;
use super::groups::{self, Group};
use super::inventory::Inventory;
use super::obstacles::Findings;
use super::settings::SOCKET_MARKER;
use super::{cutover, objects, secrets, state};
use crate::hosts::{Host, confirm};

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

pub(super) async fn finish(fleet: &Fleet, yes: bool) -> Result<(), Error> {
    let _lock = state::lock(fleet).await?;
    let mut records = state::load(fleet).await?;
    let has_docker = fleet.hosts.iter().any(|host| host.docker.is_some());
    if records.is_empty() && !has_docker && fleet.swarm().is_some() {
        return print_line("The move is already finished.");
    }
    if !records.iter().any(|record| record.is_finished) {
        check(fleet).await?;
        confirm(yes, "Docker's swarm and daemons will stop, and no group can go back. Continue?")?;
    }
    for record in &mut records {
        record.is_finished = true;
        record.store(fleet).await?;
    }
    let outcomes = join_all(fleet.hosts.iter().map(replace_docker)).await;
    let roots: Vec<String> = outcomes.iter().flatten().cloned().collect();
    Error::all(outcomes.into_iter().filter_map(Result::err).collect())?;
    for record in &records {
        record.remove(fleet).await?;
    }
    print_line("The move is finished, and `docker` on the hosts now reaches Shoal.")?;
    print_line("Docker's volumes are untouched. When you no longer need them, delete them with:")?;
    for (host, root) in fleet.hosts.iter().zip(roots) {
        print_line(&format!("  on {}: rm -r --one-file-system {}", host.name(), quote(&format!("{root}/volumes"))))?;
    }
    Ok(())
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
    let uncopied = inventory.configs.iter().filter(|config| !copied.contains_key(&config.spec.name));
    left.extend(uncopied.map(|config| format!("config {}", config.spec.name)));
    if !left.is_empty() {
        return Err(Error::Task {
            message: format!("these have not moved to Shoal: {}", left.join(", ")),
            hint: "move them with `shoal migrate start`, or remove them from Docker".to_owned(),
        });
    }
    let mut findings = Findings::default();
    findings.warn_of_uncopied_volumes(&inventory, &moved.iter().collect::<Vec<_>>());
    Error::all(findings.report())
}

/// Names what Docker has beyond the groups that have `moved`, including what was created since they did.
pub(super) fn left_in_docker(in_docker: &[Group], moved: &[Group]) -> Vec<String> {
    let members = |groups: &[Group]| {
        let mut all = BTreeSet::new();
        for group in groups {
            all.extend(group.services.iter().map(|it| (format!("service {}", it.name), it.id.clone())));
            all.extend(group.containers.iter().map(|it| (format!("container {}", it.name), it.id.clone())));
            // Without its task, each copy of a service's volume looks like the one in use.
            all.extend(group.volumes.iter().map(|it| (format!("volume {}", it.name), String::new())));
        }
        all
    };
    members(in_docker).difference(&members(moved)).map(|(name, _)| name.clone()).collect()
}

/// Returns Docker's data root.
async fn replace_docker(host: &Host) -> Result<String, Error> {
    let mut root = "/var/lib/docker".to_owned();
    if let Some(docker) = &host.docker {
        let info: SystemInfo = docker.get("/info", "ask dockerd").fetch().await?;
        if info.swarm.local_node_state != LocalNodeState::Inactive {
            note(&format!("{}: leaving Docker's swarm", host.name()));
            docker.post("/swarm/leave", "leave Docker's swarm").query("force", "1").done().await?;
        }
        note(&format!("{}: stopping dockerd", host.name()));
        root = info.docker_root_dir;
    }
    let script = format!("docker='{DOCKER}' marker={SOCKET_MARKER}{REPLACE_DOCKER}");
    host.connection.run("replace dockerd", &script).await?;
    Ok(root)
}
