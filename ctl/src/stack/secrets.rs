//! Sends the edits of a project's secrets and configs, and guards those that other files have deployed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{ReleaseOptions, ReleaseRequest, ReleaseService, Revision, SecretSpec, ServiceSpec};
use shoal_client::Client;
use shoal_client::limits::SECRET_OR_CONFIG_BYTES_MAX;
use shoal_client::stacks::revisions_path;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_plan::{EditedSecret, SecretName};

use super::request::find_existing;
use crate::secret_config::Kind;

/// Adds the secrets and configs of deployed services with their new data, unless the request has them.
pub(super) async fn add_edited(
    client: &Client,
    request: &mut ReleaseRequest,
    edited: BTreeSet<EditedSecret>,
) -> Result<(), Error> {
    for EditedSecret { name, file } in edited {
        let (kind, name) = match name {
            SecretName::Secret(name) => (Kind::Secret, name),
            SecretName::Config(name) => (Kind::Config, name),
        };
        let requested = kind.choose(&request.secrets, &request.configs);
        if requested.iter().any(|spec| spec.name == name) {
            continue;
        }
        let existing = find_existing(client, kind, request).await?;
        if let Some(deployed) = existing.into_iter().find(|known| known.spec.name == name) {
            let data = input::read(&file, SECRET_OR_CONFIG_BYTES_MAX)?.into();
            kind.choose(&mut request.secrets, &mut request.configs)
                .push(SecretSpec { data, ..deployed.spec });
        }
    }
    Ok(())
}

/// Removes secrets and configs from the request, so that its services get the versions that the swarm has.
pub(super) fn omit(request: &mut ReleaseRequest, names: &BTreeSet<SecretName>) {
    request
        .secrets
        .retain(|spec| !names.contains(&SecretName::Secret(spec.name.clone())));
    request
        .configs
        .retain(|spec| !names.contains(&SecretName::Config(spec.name.clone())));
}

/// Fails if the request would change the data of one of the `protected` secrets or configs.
pub(super) async fn check_unchanged(
    client: &Client,
    stack: &str,
    request: &ReleaseRequest,
    protected: &BTreeMap<SecretName, &ServiceSpec>,
) -> Result<(), Error> {
    let mut preview = ReleaseRequest {
        options: ReleaseOptions {
            dry_run: true,
            ..ReleaseOptions::default()
        },
        secrets: request.secrets.clone(),
        configs: request.configs.clone(),
        ..ReleaseRequest::default()
    };
    preview
        .secrets
        .retain(|spec| protected.contains_key(&SecretName::Secret(spec.name.clone())));
    preview
        .configs
        .retain(|spec| protected.contains_key(&SecretName::Config(spec.name.clone())));
    let Some(user) = protected.values().next() else {
        return Ok(());
    };
    if preview.secrets.is_empty() && preview.configs.is_empty() {
        return Ok(());
    }
    // A release needs a service. One that is deployed as it is adds no change to the preview.
    preview.services.push(ReleaseService {
        spec: (*user).clone(),
        ..ReleaseService::default()
    });
    // Only the managers can compare the contents of secrets.
    let revision: Revision = client
        .post(revisions_path(stack), "compare the secrets")
        .json(&preview)
        .fetch()
        .await?;
    if revision.actions.is_empty() {
        return Ok(());
    }
    Err(Error::usage(
        format!(
            "these files would change the data of a secret or config that other services use ({})",
            revision.actions.join(", ")
        ),
        "to change it for them too, run `shoal compose up --detach` with files that have those services; otherwise give it \
         another `name`, or use another --project-name",
    ))
}
