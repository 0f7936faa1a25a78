//! `shoal backup enable` and `shoal backup disable`, which set the swarm's labels for its state and its services.
//!
//! The recovery file is on the disk before the swarm gets its password, so no backup exists that the user cannot open.

use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use shoal_api::types::{BackupSource, StateBackup, StringMap};
use shoal_client::Client;
use shoal_client::recovery_file::RecoveryFile;
use shoal_client::swarm::fetch_swarm;
use shoal_console::error::{Error, Operation};
use shoal_console::escape;
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::{note, print_line};
use shoal_syntax::backup_keys::{MASTER_SECRET, storage_variables};
use shoal_syntax::label::{
    BACKUP_KEEP, BACKUP_SCHEDULE, BACKUP_SECRET, BACKUP_SERVICES_TO, BACKUP_TIMEZONE, BACKUP_TO, DRILL_SCHEDULE,
    VERIFY_SCHEDULE,
};
use shoal_syntax::restic_errors::says_repository_is_missing;

use super::create_all::back_up;
use super::{SWARM_PATH, coverage, fetch_status, keys};
use crate::flags::WaitFlags;
use crate::limits::BACKUP_SETUP_TIMEOUT;

const LABEL_PREFIX: &str = "shoal.backup.";
const DEFAULTS: [(&str, &str); 2] = [
    (BACKUP_SCHEDULE, "@daily"),
    (BACKUP_KEEP, "2d,daily=7,weekly=4,monthly=6"),
];

#[derive(Args, Debug)]
pub(crate) struct EnableArgs {
    /// Where the restic repositories go, such as "s3:s3.example.com/shop"; credentials come from the environment
    #[arg(value_name = "LOCATION")]
    location: String,
    /// The recovery file to write; give the same file to change the settings later
    #[arg(short, long, value_name = "file")]
    output: PathBuf,
    /// Cron expression, such as "0 3 * * *" (default: @daily)
    #[arg(long, value_name = "string")]
    schedule: Option<String>,
    /// Retention; an empty value keeps all (default: 2d,daily=7,weekly=4,monthly=6)
    #[arg(long, value_name = "string")]
    keep: Option<String>,
    /// Cron expression for checking the repositories' data
    #[arg(long, value_name = "string")]
    verify_schedule: Option<String>,
    /// Cron expression for testing each service's restore
    #[arg(long, value_name = "string")]
    drill_schedule: Option<String>,
    /// Time zone of the expressions, such as Europe/Berlin (default: UTC)
    #[arg(long, value_name = "string")]
    timezone: Option<String>,
}

impl EnableArgs {
    /// Returns the swarm's labels after the command. A setting without a flag stays, and an empty flag removes it.
    fn labels(&self, present: &StringMap) -> StringMap {
        let mut labels = present.clone();
        if !present.contains_key(BACKUP_SERVICES_TO) {
            for (key, value) in DEFAULTS {
                labels.entry(key.to_owned()).or_insert_with(|| value.to_owned());
            }
        }
        labels.insert(BACKUP_TO.to_owned(), below(&self.location, "swarm"));
        labels.insert(BACKUP_SERVICES_TO.to_owned(), below(&self.location, "services"));
        labels.insert(BACKUP_SECRET.to_owned(), MASTER_SECRET.to_owned());
        let flags = [
            (BACKUP_SCHEDULE, &self.schedule),
            (BACKUP_KEEP, &self.keep),
            (VERIFY_SCHEDULE, &self.verify_schedule),
            (DRILL_SCHEDULE, &self.drill_schedule),
            (BACKUP_TIMEZONE, &self.timezone),
        ];
        for (key, flag) in flags {
            let Some(value) = flag else { continue };
            if value.is_empty() {
                labels.remove(key);
            } else {
                labels.insert(key.to_owned(), value.clone());
            }
        }
        labels
    }
}

/// Returns the location of a directory in the storage.
fn below(location: &str, directory: &str) -> String {
    let base = location.trim().trim_end_matches('/');
    match base.split_once(':') {
        // These types have a colon between the bucket and the path.
        Some(("b2" | "azure" | "gs" | "swift", bucket)) if !bucket.contains(':') => format!("{base}:/{directory}"),
        _ => format!("{base}/{directory}"),
    }
}

