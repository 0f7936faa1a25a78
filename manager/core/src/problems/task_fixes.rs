//! Turns the errors of workers and the scheduler's remedies into fixes with whole commands.

use std::path::Path;

use shoal_proto::model::{Id, MountKind, RestartCondition, Service, ServiceSpec, Task, TaskId, TaskState, Timestamp};
use shoal_syntax::label::{DEVICES, POST_START};

use super::backup_failures::COMMAND_NOT_EXECUTABLE;
use super::check::sentence;
use super::data::shares_with_other_stack;
use super::error_remedies::remedy_in;
use super::slots::{lacks_command, may_quote_environment, node_of, was_stopped_by_worker};
use crate::constraint::Constraint;
use crate::explain::logged_errors;
use crate::explain::remedies::{for_health_check, in_compose_file, send_edits};
use crate::explain::slow_stop;
use crate::limits::DEPENDENCIES_NAMED_MAX;
use crate::names::node_name;
use crate::plan::tasks::new_task;
use crate::predicates::{is_live, last_logged_error, was_killed};
use crate::reconcile::compose::HOST_WENT_DOWN;
use crate::reconcile::scheduler::evaluate_filters;
use crate::store::mounts::{data_paths, writes_local_data};
use crate::store::{Slot, Tables};

/// Nodes report the times of such commands only while a site fails. A day covers the interval of most jobs.
pub(super) const SEE_USER_COMMANDS: &str =
    "If someone has changed data or settings by hand, `shoal audit --action exec --since 24h` may show the command.";

/// Part of the advice for a device with a new name. The event for a lost volume recognizes it.
pub(super) const RENAME_VOLUME: &str = "rename the volume too";

/// Returns the fix for a task that its node's state keeps from starting.
pub(super) fn on_node(tables: &Tables, task: &Task) -> Option<String> {
    if task.status.state != TaskState::Rejected || may_quote_environment(task) {
        return None;
    }
    let error = &task.status.error;
    let step = if let Some((_, path)) = error.split_once("bind source path does not exist: ") {
        let warning = "The new directory will be empty. Do not create one if the service expects a file";
        if is_safe_to_paste(path) {
            format!(
                "restore or mount that path, or if it is a directory, create it with `mkdir -p '{path}'`. {warning}"
            )
        } else {
            format!("restore, mount or create that path. {warning}")
        }
    } else if error.contains("no space left") {
        "free disk space with `shoal builder prune -f`, and see what else uses it with `shoal system df -v`".to_owned()
    } else if error.contains("has a damaged image") {
        "`shoal info` names the damaged image. Remove it with shoal rmi -f ID, so that it is fetched again".to_owned()
    } else if error.contains("/image/layers/") {
        "the image's files are missing, so none of its services can start there. Run `systemctl restart shoald`, which \
         keeps the containers running. The daemon then notices the damage, and fetches the image from its registry or \
         another node. If neither has it, run `shoal up` in the project's directory"
            .to_owned()
    } else if error.contains("volume.json") {
        format!(
            "repair or restore that file. Or delete it, which keeps the data; once `shoal explain {}` calls the \
             volume replaced, accept it with shoal volume forget NAME --node {}",
            task.service_name,
            node_name(tables, task.node?)
        )
    } else if let Some(id) = port_holder(error) {
        format!("stop the container that has the port with `shoal stop {id}`")
    } else if error.contains("already in use") || error.contains("already allocated") {
        "stop the program that has the port, which `ss -lntup` shows".to_owned()
    } else {
        return None;
    };
    Some(format!("On {}, {step}. {}", node_name(tables, task.node?), retry(task)))
}

/// Returns the short ID of the container that has the host port, if the error names one.
fn port_holder(error: &str) -> Option<&str> {
    let (_, detail) = error.split_once("port is already allocated: ")?;
    let (_, holder) = detail.split_once("already in use by container ")?;
    holder.get(..12).filter(|id| id.chars().all(|c| c.is_ascii_hexdigit()))
}

