//! Decides when a slot gets a restore drill, and which service the drill starts.
//!
//! A drill runs on the slot's home, the node with its data. That node already has the image, the secrets and the
//! repository's password, so a drill gives no node anything new.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, BackupRecord, DataJob, DataJobSuccess, DataWork, DrillPlan, Id, RestoreProof, SecretOrConfigAssignment,
    SecretOrConfigId, Sensitive, ServiceSpec, Task, TaskId, Timestamp,
};
use shoal_syntax::label::{DRILL_SCHEDULE, DRILL_START};

use super::draft::Draft;
use crate::allowances::entry::check_labels_reach;
use crate::cron::Schedule;
use crate::labels::drills::{DrillSettings, has_drill_labels};
use crate::limits::{DRILL_COMMAND_BYTES, DRILL_SECRET_BYTES};
use crate::names::display_name;
use crate::plan::tasks::next_task;
use crate::store::Tables;
use crate::versions::can_store;
use crate::volumes::backed_up::BackedUpSlot;

/// Returns the service that a drill of `named` starts. In a group, that is a member with drill labels if `named` has none.
fn started_service<'a>(slot: &BackedUpSlot<'a>, named: &'a ServiceSpec) -> &'a ServiceSpec {
    if has_drill_labels(&named.labels) {
        return named;
    }
    slot.specs()
        .find(|member| has_drill_labels(&member.labels))
        .unwrap_or(named)
}

/// Returns the service's schedule, or else the swarm's.
fn schedule_of(tables: &Tables, spec: &ServiceSpec) -> Option<Schedule> {
    let labels = if spec.labels.contains_key(DRILL_SCHEDULE) {
        &spec.labels
    } else {
        &tables.cluster()?.spec.labels
    };
    DrillSettings::from_labels(labels).ok()?.schedule
}

/// Returns the time after which the next scheduled drill is due. A failed drill is not retried before then.
pub(super) fn last_ended_at(record: &BackupRecord) -> Timestamp {
    let last = record.outcomes.get(&Activity::Drill);
    last.map_or(record.meta.created_at, |outcome| outcome.at)
}

/// Queues a drill if one was scheduled between the wall-clock times `since` and `wall`.
pub(super) fn begin_if_due(draft: &mut Draft<'_>, since: Timestamp, wall: Timestamp) {
    let Some(own) = draft.slot.service else { return };
    let spec = started_service(&draft.slot, &own.spec);
    let due = schedule_of(draft.tables, spec).and_then(|schedule| schedule.after(since));
    if due.is_some_and(|due| due <= wall) && can_store(draft.tables, FormatVersion::V17) {
        // The next poll tries again. An obstacle that lasts is already reported as a problem of the backups.
        let _not_now = queue(draft, spec, None);
    }
}

/// Queues the drill that a user has asked for. A command always runs in the service that the user has named.
pub(super) fn begin<'a>(
    draft: &mut Draft<'a>,
    named: &'a ServiceSpec,
    command: Option<Sensitive>,
) -> Result<(), String> {
    let spec = match &command {
        Some(Sensitive(text)) if text.trim().is_empty() || text.len() > DRILL_COMMAND_BYTES => {
            return Err(format!(
                "the command is blank or too long: give one of at most {DRILL_COMMAND_BYTES} bytes"
            ));
        }
        Some(_) => named,
        None => started_service(&draft.slot, named),
    };
    queue(draft, spec, command)?;
    check_job(draft)
}

fn queue(draft: &mut Draft<'_>, spec: &ServiceSpec, command: Option<Sensitive>) -> Result<(), String> {
    if draft.record.job(Activity::Drill).is_some() {
        return Err("a drill is in progress: wait for it, or use shoal backup cancel".to_owned());
    }
    if draft.slot.slots.is_group() && draft.record.slot > 1 {
        return Err("its group is backed up as a whole: name the service without a slot".to_owned());
    }
    if draft.record.backup.is_none() {
        return Err("it has no backup yet: run shoal backup create".to_owned());
    }
    let node = draft.snapshot_node()?;
    let service = spec.name.clone();
    let trees = draft.slot.trees_on(node);
    draft.add_job(node, DataWork::Drill { service, command }, trees);
    Ok(())
}

/// Fails if the record has a drill that its node cannot be told to perform.
fn check_job(draft: &Draft<'_>) -> Result<(), String> {
    if let Some(job) = draft.record.job(Activity::Drill) {
        plan(&draft.slot, &draft.record, job)?;
    }
    Ok(())
}

