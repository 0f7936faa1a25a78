//! Builds a service's environment from its `env_file` and `environment` keys.
//!
//! The `environment` key overrides the files, and a later file overrides an earlier one. The stack's variables, which
//! come from the client's process and from `.env` or `--env-file`, only supply values: for a name without a value, and
//! for `${NAME}` in a file.

use std::path::Path;

use shoal_compose::{Dialect, Stack, StackService};
use shoal_console::error::Error;
use shoal_console::streams::note;

use super::with_values;
use crate::flags::pair::{environment, variable_name};
use crate::stack::files::{Reader, Variables};

/// The fields that a swarm's templates can use.
const TASK_FIELDS: [&str; 9] = [
    ".Service.ID",
    ".Service.Name",
    ".Service.Labels",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
];

/// Returns the service's environment as sorted entries. All services share one `reader`, so that it bounds the total
/// size of their files.
pub(super) fn of_service(service: &StackService, stack: &Stack, reader: &mut Reader) -> Result<Vec<String>, Error> {
    let inline_entries = match &service.spec.task_template.container_spec {
        Some(container) => with_values(&container.env, &stack.variables),
        None => Vec::new(),
    };
    let from_files = read_env_files(service, stack, &to_variables(&inline_entries), reader)?;
    let mut entries: Vec<String> = from_files
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    entries.extend(inline_entries);
    let mut entries = without_overridden(&entries)?;
    entries.sort();
    escape_templates(&mut entries, &service.spec.name, stack);
    Ok(entries)
}

/// Reads the files of the service's `env_file` key. `${NAME}` in a file is looked up in the stack's variables, and then
/// in `inline_variables`, which are those of the `environment` key.
fn read_env_files(
    service: &StackService,
    stack: &Stack,
    inline_variables: &Variables,
    reader: &mut Reader,
) -> Result<Variables, Error> {
    let look_up = |name: &str| {
        stack
            .variables
            .get(name)
            .or_else(|| inline_variables.get(name))
            .cloned()
    };
    let mut variables = Variables::new();
    for file in &service.env_files {
        if !file.is_required && matches!(file.path.try_exists(), Ok(false)) {
            continue;
        }
        if file.is_raw {
            variables.extend(read_raw_file(&file.path)?);
        } else {
            reader.env_file(&file.path, &mut variables, &look_up)?;
        }
    }
    Ok(variables)
}

/// Reads a file as `docker run --env-file` does, without interpreting quotes or variables.
fn read_raw_file(path: &Path) -> Result<Variables, Error> {
    let entries = environment(&[path], &[])?;
    Ok(to_variables(&entries))
}

/// Drops each assignment whose name occurs again later. A bare name gets this process's value, if it has one.
fn without_overridden(entries: &[String]) -> Result<Vec<String>, Error> {
    let no_files: &[&Path] = &[];
    environment(no_files, entries)
}

/// Collects the `NAME=VALUE` entries, and skips bare names.
fn to_variables(entries: &[String]) -> Variables {
    entries
        .iter()
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Escapes `{{` in a project's variables, unless a value was clearly written as a swarm's template. To Compose, `{{` is
/// text, and many programs read templates of their own from variables.
pub(super) fn escape_templates(entries: &mut [String], service: &str, stack: &Stack) {
    if stack.dialect != Dialect::Project {
        return;
    }
    for entry in entries.iter_mut().filter(|entry| entry.contains("{{")) {
        if is_for_swarm(entry) {
            note(&format!(
                "Expanding {} of service {service} as a template of the swarm",
                variable_name(entry)
            ));
        } else {
            *entry = entry.replace("{{", r#"{{"{{"}}"#);
        }
    }
}

/// Returns whether the text was written as a swarm's template: an action in it uses a field of a task, or quotes braces
/// to escape them.
fn is_for_swarm(text: &str) -> bool {
    let mut after_openings = text.split("{{").skip(1);
    after_openings.any(|rest| {
        // An escape is written `{{"{{"}}`, or the same with backticks. Splitting that at `{{` gives the pieces `"` and
        // `"}}`, so a piece that is only a quote reveals an escape.
        let quotes_braces = matches!(rest.trim_start(), "\"" | "`");
        let action = rest.split_once("}}").map(|(action, _)| action);
        quotes_braces || action.is_some_and(uses_task_field)
    })
}

/// Returns whether an action, the text between `{{` and `}}`, mentions one of `TASK_FIELDS`.
fn uses_task_field(action: &str) -> bool {
    let mut words = action.split(|character: char| character.is_whitespace() || matches!(character, '(' | '|' | '$'));
    words.any(|word| TASK_FIELDS.iter().any(|field| word.starts_with(field)))
}
