//! Keeps track of the endpoints of standalone containers (the local scope) and of tasks (the swarm scope). An endpoint
//! is a container's network namespace, with its interfaces and host ports.
//!
//! [`Endpoints`] owns their records, the sockets that hold their host ports, and the numbers in their interfaces'
//! names. `containers` creates and removes endpoints, because that involves the other parts of the actor too.
//!
//! A removed endpoint's interfaces are *retired*: they are disabled at once, and a helper thread deletes them later. A
//! *legacy link* is Docker's `--link` on the default bridge.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use shoal_proto::model::NetworkId;

use crate::config::Tag;
use crate::executor::{Executor, is_namespace};
use crate::firewall::ReplyHook;
use crate::netlink::{Namespace, mount_namespace};
use crate::plan::{Interface, InterfaceRole, Step, return_path_plan};
use crate::ports::{self, HeldPort};
use crate::state::{EndpointRecord, StateFiles};
use crate::{AttachmentNetwork, BridgeLink, BridgeSettings, HostPort, NetworkError, NetworkScope};

/// The name of an interface has room for six hexadecimal digits of its endpoint's number.
const ENDPOINT_NUMBER_MASK: u32 = 0xff_ffff;

/// The endpoints, by container ID.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    records: BTreeMap<String, EndpointRecord>,
    held_ports: HashMap<String, Vec<HeldPort>>,
    /// A counter. Its bits in [`ENDPOINT_NUMBER_MASK`] are the number in the most recent endpoint's interface names.
    last_number: u32,
}

impl Endpoints {
    pub(super) fn get(&self, container: &str) -> Option<&EndpointRecord> {
        self.records.get(container)
    }

    /// Like [`Endpoints::get`], but fails if the container has no endpoint.
    pub(super) fn require(&self, container: &str) -> Result<&EndpointRecord, NetworkError> {
        self.get(container)
            .ok_or_else(|| NetworkError::UnknownEndpoint(container.to_owned()))
    }

    pub(super) fn count(&self) -> usize {
        self.records.len()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &EndpointRecord> {
        self.records.values()
    }

    pub(super) fn in_scope(&self, scope: NetworkScope) -> impl Iterator<Item = &EndpointRecord> {
        self.all().filter(move |record| record.scope == scope)
    }

    /// Returns the interfaces of all endpoints.
    pub(super) fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        self.all().flat_map(|record| &record.layout.interfaces)
    }

    /// Returns the addresses, of both IP families, that this host's containers have on a network.
    pub(super) fn addresses_on(&self, network: AttachmentNetwork) -> BTreeSet<IpAddr> {
        let attached = self.interfaces().filter(|interface| interface.network == network);
        attached
            .flat_map(Interface::addresses)
            .map(|cidr| cidr.address)
            .collect()
    }

    /// Returns the addresses that the managers allocated to this host's containers on an overlay network.
    pub(super) fn allocated_on_overlay(&self, id: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.interfaces()
            .filter(move |interface| is_attached_to_overlay(interface, id))
            .map(|interface| interface.address.address)
    }

    /// Returns the endpoints that are attached to an overlay network.
    pub(super) fn on_overlay(&self, id: NetworkId) -> impl Iterator<Item = &EndpointRecord> {
        self.all().filter(move |record| {
            let mut interfaces = record.layout.interfaces.iter();
            interfaces.any(|interface| is_attached_to_overlay(interface, id))
        })
    }

    /// Returns a container that is attached to a host-local network, if there is any.
    pub(super) fn user_of_local(&self, id: NetworkId) -> Option<&str> {
        let user = self.all().find(|record| record.is_on(AttachmentNetwork::Local(id)))?;
        Some(user.container_id())
    }

    /// Returns the container that already publishes this host port on an overlapping address.
    pub(super) fn container_publishing(&self, wanted: &HostPort) -> Option<&str> {
        // Port 0 asks for any free port.
        if wanted.published == 0 {
            return None;
        }
        let collides = |port: &HostPort| {
            let is_same_port = port.protocol == wanted.protocol && port.published == wanted.published;
            let addresses_overlap =
                port.host_ip.is_none() || wanted.host_ip.is_none() || port.host_ip == wanted.host_ip;
            is_same_port && addresses_overlap
        };
        let holder = self
            .all()
            .find(|record| record.endpoint.host_ports.iter().any(collides))?;
        Some(holder.container_id())
    }

