//! Runs a recorded sequence under Shoal, follows the advice of its refusals, and collects what differs from Compose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_cluster_tests::CommandOutput;

use super::advice::{self, Refusal};
use super::allowances::{Allowance, Allowances, differing_paths};
use super::comparison::{Comparison, Findings, Kind, describe, runs};
use super::engines::{Engine, Mode, Workspace};
use super::observation::{Observation, Observer, parse_output, poll, read_tree, working_names};
use super::recording::{RecordedStep, Recording, SETTLE_TIMEOUT, check_process_ended};
use super::steps::{Command, ComposeCommand, Intent};

/// How long a name may take to reach every node. It must allow a second attempt after a query that got no answer, which
/// takes ten seconds.
const NAMES_TIMEOUT: Duration = Duration::from_secs(20);
/// A message may name only some of the files, but advice that is followed this often leads nowhere.
const REFUSALS_PER_STEP_MAX: usize = 6;

#[derive(Default)]
pub(super) struct Outcome {
    /// How many steps were run.
    pub(super) steps: usize,
    pub(super) refused_steps: BTreeSet<usize>,
    pub(super) refusals: Vec<Refusal>,
    /// The step and message of a refusal that ended the sequence.
    pub(super) final_refusal: Option<String>,
    /// Once for each step that needed it.
    pub(super) allowances: Vec<Allowance>,
    /// The index of the first step with each kind of difference.
    pub(super) differences: BTreeMap<Kind, usize>,
    /// The shell commands that were run, with the refusals and differences as comments.
    pub(super) transcript: String,
}

pub(super) fn replay(engine: &Engine, recording: &Recording) -> Outcome {
    let mode = engine.mode.expect("the engine is not Shoal");
    let mut replay = Replay {
        mode,
        workspace: Workspace::new(engine, recording.number, recording.projects.clone()),
        observer: Observer::new(engine, recording.number),
        allowances: Allowances::new(mode),
        comparison: Comparison::default(),
        observed: Observation::default(),
        refused_projects: BTreeSet::new(),
        project_directories: BTreeMap::new(),
        directory: String::new(),
        findings: Findings::default(),
        outcome: Outcome::default(),
    };
    for recorded in &recording.steps {
        replay.step(&recorded.without_projects(&replay.refused_projects));
        replay.finish_step();
        let has_diverged = replay.outcome.differences.keys().any(|kind| kind.ends_sequence());
        if has_diverged || replay.outcome.final_refusal.is_some() {
            break;
        }
    }
    replay.outcome
}

struct Replay<'a> {
    mode: Mode,
    workspace: Workspace<'a>,
    observer: Observer,
    allowances: Allowances,
    comparison: Comparison,
    /// The state after the last step.
    observed: Observation,
    /// See [`Refusal::SharedWithOtherProject`].
    refused_projects: BTreeSet<String>,
    /// Where each project's last command ran.
    project_directories: BTreeMap<String, String>,
    /// The transcript's working directory.
    directory: String,
    /// Those of the present step.
    findings: Findings,
    outcome: Outcome,
}

