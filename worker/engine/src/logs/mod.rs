//! Reads container logs: the last lines, a time range, or new lines as they are written.
//!
//! The keeper writes the files; this module only reads them. A reader sees every line once and in order, even across
//! rotations. Log drivers that send lines to a collector or a plugin are readers too (`shipper`), so no container waits
//! for one.

mod end;
mod files;
mod join;
mod line;
mod message;
mod pattern;
mod plugin;
mod reader;
mod shipper;

pub use end::read_log_end;
pub use files::{log_size, numbered as rotated_log_path, read_log_backwards};
pub use line::{LogRecord, OutputStream};
pub use pattern::{LogPattern, LogPatternError};
pub(crate) use reader::read_log;
pub use reader::{LogQuery, read_log_file};
pub(crate) use shipper::Shippers;

#[cfg(test)]
mod formats;
