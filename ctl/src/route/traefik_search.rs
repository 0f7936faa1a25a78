//! Searches directories for Traefik's files, and classifies them by name and content.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_traefik::Mount;

use crate::failure::CommandError;
use crate::limits::{SPEC_BYTES_MAX, TRAEFIK_DIRECTORY_DEPTH};

/// The sections of Traefik's dynamic configuration that can guard a site.
const DYNAMIC_SECTIONS: [&str; 3] = ["http", "tcp", "tls"];
/// The extensions of other files that are mounted for Traefik. Any other name, such as a domain, may be a directory's.
const FILE_EXTENSIONS: [&str; 11] = [
    "cer", "cert", "crt", "key", "pem", "json", "htpasswd", "txt", "log", "sock", "env",
];
/// The extensions with which users turn a file off. With any other, as in `tls.yml.j2`, a deployment may produce the
/// file from it.
const UNUSED_EXTENSIONS: [&str; 8] = ["bak", "backup", "old", "orig", "disabled", "off", "save", "swp"];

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

/// Returns `None` for a file that is in TOML, is encrypted, or has templates that are not valid YAML.
pub(super) fn plain_yaml(path: &Path) -> Option<Value> {
    if !is_yaml(path) {
        return None;
    }
    parse(path)
        .ok()
        .filter(|document| document.is_object() || document.is_null())
}

/// Returns the files, and the directories that lie too deep to be searched. It follows no links to directories.
pub(super) fn entries_below(directory: &Path) -> BTreeSet<PathBuf> {
    entries_within(directory, TRAEFIK_DIRECTORY_DEPTH)
}

fn entries_within(directory: &Path, depth: usize) -> BTreeSet<PathBuf> {
    let mut entries = BTreeSet::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name() == ".git" {
            continue;
        }
        if depth > 0 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            entries.extend(entries_within(&path, depth - 1));
        } else {
            entries.insert(path);
        }
    }
    entries
}

/// Returns the Compose files directly in a directory, with their contents.
pub(super) fn compose_files_in(directory: &Path) -> Vec<(PathBuf, Value)> {
    let mut found = Vec::new();
    for path in entries_within(directory, 0) {
        if let Some(document) = plain_yaml(&path)
            && document["services"].is_object()
        {
            found.push((path, document));
        }
    }
    found
}

/// Returns `None` unless an entry of [`entries_below`] may have or produce dynamic configuration. The target of a
/// template is the file that it produces.
pub(super) fn as_dynamic_file(path: PathBuf) -> Option<Mount> {
    let extension = path.extension().unwrap_or_default();
    let is_unused = UNUSED_EXTENSIONS.iter().any(|known| extension == *known);
    let product = path.with_extension("");
    let is_template = is_configuration(&product) && !is_unused;
    let is_broken_link = is_configuration(&path) && !path.exists();
    let counts = is_template || is_broken_link || path.is_dir() || has_dynamic_configuration(&path);
    let target = if is_template { product } else { path.clone() };
    counts.then_some(Mount {
        source: Some(path),
        target,
    })
}

/// Guesses from the name alone.
pub(super) fn may_be_directory(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    !is_hidden(path) && !FILE_EXTENSIONS.iter().any(|known| extension == *known)
}

pub(super) fn is_hidden(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with('.'))
}

pub(super) fn is_yaml(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    extension.eq_ignore_ascii_case("yml") || extension.eq_ignore_ascii_case("yaml")
}

/// Returns whether the file provider reads a file with this name.
pub(super) fn is_configuration(path: &Path) -> bool {
    is_yaml(path) || path.extension().unwrap_or_default().eq_ignore_ascii_case("toml")
}

/// A file that cannot be read, or that is encrypted, may have some.
pub(super) fn has_dynamic_configuration(path: &Path) -> bool {
    if !is_configuration(path) || !path.is_file() {
        return false;
    }
    match parse(path) {
        Ok(Value::Object(sections)) => sections
            .keys()
            .any(|key| DYNAMIC_SECTIONS.contains(&key.to_lowercase().as_str())),
        // Ansible Vault's format is one long text to YAML.
        Ok(document) => document.is_string(),
        Err(_) => mentions_dynamic_section(path),
    }
}

/// Searches the text of a file that is in TOML or has templates.
pub(super) fn mentions_dynamic_section(path: &Path) -> bool {
    let Ok(text) = input::read_text(path, SPEC_BYTES_MAX) else {
        return true;
    };
    let mut lines = text.lines().map(|line| line.trim_start_matches([' ', '\t', '[']));
    lines.any(|line| {
        let key = line.split([':', '.', ']']).next().unwrap_or_default();
        DYNAMIC_SECTIONS.contains(&key.trim_matches(['"', '\'', ' ']))
    })
}
