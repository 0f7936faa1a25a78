//! Creates in Shoal what the groups need: networks, configs, secrets and images. What an earlier run has created stays.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{Config, NetworkResource, Secret, Timestamp};
use shoal_client::nodes::list_nodes;
use shoal_client::{Client, registry_auth};
use shoal_console::error::Error;
use shoal_console::streams::note;

use crate::fleet::Fleet;
use crate::inventory::Inventory;
use crate::options::StartOptions;
use crate::translate::{self, Translator};
use crate::{images, secrets};

pub(crate) async fn copy(fleet: &Fleet, inventory: &Inventory, options: &StartOptions) -> Result<Translator, Error> {
    let shoal = fleet.shoal()?;
    let mut translator = Translator::new(inventory);
    for node in list_nodes(shoal).await? {
        let twin = inventory
            .nodes
            .iter()
            .find(|twin| twin.description.hostname == node.description.hostname);
        translator.ids.extend(twin.map(|twin| (twin.id.clone(), node.id)));
    }
    note("Copying the networks, configs and secrets.");
    for host in &inventory.hosts {
        copy_networks(fleet.host(&host.name)?.shoal()?, &host.networks).await?;
    }
    copy_networks(shoal, &inventory.networks).await?;
    let known = list(shoal, "config").await?;
    for config in inventory
        .configs
        .iter()
        .filter(|config| !known.contains_key(&config.spec.name))
    {
        shoal
            .post("/configs/create", "create the config")
            .json(&config.spec)
            .done()
            .await?;
    }
    secrets::copy(fleet, inventory, &options.secret_files).await?;
    let configs = inventory.configs.iter().map(
        |Config {
             id, created_at, spec, ..
         }| (id, *created_at, &spec.name),
    );
    let secrets = inventory.secrets.iter().map(
        |Secret {
             id, created_at, spec, ..
         }| (id, *created_at, &spec.name),
    );
    for (kind, originals) in [("config", configs.collect::<Vec<_>>()), ("secret", secrets.collect())] {
        let copies = list(shoal, kind).await?;
        for (id, created_at, name) in originals {
            let Some((copy, _)) = copies.get(name).filter(|(_, copied_at)| created_at <= *copied_at) else {
                return Err(Error::Task {
                    message: format!("{kind} {name} was created again in Docker after it was copied"),
                    hint: format!("remove the copy with `shoal {kind} rm` on a manager, and run this command again"),
                });
            };
            translator.ids.insert(id.clone(), copy.clone());
        }
    }
    images::copy(fleet, inventory, &mut translator).await?;
    if options.stores_credentials {
        let registries = images::of_services(inventory)
            .into_iter()
            .map(registry_auth::registry_of);
        for registry in registries.collect::<BTreeSet<_>>() {
            let header = registry_auth::for_registry(shoal, registry)?.to_header();
            translator.credentials.insert(registry.to_owned(), header);
        }
    }
    Ok(translator)
}

/// Returns the ID and the creation time of each secret or config, by its name. The two have the same fields.
pub(crate) async fn list(shoal: &Client, kind: &str) -> Result<BTreeMap<String, (String, Timestamp)>, Error> {
    let all: Vec<Secret> = shoal
        .get(format!("/{kind}s"), "list the secrets and configs")
        .fetch()
        .await?;
    Ok(all
        .into_iter()
        .map(|object| (object.spec.name, (object.id, object.created_at)))
        .collect())
}

async fn copy_networks(shoal: &Client, networks: &[NetworkResource]) -> Result<(), Error> {
    let known: Vec<NetworkResource> = shoal.get("/networks", "list the networks").fetch().await?;
    let known: BTreeSet<String> = known.into_iter().map(|network| network.name).collect();
    let missing = networks
        .iter()
        .filter(|network| !known.contains(&network.name))
        .filter_map(translate::network);
    let (configurations, others): (Vec<_>, Vec<_>) = missing.partition(|request| request.config_only);
    for request in configurations.iter().chain(&others) {
        let outcome = shoal
            .post("/networks/create", "create the network")
            .json(request)
            .done()
            .await;
        outcome.map_err(|error| Error::Task {
            message: format!("network {}: {error}", request.name),
            hint: "create it in Shoal by hand, or remove it from Docker, and run this command again".to_owned(),
        })?;
    }
    Ok(())
}
