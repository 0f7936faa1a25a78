//! Tests the swarm's default backups, which `shoal backup enable` sets up.

use shoal_manager_core::backups::{repository, unprotected, warnings};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, Availability, BackupAction, ControlError, ControlReply, ControlRequest, Mount, MountKind, NodeState,
    Repository, SecretOrConfigKind, SecretOrConfigSpec, Sensitive, ServiceSpec, Timestamp,
};

use super::backups::{
    RESTORE, assert_has, backup_record, backup_request, labelled, next_retention, perform, running_retention, seconds,
    settle,
};
use super::swarm::Swarm;
use crate::network::HostId;

const MASTER_SECRET: &str = "shoal.recovery-keys";
const DEFAULT: &[(&str, &str)] = &[
    ("shoal.backup.to", "rest:http://backups/swarm"),
    ("shoal.backup.services-to", "rest:http://backups/services"),
    ("shoal.backup.secret", MASTER_SECRET),
    ("shoal.backup.schedule", "0 0 29 2 *"),
    ("shoal.backup.keep", "7"),
];

fn keys(content: &str) -> Box<SecretOrConfigSpec> {
    Box::new(SecretOrConfigSpec {
        name: MASTER_SECRET.to_owned(),
        data: content.as_bytes().to_vec().into(),
        ..Default::default()
    })
}

fn set_swarm_labels(swarm: &mut Swarm, labels: &[(&str, &str)]) {
    let cluster = swarm.tables().unwrap().cluster().unwrap();
    let version = cluster.meta.version;
    let mut spec = Box::new(cluster.spec.clone());
    spec.labels.retain(|key, _| !key.starts_with("shoal.backup."));
    spec.labels.extend(labelled(labels).labels);
    swarm
        .request(ControlRequest::UpdateCluster {
            version,
            spec,
            rotation: Default::default(),
        })
        .unwrap();
}

fn create(swarm: &mut Swarm, name: &str, labels: &[(&str, &str)]) -> Result<ControlReply, ControlError> {
    let spec = Box::new(ServiceSpec {
        name: name.to_owned(),
        ..labelled(labels)
    });
    swarm.request(ControlRequest::CreateService { spec })
}

/// Turns on the default, and then starts the service `db`.
pub(super) fn start(labels: &[(&str, &str)]) -> Swarm {
    let mut swarm = Swarm::form(1, FormatVersion::CURRENT, "default backups");
    let spec = keys("RESTIC_PASSWORD=master");
    swarm
        .request(ControlRequest::CreateSecretOrConfig {
            kind: SecretOrConfigKind::Secret,
            spec,
        })
        .unwrap();
    set_swarm_labels(&mut swarm, DEFAULT);
    create(&mut swarm, "db", labels).unwrap();
    settle(&mut swarm);
    swarm
}

pub(super) fn bind(path: &str) -> Mount {
    let kind = MountKind::Bind {
        source: path.to_owned(),
        options: Default::default(),
    };
    Mount::new(kind, path)
}

pub(super) fn wait_until_protected(swarm: &mut Swarm) {
    swarm.run_for(seconds(60));
    swarm.run_until("everything has a backup", |tables| unprotected(tables).is_empty());
}

fn repository_of_db(swarm: &Swarm) -> Repository {
    repository(swarm.tables().unwrap(), backup_record(swarm).unwrap()).unwrap()
}

#[test]
fn a_new_service_and_then_the_state_are_backed_up_ahead_of_the_schedule() {
    let mut swarm = start(&[]);
    let names: Vec<String> = unprotected(swarm.tables().unwrap())
        .into_iter()
        .map(|data| data.name)
        .collect();
    assert_eq!(names, ["the swarm's state", "volume data"]);
    wait_until_protected(&mut swarm);
    let found = repository_of_db(&swarm);
    assert_eq!(found.location, "rest:http://backups/services/db");
    assert_eq!(found.keep, ["last=7"]);
    // printf %s /db | openssl dgst -sha256 -hmac master
    assert_eq!(
        found.environment["RESTIC_PASSWORD"].0,
        "2ac36d5ac113d0a314a5c3742a07d6e13e618942910d2e3c34b75bd183b90bb3"
    );
    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored the backup");
    settle(&mut swarm);

    swarm.update(|spec| {
        spec.labels
            .extend(labelled(&[("shoal.backup.enabled", "false")]).labels)
    });
    swarm.run_until("the record is gone", |tables| {
        tables.backup_record_of("db", 1).is_none()
    });
    let left_out = unprotected(swarm.tables().unwrap());
    assert!(
        left_out
            .iter()
            .any(|data| data.reason.contains("enabled=false: remove it")),
        "{left_out:?}"
    );
}

