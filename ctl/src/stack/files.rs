//! Reads stack files, and the files that they name in `include` and `extends`.
//!
//! The files stay untyped documents here. `shoal_compose` has the rules for merging them, and converts the result.
//! [`Dialect::Project`] follows Docker Compose's rules, and the other dialects follow those of `docker stack deploy`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use serde_json::{Value, json};
use shoal_compose as compose;
use shoal_compose::{Base, Dialect, Expansion, Lookup, STACK_DEPTH_MAX, StackError, TagPath, take, texts};
use shoal_console::error::Error;
use shoal_console::input;
use shoal_console::streams::note;

use super::warnings::warn_once;
use crate::failure::CommandError;
use crate::limits::{SPEC_BYTES_MAX, STACK_REFERENCES_MAX};

pub(super) type Variables = BTreeMap<String, String>;

/// Returns the base for the paths of a file in this directory.
pub(super) fn base(directory: &Path) -> Base<'_> {
    static HOME: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("HOME").map(PathBuf::from));
    Base {
        directory,
        home: HOME.as_deref(),
    }
}

/// Reads the files of one stack, and bounds their total size and the number of their references.
#[derive(Default)]
pub(super) struct Reader {
    dialect: Dialect,
    /// The variables that were already reported as unset.
    pub(super) unset: BTreeSet<String>,
    /// Replaces variables, and counts the bytes read and produced against the size limit.
    pub(super) expansion: Expansion,
    /// The `include` and `extends` references that are being resolved, outermost first.
    open_references: Vec<String>,
    reference_count: usize,
}

