//! Finds a stack's objects in the swarm by their label.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use shoal_api::types::{NetworkResource, ReleaseRequest, Secret, Service};
use shoal_client::stacks::revisions_path;
use shoal_client::{Client, Filters};
use shoal_compose::STACK_LABEL;
use shoal_console::error::Error;
use shoal_syntax::label::ONE_OFF_OF;

/// All objects of one stack.
#[derive(Default)]
pub(super) struct StackObjects {
    pub(super) services: Vec<Service>,
    pub(super) secrets: Vec<Secret>,
    /// Decoded as `Secret`, because a config's fields are a subset.
    pub(super) configs: Vec<Secret>,
    pub(super) networks: Vec<NetworkResource>,
}

impl StackObjects {
    pub(super) async fn fetch(client: &Client, stack: &str) -> Result<Self, Error> {
        Ok(Self {
            services: labelled(client, "/services", "list the services", stack).await?,
            secrets: labelled(client, "/secrets", "list the secrets", stack).await?,
            configs: labelled(client, "/configs", "list the configs", stack).await?,
            networks: labelled(client, "/networks", "list the networks", stack).await?,
        })
    }

    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.spec.name == name)
    }

    /// Returns the deployed services that the request neither releases nor keeps. One-off jobs are never orphans.
    pub(super) fn orphans(&self, request: &ReleaseRequest) -> impl Iterator<Item = &Service> {
        let is_wanted = |name: &String| {
            request.keep.contains(name) || request.services.iter().any(|service| service.spec.name == *name)
        };
        self.services
            .iter()
            .filter(move |service| !is_wanted(&service.spec.name) && !service.spec.labels.contains_key(ONE_OFF_OF))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services.len() + self.secrets.len() + self.configs.len() + self.networks.len() == 0
    }
}

async fn labelled<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    action: &'static str,
    stack: &str,
) -> Result<Vec<T>, Error> {
    client.get(path, action).filters(&stack_filters(stack)).fetch().await
}

/// Returns a stack's services, with their numbers of tasks.
pub(super) async fn stack_services(client: &Client, stack: &str) -> Result<Vec<Service>, Error> {
    client
        .get("/services", "list the services")
        .query("status", "true")
        .filters(&stack_filters(stack))
        .fetch()
        .await
}

/// Fails if the user's roles do not cover the stack. Call this when a stack seems empty: the daemon leaves out of its
/// lists what a user may not see, without an error.
pub(super) async fn check_visible(client: &Client, stack: &str) -> Result<(), Error> {
    if !client.is_user() {
        return Ok(());
    }
    match client.get(revisions_path(stack), "read the stack").done().await {
        Err(denied @ Error::Api { status: 403, .. }) => Err(denied),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the filters that select a stack's objects.
pub(super) fn stack_filters(stack: &str) -> Filters {
    Filters::from([(
        "label".to_owned(),
        BTreeMap::from([(format!("{STACK_LABEL}={stack}"), true)]),
    )])
}
