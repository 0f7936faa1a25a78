//! Runs health checks, and reports when a container becomes healthy or unhealthy. It owns each container's health
//! status and latest results.
//!
//! Each running container with a check has one monitor, which stops when the container exits and skips checks while it
//! is paused. A marker file records that the container is healthy, so that it still is after a restart of the daemon.
//!
//! Apart from a user's pause, a container can be *frozen* briefly while a snapshot of its data is taken. Its *owner*,
//! if it has one, is the client that supervises it, such as the agent.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use shoal_image::ContainerConfig;
use shoal_proto::model::Timestamp;
use shoal_spawn::spawn_blocking;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::Base;
use crate::containers::Containers;
use crate::events::now;
use crate::exec::Execs;
use crate::limits::{HEALTH_OUTPUT_BYTES_MAX, HEALTH_REASON_LENGTH, HEALTH_RESULTS_KEPT};
use crate::notifier::Notifier;
use crate::record::ContainerDir;
use crate::{ContainerError, ContainerRecord, ExecOutput, ExecRequest, Notification, Owner, RunState};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HealthStatus {
    /// The container has no health check.
    #[default]
    None,
    /// No check has succeeded yet, and the retry limit has not been reached.
    Starting,
    /// A check has succeeded, and the failures since then are below the retry limit.
    Healthy,
    /// The consecutive failures have reached the retry limit.
    Unhealthy,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    pub status: HealthStatus,
    /// Consecutive failures.
    pub failing_streak: u32,
    /// The last results, oldest first.
    pub log: Vec<HealthResult>,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthResult {
    pub start: Timestamp,
    pub end: Timestamp,
    /// Zero means success. -1 means that the check could not run or timed out.
    pub exit_code: i32,
    /// The start of the check's output.
    pub output: String,
}

/// A check with its defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Check {
    args: Vec<String>,
    interval: Duration,
    timeout: Duration,
    start_period: Duration,
    start_interval: Duration,
    retries: u32,
}

impl Check {
    /// Returns `None` if the configuration has no health check or disables it. As in Docker, a malformed check in an
    /// image is ignored.
    pub(crate) fn of(config: &ContainerConfig) -> Option<Self> {
        let requested = config.healthcheck.as_ref()?;
        let shell = config.shell.clone().filter(|shell| !shell.is_empty());
        let shell = shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
        let (kind, args) = requested.test.split_first().filter(|(_, args)| !args.is_empty())?;
        let args = match kind.as_str() {
            "CMD" => args.to_vec(),
            // Further words become the shell's positional parameters.
            "CMD-SHELL" => [&shell[..], args].concat(),
            _ => return None,
        };
        // Zero and negative values mean the default.
        let or_default = |nanos: i64, default: Duration| match u64::try_from(nanos) {
            Ok(0) | Err(_) => default,
            Ok(nanos) => Duration::from_nanos(nanos),
        };
        Some(Self {
            args,
            interval: or_default(requested.interval, DEFAULT_INTERVAL),
            timeout: or_default(requested.timeout, DEFAULT_TIMEOUT),
            start_period: or_default(requested.start_period, Duration::ZERO),
            start_interval: or_default(requested.start_interval, DEFAULT_START_INTERVAL),
            retries: u32::try_from(requested.retries)
                .ok()
                .filter(|retries| *retries > 0)
                .unwrap_or(DEFAULT_RETRIES),
        })
    }
}

impl ContainerRecord {
    /// Returns whether the container has a health check, from either its spec or its image.
    #[must_use]
    pub fn has_health_check(&self) -> bool {
        Check::of(&self.config).is_some()
    }
}

/// Runs the health check of one container.
#[derive(Debug)]
struct Monitor {
    checks: Weak<HealthChecks>,
    record: Arc<ContainerRecord>,
    check: Check,
    state: watch::Receiver<RunState>,
    health: Health,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct HealthChecks {
    by_id: Mutex<BTreeMap<String, Health>>,
    containers: Arc<Containers>,
    notifier: Arc<Notifier>,
    execs: Arc<Execs>,
}

impl HealthChecks {
    pub(crate) fn new(base: &Base, execs: Arc<Execs>) -> Self {
        Self {
            by_id: Mutex::default(),
            containers: base.containers.clone(),
            notifier: base.notifier.clone(),
            execs,
        }
    }

