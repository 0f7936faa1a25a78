//! The tags of backups, and what follows from them: which backup a restore takes, and which ones retention may remove.
//!
//! | Tag | Meaning |
//! |---|---|
//! | `shoal` | Shoal made it. Others in the repository are never touched. |
//! | `swarm-ID` | The swarm that made it. Earlier releases set neither this tag, nor the kind, nor the size. |
//! | `scheduled`, `manual` or `kept` | Its kind. Retention removes only `scheduled` backups. |
//! | `images` | A backup of the swarm's state that also has the images that are in no registry. |
//! | `bytes-N` | The disk space of its snapshot. |
//! | `series-ID`, `directory-ID` | The identities of the volumes and directories that it was made from. |
//!
//! A scheduled backup becomes `kept` if the next one is much smaller, because the data may have been wiped.

use serde::{Deserialize, Serialize};
use shoal_proto::model::Timestamp;

use crate::limits::{BACKUP_SHRINK_FACTOR, BACKUP_SHRINK_WARNED};

pub(super) const TAG: &str = "shoal";
pub(super) const SCHEDULED: &str = "scheduled";
pub(super) const MANUAL: &str = "manual";
pub(super) const KEPT: &str = "kept";
pub(super) const WITH_IMAGES: &str = "images";

const SWARM: &str = "swarm-";
const BYTES: &str = "bytes-";
pub(super) const SERIES: &str = "series-";
pub(super) const DIRECTORY: &str = "directory-";

/// One backup in a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupEntry {
    /// restic's short ID.
    pub id: String,
    pub time: Timestamp,
    /// `SERVICE.SLOT` or `swarm`, which restic calls the host.
    pub subject: String,
    pub tags: Vec<String>,
}

impl BackupEntry {
    /// Returns `scheduled`, `manual` or `kept`, or an empty string for a backup of an earlier release.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        [SCHEDULED, MANUAL, KEPT]
            .into_iter()
            .find(|kind| self.has(kind))
            .unwrap_or_default()
    }

    /// Returns whether the backup names another swarm than `own`. It is false if either ID is unknown.
    #[must_use]
    pub fn is_of_other_swarm(&self, own: &str) -> bool {
        !own.is_empty() && self.value(SWARM).is_some_and(|swarm| swarm != own)
    }

    /// Returns the swarm that made the backup, or an empty string for a backup of an earlier release.
    #[must_use]
    pub fn swarm(&self) -> &str {
        self.value(SWARM).unwrap_or_default()
    }

    #[must_use]
    pub fn has_images(&self) -> bool {
        self.has(WITH_IMAGES)
    }

    pub(super) fn bytes(&self) -> Option<u64> {
        self.value(BYTES)?.parse().ok()
    }

    fn is_much_larger_than(&self, bytes: u64) -> bool {
        self.bytes()
            .is_some_and(|own| own > bytes && own >= bytes.saturating_mul(BACKUP_SHRINK_FACTOR))
    }

    pub(super) fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|candidate| candidate == tag)
    }

    fn identities(&self) -> impl Iterator<Item = &str> {
        let tags = self.tags.iter();
        tags.filter_map(|tag| tag.strip_prefix(SERIES).or_else(|| tag.strip_prefix(DIRECTORY)))
    }

    fn value(&self, prefix: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(prefix))
    }
}

pub(super) fn swarm_tag(swarm: &str) -> String {
    format!("{SWARM}{swarm}")
}

pub(super) fn bytes_tag(bytes: u64) -> String {
    format!("{BYTES}{bytes}")
}

/// A volume or a directory that is about to be backed up.
pub(super) struct Part {
    /// In hexadecimal, as in the tags.
    pub(super) identity: String,
    pub(super) kind: PartKind,
}

#[derive(Clone, Copy)]
pub(super) enum PartKind {
    /// It keeps its identity in a restore, so it may continue any earlier backup. So does the swarm's state.
    Volume,
    /// It gets a new identity in a restore or a failover. One from before the last backup that is not in that backup is
    /// outdated: it stayed behind when its data went to another node.
    Directory { restored_at: Option<Timestamp> },
}

/// Returns whether a backup of these parts continues the earlier ones, which are sorted oldest first. Parts may have been
/// added, removed or restored since the last backup, but not replaced by other data.
pub(super) fn continues(parts: &[Part], earlier: &[BackupEntry], swarm: &str) -> bool {
    let Some(last) = choose(earlier, swarm, None) else {
        return true;
    };
    let is_known = |part: &Part| {
        let holds_it = |backup: &BackupEntry| backup.identities().any(|identity| identity == part.identity);
        match part.kind {
            PartKind::Volume => earlier.iter().any(holds_it),
            PartKind::Directory { restored_at } => {
                // The swarm from which it was restored may still make backups.
                let follows_last = |at: Timestamp| at >= last.time || last.is_of_other_swarm(swarm);
                holds_it(last) || restored_at.is_some_and(follows_last)
            }
        }
    };
    let is_present = |identity: &str| parts.iter().any(|part| part.identity == identity);
    let none_was_added = parts.iter().all(is_known);
    let none_was_removed = last.identities().all(is_present);
    none_was_added || none_was_removed
}

