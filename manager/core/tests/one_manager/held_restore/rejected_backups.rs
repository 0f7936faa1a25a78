//! Which of a group's backups a recovery takes, and that it passes over those that the last restore has.

use std::time::Duration;

use shoal_manager_core::Input;
use shoal_manager_core::backups::{repository, unprotected};
use shoal_proto::model::{BackupAction, DataJobSuccess, Id, NodeId, RejectedBackups, TaskState, Timestamp};

use super::mounts::{request_action, with_new_node_as};
use super::{
    SESSION, TestHost, advance, assigned, complete_backup, new_node, node, old_swarm, recover, recover_from,
    recover_until, replace_spec, report_jobs, restore, resume, view, volume,
};

/// Returns a swarm in which `db` and then `static`, which share a volume, have each made a backup.
fn group_with_two_repositories() -> TestHost {
    let mut old = old_swarm(|db, files| {
        db.labels.insert("shoal.home".to_owned(), "true".to_owned());
        files.labels.clone_from(&db.labels);
        files.labels.insert("shoal.backup.to".to_owned(), "/others".to_owned());
        files.task.container.mounts.push(volume("rows"));
    });
    for name in ["db", "static"] {
        complete_backup(&mut old, name, &DataJobSuccess::default());
    }
    old
}

/// Gives `db` the volume `new`.
fn add_volume(old: &mut TestHost) {
    let mut spec = old.plane.tables().service_named("db").unwrap().spec.clone();
    spec.task.container.mounts.push(volume("new"));
    replace_spec(old, spec);
}

/// Restores `db` in the old swarm. Each job ends with `result`.
fn restore_db(old: &mut TestHost, result: &Result<DataJobSuccess, String>) {
    request_action(old, "db", BackupAction::Restore { at: None, node: None }).unwrap();
    for _download_stop_and_publication in 0..6 {
        old.input(Input::Heartbeat {
            node: node(),
            session: SESSION,
        });
        old.advance(Duration::from_secs(1));
        report_jobs(old, "db", node(), result);
        old.report(TaskState::Running);
    }
    assert_eq!(old.plane.tables().backup_record_of("db", 1).unwrap().switch, None);
}

/// Returns the subject from which a volume comes, and its rejected backups.
fn source_of(host: &mut TestHost, name: &str) -> (String, Option<RejectedBackups>) {
    let row = view(host).data.into_iter().find(|row| row.data.name == name).unwrap();
    (row.subject, row.rejected)
}

#[test]
fn recoveries_pass_over_the_later_backups_of_every_member_after_a_restore() {
    let mut old = group_with_two_repositories();
    let good = Timestamp(1);
    let download = DataJobSuccess {
        backup: Some((String::new(), good)),
        ..DataJobSuccess::default()
    };
    restore_db(&mut old, &Ok(download));
    restore_db(&mut old, &Err("no backup from that time".to_owned()));
    let mut host = recover(old, false);
    let (subject, rejected) = source_of(&mut host, "rows");
    assert_eq!(subject, "db.1");
    assert_eq!(rejected.unwrap().after, good);

    let pending = with_new_node_as(&host, NodeId::from_random(56));
    let mut host = recover_from(host, pending.tables(), false);
    assert_eq!(source_of(&mut host, "rows"), (subject, rejected));
}

#[test]
fn a_restore_of_a_shared_volume_leaves_another_service_its_own_data() {
    let mut old = old_swarm(|db, files| {
        files.labels.clone_from(&db.labels);
        files.task.container.mounts.extend([volume("rows"), volume("own")]);
    });
    for name in ["db", "static"] {
        complete_backup(&mut old, name, &DataJobSuccess::default());
    }
    let download = DataJobSuccess {
        backup: Some((String::new(), Timestamp(1))),
        ..DataJobSuccess::default()
    };
    restore_db(&mut old, &Ok(download.clone()));
    let mut host = recover(old, false);
    assert_eq!(source_of(&mut host, "own"), ("static.1".to_owned(), None));
    assert_eq!(source_of(&mut host, "rows").0, "db.1");

    for name in ["static", "db"] {
        assert!(!assigned(&host).contains(&"static"));
        restore(&mut host, &[]);
        assert!(host.plane.tables().backup_record_of(name, 1).unwrap().switch.is_some());
        for _download_then_publication in 0..2 {
            report_jobs(&mut host, name, new_node(), &Ok(download.clone()));
            advance(&mut host);
        }
    }
    assert!(assigned(&host).contains(&"static"));
}

