//! The subcommands of `shoal service`.

use clap::{Args, Subcommand};
use shoal_api::types::ServiceUpdateResponse;
use shoal_client::Client;
use shoal_client::services::{self, UpdateOptions, fetch, send};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_line};

use super::copy::{ServiceCopyArgs, copy};
use super::create::{CreateArgs, create};
use super::endpoints::{EndpointsArgs, endpoints};
use super::exec::{ServiceExecArgs, exec};
use super::inspect::{InspectArgs, inspect};
use super::list::list;
use super::logs::{LogsArgs, logs};
use super::port_forward::{PortForwardArgs, port_forward};
use super::progress::Goal;
use super::run::{ServiceRunArgs, run};
use super::scale::{ScaleArgs, scale};
use super::stats::{ServiceStatsArgs, stats};
use super::tasks::{TasksArgs, tasks};
use super::update::{UpdateArgs, update};
use super::watch::watch_for;
use crate::backup::{FailoverArgs, failover};
use crate::flags::{ListFlags, WaitFlags};
use crate::moves::{ServiceMoveArgs, move_task};

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Copy files between a task on any node and the local file system
    Cp(ServiceCopyArgs),
    /// Create a new service
    Create(Box<CreateArgs>),
    /// Show which tasks receive new connections to a service, and their traffic
    Endpoints(EndpointsArgs),
    /// Execute a command in a running task on any node
    Exec(ServiceExecArgs),
    /// Start a task with the standby copy of its volumes
    Failover(FailoverArgs),
    /// Display detailed information on one or more services
    Inspect(InspectArgs),
    /// Fetch the logs of a service or task
    Logs(LogsArgs),
    /// List services
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// Move a task with its local volumes to another node
    Move(ServiceMoveArgs),
    /// Forward local ports to a task on any node
    PortForward(PortForwardArgs),
    /// Promote a service's canary to its only version
    Promote(DecisionArgs),
    /// List the tasks of one or more services
    Ps(TasksArgs),
    /// Remove one or more services
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Revert changes to a service's configuration
    Rollback(RollbackArgs),
    /// Run a one-off task with a service's settings
    Run(ServiceRunArgs),
    /// Scale one or multiple replicated services
    Scale(ScaleArgs),
    /// Display a live stream of the resource usage of tasks
    Stats(ServiceStatsArgs),
    /// Update a service
    Update(Box<UpdateArgs>),
}

#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// Names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct DecisionArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// The service's name or ID
    #[arg(value_name = "SERVICE")]
    service: String,
}

#[derive(Args, Debug)]
pub(crate) struct RollbackArgs {
    /// Give the previous spec the current secrets
    #[arg(long)]
    keep_secrets: bool,
    #[command(flatten)]
    decision: DecisionArgs,
}

impl ServiceCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Cp(args) => copy(args, client).await,
            Self::Create(args) => create(*args, client).await,
            Self::Endpoints(args) => endpoints(args, client).await,
            Self::Exec(args) => exec(args, client).await,
            Self::Inspect(args) => inspect(args, client).await,
            Self::Logs(args) => logs(args, client).await,
            Self::Ls(flags) => list(flags, client).await,
            Self::Failover(args) => failover(args, client).await,
            Self::Move(args) => move_task(args, client).await,
            Self::PortForward(args) => port_forward(args, client).await,
            Self::Promote(args) => promote(args, client).await,
            Self::Ps(args) => tasks(args, client).await,
            Self::Rm(args) => remove(args, client).await,
            Self::Rollback(args) => rollback(args, client).await,
            Self::Run(args) => run(args, client).await,
            Self::Scale(args) => scale(args, client).await,
            Self::Stats(args) => stats(args, client).await,
            Self::Update(args) => update(*args, client).await,
        }
    }
}

async fn remove(args: RemoveArgs, client: &Client) -> Result<u8, Error> {
    let mut failures = Vec::new();
    for service in &args.services {
        let removed = client
            .delete(format!("/services/{service}"), "remove the service")
            .fetch_unless_empty()
            .await;
        match removed {
            Ok(response) => {
                let response: ServiceUpdateResponse = response.unwrap_or_default();
                for warning in &response.warnings {
                    note(warning);
                }
                print_line(service)?;
            }
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

async fn rollback(args: RollbackArgs, client: &Client) -> Result<u8, Error> {
    let service = fetch(client, &args.decision.service).await?;
    let options = UpdateOptions {
        rollback: true,
        keep_secrets: args.keep_secrets,
        ..UpdateOptions::default()
    };
    send(client, &service, &service.spec, options).await?;
    args.decision.watch(client, Goal::Rollback).await
}

async fn promote(args: DecisionArgs, client: &Client) -> Result<u8, Error> {
    services::promote(client, &fetch(client, &args.service).await?).await?;
    args.watch(client, Goal::Update).await
}

impl DecisionArgs {
    async fn watch(&self, client: &Client, goal: Goal) -> Result<u8, Error> {
        print_line(&self.service)?;
        if self.wait.detach {
            return Ok(EXIT_SUCCESS);
        }
        watch_for(client, &self.service, self.wait.quiet, goal).await
    }
}