/// Returns the latest backup that has all of these tags, if a new backup of `bytes` would be much smaller than it.
pub(super) fn before_shrink<'a>(backups: &'a [BackupEntry], tags: &[String], bytes: u64) -> Option<&'a BackupEntry> {
    let last = backups.iter().rfind(|backup| tags.iter().all(|tag| backup.has(tag)))?;
    last.is_much_larger_than(bytes).then_some(last)
}

/// Returns the backup that was recently kept because the data shrank, if the data has not come back. A later manual
/// backup means that the user accepts the loss. `tags` and `bytes` are those of the new, scheduled backup.
pub(super) fn open_shrink<'a>(
    backups: &'a [BackupEntry],
    tags: &[String],
    bytes: u64,
    now: Timestamp,
) -> Option<&'a BackupEntry> {
    let is_in_series = |backup: &&BackupEntry| tags.iter().all(|tag| tag == SCHEDULED || backup.has(tag));
    let last = backups
        .iter()
        .filter(is_in_series)
        .rfind(|backup| backup.has(KEPT) || backup.has(MANUAL))?;
    let is_open = last.has(KEPT) && now.since(last.time) < BACKUP_SHRINK_WARNED;
    (is_open && last.is_much_larger_than(bytes)).then_some(last)
}

/// Splits a swarm's name into its ID and the time of its recovery, which the managers append in hexadecimal.
fn split_swarm(name: &str) -> (&str, Option<Timestamp>) {
    match name.split_once('-') {
        Some((id, time)) => (id, i64::from_str_radix(time, 16).ok().map(Timestamp)),
        None => (name, None),
    }
}

/// Returns the latest backup that a swarm which `swarm` has replaced made after the recovery.
///
/// It no longer counts once two of this swarm's backups follow it, so that the warning ends. One would not do: both
/// swarms have the same schedule, and a backup is listed only when it is complete.
pub(super) fn of_replaced_swarm<'a>(backups: &'a [BackupEntry], swarm: &str) -> Option<&'a BackupEntry> {
    let (id, recovered_at) = split_swarm(swarm);
    let recovered_at = recovered_at?;
    let last = backups.iter().rfind(|backup| {
        let (other_id, other_recovered_at) = split_swarm(backup.swarm());
        let is_replaced = other_id == id && other_recovered_at.is_none_or(|at| at < recovered_at);
        is_replaced && backup.time > recovered_at
    })?;
    let later = backups.iter().filter(|backup| backup.time > last.time);
    let own_count = later.filter(|backup| backup.swarm() == swarm).count();
    (own_count < 2).then_some(last)
}

/// Chooses the backup to restore: the latest one up to the time `at`. `backups` is sorted oldest first.
///
/// Once this swarm has made backups, it prefers its own. Another swarm's backup is then chosen only if `at` is its
/// exact time, or if this swarm has none that is old enough.
pub(super) fn choose<'a>(backups: &'a [BackupEntry], swarm: &str, at: Option<Timestamp>) -> Option<&'a BackupEntry> {
    let candidates = || backups.iter().filter(|backup| at.is_none_or(|at| backup.time <= at));
    let last = candidates().next_back()?;
    if !has_own_backups(backups, swarm) {
        return Some(last);
    }
    let Some(last_own) = candidates().rfind(|backup| !backup.is_of_other_swarm(swarm)) else {
        return Some(last);
    };
    let is_other_named_exactly = at == Some(last.time) && last_own.time != last.time;
    Some(if is_other_named_exactly { last } else { last_own })
}

/// Like [`choose`] without a time, in a swarm that was recovered to the time `until`. Until it has its own backups, it
/// takes a later one only if there is no other.
pub(super) fn choose_after_recovery<'a>(
    backups: &'a [BackupEntry],
    swarm: &str,
    until: Timestamp,
) -> Option<&'a BackupEntry> {
    if !has_own_backups(backups, swarm)
        && let Some(backup) = choose(backups, swarm, Some(until))
    {
        return Some(backup);
    }
    choose(backups, swarm, None)
}

