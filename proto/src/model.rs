//! The domain model: the objects that make up a swarm, as types that enforce their rules.
//!
//! This module only parses, formats and compares. The state store holds objects ([`Service`], [`Task`], [`Node`],
//! [`Network`], [`SecretOrConfig`], [`Cluster`]), and each object's spec is the user's desired state. [`AssignmentSet`]
//! is what the leader sends to a worker. [`ControlRequest`] is what the API and the CLI send to the leader.

mod access;
mod alert;
mod assignment;
mod attachment;
mod autoscale;
mod backup_record;
mod canary;
mod certificate;
mod cidr;
mod cluster;
mod compose;
mod container;
mod container_id;
mod control_api;
mod cors;
mod cron;
mod data_job;
mod drill;
mod dry_run;
mod endpoint_options;
mod explanation;
mod floating;
mod generic_resource;
mod given_parts;
mod health_report;
mod home;
mod id;
mod image_distribution;
mod lease;
mod load_report;
mod log;
mod log_options;
mod logged_error;
mod maintenance;
mod meta;
mod middleware;
mod moves;
mod network;
mod node;
mod old_messages;
mod peers;
mod problem;
mod project;
mod recovery;
mod release;
mod route;
mod route_options;
mod route_probe;
mod route_table;
mod secret_config;
mod service;
mod service_routes;
mod task;
mod task_activity;
mod traffic_split;
mod traffic_stats;
mod tunnel;
mod verification;
mod volume;
mod volume_record;

