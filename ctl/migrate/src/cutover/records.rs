//! Brings the migration's stored records up to date with what Docker has now. Does no I/O.
//!
//! There is one record for each *group*: services and standalone containers, its *members*, that move to Shoal together
//! with their volumes. The volumes that no member uses form a group without members.
//!
//! Each run of the command rebuilds the record of a group that is still in Docker. A group that has left Docker keeps
//! its record, because Docker no longer has the tasks that showed where its data is.

use std::collections::BTreeMap;

use shoal_console::error::Error;

use crate::groups::Group;
use crate::inventory::Inventory;
use crate::state::Record;
use crate::step::Phase;

pub(super) struct Refreshed {
    /// The records of the groups that have left Docker, and then those of the others.
    pub(super) records: Vec<Record>,
    /// An error for each group that has gained a member in Docker since it left.
    pub(super) conflicts: Vec<Error>,
}

/// Combines the `stored` records with the `groups` that Docker shows.
pub(super) fn refresh(stored: &[Record], groups: &[Group], inventory: &Inventory) -> Refreshed {
    let mut records: Vec<Record> = stored
        .iter()
        .filter(|record| record.phase != Phase::Docker)
        .cloned()
        .collect();
    let departed = Departed::new(stored);
    let mut conflicts = Vec::new();
    for group in groups {
        let mut group = group.clone();
        let has_only_volumes = group.member_ids().next().is_none();
        if has_only_volumes {
            departed.keep_only_new_volumes(&mut group);
            if group.volumes.is_empty() {
                continue;
            }
        }
        // A group that has left Docker keeps its stored record, which `records` already has.
        if let Some(owner) = departed.name_of(&group) {
            if departed.lacks_member_of(&group) {
                conflicts.push(grown_group(owner));
            }
            continue;
        }
        let earlier = stored.iter().find(|record| record.group.name == group.name);
        let mut record = Record::new(group, inventory);
        if let Some(earlier) = earlier {
            record.is_reverted = earlier.is_reverted;
            record.failure.clone_from(&earlier.failure);
        }
        records.push(record);
    }
    Refreshed { records, conflicts }
}

fn grown_group(owner: &str) -> Error {
    Error::Task {
        message: format!("group {owner} has got a new service or container in Docker since it left"),
        hint: format!("remove that there, or run `shoal migrate revert DESTINATION {owner}` and move the group again"),
    }
}

/// The groups that have left Docker.
struct Departed<'a> {
    groups: Vec<&'a Group>,
    /// The same groups, by Docker's ID of each member.
    by_member: BTreeMap<&'a String, &'a Group>,
}

impl<'a> Departed<'a> {
    fn new(stored: &'a [Record]) -> Self {
        let departed = stored.iter().filter(|record| record.phase != Phase::Docker);
        let groups: Vec<&Group> = departed.map(|record| &record.group).collect();
        let mut by_member = BTreeMap::new();
        for &group in &groups {
            by_member.extend(group.member_ids().map(|id| (id, group)));
        }
        Self { groups, by_member }
    }

    /// Returns the name of the departed group that has a member in common with this one, or else the same name.
    fn name_of(&self, group: &Group) -> Option<&'a str> {
        let with_same_member = group.member_ids().find_map(|id| self.by_member.get(id));
        let with_same_name = self.groups.iter().find(|departed| departed.name == group.name);
        let departed = with_same_member.or(with_same_name).copied()?;
        Some(&departed.name)
    }

    /// Returns whether `group` has a member that belongs to no departed group, and so is new in Docker.
    fn lacks_member_of(&self, group: &Group) -> bool {
        group.member_ids().any(|id| !self.by_member.contains_key(id))
    }

    /// Removes the volumes that have already moved from `unused`, the group without members. They can appear there
    /// because a volume with a templated name looks unused once its task has stopped.
    ///
    /// If earlier groups of unused volumes have left Docker, this also appends a number to the group's name to keep it
    /// unique.
    fn keep_only_new_volumes(&self, unused: &mut Group) {
        let has_moved = |host: &str, name: &str| self.groups.iter().any(|group| group.has_volume(host, name));
        unused.volumes.retain(|volume| !has_moved(&volume.host, &volume.name));
        let predecessors = self
            .groups
            .iter()
            .filter(|group| group.name.starts_with(&unused.name))
            .count();
        if predecessors > 0 {
            unused.name = format!("{}-{}", unused.name, predecessors + 1);
        }
    }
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
        let Refreshed { records, conflicts } = refresh(&stored, &now, &Inventory::default());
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
        let Refreshed { records, .. } = refresh(&unused, &[group("unused", &[], &["a", "b"])], &Inventory::default());
        assert_eq!(records[1].group, group("unused-2", &[], &["b"]));

        for grown in [group("admin", &["admin", "db"], &[]), group("shop", &["other"], &[])] {
            let Refreshed { records, conflicts } = refresh(&stored, &[grown], &Inventory::default());
            assert_eq!(records, std::slice::from_ref(&shop));
            assert!(conflicts[0].to_string().starts_with("group shop has got a new service"));
        }
    }
}