fn has_own_backups(backups: &[BackupEntry], swarm: &str) -> bool {
    backups.iter().any(|backup| backup.has(&swarm_tag(swarm)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each backup is given by its tags, and has its position as its time.
    fn backups(all: &[&str]) -> Vec<BackupEntry> {
        let entry = |(time, tags): (i64, &&str)| BackupEntry {
            id: time.to_string(),
            time: Timestamp(time * 10),
            subject: "db.1".to_owned(),
            tags: tags.split(' ').map(str::to_owned).collect(),
        };
        (0..).zip(all).map(entry).collect()
    }

    #[test]
    fn a_backup_continues_unless_a_part_was_replaced() {
        // The letters d and e are directories, and E is one that was restored after the first backup.
        for (earlier, present, expected) in [
            (&[][..], "a", true),
            (&["series-a"], "b", false),
            (&["series-a"], "ab", true),
            (&["series-a series-b"], "a", true),
            (&["series-a", "series-b"], "a", true),
            (&["series-a", "series-a series-b"], "ac", false),
            (&["series-a directory-d"], "ae", false),
            (&["series-a directory-d"], "aE", true),
            (&["series-a directory-d"], "bE", false),
            (&["series-d"], "E", true),
            (&["series-d"], "ad", true),
            (&["series-e", "series-d"], "E", false),
            (&["series-d swarm-old", "series-d swarm-old"], "E", true),
            (&["series-d", "series-e"], "d", false),
            (&["series-d swarm-main", "series-e swarm-test"], "d", true),
        ] {
            let part = |letter: char| Part {
                identity: letter.to_lowercase().to_string(),
                kind: match letter {
                    'd' | 'e' => PartKind::Directory { restored_at: None },
                    'E' => PartKind::Directory {
                        restored_at: Some(Timestamp(5)),
                    },
                    _ => PartKind::Volume,
                },
            };
            let parts: Vec<Part> = present.chars().map(part).collect();
            assert_eq!(
                continues(&parts, &backups(earlier), "main"),
                expected,
                "{earlier:?}, {present}"
            );
        }
    }

    #[test]
    fn a_restore_prefers_the_backups_of_its_own_swarm() {
        let all = backups(&["shoal", "swarm-main", "swarm-drill", "swarm-main", "swarm-drill"]);
        let chosen = |swarm, at: Option<i64>| choose(&all, swarm, at.map(Timestamp)).map(|backup| backup.id.as_str());
        assert_eq!(chosen("main", None), Some("3"));
        assert_eq!(chosen("main", Some(25)), Some("1"));
        assert_eq!(chosen("main", Some(20)), Some("2"));
        assert_eq!(chosen("main", Some(5)), Some("0"));
        assert_eq!(chosen("main", Some(-1)), None);
        assert_eq!(chosen("new", None), Some("4"));
    }

    #[test]
    fn a_recovered_swarm_passes_over_the_old_one_s_later_backups() {
        let all = backups(&["swarm-old", "swarm-old", "swarm-old", "swarm-new"]);
        let chosen = |count: usize, until: i64| {
            choose_after_recovery(&all[..count], "new", Timestamp(until)).map(|backup| backup.id.as_str())
        };
        assert_eq!(chosen(3, 15), Some("1"));
        assert_eq!(chosen(3, -1), Some("2"));
        assert_eq!(chosen(4, 15), Some("3"));
    }

    #[test]
    fn a_replaced_swarm_is_noticed_while_it_makes_backups() {
        let all = backups(&["swarm-a", "swarm-b", "swarm-a", "swarm-a-5", "swarm-a-5"]);
        assert_eq!(of_replaced_swarm(&all[..2], "a-5"), None);
        assert_eq!(of_replaced_swarm(&all[..4], "a-5"), Some(&all[2]));
        assert_eq!(of_replaced_swarm(&all, "a-5"), None);
        assert_eq!(of_replaced_swarm(&all, "a-1f"), Some(&all[4]));
        assert_eq!(of_replaced_swarm(&all, "a"), None);
    }

    #[test]
    fn only_the_last_backup_of_a_series_can_precede_a_shrink() {
        let all = backups(&[
            "scheduled series-a bytes-900",
            "scheduled series-a bytes-100",
            "manual series-a bytes-900",
        ]);
        let tags = ["scheduled", "series-a"].map(str::to_owned);
        assert_eq!(before_shrink(&all, &tags, 51), None);
        assert_eq!(before_shrink(&all, &tags, 50), Some(&all[1]));
    }

    #[test]
    fn a_shrink_is_open_until_the_data_returns_or_a_manual_backup_accepts_it() {
        let all = backups(&[
            "kept series-a bytes-100",
            "scheduled series-a bytes-10",
            "manual series-b bytes-10",
            "manual series-a bytes-10",
        ]);
        let tags = ["scheduled", "series-a"].map(str::to_owned);
        let now = all[3].time;
        assert_eq!(open_shrink(&all[..3], &tags, 10, now), Some(&all[0]));
        assert_eq!(open_shrink(&all[..3], &tags, 90, now), None);
        assert_eq!(open_shrink(&all[..3], &tags, 10, now + BACKUP_SHRINK_WARNED), None);
        assert_eq!(open_shrink(&all, &tags, 10, now), None);
    }
}
