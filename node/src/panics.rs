//! The daemon's two runtimes and its panic policy.
//!
//! API requests run on their own Tokio runtime, together with the tasks and blocking work that they spawn. A panic
//! there unwinds and fails one request. A panic anywhere else aborts the process: a daemon that has lost its Raft
//! driver, agent or network thread would still look alive, whereas a restart recovers and leaves the containers
//! running.

use std::io;

use tokio::runtime::{Builder, Runtime};

use crate::allocator::release_unused_memory;
use crate::limits::{BLOCKING_THREAD_IDLE_MAX, REQUEST_THREADS_MAX, RUNTIME_THREADS_MAX};

/// A panic on a thread with this name does not abort the daemon.
pub(crate) const REQUEST_THREAD_NAME: &str = "api";

/// Creates the runtime for API requests.
///
/// # Errors
/// Fails if its threads cannot be started.
pub(crate) fn request_runtime() -> io::Result<Runtime> {
    builder(REQUEST_THREADS_MAX).thread_name(REQUEST_THREAD_NAME).build()
}

/// Creates the runtime for everything else.
///
/// # Errors
/// Fails if its threads cannot be started.
pub(crate) fn main_runtime() -> io::Result<Runtime> {
    builder(RUNTIME_THREADS_MAX).build()
}

fn builder(threads_max: usize) -> Builder {
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(threads_max);
    let mut builder = Builder::new_multi_thread();
    builder
        .enable_all()
        .worker_threads(threads)
        .on_thread_park(release_unused_memory);
    builder.thread_keep_alive(BLOCKING_THREAD_IDLE_MAX);
    builder
}

/// Installs the panic hook, which logs the panic and aborts unless it happened on the request runtime.
pub(crate) fn abort_outside_requests() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!(thread = thread.name(), %backtrace, "{panic}");
        if thread.name() != Some(REQUEST_THREAD_NAME) {
            std::process::abort();
        }
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    const IN_CHILD: &str = "SHOAL_PANIC_TEST_CHILD";

    /// The hook is global, so the test runs itself again in a child process.
    #[test]
    fn only_panics_outside_requests_abort() {
        if std::env::var_os(IN_CHILD).is_some() {
            abort_outside_requests();
            let requests = request_runtime().unwrap();
            let request =
                requests.spawn(async { tokio::task::spawn_blocking(|| panic!("blocking work")).await.unwrap() });
            assert!(requests.block_on(request).unwrap_err().is_panic());
            println!("survived");
            drop(std::thread::spawn(|| panic!("an actor")).join());
            return;
        }
        let arguments = [
            "--exact",
            "panics::tests::only_panics_outside_requests_abort",
            "--nocapture",
        ];
        let child = Command::new(std::env::current_exe().unwrap())
            .args(arguments)
            .env(IN_CHILD, "1")
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&child.stdout).contains("survived"), "{child:?}");
        assert_eq!(child.status.signal(), Some(nix::libc::SIGABRT), "{child:?}");
    }
}
