//! How severe the problems of the swarm's default backups are, and how many messages they give.

use std::time::Duration;

use shoal_manager_core::Input;
use shoal_manager_core::backups::warnings;
use shoal_proto::model::{
    Activity, ActorKind, BackupAction, ControlRequest, DataIdentity, DataJobId, DataJobReport, DataJobReports,
    DataJobSuccess, Departure, MountKind, NodePressure, Rotation, Rule, SecretOrConfigKind, SecretOrConfigSpec,
    ServiceMode, Severity, SnapshotOptions, Timestamp, VolumeReport, VolumeStorage,
};

use super::causes::{expect, labelled};
use super::incidents::with_volume;
use super::surroundings::stalled_disk;
use super::{SITE, Swarm, WORKER_SESSION, in_stack, on_manager, on_worker, service, with_routes, worker};
use crate::host::{SESSION, node};
use crate::supplied_certificates::put;

/// Returns a swarm whose service `shop_db` waits for the check of its repository.
pub(super) fn with_default_backups() -> Swarm {
    let mut swarm = Swarm::new();
    let spec = Box::new(SecretOrConfigSpec {
        name: "shoal.recovery-keys".to_owned(),
        data: b"RESTIC_PASSWORD=master".to_vec().into(),
        ..SecretOrConfigSpec::default()
    });
    let kind = SecretOrConfigKind::Secret;
    swarm
        .host
        .request(ControlRequest::CreateSecretOrConfig { kind, spec })
        .unwrap();
    let cluster = swarm.host.plane.tables().cluster().unwrap();
    let version = cluster.meta.version;
    let mut spec = Box::new(cluster.spec.clone());
    for (key, value) in [
        ("to", "rest:http://backups/swarm"),
        ("services-to", "rest:http://backups/services"),
        ("secret", "shoal.recovery-keys"),
        ("schedule", "0 0 29 2 *"),
        ("keep", "7"),
    ] {
        spec.labels.insert(format!("shoal.backup.{key}"), value.to_owned());
    }
    let rotation = Rotation::default();
    swarm
        .host
        .request(ControlRequest::UpdateCluster {
            version,
            spec,
            rotation,
        })
        .unwrap();
    swarm.create(with_volume(on_worker(in_stack("shop", "db", service("db", 1)))));
    swarm.wait(5);
    swarm
}

/// Ends all data jobs, and waits for longer than the delays of the first backup and of a problem.
pub(super) fn end_jobs(swarm: &mut Swarm, result: Result<DataJobSuccess, String>) {
    report_jobs(swarm, result);
    swarm.wait(170);
}

#[test]
fn a_full_storage_without_a_successful_backup_is_not_left_to_retention() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    end_jobs(
        &mut swarm,
        Err("restic: write /backups/data/1: no space left on device".to_owned()),
    );
    expect(&mut swarm, "no space left", "shoal backup create shop_db.1");
    let fix = &swarm.records(false)[0].problem.fix;
    assert!(fix.starts_with("Retention removes nothing"), "{fix}");
}

#[test]
fn the_advice_follows_the_storage_s_answer() {
    for (error, advice) in [
        (
            "Decode: invalid character '<'",
            "The storage's address answers with a web page",
        ),
        (
            "server response unexpected: 404 Not Found (404)",
            "The storage may have moved",
        ),
        (
            "unexpected HTTP response (400): 400 Bad Request",
            "The storage may have turned TLS on or off",
        ),
        (
            "Remove(<lock/612cd39ad3>) returned error: blob not removed, server response: 403 Forbidden (403)",
            "restic could not delete its lock",
        ),
        (
            "config or key 8c43a65e is damaged: ciphertext verification failed",
            "First check that the repository's address still leads to the storage",
        ),
        (
            "dial tcp: lookup backups: no such host",
            "The storage's name does not resolve",
        ),
        (
            "dial tcp 10.0.0.1:8000: connect: connection refused",
            "Check that the storage is up, and that the address",
        ),
    ] {
        let mut swarm = with_default_backups();
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        end_jobs(&mut swarm, Err(format!("restic failed (exit status: 1): {error}")));
        let fix = &swarm.records(false)[0].problem.fix;
        assert!(fix.starts_with(advice), "{fix}");
    }
}

fn report_jobs(swarm: &mut Swarm, result: Result<DataJobSuccess, String>) {
    let report = DataJobReport {
        result: Some(result),
        ..DataJobReport::default()
    };
    let records = swarm.host.plane.tables().backup_records();
    let reports: DataJobReports = records
        .flat_map(|record| &record.jobs)
        .map(|job| (job.id, report.clone()))
        .collect();
    for (node, session) in [(node(), SESSION), (worker(), WORKER_SESSION)] {
        swarm.host.input(Input::DataJobReports {
            node,
            session,
            reports: reports.clone(),
        });
    }
}

#[test]
fn an_outage_of_the_storage_casts_no_doubt_on_the_repository() {
    let swarm = fail_two_stacks("restic: 502 Bad Gateway Is there a repository at the following location? rest:x");
    let problem = &swarm.announced()[0].problem;
    assert!(!problem.cause.contains("Is there"), "{problem:#?}");
    assert!(problem.fix.contains("`shoal backup create --all`"), "{problem:#?}");
}

