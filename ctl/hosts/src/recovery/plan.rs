//! Describes and checks the plan of a recovery. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_api::types::{
    BackupStatus, FetchedBackup, RecoveredData, RecoveredDataState, RecoveryStatus, RejectedBackups, StateBackup,
    StoredBackup, Timestamp,
};
use shoal_client::ssh::quote;
use shoal_console::error::Error;
use shoal_console::human::age_unix;
use shoal_console::table::aligned;
use shoal_syntax::human::counted;
use shoal_syntax::project_files;
use time::OffsetDateTime;

use crate::limits::{SAME_AGE_SLACK, SIGN_OF_LIFE};
use crate::plan::RecoveryOptions;

/// The backups of each subject, or why they could not be listed.
pub(super) type Listings = BTreeMap<String, Result<Vec<StoredBackup>, String>>;

/// The subject of the backups of the swarm's state.
pub(super) const SWARM: &str = "swarm";

/// Checks that an existing swarm is an earlier run of this recovery. An error continues a sentence about that swarm.
pub(super) fn check_continues(
    status: Option<&RecoveryStatus>,
    swarm: &str,
    options: &RecoveryOptions,
) -> Result<(), String> {
    let status = status.ok_or("was not recovered from a backup")?;
    if !options.file.swarm.is_empty() && options.file.swarm != swarm {
        return Err("was recovered from another file".to_owned());
    }
    if status.drill != options.is_drill {
        let kind = if status.drill { "is a drill" } else { "is not a drill" };
        return Err(kind.to_owned());
    }
    let takes_latest = status.until == status.began_at;
    let is_same_time = match (options.source.at, options.age) {
        (None, _) => takes_latest,
        (Some(at), None) => at.min(status.began_at) == status.until,
        (Some(_), Some(age)) => {
            let first_age = status.began_at.0 - status.until.0;
            !takes_latest && (first_age - age).abs() <= SAME_AGE_SLACK
        }
    };
    if is_same_time {
        Ok(())
    } else if takes_latest {
        Err("was recovered without --at".to_owned())
    } else {
        Err(format!("was recovered with --at {}", status.until))
    }
}

/// Returns the plan: the age of each backup, what has none, and where the data goes.
pub(super) fn describe(
    status: &RecoveryStatus,
    state: Option<&FetchedBackup>,
    listings: &Listings,
    now: OffsetDateTime,
) -> String {
    let mut text = format!(
        "This recovery uses the last backups up to {}.\n",
        whole_seconds(status.until)
    );
    if let Some(state) = state {
        text += &format!("The swarm's state is from {}.\n", with_age(state.backup.time, now));
        if state.has_images {
            text += &describe_images(&state.images);
        } else {
            text += "It has no images: run `shoal up` for each project that builds images or sends files.\n";
        }
        for image in &state.missing_images {
            text += &format!("The image {image} is not restored.\n");
        }
    }
    for (old, new) in &status.successors {
        text += &format!("{new} takes the place of {old}.\n");
    }
    if !status.data.is_empty() {
        let mut rows = vec![["DATA", "SERVICES", "FROM", "TO", "BACKUP"].map(str::to_owned).to_vec()];
        for data in &status.data {
            rows.push(vec![
                data.name.clone(),
                users(&status.data, data),
                data.old_node.clone(),
                data.new_node.clone(),
                backup_text(listings, data, status.until, now),
            ]);
        }
        text += &aligned(&rows);
    }
    text += &describe_host_paths(&status.data);
    text += &describe_lost_options(status, listings);
    text += "Anonymous volumes, including those that only an image declares, have no backup and start empty.\n";
    for (service, reason) in &status.left_out {
        text += &format!("{service} will not run: {reason}.\n");
    }
    text
}

fn contains(outer: &RecoveredData, inner: &RecoveredData) -> bool {
    outer.old_node == inner.old_node && Path::new(&inner.name).starts_with(&outer.name)
}

