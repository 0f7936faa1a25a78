//! The steps that `shoal swarm create --restore` takes once the hosts have joined, and `shoal swarm resume`.
//!
//! The leader stores the progress, and decides when each service starts. These steps ask it to restore the data, and
//! then watch, so they can be repeated.

pub(crate) mod existing;
mod jobs;
mod overlaps;
mod plan;
pub(crate) mod shares;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures_util::{StreamExt, stream};
use shoal_api::types::{
    BackupSource, BackupStatus, BackupSummary, RecoverDataRequest, RecoveredData, RecoveredDataState, RecoveryStatus,
    Service, StateBackup, StoredBackup,
};
use shoal_client::Client;
use shoal_client::swarm::{fetch_membership, fetch_swarm, is_drill};
use shoal_console::advice::in_context;
use shoal_console::error::Error;
use shoal_console::streams::{note, print};
use time::OffsetDateTime;

use crate::limits::{BACKUP_LISTS_AT_ONCE, HOST_POLL_INTERVAL, MEMBERSHIP_TIMEOUT, START_NOTICE, START_PATIENCE};
use crate::plan::RecoveryOptions;
use crate::runner;
use crate::survey::SurveyedHost;
use plan::{Listings, SWARM};

/// Refuses to continue on a swarm that is not the recovery which the user has asked for.
pub(crate) async fn check_continues(manager: &Client, options: &RecoveryOptions) -> Result<(), Error> {
    let swarm = fetch_swarm(manager).await?.cluster.id;
    let status = fetch_status(manager).await?;
    plan::check_continues(status.as_ref(), &swarm, options).map_err(|problem| {
        let hint = if status.as_ref().is_some_and(|status| status.drill) {
            "repeat the first command, name other hosts, or end the drill with `shoal --host ssh://HOST swarm leave --force` for each host"
        } else {
            "repeat the first command, or name hosts that are in no swarm"
        };
        Error::usage(format!("the hosts already form a swarm that {problem}"), hint)
    })
}

/// Refuses to set up hosts for a drill without the checks of `--drill`.
pub(crate) async fn refuse_drill(manager: &Client) -> Result<(), Error> {
    let swarm = fetch_membership(manager).await?;
    if is_drill(&swarm) {
        return Err(Error::usage(
            "this swarm is a drill, whose hosts only `shoal swarm create --restore FILE --drill` can set up",
            "end the drill with `shoal --host ssh://HOST swarm leave --force` for each host, and begin again with all hosts",
        ));
    }
    if swarm.cluster.is_none() && !swarm.error.is_empty() {
        return Err(Error::Task {
            message: format!("the manager cannot name its swarm: {}", swarm.error),
            hint: "run the command again".to_owned(),
        });
    }
    Ok(())
}

/// Requires `--at` if the newest backup of the state is that of a swarm which an earlier recovery has replaced.
pub(crate) async fn check_newest_state(daemon: &Client, options: &RecoveryOptions) -> Result<(), Error> {
    if options.source.at.is_some() {
        return Ok(());
    }
    let call = daemon.post("/shoal/swarm/restore/backups", "list the backups of the swarm's state");
    let backups: Vec<StateBackup> = call.json(&options.source).fetch().await?;
    match plan::choice_of_states(&backups) {
        Some(hint) => Err(Error::usage(
            "the newest backup is from a swarm that an earlier recovery has replaced",
            hint,
        )),
        None => Ok(()),
    }
}

