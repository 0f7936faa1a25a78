//! Stop-first updates whose new task cannot run where the data is.

use std::time::Duration;

use shoal_proto::model::{Availability, ServiceSpec, UpdateState};

use super::swarm::{Swarm, drain_with_volumes, waiting};

/// Applies the change, and checks that the old task keeps running and that the explanation has `reason`.
fn update_is_held(swarm: &mut Swarm, change: impl FnOnce(&mut ServiceSpec), reason: &str) {
    let writers = swarm.writers();
    swarm.update(change);
    swarm.run_for(Duration::from_secs(90));
    assert_eq!(swarm.writers(), writers);
    assert_eq!(swarm.world.scenario.starts.len(), 1);
    let explanation = swarm.explain();
    assert!(explanation.contains(reason), "{explanation}");
}

fn update_completes(swarm: &mut Swarm) {
    swarm.run_until("the update has completed", |tables| {
        let status = tables
            .service_named("db")
            .and_then(|service| service.update_status.as_ref());
        status.is_some_and(|status| status.state == UpdateState::Completed)
    });
}

#[test]
fn an_update_on_a_drained_node_keeps_the_old_task_until_the_new_one_can_be_placed() {
    for moves in [false, true] {
        let mut swarm = Swarm::new(1, Some(waiting("true")), "drained");
        let [home, other] = swarm.source_and_target();
        swarm.set_availability(home, Availability::Drain);
        swarm.run_for(Duration::from_secs(5));
        update_is_held(&mut swarm, |spec| spec.task.force_update += 1, "which is drained");
        if moves {
            swarm.request(drain_with_volumes(home)).unwrap();
        } else {
            swarm.set_availability(home, Availability::Active);
        }
        update_completes(&mut swarm);
        let expected_host = if moves { other } else { home };
        assert_eq!(swarm.writers(), [expected_host]);
    }
}

#[test]
fn an_update_that_does_not_fit_beside_the_data_keeps_the_old_task() {
    let mut swarm = Swarm::new(1, Some(waiting("true")), "too large");
    update_is_held(
        &mut swarm,
        |spec| spec.task.resources.reservations.memory_bytes = 1 << 40,
        "which cannot run it",
    );
    swarm.update(|spec| spec.task.resources.reservations.memory_bytes = 1 << 30);
    update_completes(&mut swarm);
}
