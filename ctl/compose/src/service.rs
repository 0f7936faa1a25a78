//! Converts a stack file's service to the API's service spec.

use shoal_api::types::{
    DiscreteGenericResource, Driver, Empty, EndpointSpec, GenericResource, Limit, NetworkAttachmentConfig, Placement,
    PlacementPreference, PortConfig, PublishMode, ReplicatedJob, ReplicatedService, ResourceRequirements, Resources,
    RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, SpreadOver, TaskSpec, UpdateConfig,
};
use shoal_values::duration::PositiveNanoseconds;
use shoal_values::publish::{PublishError, PublishedPorts};
use shoal_values::quantity::Bytes;

use super::container_file::{ContainerFile, EnvFiles};
use super::file::{
    AttachmentFile, Attachments, Deploy, GenericFile, Mode, NetworkFile, PlacementFile, PortFile, ResourceAmounts,
    ResourcesFile, RestartFile, Scalar, ServiceFile, UpdateFile,
};
use super::scope::{Dialect, IMAGE_LABEL, Scope, service_name};
use super::{DEFAULT, EnvFile, Pull, StackService};
use crate::error::StackError;

impl Attachments {
    /// Returns the keys in the file of the service's networks. A service that lists none is on the default network.
    pub(super) fn names(&self) -> Vec<String> {
        let names = match self {
            Self::Names(names) => names.clone(),
            Self::Fields(fields) => fields.keys().cloned().collect(),
        };
        if names.is_empty() {
            vec![DEFAULT.to_owned()]
        } else {
            names
        }
    }

    /// Returns the service's options for one network.
    fn details(&self, key: &str) -> AttachmentFile {
        match self {
            Self::Names(_) => AttachmentFile::default(),
            Self::Fields(fields) => fields.get(key).cloned().unwrap_or_default(),
        }
    }
}

impl ServiceFile {
    /// Converts the service whose key in the file is `name`. `container` has the same service's container settings.
    pub(super) fn into_spec(
        self,
        name: &str,
        mut container: ContainerFile,
        scope: &Scope<'_>,
    ) -> Result<StackService, StackError> {
        if container.image.is_empty() {
            return Err(StackError::NoImage(name.to_owned()));
        }
        let mut networks = Vec::new();
        for key in self.networks.names() {
            networks.push(self.attachment(name, key, scope)?);
        }
        let mut ports: Vec<PortConfig> = Vec::new();
        for port in self.ports {
            let configs =
                port_configs(port).map_err(|source| StackError::at(format!("services.{name}.ports"), source))?;
            ports.extend(configs);
        }
        // Sort as Docker does. Otherwise, deploying an unchanged file with the other client would replace every task.
        networks.sort_by(|left, right| left.target.cmp(&right.target));
        ports.sort_by_key(|port| port.published_port);
        let is_project = scope.context.dialect == Dialect::Project;
        if is_project {
            ports.dedup();
        }
        let log_driver = Driver {
            name: self.logging.driver,
            options: self.logging.options.into_map(),
        };
        let deploy = self.deploy;
        let mode = mode(&deploy);
        if deploy.replicas.is_some() && matches!(deploy.mode, Mode::Global | Mode::GlobalJob) {
            scope.ignore(format!("services.{name}.deploy.replicas"));
        }
        let restart_path = format!("services.{name}.restart");
        if !self.restart.is_empty() && deploy.restart_policy.is_some() {
            scope.ignore(restart_path.clone());
        }
        let restart_policy = match deploy.restart_policy {
            Some(policy) => Some(restart(policy)),
            None => legacy_restart(&self.restart).map_err(|reason| StackError::at(restart_path, reason))?,
        };
        let mut labels = scope.with_stack_label(&deploy.labels);
        labels.insert(IMAGE_LABEL.to_owned(), container.image.clone());
        let env_files = env_files(std::mem::take(&mut container.env_file), scope);
        let mut resources = resources(deploy.resources);
        resources.swap_bytes = swap(&self.memswap_limit, &resources)
            .map_err(|reason| StackError::at(format!("services.{name}.memswap_limit"), reason))?;
        let spec = ServiceSpec {
            name: if is_project {
                service_name(scope.context.stack, name)
            } else {
                scope.prefixed(name)
            },
            mode,
            task_template: TaskSpec {
                container_spec: Some(container.into_spec(name, scope)?),
                resources: Some(resources),
                restart_policy,
                placement: Some(placement(deploy.placement)),
                networks,
                log_driver: (log_driver != Driver::default()).then_some(log_driver),
                ..TaskSpec::default()
            },
            labels,
            update_config: deploy.update_config.map(update),
            rollback_config: deploy.rollback_config.map(update),
            endpoint_spec: Some(EndpointSpec {
                mode: deploy.endpoint_mode,
                ports,
            }),
            ..ServiceSpec::default()
        };
        let pull = pull(&self.pull_policy, name, scope);
        Ok(StackService {
            key: name.to_owned(),
            spec,
            env_files,
            pull,
            ..StackService::default()
        })
    }