impl Replay<'_> {
    fn step(&mut self, recorded: &RecordedStep) {
        match &recorded.step.command {
            Command::Local(local) => {
                if !self.fetch_first(recorded) {
                    return;
                }
                self.run(recorded, &local.text).ok();
                self.allowances.note(recorded);
            }
            Command::Compose(command) => {
                self.project_directories
                    .insert(command.project.clone(), recorded.step.directory.clone());
                let Some(output) = self.run_compose(recorded, command) else {
                    return;
                };
                if recorded.failed_halfway {
                    return;
                }
                self.allowances.note(recorded);
                let prints_files = matches!(command.intent, Intent::Run { .. } | Intent::Exec);
                if prints_files && command.has_succeeded(output.code) {
                    let expected = parse_output(&recorded.output.out);
                    let found = parse_output(&output.out);
                    self.findings
                        .compare_files(&self.allowances, command.verb, None, &expected, &found);
                }
            }
        }
        self.compare(recorded);
    }

    /// Applies [`Allowance::FetchFirst`]. Returns whether the checkout now has the files that the step needs.
    fn fetch_first(&mut self, recorded: &RecordedStep) -> bool {
        let files = self
            .allowances
            .files_to_fetch(recorded, &read_tree(&self.workspace.root));
        if files.is_empty() {
            return true;
        }
        self.findings.allowances.insert(Allowance::FetchFirst);
        let paths: Vec<String> = files
            .iter()
            .map(|file| advice::from_project(&recorded.step.directory, file))
            .collect();
        paths.iter().for_each(|path| self.allowances.note_fetch(path));
        let text = format!("compose fetch {}", paths.join(" "));
        let output = self.run(recorded, &text);
        let checkout = read_tree(&self.workspace.root);
        if output.code != 0 {
            self.comment(&output.err);
            if advice::offers_fix(&output.err) {
                self.count_refusal(Refusal::Other, &text, &output);
            } else {
                self.findings
                    .add(Kind::Failure, "fetch failed without a fix".to_owned());
            }
            return false;
        }
        let missing = self.allowances.files_to_fetch(recorded, &checkout);
        for path in &missing {
            self.findings
                .add(Kind::Checkout, describe(path, &recorded.before.tree, &checkout));
        }
        missing.is_empty()
    }

    /// Runs a command until it is not refused. Returns its output if it ended as under Compose.
    fn run_compose(&mut self, recorded: &RecordedStep, command: &ComposeCommand) -> Option<CommandOutput> {
        let should_succeed = command.has_succeeded(recorded.output.code);
        let mut flag = "";
        for _ in 0..REFUSALS_PER_STEP_MAX {
            let text = command.text(flag);
            let output = self.run(recorded, &text);
            let has_succeeded = command.has_succeeded(output.code);
            if !has_succeeded {
                self.comment(&format!("exit code {}\n{}", output.code, output.err));
            }
            if !should_succeed && (has_succeeded || output.code == 0) {
                let error = recorded.output.err.lines().last().unwrap_or_default();
                self.findings
                    .add(Kind::FalseSuccess, format!("Compose failed: {error}"));
                return None;
            }
            if has_succeeded == should_succeed {
                return Some(output);
            }
            let checkout = read_tree(&self.workspace.root);
            let Some(advice) = advice::read(&output.err, recorded, &checkout) else {
                self.findings
                    .add(Kind::Failure, format!("Compose exited with {}", recorded.output.code));
                return None;
            };
            if !self.is_unchanged() {
                self.findings.add(
                    Kind::Failure,
                    "Compose succeeded; Shoal changed something and failed".to_owned(),
                );
                return None;
            }
            self.count_refusal(advice.refusal, &text, &output);
            match advice.refusal {
                Refusal::BothChanged | Refusal::OtherPlace => {}
                Refusal::SharedWithOtherProject => {
                    self.refused_projects.insert(command.project.clone());
                    return None;
                }
                Refusal::Other => return None,
            }
            for remedy in &advice.commands {
                let output = self.follow_advice(recorded, remedy);
                if output.code != 0 {
                    self.findings
                        .add(Kind::Failure, format!("the advice failed: {}", output.err));
                    return None;
                }
            }
            flag = advice.flag.unwrap_or(flag);
            if let Ok(observed) = poll(SETTLE_TIMEOUT, || self.observer.observe()) {
                self.observed = observed;
            }
        }
        self.findings
            .add(Kind::Failure, "the advice does not end the refusals".to_owned());
        None
    }

    /// Runs a `fetch` or `replace` in the directory of the project that it names, unless that has been moved.
    fn follow_advice(&mut self, recorded: &RecordedStep, remedy: &str) -> CommandOutput {
        let root = &self.workspace.root;
        let mut projects = self.project_directories.iter();
        let named =
            projects.find(|(name, directory)| remedy.contains(&format!("-p {name} ")) && root.join(directory).exists());
        let directory = named
            .map_or(&recorded.step.directory, |(_, directory)| directory)
            .clone();
        let prefix = format!("{}/", root.display());
        for word in remedy.split(' ').skip(2) {
            match word.strip_prefix(&prefix) {
                Some(path) => self.allowances.note_fetch(&advice::from_project(&directory, path)),
                None => self.allowances.note_fetch(word),
            }
        }
        self.run_in(&directory, remedy)
    }

    fn is_unchanged(&mut self) -> bool {
        let Ok(now) = poll(SETTLE_TIMEOUT, || self.observer.observe()) else {
            return false;
        };
        now.servers == self.observed.servers && now.job_runs == self.observed.job_runs
    }

    fn count_refusal(&mut self, refusal: Refusal, text: &str, output: &CommandOutput) {
        self.outcome.refusals.push(refusal);
        self.outcome.refused_steps.insert(self.outcome.steps);
        if refusal == Refusal::Other {
            self.outcome.final_refusal = Some(format!("{text}\n{}", output.err));
        }
    }

    fn compare(&mut self, recorded: &RecordedStep) {
        let observed = match self.settle(recorded) {
            Ok(observed) => observed,
            Err(reason) => return self.findings.add(Kind::Running, reason),
        };
        self.comparison
            .compare(recorded, &observed, &self.allowances, &mut self.findings);
        if self.mode == Mode::Node {
            let checkout = read_tree(&self.workspace.root);
            for path in differing_paths(&recorded.after.tree, &checkout) {
                self.findings
                    .add(Kind::Checkout, describe(path, &recorded.after.tree, &checkout));
            }
        }
        let names_are_comparable =
            !self.findings.differences.contains_key(&Kind::Running) && !self.has_reported(Kind::Names);
        if names_are_comparable {
            let check = || {
                let missing = &recorded.after.names - &working_names(&observed);
                if missing.is_empty() { Ok(()) } else { Err(missing) }
            };
            for fact in poll(NAMES_TIMEOUT, check).err().unwrap_or_default() {
                self.findings.add(Kind::Names, format!("only under Compose, {fact}"));
            }
        }
        self.observed = observed;
    }

    /// Waits for what may follow a command's return: a start, a restart or a job's end. It does not wait for files to
    /// become right, or for a service to stop.
    fn settle(&mut self, recorded: &RecordedStep) -> Result<Observation, String> {
        let expected = &recorded.after.observation;
        let counts_jobs = !self.has_reported(Kind::JobRuns);
        let settled = poll(SETTLE_TIMEOUT, || {
            let observed = self.observer.observe().map_err(Err)?;
            check_process_ended(&recorded.step, &self.observed, &observed).map_err(Err)?;
            let lacks_server = expected.servers.keys().any(|name| !observed.servers.contains_key(name));
            let lacks_run = expected
                .job_runs
                .iter()
                .any(|(job, all)| runs(&observed, job).len() < all.len());
            if lacks_server || lacks_run && counts_jobs {
                Err(Ok(observed))
            } else {
                Ok(observed)
            }
        });
        // After the timeout, the comparison says what is missing.
        settled.or_else(|last| last)
    }

    fn has_reported(&self, kind: Kind) -> bool {
        self.outcome.differences.contains_key(&kind)
    }

    fn finish_step(&mut self) {
        let findings = std::mem::take(&mut self.findings);
        self.outcome.allowances.extend(findings.allowances);
        for (kind, lines) in findings.differences {
            if self.has_reported(kind) {
                continue;
            }
            self.outcome.differences.insert(kind, self.outcome.steps);
            for line in lines {
                self.comment(&format!("DIFFERENCE {kind:?}: {line}"));
            }
        }
        self.outcome.steps += 1;
    }

    fn run(&mut self, recorded: &RecordedStep, text: &str) -> CommandOutput {
        self.run_in(&recorded.step.directory, text)
    }

    fn run_in(&mut self, directory: &str, text: &str) -> CommandOutput {
        if directory != self.directory {
            self.outcome.transcript += &format!("cd $ROOT/{directory}\n");
            directory.clone_into(&mut self.directory);
        }
        self.outcome.transcript += &format!("{text}\n");
        self.workspace.run(directory, text)
    }

    fn comment(&mut self, text: &str) {
        for line in text.lines() {
            self.outcome.transcript += &format!("#   {line}\n");
        }
    }
}
