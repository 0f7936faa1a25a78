//! Chooses between this checkout's path and the place on a node at which an earlier release mounted it.
//!
//! A [`Holder`] describes that earlier mount. Its place is in another directory if the project was moved, or if each
//! deploy uses a fresh checkout.

use std::path::Path;

use shoal_syntax::label::{SNAPSHOT_BINDS, STANDBY};
use shoal_values::refusal::Refusal;

use crate::disk::Found;
use crate::facts::Input;
use crate::held_binds::{Holder, refuse_vanished};
use crate::intent::Meaning;

/// Which of the two directories the services mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    ThisCheckout,
    EarlierPlace,
}

/// Judges a path that services write to. It refuses rather than guess which of two directories has the data.
pub(super) fn judge_written(input: Input<'_>, path: &Path, holder: &Holder<'_>) -> Result<Verdict, Refusal> {
    if !is_on_client_node(input, holder) {
        let asks_for_this_node = input.intent.uses_checkout && input.swarm.client_node.is_some();
        return if asks_for_this_node {
            Err(refuse_other_node(input, holder))
        } else {
            Ok(Verdict::EarlierPlace)
        };
    }
    if input.intent.uses_checkout {
        return Ok(Verdict::ThisCheckout);
    }
    let in_checkout = input.disk.find(path);
    // The earlier place is known to have existed only if it, or a path below it, was mounted. If only a directory above
    // it was, the path may be new, and may well be missing.
    let had_data = holder.bind.path.starts_with(&holder.place);
    if is_same_directory(input, path, holder) {
        return if had_data && in_checkout == Found::Nothing {
            Err(refuse_vanished(path))
        } else {
            Ok(Verdict::ThisCheckout)
        };
    }
    // A fresh checkout for each deploy lacks the data, so `shoal up` goes on using the earlier place.
    if in_checkout.is_lacking() && input.intent.meaning == Meaning::Swarm {
        return Ok(Verdict::EarlierPlace);
    }
    match input.disk.find(&holder.place) {
        Found::Nothing if had_data && in_checkout == Found::Nothing => Err(refuse_vanished(&holder.place)),
        // The project was moved, or has stored nothing yet.
        Found::Nothing | Found::EmptyDirectory => Ok(Verdict::ThisCheckout),
        Found::HiddenFiles | Found::Directory | Found::TextFile | Found::OtherFile | Found::Socket => {
            Err(refuse_two_places(input, path, holder))
        }
    }
}

/// Judges a path that no service writes to now.
pub(super) fn judge_read_only(input: Input<'_>, path: &Path, holder: &Holder<'_>) -> Verdict {
    // A path that is missing or empty here is probably data that version control ignores, and that only the earlier
    // place has.
    let is_lacking = input.disk.find(path).is_lacking();
    let stays_in_earlier_place = if is_on_client_node(input, holder) {
        let is_other_checkout = !is_same_directory(input, path, holder);
        // Only `shoal up` without `--use-checkout` falls back to another checkout on the same node.
        let may_fall_back = input.intent.meaning == Meaning::Swarm && !input.intent.uses_checkout;
        is_other_checkout && is_lacking && may_fall_back
    } else {
        let belongs_to_node = holder.bind.is_writable || holder.bind.is_left_on_node;
        let cannot_be_sent = || input.disk.obstacle(path, &[]).is_some();
        belongs_to_node || is_lacking || cannot_be_sent()
    };
    if stays_in_earlier_place {
        Verdict::EarlierPlace
    } else {
        Verdict::ThisCheckout
    }
}

/// Returns whether the client's node has the earlier place. A bind without a node counts as being on every node.
fn is_on_client_node(input: Input<'_>, holder: &Holder<'_>) -> bool {
    let Some(client_node) = &input.swarm.client_node else {
        return false;
    };
    holder.bind.node.as_ref().is_none_or(|node| node == client_node)
}

/// Compares the two places with their symlinks followed, because two checkouts may link to one data directory.
fn is_same_directory(input: Input<'_>, path: &Path, holder: &Holder<'_>) -> bool {
    input.disk.resolve(path) == input.disk.resolve(&holder.place)
}

/// Refuses to choose between this checkout's path and an earlier checkout's that has data.
fn refuse_two_places(input: Input<'_>, path: &Path, holder: &Holder<'_>) -> Refusal {
    let stack = &input.stack.name;
    let earlier = holder.place.display();
    Refusal::new(
        format!(
            "stack {stack} keeps its data in {earlier}, but this checkout would mount {}",
            path.display()
        ),
        format!(
            "to go on with {earlier}, run the command in that checkout; to use this one's from now on, run `shoal compose down`, \
             copy the data if you need it, and add --use-checkout"
        ),
    )
}

/// Refuses `--use-checkout` for data on another node, and says how to change nodes.
fn refuse_other_node(input: Input<'_>, holder: &Holder<'_>) -> Refusal {
    let Input { stack, swarm, .. } = input;
    let node = holder.bind.node.as_deref().unwrap_or_default();
    let hostname = swarm.hostname(node);
    let homes = swarm
        .homes
        .iter()
        .filter(|home| home.node_id == node && !home.paths.is_empty());
    let mut commands = vec!["`shoal compose down`".to_owned()];
    commands.extend(homes.map(|home| format!("`shoal volume forget --home {} --node {hostname}`", home.service)));
    let is_of_stack = |name: &str| swarm.homes.iter().any(|home| home.service == name);
    let volume = swarm
        .volumes
        .iter()
        .find(|volume| volume.node_id == node && volume.current && is_of_stack(&volume.service));
    let fix = match volume {
        Some(volume) => format!(
            "the volume {} is there too; to change nodes with both, list the path in the label {SNAPSHOT_BINDS}, set \
             {STANDBY}=1m, and run `shoal service failover {}`",
            volume.name, volume.service
        ),
        None => format!(
            "to use this node's directory from now on, copy the data here, and run {}",
            commands.join(", then ")
        ),
    };
    Refusal::new(
        format!(
            "stack {} keeps its data in {} on {hostname}, and --use-checkout does not change a service's node",
            stack.name,
            holder.place.display()
        ),
        fix,
    )
}
