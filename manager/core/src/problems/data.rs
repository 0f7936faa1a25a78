//! The rules for a service's volumes, backups and standby copies. Advice that keeps data precedes any that gives it up.
//!
//! A volume is *left behind* if its task was started on another node without it. A *copy* is a backup or a standby
//! copy.

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_proto::model::{
    Activity, BackupRecord, DrillPlan, ProblemSubject, Rule, Severity, SubjectKind, Task, TaskState, Timestamp,
    VolumeFault, VolumeRecord,
};

use super::backup_advice::{
    LOCK_REMOVAL, SEE_STATUS, WRONG_PASSWORD, backup_advice, is_restic_broken, repetition_advice,
};
use super::backup_failures::{
    BackupFailure, damage_advice, describe_command_exit, describe_freeze_limit, for_missing_service_repositories,
    freeze_advice, is_damaged, repository_advice,
};
use super::check::{AVAILABILITY, Check, Finding, Key, Observations, SharedCause, Subject, Suspect, sentence, subject};
use super::error_remedies::{remedy_in, with_remedy};
use super::nodes::loss;
use super::rollbacks::release_between;
use super::{disks, intact_copies};
use crate::allowances::ownership::VolumeOwner;
use crate::backups::{self, BackupFault};
use crate::names::utc;
use crate::predicates::is_lost;
use crate::store::Tables;
use crate::volumes::advice::recovery_advice;
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of};
use crate::volumes::groups::Group;
use crate::volumes::{advice, default_backups, records};

/// restic ends any error in opening a repository with this question and the location.
const RESTIC_GUESS: &str = "Is there a repository at the following location?";

const ERROR_LEFT_OUT: &str =
    "The last attempt failed. Its error is left out here, because it may quote the output of the service's command.";

/// The words with which restic reports that a storage has refused its credentials.
const REFUSALS: [&str; 6] = [
    "401 Unauthorized",
    "403 Forbidden",
    "Access Denied",
    "access key",
    "Access Key",
    "signature we calculated",
];

const NEW_STORAGE_KEY: &str = "If the storage's key has changed, first repeat shoal backup enable with the new key in \
    the environment, and with the same location and recovery file.";

/// What checking the copies of one slot adds to [`Check::work`].
const WORK_PER_BACKUP_RECORD: usize = 100;

/// Describes the data of a service as a subject that is shown as `name`. The service may have been removed.
pub(super) fn data_subject(tables: &Tables, service: &str, name: &str) -> ProblemSubject {
    ProblemSubject {
        stack: owning_stack(tables, service).map(str::to_owned),
        service: service.to_owned(),
        ..subject(SubjectKind::Volume, &service, name)
    }
}

/// Returns the stack of a service. For a removed service, its volume records tell.
fn owning_stack<'a>(tables: &'a Tables, service: &str) -> Option<&'a str> {
    let stack = match tables.service_named(service) {
        Some(service) => service.spec.stack(),
        None => tables
            .service_volume_records(service)
            .filter_map(|record| record.user.as_ref())
            .map(|user| VolumeOwner::of(tables, user))
            .find(|owner| *owner != VolumeOwner::Unknown)
            .and_then(VolumeOwner::stack),
    };
    stack.filter(|stack| !stack.is_empty())
}

/// Returns whether the explanations of the service's placement and copies may name services of another stack.
pub(super) fn shares_with_other_stack(tables: &Tables, service: &str) -> bool {
    let Some(spec) = tables.service_named(service).map(|service| &service.spec) else {
        return false;
    };
    Group::of(tables, service).is_some_and(|group| group.members.iter().any(|other| other.stack() != spec.stack()))
}

/// Checks the copies of the service with this name, and whether it has left a volume behind.
pub(super) fn check(check: &mut Check<'_>, service: &str) {
    let tables = check.tables;
    check.work += tables.service_volume_records(service).count();
    let exists = tables.service_named(service).is_some();
    let has_copies = tables.service_backup_records(service).next().is_some();
    if exists || has_copies {
        check.subject = Some(data_subject(tables, service, service));
    }
    check_copies(check, service);
    let mut volumes = tables.service_volume_records(service);
    if let Some(volume) = volumes.find(|volume| volume.is_left_behind()) {
        add_left_behind(check, service, volume);
    }
}

