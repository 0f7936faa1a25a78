//! Plans that remove orphaned kernel objects.

use std::path::PathBuf;

use super::{NetworkPlan, Step};

/// This daemon's kernel objects and files that are not in the desired state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Orphans {
    /// Containers' veths.
    pub(crate) ports: Vec<String>,
    /// Bridges and tunnels.
    pub(crate) links: Vec<String>,
    pub(crate) namespaces: Vec<PathBuf>,
}

/// Removes the orphans.
pub(crate) fn orphan_removal(orphans: &Orphans) -> NetworkPlan {
    let ports = orphans
        .ports
        .iter()
        .map(|name| Step::PortRetired { name: name.clone() });
    let links = orphans
        .links
        .iter()
        .map(|name| Step::LinkRemoved { name: name.clone() });
    let namespaces = orphans
        .namespaces
        .iter()
        .map(|path| Step::NamespaceRemoved { path: path.clone() });
    NetworkPlan::on_host(ports.chain(links).chain(namespaces))
}
