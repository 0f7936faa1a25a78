//! Executes plans: sends their steps to the kernel in order, batching them where possible.
//!
//! The executor makes no decisions. It belongs to the network thread, whose namespace counts as the host's. Invariant:
//! after a plan fails, none of its steps remain queued.
//!
//! Two helpers work in the background. The *spare pool* creates network namespaces in advance. The *reaper* flushes
//! connections and deletes *retired* interfaces, which are disabled ones that wait to be deleted together.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::libc::{EINVAL, ENOENT, EOPNOTSUPP, EXFULL};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

use super::ebpf::{FlowTable, MeshFlows, attach_reply_program};
use super::firewall::{ReplyHook, Transaction, VIP_TABLE, Vips, container_rules};
use super::limits::{PORT_WAIT, PORT_WAIT_MAX};
use super::netlink::{
    Channel, Namespace, Reaper, Rejection, RouteChannel, SparePool, TunQueue, chains, commit, generation,
    mount_namespace, translations, unmount_namespace,
};
use super::plan::{NetworkPlan, Step, StepScope};
use super::{LinkSharing, MacAddress, NetworkConfig, NetworkError, NetworkScope};

/// A placeholder for the position of a step that belongs to no plan. Nothing reads it.
const LONE_STEP_POSITION: usize = 0;

/// The netlink sockets and the helper threads that apply plans.
#[derive(Debug)]
pub(super) struct Executor {
    pub(super) routes: RouteChannel,
    firewall: Channel,
    spares: SparePool,
    reaper: Reaper,
    /// nftables sockets in container namespaces, cached because opening one takes longer than a change.
    container_sockets: HashMap<String, Channel>,
}

impl Executor {
    /// Opens the sockets in the calling thread's network namespace, and deletes the interfaces that a previous run
    /// retired.
    pub(super) fn open(config: &NetworkConfig, retired_group: u32) -> io::Result<Self> {
        let reaper = Reaper::start(retired_group)?;
        reaper.wait()?;
        Ok(Self {
            routes: RouteChannel::open(retired_group)?,
            reaper,
            firewall: Channel::open(NETLINK_NETFILTER)?,
            spares: SparePool::start(config.spare_namespaces, config.namespace_source.clone())?,
            container_sockets: HashMap::new(),
        })
    }

    /// Executes a plan. The error names the step that failed.
    pub(super) fn perform(&mut self, plan: &NetworkPlan) -> Result<(), NetworkError> {
        tracing::trace!(%plan, "executing plan");
        let mut container_namespace = None;
        let Err(failure) = self.perform_steps(plan, &mut container_namespace) else {
            return Ok(());
        };
        self.routes.reset();
        if let Some(namespace) = &mut container_namespace {
            remove_subinterfaces(namespace, plan);
        }
        Err(self.explain_failure(plan, failure))
    }

    /// Returns the most specific error for a plan that the kernel has rejected.
    fn explain_failure(&mut self, plan: &NetworkPlan, failure: Rejection) -> NetworkError {
        let failed_step = failure.position.and_then(|position| plan.steps.get(position));
        if let Some((_, Step::Veth { bridge, .. })) = failed_step
            && failure.error.raw_os_error() == Some(EXFULL)
        {
            return NetworkError::BridgeFull(bridge.clone());
        }
        // The kernel gives the same error for a VXLAN ID in use as for an existing interface, which is tolerated. A
        // clash therefore shows only in a later step, so look for one whichever step has failed.
        if let Err(clash) = self.check_vxlan_ids(plan) {
            return clash;
        }
        // The kernel binds a VXLAN interface's UDP port when it brings the interface up.
        if failure.error.kind() == ErrorKind::AddrInUse
            && let Some((_, Step::LinkUp { name })) = failed_step
            && let Some(error) = self.taken_port(name)
        {
            return error;
        }
        let step = match failed_step {
            Some((_, step)) => step.to_string(),
            None => "communicate with the kernel".to_owned(),
        };
        NetworkError::Kernel {
            step,
            source: failure.error,
        }
    }

    /// Returns the error for an interface whose UDP port is in use. Returns `None` unless it is a VXLAN interface.
    fn taken_port(&mut self, name: &str) -> Option<NetworkError> {
        let links = self.routes.links().ok()?;
        let port = links.iter().find(|link| link.name == name)?.port?;
        let holder = links
            .into_iter()
            .find(|link| link.port == Some(port) && !link.is_own_vxlan());
        Some(match holder {
            Some(link) => NetworkError::VxlanPortHeld { link: link.name, port },
            None => NetworkError::VxlanPortBound(port),
        })
    }