/// Shows the plan, restores the data, and waits until the services run. `restored` is set if this run has restored the
/// swarm's state.
pub(crate) async fn complete(
    manager: &Client,
    hosts: &[SurveyedHost],
    options: &RecoveryOptions,
    restored: Option<&BackupSummary>,
) -> Result<(), Error> {
    let status = read_status(manager).await?;
    // A swarm that has resumed may have newer keys than the file.
    if status.paused
        && let Err(error) = with_retries(async || storage::follow_file(manager, &options.file).await).await
    {
        note(&format!(
            "WARNING: the services' backups may still use the location and the keys in the restored state: {error}"
        ));
    }
    note("Reading the backups.");
    let state = match restored {
        Some(summary) => Some(summary.clone()),
        // Only the plan needs it, so a failure must not stop the recovery.
        None => examine_state(manager, options, &status).await.ok(),
    };
    let mut listings = list_backups(manager, &status).await;
    let sign_of_life = plan::sign_of_life(&status, &listings);
    let passed_over = plan::remove_rejected(&mut listings, &status);
    let fetched = state.and_then(|summary| summary.fetched);
    print(&in_context(&plan::describe(
        &status,
        fetched.as_ref(),
        &listings,
        OffsetDateTime::now_utc(),
    )))?;
    print(&passed_over)?;
    let services: Vec<Service> =
        with_retries(async || manager.get("/services", "list the services").fetch().await).await?;
    let containers = services
        .iter()
        .filter_map(|service| service.spec.task_template.container_spec.as_ref());
    let images: BTreeSet<&str> = containers.map(|container| container.image.as_str()).collect();
    print(&plan::describe_unpinned(&images))?;
    if !status.drill {
        print(&jobs::describe_skipped_runs(&services))?;
    }
    if let Some(warning) = plan::outdated_state(&listings, status.until) {
        note(&warning);
    }
    for warning in plan::mixed_swarms(&listings, fetched.as_ref(), status.until) {
        note(&warning);
    }
    if let Some(warning) = sign_of_life {
        note(&warning);
    }
    if options.source.at.is_none()
        && let Some(hint) = plan::choice_of_data(&status, &listings)
    {
        return Err(Error::usage(
            "the newest backups of some data are from a swarm that an earlier recovery has replaced",
            hint,
        ));
    }
    if status.drill {
        existing::check_paths(manager, hosts, &status).await?;
    } else {
        for host in hosts {
            match existing::describe(manager, host, &status).await {
                Ok(text) => print(&text)?,
                Err(error) => note(&format!(
                    "WARNING: the plan lacks the existing data of {}: {error}",
                    host.name()
                )),
            }
        }
    }
    if fetch_swarm(manager)
        .await?
        .cluster
        .spec
        .encryption_config
        .auto_lock_managers
    {
        note("WARNING: a manager that restarts needs the unlock key. Save it now: `shoal swarm unlock-key`");
    }
    restore_data(manager, hosts, options, &status, &listings).await?;
    if status
        .data
        .iter()
        .any(|data| matches!(data.state, RecoveredDataState::Missing | RecoveredDataState::Restoring))
        && let Err(error) = warn_of_later_backups(manager, &status).await
    {
        note(&format!(
            "WARNING: the backups of shared data were not compared: {error}"
        ));
    }
    if status.paused && options.is_old_swarm_gone {
        // The restores may have taken hours.
        let listings = list_backups(manager, &status).await;
        if plan::has_later_backup(&status, &listings) {
            return Err(Error::Task {
                message: "the old swarm has made a backup since this recovery began, so nothing was resumed".to_owned(),
                hint: "power its hosts off, and then run `shoal swarm resume`".to_owned(),
            });
        }
        resume(manager).await?;
    }
    // A service that lacks its migration may never start, so this comes before the wait.
    match jobs::missing_migrations(manager, &services, &status, &listings).await {
        Ok(warnings) => {
            for warning in warnings {
                note(&warning);
            }
        }
        Err(error) => note(&format!(
            "WARNING: the releases were not compared with the backups: {error}"
        )),
    }
    let started = await_services(manager).await;
    if status.paused && !status.drill && !options.is_old_swarm_gone {
        note(&format!(
            "WARNING: {PAUSED} are paused. Once the old swarm is gone, run `shoal swarm resume`."
        ));
    }
    started
}