    pub(crate) fn health(&self, name: &str) -> Result<Health, ContainerError> {
        let view = self.containers.find(name)?;
        Ok(self.by_id().get(&view.record.id).cloned().unwrap_or_default())
    }

    /// Starts to monitor a running container, if it has a health check.
    pub(crate) fn spawn_monitor(self: &Arc<Self>, id: &str, known_healthy: bool) {
        let Some(view) = self.containers.get(id) else { return };
        let Some(check) = Check::of(&view.record.config) else {
            return;
        };
        let Ok(state) = self.containers.watch(id) else { return };
        let status = if known_healthy {
            HealthStatus::Healthy
        } else {
            HealthStatus::Starting
        };
        let health = Health {
            status,
            ..Health::default()
        };
        self.set(id, health.clone());
        let checks = Arc::downgrade(self);
        let monitor = Monitor {
            checks,
            record: view.record,
            check,
            state,
            health,
            since: Instant::now(),
        };
        shoal_spawn::spawn(monitor.run());
    }

    fn set(&self, id: &str, health: Health) {
        self.by_id().insert(id.to_owned(), health);
    }

    pub(crate) fn remove(&self, id: &str) {
        self.by_id().remove(id);
    }

    fn by_id(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Health>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitor {
    async fn run(mut self) {
        // Whether the previous result was a failure that was ignored because of a snapshot's freeze.
        let mut was_excused = false;
        loop {
            let delay = self.delay_before_check();
            let mut state = self.state.clone();
            tokio::select! {
                _finished = state.wait_for(RunState::is_finished) => return,
                () = tokio::time::sleep(delay) => {}
            }
            let Some(checks) = self.checks.upgrade() else { return };
            let is_paused = || checks.containers.get(&self.record.id).is_some_and(|view| view.paused);
            if is_paused() {
                continue;
            }
            let freezes_before = checks.containers.freezes(&self.record.id);
            let result = self.probe(&checks.execs).await;
            if result.exit_code != 0 {
                // A pause makes the check fail even before the pause is recorded. The pause request holds the
                // container's lock, so wait for that before `is_paused` is checked again.
                drop(checks.containers.lock(&self.record.id).await);
            }
            if self.state.borrow().is_finished() {
                return;
            }
            // A snapshot's freeze can make a check time out, so such a failure is ignored. That never happens twice in
            // a row, or frequent snapshots would hide a hang.
            let failed_during_freeze =
                result.exit_code != 0 && checks.containers.freezes(&self.record.id) != freezes_before;
            was_excused = failed_during_freeze && !was_excused;
            if is_paused() || was_excused {
                continue;
            }
            self.apply_result(result, &checks).await;
        }
    }

    fn in_start_period(&self) -> bool {
        self.since.elapsed() < self.check.start_period
    }

    fn delay_before_check(&self) -> Duration {
        if self.health.status == HealthStatus::Starting && self.in_start_period() {
            self.check.start_interval.min(self.check.interval)
        } else {
            self.check.interval
        }
    }

    /// Records a check's result, and announces any change of the status.
    async fn apply_result(&mut self, result: HealthResult, checks: &HealthChecks) {
        let previous_status = self.health.status;
        let in_start_period = self.in_start_period();
        self.health.record(result, self.check.retries, in_start_period);
        checks.set(&self.record.id, self.health.clone());
        let has_changed = previous_status != self.health.status;
        if has_changed {
            self.report(checks);
        }
        // Repeat the notification while the container is unhealthy. After a restart of the daemon, the first one may
        // come before the owner has adopted the container.
        if has_changed || self.health.status == HealthStatus::Unhealthy {
            self.notify_owner(checks).await;
        }
    }

    /// Runs the check once.
    async fn probe(&self, execs: &Arc<Execs>) -> HealthResult {
        let start = now();
        let command = ExecRequest {
            args: self.check.args.clone(),
            ..ExecRequest::default()
        };
        let outcome = run_command(execs, &self.record.id, command, self.check.timeout, "Health check").await;
        let (exit_code, output) = outcome.unwrap_or_else(|error| (NO_EXIT_CODE, shoal_fs::chain(&error)));
        HealthResult {
            start,
            end: now(),
            exit_code,
            output,
        }
    }

    /// Persists the new status, and publishes an event.
    fn report(&self, checks: &HealthChecks) {
        let status = match self.health.status {
            HealthStatus::Healthy => "healthy",
            HealthStatus::Unhealthy => "unhealthy",
            HealthStatus::None | HealthStatus::Starting => return,
        };
        let marker = checks.containers.dir(&self.record.id).file(HEALTHY_MARKER);
        let marked = if self.health.status == HealthStatus::Healthy {
            File::create(&marker).map(drop)
        } else {
            match fs::remove_file(&marker) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                outcome => outcome,
            }
        };
        if let Err(error) = marked {
            tracing::warn!(container = %self.record.id, %error, "failed to save the health status");
        }
        checks
            .containers
            .publish_for(&self.record, &format!("health_status: {status}"), BTreeMap::new());
    }

    async fn notify_owner(&self, checks: &HealthChecks) {
        let notification = match self.health.status {
            HealthStatus::Healthy => Notification::Healthy,
            HealthStatus::Unhealthy => Notification::Unhealthy(self.health.failure_reason()),
            HealthStatus::None | HealthStatus::Starting => return,
        };
        if self.record.owner == Owner::Client {
            let notifier = checks.notifier.clone();
            let key = self.record.key;
            let _notified = spawn_blocking(move || notifier.notify(key, notification)).await;
        }
    }
}

impl Health {
    /// Adds a check's result and updates the status. One success makes the container healthy. Before the first success,
    /// failures during the start period do not count.
    fn record(&mut self, result: HealthResult, retries: u32, in_start_period: bool) {
        let is_starting_up = in_start_period && self.status == HealthStatus::Starting;
        if result.exit_code == 0 {
            self.failing_streak = 0;
            self.status = HealthStatus::Healthy;
        } else if !is_starting_up {
            self.failing_streak = self.failing_streak.saturating_add(1);
            if self.failing_streak >= retries {
                self.status = HealthStatus::Unhealthy;
            }
        }
        if self.log.len() == HEALTH_RESULTS_KEPT {
            self.log.remove(0);
        }
        self.log.push(result);
    }

