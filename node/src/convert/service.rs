//! Converts services, including their published ports and update settings.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::mem::discriminant;
use std::net::IpAddr;

use shoal_api::{fields, types};
use shoal_proto::model::{
    Cidr, CronStatus, Endpoint, EndpointMode, EndpointSpec, FailureAction, HostBinding, Network, NetworkId, PortConfig,
    PortProtocol, PublishMode, Service, ServiceMode, ServiceSpec, ServiceView, UpdateConfig, UpdateOrder, UpdateState,
    UpdateStatus,
};

pub use super::given_parts::Defaults;
use super::given_parts::{given_parts, restore_parts};
use super::task_spec::{api_task_spec, network_attachment, task_spec};
use super::validation::{ErrorCollector, ValidationError, duration, meta, nanoseconds, port, timestamp, version};

/// Converts a client's service spec.
///
/// # Errors
/// Fails with all invalid fields.
pub fn service_spec(spec: types::ServiceSpec) -> Result<ServiceSpec, ValidationError> {
    let (spec, error) = service_spec_lenient(spec);
    match error {
        Some(error) => Err(error),
        None => Ok(spec),
    }
}

/// Like [`service_spec`], but substitutes defaults for invalid fields, so that the rest can still be validated.
#[must_use]
pub fn service_spec_lenient(mut spec: types::ServiceSpec) -> (ServiceSpec, Option<ValidationError>) {
    let mut errors = ErrorCollector::default();
    // Refuse unsupported fields here, so that `plan` and `simulate` refuse them too. Serializing the spec again loses
    // none of them, because `types::ServiceSpec` has every field of the schema.
    match serde_json::to_value(&spec) {
        Ok(document) => {
            for refusal in fields::refusals(fields::SERVICE_SPEC, &document) {
                errors.add(&refusal);
            }
        }
        Err(error) => errors.add(&error),
    }
    // Remember the form in which the client sent the spec, so that `api_service_spec` can restore it.
    let given_parts = given_parts(&mut spec);
    let mut task = task_spec(spec.task_template, &mut errors);
    let mode = errors.take(mode(spec.mode));
    if mode.is_job() && spec.update_config.is_some() {
        errors.add(&"Jobs may not have an update config: leave out UpdateConfig");
    }
    if mode.is_job() && spec.rollback_config.is_some() {
        errors.add(&"Jobs may not have a rollback config: leave out RollbackConfig");
    }
    // The top-level `Networks` is the deprecated place of `TaskTemplate.Networks`.
    if task.networks.is_empty() {
        task.networks = spec.networks.into_iter().map(network_attachment).collect();
    } else if !spec.networks.is_empty() {
        errors.add(&"Networks conflicts with TaskTemplate.Networks: set only TaskTemplate.Networks");
    }
    let converted = ServiceSpec {
        name: spec.name,
        labels: spec.labels.into_iter().collect(),
        task,
        mode,
        update: errors.take(update_config("UpdateConfig", spec.update_config)),
        rollback: errors.take(update_config("RollbackConfig", spec.rollback_config)),
        endpoint: endpoint_spec(spec.endpoint_spec.unwrap_or_default(), &mut errors),
        given_parts,
    };
    (converted, errors.into_result(()).err())
}

fn mode(mode: types::ServiceMode) -> Result<ServiceMode, ValidationError> {
    let kinds = (mode.replicated, mode.global, mode.replicated_job, mode.global_job);
    match kinds {
        (None, None, None, None) => Ok(ServiceMode::default()),
        (Some(replicated), None, None, None) => Ok(ServiceMode::Replicated {
            replicas: replicated.replicas.unwrap_or(1),
        }),
        (None, Some(_), None, None) => Ok(ServiceMode::Global),
        (None, None, Some(job), None) => {
            let max_concurrent = job.max_concurrent.unwrap_or(1);
            Ok(ServiceMode::ReplicatedJob {
                max_concurrent,
                total_completions: job.total_completions.unwrap_or(max_concurrent),
            })
        }
        (None, None, None, Some(_)) => Ok(ServiceMode::GlobalJob),
        _ => Err(ValidationError::new(
            "Mode",
            "several",
            "must specify only one service mode",
        )),
    }
}

