//! The API calls that read a service and submit its updated spec.

use shoal_api::types::{Service, ServiceSpec, ServiceUpdateResponse};
use shoal_client::{Client, registry_auth};
use shoal_console::error::Error;
use shoal_console::streams::note;

/// Options for a service update request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UpdateOptions {
    /// Ask the daemon to roll back to the previous spec.
    pub(crate) rollback: bool,
    pub(crate) keep_secrets: bool,
    pub(crate) credentials: Credentials,
}

/// Which registry credentials the daemon uses for the image from now on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Credentials {
    /// Do not specify any, which leaves them unchanged.
    #[default]
    Unspecified,
    /// Use those of the current spec.
    FromSpec,
    /// Send the user's own credentials.
    FromClient,
}

/// Fetches a service by name or ID, without inserting defaults.
pub(crate) async fn fetch(client: &Client, name: &str) -> Result<Service, Error> {
    client.get(format!("/services/{name}"), "inspect the service").query("insertDefaults", "false").fetch().await
}

/// Posts a changed spec at the version that was read, and prints the daemon's warnings.
pub(crate) async fn send(
    client: &Client,
    service: &Service,
    spec: &ServiceSpec,
    options: UpdateOptions,
) -> Result<(), Error> {
    submit(client, service, spec, options).await?.iter().for_each(|warning| note(warning));
    Ok(())
}

/// Like [`send`], but returns the warnings.
pub(crate) async fn submit(
    client: &Client,
    service: &Service,
    spec: &ServiceSpec,
    options: UpdateOptions,
) -> Result<Vec<String>, Error> {
    let path = format!("/services/{}/update", service.id);
    let mut call = client.post(path, "update the service").query("version", service.version.index.to_string());
    if options.rollback {
        call = call.query("rollback", if options.keep_secrets { "keep-secrets" } else { "previous" });
    }
    match options.credentials {
        Credentials::Unspecified => {}
        Credentials::FromSpec => call = call.query("registryAuthFrom", "spec"),
        Credentials::FromClient => {
            let image = spec.task_template.container_spec.as_ref().map_or("", |container| container.image.as_str());
            call = call.header(registry_auth::HEADER, registry_auth::for_image(client, image)?);
        }
    }
    let response: ServiceUpdateResponse = call.json(spec).fetch().await?;
    Ok(response.warnings)
}

/// Promotes the canary of the spec that was read.
pub(crate) async fn promote(client: &Client, service: &Service) -> Result<(), Error> {
    let call = client.post(format!("/shoal/services/{}/promote", service.id), "promote the canary");
    call.query("version", service.version.index.to_string()).done().await.map_err(Error::or_unsupported)
}
