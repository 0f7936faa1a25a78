//! Resolves a service spec's references before it is sent: networks, secrets and configs by name.

use std::collections::BTreeSet;

use shoal_api::types::{
    Config, ConfigReference, ContainerSpec, FileTarget, NetworkAttachmentConfig, NetworkResource, Secret,
    SecretReference, ServiceSpec,
};
use shoal_client::{Client, Filters};
use shoal_console::error::Error;

use super::spec::container;
use crate::failure::FlagError;
use crate::flags::attachment::{FileFlag, NetworkFlag};

/// Returns the ID of a swarm-scoped network.
pub(crate) async fn network_id(client: &Client, name: &str) -> Result<String, Error> {
    let call = client
        .get(format!("/networks/{name}"), "find the network")
        .query("scope", "swarm");
    let network: NetworkResource = call.fetch().await?;
    Ok(network.id)
}

/// Attaches the networks of `--network`, sorted by ID.
pub(crate) async fn attach_networks(
    client: &Client,
    flags: &[NetworkFlag],
    spec: &mut ServiceSpec,
) -> Result<(), Error> {
    let networks = &mut spec.task_template.networks;
    for flag in flags {
        networks.push(attachment(flag, network_id(client, &flag.target).await?));
    }
    networks.sort_by(|left, right| left.target.cmp(&right.target));
    Ok(())
}

pub(crate) fn attachment(flag: &NetworkFlag, id: String) -> NetworkAttachmentConfig {
    NetworkAttachmentConfig {
        target: id,
        aliases: flag.aliases.clone(),
        driver_opts: flag.driver_options.clone(),
    }
}

/// Appends the secrets and configs from the flags to those in the spec.
pub(crate) async fn attach_files(
    client: &Client,
    secrets: &[FileFlag],
    configs: &[FileFlag],
    spec: &mut ServiceSpec,
) -> Result<(), Error> {
    check_targets("secret", secrets)?;
    check_targets("config", configs)?;
    let container: &mut ContainerSpec = container(&mut spec.task_template);
    if !secrets.is_empty() {
        let known: Vec<Secret> = client
            .get("/secrets", "find the secrets")
            .filters(&name_filters(secrets))
            .fetch()
            .await?;
        for flag in secrets {
            let secret = known.iter().find(|secret| secret.spec.name == flag.source);
            let secret = secret.ok_or_else(|| not_found("secret", flag))?;
            let reference = SecretReference {
                file: Some(file_target(flag)),
                secret_id: secret.id.clone(),
                secret_name: flag.source.clone(),
            };
            container.secrets.push(reference);
        }
    }
    if !configs.is_empty() {
        let known: Vec<Config> = client
            .get("/configs", "find the configs")
            .filters(&name_filters(configs))
            .fetch()
            .await?;
        for flag in configs {
            let config = known.iter().find(|config| config.spec.name == flag.source);
            let config = config.ok_or_else(|| not_found("config", flag))?;
            let reference = ConfigReference {
                file: Some(file_target(flag)),
                runtime: None,
                config_id: config.id.clone(),
                config_name: flag.source.clone(),
            };
            container.configs.push(reference);
        }
    }
    Ok(())
}

/// Fails if two flags name the same file in the container.
fn check_targets(kind: &'static str, flags: &[FileFlag]) -> Result<(), FlagError> {
    let mut targets = BTreeSet::new();
    for flag in flags {
        let is_new = targets.insert(&flag.target);
        if !is_new {
            return Err(FlagError::FileTarget {
                kind,
                name: flag.source.clone(),
            });
        }
    }
    Ok(())
}

fn file_target(flag: &FileFlag) -> FileTarget {
    FileTarget {
        name: flag.target.clone(),
        uid: flag.uid.clone(),
        gid: flag.gid.clone(),
        mode: flag.mode,
    }
}

fn name_filters(flags: &[FileFlag]) -> Filters {
    let names = flags.iter().map(|flag| (flag.source.clone(), true)).collect();
    Filters::from([("name".to_owned(), names)])
}

fn not_found(kind: &'static str, flag: &FileFlag) -> Error {
    Error::Reference {
        kind,
        name: flag.source.clone(),
    }
}
