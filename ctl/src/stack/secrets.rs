//! Adjusts the secrets and configs in a project's release. It adds those whose files were edited, and refuses to change
//! those that services from other Compose files use.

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

/// Adds each edited secret or config to the request, with its deployed spec and its file's new data. It skips those
/// that the request already has, and those that are not deployed.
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

/// Fails if the request would change the data of one of the `protected` secrets or configs. `protected` maps each to
/// the spec of a deployed service that uses it.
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
    let Some(deployed_spec) = protected.values().next() else {
        return Ok(());
    };
    if preview.secrets.is_empty() && preview.configs.is_empty() {
        return Ok(());
    }
    // A release must have a service. A deployed service with its current spec adds no change to the preview.
    preview.services.push(ReleaseService {
        spec: (*deployed_spec).clone(),
        ..ReleaseService::default()
    });
    // Only the managers can read the data of secrets, so a dry run makes them compare it.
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