    /// The first and the last line of the latest check's output, or its exit code.
    fn failure_reason(&self) -> String {
        let Some(last) = self.log.last() else {
            return "no health check has completed".to_owned();
        };
        let lines = last.output.lines().map(str::trim).filter(|line| !line.is_empty());
        let mut lines = lines.map(|line| line.chars().take(HEALTH_REASON_LENGTH).collect::<String>());
        match (lines.next(), lines.next_back()) {
            (Some(first_line), Some(last_line)) => format!("{first_line} ... {last_line}"),
            (Some(only_line), None) => only_line,
            (None, _) => format!("the health check exited with code {} and no output", last.exit_code),
        }
    }
}

/// Whether the marker file says that the container was healthy.
pub(crate) fn was_healthy(dir: &ContainerDir) -> bool {
    dir.file(HEALTHY_MARKER).exists()
}

/// Keeps the start of a stream and discards the rest, because a check that cannot write would fail.
async fn read_prefix(stream: Option<impl AsyncRead + Unpin>, prefix: &mut Vec<u8>) {
    if let Some(mut stream) = stream {
        // A read error only truncates the output.
        let _read = tokio::io::copy(&mut (&mut stream).take(HEALTH_OUTPUT_BYTES_MAX), prefix).await;
        let _rest = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    }
}

/// Runs a command, and returns its exit code and the start of its output. After the timeout, the command is killed, the
/// code is [`NO_EXIT_CODE`], and the output begins with "{noun} exceeded timeout".
pub(crate) async fn run_command(
    execs: &Arc<Execs>,
    container: &str,
    command: ExecRequest,
    timeout: Duration,
    noun: &str,
) -> Result<(i32, String), ContainerError> {
    let request = ExecRequest {
        stdout: true,
        stderr: true,
        ..command
    };
    let id = &execs.create(container, request)?;
    let detach = false;
    let Some(streams) = execs.start(id, detach).await? else {
        return Ok((NO_EXIT_CODE, String::new()));
    };
    let ExecOutput::Pipes { stdout, stderr } = streams.output else {
        return Ok((NO_EXIT_CODE, String::new()));
    };
    let mut output = Vec::new();
    let mut errors = Vec::new();
    let completion = async {
        tokio::join!(read_prefix(stdout, &mut output), read_prefix(stderr, &mut errors));
        streams.finished.await
    };
    let completed = match tokio::time::timeout(timeout, completion).await {
        Ok(finished) => {
            finished?;
            true
        }
        Err(_elapsed) => false,
    };
    let output = String::from_utf8_lossy(&[output, errors].concat()).into_owned();
    if completed {
        return Ok((execs.inspect(id)?.exit_code.unwrap_or(NO_EXIT_CODE), output));
    }
    execs.kill(id).await?;
    let separator = if output.is_empty() { "" } else { ": " };
    Ok((
        NO_EXIT_CODE,
        format!("{noun} exceeded timeout ({timeout:?}){separator}{output}"),
    ))
}

/// Stands for the exit code of a command that could not run or timed out.
const NO_EXIT_CODE: i32 = -1;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_RETRIES: u32 = 3;
const HEALTHY_MARKER: &str = "healthy";

#[cfg(test)]
mod tests {
    use shoal_image::Healthcheck;
    use shoal_proto::model::HealthCheck;

