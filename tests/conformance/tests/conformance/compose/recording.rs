//! Runs a sequence under Compose, and records the result of every step. Both of Shoal's modes are compared with it.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_cluster_tests::CommandOutput;

use super::actions::Sequence;
use super::engines::{Engine, Workspace, unique_number};
use super::observation::{Files, Observation, Observer, poll, read_tree, working_names};
use super::script;
use super::steps::{Command, Intent, Step};

/// How long containers may take to start, end or restart after a command has returned.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Recording {
    /// The end of the project names.
    pub(super) number: u32,
    pub(super) projects: BTreeSet<String>,
    pub(super) steps: Vec<RecordedStep>,
}

#[derive(Clone)]
pub(super) struct RecordedStep {
    pub(super) step: Step,
    pub(super) output: CommandOutput,
    pub(super) before: State,
    pub(super) after: State,
    /// Compose failed after it had changed containers. How far it got depends on timing, so the sequence ends here.
    pub(super) failed_halfway: bool,
}

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) observation: Observation,
    pub(super) names: BTreeSet<String>,
    /// The files below `$ROOT`.
    pub(super) tree: Files,
}

impl RecordedStep {
    /// Returns the step as if the projects did not exist.
    pub(super) fn without_projects(&self, projects: &BTreeSet<String>) -> Self {
        let mut step = self.clone();
        for state in [&mut step.before, &mut step.after] {
            state
                .observation
                .servers
                .retain(|name, _| !projects.contains(&name.project));
            state
                .names
                .retain(|fact| !projects.iter().any(|project| fact.starts_with(&format!("{project}/"))));
        }
        step
    }
}

impl Recording {
    pub(super) fn make(compose: &Engine, sequence: &Sequence) -> Self {
        let number = unique_number();
        let steps = script::write(sequence, number);
        let mut projects = BTreeSet::new();
        for step in &steps {
            if let Command::Compose(command) = &step.command {
                projects.insert(command.project.clone());
            }
        }
        let workspace = Workspace::new(compose, number, projects.clone());
        let mut observer = Observer::new(compose, number);
        let mut recorded: Vec<RecordedStep> = Vec::new();
        for step in steps {
            let before = recorded.last().map(|last| last.after.clone()).unwrap_or_default();
            let output = workspace.run(&step.directory, &step.text());
            if has_lost_network(&output) {
                break;
            }
            let has_succeeded = match &step.command {
                Command::Local(_) => {
                    output.ok();
                    true
                }
                Command::Compose(command) => command.has_succeeded(output.code),
            };
            let settled = poll(SETTLE_TIMEOUT, || {
                let observation = observer.observe()?;
                if has_succeeded {
                    check_process_ended(&step, &before.observation, &observation)?;
                }
                Ok::<_, String>(observation)
            });
            let observation = settled.unwrap_or_else(|reason| panic!("under Compose, after {}: {reason}", step.text()));
            let failed_halfway = !has_succeeded && observation != before.observation;
            let after = State {
                names: working_names(&observation),
                observation,
                tree: read_tree(&workspace.root),
            };
            recorded.push(RecordedStep {
                step,
                output,
                before,
                after,
                failed_halfway,
            });
            if failed_halfway {
                break;
            }
        }
        Self {
            number,
            projects,
            steps: recorded,
        }
    }
}

/// Fails while a process that the step has told to end is still there.
pub(super) fn check_process_ended(step: &Step, before: &Observation, now: &Observation) -> Result<(), String> {
    let Some(Intent::EndProcess(name)) = step.intent() else {
        return Ok(());
    };
    match (before.servers.get(name), now.servers.get(name)) {
        (Some(old), Some(new)) if old.pid == new.pid => Err(format!("the process of {name} has not ended")),
        _ => Ok(()),
    }
}

/// Recognizes a fault of Compose: `down` with other files removes the network of stopped containers, which then cannot
/// start. Shoal keeps the network, so nothing after that can be compared.
fn has_lost_network(output: &CommandOutput) -> bool {
    let is_about_network =
        |line: &str| line.contains("Error response from daemon: network ") && line.ends_with(" not found");
    output.code != 0 && output.err.lines().any(is_about_network)
}
