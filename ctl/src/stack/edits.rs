//! Sends local edits of mounted files to the deployed services, or warns that they have not been sent.
//!
//! In Compose, a container sees such an edit at once. In a swarm, it may have only a copy of the file. This module is
//! for the commands that leave the services' definitions as they are, such as `start`, `restart` and `ps`.

use serde_json::Value;
use shoal_api::types::{ReleaseOptions, Revision, Service};
use shoal_client::Client;
use shoal_client::stacks::revisions_path;
use shoal_compose::{Dialect, Stack, declared_binds};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::edits::Comparison;
use shoal_plan::{Deployment, Input, Intent, Meaning, Names, Plan, SwarmFacts, Unsent, differs_from_deployed};
use tokio::time::timeout;

use super::deploy::DeployFlags;
use super::disk::LocalDisk;
use super::facts;
use super::files::base;
use super::members::stack_services;
use super::outline::Outline;
use super::prepare::Prepared;
use super::project::ProjectFlags;
use super::transfer::Sender;
use crate::limits::UNSENT_CHECK_TIMEOUT;
use crate::managers::managers_are_current;

/// Returns the project with its bind mounts but without its services, or `None` if there are no files.
pub(super) fn outline(project: &ProjectFlags) -> Result<Option<Stack>, Error> {
    let Some(Outline { document, .. }) = project.given_outline(&[], &["volumes"])? else {
        return Ok(None);
    };
    with_binds(project, &document).map(Some)
}

/// Where the edits for a stack's services come from.
enum Editable {
    /// The services have no files that could be edited.
    Nothing,
    /// The project, as [`outline`] returns it.
    Project(Box<Stack>),
    /// These services have a checkout's files, but the command has no Compose files of that checkout.
    UnknownCheckout(Names),
}

async fn find_editable(client: &Client, project: &ProjectFlags) -> Result<Editable, Error> {
    let mut project_without_mounts = None;
    if let Some(Outline { document, .. }) = project.given_outline(&[], &["volumes"])? {
        let stack = with_binds(project, &document)?;
        let has_secrets_or_configs = !document["secrets"].is_null() || !document["configs"].is_null();
        if !stack.binds.is_empty() || has_secrets_or_configs {
            return Ok(Editable::Project(Box::new(stack)));
        }
        project_without_mounts = Some(stack);
    }
    // The command's Compose files, if any, name nothing to send. `up` may have had others, so look at the services.
    let services = stack_services(client, &project.name()?).await?;
    let with_files: Names = services
        .iter()
        .filter(|service| Deployment::has_sent_files(&service.spec))
        .map(|service| service.spec.name.clone())
        .collect();
    if with_files.is_empty() {
        return Ok(Editable::Nothing);
    }
    if let Some(stack) = project_without_mounts {
        return Ok(Editable::Project(Box::new(stack)));
    }
    match deployed_from_here(client, project, services).await {
        Some(stack) => Ok(Editable::Project(Box::new(stack))),
        None => Ok(Editable::UnknownCheckout(with_files)),
    }
}

/// For `--project-name` without files: returns the project in the current directory, if the stack was deployed from it.
/// Its files may be unrelated, so an error in them does not fail the command.
async fn deployed_from_here(client: &Client, project: &ProjectFlags, services: Vec<Service>) -> Option<Stack> {
    let Outline { document, .. } = project.outline(&[], &["volumes"]).ok()??;
    let stack = with_binds(project, &document).ok()?;
    let swarm = SwarmFacts {
        services,
        claims: facts::claims(client, &stack.name).await.ok()?,
        ..SwarmFacts::default()
    };
    let binds = Deployment::deployed_binds(Input {
        stack: &stack,
        intent: &only_edits(),
        swarm: &swarm,
        disk: &LocalDisk::of(&stack),
    })?;
    Some(Stack { binds, ..stack })
}

/// Returns a stack that has the bind mounts of the merged files, and no services.
fn with_binds(project: &ProjectFlags, document: &Value) -> Result<Stack, Error> {
    let (name, files) = project.find()?;
    let directory = files.directory()?;
    let binds = declared_binds(document, &name, base(&directory));
    Ok(Stack {
        name,
        directory,
        dialect: Dialect::Project,
        binds,
        ..Stack::default()
    })
}

