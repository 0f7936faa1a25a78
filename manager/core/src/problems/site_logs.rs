//! Gives the cause and the fix for a failing site whose tasks, or whose servers' tasks, keep logging a known error.

use shoal_proto::model::{LoggedError, Service, ServiceId, Timestamp};

use super::check::{Check, sentence};
use super::dependencies::servers_and_backends;
use super::server_changes::is_client_of;
use super::task_fixes::{logs_command, restart_command, server_restart};
use super::waits::{Link, Peer, fails_alone, peer_at, reported_tasks};
use crate::alerts::LOG_OF_TASK;
use crate::explain::logged_errors::{describe, hidden_files, remedy};
use crate::explain::remedies::in_compose_file;
use crate::limits::DAMAGE_CLEAN_LOG;
use crate::named_hosts::has_only_internal_networks;
use crate::names::{name_list, node_name, task_name};
use crate::store::Tables;
use crate::volumes::advice::{backup_may_help, for_damaged_files};

/// The size of `/dev/shm` that a fix advises. Only the part in use takes memory.
const SHARED_MEMORY_SIZE: &str = "1g";

/// An error, and the task that keeps logging it.
#[derive(Clone, Copy)]
struct Logged<'a> {
    link: Link<'a>,
    error: LoggedError,
}

/// An error that explains a site's failure.
pub(super) struct LoggedCause {
    pub(super) error: LoggedError,
    /// The server at which the error arises. `None` if it is the site's own, or concerns the site's requests.
    pub(super) faulty_server: Option<ServiceId>,
    /// A new container or a lost connection cannot be behind the error, so a recent restart is no suspect.
    pub(super) rules_out_restart: bool,
    pub(super) cause: String,
    pub(super) fix: String,
}

impl LoggedCause {
    /// Returns the cause and the fix for a vague error of a site that hangs. Most errors end a request at once, but an
    /// asynchronous handler can fail without answering.
    pub(super) fn beside_hang(&self) -> (String, String) {
        let cause = format!(
            "{} That may be unrelated, or may leave requests unanswered.",
            self.cause
        );
        let fix = "If a restart does not help, read that error in the log, and correct the code or the input on which it \
                   fails.";
        (cause, fix.to_owned())
    }
}

/// `servers` are services of the site's own stack, whose viewers may learn their state. `onset` is when the site began
/// to fail. It is `None` if no restore may be advised, as when a release is blamed, whose rollback costs less.
pub(super) fn logged_cause(
    check: &Check<'_>,
    site: &Service,
    servers: &[&Service],
    onset: Option<Timestamp>,
) -> Option<LoggedCause> {
    let of_site = logged_by(check, site);
    // A database passes its errors on to its clients, so one that both log comes from the server.
    let comes_from_server =
        |error: LoggedError| error.is_root_cause() || of_site.is_none_or(|own| may_follow(own.error, error));
    let of_server = servers
        .iter()
        .filter_map(|server| logged_by(check, server))
        .find(|logged| comes_from_server(logged.error));
    let Logged { link, error } = match of_server {
        Some(logged) if of_site.is_none_or(|own| own.error != logged.error) || !logged.error.is_about_client() => {
            logged
        }
        Some(_) | None => of_site?,
    };
    let mut cause = format!("{LOG_OF_TASK} {} reports {}.", task_name(link.task), describe(error));
    if error == LoggedError::ConnectionRefused
        && let Some(found) = server_on_loopback(check, servers, &cause)
    {
        return Some(found);
    }
    let is_release_blamed = onset.is_none();
    if is_release_blamed
        && let Some(hint) = hidden_files(link.service.previous_spec.as_deref(), &link.service.spec, error)
    {
        cause = format!("{cause} {hint}");
    }
    cause += &describe_node(check, link, error);
    cause += &describe_other_clients(check.tables, site, servers, error);
    // The log may have only an address.
    if error == LoggedError::ConnectionRefused && link.service.id == site.id && !servers.is_empty() {
        let names = servers.iter().map(|server| server.spec.name.clone()).collect();
        cause += &format!(" The site may need {}.", name_list(names));
    }
    let remedy = if error == LoggedError::ConnectionLimit
        && let Some((holder, server)) = connection_holder(check, site)
    {
        cause += &format!(" Service {holder} has most of the connections to {server}.");
        format!(
            "close those connections with {}; then make it reuse its connections or give it a smaller pool, or raise the \
             database's limit; if the errors return, another client may leak, which the column client_addr of \
             PostgreSQL's pg_stat_activity shows, or SHOW PROCESSLIST in MySQL, or CLIENT LIST in Redis",
            restart_command(holder)
        )
    } else if error.is_about_client() {
        remedy(&site.spec, link.task.slot, error)
    } else {
        own_remedy(check.tables, link, error)
    };
    // A server logs more about an error than it tells its client.
    let best_informed = of_server.map_or(link.service, |logged| logged.link.service);
    let mut fix = format!(
        "{} {} has the details.",
        sentence(&remedy),
        logs_command(&best_informed.spec.name)
    );
    if backup_may_help(error) && onset.is_some() {
        // If a server logs the error, another server's backup is of no use.
        let owners = match of_server {
            Some(logged) => vec![logged.link.service],
            None => [servers, &[site]].concat(),
        };
        // Only the server itself can tell that its data is at fault.
        let logged_since = of_server.and_then(|logged| start_of_errors(check.tables, logged.link));
        let damaged_since = logged_since.zip(onset).map(|(logged, failed)| logged.min(failed));
        let mut restores = owners
            .iter()
            .filter_map(|owner| for_damaged_files(check.tables, &owner.spec.name, 1, damaged_since));
        if let Some(restore) = restores.next() {
            fix = format!("{fix} {}", sentence(&restore));
        }
    }
    let restart = restart_command(&site.spec.name);
    if error.is_vague() {
        // A database logs no exceptions, so one that a server logs comes from a backend.
        let program = if error == LoggedError::Exception {
            link.service
        } else {
            site
        };
        fix += &format!(
            " If the program hangs, has cached something outdated or has an edited file, replace it with {}.",
            restart_command(&program.spec.name)
        );
    } else if !fix.contains(&restart) {
        fix += &format!(" If the site still fails after the repair, restart it with {restart}.");
    }
    let arises_at_server = link.service.id != site.id && !error.is_about_client();
    Some(LoggedCause {
        error,
        faulty_server: arises_at_server.then_some(link.service.id),
        rules_out_restart: rules_out_restart(error),
        cause,
        fix,
    })
}