    use super::*;
    use crate::ContainerSpec;
    use crate::plan::check_command;

    fn result(exit_code: i32) -> HealthResult {
        HealthResult {
            start: Timestamp(0),
            end: Timestamp(1),
            exit_code,
            output: String::new(),
        }
    }

    #[test]
    fn one_success_is_healthy_and_consecutive_failures_are_unhealthy() {
        let mut health = Health {
            status: HealthStatus::Starting,
            ..Health::default()
        };
        for _ in 0..5 {
            health.record(result(1), 3, true);
            assert_eq!((health.status, health.failing_streak), (HealthStatus::Starting, 0));
        }
        health.record(result(0), 3, true);
        assert_eq!(health.status, HealthStatus::Healthy);
        for (streak, status) in [
            (1, HealthStatus::Healthy),
            (2, HealthStatus::Healthy),
            (3, HealthStatus::Unhealthy),
        ] {
            health.record(result(-1), 3, true);
            assert_eq!((health.failing_streak, health.status), (streak, status));
        }
        assert_eq!(health.log.len(), HEALTH_RESULTS_KEPT);
    }

    #[test]
    fn the_failure_reason_comes_from_the_latest_check() {
        let mut health = Health::default();
        health.record(result(1), 1, false);
        assert_eq!(
            health.failure_reason(),
            "the health check exited with code 1 and no output"
        );
        let output = "\n  page ok \ndatabase ok\ncurl: (7) refused\n".to_owned();
        health.record(HealthResult { output, ..result(1) }, 1, false);
        assert_eq!(health.failure_reason(), "page ok ... curl: (7) refused");
        health.record(
            HealthResult {
                output: "é".repeat(2 * HEALTH_REASON_LENGTH),
                ..result(1)
            },
            1,
            false,
        );
        assert_eq!(health.failure_reason().chars().count(), HEALTH_REASON_LENGTH);
    }

    #[test]
    fn checks_use_dockers_defaults() {
        let words = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let config = |test: &[&str]| {
            let healthcheck = Some(Healthcheck {
                test: words(test),
                ..Healthcheck::default()
            });
            ContainerConfig {
                healthcheck,
                ..ContainerConfig::default()
            }
        };
        let of = |test: &[&str]| Check::of(&config(test));
        let with_bash = ContainerConfig {
            shell: Some(words(&["bash", "-c"])),
            ..config(&["CMD-SHELL", "true"])
        };
        assert_eq!(Check::of(&with_bash).unwrap().args, ["bash", "-c", "true"]);
        assert_eq!(of(&["NONE"]), None);
        assert_eq!(of(&[]), None);
        assert_eq!(of(&["CMD-SHELL", "exit 1"]).unwrap().args, ["/bin/sh", "-c", "exit 1"]);
        assert_eq!(
            of(&["CMD-SHELL", "pg_isready", "-d"]).unwrap().args,
            ["/bin/sh", "-c", "pg_isready", "-d"]
        );
        let check = of(&["CMD", "/check"]).unwrap();
        assert_eq!((check.interval, check.retries), (Duration::from_secs(30), 3));
        for broken in [&["CMD"][..], &["CURL", "x"], &["CMD-SHELL"]] {
            assert_eq!(of(broken), None, "{broken:?}");
            let health_check = Some(HealthCheck {
                test: words(broken),
                ..HealthCheck::default()
            });
            check_command(&ContainerSpec {
                health_check,
                ..ContainerSpec::default()
            })
            .unwrap_err();
        }
    }
}
