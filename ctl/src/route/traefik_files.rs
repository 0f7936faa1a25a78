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
/// The extensions of other files that are mounted for Traefik. Any other name, such as a domain, may be a directory's.
const FILE_EXTENSIONS: [&str; 11] = [
    "cer", "cert", "crt", "key", "pem", "json", "htpasswd", "txt", "log", "sock", "env",
];
/// The extensions of files from which a deployment produces one of Traefik's, as in `tls.yml.j2`.
const TEMPLATE_EXTENSIONS: [&str; 5] = ["j2", "tmpl", "tpl", "template", "enc"];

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

    /// Adds a copy of the file provider's directory, which may also have the static file.
    pub(super) fn add_directory(&mut self, directory: &Path) -> Result<(), Error> {
        self.add_file(directory, Value::Null);
        for path in entries_below(directory, TRAEFIK_DIRECTORY_DEPTH) {
            let is_static = path.with_extension("") == directory.join("traefik");
            if is_yaml(&path) && (is_static || has_dynamic_configuration(&path)) {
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
        let mut files: Vec<Mount> = sources.files.clone();
        let exists = |mount: &&Mount| mount.source.as_deref().is_some_and(Path::is_file);
        files.extend(sources.possible_files.iter().filter(exists).cloned());
        let mut directories: Vec<&Path> = self.directories().collect();
        let mut remote_directories = Vec::new();
        for mount in sources.directory.iter().flatten() {
            match mount.source.as_deref() {
                Some(source) if source.is_dir() => directories.push(source),
                Some(source) if is_yaml(source) && source.is_file() && !has_dynamic_configuration(source) => {}
                _ if is_configuration(&mount.target) => files.push(mount.clone()),
                Some(source) if source.is_file() => {}
                _ if may_be_directory(&mount.target) => remote_directories.push(mount),
                Some(_) | None => {}
            }
        }
        for directory in directories {
            let entries = entries_below(directory, TRAEFIK_DIRECTORY_DEPTH).into_iter();
            files.extend(entries.filter_map(as_dynamic_file));
        }
        if sources.directory.as_ref().is_some_and(Vec::is_empty) {
            files.extend(self.neighbours().into_iter().filter_map(as_dynamic_file));
        }
        files.sort();
        files.dedup();
        let mut copies = self.copies(sources);
        let mut warnings: BTreeSet<String> = files
            .iter()
            .filter_map(|file| self.warning_on_file(file, &mut copies))
            .collect();
        for mount in &remote_directories {
            let is_only_candidate = remote_directories.len() == 1 && self.directories().next().is_some();
            if !is_only_candidate && !self.has_copy_of_directory(mount) {
                warnings.insert(warning_on_remote_source(mount, "a copy of that directory"));
            }
        }
        warnings
    }

    /// Returns the named files that may stand in for others, because Traefik does not mount them.
    fn copies(&self, sources: &Sources) -> Vec<&Path> {
        let mounts = sources.files.iter().chain(sources.directory.iter().flatten());
        let mounted: Vec<PathBuf> = mounts
            .filter_map(|mount| mount.source.as_ref()?.canonicalize().ok())
            .collect();
        let is_mounted = |path: &Path| {
            let path = path.canonicalize().unwrap_or_default();
            mounted.iter().any(|source| path.starts_with(source))
        };
        self.paths()
            .filter(|path| path.is_file() && !is_mounted(path))
            .collect()
    }

    /// Returns `None` if the file was named, or if it can take one of the `copies`.
    fn warning_on_file(&self, file: &Mount, copies: &mut Vec<&Path>) -> Option<String> {
        let Some(source) = file.source.as_ref().and_then(|source| source.canonicalize().ok()) else {
            let has_copy = take_copy(copies, file);
            return (!has_copy).then(|| warning_on_remote_source(file, "a copy with that name"));
        };
        let is_usable = is_yaml(&source) || source.is_dir();
        // The target of a template in a searched directory is the file that it produces.
        let has_substitute = !is_usable && (self.contains(&file.target) || take_copy(copies, file));
        if self.contains(&source) || has_substitute {
            return None;
        }
        let addition = if is_usable {
            "it".to_owned()
        } else {
            let stem = file.target.file_stem().unwrap_or_default();
            format!("its content in YAML, as {}.yml,", stem.display())
        };
        Some(format!(
            "{} may guard these hosts: add {addition} with --traefik.",
            source.display()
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
            self.directories()
                .any(|named| named.ends_with(name) || named.join(name).is_dir())
        })
    }

    fn directories(&self) -> impl Iterator<Item = &Path> {
        self.paths().filter(|path| path.is_dir())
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
}

/// Removes a copy with the name of the file's source or target, apart from the extension. Returns whether there was one.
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

/// Returns `None` unless an entry of [`entries_below`] may have or produce dynamic configuration.
fn as_dynamic_file(path: PathBuf) -> Option<Mount> {
    let extension = path.extension().unwrap_or_default();
    let is_template = TEMPLATE_EXTENSIONS.iter().any(|known| extension == *known);
    let target = if is_template {
        path.with_extension("")
    } else {
        path.clone()
    };
    let is_unreadable = is_configuration(&target) && (is_template || !path.exists());
    let counts = is_unreadable || path.is_dir() || has_dynamic_configuration(&path);
    counts.then_some(Mount {
        source: Some(path),
        target,
    })
}

/// Guesses from the name alone.
fn may_be_directory(path: &Path) -> bool {
    let is_hidden = path
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with('.'));
    let extension = path.extension().unwrap_or_default();
    !is_hidden && !FILE_EXTENSIONS.iter().any(|known| extension == *known)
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