/// Names the task's node if that may be behind the error. Each sentence begins with a space.
fn describe_node(check: &Check<'_>, link: Link<'_>, error: LoggedError) -> String {
    let may_be_of_node = matches!(
        error,
        LoggedError::Unreachable
            | LoggedError::ConnectionRefused
            | LoggedError::NameLookup
            | LoggedError::Clock
            | LoggedError::MissingFile
            | LoggedError::FilePermission
            | LoggedError::NotPermitted
            | LoggedError::ReadOnlyFiles
    );
    let mut text = String::new();
    if may_be_of_node && let Some(node) = link.task.node {
        text += &format!(" That task runs on {}.", node_name(check.tables, node));
        if fails_alone(check.tables, check.observed, &link) {
            text += " The tasks on other nodes show no such fault, so if they do the same work, suspect that node.";
        }
    }
    text
}

/// Names the other clients of the site's servers if one of them may be behind the error. The sentence begins with a
/// space.
fn describe_other_clients(tables: &Tables, site: &Service, servers: &[&Service], error: LoggedError) -> String {
    let may_be_of_other_client = matches!(
        error,
        LoggedError::StatementLimit | LoggedError::Lock | LoggedError::Deadlock
    );
    if !may_be_of_other_client {
        return String::new();
    }
    let stack = site.spec.stack().unwrap_or_default();
    let mut names = Vec::new();
    for other in tables.stack_services(stack).filter(|other| other.id != site.id) {
        if servers.iter().any(|server| is_client_of(other, server)) {
            names.push(other.spec.name.clone());
        }
    }
    if names.is_empty() {
        return String::new();
    }
    format!(" The site shares its servers with {}.", name_list(names))
}

/// Like [`logged_cause`], for the backends that the site's settings do not name. A service without a server is a worker,
/// whose errors reach no visitor.
pub(super) fn logged_by_backend(check: &Check<'_>, site: &Service, onset: Option<Timestamp>) -> Option<LoggedCause> {
    let mut backends = servers_and_backends(check.tables, site);
    backends.retain(|backend| {
        let links = reported_tasks(check.tables, check.observed, backend);
        links.iter().any(|link| link.activity.accepts_connections)
    });
    let mut found = logged_cause(check, site, &backends, onset)?;
    if backends.len() > 1 {
        // A worker may serve only its metrics.
        let names = backends.iter().map(|backend| backend.spec.name.clone()).collect();
        found.cause += &format!(
            " That may be unrelated: any of {} can be the site's backend.",
            name_list(names)
        );
        found.fix += " If the site does not use that service, read the logs of the others.";
    }
    Some(found)
}

/// Explains refused connections by a server that no other container can reach. `symptom` begins the cause.
fn server_on_loopback(check: &Check<'_>, servers: &[&Service], symptom: &str) -> Option<LoggedCause> {
    let mut links = servers
        .iter()
        .flat_map(|server| reported_tasks(check.tables, check.observed, server));
    let link = links.find(|link| link.activity.listens_only_on_loopback)?;
    let name = &link.service.spec.name;
    Some(LoggedCause {
        error: LoggedError::ConnectionRefused,
        faulty_server: Some(link.service.id),
        rules_out_restart: true,
        cause: format!(
            "{symptom} Task {} listens only on localhost, which other containers cannot reach.",
            task_name(link.task)
        ),
        fix: format!(
            "Make {name} listen on 0.0.0.0. That is bind in Redis, and listen_addresses in PostgreSQL, where ALTER \
             SYSTEM may have set it. Then deploy it, or restart it with {}.",
            server_restart(&link.service.spec)
        ),
    })
}

