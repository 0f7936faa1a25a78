//! Tests that a service never starts on data that the service which it replaces still writes.

use shoal_proto::model::{
    BindOptions, ControlRequest, Mount, MountKind, ReleasePolicy, ReleaseTarget, RevisionState, ServiceMode,
    ServiceSpec, VolumeOptions,
};
use shoal_syntax::label::{HOME, STOPPED};

use super::stack::{Swarm, atomic, compose, labelled, service, specs};

/// Returns a service for each way to keep data, and for each way to place it.
fn databases() -> Vec<ServiceSpec> {
    let share = [("type", "nfs"), ("device", ":/rows")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let kinds = [
        MountKind::Volume {
            source: "rows".to_owned(),
            options: VolumeOptions::default(),
        },
        MountKind::Bind {
            source: "/srv/rows".to_owned(),
            options: BindOptions::default(),
        },
        MountKind::Volume {
            source: "rows".to_owned(),
            options: VolumeOptions {
                driver_options: share.into(),
                ..Default::default()
            },
        },
    ];
    let mut databases = Vec::new();
    for kind in kinds {
        let mut db = service("db", "run");
        db.task.container.mounts.push(Mount::new(kind, "/rows"));
        databases.push(labelled(db.clone(), HOME, "true"));
        databases.push(ServiceSpec {
            mode: ServiceMode::Global,
            ..db.clone()
        });
        databases.push(db);
    }
    databases
}

fn renamed(spec: &ServiceSpec, name: &str) -> ServiceSpec {
    ServiceSpec {
        name: name.to_owned(),
        ..spec.clone()
    }
}

fn release(swarm: &mut Swarm, stack: &str, policy: ReleasePolicy, services: &[&ServiceSpec]) {
    swarm
        .release(stack, policy, ReleaseTarget::Specs(specs(services)))
        .unwrap();
}

/// Checks that `new` starts only when `old`, which is slow to stop, has stopped.
#[track_caller]
fn assert_handover(swarm: &mut Swarm, old: &ServiceSpec, new: &str) {
    let case = format!("{:?} {:?} {:?}", old.task.container.mounts, old.mode, old.labels);
    swarm.wait(3);
    assert_eq!(swarm.running(), old.name, "{case}");
    swarm.stops_slowly = false;
    swarm.wait(1);
    assert_eq!(swarm.running(), new, "{case}");
    swarm.stops_slowly = true;
}

fn slow_swarm() -> Swarm {
    Swarm {
        stops_slowly: true,
        ..Swarm::new()
    }
}

#[test]
fn a_rename_stops_the_old_service_first_even_while_its_release_is_monitored() {
    for db in databases() {
        for (policy, age) in [
            (atomic(), 1),
            (atomic(), 31),
            (ReleasePolicy::default(), 1),
            (compose(), 1),
        ] {
            let mut swarm = slow_swarm();
            release(&mut swarm, "s", atomic(), &[&db]);
            swarm.wait(age);
            let new = renamed(&db, "s_new");
            release(&mut swarm, "s", policy, &[&new]);
            assert_handover(&mut swarm, &db, "s_new");
            release(&mut swarm, "s", policy, &[&db]);
            assert_handover(&mut swarm, &new, "s_db");
        }
    }
}

#[test]
fn pruning_frees_the_data_for_a_database_that_already_waits_for_it() {
    let db = databases().remove(0);
    let mut new = renamed(&db, "s_new");
    new.task.container.args = vec!["wait for data".to_owned()];
    let staged = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: 0 },
        ..new.clone()
    };
    for earlier in [new.clone(), labelled(new.clone(), STOPPED, "true"), staged] {
        let mut swarm = Swarm::new();
        release(&mut swarm, "s", atomic(), &[&db]);
        swarm.wait(31);
        release(&mut swarm, "s", atomic(), &[&db, &earlier]);
        swarm.wait(3);
        release(&mut swarm, "s", atomic(), &[&new]);
        assert_eq!(swarm.running(), "");
    }
}

#[test]
fn another_stack_waits_for_the_tasks_of_a_removed_one() {
    for db in databases() {
        let mut swarm = slow_swarm();
        release(&mut swarm, "s", compose(), &[&db]);
        swarm
            .host
            .request(ControlRequest::RemoveService {
                reference: db.name.clone(),
            })
            .unwrap();
        release(&mut swarm, "t", compose(), &[&renamed(&db, "t_db")]);
        assert_handover(&mut swarm, &db, "t_db");
    }
}

#[test]
fn an_existing_service_takes_over_the_data_of_a_removed_one_and_a_revert_hands_it_back() {
    for db in databases() {
        let mut swarm = Swarm::new();
        let mut idle = renamed(&db, "s_new");
        idle.task.container.mounts.clear();
        idle.task.container.args = vec!["exit 0".to_owned()];
        release(&mut swarm, "s", compose(), &[&db, &idle]);
        swarm.stops_slowly = true;
        let new = renamed(&db, "s_new");
        let timeout = Some(std::time::Duration::from_secs(6));
        release(
            &mut swarm,
            "s",
            ReleasePolicy { timeout, ..atomic() },
            &[&new, &service("slow", "pull")],
        );
        assert_handover(&mut swarm, &db, "s_new");
        swarm.wait(3);
        assert_eq!(swarm.revision().state, RevisionState::Reverting);
        assert_handover(&mut swarm, &new, "s_db");
    }
}