#[test]
fn a_first_backup_that_fails_early_is_not_critical() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    assert!(swarm.announced().is_empty());
    end_jobs(&mut swarm, Err("not ready".to_owned()));
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    assert_eq!(records[0].problem.severity, Severity::Warning);
    assert!(records[0].problem.title.ends_with("has failed"), "{records:#?}");
}

fn request(swarm: &mut Swarm, request: BackupAction) {
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RequestBackupAction { reference, request });
}

/// Makes a backup that ends with `earlier`, and cancels the next one.
fn with_cancelled_backup(earlier: DataJobSuccess) -> Swarm {
    let mut swarm = with_default_backups();
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    request(&mut swarm, BackupAction::Backup);
    swarm.wait(5);
    end_jobs(&mut swarm, Ok(earlier));
    request(&mut swarm, BackupAction::Backup);
    request(&mut swarm, BackupAction::Cancel);
    swarm.wait(170);
    swarm
}

#[test]
fn a_cancelled_backup_does_not_hide_that_the_data_has_shrunk() {
    let mut swarm = with_cancelled_backup(DataJobSuccess {
        warning: "the data has shrunk".to_owned(),
        shrunk_since: Some(Timestamp(1_600_000_000_000_000_000)),
        ..DataJobSuccess::default()
    });
    let problem = &swarm.list(ActorKind::Host, None)[0].problem;
    assert_eq!(problem.severity, Severity::Critical);
    assert!(problem.fix.contains("restore shop_db.1 --at"), "{problem:#?}");
}

#[test]
fn a_failed_backup_does_not_hide_that_the_data_has_shrunk() {
    let mut swarm = with_cancelled_backup(DataJobSuccess {
        warning: "the data has shrunk".to_owned(),
        shrunk_since: Some(Timestamp(1_600_000_000_000_000_000)),
        ..DataJobSuccess::default()
    });
    for _ in 0..2 {
        request(&mut swarm, BackupAction::Backup);
        swarm.wait(5);
        end_jobs(&mut swarm, Err("restic: connection refused".to_owned()));
        let problem = &swarm.list(ActorKind::Host, None)[0].problem;
        assert!(problem.cause.contains("connection refused"), "{problem:#?}");
        assert!(problem.cause.contains("had shrunk"), "{problem:#?}");
        let (before_backup, _) = problem.fix.split_once("backup create").unwrap();
        let restore = "shoal backup restore shop_db.1 --at 2020-09-13T12:26:40Z";
        assert!(before_backup.contains(restore), "{problem:#?}");
    }
    let records = swarm.records(false);
    let mut titles: Vec<&str> = records.iter().map(|record| record.problem.title.as_str()).collect();
    titles.sort_unstable();
    let expected = [
        "The backup of shop_db.1 has failed",
        "The data of shop_db.1 has shrunk to half or less",
    ];
    assert_eq!(titles, expected, "each is announced once");
}

#[test]
fn a_cancelled_backup_is_a_warning_that_the_next_backup_ends() {
    let mut swarm = with_cancelled_backup(DataJobSuccess::default());
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    let problem = &records[0].problem;
    assert_eq!(problem.severity, Severity::Warning);
    assert_eq!(problem.title, "The backup of shop_db.1 was cancelled");
    assert!(problem.fix.contains("`shoal backup create shop_db.1`"), "{problem:#?}");

    request(&mut swarm, BackupAction::Backup);
    swarm.wait(5);
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    swarm.wait(300);
    assert_eq!(swarm.listed(), []);
}

#[test]
fn an_outage_of_the_storage_is_one_message() {
    let mut swarm = with_default_backups();
    swarm.create(with_volume(on_manager(in_stack("blog", "db", service("db", 1)))));
    swarm.wait(5);
    end_jobs(&mut swarm, Err("connection refused".to_owned()));
    swarm.assert_outage("connection refused");
    assert!(swarm.recorded().len() > 1);
}

#[test]
fn a_backup_that_fails_when_its_disk_fills_is_an_effect_of_that() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    swarm.host.input(Input::Shortage {
        node: worker(),
        session: WORKER_SESSION,
        shortage: NodePressure {
            disk_space: true,
            ..NodePressure::default()
        },
    });
    end_jobs(&mut swarm, Err("no space left".to_owned()));
    swarm.assert_outage("full disk");
    assert!(swarm.recorded().contains(&(Rule::DataCopyProblem, true)));
}

#[test]
fn a_backup_that_fails_long_after_its_disk_has_stalled_is_an_effect_of_that() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    swarm.report(stalled_disk());
    swarm.wait(600);
    end_jobs(&mut swarm, Err("repository r made no progress for 30 s".to_owned()));
    swarm.assert_outage("cannot write to its disk");
    assert!(swarm.recorded().contains(&(Rule::DataCopyProblem, true)));
}

