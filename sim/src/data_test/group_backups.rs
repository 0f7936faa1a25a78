//! Tests backups, standby copies and failovers of groups. A *group* is a set of services that share data or namespaces,
//! and so run on one node, their *home*. Most tests use [`shop`], whose services are db, web, key and sidecar, in
//! order.

use shoal_proto::model::{
    Activity, ActivityOutcome, BackupAction, CONFINED, ControlReply, ControlRequest, FAILOVER_AFTER, HOME,
    SecretOrConfigKind, SecretOrConfigSpec, ServiceSpec, TaskState,
};
use shoal_syntax::label::{COMPOSE_CONTAINER, HOME_PATHS_ON};

use super::backups::{BACKUPS, FAULTS, FORCED_FAILOVER, RESTORE, assert_has, seconds, standbys};
use super::group_moves::{SOURCE, STANDBY, TARGET, shop};
use super::project::{Project, data, labelled, member, on};
use super::swarm::{Fault, forget};

const SNAPSHOT_SKIP: &str = "shoal.snapshot.skip";
const FAILOVER: BackupAction = BackupAction::Failover { is_forced: false };

fn with_backups(spec: &mut ServiceSpec) {
    spec.labels.extend(
        BACKUPS
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
}

fn restore_on_target() -> BackupAction {
    BackupAction::Restore {
        at: None,
        node: Some("h4".to_owned()),
    }
}

fn started(seed: u64, services: &[ServiceSpec]) -> Project {
    let mut project = Project::new(seed);
    let spec = SecretOrConfigSpec {
        name: "keys".to_owned(),
        data: b"RESTIC_PASSWORD=x".to_vec().into(),
        ..Default::default()
    };
    let request = ControlRequest::CreateSecretOrConfig {
        kind: SecretOrConfigKind::Secret,
        spec: Box::new(spec),
    };
    project.swarm.request(request).unwrap();
    project.up_on_source(services);
    project
}

impl Project {
    /// Performs a request. Returns its outcome, or why it was refused.
    fn request_action(
        &mut self,
        service: &str,
        request: BackupAction,
        activity: Activity,
    ) -> Result<ActivityOutcome, String> {
        let reply = self.swarm.request(ControlRequest::RequestBackupAction {
            reference: service.to_owned(),
            request,
        });
        let ControlReply::BackupRecords(views) = reply.map_err(|error| error.message)? else {
            panic!("no records")
        };
        let id = views[0].object.id;
        self.swarm.run_until("the work ends", |tables| {
            tables
                .backup_record(id)
                .is_some_and(|record| record.switch.is_none() && record.job(activity).is_none())
        });
        Ok(self.swarm.tables().unwrap().backup_record(id).unwrap().outcomes[&activity].clone())
    }

    /// Waits until the standby copy has a newer snapshot than it has now, and returns the names of the volumes in it.
    fn fresh_standby(&mut self) -> Vec<String> {
        let previous_snapshot_at = self
            .swarm
            .tables()
            .unwrap()
            .backup_records()
            .filter_map(|record| Some(record.standby.as_ref()?.point.at))
            .max();
        self.swarm.run_for(seconds(5));
        self.swarm.run_until("the standby copy is fresh", |tables| {
            tables
                .backup_records()
                .filter_map(|record| record.standby.as_ref())
                .any(|standby| Some(standby.point.at) > previous_snapshot_at)
        });
        let standby = self
            .swarm
            .tables()
            .unwrap()
            .backup_records()
            .find_map(|record| record.standby.as_ref())
            .unwrap();
        standby.point.trees.iter().map(|tree| tree.name().to_owned()).collect()
    }

    fn problems(&mut self) -> String {
        let reply = self
            .swarm
            .request(ControlRequest::ListBackupRecords { reference: None });
        let Ok(ControlReply::BackupRecords(views)) = reply else {
            panic!("no records")
        };
        views
            .into_iter()
            .flat_map(|view| view.problems)
            .map(|(_, text)| text)
            .collect()
    }
}

#[test]
fn the_labels_of_any_member_make_one_copy_and_a_failover_takes_every_member() {
    let mut services = shop();
    for index in [1, 3] {
        services[index].labels.insert(STANDBY.to_owned(), "2s".to_owned());
    }
    let mut project = started(1, &services);
    assert_eq!(
        project.fresh_standby(),
        ["cache-1", "cache-2", "data", "keys", "uploads"]
    );
    assert_eq!(
        (
            project.swarm.tables().unwrap().backup_records().count(),
            standbys(&project.swarm)
        ),
        (1, vec![TARGET])
    );
    let Ok(ControlReply::VolumeRecords(views)) = project.swarm.request(ControlRequest::ListVolumeRecords) else {
        panic!()
    };
    assert!(
        views
            .iter()
            .filter(|view| view.record.is_written)
            .all(|view| view.at_risk.contains("standby on h4")),
        "{views:?}"
    );

    assert_has(
        &project
            .request_action("s_key", FAILOVER, Activity::Failover)
            .unwrap()
            .message,
        "with all writes",
    );
    project.expect_on(TARGET, 4);
    project.fresh_standby();
    assert_eq!(
        (
            project.swarm.copies(),
            project.swarm.world.hosts[SOURCE.0].kernel.data.set_aside.len()
        ),
        (vec![TARGET], 5)
    );
    assert_eq!(project.swarm.losses, 0);
}

#[test]
fn every_member_gets_a_lease_for_an_automatic_failover() {
    for (seed, fault) in (2..).zip(FAULTS) {
        let mut services = shop();
        let mut project = started(seed, &services);
        // The other members' specs do not change.
        services[0] = labelled(labelled(services[0].clone(), STANDBY, "2s"), FAILOVER_AFTER, "1s");
        project.up(&services);
        project.fresh_standby();
        let running = project
            .swarm
            .tables()
            .unwrap()
            .tasks()
            .filter(|task| task.status.state == TaskState::Running);
        assert_eq!(Vec::from_iter(running.map(|task| task.is_leased())), [true; 4]);
        project.swarm.begin_fault(SOURCE, fault);
        project.expect_on(TARGET, 4);
        project.swarm.repair(SOURCE);
        project.fresh_standby();
        assert_eq!(project.swarm.copies(), [TARGET]);

        project.up(&shop());
        project.swarm.run_until("the leases end", |tables| {
            tables
                .tasks()
                .all(|task| !task.is_leased() || task.status.state.is_terminal())
        });
        project.expect_on(TARGET, 4);
    }
}

#[test]
fn no_member_starts_on_the_old_home_after_a_forced_failover() {
    let mut services = shop();
    services[0].labels.insert(STANDBY.to_owned(), "2s".to_owned());
    let mut project = started(5, &services);
    project.fresh_standby();
    project.swarm.begin_fault(SOURCE, Fault::Partition);
    project.swarm.begin_fault(SOURCE, Fault::Reboot);
    project.swarm.run_for(seconds(30));
    assert_has(
        &project
            .request_action("s_web", FAILOVER, Activity::Failover)
            .unwrap_err(),
        "make sure that the host is off",
    );
    project
        .request_action("s_web", FORCED_FAILOVER, Activity::Failover)
        .unwrap();
    project.swarm.world.boot(SOURCE);
    project.swarm.run_for(seconds(10));
    assert_eq!(project.swarm.world.hosts[SOURCE.0].kernel.running().count(), 0);
    project.expect_on(TARGET, 4);
}

#[test]
fn a_restore_takes_the_group_and_keeps_the_standby_copy_of_another_member() {
    let mut services = shop();
    with_backups(&mut services[0]);
    services[1].labels.insert(STANDBY.to_owned(), "2s".to_owned());
    let mut project = started(6, &services);
    project
        .request_action("s_db", BackupAction::Backup, Activity::Backup)
        .unwrap();
    project.fresh_standby();
    assert_has(
        &project.request_action("s_key", RESTORE, Activity::Restore).unwrap_err(),
        "name one of s_db, s_web",
    );
    assert_has(
        &project.request_action("s_web", RESTORE, Activity::Restore).unwrap_err(),
        "s_db does that for its group",
    );
    assert_has(
        &project
            .request_action("s_db", restore_on_target(), Activity::Restore)
            .unwrap()
            .message,
        "restored the backup",
    );
    project.expect_on(TARGET, 4);
    project.fresh_standby();
    let set_aside = [SOURCE, TARGET].map(|host| project.swarm.world.hosts[host.0].kernel.data.set_aside.len());
    assert_eq!((set_aside, project.swarm.copies()), ([5, 5], vec![TARGET]));
}

#[test]
fn a_backup_from_before_the_group_leaves_no_volume_behind() {
    let mut services = [member("db", &["data"]), member("web", &["uploads"])];
    with_backups(&mut services[0]);
    let mut before = services.clone().map(|spec| on(SOURCE.0, spec));
    for spec in &mut before {
        spec.labels.remove(HOME);
    }
    let mut project = started(7, &before);
    project
        .request_action("s_db", BackupAction::Backup, Activity::Backup)
        .unwrap();
    services[1].task.container.mounts.push(data("data:ro"));
    project.up(&services);

    let failed = project
        .request_action("s_web", restore_on_target(), Activity::Restore)
        .unwrap();
    assert_has(
        &failed.message,
        "the copy lacks uploads, which its group has on h3; restore it there",
    );
    let restored = project.request_action("s_web", RESTORE, Activity::Restore).unwrap();
    assert_has(&restored.details.warning, "keep their present data: uploads");
    project.expect_on(SOURCE, 2);

    project.swarm.lose_and_remove(SOURCE);
    let failed = project
        .request_action("s_db", restore_on_target(), Activity::Restore)
        .unwrap();
    assert_has(&failed.message, "shoal volume forget uploads --node h3");
    project.allow_copies();
    project.swarm.request(forget("uploads", SOURCE)).unwrap();
    assert_has(
        &project
            .request_action("s_db", restore_on_target(), Activity::Restore)
            .unwrap()
            .message,
        "restored the backup",
    );
    project.expect_on(TARGET, 2);
}

#[test]
fn a_failover_needs_a_choice_about_each_host_path() {
    let mut services = shop();
    services[0].labels.insert(STANDBY.to_owned(), "2s".to_owned());
    services[1].task.container.mounts.push(data("/srv/logs"));
    let mut project = started(8, &services);
    project.fresh_standby();
    assert_has(&project.problems(), "snapshots leave out /mnt/-srv-logs of s_web");
    assert_has(
        &project
            .request_action("s_db", FORCED_FAILOVER, Activity::Failover)
            .unwrap_err(),
        SNAPSHOT_SKIP,
    );
    services[1]
        .labels
        .insert(SNAPSHOT_SKIP.to_owned(), "/mnt/-srv-logs".to_owned());
    project.up(&services);
    assert_eq!(project.problems(), "");
    project.swarm.shared = None;
    assert_has(
        &project
            .request_action("s_db", FAILOVER, Activity::Failover)
            .unwrap()
            .message,
        "with all writes",
    );
    project.expect_on(TARGET, 4);
}

#[test]
fn a_failover_needs_a_choice_about_a_path_that_a_container_of_compose_reads() {
    let mut services = shop();
    services[0].labels.insert(STANDBY.to_owned(), "2s".to_owned());
    services[1].task.container.mounts.push(data("/srv/media:ro"));
    let mut project = started(8, &services);
    project.fresh_standby();
    assert_eq!(project.problems(), "");
    services[1].labels.insert(
        HOME_PATHS_ON.to_owned(),
        project.swarm.world.hosts[SOURCE.0].node.to_string(),
    );
    services[1]
        .task
        .container
        .labels
        .insert(COMPOSE_CONTAINER.to_owned(), "digest-0".to_owned());
    project.up(&services);
    assert_has(
        &project
            .request_action("s_db", FORCED_FAILOVER, Activity::Failover)
            .unwrap_err(),
        "snapshots leave out /mnt/-srv-media",
    );
}

#[test]
fn a_failover_warns_of_a_path_that_another_service_reads_at_its_home() {
    let mut services = shop();
    services[0].labels.insert(STANDBY.to_owned(), "2s".to_owned());
    services[1].task.container.mounts.push(data("/srv/media:ro"));
    let mut project = started(8, &services);
    services[1].labels.insert(
        HOME_PATHS_ON.to_owned(),
        project.swarm.world.hosts[SOURCE.0].node.to_string(),
    );
    project.up(&services);
    project.fresh_standby();
    project.swarm.shared = None;
    let outcome = project.request_action("s_db", FAILOVER, Activity::Failover).unwrap();
    assert_has(&format!("{outcome:?}"), "/mnt/-srv-media of s_web was not copied");
}

#[test]
fn a_standby_copy_gets_a_new_volume_before_its_interval_has_passed() {
    let mut services = shop();
    services[0].labels.insert(STANDBY.to_owned(), "1h".to_owned());
    let mut project = started(8, &services);
    project.swarm.run_until("there is a standby copy", |tables| {
        tables.backup_records().any(|record| record.standby.is_some())
    });
    services[1].task.container.mounts.push(data("added"));
    project.up(&services);
    project.swarm.run_for(seconds(10));
    let standby = project
        .swarm
        .tables()
        .unwrap()
        .backup_records()
        .find_map(|record| record.standby.as_ref())
        .unwrap();
    assert!(
        standby.point.trees.iter().any(|tree| tree.name() == "added"),
        "{standby:?}"
    );
}

#[test]
fn a_deployers_labels_reach_no_other_stack() {
    let mut web = labelled(member("web", &["shared"]), CONFINED, "true,shared");
    web = labelled(web, STANDBY, "2s");
    web = labelled(web, FAILOVER_AFTER, "1s");
    let mut project = started(9, &[web]);
    let bank = ServiceSpec {
        name: "bank".to_owned(),
        ..member("bank", &["shared:ro", "accounts"])
    };
    project
        .swarm
        .request(ControlRequest::CreateService { spec: Box::new(bank) })
        .unwrap();
    project.expect_on(SOURCE, 2);
    assert_eq!(project.fresh_standby(), ["shared"]);
    assert!(
        project
            .swarm
            .tables()
            .unwrap()
            .tasks()
            .all(|task| task.is_leased() == (task.service_name == "s_web"))
    );
    assert_has(
        &project
            .request_action("s_web", FORCED_FAILOVER, Activity::Failover)
            .unwrap_err(),
        "snapshots leave out service bank",
    );
}
