//! Tests what a restore does to other services that use its data or its paths, without being in its group.

use shoal_proto::model::{
    Activity, Availability, BackupAction, ControlError, ControlReply, ControlRequest, Mount, MountKind, NodeId,
    ServiceSpec, TaskState, Tree,
};

use super::backups::{FORCED_FAILOVER, RESTORE, assert_has, backup_record, backup_request, labelled, perform, seconds};
use super::default_backups::{bind, start, wait_until_protected};
use super::swarm::{Fault, Swarm, forget};
use crate::network::HostId;

/// Returns the error of a restore of `db` on another node, where a service with these labels has data at an outer path.
fn refusal_beside(labels: &[(&str, &str)]) -> String {
    let mut swarm = start(&[("shoal.home", "true"), ("shoal-project-binds", "/srv/app/data")]);
    swarm.update(|spec| spec.task.container.mounts.push(bind("/srv/app/data")));
    wait_until_protected(&mut swarm);
    let tables = swarm.tables().unwrap();
    let home = tables.home_of("db").unwrap().node;
    let other_worker = tables.nodes().find(|node| node.id != home && node.manager.is_none());
    let other_node = other_worker.unwrap().id;
    let mut other = labelled(labels);
    other.name = "staging_files".to_owned();
    other.task.container.mounts = vec![bind("/srv/app")];
    other.task.placement.constraints = vec![format!("node.id=={other_node}")];
    let spec = Box::new(other);
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    swarm.run_for(seconds(10));
    let restore = BackupAction::Restore {
        at: None,
        node: Some(other_node.to_string()),
    };
    backup_request(&mut swarm, restore).unwrap_err().message
}

#[test]
fn a_restore_does_not_replace_the_directory_of_another_service() {
    let with_home = [("shoal.home", "true"), ("com.docker.stack.namespace", "staging")];
    for labels in [&with_home[..], &[]] {
        let refusal = refusal_beside(labels);
        assert_has(&refusal, "service staging_files has its own data in /srv/app");
    }
}

#[test]
fn a_service_that_shares_only_a_directory_follows_it_to_another_node() {
    let mut swarm = start(&[]);
    swarm.update(|spec| {
        spec.task.container.mounts = vec![bind("/srv/shared")];
        spec.labels
            .insert("shoal.snapshot.binds".to_owned(), "/srv/shared".to_owned());
    });
    swarm.run_for(seconds(30));
    let home = backup_record(&swarm).unwrap().home.unwrap();
    let tables = swarm.tables().unwrap();
    let other_worker = tables.nodes().find(|node| node.id != home && node.manager.is_none());
    let target = other_worker.unwrap().id;
    let mut other = tables.service_named("db").unwrap().spec.clone();
    other.name = "other".to_owned();
    let spec = Box::new(other);
    let host = swarm.world.hosts.iter().position(|host| host.node == target).unwrap();
    assert!(swarm.set_availability(HostId(host), Availability::Pause));
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    swarm.run_for(seconds(90));
    assert!(swarm.set_availability(HostId(host), Availability::Active));
    assert_eq!(
        swarm.tables().unwrap().backup_record_of("other", 1).unwrap().home,
        Some(home)
    );
    perform(&mut swarm, BackupAction::Backup, Activity::Backup);
    let restore = BackupAction::Restore {
        at: None,
        node: Some(target.to_string()),
    };
    perform(&mut swarm, restore, Activity::Restore);
    let record = swarm.tables().unwrap().backup_record_of("other", 1).unwrap();
    assert_eq!(record.home, Some(target));
}