/// Returns whether a site's error may follow from the one that its server logs.
fn may_follow(of_site: LoggedError, of_server: LoggedError) -> bool {
    if of_site == of_server {
        return true;
    }
    // The server closes the connection after such a request, without sending the client an error.
    let ends_connection = matches!(of_server, LoggedError::DatabaseLimit | LoggedError::RedisLimit);
    if ends_connection && of_site == LoggedError::ClosedConnection {
        return true;
    }
    // The server may log this about another of its clients.
    if of_server.is_about_client() {
        return of_site.may_follow_failed_query();
    }
    of_site.may_be_an_effect() && (of_site.is_vague() || !of_server.is_vague())
}

/// Returns the names of the client and the server in the site's stack that have the most connections between them.
fn connection_holder<'a>(check: &Check<'a>, site: &'a Service) -> Option<(&'a str, &'a str)> {
    let tables = check.tables;
    let stack = site.spec.stack()?;
    let servers = tables.stack_services(stack).filter(|server| server.id != site.id);
    let links = servers.flat_map(|server| reported_tasks(tables, check.observed, server));
    let (server, client) = links
        .filter_map(|link| Some((link, link.activity.main_client?)))
        .max_by_key(|(_, client)| client.connections)?;
    match peer_at(tables, server.task, client.address) {
        Peer::Service(holder) if holder.spec.stack() == Some(stack) => {
            Some((&holder.spec.name, &server.service.spec.name))
        }
        Peer::Service(_) | Peer::Gone | Peer::OwnNode | Peer::Outside => None,
    }
}

fn rules_out_restart(error: LoggedError) -> bool {
    matches!(
        error,
        LoggedError::DamagedData
            | LoggedError::DamagedIndex
            | LoggedError::MissingTablespace
            | LoggedError::NoSpace
            | LoggedError::SharedMemory
            | LoggedError::SequenceExhausted
            | LoggedError::DuplicateKey
            | LoggedError::RefusedValue
            | LoggedError::ValueTooLarge
            | LoggedError::TransactionIds
            | LoggedError::CacheFull
            | LoggedError::MissingPartition
            | LoggedError::UnfollowedRedirect
            | LoggedError::ApiRefusal
    )
}

/// Returns `None` if the errors may have begun in the log of the task's predecessor.
fn start_of_errors(tables: &Tables, link: Link<'_>) -> Option<Timestamp> {
    let since = link.activity.logged_since?;
    let created_at = link.task.meta.created_at;
    let mut tasks = tables.service_tasks(link.service.id);
    let has_predecessor = tasks.any(|task| task.meta.created_at < created_at && task.slot == link.task.slot);
    let is_recent_restart = has_predecessor && since.since(created_at) < DAMAGE_CLEAN_LOG;
    (!is_recent_restart).then_some(since)
}

/// Returns the error that one of the site's own tasks keeps logging.
pub(super) fn own_error(check: &Check<'_>, site: &Service) -> Option<LoggedError> {
    logged_by(check, site).map(|logged| logged.error)
}

fn logged_by<'a>(check: &Check<'a>, service: &'a Service) -> Option<Logged<'a>> {
    let links = reported_tasks(check.tables, check.observed, service);
    links.into_iter().find_map(|link| {
        let error = link.activity.logged_error?;
        (error != LoggedError::Unknown).then_some(Logged { link, error })
    })
}

/// Gives the command that is right only for the service at which the error arises.
fn own_remedy(tables: &Tables, link: Link<'_>, error: LoggedError) -> String {
    let spec = &link.service.spec;
    let is_site = tables.route_spec(link.service.id).is_some();
    // A routed service can always connect out.
    let may_need_outside = matches!(error, LoggedError::Unreachable | LoggedError::NameLookup) && !is_site;
    if may_need_outside && has_only_internal_networks(tables, spec) {
        return format!(
            "if the server is outside the swarm, also give {} a network that is not internal, because it has none; \
             otherwise {}",
            spec.name,
            remedy(spec, link.task.slot, error)
        );
    }
    if error == LoggedError::SharedMemory && !is_site {
        return format!(
            "enlarge it with `shoal service update --shm-size {SHARED_MEMORY_SIZE} {}`{}",
            spec.name,
            in_compose_file(spec, "shm_size", SHARED_MEMORY_SIZE)
        );
    }
    remedy(spec, link.task.slot, error)
}
