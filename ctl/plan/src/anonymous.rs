//! Gives each slot a named volume in place of an anonymous one, so that its data survives updates, as in Compose.
//!
//! The name depends on the service, the target and a generation. A new generation stands for a new anonymous volume.

use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, MountType, ReleaseRequest, ServiceSpec, TaskState};
use shoal_compose::{STACK_LABEL, StackService};
use shoal_syntax::label::{self, ANONYMOUS, AUTOSCALE, CANARY, SNAPSHOT_SKIP, WAIT_FOR_VOLUMES};
use shoal_values::refusal::Refusal;

use crate::directory::{name_for, normalize};
use crate::facts::Input;
use crate::intent::{Meaning, Names};
use crate::select;
use crate::spec::{container_mut, mounts, stop_first, target_path, targets, volume_label};

/// The end of each volume's name, which its node replaces with the slot's number.
const SLOT: &str = "{{.Task.Slot}}";

/// Replaces the service's anonymous volumes with named ones, and returns notes for the user.
///
/// `written` is the service in the files. `image_volumes` has the image's `VOLUME` paths, if they are known.
pub(crate) fn name_volumes(
    spec: &mut ServiceSpec,
    written: &StackService,
    image_volumes: Option<&Vec<String>>,
    input: Input<'_>,
) -> Vec<String> {
    let deployed_mounts = input.swarm.deployed(&spec.name).into_iter().flat_map(mounts);
    let deployed_volumes: Vec<&Mount> = deployed_mounts
        .filter(|mount| volume_label(mount, ANONYMOUS).is_some())
        .collect();
    let deployed_targets: Vec<String> = deployed_volumes.iter().map(|mount| mount.target.clone()).collect();
    if let Some(label) = label_without_fixed_slots(spec) {
        let service = &spec.name;
        return deployed_targets
            .iter()
            .map(|target| {
                format!("WARNING: with {label}, each task of {service} starts with an empty volume at {target}")
            })
            .collect();
    }
    // These paths stay anonymous: the file says that they hold nothing worth keeping, and a snapshot cannot skip a
    // named volume.
    let skipped: Vec<PathBuf> = label::entries(&spec.labels, SNAPSHOT_SKIP)
        .into_iter()
        .map(PathBuf::from)
        .collect();
    // If the image's paths are unknown, the service keeps the anonymous volumes that it is deployed with.
    add_image_volumes(spec, image_volumes.unwrap_or(&deployed_targets), &skipped);

    let service = spec.name.clone();
    let mut notes = Vec::new();
    let mut has_named_any = false;
    for mount in &mut container_mut(spec).mounts {
        let target = target_path(mount);
        if !is_nameable(mount) || skipped.contains(&target) {
            continue;
        }
        // If Compose would keep the earlier data, `check_replaced_volume` refuses instead.
        if let Some(name) = deployed_data_source(&service, &target, input)
            && !compose_reuses_volumes(&service, input)
        {
            notes.push(format!(
                "WARNING: {service} gets an anonymous volume at {} in place of {name}, which keeps its data",
                target.display()
            ));
        }
        let deployed_volume = deployed_volumes.iter().find(|deployed| target_path(deployed) == target);
        let current_name = deployed_volume.map(|deployed| deployed.source.as_str());
        mount.source = volume_name(&service, &target, current_name, input, &mut notes);
        let labels = &mut mount.volume_options.get_or_insert_default().labels;
        labels.insert(ANONYMOUS.to_owned(), "true".to_owned());
        labels.insert(STACK_LABEL.to_owned(), input.stack.name.clone());
        has_named_any = true;
    }
    if has_named_any {
        spec.labels
            .entry(WAIT_FOR_VOLUMES.to_owned())
            .or_insert("always".to_owned());
        stop_first(spec, written);
    }
    notes
}

