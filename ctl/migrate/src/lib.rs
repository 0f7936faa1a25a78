//! Moves a Docker swarm, or a single Docker host, to Shoal on the same hosts.
//!
//! A [`Fleet`] has the logins, and `inventory` reads what Docker has. `groups`, `obstacles` and `translate` decide without
//! I/O, and a [`Migration`] has the result. It forms the swarm, which `objects`, `secrets` and `images` fill. `cutover` then
//! moves the groups by the decisions of `step`, and `state` stores where each one is. [`Finish`] ends Docker.

mod admission;
mod cutover;
mod finish;
mod fleet;
mod groups;
mod images;
mod inventory;
mod limits;
mod objects;
mod obstacles;
mod options;
mod plan;
mod secrets;
mod settings;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod translate;

pub use cutover::{GroupStatus, NO_MIGRATION, revert, status};
pub use finish::{Finish, LeftVolumes};
pub use fleet::Fleet;
pub use options::{Purpose, StartOptions};
pub use plan::Migration;