impl Reader {
    pub(super) fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            ..Self::default()
        }
    }

    /// Returns the variables in `files` merged with `outer`, which are those of the process or of the including file.
    /// `outer` overrides all files, and a later file overrides an earlier one.
    pub(super) fn variables(&mut self, files: &[PathBuf], outer: &Variables) -> Result<Variables, Error> {
        let mut variables = Variables::new();
        for file in files {
            self.env_file(file, &mut variables, &|name| outer.get(name).cloned())?;
        }
        variables.extend(outer.clone());
        Ok(variables)
    }

    /// Adds the variables in `file` to `variables`. A value can refer to the variables that `outer` looks up.
    pub(super) fn env_file(&mut self, file: &Path, variables: &mut Variables, outer: Lookup<'_>) -> Result<(), Error> {
        let input::CommentedText { text, encoding_error } = input::read_commented_text(file, SPEC_BYTES_MAX)?;
        self.expansion.count(text.len()).map_err(in_file(file))?;
        compose::parse_dotenv(&text, variables, outer, &mut self.expansion).map_err(in_file(file))?;
        // Bytes that could not be decoded matter only if they are in a value, and not in a comment.
        if let Some(error) = encoding_error
            && variables
                .values()
                .any(|value| value.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(error);
        }
        self.report_unset();
        Ok(())
    }

    /// Merges `files`, whose paths are relative to `directory`. If `variables` is `None`, no variables are replaced,
    /// and `include` and `extends` are left unresolved.
    pub(super) fn merged(
        &mut self,
        files: &[PathBuf],
        directory: &Path,
        variables: Option<&Variables>,
    ) -> Result<Value, Error> {
        let mut documents = Vec::new();
        for file in files {
            let (mut document, tags) = self.document(file, variables)?;
            for earlier in &mut documents {
                cut_tagged(earlier, &tags);
            }
            if let Some(variables) = variables {
                let source = Source {
                    file,
                    directory,
                    variables,
                    tags: &tags,
                };
                self.resolve_includes(&mut document, source)?;
                self.resolve_extends(&mut document, source)?;
            }
            documents.push(document);
        }
        if self.dialect == Dialect::Project {
            return Ok(documents
                .into_iter()
                .reduce(compose::merge_projects)
                .unwrap_or_default());
        }
        let replaced = compose::replaced_keys(&documents);
        if !replaced.is_empty() {
            note(&format!(
                "Ignoring options of declarations that a later file replaces: {}",
                replaced.join(", ")
            ));
        }
        Ok(compose::merged(documents))
    }

    /// Reads one file, and replaces its variables if they are given. Also returns the paths of the values tagged
    /// `!reset` or `!override`, which replace what earlier files say.
    fn document(&mut self, file: &Path, variables: Option<&Variables>) -> Result<(Value, Vec<TagPath>), Error> {
        let input::CommentedText { text, encoding_error } = input::read_commented_text(file, SPEC_BYTES_MAX)?;
        let mut document = compose::parse(&text).map_err(in_file(file))?;
        // Bytes that could not be decoded matter only outside comments.
        if let Some(error) = encoding_error
            && has_undecoded_bytes(&document)
        {
            return Err(error);
        }
        let mut tags = Vec::new();
        if self.dialect.is_atomic() {
            tags = compose::apply_tags(&text, &mut document).map_err(in_file(file))?;
        } else if let Some(warning) = compose::ignored_tag(&text) {
            note(&format!("WARNING: {}: {warning}", file.display()));
        }
        if let Some(variables) = variables {
            let look_up = |name: &str| variables.get(name).cloned();
            let is_compose = self.dialect == Dialect::Project;
            self.expansion
                .value(&mut document, &look_up, is_compose)
                .map_err(in_file(file))?;
            self.report_unset();
            compose::check(&document, self.dialect)
                .map_err(|source| compose::with_line(source, &text))
                .map_err(in_file(file))?;
        }
        Ok((document, tags))
    }

    /// Returns the variables whose defaults were used.
    pub(super) fn defaulted(&self) -> &BTreeSet<String> {
        &self.expansion.defaulted
    }

    fn report_unset(&mut self) {
        for name in std::mem::take(&mut self.expansion.unset) {
            if self.unset.insert(name.clone()) {
                warn_once(&format!("The variable {name} is not set; using an empty string."));
            }
        }
    }

    /// Replaces each service of `document` with the result of its `extends` key.
    fn resolve_extends(&mut self, document: &mut Value, source: Source<'_>) -> Result<(), Error> {
        let original = document.clone();
        let Some(services) = original["services"].as_object() else {
            return Ok(());
        };
        for name in services.keys() {
            document["services"][name] = self.extended(&original, name, source)?;
        }
        Ok(())
    }

    /// Removes the `include` key from `document`, and adds the definitions of the files that it names. Each entry has
    /// its own directory and variables.
    fn resolve_includes(&mut self, document: &mut Value, source: Source<'_>) -> Result<(), Error> {
        for entry in take(document, "include").as_array().into_iter().flatten() {
            // In the short syntax, the entry is the path itself.
            let path_value = if entry.is_object() { &entry["path"] } else { entry };
            let files = source.paths(path_value)?;
            let first = files
                .first()
                .ok_or_else(|| source.error("include", "path is missing"))?;
            let directory = source
                .paths(&entry["project_directory"])?
                .pop()
                .unwrap_or_else(|| first.with_file_name(""));
            let variables = self.variables_of_include(entry, &directory, source)?;
            self.enter(first.display().to_string())
                .map_err(|reason| source.error("include", &reason))?;
            let mut included = self.merged(&files, &directory, Some(&variables))?;
            self.open_references.pop();
            self.expansion.count_copy(&included).map_err(in_file(source.file))?;
            compose::make_absolute(&mut included, base(&directory));
            if self.dialect == Dialect::Project {
                self.complete_environments(&mut included, &variables)
                    .map_err(in_file(first))?;
                cut_tagged(&mut included, source.tags);
            }
            compose::include(document, &included, self.dialect).map_err(in_file(source.file))?;
        }
        Ok(())
    }

    /// Returns the variables for an `entry` of `include`: those of its `env_file`, or else of the `.env` in its
    /// `directory`. The including file's variables override them.
    fn variables_of_include(
        &mut self,
        entry: &Value,
        directory: &Path,
        source: Source<'_>,
    ) -> Result<Variables, Error> {
        let mut env_files = source.paths(&entry["env_file"])?;
        let default_env_file = directory.join(".env");
        if env_files.is_empty() && default_env_file.is_file() {
            env_files.push(default_env_file);
        }
        let variables = self.variables(&env_files, source.variables)?;
        let variable_bytes: usize = variables.values().map(String::len).sum();
        self.expansion.count(variable_bytes).map_err(in_file(source.file))?;
        Ok(variables)
    }

    /// Turns each bare `NAME` in the `environment` of an included service into `NAME=VALUE`. This cannot wait, because
    /// the included project's variables are not kept.
    fn complete_environments(&mut self, included: &mut Value, variables: &Variables) -> Result<(), StackError> {
        for (_, service) in compose::services(included) {
            let Some(environment) = service.get_mut("environment") else {
                continue;
            };
            *environment = compose::map_to_list(environment.take());
            for entry in environment.as_array_mut().into_iter().flatten() {
                let name = entry.as_str().unwrap_or_default();
                if let Some(value) = self.expansion.look_up(name, &|name| variables.get(name).cloned())? {
                    *entry = format!("{name}={value}").into();
                }
            }
        }
        Ok(())
    }

    /// Replaces the names of label files and seccomp profiles in a project's services with their content.
    pub(super) fn read_service_files(&mut self, document: &mut Value, directory: &Path) -> Result<(), Error> {
        for (_, service) in compose::services(document) {
            let mut labels = Variables::new();
            for file in texts(&take(service, "label_file")) {
                self.env_file(&base(directory).resolve(&file), &mut labels, &|_| None)?;
            }
            if !labels.is_empty() {
                *service = compose::merge_projects(json!({"labels": labels}), service.take());
            }
            if let Some(options) = service.get_mut("security_opt").and_then(Value::as_array_mut) {
                for option in options {
                    self.inline_seccomp_profile(option, directory)?;
                }
            }
        }
        Ok(())
    }

    /// If an entry of `security_opt` names a seccomp profile's file, replaces the name with the profile.
    fn inline_seccomp_profile(&mut self, option: &mut Value, directory: &Path) -> Result<(), Error> {
        let Some(file) = option.as_str().and_then(compose::seccomp_file) else {
            return Ok(());
        };
        let file = base(directory).resolve(file);
        let profile = input::read_commented_text(&file, SPEC_BYTES_MAX)?.text;
        let invalid = |error| StackError::at("invalid seccomp profile", error);
        let profile: Value = serde_json::from_str(&profile)
            .map_err(invalid)
            .map_err(in_file(&file))?;
        self.expansion.count_copy(&profile).map_err(in_file(&file))?;
        *option = format!("seccomp={profile}").into();
        Ok(())
    }

    /// Returns a service of `document`, merged over the one that it extends.
    fn extended(&mut self, document: &Value, name: &str, source: Source<'_>) -> Result<Value, Error> {
        let location = format!("services.{name}");
        let missing = || source.error(&location, "another service extends it, but it is not in this file");
        let mut service = document["services"].get(name).ok_or_else(missing)?.clone();
        let extends = take(&mut service, "extends");
        if extends.is_null() {
            return Ok(service);
        }
        let invalid = |reason: &str| source.error(&format!("{location}.extends"), reason);
        let reference = if extends.is_object() {
            &extends["service"]
        } else {
            &extends
        };
        let base_name = texts(reference).pop().ok_or_else(|| invalid("service is missing"))?;
        self.enter(format!("{name} in {}", source.file.display()))
            .map_err(|reason| invalid(&reason))?;
        let base_service = match source.paths(&extends["file"])?.pop() {
            Some(file) => self.extended_in_file(&file, &base_name, source.variables)?,
            None => self.extended(document, &base_name, source)?,
        };
        self.open_references.pop();
        self.expansion.count_copy(&base_service).map_err(in_file(source.file))?;
        // The merge functions take whole documents, so each service is wrapped in one.
        let mut inherited = json!({"services": {name: base_service}});
        let extending = json!({"services": {name: service}});
        cut_tagged(&mut inherited, source.tags);
        let is_project = self.dialect == Dialect::Project;
        let mut merged = if is_project {
            compose::merge_projects(inherited, extending)
        } else {
            compose::merged(vec![inherited, extending])
        };
        Ok(merged["services"][name].take())
    }

    /// Like [`Self::extended`], for a service in another file. Its paths are made absolute.
    fn extended_in_file(&mut self, file: &Path, name: &str, variables: &Variables) -> Result<Value, Error> {
        let directory = file.with_file_name("");
        let (mut document, tags) = self.document(file, Some(variables))?;
        compose::make_absolute(&mut document, base(&directory));
        let source = Source {
            file,
            directory: &directory,
            variables,
            tags: &tags,
        };
        self.extended(&document, name, source)
    }

    /// Records that a reference is being followed. The caller pops `self.open_references` when it is done. Fails with
    /// the reason if the reference closes a cycle or exceeds the limits.
    fn enter(&mut self, reference: String) -> Result<(), String> {
        if self.open_references.contains(&reference) {
            return Err(format!(
                "cycle: {} -> {reference}; remove one of these references",
                self.open_references.join(" -> ")
            ));
        }
        self.open_references.push(reference);
        self.reference_count += 1;
        if self.open_references.len() > STACK_DEPTH_MAX || self.reference_count > STACK_REFERENCES_MAX {
            return Err(format!(
                "a stack can use include and extends {STACK_REFERENCES_MAX} times, nested {STACK_DEPTH_MAX} deep"
            ));
        }
        Ok(())
    }
}

