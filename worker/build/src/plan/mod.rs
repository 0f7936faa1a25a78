//! The planner: turns a Dockerfile and a request into the steps of the stages that the target needs. No I/O.
//!
//! All variables are expanded and all names are resolved here, so the executor makes no decision about the Dockerfile.
//! Expansion and `ONBUILD` triggers depend on base images, so planning is repeated until it has all their configurations.

mod chmod;
mod config;
mod copy;
mod draft;
mod run;
mod stage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};

pub(crate) use chmod::Chmod;
pub use config::apply_changes;
pub(crate) use copy::{CopyFiles, CopySource};
pub(crate) use run::{CacheMount, Mount, MountKind, Network, RunCommand, SshMount};
use serde::Serialize;
use shoal_image::{ImageConfig, Platform};

use self::draft::Draft;
use self::stage::arguments;
use crate::budget::Budget;
use crate::dockerfile::{Dockerfile, Kind, Scope};
use crate::error::BuildError;
use crate::events::Step;
use crate::request::BuildRequest;
use crate::select::Query;

pub(crate) enum Planned {
    Ready(Plan),
    /// The caller must get these images and plan again. Each comes with the line of an instruction that uses it.
    Needs(HashMap<ImageName, usize>),
}

#[derive(Debug)]
pub(crate) struct Plan {
    /// By position in the Dockerfile. A stage uses only earlier ones, and the last is the target.
    pub(crate) stages: BTreeMap<usize, Stage>,
    /// Build arguments that the Dockerfile never declares.
    pub(crate) unused_args: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Stage {
    /// Never a context: `FROM` a context is planned as a copy onto [`Origin::Scratch`].
    pub(crate) base: Origin,
    pub(crate) from: Step,
    pub(crate) steps: Vec<PlannedStep>,
    /// The configuration after the last step. Its history is still that of the base image; the executor adds the steps.
    pub(crate) config: ImageConfig,
    pub(crate) ignores_cache: bool,
}

#[derive(Debug)]
pub(crate) struct PlannedStep {
    pub(crate) step: Step,
    /// For the image's history.
    pub(crate) created_by: String,
    pub(crate) action: Action,
    /// The volumes that the step declares, none of which may be a file.
    pub(crate) volumes: Vec<String>,
}

/// What a step does to the files. Its serialized form is part of the step's cache key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) enum Action {
    /// The step only changes the configuration.
    None,
    /// Creates the directory if it is missing.
    Workdir {
        path: String,
        user: String,
    },
    Run(RunCommand),
    Copy(CopyFiles),
}

/// Where files come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    Scratch,
    Image(ImageName),
    Stage(usize),
    /// `None` is the main context.
    Context(Option<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ImageName {
    /// A reference or an image ID.
    pub(crate) name: String,
    pub(crate) platform: Option<Platform>,
}

/// What every stage is planned from.
struct Inputs<'a> {
    file: &'a Dockerfile,
    request: &'a BuildRequest,
    images: &'a HashMap<ImageName, ImageConfig>,
    /// The predefined arguments and those before the first `FROM`.
    globals: BTreeMap<String, String>,
    target: usize,
    budget: Budget,
}

/// Plans the stages up to the target. Errors and missing images count only in the stages that the target needs, but the
/// memory budget covers all.
pub(crate) fn plan(
    file: &Dockerfile,
    request: &BuildRequest,
    images: &HashMap<ImageName, ImageConfig>,
) -> Result<Planned, BuildError> {
    let target = match &request.target {
        Some(name) => file
            .stage_named(name, file.stages.len())
            .ok_or_else(|| no_such_target(file, name))?,
        None => file.stages.len() - 1,
    };
    let budget = Budget::default();
    let inputs = Inputs {
        file,
        request,
        images,
        globals: global_args(file, request, target, &budget)?,
        target,
        budget,
    };
    // A draft is a planned stage that may still hold an error, or use an image that is missing.
    let mut drafts = Vec::new();
    for _ in 0..=target {
        let draft = Draft::plan(&inputs, &drafts)?;
        drafts.push(draft);
    }
    // A stage uses only earlier ones, so one backward pass finds all stages and images that the target needs.
    let mut needed = BTreeSet::from([target]);
    let mut missing = HashMap::new();
    for (index, draft) in drafts.iter().enumerate().rev() {
        if !needed.contains(&index) {
            continue;
        }
        for (origin, line) in &draft.uses {
            match origin {
                Origin::Stage(earlier) => {
                    needed.insert(*earlier);
                }
                Origin::Image(name) if !images.contains_key(name) => {
                    missing.insert(name.clone(), *line);
                }
                Origin::Image(_) | Origin::Scratch | Origin::Context(_) => {}
            }
        }
    }
    // Missing images come before errors, because an error may be due only to a variable that such an image defines.
    if !missing.is_empty() {
        return Ok(Planned::Needs(missing));
    }
    let mut stages = BTreeMap::new();
    for (index, draft) in drafts.into_iter().enumerate() {
        if !needed.contains(&index) {
            continue;
        }
        if let Some(error) = draft.error {
            return Err(error);
        }
        stages.insert(index, draft.stage);
    }
    number_steps(&mut stages);
    Ok(Planned::Ready(Plan {
        stages,
        unused_args: unused_args(&inputs),
    }))
}

