//! Limits of the plugin client and of managed plugins, with the reason for each value.

use std::time::Duration;

/// How long a container waits for a socket plugin that is starting or restarting.
pub(crate) const SOCKET_WAIT: Duration = Duration::from_secs(10);
/// How long a call waits for a managed plugin to listen. It may take as long after a boot as when it was enabled.
pub(crate) const MANAGED_SOCKET_WAIT: Duration = Duration::from_secs(30);
/// The delay between attempts to connect to a plugin that may still be starting.
pub(crate) const CONNECT_RETRY: Duration = Duration::from_millis(100);
/// The timeout of `Plugin.Activate`, which a plugin answers without doing any work.
pub(crate) const ACTIVATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the plugin directories are read. They are polled, not watched with inotify, because a socket file does not
/// change when its plugin dies.
pub(crate) const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum size of a response: a list of tens of thousands of volumes.
pub(crate) const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// How much of a plugin's error message is shown. It may be an HTML page, and becomes part of a task's status.
pub(crate) const ERROR_CHARS_MAX: usize = 1000;
/// The maximum size of a plugin spec file, which holds an address and key file names.
pub(crate) const SPEC_BYTES_MAX: u64 = 64 << 10;