/// Ends a drill that cannot go on. A restore, a failover or a move takes precedence, and is no failure of the drill.
pub(super) fn supervise(draft: &mut Draft<'_>) {
    let Some(job) = draft.record.job(Activity::Drill) else {
        return;
    };
    if draft.record.switch.is_some() || draft.record.home != Some(job.node) {
        draft.withdraw(Activity::Drill);
    } else if let Err(reason) = check_job(draft) {
        draft.withdraw(Activity::Drill);
        draft.fail(Activity::Drill, reason);
    }
}

/// Returns whether the job's node is performing the drill of another record. It has room for one at a time.
pub(super) fn is_node_busy(draft: &Draft<'_>, job: &DataJob) -> bool {
    let is_running_drill =
        |other: &DataJob| other.issued_at.is_some() && other.work.activity() == Some(Activity::Drill);
    let mut node_jobs = draft.tables.node_data_jobs(job.node);
    node_jobs.any(|(record, other)| record.id != draft.record.id && is_running_drill(other))
}

/// Describes the container of a drill for its node. Returns `None` for other work.
pub(super) fn plan(slot: &BackedUpSlot<'_>, record: &BackupRecord, job: &DataJob) -> Result<Option<DrillPlan>, String> {
    let DataWork::Drill { service: name, command } = &job.work else {
        return Ok(None);
    };
    let tables = slot.tables;
    let node = slot.check_node(job.node)?;
    if node.description.format_version < FormatVersion::V17 {
        return Err(format!(
            "node {} runs an older version of shoald: upgrade it",
            display_name(node)
        ));
    }
    let is_covered = name.eq_ignore_ascii_case(&record.service) || slot.specs().any(|member| member.name == *name);
    let service = match tables.service_named(name) {
        Some(service) if is_covered => service,
        Some(_) | None => return Err(format!("service {name} is not part of these backups")),
    };
    let settings = DrillSettings::from_labels(&service.spec.labels).map_err(|error| error.to_string())?;
    let mut task = next_task(tables, service.id, name, record.slot);
    task.id = TaskId::from_random(job.id.bits());
    task.node = Some(job.node);
    check_labels_reach(tables, service, &task)?;
    if !settings.starts_service {
        Arc::make_mut(&mut task.spec).container.secrets_and_configs.clear();
    }
    let secrets_and_configs = secrets_and_configs(tables, &task)
        .map_err(|reason| format!("{reason}: to test only the data, set the label {DRILL_START}=false"))?;
    Ok(Some(DrillPlan {
        task,
        secrets_and_configs,
        hostname: node.description.hostname.clone(),
        platform: node.description.platform.clone(),
        command: command.clone().or(settings.command.map(Sensitive)),
        starts_service: settings.starts_service,
        timeout: settings.timeout,
    }))
}

fn secrets_and_configs(
    tables: &Tables,
    task: &Task,
) -> Result<BTreeMap<SecretOrConfigId, Arc<SecretOrConfigAssignment>>, String> {
    let mut found = BTreeMap::new();
    let mut bytes = 0;
    for reference in &task.spec.container.secrets_and_configs {
        let Some(object) = tables.secret_or_config(reference.id) else {
            return Err(format!("{} {} was not found", reference.kind, reference.name));
        };
        // A driver may issue or revoke real credentials.
        if object.spec.driver.is_some() {
            return Err(format!("a drill does not call the driver of secret {}", reference.name));
        }
        bytes += object.spec.data.len();
        let assignment = SecretOrConfigAssignment {
            kind: object.kind,
            data: object.spec.data.clone(),
            template: object.spec.template,
            unavailable_reason: None,
        };
        found.insert(reference.id, Arc::new(assignment));
    }
    if bytes > DRILL_SECRET_BYTES {
        return Err(format!(
            "its secrets and configs have {bytes} bytes, and a drill takes at most {DRILL_SECRET_BYTES}"
        ));
    }
    Ok(found)
}

/// Records a drill of `service` that has passed.
pub(super) fn on_passed(draft: &mut Draft<'_>, job: &DataJob, service: &str, details: DataJobSuccess) {
    let duration = draft.now.since(job.issued_at.unwrap_or(draft.now));
    draft.record.proof = Some(RestoreProof {
        at: draft.now,
        duration,
    });
    let id = details.backup.as_ref().map_or("", |(id, _)| id);
    let message = format!(
        "{service} passed the drill of backup {id} in {:.1} s",
        duration.as_secs_f64()
    );
    draft.succeed(Activity::Drill, message, details);
}

/// Describes the failure of the last drill, without the container's output.
pub(super) fn problem(record: &BackupRecord) -> Option<String> {
    // The outcome is kept while the slot has no backups, in case it gets them again.
    record.repository.as_ref()?;
    let outcome = record
        .outcomes
        .get(&Activity::Drill)
        .filter(|outcome| outcome.failures > 0)?;
    Some(format!(
        "the last drill failed: {}",
        DrillPlan::without_output(&outcome.message)
    ))
}
