//! Plans that remove what nobody wishes any more.

use std::path::PathBuf;

use super::{NetworkPlan, Step};

/// Kernel objects and files of this daemon that no wish names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Leftovers {
    /// Containers' ports.
    pub(crate) ports: Vec<String>,
    /// Bridges and tunnels.
    pub(crate) links: Vec<String>,
    pub(crate) namespaces: Vec<PathBuf>,
}

/// Removes them.
pub(crate) fn sweep_plan(leftovers: &Leftovers) -> NetworkPlan {
    let ports = leftovers.ports.iter().map(|name| Step::PortRetired { name: name.clone() });
    let links = leftovers.links.iter().map(|name| Step::LinkRemoved { name: name.clone() });
    let namespaces = leftovers.namespaces.iter().map(|path| Step::NamespaceRemoved { path: path.clone() });
    NetworkPlan::on_host(ports.chain(links).chain(namespaces))
}