fn update_config(field: &str, config: Option<types::UpdateConfig>) -> Result<UpdateConfig, ValidationError> {
    let Some(config) = config else {
        return Ok(UpdateConfig::default());
    };
    Ok(UpdateConfig {
        parallelism: config.parallelism,
        delay: duration(&format!("{field}.Delay"), config.delay)?,
        failure_action: match config.failure_action {
            types::FailureAction::Pause => FailureAction::Pause,
            types::FailureAction::Continue => FailureAction::Continue,
            types::FailureAction::Rollback => FailureAction::Rollback,
        },
        monitor: match config.monitor {
            0 => UpdateConfig::default().monitor,
            monitor => duration(&format!("{field}.Monitor"), monitor)?,
        },
        max_failure_ratio: config.max_failure_ratio,
        order: match config.order {
            types::UpdateOrder::StopFirst => UpdateOrder::StopFirst,
            types::UpdateOrder::StartFirst => UpdateOrder::StartFirst,
        },
    })
}

fn endpoint_spec(spec: types::EndpointSpec, errors: &mut ErrorCollector) -> EndpointSpec {
    EndpointSpec {
        mode: match spec.mode {
            None | Some(types::EndpointMode::Vip) => EndpointMode::Vip,
            Some(types::EndpointMode::Dnsrr) => EndpointMode::DnsRoundRobin,
        },
        ports: errors.all(spec.ports.into_iter().map(port_config)),
    }
}

/// Keeps the current host address of each port for which an update sets none. Docker clients drop fields that they do
/// not know, and that must not expose a port on all addresses. To bind all addresses, a client sets 0.0.0.0 explicitly.
pub fn keep_bindings(spec: &mut types::ServiceSpec, current: &EndpointSpec) {
    // A port without a published number is identified by its target.
    let key = |port: &types::PortConfig| {
        let target = (port.published_port == 0).then_some(port.target_port);
        (
            discriminant(&port.publish_mode),
            discriminant(&port.protocol),
            port.published_port,
            target,
        )
    };
    // Several ports can have the same key. They take the current addresses in order.
    let mut current_addresses: HashMap<_, VecDeque<String>> = HashMap::new();
    for port in current.ports.iter().cloned().map(api_port) {
        current_addresses.entry(key(&port)).or_default().push_back(port.host_ip);
    }
    let ports = spec.endpoint_spec.iter_mut().flat_map(|endpoint| &mut endpoint.ports);
    for port in ports.filter(|port| port.host_ip.is_empty()) {
        port.host_ip = current_addresses
            .get_mut(&key(port))
            .and_then(VecDeque::pop_front)
            .unwrap_or_default();
    }
}

/// Parses a port's `HostIP`, which is an address or an interface name. `None` means all addresses.
fn host_binding(config: &types::PortConfig) -> Result<Option<HostBinding>, ValidationError> {
    /// IFNAMSIZ, minus the terminating NUL.
    const NAME_BYTES: usize = 15;
    let text = config.host_ip.as_str();
    let invalid = |remedy| Err(ValidationError::new("EndpointSpec.Ports.HostIP", text, remedy));
    let is_interface_name =
        text.len() <= NAME_BYTES && text.starts_with(char::is_alphabetic) && !text.contains([':', '/', ' ']);
    let parsed = text.parse::<IpAddr>();
    let binds_all_addresses = text.is_empty() || parsed.as_ref().is_ok_and(IpAddr::is_unspecified);
    if binds_all_addresses {
        return Ok(None);
    }
    if config.publish_mode != types::PublishMode::Host {
        return invalid(
            "ingress ports are published on all addresses of every node: use mode=host, or omit this field",
        );
    }
    match parsed {
        Ok(address) => Ok(Some(HostBinding::Address(address))),
        Err(_) if is_interface_name => Ok(Some(HostBinding::Interface(text.to_owned()))),
        Err(_) => invalid("expected an IP address or an interface name"),
    }
}

fn port_config(config: types::PortConfig) -> Result<PortConfig, ValidationError> {
    let host_address = host_binding(&config)?;
    Ok(PortConfig {
        name: config.name,
        protocol: match config.protocol {
            types::PortProtocol::Tcp => PortProtocol::Tcp,
            types::PortProtocol::Udp => PortProtocol::Udp,
            types::PortProtocol::Sctp => PortProtocol::Sctp,
        },
        target_port: port("EndpointSpec.Ports.TargetPort", config.target_port)?,
        published_port: port("EndpointSpec.Ports.PublishedPort", config.published_port)?,
        mode: match config.publish_mode {
            types::PublishMode::Ingress => PublishMode::Ingress,
            types::PublishMode::Host => PublishMode::Host,
        },
        host_address,
    })
}

