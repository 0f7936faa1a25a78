//! Declares the format version that each request, Raft write and assignment requires of the nodes that read it.
//!
//! A value requires a newer version if an older node would fail to decode it, or would drop a field that changes its
//! meaning. Require the newer version only when the new field is set, so that mixed swarms can still use everything
//! else.
//!
//! The compiler catches a new variant of `ControlRequest` or `Write`, and a new field of a struct that is destructured
//! here or listed in `fields`. It does not catch what `..` or `_` matches, such as a new field of a request or a new
//! variant of `AccessRequest`.

mod fields;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AccessRequest, Activity, AlertChannelSpec, AlertRequest, AssignmentDiff, BackupAction, BackupRecord, ChannelKind,
    Cluster, ClusterSpec, ContainerSpec, ControlRequest, DataWork, EndpointOptions, Labels, MountKind, NetworkSpec,
    NodeSpec, Privileges, ProxySettings, Release, ReleasePolicy, ReleaseTarget, Resources, Rollback, Route,
    SecretOrConfigRef, SecretOrConfigSpec, SecretOrConfigTarget, Service, ServiceMode, ServiceSpec, Task, TaskSpec,
    TmpfsOptions, VolumeSpec, WaitForVolumes,
};
use shoal_syntax::access::{Allowance, Allowances};
use shoal_syntax::host_access::HostAccess;
use shoal_syntax::label::{self, Label, Object};

use super::{Tables, Write};
use crate::ObjectKey;
use crate::labels::ACME_PREFIX;
use crate::labels::backups::{is_manual, is_requested};
use crate::labels::network_options::{encrypts_by_default, is_encrypted_by_yaml_boolean};
use crate::labels::routes::effective_routes;

const V1: FormatVersion = FormatVersion::V1;
const V3: FormatVersion = FormatVersion::V3;
const V4: FormatVersion = FormatVersion::V4;
const V5: FormatVersion = FormatVersion::V5;
const V6: FormatVersion = FormatVersion::V6;
const V7: FormatVersion = FormatVersion::V7;
const V8: FormatVersion = FormatVersion::V8;
const V9: FormatVersion = FormatVersion::V9;
const V10: FormatVersion = FormatVersion::V10;
const V11: FormatVersion = FormatVersion::V11;
const V12: FormatVersion = FormatVersion::V12;
const V13: FormatVersion = FormatVersion::V13;
const V14: FormatVersion = FormatVersion::V14;
const V15: FormatVersion = FormatVersion::V15;
const V16: FormatVersion = FormatVersion::V16;
const V17: FormatVersion = FormatVersion::V17;

/// Returns the newest version that the labels of an object require. Each known label has a row in the table of
/// [`label`], from which `column` picks the version for managers or the one for workers.
fn for_labels(labels: &Labels, object: Object, column: fn(&Label) -> u32) -> FormatVersion {
    let rows = labels
        .keys()
        .filter_map(|key| label::find(key))
        .filter(|row| row.objects.contains(&object));
    rows.map(column).max().map_or(V1, FormatVersion)
}

/// Returns the newest of the versions whose condition holds.
fn newest(cases: &[(bool, FormatVersion)]) -> FormatVersion {
    cases
        .iter()
        .filter(|(holds, _)| *holds)
        .map(|(_, version)| *version)
        .fold(V1, Ord::max)
}

/// The version that the managers need for a service's labels.
fn for_service_labels(spec: &ServiceSpec) -> FormatVersion {
    let always_waits = WaitForVolumes::from_labels(&spec.labels) == Ok(Some(WaitForVolumes::Always));
    let routes = effective_routes(spec);
    let for_values = newest(&[
        (routes.has_new_syntax, V16),
        // An older leader would refuse `manual`.
        (is_manual(&spec.labels), V12),
        // An older leader would take `always` for `false`.
        (always_waits, V6),
    ]);
    let for_container = for_labels(&spec.task.container.labels, Object::Container, |row| row.manager_format);
    for_labels(&spec.labels, Object::Service, |row| row.manager_format)
        .max(for_container)
        .max(for_values)
}

