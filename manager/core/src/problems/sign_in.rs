//! Finds the causes of a route's failure in its sign-in service, which the label `shoal.route.forward-auth` names.

use shoal_proto::model::{ForwardAuth, Service, Timestamp};
use shoal_syntax::label::{ROUTE, ROUTE_FORWARD_AUTH, ROUTE_SIGN_IN_PATH};

use super::check::sentence;
use super::dependencies::without_tasks;
use super::rollbacks::release_before_errors;
use super::route_labels::set_option;
use super::task_fixes::{is_safe_to_paste, logs_command, restart_command};
use super::undo::service_rollback;
use crate::routes::{SignInFault, allowance_hint, find_sign_in, named_service};
use crate::store::Tables;

pub(super) fn sign_in_of<'a>(tables: &'a Tables, service: &Service, url: &str) -> Option<&'a ForwardAuth> {
    let routes = tables.route_spec(service.id)?;
    let (_, options) = routes.with_options().find(|(route, _)| route.to_string() == url)?;
    options.middleware.as_ref()?.forward_auth.as_ref()
}

/// Returns the cause and the fix if the route's sign-in service cannot be used. It may be in another stack, but the
/// route's own label names it.
pub(super) fn without_sign_in(tables: &Tables, service: &Service, url: &str) -> Option<(String, String)> {
    let auth = sign_in_of(tables, service, url)?;
    match find_sign_in(tables, &service.spec, auth) {
        Ok(other) => without_tasks(other).map(|(cause, fix)| (format!("Nobody can sign in. {cause}"), fix)),
        Err(fault) => Some((
            format!("Nobody can sign in. {}", sentence(&fault.cause(auth))),
            sign_in_fix(tables, service, url, auth, fault),
        )),
    }
}

/// It never advises a rollback of the site, which might remove the sign-in altogether.
fn sign_in_fix(tables: &Tables, service: &Service, url: &str, auth: &ForwardAuth, fault: SignInFault<'_>) -> String {
    let port = auth.port;
    let in_label = format!("in the label {ROUTE_FORWARD_AUTH} of {}", service.spec.name);
    let point_to = |name: &str, port: u16| {
        // A query is not safe to paste, which also keeps its tokens out of the message.
        if is_safe_to_paste(&auth.target) {
            set_option(
                service,
                url,
                ROUTE_FORWARD_AUTH,
                &format!("{name}:{port}{}", auth.target),
            )
        } else {
            format!("by writing {name}:{port} {in_label}")
        }
    };
    match fault {
        SignInFault::Missing => {
            let hint = allowance_hint(&service.spec, &auth.service);
            let deploy = format!("deploy it with `shoal up` in its project{hint}");
            match earlier_sign_in(tables, service) {
                Some(name) => format!(
                    "Use {name} again {}. If the new name is right, {deploy}.",
                    point_to(name, port)
                ),
                None => format!("{} Or correct the name {in_label}.", sentence(&deploy)),
            }
        }
        // With the port of its own route, a site that answers every path would admit everyone.
        SignInFault::Port(other) if other.id == service.id => format!(
            "The name {} means the site itself. Write the full name of the sign-in service, which begins with its \
             stack's, {in_label}.",
            auth.service
        ),
        SignInFault::Port(other) => {
            let routes = tables.route_spec(other.id);
            if let Some(route) = routes.and_then(|routes| routes.to_tasks().next()) {
                return format!("Use the port of its route {}.", point_to(&auth.service, route.port));
            }
            let previous = other.previous_spec.as_deref();
            if routes.is_none() && previous.is_some_and(|spec| spec.labels.contains_key(ROUTE)) {
                let rollback = service_rollback(tables, other, "that");
                return format!("Its last update removed its route. {rollback}");
            }
            let how = set_option(other, url, ROUTE, &format!("HOST:{port}"));
            format!("Choose a host name for it, and give it that route {how}.")
        }
        SignInFault::Path => {
            let routes =
                named_service(tables, &service.spec, &auth.service).and_then(|other| tables.route_spec(other.id));
            let route = routes.and_then(|routes| routes.to_tasks().find(|route| route.port == port));
            let how = match route {
                Some(route) if is_safe_to_paste(&route.path) => {
                    set_option(service, url, ROUTE_SIGN_IN_PATH, &route.path)
                }
                Some(_) | None => format!("in the label {ROUTE_SIGN_IN_PATH} of {}", service.spec.name),
            };
            format!("Add that path to its label shoal.route, or set a path that it serves {how}.")
        }
    }
}

/// Returns the sign-in service that the site named before its last update, if it can still use it.
fn earlier_sign_in<'a>(tables: &Tables, service: &'a Service) -> Option<&'a str> {
    let label = service.previous_spec.as_deref()?.labels.get(ROUTE_FORWARD_AUTH)?;
    if service.spec.labels.get(ROUTE_FORWARD_AUTH) == Some(label) {
        return None;
    }
    let (name, _) = label.trim().split_once(':')?;
    named_service(tables, &service.spec, name).map(|_| name)
}

/// Names the route's sign-in service. It may be in another stack, but the site's own label has its name.
pub(super) fn sign_in_suspicion(tables: &Tables, service: &Service, url: &str) -> Option<(String, String)> {
    let auth = sign_in_of(tables, service, url)?;
    let name = &named_service(tables, &service.spec, &auth.service)?.spec.name;
    let cause = format!("Requests also fail if its sign-in service {name} fails or hangs.");
    let fix = format!(
        "If the failed requests in `shoal route logs {}` have not reached the site's tasks, {} shows the errors of the \
         sign-in service, and {} restarts it.",
        service.spec.name,
        logs_command(name),
        restart_command(name)
    );
    Some((cause, fix))
}

/// Names a release of the route's sign-in service shortly before `since`.
pub(super) fn sign_in_release(
    tables: &Tables,
    service: &Service,
    url: &str,
    since: Timestamp,
) -> Option<(String, String)> {
    let auth = sign_in_of(tables, service, url)?;
    let other = named_service(tables, &service.spec, &auth.service)?;
    release_before_errors(tables, other, since)?;
    let name = &other.spec.name;
    Some((
        format!("Its sign-in service {name} was updated just before."),
        format!("Correct that release of {name}. A rollback would also undo any change of its users."),
    ))
}

/// Names the route's sign-in service for pages that give 404. The proxy passes its answer on to the visitor.
pub(super) fn lost_check_path(tables: &Tables, service: &Service, url: &str) -> Option<(String, String)> {
    let auth = sign_in_of(tables, service, url)?;
    let name = &named_service(tables, &service.spec, &auth.service)?.spec.name;
    let cause = format!("Visitors also get that status if the sign-in service {name} gives it.");
    let fix = format!(
        "If {} shows status 404, make it serve the path in the label {ROUTE_FORWARD_AUTH} of {} again, or put its new \
         path in that label.",
        logs_command(name),
        service.spec.name
    );
    Some((cause, fix))
}
