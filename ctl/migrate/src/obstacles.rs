//! Finds what keeps the groups from moving, and what will be different afterwards. Does no I/O.
//!
//! The hosts' own problems come from `shoal_hosts::Setup` and `settings`, and those of the specs from `admission`.

use std::path::Path;

use shoal_api::types::{
    ContainerInspect, LocalNodeState, MountPoint, MountType, NodeState, ServiceSpec, TaskState, UpdateState,
};
use shoal_hosts::Findings;
use shoal_syntax::human::byte_size;

use crate::groups::{Group, GroupService, is_anonymous, uncopied_volumes};
use crate::images;
use crate::inventory::{DockerHost, DockerService, DockerTask, Inventory};
use crate::limits::UNCOPIED_BYTES_WARNED;
use crate::translate::{BRIDGE_NAME, constrained_node};

/// Warns of the volumes that none of the groups takes along.
pub(crate) fn warn_of_uncopied_volumes(inventory: &Inventory, groups: &[&Group], findings: &mut Findings) {
    for volume in uncopied_volumes(inventory, groups) {
        let subject = format!(
            "volume {} on {} ({})",
            volume.name,
            volume.host,
            byte_size(volume.bytes)
        );
        findings.warn(
            &subject,
            "not in use there, and not copied",
            "save what you need before you delete Docker's data",
        );
    }
}

/// Checks the swarm, its hosts, and the members of `groups`.
pub(crate) fn find(inventory: &Inventory, groups: &[&Group]) -> Findings {
    let mut findings = Findings::default();
    check_swarm(inventory, &mut findings);
    inventory
        .hosts
        .iter()
        .for_each(|host| check_host(inventory, host, &mut findings));
    for member in groups.iter().flat_map(|group| &group.services) {
        inventory
            .service(&member.id)
            .into_iter()
            .for_each(|it| check_service(inventory, member, it, &mut findings));
    }
    for member in groups.iter().flat_map(|group| &group.containers) {
        let Some((host, container)) = inventory.container(&member.host, &member.id) else {
            continue;
        };
        check_container(
            host,
            container,
            &format!("container {} on {}", member.name, host.name),
            &mut findings,
        );
    }
    findings
}

fn check_swarm(inventory: &Inventory, findings: &mut Findings) {
    let Some(cluster) = &inventory.cluster else { return };
    for node in inventory
        .nodes
        .iter()
        .filter(|node| node.status.state != NodeState::Ready)
    {
        let subject = format!("node {}", node.description.hostname);
        findings.refuse(
            &subject,
            "not ready in Docker",
            "bring it back, or remove it with `docker node rm`",
        );
    }
    if cluster.spec.encryption_config.auto_lock_managers {
        let fix = "store the key that `shoal swarm unlock-key` prints on a manager, before one restarts";
        findings.warn("the swarm", "Shoal's managers will be locked too, with a new key", fix);
    }
    if !cluster.spec.ca_config.external_cas.is_empty() {
        let fix = "afterwards, run `shoal swarm ca --rotate` with your CA";
        findings.warn(
            "the swarm",
            "Shoal starts with its own CA instead of the external one",
            fix,
        );
    }
}