fn restore(swarm: &mut Swarm, backup_time: Timestamp) {
    swarm.send(ControlRequest::RequestBackupAction {
        reference: "shop_db".to_owned(),
        request: BackupAction::Restore { at: None, node: None },
    });
    let downloaded = DataJobSuccess {
        backup: Some(("0a1b2c3d".to_owned(), backup_time)),
        ..DataJobSuccess::default()
    };
    for _download_then_publication in 0..4 {
        swarm.wait(5);
        report_jobs(swarm, Ok(downloaded.clone()));
    }
}

#[test]
fn a_restore_is_not_advised_again_after_it_has_failed_or_after_the_repair() {
    let mut swarm = with_default_backups();
    for _ in 0..2 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    let mut spec = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
    "logs-and-finds-damage".clone_into(&mut spec.task.container.image);
    swarm.release(spec, false);
    swarm.wait(200);
    restore(&mut swarm, Timestamp(1_600_000_000_000_000_000));
    swarm.wait(200);
    let fix = &swarm.list(ActorKind::Host, None)[0].problem.fix;
    assert!(fix.contains("restore shop_db.1 --at 2020-09-13T12:26:39Z`"), "{fix}");

    let mut spec = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
    "db".clone_into(&mut spec.task.container.image);
    swarm.release(spec, false);
    swarm.wait(120);
    let recovering = swarm.list(ActorKind::Host, None);
    let crash_loop = recovering.iter().find(|view| view.problem.rule == Rule::CrashLoop);
    let fix = &crash_loop.unwrap().problem.fix;
    assert!(fix.contains("No restore or other repair is needed"), "{recovering:#?}");
}

#[test]
fn the_hold_of_retention_outlasts_the_service_and_ends_after_three_days() {
    let mut swarm = with_default_backups();
    for request in [BackupAction::Restore { at: None, node: None }, BackupAction::Cancel] {
        let reference = "shop_db".to_owned();
        let request = ControlRequest::RequestBackupAction { reference, request };
        swarm.host.request(request).unwrap();
    }
    let reference = "shop_db".to_owned();
    swarm.send(ControlRequest::RemoveService { reference });
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let is_held = |swarm: &Swarm| {
        let record = swarm.host.plane.tables().backup_record_of("shop_db", 1);
        record.is_some_and(|record| record.retention_hold.is_some())
    };
    assert!(is_held(&swarm));
    swarm.host.advance(Duration::from_hours(3 * 24));
    swarm.wait(30);
    assert!(!is_held(&swarm));
}

/// Returns a swarm in which each replica of `shop_db` has its own volume, and is backed up every minute.
fn with_frequent_backups(replicas: u64) -> Swarm {
    let mut swarm = with_default_backups();
    let mut spec = with_volume(on_worker(in_stack("shop", "db", service("db", replicas))));
    spec.task.container.mounts[0].kind = MountKind::Volume {
        source: "data-{{.Task.Slot}}".to_owned(),
        options: Default::default(),
    };
    spec.labels
        .insert("shoal.backup.schedule".to_owned(), "* * * * *".to_owned());
    swarm.release(spec, false);
    swarm.wait(5);
    swarm
}

/// Returns the slot of `shop_db` that is being backed up, and its job.
fn running_backup(swarm: &Swarm) -> Option<(u64, DataJobId)> {
    let records = swarm.host.plane.tables().backup_records();
    records.filter(|record| record.service == "shop_db").find_map(|record| {
        let job = record.job(Activity::Backup)?;
        job.issued_at.map(|_| (record.slot, job.id))
    })
}

#[test]
fn replicas_take_turns_if_their_backups_outlast_the_schedule() {
    let mut swarm = with_frequent_backups(3);
    for _check_of_each_replica in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    let mut slots = Vec::new();
    for _ in 0..9 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        slots.extend(running_backup(&swarm).map(|(slot, _)| slot));
    }
    let mut last_round = slots.split_off(slots.len() - 3);
    last_round.sort_unstable();
    assert_eq!(last_round, [1, 2, 3], "after {slots:?}");
}

#[test]
fn the_end_of_a_standby_copy_or_of_a_backup_s_command_is_announced() {
    for (label, value, loss) in [
        ("standby", "1m", "ends its standby copy"),
        ("backup.command", "pg_dumpall", "removes a command"),
    ] {
        let mut swarm = with_default_backups();
        let plain = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
        let warnings = |swarm: &Swarm| -> Vec<String> {
            let events = swarm.records(true).into_iter();
            let warnings = events.filter(|record| record.problem.severity == Severity::Warning);
            warnings.map(|record| record.problem.cause.clone()).collect()
        };
        swarm.release(labelled(label, value, plain.clone()), false);
        swarm.wait(20);
        assert!(warnings(&swarm).is_empty());
        swarm.release(plain, false);
        swarm.wait(20);
        let causes = warnings(&swarm);
        assert!(causes.len() == 1 && causes[0].contains(loss), "{causes:?}");
    }
}

#[test]
fn a_second_replica_on_the_same_volume_is_announced_once() {
    let mut swarm = with_default_backups();
    let mut spec = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
    for replicas in [2, 3, 0, 3] {
        spec.mode = ServiceMode::Replicated { replicas };
        swarm.release(spec.clone(), false);
        swarm.wait(20);
    }
    let events = format!("{:?}", swarm.records(true));
    assert_eq!(events.matches("`shoal service scale shop_db=1`").count(), 1, "{events}");
}

