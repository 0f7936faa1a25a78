//! Daemon-wide commands: version, info, events, disk usage, and inspecting objects of any kind.

mod command;
mod dial_stdio;
mod disk_usage;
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
