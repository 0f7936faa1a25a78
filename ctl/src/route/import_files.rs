//! Reads the files of `shoal route import`, and finds the other ways in which the deployment may combine them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use shoal_compose::{map_to_list, texts};
use shoal_console::error::Error;
use shoal_traefik::Setup;

use super::traefik_files::TraefikFiles;
use super::traefik_search::{compose_files_in, parse};
use crate::stack::document::{ASSUMED_VALUE, Deployment, Document, contains_file, is_same_file};

/// Parts of the names of the settings that can restrict a site, in lower case.
const GUARD_SETTINGS: [&str; 4] = ["middlewares", ".entrypoints=", "tls.options", "host_ip="];

#[derive(Clone, Default)]
pub(super) struct ImportFiles {
    /// The Compose files of each stack. The first is the converted one, which has none if it is running.
    stacks: Vec<Vec<PathBuf>>,
    /// The files that replace the converted stack's `.env`.
    env_files: Vec<PathBuf>,
    /// Whether `env_files` also reach the stacks in other directories.
    shares_env_files: bool,
    pub(super) traefik: TraefikFiles,
    /// An unset variable that gets a made-up value.
    assumed: Option<String>,
}

/// An input that the user may have meant.
pub(super) struct Alternative {
    pub(super) files: ImportFiles,
    /// To print if it gives another result.
    pub(super) message: String,
}

impl ImportFiles {
    /// Each path in `traefik` is a Compose file, a file of Traefik's, or the directory of its file provider.
    pub(super) fn new(own: &[PathBuf], env_files: &[PathBuf], traefik: &[PathBuf]) -> Result<Self, Error> {
        let mut files = Self {
            stacks: vec![own.to_vec()],
            env_files: env_files.to_vec(),
            ..Self::default()
        };
        for path in traefik {
            if path.is_dir() {
                files.traefik.add_directory(path);
                continue;
            }
            let document = parse(path)?;
            if document.is_string() {
                return Err(Error::usage(
                    format!("{} has only text, as if it were encrypted", path.display()),
                    "name a decrypted copy",
                ));
            }
            if !document["services"].is_object() && document["include"].is_null() {
                files.traefik.add_file(path, document);
            } else if let Some(index) = files.stack_of(path, &document)? {
                files.stacks[index].push(path.clone());
            } else {
                files.stacks.push(vec![path.clone()]);
            }
        }
        Ok(files)
    }