/// Returns the fix for any other task that could not start, and so has no logs.
pub(super) fn for_rejected(tables: &Tables, spec: &ServiceSpec, task: &Task) -> Option<String> {
    if task.status.state != TaskState::Rejected {
        return None;
    }
    let name = &spec.name;
    let has = |text: &str| task.status.error.contains(text);
    if has("pull access denied") || has("rejected the credentials") || has("toomanyrequests") {
        return Some(format!(
            "Check the image's name, log in to its registry, and run \
             `shoal service update --with-registry-auth --force {name}`."
        ));
    }
    let step = if has("manifest unknown") || has("No such image") {
        "Push the image, or correct its tag.".to_owned()
    } else if has("no matching manifest") {
        format!(
            "Push the image for the platform of {}, or keep the service off that node.",
            node_of(tables, task)
        )
    } else if has("cannot be reached over HTTPS") {
        "If the registry's certificate has expired, renew it. If it is from a private CA, put that CA's certificate in \
         /etc/shoal/certs.d/REGISTRY/ca.crt on each node."
            .to_owned()
    } else if has("cannot be reached") {
        "Bring the registry back, or correct its name.".to_owned()
    } else {
        for_failed_start(tables, task)
    };
    Some(format!("{step} {}", retry(task)))
}

/// Returns the error's own remedy, or else a step for each setting that can keep this task from starting.
fn for_failed_start(tables: &Tables, task: &Task) -> String {
    let node = node_of(tables, task);
    let name = &task.service_name;
    let container = &task.spec.container;
    if may_quote_environment(task) {
        return format!("Correct the error that `shoal service ps --no-trunc {name}` shows.");
    }
    // The error of a hook quotes its output.
    let has_hook = container.labels.contains_key(POST_START);
    if !has_hook && let Some(remedy) = remedy_in(&task.status.error) {
        return remedy;
    }
    let mut steps = Vec::new();
    if container.labels.contains_key(DEVICES) {
        steps.push(format!(
            "If a device is missing, attach it to {node}, or constrain the service to a node that has it."
        ));
    }
    let has_storage =
        |kind: &MountKind| matches!(kind, MountKind::Volume { options, .. } if !options.driver_options.is_empty());
    if container.mounts.iter().any(|mount| has_storage(&mount.kind)) {
        steps.push(format!(
            "If a volume cannot be mounted, make its server, disk or directory available to {node}. If a device or a \
             share has a new name, correct the volume's options and {RENAME_VOLUME}, because a node keeps its \
             first options. Do not rename a plugin's volume, which would start empty."
        ));
    }
    if let Some(driver) = &task.spec.log_driver
        && !["", "json-file", "local", "none"].contains(&driver.name.as_str())
    {
        steps.push(format!(
            "If the log driver fails, make its server reachable from {node}."
        ));
    }
    if !container.ulimits.is_empty() {
        steps.push(format!("If {node} cannot grant a ulimit, lower it."));
    }
    if container.user.is_some() {
        steps.push("If the image lacks the service's user or group, give its number instead.".to_owned());
    }
    if has_hook {
        steps.push(
            "If a post_start command fails, repair what it needs, or correct it in the Compose file and release that."
                .to_owned(),
        );
    }
    if steps.is_empty() {
        return format!(
            "Correct that error on {node}, or in the service's settings. If Shoal's own files in /run have been deleted, \
             `systemctl restart shoald` on {node} creates them again."
        );
    }
    steps.join(" ")
}

const FOR_SILENT_EXIT: &str = "If the log has no error, a shell script may have stopped at a command that fails \
    silently, such as a grep without a match: add set -x to see which.";