/// The leader chooses by the backups that the restored state knows, but the repositories may have later ones.
/// `before` is the status from before the restores.
async fn warn_of_later_backups(manager: &Client, before: &RecoveryStatus) -> Result<(), Error> {
    let status = read_status(manager).await?;
    let slots: Vec<BackupStatus> = manager
        .get("/shoal/protection", "list the services with backups")
        .fetch()
        .await?;
    let mut pairs = Vec::new();
    let mut subjects = BTreeSet::new();
    for data in with_state(&status, RecoveredDataState::Restored) {
        for slot in slots.iter().filter(|slot| plan::may_also_hold(slot, data)) {
            subjects.extend([data.subject.clone(), slot.subject.clone()]);
            pairs.push((data, slot.subject.as_str()));
        }
    }
    let listings = list_subjects(manager, subjects).await;
    for (data, other) in pairs {
        let earlier = before.data.iter().find(|earlier| earlier.subject == data.subject);
        let rejected = earlier.and_then(|earlier| earlier.rejected);
        if let Some(warning) = plan::later_backup(data, other, rejected, &listings, status.until) {
            note(&warning);
        }
    }
    Ok(())
}

const PAUSED: &str = "the backups, floating addresses, DNS records and heartbeat";

/// Warns if the swarm from which this one was recovered still seems to make backups.
///
/// # Errors
/// Fails if the swarm was not recovered, or cannot be read.
pub async fn warn_of_old_swarm(manager: &Client) -> Result<(), Error> {
    let status = read_status(manager).await?;
    let listings = list_backups(manager, &status).await;
    if let Some(warning) = plan::sign_of_life(&status, &listings) {
        note(&warning);
    }
    Ok(())
}

/// Lets a recovered swarm take the old one's place.
///
/// # Errors
/// Fails if the swarm was not recovered, or is a drill.
pub async fn resume(manager: &Client) -> Result<(), Error> {
    let path = "/shoal/swarm/recovery/resume";
    with_retries(async || manager.post(path, "resume the swarm").done().await).await?;
    note(&format!("Resumed {PAUSED}."));
    Ok(())
}

/// Repeats a request after transient errors, as in an election.
async fn with_retries<T>(request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let started = Instant::now();
    loop {
        match request().await {
            Err(error) if error.is_transient() && started.elapsed() < MEMBERSHIP_TIMEOUT => {}
            outcome => return outcome,
        }
        tokio::time::sleep(HOST_POLL_INTERVAL).await;
    }
}

async fn fetch_status(manager: &Client) -> Result<Option<RecoveryStatus>, Error> {
    let call = manager.get("/shoal/swarm/recovery", "read the progress of the recovery");
    call.fetch().await.map_err(Error::or_unsupported)
}

async fn read_status(manager: &Client) -> Result<RecoveryStatus, Error> {
    let status = with_retries(async || fetch_status(manager).await).await?;
    status.ok_or_else(|| Error::Task {
        message: "this swarm was not recovered with `shoal swarm create --restore`".to_owned(),
        hint: "`shoal status` shows whether something else is paused".to_owned(),
    })
}

/// Describes the backup of the state that an earlier run has restored.
async fn examine_state(
    manager: &Client,
    options: &RecoveryOptions,
    status: &RecoveryStatus,
) -> Result<BackupSummary, Error> {
    let source = BackupSource {
        at: Some(status.until),
        ..options.source.clone()
    };
    let call = manager.post("/shoal/swarm/restore", "read the backup of the swarm's state");
    call.query("from-repository", "1")
        .query("dry-run", "1")
        .json(&source)
        .fetch()
        .await
}

async fn list_backups(manager: &Client, status: &RecoveryStatus) -> Listings {
    let mut subjects: BTreeSet<String> = status.data.iter().map(|data| data.subject.clone()).collect();
    subjects.remove("");
    subjects.insert(SWARM.to_owned());
    list_subjects(manager, subjects).await
}

async fn list_subjects(manager: &Client, subjects: BTreeSet<String>) -> Listings {
    let lists = subjects.into_iter().map(|subject| async move {
        let path = if subject == SWARM {
            "/shoal/swarm/backups".to_owned()
        } else {
            format!("/shoal/services/{subject}/backups")
        };
        let listed: Result<Vec<StoredBackup>, Error> = manager.get(path, "list the backups").fetch().await;
        (subject, listed.map_err(|error| error.to_string()))
    });
    stream::iter(lists)
        .buffer_unordered(BACKUP_LISTS_AT_ONCE)
        .collect()
        .await
}

