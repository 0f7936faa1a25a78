//! Runs the restic program, of version 0.14 or later.
//!
//! It gets only the repository's variables, and those that say how this host reaches the network. Its progress is read
//! from the kernel's I/O counters, because its own reports differ between versions and commands.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use shoal_engine::Background;
use shoal_proto::model::{Repository, Timestamp};
use time::OffsetDateTime;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

use super::history::{BackupEntry, TAG};
use crate::connection::StepError;
use crate::limits::{
    DATA_JOB_PROGRESS_INTERVAL, RESTIC_ACTIVITY_BYTES, RESTIC_EXIT_POLL, RESTIC_EXIT_TIME, RESTIC_LINE_BYTES_MAX,
    RESTIC_OPEN_STALL,
};

const PROGRAM: &str = "restic";
/// The variables that restic inherits from the daemon, in upper or lower case.
const INHERITED: [&str; 6] = [
    "PATH",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
];

/// How many lines are kept from the start of restic's output, and how many from the end. Both matter, because `restic
/// check` names the damage first and the repair last.
const LINES_KEPT: usize = 4;

/// Marks a line in which restic reports a failed request that it repeats.
const RETRY_NOTICE: &str = "returned error, retrying after";

/// Shorter secrets are not hidden in errors. Replacing them would garble the message, and so reveal them.
const HIDDEN_SECRET_BYTES_MIN: usize = 12;

#[derive(Debug)]
pub(crate) struct Restic {
    pub(crate) repository: Repository,
    pub(crate) cache: PathBuf,
    /// Makes restic yield to containers. With `None`, it has the daemon's priority.
    pub(crate) background: Option<Background>,
}

/// A run of restic that has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) reason: String,
    /// The last line of its output.
    pub(super) output: String,
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> Self {
        Self(failure.reason)
    }
}

/// The bytes that a process has read and written.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Transferred {
    pub(super) read: u64,
    pub(super) written: u64,
}

/// A running restic, which ends when this is dropped.
struct Process {
    child: Child,
    /// It may have a lock in the repository. If it is killed, that blocks the backups of other nodes for 30 minutes.
    may_hold_lock: bool,
}

impl Drop for Process {
    /// Lets restic remove its lock before it is killed. This blocks, because the job next deletes the files that restic
    /// reads. Only the threads of jobs run commands that lock.
    fn drop(&mut self) {
        let pid = self.child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let Some(pid) = pid else { return };
        if !self.may_hold_lock || kill_process(pid, Signal::INT).is_err() {
            return;
        }
        let deadline = Instant::now() + RESTIC_EXIT_TIME;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(RESTIC_EXIT_POLL);
        }
    }
}