/// Restores `db` after the service `other`, which has its volume and these mounts, has made a later backup.
fn after_restore_beside(mounts: Vec<Mount>) -> Swarm {
    let mut swarm = start(&[]);
    swarm.allows_overlap = true;
    wait_until_protected(&mut swarm);
    let mut other = labelled(&[]);
    other.name = "other".to_owned();
    other.task.container.mounts.extend(mounts);
    let home = backup_record(&swarm).unwrap().home.unwrap();
    other.task.placement.constraints = vec![format!("node.id=={home}")];
    let spec = Box::new(other);
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    swarm.run_for(seconds(60));
    swarm.run_until("the other service has a later backup", |tables| {
        let record = tables.backup_record_of("other", 1);
        record.is_some_and(|record| record.backup.is_some())
    });
    perform(&mut swarm, RESTORE, Activity::Restore);
    swarm
}

#[test]
fn a_restore_passes_over_the_backups_of_another_service_with_its_volume() {
    let swarm = after_restore_beside(Vec::new());
    let record = swarm.tables().unwrap().backup_record_of("other", 1).unwrap();
    assert!(record.rejected.is_some(), "{record:?}");
    let outcome = &backup_record(&swarm).unwrap().outcomes[&Activity::Restore];
    assert_has(&outcome.details.warning, "also replaced the shared data of other");
}

#[test]
fn a_service_that_also_has_its_own_volume_gets_a_new_backup_instead() {
    let mut swarm = after_restore_beside(vec![volume("own")]);
    let restore = backup_record(&swarm).unwrap().rejected.unwrap();
    swarm.run_for(seconds(30));
    let record = swarm.tables().unwrap().backup_record_of("other", 1).unwrap();
    assert_eq!(record.rejected, None);
    assert!(record.backup.as_ref().unwrap().at >= restore.until, "{record:?}");
}

#[test]
fn a_restore_retires_the_standby_copy_of_another_service_with_its_volume() {
    let mut swarm = start(&[("shoal.standby", "1h")]);
    swarm.allows_overlap = true;
    wait_until_protected(&mut swarm);
    let standby = |swarm: &Swarm| {
        backup_record(swarm)
            .unwrap()
            .standby
            .as_ref()
            .map(|standby| standby.copy)
    };
    let old_copy = standby(&swarm).unwrap();
    let home = backup_record(&swarm).unwrap().home.unwrap();
    let mut other = labelled(&[]);
    other.name = "other".to_owned();
    other.task.placement.constraints = vec![format!("node.id=={home}")];
    let spec = Box::new(other);
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    swarm.run_for(seconds(90));

    restore_other(&mut swarm).unwrap();
    swarm.run_for(seconds(30));
    assert!(standby(&swarm).is_some_and(|copy| copy != old_copy));
}

fn volume(name: &str) -> Mount {
    let kind = MountKind::Volume {
        source: name.to_owned(),
        options: Default::default(),
    };
    Mount::new(kind, format!("/{name}"))
}

/// Returns a swarm whose node with `db` and `other` is down. Both have a backup, and `db` also has the volume `own`.
fn with_lost_sharers(labels: &[(&str, &str)]) -> Swarm {
    with_lost_services(volume("own"), labels, labelled(&[]))
}

/// Like [`with_lost_sharers`], with this further mount of `db`, and this spec of `other`.
fn with_lost_services(mount: Mount, labels: &[(&str, &str)], mut other: ServiceSpec) -> Swarm {
    let mut swarm = start(&[]);
    swarm.allows_overlap = true;
    swarm.update(|spec| {
        spec.task.container.mounts.push(mount.clone());
        spec.labels.extend(labelled(labels).labels);
    });
    wait_until_protected(&mut swarm);
    let home = backup_record(&swarm).unwrap().home.unwrap();
    other.name = "other".to_owned();
    let spec = Box::new(other);
    let hosts: Vec<HostId> = swarm.world.hosts.iter().map(|host| host.id).collect();
    let home_host = swarm.world.hosts.iter().find(|host| host.node == home).unwrap().id;
    for &host in hosts.iter().filter(|host| **host != home_host) {
        swarm.set_availability(host, Availability::Pause);
    }
    swarm.request(ControlRequest::CreateService { spec }).unwrap();
    swarm.run_for(seconds(30));
    for &host in &hosts {
        if swarm.world.hosts[host.0].node != home {
            swarm.set_availability(host, Availability::Active);
        }
    }
    swarm.run_for(seconds(90));
    swarm.begin_fault(home_host, Fault::Reboot);
    swarm.run_for(seconds(60));
    swarm
}

