//! Checks Docker's objects with Shoal's own admission, before there is a swarm.
//!
//! `shoald admit` on the first host creates the objects in a simulated swarm. It reads one `KIND JSON` from each line,
//! and answers with the new object's ID or with the reason for refusing it.
//!
//! A *group* is a set of services and standalone containers, its *members*, that must move to Shoal together.

use std::io;

use serde::Serialize;
use shoal_api::types::{Base64Bytes, SecretSpec};
use shoal_client::ssh::quote;
use shoal_console::error::Error;
use shoal_hosts::{Findings, Session, SurveyedHost};

use crate::groups::Group;
use crate::inventory::Inventory;
use crate::translate::{self, Translator};

/// Stands for a secret's value, which has not been read yet.
const PLACEHOLDER_VALUE: &[u8] = b"unread";

/// Says how to change a refused object in Docker, which can update only a service in place.
fn fix_for(kind: &str) -> &'static str {
    match kind {
        "service" => "change that with `docker service update` and in its file, or remove the service",
        "network" | "local-network" => "remove it from Docker, and create it and its users again without that setting",
        _ => "create it again in Docker without that setting, or remove it",
    }
}

/// A running `shoald admit`.
struct Admission<'a> {
    session: Session,
    findings: &'a mut Findings,
}

impl Admission<'_> {
    /// Returns the object's ID if it is accepted, and otherwise adds an obstacle.
    async fn check(&mut self, kind: &str, name: &str, spec: &impl Serialize) -> io::Result<Option<String>> {
        let request = format!("{kind} {}", serde_json::to_string(spec)?);
        self.session.write_line(&request).await?;
        let answer: Result<String, String> = serde_json::from_str(&self.session.read_line().await?)?;
        match answer {
            Ok(id) => Ok(Some(id)),
            Err(problem) => {
                let subject = format!("{} {name}", kind.trim_start_matches("local-"));
                self.findings.refuse(&subject, problem, fix_for(kind));
                Ok(None)
            }
        }
    }

    async fn check_all(&mut self, inventory: &Inventory, groups: &[&Group]) -> io::Result<()> {
        let mut translator = Translator::new(inventory);
        self.check_networks(inventory).await?;
        self.check_secrets_and_configs(inventory, &mut translator).await?;
        self.check_members(inventory, groups, &translator).await
    }

    async fn check_networks(&mut self, inventory: &Inventory) -> io::Result<()> {
        for request in inventory.networks.iter().filter_map(translate::network) {
            self.check("network", &request.name, &request).await?;
        }
        for request in inventory.local_networks().filter_map(translate::network) {
            self.check("local-network", &request.name, &request).await?;
        }
        Ok(())
    }

    /// Checks the secrets and configs. It also gives `translator` the IDs that they get in the simulated swarm, because
    /// the services that are checked next must refer to those.
    async fn check_secrets_and_configs(
        &mut self,
        inventory: &Inventory,
        translator: &mut Translator,
    ) -> io::Result<()> {
        for secret in &inventory.secrets {
            let data = if secret.spec.driver.is_some() {
                Vec::new()
            } else {
                PLACEHOLDER_VALUE.to_vec()
            };
            let spec = SecretSpec {
                data: Base64Bytes(data),
                ..secret.spec.clone()
            };
            if let Some(id) = self.check("secret", &spec.name, &spec).await? {
                translator.ids.insert(secret.id.clone(), id);
            }
        }
        for config in &inventory.configs {
            if let Some(id) = self.check("config", &config.spec.name, &config.spec).await? {
                translator.ids.insert(config.id.clone(), id);
            }
        }
        Ok(())
    }

    async fn check_members(
        &mut self,
        inventory: &Inventory,
        groups: &[&Group],
        translator: &Translator,
    ) -> io::Result<()> {
        for member in groups.iter().flat_map(|group| &group.services) {
            let Some(docker) = inventory.service(&member.id) else {
                continue;
            };
            let spec = translator.service(&docker.service);
            self.check("service", &docker.service.spec.name, &spec).await?;
        }
        for member in groups.iter().flat_map(|group| &group.containers) {
            let Some((host, container)) = inventory.container(&member.host, &member.id) else {
                continue;
            };
            let name = format!("{} on {}", member.name, host.name);
            self.check("container", &name, &translator.container(container)).await?;
        }
        Ok(())
    }
}

/// Adds an obstacle for each network, secret, config and member of `groups` that Shoal would refuse. Does nothing if
/// the host has no `shoald`, which is an obstacle of its own.
pub(crate) async fn check(
    host: &SurveyedHost,
    inventory: &Inventory,
    groups: &[&Group],
    findings: &mut Findings,
) -> Result<(), Error> {
    let Some(shoald) = host.shoald() else { return Ok(()) };
    let failed = host.connection.failure("check the specs with a shoald of this version");
    let script = format!("exec {} admit", quote(&shoald));
    let session = host.connection.start(&script).await.map_err(failed)?;
    Admission { session, findings }
        .check_all(inventory, groups)
        .await
        .map_err(failed)
}
