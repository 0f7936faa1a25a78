//! The actions that the core requests. They are complete, printable data, so the *shell*, the I/O code that performs
//! them, makes no decisions. A *session* is one connection to the leader.
//!
//! There are two ordering rules, which [`WriteQueue`](crate::WriteQueue) implements. The data of `PersistAssignments`
//! and `PersistEnded` is recorded before any later action starts, and terminal task states are on disk before any later
//! `Report`. Otherwise actions run concurrently. Each `Pull`, network action and task action gets one input as its
//! result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{
    AssignmentSet, AttachmentId, AttachmentSpec, DataJobAssignment, DataJobId, DataJobReports, FloatingRole,
    HostAttachment, ImageGrant, ImagePeer, ImageReport, Labels, MoveId, MoveReports, NetworkAssignment,
    NetworkAttachment, NetworkId, NodeId, PathFaults, Peers, PortConfig, ProbedHost, PullCredentials, Revision,
    SensitiveBytes, ServiceSet, Task, TaskId, TaskReport, TaskStatus, Timestamp, Verification,
};

use crate::HookRun;

/// Identifies a pull, to match its result to its action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PullId(pub u64);

/// One thing for the shell to do. Each variant names the inputs that report its result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Persist the complete assignments. Only the last of several needs to reach the disk.
    PersistAssignments(Arc<AssignmentSet>),
    /// Persist the terminal states of all tasks, and the non-terminal states of those that a host shutdown interrupted.
    /// Only the last of several needs to reach the disk.
    PersistEnded(Arc<BTreeMap<TaskId, TaskStatus>>),
    /// Pull an image. Result: `ImageReady` or `ImageFailed`.
    Pull {
        /// Echoed by the result.
        pull: PullId,
        /// The image reference from the spec.
        image: String,
        credentials: Option<PullCredentials>,
    },
    /// Make one attempt to fetch an image from another node. Result: `ImageReady`, `ImageFailed` or `PeerUnreachable`.
    FetchImage {
        /// Echoed by the result. Successive attempts for one image have the same ID.
        pull: PullId,
        /// The image reference, which is pinned by digest.
        image: String,
        peer: ImagePeer,
    },
    /// Set the complete list of images that other nodes may fetch from this one.
    GrantImages(BTreeSet<ImageGrant>),
    /// Tell the leader which images this node has and needs. Issued only while a session is up.
    ReportImages(ImageReport),
    /// Cancel a pull or fetch that no task needs any more. Any result that still arrives is ignored.
    CancelPull { pull: PullId },
    /// Create or update a network on this host. Result: `NetworkReady` or `NetworkFailed`.
    EnsureNetwork {
        network: NetworkId,
        assignment: NetworkAssignment,
    },
    /// Remove a network from this host. Result: `NetworkRemoved` or `NetworkFailed`.
    RemoveNetwork { network: NetworkId },
    /// Set the complete list of other hosts on a network. Result: `PeersSet` or `NetworkFailed`.
    SetPeers { network: NetworkId, peers: Arc<Peers> },
    /// Set the backends of published ports, DNS names and virtual IPs. Result: `ServicesSet` or `ServicesFailed`.
    SetServices(Arc<ServiceSet>),
    /// Set the complete list of this host's floating addresses. The shell retries by itself, so there is no result.
    SetFloating {
        roles: BTreeMap<IpAddr, FloatingRole>,
        /// The addresses among them that this host announces to its neighbours.
        announced: BTreeSet<IpAddr>,
    },
    /// Probe these hosts periodically for reachability and path MTU. Result: `PathFaults`, whenever the faults change.
    Probe {
        /// The network to probe on. Without one, incoming probes are not answered either.
        network: Option<NetworkId>,
        /// The complete list of hosts to probe.
        hosts: BTreeMap<NodeId, ProbedHost>,
    },
    /// Compare the kernel state with the desired state and repair it. Result: `Verified`.
    Verify {
        /// Echoed by the result.
        number: u64,
    },
    /// Create a task's network namespace and interfaces. Result: `EndpointReady` or `OperationFailed`.
    CreateEndpoint(EndpointPlan),
    /// Create a task's container without starting it. If one already exists from before a crash, use that. Result:
    /// `ContainerCreated` or `OperationFailed`.
    CreateContainer {
        /// The complete task, with its templates expanded.
        task: Box<Task>,
        /// The image as identified by `ImageReady`.
        image: String,
        namespace: NetworkNamespace,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        joined: JoinedTasks,
        /// The container's secrets and configs.
        files: Vec<ContainerFile>,
    },
    /// Start a container. Result: `ContainerStarted` or `OperationFailed`.
    StartContainer { task: TaskId, container: String },
    /// Run the commands of `shoal.post-start`. Result: `PostStartDone`.
    RunPostStart {
        task: TaskId,
        container: String,
        run: HookRun,
    },
    /// Wait until each of these TCP ports has a listener in a task's network namespace. Result: `PortsAwaited`.
    AwaitPorts {
        task: TaskId,
        ports: BTreeSet<u16>,
        /// The timeout, after which the result names the closed ports.
        limit: Duration,
    },
    /// Send the stop signal, and kill the container after the grace period. Result: `ContainerExited` followed by
    /// `StopDone`, or `OperationFailed`.
    StopContainer {
        task: TaskId,
        container: String,
        /// The signal from the spec. If `None`, the image's is used, or else SIGTERM.
        signal: Option<String>,
        /// The time between the signal and the kill.
        grace: Duration,
        /// Run before the signal, which is sent whether or not they succeed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pre_stop: Option<HookRun>,
    },
    /// Remove a task's interfaces and namespace. Result: `EndpointRemoved` or `OperationFailed`.
    RemoveEndpoint { task: TaskId },
    /// Remove a container with its file system and logs. Result: `ContainerRemoved` or `OperationFailed`.
    RemoveContainer {
        task: TaskId,
        container: String,
        /// Whether this is the task's last container. If not, another follows and anonymous volumes are kept.
        last: bool,
    },
    /// Send task statuses to the leader. Issued only while a session is up.
    Report {
        /// Increases by one with each report. Echoed by `ReportsAcknowledged`.
        sequence: u64,
        /// At most one per task.
        reports: Vec<TaskReport>,
    },
    /// Report to the leader that this host's kernel reflects the assignments of this revision.
    Applied { revision: Revision },
    /// Report all current faults of the paths to other hosts to the leader. Issued only while a session is up.
    #[serde(rename = "TellPathFaults")]
    ReportPathFaults(PathFaults),
    /// Send the leader the complete set of overlay attachments that standalone containers request.
    #[serde(rename = "TellGuests")]
    ReportAttachments(BTreeMap<AttachmentId, AttachmentSpec>),
    /// Send the leader the result of the verification that it requested.
    #[serde(rename = "TellVerified")]
    ReportVerification(Verification),
    /// Perform a step of moving a container or volumes between hosts. Result: `Move`.
    Move { id: MoveId, step: crate::MoveStep },
    /// Send the leader the state of all moves that it has assigned in this session.
    ReportMoves(MoveReports),
    /// Begin a data job, such as a backup. Result: [`Input::DataJob`](crate::Input::DataJob).
    BeginDataJob(Arc<DataJobAssignment>),
    /// Make a data job end soon. If the job has not begun to receive its snapshot, the snapshot is refused.
    CancelDataJob(DataJobId),
    /// Keep a running backup from removing older ones, because its rules of retention have changed since it began.
    SkipRetention(DataJobId),
    /// Send the leader the state of all data jobs that it has assigned.
    ReportDataJobs(DataJobReports),
    /// Ask the leader to renew this host's lease. Issued only while a session is up. Result: `LeaseRenewed`, or none.
    RenewLease {
        /// Echoed by the result.
        number: u64,
    },
    /// Make the keeper (the container supervisor) kill all leased containers at this time, unless the deadline is
    /// extended first.
    HoldLease { until: Timestamp },
    /// Tell the leader that the host is shutting down. Issued once in each session from then on.
    AnnounceShutdown,
    /// An incremental update did not apply. Start a new session to get the full assignments.
    Resync,
    /// Deliver a `Tick` at this time. Replaces any earlier timer.
    ArmTimer { at: Timestamp },
}