    /// Returns whether a container is at either end of a legacy link.
    pub(super) fn is_linked(&self, container: &str) -> bool {
        self.records.iter().any(|(client, record)| {
            let is_client = client == container && !record.bridge_links.is_empty();
            is_client || record.bridge_links.iter().any(|link| link.container == container)
        })
    }

    /// Adds a new endpoint, with the sockets that hold its host ports.
    pub(super) fn add(&mut self, record: EndpointRecord, held_ports: Vec<HeldPort>) {
        self.held_ports.insert(record.container_id().to_owned(), held_ports);
        self.put(record);
    }

    /// Stores a container's record. The host ports that are held for it stay as they are.
    pub(super) fn put(&mut self, record: EndpointRecord) {
        self.records.insert(record.container_id().to_owned(), record);
    }

    /// Forgets an endpoint and releases its host ports.
    pub(super) fn remove(&mut self, container: &str) -> Option<EndpointRecord> {
        let record = self.records.remove(container)?;
        self.held_ports.remove(container);
        Some(record)
    }

    /// Forgets the endpoints of a scope and releases their host ports.
    pub(super) fn forget_scope(&mut self, scope: NetworkScope) {
        self.records.retain(|_, record| record.scope != scope);
        self.held_ports
            .retain(|container, _| self.records.contains_key(container));
    }

    /// Marks an endpoint as fully set up. Returns its record if that changed it, so that the caller can save it.
    pub(super) fn mark_complete(&mut self, container: &str) -> Option<&EndpointRecord> {
        let record = self.records.get_mut(container)?;
        if record.complete {
            return None;
        }
        record.complete = true;
        Some(record)
    }

    /// Replaces a container's legacy links, and returns its record if it has an endpoint.
    pub(super) fn set_bridge_links(&mut self, container: &str, links: Vec<BridgeLink>) -> Option<&EndpointRecord> {
        let record = self.records.get_mut(container)?;
        record.bridge_links = links;
        Some(record)
    }

    /// Marks all overlay interfaces as detached, after the node has left the swarm.
    pub(super) fn detach_from_overlays(&mut self) {
        for record in self.records.values_mut() {
            for interface in &mut record.layout.interfaces {
                interface.detached = matches!(interface.network, AttachmentNetwork::Overlay(_));
            }
        }
    }

    /// Returns an unused number for interface names. Numbers are reused as late as possible, so that retired interfaces
    /// have been deleted by then.
    pub(super) fn next_number(&mut self, tag: Tag) -> u32 {
        loop {
            self.last_number = self.last_number.wrapping_add(1);
            let number = self.last_number & ENDPOINT_NUMBER_MASK;
            // Until the masked number wraps, it is above all numbers in use.
            let has_wrapped = self.last_number > ENDPOINT_NUMBER_MASK;
            let has_number = |interface: &Interface| tag.endpoint_number(&interface.link) == Some(number);
            if !has_wrapped || !self.interfaces().any(has_number) {
                return number;
            }
        }
    }

    /// Mounts at `path` the namespace that a container had before it restarted, which other containers still share.
    pub(super) fn reuse_namespace(&self, previous: &Path, path: &Path, executor: &mut Executor) -> io::Result<()> {
        let namespace = Namespace::open(previous)?;
        // `previous` is the namespace of a container's process, and a privileged process can move to any namespace.
        // Refuse one that belongs to the host or to another endpoint.
        let inode = nix::sys::stat::fstat(&namespace.handle)?.st_ino;
        let container_namespaces = self.all().map(|record| record.layout.namespace.as_path());
        let host_namespaces = ["/proc/thread-self/ns/net", "/proc/1/ns/net"].map(Path::new);
        let mut in_use = container_namespaces.chain(host_namespaces);
        if in_use.any(|file| file.metadata().is_ok_and(|metadata| metadata.ino() == inode)) {
            return Err(io::Error::other("they have moved to a namespace that is in use"));
        }
        // The new interfaces get the same names as the container's old ones, which must therefore be gone first.
        executor.wait_for_retired().map_err(io::Error::other)?;
        mount_namespace(&namespace, path)
    }