/// Lists the services that use the data or a part of it.
fn users(all: &[RecoveredData], data: &RecoveredData) -> String {
    let parts = all.iter().filter(|part| contains(data, part));
    let names: BTreeSet<&str> = parts.flat_map(|part| &part.services).map(String::as_str).collect();
    Vec::from_iter(names).join(",")
}

/// Returns the time of the backup that the recovery takes, if it is known.
pub(super) fn backup_time(listings: &Listings, subject: &str, until: Timestamp) -> Option<Timestamp> {
    let backups = listings.get(subject)?.as_ref().ok()?;
    backups
        .iter()
        .map(|backup| backup.time)
        .filter(|time| *time <= until)
        .max()
}

/// Returns whether the slot has backups, and belongs to another user of the data than the one that it comes from.
pub(super) fn may_also_hold(slot: &BackupStatus, data: &RecoveredData) -> bool {
    let is_other_service = data
        .subject
        .rsplit_once('.')
        .is_some_and(|(service, _)| service != slot.service);
    is_other_service && !slot.repository.is_empty() && data.services.contains(&slot.service)
}

/// Warns if the subject `other` has a later backup than the one that the data comes from, and that no restore before
/// the loss has `rejected`.
pub(super) fn later_backup(
    data: &RecoveredData,
    other: &str,
    rejected: Option<RejectedBackups>,
    listings: &Listings,
    until: Timestamp,
) -> Option<String> {
    let last_time = |subject: &str| {
        let backups = listings.get(subject)?.as_ref().ok()?;
        let times = backups.iter().map(|backup| backup.time);
        times
            .filter(|time| *time <= until && !rejected.is_some_and(|rejected| is_among(rejected, *time)))
            .max()
    };
    let taken = last_time(&data.subject)?;
    let later = last_time(other).filter(|time| *time > taken)?;
    Some(format!(
        "WARNING: {} comes from the backup of {} at {taken}, but that of {other} at {later} may hold it too. \
         To set the present data aside and take that backup, run `shoal backup restore --at {until} {}`",
        data.name,
        data.subject,
        quote(other)
    ))
}

/// Returns the line that says what the slot's restore does or waits for.
pub(super) fn progress(slot: &BackupStatus) -> Option<String> {
    let restore = slot.running.get("restore")?;
    Some(format!("  {}: {}", slot.subject, restore.status))
}

/// Says what becomes of links, and which backup counts for a directory that two backups hold.
fn describe_host_paths(data: &[RecoveredData]) -> String {
    let paths = || {
        data.iter()
            .filter(|data| data.name.starts_with('/') && !data.subject.is_empty() && data.missing_from.is_none())
    };
    let mut text = String::new();
    if paths().count() > 1 {
        text += "A link or a mount between host paths is not restored, except for a link inside one.\n";
    }
    for inner in paths() {
        let containing = paths().filter(|outer| outer.subject != inner.subject && contains(outer, inner));
        if let Some(outer) = containing.max_by_key(|outer| outer.name.len()) {
            text += &format!(
                "{} comes from its own backup. Its files from the backup of {} are set aside there. If they are newer, you choose first.\n",
                inner.name, outer.name
            );
        }
    }
    text
}

/// Names the volumes that can only start empty. The swarm's state lacks the options of a volume that a user created.
fn describe_lost_options(status: &RecoveryStatus, listings: &Listings) -> String {
    let mut names = BTreeSet::new();
    for data in &status.data {
        let is_missing_volume = data.state == RecoveredDataState::Missing && !data.name.starts_with('/');
        if is_missing_volume && backup_time(listings, &data.subject, status.until).is_none() {
            names.insert(data.name.as_str());
        }
    }
    if names.is_empty() {
        return String::new();
    }
    format!(
        "With --start-empty, these volumes get only the options in their services' mounts: {}. \
         If you had created one yourself, such as a bind volume, first create it again on the new hosts.\n",
        Vec::from_iter(names).join(", ")
    )
}

