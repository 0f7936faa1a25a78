//! The only ways in which Shoal may differ from Compose, apart from a refusal. README.md lists the same ones, and the
//! summary counts the steps that needed each. They are decided from Compose's results and the user's own actions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::advice::from_project;
use super::engines::Mode;
use super::observation::{Files, Server};
use super::recording::RecordedStep;
use super::steps::{Command, ComposeCommand, Intent, ServiceName};

/// The targets of the anonymous volumes.
const ANONYMOUS: [&str; 2] = ["/m/anonymous", "/m/image"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Allowance {
    /// A running service may see a file as it was before a local edit, until `up`, `start` or `restart` selects it.
    UnsentEdit,
    /// From elsewhere, the user fetches what services have written before editing, copying, moving or leaving it.
    FetchFirst,
    /// From elsewhere, the swarm may keep files of a checkout that the user has left, or of a mounted directory that
    /// the user has deleted altogether. It may also keep a file that the user has fetched and then deleted.
    KeptData,
    /// A dependency that `run` recreates may keep its anonymous volumes, as it does with `up`. Compose gives it empty ones.
    KeptAnonymous,
}

pub(super) struct Allowances {
    mode: Mode,
    /// For each service and path in it, the contents from before local edits. `None` is a missing file.
    unsent: BTreeMap<ServiceName, BTreeMap<String, BTreeSet<Option<String>>>>,
    /// The contents of the files that the user has abandoned. A content names its writer and its place.
    abandoned: BTreeSet<String>,
    /// The contents of all files when the user last abandoned some.
    older: BTreeSet<String>,
    /// The contents that each fetched file has had since, by its path in the project.
    fetched: BTreeMap<String, BTreeSet<String>>,
    /// Each service's container as it last ran.
    containers: BTreeMap<ServiceName, Server>,
    /// The contents of the anonymous volumes of the containers that `run` has replaced.
    left_by_run: BTreeSet<String>,
}

impl Allowances {
    pub(super) fn new(mode: Mode) -> Self {
        Self {
            mode,
            unsent: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            older: BTreeSet::new(),
            fetched: BTreeMap::new(),
            containers: BTreeMap::new(),
            left_by_run: BTreeSet::new(),
        }
    }

    /// Takes note of a `fetch` or `replace` of a path in the project.
    pub(super) fn note_fetch(&mut self, path: &str) {
        self.fetched
            .entry(path.trim_start_matches("./").to_owned())
            .or_default();
    }

    fn note_deletions_of_fetched_files(&mut self, recorded: &RecordedStep) {
        for (path, content) in &recorded.before.tree {
            let name = from_project(&recorded.step.directory, path);
            let Some(contents) = self.fetched.get_mut(name.trim_start_matches("./")) else {
                continue;
            };
            contents.insert(content.clone());
            if !recorded.after.tree.contains_key(path) {
                self.abandoned.extend(contents.iter().cloned());
            }
        }
    }

    fn note_containers(&mut self, command: &ComposeCommand, servers: &BTreeMap<ServiceName, Server>) {
        if command.verb == "down" {
            self.containers.clear();
        }
        for (name, server) in servers {
            let Some(last) = self.containers.insert(name.clone(), server.clone()) else {
                continue;
            };
            if matches!(command.intent, Intent::Run { .. }) && last.host_name != server.host_name {
                let anonymous = last.files.into_iter().filter(|(path, _)| is_anonymous(path));
                self.left_by_run.extend(anonymous.map(|(_, content)| content));
            }
        }
    }

    /// Takes note of a step, before its results are compared.
    pub(super) fn note(&mut self, recorded: &RecordedStep) {
        let servers = &recorded.after.observation.servers;
        self.unsent.retain(|name, _| servers.contains_key(name));
        match &recorded.step.command {
            Command::Local(local) => {
                for (name, server) in servers {
                    let Some(before) = recorded.before.observation.servers.get(name) else {
                        continue;
                    };
                    for path in differing_paths(&before.files, &server.files) {
                        let contents = self
                            .unsent
                            .entry(name.clone())
                            .or_default()
                            .entry(path.clone())
                            .or_default();
                        contents.insert(before.files.get(path).cloned());
                    }
                }
                self.note_deletions_of_fetched_files(recorded);
                if let (Some(directory), Mode::Elsewhere) = (&local.abandons, self.mode) {
                    let files = recorded
                        .before
                        .tree
                        .iter()
                        .filter(|(path, _)| is_below(path, directory));
                    self.abandoned.extend(files.map(|(_, content)| content.clone()));
                    self.older = recorded.after.tree.values().cloned().collect();
                }
            }
            Command::Compose(command) => {
                self.note_containers(command, servers);
                if let Intent::Start(selected) = &command.intent
                    && command.has_succeeded(recorded.output.code)
                {
                    self.unsent.retain(|name, _| !selected.contains(name));
                }
            }
        }
    }

    /// Returns why a file may have other content under Shoal. `server` is `None` for a job and for `run`.
    pub(super) fn excuse(
        &self,
        server: Option<&ServiceName>,
        path: &str,
        compose: Option<&String>,
        shoal: Option<&String>,
    ) -> Option<Allowance> {
        let earlier_contents = server.and_then(|name| self.unsent.get(name)?.get(path));
        if earlier_contents.is_some_and(|contents| contents.contains(&shoal.cloned())) {
            return Some(Allowance::UnsentEdit);
        }
        if compose.is_none() && is_anonymous(path) && shoal.is_some_and(|content| self.left_by_run.contains(content)) {
            return Some(Allowance::KeptAnonymous);
        }
        let kept = shoal.filter(|content| self.abandoned.contains(*content))?;
        let is_allowed = match compose {
            None => true,
            // What a service wrote may hide a file that this checkout already had, but never a later write.
            Some(content) => kept.starts_with("service wrote") && self.older.contains(content),
        };
        is_allowed.then_some(Allowance::KeptData)
    }

    /// Returns the files that the user must fetch before a step: those that it needs, and that services have changed
    /// under Compose but not in `checkout`. The paths are relative to `$ROOT`.
    pub(super) fn files_to_fetch(&self, recorded: &RecordedStep, checkout: &Files) -> Vec<String> {
        let Command::Local(local) = &recorded.step.command else {
            return Vec::new();
        };
        let (Some(needed), Mode::Elsewhere) = (&local.needs, self.mode) else {
            return Vec::new();
        };
        let differing = differing_paths(&recorded.before.tree, checkout);
        differing
            .into_iter()
            .filter(|path| is_below(path, needed))
            .cloned()
            .collect()
    }
}

pub(super) fn differing_paths<'a>(one: &'a Files, other: &'a Files) -> BTreeSet<&'a String> {
    one.keys()
        .chain(other.keys())
        .filter(|path| one.get(*path) != other.get(*path))
        .collect()
}

fn is_anonymous(path: &str) -> bool {
    ANONYMOUS.iter().any(|target| is_below(path, target))
}

fn is_below(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

#[test]
fn kept_data_excuses_neither_a_loss_nor_a_hidden_later_write() {
    let [kept, initial, later] =
        ["service wrote exec2 to /m/0", "initial data/a.txt", "user wrote 9"].map(String::from);
    let mut allowances = Allowances::new(Mode::Elsewhere);
    allowances.abandoned.insert(kept.clone());
    allowances.older.insert(initial.clone());
    let excuse = |compose, shoal| allowances.excuse(None, "/m/0/a.txt", compose, shoal);
    assert_eq!(excuse(None, Some(&kept)), Some(Allowance::KeptData));
    assert_eq!(excuse(Some(&initial), Some(&kept)), Some(Allowance::KeptData));
    assert_eq!(excuse(Some(&later), Some(&kept)), None);
    assert_eq!(excuse(Some(&kept), None), None);
    assert_eq!(excuse(None, Some(&later)), None);
}
