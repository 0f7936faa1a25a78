//! `shoal up` and `shoal compose up`: release a project, or some of its services.

use clap::Args;
use shoal_plan::{Meaning, Recreate};

use super::deploy::DeployFlags;
use super::managers::managers_are_current;
use super::project::ProjectFlags;
use super::select;
use crate::error::Error;
use crate::transport::Client;

#[derive(Args, Debug)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(flatten)]
    flags: UpFlags,
}

#[derive(Args, Debug)]
pub(crate) struct UpFlags {
    /// Use each service's image key, and build nothing
    #[arg(long)]
    no_build: bool,
    /// Build the images; this is the default
    #[arg(long = "build")]
    _build: bool,
    /// Print no progress of pulls; this is the default
    #[arg(long = "quiet-pull", hide = true)]
    _quiet_pull: bool,
    /// Do not release the dependencies of the named services
    #[arg(long)]
    no_deps: bool,
    /// Replace the tasks of the named services, or of all, even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Wait until every service is running and healthy, even with --detach
    #[arg(long)]
    wait: bool,
    /// Stop waiting and fail after this many seconds; the release continues
    #[arg(long, value_name = "int")]
    wait_timeout: Option<u32>,
    #[command(flatten)]
    deploy: DeployFlags,
    /// Release only these services and their dependencies, and leave the others as they are
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(crate) async fn up(args: UpArgs, client: &Client) -> Result<u8, Error> {
    args.flags.run(&args.project, client).await
}

impl UpFlags {
    /// As in Compose, the services have started when this returns, and a failed first release stays.
    pub(super) async fn run_as_compose(mut self, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
        self.deploy.release.wait.detach |= self.wait;
        self.wait = true;
        self.deploy.release.keeps_failed = managers_are_current(client).await?;
        self.deploy.intent.meaning = Meaning::Compose;
        self.run(project, client).await
    }

    async fn run(self, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
        let mut stack = project.load(&self.services, !self.no_build)?;
        stack.has_compose_defaults = self.deploy.intent.meaning == Meaning::Compose;
        let mut names = select::named(&stack, &self.services)?;
        let mut deploy = self.deploy;
        if self.force_recreate {
            deploy.intent.recreate = Recreate::Forced(names.clone());
        }
        if !self.no_deps {
            select::add_dependencies(&stack, &mut names);
        }
        if self.wait && (deploy.release.wait.detach || self.wait_timeout.is_some()) {
            deploy.release.wait.detach = false;
            deploy.release.until_ready = true;
        }
        if deploy.release.wait.detach && self.wait_timeout.is_some() {
            return Err(Error::usage("--wait-timeout has no effect with only --detach", "add --wait"));
        }
        deploy.intent.selected = Some(names);
        deploy.awaits_unchanged = self.wait;
        deploy.wait_timeout = self.wait_timeout;
        deploy.run(client, &stack, true).await
    }
}