fn request_for(swarm: &mut Swarm, service: &str, request: BackupAction) -> Result<ControlReply, ControlError> {
    let reference = service.to_owned();
    swarm.request(ControlRequest::RequestBackupAction { reference, request })
}

fn restore_other(swarm: &mut Swarm) -> Result<ControlReply, ControlError> {
    request_for(swarm, "other", RESTORE)
}

fn running_on(swarm: &Swarm, service: &str) -> Option<NodeId> {
    let tables = swarm.tables().unwrap();
    let mut tasks = tables.service_tasks(tables.service_named(service).unwrap().id);
    tasks
        .find(|task| task.desired == TaskState::Running && task.status.state == TaskState::Running)?
        .node
}

/// Checks that both services run on one node, and returns the number of volumes that it has set aside.
fn assert_together(swarm: &Swarm) -> usize {
    let node = running_on(swarm, "db").expect("db runs");
    assert_eq!(running_on(swarm, "other"), Some(node));
    let host = swarm.world.hosts.iter().find(|host| host.node == node).unwrap();
    host.kernel.data.set_aside.len()
}

#[test]
fn services_with_a_shared_volume_and_their_own_fail_over_in_any_order() {
    let standby = [("shoal.standby", "10s")];
    for order in [["db", "other"], ["other", "db"]] {
        let mut other = labelled(&standby);
        other.task.container.mounts.push(volume("second"));
        let mut swarm = with_lost_services(volume("own"), &standby, other);
        for service in order {
            request_for(&mut swarm, service, FORCED_FAILOVER).unwrap();
            swarm.run_for(seconds(20));
        }
        // The second standby copy's files of the shared volume are kept.
        assert_eq!(assert_together(&swarm), 1);
        let second = swarm.tables().unwrap().backup_record_of(order[1], 1).unwrap();
        let warning = &second.outcomes[&Activity::Failover].details.warning;
        assert_has(warning, "shared volume data was already on");
    }
}

#[test]
fn a_forgotten_volume_returns_from_its_standby_copy_beside_a_shared_one() {
    let standby = [("shoal.standby", "10s")];
    let mut swarm = with_lost_services(volume("own"), &standby, labelled(&standby));
    let old_home = backup_record(&swarm).unwrap().home.unwrap();
    request_for(&mut swarm, "other", FORCED_FAILOVER).unwrap();
    swarm.run_for(seconds(20));
    let old_host = swarm.world.hosts.iter().find(|host| host.node == old_home).unwrap().id;
    swarm.request(forget("own", old_host)).unwrap();
    swarm.run_for(seconds(20));
    assert_eq!(running_on(&swarm, "db"), None);
    assert_has(&perform(&mut swarm, FORCED_FAILOVER, Activity::Failover), "failed over");
    swarm.run_for(seconds(20));
    assert_eq!(assert_together(&swarm), 1);
}

#[test]
fn services_with_a_shared_volume_fail_over_automatically_to_one_node() {
    let automatic = [("shoal.standby", "10s"), ("shoal.standby.failover-after", "30s")];
    for mounts in [vec![], vec![volume("second")]] {
        let mut other = labelled(&automatic);
        other.task.container.mounts.extend(mounts);
        let mut swarm = with_lost_services(volume("own"), &automatic, other);
        swarm.run_for(seconds(30));
        assert_together(&swarm);
        for record in swarm
            .tables()
            .unwrap()
            .backup_records()
            .filter(|record| record.slot == 1)
        {
            assert_eq!(record.outcomes[&Activity::Failover].failures, 0, "{record:?}");
        }
    }
}

