//! `shoal service scale web=3 db=2`.

use clap::Args;
use shoal_client::Client;
use shoal_client::services::{UpdateOptions, fetch, send, set_replicas};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_line;

use super::watch::watch;
use crate::failure::FlagError;

#[derive(Args, Debug)]
pub(crate) struct ScaleArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Services and their desired number of replicas
    #[arg(required = true, value_name = "SERVICE=REPLICAS")]
    targets: Vec<String>,
}

/// Scales all services, then waits for each in turn. A failure of one does not stop the others.
pub(crate) async fn scale(args: ScaleArgs, client: &Client) -> Result<u8, Error> {
    let targets = args
        .targets
        .iter()
        .map(|target| parse(target))
        .collect::<Result<Vec<_>, _>>()?;
    let mut failures = Vec::new();
    let mut scaled = Vec::new();
    for (service, replicas) in targets {
        match scale_one(client, service, replicas).await {
            Ok(()) => {
                print_line(&format!("{service} scaled to {replicas}"))?;
                scaled.push(service);
            }
            Err(error) => failures.push(error),
        }
    }
    if !args.detach {
        for service in scaled {
            match watch(client, service, false).await {
                Ok(_) => {}
                Err(interrupted @ Error::Interrupted(_)) => return Err(interrupted),
                Err(error) => failures.push(error),
            }
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

fn parse(target: &str) -> Result<(&str, u64), FlagError> {
    let invalid = || FlagError::Scale(target.to_owned());
    let (service, replicas) = target.split_once('=').ok_or_else(invalid)?;
    let replicas = replicas.parse().map_err(|_| FlagError::ScaleValue {
        service: service.to_owned(),
        value: replicas.to_owned(),
    })?;
    if service.is_empty() {
        Err(invalid())
    } else {
        Ok((service, replicas))
    }
}

async fn scale_one(client: &Client, name: &str, replicas: u64) -> Result<(), Error> {
    let service = fetch(client, name).await?;
    if service.autoscale.is_some() {
        return Err(FlagError::Autoscaled(name.to_owned()).into());
    }
    let mut spec = service.spec.clone();
    set_replicas(&mut spec.mode, name, replicas)?;
    send(client, &service, &spec, UpdateOptions::default()).await
}
