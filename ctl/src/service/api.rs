//! The API calls that read a service and submit its updated spec.

use shoal_api::types::{Service, ServiceSpec, ServiceUpdateResponse};

use crate::error::Error;
use crate::output::console::note;
use crate::transport::{Client, registry_auth};

/// How a changed spec is sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sending {
    /// Have the daemon go back to the previous spec.
    pub(crate) rollback: bool,
    pub(crate) credentials: Credentials,
}

/// Which credentials for the image the daemon shall use from now on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Credentials {
    /// Nothing is said of them, so that they stay.
    #[default]
    Unsaid,
    /// Those of the present spec.
    Standing,
    /// The user's own.
    Sent,
}

/// One service by name or identifier, as it stands.
pub(crate) async fn fetch(client: &Client, name: &str) -> Result<Service, Error> {
    client.get(format!("/services/{name}"), "inspect the service").query("insertDefaults", "false").fetch().await
}

/// Posts a changed spec for the version that was read, and shows the daemon's warnings.
pub(crate) async fn send(
    client: &Client,
    service: &Service,
    spec: &ServiceSpec,
    sending: Sending,
) -> Result<(), Error> {
    let path = format!("/services/{}/update", service.id);
    let mut call = client.post(path, "update the service").query("version", service.version.index.to_string());
    if sending.rollback {
        call = call.query("rollback", "previous");
    }
    match sending.credentials {
        Credentials::Unsaid => {}
        Credentials::Standing => call = call.query("registryAuthFrom", "spec"),
        Credentials::Sent => {
            let image = spec.task_template.container_spec.as_ref().map_or("", |container| container.image.as_str());
            call = call.header(registry_auth::HEADER, registry_auth::for_image(client, image)?);
        }
    }
    let answer: ServiceUpdateResponse = call.json(spec).fetch().await?;
    answer.warnings.iter().for_each(|warning| note(warning));
    Ok(())
}
