//! Resolves a service spec's references before it is sent: networks, secrets and configs by name, and the image to its
//! current digest in the registry.

use std::collections::BTreeSet;

use shoal_api::types::{
    Config, ConfigReference, ContainerSpec, DistributionInspect, FileTarget, NetworkAttachmentConfig, NetworkResource,
    OciPlatform, Placement, Platform, Secret, SecretReference, ServiceSpec,
};
use shoal_client::{Client, Filters, registry_auth};
use shoal_console::error::Error;
use shoal_console::streams::note;

use super::flags::RegistryFlags;
use super::spec::container;
use crate::failure::FlagError;
use crate::flags::attachment::{FileFlag, NetworkFlag};

/// Returns the ID of a swarm-scoped network.
pub(crate) async fn network_id(client: &Client, name: &str) -> Result<String, Error> {
    let call = client.get(format!("/networks/{name}"), "find the network").query("scope", "swarm");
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
    NetworkAttachmentConfig { target: id, aliases: flag.aliases.clone(), driver_opts: flag.driver_options.clone() }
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
        let known: Vec<Secret> = client.get("/secrets", "find the secrets").filters(&named(secrets)).fetch().await?;
        for flag in secrets {
            let secret = known.iter().find(|secret| secret.spec.name == flag.source);
            let secret = secret.ok_or_else(|| not_found("secret", flag))?;
            let reference = SecretReference {
                file: Some(file(flag)),
                secret_id: secret.id.clone(),
                secret_name: flag.source.clone(),
            };
            container.secrets.push(reference);
        }
    }
    if !configs.is_empty() {
        let known: Vec<Config> = client.get("/configs", "find the configs").filters(&named(configs)).fetch().await?;
        for flag in configs {
            let config = known.iter().find(|config| config.spec.name == flag.source);
            let config = config.ok_or_else(|| not_found("config", flag))?;
            let reference = ConfigReference {
                file: Some(file(flag)),
                runtime: None,
                config_id: config.id.clone(),
                config_name: flag.source.clone(),
            };
            container.configs.push(reference);
        }
    }
    Ok(())
}

fn check_targets(kind: &'static str, flags: &[FileFlag]) -> Result<(), FlagError> {
    let mut targets = BTreeSet::new();
    let second = flags.iter().find(|flag| !targets.insert(&flag.target));
    second.map_or(Ok(()), |flag| Err(FlagError::FileTarget { kind, name: flag.source.clone() }))
}

fn file(flag: &FileFlag) -> FileTarget {
    FileTarget { name: flag.target.clone(), uid: flag.uid.clone(), gid: flag.gid.clone(), mode: flag.mode }
}

fn named(flags: &[FileFlag]) -> Filters {
    let names = flags.iter().map(|flag| (flag.source.clone(), true)).collect();
    Filters::from([("name".to_owned(), names)])
}

fn not_found(kind: &'static str, flag: &FileFlag) -> Error {
    Error::Reference { kind, name: flag.source.clone() }
}

/// Adds the default tag to the image and, if the registry or the manager has it, its digest and platforms, so that every
/// task runs the same image. Otherwise, prints a warning and continues.
pub(crate) async fn pin_image(client: &Client, registry: RegistryFlags, spec: &mut ServiceSpec) -> Result<(), Error> {
    look_up_image(client, registry, spec, false).await.map(drop)
}

/// Like [`pin_image`]. With `with_volumes`, it also returns the paths of the image's volumes, if the daemon finds them.
pub(crate) async fn look_up_image(
    client: &Client,
    registry: RegistryFlags,
    spec: &mut ServiceSpec,
    with_volumes: bool,
) -> Result<Option<Vec<String>>, Error> {
    let task = &mut spec.task_template;
    let image = container(task).image.clone();
    let is_pinned = image.contains('@');
    if image.is_empty() || is_pinned && !with_volumes {
        return Ok(None);
    }
    let tagged = with_tag(&image);
    container(task).image.clone_from(&tagged);
    if registry.no_resolve_image {
        return Ok(None);
    }
    let mut call = client.get(format!("/distribution/{tagged}/json"), "find the image").query("service", "1");
    if with_volumes {
        call = call.query("volumes", "1");
    }
    if registry.with_registry_auth {
        call = call.header(registry_auth::HEADER, registry_auth::for_image(client, &image)?);
    }
    match call.fetch::<DistributionInspect>().await {
        Ok(found) if is_pinned => return Ok(found.volumes),
        Err(Error::Api { .. }) if is_pinned => {}
        Ok(found) if !found.descriptor.digest.is_empty() => {
            container(task).image = format!("{tagged}@{}", found.descriptor.digest);
            let placement: &mut Placement = task.placement.get_or_insert_default();
            placement.platforms = found.platforms.into_iter().map(platform).collect();
            return Ok(found.volumes);
        }
        Ok(_) | Err(Error::Api { .. }) => format!(
            "image {tagged} could not be accessed on a registry to record\nits digest. Each node will access {tagged} independently,\npossibly leading to different nodes running different\nversions of the image.\n"
).split('\n').for_each(note),
        Err(other) => return Err(other),
    }
    Ok(None)
}

/// Appends `:latest` to a reference that has no tag.
pub(crate) fn with_tag(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    if last.contains(':') { image.to_owned() } else { format!("{image}:latest") }
}

/// Converts a registry platform to the form that the scheduler compares. ARM is left unconstrained, because nodes do
/// not report its variants.
fn platform(platform: OciPlatform) -> Platform {
    let architecture = if platform.architecture == "arm" { String::new() } else { platform.architecture };
    Platform { architecture, os: platform.os }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_port_is_not_a_tag() {
        assert_eq!(with_tag("alpine"), "alpine:latest");
        assert_eq!(with_tag("10.0.0.6:5000/web"), "10.0.0.6:5000/web:latest");
        assert_eq!(with_tag("10.0.0.6:5000/web:1"), "10.0.0.6:5000/web:1");
    }
}