#[test]
fn a_label_wins_over_the_default_and_does_no_harm_without_it() {
    let mut swarm = start(&[("shoal.backup.keep", "3"), ("shoal.standby", "2s")]);
    assert_eq!(repository_of_db(&swarm).keep, ["last=3"]);
    let own = labelled(&[("shoal.backup.to", "/own"), ("shoal.backup.secret", "keys")]);
    let left_out = labelled(&[("shoal.backup.enabled", "false")]);
    let plain = labelled(&[]);
    for (before, after, expected) in [
        (&own, &plain, "backups behind in /own."),
        (&plain, &left_out, "ends its backups"),
    ] {
        assert_has(
            &warnings::of_change(swarm.tables().unwrap(), before, after).concat(),
            expected,
        );
    }
    set_swarm_labels(&mut swarm, &[]);
    swarm.run_for(seconds(5));
    // This needs a new snapshot for the standby copy.
    settle(&mut swarm);
    assert_eq!(backup_record(&swarm).unwrap().repository, None);
}

#[test]
fn a_group_keeps_its_one_repository_when_it_grows() {
    let home = [("shoal.home", "true")];
    let mut swarm = start(&home);
    wait_until_protected(&mut swarm);
    swarm.allows_overlap = true;
    let drilled = [home[0], ("shoal.backup.drill-command", "true")];
    create(&mut swarm, "app", &drilled).unwrap();
    swarm.run_for(seconds(5));
    let subjects: Vec<String> = swarm
        .tables()
        .unwrap()
        .backup_records()
        .map(|record| record.subject())
        .collect();
    assert_eq!(subjects, ["swarm", "db.1"]);

    let moved = [
        ("shoal.backup.to", "/new/swarm"),
        ("shoal.backup.services-to", "/new/services"),
    ];
    set_swarm_labels(&mut swarm, &[DEFAULT, moved.as_slice()].concat());
    wait_until_protected(&mut swarm);
}

/// Turns the default off and on again, and waits until the first backup of `db` is in progress.
fn start_first_backup_after_a_pause() -> Swarm {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    set_swarm_labels(&mut swarm, &[]);
    swarm.run_for(seconds(30));
    set_swarm_labels(&mut swarm, DEFAULT);
    swarm.wait_until("a backup is in progress", |swarm| {
        let job = backup_record(swarm).and_then(|record| record.job(Activity::Backup));
        job.is_some_and(|job| job.issued_at.is_some())
    });
    swarm
}

#[test]
fn a_restore_does_not_choose_the_first_backup_after_a_pause() {
    let mut swarm = start_first_backup_after_a_pause();
    let now = swarm.world.now();
    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored the backup");
    let restored = backup_record(&swarm).unwrap().backup.as_ref().unwrap();
    assert!(now.since(restored.at) >= seconds(30));
}

#[test]
fn the_first_backup_after_a_pause_removes_none_of_the_earlier_ones() {
    let mut swarm = start_first_backup_after_a_pause();
    assert_eq!(running_retention(&swarm, "db").unwrap(), ["within=100y"]);
    backup_request(&mut swarm, BackupAction::Cancel).unwrap();
    swarm.update(|spec| {
        let schedule = ("shoal.backup.schedule".to_owned(), "* * * * *".to_owned());
        spec.labels.extend([schedule]);
    });
    assert_eq!(next_retention(&mut swarm, "db"), ["within=100y"]);
}

/// The second member is `app`, which is backed up every minute.
fn start_group_with_two_repositories() -> Swarm {
    let home = ("shoal.home", "true");
    let mut swarm = start(&[home, ("shoal.backup.keep", "1")]);
    wait_until_protected(&mut swarm);
    swarm.allows_overlap = true;
    let labels = [home, ("shoal.backup.keep", "2"), ("shoal.backup.schedule", "* * * * *")];
    create(&mut swarm, "app", &labels).unwrap();
    swarm.run_for(seconds(5));
    // The first backup applies no retention.
    next_retention(&mut swarm, "app");
    swarm
}

#[test]
fn a_restore_stops_the_retention_of_another_member_s_running_backup() {
    let mut swarm = start_group_with_two_repositories();
    for _ in 0..2 {
        assert_eq!(next_retention(&mut swarm, "app"), ["last=2"]);
    }
    let running = |swarm: &Swarm| {
        let record = swarm.tables().unwrap().backup_record_of("app", 1).unwrap();
        record.job(Activity::Backup).map(|job| job.id)
    };
    let before = running(&swarm).unwrap();
    let last_success = |swarm: &Swarm| {
        swarm
            .tables()
            .unwrap()
            .backup_record_of("app", 1)
            .unwrap()
            .backup
            .clone()
    };
    let earlier = last_success(&swarm);
    backup_request(&mut swarm, RESTORE).unwrap();
    assert_ne!(running(&swarm), Some(before));
    assert_eq!(last_success(&swarm), earlier);
}

