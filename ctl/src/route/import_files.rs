//! Reads the files of `shoal route import`, and finds those that Compose would merge although the user has not named
//! them.

use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_traefik::Setup;

use crate::failure::CommandError;
use crate::limits::SPEC_BYTES_MAX;
use crate::stack::{companions_of, read_document};

#[derive(Clone, Default)]
pub(super) struct ImportFiles {
    /// The Compose files of the converted stack. There are none if it is running.
    own: Vec<PathBuf>,
    /// The Compose files of each other stack.
    others: Vec<Vec<PathBuf>>,
    /// Traefik's own configuration.
    traefik: Vec<Value>,
}

impl ImportFiles {
    /// Each of the files in `traefik` is a Compose file or Traefik's own configuration.
    pub(super) fn new(own: &[PathBuf], traefik: &[PathBuf]) -> Result<Self, Error> {
        let mut files = Self {
            own: own.to_vec(),
            ..Self::default()
        };
        for path in traefik {
            let document = parse(path)?;
            if !document["services"].is_object() {
                files.traefik.push(document);
            } else if let Some(stack) = files.others.last_mut()
                && overrides(path, &document, stack)?
            {
                stack.push(path.clone());
            } else {
                files.others.push(vec![path.clone()]);
            }
        }
        Ok(files)
    }

    pub(super) fn add_to(&self, setup: &mut Setup) -> Result<(), Error> {
        if !self.own.is_empty() {
            setup.add_converted_file(&read_document(&self.own)?);
        }
        for stack in &self.others {
            setup.add_other_file(&read_document(stack)?);
        }
        for document in &self.traefik {
            setup.add_traefik_file(document);
        }
        Ok(())
    }

    /// Returns each file that Compose would merge by default and that is missing, with these files extended by it.
    pub(super) fn with_each_companion(&self) -> Result<Vec<(PathBuf, Self)>, Error> {
        let mut variants = Vec::new();
        for companion in missing_companions(&self.own)? {
            let mut files = self.clone();
            files.own.push(companion.clone());
            variants.push((companion, files));
        }
        for (index, stack) in self.others.iter().enumerate() {
            for companion in missing_companions(stack)? {
                let mut files = self.clone();
                files.others[index].push(companion.clone());
                variants.push((companion, files));
            }
        }
        Ok(variants)
    }

    /// Returns the `.env` of the converted stack, if it has one.
    pub(super) fn env_file(&self) -> Option<PathBuf> {
        let path = self.own.first()?.with_file_name(".env");
        path.is_file().then_some(path)
    }
}

fn parse(path: &Path) -> Result<Value, Error> {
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

/// Returns whether a Compose file adds to the files of `stack`: Compose would merge it by default, or it has only a
/// part of one of their services.
fn overrides(path: &Path, document: &Value, stack: &[PathBuf]) -> Result<bool, Error> {
    if missing_companions(stack)?
        .iter()
        .any(|companion| is_same_file(companion, path))
    {
        return Ok(true);
    }
    let earlier = read_document(stack)?;
    let is_partial = |service: &Value| ["image", "build", "extends"].iter().all(|key| service[key].is_null());
    let mut services = document["services"].as_object().into_iter().flatten();
    Ok(services.any(|(key, service)| is_partial(service) && !earlier["services"][key].is_null()))
}

fn missing_companions(stack: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let Some(main) = stack.first() else {
        return Ok(Vec::new());
    };
    let mut companions = companions_of(main)?;
    companions.retain(|companion| !stack.iter().any(|file| is_same_file(file, companion)));
    Ok(companions)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}
