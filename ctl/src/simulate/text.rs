//! A simulation as people read it: what was assumed, and a table for each thing that happened to the stack.

use std::collections::BTreeMap;
use std::fmt::Write;

use shoal_api::types::{SimulatedAct, SimulatedLoss, SimulatedService, Simulation, SimulationRequest, TaskExplanation};

use crate::flags::duration::Nanoseconds;
use crate::output::human;
use crate::output::order::natural;
use crate::output::table::aligned;

/// All of it.
pub(super) fn text(request: &SimulationRequest, told: &Simulation) -> String {
    let mut text = assumptions(request);
    text.push_str(&deployment(&told.deployment));
    text.push_str(&update(&told.update));
    if let Some(loss) = &told.loss {
        text.push_str(&lost(&request.kill_by, loss));
    }
    text
}

fn assumptions(request: &SimulationRequest) -> String {
    let nodes = request.nodes.len();
    let node = request.nodes.first().cloned().unwrap_or_default();
    format!(
        "{}, {}, with {} CPUs and {} each; seed {}.\n\
         Assumed: an image is there after {}, a container serves {} after its start, and ends {} after it is asked to.\n",
        counted(nodes as u64, "node"),
        if request.managers == 1 {
            "1 of them a manager".to_owned()
        } else {
            format!("{} of them managers", request.managers)
        },
        node.nano_cpus as f64 / 1e9,
        human::size_binary(node.memory_bytes),
        request.seed,
        Nanoseconds(request.pull),
        Nanoseconds(request.start),
        Nanoseconds(request.stop),
    )
}

fn deployment(act: &SimulatedAct) -> String {
    let row = |service: &SimulatedService| {
        let after = if service.running == 0 { "-".to_owned() } else { time(service.steady_after) };
        vec![service.name.clone(), running(service), after, places(&service.hosts)]
    };
    let mut text = format!("\nDeployed:\n{}", table(["SERVICE", "RUNNING", "AFTER", "NODES"], act, row));
    text.push_str(&reasons(act, |service| service.running < service.wanted));
    text.push_str(unfinished(act));
    text
}

fn update(act: &SimulatedAct) -> String {
    let row = |service: &SimulatedService| {
        let lasts = if service.update_lasts > 0 { time(service.update_lasts) } else { "-".to_owned() };
        let ends = match (service.update.as_str(), service.update_lasts) {
            ("", _) => "a job: its next run has the new image".to_owned(),
            // Why its tasks wait has a table of its own.
            (state, 0) => format!("{}, and does not end", state.split(';').next().unwrap_or(state)),
            (state, _) => state.to_owned(),
        };
        vec![service.name.clone(), missing(service), lasts, ends]
    };
    let mut text = format!(
        "\nUpdated, each service to another image:\n{}",
        table(["SERVICE", "MISSING", "TAKES", "ENDS"], act, row)
    );
    text.push_str(&reasons(act, |service| service.running < service.before));
    text.push_str(unfinished(act));
    text
}

fn lost(by: &str, loss: &SimulatedLoss) -> String {
    let managers = match loss.managers {
        0 => String::new(),
        count => format!(", {} among them", counted(count, "manager")),
    };
    let domain = if by.is_empty() { String::new() } else { format!(", all of {by}={}", loss.domain) };
    let mut text = format!("\nLost at once{domain}: {}{managers}.\n", loss.hosts.join(", "));
    if loss.loses_quorum {
        text.push_str(
            "  The managers lose their quorum: nothing is replaced before enough of them are back.\n  \
             remedy: have more managers, an odd number of them, spread over what fails together\n",
        );
    }
    let row = |service: &SimulatedService| {
        let gone = service.wanted.saturating_sub(service.running);
        let back = match (gone, service.fewest < service.before.min(service.wanted)) {
            (0, true) => time(service.steady_after),
            (0, false) => "-".to_owned(),
            _ => "never".to_owned(),
        };
        vec![service.name.clone(), missing(service), back, running(service)]
    };
    text.push_str(&table(["SERVICE", "MISSING", "BACK AFTER", "RUNNING"], &loss.act, row));
    text.push_str(&reasons(&loss.act, |service| service.running < service.before.min(service.wanted)));
    if !loss.volumes.is_empty() {
        let _infallible = writeln!(text, "  Lost with them: what is in the volumes {}.", loss.volumes.join(", "));
    }
    text.push_str(unfinished(&loss.act));
    text
}

fn table(headers: [&str; 4], act: &SimulatedAct, row: impl Fn(&SimulatedService) -> Vec<String>) -> String {
    let headers = headers.map(str::to_owned).to_vec();
    let table = aligned(&std::iter::once(headers).chain(act.services.iter().map(row)).collect::<Vec<_>>());
    table.lines().map(|line| format!("  {}\n", line.trim_end())).collect()
}

/// The most tasks that are missing at once, of those that ran and are still wanted.
fn missing(service: &SimulatedService) -> String {
    let ran = service.before.min(service.wanted);
    match ran.saturating_sub(service.fewest) {
        0 => "none".to_owned(),
        missing => format!("{missing} of {ran}"),
    }
}

/// Why tasks do not run, and what helps.
fn reasons(act: &SimulatedAct, concerns: impl Fn(&SimulatedService) -> bool) -> String {
    let services = act.services.iter().filter(|service| concerns(service));
    services.flat_map(|service| &service.waiting).map(reason).collect()
}

fn reason(task: &TaskExplanation) -> String {
    let alike = match task.alike {
        0 => String::new(),
        count => format!(" and {} alike", counted(count, "task")),
    };
    let mut text = format!("  {}{alike}: {}\n", task.name, task.reason);
    if !task.remedy.is_empty() {
        let _infallible = writeln!(text, "    remedy: {}", task.remedy);
    }
    text
}

fn unfinished(act: &SimulatedAct) -> &'static str {
    if act.whole { "" } else { "  It goes on: this is how far it was followed.\n" }
}

/// Where tasks run; of many nodes the first.
fn places(hosts: &BTreeMap<String, u64>) -> String {
    let mut names: Vec<(&String, &u64)> = hosts.iter().collect();
    names.sort_by(|(left, _), (right, _)| natural(left, right));
    let left_out = names.len().saturating_sub(PLACES_MAX);
    let place = |(name, count): &(&String, &u64)| match count {
        1 => (*name).clone(),
        count => format!("{name} ({count})"),
    };
    let mut places: Vec<String> = names.iter().take(PLACES_MAX).map(place).collect();
    if left_out > 0 {
        places.push(format!("{left_out} more"));
    }
    if places.is_empty() { "-".to_owned() } else { places.join(", ") }
}

fn running(service: &SimulatedService) -> String {
    match service.completed {
        // No replicas, or a job whose next run is not due.
        0 if service.running + service.wanted == 0 => "none due".to_owned(),
        0 => format!("{}/{}", service.running, service.wanted),
        completed => format!("{completed} done"),
    }
}

/// To a tenth of a second; from a minute on, to a second.
fn time(nanoseconds: i64) -> String {
    let step = if nanoseconds < 60_000_000_000 { 100_000_000 } else { 1_000_000_000 };
    Nanoseconds((nanoseconds + step / 2) / step * step).to_string()
}

fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Nodes that a line names: it fits on most screens.
const PLACES_MAX: usize = 6;