pub use access::{AccessRequest, Actor, ActorKind, Confinement, StackPolicy, User, UserKey, UserPort};
pub use alert::{AlertChannel, AlertChannelSpec, AlertRequest, DeliveryFailure, DeliveryRetry, Silence, SilenceScope};
pub use assignment::{
    AssignmentDiff, AssignmentSet, AttachmentDiff, Drained, HostAttachment, NetworkAssignment, NetworkService,
    NetworkTask, PeerEndpoints, Revision, RouteCheck, SecretOrConfigAssignment, ServiceBackend, ServiceEndpoints,
    ServiceSet, TaskAssignment, TaskReport,
};
pub use attachment::{AttachmentAllocation, AttachmentSpec, StandaloneAttachment};
pub use autoscale::{AutoscaleSettings, Scale};
pub use backup_record::{
    Activity, ActivityOutcome, ActivityView, BackupAction, BackupRecord, BackupView, RecoveryPoint, RejectedBackups,
    RetentionHold, Standby, Switch, SwitchCause, SwitchStage,
};
pub use canary::{Canary, CanaryDeadlines, CanaryStage, Share};
pub use certificate::{AcmeOrder, Certificate, CertificateSubject, ChallengeRecord, Issued, SelfTest};
pub use cidr::{Cidr, CidrError, address_tail};
pub use cluster::{
    CaConfig, Cluster, ClusterSpec, ExternalCa, JoinTokens, NextRootCa, RaftConfig, RootCa, RootChange, Rotation,
    Sensitive,
};
pub use compose::{COMPOSE_PROJECT_LABEL, COMPOSE_SERVICE_LABEL};
pub use container::{
    BindOptions, ContainerSpec, DnsConfig, HealthCheck, Mount, MountConsistency, MountKind, MountPropagation,
    Privileges, PullCredentials, TmpfsOptions, Ulimit, VolumeOptions,
};
pub use container_id::{SHORT_ID, container_id, short_container_id};
pub use control_api::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, NodeView, Reference, Rollback, ServiceStatus,
    ServiceView, TaskFilter,
};
pub use cors::Cors;
pub use cron::{CronState, CronStatus, JobRun, RunEnd, RunOutcome, SkippedRun};
pub use data_job::{
    DataJob, DataJobAssignment, DataJobReport, DataJobReports, DataJobSuccess, DataWork, RecoveryLimits, Repository,
    SnapshotOptions, StagedCopy, Tree,
};
pub use drill::{DrillPlan, RestoreProof};
pub use dry_run::{
    DomainSurvival, Forecast, HostName, ServiceForecast, ServiceLoss, Survival, TaskChange, TaskForecast, WhatIf,
};
pub use endpoint_options::{EndpointOptionError, EndpointOptions, InterfaceSysctl};
pub use explanation::{NodeFilterResult, NodeRejection, PlacementFilter, ServiceExplanation, Stage, TaskExplanation};
pub use floating::{
    FloatingAddress, FloatingAddressView, FloatingCommandStatus, FloatingNode, FloatingRole, FloatingStatus, HoldTerms,
};
pub use generic_resource::{GenericAmount, GenericResources};
pub use given_parts::GivenParts;
pub use health_report::{
    ConnectFault, DiskFault, FailingRoute, FailureKind, FailureSummary, FillingDisk, HealthReport, MemoryKills,
    ShippingFailure, Workload,
};
pub use home::{Home, HomeView};
pub use id::{
    AlertChannelId, AttachmentId, BackupRecordId, CertificateId, ClusterId, ContainerKey, DataJobId, FloatingAddressId,
    HomeId, Id, IdError, MaintenanceRunId, MoveId, NetworkId, NodeId, ProblemId, ProjectRecordId, RevisionEntryId,
    RevisionId, SecretOrConfigId, ServiceId, SilenceId, StackPolicyId, TaskId, UserId, VolumeId, VolumeRecordId,
};
pub use image_distribution::{
    HeldImage, ImageAnswer, ImageDigest, ImageDigestError, ImageGrant, ImagePeer, ImagePlan, ImageReport, ImageRequest,
    ImageSource, KEPT_IMAGES_MAX, LocalImage, LocalImages, PEER_ATTEMPTS_MAX, PeerFault, REPORTED_IMAGES_MAX,
};
pub use lease::{LEASE, LEASE_EXPIRY};
pub use load_report::{CanaryCounts, FaultCounts, LoadReport, RequestCounts, RequestFault};
pub use log::{LogOptions, LogRequest, LogRequestId, LogResume, LogTarget};
pub use log_options::{LOG_DRIVERS, LOG_FILES_MAX, LogAddress, LogConfig, LogFormat, SyslogHeader};
pub use logged_error::LoggedError;
pub use maintenance::{MaintenancePurpose, MaintenanceRequest, MaintenanceRun, MaintenanceView, RunDriver, RunState};
pub use meta::{Labels, Meta, Timestamp, Version};
pub use middleware::{ForwardAuth, HostPause, Middleware, PathMatch, RateLimit, Redirect, SignIn, TaskTls};
pub use moves::{
    Move, MoveAssignment, MovePhase, MoveProgress, MoveReport, MoveReports, MoveRequest, MoveSubject, MoveView,
};
pub use network::{
    AddressFamilies, IpamConfig, Listening, LocalDriver, LocalNetwork, Network, NetworkDriver, NetworkSpec, PathFaults,
    PerHost, ProbedHost,
};
pub use node::{
    Availability, Departure, HostRoute, ManagerStatus, Node, NodeCertificate, NodeDescription, NodePressure, NodeSpec,
    NodeState, NodeStatus, Platform, Plugin, Reachability, Role,
};
pub use peers::{PeerTable, Peers};
pub use problem::{Announced, Problem, ProblemEnd, ProblemRecord, ProblemSubject, ProblemView};
pub use project::ProjectRecord;
pub use recovery::{
    LostData, LostDataState, LostDataView, OldNode, RecoveryAction, RecoveryMode, RecoveryView, RestoreHold,
    SwarmRecovery,
};
pub use release::{
    Condition, EntryStage, OneOff, Release, ReleaseFailure, ReleasePolicy, ReleaseTarget, RevisionEntry,
    RevisionOrigin, RevisionState, RevisionView, STACK_LABEL, StackRevision, StackSpecs,
};
pub use route::{
    PRIVATE_DOMAINS, PausedHost, ProxySettings, Route, RouteSpec, SwarmRoutes, is_host_name, normalize_path,
};
pub use route_probe::{ProbeFault, ProbeFinding, ProbeVerdict, RouteProbe};
pub use route_table::{
    CanaryRoute, HostRecord, RouteBackend, RouteDiff, RouteKey, RouteRecord, RouteTable, ServiceRecord,
};
pub use secret_config::{
    FileTarget, SecretDriver, SecretOrConfig, SecretOrConfigKind, SecretOrConfigRef, SecretOrConfigSpec,
    SecretOrConfigTarget, SensitiveBytes, TemplateDriver,
};
pub use service::{
    Endpoint, EndpointMode, EndpointSpec, FailureAction, HostBinding, LogDriver, NetworkAttachmentSpec, Placement,
    PortConfig, PortProtocol, Preference, PublishMode, ResourceLimits, ResourceReservations, Resources,
    RestartCondition, RestartPolicy, Service, ServiceMode, ServiceSpec, TaskSpec, UpdateCause, UpdateConfig,
    UpdateOrder, UpdateState, UpdateStatus, VirtualIp,
};
pub use service_routes::ServiceRoutes;
pub use shoal_syntax::label::{
    ANONYMOUS, AT_MOST_ONE, AUTOSCALE, CANARY, CONFINED, DEPENDS_ON, FAILOVER_AFTER, HOME, HOME_PATHS_ON, HOME_PREFER,
    NAMESPACES, NODE_GRACE_PERIOD, ONE_OFF_OF, PRE_START, REBALANCE, RESCHEDULE_AFTER, ROUTE, SCHEDULE,
    SCHEDULE_CONCURRENCY, SCHEDULE_MISSED, WAIT_FOR_VOLUMES,
};
pub use shoal_syntax::problem::{ChannelKind, ProblemState, Rule, Severity, SubjectKind};
pub use shoal_syntax::reason::{ErrorCode, TaskReason, UpdateReason};
pub use task::{NetworkAttachment, PortStatus, Task, TaskExit, TaskState, TaskStatus};
pub use task_activity::{MainClient, MountFault, MountFaultKind, PeerWait, TaskActivity, TaskLoad, UserCommand};
pub use traffic_split::{BURST_REQUESTS_MAX, RequestOutcome, Side, TrafficSplit};
pub use traffic_stats::{EndpointState, TaskEndpoint, TaskTraffic};
pub use tunnel::{TunnelKey, TunnelKeyError};
pub use verification::{EndpointDigest, HostState, HostVerification, Verification};
pub use volume::{
    CsiNode, CsiVolume, Publication, PublicationState, ReleasedVolumes, Topology, Volume, VolumeAccess,
    VolumeAssignment, VolumeFileSystem, VolumeInfo, VolumeOperation, VolumeOutcome, VolumeScope, VolumeSharing,
    VolumeSpec, VolumeUse,
};
pub use volume_record::{
    DataIdentities, DataIdentity, REPORTED_VOLUMES_MAX, RecordedVolume, VolumeFault, VolumeRecord, VolumeRecordView,
    VolumeReport, VolumeStorage, VolumeUser, WaitForVolumes,
};
