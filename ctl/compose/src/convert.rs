//! Converts a merged document to a [`Stack`]: normalizes it, reads the declarations, and then converts each service.
//!
//! *Normalizing* checks the document against the schema, and removes the keys that `docker stack deploy` ignores. Shoal
//! supports some of those, such as `depends_on`. They are taken out of each service first and applied later, so they
//! are called the *late keys*. The [`Dialect`] says whether the file is read as a stack or as a Compose project.
//!
//! In an *atomic* dialect, a failed release reverts every service that it changed. Such a dialect has its own defaults
//! for jobs and for the order of updates.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shoal_api::types::{Ipam, IpamConfig, NetworkCreateRequest};

use crate::container_file::ContainerFile;
use crate::document::{entries, services, take};
use crate::error::StackError;
use crate::file::{NetworkFile, ServiceFile, parse_bool};
use crate::order::{self, Dependencies};
use crate::scope::{Dialect, Named, Scope, StackContext};
use crate::{DECLARATIONS, Stack, StackService, build, decode_at, hooks, one_host, security, shape, shorthands};

/// The keys from which a secret or config can take its data. The first one that is set wins.
const DATA_SOURCES: [&str; 4] = ["file", "driver", "content", "environment"];

/// Converts a document. `without_restart` names the project's services that had neither `restart` nor `deploy`.
pub(crate) fn convert(
    mut document: Value,
    context: StackContext<'_>,
    without_restart: &BTreeSet<String>,
) -> Result<Stack, StackError> {
    let mut late_keys = take_late_keys(&mut document, context);
    if context.dialect == Dialect::Project {
        // Normalizing would remove the static addresses as ignored keys, so they become late keys too.
        one_host::take_static_addresses(&mut document, &mut late_keys);
    }
    let mut ignored = shape::normalize(&mut document, context.dialect)?;
    let mut stop_first = BTreeSet::new();
    if context.dialect == Dialect::Project {
        // Replace Compose's single-host settings, such as `network_mode`, with their swarm equivalents.
        stop_first = one_host::adapt(&mut document, &mut late_keys, context.stack)?;
    }
    let dependencies = order::read(&late_keys, context.dialect, &mut ignored)?;
    ignored.extend(unused_declaration_keys(&document));
    let mut take_section = |name: &str| match document[name].take() {
        Value::Object(entries) => entries,
        _ => Map::new(),
    };
    let services = take_section("services");
    if services.is_empty() {
        return Err(StackError::NoServices);
    }
    let scope = Scope {
        context,
        ignored: RefCell::new(ignored),
        networks: decode_section("networks", take_section("networks"))?,
        volumes: decode_section("volumes", take_section("volumes"))?,
        secrets: decode_section("secrets", take_section("secrets"))?,
        configs: decode_section("configs", take_section("configs"))?,
    };
    let mut stack = Stack {
        name: context.stack.to_owned(),
        directory: context.base.directory.into(),
        dialect: context.dialect,
        ..Stack::default()
    };
    let mut converter = ServiceConverter {
        scope: &scope,
        dependencies,
        stop_first,
        used_networks: BTreeSet::new(),
        fail_fast: Vec::new(),
    };
    for (name, value) in services {
        let mut service = converter.convert(&name, value, &mut late_keys[&name])?;
        service.lacks_restart = without_restart.contains(&name);
        stack.services.push(service);
    }
    stack.fail_fast = converter.fail_fast;
    add_networks(&mut stack, &converter.used_networks, &scope);
    stack.secrets = scope.secrets_or_configs("secrets", &scope.secrets)?;
    stack.configs = scope.secrets_or_configs("configs", &scope.configs)?;
    stack.ignored = scope.ignored.into_inner();
    Ok(stack)
}

/// Converts the services, and collects what the stack must know of them.
struct ServiceConverter<'a> {
    scope: &'a Scope<'a>,
    dependencies: Dependencies,
    /// The services whose old task must stop before a new one starts.
    stop_first: BTreeSet<String>,
    /// The keys of the networks that the services so far use.
    used_networks: BTreeSet<String>,
    /// The services that set the failure action `pause` explicitly. Becomes [`Stack::fail_fast`].
    fail_fast: Vec<String>,
}

