//! Formats a simulation for users: the assumptions, then a table for each phase.

use std::collections::BTreeMap;
use std::fmt::Write;

use shoal_api::types::{
    SimulatedLoss, SimulatedPhase, SimulatedService, Simulation, SimulationRequest, TaskExplanation,
};
use shoal_console::human;
use shoal_console::order::natural;
use shoal_console::table::aligned;
use shoal_syntax::human::counted;

use crate::dry_run::VOLUME_REMEDY;
use crate::flags::duration::Nanoseconds;

/// Formats the whole report.
pub(super) fn text(request: &SimulationRequest, simulation: &Simulation) -> String {
    let mut text = assumptions(request);
    text.push_str(&deployment(&simulation.deployment));
    text.push_str(&update(&simulation.update));
    if let Some(loss) = &simulation.loss {
        text.push_str(&node_loss(&request.kill_by, loss));
    }
    text
}

fn assumptions(request: &SimulationRequest) -> String {
    let nodes = request.nodes.len();
    let node = request.nodes.first().cloned().unwrap_or_default();
    let managers = if request.managers == 1 {
        "1 of them a manager".to_owned()
    } else {
        format!("{} of them managers", request.managers)
    };
    format!(
        "{}, {managers}, with {} and {} each; seed {}.\n\
         Assumed: an image pull takes {}, a container is ready {} after it starts, and takes {} to stop.\n",
        counted(nodes, "node"),
        counted(node.nano_cpus as f64 / 1e9, "CPU"),
        human::size_binary(node.memory_bytes),
        request.seed,
        Nanoseconds(request.pull),
        Nanoseconds(request.start),
        Nanoseconds(request.stop),
    )
}

fn deployment(phase: &SimulatedPhase) -> String {
    let row = |service: &SimulatedService| {
        let after = if service.running == 0 {
            "-".to_owned()
        } else {
            time(service.steady_after)
        };
        vec![service.name.clone(), running(service), after, node_list(&service.hosts)]
    };
    let mut text = format!(
        "\nDeployed:\n{}",
        table(["SERVICE", "RUNNING", "AFTER", "NODES"], phase, row)
    );
    text.push_str(&reasons(phase, |service| service.running < service.wanted));
    text.push_str(unfinished(phase));
    text
}

fn update(phase: &SimulatedPhase) -> String {
    let row = |service: &SimulatedService| {
        let duration = if service.update_lasts > 0 {
            time(service.update_lasts)
        } else {
            "-".to_owned()
        };
        // The state is empty for a job, which is not updated. The duration is zero if the update did not finish.
        let outcome = match (service.update.as_str(), service.update_lasts) {
            ("", _) => "job: its next run uses the new image".to_owned(),
            // After a semicolon, the state says why tasks are waiting. That part is cut, because `reasons` lists them.
            (state, 0) => format!("{}, and does not finish", state.split(';').next().unwrap_or(state)),
            (state, _) => state.to_owned(),
        };
        vec![service.name.clone(), missing(service), duration, outcome]
    };
    let mut text = format!(
        "\nUpdated, each service to a new image:\n{}",
        table(["SERVICE", "MISSING", "TAKES", "ENDS"], phase, row)
    );
    text.push_str(&reasons(phase, |service| service.running < service.before));
    text.push_str(unfinished(phase));
    text
}

/// Formats the phase in which nodes fail. `domain_label` is the label of `--kill-by`, or empty if the seed chose the
/// nodes.
fn node_loss(domain_label: &str, loss: &SimulatedLoss) -> String {
    let managers = match loss.managers {
        0 => String::new(),
        count => format!(", {} among them", counted(count, "manager")),
    };
    let domain = if domain_label.is_empty() {
        String::new()
    } else {
        format!(", all of {domain_label}={}", loss.domain)
    };
    let mut text = format!("\nLost at once{domain}: {}{managers}.\n", loss.hosts.join(", "));
    if loss.loses_quorum {
        text.push_str(
            "  The managers lose their quorum: no task is replaced until enough of them return.\n  \
             remedy: add managers, keep their number odd, and spread them across failure domains\n",
        );
    }
    let row = |service: &SimulatedService| {
        let was_affected = service.fewest < expected_tasks(service);
        let recovery_time = if service.running < service.wanted {
            "never".to_owned()
        } else if was_affected {
            time(service.steady_after)
        } else {
            "-".to_owned()
        };
        vec![service.name.clone(), missing(service), recovery_time, running(service)]
    };
    text.push_str(&table(["SERVICE", "MISSING", "BACK AFTER", "RUNNING"], &loss.act, row));
    text.push_str(&reasons(&loss.act, |service| service.running < expected_tasks(service)));
    if !loss.volumes.is_empty() {
        let _infallible = writeln!(
            text,
            "  Also lost: the data in the volumes {}.",
            loss.volumes.join(", ")
        );
        let _infallible = writeln!(text, "    remedy: {VOLUME_REMEDY}");
    }
    text.push_str(unfinished(&loss.act));
    text
}

