//! Plans one stage: its base, its `ONBUILD` triggers, its instructions and the scope of its arguments.
//!
//! The result is a [`Draft`], which keeps its error for later, because the target may not need the stage. Whatever the
//! plan stores is charged to a memory budget, since variables can expand a small Dockerfile without bound.

use std::collections::BTreeMap;

use shoal_image::{ImageConfig, Platform};
use shoal_runtime::defaults::PATH;

use super::config::Editor;
use super::copy::{CopyFiles, plan_copy};
use super::draft::{Draft, StagePlanner};
use super::run::plan_run;
use super::{Action, Inputs, Origin, PlannedStep, Stage, check_platform};
use crate::dockerfile::{Command, Instruction, Kind, Scope, Setting, parse_instructions};
use crate::error::{BuildError, printable};
use crate::events::Step;
use crate::limits::HISTORY_ENTRY_OVERHEAD_BYTES;
use crate::remote::redact;
use crate::request::CacheMode;

impl Draft {
    /// Plans the stage that follows `earlier`. Fails only if the budget is used up: the draft holds any other error.
    pub(super) fn plan(inputs: &Inputs<'_>, earlier: &[Self]) -> Result<Self, BuildError> {
        let draft = Self::without_steps(inputs, earlier.len());
        let platform = inputs.request.platform.clone();
        let line = draft.stage.from.line;
        let mut planner = StagePlanner {
            inputs,
            earlier,
            draft,
            editor: Editor::default(),
            platform,
            line,
        };
        planner.draft.error = planner.plan().err().map(|error| error.at(planner.line));
        let budget = &inputs.budget;
        let draft = planner.draft;
        let charged = budget.charge_for(&(&draft.stage.config, &draft.args, &draft.error));
        charged
            .and_then(|()| budget.charge(draft.history_bytes))
            .map_err(|error| error.at(planner.line))?;
        Ok(draft)
    }

    /// Returns the stage at position `index` before it is planned. Its base is still `scratch`.
    fn without_steps(inputs: &Inputs<'_>, index: usize) -> Self {
        let source = &inputs.file.stages[index];
        let request = inputs.request;
        let name = source.name.clone().unwrap_or_else(|| format!("stage-{index}"));
        let ignores_cache = request.cache == CacheMode::Ignore
            || request
                .no_cache_stages
                .iter()
                .any(|stage| stage.eq_ignore_ascii_case(&name));
        let from = Step {
            stage: name,
            text: printable(&source.from.text),
            line: source.from.line,
            ..Step::default()
        };
        let config = ImageConfig::scratch(request.platform.clone().unwrap_or_else(Platform::host));
        let stage = Stage {
            base: Origin::Scratch,
            from,
            steps: Vec::new(),
            config,
            ignores_cache,
        };
        Self {
            stage,
            uses: Vec::new(),
            error: None,
            args: BTreeMap::new(),
            history_bytes: 0,
        }
    }
}