impl ServiceConverter<'_> {
    /// Converts one normalized service, with its late keys.
    fn convert(&mut self, name: &str, mut value: Value, late_keys: &mut Value) -> Result<StackService, StackError> {
        let stack = self.scope.context.stack;
        let is_atomic = self.scope.context.dialect.is_atomic();
        let path = format!("services.{name}");
        if value["image"] == "" {
            return Err(StackError::EmptyImage(name.to_owned()));
        }

        // These steps rewrite `value`, so they must run before it is decoded.
        shorthands::rewrite(&path, &mut value)?;
        let build = build::read(name, &mut value, take(late_keys, "build"), self.scope)?;
        let mut is_implied_job = false;
        if is_atomic {
            is_implied_job = order::set_defaults(name, &mut value, &self.dependencies);
        }

        // A spec does not show whether the file has set these settings or left them at their defaults, so they are read
        // before the value is decoded.
        let deploy = &value["deploy"];
        let has_order = !deploy["update_config"]["order"].is_null() || self.stop_first.contains(name);
        let has_rollback_order = !deploy["rollback_config"]["order"].is_null();
        let fails_fast = deploy["update_config"]["failure_action"] == "pause";

        let pre_start = order::pre_start(&path, &value)?;
        let hook_labels = hooks::labels(&path, &value)?;
        let container_file: ContainerFile = decode_at(&path, value.clone())?;
        let service_file: ServiceFile = decode_at(&path, value)?;
        self.used_networks.extend(service_file.networks.names());
        let depends_on = &late_keys["depends_on"];
        let mut service = StackService {
            container_name: late_keys["container_name"].as_str().map(str::to_owned),
            pre_start,
            build,
            is_implied_job,
            has_order,
            has_rollback_order,
            optional_dependencies: order::with_option(depends_on, stack, "required", false),
            restarts_with: order::with_option(depends_on, stack, "restart", true),
            ..service_file.into_spec(name, container_file, self.scope)?
        };

        let container = service.spec.task_template.container_spec.get_or_insert_default();
        container.labels.extend(hook_labels);
        order::set_label(name, &mut service.spec, &self.dependencies, stack);
        security::set_options(&path, &late_keys["security_opt"], &mut service.spec)?;
        if is_atomic {
            order::set_update_order(&mut service);
            if fails_fast {
                self.fail_fast.push(service.spec.name.clone());
            }
        }
        Ok(service)
    }
}

/// Removes the late keys from the services, and returns them by service.
fn take_late_keys(document: &mut Value, context: StackContext<'_>) -> Map<String, Value> {
    let mut keys = vec!["depends_on"];
    if context.builds {
        keys.push("build");
    }
    if context.dialect == Dialect::Project {
        keys.extend(one_host::KEYS);
    }
    let mut late_keys = Map::new();
    for (name, service) in services(document) {
        let values: Value = keys.iter().map(|key| (*key, take(service, key))).collect();
        late_keys.insert(name.clone(), values);
    }
    late_keys
}

/// Adds the `used` networks: the external ones by name, and the others as requests for a deploy to create them.
fn add_networks(stack: &mut Stack, used: &BTreeSet<String>, scope: &Scope<'_>) {
    let undeclared = NetworkFile::default();
    for key in used {
        let network = scope.networks.get(key).unwrap_or(&undeclared);
        if scope.is_predefined_network(key, network) {
            continue;
        }
        if network.is_external() {
            stack.external_networks.push(scope.name_of(key, network));
        } else {
            stack.networks.push(network_request(key, network, scope));
        }
    }
}

fn network_request(key: &str, network: &NetworkFile, scope: &Scope<'_>) -> NetworkCreateRequest {
    let config = network.ipam.config.iter().cloned().map(|pool| IpamConfig {
        subnet: pool.subnet,
        ip_range: pool.ip_range,
        gateway: pool.gateway,
        auxiliary_addresses: pool.aux_addresses,
    });
    let driver = &network.ipam.driver;
    NetworkCreateRequest {
        name: scope.name_of(key, network),
        driver: if network.driver.is_empty() {
            "overlay".to_owned()
        } else {
            network.driver.clone()
        },
        ipam: Some(Ipam {
            driver: driver.clone(),
            config: config.collect(),
            ..Ipam::default()
        }),
        enable_ipv4: network.enable_ipv4,
        enable_ipv6: network.enable_ipv6,
        internal: network.internal,
        attachable: network.attachable,
        options: network.driver_opts.clone().into_map(),
        labels: scope.with_stack_label(&network.labels),
        ..NetworkCreateRequest::default()
    }
}

/// Returns the keys of networks, volumes, secrets and configs that another key makes ineffective. An external object
/// already exists, so only its name matters.
fn unused_declaration_keys(document: &Value) -> Vec<String> {
    let mut unused = Vec::new();
    for section in DECLARATIONS {
        for (name, declaration) in entries(&document[section]) {
            for (key, _) in entries(declaration) {
                if is_unused_key(section, declaration, key) {
                    unused.push(format!("{section}.{name}.{key}"));
                }
            }
        }
    }
    unused
}

/// Returns whether `key` has no effect in this declaration of the top-level `section`.
fn is_unused_key(section: &str, declaration: &Value, key: &str) -> bool {
    let external = &declaration["external"];
    // In the legacy syntax, `external` is a mapping with the name.
    let has_legacy_name = external.is_object();
    let is_external = has_legacy_name || external.as_str().is_some_and(|text| parse_bool(text) == Ok(true));
    let is_set = |source: &str| declaration[source].as_str().is_some_and(|text| !text.is_empty());
    match key {
        "external" => false,
        "name" => has_legacy_name,
        _ if is_external => true,
        "content" | "environment" => {
            let mut preferred_sources = DATA_SOURCES.into_iter().take_while(|source| *source != key);
            preferred_sources.any(is_set)
        }
        "driver_opts" => section == "secrets" && declaration["driver"].is_null(),
        _ => false,
    }
}

fn decode_section<T: DeserializeOwned>(
    section: &str,
    entries: Map<String, Value>,
) -> Result<BTreeMap<String, T>, StackError> {
    let mut declarations = BTreeMap::new();
    for (name, value) in entries {
        let declaration = decode_at(&format!("{section}.{name}"), value)?;
        declarations.insert(name, declaration);
    }
    Ok(declarations)
}