fn add_left_behind(check: &mut Check<'_>, service: &str, volume: &VolumeRecord) {
    let tables = check.tables;
    let user = records::user_name(tables, volume);
    let location = advice::location(tables, volume);
    let title = format!("{user} left its volume {} behind on {location}", volume.name);
    let cause = "Its task was started on another node, without the data that it had written.";

    // A record without a user has no slot number, like that of a global service.
    let slot = volume.user.as_ref().map_or(0, |user| user.slot);
    let recovery = recovery_of_slot(tables, service, slot);
    let forget = advice::forget_command(tables, volume);
    let keep = match tables.service_named(service) {
        Some(_) => format!("Run `shoal explain {service}` to see how to return to the data."),
        None => format!("Service {service} was removed. To use the data, deploy it again."),
    };
    let fix = format!("{keep}{recovery} To give the old data up, run `{forget}`.");

    check.subject = Some(data_subject(tables, service, &volume.name));
    let finding = check.add(Rule::VolumeLeftBehind, &title, cause, &fix);
    finding.cause = loss(tables, volume.node);
}

/// Like [`recovery_advice`], but names no service of another stack.
fn recovery_of_slot(tables: &Tables, service: &str, slot: u64) -> String {
    let mut copies = backup_records_of(tables, service, slot);
    if shares_with_other_stack(tables, service) {
        copies.retain(|copy| copy.service == service);
    }
    recovery_advice(tables, &copies)
}

/// Returns the cause and the fix if the task waits on a node that no longer finds the data of one of its volumes.
pub(super) fn for_faulty_volume(tables: &Tables, task: &Task) -> Option<(String, String)> {
    if task.status.state >= TaskState::Running || is_lost(tables, task) {
        return None;
    }
    let volumes = records::needed_by(tables, task);
    let mut on_node = volumes.iter().filter(|volume| Some(volume.node) == task.node);
    let (volume, fault) = on_node.find_map(|volume| Some((volume, volume.fault?)))?;
    let cause = format!(
        "{} The task waits for its data.",
        sentence(&advice::describe_fault(tables, volume, fault))
    );
    let outcome = match fault {
        VolumeFault::Missing => "start with an empty volume",
        VolumeFault::Replaced => "go on with what is there now",
    };
    let fix = format!(
        "Mount its disk or put its directory back, and the task starts by itself.{} To give the data up and {outcome}, \
         run `{}`.",
        recovery_of_slot(tables, &task.service_name, task.slot),
        advice::forget_command(tables, volume)
    );
    Some((cause, fix))
}

/// A backup or a standby copy that is late or has failed.
struct CopyProblem<'a> {
    record: &'a Arc<BackupRecord>,
    /// `Backup` or `Standby`.
    activity: Activity,
    /// What is wrong, as `shoal backup status` says it.
    description: String,
    /// The loss of a node that explains the problem.
    lost_node: Option<Key>,
    /// `None` for a standby copy.
    fault: Option<BackupFault>,
}

impl CopyProblem<'_> {
    fn severity(&self) -> Severity {
        let last_attempt = self.record.outcomes.get(&self.activity);
        let is_repeated = last_attempt.is_some_and(|outcome| outcome.failures > 1);
        match self.fault {
            Some(BackupFault::Cancelled) if is_repeated => Severity::Critical,
            Some(BackupFault::FailedEarly | BackupFault::Cancelled) => Severity::Warning,
            Some(BackupFault::Failed | BackupFault::Lacking | BackupFault::Warned) | None => Severity::Critical,
        }
    }

    /// Returns the end of the title.
    fn state(&self, tables: &Tables) -> &'static str {
        let has_lost_files = BackupFailure::of(self.record, self.activity) == Some(BackupFailure::LostFiles);
        let left_out = BackedUpSlot::new(tables, self.record).left_out_of_group();
        if self.fault == Some(BackupFault::Warned) {
            "has succeeded with a warning"
        } else if self.fault == Some(BackupFault::Cancelled) {
            "was cancelled"
        } else if has_lost_files || (self.activity == Activity::Backup && is_damaged(self.record)) {
            "is damaged"
        } else if left_out.is_some_and(|gap| gap == self.description) {
            "is incomplete"
        } else if matches!(self.fault, Some(BackupFault::Failed | BackupFault::FailedEarly)) {
            "has failed"
        } else {
            "is late or has failed"
        }
    }
}

