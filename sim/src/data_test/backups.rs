//! Tests backups, standby copies and failovers of the service `db`.
//!
//! The *home* is the node that has the service's volume. A *standby* is a periodic copy of it on another node, and a
//! failover starts the task on that copy. [`Swarm`] checks that a task lacks only writes that were reported as lost.

use std::time::Duration;

use shoal_manager_core::backups;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, Availability, BackupAction, BackupRecord, ControlError, ControlReply, ControlRequest, DataJob, DataWork,
    FAILOVER_AFTER, LEASE_EXPIRY, MovePhase, SecretOrConfigKind, SecretOrConfigSpec, ServiceMode, ServiceSpec,
    Timestamp,
};

use super::swarm::{Fault, HOSTS, MANAGERS, PER_SLOT, Swarm, forget, mount, seeds, service};
use crate::network::HostId;
use crate::rng::SimRng;

// The labels for a standby with manual failover, for one with automatic failover, and for backups.
pub(super) const STANDBY_MANUAL_FAILOVER: &[(&str, &str)] = &[("shoal.standby", "2s")];
pub(super) const STANDBY_AUTOMATIC_FAILOVER: &[(&str, &str)] = &[("shoal.standby", "2s"), (FAILOVER_AFTER, "1s")];
pub(super) const BACKUPS: &[(&str, &str)] = &[
    ("shoal.backup.to", "rest:http://backups/db"),
    ("shoal.backup.secret", "keys"),
];
const FAILOVER: BackupAction = BackupAction::Failover { is_forced: false };
pub(super) const FORCED_FAILOVER: BackupAction = BackupAction::Failover { is_forced: true };
pub(super) const RESTORE: BackupAction = BackupAction::Restore { at: None, node: None };
pub(super) const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Reboot, Fault::Partition];

pub(super) fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(super) fn labelled(labels: &[(&str, &str)]) -> ServiceSpec {
    let mut spec = service("data");
    spec.labels.extend(
        labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    spec
}

/// Starts the service, and waits for its standby copy if it has one.
pub(super) fn start(seed: u64, spec: ServiceSpec, case: &str) -> Swarm {
    let mut swarm = Swarm::form(seed, FormatVersion::CURRENT, case);
    let secret = SecretOrConfigSpec {
        name: "keys".to_owned(),
        data: b"RESTIC_PASSWORD=x".to_vec().into(),
        ..Default::default()
    };
    swarm
        .request(ControlRequest::CreateSecretOrConfig {
            kind: SecretOrConfigKind::Secret,
            spec: Box::new(secret),
        })
        .unwrap();
    swarm
        .request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    settle(&mut swarm);
    swarm
}

/// Returns the leader's backup state of `db.1`. Its `switch` is the restore or failover in progress.
pub(super) fn backup_record(swarm: &Swarm) -> Option<&BackupRecord> {
    swarm.tables()?.backup_record_of("db", 1).map(AsRef::as_ref)
}

pub(super) fn backup_request(swarm: &mut Swarm, request: BackupAction) -> Result<ControlReply, ControlError> {
    swarm.request(ControlRequest::RequestBackupAction {
        reference: "db".to_owned(),
        request,
    })
}

/// Performs a request, and returns its outcome.
pub(super) fn perform(swarm: &mut Swarm, wanted: BackupAction, activity: Activity) -> String {
    backup_request(swarm, wanted).unwrap();
    swarm.wait_until("it ends", |swarm| {
        backup_record(swarm).is_some_and(|record| record.switch.is_none() && record.job(activity).is_none())
    });
    backup_record(swarm).unwrap().outcomes[&activity].message.clone()
}

/// Returns a host once for each copy that is staged on it, such as a standby copy.
pub(super) fn standbys(swarm: &Swarm) -> Vec<HostId> {
    swarm
        .world
        .hosts
        .iter()
        .flat_map(|host| host.kernel.data.staged.keys().map(|_| host.id))
        .collect()
}

/// Waits until a task runs on the only current copy, and the only other copy is a fresh standby if the service has one.
pub(super) fn settle(swarm: &mut Swarm) {
    let began = swarm.world.now();
    swarm.wait_until("the slot settles", |swarm| {
        let Some(object) = backup_record(swarm) else {
            return false;
        };
        let service = swarm.tables().unwrap().service_named("db").unwrap();
        let has_standby = service.spec.labels.contains_key("shoal.standby");
        let is_fresh = object.standby.as_ref().is_some_and(|standby| standby.point.at > began);
        let is_idle = object.jobs.is_empty() && object.switch.is_none() && object.home.is_some();
        let is_standby_settled = is_fresh == has_standby && standbys(swarm).len() == usize::from(has_standby);
        let runs_on_only_copy = || swarm.writers().len() == 1 && swarm.writers() == swarm.copies();
        is_idle && is_standby_settled && runs_on_only_copy()
    });
}

#[track_caller]
pub(super) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in {text:?}");
}

