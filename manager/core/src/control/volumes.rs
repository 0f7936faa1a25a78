//! Applies user requests and CSI plugin results to cluster volumes.

use shoal_proto::model::{
    Availability, ControlError, ControlReply, PublicationState, Version, Volume, VolumeId, VolumeOutcome, VolumeSpec,
};

use crate::ObjectKey;
use crate::admission::{check_volume, check_volume_removal};
use crate::lookup::find_volume;
use crate::names::truncate_middle;
use crate::objects::check_version;
use crate::random::Random;
use crate::store::PendingState;

pub(super) fn create(
    pending_state: &mut PendingState,
    random: &mut Random,
    spec: VolumeSpec,
) -> Result<ControlReply, ControlError> {
    check_volume(pending_state.tables(), &spec)?;
    let name = spec.name.clone();
    pending_state.put(Volume::new(random.id(), spec));
    let stored = find_volume(pending_state.tables(), &name)?;
    Ok(ControlReply::Volume(Box::new(Volume::clone(stored))))
}

pub(super) fn update(
    pending_state: &mut PendingState,
    reference: &str,
    version: Version,
    availability: Availability,
) -> Result<ControlReply, ControlError> {
    let id = find_volume(pending_state.tables(), reference)?.id;
    check_version(pending_state, ObjectKey::Volume(id), version)?;
    pending_state.change(id, |volume| volume.spec.availability = availability);
    Ok(ControlReply::Done)
}

pub(super) fn remove(
    pending_state: &mut PendingState,
    reference: &str,
    force: bool,
) -> Result<ControlReply, ControlError> {
    let volume = find_volume(pending_state.tables(), reference)?;
    check_volume_removal(pending_state.tables(), volume)?;
    let id = volume.id;
    // The plugin has nothing to delete if it refused to create the volume. Otherwise the volume stays in the store,
    // marked as removed, until the plugin has deleted it.
    let was_rejected = !volume.may_exist && !volume.error.is_empty();
    if force || was_rejected {
        pending_state.remove(ObjectKey::Volume(id));
    } else {
        pending_state.change(id, |volume| volume.removed = true);
    }
    Ok(ControlReply::Done)
}

/// Records a plugin's result. A result that no longer matches the desired state is ignored; the next controller
/// operation corrects it.
pub(super) fn report(pending_state: &mut PendingState, id: VolumeId, outcome: VolumeOutcome) {
    let Some(mut volume) = pending_state.tables().volume(id).map(|volume| Volume::clone(volume)) else {
        return;
    };
    volume.error.clear();
    volume.may_exist |= !matches!(outcome, VolumeOutcome::Rejected(_));
    match outcome {
        VolumeOutcome::Created(info) => volume.info = Some(info),
        VolumeOutcome::Published { node, context } => {
            if let Some(publication) = volume.publications.get_mut(&node)
                && publication.state == PublicationState::PendingPublish
            {
                publication.state = PublicationState::Published;
                publication.context = context;
            }
        }
        VolumeOutcome::Unpublished { node } => {
            let state = volume.publications.get(&node).map(|publication| publication.state);
            if state == Some(PublicationState::PendingUnpublish) {
                volume.publications.remove(&node);
            }
        }
        VolumeOutcome::Failed(reason) => volume.error = truncate_middle(reason),
        VolumeOutcome::Rejected(reason) => {
            if volume.removed && !volume.may_exist {
                // The plugin never created the volume, so it has nothing to delete.
                return pending_state.remove(ObjectKey::Volume(id));
            }
            volume.error = truncate_middle(reason);
        }
        VolumeOutcome::Deleted => return pending_state.remove(ObjectKey::Volume(id)),
    }
    pending_state.put(volume);
}
