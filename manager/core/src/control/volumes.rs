//! Cluster volumes as people change them, and as their plugins do.

use shoal_proto::model::{
    Availability, ControlError, ControlReply, PublicationState, Version, Volume, VolumeId, VolumeOutcome, VolumeSpec,
};

use super::lookup::find_volume;
use super::objects::check_version;
use crate::ObjectKey;
use crate::admit::{brief, check_volume, check_volume_removal};
use crate::random::Random;
use crate::store::Draft;

pub(super) fn create(draft: &mut Draft, random: &mut Random, spec: VolumeSpec) -> Result<ControlReply, ControlError> {
    check_volume(draft.tables(), &spec)?;
    let name = spec.name.clone();
    draft.put_volume(Volume::new(random.id(), spec));
    Ok(ControlReply::Volume(Box::new(Volume::clone(find_volume(draft.tables(), &name)?))))
}

pub(super) fn update(
    draft: &mut Draft,
    reference: &str,
    version: Version,
    availability: Availability,
) -> Result<ControlReply, ControlError> {
    let id = find_volume(draft.tables(), reference)?.id;
    check_version(draft, ObjectKey::Volume(id), version)?;
    draft.change_volume(id, |volume| volume.spec.availability = availability);
    Ok(ControlReply::Done)
}

pub(super) fn remove(draft: &mut Draft, reference: &str, force: bool) -> Result<ControlReply, ControlError> {
    let volume = find_volume(draft.tables(), reference)?;
    check_volume_removal(draft.tables(), volume)?;
    let (id, was_refused) = (volume.id, !volume.may_exist && !volume.error.is_empty());
    if force || was_refused {
        draft.remove(ObjectKey::Volume(id));
    } else {
        draft.change_volume(id, |volume| volume.removed = true);
    }
    Ok(ControlReply::Done)
}

/// Notes what a plugin has done, unless something else is wanted by now: that is ordered next.
pub(super) fn report(draft: &mut Draft, id: VolumeId, outcome: VolumeOutcome) {
    let Some(mut volume) = draft.tables().volume(id).map(|volume| Volume::clone(volume)) else { return };
    volume.error.clear();
    volume.may_exist |= !matches!(outcome, VolumeOutcome::Refused(_));
    match outcome {
        VolumeOutcome::Created(info) => volume.info = Some(info),
        VolumeOutcome::Published { node, context } => {
            if let Some(it) =
                volume.publications.get_mut(&node).filter(|it| it.state == PublicationState::PendingPublish)
            {
                (it.state, it.context) = (PublicationState::Published, context);
            }
        }
        VolumeOutcome::Unpublished { node } => {
            volume.publications.retain(|at, it| (*at, it.state) != (node, PublicationState::PendingUnpublish));
        }
        VolumeOutcome::Failed(why) => volume.error = brief(why),
        VolumeOutcome::Refused(why) if volume.may_exist || !volume.removed => volume.error = brief(why),
        VolumeOutcome::Deleted | VolumeOutcome::Refused(_) => return draft.remove(ObjectKey::Volume(id)),
    }
    draft.put_volume(volume);
}
