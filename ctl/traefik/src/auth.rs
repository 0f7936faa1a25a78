//! Converts the middlewares `basicauth` and `forwardauth`.
//!
//! Traefik applies middlewares in the router's order. Shoal always checks and removes the password, then asks the
//! sign-in service, and then edits the request. An order in which either check would see another request is refused.

use shoal_syntax::label;

use crate::config::Config;
use crate::obstacle::Obstacle;
use crate::route::Route;
use crate::settings::{Settings, check_known, is_enabled, list, section, text};

const PASSWORD_ORDER: &str =
    "Shoal removes the password before it asks the sign-in service: put basicAuth first, with removeHeader";

pub(crate) fn basic_auth(route: &mut Route, name: &str, settings: &Settings, config: &Config) -> Result<(), Obstacle> {
    check_known(settings, "users usersfile realm removeheader")?;
    if route.options.contains_key(label::ROUTE_FORWARD_AUTH) {
        return Err(PASSWORD_ORDER.into());
    }
    if route.drops_password || route.request_headers().contains_key("authorization") {
        return Err("an earlier middleware changes the Authorization header: put this one first".into());
    }
    route.drops_password = is_enabled(settings, "removeheader");
    let secret = secret_name(name);
    for (id, definition) in &config.definitions {
        let users = section(&definition.settings, "basicauth.");
        let has_other_users = !users.is_empty() && users != *settings;
        if has_other_users && secret_name(&id.name) == secret {
            return Err(Obstacle(format!(
                "the users of another middleware would have the same secret, {secret}: rename one"
            )));
        }
    }
    let name = without_provider(name);
    // Each user is `NAME:HASH`, and a bcrypt hash begins with `$2`.
    let is_bcrypt = list(settings.get("users")).iter().all(|user| user.contains(":$2"));
    let hashes = if is_bcrypt {
        "They must have bcrypt hashes"
    } else {
        "Their hashes are not bcrypt"
    };
    route.note(&format!(
        "Write the users of {name} to {secret}.htpasswd. {hashes}: use `htpasswd -nB USER`."
    ));
    if !route.drops_password {
        route.note("Behind basic authentication, tasks no longer get the Authorization header.");
    }
    route.set(label::ROUTE_BASIC_AUTH, &secret)
}

/// Returns the name of the secret that holds the users of a `basicauth` middleware.
fn secret_name(middleware: &str) -> String {
    without_provider(middleware).replace(|character: char| !character.is_ascii_alphanumeric(), "-") + "-users"
}

/// Converts `NAME@PROVIDER` to the name in lower case.
fn without_provider(middleware: &str) -> String {
    middleware.split('@').next().unwrap_or(middleware).to_lowercase()
}

pub(crate) fn forward_auth(route: &mut Route, settings: &Settings, config: &Config) -> Result<(), Obstacle> {
    const OUTSIDE_SWARM: &str =
        "Shoal asks only a service of the swarm, at an address such as http://authelia:9091/PATH";
    check_known(
        settings,
        "address authresponseheaders trustforwardheader maxresponsebodysize authsigninurl addauthcookiestoresponse",
    )?;
    let address = text(settings, "address").strip_prefix("http://").ok_or(OUTSIDE_SWARM)?;
    let (authority, target) = address.split_at(address.find('/').unwrap_or(address.len()));
    let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
    // A service of the same stack is named by its key in the file, and any other by its full name.
    let name = match config.service_named(host) {
        // A sign-in service has pages of its own. One without a router may not even be on Traefik's network.
        Some(service) if service.is_own && !service.has_router() && config.has_other_service(host) => {
            return Err(Obstacle(format!(
                "its sign-in service {host} may be this stack's or another's: write the full name in the address"
            )));
        }
        Some(service) if service.is_own => &service.key,
        Some(service) if config.has_own_service(&service.name) => {
            return Err(Obstacle(format!(
                "the name {} of its sign-in service would mean the service of this stack: set `name:` in the other \
                 stack's file, or convert the running stack with --stack",
                service.name
            )));
        }
        Some(service) => &service.name,
        None if host.contains('.') || host == "localhost" => return Err(OUTSIDE_SWARM.into()),
        None => host,
    };
    route.note("The sign-in service gets no forwarding header from an untrusted proxy.");
    let headers = list(settings.get("authresponseheaders"));
    if !headers.is_empty() {
        route.set(label::ROUTE_IDENTITY_HEADERS, &headers.join(","))?;
    }
    if route.has_identity_header("authorization") || route.has_identity_header("cookie") {
        route.note(
            "The service's other routes also drop an Authorization or Cookie header that identity-headers lists. If the \
             tasks verify it, name it in shoal.route.pass-credentials.",
        );
    }
    check_request_is_unchanged(route)?;
    add_sign_in_options(route, settings)?;
    route.set(label::ROUTE_FORWARD_AUTH, &format!("{name}:{port}{target}"))
}

/// Fails if the middlewares so far change what the sign-in service gets.
fn check_request_is_unchanged(route: &Route) -> Result<(), Obstacle> {
    if route.prefix != route.term.path {
        return Err("Shoal asks the sign-in service before it changes the path".into());
    }
    if route.options.contains_key(label::ROUTE_BASIC_AUTH) && !route.drops_password {
        return Err(PASSWORD_ORDER.into());
    }
    for (name, value) in route.request_headers() {
        let proxy_does_the_same = match name.as_str() {
            "x-forwarded-proto" => route.is_tls && value == "https",
            "authorization" | "cookie" => false,
            _ => value.is_empty() && route.has_identity_header(&name),
        };
        if !proxy_does_the_same {
            return Err(Obstacle(format!(
                "the sign-in service would get the client's {name} header: if it does not read it, set it after this middleware"
            )));
        }
    }
    Ok(())
}

fn add_sign_in_options(route: &mut Route, settings: &Settings) -> Result<(), Obstacle> {
    let cookies = list(settings.get("addauthcookiestoresponse")).join(",");
    if cookies.contains('*') {
        return Err(Obstacle(format!(
            "Traefik has no wildcards in the cookie names {cookies}: list each name"
        )));
    }
    if !cookies.is_empty() {
        route.set(label::ROUTE_SIGN_IN_COOKIES, &cookies)?;
    }
    let url = text(settings, "authsigninurl");
    if !url.is_empty() {
        route.note("Only browsers are redirected to the sign-in URL. Other clients get 401.");
        route.set(label::ROUTE_SIGN_IN_URL, url)?;
    }
    Ok(())
}
