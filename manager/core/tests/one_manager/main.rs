//! A swarm of one manager, driven by hand: what the shell sees.

#![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod changes;
mod control;
mod control_characters;
mod cycles;
mod foresight;
mod host;
mod limits;
mod networks;
mod payloads;
mod recovery;
mod unreadable_log;
mod versions;
