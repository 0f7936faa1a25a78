//! Gives the advice that follows from the way in which a route fails, whatever has changed before.

use std::collections::BTreeSet;

use shoal_proto::model::{NodeId, ProbeFault, Service};
use shoal_syntax::label::{
    ROUTE_PROBE, ROUTE_PROBE_SLOW, ROUTE_RATE_LIMIT, ROUTE_REDIRECT, ROUTE_STICKY, ROUTE_TASK_TLS,
};

use super::check::sentence;
use super::dependencies::{Dependencies, needed_in_stack};
use super::probes::has_task_tls;
use super::rate_limits::for_one_client;
use super::route_labels::set_option;
use super::sign_in::sign_in_of;
use super::task_fixes::{failed_requests_command, is_safe_to_paste, logs_command, restart_command, server_restart};
use super::wait_advice::Activity;
use crate::explain::remedies;
use crate::limits::DEPENDENCIES_NAMED_MAX;
use crate::names::node_name;
use crate::predicates::is_live;
use crate::routes::named_service;
use crate::store::Tables;
use crate::store::mounts::{file_paths, local_mounts};
use crate::volumes::advice::for_damaged_files;

/// The highest value that `shoal.route.probe-slow` accepts.
const PROBE_SLOW_SECONDS_MAX: u64 = 300;

const UNAUTHORIZED: u16 = 401;
const FORBIDDEN: u16 = 403;
pub(super) const NOT_FOUND: u16 = 404;
const METHOD_NOT_ALLOWED: u16 = 405;
const TOO_LARGE: u16 = 413;
/// Laravel's status for a wrong CSRF token.
const EXPIRED_PAGE: u16 = 419;
const UNAVAILABLE: u16 = 503;

const END_MAINTENANCE_MODE: &str = "If someone or an interrupted update has left the program's maintenance mode on, end \
    that. It is often a flag file, such as WordPress's .maintenance, or one that nginx's configuration names.";

/// Returns the advice for a fault that a restart of the site would not repair.
pub(super) fn label_advice(tables: &Tables, service: &Service, url: &str, fault: ProbeFault) -> Option<String> {
    let name = &service.spec.name;
    let (_, probe) = tables
        .route_spec(service.id)?
        .probes()
        .find(|(route, _)| route.to_string() == url)?;
    let restart = format!(
        "If a task has lost files, {} replaces it.",
        remedies::fresh_container(&service.spec)
    );
    match fault {
        ProbeFault::Slow => {
            // A slow probe was answered within its timeout.
            let seconds = probe.timeout().as_secs().min(PROBE_SLOW_SECONDS_MAX);
            let how = set_option(service, url, ROUTE_PROBE_SLOW, &format!("{seconds}s"));
            Some(format!(
                "If that time is normal, raise the label {ROUTE_PROBE_SLOW} {how}."
            ))
        }
        ProbeFault::Status(300..=399) => Some(loop_advice(service)),
        ProbeFault::Status(400) if !has_task_tls(tables, service, url) => Some(format!(
            "{} may show why the program refuses the request, as for a host name that it does not allow. If it expects \
             HTTPS on that port, set the label {ROUTE_TASK_TLS} to a name in its certificate.",
            logs_command(name)
        )),
        ProbeFault::Status(FORBIDDEN) if probe.target == "/" => Some(format!(
            "{} may show why the program refuses it. If a rule for addresses does, such as deny in nginx, remove that \
             rule or make it use X-Forwarded-For, because all requests come from Shoal's proxies. {restart} If the site \
             has no page at /, set the label {ROUTE_PROBE} to a path that it serves.",
            logs_command(name)
        )),
        ProbeFault::Status(400..=499) if probe.target == "/" => Some(format!(
            "{} may show why the program refuses it, as for a host name that it does not allow. {restart} If the site \
             has no page at /, set the label {ROUTE_PROBE} to a path that it serves.",
            logs_command(name)
        )),
        ProbeFault::Status(400..=499) => {
            let how = set_option(service, url, ROUTE_PROBE, "/");
            Some(format!("If the site works, set a path that it serves {how}. {restart}"))
        }
        ProbeFault::NoSignInService => {
            let auth = sign_in_of(tables, service, url)?;
            let other = named_service(tables, &service.spec, &auth.service)?;
            Some(format!(
                "{} restarts the sign-in service, and {} shows its errors. If visitors get 404, correct the path in the \
                 label shoal.route.forward-auth of {name} instead.",
                restart_command(&other.spec.name),
                logs_command(&other.spec.name)
            ))
        }
        // A restart would close the connections over which visitors may still be served.
        ProbeFault::Connection if has_task_tls(tables, service, url) => Some(format!(
            "If the task's certificate has expired or lacks the name in shoal.route.task-tls, release {name} with a new \
             one. If it is from a new CA, give shoal.route.task-ca that CA's certificate. Otherwise, read {}.",
            logs_command(name)
        )),
        ProbeFault::Timeout | ProbeFault::Status(_) | ProbeFault::Connection => None,
    }
}

