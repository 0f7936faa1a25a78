//! Makes the request for a release: gathers the facts, asks the planner, builds the images and sends the files.
//!
//! Throughout, `stack` has all that the files define, `part` only the selected services, and `known` the stack's
//! objects in the swarm. *Edits* are local changes to mounted files of which the swarm has a copy. A *project* is a
//! stack of `shoal up` or `shoal compose`, as opposed to `stack deploy`. Only a project gets a plan.

mod tmpfs;

use std::collections::BTreeSet;

use shoal_api::types::{ReleaseOptions, ReleaseRequest, Service};
use shoal_client::Client;
use shoal_client::images::with_tag;
use shoal_client::stacks::revisions_path;
use shoal_compose::{Dialect, Stack};
use shoal_console::error::Error;
use shoal_plan::{
    Deployment, HOMES_VERSION, Input, Intent, Meaning, Names, Plan, Recreate, SwarmFacts, check_anonymous_volumes,
    check_old_swarm, check_predecessors, forbid_creation, let_complete, may_have_predecessors, one_off,
    protected_secrets, unedited_secrets,
};

use super::disk::LocalDisk;
use super::images::{ImageFlags, ImageVolumes, image};
use super::kept_images::{KeptImages, TaskBuild};
use super::members::StackObjects;
use super::transfer::Sender;
use super::warnings::warn_once;
use super::{adoption, builds, facts, manager_tags, networks, request, secrets, select};

/// A release that is ready to be sent, apart from its options.
#[derive(Default)]
pub(super) struct Prepared {
    pub(super) request: ReleaseRequest,
    pub(super) known: StackObjects,
    /// `None` unless the stack is a project, and every node can keep services with their data.
    pub(super) swarm: Option<SwarmFacts>,
    /// The deployed services that the files do not have.
    pub(super) orphans: Vec<String>,
}

/// How a command wants its release prepared.
#[derive(Clone, Copy)]
pub(super) struct Preparation<'a> {
    pub(super) client: &'a Client,
    pub(super) intent: &'a Intent,
    pub(super) images: &'a ImageFlags,
    pub(super) prune: bool,
    /// A dry run builds, creates and sends nothing.
    pub(super) is_dry_run: bool,
    pub(super) quiet: bool,
}

/// Whether the `VOLUME` paths of the images are looked up too. Only a project's plan needs them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VolumeLookup {
    Needed,
    Skipped,
}