/// Names those of the services' images that have no digest.
pub(super) fn describe_unpinned(images: &BTreeSet<&str>) -> String {
    let unpinned: Vec<&str> = images
        .iter()
        .copied()
        .filter(|image| !image.contains("sha256:"))
        .collect();
    if unpinned.is_empty() {
        return String::new();
    }
    format!(
        "These images were deployed without a digest, so the backup does not cover them: {}. \
         A registry may now have another version. Load or build those that are in no registry on the new hosts.\n",
        unpinned.join(", ")
    )
}

/// Counts the images, apart from those in which `shoal up` has sent files.
fn describe_images(images: &[String]) -> String {
    let count = images
        .iter()
        .filter(|image| !image.starts_with(project_files::REPOSITORY))
        .count();
    let files = if count < images.len() {
        " and the files that `shoal up` has sent"
    } else {
        ""
    };
    format!("It comes with {}{files}.\n", counted(count, "image"))
}

/// Warns of the subjects that a replaced swarm went on backing up, and of data from another swarm than the state.
pub(super) fn mixed_swarms(listings: &Listings, state: Option<&FetchedBackup>, until: Timestamp) -> Vec<String> {
    let state_swarm = match state {
        Some(state) => Some(state.backup.swarm.as_str()),
        None => history(listings, SWARM, until).pop().map(|last| last.swarm.as_str()),
    };
    let mut warnings = Vec::new();
    for subject in listings.keys() {
        let backups = history(listings, subject, until);
        let Some(last) = backups.last() else { continue };
        if successor_time(&backups).is_some()
            && let Some((successor, _)) = time_for_successor(listings, until)
        {
            warnings.push(format!(
                "WARNING: this recovery takes {subject} from an old swarm that made backups after it was replaced. \
                 For the backup of its successor, recover on empty hosts with --at {}",
                whole_seconds(successor)
            ));
        } else if state_swarm.is_some_and(|swarm| !swarm.is_empty() && swarm != last.swarm) {
            warnings.push(format!(
                "WARNING: different swarms made the backups of {subject} and of the state. Check its data; \
                 `shoal backup restore --at` restores another backup."
            ));
        } else if !backups.iter().map(|backup| restored_at(&backup.swarm)).is_sorted() {
            warnings.push(format!(
                "WARNING: two swarms made backups of {subject} in turn. This recovery takes that of the newer swarm."
            ));
        }
    }
    warnings
}

/// Warns if `--at` falls between a backup of data and the next one of the state, which may have a newer release.
pub(super) fn outdated_state(listings: &Listings, until: Timestamp) -> Option<String> {
    let state = backup_time(listings, SWARM, until)?;
    let newest = listings
        .keys()
        .filter_map(|subject| backup_time(listings, subject, until))
        .max()?;
    let states = listings.get(SWARM)?.as_ref().ok()?;
    // After `swarm resume`, this swarm adds its own.
    let next = states
        .iter()
        .filter(|backup| backup.other_swarm || backup.swarm.is_empty())
        .map(|backup| backup.time)
        .filter(|time| *time > until)
        .min()?;
    (newest > state).then(|| {
        format!(
            "WARNING: the state is from {state}, but some data is from {newest}. A release in between is missing, \
             although the data has its migrations, and deploying it runs those again. For the next state, recover on \
             empty hosts with --at {next}."
        )
    })
}

/// If a replaced swarm made the last backup, returns the time of its successor's last one.
fn successor_time(backups: &[&StoredBackup]) -> Option<Timestamp> {
    let last = backups.last()?;
    let successor = backups.iter().max_by_key(|backup| restored_at(&backup.swarm))?;
    (restored_at(&successor.swarm) > restored_at(&last.swarm)).then_some(successor.time)
}

