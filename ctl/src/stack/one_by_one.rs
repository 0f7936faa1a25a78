//! Sends the objects of a release one by one, as `docker stack deploy` does, to a swarm that cannot take it whole.

use std::collections::BTreeMap;

use shoal_api::types::{ReleaseRequest, Secret, ServiceCreateResponse, UpperIdResponse};
use shoal_client::services::{Credentials, UpdateOptions, send};
use shoal_client::{Client, registry_auth};
use shoal_console::error::Error;
use shoal_console::streams::{note, print_line};
use shoal_syntax::label::DEPENDS_ON;

use super::members::StackObjects;
use super::remove::remove_services;
use super::request::find_existing;
use crate::secret_config::Kind;

/// Creates or updates each object of the request. `known` has the stack's objects that are already deployed.
pub(super) async fn deploy(client: &Client, request: ReleaseRequest, known: &StackObjects) -> Result<(), Error> {
    if request.prune {
        // Prune first, to free the ports of removed services.
        let mut failures = Vec::new();
        remove_services(client, known.orphans(&request), &mut failures).await?;
        Error::all(failures)?;
    }
    for network in &request.networks {
        print_line(&format!("Creating network {}", network.name))?;
        client
            .post("/networks/create", "create the network")
            .json(network)
            .done()
            .await?;
    }
    let secret_ids = apply(client, Kind::Secret, &request).await?;
    let config_ids = apply(client, Kind::Config, &request).await?;
    for service in request.services {
        let mut spec = service.spec;
        let auth = service.registry_auth;
        if spec.labels.remove(DEPENDS_ON).is_some() {
            note(&format!(
                "Ignoring depends_on of {}: the stack is sent one service at a time",
                spec.name
            ));
        }
        let container = spec.task_template.container_spec.get_or_insert_default();
        for secret in &mut container.secrets {
            secret.secret_id = secret_ids.get(&secret.secret_name).cloned().unwrap_or_default();
        }
        for config in &mut container.configs {
            config.config_id = config_ids.get(&config.config_name).cloned().unwrap_or_default();
        }
        announce(&spec.name, known)?;
        if let Some(existing) = known.service(&spec.name) {
            // The file does not specify the force-update counter, so keep the current one.
            spec.task_template.force_update = existing.spec.task_template.force_update;
            let credentials = if auth.is_some() {
                Credentials::FromClient
            } else {
                Credentials::FromSpec
            };
            let options = UpdateOptions {
                credentials,
                ..UpdateOptions::default()
            };
            send(client, existing, &spec, options).await?;
            continue;
        }
        let mut call = client.post("/services/create", "create the service");
        if let Some(auth) = auth {
            call = call.header(registry_auth::HEADER, auth.to_header());
        }
        let created: ServiceCreateResponse = call.json(&spec).fetch().await?;
        for warning in &created.warnings {
            note(warning);
        }
    }
    Ok(())
}

pub(super) fn announce(name: &str, known: &StackObjects) -> Result<(), Error> {
    match known.service(name) {
        Some(existing) => print_line(&format!("Updating service {name} (id: {})", existing.id)),
        None => print_line(&format!("Creating service {name}")),
    }
}

/// Creates the secrets or configs that are missing, and updates those that exist; the managers find out whether the
/// data has changed. Returns the IDs by name, including those of external objects.
async fn apply(client: &Client, kind: Kind, request: &ReleaseRequest) -> Result<BTreeMap<String, String>, Error> {
    let existing = find_existing(client, kind, request).await?;
    let mut identifiers: BTreeMap<String, String> = existing
        .iter()
        .map(|object| (object.spec.name.clone(), object.id.clone()))
        .collect();
    for spec in kind.choose(&request.secrets, &request.configs) {
        if let Some(deployed) = existing.iter().find(|object| object.spec.name == spec.name) {
            let path = format!("{}/{}/update", kind.path(), deployed.id);
            let call = client.post(path, kind.choose("update the secret", "update the config"));
            call.query("version", deployed.version.index.to_string())
                .json(spec)
                .done()
                .await?;
            // Changed content creates a new object with the same name, so fetch the ID again.
            let call = client.get(
                format!("{}/{}", kind.path(), spec.name),
                kind.choose("find the secret", "find the config"),
            );
            identifiers.insert(spec.name.clone(), call.fetch::<Secret>().await?.id);
            continue;
        }
        print_line(&format!("Creating {} {}", kind.choose("secret", "config"), spec.name))?;
        let path = format!("{}/create", kind.path());
        let call = client.post(path, kind.choose("create the secret", "create the config"));
        let created: UpperIdResponse = call.json(spec).fetch().await?;
        identifiers.insert(spec.name.clone(), created.id);
    }
    Ok(identifiers)
}