/// A read-only file for a container that is never stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerFile {
    /// The absolute path in the container.
    pub path: String,
    pub uid: u32,
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    pub data: SensitiveBytes,
}

/// A task's network namespace and interfaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointPlan {
    pub task: TaskId,
    /// The interfaces on swarm networks, in order.
    pub attachments: Vec<NetworkAttachment>,
    /// The interfaces on node-local networks, which follow those on swarm networks.
    pub per_host: Vec<HostAttachment>,
    /// The spec's interface options, by network.
    pub options: BTreeMap<NetworkId, Labels>,
    /// Whether to add an interface on the gateway bridge for egress.
    pub bridge: bool,
    /// The task may connect only to other tasks.
    pub blocks_egress: bool,
    /// Ports in host mode.
    pub host_ports: Vec<PortConfig>,
    /// The upstream DNS servers. If empty, the host's are used.
    pub nameservers: Vec<String>,
}

/// Which network namespace a container gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkNamespace {
    /// The host's namespace.
    Host,
    /// The namespace of the task's endpoint.
    Endpoint,
    /// The namespace of another task, which `shoal.namespaces` names.
    Joined,
}

/// The tasks whose namespaces a container joins, by their services' names in `shoal.namespaces`.
pub type JoinedTasks = BTreeMap<String, TaskId>;