    /// Adds the endpoints that an earlier run of the daemon stored for a scope.
    pub(super) fn adopt(&mut self, scope: NetworkScope, tag: Tag, stored: BTreeMap<String, EndpointRecord>) {
        for (container, record) in stored {
            for interface in &record.layout.interfaces {
                if let Some(number) = tag.endpoint_number(&interface.link) {
                    self.last_number = self.last_number.max(number);
                }
            }
            self.records.insert(container, EndpointRecord { scope, ..record });
        }
    }

    /// Reserves the host ports of the previous run's endpoints again.
    pub(super) fn restore_ports(&mut self, scope: NetworkScope) {
        for (container, record) in self.records.iter_mut().filter(|(_, record)| record.scope == scope) {
            for port in &mut record.endpoint.host_ports {
                match ports::hold(port) {
                    Ok(held) => self.held_ports.entry(container.clone()).or_default().push(held),
                    Err(error) => {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(
                            container,
                            error,
                            "another process took a host port while the daemon was stopped"
                        );
                    }
                }
            }
        }
    }

    /// Adds the rules that send ingress replies back to the forwarding host, in the endpoints that lack them. They lack
    /// them if the previous run left that job to eBPF programs, which this run does not use.
    pub(super) fn restore_return_path(
        &mut self,
        reply_hook: ReplyHook,
        files: &StateFiles,
        executor: &mut Executor,
    ) -> Result<(), NetworkError> {
        for record in self.records.values_mut().filter(|record| is_intact(record)) {
            let mut lacked_rules = false;
            for interface in &mut record.layout.interfaces {
                if let InterfaceRole::Ingress { tracks_return_path, .. } = &mut interface.role {
                    lacked_rules |= !*tracks_return_path;
                    *tracks_return_path = true;
                }
            }
            if lacked_rules {
                executor.perform(&return_path_plan(&record.layout, reply_hook))?;
                files.save_endpoint(record)?;
            }
        }
        Ok(())
    }

    /// Applies this run's `--icc` to the interfaces on a scope's bridge. Returns the steps for their bridge ports.
    pub(super) fn update_isolation(&mut self, scope: NetworkScope, settings: &BridgeSettings) -> Vec<Step> {
        let mut steps = Vec::new();
        for record in self.records.values_mut().filter(|record| record.scope == scope) {
            let isolated = !settings.inter_container || record.request.uses_bridge_as_gateway();
            for interface in &mut record.layout.interfaces {
                if interface.network == AttachmentNetwork::Bridge {
                    interface.options.isolated = isolated;
                    steps.push(interface.bridge_port());
                }
            }
        }
        steps
    }

    /// Reports interface settings and addresses that are missing inside containers. They are not restored, because the
    /// container may have changed them on purpose.
    pub(super) fn check_container_interfaces(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (container, record) in self.records.iter().filter(|(_, record)| record.complete) {
            // A namespace that cannot be entered is about to be removed.
            let snapshot = Namespace::open(&record.layout.namespace).and_then(|mut inside| inside.routes.snapshot());
            let Ok(actual) = snapshot else { continue };
            for interface in &record.layout.interfaces {
                // The container may have renamed the interface or moved it to another namespace.
                if !actual.links.contains(&interface.name()) {
                    continue;
                }
                for step in interface.container_state_steps() {
                    if actual.is_applied(&step) == Some(false) {
                        found.push(format!(
                            "reverted by container {container:.12} (restored when the container is replaced): {step}"
                        ));
                    }
                }
            }
        }
        found
    }
}

/// Returns whether the endpoint was fully created and its namespace is still mounted. A reboot loses the mount.
pub(super) fn is_intact(record: &EndpointRecord) -> bool {
    record.complete && is_namespace(&record.endpoint.netns_path)
}

fn is_attached_to_overlay(interface: &Interface, id: NetworkId) -> bool {
    !interface.detached && interface.network == AttachmentNetwork::Overlay(id)
}
