//! Turns a project and the swarm's facts into a release. It does no I/O.
//!
//! A command gathers the [`SwarmFacts`], and then the answers to the [`Questions`] that they raise. [`Plan::new`] decides
//! where each path of the project lives, or refuses. The command carries out the plan's transfers, with [`edits`] for the
//! paths that the swarm already has. [`Plan::adapt`] then gives the release's services their mounts and labels.
//!
//! Invariant: a path names one directory, whichever services mount it. Data that the swarm holds for a path stays where
//! it is, unless the user says otherwise.
//!
//! The modules use these terms:
//!
//! - A *checkout* is a project's directory on one machine. Several checkouts may deploy the same stack.
//! - A *project path* is the source of a bind mount that belongs to the checkout. Any other source is a *host path*.
//! - A *copy* is a volume that stands in for project paths. Its *record* says which files were last sent to it.
//! - A service's *home* is the node that has its state, and on which the managers keep it.

mod anonymous;
mod claims;
mod container_names;
mod copies;
mod directory;
mod disk;
pub mod down;
pub mod edits;
mod facts;
mod git;
mod held_binds;
mod homes;
mod host_paths;
mod image_time;
mod intent;
mod life_cycle;
mod limits;
mod manual_changes;
mod marks;
mod mounts;
mod moved_paths;
mod named_paths;
mod notes;
mod old_swarm;
pub mod one_off;
mod origins;
mod other_stacks;
mod path_kinds;
mod paths;
mod plan;
mod ports;
mod questions;
mod secret_files;
pub mod select;
mod sent_label;
mod sent_paths;
mod sent_record;
mod spec;
mod successors;
mod transfers;
mod uses;

pub use anonymous::check_anonymous_volumes;
pub use claims::Claim;
pub use copies::{CopyVolume, TOP, stack_of_copy};
pub use directory::{Directory, normalize};
pub use disk::{Disk, FileInfo, Found};
pub use facts::{CopyOnNode, HOMES_VERSION, Input, SwarmFacts};
pub use image_time::image_deployed_at;
pub use intent::{Builds, ImageUpdates, Intent, Meaning, Names, Recreate};
pub use life_cycle::{keep_mode, let_complete};
pub use manual_changes::{undone_changes, undone_stops};
pub use named_paths::NamedPaths;
pub use old_swarm::{check_old_swarm, forbid_creation};
pub use other_stacks::{OtherCopies, OtherCopy, UnreachableCopy};
pub use plan::{Plan, check_namesake};
pub use ports::describe_homes;
pub use questions::Questions;
pub use secret_files::{EditedSecret, SecretName, protected_secrets, unedited_secrets};
pub use sent_paths::{Deployment, Unsent, differs_from_deployed};
pub use sent_record::{FileRecord, MountedPath, Reconciled, SentRecord, Version};
pub use shoal_values::refusal::Refusal;
pub use successors::{check_predecessors, may_have_predecessors};
pub use transfers::{CopyUpdate, Images, ImmutableTree, InlineFile, Transfers};

#[cfg(test)]
mod tests;
