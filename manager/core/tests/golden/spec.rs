//! Parses a service spec, and a node's generic resources, from the words of a line.

use std::time::Duration;

use shoal_proto::model::{
    EndpointMode, FailureAction, GenericAmount, GenericResources, Labels, Mount, MountKind, NetworkAttachmentSpec,
    Platform, PortConfig, PortProtocol, Preference, PublishMode, RestartCondition, ServiceMode, ServiceSpec,
    UpdateConfig, UpdateOrder, VolumeOptions,
};

use super::words::Words;

pub(crate) fn service_spec(words: &Words<'_>) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec {
        name: words.name.to_owned(),
        ..ServiceSpec::default()
    };
    spec.mode = match (words.has("global"), words.number("completions")?) {
        (true, _) => ServiceMode::Global,
        (false, Some(total_completions)) => ServiceMode::ReplicatedJob {
            max_concurrent: words.number("concurrent")?.unwrap_or(1),
            total_completions,
        },
        (false, None) => ServiceMode::Replicated {
            replicas: words.number("replicas")?.unwrap_or(1),
        },
    };
    if words.has("global-job") {
        spec.mode = ServiceMode::GlobalJob;
    }
    spec.task.container.image = words.get("image").unwrap_or("web:1").to_owned();
    spec.task.container.stop_grace_period = words.seconds("grace")?;
    if let Some(value) = words.get("compose") {
        spec.task
            .container
            .labels
            .insert(shoal_syntax::label::COMPOSE_CONTAINER.to_owned(), value.to_owned());
    }
    spec.task.force_update = words.number("force")?.unwrap_or(0);
    let with_driver = words.all("volume-driver");
    let named = words.all("volume");
    let with_driver = with_driver.iter().map(|driver| volume("data", driver));
    spec.task.container.mounts = with_driver.chain(named.iter().map(|name| volume(name, ""))).collect();
    spec.task.restart.condition = match words.get("restart") {
        Some("none") => RestartCondition::None,
        Some("on-failure") => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    spec.task.restart.max_attempts = words.number("attempts")?.unwrap_or(0);
    spec.task.restart.delay = words.seconds("restart-delay")?;
    spec.task.restart.window = words.seconds("window")?.unwrap_or_default();
    let placement = &mut spec.task.placement;
    placement.constraints = words
        .all("where")
        .iter()
        .map(|text| (*text).replace("!:", "!=").replace(':', "=="))
        .collect();
    placement.preferences = words
        .all("spread")
        .iter()
        .map(|text| Preference {
            spread: (*text).to_owned(),
        })
        .collect();
    placement.max_replicas = words.number("max-per-node")?.unwrap_or(0);
    let platform = |text: &&str| Platform {
        architecture: (*text).to_owned(),
        os: "linux".to_owned(),
    };
    placement.platforms = words.all("platform").iter().map(platform).collect();
    let reservations = &mut spec.task.resources.reservations;
    reservations.memory_bytes = i64::try_from(words.number("reserve-mib")?.unwrap_or(0)).unwrap_or(0) << 20;
    reservations.nano_cpus = i64::try_from(words.number("reserve-cpus")?.unwrap_or(0)).unwrap_or(0) * 1_000_000_000;
    let wanted = words.all("needs").iter().filter_map(|text| text.split_once(':'));
    let number = |(kind, count): (&str, &str)| Some((kind.to_owned(), count.parse().ok()?));
    spec.task.resources.generic = wanted.filter_map(number).collect();
    for (key, mode) in [("publish", PublishMode::Ingress), ("host-port", PublishMode::Host)] {
        for text in words.all(key) {
            let (published, target) = text.split_once(':').ok_or("a port is written PUBLISHED:TARGET")?;
            let number = |text: &str| text.parse::<u16>().map_err(|_| format!("{text} is not a port"));
            let (published_port, target_port) = (number(published)?, number(target)?);
            let port = PortConfig {
                name: String::new(),
                protocol: PortProtocol::Tcp,
                target_port,
                published_port,
                mode,
                host_address: None,
            };
            spec.endpoint.ports.push(port);
        }
    }
    let attachment = |name: &&str| NetworkAttachmentSpec {
        target: (*name).to_owned(),
        aliases: Vec::new(),
        driver_options: Labels::new(),
    };
    spec.task.networks = words.all("on-network").iter().map(attachment).collect();
    if words.has("dnsrr") {
        spec.endpoint.mode = EndpointMode::DnsRoundRobin;
    }
    spec.labels = words
        .all("label")
        .iter()
        .filter_map(|text| text.split_once(':'))
        .map(owned)
        .collect();
    spec.update = update_config(words)?;
    Ok(spec)
}

fn owned((key, value): (&str, &str)) -> (String, String) {
    (key.to_owned(), value.replace('_', " "))
}

fn volume(name: &str, driver: &str) -> Mount {
    let options = VolumeOptions {
        driver: driver.to_owned(),
        ..VolumeOptions::default()
    };
    let kind = MountKind::Volume {
        source: name.to_owned(),
        options,
    };
    Mount::new(kind, "/data")
}

fn update_config(words: &Words<'_>) -> Result<UpdateConfig, String> {
    Ok(UpdateConfig {
        parallelism: words.number("parallelism")?.unwrap_or(1),
        delay: words.seconds("delay")?.unwrap_or_default(),
        failure_action: match words.get("on-failure") {
            Some("continue") => FailureAction::Continue,
            Some("rollback") => FailureAction::Rollback,
            _ => FailureAction::Pause,
        },
        monitor: words.seconds("monitor")?.unwrap_or(Duration::from_secs(5)),
        max_failure_ratio: words.get("ratio").and_then(|text| text.parse().ok()).unwrap_or(0.0),
        order: if words.has("start-first") {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
    })
}

/// Parses generic resources: `has=gpu:4` is a count, and `has=gpu:a+b` is two named resources.
pub(crate) fn generic(words: &Words<'_>) -> GenericResources {
    let amount = |text: &str| {
        let names = || GenericAmount::Names(text.split('+').map(str::to_owned).collect());
        text.parse().map_or_else(|_| names(), GenericAmount::Count)
    };
    let all = words.all("has");
    all.iter()
        .filter_map(|text| text.split_once(':'))
        .map(|(kind, text)| (kind.to_owned(), amount(text)))
        .collect()
}
