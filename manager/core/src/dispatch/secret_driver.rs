//! Schedules requests to secret drivers, and their retries.
//!
//! Each request is for one task. It starts when a session learns of the task, and ends when the data arrives or the
//! worker no longer needs it. Each driver has its own concurrency limit, so one that hangs delays only the tasks that
//! need it. The shell makes the calls and the session holds the data; none is kept here.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    NodeId, SecretOrConfig, SecretOrConfigAssignment, SecretOrConfigId, SensitiveBytes, TaskId, Timestamp,
};

use crate::admission::check_secret_or_config_size;
use crate::limits::{DRIVER_BACKOFF, DRIVER_CONCURRENCY};
use crate::names::truncate_middle;
use crate::output::DriverRequest;
use crate::store::Tables;

/// The requests of all sessions, keyed by the ID under which the result is sent: [`SecretOrConfigId::for_task`].
#[derive(Debug, Default)]
pub(super) struct DriverRequests {
    open: BTreeMap<SecretOrConfigId, PendingRequest>,
    drivers: BTreeMap<String, DriverQueue>,
}

/// A request that has not succeeded yet.
#[derive(Debug)]
struct PendingRequest {
    node: NodeId,
    task: TaskId,
    secret: SecretOrConfigId,
    /// When the next attempt is due, or when the last one was.
    due: Timestamp,
    failures: u32,
    /// The last error sent to the worker.
    last_error: String,
}

#[derive(Debug, Default)]
struct DriverQueue {
    waiting: BTreeSet<(Timestamp, SecretOrConfigId)>,
    /// The requests awaiting a response, including any that are no longer needed.
    in_flight: BTreeSet<SecretOrConfigId>,
}

/// The data from a driver, or an error message.
pub(crate) type DriverResponse = Result<SensitiveBytes, String>;

impl DriverRequests {
    /// Queues a request for a driver-backed secret that a task needs.
    pub(super) fn begin(&mut self, node: NodeId, task: TaskId, secret: &SecretOrConfig) {
        let Some(driver) = &secret.spec.driver else { return };
        let id = secret.id.for_task(task);
        // The first attempt is due at once.
        let due = Timestamp::default();
        let request = PendingRequest {
            node,
            task,
            secret: secret.id,
            due,
            failures: 0,
            last_error: String::new(),
        };
        self.open.insert(id, request);
        self.drivers
            .entry(driver.name.clone())
            .or_default()
            .waiting
            .insert((due, id));
    }

    /// Cancels a request.
    pub(super) fn cancel(&mut self, id: SecretOrConfigId) {
        self.open.remove(&id);
    }

    /// Cancels the requests of a worker whose session has ended.
    pub(super) fn cancel_node(&mut self, node: NodeId) {
        self.open.retain(|_, request| request.node != node);
    }

    /// Returns the requests that are due, up to each driver's concurrency limit.
    pub(super) fn take_due(&mut self, tables: &Tables, now: Timestamp) -> Vec<DriverRequest> {
        let mut calls = Vec::new();
        self.drivers.retain(|name, driver| {
            while driver.in_flight.len() < DRIVER_CONCURRENCY
                && let Some(&(due, id)) = driver.waiting.first()
                && due <= now
            {
                driver.waiting.pop_first();
                // The request may have been cancelled or rescheduled since it was queued.
                let request = self.open.get(&id).filter(|request| request.due == due);
                let Some(call) = request.and_then(|request| request.to_call(id, name, tables)) else {
                    continue;
                };
                // If an earlier session's identical request is in flight, its response will do.
                let is_new = driver.in_flight.insert(id);
                if is_new {
                    calls.push(call);
                }
            }
            !driver.waiting.is_empty() || !driver.in_flight.is_empty()
        });
        calls
    }

    /// Handles a response and returns what to send to the worker, if anything is new. `manager` is the host that made
    /// the call.
    pub(super) fn on_response(
        &mut self,
        id: SecretOrConfigId,
        response: DriverResponse,
        manager: &str,
        tables: &Tables,
        now: Timestamp,
    ) -> Option<(NodeId, SecretOrConfigAssignment)> {
        for driver in self.drivers.values_mut() {
            driver.in_flight.remove(&id);
        }
        let request = self.open.get_mut(&id)?;
        let secret = tables.secret_or_config(request.secret)?;
        let driver = &secret.spec.driver.as_ref()?.name;
        let node = request.node;
        let kind = secret.kind;
        let checked = response.and_then(|data| check_secret_or_config_size(kind, data.len()).map(|()| data));
        let assignment = match checked {
            Ok(data) => {
                self.open.remove(&id);
                SecretOrConfigAssignment {
                    kind,
                    data,
                    template: secret.spec.template,
                    unavailable_reason: None,
                }
            }
            Err(error) => {
                request.due = now + DRIVER_BACKOFF.delay(request.failures);
                request.failures += 1;
                let queue = self.drivers.entry(driver.clone()).or_default();
                queue.waiting.insert((request.due, id));
                let message = truncate_middle(format!(
                    "failed to get {kind} {} from its driver {driver} on {manager}: {error}",
                    secret.spec.name
                ));
                if message == request.last_error {
                    return None;
                }
                request.last_error.clone_from(&message);
                SecretOrConfigAssignment {
                    kind,
                    data: SensitiveBytes::default(),
                    template: None,
                    unavailable_reason: Some(message),
                }
            }
        };
        Some((node, assignment))
    }
}

impl PendingRequest {
    /// Builds the call. Returns `None` if the task or the secret has been removed, which the session will notice.
    fn to_call(&self, id: SecretOrConfigId, driver: &str, tables: &Tables) -> Option<DriverRequest> {
        let task = tables.task(self.task)?;
        Some(DriverRequest {
            id,
            driver: driver.to_owned(),
            secret: tables.secret_or_config(self.secret)?.clone(),
            service: tables.service(task.service).cloned(),
            task: task.clone(),
        })
    }
}