impl fmt::Display for PullId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "#{}", self.0)
    }
}

/// Formats the action on one line for logs and golden scripts. Secrets are omitted.
impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PersistAssignments(set) => write!(
                out,
                "persist {} tasks, {} networks, {} services",
                set.tasks.len(),
                set.networks.len(),
                set.services.len()
            ),
            Self::PersistEnded(ended) => write_ended(out, ended),
            Self::Pull { .. }
            | Self::FetchImage { .. }
            | Self::CancelPull { .. }
            | Self::GrantImages(_)
            | Self::ReportImages(_) => self.fmt_image(out),
            Self::EnsureNetwork { network, assignment } => {
                write!(
                    out,
                    "ensure network {network} {} vni {}",
                    assignment.subnet, assignment.vni
                )
            }
            Self::RemoveNetwork { network } => write!(out, "remove network {network}"),
            Self::SetPeers { network, peers } => {
                write!(out, "set peers of {network}:")?;
                peers
                    .values()
                    .try_for_each(|peer| write!(out, " {}{:?}", peer.host, peer.addresses))
            }
            Self::SetServices(services) => write_services(out, services),
            Self::Report { sequence, reports } => {
                write!(out, "report {sequence}:")?;
                reports
                    .iter()
                    .try_for_each(|report| write!(out, " {}", ReportText(report)))
            }
            Self::Applied { revision } => write!(out, "applied {}", revision.0),
            Self::Probe { hosts, .. } => write!(out, "probe {}", Hosts(hosts.keys())),
            Self::SetFloating { roles, announced } => write!(out, "set floating {roles:?}, announcing {announced:?}"),
            Self::Verify { number } => write!(out, "verify {number}"),
            Self::ReportVerification(Verification { number, outcome, .. }) => match outcome {
                Ok(differences) => write!(out, "report verification {number}: {} differences", differences.len()),
                Err(reason) => write!(out, "report verification {number}: {reason}"),
            },
            Self::ReportPathFaults(faults) => write_faults(out, faults),
            Self::ReportAttachments(requests) => {
                write!(out, "request attachments:")?;
                requests
                    .values()
                    .try_for_each(|request| write!(out, " {}@{}", request.container, request.network))
            }
            Self::RenewLease { number } => write!(out, "renew lease {number}"),
            Self::HoldLease { until } => write!(out, "hold lease until {} ms", until.0 / 1_000_000),
            Self::AnnounceShutdown => write!(out, "announce shutdown"),
            Self::Resync => write!(out, "resync"),
            Self::ArmTimer { at } => write!(out, "timer at {} ms", at.0 / 1_000_000),
            _ => self.fmt_task(out),
        }
    }
}

fn write_services(out: &mut fmt::Formatter<'_>, services: &ServiceSet) -> fmt::Result {
    write!(out, "set services:")?;
    for service in services.published.values() {
        write!(out, " {}", service.name)?;
        let addresses = service.backends.values().map(|backend| backend.address);
        out.debug_list().entries(addresses).finish()?;
    }
    for service in services.discovery.values() {
        write!(out, " {}@", service.name)?;
        if let Some(vip) = service.vip {
            write!(out, "{vip}")?;
        }
        let addresses = service.tasks.values().map(|task| task.address);
        out.debug_list().entries(addresses).finish()?;
    }
    Ok(())
}

fn write_endpoint(out: &mut fmt::Formatter<'_>, plan: &EndpointPlan) -> fmt::Result {
    write!(out, "create endpoint of {}:", plan.task)?;
    for attachment in &plan.attachments {
        write!(out, " {}", attachment.address)?;
    }
    for local in &plan.per_host {
        write!(out, " {} {}", local.config.driver.name(), local.name)?;
    }
    for (key, value) in plan.options.values().flatten() {
        write!(out, " {key}={value}")?;
    }
    if plan.bridge {
        write!(out, " bridge")?;
    }
    for port in &plan.host_ports {
        write!(out, " {}->{}", port.published_port, port.target_port)?;
    }
    Ok(())
}

fn write_ended(out: &mut fmt::Formatter<'_>, ended: &BTreeMap<TaskId, TaskStatus>) -> fmt::Result {
    let terminated = ended.values().filter(|status| status.state.is_terminal()).count();
    write!(out, "persist {terminated} terminated")?;
    if terminated < ended.len() {
        write!(out, ", {} interrupted", ended.len() - terminated)?;
    }
    Ok(())
}

