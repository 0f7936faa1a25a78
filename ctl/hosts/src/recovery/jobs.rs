//! Names the work of jobs that a recovery does not repeat: scheduled runs, and migrations that the restored data lacks.
//! Only the user knows whether running one again is safe.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{RecoveryStatus, Revision, Service, Timestamp};
use shoal_client::Client;
use shoal_client::stacks::revisions_path;
use shoal_console::error::Error;
use shoal_syntax::label::SCHEDULE;

use super::plan::{Listings, backup_time};

const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The time of the backup of each volume and host path, oldest first.
type BackupTimes<'a> = BTreeSet<(Timestamp, &'a str)>;

/// Returns the plan's line about scheduled jobs, which is empty if there are none.
pub(super) fn describe_skipped_runs(services: &[Service]) -> String {
    let scheduled = services.iter().filter(|service| is_scheduled(service));
    let names: Vec<&str> = scheduled.map(|service| service.spec.name.as_str()).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "These jobs skip the runs that were due before the recovery, because the old swarm may have made them: {}. \
         `shoal service update --force JOB` runs one.\n",
        names.join(", ")
    )
}

fn is_scheduled(service: &Service) -> bool {
    service.spec.labels.contains_key(SCHEDULE)
}

/// Returns a warning for each stack that ran a job or a `pre_start` step after a backup of its data.
pub(super) async fn missing_migrations(
    manager: &Client,
    services: &[Service],
    status: &RecoveryStatus,
    listings: &Listings,
) -> Result<Vec<String>, Error> {
    let mut by_stack: BTreeMap<&str, BackupTimes<'_>> = BTreeMap::new();
    for data in &status.data {
        let Some(time) = backup_time(listings, &data.subject, status.until) else {
            continue;
        };
        let users = services
            .iter()
            .filter(|service| data.services.contains(&service.spec.name));
        for stack in users.filter_map(|service| service.spec.labels.get(STACK_LABEL)) {
            by_stack.entry(stack).or_default().insert((time, &data.name));
        }
    }
    let mut warnings = Vec::new();
    for (stack, backups) in by_stack {
        let mut revisions: Vec<Revision> = manager.get(revisions_path(stack), "list the revisions").fetch().await?;
        revisions.retain(|revision| revision.created_at < status.began_at);
        // A drill runs no jobs, so it gets no commands.
        let runnable = if status.drill { &[] } else { services };
        warnings.extend(describe_migrations(&revisions, runnable, &backups));
    }
    Ok(warnings)
}

fn describe_migrations(revisions: &[Revision], services: &[Service], backups: &BackupTimes<'_>) -> Option<String> {
    let (oldest, _) = backups.first()?;
    let ended_at = |revision: &Revision| revision.state_since.unwrap_or(revision.created_at);
    let mut later: Vec<&Revision> = revisions.iter().collect();
    later.retain(|revision| revision.job_ran && ended_at(revision) > *oldest);
    let last = later.iter().max_by_key(|revision| revision.number)?;
    let earlier_backups = backups.iter().filter(|(time, _)| *time < ended_at(last));
    let names: Vec<&str> = earlier_backups.map(|(_, name)| *name).collect();
    let mut steps = Vec::new();
    for service in services {
        let name = &service.spec.name;
        let mut entries = later
            .iter()
            .flat_map(|revision| &revision.services)
            .filter(|entry| entry.name == *name);
        if service.job_status.is_some() && !is_scheduled(service) {
            steps.extend(entries.next().map(|_| format!("`shoal service update --force {name}`")));
        } else if let Some(entry) = entries.find(|entry| !entry.pre_start.is_empty()) {
            // The API joins a step's arguments, so they cannot be quoted for a shell.
            steps.push(format!(
                "`shoal service run {name} COMMAND` for each of {:?}",
                entry.pre_start
            ));
        }
    }
    let mut warning = format!(
        "WARNING: revision {} of stack {} ran a job or a pre_start step, and ended after the backups of {}. Check \
         whether that data lacks a migration.",
        last.number,
        last.stack,
        names.join(", ")
    );
    if !steps.is_empty() {
        warning += &format!(
            " Only if the migration is missing, run {}; a second run may do harm.",
            steps.join(", and ")
        );
    }
    Some(warning)
}

#[cfg(test)]
mod tests {
    use shoal_api::types::{JobStatus, RevisionService};

    use super::*;

    #[test]
    fn only_a_migration_after_the_backup_is_named() {
        let day = |number: u8| format!("2026-01-0{number}T00:00:00Z").parse::<Timestamp>().unwrap();
        let mut job = Service {
            job_status: Some(JobStatus::default()),
            ..Service::default()
        };
        job.spec.name.push_str("migrate");
        let services = [job];
        let revisions = [Revision {
            created_at: day(1),
            state_since: Some(day(3)),
            job_ran: true,
            services: vec![RevisionService {
                name: "migrate".to_owned(),
                ..RevisionService::default()
            }],
            ..Revision::default()
        }];
        let mut backups = BackupTimes::from([(day(2), "uploads"), (day(4), "rows")]);
        let warning = describe_migrations(&revisions, &services, &backups).unwrap();
        assert!(warning.contains("the backups of uploads. "), "{warning}");
        assert!(warning.contains("`shoal service update --force migrate`"), "{warning}");
        backups.pop_first();
        assert_eq!(describe_migrations(&revisions, &services, &backups), None);
    }
}