/// Returns the fix for a task that has failed after its container was created, and may need `servers`.
pub(super) fn for_failed(tables: &Tables, spec: &ServiceSpec, task: &Task, servers: &[&Service]) -> String {
    let name = &spec.name;
    if task.status.error == HOST_WENT_DOWN {
        return "To have it start again after a reboot, set restart to unless-stopped in the Compose file.".to_owned();
    }
    if lacks_command(task) {
        if let Some(advice) = for_denied_program(tables, task) {
            return advice;
        }
        let mounted = if spec.task.container.mounts.is_empty() {
            ""
        } else {
            "If the program is in a mount, check that it is there and executable, and that findmnt -T shows no noexec for \
             it on its node. "
        };
        let wildcard = if task.status.exit.is_some_and(|exit| exit.code == COMMAND_NOT_EXECUTABLE) {
            "If a wildcard matches too many files, pass their directory, or use find with xargs. "
        } else {
            ""
        };
        return format!(
            "Correct the command, or use an image that can run it. {mounted}{wildcard}{}",
            for_exit(name, &[])
        );
    }
    let logs = for_exit(name, servers);
    if task.status.state == TaskState::Complete {
        let keep = in_compose_file(spec, "deploy.restart_policy.condition (or restart)", "on-failure");
        return format!(
            "{logs} A server must stay in the foreground. If the program is meant to end, run \
             `shoal service update --restart-condition on-failure {name}`{keep}."
        );
    }
    if let Some(error) = last_logged_error(task) {
        let advice = format!("{logs} {}", sentence(&logged_errors::remedy(spec, task.slot, error)));
        if error.is_of_database() {
            return format!("{advice} {SEE_USER_COMMANDS}");
        }
        return advice;
    }
    if is_killed_from_outside(task) {
        return format!(
            "Shoal did not stop it, so look on {} for what has sent the signal, such as earlyoom, systemd-oomd, a cron \
             script or a user; the journal there may name it. It may also come from inside the container, as \
             from timeout. {logs}",
            node_of(tables, task)
        );
    }
    if !was_stopped_by_worker(task) {
        let advice = format!("{logs} {} {FOR_SILENT_EXIT}", sentence(logged_errors::FOR_EXCEPTION));
        if servers.is_empty() {
            return advice;
        }
        return format!("{advice} {SEE_USER_COMMANDS}");
    }
    // A container that could not be started has no logs. It has Docker's code for that, or none.
    if task.status.exit.is_none_or(|exit| exit.code == 128) {
        return format!("{} {}", for_failed_start(tables, task), retry(task));
    }
    match remedy_in(&task.status.error) {
        Some(remedy) => format!("{remedy} {logs}"),
        None => logs,
    }
}

/// Returns whether a signal has ended the task, and neither its health check nor a lack of memory was the reason.
fn is_killed_from_outside(task: &Task) -> bool {
    let has_known_reason =
        task.status.has_failed_health_check() || task.status.exit.is_some_and(|exit| exit.oom_killed);
    task.status.state == TaskState::Failed && was_killed(task) && !has_known_reason && !was_stopped_by_worker(task)
}

/// Returns the fix for a program in a bind mount that the task may not execute.
fn for_denied_program(tables: &Tables, task: &Task) -> Option<String> {
    let (_, rest) = task.status.error.split_once("exec: \"")?;
    let (program, _) = rest.split_once("\": permission denied")?;
    let mounts = task.spec.container.mounts.iter();
    let mount = mounts
        .filter(|mount| Path::new(program).starts_with(&mount.target))
        .max_by_key(|mount| mount.target.len())?;
    let MountKind::Bind { source, .. } = &mount.kind else {
        return None;
    };
    let path = format!("{source}{}", program.strip_prefix(mount.target.trim_end_matches('/'))?);
    if !is_safe_to_paste(&path) {
        return None;
    }
    Some(format!(
        "The program comes from {}, where it is not executable or its file system is mounted noexec. There, run \
         `chmod +x '{path}'`. If `findmnt -T '{path}'` shows noexec, remount its TARGET with mount -o remount,exec, or \
         move the program.",
        node_of(tables, task)
    ))
}

/// Returns the fix if the task has failed while its predecessor still runs on the same node and the same data.
pub(super) fn for_overlap(tables: &Tables, spec: &ServiceSpec, task: &Task) -> Option<String> {
    let slot = tables.slot_tasks((task.service, Slot::of(task)));
    let has_predecessor = slot.iter().any(|other| {
        let is_running = is_live(other) && other.status.state == TaskState::Running;
        is_running && other.node == task.node && other.meta.created_at < task.meta.created_at
    });
    if task.status.state == TaskState::Rejected || !has_predecessor || !writes_local_data(&task.spec) {
        return None;
    }
    let command = format!("shoal service update --update-order stop-first {}", spec.name);
    Some(format!(
        "The earlier task still uses the same data. If the new one cannot get its lock, run `{command}`{}.",
        keep_flag(spec, &command)
    ))
}