#[test]
fn the_hold_of_retention_applies_to_a_group_after_the_restored_member_is_removed() {
    for has_failed_before in [true, false] {
        let mut swarm = start_group_with_two_repositories();
        assert_eq!(next_retention(&mut swarm, "app"), ["last=2"]);
        let too_early = BackupAction::Restore {
            at: Some(Timestamp(1)),
            node: None,
        };
        if has_failed_before {
            assert_has(&perform(&mut swarm, too_early, Activity::Restore), "no such backup");
        } else {
            backup_request(&mut swarm, RESTORE).unwrap();
        }
        let reference = "db".to_owned();
        swarm.request(ControlRequest::RemoveService { reference }).unwrap();
        swarm.run_for(seconds(15));
        assert_eq!(next_retention(&mut swarm, "app"), ["within=100y"]);
    }
}

#[test]
fn the_master_password_is_neither_shared_nor_replaced() {
    let mut swarm = start(&[]);
    let labels = [
        ("shoal.backup.to", "rest:http://backups/services/db"),
        ("shoal.backup.secret", MASTER_SECRET),
    ];
    assert_has(
        &create(&mut swarm, "other", &labels).unwrap_err().message,
        "no service may use it",
    );

    let kind = SecretOrConfigKind::Secret;
    let version = swarm
        .tables()
        .unwrap()
        .secret_or_config_named(kind, MASTER_SECRET)
        .unwrap()
        .meta
        .version;
    let update = |content: &str| ControlRequest::UpdateSecretOrConfig {
        kind,
        reference: MASTER_SECRET.to_owned(),
        version,
        spec: keys(content),
    };
    let refusal = swarm.request(update("RESTIC_PASSWORD=other")).unwrap_err();
    assert_has(&refusal.message, "must keep its RESTIC_PASSWORD");
    swarm
        .request(update("RESTIC_PASSWORD=master\nRESTIC_REST_PASSWORD=new"))
        .unwrap();
    assert_eq!(repository_of_db(&swarm).environment["RESTIC_REST_PASSWORD"].0, "new");
}

#[test]
fn the_directories_of_a_project_are_backed_up_and_other_paths_are_named() {
    let mut swarm = start(&[("shoal.home", "true"), ("shoal-project-binds", "/shop/a,/shop/a/b")]);
    swarm.update(|spec| {
        let mounts = ["/shop/a/b", "/shop/a", "/media"].map(bind);
        spec.task.container.mounts.extend(mounts);
    });
    swarm.run_for(seconds(70));
    swarm.run_until(
        "only the other path lacks a backup",
        |tables| matches!(&unprotected(tables)[..], [data] if data.name == "host path /media"),
    );
    let point = backup_record(&swarm).unwrap().backup.clone().unwrap();
    assert_eq!(point.trees.len(), 2, "{point:?}");
    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored the backup");
    let outcome = &backup_record(&swarm).unwrap().outcomes[&Activity::Restore];
    assert_has(&outcome.details.warning, "the restore left out /media of db");
}

#[test]
fn a_member_keeps_its_repository_until_another_has_a_backup_of_its_directory() {
    let labels = [("shoal.home", "true"), ("shoal-project-binds", "/shop/files")];
    let mut swarm = start(&labels);
    swarm.allows_overlap = true;
    let mut files = labelled(&labels);
    files.name = "files".to_owned();
    files.task.container.mounts = vec![bind("/shop/files")];
    let home = swarm.tables().unwrap().home_of("db").unwrap().node;
    files.task.placement.constraints = vec![format!("node.id=={home}")];
    let spec = Box::new(files);
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    wait_until_protected(&mut swarm);

    swarm.update(|spec| spec.task.container.mounts.push(bind("/shop/files")));
    swarm.run_for(seconds(10));
    assert!(swarm.tables().unwrap().backup_record_of("files", 1).is_some());
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    swarm.run_until("one repository is enough", |tables| {
        tables.backup_record_of("files", 1).is_none()
    });
}

#[test]
fn data_that_was_restored_to_an_earlier_time_is_backed_up_ahead_of_the_schedule() {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    let last_backup_at = |swarm: &Swarm| backup_record(swarm).unwrap().backup.as_ref().unwrap().at;
    swarm.run_for(seconds(5));
    let good = swarm.tables().unwrap().backup_record_of("db", 1).unwrap().outcomes[&Activity::Backup].at;
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    let damaged = last_backup_at(&swarm);
    let restore = BackupAction::Restore {
        at: Some(good),
        node: None,
    };
    perform(&mut swarm, restore, Activity::Restore);
    assert!(last_backup_at(&swarm) < damaged);
    swarm.run_for(seconds(80));
    assert!(last_backup_at(&swarm) > damaged);
}

