//! `shoal stack deploy`, and the part of it that `shoal up` shares.
//!
//! A *release* sends the whole stack to the managers in one request, and they record it as a numbered *revision*.
//! An *atomic* release is one that the managers revert if a service fails. A plain `stack deploy` is not atomic, and
//! falls back to one request for each object if the swarm cannot take a release.

use std::pin::pin;

use clap::Args;
use futures_util::{StreamExt, stream};
use shoal_api::types::{ReleaseOptions, Revision};
use shoal_client::Client;
use shoal_client::stacks::revisions_path;
use shoal_compose::{Dialect, Stack};
use shoal_console::error::{EXIT_SUCCESS, Error, Operation, daemon_text};
use shoal_console::follow::Follow;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::{note, print_line};
use shoal_plan::{Intent, Meaning, describe_homes};
use shoal_syntax::reason::ErrorCode;

use super::images::ImageFlags;
use super::load::FileFlags;
use super::members::StackObjects;
use super::name::name;
use super::prepare::{Preparation, Prepared};
use super::release::{self, ReleaseFlags, ReleaseKind};
use super::{manual_changes, one_by_one, remaining_problems, wait};
use crate::limits::CONCURRENT_WATCHES_MAX;
use crate::service::watch_without_progress;

#[derive(Args, Debug)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    files: FileFlags,
    /// Revert every changed service if one fails
    #[arg(long)]
    atomic: bool,
    /// Build the services that have a build key
    #[arg(long)]
    build: bool,
    #[command(flatten)]
    deploy: DeployFlags,
    /// The stack's name
    #[arg(value_name = "STACK", value_parser = name)]
    stack: String,
}

#[derive(Args, Debug, Default)]
pub(super) struct DeployFlags {
    /// Prune services that are no longer referenced
    #[arg(long, alias = "remove-orphans")]
    pub(super) prune: bool,
    #[command(flatten)]
    pub(super) images: ImageFlags,
    #[command(flatten)]
    pub(super) release: ReleaseFlags,
    #[arg(skip)]
    pub(super) intent: Intent,
    /// Also wait for the selected services that the release does not change.
    #[arg(skip)]
    pub(super) awaits_unchanged: bool,
    #[arg(skip)]
    pub(super) wait_timeout: Option<u32>,
}

pub(super) async fn deploy(args: DeployArgs, client: &Client) -> Result<u8, Error> {
    let dialect = if args.atomic {
        Dialect::AtomicStack
    } else {
        Dialect::Stack
    };
    let stack = args.files.load(&args.stack, dialect, args.build)?;
    let kind = if args.atomic {
        ReleaseKind::Atomic
    } else {
        ReleaseKind::Plain
    };
    args.deploy.run(client, &stack, kind).await
}

impl DeployFlags {
    /// Prepares the stack's release, sends it, and waits for it as the flags say.
    pub(super) async fn run(&self, client: &Client, stack: &Stack, kind: ReleaseKind) -> Result<u8, Error> {
        let options = self.release.options(client, kind, &self.intent.recreate).await?;
        let prepared = self.preparation(client).run(stack).await?;
        self.submit(client, stack, prepared, options).await
    }

    pub(super) fn preparation<'a>(&'a self, client: &'a Client) -> Preparation<'a> {
        Preparation {
            client,
            intent: &self.intent,
            images: &self.images,
            prune: self.prune,
            is_dry_run: self.release.dry_run,
            quiet: self.release.wait.quiet,
        }
    }

    /// Returns the release's final options. A command of `shoal compose` gets Compose's life cycle, unless a node is
    /// too old for it or a flag asks for a revert. Otherwise the options from the flags stay.
    fn adjust_options(&self, from_flags: ReleaseOptions, prepared: &Prepared) -> ReleaseOptions {
        let recreate = prepared.request.options.recreate.clone();
        let swarm = match &prepared.swarm {
            Some(swarm) if self.intent.meaning == Meaning::Compose => swarm,
            Some(_) | None => return ReleaseOptions { recreate, ..from_flags },
        };
        if !swarm.is_current() {
            note(&format!(
                "WARNING: services have a swarm's life cycle, and not Compose's, until you {}",
                swarm.upgrade_advice()
            ));
        }
        if swarm.is_current() && !self.release.asks_for_revert() {
            ReleaseOptions {
                compose: true,
                dry_run: from_flags.dry_run,
                recreate,
                ..ReleaseOptions::default()
            }
        } else {
            ReleaseOptions { recreate, ..from_flags }
        }
    }