    /// Returns the other stack to which a Compose file adds: Compose would merge them by default, or the file has only
    /// a part of one of the stack's services.
    fn stack_of(&self, path: &Path, document: &Value) -> Result<Option<usize>, Error> {
        let is_partial = |service: &Value| ["image", "build", "extends"].iter().all(|key| service[key].is_null());
        for (index, stack) in self.stacks.iter().enumerate().skip(1).rev() {
            let usual = Deployment::with_any_of(&[stack[0].clone(), path.to_owned()], self.env_files_of(index))?.files;
            let earlier = self.document(index)?.value;
            let mut services = document["services"].as_object().into_iter().flatten();
            let extends_service =
                services.any(|(key, service)| is_partial(service) && !earlier["services"][key].is_null());
            if extends_service || (contains_file(&usual, &stack[0]) && contains_file(&usual, path)) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Returns the indexes of the stacks that have files.
    fn indexes(&self) -> impl Iterator<Item = usize> {
        (0..self.stacks.len()).filter(|index| !self.stacks[*index].is_empty())
    }

    /// A stack in the converted stack's directory shares its `.env`, and so the files that replace that.
    fn env_files_of(&self, index: usize) -> &[PathBuf] {
        let directory = |index: usize| self.stacks[index].first().map(|file| file.with_file_name("."));
        match (directory(0), directory(index)) {
            (Some(own), Some(other)) if self.shares_env_files || is_same_file(&own, &other) => &self.env_files,
            _ => &[],
        }
    }

    fn document(&self, index: usize) -> Result<Document, Error> {
        Document::read(&self.stacks[index], self.env_files_of(index), self.assumed.as_deref())
    }

    pub(super) fn add_to(&self, setup: &mut Setup) -> Result<(), Error> {
        for index in self.indexes() {
            let document = self.document(index)?;
            if index == 0 {
                setup.add_converted_file(&document.value, document.base());
            } else {
                setup.add_other_file(&document.value, document.base());
            }
        }
        self.traefik.add_to(setup);
        Ok(())
    }

    pub(super) fn alternatives(&self) -> Result<Vec<Alternative>, Error> {
        let mut alternatives = Vec::new();
        let mut unset = BTreeSet::new();
        let mut defaulted = BTreeSet::new();
        for index in self.indexes() {
            alternatives.push(self.with_usual_files(index)?);
            alternatives.extend(self.with_later_stack_merged(index)?);
            let document = self.document(index)?;
            unset.extend(document.unset);
            defaulted.extend(document.defaulted);
        }
        alternatives.retain(|alternative| alternative.files.stacks != self.stacks);
        alternatives.extend(self.with_local_env_file()?);
        alternatives.extend(self.with_shared_env_files());
        alternatives.extend(self.with_compose_files_nearby()?);
        // A default is usually meant to apply, so it is doubted only where another value could be a guard.
        defaulted.retain(|name| self.assuming(name).has_assumed_guard());
        for name in unset.union(&defaulted) {
            let message = format!(
                "the variable {name} is not set, and its value may change the result: set it as the deployment does."
            );
            let files = self.assuming(name);
            alternatives.push(Alternative { files, message });
        }
        Ok(alternatives)
    }

    /// Adds to a stack each other Compose file in its directory that has one of its services, such as
    /// `compose.prod.yaml`. Nothing shows whether the deployment uses that file.
    pub(super) fn with_unnamed_overrides(&self) -> Result<Vec<Alternative>, Error> {
        let mut alternatives = Vec::new();
        for index in self.indexes() {
            let stack = self.document(index)?.value;
            let first = &self.stacks[index][0];
            let usual = self.with_usual_files(index)?.files;
            for (path, document) in compose_files_in(&first.with_file_name(".")) {
                let is_known = usual.stacks.iter().any(|files| contains_file(files, &path));
                if is_known || !shares_service(&stack, &document) {
                    continue;
                }
                let path = first.with_file_name(path.file_name().unwrap_or_default());
                let message = format!(
                    "{} would change the result, and may guard these hosts: if the deployment merges it, name it after \
                     {}.",
                    path.display(),
                    first.display()
                );
                let mut files = self.clone();
                files.stacks[index].push(path);
                alternatives.push(Alternative { files, message });
            }
        }
        Ok(alternatives)
    }

    fn assuming(&self, variable: &str) -> Self {
        Self {
            assumed: Some(variable.to_owned()),
            ..self.clone()
        }
    }

    /// Adds each Compose file that lies beside or just above Traefik's files, and shares no service with a named stack.
    fn with_compose_files_nearby(&self) -> Result<Vec<Alternative>, Error> {
        let mut stacks = Vec::new();
        for index in self.indexes() {
            stacks.push(self.document(index)?.value);
        }
        let mut alternatives = Vec::new();
        let places = self.traefik.places();
        let nearby: BTreeSet<&Path> = places.iter().flat_map(|place| place.ancestors().take(2)).collect();
        for (path, document) in nearby.into_iter().flat_map(compose_files_in) {
            if !document["services"].to_string().contains("traefik") {
                continue;
            }
            // Without a file, the running services are converted, and they include that stack.
            if self.stacks[0].is_empty() || stacks.iter().any(|stack| shares_service(stack, &document)) {
                continue;
            }
            let message = format!("{} would change the result: add it with --traefik.", path.display());
            let mut files = self.clone();
            files.stacks.push(vec![path]);
            alternatives.push(Alternative { files, message });
        }
        Ok(alternatives)
    }

    /// Gives a stack the files that Compose would choose, in their order, and then its other files.
    fn with_usual_files(&self, index: usize) -> Result<Alternative, Error> {
        let named = &self.stacks[index];
        let mut usual = Deployment::with_any_of(named, self.env_files_of(index))?.files;
        let names: Vec<String> = usual.iter().map(|file| file.display().to_string()).collect();
        let message = format!(
            "Compose would merge {}, which changes the result: name those files in that order, or set COMPOSE_FILE to \
             the ones that the deployment uses.",
            names.join(" and then ")
        );
        let others: Vec<PathBuf> = named
            .iter()
            .filter(|file| !contains_file(&usual, file))
            .cloned()
            .collect();
        usual.extend(others);
        let mut files = self.clone();
        files.stacks[index] = usual;
        Ok(Alternative { files, message })
    }

    /// The deployment may run in the working directory with `--project-directory`.
    fn with_local_env_file(&self) -> Result<Option<Alternative>, Error> {
        let local = PathBuf::from(".env");
        let uses_defaults = !self.stacks[0].is_empty() && self.env_files.is_empty();
        if !uses_defaults || !local.is_file() || contains_file(&self.default_env_files()?, &local) {
            return Ok(None);
        }
        let message =
            "the .env of the working directory would change the result: name the deployment's file with --env-file.";
        let mut files = self.clone();
        files.env_files.push(local);
        Ok(Some(Alternative {
            files,
            message: message.to_owned(),
        }))
    }

    /// The user may deploy Traefik's own project with the same `--env-file`.
    fn with_shared_env_files(&self) -> Option<Alternative> {
        if self.env_files.is_empty() {
            return None;
        }
        let message = "--env-file does not apply to the files of --traefik in other directories, where it would change \
                       the result: export the variables with which you deploy those.";
        let mut files = self.clone();
        files.shares_env_files = true;
        Some(Alternative {
            files,
            message: message.to_owned(),
        })
    }

    /// Returns whether the made-up value is in a router's rule. No result would show which routes the real one
    /// overlaps.
    pub(super) fn has_assumed_rule(&self) -> bool {
        self.assumed_settings().iter().any(|setting| setting.contains(".rule="))
    }

    /// Returns whether the made-up value is in a setting that can restrict a site, or is the address of a port.
    fn has_assumed_guard(&self) -> bool {
        let as_address = format!("{ASSUMED_VALUE}:");
        self.assumed_settings().iter().any(|setting| {
            let setting = setting.to_lowercase();
            let is_address = setting.starts_with(&as_address) && setting.matches(':').count() == 2;
            is_address || GUARD_SETTINGS.iter().any(|part| setting.contains(part))
        })
    }

    /// Returns the labels, arguments, variables and ports that have the made-up value.
    fn assumed_settings(&self) -> Vec<String> {
        let mut settings = Vec::new();
        for document in self.indexes().filter_map(|index| self.document(index).ok()) {
            for service in document.value["services"].as_object().into_iter().flat_map(Map::values) {
                let labels = [&service["labels"], &service["deploy"]["labels"]];
                for section in labels.into_iter().chain([&service["command"], &service["environment"]]) {
                    settings.extend(texts(&map_to_list(section.clone())));
                }
                for port in service["ports"].as_array().into_iter().flatten() {
                    settings.push(
                        port.as_str()
                            .map_or_else(|| format!("host_ip={}", port["host_ip"]), str::to_owned),
                    );
                }
            }
        }
        settings.retain(|setting| setting.contains(ASSUMED_VALUE));
        settings
    }

    fn with_later_stack_merged(&self, index: usize) -> Result<Vec<Alternative>, Error> {
        let mut alternatives = Vec::new();
        if index == 0 {
            return Ok(alternatives);
        }
        let document = self.document(index)?.value;
        for later in index + 1..self.stacks.len() {
            if !may_be_one_stack(&document, &self.document(later)?.value) {
                continue;
            }
            let message = format!(
                "{} and {} define the same service, and merging them changes the result: if they are one stack, list \
                 both in COMPOSE_FILE; otherwise give each its own `name:`.",
                self.stacks[index][0].display(),
                self.stacks[later][0].display()
            );
            let mut files = self.clone();
            let overrides = files.stacks.remove(later);
            files.stacks[index].extend(overrides);
            alternatives.push(Alternative { files, message });
        }
        Ok(alternatives)
    }

    /// Returns the files from which the converted stack's variables come, unless the user has named them.
    pub(super) fn default_env_files(&self) -> Result<Vec<PathBuf>, Error> {
        if self.stacks[0].is_empty() || !self.env_files.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.document(0)?.env_files)
    }
}

fn may_be_one_stack(one: &Value, other: &Value) -> bool {
    let names = one["name"].as_str().zip(other["name"].as_str());
    let has_other_name = names.is_some_and(|(one, other)| one != other);
    !has_other_name && shares_service(one, other)
}

fn shares_service(one: &Value, other: &Value) -> bool {
    let mut keys = one["services"]
        .as_object()
        .into_iter()
        .flat_map(|services| services.keys());
    keys.any(|key| !other["services"][key].is_null())
}
