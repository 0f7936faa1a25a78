//! Moves groups between Docker and Shoal, one at a time: the second half of `start`, and `revert` and `status`.
//!
//! `step` decides, and `driver` repeats its steps until a group has arrived. `members` reads what a system shows of a
//! group, and `readiness` judges that. `services`, `containers` and `volumes` act. `records` brings the stored groups
//! up to date.
//!
//! A *group* is a set of services and standalone containers, its *members*, that must move together. Its stored
//! [`Record`] has its phase. A group is *settled* while it serves in one of the two systems, and *interrupted* if an
//! earlier run has left it between them.

mod containers;
mod driver;
mod members;
mod placement;
mod readiness;
mod records;
mod services;
mod specs;
mod status;
mod volumes;

use std::time::Duration;

use shoal_console::error::{Error, Operation};
use shoal_console::streams::{note, print_line};
use shoal_hosts::runner;

use crate::fleet::Fleet;
use crate::groups::Group;
use crate::inventory::Inventory;
use crate::state::{self, Record};
use crate::step::{Phase, System};
use crate::translate::Translator;
use driver::Driver;
use members::Members;
use records::Refreshed;
pub use status::{GroupStatus, status};

/// Says that the swarm has no record of a group.
pub const NO_MIGRATION: &str = "no migration is in progress: it has not begun, or it is finished";

/// What Shoal's members are created from: Docker's objects, and their names in Shoal.
#[derive(Clone, Copy)]
pub(crate) struct Originals<'a> {
    pub(crate) inventory: &'a Inventory,
    pub(crate) translator: &'a Translator,
}

/// Moves every group that was not reverted, or `only` that one. Stops at the first that fails.
pub(crate) async fn start(
    fleet: &Fleet,
    originals: Originals<'_>,
    groups: &[Group],
    only: Option<&str>,
    timeout: Duration,
) -> Result<(), Error> {
    let stored = state::load(fleet).await?;
    check_unfinished(&stored)?;
    let Refreshed { records, conflicts } = records::refresh(&stored, groups, originals.inventory);
    store_changes(fleet, &stored, &records).await?;
    let selected = select(records, only)?.into_iter();
    let (settled, interrupted): (Vec<_>, Vec<_>) = selected.partition(|record| record.phase.is_settled());
    let driver = |record| Driver::new(fleet, Some(originals), record, timeout);

    // An interrupted group may be down, so it comes first.
    for record in interrupted {
        let goal = interrupted_goal(&record);
        driver(record).run(goal).await?;
        if goal == System::Docker && only.is_some() {
            return Err(Error::Task {
                message: "the group's interrupted revert had to be completed first".to_owned(),
                hint: "run the command again".to_owned(),
            });
        }
    }
    Error::all(conflicts)?;
    for record in settled {
        let is_reverted = record.phase == Phase::Docker && record.is_reverted;
        if is_reverted && only.is_none() {
            let name = &record.group.name;
            note(&format!(
                "{name}: stays in Docker, because it was reverted; --group {name} moves it again"
            ));
        } else {
            driver(record).run(System::Shoal).await?;
        }
    }
    Ok(())
}

/// Stores the `current` records that differ from the `stored` ones, and removes those of the groups that are gone.
async fn store_changes(fleet: &Fleet, stored: &[Record], current: &[Record]) -> Result<(), Error> {
    for record in current {
        if !stored.contains(record) {
            record.store(fleet).await?;
        }
    }
    for old in stored {
        let still_exists = current.iter().any(|record| record.group.name == old.group.name);
        if !still_exists {
            old.remove(fleet).await?;
        }
    }
    Ok(())
}

/// Returns the system to which `start` takes an interrupted group. One that has failed, or that was already restarting
/// in Docker, completes its way back. Any other goes to Shoal.
fn interrupted_goal(record: &Record) -> System {
    let is_reverted_while_stopping = record.phase == Phase::Stopping && record.is_reverted;
    let is_restarting_in_docker = record.phase == Phase::Restoring || is_reverted_while_stopping;
    let has_failed = !record.failure.is_empty();
    if is_restarting_in_docker || has_failed {
        System::Docker
    } else {
        System::Shoal
    }
}

/// Moves every group back to Docker, or `only` that one. `timeout` is how long a group may take to become ready.
///
/// # Errors
/// Fails with every group that has not arrived, or if another migration is at work.
pub async fn revert(fleet: &Fleet, only: Option<&str>, timeout: Duration) -> Result<(), Error> {
    let lock = state::lock(fleet).await?;
    let steps = lock.hold(Box::pin(revert_groups(fleet, only, timeout)));
    runner::apply(Operation::Migration, steps).await
}

async fn revert_groups(fleet: &Fleet, only: Option<&str>, timeout: Duration) -> Result<(), Error> {
    let stored = state::load(fleet).await?;
    check_unfinished(&stored)?;
    if stored.is_empty() {
        return Err(Error::Activity {
            message: NO_MIGRATION.to_owned(),
        });
    }
    let mut failures = Vec::new();
    for record in select(stored, only)? {
        if record.phase == Phase::Docker {
            print_line(&format!("{}: serves in Docker", record.group.name))?;
            continue;
        }
        let record = Record {
            is_reverted: true,
            failure: String::new(),
            ..record
        };
        record.store(fleet).await?;
        if let Err(error) = Driver::new(fleet, None, record, timeout).run(System::Docker).await {
            failures.push(error);
        }
    }
    Error::all(failures)
}

/// Fails unless each of the `begun` groups serves in Shoal, and Docker has neither started a member nor had a volume
/// written since. Only then does Shoal have all their data.
pub(crate) async fn check_moved(fleet: &Fleet, begun: &[Record]) -> Result<(), Error> {
    for record in begun {
        if record.phase != Phase::Shoal {
            return Err(Error::Task {
                message: format!("the move of group {} was interrupted", record.group.name),
                hint: "run `shoal migrate start DESTINATION` again".to_owned(),
            });
        }
        let docker = Members::read(fleet, System::Docker, &record.group).await?;
        if let Some(name) = docker.first_active() {
            return Err(Error::Task {
                message: format!(
                    "{name} was started in Docker after group {} had moved",
                    record.group.name
                ),
                hint: "remove it there, and deploy the change to Shoal".to_owned(),
            });
        }
        volumes::check_unwritten(fleet, record).await?;
    }
    Ok(())
}

/// Fails once `shoal migrate finish` has begun, after which no group can move.
fn check_unfinished(records: &[Record]) -> Result<(), Error> {
    if records.iter().any(|record| record.is_finished) {
        return Err(Error::Task {
            message: "the hosts have begun to leave Docker, so no group can move".to_owned(),
            hint: "run `shoal migrate finish DESTINATION` again".to_owned(),
        });
    }
    Ok(())
}

/// Returns all records, or `only` that of the named group.
fn select(mut records: Vec<Record>, only: Option<&str>) -> Result<Vec<Record>, Error> {
    let Some(name) = only else { return Ok(records) };
    records.retain(|record| record.group.name == name);
    if records.is_empty() {
        return Err(Error::usage(
            format!("there is no group {name:?}"),
            "`shoal migrate status DESTINATION` lists them",
        ));
    }
    Ok(records)
}