#[test]
fn an_automatic_failover_waits_for_the_lease_and_the_old_node_sets_its_copy_aside() {
    for fault in FAULTS {
        let mut swarm = start(1, labelled(STANDBY_AUTOMATIC_FAILOVER), &format!("{fault:?}"));
        let [home, standby] = swarm.source_and_target();
        swarm.begin_fault(home, fault);
        swarm.expect_writers(&[standby]);
        assert!(
            swarm.longest_write_gap < LEASE_EXPIRY + seconds(3),
            "{fault:?}: {:?}",
            swarm.longest_write_gap
        );
        assert_eq!(swarm.records(), [format!("data h{} db.1", standby.0)]);
        assert_has(&swarm.explain(), "there is no standby copy");
        swarm.repair(home);
        settle(&mut swarm);
        assert_eq!(
            (standbys(&swarm), swarm.world.hosts[home.0].kernel.data.set_aside.len()),
            (vec![home], 1)
        );
    }
}

#[test]
fn a_copy_that_is_too_old_needs_a_manual_failover() {
    let mut swarm = start(
        2,
        labelled(&[STANDBY_AUTOMATIC_FAILOVER, &[("shoal.standby.max-age", "20s")]].concat()),
        "",
    );
    let [home, standby] = swarm.source_and_target();
    swarm.begin_fault(standby, Fault::Reboot);
    swarm.run_for(seconds(30));
    assert_has(&swarm.explain(), "gets no snapshots");
    swarm.begin_fault(home, Fault::Reboot);
    swarm.repair(standby);
    swarm.run_for(seconds(60));
    assert_eq!(swarm.writers(), []);
    assert_has(&swarm.explain(), "exceeds shoal.standby.max-age");
    assert_has(
        &perform(&mut swarm, FAILOVER, Activity::Failover),
        "without the writes since",
    );
    swarm.expect_writers(&[standby]);
}

#[test]
fn without_a_lease_the_task_outlives_the_quorum_and_a_failover_needs_the_users_word() {
    // The label is added to a task that already runs.
    let mut swarm = Swarm::new(3, Some(service("data")), "");
    swarm.update(|spec| spec.labels = labelled(STANDBY_MANUAL_FAILOVER).labels);
    settle(&mut swarm);
    let [home, standby] = swarm.source_and_target();
    for host in 0..MANAGERS {
        swarm.begin_fault(HostId(host), Fault::Reboot);
    }
    swarm.run_for(seconds(60));
    for host in 0..MANAGERS {
        swarm.repair(HostId(host));
    }
    settle(&mut swarm);
    swarm.begin_fault(home, Fault::Partition);
    swarm.run_for(seconds(60));
    assert_eq!((swarm.writers(), swarm.world.scenario.starts.len()), (vec![home], 1));
    assert_has(
        &backup_request(&mut swarm, FAILOVER).unwrap_err().message,
        "make sure that the host is off",
    );
    assert_has(&swarm.explain(), "shoal service failover db.1");

    swarm.begin_fault(home, Fault::Reboot);
    perform(&mut swarm, FORCED_FAILOVER, Activity::Failover);
    // The old host boots without a connection, and still has the task in its saved assignments.
    swarm.world.boot(home);
    swarm.run_for(seconds(30));
    assert_eq!(swarm.writers(), [standby]);
    swarm.repair(home);
    settle(&mut swarm);
}