/// The version that the managers need for the swarm's labels.
fn for_swarm_labels(tables: &Tables, labels: &Labels) -> FormatVersion {
    // Ignore the route options that are stored with the same value already. An earlier version of Shoal stored them
    // without acting on them, and every update of the swarm repeats them.
    let stored = |key: &String| tables.cluster().and_then(|cluster| cluster.spec.labels.get(key));
    let labels = &mut labels.clone();
    labels.retain(|key, value| !key.starts_with(label::ROUTE_OPTION_PREFIX) || stored(key) != Some(value));
    let sets_wait_policy = matches!(WaitForVolumes::from_labels(labels), Ok(Some(_)));
    let configures_routes = labels
        .keys()
        .any(|key| key.starts_with(ProxySettings::PREFIX) || key.starts_with(ACME_PREFIX));
    let sets_route_defaults = labels.keys().any(|key| key.starts_with(label::ROUTE_OPTION_PREFIX));
    let for_values = newest(&[
        (sets_route_defaults, V16),
        (is_manual(labels), V12),
        (is_requested(labels), V9),
        // An older leader would store a misplaced or misspelled label unchecked.
        (configures_routes, V8),
        // An older leader would ignore the default for waiting.
        (sets_wait_policy, V6),
    ]);
    for_labels(labels, Object::Swarm, |row| row.manager_format).max(for_values)
}

/// The version that the managers need for the writes that a request causes.
pub(crate) fn for_request(tables: &Tables, request: &ControlRequest) -> FormatVersion {
    use ControlRequest as Request;
    match request {
        Request::RunTask { one_off, .. } => {
            if one_off.fresh_volumes {
                // An older leader would give the task the service's own volumes.
                V17
            } else if !one_off.command.is_empty() {
                // An older leader would run the service's entrypoint.
                V13
            } else {
                V7
            }
        }
        Request::GetProjectDirectories { .. } | Request::SetProjectDirectories { .. } => V17,
        Request::GetMaintenance | Request::Maintain { .. } => V17,
        Request::GetRecovery | Request::Recover { .. } => V17,
        Request::ListLocalImages => V17,
        Request::PauseHost { .. } => V16,
        Request::GetFloating => V15,
        Request::ListProblems { .. } | Request::ListAlerts => V14,
        Request::Alert { request } => match &**request {
            AlertRequest::AddChannel(spec) => for_channel(spec),
            _ => V14,
        },
        Request::ListHomes { .. } | Request::ForgetHome { .. } => V13,
        Request::Release { release } | Request::CheckRelease { release } => for_release(release),
        Request::PromoteService { .. } => V11,
        Request::Access { request } => match &**request {
            AccessRequest::Allow { allowances, .. } => for_allowances(allowances),
            // An older leader would treat every client as an administrator.
            _ => V10,
        },
        Request::RequestBackupAction {
            request: BackupAction::Drill { .. },
            ..
        } => V17,
        Request::ListBackupRecords { .. } | Request::RequestBackupAction { .. } => V9,
        Request::PutCertificate { .. } | Request::RemoveCertificate { .. } => V8,
        Request::UpdateCluster { spec, .. } => for_cluster(spec).max(for_swarm_labels(tables, &spec.labels)),
        // An older leader would store the label, and start the node's tasks elsewhere without their data.
        Request::UpdateNode { spec, .. } if label::boolean(&spec.labels, label::MAINTENANCE) == Ok(Some(true)) => V15,
        Request::UpdateNode { spec, .. } => for_node(spec),
        Request::CreateService { spec } => for_requested_service(spec),
        Request::UpdateService { spec, rollback, .. } => match rollback {
            // An older leader would restore the old secrets.
            Rollback::KeepSecrets => V12,
            Rollback::No | Rollback::Previous => for_requested_service(spec),
        },
        Request::CreateNetwork { spec } => for_network(spec),
        Request::CreateSecretOrConfig { spec, .. } | Request::UpdateSecretOrConfig { spec, .. } => {
            for_secret_or_config(spec)
        }
        Request::CreateVolume { spec } => for_volume(spec),
        // An older leader cannot decode these.
        Request::CreateMove { .. }
        | Request::DrainWithVolumes { .. }
        | Request::CancelMove { .. }
        | Request::ListMoves
        | Request::GetMove { .. } => V5,
        Request::ListVolumeRecords | Request::ForgetVolume { .. } => V6,
        Request::ListRevisions { .. } | Request::RemoveRevisions { .. } | Request::StartTask { .. } => V7,
        Request::UpdateVolume { .. }
        | Request::ReportVolume { .. }
        | Request::RemoveNode { .. }
        | Request::RemoveService { .. }
        | Request::RemoveNetwork { .. }
        | Request::RemoveSecretOrConfig { .. }
        | Request::RemoveVolume { .. } => V1,
        // These write nothing.
        Request::GetCluster
        | Request::ListNodes
        | Request::GetNode { .. }
        | Request::ListServices
        | Request::GetService { .. }
        | Request::ListTasks { .. }
        | Request::GetTask { .. }
        | Request::ExplainTask { .. }
        | Request::ExplainService { .. }
        | Request::CheckService { .. }
        | Request::ListEndpoints { .. }
        | Request::ListNetworks
        | Request::GetNetwork { .. }
        | Request::VerifyNetworks
        | Request::Plan { .. }
        | Request::Survive { .. }
        | Request::FindKeptImage { .. }
        | Request::ListSecretsOrConfigs { .. }
        | Request::GetSecretOrConfig { .. }
        | Request::ListVolumes
        | Request::ListVolumeOperations => V1,
    }
}

