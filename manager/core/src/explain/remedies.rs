//! The remedies for a service's failures, which `shoal explain`, `shoal status` and the alerts share. Those for lost
//! data are in `volumes::advice`.
//!
//! Each is a clause with its commands in backticks. None quotes a task's output or environment.

use shoal_proto::model::{COMPOSE_SERVICE_LABEL, LoggedError, Mount, MountKind, ServiceSpec, Task};
use shoal_syntax::label::{CHECKOUT, COMPOSE_CONTAINER, FILL_FROM};
use shoal_syntax::reference::is_reference;

use super::logged_errors;
use crate::predicates::last_logged_error;

/// Returns the remedy for a task that ran out of memory, failed its health check or could not get its image.
pub(crate) fn for_task(spec: &ServiceSpec, task: &Task) -> Option<String> {
    let name = &spec.name;
    if task.status.exit.is_some_and(|exit| exit.oom_killed) {
        return Some(format!("look for a leak, or {}", more_memory(spec)));
    }
    if task.status.has_failed_health_check() {
        let remedy = for_health_check(spec, task);
        return Some(match last_logged_error(task) {
            Some(error) => format!(
                "{remedy}; for the error in its log, {}{}",
                logged_errors::remedy(spec, task.slot, error),
                independent_check(error)
            ),
            None => remedy,
        });
    }
    let send_login = format!("`shoal service update --with-registry-auth --force {name}`");
    if let Some(registry) = registry_that_rejected_login(task) {
        return Some(format!(
            "run `shoal login {registry}` with valid credentials, and then {send_login}"
        ));
    }
    if !task.status.lacks_image() {
        return None;
    }
    if task.status.error.contains("manifest unknown")
        && let Some(remedy) = for_deleted_image(spec)
    {
        return Some(remedy);
    }
    let log_in = format!("log in and run {send_login}");
    if spec.stack().is_some() {
        return Some(format!(
            "run `{}` in the project's directory to build and send its images; for an image from a registry, \
             check its name, then {log_in}",
            up_command(spec)
        ));
    }
    Some(format!(
        "push the image or load it on a manager, then run `shoal service update --force {name}`; \
         for a private image, {log_in}"
    ))
}

/// Continues a remedy if the error shows that a health check may have failed because of another server.
fn independent_check(error: LoggedError) -> &'static str {
    let is_about_other_server = matches!(
        error,
        LoggedError::ConnectionRefused
            | LoggedError::Unreachable
            | LoggedError::NameLookup
            | LoggedError::ReadTimeout
            | LoggedError::DatabaseNotReady
            | LoggedError::ApiFailure
            | LoggedError::ApiQuota
    );
    if is_about_other_server {
        "; if the check asks that server, take that out of it, or each of that server's outages stops these tasks too"
    } else {
        ""
    }
}

pub(crate) fn could_not_get_image(task: &Task) -> bool {
    task.status.lacks_image() || registry_that_rejected_login(task).is_some()
}

/// Returns the remedy for an image that its registry does not have. The spec may pin a digest that a new push does not
/// bring back, so the command resolves the tag again.
fn for_deleted_image(spec: &ServiceSpec) -> Option<String> {
    let image = spec.task.container.image.split('@').next()?;
    if !is_reference(image) {
        return None;
    }
    let keep = in_compose_file(spec, "image", "that image");
    let mut remedy = format!(
        "push the image to its registry, and run `shoal service update --force --image {image} {}`; to use another \
         tag, give that to the same command{keep}",
        spec.name
    );
    if spec.stack().is_some() {
        let up = up_command(spec);
        remedy += &format!("; if the project builds the image, run `{up}` in its directory instead");
    }
    Some(remedy)
}

/// Takes the name from the task's image, because the error can contain text that the registry has chosen.
fn registry_that_rejected_login(task: &Task) -> Option<&str> {
    let (registry, _) = task.spec.container.image.split_once('/')?;
    let is_host = registry.chars().all(|c| c.is_ascii_alphanumeric() || ".:-".contains(c));
    let rejection = format!("registry {registry} rejected the credentials");
    (is_host && task.status.error.contains(&rejection)).then_some(registry)
}