/// Converts a service to its API form. `with_status` includes the task counts. `networks` provides the subnets for its
/// IPv6 virtual IPs.
#[must_use]
pub fn service(
    view: ServiceView,
    with_status: bool,
    defaults: Defaults,
    networks: &BTreeMap<NetworkId, Network>,
) -> types::Service {
    let mut service = view.service;
    // Show an autoscaled service's current number of replicas in its spec, because clients wait until as many tasks run
    // as the spec says.
    service.spec.mode = service.mode();
    let api_meta = meta(service.meta);
    let status = types::ServiceStatus {
        running_tasks: view.status.running,
        desired_tasks: view.status.desired,
        completed_tasks: view.status.completed,
    };
    let last_run = service
        .cron_state
        .as_ref()
        .and_then(|cron_state| cron_state.runs.last());
    let last_execution = last_run.map_or(api_meta.updated_at, |run| timestamp(run.started_at));
    let next_execution = view.schedule.as_ref().and_then(|schedule| schedule.next).map(timestamp);
    let job_status = |iteration| types::JobStatus {
        job_iteration: version(iteration),
        last_execution,
        next_execution,
    };
    let update_status = match view.schedule {
        Some(schedule) => Some(api_cron_status(&service, schedule)),
        None => service.update_status.clone().map(api_update_status),
    };
    let api_spec = |spec: ServiceSpec| Box::new(api_service_spec(spec, defaults));
    let rollback_spec = service.previous_spec.take().map(|spec| api_spec(*spec));
    let (previous_spec, rollback_target) = if service.reports_spec_as_previous() {
        let target = types::RollbackTarget { spec: rollback_spec };
        (Some(api_spec(service.spec.clone())), Some(target))
    } else {
        (rollback_spec, None)
    };
    types::Service {
        id: service.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        job_status: service.job_iteration.map(job_status),
        update_status,
        canary: service.canary.as_ref().map(|canary| types::CanaryStatus {
            percent: canary.share.percent(),
            stage: canary.stage.as_str().to_owned(),
            slots: canary.slots.iter().copied().collect(),
        }),
        autoscale: service
            .autoscale()
            .zip(service.scale)
            .map(|(settings, scale)| types::AutoscaleStatus {
                min: settings.min,
                max: settings.max,
                asleep: scale.replicas == 0,
                reason: scale.reason,
            }),
        spec: api_service_spec(service.spec, defaults),
        previous_spec,
        rollback_target,
        endpoint: api_endpoint(service.endpoint, networks),
        service_status: with_status.then_some(status),
    }
}

/// Gives a service that has ingress ports but no virtual IP an entry on the ingress network. Service discovery, such as
/// that of Prometheus, connects to each virtual IP at the published port. Shoal has no virtual IPs on that network, but
/// the routing mesh answers at any node's `address`.
pub fn add_mesh_address(service: &mut types::Service, networks: &BTreeMap<NetworkId, Network>, address: IpAddr) {
    let endpoint = &mut service.endpoint;
    let is_published = endpoint
        .ports
        .iter()
        .any(|port| port.publish_mode == types::PublishMode::Ingress);
    if is_published
        && endpoint.virtual_ips.is_empty()
        && let Some(ingress) = networks.values().find(|network| network.spec.ingress)
    {
        let addr = Cidr::host(address).to_string();
        endpoint.virtual_ips.push(types::EndpointVirtualIp {
            network_id: ingress.id.to_string(),
            addr,
        });
    }
}

pub(super) fn api_service_spec(spec: ServiceSpec, defaults: Defaults) -> types::ServiceSpec {
    let is_job = spec.mode.is_job();
    let mut converted = types::ServiceSpec {
        name: spec.name,
        labels: spec.labels.into_iter().collect(),
        task_template: api_task_spec(spec.task),
        mode: api_mode(&spec.mode),
        update_config: (!is_job).then(|| api_update_config(&spec.update)),
        rollback_config: (!is_job).then(|| api_update_config(&spec.rollback)),
        networks: Vec::new(),
        endpoint_spec: Some(api_endpoint_spec(spec.endpoint)),
    };
    restore_parts(&mut converted, &spec.given_parts, defaults);
    converted
}

fn api_mode(mode: &ServiceMode) -> types::ServiceMode {
    let none = types::ServiceMode::default();
    match *mode {
        ServiceMode::Replicated { replicas } => types::ServiceMode {
            replicated: Some(types::ReplicatedService {
                replicas: Some(replicas),
            }),
            ..none
        },
        ServiceMode::Global => types::ServiceMode {
            global: Some(types::Empty {}),
            ..none
        },
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } => types::ServiceMode {
            replicated_job: Some(types::ReplicatedJob {
                max_concurrent: Some(max_concurrent),
                total_completions: Some(total_completions),
            }),
            ..none
        },
        ServiceMode::GlobalJob => types::ServiceMode {
            global_job: Some(types::Empty {}),
            ..none
        },
    }
}

