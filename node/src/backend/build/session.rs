//! Gives the builder what it needs from the client in a build with text progress: the context, secrets and registry
//! credentials. These come with the request. `shoal build` adds a session for SSH agents and named contexts.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_api::types::AuthConfig;
use shoal_boxed_async::boxed_async;
use shoal_build::{BuildError, Builder, ClientServices, Context, ErrorKind, Session, Source};
use shoal_image::RegistryAuth;
use shoal_proto::model::SensitiveBytes;
use tokio::net::UnixStream;

use crate::backend::images::registry_auth;

/// Serves secrets from the request, and passes everything else to the client's session, if it has one.
pub(super) struct RequestServices {
    pub(super) secrets: BTreeMap<String, SensitiveBytes>,
    pub(super) session: Option<Arc<dyn ClientServices>>,
}

impl RequestServices {
    fn session(&self) -> Result<&dyn ClientServices, BuildError> {
        self.session
            .as_deref()
            .ok_or_else(|| BuildError::new(ErrorKind::Invalid, "the build has no session"))
    }
}

#[boxed_async]
impl ClientServices for RequestServices {
    async fn secret(&self, id: &str) -> Result<Option<SensitiveBytes>, BuildError> {
        Ok(self.secrets.get(id).cloned())
    }

    async fn has_ssh_agent(&self, id: &str) -> Result<bool, BuildError> {
        match &self.session {
            Some(session) => session.has_ssh_agent(id).await,
            None => Ok(false),
        }
    }

    async fn forward_ssh_agent(&self, id: &str, connection: UnixStream) -> Result<(), BuildError> {
        self.session()?.forward_ssh_agent(id, connection).await
    }

    async fn upload(&self, id: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, BuildError> {
        self.session()?.upload(id).await
    }
}

/// Serves the context and the registry credentials that came with the request.
pub(super) struct RequestSession {
    pub(super) builder: Builder,
    pub(super) context: Arc<Context>,
    pub(super) services: Arc<dyn ClientServices>,
    pub(super) credentials: BTreeMap<String, AuthConfig>,
}

#[boxed_async]
impl Session for RequestSession {
    async fn context(&self, name: Option<&str>, _paths: &[String]) -> Result<Arc<Context>, BuildError> {
        let keep_git_dir = false;
        // A named context is identified by its URL. Without a name, the builder wants the main context.
        match name {
            Some(url) => self
                .builder
                .fetch_context(url, keep_git_dir, self.services())
                .await
                .map(Arc::new),
            None => Ok(Arc::clone(&self.context)),
        }
    }

    fn services(&self) -> Arc<dyn ClientServices> {
        Arc::clone(&self.services)
    }

    /// Only buildx has build policies.
    async fn check_policy(&self, _source: Source<'_>) -> Result<(), BuildError> {
        Ok(())
    }

    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        let mut matching = self
            .credentials
            .iter()
            .filter(|(address, _)| registry_of(address).eq_ignore_ascii_case(registry));
        Ok(matching.find_map(|(_, auth)| registry_auth(auth.clone())))
    }
}

/// Returns the registry, as references name it, for a key of Docker's configuration file.
fn registry_of(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.split('/').next().unwrap_or(address) {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_belong_to_the_host_of_their_key() {
        assert_eq!(registry_of("https://index.docker.io/v1/"), "docker.io");
        assert_eq!(registry_of("r.example:5000"), "r.example:5000");
        assert_eq!(registry_of("http://other.example/https://r.example"), "other.example");
    }
}