/// Returns the remedy for a task that has failed its health check, or has yet to pass it. Both begin with the same
/// command, so that a slow start and the crash loop that follows it are announced once.
pub(crate) fn for_health_check(spec: &ServiceSpec, task: &Task) -> String {
    let name = &spec.name;
    let recreate = recreate_container(spec).unwrap_or_default();
    let key = if spec.stack().is_some() {
        " (healthcheck in the Compose file)"
    } else {
        ""
    };
    let more_advice = if task.status.was_healthy {
        "; if the program logs no error, it may hang in the work that its last line names, such as a message from a \
         queue, so set that aside"
            .to_owned()
    } else {
        longer_start(spec)
    };
    format!(
        "read the check's output with `shoal service ps --no-trunc {name}` and the program's with \
         `shoal service logs {name}`, then fix the program or the check{key}{more_advice}{recreate}"
    )
}

/// Continues a remedy for a task that has never been healthy. A generous period does not delay a task that passes.
fn longer_start(spec: &ServiceSpec) -> String {
    let check = spec.task.container.health_check.as_ref();
    let minutes = check.map_or(0, |check| check.start_period.as_secs().div_ceil(60));
    let period = format!("{}m", (minutes * 2).max(5));
    let keep = in_compose_file(spec, "healthcheck.start_period", &period);
    format!(
        "; if it only needs longer to start, raise start_period with \
         `shoal service update --health-start-period {period} {}`{keep}",
        spec.name
    )
}

/// Continues a remedy for a Compose container, whose files outlive its tasks.
fn recreate_container(spec: &ServiceSpec) -> Option<String> {
    spec.compose_container()?;
    let project = spec.stack()?;
    let service = spec.task.container.labels.get(COMPOSE_SERVICE_LABEL)?;
    // Labels can hold any text, and this goes into a shell.
    let is_plain =
        |name: &str| !name.starts_with('-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if !is_plain(project) || !is_plain(service) {
        return None;
    }
    Some(format!(
        "; a restart keeps the container's files, so to discard those outside its volumes, run \
         `shoal compose -p {project} up -d --force-recreate --no-deps {service}` in the project's directory"
    ))
}

/// Returns the command that deploys the service's project. `shoal up` would give a Compose container other defaults.
pub(crate) fn up_command(spec: &ServiceSpec) -> &'static str {
    if spec.task.container.labels.contains_key(COMPOSE_CONTAINER) {
        "shoal compose up -d"
    } else {
        "shoal up"
    }
}

/// Returns the instruction to deploy the service's stack. The swarm does not know its files, so no command can be exact:
/// without the user's options, one would deploy a second stack, or other files over this one.
pub(crate) fn deploy_again(spec: &ServiceSpec) -> String {
    format!(
        "deploy stack {} again with its usual command and options, such as `{}` in the project's directory",
        spec.stack().unwrap_or_default(),
        up_command(spec)
    )
}

/// Returns twice this many bytes, as a flag's value.
pub(crate) fn doubled_size(bytes: u64) -> String {
    format!("{}M", bytes.div_ceil(1 << 20) * 2)
}

pub(crate) fn more_memory(spec: &ServiceSpec) -> String {
    let name = &spec.name;
    let limit = spec.task.resources.limits.memory_bytes.unsigned_abs();
    if limit == 0 {
        return "add memory to the host, or limit the services that use the most, which `shoal service stats` shows"
            .to_owned();
    }
    let size = doubled_size(limit);
    let keep = in_compose_file(spec, "deploy.resources.limits.memory (or mem_limit)", &size);
    format!("raise the limit with `shoal service update --limit-memory {size} {name}`{keep}")
}

