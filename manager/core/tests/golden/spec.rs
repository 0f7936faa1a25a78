//! Parses a service spec, and a node's generic resources, from the words of a line.

use std::time::Duration;

use shoal_proto::model::{
    ContainerSpec, EndpointMode, FailureAction, GenericAmount, GenericResources, Labels, Mount, MountKind,
    NetworkAttachmentSpec, Placement, Platform, PortConfig, PortProtocol, Preference, PublishMode, Resources,
    RestartCondition, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder, VolumeOptions,
};

use super::words::Words;

pub(crate) fn service_spec(words: &Words<'_>) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec {
        name: words.name.to_owned(),
        mode: mode(words)?,
        ..ServiceSpec::default()
    };
    set_container(words, &mut spec.task.container)?;
    spec.task.force_update = words.number("force")?.unwrap_or(0);
    set_restart_policy(words, &mut spec.task)?;
    set_placement(words, &mut spec.task.placement)?;
    set_resources(words, &mut spec.task.resources)?;
    spec.endpoint.ports = ports(words)?;
    for name in words.all("on-network") {
        spec.task.networks.push(NetworkAttachmentSpec {
            target: (*name).to_owned(),
            aliases: Vec::new(),
            driver_options: Labels::new(),
        });
    }
    if words.has("dnsrr") {
        spec.endpoint.mode = EndpointMode::DnsRoundRobin;
    }
    for (key, value) in words.all("label").iter().filter_map(|text| text.split_once(':')) {
        spec.labels.insert(key.to_owned(), value.replace('_', " "));
    }
    spec.update = update_config(words)?;
    Ok(spec)
}

fn mode(words: &Words<'_>) -> Result<ServiceMode, String> {
    let completions = words.number("completions")?;
    Ok(if words.has("global-job") {
        ServiceMode::GlobalJob
    } else if words.has("global") {
        ServiceMode::Global
    } else if let Some(total_completions) = completions {
        ServiceMode::ReplicatedJob {
            max_concurrent: words.number("concurrent")?.unwrap_or(1),
            total_completions,
        }
    } else {
        ServiceMode::Replicated {
            replicas: words.number("replicas")?.unwrap_or(1),
        }
    })
}

fn set_container(words: &Words<'_>, container: &mut ContainerSpec) -> Result<(), String> {
    container.image = words.get("image").unwrap_or("web:1").to_owned();
    container.stop_grace_period = words.seconds("grace")?;
    if let Some(value) = words.get("compose") {
        container
            .labels
            .insert(shoal_syntax::label::COMPOSE_CONTAINER.to_owned(), value.to_owned());
    }
    for driver in words.all("volume-driver") {
        container.mounts.push(volume("data", driver));
    }
    for name in words.all("volume") {
        container.mounts.push(volume(name, ""));
    }
    Ok(())
}

fn set_restart_policy(words: &Words<'_>, task: &mut TaskSpec) -> Result<(), String> {
    let restart = &mut task.restart;
    restart.condition = match words.get("restart") {
        Some("none") => RestartCondition::None,
        Some("on-failure") => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    restart.max_attempts = words.number("attempts")?.unwrap_or(0);
    restart.delay = words.seconds("restart-delay")?;
    restart.window = words.seconds("window")?.unwrap_or_default();
    Ok(())
}

fn set_placement(words: &Words<'_>, placement: &mut Placement) -> Result<(), String> {
    for text in words.all("where") {
        placement.constraints.push(text.replace("!:", "!=").replace(':', "=="));
    }
    for label in words.all("spread") {
        placement.preferences.push(Preference {
            spread: (*label).to_owned(),
        });
    }
    placement.max_replicas = words.number("max-per-node")?.unwrap_or(0);
    for architecture in words.all("platform") {
        placement.platforms.push(Platform {
            architecture: (*architecture).to_owned(),
            os: "linux".to_owned(),
        });
    }
    Ok(())
}

fn set_resources(words: &Words<'_>, resources: &mut Resources) -> Result<(), String> {
    let reservations = &mut resources.reservations;
    reservations.memory_bytes = i64::try_from(words.number("reserve-mib")?.unwrap_or(0)).unwrap_or(0) << 20;
    reservations.nano_cpus = i64::try_from(words.number("reserve-cpus")?.unwrap_or(0)).unwrap_or(0) * 1_000_000_000;
    let wanted = words.all("needs").iter().filter_map(|text| text.split_once(':'));
    resources.generic = wanted
        .filter_map(|(kind, count)| Some((kind.to_owned(), count.parse().ok()?)))
        .collect();
    Ok(())
}

fn ports(words: &Words<'_>) -> Result<Vec<PortConfig>, String> {
    let number = |text: &str| text.parse::<u16>().map_err(|_| format!("{text} is not a port"));
    let mut ports = Vec::new();
    for (key, mode) in [("publish", PublishMode::Ingress), ("host-port", PublishMode::Host)] {
        for text in words.all(key) {
            let (published, target) = text.split_once(':').ok_or("a port is written PUBLISHED:TARGET")?;
            ports.push(PortConfig {
                name: String::new(),
                protocol: PortProtocol::Tcp,
                published_port: number(published)?,
                target_port: number(target)?,
                mode,
                host_address: None,
            });
        }
    }
    Ok(ports)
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
