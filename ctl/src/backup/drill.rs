//! `shoal backup drill` has the managers prove that backups can be restored, and prints the results.

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_client::Client;
use shoal_console::error::Error;

use super::watch::follow;
use super::{fetch_status, service_path};
use crate::flags::WaitFlags;

#[derive(Args, Debug)]
pub(crate) struct DrillArgs {
    /// A service, or one of its replicas (default: every service with backups, one after another)
    #[arg(value_name = "SERVICE[.SLOT]")]
    service: Option<String>,
    /// Shell command that must succeed in the container (default: the label shoal.backup.drill-command, or the health check)
    #[arg(long, value_name = "command", value_parser = NonEmptyStringValueParser::new())]
    command: Option<String>,
    #[command(flatten)]
    wait: WaitFlags,
}

pub(super) async fn run(args: DrillArgs, client: &Client) -> Result<(), Error> {
    let services = match args.service {
        Some(service) => BTreeSet::from([service]),
        None if args.command.is_some() => {
            return Err(Error::usage(
                "--command requires a service",
                "name the service in whose container it runs, as in `shoal backup drill SERVICE --command ...`",
            ));
        }
        None => services_with_backups(client).await?,
    };
    let mut errors = Vec::new();
    for service in services {
        let path = service_path(&service);
        let call = client
            .post(format!("{path}/backups/drill"), "begin a drill")
            .query_if("command", args.command.as_ref());
        match follow(client, call, &path, "drill", &args.wait).await {
            Ok(()) => {}
            Err(error @ Error::Interrupted(_)) => return Err(error),
            Err(error) => errors.push(error.or_unsupported()),
        }
    }
    Error::all(errors)
}

/// Returns the services that have both data and a repository.
async fn services_with_backups(client: &Client) -> Result<BTreeSet<String>, Error> {
    let mut services = BTreeSet::new();
    for slot in fetch_status(client, None).await? {
        if !slot.service.is_empty() && !slot.repository.is_empty() && !slot.node.is_empty() {
            services.insert(slot.service);
        }
    }
    if services.is_empty() {
        let message = "no service has backups: set them up with shoal backup enable".to_owned();
        return Err(Error::Activity { message });
    }
    Ok(services)
}