/// Checks the backups and standby copies of a service, or with an empty name those of the swarm's own state. Besides a
/// failed drill, only one problem is reported, preferably one that no lost node explains.
pub(super) fn check_copies(check: &mut Check<'_>, service: &str) {
    let tables = check.tables;
    let mut problems = Vec::new();
    let mut failed_drill = None;
    for record in tables.service_backup_records(service) {
        check.depends_on_time = true;
        check.work += WORK_PER_BACKUP_RECORD;
        for (activity, description) in backups::problems(tables, record, check.now) {
            if activity == Activity::Drill {
                failed_drill.get_or_insert((record, description));
                continue;
            }
            // The pause is one problem of the swarm.
            if activity == Activity::Backup && tables.is_paused() {
                continue;
            }
            let lost_node = explaining_loss(tables, record, activity);
            let fault = if activity == Activity::Backup {
                let slot = BackedUpSlot::new(tables, record);
                backups::backup_problem(&slot, record, check.now).map(|(fault, _)| fault)
            } else {
                None
            };
            problems.push(CopyProblem {
                record,
                activity,
                description,
                lost_node,
                fault,
            });
        }
    }
    let worst = problems
        .into_iter()
        .min_by_key(|problem| (problem.lost_node.is_some(), Reverse(problem.severity())));
    if let Some(problem) = worst
        && !add_intact_copy_problem(check, &problem)
    {
        let record = problem.record;
        let activity = problem.activity;
        let now = check.now;
        add_copy_problem(check, service, problem);
        if let Some(finding) = check.findings.last_mut() {
            if activity == Activity::Backup {
                add_release(tables, finding, record, now);
                add_earlier_damage(tables, finding, record);
            }
            intact_copies::announce_failure_after_shrink(tables, finding, record);
        }
    }
    if let Some((record, description)) = failed_drill {
        add_failed_drill(check, record, &description);
    }
}

fn add_failed_drill(check: &mut Check<'_>, record: &BackupRecord, description: &str) {
    let tables = check.tables;
    let owner = record.subject();
    let title = format!("The restore drill of {owner} has failed");
    let cause = if shares_with_other_stack(tables, &record.service) {
        "The last drill failed."
    } else {
        description
    };
    let fix = format!(
        "Run `shoal backup status {owner}` to see the output. Remove the cause, then run `shoal backup drill {owner}`. \
         If you gave the failed drill a --command, give the new one the same."
    );
    check.subject = Some(data_subject(tables, &record.service, &owner));
    let finding = check.add(Rule::DrillFailed, &title, cause, &with_remedy(cause, &fix));
    finding.cause = explaining_loss(tables, record, Activity::Drill).or_else(|| explaining_outage(tables, record));
}

/// Returns the problem of the backups that fail on the drill's storage: the slot's own, or those of the swarm's state.
fn explaining_outage(tables: &Tables, record: &BackupRecord) -> Option<Key> {
    let drill = record.outcomes.get(&Activity::Drill)?;
    // A drill whose container has printed something was able to read the storage.
    if DrillPlan::without_output(&drill.message).len() < drill.message.len() {
        return None;
    }
    let is_failing = |other: &BackupRecord| {
        let has_worked_since = other.backup.as_ref().is_some_and(|point| point.at > drill.at);
        let has_failed = |activity: Activity| other.outcomes.get(&activity).is_some_and(|last| last.failures > 0);
        !has_worked_since && (has_failed(Activity::Check) || has_failed(Activity::Backup))
    };
    if is_failing(record) {
        return Some(Key::new(Subject::Data(record.service.clone()), Rule::DataCopyProblem));
    }
    let shares_storage = BackedUpSlot::new(tables, record).has_default_backups();
    let is_down = shares_storage && tables.service_backup_records("").any(|state| is_failing(state));
    is_down.then(|| Key::new(Subject::Swarm, Rule::DataCopyProblem))
}

