//! Converts the swarm's services to series. Only the leader serves them, so that sums count each service once.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use shoal_manager::watch_interval;
use shoal_proto::model::{RunOutcome, ServiceId, ServiceMode, ServiceStatus, ServiceView, Task, UpdateState};

use super::family::{Family, unix_seconds};
use super::history::History;
use super::node_loss::NodeLoss;
use super::pending;
use crate::convert::{STACK_LABEL, update_state_name};
use crate::image_checks::ImageChecks;

const INFO: Family = Family::new("shoal_service_info", "A service and its mode.");
const DESIRED: Family = Family::new("shoal_service_replicas_desired", "Tasks that a service should run.");
const RUNNING: Family = Family::new("shoal_service_replicas_running", "Tasks that a service runs.");
const PENDING: Family = Family::new(
    "shoal_service_tasks_pending",
    "Tasks that are not scheduled yet, by reason.",
);
const UPDATE: Family = Family::new("shoal_service_update_state", "The state of a service's last update.");
const RESTARTS: Family = Family::new(
    "shoal_service_restarts",
    "Tasks that ended on their own under a restart policy that replaces them.",
);
const SURVIVES: Family = Family::new(
    "shoal_service_survives_node_loss",
    "Whether a service regains its tasks after losing any one node.",
);
const LAST_SUCCESS: Family = Family::new(
    "shoal_job_last_success_timestamp_seconds",
    "When the last successful run of a scheduled job ended.",
);
const LAST_FAILED: Family = Family::new(
    "shoal_job_last_run_failed",
    "Whether the last run of a scheduled job failed or was replaced.",
);

const WATCH_FAILED: Family = Family::new(
    "shoal_service_image_watch_failed",
    "Whether the last check for a new image of a service failed.",
);

/// The series of all services.
#[derive(Debug)]
pub(super) struct ServiceSeries(BTreeMap<ServiceId, Sample>);

#[derive(Debug)]
struct Sample {
    name: String,
    stack: String,
    mode: ServiceMode,
    status: ServiceStatus,
    pending: BTreeMap<&'static str, u64>,
    update: Option<UpdateState>,
    restarts: u64,
    survives: Option<bool>,
    last_success: Option<i64>,
    /// `None` unless the service is a scheduled job.
    last_run_failed: Option<bool>,
    /// `None` unless the service watches its image.
    watch_failed: Option<bool>,
}

impl ServiceSeries {
    pub(super) fn new<'a>(
        services: &[ServiceView],
        pending_tasks: impl Iterator<Item = &'a Task>,
        history: &History,
        node_loss: &NodeLoss,
        image_checks: &ImageChecks,
    ) -> Self {
        let mut samples: BTreeMap<ServiceId, Sample> = services
            .iter()
            .map(|view| (view.service.id, Sample::new(view, history, node_loss, image_checks)))
            .collect();
        for task in pending_tasks {
            if let (Some(sample), Some(reason)) = (samples.get_mut(&task.service), pending::reason(task)) {
                *sample.pending.entry(reason).or_default() += 1;
            }
        }
        Self(samples)
    }
}

impl Sample {
    fn new(view: &ServiceView, history: &History, node_loss: &NodeLoss, image_checks: &ImageChecks) -> Self {
        let service = &view.service;
        let mut history = history.of(service.id);
        history.add_runs(service);
        let mut sample = Self {
            name: service.spec.name.clone(),
            stack: service.spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
            mode: service.spec.mode.clone(),
            status: view.status,
            pending: BTreeMap::new(),
            update: service.update_status.as_ref().map(|update| update.state),
            restarts: history.restarts,
            survives: node_loss.services.get(&service.id).copied(),
            last_success: None,
            last_run_failed: None,
            watch_failed: None,
        };
        let is_scheduled_job = service.cron_state.is_some();
        if is_scheduled_job {
            sample.last_success = history.last_success.map(unix_seconds);
            sample.last_run_failed = Some(history.last_run.is_some_and(|end| end.outcome != RunOutcome::Complete));
        }
        let watches_image = matches!(watch_interval(&service.spec), Ok(Some(_)));
        if watches_image {
            sample.watch_failed = Some(image_checks.failure(service.id).is_some());
        }
        sample
    }

    fn labels(&self) -> [(&str, &str); 2] {
        [("service", &self.name), ("stack", &self.stack)]
    }
}

impl ServiceSeries {
    /// Returns the labels and the value of each service for which `value` returns one.
    fn values<T>(&self, value: fn(&Sample) -> Option<T>) -> impl Iterator<Item = ([(&str, &str); 2], T)> {
        self.0
            .values()
            .filter_map(move |sample| Some((sample.labels(), value(sample)?)))
    }
}

