//! What concerns the daemon as a whole: its version and state, its events, and objects of any kind.

mod command;
mod dial_stdio;
mod events;
mod format;
mod info;
mod inspect;
mod version;

pub(crate) use command::SystemCommand;
pub(crate) use dial_stdio::dial_stdio;
pub(crate) use events::EventsArgs;
pub(crate) use format::FormatArgs;
pub(crate) use inspect::InspectArgs;
pub(crate) use version::client_text;