/// Offers both values of `--at` if a replaced swarm made the last of the backups, which are sorted by time.
pub(super) fn choice_of_states(backups: &[StateBackup]) -> Option<String> {
    let last = backups.last()?;
    let successor = backups.iter().max_by_key(|backup| restored_at(&backup.swarm))?;
    if restored_at(&successor.swarm) == restored_at(&last.swarm) {
        return None;
    }
    Some(format!(
        "add --at {} for its successor, or --at {} for the replaced swarm",
        successor.time, last.time
    ))
}

/// Like [`choice_of_states`], for the services' backups, which only the restored state can list. The choice ends with
/// the first restore.
pub(super) fn choice_of_data(status: &RecoveryStatus, listings: &Listings) -> Option<String> {
    if status.data.iter().any(|data| data.state != RecoveredDataState::Missing) {
        return None;
    }
    let (successor, skipped) = time_for_successor(listings, status.until)?;
    let mut loss = String::new();
    if !skipped.is_empty() {
        loss = format!(", which skips its later backups of {}", skipped.join(", "));
    }
    // Any time after its start continues this recovery.
    let latest = whole_seconds(Timestamp(status.began_at.0 + time::Duration::SECOND));
    Some(format!(
        "for its successor's, run `shoal --host ssh://HOST swarm leave --force` for each new host, and add --at \
         {successor}{loss}; to continue with these, add --at {latest}"
    ))
}

/// Returns the latest time up to which no backup of a replaced swarm displaces its successor's last one, and the
/// subjects of which the successor has later backups. Returns `None` if none is displaced up to `until`.
fn time_for_successor(listings: &Listings, until: Timestamp) -> Option<(Timestamp, Vec<&str>)> {
    let mut conflicts = Vec::new();
    let mut all = Vec::new();
    for subject in listings.keys() {
        let backups = history(listings, subject, until);
        if let Some(time) = successor_time(&backups) {
            let displacing = backups.iter().find(|backup| backup.time > time);
            conflicts.push((displacing.map_or(time, |backup| backup.time), time));
        }
        all.extend(backups.into_iter().map(|backup| (subject.as_str(), backup)));
    }
    let (displaced_at, mut chosen) = conflicts.into_iter().min()?;
    let newest_swarm = all.iter().map(|(_, backup)| restored_at(&backup.swarm)).max()?;
    all.retain(|(_, backup)| restored_at(&backup.swarm) == newest_swarm);
    for (_, backup) in all.iter().filter(|(_, backup)| backup.time < displaced_at) {
        chosen = chosen.max(backup.time);
    }
    all.retain(|(_, backup)| backup.time > chosen);
    let mut skipped: Vec<&str> = all.into_iter().map(|(subject, _)| subject).collect();
    skipped.dedup();
    Some((chosen, skipped))
}

/// Returns the subject's backups up to `until` whose swarm is known, oldest first.
fn history<'a>(listings: &'a Listings, subject: &str, until: Timestamp) -> Vec<&'a StoredBackup> {
    let Some(Ok(listed)) = listings.get(subject) else {
        return Vec::new();
    };
    let mut backups: Vec<&StoredBackup> = listed
        .iter()
        .filter(|backup| backup.time <= until && !backup.swarm.is_empty())
        .collect();
    backups.sort_by_key(|backup| backup.time);
    backups
}

/// Returns when a backup's swarm was restored, or `None` for an original swarm.
fn restored_at(swarm: &str) -> Option<u64> {
    let (_, time) = swarm.split_once('-')?;
    u64::from_str_radix(time, 16).ok()
}

fn is_among(rejected: RejectedBackups, time: Timestamp) -> bool {
    rejected.after < time && time <= rejected.until
}

/// Removes the backups that an earlier restore passed over, by the rule of the node that restores them. Returns a line of
/// the plan for each subject whose newest backup is among them.
pub(super) fn remove_rejected(listings: &mut Listings, status: &RecoveryStatus) -> String {
    let mut text = String::new();
    for data in &status.data {
        let newest = backup_time(listings, &data.subject, status.until);
        let Some(rejected) = data.rejected else { continue };
        if let Some(Ok(backups)) = listings.get_mut(&data.subject) {
            backups.retain(|backup| !is_among(rejected, backup.time));
        }
        if backup_time(listings, &data.subject, status.until) != newest {
            text += &format!(
                "{} was last restored to its data of {}, so its later backups are passed over again.\n",
                data.subject,
                whole_seconds(rejected.after)
            );
        }
    }
    text
}

