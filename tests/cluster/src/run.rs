//! Helpers that run commands to completion and poll for conditions.

use std::fmt::Debug;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// A command's exit status and output.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The exit status, or 128 + the signal number if the command was killed.
    pub code: i32,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
    /// The command line, for error messages.
    pub command: String,
}

impl CommandOutput {
    /// Asserts that the command succeeded and returns its trimmed stdout.
    #[track_caller]
    pub fn ok(&self) -> &str {
        assert_eq!(self.code, 0, "{} failed\n{}\n{}", self.command, self.out, self.err);
        self.out.trim()
    }

    /// Asserts that the command failed and returns its stdout and stderr.
    #[must_use]
    #[track_caller]
    pub fn expect_failure(&self) -> String {
        assert_ne!(self.code, 0, "{} was expected to fail\n{}", self.command, self.out);
        format!("{}{}", self.out, self.err)
    }
}

/// Runs a command to completion.
///
/// # Panics
/// Panics if it cannot be started. Kills it and panics if it runs longer than `limit`.
#[track_caller]
pub fn run(command: &mut Command, limit: Duration) -> CommandOutput {
    let text = format!("{command:?}");
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("failed to start {text}: {error}"));
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let out = std::thread::spawn(move || read_all(out));
    let err = std::thread::spawn(move || read_all(err));
    if !exits_within(&child, limit) {
        drop(child.kill());
        drop(child.wait());
        let out = out.join().unwrap_or_default();
        let err = err.join().unwrap_or_default();
        panic!("{text} did not exit within {limit:?}\n{out}\n{err}");
    }
    let status = child
        .wait()
        .unwrap_or_else(|error| panic!("failed to wait for {text}: {error}"));
    let signal = std::os::unix::process::ExitStatusExt::signal(&status).unwrap_or(0);
    CommandOutput {
        code: status.code().unwrap_or(128 + signal),
        out: out.join().unwrap_or_default(),
        err: err.join().unwrap_or_default(),
        command: text,
    }
}

/// Runs a program, asserts that it succeeds and returns its trimmed stdout.
#[track_caller]
pub fn run_ok(program: &str, arguments: &[&str]) -> String {
    run(Command::new(program).args(arguments), Duration::from_secs(30))
        .ok()
        .to_owned()
}

static POLLS_CLOSELY: AtomicBool = AtomicBool::new(false);

/// Keeps the pauses of all waits in this process short, for benchmarks that time them.
pub fn poll_closely() {
    POLLS_CLOSELY.store(true, Ordering::Relaxed);
}

/// Polls `condition` until it returns `Ok`. Most conditions start a client, which takes CPU time from what they wait
/// for, so the pause grows with the wait.
///
/// # Panics
/// Panics with the last error if `limit` elapses first.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Result<T, String>) -> T {
    let pause_min = Duration::from_millis(20);
    let pause_max = if POLLS_CLOSELY.load(Ordering::Relaxed) {
        pause_min
    } else {
        Duration::from_millis(250)
    };
    let started = Instant::now();
    loop {
        match condition() {
            Ok(found) => return found,
            Err(last) if started.elapsed() > limit => panic!("{what}: timed out after {limit:?}; last error: {last}"),
            Err(_) => std::thread::park_timeout((started.elapsed() / 3).clamp(pause_min, pause_max)),
        }
    }
}

/// Polls `observe` until it returns `expected`.
///
/// # Panics
/// Panics with the last value if `limit` elapses first.
#[track_caller]
pub fn wait_until_eq<T: PartialEq<W> + Debug, W: Debug>(
    what: &str,
    limit: Duration,
    expected: &W,
    mut observe: impl FnMut() -> T,
) {
    wait_for(&format!("{what} is {expected:#?}"), limit, || {
        let found = observe();
        if found == *expected {
            Ok(())
        } else {
            Err(format!("{found:#?}"))
        }
    });
}

/// Calls `check` about ten times per second for `time`, to test that a condition keeps holding.
pub fn hold_for(time: Duration, mut check: impl FnMut()) {
    let started = Instant::now();
    while started.elapsed() < time {
        check();
        std::thread::park_timeout(Duration::from_millis(100));
    }
}

/// Selects the size of a long test: `short` by default, or `full` if `SHOAL_WHOLE` is set.
pub fn sized<T>(short: T, full: T) -> T {
    if std::env::var_os("SHOAL_WHOLE").is_some() {
        full
    } else {
        short
    }
}

fn exits_within(child: &Child, limit: Duration) -> bool {
    let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty()).expect("failed to open a pidfd");
    let timeout = Timespec::try_from(limit).expect("the limit is too long");
    let wait = || poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&timeout));
    retry_on_intr(wait).expect("failed to poll the pidfd") > 0
}

fn read_all(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        drop(pipe.read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
