//! Checks Docker's objects with Shoal's own admission, before there is a swarm: `shoald admit` on the first host creates
//! them in a simulated one.

use std::io;

use serde::Serialize;
use shoal_api::types::{Base64Bytes, SecretSpec};
use shoal_console::error::Error;
use shoal_hosts::{Findings, Session, SurveyedHost};
use tokio::io::AsyncWriteExt;

use crate::groups::Group;
use crate::inventory::Inventory;
use crate::translate::{self, Translator};

struct Admission<'a> {
    session: Session,
    findings: &'a mut Findings,
}

impl Admission<'_> {
    /// Returns the object's ID if it is accepted.
    async fn check(&mut self, kind: &str, name: &str, spec: &impl Serialize) -> io::Result<Option<String>> {
        self.session
            .0
            .write_all(format!("{kind} {}\n", serde_json::to_string(spec)?).as_bytes())
            .await?;
        let answer: Result<String, String> = serde_json::from_str(&self.session.read_line().await?)?;
        if let Err(problem) = &answer {
            let subject = format!("{} {name}", kind.trim_start_matches("local-"));
            self.findings
                .refuse(&subject, problem, "change that in Docker, or remove the object");
        }
        Ok(answer.ok())
    }

    async fn check_all(&mut self, inventory: &Inventory, groups: &[&Group]) -> io::Result<()> {
        let mut translator = Translator::new(inventory);
        for request in inventory.networks.iter().filter_map(translate::network) {
            self.check("network", &request.name, &request).await?;
        }
        for request in inventory
            .hosts
            .iter()
            .flat_map(|host| &host.networks)
            .filter_map(translate::network)
        {
            self.check("local-network", &request.name, &request).await?;
        }
        for secret in &inventory.secrets {
            let data = Base64Bytes(if secret.spec.driver.is_some() {
                Vec::new()
            } else {
                b"unread".to_vec()
            });
            let id = self
                .check(
                    "secret",
                    &secret.spec.name,
                    &SecretSpec {
                        data,
                        ..secret.spec.clone()
                    },
                )
                .await?;
            translator.ids.extend(id.map(|id| (secret.id.clone(), id)));
        }
        for config in &inventory.configs {
            let id = self.check("config", &config.spec.name, &config.spec).await?;
            translator.ids.extend(id.map(|id| (config.id.clone(), id)));
        }
        for docker in groups
            .iter()
            .flat_map(|group| &group.services)
            .filter_map(|it| inventory.service(&it.id))
        {
            self.check(
                "service",
                &docker.service.spec.name,
                &translator.service(&docker.service),
            )
            .await?;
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

/// Does nothing if the host has no package, which is an obstacle of its own.
pub(crate) async fn check(
    host: &SurveyedHost,
    inventory: &Inventory,
    groups: &[&Group],
    findings: &mut Findings,
) -> Result<(), Error> {
    let Some(shoald) = host.shoald() else { return Ok(()) };
    let failed = host.connection.failure("check the specs with a shoald of this version");
    let script = format!("exec {shoald} admit");
    let session = host.connection.start(&script).await.map_err(failed)?;
    Admission { session, findings }
        .check_all(inventory, groups)
        .await
        .map_err(failed)
}
