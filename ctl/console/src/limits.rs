//! The limits and timeouts of input and of waiting, each with its reason.

use std::time::Duration;

/// The polling interval while waiting for an operation. It matches Docker's and looks responsive.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum frame size in a multiplexed stream. The engine writes at most 16 kB per frame, and service logs one line
/// per frame.
pub const FRAME_BYTES_MAX: usize = 16 << 20;
/// How long a watch tolerates transient daemon errors. A leader change takes about a second, and a daemon restart a
/// few.
pub const TRANSIENT_ERROR_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum size of an answer to a confirmation prompt: one word with surrounding whitespace.
pub(crate) const CONFIRMATION_BYTES_MAX: u64 = 64;
/// The maximum size of a passphrase file, and of a passphrase or unlock key on standard input. Either is one line.
pub const KEY_BYTES_MAX: u64 = 1 << 20;
/// How long the watch of a release outlasts errors. It covers an election and a restart of the daemon.
pub(crate) const RELEASE_ERROR_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a progress line that changes at every poll, such as a canary's request counts, is printed if the output is
/// not a terminal.
pub(crate) const EVIDENCE_INTERVAL: Duration = Duration::from_secs(2);