/// Returns whether the backup that the recovery takes is known to lack the data.
pub(super) fn is_lacking(listings: &Listings, data: &RecoveredData, until: Timestamp) -> bool {
    let Some(Ok(backups)) = listings.get(&data.subject) else {
        return false;
    };
    let taken = backups
        .iter()
        .filter(|backup| backup.time <= until)
        .max_by_key(|backup| backup.time);
    let Some((taken, last_id)) = taken.zip(data.missing_from.as_ref()) else {
        return false;
    };
    // After a restore, the leader knows the content of the restored backup, but the ID of the last one that was made.
    let was_restored = data.rejected.is_some_and(|rejected| rejected.after == taken.time);
    taken.id == *last_id || was_restored
}

fn backup_text(listings: &Listings, data: &RecoveredData, until: Timestamp, now: OffsetDateTime) -> String {
    if let Some(Err(error)) = listings.get(&data.subject) {
        return format!("unknown: {error}");
    }
    match backup_time(listings, &data.subject, until) {
        Some(_) if is_lacking(listings, data, until) => "NONE since it was mounted".to_owned(),
        Some(time) => with_age(time, now),
        None => "NONE".to_owned(),
    }
}

fn whole_seconds(time: Timestamp) -> Timestamp {
    time.0.replace_nanosecond(0).map_or(time, Timestamp)
}

fn with_age(time: Timestamp, now: OffsetDateTime) -> String {
    let age = age_unix(time.0.unix_timestamp(), now).to_lowercase();
    format!("{} ({age} old)", whole_seconds(time))
}

fn latest_backup(listings: &Listings) -> Option<Timestamp> {
    let readable = listings.values().filter_map(|listing| listing.as_ref().ok());
    readable.flatten().map(|backup| backup.time).max()
}

/// Returns whether a backup was made after the recovery began. A paused swarm makes none itself.
pub(super) fn has_later_backup(status: &RecoveryStatus, listings: &Listings) -> bool {
    latest_backup(listings).is_some_and(|time| time > status.began_at)
}

/// Returns a warning if the old swarm still seems to make backups. In a drill, it is expected to.
pub(super) fn sign_of_life(status: &RecoveryStatus, listings: &Listings) -> Option<String> {
    let latest = latest_backup(listings)?;
    let is_recent = status.began_at.0 - latest.0 < SIGN_OF_LIFE;
    if status.drill || !status.paused || !is_recent {
        return None;
    }
    let time = whole_seconds(latest);
    Some(format!(
        "WARNING: the old swarm may still run, because it made a backup at {time}. Power its hosts off."
    ))
}

/// Returns the line that reports what has become of the data, once that is settled.
pub(super) fn outcome(data: &RecoveredData) -> Option<String> {
    match data.state {
        RecoveredDataState::Restored => Some(format!("  {}: restored on {}", data.name, data.new_node)),
        RecoveredDataState::GivenUp if data.name.starts_with('/') => Some(format!(
            "  {}: the data of {} is given up; create the path on {} if it is missing",
            data.name, data.old_node, data.new_node
        )),
        RecoveredDataState::GivenUp => Some(format!("  {}: the data of {} is given up", data.name, data.old_node)),
        RecoveredDataState::Missing | RecoveredDataState::Restoring => None,
    }
}