    /// Fails if another program's interface has the VXLAN ID and port of an interface that the plan creates.
    fn check_vxlan_ids(&mut self, plan: &NetworkPlan) -> Result<(), NetworkError> {
        for (_, step) in &plan.steps {
            if let Step::Vxlan { vni, port, .. } = step {
                for link in self.routes.links().unwrap_or_default() {
                    link.check_vxlan_clash(*vni, *port)?;
                }
            }
        }
        Ok(())
    }

    /// Returns which kernel hook can send a container's replies back to the host that forwarded the request. Tests this
    /// in a throwaway namespace.
    pub(super) fn find_reply_hook(&mut self, use_egress_hook: bool) -> io::Result<ReplyHook> {
        test_reply_hooks(&mut self.spares.take()?, use_egress_hook)
    }

    /// Creates a persistent TAP device with this MAC address, unless it exists. Returns whether it is new.
    ///
    /// A TAP device always starts with a random address, which udev may replace at any later moment. It is therefore
    /// created in a throwaway namespace, where udev does not see it, and moved here once it has its own.
    pub(super) fn create_tap(&mut self, name: &str, mac: MacAddress) -> io::Result<bool> {
        if self.routes.find_link(name)?.is_some() {
            return Ok(false);
        }
        let mut scratch = self.spares.take()?;
        scratch.within(|| TunQueue::open(name).map(drop))?;
        let set_mac = Step::Mac {
            name: name.to_owned(),
            mac,
        };
        perform_lone_step(&mut scratch, &set_mac)?;
        let host_namespace = fs::File::open("/proc/thread-self/ns/net")?;
        scratch.routes.move_link(name, &host_namespace.into())?;
        Ok(true)
    }

    /// Checks that a macvlan or ipvlan interface can be created on `parent`. Tests this in a throwaway namespace.
    pub(super) fn test_parent(&mut self, parent: &str, sharing: LinkSharing, mtu: u32) -> io::Result<()> {
        let mut scratch = self.spares.take()?;
        let link_name = "try".to_owned();
        let parent = parent.to_owned();
        let step = Step::Subinterface {
            parent,
            sharing,
            inside: link_name.clone(),
            // In an empty namespace, the first free index follows that of the loopback interface.
            index: 2,
            mac: None,
            mtu,
        };
        let result = self
            .routes
            .queue(&step, LONE_STEP_POSITION, Some(&scratch.handle))
            .and_then(|()| self.routes.flush());
        if let Err(failure) = result {
            self.routes.reset();
            return Err(failure.error);
        }
        // Delete it immediately, because an interface that uses the parent exclusively would block others.
        remove_link(&mut scratch, &link_name)
    }

    /// Waits until retired links are deleted.
    pub(super) fn wait_for_retired(&mut self) -> Result<(), NetworkError> {
        self.reaper.wait().map_err(|source| NetworkError::Kernel {
            step: "delete retired interfaces".to_owned(),
            source,
        })
    }

    /// Commits a transaction in a container's namespace, which is bind-mounted at `namespace`.
    pub(super) fn commit_inside(
        &mut self,
        container: &str,
        namespace: &Path,
        transaction: &Transaction,
    ) -> Result<(), Rejection> {
        tracing::trace!(%transaction, container, "committing");
        let done = commit(self.container_socket(container, namespace)?, transaction);
        if done.is_err() {
            // The namespace may have been recreated under the same name.
            self.container_sockets.remove(container);
        }
        done
    }

    /// Returns whether a container's namespace has a virtual IP table.
    pub(super) fn has_vip_table(&mut self, container: &str, namespace: &Path) -> io::Result<bool> {
        let socket = self.container_socket(container, namespace)?;
        Ok(chains(socket)?.iter().any(|chain| chain.table == VIP_TABLE))
    }

    /// Returns the nftables ruleset generation of a container's namespace. It changes with every change to any table.
    pub(super) fn generation_inside(&mut self, container: &str, namespace: &Path) -> io::Result<Option<u32>> {
        generation(self.container_socket(container, namespace)?)
    }

    /// Reads the translations from the virtual IP table in a container's namespace.
    pub(super) fn translations_inside(&mut self, container: &str, namespace: &Path) -> io::Result<Vips> {
        translations(self.container_socket(container, namespace)?)
    }