#[test]
fn a_service_waits_for_its_bind_mount_after_its_shared_volume_has_left() {
    let listed = [("shoal.snapshot.binds", "/srv/files")];
    let mut swarm = with_lost_services(bind("/srv/files"), &listed, labelled(&[]));
    restore_other(&mut swarm).unwrap();
    swarm.run_for(seconds(30));
    assert_eq!(running_on(&swarm, "db"), None);
    let record = swarm.tables().unwrap().backup_record_of("other", 1).unwrap();
    let warning = &record.outcomes[&Activity::Restore].details.warning;
    assert_has(warning, "the bind mounts of db are not on");

    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored");
    swarm.run_for(seconds(20));
    assert_eq!(assert_together(&swarm), 0);
}

#[test]
fn a_writer_is_restored_where_a_reader_of_its_volume_has_gone() {
    let listed = [("shoal.snapshot.binds", "/srv/files")];
    for (labels, mount) in [(&[][..], volume("second")), (&listed, bind("/srv/files"))] {
        let mut reader = labelled(labels);
        reader.task.container.mounts[0].read_only = true;
        reader.task.container.mounts.push(mount);
        let mut swarm = with_lost_services(volume("own"), &[], reader);
        restore_other(&mut swarm).unwrap();
        swarm.run_for(seconds(20));
        assert_eq!(running_on(&swarm, "other"), None);
        assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored");
        swarm.run_for(seconds(20));
        assert_together(&swarm);
    }
}

#[test]
fn a_second_restore_from_a_lost_node_leaves_the_shared_volume_alone() {
    let mut swarm = with_lost_sharers(&[]);
    restore_other(&mut swarm).unwrap();
    swarm.run_for(seconds(30));
    let new_home = swarm.tables().unwrap().backup_record_of("other", 1).unwrap().home;

    assert_has(&perform(&mut swarm, RESTORE, Activity::Restore), "restored");
    let record = backup_record(&swarm).unwrap();
    assert_eq!(record.home, new_home);
    assert_has(
        &record.outcomes[&Activity::Restore].details.warning,
        "shared volume data was already on",
    );
    assert_eq!(record.backup.as_ref().unwrap().trees, [Tree::Volume("own".to_owned())]);
}

#[test]
fn a_restore_does_not_split_a_shared_volume_whose_new_node_is_down() {
    let mut swarm = with_lost_sharers(&[]);
    restore_other(&mut swarm).unwrap();
    swarm.run_for(seconds(30));
    let node = running_on(&swarm, "other").unwrap();
    let host = swarm.world.hosts.iter().find(|host| host.node == node).unwrap().id;
    swarm.begin_fault(host, Fault::Reboot);
    swarm.run_for(seconds(60));
    let refusal = backup_request(&mut swarm, RESTORE).unwrap_err().message;
    assert_has(&refusal, "that node is down");
    assert_has(&refusal, "shoal backup restore other.1");
}

#[test]
fn a_restore_from_a_lost_node_waits_for_the_failover_of_a_service_with_more_data() {
    let mut swarm = with_lost_sharers(&[("shoal.standby", "10s")]);
    let refusal = restore_other(&mut swarm).unwrap_err().message;
    assert_has(&refusal, "first run shoal service failover db.1");
}

#[test]
fn a_failover_names_the_directories_that_its_copy_lacks() {
    let mut swarm = start(&[("shoal.standby", "1h")]);
    wait_until_protected(&mut swarm);
    swarm.update(|spec| spec.task.container.mounts.push(bind("/srv/files")));
    swarm.run_for(seconds(30));
    perform(&mut swarm, FORCED_FAILOVER, Activity::Failover);
    let outcome = &backup_record(&swarm).unwrap().outcomes[&Activity::Failover];
    assert_has(&outcome.details.warning, "the failover left out /srv/files of db");
}
