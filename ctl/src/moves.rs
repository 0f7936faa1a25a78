//! `shoal move`, and the commands that start moves. `watch` follows moves to their outcome.

mod command;
mod list;
mod watch;

pub(crate) use command::{ContainerMoveArgs, MoveCommand, ServiceMoveArgs, move_container, move_task};
pub(crate) use watch::follow;