fn loop_advice(service: &Service) -> String {
    let name = &service.spec.name;
    let mut advice = format!(
        "If {name} redirects to HTTPS, turn that off, or make it trust the header X-Forwarded-Proto. The proxy reaches \
         it over HTTP. If it has a setting for its own URL, give that the route's scheme and host."
    );
    if let Some(key) = service.spec.labels.keys().find(|key| key.starts_with(ROUTE_REDIRECT)) {
        advice = format!("If {name} undoes the redirect of its label {key}, remove one of the two. {advice}");
    }
    advice
}

/// Returns the cause and the fix for a site that may serve files from a host's directory, which a restart leaves as it is.
pub(super) fn mounted_files(tables: &Tables, service: &Service, status: u16) -> Option<(String, String)> {
    let mut paths: Vec<&str> = file_paths(&service.spec.task).map(|path| path.source).collect();
    paths.retain(|path| is_safe_to_paste(path));
    if paths.is_empty() {
        return None;
    }
    // A path that keeps its name in the container, such as /usr, rarely has the site's pages.
    let mounts = &service.spec.task.container.mounts;
    paths.sort_by_key(|path| mounts.iter().any(|mount| mount.target == *path));
    let has_more = paths.len() > DEPENDENCIES_NAMED_MAX;
    paths.truncate(DEPENDENCIES_NAMED_MAX);
    if has_more {
        paths.push("another path");
    }
    let paths = paths.join(" or ");
    let nodes = live_nodes(tables, service);
    let place = match nodes.first() {
        Some(node) if nodes.len() == 1 => node_name(tables, *node),
        Some(_) | None => "each of its nodes".to_owned(),
    };
    let mut cause = format!("Its files may be missing from {paths}, which it mounts from the host.");
    let mut fix = format!(
        "On {place}, check that they and the targets of links are there, and put them back if not. Then restart the \
         site with {}.",
        restart_command(&service.spec.name)
    );
    if status == FORBIDDEN {
        cause += " Or its user lacks the permission to read them, or a rule of the program refuses the request.";
        fix += " Also check the owners and modes of the files and of their directories.";
    }
    Some((cause, fix))
}

/// Like [`mounted_files`], for a site that may serve files from a volume.
pub(super) fn files_in_volume(tables: &Tables, service: &Service) -> Option<(String, String)> {
    let is_plain = |path: &str| is_safe_to_paste(path) && !path.contains(' ');
    let mut targets: Vec<&str> = local_mounts(&service.spec.task).map(|mount| mount.target).collect();
    targets.retain(|target| is_plain(target));
    targets.truncate(DEPENDENCIES_NAMED_MAX);
    if targets.is_empty() {
        return None;
    }
    let cause = format!(
        "Files or links may be missing from its volume at {}, which a restart leaves as it is.",
        targets.join(" or ")
    );
    let name = &service.spec.name;
    let mut fix = format!(
        "Check them with `shoal service exec {name} ls -lL {}`, and put back any that are gone.",
        targets.join(" ")
    );
    if let Some(restore) = for_damaged_files(tables, name, 1, None) {
        fix = format!("{fix} {}", sentence(&restore));
    }
    Some((cause, fix))
}

