//! Moves groups between Docker and Shoal, one at a time: the second half of `start`, `revert` and `status`.
//!
//! `step` decides, and `driver` repeats its steps until a group has arrived. `members` reads what a system shows, and
//! `services`, `containers` and `volumes` act.

mod containers;
mod driver;
mod members;
mod services;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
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

/// Says that the swarm has no record of a group.
pub const NO_MIGRATION: &str = "no migration is in progress: it has not begun, or it is finished";

/// What Shoal's members are created from.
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
    let (records, conflicts) = refresh(&stored, groups, originals.inventory);
    for record in records.iter().filter(|record| !stored.contains(record)) {
        record.store(fleet).await?;
    }
    for old in stored
        .iter()
        .filter(|old| records.iter().all(|record| record.group.name != old.group.name))
    {
        old.remove(fleet).await?;
    }
    // An interrupted group may be down, so it comes first.
    let (resting, interrupted): (Vec<_>, Vec<_>) = select(records, only)?
        .into_iter()
        .partition(|record| matches!(record.phase, Phase::Docker | Phase::Shoal));
    for record in interrupted {
        let is_restoring = record.phase == Phase::Restoring || (record.phase == Phase::Stopping && record.is_reverted);
        let goes_back = is_restoring || !record.failure.is_empty();
        let goal = if goes_back { System::Docker } else { System::Shoal };
        Driver::new(fleet, Some(originals), record, timeout).run(goal).await?;
        if goes_back && only.is_some() {
            let message = "the group's interrupted revert had to be completed first".to_owned();
            return Err(Error::Task {
                message,
                hint: "run the command again".to_owned(),
            });
        }
    }
    Error::all(conflicts)?;
    for record in resting {
        let name = &record.group.name;
        if record.phase == Phase::Docker && record.is_reverted && only.is_none() {
            note(&format!(
                "{name}: stays in Docker, because it was reverted; --group {name} moves it again"
            ));
        } else {
            Driver::new(fleet, Some(originals), record, timeout)
                .run(System::Shoal)
                .await?;
        }
    }
    Ok(())
}

/// Moves every group back to Docker, or `only` that one. `timeout` is how long a group may take to become ready.
///
/// # Errors
/// Fails with every group that has not arrived, or if another migration is at work.
pub async fn revert(fleet: &Fleet, only: Option<&str>, timeout: Duration) -> Result<(), Error> {
    let lock = state::lock(fleet).await?;
    runner::apply(
        Operation::Migration,
        lock.hold(Box::pin(revert_groups(fleet, only, timeout))),
    )
    .await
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
        } else {
            let record = Record {
                is_reverted: true,
                failure: String::new(),
                ..record
            };
            record.store(fleet).await?;
            failures.extend(
                Driver::new(fleet, None, record, timeout)
                    .run(System::Docker)
                    .await
                    .err(),
            );
        }
    }
    Error::all(failures)
}

/// Where one group is.
#[derive(Debug)]
pub struct GroupStatus {
    pub name: String,
    /// `docker`, `moving`, `shoal` or `returning`.
    pub state: &'static str,
    pub services: usize,
    pub containers: usize,
    pub volumes: usize,
    /// Why its last move went back, or else what it is doing.
    pub note: String,
}

/// Returns the groups in the order of their names.
///
/// # Errors
/// Fails if Shoal's swarm cannot be read.
pub async fn status(fleet: &Fleet) -> Result<Vec<GroupStatus>, Error> {
    let mut statuses = Vec::new();
    for Record {
        group,
        phase,
        failure,
        is_reverted,
        ..
    } in state::load(fleet).await?
    {
        let (state, remark) = match phase {
            Phase::Docker => ("docker", if is_reverted { "reverted" } else { "" }),
            Phase::Stopping if failure.is_empty() && !is_reverted => ("moving", "stopping in Docker"),
            Phase::Starting if failure.is_empty() => ("moving", "starting in Shoal"),
            Phase::Shoal => ("shoal", ""),
            Phase::Starting | Phase::Returning => ("returning", "stopping in Shoal"),
            Phase::Stopping | Phase::Restoring => ("returning", "starting in Docker"),
        };
        statuses.push(GroupStatus {
            name: group.name,
            state,
            services: group.services.len(),
            containers: group.containers.len(),
            volumes: group.volumes.len(),
            note: if failure.is_empty() { remark.to_owned() } else { failure },
        });
    }
    Ok(statuses)
}