fn table(headers: [&str; 4], phase: &SimulatedPhase, row: impl Fn(&SimulatedService) -> Vec<String>) -> String {
    let headers = headers.map(str::to_owned).to_vec();
    let mut rows = vec![headers];
    rows.extend(phase.services.iter().map(row));
    let table = aligned(&rows);
    table.lines().map(|line| format!("  {}\n", line.trim_end())).collect()
}

/// Returns the number of tasks that should run throughout the phase: they ran at its start and are still desired.
fn expected_tasks(service: &SimulatedService) -> u64 {
    service.before.min(service.wanted)
}

/// Formats the peak number of missing tasks, among those that were running and are still desired.
fn missing(service: &SimulatedService) -> String {
    let ran = expected_tasks(service);
    match ran.saturating_sub(service.fewest) {
        0 => "none".to_owned(),
        missing => format!("{missing} of {ran}"),
    }
}

/// Formats why tasks are not running, with the fixes.
fn reasons(phase: &SimulatedPhase, is_affected: impl Fn(&SimulatedService) -> bool) -> String {
    let services = phase.services.iter().filter(|service| is_affected(service));
    services.flat_map(|service| &service.waiting).map(reason).collect()
}

fn reason(task: &TaskExplanation) -> String {
    let similar = match task.alike {
        0 => String::new(),
        count => format!(" and {}", counted(count, "similar task")),
    };
    let mut text = format!("  {}{similar}: {}\n", task.name, task.reason);
    if !task.remedy.is_empty() {
        let _infallible = writeln!(text, "    remedy: {}", task.remedy);
    }
    text
}

/// Returns a warning if the simulator cut the phase short, or else an empty string.
fn unfinished(phase: &SimulatedPhase) -> &'static str {
    if phase.whole {
        ""
    } else {
        "  The simulation reached its limit before this phase finished; these results are incomplete.\n"
    }
}

/// Lists the nodes that run tasks, truncated if there are many.
fn node_list(hosts: &BTreeMap<String, u64>) -> String {
    let mut names: Vec<(&String, &u64)> = hosts.iter().collect();
    names.sort_by(|(left, _), (right, _)| natural(left, right));
    let left_out = names.len().saturating_sub(LISTED_NODES_MAX);
    let entry = |(name, count): &(&String, &u64)| match count {
        1 => (*name).clone(),
        count => format!("{name} ({count})"),
    };
    let mut entries: Vec<String> = names.iter().take(LISTED_NODES_MAX).map(entry).collect();
    if left_out > 0 {
        entries.push(format!("{left_out} more"));
    }
    if entries.is_empty() {
        "-".to_owned()
    } else {
        entries.join(", ")
    }
}

/// Formats the RUNNING column.
fn running(service: &SimulatedService) -> String {
    match service.completed {
        // There are no replicas, or this is a job whose next run is not due.
        0 if service.running + service.wanted == 0 => "none due".to_owned(),
        0 => format!("{}/{}", service.running, service.wanted),
        completed => format!("{completed} done"),
    }
}

/// Formats a duration, rounded to a tenth of a second, or to a second from one minute up.
fn time(nanoseconds: i64) -> String {
    const SECOND: i64 = 1_000_000_000;
    let step = if nanoseconds < 60 * SECOND { SECOND / 10 } else { SECOND };
    Nanoseconds((nanoseconds + step / 2) / step * step).to_string()
}

/// The number of nodes named on one line, which fits on most screens.
const LISTED_NODES_MAX: usize = 6;