#[test]
fn a_shorter_retention_does_not_hide_the_end_of_a_standby_copy() {
    let mut swarm = with_default_backups();
    let plain = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
    swarm.release(labelled("standby", "1m", plain.clone()), false);
    swarm.wait(20);
    swarm.release(labelled("backup.keep", "2", plain), false);
    swarm.wait(20);
    let events = format!("{:?}", swarm.records(true));
    assert!(
        events.contains("keeps fewer backups") && events.contains("ends its standby copy"),
        "{events}"
    );
}

#[test]
fn errors_after_a_restore_name_it() {
    let mut swarm = with_default_backups();
    swarm.create(with_routes(&[SITE], in_stack("shop", "web", service("web", 1))));
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    let now = swarm.host.now;
    restore(&mut swarm, now);
    swarm.fail_routes(&[SITE]);
    expect(
        &mut swarm,
        "when shop_db.1 restored the backup of",
        "shoal backup ls shop_db.1",
    );
}

#[test]
fn a_restore_precedes_the_release_that_came_before_it() {
    let mut swarm = with_default_backups();
    let mut site = with_routes(&[SITE], in_stack("shop", "web", service("web:1", 1)));
    swarm.release(site.clone(), false);
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    let backup_time = swarm.host.now;
    "web:2".clone_into(&mut site.task.container.image);
    swarm.release(site, false);
    swarm.wait(40);
    restore(&mut swarm, backup_time);
    swarm.fail_routes(&[SITE]);
    expect(&mut swarm, "restored the backup of", "shoal backup ls shop_db.1");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("rollback"), "{fix}");
}

#[test]
fn a_warning_of_a_backup_is_critical() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let mut warned = DataJobSuccess::default();
    warned.warn("a restore would be refused");
    end_jobs(&mut swarm, Ok(warned));
    swarm.assert_outage("has succeeded with a warning");
}

#[test]
fn a_drill_that_fails_in_an_outage_of_the_storage_is_an_effect_of_that() {
    let mut swarm = with_default_backups();
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    for request in [BackupAction::Backup, BackupAction::Drill { command: None }] {
        let reference = "shop_db".to_owned();
        swarm
            .host
            .request(ControlRequest::RequestBackupAction { reference, request })
            .unwrap();
        swarm.wait(5);
        end_jobs(&mut swarm, Err("connection refused".to_owned()));
    }
    swarm.assert_outage("connection refused");
    assert!(swarm.recorded().contains(&(Rule::DrillFailed, true)));
}

/// Returns a swarm whose service has its own repository and a backup command.
fn with_own_repository(schedule: &str) -> Swarm {
    let mut swarm = Swarm::new();
    let spec = Box::new(SecretOrConfigSpec {
        name: "restic".to_owned(),
        data: b"RESTIC_PASSWORD=new".to_vec().into(),
        ..SecretOrConfigSpec::default()
    });
    let kind = SecretOrConfigKind::Secret;
    swarm
        .host
        .request(ControlRequest::CreateSecretOrConfig { kind, spec })
        .unwrap();
    let db = labelled("backup.secret", "restic", with_volume(on_worker(service("db", 1))));
    let db = labelled("backup.command", "dump", labelled("backup.schedule", schedule, db));
    swarm.create(labelled("backup.to", "rest:http://backups/db", db));
    swarm.wait(5);
    swarm
}

#[test]
fn the_removal_of_a_node_with_backed_up_data_gives_one_message() {
    let mut swarm = with_own_repository("0 0 29 2 *");
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    swarm.is_worker_up = false;
    swarm.send(ControlRequest::RemoveNode {
        reference: "two".to_owned(),
        force: true,
    });
    swarm.wait(300);
    assert!(swarm.recorded().contains(&(Rule::DataCopyProblem, true)));
    swarm.assert_outage("removed node two");
}

#[test]
fn the_message_for_a_host_that_was_shut_down_has_the_recovery_of_each_database() {
    let mut swarm = with_default_backups();
    let mut other = with_volume(on_worker(in_stack("bank", "db", service("db", 1))));
    if let MountKind::Volume { source, .. } = &mut other.task.container.mounts[0].kind {
        "accounts".clone_into(source);
    }
    swarm.create(other);
    swarm.wait(5);
    for _ in 0..2 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    swarm.host.input(Input::Departure {
        node: worker(),
        session: WORKER_SESSION,
        departure: Departure::Shutdown,
    });
    swarm.is_worker_up = false;
    swarm.wait(180);
    swarm.assert_outage("Its node two was shut down");
    let fix = &swarm.list(ActorKind::Host, None)[0].problem.fix;
    for name in ["shop_db", "bank_db"] {
        assert!(fix.contains(&format!("shoal backup restore {name}")), "{fix}");
    }
    // The viewers of one stack get the stored text.
    let stored = &swarm.announced()[0].problem.fix;
    assert_ne!(stored.contains("shop_db"), stored.contains("bank_db"), "{stored}");
}

