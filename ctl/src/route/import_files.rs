//! Reads the files of `shoal route import`, and finds those that Compose would merge although the user has not named
//! them.

use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_traefik::Setup;

use crate::failure::CommandError;
use crate::limits::SPEC_BYTES_MAX;
use crate::stack::{companions_of, is_same_file, read_document};

#[derive(Clone, Default)]
pub(super) struct ImportFiles {
    /// The Compose files of the converted stack. There are none if it is running.
    own: Vec<PathBuf>,
    /// The Compose files of each other stack.
    others: Vec<Vec<PathBuf>>,
    /// Traefik's own configuration.
    traefik: Vec<Value>,
}

/// A combination of the files that the user may have meant.
pub(super) struct Alternative {
    pub(super) files: ImportFiles,
    /// To print if it gives another result.
    pub(super) warning: String,
}

impl Alternative {
    fn with_companion(files: ImportFiles, companion: &Path) -> Self {
        let warning = format!(
            "Compose also merges {}, which would change the result: if the deployment uses it, name it too, in Compose's \
             order and in the same way as its main file.",
            companion.display()
        );
        Self { files, warning }
    }

    fn with_override(files: ImportFiles, earlier: &Path, later: &Path) -> Self {
        let earlier = earlier.display();
        let later = later.display();
        let warning = format!(
            "{later} may be an override of {earlier}, which would change the result: if it is, pass the output of \
             `shoal stack config -c {earlier} -c {later}` instead; otherwise give each file its own `name:`."
        );
        Self { files, warning }
    }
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
            } else if let Some(index) = files.stack_overridden_by(path, &document)? {
                files.others[index].push(path.clone());
            } else {
                files.others.push(vec![path.clone()]);
            }
        }
        Ok(files)
    }

    fn stack_overridden_by(&self, path: &Path, document: &Value) -> Result<Option<usize>, Error> {
        for (index, stack) in self.others.iter().enumerate().rev() {
            if overrides(path, document, stack)? {
                return Ok(Some(index));
            }
        }
        Ok(None)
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

    /// Returns the other ways in which the deployment may combine its files.
    pub(super) fn alternatives(&self) -> Result<Vec<Alternative>, Error> {
        let mut alternatives = Vec::new();
        for companion in missing_companions(&self.own)? {
            let mut files = self.clone();
            files.own.push(companion.clone());
            alternatives.push(Alternative::with_companion(files, &companion));
        }
        for (index, stack) in self.others.iter().enumerate() {
            for companion in missing_companions(stack)? {
                let mut files = self.clone();
                files.others[index].push(companion.clone());
                alternatives.push(Alternative::with_companion(files, &companion));
            }
            for (later_index, later) in self.others.iter().enumerate().skip(index + 1) {
                if may_be_one_stack(&read_document(stack)?, &read_document(later)?) {
                    let mut files = self.clone();
                    files.others.remove(later_index);
                    files.others[index].extend_from_slice(later);
                    alternatives.push(Alternative::with_override(files, &stack[0], &later[0]));
                }
            }
        }
        Ok(alternatives)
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

fn may_be_one_stack(one: &Value, other: &Value) -> bool {
    let names = one["name"].as_str().zip(other["name"].as_str());
    let has_other_name = names.is_some_and(|(one, other)| one != other);
    let mut keys = one["services"]
        .as_object()
        .into_iter()
        .flat_map(|services| services.keys());
    !has_other_name && keys.any(|key| !other["services"][key].is_null())
}

fn missing_companions(stack: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let Some(main) = stack.first() else {
        return Ok(Vec::new());
    };
    let mut companions = companions_of(main)?;
    companions.retain(|companion| !stack.iter().any(|file| is_same_file(file, companion)));
    Ok(companions)
}