impl Plan {
    /// Returns the paths that the steps read from a context. An empty list means that they read all of it.
    pub(crate) fn context_paths(&self, name: Option<&str>) -> Vec<String> {
        let context = Origin::Context(name.map(str::to_owned));
        let mut paths = BTreeSet::new();
        for planned in self.stages.values().flat_map(|stage| &stage.steps) {
            match &planned.action {
                Action::Copy(copy) if copy.from == context => {
                    paths.extend(copy.sources.iter().filter_map(CopySource::path_to_transfer));
                }
                Action::Run(run) => {
                    let sources = run.sources().filter(|(from, _)| **from == context);
                    paths.extend(sources.map(|(_, source)| Query::literal(source).path));
                }
                Action::Copy(_) | Action::None | Action::Workdir { .. } => {}
            }
        }
        // The empty path is the context's root.
        if paths.contains("") {
            Vec::new()
        } else {
            paths.into_iter().collect()
        }
    }
}

/// Refuses a platform that no Linux image can have.
fn check_platform(platform: &Platform) -> Result<(), BuildError> {
    let architectures = "386 amd64 arm arm64 loong64 mips mips64 mips64le mipsle ppc64 ppc64le riscv64 s390x";
    if platform.os == "linux" && architectures.split(' ').any(|known| known == platform.architecture) {
        return Ok(());
    }
    Err(BuildError::invalid(format!(
        "invalid platform \"{platform}\": use a Linux platform such as linux/amd64"
    )))
}

fn no_such_target(file: &Dockerfile, name: &str) -> BuildError {
    let names: Vec<&str> = file.stages.iter().filter_map(|stage| stage.name.as_deref()).collect();
    BuildError::invalid(format!(
        "target stage {name:?} could not be found: the named stages are {names:?}"
    ))
}

/// Returns the predefined arguments, and those that the Dockerfile declares before its first `FROM`.
fn global_args(
    file: &Dockerfile,
    request: &BuildRequest,
    target: usize,
    budget: &Budget,
) -> Result<BTreeMap<String, String>, BuildError> {
    if let Some(platform) = &request.platform {
        check_platform(platform)?;
    }
    let host = Platform::host();
    let mut globals = BTreeMap::new();
    let target_platform = request.platform.as_ref().unwrap_or(&host);
    for (prefix, platform) in [("BUILD", &host), ("TARGET", target_platform)] {
        globals.insert(format!("{prefix}PLATFORM"), platform.to_string());
        globals.insert(format!("{prefix}OS"), platform.os.clone());
        globals.insert(format!("{prefix}ARCH"), platform.architecture.clone());
        globals.insert(format!("{prefix}VARIANT"), platform.variant.clone());
    }
    let target_stage = file.stages[target].name.as_deref().unwrap_or("default");
    globals.insert("TARGETSTAGE".to_owned(), target_stage.to_owned());
    // The request may override a predefined argument.
    for (name, value) in &mut globals {
        if let Some(given) = request.args.get(name) {
            value.clone_from(given);
        }
    }
    for instruction in &file.global_args {
        let Kind::Arg(text) = &instruction.kind else { continue };
        let mut scope = Scope::new(file.escape, &globals, &[], budget);
        let declared =
            arguments(text, &mut scope, &request.args, &globals).map_err(|error| error.at(instruction.line))?;
        globals.extend(declared.into_iter().filter_map(|(name, value)| Some((name, value?))));
    }
    Ok(globals)
}

/// Returns the request's build arguments that no `ARG` declares.
fn unused_args(inputs: &Inputs<'_>) -> Vec<String> {
    let Inputs {
        file, request, globals, ..
    } = inputs;
    let instructions = file
        .stages
        .iter()
        .flat_map(|stage| &stage.instructions)
        .chain(&file.global_args);
    let declarations = instructions.filter(|instruction| matches!(instruction.kind, Kind::Arg(_)));
    let words = declarations.flat_map(|instruction| instruction.text.split_whitespace().skip(1));
    let declared: BTreeSet<&str> = words.filter_map(|word| word.split('=').next()).collect();
    let is_predefined = |name: &str| run::is_proxy(name) || name.starts_with("BUILDKIT_") || globals.contains_key(name);
    request
        .args
        .keys()
        .filter(|name| !declared.contains(name.as_str()) && !is_predefined(name))
        .cloned()
        .collect()
}

/// Numbers every step within the build. `FROM` and the steps that change files also get a position within their stage.
fn number_steps(stages: &mut BTreeMap<usize, Stage>) {
    let total = stages.values().map(|stage| 1 + stage.steps.len()).sum();
    let mut number = 0;
    for stage in stages.values_mut() {
        let positions = 1 + stage
            .steps
            .iter()
            .filter(|planned| planned.action != Action::None)
            .count();
        let mut position = 1;
        number += 1;
        stage.from.number = number;
        stage.from.total = total;
        stage.from.position = Some((position, positions));
        for planned in &mut stage.steps {
            number += 1;
            planned.step.number = number;
            planned.step.total = total;
            planned.step.position = if planned.action == Action::None {
                None
            } else {
                position += 1;
                Some((position, positions))
            };
        }
    }
}

/// Parses a Boolean as Go does, but in any case.
fn parse_bool(name: &str, value: &str) -> Result<bool, BuildError> {
    shoal_syntax::boolean::parse(&value.to_ascii_lowercase())
        .ok_or_else(|| BuildError::invalid(format!("invalid value for {name}: {value:?}: use true or false")))
}
