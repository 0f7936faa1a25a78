//! Finds the bind-mounted paths in which services have left data on a host that is being retired.
//!
//! Moving a task copies its volumes, but not such a path, which may also belong to a service that is global or scaled
//! to zero. So this collects the paths from every service's current and previous spec, and asks the host which have
//! files.
//!
//! The paths of a removed service are known only if it had a *home*: a node to which the managers tie a service because
//! its data is there.

use std::collections::BTreeMap;
use std::path::Path;

use shoal_api::types::{BackupStatus, ContainerSummary, Home, Mount, MountType, Node, Service};
use shoal_console::error::Error;

use crate::connection::Connection;
use crate::nodes::SERVICE_NAME_LABEL;
use crate::script;
use crate::spare::writes_to_host;

const FIND_DATA: &str = include_str!("../../scripts/find-data.sh");

/// The paths that monitoring and management services mount. They hold the host's files, so they are not searched.
const EXACT_SYSTEM_PATHS: [&str; 8] = [
    "/",
    "/etc",
    "/tmp",
    "/var",
    "/var/log",
    "/var/lib/docker",
    "/var/lib/docker/containers",
    "/var/lib/shoal",
];
/// Like [`EXACT_SYSTEM_PATHS`], but everything below these belongs to the host too.
const SYSTEM_TREES: [&str; 6] = ["/dev", "/lib", "/proc", "/run", "/sys", "/var/run"];

/// Kernel file systems and devices, which the plan does not mention.
const KERNEL_TREES: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The exceptions to [`KERNEL_TREES`]: shared memory, and the usual names of disks.
const STORAGE_PREFIXES: [&str; 8] = [
    "/dev/disk",
    "/dev/mapper",
    "/dev/md",
    "/dev/nvme",
    "/dev/sd",
    "/dev/shm",
    "/dev/vd",
    "/dev/xvd",
];

/// A read-only mount below these usually shows the host's own files, so only a writable one is searched.
const SYSTEM_TREES_IF_READ_ONLY: [&str; 8] = [
    "/bin",
    "/boot",
    "/etc",
    "/lib64",
    "/sbin",
    "/usr",
    "/var/lib/shoal",
    "/var/log",
];

/// Maps a host path to the name of a service that uses it, or once did. The name is empty for the swarm's own backups.
pub(super) type MountedPaths = BTreeMap<String, String>;

/// Lists the paths to search. In a system path, a search could not tell a service's files from the host's own.
pub(super) fn mounted_paths(
    node: &Node,
    services: &[Service],
    homes: &[Home],
    backups: &[BackupStatus],
) -> MountedPaths {
    let mut paths = collect_paths(node, services, homes, backups, |mount| {
        writes_to_host(mount) || may_read_user_data(mount)
    });
    paths.retain(|path, _| !belongs_to_host(Path::new(path)));
    paths
}

/// Lists the paths that must be either searched or named as unchecked.
pub(super) fn all_paths(node: &Node, services: &[Service], homes: &[Home], backups: &[BackupStatus]) -> MountedPaths {
    let mut paths = collect_paths(node, services, homes, backups, |mount| {
        mount.kind == Some(MountType::Bind)
    });
    paths.retain(|path, _| can_hold_data(path));
    paths
}

/// Lists the paths that the host's task containers mount. These may belong to a spec that the managers no longer have.
pub(super) fn container_paths(containers: &[ContainerSummary]) -> MountedPaths {
    let mut paths = MountedPaths::new();
    for container in containers {
        let Some(service) = container.labels.get(SERVICE_NAME_LABEL) else {
            continue;
        };
        for mount in &container.mounts {
            if mount.kind == "bind" && can_hold_data(&mount.source) {
                paths.insert(mount.source.clone(), service.clone());
            }
        }
    }
    paths
}

fn can_hold_data(path: &str) -> bool {
    let is_kernel_path = KERNEL_TREES.iter().any(|tree| Path::new(path).starts_with(tree));
    let is_storage = STORAGE_PREFIXES.iter().any(|prefix| path.starts_with(*prefix));
    (is_storage || !is_kernel_path) && !path.ends_with(".sock")
}