fn check_host(inventory: &Inventory, host: &DockerHost, findings: &mut Findings) {
    if host
        .info
        .security_options
        .iter()
        .any(|option| option.contains("name=userns"))
    {
        let fix = "copy its data by hand, with the owners shifted back, to a swarm from `shoal swarm create`";
        findings.refuse(
            &host.name,
            "dockerd uses userns-remap, which shifts the owners of all files",
            fix,
        );
    }
    if host.info.http_proxy.contains('@') || host.info.https_proxy.contains('@') {
        let fix = "unless Docker's daemon.json has it, set proxies in /etc/shoal/daemon.json";
        findings.warn(&host.name, "dockerd hides the password of its proxy", fix);
    }
    let is_node = inventory.nodes.iter().any(|node| node.id == host.info.swarm.node_id);
    if !is_node && (inventory.cluster.is_some() || host.info.swarm.local_node_state != LocalNodeState::Inactive) {
        let fix = "check `docker node ls`, and name the right host with --ssh NODE=DESTINATION";
        findings.refuse(&host.name, "its dockerd is not a working node of this swarm", fix);
    }
    for volume in host.volumes.values() {
        if volume
            .options
            .iter()
            .filter_map(|options| options.get("device"))
            .any(|path| is_in_a_volume(host, path))
        {
            let problem = "its device is in another volume, and stays behind when that is copied";
            findings.refuse(
                &format!("volume {} on {}", volume.name, host.name),
                problem,
                "mount that volume instead",
            );
        }
    }
    for network in host.networks.iter().filter(|it| it.options.contains_key(BRIDGE_NAME)) {
        if crate::translate::network(network).is_some() {
            let fix = "update the firewall rules that name it";
            findings.warn(
                &format!("network {}", network.name),
                "its bridge gets another interface name",
                fix,
            );
        }
    }
}

fn check_service(inventory: &Inventory, member: &GroupService, docker: &DockerService, findings: &mut Findings) {
    let DockerService { service, tasks, .. } = docker;
    let ServiceSpec {
        mode,
        task_template: task,
        ..
    } = &service.spec;
    let subject = &format!("service {}", member.name);
    let replicas = mode.replicated.as_ref().and_then(|replicated| replicated.replicas);
    let update = service.update_status.as_ref().and_then(|status| status.state);
    if matches!(update, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
        findings.refuse(
            subject,
            "an update is in progress",
            "wait until it ends, or roll it back",
        );
    }
    if mode.replicated_job.is_some() || mode.global_job.is_some() {
        if !member.is_completed {
            findings.refuse(
                subject,
                "the job is running, and would start again",
                "wait until it ends, or remove it",
            );
        }
    } else if !member.is_completed && replicas != Some(0) && tasks.iter().all(|task| task.state != TaskState::Running) {
        let fix = "repair it, remove it, or scale it to 0";
        findings.warn(
            subject,
            "no task runs, and its group goes back to Docker unless one does in Shoal",
            fix,
        );
    }
    if task
        .placement
        .iter()
        .flat_map(|it| &it.constraints)
        .any(|constraint| constrained_node(constraint).is_some())
    {
        findings.warn(
            subject,
            "the nodes get new IDs",
            "constrain node.hostname instead of node.id in its file",
        );
    }
    let Some(container) = &task.container_spec else { return };
    if container
        .mounts
        .iter()
        .any(|mount| mount.kind == Some(MountType::Cluster))
    {
        let fix = "remove the service, and create it and its volume in Shoal afterwards";
        findings.refuse(subject, "a cluster volume cannot change its swarm", fix);
    }
    for field in [".Node.ID", ".Service.ID"] {
        if container.mounts.iter().any(|mount| mount.source.contains(field)) {
            let fix = "name it after .Node.Hostname or .Service.Name instead, and move its data there";
            findings.refuse(subject, format!("a mount is named after {field}, which changes"), fix);
        }
    }
    let names_slot = container.mounts.iter().any(|mount| mount.source.contains(".Task.Slot"));
    if names_slot && member.slots.keys().any(|slot| *slot > replicas.unwrap_or(u64::MAX)) {
        let problem = "its mounts are named after slots, and Shoal would close the gaps between their numbers";
        findings.refuse(
            subject,
            problem,
            "scale it up to its highest slot, which `docker service ps` shows",
        );
    }
    let newest = images::holders(inventory, &container.image)
        .map(|(_, image)| image)
        .max_by_key(|it| it.created);
    let differs = |task: &DockerTask| task.state == TaskState::Running && newest.is_some_and(|it| it.id != task.image);
    if tasks.iter().any(differs) && images::has_one_architecture(inventory, &container.image) {
        let problem = format!(
            "a task runs an older image than the newest {}, which Shoal will run",
            container.image
        );
        findings.warn(
            subject,
            problem,
            "to keep the older one, give it the tag again on every host",
        );
    }
    for task in tasks {
        let Some(host) = inventory.host(&task.host) else {
            continue;
        };
        check_binds(host, &task.mounts, subject, findings);
        for mount in task
            .mounts
            .iter()
            .filter(|mount| mount.kind == "volume" && is_anonymous(&mount.name))
        {
            let problem = format!(
                "its anonymous volume at {} would be deleted, as in an update",
                mount.destination
            );
            let fix = "move that data to a named volume, or mount a tmpfs there if it is not needed";
            let usage = host
                .volumes
                .get(&mount.name)
                .and_then(|volume| volume.usage_data.as_ref());
            if !member.is_completed && usage.is_some_and(|usage| usage.size > UNCOPIED_BYTES_WARNED) {
                findings.refuse(subject, problem, fix);
            } else {
                findings.warn(subject, problem, fix);
            }
        }
    }
}

