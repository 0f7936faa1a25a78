//! Shows a revision's changes, and follows its release to the end.
//!
//! A *release* updates a whole stack in one request, and a *revision* is the managers' numbered record of it. The
//! managers revert an *atomic* release if a service fails.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use shoal_api::types::{FieldChange, ReleaseOptions, Revision, RevisionService, RevisionState, SystemInfo};
use shoal_client::Client;
use shoal_client::limits::RELEASE_MONITOR;
use shoal_client::stacks::revisions_path;
use shoal_client::task_logs::print_task_tail;
use shoal_console::error::{EXIT_SUCCESS, Error, Operation, daemon_text};
use shoal_console::follow::Follow;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::{note, print_line};
use shoal_plan::Recreate;
use tokio::time::timeout;

use super::failed_requests;
use super::wait::Pauses;
use crate::flags::WaitFlags;
use crate::flags::duration::{Nanoseconds, PositiveNanoseconds};
use crate::limits::FIRST_POLL_INTERVAL;

/// The format version from which daemons apply `KeepSecrets`. Earlier ones would ignore it.
const KEEP_SECRETS_VERSION: u32 = 12;
/// The format version from which daemons apply `KeepFailed` and `Recreate`.
const COMPOSE_OPTIONS_VERSION: u32 = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleaseKind {
    /// Each service updates on its own, as with `docker stack deploy`.
    Plain,
    /// The release succeeds or fails as a whole.
    Atomic,
}

#[derive(Args, Debug, Default)]
pub(super) struct ReleaseFlags {
    /// Show what would change, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Keep the current secrets when services go back to earlier specs, in a rollback or a revert
    #[arg(long)]
    keep_secrets: bool,
    /// How long an atomic release watches for failures once all services are ready (default 30s)
    #[arg(long, value_name = "duration")]
    monitor: Option<PositiveNanoseconds>,
    /// Fail unless all services are ready in this time; an atomic release is then reverted
    #[arg(long, value_name = "duration")]
    pub(super) timeout: Option<PositiveNanoseconds>,
    #[command(flatten)]
    pub(super) wait: WaitFlags,
    /// A first release that fails stays in place. Only for an atomic release.
    #[arg(skip)]
    pub(super) keeps_failed: bool,
    /// Stop watching once the services are ready. The managers still watch for failures.
    #[arg(skip)]
    pub(super) until_ready: bool,
}

/// Fails if the daemon's format version is below `version`.
async fn require_version(client: &Client, version: u32, action: &'static str) -> Result<(), Error> {
    let info: SystemInfo = client.get("/info", "check the daemon's version").fetch().await?;
    if info.format_version < version {
        Err(Error::Unsupported { action })
    } else {
        Ok(())
    }
}

impl ReleaseFlags {
    /// Returns the options of an atomic release that recreates no unchanged service.
    pub(super) async fn atomic_options(&self, client: &Client) -> Result<ReleaseOptions, Error> {
        self.options(client, ReleaseKind::Atomic, &Recreate::Changed).await
    }

    /// Turns the flags into a release's options, and fails if they do not fit its kind or the daemon's version.
    pub(super) async fn options(
        &self,
        client: &Client,
        kind: ReleaseKind,
        recreate: &Recreate,
    ) -> Result<ReleaseOptions, Error> {
        let atomic = kind == ReleaseKind::Atomic;
        let dry_run = self.dry_run;
        if self.keep_secrets {
            if !atomic {
                return Err(Error::usage(
                    "--keep-secrets applies only to an atomic release",
                    "add --atomic",
                ));
            }
            require_version(client, KEEP_SECRETS_VERSION, "keep the secrets").await?;
        }
        if matches!(recreate, Recreate::Forced(_)) {
            require_version(client, COMPOSE_OPTIONS_VERSION, "recreate unchanged services").await?;
        } else if self.keeps_failed {
            require_version(client, COMPOSE_OPTIONS_VERSION, "release the project as Compose does").await?;
        }
        if atomic {
            return Ok(ReleaseOptions {
                dry_run,
                atomic,
                keep_secrets: self.keep_secrets,
                keep_failed: self.keeps_failed,
                monitor: self.monitor().0.unsigned_abs(),
                timeout: self.timeout.map_or(0, |time| time.0.unsigned_abs()),
                ..ReleaseOptions::default()
            });
        }
        if self.monitor.is_some() {
            return Err(Error::usage(
                "--monitor applies only to an atomic release",
                "add --atomic",
            ));
        }
        Ok(ReleaseOptions {
            dry_run,
            ..ReleaseOptions::default()
        })
    }

