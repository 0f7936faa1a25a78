//! `shoal route`: lists and pauses the HTTP routes, retries their certificates, and prints their access log and the
//! swarm's CA.

mod import;
mod import_files;
mod logs;
mod pause;
mod traefik_files;
mod traefik_search;

use std::collections::BTreeSet;

use clap::Subcommand;
use shoal_api::types::{Route, RouteCa, RouteList, RouteRetry};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::escape;
use shoal_console::human::timestamp_unix;
use shoal_console::streams::{note, print, print_formatted, print_line};

use crate::output::{Listing, Row, Style};

#[derive(Subcommand, Debug)]
pub(crate) enum RouteCommand {
    /// Print the certificate of the CA that signs private names, such as those in .internal
    Ca,
    /// Print an override file with the routes that replace Traefik's labels
    Import(import::ImportArgs),
    /// Show the latest requests of all nodes
    Logs(logs::LogsArgs),
    /// List the routes with their ready tasks and certificates
    #[command(visible_alias = "list")]
    Ls {
        /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
        #[arg(long, value_name = "string")]
        format: Option<String>,
        /// Only display URLs
        #[arg(short, long)]
        quiet: bool,
    },
    /// Show a maintenance page for a host, or hold its requests
    Pause(pause::PauseArgs),
    /// End the pause of a host
    Resume {
        #[arg(value_name = "HOST")]
        host: String,
    },
    /// Try again now to obtain the certificates that have failed
    Retry {
        /// The default is every host
        #[arg(value_name = "HOST")]
        host: Option<String>,
    },
}

impl RouteCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        let outcome = match self {
            Self::Ca => client
                .post("/shoal/routes/ca", "read the CA of routes")
                .fetch()
                .await
                .and_then(|ca: RouteCa| print(&ca.certificate)),
            Self::Import(args) => return args.run(client).await,
            Self::Logs(args) => logs::logs(args, client).await,
            Self::Ls { format, quiet } => list(client, &Style::new(format.as_deref(), quiet)).await,
            Self::Pause(args) => pause::pause(args, client).await,
            Self::Resume { host } => pause::resume(&host, client).await,
            Self::Retry { host } => retry(client, &host.unwrap_or_default()).await,
        };
        outcome.map(|()| EXIT_SUCCESS).map_err(Error::or_unsupported)
    }
}

/// Asks for another attempt at the failed certificates of `host`, or of every host if it is empty.
async fn retry(client: &Client, host: &str) -> Result<(), Error> {
    let call = client
        .post("/shoal/routes/retry", "retry the certificates")
        .query("host", host);
    let attempts: Vec<RouteRetry> = call.fetch().await?;
    for RouteRetry { name, next_attempt } in &attempts {
        let outcome = match next_attempt {
            Some(at) => {
                format!(
                    "next attempt at {}, to stay within the CA's rate limit",
                    timestamp_unix(at.0.unix_timestamp())
                )
            }
            None => "trying again".to_owned(),
        };
        print_line(&format!("{name}: {outcome}"))?;
    }
    if attempts.is_empty() {
        note("No certificate is waiting for another attempt.");
    }
    note("`shoal route ls` shows the state of each certificate.");
    Ok(())
}

async fn list(client: &Client, style: &Style) -> Result<(), Error> {
    let list: RouteList = client
        .get("/shoal/routes", "list the routes")
        .query("nodes", "1")
        .fetch()
        .await?;
    let listing = Listing {
        table: vec![
            ("URL", "URL"),
            ("Service", "SERVICE"),
            ("Port", "PORT"),
            ("Ready", "READY"),
            ("Certificate", "CERTIFICATE"),
            ("Expires", "EXPIRES"),
        ],
        extra_columns: vec![
            ("Source", "SOURCE"),
            ("Problem", "PROBLEM"),
            ("Requests", "REQUESTS"),
            ("Errors", "ERRORS"),
            ("Paused", "PAUSED"),
        ],
        identifier: "URL",
        rows: list.routes.iter().map(row).collect(),
    };
    print_formatted(&listing.render(style)?)?;
    for problem in problems(&list) {
        note(&format!("WARNING: {}", escape::line(&problem)));
    }
    Ok(())
}

fn row(route: &Route) -> Row {
    let certificate = route.certificate.clone().unwrap_or_default();
    let responses = route
        .traffic
        .as_ref()
        .map(|traffic| traffic.responses)
        .unwrap_or_default();
    let [_informational, _successes, _redirects, _client_errors, server_errors] = responses;
    let ready = if route.asleep {
        "asleep".to_owned()
    } else {
        route.ready_tasks.to_string()
    };
    let expires = certificate.not_after.map(|at| timestamp_unix(at.0.unix_timestamp()));
    Row::default()
        .with("URL", &route.url)
        .with("Service", &route.service)
        .with("Port", route.port.to_string())
        .with("Ready", ready)
        .with("Certificate", certificate.state)
        .with("Expires", expires.unwrap_or_default())
        .with("Source", certificate.source)
        .with("Problem", certificate.problem)
        .with("Requests", responses.iter().sum::<u64>().to_string())
        .with("Errors", server_errors.to_string())
        .with("Paused", route.pause.is_some().to_string())
}

/// Describes what is wrong with the routes, their certificates and the nodes.
pub(crate) fn problems(list: &RouteList) -> BTreeSet<String> {
    let mut problems: BTreeSet<String> = list.warnings.iter().cloned().collect();
    for route in &list.routes {
        let Route {
            url,
            host,
            service,
            problem,
            ..
        } = route;
        if route.pause.is_some() {
            // A wildcard host needs quotes, or the shell would expand it in the suggested command.
            let quote = if host.starts_with('*') { "'" } else { "" };
            problems.insert(format!(
                "host {host} is paused: end that with `shoal route resume {quote}{host}{quote}`"
            ));
        }
        if !problem.is_empty() {
            problems.insert(format!("route {url}: {problem}: see `shoal route logs {service}`"));
        }
        if let Some(certificate) = &route.certificate
            && !certificate.problem.is_empty()
        {
            let retry = match &certificate.next_attempt {
                Some(at) => format!(" (next attempt at {})", timestamp_unix(at.0.unix_timestamp())),
                None => String::new(),
            };
            problems.insert(format!("certificate of {host}: {}{retry}", certificate.problem));
        }
    }
    for node in list.nodes.iter().filter(|node| !node.error.is_empty()) {
        problems.insert(format!("proxy on {}: {}", node.hostname, node.error));
    }
    if list.nodes.is_empty() && !list.routes.is_empty() {
        problems
            .insert("no node serves routes: change the constraints with `shoal swarm update --proxy-nodes`".to_owned());
    }
    problems
}