#[test]
fn a_restore_is_dated_for_damaged_data_and_left_out_for_another_known_error() {
    for (image, has_restore) in [("logs-and-finds-damage", true), ("logs-and-exits", false)] {
        let mut swarm = with_default_backups();
        for _ in 0..2 {
            end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        }
        let mut spec = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
        image.clone_into(&mut spec.task.container.image);
        swarm.release(spec, false);
        swarm.wait(200);
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.contains("backup restore"), has_restore, "{fix}");
        assert_eq!(fix.contains("restore shop_db.1 --at 2023-"), has_restore, "{fix}");
    }
}

#[test]
fn the_message_for_a_stopped_daemon_offers_no_restore() {
    let mut swarm = with_default_backups();
    swarm.create(with_volume(on_worker(in_stack("bank", "db", service("db", 1)))));
    swarm.wait(5);
    for _ in 0..2 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    swarm.host.input(Input::Departure {
        node: worker(),
        session: WORKER_SESSION,
        departure: Departure::Restart,
    });
    swarm.is_worker_up = false;
    swarm.wait(400);
    swarm.assert_outage("The daemon on its node two was stopped");
    let fix = &swarm.list(ActorKind::Host, None)[0].problem.fix;
    assert!(fix.contains("shoald --validate") && !fix.contains("restore"), "{fix}");
}

#[test]
fn a_backup_that_hangs_names_its_command() {
    let mut swarm = with_own_repository("* * * * *");
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    swarm.wait(900);
    swarm.assert_outage("shoal.backup.command may wait");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.starts_with("If the command is a dump"), "{fix}");
    assert!(fix.contains("`shoal backup cancel web.1`"), "{fix}");
}

#[test]
fn a_backup_that_hangs_after_a_cancellation_names_its_command_too() {
    let mut swarm = with_own_repository("* * * * *");
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    swarm.wait(70);
    swarm.send(ControlRequest::RequestBackupAction {
        reference: "web".to_owned(),
        request: BackupAction::Cancel,
    });
    swarm.wait(900);
    let problem = &swarm.list(ActorKind::Host, None)[0].problem;
    assert!(problem.cause.contains("shoal.backup.command may wait"), "{problem:?}");
    assert!(
        problem.fix.contains("`shoal service update --force web`"),
        "{problem:?}"
    );
}

#[test]
fn a_repository_that_cannot_be_opened_names_its_secret() {
    let mut swarm = with_own_repository("0 0 29 2 *");
    end_jobs(&mut swarm, Err("wrong password".to_owned()));
    swarm.assert_outage("wrong password");
    assert!(
        swarm.announced()[0]
            .problem
            .fix
            .contains("`shoal secret update restic FILE`")
    );
}

#[test]
fn the_advice_for_a_replaced_volume_names_the_restore_first() {
    let mut swarm = with_own_repository("* * * * *");
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let refusal = "the repository's backups of web.1 are of other data: restore one, or run shoal backup create \
                   once to go on with this data";
    end_jobs(&mut swarm, Err(refusal.to_owned()));
    swarm.assert_outage("of other data");
    let fix = &swarm.announced()[0].problem.fix;
    let commands: Vec<_> = fix.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands, ["shoal backup restore web.1", "shoal backup create web.1"]);
}

#[test]
fn a_password_that_stops_working_is_corrected_in_its_secret() {
    let mut swarm = with_own_repository("* * * * *");
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    end_jobs(&mut swarm, Err("restic: wrong password or no key found".to_owned()));
    swarm.assert_outage("wrong password");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal secret update restic FILE"), "{fix}");
    assert!(!fix.contains("free space"), "{fix}");
}

#[test]
fn the_advice_for_a_refused_login_begins_with_the_secret() {
    let mut swarm = with_own_repository("* * * * *");
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let refusal = "restic: unexpected HTTP response (401): 401 Unauthorized";
    end_jobs(&mut swarm, Err(refusal.to_owned()));
    swarm.assert_outage("401 Unauthorized");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal secret update restic FILE"), "{fix}");
}

#[test]
fn a_manual_or_failed_backup_does_not_end_a_refusal_of_retention() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let mut warned = DataJobSuccess::default();
    warned.warn("old backups were not removed: 403 Forbidden");
    end_jobs(&mut swarm, Ok(warned));
    // A service's first backup is followed by one of the swarm's state.
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    for result in [Err("timed out".to_owned()), Ok(DataJobSuccess::default())] {
        swarm.send(ControlRequest::RequestBackupAction {
            reference: "shop_db".to_owned(),
            request: BackupAction::Backup,
        });
        swarm.wait(5);
        report_jobs(&mut swarm, result);
        swarm.wait(1);
    }
    swarm.wait(169);
    let record = swarm.host.plane.tables().backup_record_of("shop_db", 1).unwrap();
    let outcome = &record.outcomes[&Activity::Backup];
    assert!(swarm.host.now.since(outcome.at).as_secs() <= 170, "{outcome:?}");
    assert_eq!(outcome.details.warning, "old backups were not removed: 403 Forbidden");
    swarm.assert_outage("403 Forbidden");
    assert!(
        swarm.announced()[0]
            .problem
            .fix
            .starts_with("Let the storage delete files")
    );
}