#[test]
fn a_planned_failover_or_move_loses_nothing() {
    let mut swarm = start(4, labelled(STANDBY_MANUAL_FAILOVER), "");
    let [home, standby] = swarm.source_and_target();
    assert_has(&perform(&mut swarm, FAILOVER, Activity::Failover), "with all writes");
    settle(&mut swarm);
    assert_eq!((swarm.writers(), standbys(&swarm)), (vec![standby], vec![home]));
    swarm.request(swarm.move_request(standby, home)).unwrap();
    assert_has(
        &backup_request(&mut swarm, FAILOVER).unwrap_err().message,
        "a move of its volumes",
    );
    swarm.settle();
    settle(&mut swarm);
    assert_eq!(
        (swarm.writers(), standbys(&swarm), swarm.losses),
        (vec![home], vec![standby], 0)
    );
}

#[test]
fn the_standby_survives_a_source_that_is_lost_during_a_move() {
    let mut swarm = start(5, labelled(STANDBY_AUTOMATIC_FAILOVER), "");
    let [home, standby] = swarm.source_and_target();
    swarm.submit(swarm.move_request(home, standby));
    swarm.run_to_phase(MovePhase::Stopping);
    swarm.begin_fault(home, Fault::Reboot);
    swarm.expect_writers(&[standby]);
    swarm.repair(home);
    settle(&mut swarm);
}

#[test]
fn the_only_copy_outlives_its_service_and_its_homes_removal() {
    let mut swarm = start(6, labelled(STANDBY_MANUAL_FAILOVER), "");
    let [home, standby] = swarm.source_and_target();
    let remove = ControlRequest::RemoveService {
        reference: "db".to_owned(),
    };
    swarm.lose_and_remove(home);
    swarm.request(remove.clone()).unwrap();
    swarm.run_for(seconds(10));
    swarm
        .request(ControlRequest::CreateService {
            spec: Box::new(labelled(STANDBY_MANUAL_FAILOVER)),
        })
        .unwrap();
    swarm.run_for(seconds(10));
    assert_has(&swarm.explain(), "shoal service failover db.1");
    swarm.request(forget("data", home)).unwrap();
    swarm.run_for(seconds(10));
    assert_has(&swarm.explain(), "only its standby copy has its data");
    perform(&mut swarm, FORCED_FAILOVER, Activity::Failover);
    swarm.expect_writers(&[standby]);
    swarm.request(remove).unwrap();
    swarm.run_until("the record is deleted", |tables| {
        tables.backup_records().next().is_none()
    });
    assert_eq!(standbys(&swarm), []);
}

#[test]
fn the_standby_follows_failure_domains_and_drains_without_a_gap() {
    let mut swarm = start(7, labelled(STANDBY_MANUAL_FAILOVER), "");
    swarm.update(|spec| spec.task.placement.constraints.clear());
    for host in (0..HOSTS).rev() {
        let node = swarm
            .tables()
            .unwrap()
            .node(swarm.world.hosts[host].node)
            .unwrap()
            .clone();
        let mut spec = node.spec.clone();
        spec.labels.insert("rack".to_owned(), (host == 1).to_string());
        swarm
            .request(ControlRequest::UpdateNode {
                node: node.id,
                version: node.meta.version,
                spec,
            })
            .unwrap();
    }
    swarm.wait_until("the standby is in the other rack", |swarm| {
        standbys(swarm) == [HostId(1)]
    });
    swarm.set_availability(HostId(1), Availability::Drain);
    swarm.wait_until("the standby has left", |swarm| !standbys(swarm).contains(&HostId(1)));
    assert_eq!(standbys(&swarm).len(), 1);
    swarm.update(|spec| spec.labels.clear());
    swarm.wait_until("the copy is deleted", |swarm| {
        standbys(swarm).is_empty() && backup_record(swarm).is_none()
    });
}

#[test]
fn a_standby_copy_whose_node_no_longer_meets_a_constraint_is_a_problem() {
    let mut swarm = start(7, labelled(STANDBY_MANUAL_FAILOVER), "");
    let problems = |swarm: &Swarm| {
        let record = backup_record(swarm).unwrap();
        format!(
            "{:?}",
            backups::problems(swarm.tables().unwrap(), record, swarm.world.now())
        )
    };
    assert_eq!(problems(&swarm), "[]");
    let only_home = format!("node.hostname==h{}", swarm.copies()[0].0);
    swarm.update(|spec| spec.task.placement.constraints.push(only_home.clone()));
    swarm.run_for(seconds(10));
    assert_has(
        &problems(&swarm),
        &format!("does not meet the constraint '{only_home}'"),
    );
}

