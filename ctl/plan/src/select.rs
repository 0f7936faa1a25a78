//! Selects some of a project's services by their names in the Compose files, with their dependencies.
//!
//! A service's *key* is its name in the Compose files, such as `db`. Its *full name* has the stack's prefix: `shop_db`.

use shoal_api::types::{Service, ServiceSpec};
use shoal_compose::{Stack, StackService, service_name};
use shoal_syntax::label::{self, DEPENDS_ON, Value};
use shoal_syntax::namespaces::Namespaces;
use shoal_values::refusal::Refusal;

pub use crate::intent::Names;

/// Returns the name that a service has in the Compose files.
pub fn key<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack)
        .and_then(|rest| rest.strip_prefix('_'))
        .unwrap_or(name)
}

/// Returns the full names for `keys`, or all of `known` if there are none.
pub fn resolve(stack: &str, keys: &[String], known: &Names) -> Result<Names, Refusal> {
    let mut names = Names::new();
    for wanted in keys {
        let name = service_name(stack, wanted);
        if !known.contains(&name) {
            let known_keys: Vec<&str> = known.iter().map(|name| key(stack, name)).collect();
            let available = if known_keys.is_empty() {
                "none".to_owned()
            } else {
                known_keys.join(", ")
            };
            return Err(Refusal::new(
                format!("no such service: {wanted}"),
                format!("project {stack} has {available}"),
            ));
        }
        names.insert(name);
    }
    Ok(if keys.is_empty() { known.clone() } else { names })
}

/// Like [`resolve`], among the services of the Compose files. A service of an inactive profile is selected only if a
/// key names it.
pub fn named(stack: &Stack, keys: &[String]) -> Result<Names, Refusal> {
    let mut known: Names = stack.services.iter().map(|service| service.spec.name.clone()).collect();
    if !keys.is_empty() {
        known.extend(stack.inactive_services.iter().cloned());
    }
    resolve(&stack.name, keys, &known)
}

/// Returns the services that must start before this one.
pub fn dependencies(stack: &str, spec: &ServiceSpec) -> Vec<String> {
    let entries = label::entries(&spec.labels, DEPENDS_ON)
        .into_iter()
        .filter(|entry| !entry.is_empty());
    let mut names: Vec<String> = entries.map(|entry| dependency(stack, entry)).collect();
    if let Some(container) = &spec.task_template.container_spec
        && let Ok(namespaces) = Namespaces::from_labels(&container.labels)
    {
        names.extend(namespaces.services().map(str::to_owned));
    }
    names
}

/// Returns the full name of the service in an entry `NAME[:CONDITION]` of the label `shoal.depends-on`.
fn dependency(stack: &str, entry: &str) -> String {
    let name = entry.split(':').next().unwrap_or(entry);
    // The name may already have the stack's prefix.
    format!("{stack}_{}", key(stack, name))
}

/// Adds to `names` the services that they need, directly or not. `needs` returns the direct needs of one service.
pub fn extend(names: &mut Names, needs: &dyn Fn(&str) -> Vec<String>) {
    let mut unvisited: Vec<String> = names.iter().cloned().collect();
    while let Some(name) = unvisited.pop() {
        for needed in needs(&name) {
            if names.insert(needed.clone()) {
                unvisited.push(needed);
            }
        }
    }
}

/// Adds the services that these depend on in the Compose files, directly or not.
pub fn add_dependencies(stack: &Stack, names: &mut Names) {
    extend(names, &|name| {
        find(stack, name)
            .map(|found| dependencies(&stack.name, &found.spec))
            .unwrap_or_default()
    });
}

fn find<'a>(stack: &'a Stack, name: &str) -> Option<&'a StackService> {
    stack.services.iter().find(|service| service.spec.name == name)
}

/// Returns the stack with only the named services and those whose images their builds use.
///
/// Every service that is not named becomes *inactive*, so a release leaves it as it is. A service that only a build
/// needs is therefore in both `services` and `inactive_services`.
pub fn part(stack: &Stack, names: &Names) -> Stack {
    let mut needed = names.clone();
    extend(&mut needed, &|name| build_dependencies(stack, name));
    let mut part = stack.clone();
    let all = stack.services.iter().map(|service| service.spec.name.clone());
    part.inactive_services.extend(all.filter(|name| !names.contains(name)));
    part.services.retain(|service| needed.contains(&service.spec.name));
    remove_unused_data(&mut part);
    part
}

/// Returns the services whose images a service's build uses as contexts, as `NAME=service:KEY`.
fn build_dependencies(stack: &Stack, name: &str) -> Vec<String> {
    let Some(build) = find(stack, name).and_then(|service| service.build.as_ref()) else {
        return Vec::new();
    };
    let mut names = Vec::new();
    for context in &build.additional_contexts {
        if let Some((_, key)) = context.split_once("=service:") {
            names.push(service_name(&stack.name, key));
        }
    }
    names
}

/// Lets the services start without the dependencies that are neither in the swarm nor deployed with them.
pub fn drop_absent_dependencies(part: &mut Stack, whole: &Stack, deployed: &[Service]) {
    let is_absent = |name: &String| {
        find(whole, name).is_some()
            && part.inactive_services.contains(name)
            && deployed.iter().all(|service| service.spec.name != *name)
    };
    for StackService { spec, .. } in &mut part.services {
        let mut entries = label::entries(&spec.labels, DEPENDS_ON);
        let count_before = entries.len();
        entries.retain(|entry| !is_absent(&dependency(&part.name, entry)));
        if entries.len() == count_before {
            continue;
        }
        let rest = entries.join(",");
        if rest.is_empty() {
            spec.labels.remove(DEPENDS_ON);
        } else {
            spec.labels.insert(DEPENDS_ON.to_owned(), rest);
        }
    }
}

/// Removes the secrets and configs that no service uses. Those that only a build or an inactive profile uses must not
/// be stored in the swarm, and their files need not exist.
fn remove_unused_data(stack: &mut Stack) {
    let mut secrets = Vec::new();
    let mut configs = Vec::new();
    for StackService { spec, .. } in &stack.services {
        if let Some(container) = &spec.task_template.container_spec {
            secrets.extend(container.secrets.iter().map(|used| used.secret_name.clone()));
            configs.extend(container.configs.iter().map(|used| used.config_name.clone()));
        }
        // A label may name a secret or a config with or without the stack's prefix, so both names count as used.
        for (key, name) in &spec.labels {
            let used = match label::find(key).map(|row| &row.value) {
                Some(Value::Secret(_)) => &mut secrets,
                Some(Value::Config(_)) => &mut configs,
                _ => continue,
            };
            used.extend([name.clone(), format!("{}_{name}", stack.name)]);
        }
    }
    stack.secrets.retain(|secret| secrets.contains(&secret.spec.name));
    stack.configs.retain(|config| configs.contains(&config.spec.name));
}
