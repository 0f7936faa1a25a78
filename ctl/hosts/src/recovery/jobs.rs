//! Names the work of jobs that a recovery does not repeat: scheduled runs, and migrations that the restored data lacks.
//! Only the user knows whether running one again is safe.

use std::collections::BTreeMap;

use shoal_api::types::{RecoveryStatus, Revision, Service, Timestamp};
use shoal_client::Client;
use shoal_client::stacks::revisions_path;
use shoal_console::error::Error;
use shoal_syntax::label::SCHEDULE;

use super::plan::{Listings, backup_time};

const STACK_LABEL: &str = "com.docker.stack.namespace";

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

/// Returns a warning for each stack that ran a job or a `pre_start` step after the oldest backup of its data.
pub(super) async fn missing_migrations(
    manager: &Client,
    services: &[Service],
    status: &RecoveryStatus,
    listings: &Listings,
) -> Result<Vec<String>, Error> {
    let mut oldest: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for data in &status.data {
        let Some(time) = backup_time(listings, &data.subject, status.until) else {
            continue;
        };
        let users = services
            .iter()
            .filter(|service| data.services.contains(&service.spec.name));
        for stack in users.filter_map(|service| service.spec.labels.get(STACK_LABEL)) {
            let known = oldest.entry(stack).or_insert(time);
            *known = time.min(*known);
        }
    }
    let mut warnings = Vec::new();
    for (stack, backed_up_at) in oldest {
        let mut revisions: Vec<Revision> = manager.get(revisions_path(stack), "list the revisions").fetch().await?;
        revisions.retain(|revision| revision.created_at < status.began_at);
        warnings.extend(describe_migrations(&revisions, services, backed_up_at));
    }
    Ok(warnings)
}

fn describe_migrations(revisions: &[Revision], services: &[Service], backed_up_at: Timestamp) -> Option<String> {
    let mut later: Vec<&Revision> = revisions.iter().collect();
    later.retain(|revision| revision.job_ran && revision.created_at > backed_up_at);
    let first = later.iter().min_by_key(|revision| revision.number)?;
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
        "WARNING: revision {} of stack {} ran a job or a pre_start step after the backup of {backed_up_at}, so the \
         restored data may lack its migration.",
        first.number, first.stack
    );
    if !steps.is_empty() {
        warning += &format!(" To repeat it, run {}.", steps.join(", and "));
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
            created_at: day(2),
            job_ran: true,
            services: vec![RevisionService {
                name: "migrate".to_owned(),
                ..RevisionService::default()
            }],
            ..Revision::default()
        }];
        let warning = describe_migrations(&revisions, &services, day(1)).unwrap();
        assert!(
            warning.ends_with("`shoal service update --force migrate`."),
            "{warning}"
        );
        assert_eq!(describe_migrations(&revisions, &services, day(3)), None);
    }
}