/// Returns the cause, if one is known, and the fix for a site whose probes are slow.
pub(super) fn for_slowness(
    tables: &Tables,
    service: &Service,
    url: &str,
    dependencies: &Dependencies<'_>,
    activity: Activity,
) -> (String, String) {
    match activity {
        Activity::Stuck(cause, fix) | Activity::Waiting(cause, fix) => (cause, fix),
        Activity::Busy => for_busy_site(service, url),
        Activity::Unknown => (String::new(), slowness_advice(tables, service, dependencies)),
    }
}

/// Returns the cause and the fix for a site that answers late or never, and uses much CPU time.
pub(super) fn for_busy_site(service: &Service, url: &str) -> (String, String) {
    let name = &service.spec.name;
    let cause = "The program is busy: it gets too many requests, or one of them keeps it computing.";
    let fix = format!(
        "{} If there are many clients, add replicas. If there are few requests, restart it with {}.",
        for_one_client(service, url),
        restart_command(name)
    );
    (cause.to_owned(), fix)
}

fn slowness_advice(tables: &Tables, service: &Service, dependencies: &Dependencies<'_>) -> String {
    let needed = needed_in_stack(tables, service, dependencies);
    let services = std::iter::once(service).chain(needed.into_iter().take(DEPENDENCIES_NAMED_MAX));
    let logs: Vec<String> = services.map(|service| logs_command(&service.spec.name)).collect();
    format!(
        "To see why it is slow, run {}. `shoal service stats` shows which service is busy.",
        logs.join(" and ")
    )
}

/// Returns what the kind of failure alone suggests.
pub(super) fn for_symptom(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    fault: Option<ProbeFault>,
) -> (String, String) {
    let name = &service.spec.name;
    if let Some(ProbeFault::Status(status @ 400..=499)) = fault {
        return for_refusals(service, status);
    }
    // A task that cannot fork drops or ignores its connections.
    let is_unanswered = matches!(fault, Some(ProbeFault::Connection | ProbeFault::Timeout));
    if (is_unanswered || dependencies.all().next().is_none())
        && let Some(remedy) = remedies::more_processes(&service.spec)
    {
        let limit = service.spec.task.resources.limits.pids;
        return (
            format!("A task may have reached its limit of {limit} processes."),
            format!("{} ends its processes. {}", restart_command(name), sentence(&remedy)),
        );
    }
    // A paused or hung task looks like a working one to the leader.
    let mut needed: Vec<&Service> = Vec::new();
    let external = dependencies.external.iter().copied();
    for other in external.chain(needed_in_stack(tables, service, dependencies)) {
        if needed.len() < DEPENDENCIES_NAMED_MAX && needed.iter().all(|known| known.id != other.id) {
            needed.push(other);
        }
    }
    let (mut cause, mut fix) = unexplained(service, &needed, fault);
    // The symptom names the node of a proxy, at which the reader would otherwise look.
    if let [node] = Vec::from_iter(live_nodes(tables, service))[..] {
        let place = format!("The site runs on {}.", node_name(tables, node));
        cause = format!("{cause} {place}").trim_start().to_owned();
    }
    if let Some(advice) = host_gateway_advice(tables, service) {
        fix = format!("{fix} {advice}");
    }
    if matches!(fault, Some(ProbeFault::Status(_)) | None) {
        // Only the stack's own backups are named.
        let mut in_stack = needed_in_stack(tables, service, dependencies)
            .into_iter()
            .chain([service]);
        if let Some(remedy) = in_stack.find_map(|other| for_damaged_files(tables, &other.spec.name, 1, None)) {
            fix = format!("{fix} {}", sentence(&remedy));
        }
    }
    (cause, fix)
}

/// Returns the cause and the fix for paths that have begun to refuse everyone.
fn for_refusals(service: &Service, status: u16) -> (String, String) {
    let cause = "The program accepted such requests before, and now refuses them for every visitor there.";
    let advice = match status {
        NOT_FOUND | METHOD_NOT_ALLOWED => {
            "If the path was renamed or removed, serve it again, or redirect it with status 308.".to_owned()
        }
        TOO_LARGE => "Raise its limit for a request's body, such as client_max_body_size in nginx.".to_owned(),
        UNAUTHORIZED | FORBIDDEN | EXPIRED_PAGE => format!(
            "Check its key for sessions and tokens, its trusted origins for CSRF, its session store and its node's \
             clock. Several replicas need the same key and store, or the label {ROUTE_STICKY}. If a web server refuses a \
             public page, remove the deny rule or the password that covers it, make its files readable again, or give its \
             directory an index file."
        ),
        _ => "Check whether its allowed host names, its validation, the data that it checks against, or the site's forms \
              and scripts have changed."
            .to_owned(),
    };
    let fix = format!(
        "{} may show why. {advice} If the path is closed on purpose, let it answer with status 410.",
        logs_command(&service.spec.name)
    );
    (cause.to_owned(), fix)
}