/// Completes the fix for a task that its restart policy does not replace.
pub(super) fn with_restart(spec: &ServiceSpec, task: &Task, advice: &str) -> String {
    let name = &spec.name;
    let mut fix = advice.to_owned();
    if !has_retry(advice, name) {
        fix = format!(
            "Its restart policy does not replace the task, but `shoal service update --force {name}` does. {advice}"
        );
    }
    if task.spec.restart.condition != RestartCondition::None {
        let keep = in_compose_file(spec, "deploy.restart_policy.max_attempts", "0");
        fix += &format!(
            " To restart it without a limit, run `shoal service update --restart-max-attempts 0 {name}`{keep}."
        );
    }
    fix
}

/// Completes the fix for a task whose replacement waits for a restart delay.
pub(super) fn with_end_of_backoff(spec: &ServiceSpec, advice: &str) -> String {
    let name = &spec.name;
    if has_retry(advice, name) {
        return advice.to_owned();
    }
    let restart = format!("`shoal service update --force {name}` ends the restart backoff.");
    let mut fix = match send_edits(spec) {
        Some(command) => format!(
            "{advice} If you correct a file of the project, send it with `{command}` in the project's directory. After \
             any other repair, {restart}"
        ),
        None => format!("{advice} After a repair, {restart}"),
    };
    if data_paths(&spec.task).next().is_some() {
        fix += " To repair the disk of a host path, stop the service first, because a waiting task keeps it mounted.";
    }
    fix
}

/// Returns the fix for a task whose program runs, but is not ready yet. The managers do not know an image's own check.
pub(super) fn for_slow_start(spec: &ServiceSpec, task: &Task) -> String {
    let remedy = for_health_check(spec, task);
    if task.spec.container.health_check.is_some() {
        return sentence(&remedy);
    }
    format!(
        "If its image has a health check, {remedy}. Otherwise run `shoal explain {}`.",
        spec.name
    )
}

/// Returns whether the fix already has the command that starts a new task.
pub(super) fn has_retry(fix: &str, name: &str) -> bool {
    fix.contains(&format!("`shoal service update --force {name}`"))
}

/// Returns the cause and the fix if a job with data has failed differently since one of its tasks was killed.
pub(super) fn for_interrupted_run(job: &ServiceSpec, failed: &[&Task]) -> Option<(String, String)> {
    let last = failed.iter().max_by_key(|task| task.status.timestamp)?;
    if !writes_local_data(&job.task) || was_killed(last) || !failed.iter().any(|task| was_killed(task)) {
        return None;
    }
    let cause = "An earlier task was killed, and may have left a lock file or unfinished work.".to_owned();
    let fix = format!(
        "If the logs show such a leftover, remove it: `shoal service run --entrypoint '' {} COMMAND` runs a command \
         with the job's volumes.",
        job.name
    );
    Some((cause, fix))
}

/// Returns the fix for a constraint that no node meets. A service with mounts gets none, because it might then start
/// without its data.
pub(super) fn without_constraint(tables: &Tables, spec: &ServiceSpec) -> Option<String> {
    if !spec.task.container.mounts.is_empty() {
        return None;
    }
    let unmet = spec.task.placement.constraints.iter().find(|text| {
        Constraint::parse(text).is_ok_and(|constraint| !tables.nodes().any(|node| constraint.matches_node(node)))
    })?;
    let command = format!("shoal service update --constraint-rm '{unmet}' {}", spec.name);
    let keep = keep_flag(spec, &command);
    is_safe_command(&command).then(|| format!("If it may run on other nodes, run `{command}`{keep}."))
}