    /// Returns the nftables socket of a container's namespace, opening it if necessary.
    fn container_socket(&mut self, container: &str, namespace: &Path) -> io::Result<&mut Channel> {
        Ok(match self.container_sockets.entry(container.to_owned()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(slot) => slot.insert(Channel::open_inside(namespace, NETLINK_NETFILTER)?),
        })
    }

    /// Registers the eBPF UDP flow map, so that flows to deleted tasks are flushed too.
    pub(super) fn register_udp_flows(&mut self, flows: FlowTable) {
        self.reaper.register_udp_flows(flows);
    }

    /// Registers the eBPF flow table of published ports, so that it is flushed along with conntrack.
    pub(super) fn register_mesh_flows(&mut self, scope: NetworkScope, flows: MeshFlows) -> io::Result<()> {
        self.reaper.register_mesh_flows(scope, flows)
    }

    /// Closes the reaper's handles to a scope's eBPF maps, so that the kernel can free them.
    pub(super) fn release_flow_maps(&mut self, scope: NetworkScope) {
        self.reaper.release_flow_maps(scope);
    }

    /// Closes the cached socket of a container's namespace.
    pub(super) fn close_inside(&mut self, container: &str) {
        self.container_sockets.remove(container);
    }

    /// Schedules a flush of the connections to removed addresses, on the host and in these containers' namespaces.
    pub(super) fn flush_connections(
        &mut self,
        addresses: impl IntoIterator<Item = IpAddr>,
        task_namespaces: Vec<PathBuf>,
        standalone_namespaces: Vec<PathBuf>,
    ) {
        if let Err(error) = self
            .reaper
            .flush_connections(addresses, task_namespaces, standalone_namespaces)
        {
            tracing::warn!(%error, "failed to flush connections to removed addresses; they remain until they expire");
        }
    }

    /// Completes any flush of these addresses, which would otherwise end the first connections of their next owner.
    pub(super) fn finish_flush(&self, addresses: impl IntoIterator<Item = IpAddr>) -> Result<(), NetworkError> {
        if !addresses.into_iter().any(|address| self.reaper.will_flush(address)) {
            return Ok(());
        }
        self.reaper.wait().map_err(|source| NetworkError::Kernel {
            step: "flush the connections to a reused address".to_owned(),
            source,
        })
    }

    /// Schedules a flush of the UDP flows that reached the host's `ports` before they were published.
    pub(super) fn flush_untranslated(&mut self, ports: BTreeSet<u16>) {
        if let Err(error) = self.reaper.flush_untranslated(ports) {
            tracing::warn!(%error, "failed to flush UDP flows to newly published ports; they remain until they expire");
        }
    }

    /// Schedules reconnection of the UDP sockets in `namespaces` that connected to these virtual IPs while they had no
    /// backends.
    pub(super) fn reconnect_waiting(&mut self, vips: Vec<IpAddr>, namespaces: Vec<PathBuf>) {
        if let Err(error) = self.reaper.reconnect_waiting(vips, namespaces) {
            tracing::warn!(%error, "failed to reconnect sockets that were waiting for a service");
        }
    }

    /// Commits a transaction in the host's namespace.
    pub(super) fn commit(&mut self, transaction: &Transaction) -> Result<(), Rejection> {
        tracing::trace!(%transaction, "committing");
        commit(&mut self.firewall, transaction)
    }

    /// Returns the host's nftables socket, for queries.
    pub(super) fn firewall(&mut self) -> &mut Channel {
        &mut self.firewall
    }

