//! Records SIGINT and SIGTERM so that the benchmark can panic and unwind, which runs the `Drop` implementations that
//! clean up.
//!
//! After [`watch`] returns, neither signal terminates the process directly.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Once, mpsc};

use tokio::signal::unix::{SignalKind, signal};

static INTERRUPTED: AtomicBool = AtomicBool::new(false);
static WATCHING: Once = Once::new();

/// Installs the signal handlers.
///
/// # Panics
/// Panics if they cannot be installed.
pub(crate) fn watch() {
    if cfg!(panic = "abort") {
        eprintln!("built with panic=abort: a failed run leaves its hosts behind until the next run");
    }
    WATCHING.call_once(|| {
        let (ready, installed) = mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_io()
                .build()
                .expect("failed to create a Tokio runtime");
            runtime.block_on(record_signals(ready));
        });
        installed.recv().expect("failed to install signal handlers");
    });
}

/// Panics if a signal was received.
pub(crate) fn check() {
    assert!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
}

async fn record_signals(ready: mpsc::Sender<()>) {
    let (Ok(mut interrupt), Ok(mut terminate)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return;
    };
    if ready.send(()).is_err() {
        return;
    }
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        eprintln!("interrupted; cleaning up");
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
}