pub(super) async fn enable(mut args: EnableArgs, client: &Client) -> Result<(), Error> {
    if args.location.trim().trim_end_matches('/').is_empty() {
        return Err(Error::usage(
            format!("invalid location {:?}", args.location),
            "give one such as s3:https://s3.example.com/shop",
        ));
    }
    keys::check_quotable("the location", &args.location)?;
    // An older daemon fails here. It would store the labels, and back up no service.
    coverage::fetch_unprotected(client).await?;
    let cluster = fetch_swarm(client).await?.cluster;
    let path = args.output.as_path();
    let earlier = keys::read_earlier(client, path, &cluster.id).await?;
    let repository = below(&args.location, "swarm");
    let file = RecoveryFile {
        variables: keys::variables(earlier.as_ref(), &repository)?,
        repository,
        swarm: cluster.id,
    };
    let mut remembered = None;
    if !cluster.spec.labels.contains_key(BACKUP_SERVICES_TO) {
        remembered = keys::remembered_retention(client).await?;
    }
    let mut may_have_backups = false;
    if cluster.spec.labels.get(BACKUP_TO) != Some(&file.repository) || earlier.is_none() {
        may_have_backups = check_location(client, &file).await?;
    }
    // A guessed retention could remove a location's backups at once. A new password opens none of them.
    let knows_retention = remembered
        .as_ref()
        .is_some_and(|known| known.repository == file.repository);
    let keeps_all = may_have_backups && earlier.is_some() && !knows_retention && args.keep.is_none();
    if keeps_all {
        args.keep = Some(String::new());
    } else if args.keep.is_none() {
        args.keep = remembered.as_ref().map(|known| known.keep.clone());
    }
    if earlier.is_none() {
        keys::create_file(path, &file).map_err(Error::file("write", path))?;
    }
    let outdated = earlier.filter(|earlier| *earlier != file);
    if outdated.is_some() {
        keys::replace_file(path, &file).map_err(Error::file("write", path))?;
    }

    let old_labels = cluster.spec.labels;
    let labels = args.labels(&old_labels);
    if let Err(error) = apply(client, &file, &labels).await {
        let mut errors = vec![error];
        errors.extend(set_labels(client, &old_labels).await.err());
        if let Some(outdated) = &outdated {
            errors.extend(
                keys::replace_file(path, outdated)
                    .map_err(Error::file("write", path))
                    .err(),
            );
            errors.extend(outdated.store_secret(client).await.err());
        }
        if let Some(retention) = &remembered {
            errors.extend(keys::remember_retention(client, retention).await.err());
        }
        note(&format!(
            "Keep {}, and run the command again with it after you have fixed the error.",
            path.display()
        ));
        if old_labels.get(BACKUP_TO).is_some_and(|old| *old != file.repository) {
            note(
                "The backups stay in the earlier location. Run `shoal backup create --all`, so that the swarm knows them again.",
            );
        }
        let names = storage_variables(&file.repository);
        if !names.is_empty() {
            note(&format!(
                "The storage's credentials come from these environment variables: {}",
                names.join(", ")
            ));
        }
        return Error::all(errors);
    }

    if let Some(old) = old_labels.get(BACKUP_TO)
        && *old != file.repository
    {
        note(&escape::line(&format!(
            "WARNING: {old} gets no more backups. Keep its keys for the earlier ones."
        )));
    }
    if outdated.is_some() {
        note(&format!(
            "WARNING: {} has changed: replace your copies of it.",
            path.display()
        ));
    }
    if file.repository.starts_with('/') {
        note(&format!(
            "WARNING: each node writes to its own {}. The backups die with their hosts, unless all nodes mount one \
             network share there.",
            args.location
        ));
    }
    if keeps_all {
        note(
            "WARNING: the location may have earlier backups, whose retention is not known, so all backups are kept. To \
             remove old ones, run the command again with --keep.",
        );
    }
    let schedule = labels.get(BACKUP_SCHEDULE).map_or("none", String::as_str);
    let keep = labels.get(BACKUP_KEEP).map_or("all", String::as_str);
    if knows_retention && let Some(warning) = remembered.and_then(|known| changed_retention(&known.keep, &labels)) {
        note(&escape::line(&warning));
    }
    print_line(&escape::line(&format!(
        "Backups are on (schedule: {schedule}; keep: {keep})."
    )))?;
    print_line(&format!(
        "Keep {} outside the swarm. Nothing can be recovered without it.",
        path.display()
    ))?;
    print_line("The services' backups follow in the background: see `shoal backup status`.")
}

/// Warns if the labels have other rules of retention than the location had before `backup disable`. The managers compare
/// only rules that directly follow each other.
fn changed_retention(earlier: &str, labels: &StringMap) -> Option<String> {
    let keep = labels.get(BACKUP_KEEP)?;
    if keep.is_empty() || keep == earlier {
        return None;
    }
    let earlier = if earlier.is_empty() { "all" } else { earlier };
    Some(format!(
        "WARNING: before `backup disable`, the retention was {earlier}. Scheduled backups will remove the earlier ones \
         that {keep} does not keep."
    ))
}