/// The intent of a command that redefines no service.
pub(super) fn only_edits() -> Intent {
    Intent {
        meaning: Meaning::Compose,
        selected: Some(Names::new()),
        ..Intent::default()
    }
}

/// Fails if [`send`] would, so that a command can find out before it stops anything.
pub(super) async fn check(client: &Client, project: &ProjectFlags, started: &Names) -> Result<(), Error> {
    let Editable::Project(stack) = find_editable(client, project).await? else {
        return Ok(());
    };
    let mut deploy = quiet_release(started);
    deploy.release.dry_run = true;
    let prepared = deploy.preparation(client).run(&stack).await?;
    if let Some(swarm) = &prepared.swarm {
        Deployment::check_containers_stay(&prepared.request, swarm)?;
        Deployment::check_restart(Input {
            stack: &stack,
            intent: &deploy.intent,
            swarm,
            disk: &LocalDisk::of(&stack),
        })?;
    }
    Ok(())
}

/// Returns the flags of a release that prints no progress, and only sends edits.
fn quiet_release(started: &Names) -> DeployFlags {
    let mut deploy = DeployFlags {
        intent: Intent {
            started: started.clone(),
            ..only_edits()
        },
        ..DeployFlags::default()
    };
    deploy.release.wait.quiet = true;
    deploy
}

/// Sends the edits before the services in `started` start.
pub(super) async fn send(client: &Client, project: &ProjectFlags, started: &Names) -> Result<(), Error> {
    let stack = match find_editable(client, project).await? {
        Editable::Project(stack) => *stack,
        Editable::Nothing => return Ok(()),
        Editable::UnknownCheckout(services) => {
            for service in services.intersection(started) {
                note(&format!(
                    "WARNING: {service} keeps the files that it was last sent; to send edits, name the project's Compose \
                     files with --file"
                ));
            }
            return Ok(());
        }
    };
    let deploy = quiet_release(started);
    let prepared = deploy.preparation(client).run(&stack).await?;
    if let Some(swarm) = &prepared.swarm {
        let input = Input {
            stack: &stack,
            intent: &deploy.intent,
            swarm,
            disk: &LocalDisk::of(&stack),
        };
        Deployment::check_containers_stay(&prepared.request, swarm)?;
        Deployment::check_start(input)?;
        warn_of_stale_files(input, started);
    }
    release_changes(client, &stack, deploy, prepared).await
}

/// Warns of the files that the `started` services keep, because this command cannot send their edits.
fn warn_of_stale_files(input: Input<'_>, started: &Names) {
    for warning in Deployment::warn_of_undeclared(input) {
        note(&warning);
    }
    for unsent in Deployment::unsent(input) {
        match unsent {
            Unsent::OtherCheckout { service } if started.contains(&service) => note(&format!(
                "WARNING: {service} keeps the files of another checkout; `shoal compose up` sends this checkout's"
            )),
            Unsent::UnrecordedSecrets { service } if started.contains(&service) => note(&format!(
                "WARNING: {service} keeps the secrets and configs of its last release; if you have edited their \
                 files, `shoal up` sends them"
            )),
            Unsent::OtherCheckout { .. }
            | Unsent::UnrecordedSecrets { .. }
            | Unsent::Edited { .. }
            | Unsent::Unknown { .. } => {}
        }
    }
}

/// Releases the services that differ from the deployed ones, and waits until they have started.
pub(super) async fn release_changes(
    client: &Client,
    stack: &Stack,
    mut deploy: DeployFlags,
    mut prepared: Prepared,
) -> Result<(), Error> {
    // Even a release that changes nothing would end the watch of one that is in progress.
    if !has_changes(client, stack, &prepared).await? {
        return Ok(());
    }
    prepared.request.rerun = false;
    prepared.orphans.clear();
    deploy.release.until_ready = true;
    deploy.release.keeps_failed = managers_are_current(client).await?;
    let options = deploy.release.atomic_options(client).await?;
    deploy.submit(client, stack, prepared, options).await.map(drop)
}

