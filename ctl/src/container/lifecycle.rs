//! `shoal stop`, `restart`, `kill`, `pause`, `unpause`, `wait` and `rm`. Each handles its containers concurrently,
//! prints one line for each in the order given, and continues after a failure.

use clap::Args;
use futures_util::{StreamExt, stream};
use shoal_api::types::ContainerWaitResponse;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_line;

use crate::limits::CONCURRENT_CONTAINERS_MAX;

#[derive(Args, Debug)]
pub(crate) struct Containers {
    /// Names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    pub(super) names: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct StopArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "string")]
    signal: Option<String>,
    /// Seconds to wait before killing the container (-1 = wait forever)
    #[arg(short, long, alias = "time", value_name = "int")]
    timeout: Option<i64>,
    #[command(flatten)]
    containers: Containers,
}

#[derive(Args, Debug)]
pub(crate) struct KillArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "string")]
    signal: Option<String>,
    #[command(flatten)]
    containers: Containers,
}

#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// Force the removal of a running container (uses SIGKILL), and ignore containers that do not exist
    #[arg(short, long)]
    force: bool,
    /// Remove anonymous volumes associated with the container
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    containers: Containers,
}

pub(super) async fn stop(args: StopArgs, client: &Client) -> Result<u8, Error> {
    args.containers
        .post(client, "stop", "stop the container", &args.query())
        .await
}

pub(super) async fn restart(args: StopArgs, client: &Client) -> Result<u8, Error> {
    args.containers
        .post(client, "restart", "restart the container", &args.query())
        .await
}

pub(super) async fn kill(args: KillArgs, client: &Client) -> Result<u8, Error> {
    args.containers
        .post(client, "kill", "kill the container", &[("signal", args.signal)])
        .await
}

pub(super) async fn wait(containers: Containers, client: &Client) -> Result<u8, Error> {
    let wait = async |name: &str| {
        let call = client.post(format!("/containers/{name}/wait"), "wait for the container");
        let exit: ContainerWaitResponse = call.fetch().await?;
        Ok(Some(exit.status_code.to_string()))
    };
    containers.each(wait).await
}

pub(super) async fn remove(args: RemoveArgs, client: &Client) -> Result<u8, Error> {
    let remove = async |name: &str| {
        let call = client.delete(
            format!("/containers/{}", name.trim_start_matches('/')),
            "remove the container",
        );
        match call
            .query_if("force", args.force.then_some("1"))
            .query_if("v", args.volumes.then_some("1"))
            .done()
            .await
        {
            Err(Error::Api { status: 404, .. }) if args.force => Ok(None),
            result => result.map(|()| Some(name.to_owned())),
        }
    };
    args.containers.each(remove).await
}

/// Treats 304 as success: the container was already in the requested state.
pub(super) fn unless_unchanged(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::Api { status: 304, .. }) => Ok(()),
        other => other,
    }
}

impl StopArgs {
    fn query(&self) -> [(&'static str, Option<String>); 2] {
        [
            ("signal", self.signal.clone()),
            ("t", self.timeout.map(|seconds| seconds.to_string())),
        ]
    }
}

impl Containers {
    /// Sends `POST /containers/NAME/OPERATION` for each container, and prints its name.
    pub(super) async fn post(
        &self,
        client: &Client,
        operation: &str,
        action: &'static str,
        query: &[(&str, Option<String>)],
    ) -> Result<u8, Error> {
        let post = async |name: &str| {
            let mut call = client.post(format!("/containers/{name}/{operation}"), action);
            for (key, value) in query {
                call = call.query_if(key, value.as_ref());
            }
            unless_unchanged(call.done().await).map(|()| Some(name.to_owned()))
        };
        self.each(post).await
    }

    /// Runs an operation for each container. The operation returns the line to print, if any.
    async fn each(&self, operation: impl AsyncFn(&str) -> Result<Option<String>, Error>) -> Result<u8, Error> {
        let mut results = stream::iter(&self.names)
            .map(|name| operation(name))
            .buffered(CONCURRENT_CONTAINERS_MAX);
        let mut failures = Vec::new();
        while let Some(result) = results.next().await {
            let printed = match result {
                Ok(Some(line)) => print_line(&line),
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = printed {
                failures.push(error);
            }
        }
        Error::all(failures).map(|()| EXIT_SUCCESS)
    }
}
