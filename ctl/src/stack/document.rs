//! Reads Compose files as `shoal up` would, for a command that needs their merged text and not a stack.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use shoal_compose as compose;
use shoal_compose::{Base, Dialect, FILE_NAMES};
use shoal_console::error::Error;

use super::files::{Reader, Variables, base};
use super::load::{FileFlags, environment};
use super::project::{ProjectFlags, default_override, env_files, path_separator};

pub(crate) const ASSUMED_VALUE: &str = "unset-variable";

/// The merged files, with the services of all profiles. A service's `env_file` keeps only the entries that could not be
/// read. The variables of the others are in its `environment`.
pub(crate) struct Document {
    pub(crate) value: Value,
    directory: PathBuf,
    /// The files from which the variables came.
    pub(crate) env_files: Vec<PathBuf>,
    /// The variables that have neither a value nor a default.
    pub(crate) unset: BTreeSet<String>,
    /// The other unset variables: those with a default, and those that `environment` only passes on.
    pub(crate) defaulted: BTreeSet<String>,
}

/// What Compose would read if the user named no file.
#[derive(Default)]
pub(crate) struct Deployment {
    pub(crate) files: Vec<PathBuf>,
    /// The files with variables in the directory where Compose would run.
    env_files: Vec<PathBuf>,
}

impl Document {
    /// `given_env_files` replace `.env`. `assumed` is a variable that gets [`ASSUMED_VALUE`].
    pub(crate) fn read(files: &[PathBuf], given_env_files: &[PathBuf], assumed: Option<&str>) -> Result<Self, Error> {
        let mut flags = FileFlags {
            compose_file: files.to_vec(),
            ..FileFlags::default()
        };
        let directory = flags.directory()?;
        let mut outer = environment();
        flags.env_file = env_files(given_env_files, &directory, &outer)?;
        for file in Deployment::with_any_of(files, given_env_files)?.env_files {
            if !contains_file(&flags.env_file, &file) {
                flags.env_file.push(file);
            }
        }
        if let Some(name) = assumed {
            outer.entry(name.to_owned()).or_insert_with(|| ASSUMED_VALUE.to_owned());
        }
        let mut reader = Reader::new(Dialect::Project);
        let mut variables = reader.variables(&flags.env_file, &outer)?;
        if let Some(name) = ProjectFlags::name_of(&flags) {
            variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name);
        }
        let mut value = reader.merged(files, &directory, Some(&variables))?;
        reader.read_service_files(&mut value, &directory)?;
        let mut defaulted = reader.defaulted().clone();
        for (_, service) in compose::services(&mut value) {
            defaulted.extend(bare_variables(service));
            pass_on_variables(service, &variables);
            inline_env_files(&mut reader, service, &directory, &variables);
        }
        defaulted.retain(|name| !variables.contains_key(name));
        Ok(Self {
            value,
            defaulted,
            directory,
            env_files: flags.env_file,
            unset: reader.unset,
        })
    }

    /// Returns what its relative paths are resolved against.
    pub(crate) fn base(&self) -> Base<'_> {
        base(&self.directory)
    }
}

/// Returns the entries of `environment` that are only a name.
fn bare_variables(service: &Value) -> Vec<String> {
    let mut entries = compose::texts(&compose::map_to_list(service["environment"].clone()));
    entries.retain(|entry| !entry.contains('='));
    entries
}

/// Gives each entry of `environment` that is only a name the value of that variable.
fn pass_on_variables(service: &mut Value, variables: &Variables) {
    let values: Variables = bare_variables(service)
        .into_iter()
        .filter_map(|name| Some((name.clone(), variables.get(&name)?.clone())))
        .collect();
    if !values.is_empty() {
        *service = compose::merge_projects(service.take(), json!({"environment": values}));
    }
}

/// A checkout often lacks the files with passwords, so the caller decides whether one that cannot be read matters. That
/// includes an optional one.
fn inline_env_files(reader: &mut Reader, service: &mut Value, directory: &Path, variables: &Variables) {
    let entries = match compose::take(service, "env_file") {
        Value::Null => return,
        Value::Array(entries) => entries,
        entry => vec![entry],
    };
    let mut from_files = Variables::new();
    let mut unread = Vec::new();
    for entry in entries {
        let path = entry.as_str().or(entry["path"].as_str()).unwrap_or_default();
        let file = base(directory).resolve(path);
        let look_up = |name: &str| variables.get(name).cloned();
        if reader.env_file(&file, &mut from_files, &look_up).is_err() {
            unread.push(path.to_owned());
        }
    }
    *service = compose::merge_projects(json!({"environment": from_files, "env_file": unread}), service.take());
}

impl Deployment {
    /// Returns the deployment of the first of these files that has one. It is empty if none has.
    pub(crate) fn with_any_of(files: &[PathBuf], given_env_files: &[PathBuf]) -> Result<Self, Error> {
        for file in files {
            if let Some(listed) = Self::listing(file, given_env_files)? {
                return Ok(listed);
            }
        }
        let Some(main) = files
            .iter()
            .find(|file| FILE_NAMES.iter().any(|name| file.ends_with(name)))
        else {
            return Ok(Self::default());
        };
        Ok(Self {
            files: [main.clone()].into_iter().chain(default_override(main)).collect(),
            env_files: Vec::new(),
        })
    }

    /// Looks for a `COMPOSE_FILE` that lists the file, in the working directory and in the file's own.
    fn listing(file: &Path, given_env_files: &[PathBuf]) -> Result<Option<Self>, Error> {
        // An exported list is meant for the working directory.
        let mut elsewhere = environment();
        elsewhere.remove("COMPOSE_FILE");
        let mut places = vec![(Path::new(""), environment())];
        if let Some(parent) = file
            .parent()
            .filter(|parent| !is_same_file(&parent.join("."), Path::new(".")))
        {
            places.push((parent, elsewhere));
        }
        for (directory, outer) in places {
            let env_files = env_files(given_env_files, directory, &outer)?;
            let variables = Reader::default().variables(&env_files, &outer)?;
            let list = variables.get("COMPOSE_FILE").map_or("", String::as_str);
            let names = list.split(path_separator(&variables));
            let files: Vec<PathBuf> = names.map(|name| directory.join(name)).collect();
            if contains_file(&files, file) {
                return Ok(Some(Self { files, env_files }));
            }
        }
        Ok(None)
    }
}

pub(crate) fn contains_file(files: &[PathBuf], file: &Path) -> bool {
    files.iter().any(|other| is_same_file(other, file))
}

pub(crate) fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}
