//! Holds Traefik's own files for `shoal route import`, and finds those that Traefik reads but the user has not named.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use shoal_console::error::Error;
use shoal_console::input;
use shoal_traefik::{Mount, Setup, Sources};

use crate::failure::CommandError;
use crate::limits::{SPEC_BYTES_MAX, TRAEFIK_DIRECTORY_DEPTH};
use crate::stack::document::is_same_file;

/// The sections of Traefik's dynamic configuration that can guard a site.
const DYNAMIC_SECTIONS: [&str; 3] = ["http", "tcp", "tls"];

#[derive(Clone, Default)]
pub(super) struct TraefikFiles {
    /// The files with their contents, and the directories with `Value::Null`, which stands for an empty dynamic file.
    named: Vec<(PathBuf, Value)>,
}

impl TraefikFiles {
    pub(super) fn add_file(&mut self, path: &Path, document: Value) {
        if !self.contains(path) {
            self.named.push((path.to_owned(), document));
        }
    }

    /// Adds a copy of the file provider's directory.
    pub(super) fn add_directory(&mut self, directory: &Path) -> Result<(), Error> {
        self.add_file(directory, Value::Null);
        for path in entries_below(directory, TRAEFIK_DIRECTORY_DEPTH) {
            if is_yaml(&path) && has_dynamic_configuration(&path) {
                self.add_file(&path, parse(&path)?);
            }
        }
        Ok(())
    }

    pub(super) fn add_to(&self, setup: &mut Setup) {
        for (path, document) in &self.named {
            setup.add_traefik_file(path, document);
        }
    }

    /// Returns a warning for each file or directory that Traefik may read, and that was not named.
    pub(super) fn warnings(&self, sources: &Sources) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        let mut files = Vec::new();
        for mount in &sources.files {
            // The conversion itself reports a missing file whose source is elsewhere.
            if let Some(source) = mount.source.as_ref().filter(|source| source.is_file()) {
                files.push((source.clone(), mount.target.clone()));
            }
        }
        let mut directories: Vec<&Path> = self.paths().filter(|path| path.is_dir()).collect();
        for mount in sources.directory.iter().flatten() {
            match &mount.source {
                Some(source) if source.is_dir() => directories.push(source),
                Some(source) if source.is_file() => {
                    let is_yaml_without_guards = is_yaml(source) && !has_dynamic_configuration(source);
                    if is_configuration(&mount.target) && !is_yaml_without_guards {
                        files.push((source.clone(), mount.target.clone()));
                    }
                }
                Some(_) | None => warnings.extend(self.warning_on_unreadable(mount)),
            }
        }
        let mut found = Vec::new();
        for directory in directories {
            let entries = entries_below(directory, TRAEFIK_DIRECTORY_DEPTH).into_iter();
            found.extend(entries.filter(|path| path.is_dir() || has_dynamic_configuration(path)));
        }
        if sources.directory.as_ref().is_some_and(Vec::is_empty) {
            found.extend(self.neighbours());
        }
        files.extend(found.into_iter().map(|path| (path.clone(), path)));
        for (source, target) in files {
            // A file in TOML or a template can only be named after its conversion to YAML.
            let is_converted = !is_yaml(&source) && source.is_file() && self.has_namesake(&target);
            if !is_converted && !self.contains(&source) {
                let path = source.canonicalize().unwrap_or(source);
                warnings.insert(format!(
                    "{} may guard these hosts: add it with --traefik.",
                    path.display()
                ));
            }
        }
        warnings
    }

    /// `mount` is in the provider's directory, and its source is not on this machine. A copy must stand in for it.
    fn warning_on_unreadable(&self, mount: &Mount) -> Option<String> {
        let target = &mount.target;
        let copy = if is_configuration(target) {
            let has_copy = mount.source.iter().chain([target]).any(|path| self.has_namesake(path));
            (!has_copy).then_some("a copy with that name")
        } else {
            let may_be_directory = target.extension().is_none_or(|extension| extension == "d");
            let has_copy = self.paths().any(Path::is_dir);
            (may_be_directory && !has_copy).then_some("a copy of that directory")
        }?;
        Some(format!(
            "Traefik's {} may guard these hosts, and its source is not here: add {copy} with --traefik.",
            target.display()
        ))
    }

    /// Returns the dynamic files beside or below the named ones, as a guess at a directory whose mounts are unknown.
    fn neighbours(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for path in self.paths().filter(|path| has_dynamic_configuration(path)) {
            found.extend(entries_below(&path.with_file_name("."), TRAEFIK_DIRECTORY_DEPTH));
        }
        found.retain(|path| has_dynamic_configuration(path));
        found
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        self.named.iter().map(|(path, _)| path.as_path())
    }

    fn contains(&self, path: &Path) -> bool {
        self.paths().any(|named| is_same_file(named, path))
    }

    /// Returns whether a named file has the same name, apart from its directory and its extension.
    fn has_namesake(&self, path: &Path) -> bool {
        self.paths()
            .any(|named| named.is_file() && named.file_stem() == path.file_stem())
    }
}

/// Returns the files, and the directories that lie too deep to be searched. It follows no links to directories.
fn entries_below(directory: &Path, depth: usize) -> BTreeSet<PathBuf> {
    let mut entries = BTreeSet::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name() == ".git" {
            continue;
        }
        if depth > 0 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            entries.extend(entries_below(&path, depth - 1));
        } else {
            entries.insert(path);
        }
    }
    entries
}

fn is_yaml(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    extension.eq_ignore_ascii_case("yml") || extension.eq_ignore_ascii_case("yaml")
}

/// Returns whether the file provider reads a file with this name.
fn is_configuration(path: &Path) -> bool {
    is_yaml(path) || path.extension().unwrap_or_default().eq_ignore_ascii_case("toml")
}

fn has_dynamic_configuration(path: &Path) -> bool {
    if !is_configuration(path) || !path.is_file() {
        return false;
    }
    if let Ok(document) = parse(path) {
        let mut keys = document.as_object().into_iter().flat_map(Map::keys);
        return keys.any(|key| DYNAMIC_SECTIONS.contains(&key.to_lowercase().as_str()));
    }
    // It is in TOML, has templates, or cannot be read.
    let Ok(text) = input::read_text(path, SPEC_BYTES_MAX) else {
        return true;
    };
    let mut lines = text.lines().map(|line| line.trim_start_matches([' ', '\t', '[']));
    lines.any(|line| DYNAMIC_SECTIONS.iter().any(|section| line.starts_with(section)))
}

/// Reads a Compose file or a file of Traefik's, without replacing variables.
pub(super) fn parse(path: &Path) -> Result<Value, Error> {
    if path.extension().is_some_and(|extension| extension == "toml") {
        return Err(Error::usage(
            format!("{} is in TOML", path.display()),
            "convert it to YAML",
        ));
    }
    let text = input::read_text(path, SPEC_BYTES_MAX)?;
    let document = shoal_compose::parse(&text).map_err(|source| CommandError::Stack {
        path: path.to_owned(),
        source,
    })?;
    Ok(document)
}