fn check_container(host: &DockerHost, container: &ContainerInspect, subject: &str, findings: &mut Findings) {
    if container.host_config.auto_remove {
        findings.refuse(
            subject,
            "Docker removes it when it stops, so it could not go back",
            "stop it first",
        );
    }
    if container.state.paused {
        findings.refuse(subject, "paused", "run `docker unpause` or `docker stop`");
    }
    for (name, endpoint) in &container.network_settings.networks {
        let is_fixed = endpoint
            .ipam_config
            .iter()
            .any(|it| !it.ipv4_address.is_empty() || !it.ipv6_address.is_empty());
        if is_fixed
            && host
                .networks
                .iter()
                .any(|network| network.name == *name && network.driver == "bridge")
        {
            let problem = format!("a fixed address on bridge {name}, whose subnet Docker keeps during the move");
            findings.refuse(
                subject,
                problem,
                "create it again without the address, and use its name instead",
            );
        }
    }
    if container.size_rw.is_some_and(|bytes| bytes > UNCOPIED_BYTES_WARNED) {
        let fix = "if `docker diff` shows data that you need, put it in a volume first";
        findings.warn(
            subject,
            "the files that it has written outside of volumes are not copied",
            fix,
        );
    }
    check_binds(host, &container.mounts, subject, findings);
}

fn is_in_a_volume(host: &DockerHost, path: &str) -> bool {
    let below = Path::new(path).strip_prefix(Path::new(&host.info.docker_root_dir).join("volumes"));
    below.is_ok_and(|below| below.iter().next().is_some())
}

fn check_binds(host: &DockerHost, mounts: &[MountPoint], subject: &str, findings: &mut Findings) {
    for mount in mounts.iter().filter(|mount| mount.kind == "bind") {
        let source = Path::new(&mount.source);
        if source.ends_with("docker.sock") {
            let fix = "if it deploys, scales or restarts anything, stop it until the move is finished";
            findings.warn(
                subject,
                "uses Docker's socket, and will get Shoal's at the same path",
                fix,
            );
        } else if ["/run", "/var/run"]
            .iter()
            .any(|directory| source == Path::new(directory))
        {
            let fix = "if it uses docker.sock there, restart it after `shoal migrate finish`";
            findings.warn(
                subject,
                format!("mounts {}, which has Docker's socket", mount.source),
                fix,
            );
        } else if is_in_a_volume(host, &mount.source) {
            let problem = format!("mounts {}, which stays behind when the volume is copied", mount.source);
            findings.refuse(subject, problem, "mount the volume by its name");
        } else if !host.info.docker_root_dir.is_empty() && source.starts_with(&host.info.docker_root_dir) {
            let fix = "afterwards, read logs through the socket, and mount volumes by name";
            findings.warn(
                subject,
                format!("mounts {}, which Shoal does not write to", mount.source),
                fix,
            );
        }
    }
}