/// Lists the paths of the wanted mounts on any node, the backup repositories, and the paths that the managers remember
/// on this one.
fn collect_paths(
    node: &Node,
    services: &[Service],
    homes: &[Home],
    backups: &[BackupStatus],
    is_wanted: fn(&Mount) -> bool,
) -> MountedPaths {
    let mut paths = MountedPaths::new();
    for home in homes.iter().filter(|home| home.node_id == node.id) {
        paths.extend(home.paths.iter().map(|path| (path.clone(), home.service.clone())));
    }
    for service in services {
        for mount in mounts(service).filter(|mount| is_wanted(mount)) {
            let path = mount
                .source
                .replace("{{.Node.Hostname}}", &node.description.hostname)
                .replace("{{.Node.ID}}", &node.id)
                .replace("{{.Service.Name}}", &service.spec.name);
            paths.insert(path, service.spec.name.clone());
        }
    }
    for status in backups.iter().filter(|status| status.repository.starts_with('/')) {
        paths.insert(status.repository.clone(), status.service.clone());
    }
    paths
}

/// Returns the mounts of the service's current and previous spec.
fn mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    let specs = std::iter::once(&service.spec).chain(service.rollback_spec());
    let containers = specs.flat_map(|spec| &spec.task_template.container_spec);
    containers.flat_map(|container| &container.mounts)
}

fn may_read_user_data(mount: &Mount) -> bool {
    let path = Path::new(&mount.source);
    mount.kind == Some(MountType::Bind) && !SYSTEM_TREES_IF_READ_ONLY.iter().any(|tree| path.starts_with(tree))
}

fn is_exact_system_path(path: &Path) -> bool {
    EXACT_SYSTEM_PATHS.iter().any(|exact| path == Path::new(exact))
}

fn belongs_to_host(path: &Path) -> bool {
    is_exact_system_path(path) || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
}

/// The outcome of [`search`].
#[derive(Default)]
pub(super) struct FoundPaths {
    pub(super) with_data: MountedPaths,
    /// The paths on a network file system or a tmpfs, which are not searched.
    pub(super) skipped: MountedPaths,
}

/// Finds those of the paths that have files on the host. A path with a template stands for all that it may expand to.
pub(super) async fn search(connection: &Connection, paths: &MountedPaths) -> Result<FoundPaths, Error> {
    let list: String = paths
        .iter()
        .flat_map(|(path, service)| [service.as_str(), ":", path, "\n"])
        .collect();
    let script = script::render(FIND_DATA, &[]);
    let output = connection
        .run_with("look for the services' data", &script, list.as_bytes())
        .await?;
    let mut found = FoundPaths::default();
    for (service, path) in output.lines().filter_map(|line| line.split_once(':')) {
        match service.strip_prefix('?') {
            Some(service) => found.skipped.insert(path.to_owned(), service.to_owned()),
            None => found.with_data.insert(path.to_owned(), service.to_owned()),
        };
    }
    Ok(found)
}

/// Describes a value of [`MountedPaths`] for a message.
pub(super) fn describe_user(service: &str) -> String {
    if service.is_empty() {
        "the swarm's backup".to_owned()
    } else {
        format!("service {service}")
    }
}