    /// Queues or performs each step. `container_namespace` is the one that the plan has created or entered so far.
    ///
    /// Netlink steps are queued, separately for the host and for the container. A step that needs their effects flushes
    /// the queues first.
    fn perform_steps(
        &mut self,
        plan: &NetworkPlan,
        container_namespace: &mut Option<Namespace>,
    ) -> Result<(), Rejection> {
        for (position, (step_scope, step)) in plan.steps.iter().enumerate() {
            let at_step = |error: io::Error| Rejection {
                position: Some(position),
                error,
            };
            match (step, step_scope, &mut *container_namespace) {
                (Step::Setting { path, value }, ..) => {
                    self.routes.flush()?;
                    write_setting(path, value).map_err(at_step)?;
                }
                (Step::EnableIpv6Forwarding, ..) => enable_ipv6_forwarding().map_err(at_step)?,
                (Step::Namespace, ..) => *container_namespace = Some(self.spares.take().map_err(at_step)?),
                (Step::NamespaceMounted { path }, _, Some(namespace)) => {
                    self.routes.flush()?;
                    namespace.routes.flush()?;
                    mount_namespace(namespace, path).map_err(at_step)?;
                }
                (Step::EnterNamespace { path }, ..) => {
                    *container_namespace = Some(Namespace::open(path).map_err(at_step)?)
                }
                (Step::NamespaceRemoved { path }, ..) => {
                    self.routes.flush()?;
                    unmount_namespace(path).map_err(at_step)?;
                }
                (Step::Firewall(transaction), StepScope::Host, _) => {
                    commit(&mut self.firewall, transaction).map_err(|failure| at_step(failure.error))?;
                }
                (Step::Firewall(transaction), StepScope::Container, Some(namespace)) => {
                    // A netdev chain requires its device to exist.
                    self.routes.flush()?;
                    commit(&mut namespace.firewall, transaction).map_err(|failure| at_step(failure.error))?;
                }
                (Step::AwaitPort { name }, ..) => {
                    self.routes.flush()?;
                    if let Some(namespace) = container_namespace.as_mut() {
                        namespace.routes.flush()?;
                    }
                    await_port(&mut self.routes, name).map_err(at_step)?;
                }
                (Step::SettingInside { path, value }, _, Some(namespace)) => {
                    self.routes.flush()?;
                    namespace.routes.flush()?;
                    namespace.set(path, value).map_err(at_step)?;
                }
                (Step::ReplyProgram { link }, _, Some(namespace)) => {
                    self.routes.flush()?;
                    attach_reply_program_inside(namespace, link).map_err(at_step)?;
                }
                (
                    Step::SubinterfaceRemoved {
                        namespace,
                        inside: link_name,
                    },
                    ..,
                ) => remove_link_if_namespace_exists(namespace, link_name).map_err(at_step)?,
                (
                    Step::Veth {
                        inside: name, index, ..
                    }
                    | Step::Subinterface {
                        inside: name, index, ..
                    },
                    _,
                    Some(namespace),
                ) => {
                    self.routes.queue(step, position, Some(&namespace.handle))?;
                    // In a new namespace the interface's index is predictable, so later steps can be queued before it
                    // exists. Otherwise it must be created now, so that they can look it up.
                    if namespace.fresh {
                        namespace.routes.expect_link(name, *index);
                    } else {
                        self.routes.flush()?;
                    }
                }
                (step, StepScope::Host, _) => self.routes.queue(step, position, None)?,
                (step, StepScope::Container, Some(namespace)) => namespace.routes.queue(step, position, None)?,
                (_, StepScope::Container, None) => return Err(at_step(ErrorKind::InvalidInput.into())),
            }
        }
        self.routes.flush()?;
        let has_retired_ports = plan
            .steps
            .iter()
            .any(|(_, step)| matches!(step, Step::PortRetired { .. }));
        if has_retired_ports {
            self.reaper.wake()?;
        }
        if let Some(namespace) = container_namespace.as_mut() {
            namespace.routes.flush()?;
        }
        Ok(())
    }
}

/// Returns the first way of readdressing replies that works in the empty namespace `scratch`.
pub(super) fn test_reply_hooks(scratch: &mut Namespace, use_egress_hook: bool) -> io::Result<ReplyHook> {
    if use_egress_hook && kernel_accepts_rules(scratch, ReplyHook::Nftables)? {
        return Ok(ReplyHook::Nftables);
    }
    // The eBPF program only acts on a packet mark, which nftables rules set, so the rules must load too.
    if !kernel_accepts_rules(scratch, ReplyHook::Ebpf)? {
        return Ok(ReplyHook::Missing);
    }
    if let Err(error) = attach_reply_program_inside(scratch, "lo") {
        tracing::debug!(%error, "tc programs are unavailable");
        return Ok(ReplyHook::Missing);
    }
    Ok(ReplyHook::Ebpf)
}

/// Commits in `scratch` the nftables rules that a container needs with `hook`. Returns false if the kernel does not
/// support or allow them.
fn kernel_accepts_rules(scratch: &mut Namespace, hook: ReplyHook) -> io::Result<bool> {
    let tables = container_rules("lo", std::iter::empty(), hook);
    match tables.iter().try_for_each(|table| commit(&mut scratch.firewall, table)) {
        Ok(()) => Ok(true),
        Err(failure) if matches!(failure.error.raw_os_error(), Some(EOPNOTSUPP | ENOENT | EINVAL)) => Ok(false),
        // Newer kernels forbid rules that rewrite packets in a namespace that a user namespace owns.
        Err(failure) if hook == ReplyHook::Nftables && failure.error.kind() == ErrorKind::PermissionDenied => Ok(false),
        Err(failure) => Err(failure.error),
    }
}