impl Preparation<'_> {
    /// Prepares the release of the selected services. It changes no service, but it may build images and send files.
    pub(super) async fn run(self, stack: &Stack) -> Result<Prepared, Error> {
        let Self { client, intent, .. } = self;
        let mut stack = stack.clone();
        intent.apply_scale(&mut stack)?;
        let known = StackObjects::fetch(client, &stack.name).await?;
        if stack.dialect == Dialect::Project && known.services.is_empty() {
            adoption::check(client, &stack).await?;
        }
        let mut part = match &intent.selected {
            Some(names) => select::part(&stack, names),
            None => stack.clone(),
        };
        select::drop_absent_dependencies(&mut part, &stack, &known.services);
        let mut request = request::prepare(client, &part, &known).await?;
        // `keep` names the inactive services. `part` still has those whose images a selected service's build uses.
        request
            .services
            .retain(|service| !request.keep.contains(&service.spec.name));
        request.prune = self.prune;
        // A service that is left stopped does not need its jobs yet. The command that starts it runs them.
        if intent.leaves_stopped {
            request.rerun = false;
        }
        let orphans = known
            .orphans(&request)
            .map(|service| service.spec.name.clone())
            .collect();
        let mut prepared = Prepared {
            request,
            known,
            swarm: None,
            orphans,
        };
        if stack.dialect != Dialect::Project {
            self.complete_without_plan(&stack, &part, &mut prepared).await?;
            return Ok(prepared);
        }
        note_all(&tmpfs::check(
            &prepared.request,
            &prepared.known.services,
            intent.meaning,
        )?);
        let (swarm, _) = facts::gather(client, &stack, intent, prepared.known.services.clone()).await?;
        // A plan needs *homes*, which keep each service on the node that has its data. Old nodes do not support them.
        let has_homes = swarm.nodes_before(HOMES_VERSION).is_empty();
        networks::drop_static_addresses(&mut prepared.request, &prepared.known, !has_homes);
        if has_homes {
            self.complete_project(&stack, &part, &swarm, &mut prepared).await?;
            prepared.swarm = Some(swarm);
        } else {
            note_all(&check_old_swarm(&stack, &swarm)?);
            self.complete_without_plan(&stack, &part, &mut prepared).await?;
        }
        Ok(prepared)
    }

    /// Plans where the paths of a project live, and completes the request by that plan. `part` has the selected services.
    /// All refusals come before the edits are sent, because running services see those at once.
    async fn complete_project(
        self,
        stack: &Stack,
        part: &Stack,
        swarm: &SwarmFacts,
        prepared: &mut Prepared,
    ) -> Result<(), Error> {
        let Self {
            client,
            intent,
            is_dry_run,
            quiet,
            ..
        } = self;
        let disk = LocalDisk::of(stack);
        let input = Input {
            stack,
            intent,
            swarm,
            disk: &disk,
        };
        let deployment = Deployment::new(input);
        let plan = Plan::new(input, &deployment)?;

        // These checks need no image, so they can fail before any build.
        one_off::check_dependency_settings(input, &prepared.request, &prepared.known.networks)?;
        let mut other_copies = Vec::new();
        if swarm.is_current() && (plan.needs_other_stacks() || plan.has_immutable_paths()) {
            let others = facts::other_copies(client, &stack.name, swarm).await?;
            for warning in plan.check_other_stacks(&others)? {
                warn_once(&warning);
            }
            if plan.needs_other_stacks() {
                other_copies = others.readable;
            }
        }
        secrets::omit(&mut prepared.request, &unedited_secrets(input));
        let protected = protected_secrets(input, self.prune);
        secrets::check_unchanged(client, &stack.name, &prepared.request, &protected).await?;

        let volumes = self.pin_images(stack, part, prepared, VolumeLookup::Needed).await?;
        let is_compose_up = intent.meaning == Meaning::Compose && intent.one_off.is_none();
        if is_compose_up && !is_dry_run {
            self.images
                .check_replacements(client, &prepared.request, &prepared.known)
                .await?;
        }

        // Find the edits, upload the files that no running service sees yet, and write the plan into the request.
        let sender = Sender {
            other_copies: &other_copies,
            client,
            swarm,
            disk: &disk,
            is_dry_run,
        };
        let edits = sender.compare(&plan.transfers.copies).await?;
        for pending in &edits {
            plan.check_one_off_edits(pending.update, &pending.outcome.edits)?;
        }
        note_all(&plan.describe(quiet));
        let mut images = sender.send_files(&plan.transfers, &mut prepared.request).await?;
        images.volumes = volumes;
        note_all(&plan.adapt(&mut prepared.request, &images));

        // These checks need the final mounts and labels, which `adapt` has just set.
        check_anonymous_volumes(input, &prepared.request)?;
        check_against_deployed(client, input, &prepared.request).await?;

        secrets::add_edited(client, &mut prepared.request, deployment.edited_secrets(input)).await?;
        for pending in &edits {
            plan.restart_for_edits(&mut prepared.request, &pending.update.volume, &pending.outcome.edits);
        }

        // The request is complete. Check it, record which directory its paths belong to, and send the edits.
        let has_edits = edits.iter().any(|pending| !pending.outcome.edits.is_empty());
        if has_edits && !is_dry_run {
            check_release(client, &stack.name, &prepared.request).await?;
        }
        let can_claim = swarm.stores_claims() && !stack.binds.is_empty() && !is_dry_run;
        if can_claim && let Some(claims) = plan.new_claims() {
            facts::store_claims(client, &stack.name, &claims).await?;
        }
        if !is_dry_run {
            note_all(&plan.describe_restarts());
        }
        // `run`, `start` and `restart` hide the release's progress. An edit overwrites a file, so they report it
        // anyway.
        let hides_release = intent.one_off.is_some() || !intent.started.is_empty();
        let must_report_edits = hides_release && !is_dry_run;
        sender.send_edits(edits, quiet && !must_report_edits).await
    }

    /// Completes the request with the mounts as the files give them, for `stack deploy` and for an old swarm.
    async fn complete_without_plan(self, stack: &Stack, part: &Stack, prepared: &mut Prepared) -> Result<(), Error> {
        self.pin_images(stack, part, prepared, VolumeLookup::Skipped).await?;
        let Prepared { request, known, .. } = prepared;
        for spec in request.services.iter_mut().map(|service| &mut service.spec) {
            forbid_creation(spec);
            if let Some(written) = part.services.iter().find(|written| written.spec.name == spec.name) {
                let deployed = known.service(&spec.name).map(|service| &service.spec);
                let_complete(spec, written, deployed, self.intent.meaning);
            }
        }
        if let Recreate::Forced(names) = &self.intent.recreate {
            request.options.recreate = names.iter().cloned().collect();
        }
        Ok(())
    }

    /// Builds the images of `part`, which has the selected services of `stack`, and pins each image to a digest.
    async fn pin_images(
        self,
        stack: &Stack,
        part: &Stack,
        prepared: &mut Prepared,
        volume_lookup: VolumeLookup,
    ) -> Result<ImageVolumes, Error> {
        if self.intent.meaning == Meaning::Swarm {
            return self.pin_swarm_images(stack, part, prepared, volume_lookup).await;
        }
        // `shoal compose` reuses some images. These steps follow the order of precedence in the module `kept_images`.
        let Self { client, intent, .. } = self;
        let Prepared { request, known, .. } = prepared;
        let with_volumes = volume_lookup == VolumeLookup::Needed;
        let kept_images = KeptImages {
            client,
            intent,
            flags: self.images,
            known,
            is_dry_run: self.is_dry_run,
            stack,
        };
        if !self.is_dry_run {
            kept_images.pull_requested(part, self.quiet).await?;
        }

        // The next three calls clear the `build` of some services in `part`, and the rest are built.
        let mut part = part.clone();
        let keeping_deployed = kept_images.keep_deployed(&mut part).await?;
        let mut pins = kept_images.skip_builds(&mut part).await?;
        let task_build = kept_images.take_default_build(&mut part).await?;
        pins.extend(builds::build(client, &part, self.is_dry_run, self.quiet).await?);

        // Pin the other images from the manager where that is allowed, and ask the registries for the rest.
        part.services
            .retain(|service| !keeping_deployed.contains(&service.spec.name));
        kept_images.pin_last_builds(&part, &mut pins).await?;
        kept_images.pin_without_registry(&part, &mut pins).await?;
        self.images.pin_present(client, &part, known, &mut pins).await?;
        let from_registry = self.images.names_to_ask(request, known, &pins, &keeping_deployed);
        let volumes = self
            .images
            .pin(client, request, known, pins, &keeping_deployed, with_volumes)
            .await?;
        if !self.is_dry_run {
            kept_images.record_versions(&part, request, &from_registry).await?;
        }
        kept_images.keep_equal_pins(request).await?;
        let task_has_new_code = match task_build {
            Some(build) => build_for_task(client, stack, &build, request).await?,
            None => false,
        };
        kept_images
            .warn_of_other_versions(request, &keeping_deployed, task_has_new_code)
            .await?;
        Ok(volumes)
    }

    /// Like [`Self::pin_images`], for any command but `shoal compose`. It skips no build.
    async fn pin_swarm_images(
        self,
        stack: &Stack,
        part: &Stack,
        prepared: &mut Prepared,
        volume_lookup: VolumeLookup,
    ) -> Result<ImageVolumes, Error> {
        let client = self.client;
        let Prepared { request, known, .. } = prepared;
        let with_volumes = volume_lookup == VolumeLookup::Needed;
        let mut pins = builds::build(client, part, self.is_dry_run, self.quiet).await?;
        self.images.pin_present(client, part, known, &mut pins).await?;
        let keeping_deployed = Names::new();
        let from_registry = self.images.names_to_ask(request, known, &pins, &keeping_deployed);
        let volumes = self
            .images
            .pin(client, request, known, pins, &keeping_deployed, with_volumes)
            .await?;
        if stack.dialect == Dialect::Project && !self.is_dry_run {
            update_manager_tags(client, request, &from_registry).await?;
        }
        Ok(volumes)
    }
}