/// Removes from an earlier document the values that a later one has tagged with `!reset` or `!override`.
fn cut_tagged(document: &mut Value, tags: &[TagPath]) {
    for path in tags {
        compose::cut(document, path);
    }
}

/// Returns whether a key or a string contains U+FFFD, which stands for bytes that could not be decoded.
fn has_undecoded_bytes(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains(char::REPLACEMENT_CHARACTER),
        Value::Array(elements) => elements.iter().any(has_undecoded_bytes),
        Value::Object(members) => members
            .iter()
            .any(|(key, member)| key.contains(char::REPLACEMENT_CHARACTER) || has_undecoded_bytes(member)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A file, and what its references are resolved with.
#[derive(Clone, Copy)]
struct Source<'a> {
    file: &'a Path,
    directory: &'a Path,
    variables: &'a Variables,
    /// The values that the file has tagged with `!reset` or `!override`.
    tags: &'a [TagPath],
}

impl Source<'_> {
    /// Resolves one path or a list. Directories are canonical, so that a file has one name however it is reached.
    fn paths(self, value: &Value) -> Result<Vec<PathBuf>, Error> {
        texts(value).iter().map(|text| self.path(text)).collect()
    }

    fn path(self, text: &str) -> Result<PathBuf, Error> {
        if text.contains("://") {
            return Err(self.error(text, "only local files can be read: download it first"));
        }
        let path = base(self.directory).resolve(text);
        let canonical = match path.parent().zip(path.file_name()) {
            Some((parent, name)) => parent.canonicalize().map(|parent| parent.join(name)),
            None => path.canonicalize(),
        };
        canonical.map_err(|source| Error::ReadFile { path, source })
    }

    fn error(self, location: &str, reason: &str) -> Error {
        in_file(self.file)(StackError::at(location, reason))
    }
}

fn in_file<E: Into<StackError>>(file: &Path) -> impl Fn(E) -> Error {
    move |source| {
        Error::from(CommandError::Stack {
            path: file.into(),
            source: source.into(),
        })
    }
}
