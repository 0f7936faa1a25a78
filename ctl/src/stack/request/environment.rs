//! Builds a service's environment from its files, its own variables and the caller's.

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

/// Returns the sorted variables. One `reader` serves all services, so that it bounds their total size.
pub(super) fn of_service(service: &StackService, stack: &Stack, reader: &mut Reader) -> Result<Vec<String>, Error> {
    let container = service.spec.task_template.container_spec.as_ref();
    let own = with_values(container.map_or(&[], |container| &container.env), &stack.variables);
    let own_values: Variables = own.iter().filter_map(|entry| pair(entry)).collect();
    let outer = |name: &str| stack.variables.get(name).or_else(|| own_values.get(name)).cloned();
    let mut from_files = Variables::new();
    for file in &service.env_files {
        if !file.is_required && matches!(file.path.try_exists(), Ok(false)) {
            continue;
        }
        if file.is_raw {
            from_files.extend(environment(&[&file.path], &[])?.iter().filter_map(|entry| pair(entry)));
        } else {
            reader.env_file(&file.path, &mut from_files, &outer)?;
        }
    }
    let mut all: Vec<String> = from_files
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    all.extend(own);
    let mut all = environment(&[] as &[&str], &all)?;
    all.sort();
    escape_templates(&mut all, &service.spec.name, stack);
    Ok(all)
}

fn pair(entry: &str) -> Option<(String, String)> {
    entry
        .split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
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
        // Of `{{"{{"}}`, only the quote lies between the two openings.
        let quotes_braces = matches!(rest.trim_start(), "\"" | "`");
        let action = rest.split_once("}}").map(|(action, _)| action);
        quotes_braces || action.is_some_and(uses_task_field)
    })
}

fn uses_task_field(action: &str) -> bool {
    let mut words = action.split(|character: char| character.is_whitespace() || matches!(character, '(' | '|' | '$'));
    words.any(|word| TASK_FIELDS.iter().any(|field| word.starts_with(field)))
}
