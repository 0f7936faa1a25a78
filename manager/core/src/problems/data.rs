//! The rules for a service's volumes, backups and standby copies. Advice that keeps data precedes any that gives it up.

use std::sync::Arc;

use shoal_proto::model::{Activity, BackupRecord, ProblemSubject, Rule, SubjectKind};

use super::check::{Check, subject};
use super::nodes::loss;
use crate::allowances::ownership::stack_of_user;
use crate::backups;
use crate::names::{node_name, utc};
use crate::store::Tables;
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of};
use crate::volumes::groups::Group;
use crate::volumes::{advice, records};

/// `shoal backup status` lists the other slots.
const SLOTS_NAMED: usize = 3;

/// Describes the data of a service, which may have been removed.
pub(super) fn data_subject(tables: &Tables, service: &str, name: &str) -> ProblemSubject {
    let stack = match tables.service_named(service) {
        Some(service) => service.spec.stack(),
        None => tables
            .service_volume_records(service)
            .find_map(|record| stack_of_user(tables, record.user.as_ref()?)),
    };
    let stack = stack.filter(|stack| !stack.is_empty()).map(str::to_owned);
    ProblemSubject {
        stack,
        service: service.to_owned(),
        ..subject(SubjectKind::Volume, &service, name)
    }
}

/// Returns whether the explanations of the service's placement and copies may name services of another stack.
pub(super) fn shares_with_other_stack(tables: &Tables, service: &str) -> bool {
    let Some(spec) = tables.service_named(service).map(|service| &service.spec) else {
        return false;
    };
    Group::of(tables, service).is_some_and(|group| group.members.iter().any(|other| other.stack() != spec.stack()))
}

/// Names the copy from which each slot can get its data back, in sentences that each begin with a space.
pub(super) fn recovery_advice(tables: &Tables, slots: Vec<&Arc<BackupRecord>>) -> String {
    let describe = |record: &BackupRecord| {
        let (copy, point, command) = match &record.standby {
            Some(it) => (
                format!("standby copy on {}", node_name(tables, it.copy.node)),
                &it.point,
                "service failover",
            ),
            None => ("backup".to_owned(), record.backup.as_ref()?, "backup restore"),
        };
        let slot = record.subject();
        Some(format!(
            " To recover {slot} from its {copy}, made at {}, run `shoal {command} {slot}`.",
            utc(point.at)
        ))
    };
    let mut lines = slots
        .into_iter()
        .filter(|record| !record.service.is_empty())
        .filter_map(|record| describe(record));
    let named: String = lines.by_ref().take(SLOTS_NAMED).collect();
    if lines.next().is_some() {
        named + " `shoal backup status` lists the other copies."
    } else {
        named
    }
}

pub(super) fn check(check: &mut Check<'_>, service: &str) {
    let tables = check.tables;
    check.work += tables.service_volume_records(service).count();
    if tables.service_named(service).is_some() || tables.service_backup_records(service).next().is_some() {
        check.subject = Some(data_subject(tables, service, service));
    }
    check_copies(check, service);
    let Some(record) = tables
        .service_volume_records(service)
        .find(|record| record.is_left_behind())
    else {
        return;
    };
    check.subject = Some(data_subject(tables, service, &record.name));
    let user = records::user_name(tables, record);
    let title = format!(
        "{user} left its volume {} behind on {}",
        record.name,
        advice::location(tables, record)
    );
    let slot = record.user.as_ref().map_or(0, |user| user.slot);
    let mut copies = backup_records_of(tables, service, slot);
    copies.retain(|copy| copy.service == service || !shares_with_other_stack(tables, service));
    let fix = format!(
        "Run `shoal explain {service}` to see how to return to the data.{} To give the old data up, run `{}`.",
        recovery_advice(tables, copies),
        advice::forget_command(tables, record)
    );
    let cause = "Its task was started on another node, without the data that it had written.";
    check.add(Rule::VolumeLeftBehind, &title, cause, &fix).cause = loss(tables, record.node);
}

/// Checks the backups and standby copies of a service, or with an empty name those of the swarm's own state.
pub(super) fn check_copies(check: &mut Check<'_>, service: &str) {
    let tables = check.tables;
    let mut found = Vec::new();
    for record in tables.service_backup_records(service) {
        check.depends_on_time = true;
        check.work += 100;
        for (activity, text) in backups::problems(tables, record, check.now) {
            let mut lost = record.home.and_then(|home| loss(tables, home));
            if activity == Activity::Standby && lost.is_none() {
                lost = match &record.standby {
                    Some(standby) => loss(tables, standby.copy.node),
                    None => tables.nodes().find_map(|node| loss(tables, node.id)),
                };
            }
            found.push((record, activity, text, lost));
        }
    }
    // What no lost node explains comes first.
    let Some((record, activity, text, lost)) = found.iter().min_by_key(|(.., lost)| lost.is_some()) else {
        return;
    };
    let slot = BackedUpSlot::new(tables, record);
    let name = record.subject();
    let copy = if *activity == Activity::Backup {
        "backup"
    } else {
        "standby copy"
    };
    let is_shared = shares_with_other_stack(tables, service) || !slot.foreign.is_empty();
    let cause = if is_shared {
        "It is late or has failed."
    } else if may_quote_command(&slot, record, *activity) {
        "The last attempt failed. Its error is left out here, because it may quote the output of the service's command."
    } else {
        text
    };
    let mut fix = "Shoal keeps trying. Run `shoal backup status` to see the cause and the age of each copy.".to_owned();
    if slot.check_intact(record).is_err() {
        fix += &recovery_advice(tables, vec![record]);
    }
    if !service.is_empty() {
        check.subject = Some(data_subject(tables, service, &name));
    }
    let owner = if service.is_empty() { "the swarm's state" } else { &name };
    let title = format!("The {copy} of {owner} is late or has failed");
    check
        .add(Rule::DataCopyProblem, &title, cause, &fix)
        .cause
        .clone_from(lost);
}

/// The command before a snapshot runs in the task, so its output can contain log lines and environment values.
fn may_quote_command(slot: &BackedUpSlot<'_>, record: &BackupRecord, activity: Activity) -> bool {
    let has_backup_command = slot
        .settings
        .backup
        .as_ref()
        .is_some_and(|backup| backup.command.is_some());
    let has_command = slot.settings.command.is_some() || activity == Activity::Backup && has_backup_command;
    has_command
        && record
            .outcomes
            .get(&activity)
            .is_some_and(|outcome| outcome.failures > 0)
}
