//! The state of a stage while it is planned, and what the names in `FROM` and `--from` refer to.

use std::collections::BTreeMap;

use shoal_image::{ImageConfig, Platform, Reference};

use super::config::Editor;
use super::{ImageName, Inputs, Origin, Stage};
use crate::error::BuildError;
use crate::request::{BuildRequest, NamedContext};

/// A stage as far as it could be planned.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) stage: Stage,
    /// The stages, images and contexts that the stage reads, each with the line of the instruction that reads it.
    pub(super) uses: Vec<(Origin, usize)>,
    /// The error that ended the planning. It fails the build only if the target needs this stage.
    pub(super) error: Option<BuildError>,
    /// The arguments that have a value which no `ENV` hides. Stages that are based on this one inherit them.
    pub(super) args: BTreeMap<String, String>,
    /// The size of its history entries and those of the stages below it. Each stage that is built has its own copy.
    pub(super) history_bytes: usize,
}

/// Plans one stage. `earlier` has the drafts of all stages before it, so its length is this stage's index.
pub(super) struct StagePlanner<'a> {
    pub(super) inputs: &'a Inputs<'a>,
    pub(super) earlier: &'a [Draft],
    pub(super) draft: Draft,
    pub(super) editor: Editor,
    /// The platform of the images that the stage uses.
    pub(super) platform: Option<Platform>,
    /// The line of the current instruction.
    pub(super) line: usize,
}

impl StagePlanner<'_> {
    pub(super) fn request(&self) -> &BuildRequest {
        self.inputs.request
    }

    pub(super) fn config(&self) -> &ImageConfig {
        &self.draft.stage.config
    }

    pub(super) fn args(&self) -> &BTreeMap<String, String> {
        &self.draft.args
    }

    /// Resolves the value of `--from`: a named context, a stage's name or number, or an image.
    pub(super) fn source(&mut self, name: Option<&str>) -> Result<Origin, BuildError> {
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Ok(Origin::Context(None));
        };
        let file = self.inputs.file;
        // Prefer an earlier stage of this name. A later one is looked up only to report that it comes too late.
        let stage_by_name = file
            .stage_named(name, self.earlier.len())
            .or_else(|| file.stage_named(name, file.stages.len()));
        let stage_by_number = name.parse::<usize>().ok();
        let stage = stage_by_number.or(stage_by_name);
        let origin = match (self.named_context(name), stage) {
            (Some(origin), _) => origin,
            (None, Some(index)) if index < self.earlier.len() => Origin::Stage(index),
            (None, Some(_)) => {
                let message =
                    format!("cannot copy from stage {name:?}, it needs to be defined before the current stage");
                return Err(BuildError::invalid(message));
            }
            (None, None) => self.image(name),
        };
        self.inputs.budget.charge_for(&origin)?;
        self.draft.uses.push((origin.clone(), self.line));
        Ok(origin)
    }

    /// Returns the named context (`--build-context`) that replaces the stage or image `name`, if there is one. Image
    /// references are compared after parsing, so `alpine` matches `docker.io/library/alpine`.
    pub(super) fn named_context(&self, name: &str) -> Option<Origin> {
        let reference = Reference::parse(name).ok();
        let is_same = |known: &str| known == name || (reference.is_some() && Reference::parse(known).ok() == reference);
        self.inputs
            .request
            .contexts
            .iter()
            .find(|(known, _)| is_same(known))
            .map(|(_, context)| match context {
                NamedContext::Image(reference) => self.image(reference),
                NamedContext::Session(name) => Origin::Context(Some(name.clone())),
            })
    }

    pub(super) fn image(&self, name: &str) -> Origin {
        if name == "scratch" {
            return Origin::Scratch;
        }
        Origin::Image(ImageName {
            name: name.to_owned(),
            platform: self.platform.clone(),
        })
    }
}

/// Refuses a variable in the value of `--from`. The planner must find the images to pull before it knows the variables
/// that those images define.
pub(super) fn check_literal_source(name: &str) -> Result<(), BuildError> {
    if name.contains('$') {
        let remedy = "define a stage with FROM and an ARG from the global scope, and use that";
        return Err(BuildError::invalid(format!(
            "variable expansion is not supported for --from ({name}): {remedy}"
        )));
    }
    Ok(())
}