impl StagePlanner<'_> {
    /// Returns the position of this stage in the Dockerfile.
    fn stage_index(&self) -> usize {
        self.earlier.len()
    }

    fn plan(&mut self) -> Result<(), BuildError> {
        let inputs = self.inputs;
        let name = inputs.file.stages[self.stage_index()].name.as_deref();
        // A named context with the stage's name replaces the whole stage, including its instructions.
        if let Some(name) = name
            && let Some(replacement) = self.named_context(name)
        {
            self.start_from(name, replacement)?;
        } else {
            self.plan_from_dockerfile()?;
        }
        self.plan_labels()
    }

    /// Plans the base, then the base's `ONBUILD` triggers, and then the stage's own instructions.
    fn plan_from_dockerfile(&mut self) -> Result<(), BuildError> {
        let inputs = self.inputs;
        self.plan_base()?;
        let config = &mut self.draft.stage.config.config;
        if !config.env.iter().any(|entry| entry.starts_with("PATH=")) {
            config.env.insert(0, format!("PATH={PATH}"));
        }
        for trigger in config.on_build.take().unwrap_or_default() {
            // A line within the trigger would mislead, so it is dropped, and the error gets the line of `FROM`.
            let parsed = parse_instructions(&trigger, '\\').map_err(|error| BuildError { line: None, ..error })?;
            for mut instruction in parsed {
                instruction.text.insert_str(0, "ONBUILD ");
                self.plan_instruction(&instruction, '\\')?;
            }
        }
        for instruction in &inputs.file.stages[self.stage_index()].instructions {
            self.line = instruction.line;
            self.plan_instruction(instruction, inputs.file.escape)?;
        }
        Ok(())
    }

    /// Adds a last step with the request's labels, if this is the target stage.
    fn plan_labels(&mut self) -> Result<(), BuildError> {
        let inputs = self.inputs;
        let labels = &inputs.request.labels;
        if self.stage_index() == inputs.target && !labels.is_empty() {
            self.draft.stage.config.config.labels.extend(labels.clone());
            let pairs: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let text = format!("LABEL {}", pairs.join(" "));
            // Line 0 marks a step that is not in the Dockerfile.
            self.line = 0;
            self.push_step(&text, text.clone(), Action::None)?;
        }
        Ok(())
    }

    fn plan_base(&mut self) -> Result<(), BuildError> {
        let inputs = self.inputs;
        let source = &self.inputs.file.stages[self.stage_index()];
        let scope = Scope::new(inputs.file.escape, &inputs.globals, &[], &inputs.budget);
        let name = scope.expand(&source.base)?;
        if name.is_empty() {
            return Err(BuildError::invalid(format!(
                "base name ({}) should not be blank",
                source.base
            )));
        }
        if let Some(platform) = source.from.flag("platform") {
            let platform = scope.expand(platform)?.parse::<Platform>();
            let platform = platform.map_err(|error| BuildError::invalid(error.to_string()))?;
            check_platform(&platform)?;
            self.draft.stage.config.platform = platform.clone();
            self.platform = Some(platform);
        }
        let stage = inputs.file.stage_named(&name, self.stage_index());
        let base = self
            .named_context(&name)
            .or(stage.map(Origin::Stage))
            .unwrap_or_else(|| self.image(&name));
        self.start_from(&name, base)
    }

    /// Makes `base` the stage's base, and inherits its configuration. A context has no layers, so it is copied onto
    /// `scratch` by a first step instead.
    fn start_from(&mut self, name: &str, base: Origin) -> Result<(), BuildError> {
        let inputs = self.inputs;
        inputs.budget.charge_for(&base)?;
        self.draft.uses.push((base.clone(), self.line));
        match &base {
            Origin::Scratch => {}
            Origin::Image(name) => {
                if let Some(config) = inputs.images.get(name) {
                    self.draft.stage.config.clone_from(config);
                }
            }
            Origin::Stage(index) => {
                let parent = &self.earlier[*index];
                self.draft.stage.config = parent.stage.config.clone();
                self.draft.args = parent.args.clone();
                self.draft.history_bytes = parent.history_bytes;
            }
            Origin::Context(_) => {
                let text = format!("COPY --from={name} . /");
                return self.push_step(&text, text.clone(), Action::Copy(CopyFiles::everything(base)));
            }
        }
        self.draft.stage.base = base;
        Ok(())
    }

    fn plan_instruction(&mut self, instruction: &Instruction, escape: char) -> Result<(), BuildError> {
        let mut scope = Scope::new(escape, &self.draft.args, &self.config().config.env, &self.inputs.budget);
        let (created_by, action) = match &instruction.kind {
            Kind::From { .. } => return Err(BuildError::invalid("FROM isn't allowed as an ONBUILD trigger")),
            Kind::Arg(text) => (self.declare_args(text, &mut scope)?, Action::None),
            Kind::Run(Command::Exec(words)) if words.is_empty() => (instruction.text.clone(), Action::None),
            Kind::Run(command) => plan_run(self, instruction, command, &scope)?,
            Kind::Copy {
                is_add,
                sources,
                destination,
            } => plan_copy(self, instruction, *is_add, sources, destination, &scope)?,
            Kind::Config(setting) => self.plan_setting(instruction, setting, &scope)?,
        };
        // A source of `ADD` may be a URL with a password, which must not appear in the progress.
        let text = if matches!(action, Action::Copy(_)) {
            redact(&instruction.text)
        } else {
            instruction.text.clone()
        };
        self.push_step(&text, created_by, action)?;
        if let Kind::Config(Setting::Volume(words)) = &instruction.kind
            && let Some(step) = self.draft.stage.steps.last_mut()
        {
            step.volumes = words
                .iter()
                .map(|word| scope.expand(word.trim()))
                .collect::<Result<_, _>>()?;
        }
        Ok(())
    }

    /// Applies an instruction that changes the image's configuration. Returns the history's text and the action.
    fn plan_setting(
        &mut self,
        instruction: &Instruction,
        setting: &Setting,
        scope: &Scope,
    ) -> Result<(String, Action), BuildError> {
        let created_by = self
            .editor
            .apply(&mut self.draft.stage.config, instruction, setting, scope)?;
        // `ENV` hides an earlier `ARG` of the same name.
        for name in self.editor.assigned.drain(..) {
            self.draft.args.remove(&name);
        }
        let config = &self.config().config;
        let action = if matches!(setting, Setting::Workdir(_)) {
            Action::Workdir {
                path: config.working_dir.clone(),
                user: config.user.clone(),
            }
        } else {
            Action::None
        };
        Ok((created_by, action))
    }

    /// Applies `ARG`, and returns the history's text.
    fn declare_args(&mut self, text: &str, scope: &mut Scope) -> Result<String, BuildError> {
        let request = self.inputs.request;
        let mut inherited = self.draft.args.clone();
        inherited.extend(self.inputs.globals.clone());
        let mut created_by = "ARG".to_owned();
        for (name, value) in arguments(text, scope, &request.args, &inherited)? {
            created_by.extend([" ", &name]);
            let Some(value) = value else { continue };
            created_by.extend(["=", &value]);
            let is_in_env = self
                .config()
                .config
                .env
                .iter()
                .any(|entry| entry.split('=').next() == Some(&name));
            // In the classic builder, `ENV` wins over a later `ARG` of the same name.
            let is_shadowed = request.is_classic && is_in_env;
            if !is_shadowed {
                self.draft.args.insert(name, value);
            }
        }
        Ok(if request.is_classic {
            format!("ARG {text}")
        } else {
            created_by
        })
    }

    /// Adds a step. The progress shows `text`, and the image's history shows `created_by`.
    fn push_step(&mut self, text: &str, created_by: String, action: Action) -> Result<(), BuildError> {
        let step = Step {
            text: printable(text),
            line: self.line,
            ..self.draft.stage.from.clone()
        };
        self.draft.history_bytes += created_by.len() + HISTORY_ENTRY_OVERHEAD_BYTES;
        let planned = PlannedStep {
            step,
            created_by,
            action,
            volumes: Vec::new(),
        };
        self.inputs.budget.charge_for(&planned)?;
        self.draft.stage.steps.push(planned);
        Ok(())
    }
}