/// Returns the cause and the fix if a constraint has the former name or address of a node on which the service ran.
pub(super) fn for_renamed_node(tables: &Tables, service: &Service) -> Option<(String, String)> {
    let spec = &service.spec;
    for text in &spec.task.placement.constraints {
        let Ok(constraint) = Constraint::parse(text) else {
            continue;
        };
        let Some(key) = constraint.host_key() else { continue };
        if tables.nodes().any(|node| constraint.matches_node(node)) {
            continue;
        }
        // A node met the constraint when it was given a task that has it.
        let placed = tables
            .service_tasks(service.id)
            .filter(|task| task.node.is_some() && task.spec.placement.constraints.contains(text));
        let node = tables.node(placed.max_by_key(|task| task.meta.created_at)?.node?)?;
        let value = constraint.node_value(node)?;
        let cause = format!("The node on which it ran no longer meets '{text}', because its {key} is now {value}.");
        let command = format!(
            "shoal service update --constraint-rm '{text}' --constraint-add '{key}=={value}' {}",
            spec.name
        );
        let keep = in_compose_file(spec, "deploy.placement.constraints", "the new ones");
        let fix = format!("To keep it on that node, run `{command}`{keep}. The remaining steps are alternatives.");
        return is_safe_command(&command).then_some((cause, fix));
    }
    None
}

/// Returns the fix for a program that has exited, and may need `servers`.
fn for_exit(name: &str, servers: &[&Service]) -> String {
    let mut commands = vec![logs_command(name)];
    for server in servers {
        let command = logs_command(&server.spec.name);
        if commands.len() <= DEPENDENCIES_NAMED_MAX && !commands.contains(&command) {
            commands.push(command);
        }
    }
    format!(
        "To see why the program exited, run {}. `shoal service ps --no-trunc {name}` lists the exits.",
        commands.join(" and ")
    )
}

/// A program that a request kills has no time to log it.
pub(super) fn for_fatal_request(name: &str) -> String {
    format!(
        "If a request ends the program, {} shows its path before each outage; correct the code or the data of that \
         page.",
        failed_requests_command(name)
    )
}

/// A request whose visitor has given up has the status 499.
pub(super) fn failed_requests_command(name: &str) -> String {
    format!("`shoal route logs --status 499,5xx --tail 20 {name}`")
}

pub(super) fn logs_command(name: &str) -> String {
    format!("`shoal service logs --tail 20 {name}`")
}

fn retry(task: &Task) -> String {
    format!(
        "Then `shoal service update --force {}` retries at once.",
        task.service_name
    )
}

/// Returns whether text from a service's spec may be part of a command for an administrator's shell. Quoting is not
/// enough, because chat channels replace some characters with quotes.
pub(super) fn is_safe_to_paste(text: &str) -> bool {
    text.chars().all(|c| c.is_alphanumeric() || " /._-=:,".contains(c))
}

/// Returns the command that replaces the tasks of a service, in backticks.
pub(super) fn restart_command(name: &str) -> String {
    format!("`shoal service update --force {name}`")
}

/// Like [`restart_command`], for a server such as a cache. It says so if the server keeps no data through a restart.
pub(super) fn server_restart(spec: &ServiceSpec) -> String {
    let command = restart_command(&spec.name);
    if writes_local_data(&spec.task) {
        return command;
    }
    format!("{command} (it has no volume, so it loses any data that it holds)")
}

/// Like [`is_safe_to_paste`], but also accepts a quoted constraint or label.
fn is_safe_command(command: &str) -> bool {
    let has_paired_quotes = command.matches('\'').count().is_multiple_of(2);
    has_paired_quotes && command.replace("!=", "=").split('\'').all(is_safe_to_paste)
}

/// Continues a sentence with the Compose key that makes the command's change last.
fn keep_flag(spec: &ServiceSpec, command: &str) -> String {
    for word in command.split(' ') {
        let (key, value) = match word {
            "--reserve-cpu" => ("deploy.resources.reservations.cpus", "a value that fits"),
            "--reserve-memory" => ("deploy.resources.reservations.memory", "a value that fits"),
            "--replicas-max-per-node" => ("deploy.placement.max_replicas_per_node", "a value that fits"),
            "--constraint-rm" => ("deploy.placement.constraints", "the remaining ones"),
            "--replicas" => ("deploy.replicas", "1"),
            "--update-order" => ("deploy.update_config.order", "stop-first"),
            _ => continue,
        };
        return in_compose_file(spec, key, value);
    }
    String::new()
}

