//! Applies the flags shared by create and update to a service spec. A flag that was not given changes nothing. If a
//! flag needs a part of the spec that is absent, that part is first filled with the swarm's defaults.

use std::collections::BTreeMap;

use shoal_api::types::{
    ContainerSpec, Driver, FailureAction, Limit, Resources, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig,
    UpdateOrder,
};
use shoal_values::host_access::set_privileged_and_shm_size;

use super::flags::{ContainerFlags, ResourceFlags, RestartFlags, RollbackFlags, SharedFlags, UpdateFlags};
use crate::failure::FlagError;
use crate::flags::duration::Nanoseconds;
use crate::flags::pair::to_map;

impl SharedFlags {
    /// Applies everything except the number of tasks, which depends on the mode, and capabilities, which create and
    /// update merge differently.
    pub(crate) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), FlagError> {
        let task = &mut spec.task_template;
        self.container.apply(container(task));
        self.health.apply(&mut container(task).healthcheck)?;
        self.resources.apply(task);
        self.restart.apply(&mut task.restart_policy);
        if let Some(name) = &self.container.log_driver {
            task.log_driver = Some(Driver {
                name: name.clone(),
                options: to_map(&self.container.log_opt),
            });
        }
        self.update.apply(&mut spec.update_config);
        self.rollback.apply(&mut spec.rollback_config);
        if let Some(mode) = self.scale.endpoint_mode {
            spec.endpoint_spec.get_or_insert_default().mode = Some(mode);
        }
        Ok(())
    }
}

/// Returns a task's container spec, creating it if absent.
pub(crate) fn container(task: &mut TaskSpec) -> &mut ContainerSpec {
    task.container_spec.get_or_insert_default()
}

impl ContainerFlags {
    fn apply(&self, container: &mut ContainerSpec) {
        set_privileged_and_shm_size(&mut container.labels, self.privileged, self.shm_size);
        set(&mut container.hostname, &self.hostname);
        set(&mut container.isolation, &self.isolation);
        set(&mut container.oom_score_adj, &self.oom_score_adj);
        set(&mut container.read_only, &self.read_only);
        set(&mut container.stop_signal, &self.stop_signal);
        set(&mut container.tty, &self.tty);
        set(&mut container.user, &self.user);
        set(&mut container.dir, &self.workdir);
        set(
            &mut container.command,
            &self.entrypoint.as_ref().map(|words| words.0.clone()),
        );
        set_optional(&mut container.init, self.init);
        set_optional(
            &mut container.stop_grace_period,
            self.stop_grace_period.map(|period| period.0),
        );
    }
}

impl ResourceFlags {
    fn apply(&self, task: &mut TaskSpec) {
        if self.limit_cpu.is_some() || self.limit_memory.is_some() || self.limit_pids.is_some() {
            let limits: &mut Limit = task.resources.get_or_insert_default().limits.get_or_insert_default();
            set(&mut limits.nano_cpus, &self.limit_cpu.map(|cpu| cpu.0));
            set(&mut limits.memory_bytes, &self.limit_memory.map(|memory| memory.0));
            set(&mut limits.pids, &self.limit_pids);
        }
        if self.memory_swap.is_some() || self.memory_swappiness.is_some() {
            let resources = task.resources.get_or_insert_default();
            set_optional(&mut resources.swap_bytes, self.memory_swap.map(|swap| swap.0));
            set_optional(&mut resources.memory_swappiness, self.memory_swappiness);
        }
        if self.reserve_cpu.is_some() || self.reserve_memory.is_some() {
            let resources = task.resources.get_or_insert_default();
            let reservations: &mut Resources = resources.reservations.get_or_insert_default();
            set(&mut reservations.nano_cpus, &self.reserve_cpu.map(|cpu| cpu.0));
            set(
                &mut reservations.memory_bytes,
                &self.reserve_memory.map(|memory| memory.0),
            );
        }
    }
}

impl RestartFlags {
    fn apply(&self, policy: &mut Option<RestartPolicy>) {
        let has_flags = self.restart_condition.is_some()
            || self.restart_delay.is_some()
            || self.restart_max_attempts.is_some()
            || self.restart_window.is_some();
        if !has_flags {
            return;
        }
        // Leave the delay unset unless it was given, so that the swarm's default backoff applies.
        let policy = policy.get_or_insert_with(|| RestartPolicy {
            max_attempts: Some(0),
            ..RestartPolicy::default()
        });
        set(&mut policy.condition, &self.restart_condition);
        set_optional(&mut policy.delay, self.restart_delay.map(|delay| delay.0));
        set_optional(&mut policy.max_attempts, self.restart_max_attempts);
        set_optional(&mut policy.window, self.restart_window.map(|window| window.0));
    }
}

/// The flags of an update or rollback configuration.
struct UpdateConfigFlags {
    parallelism: Option<u64>,
    delay: Option<Nanoseconds>,
    monitor: Option<Nanoseconds>,
    failure_action: Option<FailureAction>,
    max_failure_ratio: Option<f32>,
    order: Option<UpdateOrder>,
}

impl UpdateFlags {
    fn apply(&self, config: &mut Option<UpdateConfig>) {
        let given = UpdateConfigFlags {
            parallelism: self.update_parallelism,
            delay: self.update_delay,
            monitor: self.update_monitor,
            failure_action: self.update_failure_action,
            max_failure_ratio: self.update_max_failure_ratio,
            order: self.update_order,
        };
        given.apply(config);
    }
}

impl RollbackFlags {
    fn apply(&self, config: &mut Option<UpdateConfig>) {
        let given = UpdateConfigFlags {
            parallelism: self.rollback_parallelism,
            delay: self.rollback_delay,
            monitor: self.rollback_monitor,
            failure_action: self.rollback_failure_action,
            max_failure_ratio: self.rollback_max_failure_ratio,
            order: self.rollback_order,
        };
        given.apply(config);
    }
}

impl UpdateConfigFlags {
    fn apply(&self, config: &mut Option<UpdateConfig>) {
        let has_flags = self.parallelism.is_some()
            || self.delay.is_some()
            || self.monitor.is_some()
            || self.failure_action.is_some()
            || self.max_failure_ratio.is_some()
            || self.order.is_some();
        if !has_flags {
            return;
        }
        let config = config.get_or_insert_with(|| UpdateConfig {
            parallelism: 1,
            monitor: DEFAULT_MONITOR_NANOS,
            ..UpdateConfig::default()
        });
        set(&mut config.parallelism, &self.parallelism);
        set(&mut config.delay, &self.delay.map(|delay| delay.0));
        set(&mut config.monitor, &self.monitor.map(|monitor| monitor.0));
        set(&mut config.failure_action, &self.failure_action);
        set(&mut config.max_failure_ratio, &self.max_failure_ratio);
        set(&mut config.order, &self.order);
    }
}

/// Sets a field if its flag was given.
pub(crate) fn set<T: Clone>(field: &mut T, given: &Option<T>) {
    if let Some(value) = given {
        field.clone_from(value);
    }
}

/// Like [`set`], for a field that is itself an `Option`.
fn set_optional<T>(field: &mut Option<T>, given: Option<T>) {
    if given.is_some() {
        *field = given;
    }
}

/// Adds pairs to a map after removing keys from it.
pub(crate) fn merge(map: &mut BTreeMap<String, String>, add: BTreeMap<String, String>, remove: &[String]) {
    map.retain(|key, _| !remove.contains(key));
    map.extend(add);
}

/// The swarm's default monitor period, in nanoseconds.
const DEFAULT_MONITOR_NANOS: i64 = 5_000_000_000;
