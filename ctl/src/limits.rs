//! Every bound of the command line, with its reason.

use std::time::Duration;

/// The newest API version that this client speaks; older servers are followed down.
pub(crate) const API_VERSION_MAX: (u16, u16) = (1, 50);
/// The oldest API version that this client speaks: below it there are no job modes and no `status` in service lists.
pub(crate) const API_VERSION_MIN: (u16, u16) = (1, 41);

/// Between two looks at a service that converges: docker's own rhythm, and quick enough for the eye.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Services of a stack that are watched at a time: each watch asks the daemon three things in that time.
pub(crate) const WATCHED_AT_ONCE: usize = 8;
/// How long a converged service must stay so, when it has no monitor period of its own: docker's value.
pub(crate) const STABLE_FOR: Duration = Duration::from_secs(5);
/// Lines of progress, one a task; above it only the sum is shown, as a screen has no room for more.
pub(crate) const PROGRESS_LINES_MAX: usize = 20;
/// Width of a task's error in progress lines and lists without `--no-trunc`, docker's values.
pub(crate) const PROGRESS_ERROR_WIDTH: usize = 75;
pub(crate) const LIST_ERROR_WIDTH: usize = 30;

/// Bytes of one JSON answer: a list of 100,000 tasks is about 200 MB, more is a server gone wrong.
pub(crate) const ANSWER_BYTES_MAX: usize = 256 << 20;
/// Bytes of a secret's or config's file that are read: twice what a config may have, docker's value, so that the daemon
/// can say what is too much.
pub(crate) const PAYLOAD_BYTES_MAX: u64 = 2 * (1000 << 10);
/// Bytes of one line of a progress or event stream: messages are below 1 kB, this stops a server without line ends.
pub(crate) const STREAM_LINE_BYTES_MAX: usize = 1 << 20;
/// Bytes of one frame of a multiplexed stream; the engine writes at most 16 kB a frame, service logs one line a frame.
pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;
/// Tasks that fail at one place, none running between them, before a watch calls the service failed: one may be bad
/// luck, and with the default delay three show within 15 s that it is not.
pub(crate) const FAILURES_MAX: usize = 3;
/// How long a watch bears answers that say the daemon has trouble: a change of leader takes about a second, a daemon
/// that restarts a few.
pub(crate) const TROUBLE_MAX: Duration = Duration::from_secs(15);

/// Lines that are shown of a task whose failure ended a deployment.
pub(crate) const LAST_WORDS: usize = 10;

/// Nodes of a swarm that is simulated: as many as Shoal is made for.
pub(crate) const SIMULATED_NODES_MAX: u64 = 1000;

/// Bytes of an answer to a question: a word, and blanks around it.
pub(crate) const CONFIRMATION_BYTES_MAX: u64 = 64;
/// Bytes of a file that holds a service spec: the managers take half a megabyte, written more tightly.
pub(crate) const SPEC_BYTES_MAX: u64 = 4 << 20;

/// Size of `config.json`, a context or a PEM file. A bundle of all public CAs is about 200 kB.
pub(crate) const CLIENT_FILE_BYTES_MAX: u64 = 16 << 20;
/// Time for a TLS handshake, and `ConnectTimeout` for ssh; `docker` passes ssh the same value.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Error output of ssh that is kept for the error message. Its changed-host-key warning is about 1 kB.
pub(crate) const SSH_STDERR_BYTES_MAX: u64 = 16 << 10;
/// Time to wait for the end of that output after ssh has exited; a `ProxyCommand` can keep the pipe open.
pub(crate) const SSH_STDERR_WAIT: Duration = Duration::from_secs(5);
/// Time for an ssh connection to become idle after a response. It stays busy only if the daemon left the request unread.
pub(crate) const SSH_IDLE_WAIT: Duration = Duration::from_secs(1);