/// Splits a remedy into its description and its command, if it ends in one that can be pasted.
fn split_command(remedy: &str) -> Option<(&str, &str)> {
    let (step, command) = remedy.rsplit_once(": ")?;
    let command = command.strip_prefix("shoal ").unwrap_or(command);
    let is_command = ["kill ", "node update ", "node rm ", "service update ", "service move "]
        .into_iter()
        .any(|start| command.starts_with(start));
    (is_command && !command.contains(", ") && is_safe_command(command)).then_some((step, command))
}

/// Returns the cause and the fix for a task that has waited long for its predecessor to stop.
pub(super) fn for_slow_stop(
    tables: &Tables,
    spec: &ServiceSpec,
    task: &Task,
    now: Timestamp,
) -> Option<(String, String)> {
    let (reason, remedy) = slow_stop(tables, task, now)?;
    Some((format!("A new task is {reason}."), for_waiting(spec, &remedy)))
}

/// Returns the fix for a service that has more replicas than there are nodes with its host port free.
pub(super) fn fewer_replicas(service: &Service, remedy: &str, running: usize) -> Option<String> {
    let has_too_many = running > 0 && service.mode().replicas()? > running as u64;
    if !has_too_many || service.is_updating() || !remedy.starts_with("publish a port other than") {
        return None;
    }
    let keep = in_compose_file(&service.spec, "deploy.replicas", &running.to_string());
    Some(format!(
        "To keep only the tasks that fit, run `shoal service scale {}={running}`{keep}. Otherwise {remedy}.",
        service.spec.name
    ))
}

/// Returns the fix for a global service that no node can run.
pub(super) fn for_global(tables: &Tables, service: &Service, now: Timestamp) -> String {
    let name = &service.spec.name;
    let details = format!("Run `shoal explain {name}`.");
    // The filters need a task, so build one that is never stored.
    let id = TaskId::from_random(0);
    let Some(task) = new_task(tables, now, id, service.id, Slot::FIRST, None, TaskState::Running) else {
        return details;
    };
    let remedy = evaluate_filters(tables, &task).remedy;
    if remedy.is_empty() || shares_with_other_stack(tables, name) {
        return details;
    }
    format!("{} {details}", for_waiting(&service.spec, &remedy))
}