#[test]
fn the_standby_waits_for_a_reboot_of_its_node_but_not_for_ever() {
    let mut spec = labelled(STANDBY_MANUAL_FAILOVER);
    spec.task.placement.constraints.clear();
    let mut swarm = start(14, spec, "");
    let lost = standbys(&swarm)[0];
    swarm.begin_fault(lost, Fault::Reboot);
    swarm.run_for(seconds(90));
    assert_eq!(standbys(&swarm), [lost]);
    swarm.wait_until("another node has a copy", |swarm| standbys(swarm) != [lost]);
}

#[test]
fn survive_counts_on_an_automatic_failover_only() {
    for (labels, survives) in [(STANDBY_AUTOMATIC_FAILOVER, true), (STANDBY_MANUAL_FAILOVER, false)] {
        let mut swarm = start(8, labelled(labels), "");
        let home = format!("h{}", swarm.copies()[0].0);
        let Ok(ControlReply::FailuresAnalyzed(found)) = swarm.request(ControlRequest::Survive { by: String::new() })
        else {
            panic!()
        };
        let domain = found.domains.iter().find(|domain| domain.name == home).unwrap();
        assert_eq!((domain.survives(), domain.volumes.len()), (survives, 0), "{domain:?}");
        assert_has(&domain.recoverable[0], "data of db.1 loses the writes since");
    }
}

#[test]
fn each_replica_gets_one_scheduled_backup_a_minute_and_one_at_a_time() {
    let mut spec = labelled(&[BACKUPS, &[("shoal.backup.schedule", "* * * * *")]].concat());
    spec.task.container.mounts = vec![mount(PER_SLOT, "/data")];
    let mut swarm = start(9, spec, "");
    swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 3 });
    let count = |swarm: &Swarm| {
        swarm
            .world
            .hosts
            .iter()
            .map(|host| host.kernel.data.backups.len())
            .sum::<usize>()
    };
    swarm.wait_until("each has a backup", |swarm| {
        let jobs = swarm.tables().unwrap().backup_records().flat_map(|record| &record.jobs);
        let issued_jobs = jobs.filter(|job| job.issued_at.is_some()).count();
        assert!(issued_jobs <= 1);
        count(swarm) >= 3
    });
    swarm.inject(swarm.world.leader().unwrap(), Fault::Reboot, seconds(140));
    assert_eq!(count(&swarm), 9);
    assert_has(
        &backup_request(&mut swarm, RESTORE).unwrap_err().message,
        "name one, such as db.1",
    );
    let removal = ControlRequest::RemoveSecretOrConfig {
        kind: SecretOrConfigKind::Secret,
        reference: "keys".to_owned(),
    };
    assert_has(
        &swarm.request(removal).unwrap_err().message,
        "in use by the backups of db",
    );
}

/// Starts the service with a schedule, and makes a backup.
fn start_with_schedule(schedule: &str) -> Swarm {
    let spec = labelled(&[BACKUPS, &[("shoal.backup.schedule", schedule)]].concat());
    let mut swarm = start(9, spec, "");
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    swarm
}

#[test]
fn a_restore_does_not_choose_the_scheduled_backup_that_was_in_progress() {
    let mut swarm = start_with_schedule("* * * * *");
    swarm.wait_until("a backup is in progress", |swarm| {
        let job = backup_record(swarm).and_then(|record| record.job(Activity::Backup));
        job.is_some_and(|job| job.issued_at.is_some())
    });
    let latest = backup_record(&swarm).unwrap().backup.as_ref().unwrap().at;
    // A manual backup that waits behind it changes nothing.
    backup_request(&mut swarm, BackupAction::Backup).unwrap();
    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored the backup");
    let record = backup_record(&swarm).unwrap();
    assert_eq!(record.backup.as_ref().unwrap().at, latest);
    let last_backup = record.outcomes[&Activity::Backup].details.backup.as_ref();
    assert!(
        last_backup.is_none_or(|(_, at)| *at == latest),
        "no backup has run to its retention"
    );
    swarm.wait_until("the restored data is backed up", |swarm| {
        backup_record(swarm).is_some_and(|record| record.backup.as_ref().unwrap().at > latest)
    });
}