    /// Returns whether a flag implies that a failed release is reverted, which Docker Compose never does.
    pub(super) fn asks_for_revert(&self) -> bool {
        self.monitor.is_some() || self.timeout.is_some() || self.keep_secrets
    }

    /// Returns the monitoring period: how long the managers watch for failures once all services are ready.
    fn monitor(&self) -> Nanoseconds {
        match self.monitor {
            Some(time) => Nanoseconds(time.0),
            None => Nanoseconds(RELEASE_MONITOR.as_nanos().try_into().unwrap_or_default()),
        }
    }

    /// Bounds the wait for a release that is not atomic. The managers bound an atomic one.
    pub(super) async fn with_timeout(
        &self,
        stack: &str,
        wait: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        // A timeout of 0 means no limit.
        let Some(PositiveNanoseconds(limit @ 1..)) = self.timeout else {
            return wait.await;
        };
        timeout(Duration::from_nanos(limit.unsigned_abs()), wait)
            .await
            .map_err(|_| Error::Task {
                message: format!(
                    "timed out after {}: stack {stack} has not converged",
                    Nanoseconds(limit)
                ),
                hint: format!(
                    "the deploy continues: see `shoal stack ps {stack}`; with --atomic, it would be reverted"
                ),
            })?
    }

    /// Prints a dry run, or watches an atomic release.
    pub(super) async fn follow(&self, client: &Client, revision: Revision) -> Result<u8, Error> {
        let Revision { stack, number, .. } = &revision;
        for warning in &revision.warnings {
            note(warning);
        }
        if self.dry_run {
            print_line(&format!("Dry run for stack {stack}: nothing is changed"))?;
            print_changes(&without_new_ids(revision))?;
            return Ok(EXIT_SUCCESS);
        }
        let mut screen = Screen::new(self.wait.quiet);
        for line in &revision.actions {
            screen.print_line(line)?;
        }
        if revision.services.is_empty() {
            screen.print_line(&format!("Stack {stack} is up to date"))?;
            return Ok(EXIT_SUCCESS);
        }
        screen.print_line(&format!("Releasing revision {number} of stack {stack}"))?;
        if self.wait.detach {
            return Ok(EXIT_SUCCESS);
        }
        let ended = self.watch(client, revision, screen).await?;
        if ended.state == RevisionState::Succeeded || self.is_ready_enough(&ended) {
            Ok(EXIT_SUCCESS)
        } else {
            Err(failure(client, &ended).await)
        }
    }

    /// Returns whether the command may stop watching before the monitoring period ends. It may not if the release
    /// removes services, because that happens only afterwards.
    fn is_ready_enough(&self, revision: &Revision) -> bool {
        let prunes = revision.services.iter().any(|service| service.action == "remove");
        self.until_ready && revision.state == RevisionState::Monitoring && revision.failure.is_none() && !prunes
    }

    /// Polls the revision and shows its progress, until it ends or is ready enough. Returns its last state.
    async fn watch(&self, client: &Client, mut revision: Revision, screen: Screen) -> Result<Revision, Error> {
        let stack = revision.stack.clone();
        let mut follow = Follow::new(Operation::Release { stack }, screen)?;
        let pauses = Pauses::starting_at(FIRST_POLL_INTERVAL);
        let mut lines = StatusLines {
            awaits_only_start: self.until_ready && !self.asks_for_revert(),
            ..StatusLines::default()
        };
        let mut ready_at = None;
        while revision.state.is_active() && !self.is_ready_enough(&revision) {
            if revision.state == RevisionState::Monitoring {
                ready_at = revision.state_since;
            }
            follow.pause_for(pauses.current()).await?;
            revision = follow.fetch(|| refresh(client, &revision)).await?;
            let state = if self.is_ready_enough(&revision) {
                format!("ready; the managers watch for failures for {}", self.monitor())
            } else if revision.state == RevisionState::Monitoring {
                format!("watching for failures for {}", self.monitor())
            } else {
                state_name(revision.state)
            };
            for line in lines.for_revision(&revision, state, &follow.screen) {
                follow.screen.show(&line)?;
            }
        }
        if revision.state == RevisionState::Succeeded
            && let Some(ready_at) = ready_at
        {
            failed_requests::warn(client, &revision, ready_at).await;
        }
        Ok(revision)
    }
}