/// Returns whether the location has backups, or may have some because it cannot be read.
///
/// Fails if it has a repository with another password. The test backup would fail too, but by then the
/// services would have created their repositories among those of the other swarm. It reports all other errors.
async fn check_location(client: &Client, file: &RecoveryFile) -> Result<bool, Error> {
    let source = BackupSource {
        recovery_file: file.text(),
        ..BackupSource::default()
    };
    let call = client.post(format!("{SWARM_PATH}/restore/backups"), "open the repository");
    match call.json(&source).fetch::<Vec<StateBackup>>().await {
        // These are restic's words. It has no exit code for the case before version 0.17.1.
        Err(Error::Api { message, .. }) if message.contains("wrong password") => Err(Error::usage(
            format!(
                "{} already has a repository with another password, perhaps of another swarm",
                file.repository
            ),
            "give each swarm its own location; to recover from those backups, use `shoal swarm create --restore`",
        )),
        Err(Error::Api { message, .. }) => Ok(!says_repository_is_missing(&message)),
        Err(_) => Ok(true),
        Ok(backups) => Ok(!backups.is_empty()),
    }
}

/// Stores the keys and the labels, and proves with a backup of the swarm's state that the storage works.
async fn apply(client: &Client, file: &RecoveryFile, labels: &StringMap) -> Result<(), Error> {
    file.store_secret(client).await?;
    set_labels(client, labels).await?;
    wait_for_record(client).await?;
    back_up(client, SWARM_PATH, &WaitFlags::default()).await
}

/// Waits until the leader accepts requests for backups of the state. After the timeout, the request reports the error.
async fn wait_for_record(client: &Client) -> Result<(), Error> {
    let mut follow = Follow::new(Operation::Activity, Screen::new(true))?;
    let began = Instant::now();
    while began.elapsed() < BACKUP_SETUP_TIMEOUT {
        let slots = follow.fetch(|| fetch_status(client, None)).await?;
        if slots.iter().any(|slot| slot.service.is_empty()) {
            break;
        }
        follow.pause().await?;
    }
    Ok(())
}

/// Replaces the swarm's labels for backups with those among `wanted`.
async fn set_labels(client: &Client, wanted: &StringMap) -> Result<(), Error> {
    let mut cluster = fetch_swarm(client).await?.cluster;
    let mut labels = wanted.clone();
    labels.retain(|key, _| key.starts_with(LABEL_PREFIX));
    cluster.spec.labels.retain(|key, _| !key.starts_with(LABEL_PREFIX));
    cluster.spec.labels.extend(labels);
    client
        .post("/swarm/update", "change the swarm's backups")
        .query("version", cluster.version.index.to_string())
        .json(&cluster.spec)
        .done()
        .await
}

pub(super) async fn disable(client: &Client) -> Result<(), Error> {
    let mut labels = fetch_swarm(client).await?.cluster.spec.labels;
    if !labels.contains_key(BACKUP_SERVICES_TO) {
        return print_line("Nothing has changed, because `shoal backup enable` is not in effect.");
    }
    let retention = keys::Retention {
        keep: labels.get(BACKUP_KEEP).cloned().unwrap_or_default(),
        repository: labels.get(BACKUP_TO).cloned().unwrap_or_default(),
    };
    keys::remember_retention(client, &retention).await?;
    keep_only_drills(&mut labels);
    set_labels(client, &labels).await?;
    print_line(
        "Backups are off, except for services with their own repository. Keep the recovery file for the existing ones.",
    )
}

/// Drills also apply to the services that have their own repository, so their schedule and its time zone stay.
fn keep_only_drills(labels: &mut StringMap) {
    let has_drills = labels.contains_key(DRILL_SCHEDULE);
    labels.retain(|key, _| has_drills && (key == DRILL_SCHEDULE || key == BACKUP_TIMEZONE));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_added_in_the_syntax_of_the_storage() {
        assert_eq!(below("s3:https://host/shop/", "swarm"), "s3:https://host/shop/swarm");
        assert_eq!(below("azure:shop", "swarm"), "azure:shop:/swarm");
        assert_eq!(below("gs:shop:/", "swarm"), "gs:shop:/swarm");
        assert_eq!(below("/mnt/shop", "swarm"), "/mnt/shop/swarm");
    }

    #[test]
    fn the_time_zone_stays_only_with_a_drill_schedule() {
        for (schedule, expected) in [(DRILL_SCHEDULE, 2), (BACKUP_SCHEDULE, 0)] {
            let keys = [schedule, BACKUP_TIMEZONE, BACKUP_TO];
            let mut labels = StringMap::from(keys.map(|key| (key.to_owned(), String::new())));
            keep_only_drills(&mut labels);
            assert_eq!(labels.len(), expected, "{labels:?}");
        }
    }
}