fn write_faults(out: &mut fmt::Formatter<'_>, faults: &PathFaults) -> fmt::Result {
    let PathFaults {
        unreachable,
        daemon_away,
        low_mtu,
        bad_checksum,
        tcp_black_hole,
        tunnel_unreachable,
        on_fallback_port,
        tunnel_filtered,
        ports_in_use,
        network_error,
        ..
    } = faults;
    write!(out, "report path faults: unreachable {}", Hosts(unreachable.iter()))?;
    let others = [
        ("daemon-away", daemon_away),
        ("low-mtu", low_mtu),
        ("bad-checksum", bad_checksum),
        ("tcp-stalled", tcp_black_hole),
        ("encrypted-unreachable", tunnel_unreachable),
        ("fallback-port", on_fallback_port),
    ];
    for (fault, hosts) in others {
        if !hosts.is_empty() {
            write!(out, " {fault} {}", Hosts(hosts.iter()))?;
        }
    }
    if *tunnel_filtered {
        write!(out, " filtered")?;
    }
    let mut texts = ports_in_use.iter().chain(network_error);
    texts.try_for_each(|text| write!(out, "; {text}"))
}

impl Action {
    /// Formats the actions on images, for `Display`. Writes nothing for any other.
    fn fmt_image(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pull {
                pull,
                image,
                credentials,
            } => {
                let with = if credentials.is_some() { " with credentials" } else { "" };
                write!(out, "pull {pull} {image}{with}")
            }
            Self::FetchImage { pull, image, peer } => write!(out, "fetch {pull} {image} from {}", peer.name),
            Self::CancelPull { pull } => write!(out, "cancel pull {pull}"),
            Self::GrantImages(grants) => {
                write!(out, "grant images to {}", Hosts(grants.iter().map(|grant| &grant.node)))
            }
            Self::ReportImages(ImageReport { held, requests }) => {
                write!(out, "report images: {} requested", requests.len())?;
                if let Some(held) = held {
                    write!(out, ", {} held", held.len())?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Formats the actions on tasks, moves and data jobs, for `Display`. Writes nothing for any other.
    fn fmt_task(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateEndpoint(plan) => write_endpoint(out, plan),
            Self::CreateContainer {
                task,
                image,
                namespace,
                joined,
                files,
            } => {
                write!(out, "create container of {} from {image} in {namespace:?}", task.id)?;
                joined.values().try_for_each(|owner| write!(out, " joining {owner}"))?;
                files.iter().try_for_each(|file| write!(out, " with {}", file.path))
            }
            Self::Move { id, step } => write!(out, "move {id}: {step}"),
            Self::BeginDataJob(assignment) => {
                write!(out, "begin data job {}: {:?}", assignment.job.id, assignment.job.work)
            }
            Self::CancelDataJob(id) => write!(out, "cancel data job {id}"),
            Self::SkipRetention(id) => write!(out, "skip the retention of data job {id}"),
            Self::ReportDataJobs(reports) => write!(out, "report data jobs: {reports:?}"),
            Self::ReportMoves(reports) => write!(out, "report moves: {reports:?}"),
            Self::StartContainer { task, .. } => write!(out, "start {task}"),
            Self::AwaitPorts { task, ports, .. } => write!(out, "await ports of {task}: {ports:?}"),
            Self::RunPostStart { task, run, .. } => write!(out, "run {} commands in {task}", run.hooks.len()),
            Self::StopContainer {
                task,
                signal,
                grace,
                pre_stop,
                ..
            } => {
                let signal = signal.as_deref().unwrap_or("the image's stop signal");
                write!(out, "stop {task} with {signal} within {grace:?}")?;
                if let Some(run) = pre_stop {
                    write!(out, " after {} commands", run.hooks.len())?;
                }
                Ok(())
            }
            Self::RemoveEndpoint { task } => write!(out, "remove endpoint of {task}"),
            Self::RemoveContainer { task, last, .. } => {
                let purpose = if *last { "" } else { " to recreate it" };
                write!(out, "remove container of {task}{purpose}")
            }
            _ => Ok(()),
        }
    }
}

/// Formats the number of hosts and only the first three, because there may be a thousand.
struct Hosts<I>(I);

impl<'a, I: Iterator<Item = &'a NodeId> + Clone> fmt::Display for Hosts<I> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} hosts", self.0.clone().count())?;
        self.0.clone().take(3).try_for_each(|host| write!(out, " {host}"))
    }
}

struct ReportText<'a>(&'a TaskReport);

impl fmt::Display for ReportText<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TaskReport { task, status } = self.0;
        write!(out, "[{task} {:?}", status.state)?;
        if status.draining {
            write!(out, " draining")?;
        }
        if let Some(reason) = status.stored_reason {
            write!(out, " {reason:?}")?;
        }
        if let Some(exit) = status.exit {
            write!(out, " exit {}", exit.code)?;
        }
        if !status.error.is_empty() {
            write!(out, " \"{}\"", status.error)?;
        }
        write!(out, "]")
    }
}