/// Returns whether the prepared release would change a service, or the content of a secret or config.
async fn has_changes(client: &Client, stack: &Stack, prepared: &Prepared) -> Result<bool, Error> {
    let Prepared { request, swarm, .. } = prepared;
    let differs = |spec| swarm.as_ref().is_none_or(|swarm| differs_from_deployed(spec, swarm));
    if request.services.iter().any(|service| differs(&service.spec)) || !request.options.recreate.is_empty() {
        return Ok(true);
    }
    let has_contents = !request.configs.is_empty() || !request.secrets.is_empty();
    if request.services.is_empty() || !has_contents {
        return Ok(false);
    }
    // Only the managers can compare the contents of secrets.
    let mut preview = request.clone();
    preview.options = ReleaseOptions {
        dry_run: true,
        ..ReleaseOptions::default()
    };
    let revision: Revision = client
        .post(revisions_path(&stack.name), "compare the files")
        .json(&preview)
        .fetch()
        .await?;
    Ok(!revision.actions.is_empty())
}

/// Warns of edits that the services do not see yet. It never fails, because the command's own job does not depend on it,
/// and the user may lack the right to compare.
pub(super) async fn warn(client: &Client, project: &ProjectFlags) {
    let Ok(outcome) = timeout(UNSENT_CHECK_TIMEOUT, find_unsent(client, project)).await else {
        return;
    };
    let unsent = outcome.unwrap_or_default();
    if !unsent.is_empty() {
        note(&format!(
            "WARNING: the services do not see the edits of {} yet; `shoal compose up --detach` sends them",
            unsent.join(", ")
        ));
    }
}

/// Returns the paths that have unsent edits, as texts for a message.
async fn find_unsent(client: &Client, project: &ProjectFlags) -> Result<Vec<String>, Error> {
    let Editable::Project(stack) = find_editable(client, project).await? else {
        return Ok(Vec::new());
    };
    let intent = only_edits();
    let services = stack_services(client, &stack.name).await?;
    let (swarm, _) = facts::gather(client, &stack, &intent, services).await?;
    let disk = LocalDisk::of(&stack);
    let input = Input {
        stack: &stack,
        intent: &intent,
        swarm: &swarm,
        disk: &disk,
    };
    let mut edited = Names::new();
    let mut without_fingerprints = Names::new();
    for unsent in Deployment::unsent(input) {
        match unsent {
            Unsent::Edited { path, .. } => {
                edited.insert(path.display().to_string());
            }
            Unsent::Unknown { service } => {
                without_fingerprints.insert(service);
            }
            Unsent::OtherCheckout { .. } | Unsent::UnrecordedSecrets { .. } => {}
        }
    }
    // Without a fingerprint, only the contents can show an edit. A plan to start those services includes their files.
    let needs_contents = !without_fingerprints.is_empty();
    let intent = Intent {
        started: without_fingerprints,
        ..only_edits()
    };
    let input = Input {
        intent: &intent,
        ..input
    };
    let deployment = Deployment::new(input);
    let plan = Plan::new(input, &deployment)?;
    for update in &plan.transfers.copies {
        let Some(record) = update.volume.on_nodes(&swarm).find_map(|copy| copy.record.as_ref()) else {
            continue;
        };
        let local = disk.local_files(update, record)?;
        let comparison = Comparison {
            directory: &disk.directory,
            update,
            record,
            local: &local,
        };
        let list = comparison.list(&comparison.edited_paths());
        if !list.is_empty() {
            edited.insert(list);
        }
    }
    if needs_contents && edited.is_empty() && contents_differ(client, &plan, &stack, &swarm).await? {
        edited.insert("the mounted files".to_owned());
    }
    Ok(edited.into_iter().collect())
}

/// Returns whether the read-only mounted files differ from the deployed ones. It finds out by a dry run of their
/// release.
async fn contents_differ(client: &Client, plan: &Plan<'_>, stack: &Stack, swarm: &SwarmFacts) -> Result<bool, Error> {
    let mut prepared = Prepared {
        swarm: Some(swarm.clone()),
        ..Prepared::default()
    };
    let sender = Sender {
        other_copies: &[],
        client,
        swarm,
        disk: &LocalDisk::of(stack),
        is_dry_run: true,
    };
    let images = sender.send_files(&plan.transfers, &mut prepared.request).await?;
    plan.adapt(&mut prepared.request, &images);
    has_changes(client, stack, &prepared).await
}