/// Returns the names and values that an `ARG` instruction declares. A value is the first of: the request's, the
/// instruction's default, and the inherited one.
pub(super) fn arguments(
    text: &str,
    scope: &mut Scope,
    given: &BTreeMap<String, String>,
    inherited: &BTreeMap<String, String>,
) -> Result<Vec<(String, Option<String>)>, BuildError> {
    let mut declared = Vec::new();
    for word in scope.split(text) {
        let (name, default) = match word.split_once('=') {
            Some((name, default)) => (name, Some(default)),
            None => (word, None),
        };
        // A name that cannot be expanded is kept as it is, because the words of a trailing comment count as names too,
        // and may have an unmatched quote.
        let name = scope.expand(name).unwrap_or_else(|_| name.to_owned());
        if name.is_empty() {
            return Err(BuildError::invalid("ARG names can not be blank"));
        }
        let value = match (given.get(&name), default) {
            (Some(value), _) => Some(value.clone()),
            (None, Some(default)) => Some(scope.expand(default)?),
            (None, None) => inherited.get(&name).cloned(),
        };
        scope.budget.charge_for(&value)?;
        // A later default in the same instruction may use it.
        if let Some(value) = &value {
            scope.variables.insert(name.clone(), value.clone());
        }
        declared.push((name, value));
    }
    Ok(declared)
}
