//! Reads the end of a log in one bounded read, for a caller that cannot use a stream.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use super::line::{Entry, LogRecord};

/// Returns the entries in the last `bytes` of the log's current file, the oldest first. It does not join the parts of a
/// long line. Blocks.
pub fn read_log_end(path: &Path, bytes: u64) -> io::Result<Vec<LogRecord>> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(bytes);
    file.seek(SeekFrom::Start(start))?;
    let mut end = Vec::new();
    file.take(bytes).read_to_end(&mut end)?;
    // The first and the last entry may be incomplete, and then do not parse.
    let entries = end.split_inclusive(|byte| *byte == b'\n').filter_map(Entry::parse);
    Ok(entries.map(|entry| entry.record).collect())
}
