//! Reads a service and submits changes to its spec, for the commands that update, scale or promote services.

use shoal_api::types::{Service, ServiceMode, ServiceSpec, ServiceUpdateResponse};
use shoal_console::error::{Diagnosis, EXIT_FAILED, Error};
use shoal_console::streams::note;
use shoal_syntax::label;

use crate::{Client, registry_auth};

/// Options for a service update request.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpdateOptions {
    /// Ask the daemon to roll back to the previous spec.
    pub rollback: bool,
    /// In a rollback, keep the current secrets.
    pub keep_secrets: bool,
    pub credentials: Credentials,
}

/// Which registry credentials the daemon uses for the image from now on.
#[derive(Clone, Copy, Debug, Default)]
pub enum Credentials {
    /// Do not specify any, which leaves them unchanged.
    #[default]
    Unspecified,
    /// Use those of the current spec.
    FromSpec,
    /// Send the user's own credentials.
    FromClient,
}

/// Fetches a service by name or ID, without inserting defaults.
pub async fn fetch(client: &Client, name: &str) -> Result<Service, Error> {
    client
        .get(format!("/services/{name}"), "inspect the service")
        .query("insertDefaults", "false")
        .fetch()
        .await
}

/// Posts a changed spec at the version that was read, and prints the daemon's warnings.
pub async fn send(client: &Client, service: &Service, spec: &ServiceSpec, options: UpdateOptions) -> Result<(), Error> {
    for warning in submit(client, service, spec, options).await? {
        note(&warning);
    }
    Ok(())
}

/// Like [`send`], but returns the warnings.
pub async fn submit(
    client: &Client,
    service: &Service,
    spec: &ServiceSpec,
    options: UpdateOptions,
) -> Result<Vec<String>, Error> {
    let path = format!("/services/{}/update", service.id);
    let mut call = client
        .post(path, "update the service")
        .query("version", service.version.index.to_string());
    if options.rollback {
        let kind = if options.keep_secrets {
            "keep-secrets"
        } else {
            "previous"
        };
        call = call.query("rollback", kind);
    }
    match options.credentials {
        Credentials::Unspecified => {}
        Credentials::FromSpec => call = call.query("registryAuthFrom", "spec"),
        Credentials::FromClient => {
            let image = spec
                .task_template
                .container_spec
                .as_ref()
                .map_or("", |container| container.image.as_str());
            call = call.header(registry_auth::HEADER, registry_auth::for_image(client, image)?);
        }
    }
    let response: ServiceUpdateResponse = call.json(spec).fetch().await?;
    Ok(response.warnings)
}

/// Promotes the canary of the spec that was read.
pub async fn promote(client: &Client, service: &Service) -> Result<(), Error> {
    let call = client.post(format!("/shoal/services/{}/promote", service.id), "promote the canary");
    call.query("version", service.version.index.to_string())
        .done()
        .await
        .map_err(Error::or_unsupported)
}

/// Returns whether `shoal compose stop` or `--no-start` has stopped the service.
pub fn is_stopped(spec: &ServiceSpec) -> bool {
    label::boolean(&spec.labels, label::STOPPED) == Ok(Some(true))
}

/// A global service has no number of replicas.
#[derive(Debug, thiserror::Error)]
#[error("{0}: scale can only be used with replicated or replicated-job mode")]
pub struct NotScalable(pub String);

impl From<NotScalable> for Error {
    fn from(error: NotScalable) -> Self {
        Self::Command(Diagnosis {
            error: Box::new(error),
            hint: None,
            exit_code: EXIT_FAILED,
        })
    }
}

/// Sets the replicas of a service, or the completions of a job. `name` is for the error.
pub fn set_replicas(mode: &mut ServiceMode, name: &str, replicas: u64) -> Result<(), NotScalable> {
    if mode.global.is_some() || mode.global_job.is_some() {
        return Err(NotScalable(name.to_owned()));
    }
    if let Some(job) = &mut mode.replicated_job {
        job.total_completions = Some(replicas);
    } else {
        mode.replicated.get_or_insert_default().replicas = Some(replicas);
    }
    Ok(())
}