    /// Builds a network attachment, with the service's name in the file as an alias.
    fn attachment(&self, service: &str, key: String, scope: &Scope<'_>) -> Result<NetworkAttachmentConfig, StackError> {
        let undeclared = NetworkFile::default();
        let network = match scope.networks.get(&key) {
            Some(network) => network,
            // Only the default network needs no declaration.
            None if key == DEFAULT => &undeclared,
            None => {
                return Err(StackError::Undeclared {
                    service: service.to_owned(),
                    section: "networks",
                    name: key,
                });
            }
        };
        let details = self.networks.details(&key);
        let mut aliases = details.aliases;
        if !scope.is_predefined_network(&key, network) {
            aliases.push(service.to_owned());
        }
        let driver_opts = details.driver_opts.into_map();
        Ok(NetworkAttachmentConfig {
            target: scope.name_of(&key, network),
            aliases,
            driver_opts,
        })
    }
}

/// Converts `pull_policy`.
fn pull(policy: &str, service: &str, scope: &Scope<'_>) -> Pull {
    match policy {
        "missing" | "if_not_present" => Pull::Missing,
        "never" => Pull::Never,
        "always" => Pull::Always,
        "build" => Pull::Build,
        "" => Pull::Unset,
        // A period, such as `daily`, is not supported.
        _ => {
            scope.ignore(format!("services.{service}.pull_policy"));
            Pull::Unset
        }
    }
}

/// Lists the entries of `env_file`. A plain path is read literally in a stack, and with the syntax of `.env` in a
/// project. The long syntax chooses with `format`, whose only valid value is `raw`.
fn env_files(files: EnvFiles, scope: &Scope<'_>) -> Vec<EnvFile> {
    match files {
        EnvFiles::None => Vec::new(),
        EnvFiles::Short(path) => {
            vec![EnvFile {
                path: scope.path(&path),
                is_required: true,
                is_raw: scope.context.dialect != Dialect::Project,
            }]
        }
        EnvFiles::Long { path, required, format } => {
            vec![EnvFile {
                path: scope.path(&path),
                is_required: required.unwrap_or(true),
                is_raw: format.is_some(),
            }]
        }
        EnvFiles::List(list) => list.into_iter().flat_map(|files| env_files(files, scope)).collect(),
    }
}

fn nanoseconds(duration: Option<PositiveNanoseconds>) -> Option<i64> {
    duration.map(|duration| duration.0)
}

fn mode(deploy: &Deploy) -> ServiceMode {
    let none = ServiceMode::default();
    let replicas = deploy.replicas;
    match deploy.mode {
        Mode::Replicated => ServiceMode {
            replicated: Some(ReplicatedService { replicas }),
            ..none
        },
        Mode::Global => ServiceMode {
            global: Some(Empty {}),
            ..none
        },
        Mode::ReplicatedJob => {
            let job = ReplicatedJob {
                max_concurrent: replicas,
                total_completions: replicas,
            };
            ServiceMode {
                replicated_job: Some(job),
                ..none
            }
        }
        Mode::GlobalJob => ServiceMode {
            global_job: Some(Empty {}),
            ..none
        },
    }
}

fn update(file: UpdateFile) -> UpdateConfig {
    UpdateConfig {
        // Update one task at a time by default.
        parallelism: file.parallelism.unwrap_or(1),
        delay: nanoseconds(file.delay).unwrap_or_default(),
        failure_action: file.failure_action,
        monitor: nanoseconds(file.monitor).unwrap_or_default(),
        max_failure_ratio: file.max_failure_ratio.unwrap_or_default(),
        order: file.order,
    }
}

fn resources(file: ResourcesFile) -> ResourceRequirements {
    let nano_cpus = |amounts: &ResourceAmounts| amounts.cpus.map_or(0, |cpus| cpus.0);
    let memory_bytes = |amounts: &ResourceAmounts| amounts.memory.map_or(0, |Bytes(bytes)| bytes);
    ResourceRequirements {
        limits: Some(Limit {
            nano_cpus: nano_cpus(&file.limits),
            memory_bytes: memory_bytes(&file.limits),
            pids: file.limits.pids.unwrap_or_default(),
        }),
        reservations: Some(Resources {
            nano_cpus: nano_cpus(&file.reservations),
            memory_bytes: memory_bytes(&file.reservations),
            generic_resources: file
                .reservations
                .generic_resources
                .into_iter()
                .map(generic_resource)
                .collect(),
        }),
        ..ResourceRequirements::default()
    }
}