#[test]
fn a_restore_to_a_time_does_not_wait_for_the_retention_of_a_scheduled_backup() {
    let mut swarm = start_with_schedule("* * * * *");
    let at = Some(swarm.world.now());
    swarm.wait_until("a backup is in progress", |swarm| {
        let job = backup_record(swarm).and_then(|record| record.job(Activity::Backup));
        job.is_some_and(|job| job.issued_at.is_some())
    });
    let last_backup = |swarm: &Swarm| backup_record(swarm).unwrap().outcomes[&Activity::Backup].clone();
    let before = last_backup(&swarm);
    backup_request(&mut swarm, BackupAction::Restore { at, node: None }).unwrap();
    assert_eq!(backup_record(&swarm).unwrap().job(Activity::Backup), None);
    assert_eq!(last_backup(&swarm), before);
}

#[test]
fn a_second_restore_takes_the_backup_of_the_restored_data_and_not_the_one_that_was_passed_over() {
    let mut swarm = start_with_schedule("* * * * *");
    let at = Some(swarm.world.now());
    swarm.run_for(seconds(5));
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    let passed_over = backup_record(&swarm).unwrap().backup.as_ref().unwrap().at;
    perform(&mut swarm, BackupAction::Restore { at, node: None }, Activity::Restore);
    swarm.wait_until("the restored data is being backed up", |swarm| {
        backup_record(swarm).is_some_and(|record| record.job(Activity::Backup).is_some())
    });
    perform(&mut swarm, RESTORE, Activity::Restore);
    assert!(backup_record(&swarm).unwrap().backup.as_ref().unwrap().at > passed_over);
}

/// Returns the retention rules that the node has got for the backup in progress.
pub(super) fn running_retention(swarm: &Swarm, service: &str) -> Option<Vec<String>> {
    let job = swarm.tables()?.backup_record_of(service, 1)?.job(Activity::Backup)?;
    let assignments = backups::node_jobs(swarm.tables()?, job.node);
    Some(assignments.get(&job.id)?.repository.clone()?.keep)
}

/// Waits for the next scheduled backup, and returns its retention rules.
pub(super) fn next_retention(swarm: &mut Swarm, service: &str) -> Vec<String> {
    let rules = |swarm: &Swarm| running_retention(swarm, service);
    swarm.wait_until("no backup is in progress", |swarm| rules(swarm).is_none());
    swarm.wait_until("a backup is in progress", |swarm| rules(swarm).is_some());
    rules(swarm).unwrap()
}

#[test]
fn retention_removes_nothing_after_a_failed_restore_even_if_another_succeeds() {
    let mut swarm = start_with_schedule("* * * * *");
    swarm.update(|spec| spec.labels.extend(labelled(&[("shoal.backup.keep", "1")]).labels));
    assert_eq!(next_retention(&mut swarm, "db"), ["last=1"]);
    let too_early = BackupAction::Restore {
        at: Some(Timestamp(1)),
        node: None,
    };
    assert_has(&perform(&mut swarm, too_early, Activity::Restore), "no such backup");
    assert_eq!(next_retention(&mut swarm, "db"), ["within=100y"]);
    assert_eq!(next_retention(&mut swarm, "db"), ["within=100y"]);
    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored the backup");
    let warning = &backup_record(&swarm).unwrap().outcomes[&Activity::Restore]
        .details
        .warning;
    assert_has(warning, "later than the restore that failed");
    assert_eq!(next_retention(&mut swarm, "db"), ["within=100y"]);
}

#[test]
fn the_restore_of_one_replica_stops_the_backup_of_another_and_goes_first() {
    let every_minute = [("shoal.backup.schedule", "* * * * *"), ("shoal.backup.keep", "1")];
    let mut spec = labelled(&[BACKUPS, &every_minute].concat());
    spec.task.container.mounts = vec![mount(PER_SLOT, "/data")];
    let mut swarm = start(9, spec, "");
    swarm.update(|spec| spec.mode = ServiceMode::Replicated { replicas: 2 });
    swarm.run_for(seconds(150));
    assert_eq!(next_retention(&mut swarm, "db"), ["last=1"]);
    let running_job = |swarm: &Swarm| backup_record(swarm)?.job(Activity::Backup).map(|job| job.id);
    let stopped = running_job(&swarm);
    let restore = ControlRequest::RequestBackupAction {
        reference: "db.2".to_owned(),
        request: RESTORE,
    };
    swarm.request(restore).unwrap();
    assert_ne!(running_job(&swarm), stopped);
    swarm.wait_until("the restore ends", |swarm| {
        let restored = swarm.tables().unwrap().backup_record_of("db", 2).unwrap();
        if restored.switch.is_none() {
            return true;
        }
        let is_queued = |job: &DataJob| job.issued_at.is_none() && matches!(job.work, DataWork::Restore { .. });
        if restored.jobs.iter().any(is_queued) {
            assert_eq!(running_retention(swarm, "db"), None, "a backup delays the restore");
        }
        assert_ne!(running_retention(swarm, "db"), Some(vec!["last=1".to_owned()]));
        false
    });
}