/// Returns the loss of a node that keeps a copy from being made: that of the home, or of the standby copy's node.
fn explaining_loss(tables: &Tables, record: &BackupRecord, activity: Activity) -> Option<Key> {
    let lost_home = record.home.and_then(|home| loss(tables, home));
    if lost_home.is_some() || activity != Activity::Standby {
        return lost_home;
    }
    match &record.standby {
        Some(standby) => loss(tables, standby.copy.node),
        // Any lost node may be the one that could have taken the first copy.
        None => tables.nodes().find_map(|node| loss(tables, node.id)),
    }
}

/// Reports a problem that has its own title and fix although the copy has succeeded. Returns whether it is one.
fn add_intact_copy_problem(check: &mut Check<'_>, problem: &CopyProblem<'_>) -> bool {
    let tables = check.tables;
    let record = problem.record;
    let slot = BackedUpSlot::new(tables, record);
    if may_name_other_services(&slot, &record.service) {
        return false;
    }
    let found = match problem.fault {
        Some(BackupFault::Warned) => intact_copies::shrunk_data(record),
        Some(BackupFault::Failed | BackupFault::FailedEarly | BackupFault::Cancelled | BackupFault::Lacking) => None,
        None => intact_copies::unmet_constraint(&slot, record, &problem.description),
    };
    let Some((title, fix)) = found else { return false };
    check.subject = Some(data_subject(tables, &record.service, &record.subject()));
    let finding = check.add(Rule::DataCopyProblem, &title, &problem.description, &fix);
    finding.cause.clone_from(&problem.lost_node);
    true
}

/// Returns whether a description of the slot's copies may name services that the stack's viewers must not learn of.
fn may_name_other_services(slot: &BackedUpSlot<'_>, service: &str) -> bool {
    shares_with_other_stack(slot.tables, service) || !slot.foreign.is_empty()
}

fn add_copy_problem(check: &mut Check<'_>, service: &str, problem: CopyProblem<'_>) {
    let tables = check.tables;
    let observed = check.observed;
    let severity = problem.severity();
    let state = problem.state(tables);
    let CopyProblem {
        record,
        activity,
        description,
        lost_node,
        fault,
    } = problem;
    let slot = BackedUpSlot::new(tables, record);

    // The backups of the swarm's own state keep the swarm as their subject.
    let mut owner = "the swarm's state".to_owned();
    if !service.is_empty() {
        owner = record.subject();
        check.subject = Some(data_subject(tables, service, &owner));
    }
    let is_backup = activity == Activity::Backup;
    let copy = if is_backup { "backup" } else { "standby copy" };
    let has_succeeded = fault == Some(BackupFault::Warned);
    let has_failed = matches!(fault, Some(BackupFault::Failed | BackupFault::FailedEarly));
    let is_cancelled = fault == Some(BackupFault::Cancelled);
    let failure = BackupFailure::of(record, activity);
    let title = format!("The {copy} of {owner} {state}");
    let uses_default = uses_default_backups(&slot, record);

    let may_name_other_services = may_name_other_services(&slot, service);
    let cause = match &failure {
        _ if is_cancelled => "A user ran `shoal backup cancel`, so the latest data has no backup.".to_owned(),
        _ if may_name_other_services => format!("It {state}."),
        Some(BackupFailure::Command(code)) => describe_command_exit(*code),
        Some(BackupFailure::FreezeLimit) => describe_freeze_limit(&slot),
        Some(BackupFailure::Other(_)) if runs_command(&slot, activity) => ERROR_LEFT_OUT.to_owned(),
        Some(
            BackupFailure::Other(_)
            | BackupFailure::OtherData
            | BackupFailure::Storage
            | BackupFailure::MissingRepository
            | BackupFailure::LostFiles
            | BackupFailure::Locked,
        )
        | None => description.replace(RESTIC_GUESS, "The repository is"),
    };

    let repair = if may_name_other_services {
        None
    } else if failure == Some(BackupFailure::FreezeLimit) {
        freeze_advice(&slot)
    } else if is_backup {
        repository_advice(&slot, record, uses_default)
    } else {
        None
    };
    let is_data_missing = slot.check_intact(record).is_err();
    let fix = if is_data_missing {
        // This advice has its own order, in which giving the data up comes last.
        format!("{SEE_STATUS}{}", recovery_advice(tables, &[record]))
    } else if is_cancelled {
        let opening = "To make it before the next one is due,";
        repetition_advice(record, opening).trim_start().to_owned()
    } else if !is_backup {
        let step = repair.or_else(|| remedy_in(&cause));
        format!("{} Shoal keeps trying.", step.as_deref().unwrap_or(SEE_STATUS))
    } else if let Some(repair) = repair {
        repair + &repetition_advice(record, "Then")
    } else {
        backup_advice(record, &cause, has_succeeded)
    };
    let cause = sentence(cause.trim_end_matches('.'));
    let finding = check.add(Rule::DataCopyProblem, &title, &cause, &fix);
    let lacks_swarm_repository = service.is_empty() && failure == Some(BackupFailure::MissingRepository);
    if lacks_swarm_repository && let Some(advice) = for_missing_service_repositories(tables) {
        finding.add_texts("", &advice);
    }
    if fault == Some(BackupFault::Failed) && failure == Some(BackupFailure::Storage) && !may_name_other_services {
        name_repository(finding, record);
        name_secret(tables, finding, record);
    }
    finding.cause = lost_node;
    finding.problem.severity = severity;
    finding.suspects.extend(waiting_service(&slot, record));
    let is_own_failure = matches!(
        failure,
        Some(BackupFailure::Command(_) | BackupFailure::FreezeLimit | BackupFailure::Locked | BackupFailure::OtherData)
    );
    if uses_default && has_failed && !is_own_failure {
        relate_to_default_backups(finding, failure);
    } else if is_restic_broken(&cause) {
        finding.shared = record.home.map(SharedCause::BrokenRestic);
    }
    if !has_succeeded && !is_data_missing {
        finding
            .suspects
            .extend(disk_suspects(&slot, observed, record, activity));
    }
}