/// Fails unless every one of these groups serves in Shoal, which has all its data.
pub(crate) async fn check_moved(fleet: &Fleet, begun: &[Record]) -> Result<(), Error> {
    for record in begun {
        if record.phase != Phase::Shoal {
            return Err(Error::Task {
                message: format!("the move of group {} was interrupted", record.group.name),
                hint: "run `shoal migrate start DESTINATION` again".to_owned(),
            });
        }
        let docker = Members::read(fleet, System::Docker, &record.group).await?;
        if let Some(name) = docker.enabled().or_else(|| docker.busy()) {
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

fn check_unfinished(records: &[Record]) -> Result<(), Error> {
    if records.iter().any(|record| record.is_finished) {
        return Err(Error::Task {
            message: "the hosts have begun to leave Docker, so no group can move".to_owned(),
            hint: "run `shoal migrate finish DESTINATION` again".to_owned(),
        });
    }
    Ok(())
}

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

fn member_ids(group: &Group) -> impl Iterator<Item = &String> {
    group
        .services
        .iter()
        .map(|service| &service.id)
        .chain(group.containers.iter().map(|container| &container.id))
}

/// Keeps the records of the groups that have left Docker, and describes the others anew. Also returns an error for each
/// group that has gained a member since it left.
fn refresh(stored: &[Record], groups: &[Group], inventory: &Inventory) -> (Vec<Record>, Vec<Error>) {
    let left = || stored.iter().filter(|record| record.phase != Phase::Docker);
    let owners: BTreeMap<&String, &String> = left()
        .flat_map(|record| member_ids(&record.group).map(|id| (id, &record.group.name)))
        .collect();
    let moved: BTreeSet<_> = left()
        .flat_map(|record| &record.group.volumes)
        .map(|it| (&it.host, &it.name))
        .collect();
    let mut records: Vec<Record> = left().cloned().collect();
    let mut conflicts = Vec::new();
    for group in groups {
        let mut group = group.clone();
        if member_ids(&group).next().is_none() {
            // A volume with a templated name looks unused once its task has stopped.
            group
                .volumes
                .retain(|volume| !moved.contains(&(&volume.host, &volume.name)));
            if group.volumes.is_empty() {
                continue;
            }
            let earlier = left()
                .filter(|record| record.group.name.starts_with(&group.name))
                .count();
            if earlier > 0 {
                group.name = format!("{}-{}", group.name, earlier + 1);
            }
        }
        let earlier = stored.iter().find(|record| record.group.name == group.name);
        let owner = member_ids(&group).find_map(|id| owners.get(id).copied());
        if let Some(owner) = owner.or(left()
            .map(|record| &record.group.name)
            .find(|name| **name == group.name))
        {
            if member_ids(&group).any(|id| !owners.contains_key(id)) {
                conflicts.push(Error::Task {
                    message: format!("group {owner} has got a new service or container in Docker since it left"),
                    hint: format!(
                        "remove that there, or run `shoal migrate revert DESTINATION {owner}` and move the group again"
                    ),
                });
            }
            continue;
        }
        let mut record = Record::new(group, inventory);
        if let Some(earlier) = earlier {
            record.is_reverted = earlier.is_reverted;
            record.failure.clone_from(&earlier.failure);
        }
        records.push(record);
    }
    (records, conflicts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::{GroupService, GroupVolume};

    fn group(name: &str, services: &[&str], volumes: &[&str]) -> Group {
        let service = |id: &&str| GroupService {
            id: (*id).to_owned(),
            ..GroupService::default()
        };
        let volume = |name: &&str| GroupVolume {
            name: (*name).to_owned(),
            ..GroupVolume::default()
        };
        let services = services.iter().map(service).collect();
        Group {
            name: name.to_owned(),
            services,
            containers: Vec::new(),
            volumes: volumes.iter().map(volume).collect(),
        }
    }

    #[test]
    fn what_has_moved_is_never_described_or_copied_again() {
        let shop = Record {
            group: group("shop", &["db"], &["data-1"]),
            phase: Phase::Shoal,
            ..Record::default()
        };
        let blog = Record {
            group: group("blog", &["web"], &[]),
            is_reverted: true,
            ..Record::default()
        };
        let gone = Record {
            group: group("gone", &["old"], &[]),
            ..Record::default()
        };
        let stored = [blog, gone, shop.clone()];
        let now = [
            group("blog", &["web", "cache"], &[]),
            group("shop", &["db"], &[]),
            group("unused", &[], &["data-1"]),
        ];
        let (records, conflicts) = refresh(&stored, &now, &Inventory::default());
        assert_eq!(
            records,
            [
                shop.clone(),
                Record {
                    group: now[0].clone(),
                    is_reverted: true,
                    ..Record::default()
                }
            ]
        );
        assert!(conflicts.is_empty());

        let unused = [Record {
            group: group("unused", &[], &["a"]),
            ..shop.clone()
        }];
        let (records, _) = refresh(&unused, &[group("unused", &[], &["a", "b"])], &Inventory::default());
        assert_eq!(records[1].group, group("unused-2", &[], &["b"]));

        for grown in [group("admin", &["admin", "db"], &[]), group("shop", &["other"], &[])] {
            let (records, conflicts) = refresh(&stored, &[grown], &Inventory::default());
            assert_eq!(records, std::slice::from_ref(&shop));
            assert!(conflicts[0].to_string().starts_with("group shop has got a new service"));
        }
    }
}