/// Says how to go on after this data has not come back. Data that only waits for its turn need not be given up.
pub(super) fn advice(missing: &[&RecoveredData], all: &[RecoveredData]) -> String {
    let flags: BTreeSet<String> = missing
        .iter()
        .filter(|data| data.subject.is_empty() || !data.problem.is_empty())
        .map(|data| format!("--start-empty {}", quote(&data.name)))
        .collect();
    if flags.is_empty() {
        return "run the command again".to_owned();
    }
    let flags = Vec::from_iter(flags).join(" ");
    let colliding: BTreeSet<&str> = missing
        .iter()
        .filter(|data| all.iter().any(|other| collide(data, other)))
        .map(|data| data.name.as_str())
        .collect();
    let mut first_step = String::new();
    if !colliding.is_empty() {
        let names = Vec::from_iter(colliding).join(", ");
        first_step = format!("change its services' mounts of {names}, where another old node has data too, and ");
    }
    format!(
        "remove the cause and run the command again; if a service or a mount was renamed after its last backup, recover \
         on empty hosts with --at and a time before that; to start without that data, {first_step}add {flags}"
    )
}

/// Returns whether different services of two old nodes need one location on a new node.
fn collide(one: &RecoveredData, other: &RecoveredData) -> bool {
    let overlaps = Path::new(&one.name).starts_with(&other.name) || Path::new(&other.name).starts_with(&one.name);
    let are_merged = one.old_node != other.old_node && one.new_node == other.new_node;
    overlaps && are_merged && one.services != other.services
}