impl Collector for ServiceSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut encoder;
        let modes = self
            .0
            .values()
            .map(|sample| (sample.labels(), [("mode", mode_name(&sample.mode))]));
        INFO.gauge(out, modes.map(|labels| (labels, 1)))?;

        // A job has no tasks between its runs, which would look like missing replicas.
        let without_jobs = || self.0.values().filter(|sample| !sample.mode.is_job());
        DESIRED.gauge(
            out,
            without_jobs().map(|sample| (sample.labels(), sample.status.desired)),
        )?;
        RUNNING.gauge(
            out,
            without_jobs().map(|sample| (sample.labels(), sample.status.running)),
        )?;

        let mut pending = Vec::new();
        for sample in self.0.values() {
            for (reason, count) in &sample.pending {
                let labels = (sample.labels(), [("reason", *reason)]);
                pending.push((labels, *count));
            }
        }
        PENDING.gauge(out, pending)?;

        let updates = self.values(|sample| sample.update);
        let updates = updates.map(|(labels, state)| (labels, [("state", update_state_name(state))]));
        UPDATE.gauge(out, updates.map(|labels| (labels, 1)))?;

        RESTARTS.counter(out, self.values(|sample| Some(sample.restarts)))?;
        SURVIVES.gauge(out, self.values(|sample| sample.survives.map(u64::from)))?;
        WATCH_FAILED.gauge(out, self.values(|sample| sample.watch_failed.map(u64::from)))?;
        LAST_SUCCESS.gauge(out, self.values(|sample| sample.last_success))?;
        LAST_FAILED.gauge(out, self.values(|sample| sample.last_run_failed.map(u64::from)))
    }
}

fn mode_name(mode: &ServiceMode) -> &'static str {
    match mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated-job",
        ServiceMode::GlobalJob => "global-job",
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;
    use shoal_proto::model::{CronState, JobRun, RunEnd, Service, TaskState, Timestamp, UpdateStatus, Version};

    use super::super::family::samples;
    use super::super::format::Format;
    use super::*;
    use crate::convert::testing::{service, task};

    fn series(service: Service, pending: &[Task], node_loss: &NodeLoss) -> ServiceSeries {
        let view = ServiceView {
            service,
            status: ServiceStatus {
                running: 1,
                desired: 4,
                completed: 0,
            },
            schedule: None,
        };
        ServiceSeries::new(
            &[view],
            pending.iter(),
            &History::default(),
            node_loss,
            &ImageChecks::default(),
        )
    }

    #[test]
    fn a_service_has_replicas_pending_tasks_and_an_update_state() {
        let mut service = service();
        service.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        service.update_status = Some(UpdateStatus::new(UpdateState::RollbackPaused, "", Timestamp(0)));
        let mut blocked = task(TaskState::Pending);
        blocked.status.error = "no suitable node (insufficient resources on 3 nodes)".to_owned();
        let node_loss = NodeLoss {
            services: [(service.id, false)].into(),
            ..NodeLoss::default()
        };
        let expected = [
            r#"shoal_service_info{service="web",stack="shop",mode="replicated"} 1"#,
            r#"shoal_service_replicas_desired{service="web",stack="shop"} 4"#,
            r#"shoal_service_replicas_running{service="web",stack="shop"} 1"#,
            r#"shoal_service_tasks_pending{service="web",stack="shop",reason="queued"} 1"#,
            r#"shoal_service_tasks_pending{service="web",stack="shop",reason="resources"} 2"#,
            r#"shoal_service_update_state{service="web",stack="shop",state="rollback_paused"} 1"#,
            r#"shoal_service_restarts_total{service="web",stack="shop"} 0"#,
            r#"shoal_service_survives_node_loss{service="web",stack="shop"} 0"#,
        ];
        assert_eq!(
            samples(series(
                service,
                &[blocked.clone(), blocked, task(TaskState::New)],
                &node_loss
            )),
            expected
        );
    }

    #[test]
    fn a_scheduled_job_has_results_instead_of_replicas() {
        let run = |end: Option<(i64, RunOutcome)>| JobRun {
            iteration: Version(1),
            due: Timestamp(0),
            started_at: Timestamp(0),
            end: end.map(|(seconds, outcome)| RunEnd {
                at: Timestamp(seconds * 1_000_000_000),
                outcome,
            }),
        };
        let runs = [Some((60, RunOutcome::Complete)), Some((120, RunOutcome::Failed)), None]
            .map(run)
            .into();
        let mut job = Service {
            cron_state: Some(CronState {
                runs,
                ..CronState::default()
            }),
            ..service()
        };
        job.spec.mode = ServiceMode::GlobalJob;
        let expected = [
            r#"shoal_service_info{service="web",stack="",mode="global-job"} 1"#,
            r#"shoal_service_restarts_total{service="web",stack=""} 0"#,
            r#"shoal_job_last_success_timestamp_seconds{service="web",stack=""} 60"#,
            r#"shoal_job_last_run_failed{service="web",stack=""} 1"#,
        ];
        assert_eq!(samples(series(job, &[], &NodeLoss::default())), expected);
    }

    #[test]
    fn label_values_are_escaped_in_both_formats() {
        let mut service = service();
        service
            .spec
            .labels
            .insert(STACK_LABEL.to_owned(), "a\"} 1\nb\\é".to_owned());
        let mut registry = Registry::default();
        registry.register_collector(Box::new(series(service, &[], &NodeLoss::default())));
        for format in [Format::Text, Format::OpenMetrics] {
            let mut text = String::new();
            format.encode(&registry, &mut text).unwrap();
            let expected = r#"shoal_service_restarts_total{service="web",stack="a\"} 1\nb\\é"} 0"#;
            assert!(text.lines().any(|line| line == expected), "{text}");
        }
    }
}