    /// Sends a prepared release, and waits for it as the flags say.
    pub(super) async fn submit(
        &self,
        client: &Client,
        stack: &Stack,
        mut prepared: Prepared,
        options: ReleaseOptions,
    ) -> Result<u8, Error> {
        let flags = &self.release;
        let is_atomic = options.atomic;
        prepared.request.options = self.adjust_options(options, &prepared);
        let Prepared {
            request,
            known,
            swarm,
            orphans,
        } = prepared;
        let call = client
            .post(revisions_path(&stack.name), "release the stack")
            .json(&request);
        let response = call.fetch::<Revision>().await.map_err(Error::or_unsupported);
        if let Ok(revision) = &response {
            manual_changes::warn_if_undone(client, revision, self.intent.meaning).await;
        }
        if is_atomic || flags.dry_run {
            if !self.prune {
                self.report_orphans(&orphans);
            }
            let revision = response?;
            if !flags.wait.quiet
                && let Some(swarm) = swarm
            {
                for line in describe_homes(stack, &revision.homes, &swarm) {
                    note(&line);
                }
            }
            wait::within(self.wait_timeout, &stack.name, self.follow(client, revision)).await?;
            return Ok(EXIT_SUCCESS);
        }
        let names: Vec<String> = request
            .services
            .iter()
            .map(|service| service.spec.name.clone())
            .collect();
        // Only a release can run `pre_start` steps, so a stack that has any cannot be sent one object at a time.
        let needs_release = request.services.iter().any(|service| !service.pre_start.is_empty());
        let revision = match response {
            Ok(revision) => {
                announce(&revision, &names, &known)?;
                revision
            }
            Err(error) if cannot_take_release(&error) && !needs_release => {
                one_by_one::deploy(client, request, &known).await?;
                // There is no revision. One without services tells `converge` that every service already has its spec.
                Revision::default()
            }
            Err(error) => return Err(error),
        };
        if !flags.wait.detach {
            flags
                .with_timeout(&stack.name, converge(client, revision, names, flags.wait.quiet))
                .await?;
        }
        Ok(EXIT_SUCCESS)
    }

    fn report_orphans(&self, orphans: &[String]) {
        let prune_flag = match self.intent.meaning {
            Meaning::Compose => "--remove-orphans",
            Meaning::Swarm => "--prune",
        };
        for orphan in orphans {
            note(&format!(
                "Service {orphan} is not in the files; {prune_flag} removes it"
            ));
        }
    }

    /// Watches the release, and then waits for the unchanged services if the flags ask for that.
    async fn follow(&self, client: &Client, revision: Revision) -> Result<(), Error> {
        let stack = revision.stack.clone();
        let changed = revision.services.iter().map(|service| service.name.clone()).collect();
        self.release.follow(client, revision).await?;
        if self.release.dry_run {
            return Ok(());
        }
        if self.awaits_unchanged
            && let Some(names) = &self.intent.selected
        {
            wait::until_running(client, &stack, names).await?;
        }
        remaining_problems::warn(client, &stack, &changed).await;
        Ok(())
    }
}

/// Returns whether the error shows that the swarm cannot take a whole release, although it may take its objects one by
/// one. That holds for dockerd, for older managers, and for a stack beyond the size limits.
fn cannot_take_release(error: &Error) -> bool {
    match error {
        Error::Api {
            code: Some(ErrorCode::ReleasesUnsupported | ErrorCode::TooLarge),
            ..
        } => true,
        // A proxy in front of the socket may allow only Docker's routes.
        Error::Unsupported { .. } | Error::Api { status: 403 | 404, .. } => true,
        _ => false,
    }
}

/// Prints the lines of `docker stack deploy`.
fn announce(revision: &Revision, names: &[String], known: &StackObjects) -> Result<(), Error> {
    for removed in revision.services.iter().filter(|service| service.action == "remove") {
        print_line(&format!("Removing service {}", removed.name))?;
    }
    for line in revision.actions.iter().filter(|line| daemon_text::is_creation(line)) {
        print_line(line)?;
    }
    for name in names {
        one_by_one::announce(name, known)?;
    }
    for warning in &revision.warnings {
        note(warning);
    }
    Ok(())
}

/// Waits until the named services have converged. The managers apply a release in the order of the dependencies, so
/// each service is watched only once it has its new spec.
async fn converge(client: &Client, mut revision: Revision, mut names: Vec<String>, quiet: bool) -> Result<(), Error> {
    let stack = revision.stack.clone();
    let mut follow = Follow::new(Operation::Release { stack }, Screen::on_stderr(quiet))?;
    while !names.is_empty() {
        if !revision.services.is_empty() {
            revision = follow.fetch(|| release::refresh(client, &revision)).await?;
        }
        let waiting: Vec<_> = revision.services.iter().filter(|service| !service.applied).collect();
        if !waiting.is_empty() && !revision.state.is_active() {
            drop(follow);
            return Err(release::failure(client, &revision).await);
        }
        let lines: Vec<Line> = waiting
            .iter()
            .map(|service| Line::new(&service.name, &service.status))
            .collect();
        follow.screen.replace(&lines)?;
        let applied: Vec<String> = names
            .extract_if(.., |name| !waiting.iter().any(|service| service.name == *name))
            .collect();
        if applied.is_empty() {
            follow.pause().await?;
            continue;
        }
        follow.screen.replace(&[])?;
        watch_all(client, &applied, quiet).await?;
    }
    Ok(())
}

/// Waits for each service to converge and reports it. Ctrl-C stops the watch but not the operation.
async fn watch_all(client: &Client, services: &[String], quiet: bool) -> Result<(), Error> {
    let watches = services
        .iter()
        .map(async |name| watch_without_progress(client, name, quiet).await.map(|_| name));
    let mut watches = pin!(stream::iter(watches).buffer_unordered(CONCURRENT_WATCHES_MAX));
    let mut failures = Vec::new();
    while let Some(outcome) = watches.next().await {
        match outcome {
            Ok(name) if !quiet => print_line(&format!("Service {name} converged"))?,
            Ok(_) => {}
            Err(interrupted @ Error::Interrupted(_)) => return Err(interrupted),
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures)
}
