//! For every rule, a case causes the problem, follows the fix that `shoal status` prints, and sees the problem end.
//!
//! A case selects a printed command by one of its words, and gives it to a shell unchanged. If the command only shows the
//! cause, the case checks that it does, and then removes that cause.

mod hosts;
mod limits;
mod operator;
mod routes;
mod services;
mod settings;

use shoal_api::types::Rule;
use shoal_cluster_tests::{Client, Swarm};

use self::operator::Operator;

const CORE_CASES: &str = concat!(
    include_str!("../../../../manager/core/tests/one_manager/problems/domains.rs"),
    include_str!("../../../../manager/core/tests/one_manager/problems/fixes.rs"),
    include_str!("../../../../sim/src/data_test/alerts.rs")
);

/// Defines one test for each swarm, which runs its cases in order. The same rows form an exhaustive match, so a new rule
/// does not compile until a test runs its case.
macro_rules! cases {
    ($($test:ident($swarm:expr) { $($rule:ident => $case:path,)+ })+) => {
        const _: fn(Rule) = |rule| match rule {
            $($(Rule::$rule => {})+)+
            Rule::Unknown => {}
        };
        $(
            #[test]
            fn $test() {
                let mut operator = Operator::new($swarm);
                $(operator.run_case(Rule::$rule, $case);)+
            }
        )+
    };
}

cases! {
    of_services(Swarm::new(Client::Shoal, 1, 0)) {
        CrashLoop => services::crash_loop,
        NoRunningTask => services::no_running_task,
        ReplicasShort => services::replicas_short,
        TasksPending => services::tasks_pending,
        UpdatePaused => services::update_paused,
        ReleaseFailed => services::release_failed,
        JobFailed => services::job_failed,
        Release => services::release,
        OutOfMemory => limits::out_of_memory,
        // These begin only after 30 and 10 minutes.
        UpdateStuck => in_core,
        WouldNotSurviveNodeLoss => in_core,
    }
    of_routes(Swarm::new(Client::Shoal, 1, 0)) {
        ProxyDown => routes::proxy_down,
        RoutePortClosed => routes::port_closed,
        RouteSlow => routes::slow,
        RouteErrors => routes::errors,
        RouteCertificateProblem => routes::certificate_problem,
        RouteCertificateExpiring => routes::certificate_expiring,
        AddressRecordsStale => routes::address_records_stale,
    }
    of_settings_and_limits(Swarm::on_small_disk(256)) {
        MaintenanceAbandoned => settings::maintenance_abandoned,
        FloatingAddressDown => settings::floating_address_down,
        FloatingCommandFailing => settings::floating_command_failing,
        ChannelFailing => settings::channel_failing,
        MemoryNearLimit => limits::memory_near_limit,
        CpuThrottled => limits::cpu_throttled,
        DiskFillingUp => limits::disk_filling_up,
        DiskFull => limits::disk_full,
    }
    of_hosts(Swarm::new(Client::Shoal, 1, 2)) {
        NodeFault => hosts::node_fault,
        DataCopyProblem => hosts::data_copy_problem,
        DrillFailed => hosts::drill_failed,
        VolumeLeftBehind => hosts::volume_left_behind,
        Failover => hosts::failover,
        // Each of these four continues with the managers that the previous one leaves.
        QuorumAtRisk => hosts::quorum_at_risk,
        ManagerUnreachable => hosts::manager_unreachable,
        NodeDown => hosts::node_down,
        NoLeader => hosts::no_leader,
        // These need another release, an overloaded machine, and most of a certificate's life.
        MixedVersions => in_core,
        NodePressure => in_core,
        NodeCertificateExpiring => in_core,
        RootCertificateExpiring => in_core,
        // Their fixes are outside the swarm.
        NodeAddressChanged => in_core,
        DomainAddressChanged => in_core,
    }
}

#[test]
fn of_a_frozen_disk() {
    let mut operator = Operator::new(Swarm::on_file_system("ext4", "128M", 1));
    operator.run_case(Rule::NodeFault, hosts::frozen_disk);
}

/// Stands for a test of the core or the simulator, which control the clock and the nodes. Its name begins with the rule's.
fn in_core(operator: &mut Operator) {
    let test = format!("#[test]\nfn {}", operator.rule);
    assert!(CORE_CASES.contains(&test), "the core's tests lack {test}");
}