#[test]
fn a_manual_backup_ends_a_passing_failure_of_retention() {
    for (error, advice) in [
        ("repository is already locked by PID 5 on host1", "unlock --remove-all"),
        ("connection reset by peer", "shoal backup create shop_db.1"),
    ] {
        let mut swarm = with_default_backups();
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        let mut warned = DataJobSuccess::default();
        warned.warn(&format!("old backups were not removed: restic failed: {error}"));
        end_jobs(&mut swarm, Ok(warned));
        // A service's first backup is followed by one of the swarm's state.
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        swarm.assert_outage(error);
        let fix = &swarm.announced()[0].problem.fix;
        assert!(fix.contains(advice), "{fix}");
        assert!(!fix.contains("remove the retention rules"), "{fix}");

        swarm.send(ControlRequest::RequestBackupAction {
            reference: "shop_db".to_owned(),
            request: BackupAction::Backup,
        });
        swarm.wait(5);
        report_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        swarm.wait(400);
        assert_eq!(swarm.announced(), []);
    }
}

#[test]
fn a_failed_backup_names_its_repository() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Err("timed out".to_owned()));
    swarm.assert_outage("The repository is rest:http://backups/");
}

#[test]
fn a_storage_s_rate_limit_is_named() {
    let mut swarm = with_default_backups();
    end_jobs(
        &mut swarm,
        Err("restic backup failed: \"429 Too Many Requests\"".to_owned()),
    );
    swarm.assert_outage("Requests\". The repository is");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("limits the rate of requests"), "{fix}");
}

/// Lets the first backups of the stacks `shop` and `blog` fail with this error.
fn fail_two_stacks(error: &str) -> Swarm {
    let mut swarm = with_default_backups();
    let blog = in_stack("blog", "db", labelled("snapshot.command", "dump", service("db", 1)));
    swarm.create(with_volume(on_manager(blog)));
    swarm.wait(5);
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    end_jobs(&mut swarm, Err(error.to_owned()));
    swarm
}

#[test]
fn each_failed_command_has_its_own_message_without_its_output() {
    let swarm = fail_two_stacks("the command before the snapshot exited with code 127: \"restic: sesame\"");
    let records = swarm.announced();
    assert_eq!(records.len(), 2, "{records:#?}");
    for record in records {
        assert!(record.problem.cause.contains("exited with code 127"), "{record:?}");
        assert!(!format!("{record:?}").contains("sesame"), "{record:?}");
    }
}

#[test]
fn a_failed_command_names_a_release_only_if_no_backup_has_succeeded_since() {
    for has_succeeded_since in [false, true] {
        let mut swarm = with_default_backups();
        for _check_then_backups in 0..3 {
            end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
        }
        let mut spec = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
        spec.task.container.env.push("PASSWORD_FILE=/password".to_owned());
        swarm.release(spec, false);
        swarm.wait(2000);
        let back_up = |swarm: &mut Swarm, result| {
            request(swarm, BackupAction::Backup);
            swarm.wait(5);
            end_jobs(swarm, result);
        };
        if has_succeeded_since {
            back_up(&mut swarm, Ok(DataJobSuccess::default()));
        }
        let error = "the command before the snapshot exited with code 1: \"\"";
        back_up(&mut swarm, Err(error.to_owned()));
        swarm.wait(400);
        let problem = &swarm.announced()[0].problem;
        assert!(problem.cause.contains("exited with code 1"), "{problem:#?}");
        assert_eq!(
            problem.cause.contains("PASSWORD_FILE"),
            !has_succeeded_since,
            "{problem:#?}"
        );
        assert_eq!(problem.fix.contains("rollback"), !has_succeeded_since, "{problem:#?}");
    }
}

#[test]
fn an_error_of_the_storage_is_quoted_although_the_service_has_a_command() {
    let swarm = fail_two_stacks("restic: connection refused");
    assert_eq!(swarm.announced().len(), 1);
    let mut records = swarm.records(false);
    records.retain(|record| record.problem.cause.contains("connection refused"));
    assert_eq!(records.len(), 2, "{records:#?}");
}

#[test]
fn a_missing_repository_is_created_with_the_service_s_password() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    end_jobs(
        &mut swarm,
        Err("repository r had backups, but is missing now".to_owned()),
    );
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("$(printf %s shop/shop_db | openssl"), "{fix}");
    assert!(
        fix.contains("restic -r rest:http://backups/services/shop_db init"),
        "{fix}"
    );
}

