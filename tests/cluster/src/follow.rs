//! Reads the output of a long-running command line by line, for example a client that follows logs or events.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::run::wait_for;

/// A long-running command that is killed on drop.
#[derive(Debug)]
pub struct Follower {
    child: Child,
    lines: Receiver<String>,
    seen: Vec<String>,
    command: String,
}

impl Follower {
    /// Starts a process with the program, arguments, directory and environment of `command`. Lines from stdout and
    /// stderr are read as they arrive.
    #[must_use]
    pub fn start(command: &mut Command) -> Self {
        let text = format!("{command:?}");
        // Tests that run in the background ignore SIGINT, and their children would inherit that.
        let mut wrapper = Command::new("env");
        wrapper
            .arg("--default-signal=INT")
            .arg(command.get_program())
            .args(command.get_args());
        if let Some(directory) = command.get_current_dir() {
            wrapper.current_dir(directory);
        }
        for (key, value) in command.get_envs() {
            match value {
                Some(value) => wrapper.env(key, value),
                None => wrapper.env_remove(key),
            };
        }
        let command = wrapper
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("failed to start the program");
        let (sender, lines) = channel();
        forward_lines(child.stdout.take(), sender.clone());
        forward_lines(child.stderr.take(), sender);
        Self {
            child,
            lines,
            seen: Vec::new(),
            command: text,
        }
    }

    /// Waits until the lines read so far satisfy `predicate`, and returns them.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait(&mut self, what: &str, limit: Duration, predicate: impl Fn(&[String]) -> bool) -> &[String] {
        let until = Instant::now() + limit;
        while !predicate(&self.seen) {
            let rest = until.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(rest) {
                Ok(line) => self.seen.push(line),
                Err(_) => panic!(
                    "{}: no {what} within {limit:?}; output:\n{}",
                    self.command,
                    self.seen.join("\n")
                ),
            }
        }
        &self.seen
    }

    /// Waits for a line that contains all of `parts`.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_line(&mut self, parts: &[&str], limit: Duration) -> String {
        let is_match = |line: &&String| parts.iter().all(|part| line.contains(part));
        let seen = self.wait(&format!("line with {parts:?}"), limit, |lines| {
            lines.iter().any(|line| is_match(&line))
        });
        seen.iter().find(is_match).cloned().unwrap_or_default()
    }

    /// Returns a line that contains `part`, or `None` on timeout.
    pub fn try_line(&mut self, part: &str, limit: Duration) -> Option<String> {
        let until = Instant::now() + limit;
        loop {
            if let Some(line) = self.seen.iter().find(|line| line.contains(part)) {
                return Some(line.clone());
            }
            let rest = until.saturating_duration_since(Instant::now());
            self.seen.push(self.lines.recv_timeout(rest).ok()?);
        }
    }

    /// Sends SIGINT and returns the exit status, which is 128 + the signal number if a signal killed the process.
    ///
    /// # Panics
    /// Panics if the process does not exit.
    pub fn interrupt(&mut self) -> i32 {
        let pid = i32::try_from(self.child.id()).expect("a PID fits in an i32");
        kill(Pid::from_raw(pid), Signal::SIGINT).expect("failed to send SIGINT");
        self.wait_exit(Duration::from_secs(10))
    }

    /// Waits for the process to exit, reads its remaining output and returns its exit status.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_exit(&mut self, limit: Duration) -> i32 {
        let status = wait_for(&format!("{} exits", self.command), limit, || {
            self.child
                .try_wait()
                .ok()
                .flatten()
                .ok_or_else(|| "still running".to_owned())
        });
        self.seen.extend(self.lines.iter());
        let signal = std::os::unix::process::ExitStatusExt::signal(&status).unwrap_or(0);
        status.code().unwrap_or(128 + signal)
    }

    /// Returns the lines read so far.
    #[must_use]
    pub fn seen(&self) -> &[String] {
        &self.seen
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn forward_lines(pipe: Option<impl Read + Send + 'static>, lines: Sender<String>) {
    let Some(pipe) = pipe else { return };
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                return;
            }
        }
    });
}