/// Fails once only services remain that the leader refuses to start. It lists those both as waiting and as left out.
pub(super) fn check_can_start(status: &RecoveryStatus) -> Result<(), Error> {
    if status.waiting.is_empty() || status.waiting.keys().any(|name| !status.left_out.contains_key(name)) {
        return Ok(());
    }
    let mut message = "these services stay stopped:".to_owned();
    for (name, reason) in &status.waiting {
        message += &format!("\n  {name}: {reason}");
    }
    let mut hint =
        "use `shoal service update` or `shoal service rm`, change the Compose file too, and run the command again"
            .to_owned();
    let new_nodes: BTreeSet<&String> = status.successors.values().collect();
    if new_nodes.len() < status.successors.len() {
        hint += "; or begin again with an empty host for each old node";
    }
    Err(Error::Task { message, hint })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: i64) -> Timestamp {
        Timestamp(OffsetDateTime::from_unix_timestamp(number * 3600).unwrap())
    }

    fn status() -> RecoveryStatus {
        let data = |name: &str, subject: &str| RecoveredData {
            name: name.to_owned(),
            subject: subject.to_owned(),
            ..RecoveredData::default()
        };
        RecoveryStatus {
            paused: true,
            began_at: hour(10),
            until: hour(5),
            data: vec![data("rows", "db.1"), data("/srv/my files", ""), data("mail", "mail.1")],
            ..RecoveryStatus::default()
        }
    }

    fn listings(hours: &[i64]) -> Listings {
        let backups = hours.iter().map(|number| StoredBackup {
            time: hour(*number),
            ..StoredBackup::default()
        });
        Listings::from([
            ("db.1".to_owned(), Ok(backups.collect())),
            ("mail.1".to_owned(), Err("wrong password".to_owned())),
        ])
    }

    #[test]
    fn the_plan_has_the_age_of_each_backup_and_what_has_none() {
        let text = describe(
            &status(),
            Some(&FetchedBackup::default()),
            &listings(&[2, 4, 6]),
            hour(10).0,
        );
        for (start, end) in [
            ("rows", "1970-01-01T04:00:00Z (6 hours old)"),
            ("/srv/my files", "NONE"),
            ("mail", "unknown: wrong password"),
            ("It has no images", "."),
        ] {
            assert!(
                text.lines().any(|line| line.starts_with(start) && line.ends_with(end)),
                "{text}"
            );
        }
        assert!(text.contains("mounts: mail. If you had created"), "{text}");
        assert!(advice(&[&status().data[1]], &[]).ends_with("--start-empty '/srv/my files'"));
    }

    #[test]
    fn the_plan_shows_neither_a_rejected_backup_nor_one_that_lacks_the_data() {
        let mut status = status();
        status.data[0].rejected = Some(RejectedBackups {
            after: hour(3),
            until: hour(4),
        });
        let mut listings = listings(&[2, 4, 6]);
        assert!(remove_rejected(&mut listings, &status).starts_with("db.1 was last restored"));
        let text = |data: &RecoveredData| backup_text(&listings, data, hour(5), hour(10).0);
        assert_eq!(text(&status.data[0]), "1970-01-01T02:00:00Z (8 hours old)");
        status.data[0].missing_from = Some(StoredBackup::default().id);
        assert_eq!(text(&status.data[0]), "NONE since it was mounted");

        status.data[0].missing_from = Some("a rejected backup".to_owned());
        status.data[0].rejected.as_mut().unwrap().after = hour(2);
        assert_eq!(text(&status.data[0]), "NONE since it was mounted");
    }

    #[test]
    fn nested_paths_name_the_nearest_outer_path_and_all_users() {
        let all = [("/a", "a"), ("/a/b", "b"), ("/a/b/c", "c")].map(|(name, service)| RecoveredData {
            name: name.to_owned(),
            subject: service.to_owned(),
            services: vec![service.to_owned()],
            ..RecoveredData::default()
        });
        assert!(describe_host_paths(&all).contains("the backup of /a/b are"));
        assert_eq!(users(&all, &all[1]), "b,c");
    }

    #[test]
    fn data_that_was_not_tried_is_not_given_up() {
        assert!(!advice(&[&status().data[0], &status().data[1]], &[]).contains("rows"));
    }

    #[test]
    fn colliding_data_needs_another_mount() {
        let all = ["one", "two"].map(|name| RecoveredData {
            name: "data".to_owned(),
            old_node: name.to_owned(),
            services: vec![name.to_owned()],
            ..RecoveredData::default()
        });
        assert!(advice(&[&all[1]], &all).contains("mounts of data"));
    }

    #[test]
    fn a_refused_service_fails_the_command_once_the_others_run() {
        let mut status = status();
        status.left_out.insert("scratch".to_owned(), String::new());
        assert!(check_can_start(&status).is_ok());
        status.waiting.clone_from(&status.left_out);
        assert!(check_can_start(&status).is_err());
        status.waiting.insert("web".to_owned(), String::new());
        assert!(check_can_start(&status).is_ok());
    }

    #[test]
    fn a_later_backup_of_shared_data_is_named() {
        for (time, warns) in [(1, false), (3, true), (6, false)] {
            let mut all = listings(&[2]);
            all.insert("web.1".to_owned(), listings(&[time]).remove("db.1").unwrap());
            let warning = |rejected| later_backup(&status().data[0], "web.1", rejected, &all, hour(5));
            assert_eq!(warning(None).is_some(), warns);
            let rejected = RejectedBackups {
                after: hour(2),
                until: hour(5),
            };
            assert_eq!(warning(Some(rejected)), None);
        }
    }

    #[test]
    fn a_time_between_the_data_and_its_state_has_a_warning() {
        let mut all = listings(&[2]);
        all.insert(SWARM.to_owned(), listings(&[1, 3]).remove("db.1").unwrap());
        for (until, warns) in [(1, false), (2, true), (3, false)] {
            assert_eq!(outdated_state(&all, hour(until)).is_some(), warns);
        }
    }

    #[test]
    fn images_without_a_digest_are_named() {
        assert_eq!(describe_unpinned(&BTreeSet::from(["db@sha256:00"])), "");
        assert!(describe_unpinned(&BTreeSet::from(["app:1", "db@sha256:00"])).contains(": app:1. "));
    }

    #[test]
    fn sent_files_are_not_counted_as_images() {
        let images = ["app", project_files::REPOSITORY].map(str::to_owned);
        assert!(describe_images(&images).contains("1 image and the files"));
    }

    #[test]
    fn backups_of_two_swarms_are_not_mixed_silently() {
        let warnings = |swarms: &[&str]| {
            let backups = (0..).zip(swarms).map(|(number, swarm)| StoredBackup {
                time: hour(number),
                swarm: (*swarm).to_owned(),
                ..StoredBackup::default()
            });
            let listings = Listings::from([("db.1".to_owned(), Ok(backups.collect()))]);
            let mut state = FetchedBackup::default();
            state.backup.swarm.push_str("a-1f");
            mixed_swarms(&listings, Some(&state), hour(5)).concat()
        };
        assert_eq!(warnings(&["", "a", "a-1f"]), "");
        assert!(warnings(&["a", "a-1f", "a"]).ends_with("--at 1970-01-01T01:00:00Z"));
        assert!(warnings(&["a"]).contains("different swarms"));
        assert!(warnings(&["a-1f", "a", "a-1f"]).contains("in turn"));
    }

    #[test]
    fn the_backups_of_a_replaced_swarm_need_a_choice() {
        let states = [(1, "a"), (2, "a-1f"), (3, "a")].map(|(number, swarm)| StateBackup {
            time: hour(number),
            swarm: swarm.to_owned(),
            ..StateBackup::default()
        });
        assert_eq!(choice_of_states(&states[..2]), None);
        let hint = choice_of_states(&states).unwrap();
        assert!(hint.contains("T02:00:00Z for its successor, or --at 1970-01-01T03:00:00Z"));

        let backups = states.map(|state| StoredBackup {
            time: state.time,
            swarm: state.swarm,
            ..StoredBackup::default()
        });
        let listings = Listings::from([("db.1".to_owned(), Ok(Vec::from(backups)))]);
        let mut status = status();
        assert!(choice_of_data(&status, &listings).unwrap().ends_with("T10:00:01Z"));
        status.data[0].state = RecoveredDataState::Restored;
        assert_eq!(choice_of_data(&status, &listings), None);
    }

    #[test]
    fn the_offered_time_keeps_the_successors_other_backups_or_names_them() {
        let listing = |subject: &str, backups: &[(i64, &str)]| {
            let stored = backups.iter().map(|(number, swarm)| StoredBackup {
                time: hour(*number),
                swarm: (*swarm).to_owned(),
                ..StoredBackup::default()
            });
            (subject.to_owned(), Ok(stored.collect()))
        };
        let listings = Listings::from([
            listing("db.1", &[(1, "a-1f"), (3, "a")]),
            listing("files.1", &[(2, "a-1f")]),
            listing("mail.1", &[(1, "a-1f"), (4, "a-1f")]),
        ]);
        assert_eq!(time_for_successor(&listings, hour(5)), Some((hour(2), vec!["mail.1"])));
    }

    #[test]
    fn a_recent_backup_is_a_sign_of_the_old_swarm() {
        for (last, warns, is_later) in [(9, false, false), (10, true, false), (11, true, true)] {
            assert_eq!(sign_of_life(&status(), &listings(&[last])).is_some(), warns);
            assert_eq!(has_later_backup(&status(), &listings(&[last])), is_later);
        }
    }

    #[test]
    fn only_the_same_recovery_is_continued() {
        let continues = |change: fn(&mut RecoveryOptions)| {
            let mut options = RecoveryOptions::default();
            options.source.at = Some(hour(5));
            change(&mut options);
            check_continues(Some(&status()), "shop", &options).is_ok()
        };
        assert!(continues(|options| options.source.at = Some(hour(5))));
        assert!(!continues(|options| options.source.at = Some(hour(4))));
        assert!(!continues(|options| options.source.at = Some(hour(6))));
        assert!(!continues(|options| options.source.at = None));
        assert!(continues(|options| options.age = Some(time::Duration::minutes(298))));
        assert!(!continues(|options| options.age = Some(time::Duration::hours(4))));
        assert!(!continues(|options| options.is_drill = true));
        assert!(!continues(|options| options.file.swarm.push_str("blog")));
        assert!(check_continues(None, "shop", &RecoveryOptions::default()).is_err());
    }
}
