//! Turns a stack into the request for its release: reads its data and environment files, and checks its references.

mod environment;

use std::collections::BTreeMap;

use shoal_api::types::{NetworkResource, ReleaseRequest, ReleaseService, Secret, SecretSpec, ServiceSpec};
use shoal_client::Client;
use shoal_client::limits::SECRET_OR_CONFIG_BYTES_MAX;
use shoal_compose::{DataSource, Dialect, Stack, StackSecretOrConfig};
use shoal_console::error::Error;
use shoal_console::input;
use shoal_plan::keep_mode;

use super::files::{Reader, Variables};
use super::members::StackObjects;
use crate::failure::{CommandError, FlagError};
use crate::secret_config::Kind;
use crate::service::check_host_access;

/// Builds the request for a stack's release. The services are in the stack's order, and their images are not resolved
/// yet.
pub(super) async fn prepare(client: &Client, stack: &Stack, known: &StackObjects) -> Result<ReleaseRequest, Error> {
    check_networks(client, &stack.external_networks).await?;
    let with_data = |item: &StackSecretOrConfig| {
        Ok(SecretSpec {
            data: read_data(&item.spec.name, &item.source, &stack.variables)?.into(),
            ..item.spec.clone()
        })
    };
    let mut request = ReleaseRequest {
        secrets: stack.secrets.iter().map(with_data).collect::<Result<_, Error>>()?,
        configs: stack.configs.iter().map(with_data).collect::<Result<_, Error>>()?,
        networks: super::networks::missing(stack, &known.networks)?,
        keep: stack.inactive_services.clone(),
        rerun: stack.dialect == Dialect::Project,
        fail_fast: stack.fail_fast.clone(),
        ..ReleaseRequest::default()
    };
    let mut reader = Reader::default();
    for service in &stack.services {
        let mut spec = service.spec.clone();
        spec.task_template.container_spec.get_or_insert_default().env =
            environment::of_service(service, stack, &mut reader)?;
        if let Some(deployed) = known.service(&spec.name) {
            keep_mode(&mut spec, service, &deployed.spec, stack);
        }
        let mut pre_start = service.pre_start.clone();
        for step in &mut pre_start {
            step.env = with_values(&step.env, &stack.variables);
            environment::escape_templates(&mut step.env, &spec.name, stack);
        }
        request.services.push(ReleaseService {
            spec,
            pre_start,
            registry_auth: None,
        });
    }
    // This fails if an external secret or config is missing.
    for kind in [Kind::Secret, Kind::Config] {
        find_existing(client, kind, &request).await?;
    }
    let specs: Vec<_> = request.services.iter().map(|service| service.spec.clone()).collect();
    check_host_access(client, &specs).await?;
    Ok(request)
}

/// Fails if the swarm lacks one of the external networks.
async fn check_networks(client: &Client, external: &[String]) -> Result<(), Error> {
    for name in external {
        let call = client
            .get(format!("/networks/{name}"), "find the network")
            .query("scope", "swarm");
        match call.fetch::<NetworkResource>().await {
            Ok(_) => {}
            Err(Error::Api { status: 404, .. }) => {
                return Err(CommandError::ExternalNetwork { name: name.clone() }.into());
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Turns each bare `NAME` into `NAME=VALUE` if `variables` has a value for it. Other entries stay as they are.
pub(super) fn with_values(entries: &[String], variables: &Variables) -> Vec<String> {
    entries
        .iter()
        .map(|entry| match variables.get(entry) {
            Some(value) => format!("{entry}={value}"),
            None => entry.clone(),
        })
        .collect()
}

/// Returns the data of the secret or config `name`. It is empty if a driver provides the data.
pub(super) fn read_data(name: &str, source: &DataSource, variables: &Variables) -> Result<Vec<u8>, Error> {
    Ok(match source {
        DataSource::File(file) => input::read(file, SECRET_OR_CONFIG_BYTES_MAX)?,
        DataSource::Content(text) => text.clone().into_bytes(),
        DataSource::Variable(variable) => {
            let unset = || FlagError::NoDataVariable {
                name: name.to_owned(),
                variable: variable.clone(),
            };
            let value = variables.get(variable).filter(|value| !value.is_empty());
            value.ok_or_else(unset)?.clone().into_bytes()
        }
        DataSource::Driver => Vec::new(),
    })
}

/// Returns the existing secrets or configs that the request names. Fails if an external one is missing.
pub(super) async fn find_existing(client: &Client, kind: Kind, request: &ReleaseRequest) -> Result<Vec<Secret>, Error> {
    let wanted = kind.choose(&request.secrets, &request.configs);
    let referred = request.services.iter().flat_map(|service| kind.names_in(&service.spec));
    // The names have the form of a filter's values, in which each maps to `true`.
    let names: BTreeMap<String, bool> = referred
        .chain(wanted.iter().map(|spec| spec.name.clone()))
        .map(|name| (name, true))
        .collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let call = client.get(kind.path(), kind.choose("find the secrets", "find the configs"));
    let known: Vec<Secret> = call
        .filters(&[("name".to_owned(), names.clone())].into())
        .fetch()
        .await?;
    let will_exist = |name: &String| {
        wanted.iter().any(|spec| spec.name == *name) || known.iter().any(|known| known.spec.name == *name)
    };
    match names.into_keys().find(|name| !will_exist(name)) {
        Some(name) => Err(Error::Reference {
            kind: kind.choose("secret", "config"),
            name,
        }),
        None => Ok(known),
    }
}

impl Kind {
    /// Returns the names of the secrets or configs that a service refers to.
    fn names_in(self, spec: &ServiceSpec) -> Vec<String> {
        let Some(container) = &spec.task_template.container_spec else {
            return Vec::new();
        };
        match self {
            Self::Secret => container
                .secrets
                .iter()
                .map(|secret| secret.secret_name.clone())
                .collect(),
            Self::Config => container
                .configs
                .iter()
                .map(|config| config.config_name.clone())
                .collect(),
        }
    }
}