/// Builds the services' progress lines. A plain screen prints new words at once, but new counts only at intervals,
/// because those of a canary change at every poll.
#[derive(Default)]
struct StatusLines {
    /// The letters of each service's last status.
    letters: BTreeMap<String, String>,
    /// Like Compose, the release may not have waited for health checks or for the ports of routes.
    awaits_only_start: bool,
}

impl StatusLines {
    /// Returns the lines of one poll. In plain output, `applying` and `reverting` introduce the services' lines, and
    /// the other states conclude them. On a terminal, the revision's line is always the last.
    fn for_revision(&mut self, revision: &Revision, state: String, screen: &Screen) -> Vec<Line> {
        let mut lines = Vec::new();
        for service in &revision.services {
            let status = match service_status(revision, service) {
                "ready" if self.awaits_only_start => "applied",
                status => status,
            };
            lines.push(self.update(&service.name, status));
        }
        let summary = Line::new(format!("revision {}", revision.number), state);
        let is_changing = matches!(revision.state, RevisionState::Applying | RevisionState::Reverting);
        if is_changing && !screen.is_live() {
            lines.insert(0, summary);
        } else {
            lines.push(summary);
        }
        lines
    }

    fn update(&mut self, service: &str, status: &str) -> Line {
        let letters: String = status.chars().filter(char::is_ascii_alphabetic).collect();
        let changes_often = self.letters.get(service) == Some(&letters);
        self.letters.insert(service.to_owned(), letters);
        Line {
            changes_often,
            ..Line::new(service, status)
        }
    }
}

/// Hides the new IDs of secrets and configs. A dry run invents one for each object that it would create or update.
fn without_new_ids(mut revision: Revision) -> Revision {
    for change in revision.services.iter_mut().flat_map(|service| &mut service.changes) {
        let is_secret_id = change.field.starts_with("Secrets") && change.field.ends_with("SecretID");
        let is_config_id = change.field.starts_with("Configs") && change.field.ends_with("ConfigID");
        if (is_secret_id || is_config_id) && change.after.is_some() {
            change.after = Some("(set by the release)".to_owned());
        }
    }
    revision
}

/// Says how far the release has got with one service.
fn service_status<'a>(revision: &Revision, service: &'a RevisionService) -> &'a str {
    if revision.state == RevisionState::Succeeded {
        return if service.action == "remove" { "removed" } else { "ready" };
    }
    if service.kept {
        return "not reverted";
    }
    if revision.state == RevisionState::Reverted || is_partly_reverted(revision) {
        return if service.applied { "reverted" } else { "not changed" };
    }
    if revision.state == RevisionState::Failed {
        return if service.applied {
            "left in place"
        } else {
            "not released"
        };
    }
    &service.status
}

/// Returns whether a failed release was reverted except for some services, which are marked `kept`.
fn is_partly_reverted(revision: &Revision) -> bool {
    revision.state == RevisionState::Failed && revision.services.iter().any(|service| service.kept)
}

pub(super) fn state_name(state: RevisionState) -> String {
    format!("{state:?}").to_lowercase()
}

/// Fetches the current state of a revision, without its changes.
pub(super) async fn refresh(client: &Client, revision: &Revision) -> Result<Revision, Error> {
    let path = format!("{}/{}", revisions_path(&revision.stack), revision.number);
    client
        .get(path, "watch the release")
        .query("changes", "0")
        .fetch()
        .await
}