impl Restic {
    /// Returns a restic command for this repository, with piped output.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let is_inherited =
            |name: &std::ffi::OsStr| INHERITED.iter().any(|inherited| name.eq_ignore_ascii_case(inherited));
        let mut command = Command::new(PROGRAM);
        command
            .args(args)
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| is_inherited(name)));
        command.envs(self.repository.environment.iter().map(|(name, value)| (name, &value.0)));
        command
            .env("RESTIC_REPOSITORY", self.location())
            .env("RESTIC_CACHE_DIR", &self.cache)
            .env("TZ", "UTC");
        // This makes restic print a status line every five seconds, so SIGPIPE soon ends it if the daemon has died.
        command.env("RESTIC_PROGRESS_FPS", "0.2");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Returns the repository's location, with the credentials of a REST server in the URL. Before version 0.16.1,
    /// restic takes them only from there.
    fn location(&self) -> String {
        let Repository {
            location, environment, ..
        } = &self.repository;
        if location.starts_with("rest:")
            && let Some(user) = environment.get("RESTIC_REST_USERNAME")
            && let Some(password) = environment.get("RESTIC_REST_PASSWORD")
        {
            let credentials = format!("://{}:{}@", escape_every_byte(&user.0), escape_every_byte(&password.0));
            return location.replacen("://", &credentials, 1);
        }
        location.clone()
    }

    /// Runs a command until it exits or has transferred nothing for `stall`. Returns the last line of its output.
    /// `report` periodically gets the bytes transferred since its previous call; pass `drop` to ignore them.
    pub(super) async fn run(
        &self,
        mut command: Command,
        stall: Duration,
        report: impl Fn(Transferred),
    ) -> Result<String, Failure> {
        let earlier_oom_kills = self.oom_kills();
        let mut child = command.spawn().map_err(spawn_failure)?;
        if let Some(background) = &self.background
            && let Some(pid) = child.id()
        {
            background.confine_backup(pid);
        }
        // The pipes outlive the process, so that its last message does not end it with SIGPIPE.
        let mut stdout = child.stdout.take();
        let mut stderr = child.stderr.take();
        let mut process = Process {
            child,
            may_hold_lock: !command.as_std().get_args().any(|argument| argument == "--no-lock"),
        };
        let mut output = VecDeque::new();
        let mut errors = VecDeque::new();
        let stdout = read_lines(stdout.as_mut(), &mut output);
        let stderr = read_lines(stderr.as_mut(), &mut errors);
        let stalled = watch_transfers(process.child.id().unwrap_or_default(), stall, report);

        let outcome = tokio::select! {
            exited = async { tokio::try_join!(process.child.wait(), stdout, stderr) } => match exited {
                Ok((status, ..)) if status.success() => Ok(()),
                Ok((status, ..)) if status.code().is_none() && self.oom_kills() > earlier_oom_kills => {
                    Err(format!("restic was killed: {}", Background::OUT_OF_MEMORY))
                }
                Ok((status, ..)) => Err(format!("restic failed ({status})")),
                Err(error) => Err(format!("failed to read the output of restic: {error}")),
            },
            // The storage may be silent, or restic may be repeating a request that it refuses.
            () = stalled => Err(format!("repository {} made no progress for {} s", self.repository.location, stall.as_secs())),
        };
        let output = output.pop_back().unwrap_or_default();
        match outcome {
            Ok(()) => Ok(output),
            Err(summary) => Err(Failure {
                reason: self.describe(summary, errors),
                output,
            }),
        }
    }

    fn oom_kills(&self) -> u64 {
        self.background.as_ref().map_or(0, Background::backup_oom_kills)
    }

    /// Makes one message of a failure's summary and restic's error output. It hides the repository's secrets.
    fn describe(&self, summary: String, errors: VecDeque<String>) -> String {
        let mut messages: Vec<String> = errors.into_iter().map(error_message).collect();
        // One retry shows the storage's answer as well as a dozen.
        messages.dedup_by(|later, earlier| later.contains(RETRY_NOTICE) && earlier.contains(RETRY_NOTICE));
        let text = messages.join(" ").replace(char::is_control, " ");
        let mut text = match text.rsplit_once("Fatal: ") {
            Some(("", fatal)) => format!("restic: {fatal}"),
            Some((details, fatal)) => format!("restic: {fatal}: {}", details.trim_end()),
            None if text.is_empty() => summary,
            None => format!("{summary}: {text}"),
        };
        // Hide the credentials that `location` has put into the URL.
        text = text.replace(&self.location(), &self.repository.location);
        let is_secret = |name: &str| {
            ["PASSWORD", "KEY", "SECRET", "TOKEN", "SAS"]
                .iter()
                .any(|end| name.ends_with(end))
        };
        for (name, value) in &self.repository.environment {
            if is_secret(name) && value.0.len() >= HIDDEN_SECRET_BYTES_MIN {
                text = text.replace(&value.0, "***");
            }
        }
        text
    }

    /// Runs a command that transfers little.
    pub(super) async fn query(&self, args: &[&str]) -> Result<String, Failure> {
        self.run(self.command(args), RESTIC_OPEN_STALL, drop).await
    }

    /// Returns whether a restore can create sparse files, which needs version 0.15.
    pub(super) async fn can_restore_sparse(&self) -> Result<bool, Failure> {
        Ok(!self.query(&["version"]).await?.starts_with("restic 0.14."))
    }

    /// Returns the backups of these slots, oldest first.
    pub(crate) async fn list(&self, subjects: &[String]) -> Result<Vec<BackupEntry>, StepError> {
        #[derive(Deserialize)]
        struct Listed {
            short_id: String,
            #[serde(with = "time::serde::rfc3339")]
            time: OffsetDateTime,
            hostname: String,
            tags: Vec<String>,
        }
        let mut args = vec!["snapshots", "--json", "--no-lock", "--tag", TAG];
        args.extend(subjects.iter().flat_map(|subject| ["--host", subject]));
        let output = self.query(&args).await?;
        let snapshots: Vec<Listed> = serde_json::from_str(&output)?;
        let entry = |backup: Listed| BackupEntry {
            id: backup.short_id,
            time: Timestamp(backup.time.unix_timestamp_nanos() as i64),
            subject: backup.hostname,
            tags: backup.tags,
        };
        let mut entries: Vec<BackupEntry> = snapshots.into_iter().map(entry).collect();
        entries.sort_by_key(|entry| entry.time);
        Ok(entries)
    }
}