fn backup_failures(swarm: &Swarm) -> u32 {
    backup_record(swarm).unwrap().outcomes[&Activity::Backup].failures
}

fn set_storage_full(swarm: &mut Swarm, is_full: bool) {
    for host in &mut swarm.world.hosts {
        host.kernel.data.is_storage_full = is_full;
    }
}

/// Makes the storage refuse backups until the next retry is minutes away, and then repairs it.
fn fail_backups_for_minutes(swarm: &mut Swarm) {
    set_storage_full(swarm, true);
    for _ in 0..200 {
        if backup_failures(swarm) < 8 {
            swarm.run_for(seconds(5));
        }
    }
    assert_eq!(backup_failures(swarm), 8);
    set_storage_full(swarm, false);
}

#[test]
fn the_backoff_of_failed_backups_ends_at_the_next_scheduled_time() {
    let mut swarm = start_with_schedule("* * * * *");
    fail_backups_for_minutes(&mut swarm);
    swarm.run_for(seconds(70));
    assert_eq!(backup_failures(&swarm), 0);
}

#[test]
fn a_restore_ends_the_backoff_of_failed_backups() {
    let mut swarm = start_with_schedule("*/10 * * * *");
    fail_backups_for_minutes(&mut swarm);
    perform(&mut swarm, RESTORE, Activity::Restore);
    swarm.run_for(seconds(20));
    assert_eq!(backup_failures(&swarm), 0);
}

#[test]
fn a_verified_backup_in_a_new_location_ends_the_problem_of_a_damaged_one() {
    let mut swarm = start(10, labelled(BACKUPS), "");
    let mut problems_in = |location: &str| {
        swarm.update(|spec| {
            spec.labels.insert("shoal.backup.to".to_owned(), location.to_owned());
            spec.labels
                .insert("shoal.backup.schedule".to_owned(), "manual".to_owned());
        });
        perform(&mut swarm, BackupAction::Backup, Activity::Backup);
        perform(&mut swarm, BackupAction::Verify, Activity::Verify);
        swarm.explain()
    };
    assert_has(&problems_in("rest:http://backups/damaged"), "last verification failed");
    let explanation = problems_in("rest:http://backups/new");
    assert!(!explanation.contains("verification"), "{explanation}");
}

#[test]
fn a_failed_restore_changes_nothing_and_one_works_without_the_old_node() {
    let mut swarm = start(10, labelled(BACKUPS), "");
    let [home, other] = swarm.source_and_target();
    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "no such backup");
    assert_eq!(swarm.world.scenario.starts.len(), 1);
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    swarm.lose_and_remove(home);
    swarm.run_for(seconds(5));
    assert_has(&swarm.explain(), "shoal backup restore db.1");
    assert_has(
        &perform(&mut swarm, RESTORE, Activity::Restore),
        "restored the backup of",
    );
    swarm.expect_writers(&[other]);
    assert_eq!(swarm.records(), [format!("data h{} db.1", other.0)]);
}

#[test]
fn a_restore_keeps_the_standby_copy_of_a_lost_node() {
    let mut swarm = start(12, labelled(&[STANDBY_MANUAL_FAILOVER, BACKUPS].concat()), "");
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    swarm.lose_and_remove(swarm.copies()[0]);
    let copy = backup_record(&swarm).unwrap().standby.as_ref().unwrap().copy.id;
    backup_request(&mut swarm, RESTORE).unwrap();
    swarm.wait_until("the copy is released", |swarm| {
        backup_record(swarm)
            .unwrap()
            .jobs
            .iter()
            .any(|job| job.work == DataWork::Release { copy })
    });
}

