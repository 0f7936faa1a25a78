//! Compares what was observed under Shoal with Compose's recording of the same step. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::allowances::{Allowance, Allowances, differing_paths};
use super::observation::{Files, Observation};
use super::recording::RecordedStep;
use super::steps::ServiceName;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A mount has other data.
    MountedFiles,
    /// On a node or after a `fetch`, the checkout has other files.
    Checkout,
    /// Shoal succeeded where Compose failed.
    FalseSuccess,
    /// Shoal failed where Compose succeeded, and it changed something or gave no fix.
    Failure,
    /// Other services run.
    Running,
    /// A job has run more or less often.
    JobRuns,
    /// The container's own files differ.
    ContainerFiles,
    HostName,
    Names,
}

impl Kind {
    /// Returns whether later steps would differ only because of this.
    pub(super) fn ends_sequence(self) -> bool {
        match self {
            Self::MountedFiles | Self::Checkout | Self::FalseSuccess | Self::Failure | Self::Running => true,
            Self::JobRuns | Self::ContainerFiles | Self::HostName | Self::Names => false,
        }
    }
}

/// The differences of one step, and the allowances that it needed.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) differences: BTreeMap<Kind, Vec<String>>,
    pub(super) allowances: BTreeSet<Allowance>,
}

impl Findings {
    pub(super) fn add(&mut self, kind: Kind, text: String) {
        self.differences.entry(kind).or_default().push(text);
    }

    /// Compares the files that `reader` saw. `server` is `None` for a job and for `run`.
    pub(super) fn compare_files(
        &mut self,
        allowances: &Allowances,
        reader: &str,
        server: Option<&ServiceName>,
        compose: &Files,
        shoal: &Files,
    ) {
        for path in differing_paths(compose, shoal) {
            if let Some(allowance) = allowances.excuse(server, path, compose.get(path), shoal.get(path)) {
                self.allowances.insert(allowance);
                continue;
            }
            let kind = if path.starts_with("/own/") {
                Kind::ContainerFiles
            } else {
                Kind::MountedFiles
            };
            self.add(kind, format!("{reader}: {}", describe(path, compose, shoal)));
        }
    }
}

pub(super) fn describe(path: &str, compose: &Files, shoal: &Files) -> String {
    let show = |files: &Files| {
        files
            .get(path)
            .map_or("nothing".to_owned(), |content| format!("{:?}", content.trim()))
    };
    format!("{path}: Compose has {}, Shoal has {}", show(compose), show(shoal))
}

/// Compares the observations of one sequence in order, because a host name is compared with the service's last one.
#[derive(Default)]
pub(super) struct Comparison {
    /// The last host names of each service.
    host_names: BTreeMap<ServiceName, HostNames>,
}

struct HostNames {
    compose: String,
    shoal: String,
}

impl Comparison {
    pub(super) fn compare(
        &mut self,
        recorded: &RecordedStep,
        shoal: &Observation,
        allowances: &Allowances,
        findings: &mut Findings,
    ) {
        let compose = &recorded.after.observation;
        for name in shoal.servers.keys().filter(|name| !compose.servers.contains_key(name)) {
            findings.add(Kind::Running, format!("{name} runs only under Shoal"));
        }
        for (name, expected) in &compose.servers {
            let Some(found) = shoal.servers.get(name) else {
                findings.add(Kind::Running, format!("{name} runs only under Compose"));
                continue;
            };
            findings.compare_files(allowances, &name.to_string(), Some(name), &expected.files, &found.files);
            let now = HostNames {
                compose: expected.host_name.clone(),
                shoal: found.host_name.clone(),
            };
            if let Some(last) = self.host_names.insert(name.clone(), now)
                && last.compose == expected.host_name
                && last.shoal != found.host_name
            {
                findings.add(Kind::HostName, format!("{name} kept its host name only under Compose"));
            }
        }
        let jobs: BTreeSet<&ServiceName> = compose.job_runs.keys().chain(shoal.job_runs.keys()).collect();
        for name in jobs {
            let expected = runs(compose, name);
            let found = runs(shoal, name);
            let ran_in_this_step = expected.len() > runs(&recorded.before.observation, name).len();
            if expected.len() != found.len() {
                let counts = format!(
                    "{} times under Compose, and {} under Shoal",
                    expected.len(),
                    found.len()
                );
                findings.add(Kind::JobRuns, format!("{name} has run {counts}"));
            } else if ran_in_this_step && let (Some(expected), Some(found)) = (expected.last(), found.last()) {
                findings.compare_files(allowances, &name.to_string(), None, expected, found);
            }
        }
    }
}

pub(super) fn runs<'a>(observation: &'a Observation, job: &ServiceName) -> &'a [Files] {
    observation.job_runs.get(job).map_or(&[], Vec::as_slice)
}