/// The version that the managers need to create or update a service with this spec.
fn for_requested_service(spec: &ServiceSpec) -> FormatVersion {
    // An older leader would schedule the tasks on nodes that ignore the labels.
    let for_all_labels = for_host_access(&spec.task.container).max(for_service_labels(spec));
    for_service(spec).max(for_all_labels)
}

/// The version that the managers need for a stack's allowances.
fn for_allowances(allowances: &Allowances) -> FormatVersion {
    // An older leader would read the catch-all host as permission for every host.
    let has_catch_all = allowances
        .get(&Allowance::Host)
        .is_some_and(|hosts| hosts.contains(Route::CATCH_ALL));
    if has_catch_all || allowances.contains_key(&Allowance::ForwardAuth) {
        V16
    } else {
        V10
    }
}

fn for_release(release: &Release) -> FormatVersion {
    let for_policy = for_policy(&release.policy);
    let ReleaseTarget::Specs(specs) = &release.target else {
        return for_policy;
    };
    let steps = || specs.services.iter().flat_map(|(_, steps)| steps);
    let has_command = steps().any(|step| !step.command.is_empty());
    let has_fresh_volumes = steps().any(|step| step.fresh_volumes);
    let for_options = newest(&[
        (has_fresh_volumes, V17),
        (has_command, V13),
        (!specs.external_volumes.is_empty(), V13),
        (!specs.recreate.is_empty(), V13),
    ]);
    let for_services = specs
        .services
        .iter()
        .map(|(spec, _)| for_service(spec).max(for_service_labels(spec)));
    for_services.fold(for_policy.max(for_options), Ord::max)
}