#[test]
fn the_fix_for_an_emptied_storage_creates_every_repository() {
    let mut swarm = with_default_backups();
    swarm.create(with_volume(on_manager(in_stack("blog", "db", service("db", 1)))));
    swarm.wait(5);
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    for reference in ["shop_db", "blog_db", ""] {
        swarm.send(ControlRequest::RequestBackupAction {
            reference: reference.to_owned(),
            request: BackupAction::Backup,
        });
    }
    swarm.wait(5);
    end_jobs(
        &mut swarm,
        Err("repository r had backups, but is missing now".to_owned()),
    );
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    let fix = &records[0].problem.fix;
    for part in [
        "restic -r rest:http://backups/swarm init",
        "for service in blog/blog_db shop/shop_db; do",
        "restic -r rest:http://backups/services/${service#*/} init; done",
    ] {
        assert!(fix.contains(part), "{fix}");
    }
}

#[test]
fn a_damaged_repository_is_replaced_before_the_next_backup() {
    let mut swarm = with_default_backups();
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    swarm.send(ControlRequest::RequestBackupAction {
        reference: "shop_db".to_owned(),
        request: BackupAction::Verify,
    });
    swarm.wait(5);
    end_jobs(&mut swarm, Err("restic: repository contains errors".to_owned()));
    swarm.assert_outage("is damaged");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.split('`').nth(1).unwrap().ends_with("shop_db init)"), "{fix}");

    request(&mut swarm, BackupAction::Backup);
    swarm.wait(5);
    let error = "the command before the snapshot exited with code 1: \"\"";
    end_jobs(&mut swarm, Err(error.to_owned()));
    swarm.wait(400);
    let problem = &swarm.announced()[0].problem;
    assert!(problem.cause.contains("exited with code 1"), "{problem:?}");
    assert!(problem.cause.contains("repository damaged"), "{problem:?}");
    assert!(problem.fix.contains("shop_db init)"), "{problem:?}");
}

#[test]
fn a_freeze_that_is_too_long_gets_a_higher_limit() {
    let swarm = fail_two_stacks("the freeze reached its limit of 10s: raise shoal.snapshot.max-freeze");
    let records = swarm.announced();
    assert_eq!(records.len(), 2, "{records:#?}");
    for record in records {
        let problem = &record.problem;
        assert!(problem.cause.contains("longer than the 10s"), "{problem:?}");
        let command = format!(
            "shoal service update --detach --label-add shoal.snapshot.max-freeze=30s {}",
            problem.subject.service
        );
        assert_eq!(problem.fix.split('`').nth(1), Some(&*command), "{problem:?}");
    }
}

#[test]
fn each_locked_repository_gets_the_command_that_unlocks_it() {
    let swarm = fail_two_stacks("restic failed (exit status: 1): repository is already locked exclusively by PID 1");
    let records = swarm.announced();
    assert_eq!(records.len(), 2, "{records:#?}");
    for record in records {
        let problem = &record.problem;
        let ending = format!("/services/{} unlock --remove-all)", problem.subject.service);
        assert!(problem.fix.split('`').nth(1).unwrap().ends_with(&ending), "{problem:?}");
    }
}

#[test]
fn a_crash_of_restic_is_not_blamed_on_the_storage() {
    for error in [
        "restic failed (signal: 11 (SIGSEGV))",
        "restic failed (exit status: 2): fatal error: fault [signal SIGSEGV: segmentation violation code=0x2]",
    ] {
        let swarm = fail_two_stacks(error);
        let fix = &swarm.announced()[0].problem.fix;
        assert_eq!(fix.split('`').nth(1), Some("restic version"), "{fix}");
    }
}

#[test]
fn a_crash_of_restic_gives_one_message_for_services_with_their_own_repositories() {
    let mut swarm = with_first_backups();
    put(&mut swarm.host, "keys", "RESTIC_PASSWORD=sesame").unwrap();
    for name in ["wiki", "blog"] {
        let mut spec = with_volume(on_manager(service("db", 1)));
        spec.name = name.to_owned();
        for (key, value) in [("to", &*format!("/{name}")), ("secret", "keys"), ("schedule", "@daily")] {
            spec = labelled(&format!("backup.{key}"), value, spec);
        }
        swarm.create(spec);
    }
    swarm.wait(5);
    end_jobs(&mut swarm, Err("restic failed (signal: 11 (SIGSEGV))".to_owned()));
    swarm.assert_outage("(SIGSEGV)). The repository is");
}

#[test]
fn an_expired_certificate_of_the_storage_is_to_be_renewed() {
    let swarm = fail_two_stacks("restic failed (exit status: 1): x509: certificate has expired or is not yet valid");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.starts_with("Renew the storage's certificate"), "{fix}");
}

#[test]
fn the_advice_for_shrunk_data_restores_the_larger_backup() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let shrunk = DataJobSuccess {
        warning: "the data has shrunk".to_owned(),
        shrunk_since: Some(Timestamp(1_600_000_000_000_000_000)),
        ..DataJobSuccess::default()
    };
    end_jobs(&mut swarm, Ok(shrunk));
    swarm.assert_outage("The data of shop_db.1 has shrunk");
    let fix = &swarm.announced()[0].problem.fix;
    let restore = "shoal backup restore shop_db.1 --at 2020-09-13T12:26:40Z";
    assert_eq!(fix.split('`').nth(1), Some(restore), "{fix}");
}