fn api_update_config(config: &UpdateConfig) -> types::UpdateConfig {
    types::UpdateConfig {
        parallelism: config.parallelism,
        delay: nanoseconds(config.delay),
        failure_action: match config.failure_action {
            FailureAction::Pause => types::FailureAction::Pause,
            FailureAction::Continue => types::FailureAction::Continue,
            FailureAction::Rollback => types::FailureAction::Rollback,
        },
        monitor: nanoseconds(config.monitor),
        max_failure_ratio: config.max_failure_ratio,
        order: match config.order {
            UpdateOrder::StopFirst => types::UpdateOrder::StopFirst,
            UpdateOrder::StartFirst => types::UpdateOrder::StartFirst,
        },
    }
}

fn api_endpoint_spec(spec: EndpointSpec) -> types::EndpointSpec {
    types::EndpointSpec {
        mode: match spec.mode {
            EndpointMode::Vip => Some(types::EndpointMode::Vip),
            EndpointMode::DnsRoundRobin => Some(types::EndpointMode::Dnsrr),
        },
        ports: spec.ports.into_iter().map(api_port).collect(),
    }
}

fn api_endpoint(endpoint: Endpoint, networks: &BTreeMap<NetworkId, Network>) -> types::Endpoint {
    // On a dual-stack network, each virtual IP is listed along with the IPv6 address that is derived from it.
    let mut virtual_ips = Vec::new();
    for ip in endpoint.virtual_ips {
        let ipv6 = networks
            .get(&ip.network)
            .and_then(|network| Cidr::paired_ipv6(ip.address.address, network.subnets()));
        for address in std::iter::once(ip.address).chain(ipv6) {
            virtual_ips.push(types::EndpointVirtualIp {
                network_id: ip.network.to_string(),
                addr: address.to_string(),
            });
        }
    }
    types::Endpoint {
        spec: api_endpoint_spec(endpoint.spec),
        ports: endpoint.ports.into_iter().map(api_port).collect(),
        virtual_ips,
    }
}

pub(super) fn api_port(port: PortConfig) -> types::PortConfig {
    types::PortConfig {
        name: port.name,
        protocol: match port.protocol {
            PortProtocol::Tcp => types::PortProtocol::Tcp,
            PortProtocol::Udp => types::PortProtocol::Udp,
            PortProtocol::Sctp => types::PortProtocol::Sctp,
        },
        target_port: u32::from(port.target_port),
        published_port: u32::from(port.published_port),
        publish_mode: match port.mode {
            PublishMode::Ingress => types::PublishMode::Ingress,
            PublishMode::Host => types::PublishMode::Host,
        },
        host_ip: port.host_address.map(|address| address.to_string()).unwrap_or_default(),
    }
}

/// Reports a cron job's status in `UpdateStatus`, which jobs do not otherwise use and whose message clients display.
/// Clients wait for a job unless the state is `completed`, so that is the state between runs.
fn api_cron_status(service: &Service, schedule: CronStatus) -> types::UpdateStatus {
    let cron_state = service.cron_state.as_ref();
    let last_run = cron_state.and_then(|cron_state| cron_state.runs.last());
    let is_active =
        service.active_iterations().next().is_some() || cron_state.is_some_and(|cron_state| cron_state.run_requested);
    types::UpdateStatus {
        state: Some(if is_active {
            types::UpdateState::Updating
        } else {
            types::UpdateState::Completed
        }),
        started_at: last_run.map(|run| timestamp(run.started_at)),
        completed_at: last_run.and_then(|run| run.end).map(|end| timestamp(end.at)),
        message: schedule.message,
        reason: None,
    }
}

fn api_update_status(status: UpdateStatus) -> types::UpdateStatus {
    types::UpdateStatus {
        state: Some(match status.state {
            UpdateState::Updating => types::UpdateState::Updating,
            UpdateState::Paused => types::UpdateState::Paused,
            UpdateState::Completed => types::UpdateState::Completed,
            UpdateState::RollbackStarted => types::UpdateState::RollbackStarted,
            UpdateState::RollbackPaused => types::UpdateState::RollbackPaused,
            UpdateState::RollbackCompleted => types::UpdateState::RollbackCompleted,
        }),
        started_at: Some(timestamp(status.started_at)),
        completed_at: status.completed_at.map(timestamp),
        message: status.text(),
        reason: status.cause().map(|cause| cause.reason),
    }
}

#[cfg(test)]
mod tests;
