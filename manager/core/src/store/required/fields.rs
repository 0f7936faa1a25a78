//! Lists the fields of the stored types that `required` does not destructure. A field that is added to one of those
//! types causes a compile error until it is listed here too.
//!
//! Before you add a field here, decide what happens when an older manager drops it or an older worker ignores it. If
//! that changes a result, make `required` ask for the new format version when the field is set.

use shoal_proto::model;

/// Destructures each type without `..`, in a closure that is never called, so that the compiler checks the list.
macro_rules! checked_fields {
    ($($name:ident { $($field:ident),+ })+) => {
        $(const _: fn(&model::$name) = |model::$name { $($field: _),+ }| ();)+
    };
}

checked_fields! {
    // The cluster
    Cluster {
        id, meta, spec, root_ca, join_tokens, unlock_key, default_address_pool, subnet_size, data_path_port,
        format_version, has_volume_records, user_ca, restored_at, routes, recovery
    }
    SwarmRecovery { mode, began_at, until, has_new_nodes, old_nodes, data, held }
    OldNode { id, hostname, was_manager, labels, constraints, successor, service_slots }
    LostData { name, node, hostname, users, state, target, error }
    SwarmRoutes { defaults, pauses }
    PausedHost { stack, pause }
    HostPause { hold, message }
    RaftConfig { snapshot_interval, keep_old_snapshots, log_entries_for_slow_followers, election_tick, heartbeat_tick }
    CaConfig { node_certificate_expiry, force_rotate, external }
    ExternalCa { url, root_pem, options }
    RootCa { certificate_pem, key_pem, cross_signed_pem, next_root }
    NextRootCa { certificate_pem, key_pem, cross_signed_pem, join_tokens, fingerprint }
    JoinTokens { worker, manager }

    // Nodes
    Node {
        id, meta, spec, role, description, status, manager, data_path_address, ingress_address, attachments,
        has_recorded_volumes
    }
    NodeDescription {
        hostname, platform, resources, generic, engine_version, format_version, engine_labels, plugins, tunnel_keys,
        certificate, routes, csi, bridge_capacity, peer_address
    }
    NodeStatus { state, message, address, since, leased_until, pressure, departure, was_shut_down }
    NodePressure { cpu, memory, disk, disk_space }
    NodeCertificate { issuer, trusted, since }
    ManagerStatus { raft_id, address }
    HostRoute { subnet, is_direct }
    Platform { architecture, os }
    Plugin { kind, name }
    CsiNode { handle, volumes_max, topology }
    StandaloneAttachment { spec, allocation }
    AttachmentSpec { network, container, names, address }

    // Networks
    Network { id, meta, spec, subnet, extra_subnets, vni }
    PerHost { driver, configuration }
    IpamConfig { subnet, range, gateway }

    // Services
    Service {
        id, meta, spec, spec_version, previous_spec, previous_spec_version, endpoint, update_status, job_iteration,
        cron_state, is_held, canary, scale, is_spec_repeated
    }
    Canary { id, share, stage, slots }
    Scale { replicas, reason, last_node, last_slot }
    UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order }
    UpdateStatus {
        state, started_at, completed_at, message, stopped_first, abandoned_image, pending_reason, lagging_since,
        stored_cause, skips_tasks
    }
    UpdateCause { reason, text }
    EndpointSpec { mode, ports }
    PortConfig { name, protocol, target_port, published_port, mode, host_address }
    Endpoint { spec, ports, virtual_ips }
    VirtualIp { network, address }
    CronState { processed_until, run_requested, runs, last_skipped }
    JobRun { iteration, due, started_at, end }
    RunEnd { at, outcome }
    SkippedRun { due, reason }

    // Task specs
    NetworkAttachmentSpec { target, aliases, driver_options }
    LogDriver { name, options }
    ResourceLimits { nano_cpus, memory_bytes, pids }
    ResourceReservations { nano_cpus, memory_bytes }
    RestartPolicy { condition, delay, max_attempts, window }
    Placement { constraints, preferences, max_replicas, platforms }
    Preference { spread }
    PullCredentials { registry_auth }
    Ulimit { name, soft, hard }
    DnsConfig { nameservers, search, options }
    HealthCheck { test, interval, timeout, start_period, start_interval, retries }
    Mount { kind, target, read_only, consistency }
    BindOptions { propagation, non_recursive, read_only_non_recursive, create_source }
    VolumeOptions { no_copy, labels, driver, driver_options, subpath }
    SecretOrConfigRef { kind, id, name, target }
    FileTarget { name, uid, gid, mode }

    // Tasks
    Task {
        id, meta, spec, spec_version, service, service_name, service_labels, slot, node, status, desired, host_ports,
        attachments, job_iteration, failures, generic
    }
    TaskStatus {
        timestamp, state, message, error, stored_reason, container_id, pid, exit, ports, draining, ran_from, was_healthy
    }
    TaskExit { code, oom_killed, logged_error }
    PortStatus { ports, host_address, listening, routed }
    NetworkAttachment { network, address, aliases }

    // Other objects
    Meta { version, created_at, updated_at }
    SecretOrConfig { id, meta, kind, spec, is_manual }
    SecretDriver { name, options }
    Volume { id, meta, spec, info, may_exist, users, publications, removed, error }
    VolumeAccess { scope, sharing, file_system }
    VolumeFileSystem { kind, flags }
    VolumeInfo { handle, capacity_bytes, context, topologies }
    VolumeUse { node, mounts, writes }
    Publication { state, since, node_handle, context }
    Move { id, meta, subject, source, target, home, phase, error, source_done, target_done, holds_slot, stopped, confinement }
    VolumeRecord { id, meta, name, node, hostname, user, is_written, is_current, device, identity, fault }
    Home { id, meta, service, stack, node, hostname, paths, paths_elsewhere }
    VolumeUser { service, service_name, stack, slot }
    StackRevision { id, meta, stack, number, origin, author, policy, state, since, failure, judged_routes }
    RevisionEntry { id, meta, revision, name, before, after, hooks, stage, fails_fast, is_kept }
    ReleasePolicy { is_atomic, monitor, timeout, keeps_secrets, keeps_failed, is_compose }
    ReleaseFailure { service, task, reason, logged_error }
    Certificate {
        id, meta, subject, issuer, issued, order, renew_at, check_at, retry_at, refusals, outages, ordered_at, error,
        self_test, challenge_record
    }
    Issued { public, private, not_after }
    AcmeOrder { url, key }
    BackupRecord {
        id, meta, service, slot, home, standby, lost_at, next_standby, repository, backup, scheduled_until, switch, jobs, outcomes,
        proof, idle_since, rejected, retention_hold
    }
    RetentionHold { since, until, trees }
    RejectedBackups { after, until }
    User { id, meta, name, rights, serial, expires, oidc }
    ProblemRecord { id, meta, problem, end, announced }
    Problem { rule, subject, severity, since, title, cause, fix, caused_by }
    AlertChannel { id, meta, spec, failure }
    AlertChannelSpec { name, kind, url, secret, destination, ca_pem, stacks, severity, releases, reminder_interval, quotes_logs }
    Silence { id, meta, scope, until, author, comment }
    SilenceScope { problem, stack, service, node }
    FloatingAddress { id, meta, address, holder, previous, terms, has_other_owner, is_released }
    HoldTerms { probes_first, expires, ignores_gateway }
    ProjectRecord { id, meta, stack, directories }
    MaintenanceRun { id, meta, owner, purpose, arguments, driver, renewed_at, granted }
    StackPolicy { id, meta, stack, allowed }
    RestoreProof { at, duration }
    Standby { copy, point }
    StagedCopy { id, node }
    RecoveryPoint { at, trees, identities, images, linked_paths }
    Switch { cause, stage, from, to, point, is_lossless }
    DataJob { id, node, work, trees, issued_at }
    ActivityOutcome { at, failures, message, details }
    DataJobSuccess { backup, frozen, sent, warning, identities, missing, images, linked_paths, shrunk_since }
    RouteSpec {
        routes, strip_prefix, redirect, basic_auth, certificate, allow, max_body, sticky, h2c, middleware, probe
    }
    OneOff { image, command, args, user, dir, env, privileged, tty, open_stdin, fresh_volumes }
}