/// The version that a manager needs to apply a write. The first matching arm wins, so the arms of one kind of object go
/// from the newest version to the oldest.
pub(crate) fn for_write(write: &Write) -> FormatVersion {
    match write {
        Write::Cluster { object, .. } => for_stored_cluster(object),
        Write::Service { object, .. } => for_stored_service(object),
        Write::ProjectRecord { .. } | Write::MaintenanceRun { .. } => V17,
        Write::FloatingAddress { object, .. } if object.is_released || !object.terms.is_default() => V17,
        Write::FloatingAddress { .. } => V15,
        Write::ProblemRecord { .. } | Write::Silence { .. } => V14,
        Write::AlertChannel { object, .. } => for_channel(&object.spec),
        Write::Home { .. } => V13,
        Write::User { .. } => V10,
        Write::StackPolicy { object, .. } => for_allowances(&object.allowed),
        Write::Certificate { object, .. } if object.challenge_record.is_some() => V16,
        Write::Certificate { .. } => V8,
        Write::Node { object, .. } if object.has_recorded_volumes => V6,
        Write::Node { object, .. } => for_node(&object.spec),
        Write::VolumeRecord { object, .. } if object.identity.is_some() => V12,
        Write::VolumeRecord { object, .. } if object.user.as_ref().is_some_and(|user| user.stack.is_some()) => V12,
        Write::VolumeRecord { .. } => V6,
        Write::Move { object, .. } if !object.subject.members().is_empty() => V13,
        Write::Move { object, .. } if object.confinement.is_some() => V12,
        Write::Move { .. } => V5,
        Write::BackupRecord { object, .. } => for_backup_record(object),
        Write::StackRevision { object, .. } if !object.judged_routes.is_empty() => V17,
        Write::StackRevision { object, .. } => for_policy(&object.policy),
        Write::RevisionEntry { object, .. } if object.hooks.iter().any(|step| step.fresh_volumes) => V17,
        Write::RevisionEntry { object, .. } if object.fails_fast || object.is_kept => {
            object.specs().map(for_service).fold(V13, Ord::max)
        }
        Write::RevisionEntry { object, .. } => object.specs().map(for_service).fold(V7, Ord::max),
        Write::Network { object, .. } => for_network(&object.spec),
        Write::SecretOrConfig { object, .. } => for_secret_or_config(&object.spec),
        Write::Volume { object, .. } => for_volume(&object.spec),
        // The task's spec was written with its service.
        Write::Task { .. } | Write::TaskPatch(_) => V1,
        Write::Remove { key, .. } => match key {
            ObjectKey::Cluster
            | ObjectKey::Node(_)
            | ObjectKey::Network(_)
            | ObjectKey::Service(_)
            | ObjectKey::Task(_)
            | ObjectKey::SecretOrConfig(_)
            | ObjectKey::Volume(_) => V1,
            ObjectKey::Move(_) => V5,
            ObjectKey::VolumeRecord(_) => V6,
            ObjectKey::ProjectRecord(_) | ObjectKey::MaintenanceRun(_) => V17,
            ObjectKey::Home(_) => V13,
            ObjectKey::ProblemRecord(_) | ObjectKey::AlertChannel(_) | ObjectKey::Silence(_) => V14,
            ObjectKey::FloatingAddress(_) => V15,
            ObjectKey::Certificate(_) => V8,
            ObjectKey::BackupRecord(_) => V9,
            ObjectKey::User(_) | ObjectKey::StackPolicy(_) => V10,
            ObjectKey::StackRevision(_) | ObjectKey::RevisionEntry(_) => V7,
        },
    }
}

fn for_stored_cluster(cluster: &Cluster) -> FormatVersion {
    // An older manager would start the held services.
    if cluster.recovery.is_some() {
        return V17;
    }
    let labels = &cluster.spec.labels;
    if labels.contains_key(label::FLOATING_ROUTED) || labels.contains_key(label::BACKUP_SERVICES_TO) {
        // An older manager would find the floating labels invalid, and release every address. It would end the default
        // backups, and let services mount their master password.
        V17
    } else if !cluster.routes.is_empty() || labels.contains_key(label::DNS_PROVIDERS) {
        V16
    } else if encrypts_by_default(&cluster.spec) || labels.contains_key(label::FLOATING_COMMAND) {
        // An older manager that joined later would create unencrypted networks, or show the floating addresses' command
        // to viewers.
        V15
    } else if cluster.restored_at.is_some() {
        V12
    } else if cluster.user_ca.is_some() {
        V10
    } else if cluster.has_volume_records {
        V6
    } else {
        for_cluster(&cluster.spec)
    }
}

/// An older manager would drop the reminders and the logs, and refuse a mail URL with OAuth.
fn for_channel(spec: &AlertChannelSpec) -> FormatVersion {
    let uses_oauth = spec.kind == ChannelKind::Email && spec.url.0.contains("token_url=");
    if uses_oauth || spec.reminder_interval.is_some() || spec.quotes_logs {
        V17
    } else {
        V14
    }
}

fn for_stored_service(service: &Service) -> FormatVersion {
    let for_state = if service.skips_tasks() {
        V13
    } else if service.canary.is_some() || service.scale.is_some() {
        V11
    } else if service.is_held {
        V7
    } else {
        V1
    };
    for_service(&service.spec).max(for_state)
}

fn for_policy(policy: &ReleasePolicy) -> FormatVersion {
    newest(&[
        (policy.is_compose, V17),
        (policy.keeps_failed, V13),
        (policy.keeps_secrets, V12),
    ])
    .max(V7)
}

