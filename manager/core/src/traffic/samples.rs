//! Keeps the latest load that each node has reported, and adds it up for each service. It ignores the samples of
//! unknown services, and those of tasks that are not on the reporting node.

use std::collections::BTreeMap;

use shoal_proto::model::{
    AutoscaleSettings, Availability, LoadReport, NodeId, NodeState, Service, ServiceId, Task, TaskId, TaskState,
    Timestamp,
};

use super::scaler::Load;
use crate::limits::{CPU_WARM_UP, SAMPLE_AGE_MAX};
use crate::names::{node_name, task_name, truncate_middle};
use crate::predicates::is_live;
use crate::routes::{is_selected, settings};
use crate::store::Tables;
use crate::store::mounts::has_local_volumes;

/// The concurrent requests that each proxy has reported, and the CPU use of each task.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// The last report of each node's proxy.
    proxies: BTreeMap<NodeId, ProxySample>,
    tasks: BTreeMap<TaskId, TaskSample>,
    /// The sums of `proxies` as of the last refresh.
    requests: BTreeMap<ServiceId, f64>,
    /// A node that should serve routes and has not reported.
    silent_proxy: Option<NodeId>,
    /// The time of the oldest report in `proxies` as of the last refresh.
    oldest_report: Timestamp,
}

#[derive(Debug)]
struct ProxySample {
    at: Timestamp,
    /// Each service's concurrent requests, in thousandths.
    requests: BTreeMap<ServiceId, u64>,
}

#[derive(Debug)]
struct TaskSample {
    at: Timestamp,
    millicores: u64,
    /// The mount point of a writable anonymous volume.
    anonymous_volume: Option<String>,
}

impl Samples {
    /// Records a node's report.
    pub(super) fn add(&mut self, tables: &Tables, node: NodeId, mut report: LoadReport, now: Timestamp) {
        if let Some(mut requests) = report.requests {
            requests.retain(|service, _| tables.service(*service).is_some());
            self.proxies.insert(node, ProxySample { at: now, requests });
        }
        for (id, millicores) in report.cpu {
            if tables.task(id).is_some_and(|task| task.node == Some(node)) {
                let anonymous_volume = report.anonymous_volumes.remove(&id).map(truncate_middle);
                self.tasks.insert(
                    id,
                    TaskSample {
                        at: now,
                        millicores,
                        anonymous_volume,
                    },
                );
            }
        }
    }

    /// Drops the old samples, and adds up the others.
    pub(super) fn refresh(&mut self, tables: &Tables, now: Timestamp) {
        self.proxies.retain(|_, sample| now.since(sample.at) < SAMPLE_AGE_MAX);
        self.tasks.retain(|_, sample| now.since(sample.at) < SAMPLE_AGE_MAX);
        self.requests.clear();
        for (service, thousandths) in self.proxies.values().flat_map(|sample| &sample.requests) {
            *self.requests.entry(*service).or_default() += *thousandths as f64 / 1000.0;
        }
        let settings = settings(tables);
        let expected = tables
            .nodes()
            .filter(|node| node.status.state != NodeState::Down && is_selected(&settings, node));
        self.silent_proxy = expected
            .map(|node| node.id)
            .find(|node| !self.proxies.contains_key(node));
        self.oldest_report = self.proxies.values().map(|sample| sample.at).min().unwrap_or_default();
    }

    /// Returns the service's load, and why it must not shrink or sleep (scale to zero).
    pub(super) fn load(
        &self,
        tables: &Tables,
        service: &Service,
        settings: &AutoscaleSettings,
        now: Timestamp,
    ) -> Load {
        let tasks = tables.service_tasks(service.id).map(AsRef::as_ref);
        let running: Vec<&Task> = tasks
            .filter(|task| is_live(task) && task.status.state == TaskState::Running)
            .collect();
        Load {
            requests: self.requests.get(&service.id).copied().unwrap_or_default(),
            cores: settings.cpu.map_or(0.0, |target| self.cores(&running, target, now)),
            reported_at: self.oldest_report,
            obstacle: self.obstacle(tables, service, settings, &running),
            sleep_obstacle: running.iter().find_map(|task| self.sleep_obstacle(settings, task)),
        }
    }

    /// Adds up the tasks' CPU use. A task that is starting up counts for no more than the busiest warm task, or for no
    /// more than `target` if no task is warm, so that the work of starting does not add replicas.
    fn cores(&self, running: &[&Task], target: f64, now: Timestamp) -> f64 {
        let mut warm = Vec::new();
        let mut starting = Vec::new();
        for task in running {
            let Some(sample) = self.tasks.get(&task.id) else {
                continue;
            };
            let cores = sample.millicores as f64 / 1000.0;
            if now.since(task.status.timestamp) < CPU_WARM_UP {
                starting.push(cores);
            } else {
                warm.push(cores);
            }
        }
        let ceiling = warm.iter().copied().reduce(f64::max).unwrap_or(target);
        warm.iter()
            .chain(&starting)
            .fold(0.0, |sum, cores| sum + cores.min(ceiling))
    }

    /// Returns why the task keeps its service from sleeping, if it does. A service sleeps by removing its tasks, which
    /// would delete their anonymous volumes.
    fn sleep_obstacle(&self, settings: &AutoscaleSettings, task: &Task) -> Option<String> {
        if settings.min > 0 {
            return None;
        }
        let Some(sample) = self.tasks.get(&task.id) else {
            return Some(format!("the node of {} has not reported its volumes", task_name(task)));
        };
        let target = sample.anonymous_volume.as_ref()?;
        Some(format!(
            "{} has an anonymous volume at {target:?}, which would be deleted: mount a named volume or a tmpfs there",
            task_name(task)
        ))
    }

    /// Returns why the service must not scale down now, if anything prevents it.
    fn obstacle(
        &self,
        tables: &Tables,
        service: &Service,
        settings: &AutoscaleSettings,
        running: &[&Task],
    ) -> Option<String> {
        if service.is_changing_tasks() || service.is_held {
            return Some("it is being updated".to_owned());
        }
        if running.is_empty() {
            return Some("no task runs".to_owned());
        }
        // A task may stay on a paused or drained node for the sake of its local data. If it were removed, no new task
        // could start there.
        let mut nodes = running.iter().filter_map(|task| tables.node(task.node?));
        if let Some(node) = nodes.find(|node| node.spec.availability != Availability::Active)
            && has_local_volumes(&service.spec.task)
        {
            return Some(format!(
                "its data is on {}, which takes no new tasks",
                node_name(tables, node.id)
            ));
        }
        if settings.needs_proxy() {
            if let Some(node) = self.silent_proxy {
                return Some(format!(
                    "the proxy on {} sends no samples: if that lasts, check `shoal doctor` and the version there",
                    node_name(tables, node)
                ));
            }
            if self.proxies.is_empty() {
                return Some("no node serves routes".to_owned());
            }
        }
        if settings.cpu.is_some()
            && let Some(unsampled) = running.iter().find(|task| !self.tasks.contains_key(&task.id))
        {
            return Some(format!("the CPU use of {} is unknown", task_name(unsampled)));
        }
        None
    }
}