/// Prints the log of the task that failed, and returns the error of a release that did not succeed.
pub(super) async fn failure(client: &Client, revision: &Revision) -> Error {
    let Revision { stack, number, .. } = revision;
    let Some(failure) = &revision.failure else {
        return Error::Task {
            message: format!("revision {number} of stack {stack} was superseded by a newer change"),
            hint: format!("`shoal stack history {stack}` shows it"),
        };
    };
    let mut hint = format!("`shoal stack history {stack} {number}` shows its changes");
    if !failure.task_id.is_empty() {
        print_task_tail(client, &failure.service, &failure.task_id).await;
        hint = format!("`shoal service logs --since 1h {}` shows more", failure.service);
    }
    if revision.job_ran {
        note("A job or a pre_start step ran in this release: data changes are not undone.");
    }
    let outcome = if revision.state == RevisionState::Reverted {
        "failed and was reverted"
    } else {
        "failed"
    };
    Error::Task {
        message: format!(
            "revision {number} of stack {stack} {outcome}: {}: {}",
            failure.service, failure.reason
        ),
        hint,
    }
}

/// Prints the services in the order of their release, each with its changed fields.
pub(super) fn print_changes(revision: &Revision) -> Result<(), Error> {
    let mut lines: Vec<String> = revision
        .actions
        .iter()
        .map(|action| daemon_text::as_planned(action))
        .collect();
    if revision.services.is_empty() {
        lines.push("No service changes".to_owned());
    }
    for (position, service) in (1..).zip(&revision.services) {
        let order = if service.depends_on.is_empty() {
            String::new()
        } else {
            format!(", after {}", service.depends_on.replace(',', ", "))
        };
        lines.push(format!("{position}. {} {}{order}", service.action, service.name));
        for command in &service.pre_start {
            lines.push(format!("   first run pre_start: {command}"));
        }
        lines.extend(service.changes.iter().map(describe_change));
    }
    lines.iter().try_for_each(|line| print_line(line))
}

fn describe_change(FieldChange { field, before, after }: &FieldChange) -> String {
    match (before, after) {
        (Some(before), Some(after)) => format!("   ~ {field}: {before} -> {after}"),
        (None, Some(after)) => format!("   + {field}: {after}"),
        (before, None) => format!("   - {field}: {}", before.as_deref().unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applying_and_reverting_come_before_the_services() {
        for (state, position) in [
            (RevisionState::Applying, 0),
            (RevisionState::Reverting, 0),
            (RevisionState::Monitoring, 1),
            (RevisionState::Reverted, 1),
        ] {
            let revision = Revision {
                state,
                services: vec![RevisionService::default()],
                ..Revision::default()
            };
            let lines = StatusLines::default().for_revision(&revision, state_name(state), &Screen::Quiet);
            assert_eq!(lines[position].id, "revision 0", "{state:?}");
        }
    }

    #[test]
    fn only_new_counts_are_throttled() {
        let mut lines = StatusLines::default();
        for (service, status, is_throttled) in [
            ("web", "canary starting", false),
            ("web", "canary at 10%: 0 errors in 998 requests", false),
            ("db", "ready", false),
            ("web", "canary at 10%: 0 errors in 1,020 requests", true),
            ("web", "ready", false),
        ] {
            assert_eq!(lines.update(service, status).changes_often, is_throttled, "{status}");
        }
    }

    #[test]
    fn a_dry_run_shows_no_invented_id() {
        let change = |field: &str| FieldChange {
            field: field.to_owned(),
            before: Some("a".to_owned()),
            after: Some("b".to_owned()),
        };
        let service = RevisionService {
            changes: vec![change("Secrets[key].SecretID"), change("Labels.SecretID")],
            ..RevisionService::default()
        };
        let revision = without_new_ids(Revision {
            services: vec![service],
            ..Revision::default()
        });
        let changes = &revision.services[0].changes;
        assert_eq!(changes[0].after.as_deref(), Some("(set by the release)"));
        assert_eq!(changes[1].after.as_deref(), Some("b"));
    }
}
