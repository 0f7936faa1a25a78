//! Plans a container's namespaces, which are identified by their `CLONE_NEW*` flags.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::path::require_absolute;
use crate::failure::Failure;
use crate::limits::ID_RANGES_MAX;
use crate::spec::{ContainerId, IdMappings, IdRange, Namespace, Namespaces, NetworkNamespace, UserNamespace};

/// The namespaces to create and to join. All others are inherited.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct NamespacePlan {
    pub(crate) new: i32,
    pub(crate) joins: Vec<(i32, JoinSource)>,
    /// The namespaces whose settings, such as sysctls, the plan changes. Joining one of these by a path that leads to
    /// the runtime's own namespace is refused, because the change would affect the host.
    pub(crate) modified: i32,
    /// The user namespace, which is in neither `new` nor `joins`. It owns the new namespaces.
    pub(crate) user: Option<UserPlan>,
    /// The content of `timens_offsets` for a new time namespace.
    pub(crate) time_offsets: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinSource {
    /// A running container of the keeper.
    Container(ContainerId),
    Path(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserPlan {
    /// The namespace to join. If unset, one is created.
    pub(crate) path: Option<PathBuf>,
    /// May be empty for a joined namespace.
    pub(crate) mappings: IdMappings,
}

impl NamespacePlan {
    pub(super) fn of(namespaces: &Namespaces) -> Result<Self, Failure> {
        let user = namespaces.user.as_ref().map(UserPlan::of).transpose()?;
        let mut plan = Self {
            new: libc::CLONE_NEWNS,
            user,
            ..Self::default()
        };
        match &namespaces.network {
            NetworkNamespace::Host => {}
            NetworkNamespace::New => plan.new |= libc::CLONE_NEWNET,
            NetworkNamespace::Path(path) => {
                plan.joins.push((
                    libc::CLONE_NEWNET,
                    JoinSource::Path(require_absolute("namespaces.network", path)?),
                ));
            }
            NetworkNamespace::Container(id) => plan.joins.push((libc::CLONE_NEWNET, JoinSource::Container(id.clone()))),
        }
        let other_namespaces = [
            (libc::CLONE_NEWPID, &namespaces.pid),
            (libc::CLONE_NEWIPC, &namespaces.ipc),
            (libc::CLONE_NEWUTS, &namespaces.uts),
            (libc::CLONE_NEWCGROUP, &namespaces.cgroup),
        ];
        for (flag, namespace) in other_namespaces {
            match namespace {
                Namespace::New => plan.new |= flag,
                Namespace::Host => {}
                Namespace::Container(id) => plan.joins.push((flag, JoinSource::Container(id.clone()))),
            }
        }
        // The root of a user namespace cannot mount /proc, /dev/mqueue or /sys for the host's PID, IPC or network
        // namespace. A container in a user namespace therefore cannot share those three with the host.
        let required = [libc::CLONE_NEWPID, libc::CLONE_NEWIPC, libc::CLONE_NEWNET];
        let shared_with_host = required.into_iter().find(|flag| plan.entered() & flag == 0);
        if plan.user.is_some()
            && let Some(shared) = shared_with_host
        {
            return Err(Failure::invalid(
                format!("namespaces.{}", namespace_name(shared)),
                "host",
                "a container in a user namespace cannot share it; use --userns=host",
            ));
        }
        Ok(plan)
    }

    /// Returns the namespaces that are new or joined, except for the user namespace.
    pub(crate) fn entered(&self) -> i32 {
        self.joins.iter().fold(self.new, |flags, (flag, _)| flags | flag)
    }

    /// Returns the namespaces to clone the child with. With a user namespace, the child creates all of them later.
    pub(crate) fn clone_flags(&self) -> i32 {
        let at_clone = libc::CLONE_NEWPID | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS | libc::CLONE_NEWNET;
        if self.user.is_some() { 0 } else { self.new & at_clone }
    }

    /// Returns the existing PID namespace to clone the child in, if the container joins one and has no user namespace.
    pub(crate) fn clone_in(&self) -> Option<&JoinSource> {
        if self.user.is_some() {
            return None;
        }
        let found = self.joins.iter().find(|(flag, _)| *flag == libc::CLONE_NEWPID);
        found.map(|(_, source)| source)
    }

    /// Returns the host's UID and GID of the user namespace's root, if they are known.
    pub(crate) fn root_ids(&self) -> Option<(u32, u32)> {
        self.user.as_ref()?.mappings.to_host(0, 0)
    }
}

impl UserPlan {
    pub(crate) fn of(user: &UserNamespace) -> Result<Self, Failure> {
        check_root_mappings("namespaces.user.mappings", &user.mappings)?;
        Ok(Self {
            path: Some(require_absolute("namespaces.user.path", &user.path)?),
            mappings: user.mappings.clone(),
        })
    }
}

/// Validates the mappings of a container's user namespace, whose root sets the container up.
pub(super) fn check_root_mappings(field: &str, mappings: &IdMappings) -> Result<(), Failure> {
    check_mappings(field, mappings)?;
    match mappings.to_host(0, 0) {
        Some(_) => Ok(()),
        None => Err(Failure::invalid(
            field,
            id_map(&mappings.uids).trim(),
            "map the container's UID 0 and GID 0",
        )),
    }
}

/// Validates ID mappings by the kernel's rules, because the kernel's EINVAL does not name the problem.
pub(super) fn check_mappings(field: &str, mappings: &IdMappings) -> Result<(), Failure> {
    for ranges in [&mappings.uids, &mappings.gids] {
        if !(1..=ID_RANGES_MAX).contains(&ranges.len()) {
            let remedy = format!("specify 1 to {ID_RANGES_MAX} ranges each of UIDs and GIDs");
            return Err(Failure::invalid(field, format!("{} ranges", ranges.len()), remedy));
        }
        for (index, range) in ranges.iter().enumerate() {
            let fits = range.size > 0 && range.container.max(range.host).checked_add(range.size).is_some();
            if !fits || ranges[..index].iter().any(|earlier| ranges_overlap(range, earlier)) {
                let remedy = "use ranges that are not empty, do not overlap and end below 4294967295";
                return Err(Failure::invalid(field, id_map(&[*range]).trim(), remedy));
            }
        }
    }
    Ok(())
}

/// Returns whether two ranges share an ID in the container or on the host. Both must end within `u32`.
fn ranges_overlap(a: &IdRange, b: &IdRange) -> bool {
    let in_container = a.container < b.container + b.size && b.container < a.container + a.size;
    let on_host = a.host < b.host + b.size && b.host < a.host + a.size;
    in_container || on_host
}

/// Returns the content of `uid_map` or `gid_map`.
pub(crate) fn id_map(ranges: &[IdRange]) -> String {
    ranges
        .iter()
        .map(|range| format!("{} {} {}\n", range.container, range.host, range.size))
        .collect()
}

/// Returns a namespace's name in `/proc/PID/ns`.
pub(crate) fn namespace_name(flag: i32) -> &'static str {
    NAMES
        .iter()
        .find(|(known, _)| *known == flag)
        .map_or("user", |(_, name)| name)
}

impl fmt::Display for NamespacePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            writeln!(f, "user namespace {:?} with root {:?}", user.path, self.root_ids())?;
        }
        for (_, name) in NAMES.iter().filter(|(flag, _)| self.new & flag != 0) {
            writeln!(f, "namespace {name} new")?;
        }
        for (flag, source) in &self.joins {
            writeln!(f, "namespace {} {source:?}", namespace_name(*flag))?;
        }
        Ok(())
    }
}

/// Every kind of namespace but the user namespace, which a plan holds separately.
const NAMES: [(i32, &str); 7] = [
    (libc::CLONE_NEWPID, "pid"),
    (libc::CLONE_NEWIPC, "ipc"),
    (libc::CLONE_NEWUTS, "uts"),
    (libc::CLONE_NEWCGROUP, "cgroup"),
    (libc::CLONE_NEWNET, "net"),
    (libc::CLONE_NEWNS, "mnt"),
    (libc::CLONE_NEWTIME, "time"),
];