#[test]
fn data_that_a_backup_leaves_out_is_not_called_deleted() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let shrunk = DataJobSuccess {
        warning: SnapshotOptions::left_out_warning(&[], vec!["/uploads"]).unwrap(),
        shrunk_since: Some(Timestamp(1_600_000_000_000_000_000)),
        ..DataJobSuccess::default()
    };
    end_jobs(&mut swarm, Ok(shrunk));
    swarm.assert_outage("The backup of shop_db.1 leaves out a mount");
    let fix = &swarm.announced()[0].problem.fix;
    assert_eq!(fix.split('`').nth(1), Some("shoal backup create shop_db.1"), "{fix}");
}

#[test]
fn the_end_of_a_service_s_backups_is_announced_with_the_label_to_remove() {
    let mut swarm = with_default_backups();
    let stored = swarm.host.plane.tables().service_named("shop_db").unwrap();
    let disabled = labelled("backup.enabled", "false", stored.spec.clone());
    let warnings = warnings::of_change(swarm.host.plane.tables(), &stored.spec, &disabled).concat();
    let remedy = "remove the label shoal.backup.enabled=false";
    assert!(warnings.contains(remedy), "{warnings}");
    let mut failing = disabled.clone();
    failing.task.container.image = "crash".to_owned();
    swarm.release(failing, true);
    swarm.wait(200);
    swarm.release(disabled, false);
    swarm.wait(10);
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.severity == Severity::Warning);
    assert_eq!(events.len(), 1, "{events:#?}");
    assert!(events[0].problem.fix.contains(remedy), "{events:#?}");
}

#[test]
fn a_shorter_retention_is_announced() {
    let mut swarm = with_default_backups();
    let stored = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
    for keep in ["30", "1"] {
        swarm.release(labelled("backup.keep", keep, stored.clone()), false);
        swarm.wait(10);
    }
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.severity == Severity::Warning);
    assert_eq!(events.len(), 1, "{events:#?}");
    assert!(
        events[0].problem.cause.contains("from last=30 to last=1"),
        "{events:#?}"
    );
}

#[test]
fn a_shorter_retention_of_the_swarm_is_announced() {
    let mut swarm = with_first_backups();
    let cluster = swarm.host.plane.tables().cluster().unwrap();
    let mut spec = Box::new(cluster.spec.clone());
    spec.labels.insert("shoal.backup.keep".to_owned(), "1".to_owned());
    swarm.send(ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec,
        rotation: Rotation::default(),
    });
    swarm.wait(10);
    let events = swarm.records(true);
    assert_eq!(events.len(), 1, "{events:#?}");
    assert!(events[0].problem.fix.contains("--backup-keep '7'`"), "{events:#?}");
}

fn with_first_backups() -> Swarm {
    let mut swarm = with_default_backups();
    for _ in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    swarm
}

#[test]
fn the_end_of_the_default_backups_is_announced() {
    let mut swarm = with_first_backups();
    let cluster = swarm.host.plane.tables().cluster().unwrap();
    let mut spec = Box::new(cluster.spec.clone());
    spec.labels.clear();
    swarm.send(ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec,
        rotation: Rotation::default(),
    });
    swarm.wait(10);
    let events = swarm.records(true);
    assert_eq!(events.len(), 1, "{events:#?}");
    assert_eq!(events[0].problem.severity, Severity::Warning);
    assert!(
        events[0].problem.fix.contains("--schedule '0 0 29 2 *' --keep '7'"),
        "{events:#?}"
    );
}

fn report_volume(swarm: &mut Swarm, is_present: bool) {
    let mut report = VolumeReport::default();
    if is_present {
        report.insert("data", VolumeStorage::DataRoot);
        report.identities.insert("data".to_owned(), DataIdentity(1));
    }
    swarm.host.input(Input::LocalVolumes {
        node: worker(),
        session: WORKER_SESSION,
        report,
    });
}

#[test]
fn a_deleted_volume_is_one_message_with_the_restore() {
    let mut swarm = with_default_backups();
    report_volume(&mut swarm, true);
    for _check_then_backups in 0..3 {
        end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    }
    report_volume(&mut swarm, false);
    let mut spec = swarm.host.plane.tables().service_named("shop_db").unwrap().spec.clone();
    "hang".clone_into(&mut spec.task.container.image);
    swarm.release(spec, false);
    swarm.wait(900);
    swarm.assert_outage("is missing");
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("`shoal backup restore shop_db.1`"), "{fix}");
    assert!(swarm.recorded().contains(&(Rule::DataCopyProblem, true)));
}

#[test]
fn files_that_the_storage_has_lost_are_one_message() {
    let mut swarm = with_default_backups();
    swarm.create(with_volume(on_manager(in_stack("blog", "db", service("db", 1)))));
    swarm.wait(5);
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    end_jobs(
        &mut swarm,
        Err("backup 1 was stored, but it and earlier ones may not be restorable".to_owned()),
    );
    let records = swarm.announced();
    assert_eq!(records.len(), 1, "{records:#?}");
    let problem = &records[0].problem;
    assert!(problem.title.ends_with("is damaged"), "{problem:?}");
    assert!(problem.fix.contains("`shoal backup create --all`"), "{problem:?}");
}