fn uses_default_backups(slot: &BackedUpSlot<'_>, record: &BackupRecord) -> bool {
    slot.has_default_backups() || (record.service.is_empty() && default_backups::is_enabled(slot.tables))
}

/// Names the release since which the service's own command fails. The service may work well with that release, so its
/// rollback comes last.
fn add_release(tables: &Tables, finding: &mut Finding, record: &BackupRecord, now: Timestamp) {
    if !matches!(
        BackupFailure::of(record, Activity::Backup),
        Some(BackupFailure::Command(_))
    ) {
        return;
    }
    let earlier = tables.newest_problem_record(&finding.problem.key());
    let failed_at = earlier
        .filter(|earlier| earlier.end.is_none())
        .map_or(now, |earlier| earlier.problem.since);
    if let Some(service) = tables.service_named(&record.service)
        && let Some(backup) = &record.backup
        && let Some(release) = release_between(tables, service, backup.at, failed_at)
    {
        let cause = format!(
            "{} No backup has succeeded since, which may be a coincidence.",
            release.cause
        );
        let fix = format!(
            "A rollback restarts the service without a new backup, so suspect the release only if the output points to \
             it. {}",
            release.fix
        );
        finding.add_texts(&cause, &fix);
    }
}

/// Names the damage of a repository whose backup has since failed on the node. The repair of that failure alone would
/// add backups to the damaged repository.
fn add_earlier_damage(tables: &Tables, finding: &mut Finding, record: &BackupRecord) {
    let has_failed_on_node = matches!(
        BackupFailure::of(record, Activity::Backup),
        Some(
            BackupFailure::Command(_) | BackupFailure::FreezeLimit | BackupFailure::OtherData | BackupFailure::Other(_)
        )
    );
    let slot = BackedUpSlot::new(tables, record);
    if !has_failed_on_node || !is_damaged(record) || may_name_other_services(&slot, &record.service) {
        return;
    }
    let advice = damage_advice(&slot, record, uses_default_backups(&slot, record));
    finding.add_likely_cause(
        "A verification has also found the repository damaged.",
        &advice
            .map(|advice| advice + " The failed backup needs a repair too.")
            .unwrap_or_default(),
    );
}

/// Groups the default backups that have this class of failure into one message.
fn relate_to_default_backups(finding: &mut Finding, failure: Option<BackupFailure>) {
    if failure == Some(BackupFailure::Storage) {
        finding.add_texts("", "`shoal backup create --all` repeats the other backups too.");
    }
    finding.shared = failure.map(SharedCause::DefaultBackups);
}