fn for_backup_record(object: &BackupRecord) -> FormatVersion {
    // A record with a proof also has the outcome of a drill.
    if object.job(Activity::Drill).is_some() || object.outcomes.contains_key(&Activity::Drill) {
        return V17;
    }
    let has_images = object.backup.as_ref().is_some_and(|point| !point.images.is_empty());
    let mut outcomes = object.outcomes.values();
    let has_shrunk = outcomes.any(|outcome| outcome.details.shrunk_since.is_some());
    let remembers_restore = object.rejected.is_some() || object.retention_hold.is_some();
    if has_images || has_shrunk || object.idle_since.is_some() || remembers_restore {
        return V17;
    }
    let standby = object.standby.iter().map(|standby| &standby.point);
    let mut points = standby.chain(&object.backup);
    if points.clone().any(|point| !point.linked_paths.is_empty()) {
        return V17;
    }
    let has_identities = points.any(|point| !point.identities.is_empty());
    let is_scheduled = |work: &DataWork| matches!(work, DataWork::Backup { is_scheduled: true, .. });
    if has_identities || object.jobs.iter().any(|job| is_scheduled(&job.work)) {
        V12
    } else {
        V9
    }
}

/// Removes the assignments that a worker of version `supported` cannot read.
#[rustfmt::skip]
pub(crate) fn withhold_unreadable(diff: &mut AssignmentDiff, supported: FormatVersion) {
    let AssignmentDiff {
        tasks, base: _, result: _, networks: _, peers: _, services: _, discovery: _, drained: _, attachments: _, secrets_and_configs: _,
        volumes: _, local_volumes: _, moves: _, data_jobs: _, floating: _, routes: _, index: _, verify: _,
    } = diff;
    tasks.retain(|_, assignment| assignment.as_ref().is_none_or(|assignment| for_task(&assignment.task.spec) <= supported));
}

/// The version that a worker needs to run a task at all: that of the spec's fields and of its host access labels. An
/// older worker is not sent the task.
pub(crate) fn for_task(spec: &TaskSpec) -> FormatVersion {
    for_stored_task_spec(spec).max(for_host_access(&spec.container))
}

/// Like [`for_task`], but the worker must also act on all labels of the task's service and container.
pub(crate) fn for_labelled_task(task: &Task) -> FormatVersion {
    let for_service = for_labels(&task.service_labels, Object::Service, |row| row.worker_format);
    let for_container = for_labels(&task.spec.container.labels, Object::Container, |row| row.worker_format);
    for_task(&task.spec).max(for_service).max(for_container)
}

/// Like [`for_labelled_task`], but the worker must also create the task's networks. The scheduler requires this.
pub(crate) fn for_placement(tables: &Tables, task: &Task) -> FormatVersion {
    let mut networks = task
        .spec
        .networks
        .iter()
        .filter_map(|attachment| tables.resolve_network(&attachment.target));
    let for_networks = if networks.any(|network| network.spec.configures_each_host()) {
        V4
    } else {
        V1
    };
    for_labelled_task(task).max(for_networks)
}

/// The version that a node needs to read a task's spec, without acting on the container's labels.
fn for_stored_task_spec(spec: &TaskSpec) -> FormatVersion {
    let TaskSpec {
        container,
        resources,
        restart: _,
        placement: _,
        networks,
        log_driver,
        force_update: _,
    } = spec;
    let mut options = networks.iter().flat_map(|attachment| attachment.driver_options.keys());
    let for_options = if options.any(|key| EndpointOptions::is_foreign(key)) {
        // An older worker would reject the task.
        V4
    } else {
        V1
    };
    for_container(container)
        .max(for_resources(resources))
        .max(for_options)
        .max(for_log_driver(log_driver.as_ref()))
}

/// The version that host access labels need. This is not part of [`for_write`]: an older release may have stored such
/// labels, and the leader must be able to write that service while older managers remain.
fn for_host_access(spec: &ContainerSpec) -> FormatVersion {
    if HostAccess::is_requested(&spec.labels) { V4 } else { V1 }
}

/// An older node has no log plugins, and would refuse the driver.
fn for_log_driver(driver: Option<&shoal_proto::model::LogDriver>) -> FormatVersion {
    if driver.is_some_and(|driver| driver.is_plugin()) {
        V5
    } else {
        V1
    }
}

fn for_resources(resources: &Resources) -> FormatVersion {
    let Resources {
        named_generic,
        limits: _,
        reservations: _,
        generic: _,
        swap_bytes: _,
        memory_swappiness: _,
    } = resources;
    if named_generic.is_empty() { V1 } else { V4 }
}