/// Turns the remedy for a waiting task into a sentence. The scheduler's own text is short, because tasks store it.
pub(super) fn for_waiting(spec: &ServiceSpec, remedy: &str) -> String {
    if let Some((first, alternative)) = remedy.split_once("; or move the task with its data: ") {
        let commands = alternative.replace(", or ", "`, or `");
        return format!(
            "{} Or move the task with its data: `{commands}`.",
            for_waiting(spec, first)
        );
    }
    if let Some((first, note)) = remedy.rsplit_once(" (")
        && let Some(note) = note.strip_suffix(')')
        && split_command(first).is_some()
    {
        return format!("{} ({note}.)", for_waiting(spec, first));
    }
    // A node that lacks several labels has one step for each.
    let parts: Option<Vec<_>> = remedy.split(", and ").map(split_command).collect();
    if let Some(parts) = parts {
        let (steps, commands): (Vec<&str>, Vec<&str>) = parts.into_iter().unzip();
        let command = commands.join(" && shoal ").replace("...", &spec.name);
        let keep = keep_flag(spec, &command);
        return sentence(&format!("{}: `shoal {command}`{keep}", steps.join(", and ")));
    }
    if remedy.split(", and ").any(|step| split_command(step).is_some()) {
        let steps: Vec<String> = remedy.split(", and ").map(|step| for_waiting(spec, step)).collect();
        return steps.join(" ");
    }
    let is_reservation = remedy.starts_with("reserve at most") || remedy.ends_with("reserve less");
    let flag = if is_reservation && remedy.contains(" CPU") {
        "--reserve-cpu"
    } else if is_reservation && (remedy.contains(" MiB ") || remedy.contains(" memory ")) {
        "--reserve-memory"
    } else if remedy.starts_with("allow more than") {
        "--replicas-max-per-node"
    } else {
        return sentence(remedy);
    };
    let setting = if is_reservation { "reservation" } else { "limit" };
    let keep = keep_flag(spec, flag);
    format!(
        "{} To remove the {setting} altogether, run `shoal service update {flag} 0 {}`{keep}.",
        sentence(remedy),
        spec.name
    )
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Mount, MountKind, TaskExit};

    use super::{ServiceSpec, Tables, TaskState, for_failed, for_rejected, for_waiting};
    use crate::plan::tasks::sample_task;

    fn fix_for(state: TaskState, error: &str, code: Option<i32>) -> String {
        let tables = Tables::default();
        let spec = ServiceSpec {
            name: "web".to_owned(),
            ..ServiceSpec::default()
        };
        let mut task = sample_task(&tables, &spec);
        task.status.state = state;
        error.clone_into(&mut task.status.error);
        task.status.exit = code.map(|code| TaskExit {
            code,
            oom_killed: false,
            logged_error: None,
        });
        for_rejected(&tables, &spec, &task).unwrap_or_else(|| for_failed(&tables, &spec, &task, &[]))
    }

    #[test]
    fn a_private_image_needs_a_login() {
        let fix = fix_for(TaskState::Rejected, "pull access denied for web", None);
        assert!(fix.contains("--with-registry-auth --force web`"), "{fix}");
    }

    #[test]
    fn a_failed_handshake_blames_the_registry_s_certificate() {
        let fix = fix_for(TaskState::Rejected, "registry r cannot be reached over HTTPS", None);
        assert!(fix.starts_with("If the registry's certificate"), "{fix}");
    }

    #[test]
    fn an_image_of_another_platform_needs_a_push() {
        let fix = fix_for(TaskState::Rejected, "no matching manifest for linux/arm64", None);
        assert!(fix.starts_with("Push the image for the platform of"), "{fix}");
    }

    #[test]
    fn a_loop_of_clean_exits_needs_another_restart_condition() {
        let fix = fix_for(TaskState::Complete, "", Some(0));
        assert!(fix.contains("--restart-condition on-failure web`"), "{fix}");
    }

    #[test]
    fn only_a_signal_points_to_the_node() {
        for (code, is_signal) in [(1, false), (137, true), (143, true)] {
            let fix = fix_for(TaskState::Failed, "task: non-zero exit", Some(code));
            assert_eq!(fix.contains("earlyoom"), is_signal, "{fix}");
        }
    }

    #[test]
    fn exit_codes_126_and_127_blame_the_command() {
        for (code, is_blamed) in [(1, false), (126, true), (127, true)] {
            let fix = fix_for(TaskState::Failed, "task: non-zero exit", Some(code));
            assert_eq!(fix.starts_with("Correct the command"), is_blamed, "{fix}");
        }
    }

    #[test]
    fn a_denied_program_in_a_bind_mount_is_named_by_its_host_path() {
        let tables = Tables::default();
        let mut spec = ServiceSpec::default();
        let kind = MountKind::Bind {
            source: "/srv/tools".to_owned(),
            options: Default::default(),
        };
        spec.task.container.mounts.push(Mount::new(kind, "/tools"));
        let mut task = sample_task(&tables, &spec);
        for (program, is_mounted) in [("/tools/export.sh", true), ("/toolset/export.sh", false)] {
            task.status.error = format!("exec: \"{program}\": permission denied");
            let fix = for_failed(&tables, &spec, &task, &[]);
            assert_eq!(fix.contains("`findmnt -T '/srv/tools/export.sh'`"), is_mounted, "{fix}");
        }
    }

    #[test]
    fn a_command_is_whole_and_has_no_prose() {
        for (remedy, command) in [
            (
                "x: node update --availability active a, and upgrade a",
                Some("shoal node update --availability active a"),
            ),
            (
                "x: node update --label-add k=v a (b fits, but is down)",
                Some("shoal node update --label-add k=v a"),
            ),
            (
                "x: shoal service update --constraint-rm 'k!=v' web",
                Some("shoal service update --constraint-rm 'k!=v' web"),
            ),
            ("x: shoal service move db.1 a", Some("shoal service move db.1 a")),
            ("x: shoal service update --constraint-rm 'k==$(v)' web", None),
        ] {
            let fix = for_waiting(&ServiceSpec::default(), remedy);
            assert_eq!(fix.split('`').nth(1), command, "{fix}");
        }
    }
}