/// Checks the anonymous volumes of a request to which [`crate::Plan::adapt`] has given its final mounts.
///
/// # Errors
/// Fails if a container of `shoal compose` would find other data in one than it would under Compose.
pub fn check_anonymous_volumes(input: Input<'_>, request: &ReleaseRequest) -> Result<(), Refusal> {
    if input.intent.meaning != Meaning::Compose {
        return Ok(());
    }
    for service in &request.services {
        for mount in mounts(&service.spec).filter(|mount| volume_label(mount, ANONYMOUS).is_some()) {
            check_replaced_volume(&service.spec.name, mount, input)?;
        }
        check_added_replicas(&service.spec, input)?;
    }
    Ok(())
}

/// Returns whether Docker Compose would mount the old container's volumes in the new one, wherever that has an
/// anonymous volume. It does so except for `run` and `--renew-anon-volumes`.
fn compose_reuses_volumes(service: &str, input: Input<'_>) -> bool {
    let intent = input.intent;
    intent.meaning == Meaning::Compose && intent.one_off.is_none() && !intent.renewed.contains(service)
}

/// Refuses an empty anonymous volume where Compose would keep the named one. Keeping it is not possible here: a
/// service's mount would also reach its new replicas, and a dependency that is started for a test.
fn check_replaced_volume(service: &str, mount: &Mount, input: Input<'_>) -> Result<(), Refusal> {
    let Some(name) = deployed_data_source(service, &target_path(mount), input) else {
        return Ok(());
    };
    if !compose_reuses_volumes(service, input) {
        return Ok(());
    }
    let key = select::key(&input.stack.name, service);
    Err(Refusal::new(
        format!(
            "service {key} would get an empty anonymous volume at {} in place of {name}",
            mount.target
        ),
        format!(
            "to keep the data, restore that mount in the Compose files; to start with all its anonymous volumes empty, run \
             `shoal compose up --detach --renew-anon-volumes {key}`"
        ),
    ))
}

/// Refuses to give a new replica the volumes of a removed one. All slots share one generation, so the new replica
/// cannot get other names while the rest keep theirs.
fn check_added_replicas(spec: &ServiceSpec, input: Input<'_>) -> Result<(), Refusal> {
    let swarm = input.swarm;
    let Some(deployed) = swarm.service(&spec.name) else {
        return Ok(());
    };
    let (Some(before), Some(after)) = (replicas(&deployed.spec), replicas(spec)) else {
        return Ok(());
    };
    let is_added = |slot: u64| {
        let mut tasks = swarm.tasks.iter().filter(|task| task.service_id == deployed.id);
        let has_task = tasks.any(|task| task.slot == slot && task.desired_state != TaskState::Remove);
        before < slot && slot <= after && !has_task
    };
    let mut removals = Names::new();
    let anonymous = mounts(spec).filter(|mount| volume_label(mount, ANONYMOUS).is_some());
    for prefix in anonymous.filter_map(|mount| mount.source.strip_suffix(SLOT)) {
        for record in swarm
            .volumes
            .iter()
            .filter(|record| !record.missing && !record.node_removed)
        {
            let slot = record.name.strip_prefix(prefix).and_then(|slot| slot.parse().ok());
            if slot.is_some_and(is_added) {
                removals.insert(format!(
                    "`shoal volume rm {}` on {}",
                    record.name,
                    swarm.hostname(&record.node_id)
                ));
            }
        }
    }
    if removals.is_empty() {
        return Ok(());
    }
    let name = &spec.name;
    let key = select::key(&input.stack.name, name);
    Err(Refusal::new(
        format!("a new replica of service {key} would get the anonymous volume of a removed one"),
        format!(
            "to use that data again, first run `shoal service scale {name}={after}`; to delete it, run {}",
            Vec::from_iter(removals).join(" and ")
        ),
    ))
}

fn replicas(spec: &ServiceSpec) -> Option<u64> {
    Some(spec.mode.replicated.as_ref()?.replicas.unwrap_or(1))
}

