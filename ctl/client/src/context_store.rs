//! Lists, writes and removes the contexts in Docker's context store, for `shoal context`.
//!
//! A context is a `meta.json` and up to three TLS files. Fields that Shoal does not know are kept as they are.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_console::streams::note;
use shoal_fs::chain;

use crate::config::{ConfigDir, is_missing, read_json, replace};
use crate::limits::CLIENT_FILE_BYTES_MAX;

/// The names of a context's TLS files.
pub const TLS_FILES: [&str; 3] = ["ca.pem", "cert.pem", "key.pem"];

/// All that the store has of one context.
#[derive(Clone, Debug, Default)]
pub struct StoredContext {
    pub name: String,
    /// The content of `meta.json`, which is an object.
    pub meta: Value,
    /// The content of each of the [`TLS_FILES`] that it has.
    pub tls: BTreeMap<String, String>,
}

impl ConfigDir {
    /// Returns the names of all contexts, sorted. Skips a context with a warning if its metadata cannot be read.
    pub fn context_names(&self) -> Result<Vec<String>, Error> {
        let directory = self.0.join("contexts/meta");
        if is_missing(&directory) {
            return Ok(Vec::new());
        }
        let mut names = Vec::new();
        for entry in fs::read_dir(&directory)
            .map_err(Error::file("list", &directory))?
            .flatten()
        {
            let meta: Option<Value> = match read_json(&entry.path().join("meta.json")) {
                Ok(meta) => meta,
                Err(error) => {
                    note(&format!("WARNING: skipping a context: {}", chain(&error)));
                    continue;
                }
            };
            if let Some(name) = meta.as_ref().and_then(|meta| meta["Name"].as_str()) {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    /// Reads a context's metadata and those of its TLS files that exist. Fails if there is no such context.
    pub fn load_context(&self, name: &str) -> Result<StoredContext, Error> {
        let [meta_directory, tls_directory] = self.context_paths(name);
        let meta = read_json::<Value>(&meta_directory.join("meta.json"))?.filter(Value::is_object);
        let Some(meta) = meta else {
            return Err(Error::usage(
                format!("context {name:?} does not exist"),
                "`shoal context ls` lists them",
            ));
        };
        let mut tls = BTreeMap::new();
        for file in TLS_FILES {
            let path = tls_directory.join("docker").join(file);
            if !is_missing(&path) {
                tls.insert(file.to_owned(), input::read_text(&path, CLIENT_FILE_BYTES_MAX)?);
            }
        }
        Ok(StoredContext {
            name: name.to_owned(),
            meta,
            tls,
        })
    }

    /// Creates or replaces a context. The metadata comes last, so that a new context appears only when it is whole.
    pub fn store_context(&self, context: &StoredContext) -> Result<(), Error> {
        let [meta_directory, tls_directory] = self.context_paths(&context.name);
        for file in TLS_FILES {
            let path = tls_directory.join("docker").join(file);
            match context.tls.get(file) {
                Some(text) => write_private(&path, text)?,
                None => unless_missing(fs::remove_file(&path)).map_err(Error::file("remove", &path))?,
            }
        }
        let mut meta = context.meta.clone();
        meta["Name"] = context.name.as_str().into();
        write_private(&meta_directory.join("meta.json"), &meta.to_string())
    }

    /// Deletes a context's metadata and TLS files. A context that does not exist is not an error.
    pub fn remove_context(&self, name: &str) -> Result<(), Error> {
        for directory in self.context_paths(name) {
            unless_missing(shoal_fs::remove_tree(&directory)).map_err(Error::file("remove", &directory))?;
        }
        Ok(())
    }

    /// Returns the directories of a context's metadata and of its TLS files.
    #[must_use]
    pub fn context_paths(&self, name: &str) -> [PathBuf; 2] {
        ["meta", "tls"].map(|store| self.context_directory(store, name))
    }
}

fn write_private(path: &Path, text: &str) -> Result<(), Error> {
    let directory = path.parent().unwrap_or(path);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created
        .and_then(|()| replace(path, text))
        .map_err(Error::file("write", path))
}

fn unless_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_context_does_not_hide_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let config = ConfigDir(directory.path().to_owned());
        for (name, text) in [("damaged", "{"), ("whole", r#"{"Name": "whole"}"#)] {
            let [meta_directory, _] = config.context_paths(name);
            write_private(&meta_directory.join("meta.json"), text).unwrap();
        }
        assert_eq!(config.context_names().unwrap(), ["whole"]);
    }
}