/// Returns an error for each path that the user has not named with `--abandon`.
pub(super) fn problems(host: &str, paths: &MountedPaths, abandoned: &[String]) -> Vec<Error> {
    let mut errors = Vec::new();
    for (path, service) in paths {
        let is_abandoned = abandoned.iter().any(|named| Path::new(named) == Path::new(path));
        if !is_abandoned {
            errors.push(Error::usage(
                format!("{host} has files in {path}, which {} uses", describe_user(service)),
                format!("save what you need, and add --abandon {path}"),
            ));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_read_only_path_counts_unless_it_is_the_systems() {
        let mount = |source| json!({"Type": "bind", "Source": source, "ReadOnly": true});
        let container = json!({"Mounts": [mount("/etc/ssl"), mount("/srv/{{.Node.ID}}")]});
        let service = from_value(json!({"Spec": {"TaskTemplate": {"ContainerSpec": container}}})).unwrap();
        let paths = mounted_paths(&from_value(json!({"ID": "a"})).unwrap(), &[service], &[], &[]);
        assert_eq!(paths.keys().collect::<Vec<_>>(), ["/srv/a"]);
    }

    #[test]
    fn only_kernel_paths_and_sockets_go_unmentioned() {
        let container = json!({"Mounts": [
            {"Type": "bind", "Source": "/tmp/"},
            {"Type": "bind", "Source": "/usr/share/site", "ReadOnly": true},
            {"Type": "bind", "Source": "/proc"},
            {"Type": "bind", "Source": "/run/docker.sock"},
        ]});
        let service = from_value(json!({"Spec": {"TaskTemplate": {"ContainerSpec": container}}})).unwrap();
        let paths = all_paths(&Node::default(), &[service], &[], &[]);
        assert_eq!(paths.keys().collect::<Vec<_>>(), ["/tmp/", "/usr/share/site"]);
    }

    #[test]
    fn a_containers_paths_include_shared_memory_and_disks() {
        let mounts = ["/dev/null", "/dev/sdb", "/dev/shm/db"].map(|source| json!({"Type": "bind", "Source": source}));
        let container = from_value(json!({"Labels": {SERVICE_NAME_LABEL: "db"}, "Mounts": mounts})).unwrap();
        let paths = container_paths(&[container]);
        assert_eq!(paths.keys().collect::<Vec<_>>(), ["/dev/sdb", "/dev/shm/db"]);
    }

    #[test]
    fn the_script_expands_templates_but_no_other_patterns() {
        let script = format!(
            r#"root=$(mktemp -d) && cd "$root" && mkdir 'db 1' 'db 2' '[a]' a && touch 'db 1/f' '[a]/f' a/f
            stat() {{ echo ext4; }}
            printf '%s\n' "$@" | ({FIND_DATA})
            rm -r "$root""#
        );
        let arguments = ["-c", &script, "sh", "db:./db {{.Task.Slot}}", "web:./[a]"];
        let output = std::process::Command::new("sh").args(arguments).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "db:./db 1\nweb:./[a]\n");
    }

    #[test]
    fn the_paths_of_all_services_and_of_this_node_s_homes_count_until_they_are_named() {
        let service = |name: &str, source: &str| {
            let container = json!({"Mounts": [{"Type": "bind", "Source": source}]});
            json!({"Spec": {"Name": name, "TaskTemplate": {"ContainerSpec": container}}})
        };
        let mut agent = service("agent", "/var/log/");
        agent["PreviousSpec"] = service("agent", "/srv/old")["Spec"].take();
        let services: Vec<Service> = from_value(json!([service("global", "/srv/cache"), agent])).unwrap();
        let home = |node: &str, path: &str| json!({"Service": "removed", "NodeID": node, "Paths": [path]});
        let homes: Vec<Home> = from_value(json!([home("a", "/srv/shop/data"), home("b", "/srv/other")])).unwrap();
        let node: Node = from_value(json!({"ID": "a"})).unwrap();
        let paths = mounted_paths(&node, &services, &homes, &[]);
        assert_eq!(
            paths.keys().collect::<Vec<_>>(),
            ["/srv/cache", "/srv/old", "/srv/shop/data"]
        );
        let refused = problems("a", &paths, &["/srv/cache/".to_owned(), "/srv/old".to_owned()]);
        assert_eq!(
            refused.iter().map(Error::to_string).collect::<Vec<_>>(),
            ["a has files in /srv/shop/data, which service removed uses"]
        );
    }

    #[test]
    fn a_backup_repository_counts_if_it_is_a_path() {
        let backups = ["/srv/restic", "s3:bucket"].map(|repository| BackupStatus {
            repository: repository.to_owned(),
            ..BackupStatus::default()
        });
        let paths = mounted_paths(&Node::default(), &[], &[], &backups);
        assert_eq!(paths.keys().collect::<Vec<_>>(), ["/srv/restic"]);
    }
}
