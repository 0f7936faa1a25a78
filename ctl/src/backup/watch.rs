//! Follows a backup, a verification, a restore or a failover until it has ended. Ctrl-C stops only the watch.

use clap::Args;
use shoal_api::types::{EndedActivity, Protection, RunningActivity};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::fetch_status;
use crate::error::Error;
use crate::escape;
use crate::limits::{POLL_INTERVAL, TRANSIENT_ERROR_TIMEOUT};
use crate::output::console::{note, print_line};
use crate::output::human::size;
use crate::output::screen::{Line, Screen};
use crate::service::is_transient;
use crate::transport::{Call, Client};

#[derive(Args, Debug)]
pub(crate) struct WaitFlags {
    /// Exit immediately instead of waiting for the result
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

/// Makes the call that begins `activity` for the subject at `path`, and prints its result for each slot.
pub(super) async fn follow(
    client: &Client,
    call: Call<'_>,
    path: &str,
    activity: &str,
    flags: &WaitFlags,
) -> Result<(), Error> {
    let slots: Vec<Protection> = call.fetch().await?;
    if flags.detach {
        return slots.iter().try_for_each(|slot| print_line(&slot.subject));
    }
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|source| Error::Signals { source })?;
    let mut screen = Screen::new(flags.quiet);
    let ended = tokio::select! {
        ended = watch(client, path, activity, slots, &mut screen) => ended,
        _ = interrupt.recv() => Err(Error::ActivityInterrupted),
    };
    screen.close();
    let mut errors = Vec::new();
    for (subject, last) in ended? {
        if last.failed {
            errors.push(Error::Activity { message: format!("{subject}: {activity} failed: {}", last.message) });
            continue;
        }
        let details = if activity == "backup" {
            format!(" ({} new, frozen for {:.2} s)", bytes(last.sent_bytes), last.frozen_seconds)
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

async fn watch(
    client: &Client,
    path: &str,
    activity: &str,
    mut waiting: Vec<Protection>,
    screen: &mut Screen,
) -> Result<Vec<(String, EndedActivity)>, Error> {
    let mut ended = Vec::new();
    let mut last_response = Instant::now();
    while !waiting.is_empty() {
        sleep(POLL_INTERVAL).await;
        let listed = match fetch_status(client, Some(path)).await {
            Err(error) if is_transient(&error) && last_response.elapsed() < TRANSIENT_ERROR_TIMEOUT => continue,
            listed => listed?,
        };
        last_response = Instant::now();
        for before in std::mem::take(&mut waiting) {
            let now = listed.iter().find(|slot| slot.subject == before.subject);
            if let Some(running) = now.and_then(|slot| slot.running.get(activity)) {
                screen.show(&line(&before.subject, activity, running, matches!(screen, Screen::Terminal { .. })))?;
                waiting.push(before);
                continue;
            }
            let last =
                now.and_then(|slot| slot.last.get(activity)).filter(|last| Some(*last) != before.last.get(activity));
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

/// Only a live line shows byte counts, so that a pipe gets one line per stage.
fn line(subject: &str, activity: &str, running: &RunningActivity, is_live: bool) -> Line {
    let RunningActivity { status, progress } = running;
    if !is_live || progress.total == 0 {
        return Line::new(subject, format!("{activity}: {status}"));
    }
    let text = format!("{activity}: {status} {}/{}", bytes(progress.done), bytes(progress.total));
    Line { bar: Some((progress.done, progress.total)), ..Line::new(subject, text) }
}

fn bytes(count: u64) -> String {
    size(i64::try_from(count).unwrap_or(i64::MAX), 3)
}