/// Returns the problems of the disks that may have made the activity fail.
fn disk_suspects(
    slot: &BackedUpSlot<'_>,
    observed: &Observations,
    record: &BackupRecord,
    activity: Activity,
) -> Vec<Suspect> {
    let receiver = if activity == Activity::Standby {
        record.standby.as_ref().map(|standby| standby.copy.node)
    } else {
        record.home
    };
    let spec = slot
        .service
        .map(|service| service.spec.task.clone())
        .unwrap_or_default();
    let mut suspects = Vec::new();
    // No copy can be made while either end takes no writes, however long ago that began.
    for node in [record.home, receiver].into_iter().flatten() {
        if let Some(key) = disks::fault_of(observed, node) {
            suspects.push(Suspect { key, is_certain: true });
        }
    }
    suspects.extend(receiver.and_then(|node| disks::suspect(slot.tables, observed, node, &spec)));
    suspects
}

/// Returns the service's problem if its home has been removed, or no longer finds a volume. The node then has no
/// problem of its own.
fn waiting_service(slot: &BackedUpSlot<'_>, record: &BackupRecord) -> Option<Suspect> {
    let mut volumes = slot.tables.service_volume_records(&record.service);
    let has_faulty_volume = volumes.any(|volume| volume.fault.is_some());
    if slot.tables.node(record.home?).is_some() && !has_faulty_volume {
        return None;
    }
    Some(Suspect {
        key: Key::new(Subject::Service(slot.service?.id), AVAILABILITY),
        is_certain: true,
    })
}

/// Not every error of restic names the server. A location contains no credentials.
fn name_repository(finding: &mut Finding, record: &BackupRecord) {
    if let Some((location, _)) = &record.repository
        && !finding.problem.cause.contains(location.as_str())
        && !finding.problem.cause.contains("The repository is ")
    {
        finding.add_texts(&format!("The repository is {location}."), "");
    }
}

/// Names the secret with which the repository could not be opened. Each new version of the secret repeats the check.
fn name_secret(tables: &Tables, finding: &mut Finding, record: &BackupRecord) {
    let Some(secret) = record
        .repository
        .as_ref()
        .and_then(|(_, id)| tables.secret_or_config(*id))
    else {
        return;
    };
    let has_failed = record
        .outcomes
        .get(&Activity::Check)
        .is_some_and(|last| last.failures > 0);
    // Keys that could create a lock are not wrong.
    if finding.problem.cause.contains(LOCK_REMOVAL) {
        return;
    }
    let is_refused = REFUSALS.iter().any(|words| finding.problem.cause.contains(words));
    // The swarm's recovery keys must not be overwritten on a guess.
    if default_backups::is_master_secret(secret) {
        if is_refused {
            finding.add_likely_cause("", NEW_STORAGE_KEY);
        }
        return;
    }
    let has_wrong_password = finding.problem.cause.contains(WRONG_PASSWORD);
    if !has_failed && !is_refused && !has_wrong_password {
        return;
    }
    let name = &secret.spec.name;
    let changed_at = secret.meta.updated_at;
    if record.backup.as_ref().is_some_and(|point| point.at < changed_at) {
        finding.add_texts(
            &format!(
                "(Secret {name} was changed at {}, after the last backup.)",
                utc(changed_at)
            ),
            "",
        );
    }
    let fix = format!(
        "If the password or the storage's keys are wrong, first correct secret {name} with \
         `shoal secret update {name} FILE`. A repository keeps its earlier password when the secret changes."
    );
    if has_wrong_password || is_refused {
        finding.add_likely_cause("", &fix);
    } else {
        finding.add_texts("", &fix);
    }
}

/// Returns whether a command runs before the activity's snapshot. It runs in the task, so its output can contain log
/// lines and environment values.
fn runs_command(slot: &BackedUpSlot<'_>, activity: Activity) -> bool {
    let settings = &slot.settings;
    let has_backup_command = settings.backup.as_ref().is_some_and(|backup| backup.command.is_some());
    let runs_backup_command = activity == Activity::Backup && has_backup_command;
    settings.command.is_some() || runs_backup_command
}