#[test]
fn a_removed_home_does_not_make_the_copy_too_old() {
    let labels = [
        STANDBY_MANUAL_FAILOVER[0],
        (FAILOVER_AFTER, "1h"),
        ("shoal.standby.max-age", "20s"),
    ];
    let mut swarm = start(13, labelled(&labels), "");
    let [home, standby] = swarm.source_and_target();
    swarm.begin_fault(home, Fault::Reboot);
    swarm.run_for(seconds(60));
    swarm.lose_and_remove(home);
    swarm.expect_writers(&[standby]);
}

#[test]
fn the_labels_are_refused_where_they_cannot_work() {
    let mut swarm = start(11, labelled(STANDBY_MANUAL_FAILOVER), "");
    let mut refused =
        |change: fn(&mut ServiceSpec), part| assert_has(&swarm.try_update(change).unwrap_err().message, part);
    refused(|spec| spec.task.container.mounts.clear(), "no named local volume");
    refused(
        |spec| spec.task.container.mounts.push(mount("on-{{.Node.ID}}", "/x")),
        "remove .Node",
    );
    refused(
        |spec| {
            spec.labels
                .extend(labelled(&[("shoal.snapshot.binds", "/data")]).labels)
        },
        "no bind mount",
    );
    refused(
        |spec| {
            spec.labels
                .extend(labelled(&[("shoal.wait-for-volumes", "false")]).labels)
        },
        "always waits",
    );
    refused(
        |spec| spec.labels = labelled(&[BACKUPS[0], ("shoal.backup.secret", "typo")]).labels,
        "was not found",
    );
    let mut old = Swarm::form(11, FormatVersion::V8, "");
    assert_has(
        &old.request(ControlRequest::CreateService {
            spec: Box::new(labelled(STANDBY_MANUAL_FAILOVER)),
        })
        .unwrap_err()
        .message,
        "upgrade",
    );
}

#[test]
fn a_volume_outside_the_snapshots_may_be_named_after_its_node() {
    let mut swarm = start(11, labelled(STANDBY_MANUAL_FAILOVER), "");
    let per_task = mount("scratch-{{.Node.ID}}-{{.Task.ID}}", "/scratch");
    swarm.update(|spec| spec.task.container.mounts.push(per_task));
}

/// Injects faults into the nodes of the slot and into the leader, often in the middle of a request. Returns the number of
/// starts that lacked writes.
fn run(seed: u64) -> usize {
    let mut rng = SimRng::new(!seed);
    let mut spec = labelled(&[STANDBY_AUTOMATIC_FAILOVER, BACKUPS].concat());
    spec.task.container.mounts.push(mount("log", "/log"));
    spec.task.placement.constraints.clear();
    let mut swarm = start(seed, spec, "generated");
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    for _ in 0..8 {
        let other = HostId(rng.index(HOSTS));
        let node = Some(format!("h{}", other.0));
        let outcome = match rng.index(8) {
            0 => backup_request(&mut swarm, FAILOVER),
            1 => backup_request(&mut swarm, RESTORE),
            2 => backup_request(&mut swarm, BackupAction::Restore { at: None, node }),
            3 => backup_request(&mut swarm, BackupAction::Backup),
            4 => swarm.request(swarm.move_request(other, other)),
            5 => swarm.try_update(|spec| spec.task.force_update += 1),
            _ => backup_request(&mut swarm, BackupAction::Cancel),
        };
        let mut victims = Vec::new();
        let fault_count = 1 + rng.index(2);
        for longest_pause_ms in [2000, 16_000].into_iter().take(fault_count) {
            swarm.run_for(rng.millis(0..longest_pause_ms));
            let involved = [
                swarm.copies(),
                standbys(&swarm),
                Vec::from_iter(swarm.world.leader()),
                vec![other],
            ]
            .concat();
            let victim = involved[rng.index(involved.len())];
            let fault = FAULTS[rng.index(FAULTS.len())];
            println!(
                "seed {seed} at {:?}: {fault:?} of {victim:?} after {:?}",
                swarm.world.now(),
                outcome.as_ref().err()
            );
            swarm.begin_fault(victim, fault);
            victims.push(victim);
        }
        swarm.run_for(rng.millis(0..25_000));
        for victim in victims {
            swarm.repair(victim);
        }
        swarm.run_for(rng.millis(0..8000));
    }
    settle(&mut swarm);
    swarm.losses
}

#[test]
fn under_random_faults_one_task_writes_and_only_reported_writes_are_lost() {
    let losses: usize = seeds("0..20").map(run).sum();
    assert!(losses > 0, "no failover or restore has happened");
}