/// Returns the advice for a site that connects to its own node, whose input rules apply to those connections.
fn host_gateway_advice(tables: &Tables, service: &Service) -> Option<String> {
    let container = &service.spec.task.container;
    if !container.hosts.iter().any(|line| line.starts_with("host-gateway ")) {
        return None;
    }
    let subnet = tables.ingress()?.subnet?;
    Some(format!(
        "If it cannot reach a program on its node through host-gateway, the node's firewall must admit {subnet} to that \
         port, as with ufw allow from {subnet} to any port PORT."
    ))
}

/// Advises logs and restarts. Only the logs have the reason, and a message never quotes them.
fn unexplained(service: &Service, needed: &[&Service], fault: Option<ProbeFault>) -> (String, String) {
    let name = &service.spec.name;
    let mut logs = vec![logs_command(name)];
    let names: Vec<&str> = needed.iter().map(|other| other.spec.name.as_str()).collect();
    logs.extend(names.iter().copied().map(logs_command));
    let read = format!("To see why, run {}, and repair what the logs show.", logs.join(" and "));
    let restart = format!(
        "If the program has cached something outdated, hangs or has exited, {} restarts it.",
        restart_command(name)
    );
    let mut causes = Vec::new();
    let mut fixes = match fault {
        Some(ProbeFault::Status(status)) => {
            causes.push("The program itself answers with that error.".to_owned());
            let reset = format!(
                "If the task has lost a connection or its own files, {} replaces it.",
                remedies::fresh_container(&service.spec)
            );
            if status == UNAVAILABLE {
                causes.push("With status 503, it is usually in its own maintenance mode, or overloaded.".to_owned());
                vec![END_MAINTENANCE_MODE.to_owned(), read, reset]
            } else {
                vec![read, reset]
            }
        }
        Some(ProbeFault::Timeout | ProbeFault::Slow) => {
            if fault == Some(ProbeFault::Timeout) {
                causes.push("The program hangs, is overloaded, or waits for a lock or another server.".to_owned());
            }
            let wait = format!(
                "If it waits for a lock, a name server or an outside service, {} may show which.",
                logs.join(" or ")
            );
            let restart = format!("If the program hangs, {} restarts it.", restart_command(name));
            let overload = format!(
                "If `shoal route logs --tail 50 {name}` shows too many requests, add replicas or set {ROUTE_RATE_LIMIT}."
            );
            vec![restart, wait, overload]
        }
        // Some of the visitors' requests may get errors, while others hang.
        None => {
            let pages = format!("{} shows which pages fail.", failed_requests_command(name));
            vec![read, pages, restart]
        }
        Some(ProbeFault::Connection) => {
            let protocol = format!(
                "If it has begun to expect HTTPS on the route's port, make it serve plain HTTP there, or set the label \
                 {ROUTE_TASK_TLS} to a name in its certificate."
            );
            vec![read, restart, protocol]
        }
        Some(ProbeFault::NoSignInService) => vec![read, restart],
    };
    if !needed.is_empty() && fault != Some(ProbeFault::Connection) {
        causes.push(format!("The site may need {}.", names.join(", ")));
        let commands: Vec<String> = needed.iter().map(|other| server_restart(&other.spec)).collect();
        fixes.push(format!(
            "If a service that the site needs is paused, hangs or has exited, restart it: {}.",
            commands.join(" or ")
        ));
    }
    (causes.join(" "), fixes.join(" "))
}

pub(super) fn live_nodes(tables: &Tables, service: &Service) -> BTreeSet<NodeId> {
    let live_tasks = tables.service_tasks(service.id).filter(|task| is_live(task));
    live_tasks.filter_map(|task| task.node).collect()
}
