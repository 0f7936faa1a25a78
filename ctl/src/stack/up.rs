//! `shoal up`, and the flags that `shoal compose up` shares with it: release a project, or some of its services.

use clap::Args;
use shoal_client::Client;
use shoal_compose::Stack;
use shoal_console::error::Error;
use shoal_plan::{Builds, Names, Recreate};

use super::deploy::DeployFlags;
use super::project::ProjectFlags;
use super::release::ReleaseKind;
use super::select;

#[derive(Args, Debug)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(flatten)]
    selection: SelectionFlags,
    /// Do not release the dependencies of the named services
    #[arg(long)]
    no_deps: bool,
    /// Wait until every service is running and healthy, even with --detach
    #[arg(long)]
    wait: bool,
    /// Stop waiting and fail after this many seconds; the release continues
    #[arg(long, value_name = "int")]
    wait_timeout: Option<u32>,
    #[command(flatten)]
    deploy: DeployFlags,
}

/// Says which services to release, and from what.
#[derive(Args, Debug, Default)]
pub(super) struct SelectionFlags {
    /// Build nothing: use each service's image key, or the image of its last build
    #[arg(long)]
    no_build: bool,
    /// Build the images; `up` does that anyway, except for those that `shoal compose build --build-arg` has made
    #[arg(long)]
    build: bool,
    /// Print no progress of pulls; this is the default
    #[arg(long = "quiet-pull", hide = true)]
    _quiet_pull: bool,
    /// Replace the tasks of the named services, or of all, even if nothing has changed
    #[arg(long)]
    pub(super) force_recreate: bool,
    /// Mount this checkout's paths, although the swarm has data for them in another place
    #[arg(long)]
    use_checkout: bool,
    /// Release only these services and their dependencies, and leave the others as they are
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
}

/// A project, and the services of it that a command is for.
pub(super) struct Selection {
    pub(super) stack: Stack,
    /// Those that the command names, or all if it names none.
    pub(super) named: Names,
    /// The named services with their dependencies.
    pub(super) selected: Names,
}

impl SelectionFlags {
    pub(super) fn of_services(services: Vec<String>) -> Self {
        Self {
            services,
            ..Self::default()
        }
    }

    /// Loads the project, selects its services, and records the selection and these flags in `deploy.intent`.
    pub(super) fn load(
        &self,
        project: &ProjectFlags,
        skips_dependencies: bool,
        deploy: &mut DeployFlags,
    ) -> Result<Selection, Error> {
        let stack = project.load(&self.services, !self.no_build)?;
        let named = select::named(&stack, &self.services)?;
        let mut selected = named.clone();
        if !skips_dependencies {
            select::add_dependencies(&stack, &mut selected);
        }
        if self.force_recreate {
            deploy.intent.recreate = Recreate::Forced(named.clone());
        }
        deploy.intent.selected = Some(selected.clone());
        if self.build {
            deploy.intent.builds = Builds::All;
        }
        deploy.intent.uses_checkout = self.use_checkout;
        Ok(Selection { stack, named, selected })
    }
}

pub(crate) async fn up(args: UpArgs, client: &Client) -> Result<u8, Error> {
    let mut deploy = args.deploy;
    let selection = args.selection.load(&args.project, args.no_deps, &mut deploy)?;
    // Together with `--detach` or `--wait-timeout`, `--wait` returns as soon as the services are ready. Otherwise the
    // command also waits out the period in which the managers watch for failures.
    let returns_early = deploy.release.wait.detach || args.wait_timeout.is_some();
    if args.wait && returns_early {
        deploy.release.wait.detach = false;
        deploy.release.until_ready = true;
    }
    if deploy.release.wait.detach && args.wait_timeout.is_some() {
        return Err(Error::usage(
            "--wait-timeout has no effect with only --detach",
            "add --wait",
        ));
    }
    args.project.check_link_target(client, &selection.stack).await?;
    deploy.awaits_unchanged = args.wait;
    deploy.wait_timeout = args.wait_timeout;
    deploy.run(client, &selection.stack, ReleaseKind::Atomic).await
}