fn spawn_failure(error: io::Error) -> Failure {
    let reason = if error.kind() == io::ErrorKind::NotFound {
        "restic is not installed: install it, such as with apt install restic".to_owned()
    } else {
        format!("failed to run restic: {error}")
    };
    Failure {
        reason,
        output: String::new(),
    }
}

/// Percent-encodes a text, including its letters and digits.
fn escape_every_byte(text: &str) -> String {
    text.bytes()
        .map(|byte| format!("%{byte:02X}"))
        .collect::<Vec<_>>()
        .concat()
}

/// Returns the message in a line of restic's JSON output, or else the line itself.
fn error_message(line: String) -> String {
    #[derive(Deserialize)]
    struct ErrorLine {
        message: String,
    }
    match serde_json::from_str::<ErrorLine>(&line) {
        Ok(ErrorLine { message }) => message,
        Err(_) => line,
    }
}

/// Reads a stream to its end, and keeps its first and last [`LINES_KEPT`] lines in `lines`. Progress reports, empty
/// lines and Go stack traces are left out.
async fn read_lines(stream: Option<impl AsyncRead + Unpin>, lines: &mut VecDeque<String>) -> io::Result<()> {
    let Some(mut stream) = stream.map(BufReader::new) else {
        return Ok(());
    };
    loop {
        let mut line = Vec::new();
        let length = (&mut stream)
            .take(RESTIC_LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .await?;
        if length == 0 {
            return Ok(());
        }
        // Only the list of backups is a line that can grow this long.
        if length as u64 == RESTIC_LINE_BYTES_MAX {
            return Err(io::Error::other(
                "it lists too many backups: remove some with restic forget",
            ));
        }
        let is_progress = line.starts_with(br#"{"message_type":"status""#);
        if line.starts_with(b"\t") {
            // A frame of a stack trace is a line with the function, and an indented one with its location. This is the
            // second, so drop the first too.
            lines.pop_back();
        } else if !is_progress && !line.trim_ascii().is_empty() {
            lines.push_back(String::from_utf8_lossy(line.trim_ascii()).into_owned());
        }
        if lines.len() > 2 * LINES_KEPT {
            lines.remove(LINES_KEPT);
        }
    }
}

/// Reports what a process has transferred since the last report, and returns when it has stalled.
async fn watch_transfers(pid: u32, stall: Duration, report: impl Fn(Transferred)) {
    let mut reported = Transferred::default();
    let mut active_at = Instant::now();
    let mut active_bytes = 0;
    while active_at.elapsed() < stall {
        tokio::time::sleep(DATA_JOB_PROGRESS_INTERVAL).await;
        let text = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        let field = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
        };
        let (Some(read), Some(written)) = (field("rchar: "), field("wchar: ")) else {
            // The counters cannot be read, as after the process has exited. Never report a stall then.
            return std::future::pending().await;
        };
        report(Transferred {
            read: read.saturating_sub(reported.read),
            written: written.saturating_sub(reported.written),
        });
        reported = Transferred { read, written };
        if read + written >= active_bytes + RESTIC_ACTIVITY_BYTES {
            active_bytes = read + written;
            active_at = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::fd::OwnedFd;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_command_can_remove_its_lock() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("lock");
        let restic = Restic {
            repository: Repository {
                location: String::new(),
                environment: BTreeMap::new(),
                keep: Vec::new(),
                swarm: String::new(),
                has_backups: false,
            },
            cache: PathBuf::new(),
            background: None,
        };
        // It reports on its stdin that it has the lock.
        let script = "trap 'echo cleaning up; rm lock; exit 1' INT; : > lock; exec 3<&0; (echo >&3; cat <&3) & wait";
        let (mut socket, stdin) = tokio::net::UnixStream::pair().unwrap();
        let stdin = stdin.into_std().unwrap();
        stdin.set_nonblocking(false).unwrap();
        let mut command = Command::new("env");
        command.args(["--default-signal=INT", "sh", "-c", script]);
        command
            .current_dir(&directory)
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        command.stdin(OwnedFd::from(stdin));
        tokio::select! {
            result = restic.run(command, RESTIC_OPEN_STALL, drop) => panic!("it has ended: {result:?}"),
            ready = socket.read_u8() => assert_eq!(ready.unwrap(), b'\n'),
        }
        assert!(!lock.exists());
    }
}
