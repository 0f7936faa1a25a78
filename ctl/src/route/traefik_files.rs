//! Holds Traefik's own files for `shoal route import`, and finds those that Traefik reads but the user has not named.
//!
//! Each source of Traefik's configuration must be accounted for. One that is here must be named. One that is elsewhere,
//! or that cannot be read, needs a *copy* with its name. Where Traefik's mounts are unknown, the sources are guessed
//! from the files near the named ones.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_traefik::{Mount, Setup, Sources};

use super::traefik_search::{
    as_dynamic_file, entries_below, has_dynamic_configuration, is_configuration, is_hidden, is_yaml, may_be_directory,
    mentions_dynamic_section, plain_yaml,
};
use crate::stack::document::is_same_file;

#[derive(Clone, Default)]
pub(super) struct TraefikFiles {
    /// The named files, and those in the named directories, with their contents.
    files: Vec<(PathBuf, Value)>,
    directories: Vec<PathBuf>,
}

impl TraefikFiles {
    pub(super) fn add_file(&mut self, path: &Path, document: Value) {
        if !self.contains(path) {
            self.files.push((path.to_owned(), document));
        }
    }

    /// Adds a copy of the file provider's directory, which may also have the static file. The files that cannot be
    /// read are left to [`Self::warnings`].
    pub(super) fn add_directory(&mut self, directory: &Path) {
        self.directories.push(directory.to_owned());
        for path in entries_below(directory) {
            let Some(document) = plain_yaml(&path) else { continue };
            let is_static = path.with_extension("") == directory.join("traefik");
            if is_static || document.is_null() || has_dynamic_configuration(&path) {
                self.add_file(&path, document);
            }
        }
    }

    pub(super) fn add_to(&self, setup: &mut Setup) {
        for (path, document) in &self.files {
            setup.add_traefik_file(path, document);
        }
        // An empty directory counts as an empty dynamic file.
        for directory in &self.directories {
            if entries_below(directory).iter().all(|path| is_hidden(path)) {
                setup.add_traefik_file(directory, &Value::Null);
            }
        }
    }

    /// Returns the named directories, and those of the named files.
    pub(super) fn places(&self) -> BTreeSet<PathBuf> {
        let parents = self.paths().map(|path| path.with_file_name("."));
        let places = parents.chain(self.directories.iter().cloned());
        places.filter_map(|place| place.canonicalize().ok()).collect()
    }