fn attach_reply_program_inside(namespace: &Namespace, link: &str) -> io::Result<()> {
    namespace.within(|| attach_reply_program(link).map_err(io::Error::other))
}

/// Deletes the macvlan and ipvlan interfaces that a failed plan created in a new namespace, which frees their addresses
/// at once. The kernel would delete them with the namespace, but only later.
fn remove_subinterfaces(namespace: &mut Namespace, plan: &NetworkPlan) {
    if !namespace.fresh {
        return;
    }
    namespace.routes.reset();
    for (_, step) in &plan.steps {
        if let Step::Subinterface { inside: link_name, .. } = step {
            let _deleted_later = remove_link(namespace, link_name);
        }
    }
}

fn remove_link(namespace: &mut Namespace, name: &str) -> io::Result<()> {
    perform_lone_step(namespace, &Step::LinkRemoved { name: name.to_owned() })
}

fn perform_lone_step(namespace: &mut Namespace, step: &Step) -> io::Result<()> {
    let queued = namespace.routes.queue(step, LONE_STEP_POSITION, None);
    queued
        .and_then(|()| namespace.routes.flush())
        .map_err(|failure| failure.error)
}

/// Deletes an interface in the namespace mounted at `namespace`. Does nothing if the namespace is gone, as after a
/// reboot.
fn remove_link_if_namespace_exists(namespace: &Path, link_name: &str) -> io::Result<()> {
    if !is_namespace(namespace) {
        return Ok(());
    }
    remove_link(&mut Namespace::open(namespace)?, link_name)
}

/// Returns whether a namespace is bind-mounted at `path`.
pub(super) fn is_namespace(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
}

/// Polls until the bridge port is forwarding. The kernel's notification would not arrive any sooner.
fn await_port(routes: &mut RouteChannel, name: &str) -> io::Result<()> {
    let begin = Instant::now();
    while !routes.port_forwards(name)? {
        if begin.elapsed() > PORT_WAIT_MAX {
            return Err(ErrorKind::TimedOut.into());
        }
        std::thread::sleep(PORT_WAIT);
    }
    Ok(())
}

/// Returns whether this thread's namespace has IPv6. The kernel may be built or booted without it.
pub(super) fn ipv6_available() -> bool {
    Path::new(IPV6_SETTINGS).exists()
}

const IPV6_SETTINGS: &str = "/proc/sys/net/ipv6/conf";

/// Enables IPv6 forwarding. First changes `accept_ra` from 1 to 2 on every interface; otherwise the kernel would stop
/// accepting router advertisements and drop their routes.
fn enable_ipv6_forwarding() -> io::Result<()> {
    if ipv6_forwarding_enabled() {
        return Ok(());
    }
    for link in fs::read_dir(IPV6_SETTINGS)? {
        let accept_ra = link?.path().join("accept_ra");
        // The interface may have been deleted in the meantime.
        let stops_with_forwarding = fs::read_to_string(&accept_ra).is_ok_and(|current| current.trim() == "1");
        if stops_with_forwarding
            && let Err(error) = fs::write(&accept_ra, "2")
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
    }
    fs::write(Path::new(IPV6_SETTINGS).join("all/forwarding"), "1")
}

/// Returns whether IPv6 forwarding is enabled. Also true if the host has no IPv6, because there is nothing to enable.
pub(super) fn ipv6_forwarding_enabled() -> bool {
    if !ipv6_available() {
        return true;
    }
    let is_disabled = setting_is_absent_or_equals("ipv6/conf/all/forwarding", "0");
    !is_disabled
}

/// Returns whether a sysctl in this thread's namespace has the given value, or does not exist.
pub(super) fn setting_is_absent_or_equals(path: &str, value: &str) -> bool {
    match fs::read_to_string(Path::new("/proc/sys/net").join(path)) {
        Ok(current) => current.trim() == value,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Writes a sysctl in this thread's namespace unless it already has the value, because some writes reset other sysctls.
fn write_setting(path: &str, value: &str) -> io::Result<()> {
    let file = Path::new("/proc/sys/net").join(path);
    match fs::read_to_string(&file) {
        Ok(current) if current.trim() == value => Ok(()),
        // A kernel without IPv6 has no IPv6 sysctls.
        Err(error) if error.kind() == ErrorKind::NotFound && path.starts_with("ipv6/") => Ok(()),
        _ => fs::write(&file, value),
    }
}