#[test]
fn a_user_s_restore_of_a_held_service_is_remembered() {
    let mut host = recover(old_swarm(|db, _| db.task.placement.constraints.clear()), false);
    let good = Timestamp(1);
    let action = BackupAction::Restore {
        at: Some(good),
        node: None,
    };
    request_action(&mut host, "db", action).unwrap();
    let download = DataJobSuccess {
        backup: Some((String::new(), good)),
        ..DataJobSuccess::default()
    };
    for _download_then_publication in 0..2 {
        advance(&mut host);
        report_jobs(&mut host, "db", new_node(), &Ok(download.clone()));
    }
    advance(&mut host);
    assert_eq!(source_of(&mut host, "rows").1.unwrap().after, good);
}

#[test]
fn a_recovery_of_the_latest_backups_rejects_none() {
    let mut host = recover(group_with_two_repositories(), false);
    restore(&mut host, &[]);
    for _download_then_publication in 0..2 {
        report_jobs(&mut host, "static", new_node(), &Ok(DataJobSuccess::default()));
        advance(&mut host);
    }
    assert!(assigned(&host).contains(&"static"));
    assert_eq!(source_of(&mut host, "rows"), ("static.1".to_owned(), None));
}

#[test]
fn a_partial_restore_keeps_another_member_s_later_backup_out_of_a_recovery() {
    let mut old = group_with_two_repositories();
    add_volume(&mut old);
    complete_backup(&mut old, "static", &DataJobSuccess::default());
    let download = DataJobSuccess {
        backup: Some((String::new(), Timestamp(1))),
        missing: vec!["new".to_owned()],
        ..DataJobSuccess::default()
    };
    restore_db(&mut old, &Ok(download));
    let gaps = unprotected(old.plane.tables());
    assert!(gaps.iter().any(|gap| gap.name == "volume new"), "{gaps:?}");
    let mut host = recover(old, false);
    for name in ["rows", "new"] {
        assert_eq!(source_of(&mut host, name).0, "db.1");
    }
}

#[test]
fn a_new_volume_does_not_bring_back_the_older_backup_of_a_group() {
    let mut old = group_with_two_repositories();
    complete_backup(&mut old, "db", &DataJobSuccess::default());
    add_volume(&mut old);
    let mut host = recover(old, false);
    for name in ["rows", "new"] {
        assert_eq!(source_of(&mut host, name), ("db.1".to_owned(), None));
    }
}

#[test]
fn the_first_backup_after_a_restore_removes_no_others() {
    let mut old = old_swarm(|db, _| {
        db.labels.insert("shoal.backup.keep".to_owned(), "1".to_owned());
    });
    let made_at = |at: Timestamp| DataJobSuccess {
        backup: Some((String::new(), at)),
        ..DataJobSuccess::default()
    };
    let rules = |old: &TestHost| {
        let tables = old.plane.tables();
        repository(tables, tables.backup_record_of("db", 1).unwrap())
            .unwrap()
            .keep
    };
    complete_backup(&mut old, "db", &made_at(Timestamp(2)));
    restore_db(&mut old, &Ok(made_at(Timestamp(1))));
    assert_eq!(rules(&old), [""; 0]);
    let next = made_at(old.now);
    complete_backup(&mut old, "db", &next);
    assert_eq!(rules(&old), ["last=1"]);
}

#[test]
fn an_unfinished_recovery_passes_its_time_on_to_the_next() {
    let old = old_swarm(|_, _| {});
    let tables = old.plane.tables().clone();
    let good = Timestamp(1);
    let mut host = recover_until(old, &tables, false, Some(good));
    assert!(resume(&mut host).unwrap_err().message.contains("command again"));
    restore(&mut host, &[]);
    resume(&mut host).unwrap();

    let pending = with_new_node_as(&host, NodeId::from_random(56));
    let mut host = recover_from(host, pending.tables(), false);
    let (_, rejected) = source_of(&mut host, "rows");
    assert_eq!(rejected.unwrap().after, good);
}
