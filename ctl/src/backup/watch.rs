//! Follows a backup, a verification, a restore or a failover until it has ended. Ctrl-C stops only the watch.

use shoal_api::types::{BackupStatus, EndedActivity, RunningActivity};
use shoal_client::{Call, Client};
use shoal_console::error::{Error, Operation};
use shoal_console::escape;
use shoal_console::follow::Follow;
use shoal_console::human::size;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::{note, print_line};

use super::fetch_status;
use crate::flags::WaitFlags;

/// Makes the call that begins `activity` for the subject at `path`, and prints its result for each slot.
pub(super) async fn follow(
    client: &Client,
    call: Call<'_>,
    path: &str,
    activity: &str,
    flags: &WaitFlags,
) -> Result<(), Error> {
    let slots: Vec<BackupStatus> = call.fetch().await?;
    if flags.detach {
        return slots.iter().try_for_each(|slot| print_line(&slot.subject));
    }
    let mut errors = Vec::new();
    for (subject, last) in watch(client, path, activity, slots, flags.quiet).await? {
        if last.failed {
            errors.push(Error::Activity {
                message: format!("{subject}: {activity} failed: {}", last.message),
            });
            continue;
        }
        let details = if activity == "backup" {
            format!(
                " ({} new, frozen for {:.2} s)",
                bytes(last.sent_bytes),
                last.frozen_seconds
            )
        } else {
            String::new()
        };
        print_line(&escape::line(&format!("{subject}: {}{details}", last.message)))?;
        if !last.warning.is_empty() {
            note(&escape::line(&format!("WARNING: {subject}: {}", last.warning)));
        }
    }
    Error::all(errors)
}

/// Waits until `activity` has ended for each of the slots, and returns the outcomes by subject.
async fn watch(
    client: &Client,
    path: &str,
    activity: &str,
    mut waiting: Vec<BackupStatus>,
    quiet: bool,
) -> Result<Vec<(String, EndedActivity)>, Error> {
    let mut ended = Vec::new();
    let mut follow = Follow::new(Operation::Activity, Screen::new(quiet))?;
    let is_live = follow.screen.is_live();
    while !waiting.is_empty() {
        follow.pause().await?;
        let listed = follow.fetch(|| fetch_status(client, Some(path))).await?;
        for before in std::mem::take(&mut waiting) {
            let now = listed.iter().find(|slot| slot.subject == before.subject);
            if let Some(running) = now.and_then(|slot| slot.running.get(activity)) {
                follow.screen.show(&line(&before.subject, activity, running, is_live))?;
                waiting.push(before);
                continue;
            }
            // The outcome of an earlier run does not count. Without a new one, the work was withdrawn.
            let last = now
                .and_then(|slot| slot.last.get(activity))
                .filter(|last| Some(*last) != before.last.get(activity));
            let withdrawn = || EndedActivity {
                failed: true,
                message: "the service was changed meanwhile".to_owned(),
                ..Default::default()
            };
            ended.push((before.subject, last.cloned().unwrap_or_else(withdrawn)));
        }
    }
    Ok(ended)
}

fn line(subject: &str, activity: &str, running: &RunningActivity, is_live: bool) -> Line {
    let RunningActivity { status, progress } = running;
    if !is_live || progress.total == 0 {
        return Line::new(subject, format!("{activity}: {status}"));
    }
    let text = format!(
        "{activity}: {status} {}/{}",
        bytes(progress.done),
        bytes(progress.total)
    );
    Line {
        bar: Some((progress.done, progress.total)),
        ..Line::new(subject, text)
    }
}

fn bytes(count: u64) -> String {
    size(i64::try_from(count).unwrap_or(i64::MAX), 3)
}