#[test]
fn the_state_follows_the_backup_of_an_updated_service_outside_a_stack() {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    swarm.update(|spec| spec.task.container.env = vec!["SCHEMA=2".to_owned()]);
    settle(&mut swarm);
    swarm.run_for(seconds(30));
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    swarm.run_until("the state is newer than the data", |tables| {
        let saved_at = |service, slot| Some(tables.backup_record_of(service, slot)?.backup.as_ref()?.at);
        saved_at("", 0) > saved_at("db", 1)
    });
}

#[test]
fn the_state_is_backed_up_by_another_manager_if_only_its_manager_has_stopped() {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    let home = |swarm: &Swarm| swarm.tables()?.backup_record_of("", 0)?.home;
    let stopped = home(&swarm).unwrap();
    let host = swarm.world.hosts.iter_mut().find(|host| host.node == stopped);
    host.unwrap().manager = None;
    swarm.run_for(seconds(30));
    let node = swarm.tables().unwrap().node(stopped).unwrap();
    assert_eq!(node.status.state, NodeState::Ready);
    assert_ne!(home(&swarm).unwrap(), stopped);
}

/// Returns a swarm in which a restore of `db` has just passed over its last backup.
fn after_restore_of_earlier_backup() -> Swarm {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    swarm.run_for(seconds(5));
    let good = backup_record(&swarm).unwrap().outcomes[&Activity::Backup].at;
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    let restore = BackupAction::Restore {
        at: Some(good),
        node: None,
    };
    perform(&mut swarm, restore, Activity::Restore);
    swarm
}

#[test]
fn a_restore_s_choice_outlasts_a_pause_of_the_backups() {
    let mut swarm = after_restore_of_earlier_backup();
    set_swarm_labels(&mut swarm, &[]);
    swarm.run_for(seconds(30));
    set_swarm_labels(&mut swarm, DEFAULT);
    swarm.run_for(seconds(5));
    assert!(backup_record(&swarm).unwrap().rejected.is_some());
}

#[test]
fn a_member_keeps_its_role_when_its_group_is_created_again() {
    let member = [("shoal.home", "true")];
    let mut swarm = start(&member);
    swarm.allows_overlap = true;
    wait_until_protected(&mut swarm);
    create(&mut swarm, "cron", &member).unwrap();
    swarm.run_for(seconds(10));
    for name in ["db", "cron"] {
        let reference = name.to_owned();
        swarm.request(ControlRequest::RemoveService { reference }).unwrap();
    }
    swarm.run_for(seconds(30));
    for name in ["cron", "db"] {
        create(&mut swarm, name, &member).unwrap();
    }
    let assert_db_has_role = |swarm: &mut Swarm| {
        wait_until_protected(swarm);
        let records = swarm.tables().unwrap().backup_records();
        let with_backups = records.filter(|record| record.backup.is_some() && record.slot == 1);
        let names: Vec<&str> = with_backups.map(|record| record.service.as_str()).collect();
        assert_eq!(names, ["db"]);
    };
    assert_db_has_role(&mut swarm);

    set_swarm_labels(&mut swarm, &[]);
    swarm.run_for(seconds(30));
    set_swarm_labels(&mut swarm, DEFAULT);
    assert_db_has_role(&mut swarm);
}

#[test]
fn a_removed_service_remembers_which_backup_its_restore_passed_over() {
    let mut swarm = after_restore_of_earlier_backup();
    let reference = "db".to_owned();
    swarm.request(ControlRequest::RemoveService { reference }).unwrap();
    swarm.run_for(seconds(30));
    let record = swarm.tables().unwrap().backup_record_of("db", 1);
    assert!(record.is_some_and(|record| record.rejected.is_some()), "{record:?}");
}

#[test]
fn a_restore_on_a_drained_node_warns_that_the_service_waits() {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    let home = backup_record(&swarm).unwrap().home.unwrap();
    let host = swarm.world.hosts.iter().position(|host| host.node == home).unwrap();
    assert!(swarm.set_availability(HostId(host), Availability::Drain));
    perform(&mut swarm, RESTORE, Activity::Restore);
    let outcome = &backup_record(&swarm).unwrap().outcomes[&Activity::Restore];
    assert_has(&outcome.details.warning, "takes no new tasks");
}

#[test]
fn a_failed_drill_outlasts_a_pause_of_the_backups() {
    let mut swarm = start(&[]);
    wait_until_protected(&mut swarm);
    let command = Some(Sensitive("false".to_owned()));
    perform(&mut swarm, BackupAction::Drill { command }, Activity::Drill);
    set_swarm_labels(&mut swarm, &[]);
    swarm.run_for(seconds(30));
    assert!(!swarm.explain().contains("drill"));
    set_swarm_labels(&mut swarm, DEFAULT);
    swarm.run_for(seconds(5));
    assert_has(&swarm.explain(), "the last drill failed");
}