/// Returns the named volume or the writable host path that the deployed service mounts at the target.
fn deployed_data_source<'a>(service: &str, target: &Path, input: Input<'a>) -> Option<&'a str> {
    let mount = mounts(input.swarm.deployed(service)?).find(|mount| target_path(mount) == target)?;
    let is_named = mount.kind == Some(MountType::Volume) && !mount.source.is_empty();
    let is_written_path = mount.kind == Some(MountType::Bind) && !mount.read_only;
    let has_data = (is_named || is_written_path) && volume_label(mount, ANONYMOUS).is_none();
    has_data.then_some(mount.source.as_str())
}

/// Returns the service's label for canaries or autoscaling, if it has one. The tasks of such a service come and go in
/// any slot and on any node, so they cannot wait for their slot's volume, and their volumes stay anonymous.
fn label_without_fixed_slots(spec: &ServiceSpec) -> Option<&'static str> {
    [CANARY, AUTOSCALE]
        .into_iter()
        .find(|label| spec.labels.contains_key(*label))
}

/// Adds an anonymous volume at each of the image's `VOLUME` paths at which the service mounts nothing.
fn add_image_volumes(spec: &mut ServiceSpec, paths: &[String], skipped: &[PathBuf]) {
    let mut taken = targets(spec);
    taken.push(PathBuf::from("/"));
    for path in paths {
        let path = normalize(&Path::new("/").join(path));
        if !taken.contains(&path) && !skipped.contains(&path) {
            let target = path.display().to_string();
            container_mut(spec).mounts.push(Mount {
                kind: Some(MountType::Volume),
                target,
                ..Mount::default()
            });
            taken.push(path);
        }
    }
}

/// Returns whether the mount is an anonymous volume that gets a name: one that is writable and mounted as a whole.
fn is_nameable(mount: &Mount) -> bool {
    let is_anonymous = mount.kind == Some(MountType::Volume) && mount.source.is_empty();
    let has_subpath = mount
        .volume_options
        .as_ref()
        .is_some_and(|options| !options.subpath.is_empty());
    is_anonymous && !mount.read_only && !has_subpath
}

/// Returns the template for the volumes' names, `STEM[-gGENERATION]-SLOT`. `current` is the template that the deployed
/// service has.
fn volume_name(
    service: &str,
    target: &Path,
    current: Option<&str>,
    input: Input<'_>,
    notes: &mut Vec<String>,
) -> String {
    let is_renewed = input.intent.renewed.contains(service);
    if let Some(current) = current
        && !is_renewed
    {
        return current.to_owned();
    }
    let stem = name_for(&format!("{service}-"), &target.to_string_lossy(), "anonymous");
    let known = input
        .swarm
        .volumes
        .iter()
        .map(|record| record.name.as_str())
        .chain(current);
    let latest = known.filter_map(|name| generation_of(name, &stem)).max();
    // After `down`, `shoal up` returns to the data of the latest generation. Compose starts with an empty volume, so
    // `shoal compose` takes a new generation.
    let wants_new = is_renewed || input.intent.meaning == Meaning::Compose;
    let generation = match latest {
        Some(latest) if wants_new => {
            let earlier = with_generation(&stem, latest);
            notes.push(format!(
                "{service} gets a new anonymous volume at {}; the earlier data stays in {earlier}-1",
                target.display()
            ));
            latest.saturating_add(1)
        }
        Some(latest) => latest,
        None => 0,
    };
    format!("{}-{SLOT}", with_generation(&stem, generation))
}

fn with_generation(stem: &str, generation: u32) -> String {
    if generation == 0 {
        stem.to_owned()
    } else {
        format!("{stem}-g{generation}")
    }
}

/// Returns the generation in a name that [`volume_name`] has made from `stem`, or `None` for any other name.
fn generation_of(name: &str, stem: &str) -> Option<u32> {
    let suffix = name.strip_prefix(stem)?.strip_prefix('-')?;
    let Some(numbered) = suffix.strip_prefix('g') else {
        // The name of generation 0 has no `-gGENERATION`.
        return Some(0);
    };
    let (generation, _slot) = numbered.split_once('-')?;
    generation.parse().ok()
}