    /// Returns a warning for each file or directory that Traefik may read, and that was not named.
    pub(super) fn warnings(&self, sources: &Sources) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        let mut files: Vec<Mount> = sources.files.clone();
        let exists = |mount: &&Mount| mount.source.as_deref().is_some_and(Path::is_file);
        files.extend(sources.possible_files.iter().filter(exists).cloned());
        let mut directories: Vec<&Path> = self.directories.iter().map(PathBuf::as_path).collect();
        for mount in sources.directory.iter().flatten() {
            match mount.source.as_deref() {
                Some(source) if source.is_dir() => directories.push(source),
                Some(source) if is_yaml(source) && source.is_file() && !has_dynamic_configuration(source) => {}
                _ if is_configuration(&mount.target) => files.push(mount.clone()),
                Some(source) if source.is_file() => {}
                _ if may_be_directory(&mount.target) && !self.has_copy_of_directory(mount) => {
                    let copy = "a copy with that name, or an empty one if it has no configuration,";
                    warnings.insert(warning_on_remote_source(mount, copy));
                }
                Some(_) | None => {}
            }
        }
        for directory in directories {
            files.extend(entries_below(directory).into_iter().filter_map(as_dynamic_file));
        }
        if sources.directory.as_ref().is_some_and(Vec::is_empty) {
            files.extend(self.neighbours());
        }
        for path in &sources.unmounted_paths {
            files.extend(self.namesakes_nearby(path));
        }
        // The searches can find one file by several paths, and it needs only one copy.
        let mut seen = BTreeSet::new();
        files.retain(|file| {
            let source = file.source.as_ref().and_then(|source| source.canonicalize().ok());
            seen.insert(source.unwrap_or_else(|| file.target.clone()))
        });
        let mut copies = self.copies(sources);
        warnings.extend(files.iter().filter_map(|file| self.warning_on_file(file, &mut copies)));
        warnings
    }

    /// Returns the named files that may stand in for others, because Traefik does not mount them.
    fn copies(&self, sources: &Sources) -> Vec<&Path> {
        let files = sources.files.iter().chain(&sources.possible_files);
        let mounts = files.chain(sources.directory.iter().flatten());
        let mounted: Vec<PathBuf> = mounts
            .filter_map(|mount| mount.source.as_ref()?.canonicalize().ok())
            .collect();
        let is_mounted = |path: &Path| {
            let path = path.canonicalize().unwrap_or_default();
            mounted.iter().any(|source| path.starts_with(source))
        };
        self.paths().filter(|path| !is_mounted(path)).collect()
    }

    /// Returns `None` if the file was named, or if it can take one of the `copies`.
    fn warning_on_file(&self, file: &Mount, copies: &mut Vec<&Path>) -> Option<String> {
        let Some(source) = file.source.as_ref().and_then(|source| source.canonicalize().ok()) else {
            let has_copy = take_copy(copies, file);
            return (!has_copy).then(|| warning_on_remote_source(file, "a copy with that name"));
        };
        let name = source.display();
        if source.is_dir() || plain_yaml(&source).is_some() {
            let is_named = self.contains(&source) || self.directories.iter().any(|named| is_same_file(named, &source));
            return (!is_named).then(|| format!("{name} may guard these hosts: add it with --traefik."));
        }
        // A file without an extension may have been named. So may the file that a template has produced.
        if self.contains(&source) || self.contains(&file.target) || take_copy(copies, file) {
            return None;
        }
        let stem = file.target.file_stem().unwrap_or_default();
        Some(format!(
            "{name} may guard these hosts: save its content as plain YAML in {}.yml, in a directory that Traefik does \
             not read, and add that with --traefik.",
            stem.display()
        ))
    }

    /// Returns whether a named directory, or one of its subdirectories, has the name of the mount's source or target.
    fn has_copy_of_directory(&self, mount: &Mount) -> bool {
        let mut names = mount
            .source
            .iter()
            .chain([&mount.target])
            .filter_map(|path| path.file_name());
        names.any(|name| {
            let mut directories = self.directories.iter().filter_map(|named| named.canonicalize().ok());
            directories.any(|named| named.ends_with(name) || named.join(name).is_dir())
        })
    }

    /// Returns the dynamic files beside or below the named ones.
    fn neighbours(&self) -> Vec<Mount> {
        let mut found = Vec::new();
        for path in self.paths().filter(|path| has_dynamic_configuration(path)) {
            found.extend(dynamic_files_near(&path.with_file_name(".")));
        }
        found
    }

    /// Returns the dynamic files near the named ones that have the name of a file provider's path, or lie in a
    /// directory with that name.
    fn namesakes_nearby(&self, provider_path: &Path) -> Vec<Mount> {
        let Some(name) = provider_path.file_name() else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for place in self.places() {
            let has_name = |file: &Mount| {
                let rest = file.target.strip_prefix(&place);
                rest.is_ok_and(|rest| rest.iter().any(|part| part == name))
            };
            found.extend(dynamic_files_near(&place).filter(has_name));
        }
        found
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|(path, _)| path.as_path())
    }

    fn contains(&self, path: &Path) -> bool {
        self.paths().any(|named| is_same_file(named, path))
    }
}

/// Searches a directory that Traefik may not read, so a file counts only if its content suggests so.
fn dynamic_files_near(directory: &Path) -> impl Iterator<Item = Mount> + use<> {
    let directory = directory.canonicalize().unwrap_or_default();
    let mut paths = entries_below(&directory);
    paths.retain(|path| path.is_file());
    let files = paths.into_iter().filter_map(as_dynamic_file);
    files.filter(|file| {
        let source = file.source.as_deref().unwrap_or(&file.target);
        source == file.target || mentions_dynamic_section(source)
    })
}

/// Removes a copy with the name of the file's source or target, apart from the extension. Returns false if none has.
fn take_copy(copies: &mut Vec<&Path>, file: &Mount) -> bool {
    let is_namesake = |copy: &&Path| {
        let mut names = file.source.iter().chain([&file.target]);
        names.any(|name| name.file_stem() == copy.file_stem())
    };
    let Some(index) = copies.iter().position(is_namesake) else {
        return false;
    };
    copies.remove(index);
    true
}

fn warning_on_remote_source(mount: &Mount, copy: &str) -> String {
    format!(
        "Traefik's {} may guard these hosts, and its source is not here: add {copy} with --traefik.",
        mount.target.display()
    )
}