/// An older worker would not resolve `..` in the target.
fn for_reference(reference: &SecretOrConfigRef) -> FormatVersion {
    match &reference.target {
        SecretOrConfigTarget::File(file) if file.name.split('/').any(|segment| segment == "..") => V4,
        SecretOrConfigTarget::File(_) | SecretOrConfigTarget::Runtime => V1,
    }
}

#[rustfmt::skip]
fn for_container(spec: &ContainerSpec) -> FormatVersion {
    let ContainerSpec {
        mounts, image: _, labels: _, command: _, args: _, hostname: _, env: _, dir: _, user: _, groups: _,
        privileges, init: _, stop_signal: _, tty: _, open_stdin: _, read_only: _, stop_grace_period: _,
        health_check: _, hosts: _, dns: _, sysctls: _, capability_add: _, capability_drop: _, ulimits: _,
        oom_score_adj: _, pull_credentials: _, secrets_and_configs,
    } = spec;
    let mounts = mounts.iter().map(|mount| for_mount(&mount.kind));
    mounts.chain(secrets_and_configs.iter().map(for_reference)).fold(for_privileges(privileges), Ord::max)
}

fn for_privileges(privileges: &Privileges) -> FormatVersion {
    let Privileges {
        apparmor_unconfined,
        no_new_privileges: _,
        seccomp_unconfined: _,
        seccomp_profile: _,
    } = privileges;
    if *apparmor_unconfined { V3 } else { V1 }
}

fn for_mount(kind: &MountKind) -> FormatVersion {
    match kind {
        MountKind::Bind { .. } | MountKind::Cluster { .. } => V1,
        MountKind::Image { .. } => V13,
        // A volume's labels may name an image that fills it. An older manager would not keep that image, and an older
        // worker would create the volume empty.
        MountKind::Volume { options, .. } => for_labels(&options.labels, Object::Volume, |row| row.worker_format),
        MountKind::Tmpfs { options } => {
            let TmpfsOptions {
                uid,
                gid,
                size_bytes: _,
                mode: _,
                exec: _,
            } = options;
            if uid.is_some() || gid.is_some() { V3 } else { V1 }
        }
    }
}

fn for_service(spec: &ServiceSpec) -> FormatVersion {
    let ServiceSpec {
        task,
        mode,
        name: _,
        labels: _,
        update: _,
        rollback: _,
        endpoint: _,
        // An older manager drops this, which changes only how the API shows the spec.
        given_parts: _,
    } = spec;
    let for_mode = match mode {
        ServiceMode::Replicated { .. }
        | ServiceMode::Global
        | ServiceMode::ReplicatedJob { .. }
        | ServiceMode::GlobalJob => V1,
    };
    for_stored_task_spec(task).max(for_mode)
}

#[rustfmt::skip]
fn for_cluster(spec: &ClusterSpec) -> FormatVersion {
    let ClusterSpec {
        labels: _, task_history_retention_limit: _, raft: _, heartbeat_period: _, ca: _, autolock_managers: _,
        log_driver,
    } = spec;
    for_log_driver(log_driver.as_ref())
}

fn for_node(spec: &NodeSpec) -> FormatVersion {
    let NodeSpec {
        name: _,
        labels,
        role: _,
        availability: _,
    } = spec;
    if labels.contains_key(label::ALSO_MEETS) {
        V17
    } else {
        V1
    }
}

#[rustfmt::skip]
fn for_network(spec: &NetworkSpec) -> FormatVersion {
    let NetworkSpec {
        name: _, labels: _, driver: _, driver_options: _, ingress: _, attachable: _, internal: _, ipam: _, reserved: _,
        families: _, per_host: _, ipam_options,
    } = spec;
    if spec.configures_each_host() || !ipam_options.is_empty() {
        return V4;
    }
    // An older manager would treat the network as unencrypted.
    if is_encrypted_by_yaml_boolean(spec) { V3 } else { V1 }
}

fn for_secret_or_config(spec: &SecretOrConfigSpec) -> FormatVersion {
    let SecretOrConfigSpec {
        name: _,
        labels: _,
        data: _,
        template: _,
        driver: _,
    } = spec;
    V1
}

#[rustfmt::skip]
fn for_volume(spec: &VolumeSpec) -> FormatVersion {
    let VolumeSpec {
        name: _, labels: _, group: _, driver: _, options: _, access: _, secrets: _, requisite: _, preferred: _,
        required_bytes: _, limit_bytes: _, availability: _,
    } = spec;
    V1
}