/// Replaces the manager's earlier pulls with the request's versions, for the images named in `from_registry`.
async fn update_manager_tags(
    client: &Client,
    request: &ReleaseRequest,
    from_registry: &BTreeSet<String>,
) -> Result<(), Error> {
    for service in &request.services {
        if let Some((name, digest)) = image(&service.spec).split_once('@')
            && from_registry.contains(name)
        {
            manager_tags::update(client, name, digest).await?;
        }
    }
    Ok(())
}

/// Builds the image of a one-off task, and gives it to the task's template. Returns whether it differs from the last build.
async fn build_for_task(
    client: &Client,
    stack: &Stack,
    build: &TaskBuild,
    request: &mut ReleaseRequest,
) -> Result<bool, Error> {
    let mut pins = builds::build_untagged(client, stack, &build.template).await?;
    let mut specs = request.services.iter_mut().map(|service| &mut service.spec);
    let Some(spec) = specs.find(|spec| spec.name == build.template) else {
        return Ok(false);
    };
    let name = image(spec).split('@').next().unwrap_or_default();
    if let Some(pin) = pins.remove(&with_tag(name)) {
        pin.apply(spec);
    }
    Ok(build.last_build.as_ref().is_some_and(|id| !image(spec).ends_with(id)))
}

/// Warns or fails if a new service would run beside one that it replaces, which may be in another stack.
async fn check_against_deployed(client: &Client, input: Input<'_>, request: &ReleaseRequest) -> Result<(), Error> {
    let mut deployed: Vec<Service> = Vec::new();
    if may_have_predecessors(input, request) {
        deployed = client.get("/services", "list the services").fetch().await?;
    }
    note_all(&check_predecessors(input, request, &deployed)?);
    Ok(())
}

/// Fails if the managers would refuse the release. Running services see edits at once, so this comes before them.
async fn check_release(client: &Client, stack: &str, request: &ReleaseRequest) -> Result<(), Error> {
    if request.services.is_empty() {
        return Ok(());
    }
    let options = ReleaseOptions {
        dry_run: true,
        compose: true,
        ..request.options.clone()
    };
    let preview = ReleaseRequest {
        options,
        ..request.clone()
    };
    client
        .post(revisions_path(stack), "release the stack")
        .json(&preview)
        .done()
        .await
}

fn note_all(lines: &[String]) {
    for line in lines {
        warn_once(line);
    }
}
