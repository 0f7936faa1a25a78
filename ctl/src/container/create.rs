//! `shoal create`: creates a container, and pulls its image if necessary. `run` starts the same way.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Args, ValueEnum};
use shoal_api::types::{ContainerCreateRequest, ContainerCreateResponse};
use shoal_client::Client;
use shoal_client::images::{pull_image, with_tag};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::screen::Screen;
use shoal_console::streams::{note, print_line};
use shoal_syntax::reason::ErrorCode;

use super::options::ContainerOptions;

// `-h` is the host name, as in Docker.
#[derive(Args, Debug)]
#[command(disable_help_flag = true, arg = Arg::new("help").long("help").action(ArgAction::Help).help("Print help"))]
pub(crate) struct ContainerCreateArgs {
    #[command(flatten)]
    pub(super) flags: CreateFlags,
    #[command(flatten)]
    pub(super) options: ContainerOptions,
}

/// The flags that are not part of the request's body.
#[derive(Args, Debug)]
pub(super) struct CreateFlags {
    /// Write the container ID to the file
    #[arg(long, value_name = "string")]
    cidfile: Option<PathBuf>,
    /// Assign a name to the container
    #[arg(long, value_name = "string")]
    name: Option<String>,
    /// Set platform if server is multi-platform capable
    #[arg(long, value_name = "string")]
    platform: Option<String>,
    /// When to pull the image ("always", "missing", "never")
    #[arg(long, value_name = "policy", default_value = "missing")]
    pull: PullPolicy,
    /// Suppress the pull output
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum PullPolicy {
    Always,
    Missing,
    Never,
}

pub(super) async fn create(args: ContainerCreateArgs, client: &Client) -> Result<u8, Error> {
    let detached = false;
    let request = args.options.into_request(detached, client.endpoint())?;
    print_line(&args.flags.create(&request, client).await?)?;
    Ok(EXIT_SUCCESS)
}

impl CreateFlags {
    /// Creates the container and returns its ID.
    pub(super) async fn create(&self, request: &ContainerCreateRequest, client: &Client) -> Result<String, Error> {
        let Some(path) = &self.cidfile else {
            return self.pull_and_create(request, client).await;
        };
        // Refuse to overwrite an existing file, because it may name a container that is still running.
        let mut file = File::create_new(path).map_err(Error::file("create the container ID file", path))?;
        let id = self
            .pull_and_create(request, client)
            .await
            .inspect_err(|_| drop(fs::remove_file(path)))?;
        file.write_all(id.as_bytes()).map_err(Error::file("write", path))?;
        Ok(id)
    }

    async fn pull_and_create(&self, request: &ContainerCreateRequest, client: &Client) -> Result<String, Error> {
        let image = &request.config.image;
        let pull = || pull_image(client, image, self.platform.as_deref(), Screen::on_stderr(self.quiet));
        let send = || {
            let call = client
                .post("/containers/create", "create the container")
                .query_if("name", self.name.as_ref());
            call.query_if("platform", self.platform.as_ref())
                .json(request)
                .fetch::<ContainerCreateResponse>()
        };
        if self.pull == PullPolicy::Always {
            pull().await?;
        }
        let created = match send().await {
            // Match the error code, because a missing network or container has the same status, 404.
            Err(Error::Api {
                code: Some(ErrorCode::NoSuchImage),
                ..
            }) if self.pull == PullPolicy::Missing => {
                if !self.quiet {
                    note(&format!("Unable to find image '{}' locally", with_tag(image)));
                }
                pull().await?;
                send().await?
            }
            result => result?,
        };
        for warning in &created.warnings {
            note(&format!("WARNING: {warning}"));
        }
        Ok(created.id)
    }
}