fn with_state(status: &RecoveryStatus, state: RecoveredDataState) -> Vec<&RecoveredData> {
    status.data.iter().filter(|data| data.state == state).collect()
}

/// Restores all data side by side. Further rounds take the backups that share data with others, and repeat failures,
/// until one brings nothing back.
async fn restore_data(
    manager: &Client,
    hosts: &[SurveyedHost],
    options: &RecoveryOptions,
    before: &RecoveryStatus,
    listings: &Listings,
) -> Result<(), Error> {
    let request = RecoverDataRequest {
        start_empty: options.start_empty.clone(),
    };
    let mut shown: BTreeSet<String> = before.data.iter().filter_map(plan::outcome).collect();
    let mut follow = runner::follow()?;
    let mut missing_before = None;
    let mut has_requested = false;
    note("Restoring the data.");
    loop {
        let mut noticed_at = Instant::now();
        // The first pass waits for the restores of an interrupted run.
        let status = loop {
            let status = read_status(manager).await?;
            for line in status.data.iter().filter_map(plan::outcome) {
                if shown.insert(line.clone()) {
                    note(&line);
                }
            }
            if with_state(&status, RecoveredDataState::Restoring).is_empty() {
                break status;
            }
            if noticed_at.elapsed() >= START_NOTICE {
                noticed_at = Instant::now();
                // The restores go on even if their progress cannot be read.
                let call = manager.get("/shoal/protection", "read the progress of the restores");
                let slots: Vec<BackupStatus> = call.fetch().await.unwrap_or_default();
                for line in slots.iter().filter_map(plan::progress) {
                    if shown.insert(line.clone()) {
                        note(&line);
                    }
                }
            }
            follow.pause_for(HOST_POLL_INTERVAL).await?;
        };
        let missing = with_state(&status, RecoveredDataState::Missing);
        if has_requested && missing.is_empty() {
            return Ok(());
        }
        if missing_before == Some(missing.len()) {
            for data in &missing {
                let problem = if data.problem.is_empty() {
                    "it waits for another restore"
                } else {
                    data.problem.as_str()
                };
                note(&format!("  {} of {}: {problem}", data.name, data.services.join(", ")));
            }
            return Err(Error::Task {
                message: "some data is not back, so its services and all jobs stay stopped".to_owned(),
                hint: plan::advice(&missing, &status.data),
            });
        }
        if has_requested {
            missing_before = Some(missing.len());
        }
        overlaps::check(hosts, &status, listings, &options.start_empty).await?;
        let path = "/shoal/swarm/recovery/restore";
        with_retries(async || manager.post(path, "restore the data").json(&request).done().await).await?;
        has_requested = true;
    }
}

/// Waits until every service runs, and the jobs are released.
async fn await_services(manager: &Client) -> Result<(), Error> {
    note("Starting the services.");
    let mut follow = runner::follow()?;
    let mut fewest = usize::MAX;
    let mut progressed_at = Instant::now();
    let mut shown: BTreeMap<String, String> = BTreeMap::new();
    loop {
        let status = read_status(manager).await?;
        plan::check_can_start(&status)?;
        let waiting = status.waiting;
        if waiting.is_empty() {
            return Ok(());
        }
        if waiting.len() < fewest {
            fewest = waiting.len();
            progressed_at = Instant::now();
        }
        if progressed_at.elapsed() >= START_NOTICE {
            for (name, reason) in &waiting {
                if shown.get(name) != Some(reason) {
                    note(&format!("  {name}: {reason}"));
                }
            }
            shown = waiting;
        }
        if progressed_at.elapsed() >= START_PATIENCE {
            let names: Vec<String> = shown.into_keys().collect();
            return Err(Error::Task {
                message: format!(
                    "the data is back, but these services do not run yet: {}",
                    names.join(", ")
                ),
                hint: if status.drill {
                    "the drill keeps trying; `shoal explain SERVICE` shows why"
                } else {
                    "the swarm keeps trying; `shoal explain SERVICE` shows why, and `shoal up` builds a missing image"
                }
                .to_owned(),
            });
        }
        follow.pause_for(HOST_POLL_INTERVAL).await?;
    }
}