/// A throttled task does not show how much it needs. A whole CPU is enough for any program with one busy thread.
pub(crate) fn more_cpu(spec: &ServiceSpec) -> String {
    let cpus = (spec.task.resources.limits.nano_cpus as f64 * 2.0 / 1e9)
        .max(1.0)
        .to_string();
    let keep = in_compose_file(spec, "deploy.resources.limits.cpus (or cpus)", &cpus);
    format!(
        "raise the limit with `shoal service update --limit-cpu {cpus} {}`{keep}; if it needs even more, the value 0 \
         removes the limit",
        spec.name
    )
}

/// Returns `None` if the service has no process limit. Nodes do not report whether a task has reached it.
pub(crate) fn more_processes(spec: &ServiceSpec) -> Option<String> {
    let limit = spec.task.resources.limits.pids;
    if limit <= 0 {
        return None;
    }
    let doubled = limit.saturating_mul(2).to_string();
    let keep = in_compose_file(spec, "deploy.resources.limits.pids (or pids_limit)", &doubled);
    Some(format!(
        "if it needs more than {limit} processes and threads, run `shoal service update --limit-pids {doubled} {}`{keep}",
        spec.name
    ))
}

/// Returns the remedy for a service with 0 replicas.
pub(crate) fn one_replica(spec: &ServiceSpec) -> String {
    let keep = in_compose_file(spec, "deploy.replicas", "at least 1");
    format!("run `shoal service scale {}=1`{keep}", spec.name)
}

/// Continues a remedy with the key that makes its change last. It is empty for a service outside a stack.
pub(crate) fn in_compose_file(spec: &ServiceSpec, key: &str, value: &str) -> String {
    let Some(service) = name_in_file(spec) else {
        return String::new();
    };
    format!(", and set services.{service}.{key} to {value} in the Compose file, or the next deploy undoes that")
}

/// Returns the command that gives a task its image's files again. A forced update keeps those of a Compose container.
pub(crate) fn fresh_container(spec: &ServiceSpec) -> String {
    match name_in_file(spec) {
        Some(service) if spec.task.container.labels.contains_key(COMPOSE_CONTAINER) => {
            format!("`shoal compose up -d --no-deps --force-recreate {service}` in the project's directory")
        }
        Some(_) | None => format!("`shoal service update --force {}`", spec.name),
    }
}

/// Returns the command that sends the edits of a project's files and restarts the service, if it mounts such files.
pub(crate) fn send_edits(spec: &ServiceSpec) -> Option<String> {
    // Only the paths that are sent with each release leave this label.
    let has_sent_paths = spec.labels.contains_key(CHECKOUT);
    if !has_sent_paths && !spec.task.container.mounts.iter().any(is_writable_project_path) {
        return None;
    }
    if spec.task.container.labels.contains_key(COMPOSE_CONTAINER) {
        Some(format!("shoal compose restart {}", name_in_file(spec)?))
    } else {
        Some(up_command(spec).to_owned())
    }
}

fn is_writable_project_path(mount: &Mount) -> bool {
    matches!(&mount.kind, MountKind::Volume { options, .. } if options.labels.contains_key(FILL_FROM))
}

fn name_in_file(spec: &ServiceSpec) -> Option<&str> {
    let prefix = format!("{}_", spec.stack()?);
    Some(spec.name.strip_prefix(&prefix).unwrap_or(&spec.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compose_container_gets_the_commands_of_compose() {
        let mut spec = ServiceSpec {
            name: "shop_web".to_owned(),
            labels: [("com.docker.stack.namespace".to_owned(), "shop".to_owned())].into(),
            ..ServiceSpec::default()
        };
        assert_eq!(up_command(&spec), "shoal up");
        assert_eq!(fresh_container(&spec), "`shoal service update --force shop_web`");
        spec.task
            .container
            .labels
            .insert(COMPOSE_CONTAINER.to_owned(), "1".to_owned());
        assert_eq!(up_command(&spec), "shoal compose up -d");
        assert!(fresh_container(&spec).contains("--force-recreate web`"));
        assert_eq!(send_edits(&spec), None);
        spec.labels.insert(CHECKOUT.to_owned(), "digest".to_owned());
        assert_eq!(send_edits(&spec).unwrap(), "shoal compose restart web");
    }
}
