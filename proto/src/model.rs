//! The domain: what a swarm consists of, in types that carry its rules.
//!
//! Nothing here does anything but parse, print and compare. Objects ([`Service`], [`Task`], [`Node`], [`Network`],
//! [`Payload`], [`Cluster`]) are what the store holds; specs are the user's wish inside them; [`AssignmentSet`] is what a worker is
//! told; [`ControlRequest`] is what the doors ask of the leader.

mod assignment;
mod cidr;
mod cluster;
mod container;
mod container_id;
mod control;
mod endpoint_options;
mod explanation;
mod foresight;
mod generic;
mod guest;
mod id;
mod lease;
mod log;
mod log_options;
mod meta;
mod network;
mod node;
mod payload;
mod peers;
mod schedule;
mod service;
mod task;
mod traffic;
mod tunnel;
mod verification;
mod volume;

pub use assignment::{
    AssignmentDiff, AssignmentSet, Drained, GuestDiff, HostAttachment, NetworkAssignment, NetworkService, NetworkTask,
    PayloadAssignment, PeerEndpoints, Revision, ServiceBackend, ServiceEndpoints, ServiceSet, TaskAssignment,
    TaskReport,
};
pub use cidr::{Cidr, CidrError, address_tail};
pub use cluster::{
    CaConfig, Cluster, ClusterSpec, ExternalCa, JoinTokens, RaftConfig, RootCa, RootChange, Rotation, Sensitive,
    Successor,
};
pub use container::{
    BindOptions, ContainerSpec, DnsConfig, HealthCheck, Mount, MountConsistency, MountKind, MountPropagation,
    Privileges, PullCredentials, TmpfsOptions, Ulimit, VolumeOptions,
};
pub use container_id::{SHORT_ID, container_id, short_container_id};
pub use control::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, NodeView, Reference, Rollback, ServiceStatus,
    ServiceView, TaskFilter,
};
pub use endpoint_options::{EndpointOptionError, EndpointOptions, LinkSetting};
pub use explanation::{NodeRefusal, NodeVerdict, PlacementFilter, ServiceExplanation, Stage, TaskExplanation};
pub use foresight::{
    DomainSurvival, Forecast, HostName, ServiceForecast, ServiceLoss, Survival, TaskChange, TaskForecast, WhatIf,
};
pub use generic::{GenericAmount, GenericResources};
pub use guest::{Guest, GuestPlace, GuestWish};
pub use id::{
    ClusterId, ContainerKey, GuestId, Id, IdError, NetworkId, NodeId, PayloadId, ServiceId, TaskId, VolumeId,
};
pub use lease::{AT_MOST_ONE, LEASE, LEASE_OVER};
pub use log::{LogOptions, LogRequest, LogRequestId, LogResume, LogTarget};
pub use log_options::{LOG_DRIVERS, LOG_FILES_MAX, LogAddress, LogFormat, LogWish, SyslogHeader};
pub use meta::{Labels, Meta, Timestamp, Version};
pub use network::{
    AddressFamilies, IpamConfig, Listening, LocalDriver, LocalNetwork, Network, NetworkDriver, NetworkSpec, PathFaults,
    PerHost, ProbedHost,
};
pub use node::{
    Availability, HostRoute, ManagerStatus, Node, NodeCertificate, NodeDescription, NodeSpec, NodeState, NodeStatus,
    Platform, Plugin, Reachability, Role, Shortage,
};
pub use payload::{
    FileTarget, Payload, PayloadKind, PayloadReference, PayloadSpec, PayloadTarget, SecretDriver, SensitiveBytes,
    TemplateDriver,
};
pub use peers::{PeerTable, Peers};
pub use schedule::{JobRun, LeftOut, RunEnd, RunOutcome, ScheduleOutlook, Timetable};
pub use service::{
    Endpoint, EndpointMode, EndpointSpec, FailureAction, HostBinding, LogDriver, NetworkAttachmentSpec, Placement,
    PortConfig, PortProtocol, Preference, PublishMode, ResourceLimits, ResourceReservations, Resources,
    RestartCondition, RestartPolicy, Service, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder,
    UpdateState, UpdateStatus, VirtualIp,
};
pub use task::{NetworkAttachment, PortStatus, Task, TaskExit, TaskState, TaskStatus};
pub use traffic::{EndpointState, TaskEndpoint, TaskTraffic};
pub use tunnel::{TunnelKey, TunnelKeyError};
pub use verification::{EndpointDigest, HostState, HostVerification, Verification};
pub use volume::{
    CsiNode, Publication, PublicationState, ReleasedVolumes, Topology, Volume, VolumeAccess, VolumeAssignment,
    VolumeBrief, VolumeFileSystem, VolumeInfo, VolumeOrder, VolumeOutcome, VolumeScope, VolumeSharing, VolumeSpec,
    VolumeUse,
};
