//! A container's output, read back from its log files: the last lines, since and until a time, and what comes.
//!
//! The keeper writes the files; nothing here changes them. Following waits for the kernel to tell of a change and for the
//! container's end. Invariant: a reader sees every line once and in order, also over rotations.
//!
//! Drivers that send lines elsewhere are readers too (`shipper`): no container waits for a collector.

mod files;
mod line;
mod message;
mod plan;
mod reader;
mod shipper;
mod source;

pub use line::{LogRecord, OutputStream};
pub(super) use plan::plan_log;
pub use reader::LogQuery;
pub(super) use shipper::Shippers;

#[cfg(test)]
mod formats;