fn generic_resource(file: GenericFile) -> GenericResource {
    let amount = file.discrete_resource_spec;
    let discrete = DiscreteGenericResource {
        kind: amount.kind,
        value: amount.value.unwrap_or_default(),
    };
    GenericResource {
        discrete_resource_spec: Some(discrete),
        ..GenericResource::default()
    }
}

/// The API's value for swap without a limit.
const UNLIMITED_SWAP: i64 = -1;

/// Converts `memswap_limit`, which limits memory and swap together, to a limit of swap alone. Returns `None` if there
/// is nothing to set. A size requires a memory limit that is no larger.
fn swap(total: &str, resources: &ResourceRequirements) -> Result<Option<i64>, String> {
    let memory = resources.limits.as_ref().map_or(0, |limits| limits.memory_bytes);
    let has_memory_limit = memory > 0;
    if matches!(total, "" | "0") {
        return Ok(None);
    }
    if total == "-1" {
        return Ok(has_memory_limit.then_some(UNLIMITED_SWAP));
    }
    match total.parse::<Bytes>() {
        Ok(Bytes(total_bytes)) if has_memory_limit && memory <= total_bytes => Ok(Some(total_bytes - memory)),
        _ => Err(format!(
            "invalid value {total:?}: set mem_limit, and use a size that is at least as large, or -1"
        )),
    }
}

fn restart(file: RestartFile) -> RestartPolicy {
    RestartPolicy {
        condition: file.condition,
        delay: nanoseconds(file.delay),
        max_attempts: file.max_attempts,
        window: nanoseconds(file.window),
    }
}

/// Converts the standalone container `restart` setting, which a deploy also accepts.
fn legacy_restart(value: &str) -> Result<Option<RestartPolicy>, String> {
    let invalid = || format!("invalid value {value:?}: use no, always, unless-stopped, on-failure or on-failure:COUNT");
    let (condition, max_attempts) = match value {
        "" => return Ok(None),
        "no" | "false" => (RestartCondition::None, None),
        "always" | "unless-stopped" => (RestartCondition::Any, None),
        "on-failure" => (RestartCondition::OnFailure, None),
        _ => {
            let attempts = value.strip_prefix("on-failure:").and_then(|count| count.parse().ok());
            (RestartCondition::OnFailure, Some(attempts.ok_or_else(invalid)?))
        }
    };
    Ok(Some(RestartPolicy {
        condition,
        max_attempts,
        ..RestartPolicy::default()
    }))
}

fn placement(file: PlacementFile) -> Placement {
    let spread = |spread_descriptor| PlacementPreference {
        spread: Some(SpreadOver { spread_descriptor }),
    };
    Placement {
        constraints: file.constraints,
        preferences: file
            .preferences
            .into_iter()
            .map(|preference| spread(preference.spread))
            .collect(),
        max_replicas: file.max_replicas_per_node.unwrap_or_default(),
        platforms: Vec::new(),
    }
}

/// Converts one entry of `ports`. A range of ports gives several configs.
fn port_configs(file: PortFile) -> Result<Vec<PortConfig>, PublishError> {
    match file {
        PortFile::Short(Scalar(text)) => {
            let ports = text
                .strip_prefix(WILDCARD_ADDRESS)
                .and_then(|rest| rest.strip_prefix(':'))
                .unwrap_or(&text);
            ports.parse::<PublishedPorts>().map(|ports| ports.0)
        }
        PortFile::Long(port) => {
            // The parser of --publish validates the fields, so they are written in that flag's long syntax.
            let mode = if port.mode == PublishMode::Host { "host" } else { "" };
            let fields = [
                ("target", port.target.0.as_str()),
                ("published", port.published.0.as_str()),
                ("mode", mode),
                ("host_ip", port.host_ip.0.as_str()),
            ];
            let mut pairs = Vec::new();
            for (name, value) in fields {
                if !value.is_empty() {
                    pairs.push(format!("{name}={value}"));
                }
            }
            let mut ports = pairs.join(",").parse::<PublishedPorts>()?.0;
            for config in &mut ports {
                config.protocol = port.protocol;
            }
            Ok(ports)
        }
    }
}

/// The wildcard address, which may prefix a port in short syntax.
const WILDCARD_ADDRESS: &str = "0.0.0.0";
