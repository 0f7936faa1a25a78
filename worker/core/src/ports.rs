//! Decides when a task's ports are checked for listeners, and what the result means.
//!
//! A task without a health check waits a short time for its published ports. A task of a routed service is not ready
//! while the port of a route is closed, whatever its health. The managers say whether that wait has a limit.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::model::{PortProtocol, RouteCheck, TaskState};

use crate::step::{Step, StepContext};
use crate::task::{PortsCheck, TaskMachine};

/// The number of closed ports that a status message names. A service may publish thousands.
const NAMED_PORTS_MAX: usize = 10;

/// Marks a healthy task as running, and so as a backend, once it can accept connections.
pub(crate) fn decide_ready(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    let message: Cow<'static, str> = match &machine.ports {
        PortsCheck::NotStarted if machine.needs_endpoint() => {
            let watched = watched_ports(machine, context);
            if !watched.is_empty() {
                return Step::AwaitPorts(watched, context.limits.listen_max);
            }
            "started".into()
        }
        // The health check has passed, but the routes' ports must be open too, so they are checked without waiting.
        PortsCheck::Skipped if machine.route_check().is_some() => {
            return Step::AwaitPorts(watched_ports(machine, context), Duration::ZERO);
        }
        PortsCheck::InProgress { .. } => return Step::Wait,
        PortsCheck::Known { .. } if !machine.can_serve_routes() => return await_routes(machine, context),
        PortsCheck::Known { closed } if !closed.is_empty() && !machine.status.was_healthy => {
            describe_closed_ports(closed, context.limits.listen_max).into()
        }
        PortsCheck::Known { .. } => match machine.status.ports.listening.only_family() {
            Some(family) => format!("started; listening on {family} only").into(),
            None => "started".into(),
        },
        PortsCheck::NotStarted | PortsCheck::Skipped => "started".into(),
    };
    Step::Advance(TaskState::Running, message)
}

/// Returns the status message of a task that has started without listening on all of its ports.
fn describe_closed_ports(closed: &BTreeSet<u16>, waited: Duration) -> String {
    let mut ports: Vec<String> = closed.iter().take(NAMED_PORTS_MAX).map(u16::to_string).collect();
    if closed.len() > NAMED_PORTS_MAX {
        ports.push(format!("and {} more", closed.len() - NAMED_PORTS_MAX));
    }
    format!(
        "started; nothing listened on TCP {} within {} s",
        ports.join(", "),
        waited.as_secs()
    )
}

/// Continues the wait for a route's port, or fails the task at the limit.
fn await_routes(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    let waited = context.now.since(machine.awaits_ports_since.unwrap_or(context.now));
    if let Some(port) = machine.closed_route_port()
        && let Some(limit) = machine.route_check().and_then(|check| check.limit)
        && waited >= limit
    {
        return Step::Fail(format!(
            "task: nothing listened on the route's port {port} within {} s: listen on 0.0.0.0:{port}, correct the \
             label shoal.route, or allow more time with --health-start-period",
            waited.as_secs()
        ));
    }
    if let Some(step) = report_closed_port(machine) {
        return step;
    }
    Step::AwaitPorts(watched_ports(machine, context), context.limits.listen_max)
}

/// Decides whether to check the ports of a running task. They are checked once, without waiting, if they have not been
/// checked yet (after a daemon restart, or because the task has a health check) or if a route has a new port. While a
/// route's port is closed, the check is repeated.
pub(crate) fn decide_listeners(machine: &TaskMachine, context: &StepContext<'_>) -> Step {
    if machine.status.state != TaskState::Running || !machine.needs_endpoint() {
        return Step::Wait;
    }
    if let Some(step) = report_closed_port(machine) {
        return step;
    }
    let is_unchecked = |port| !machine.status.ports.routed.contains_key(&port);
    let limit = match machine.ports {
        PortsCheck::NotStarted | PortsCheck::Skipped => Duration::ZERO,
        PortsCheck::Known { .. } if machine.route_ports().any(is_unchecked) => Duration::ZERO,
        PortsCheck::Known { .. } if machine.closed_route_port().is_some() => context.limits.listen_max,
        PortsCheck::Known { .. } | PortsCheck::InProgress { .. } => return Step::Wait,
    };
    let watched = watched_ports(machine, context);
    if watched.is_empty() {
        Step::Wait
    } else {
        Step::AwaitPorts(watched, limit)
    }
}

/// Returns the step that makes the task's error name the closed port of a route, or clears the error if no such port is
/// closed. Returns `None` if the error is already right.
fn report_closed_port(machine: &TaskMachine) -> Option<Step> {
    let describe = |port| format!("nothing listens on the route's port {port}");
    let error = machine.closed_route_port().map(describe).unwrap_or_default();
    if machine.status.error == error {
        return None;
    }
    Some(Step::ReportError(error))
}

/// Returns the task's TCP target ports that are published or routed.
fn watched_ports(machine: &TaskMachine, context: &StepContext<'_>) -> BTreeSet<u16> {
    let Some(task) = machine.task() else {
        return BTreeSet::new();
    };
    let ingress_ports = context
        .assignments
        .services
        .get(&task.service)
        .map(|service| &service.ports);
    let ports = ingress_ports.into_iter().flatten().chain(&task.host_ports);
    let published = ports
        .filter(|port| port.protocol == PortProtocol::Tcp)
        .map(|port| port.target_port);
    published
        .chain(machine.original_route_ports())
        .chain(machine.route_ports())
        .collect()
}

impl TaskMachine {
    /// Returns the check of the routes' ports that the leader asks for. There is none if the task has no network
    /// namespace of its own, the service has no route, or the leader is too old to ask.
    pub(crate) fn route_check(&self) -> Option<&RouteCheck> {
        if self.needs_endpoint() {
            self.assigned.as_ref()?.route_check.as_ref()
        } else {
            None
        }
    }

    /// Returns the ports whose state the managers want to know.
    pub(crate) fn reported_ports(&self) -> BTreeSet<u16> {
        match self.route_check() {
            Some(_) => self.route_ports().chain(self.original_route_ports()).collect(),
            None => BTreeSet::new(),
        }
    }

    fn route_ports(&self) -> impl Iterator<Item = u16> {
        self.route_check().into_iter().flat_map(|check| &check.ports).copied()
    }

    /// Returns the ports of the routes that the service had when this task was created.
    fn original_route_ports(&self) -> impl Iterator<Item = u16> {
        self.task()
            .into_iter()
            .flat_map(|task| task.original_routes())
            .map(|route| route.port)
    }

    fn closed_route_port(&self) -> Option<u16> {
        self.route_ports().find(|port| self.status.ports.is_closed(*port))
    }

    /// Returns whether all current route ports, or all original ones, are open. The original ones are enough, because a
    /// task from before a change of the routes still gets its requests on those.
    fn can_serve_routes(&self) -> bool {
        let is_open = |port| self.status.ports.is_open(port);
        self.route_ports().all(is_open) || self.original_route_ports().all(is_open)
    }
}
