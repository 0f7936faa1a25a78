//! API backend for `POST /build`: adapts the request to the builder, and its events to the classic builder's output.

mod output;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_api::types::{AuthConfig, EndpointSettings, HostConfig, ProgressMessage};
use shoal_api::{ApiError, BuildBackend, BuildQuery};
use shoal_build::{BuildError, BuildRequest, Builder, CacheMode, Context, ErrorKind, Session};
use shoal_engine::ContainerSpec;
use shoal_image::{Reference, RegistryAuth};
use shoal_proto::model::SensitiveBytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::output::Output;
use super::Daemon;
use super::images::{new_name, parse_platform, registry_auth};
use crate::convert;
use crate::limits::PROGRESS_MESSAGES;

#[async_trait]
impl BuildBackend for Daemon {
    async fn build_image(
        &self,
        query: BuildQuery,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, ProgressMessage>, ApiError> {
        let tags = query.tags.iter().filter_map(|tag| new_name(tag, "").transpose()).collect::<Result<Vec<_>, _>>()?;
        let (platform, container) = (parse_platform(&query.platform)?, self.step_template(&query.host_config).await?);
        let context = match query.remote.as_str() {
            "" => self.builder.read_context(archive).await,
            url => self.builder.download_context(url).await,
        };
        let mut context = context.map_err(build_error)?;
        let request = BuildRequest {
            dockerfile: context.take_dockerfile(&query.dockerfile).map_err(build_error)?,
            dockerfile_name: query.dockerfile,
            target: Some(query.target).filter(|target| !target.is_empty()),
            args: query.args,
            labels: query.labels,
            platform,
            pull: query.pull,
            squash: query.squash,
            cache: match (query.no_cache, query.cache_from.is_empty()) {
                (true, _) => CacheMode::Ignore,
                (false, true) => CacheMode::Use,
                (false, false) => CacheMode::ImagesOnly,
            },
            cache_from: query.cache_from,
            container,
            ..BuildRequest::default()
        };
        Builder::check(&request).map_err(build_error)?;
        let secrets = query.secrets.into_iter().map(|(id, value)| (id, value.into())).collect();
        let session = RequestSession { context: Arc::new(context), secrets, credentials: query.credentials };
        Ok(run(self.builder.clone(), request, session, tags, Output::new(query.quiet)))
    }
}

impl Daemon {
    /// Converts the settings for `RUN` steps.
    async fn step_template(&self, host: &HostConfig) -> Result<ContainerSpec, ApiError> {
        let invalid = |error: convert::ValidationError| ApiError::invalid_parameter(error.to_string());
        let mut spec = convert::resource_spec(host).map_err(invalid)?;
        let hosts = host.extra_hosts.iter().flatten().map(|entry| convert::host_entry(entry));
        spec.extra_hosts = hosts.collect::<Result<_, _>>().map_err(invalid)?;
        spec.network_mode.clone_from(&host.network_mode);
        match host.network_mode.as_str() {
            "" | "default" | "bridge" | "host" | "none" => {}
            mode if !convert::has_interfaces(mode) => {
                let remedy = "use bridge, host, none or the name of a network";
                return Err(ApiError::invalid_parameter(format!(
                    "network mode {mode:?} is not supported for builds: {remedy}"
                )));
            }
            name => {
                let network = self.attachment_network(name).await?;
                spec.networks
                    .push(convert::standalone_endpoint_spec(network, &EndpointSettings::default()).map_err(invalid)?);
            }
        }
        Ok(spec)
    }
}

fn run(
    builder: Builder,
    request: BuildRequest,
    session: RequestSession,
    tags: Vec<Reference>,
    mut output: Output,
) -> BoxStream<'static, ProgressMessage> {
    let (out, messages) = mpsc::channel(PROGRESS_MESSAGES);
    let (events, mut received) = mpsc::channel(PROGRESS_MESSAGES);
    // Sending cannot fail, because the receiver and this future are dropped together.
    let work = async move {
        let build =
            async { builder.export(builder.build(request, Arc::new(session), events).await?, tags.clone()).await };
        let relay = async {
            while let Some(event) = received.recv().await {
                for message in output.event(event) {
                    drop(out.send(message).await);
                }
            }
        };
        let (outcome, ()) = tokio::join!(build, relay);
        for message in output.finish(outcome, &tags) {
            drop(out.send(message).await);
        }
    };
    super::with_producer(ReceiverStream::new(messages), work)
}

fn build_error(error: BuildError) -> ApiError {
    match error.kind {
        // Clients take a 404 for a missing route or image.
        ErrorKind::Invalid | ErrorKind::NotFound => ApiError::invalid_parameter(error.message),
        ErrorKind::Unsupported => ApiError::not_implemented(error.message),
        ErrorKind::Cancelled => ApiError::unavailable(error.message),
        ErrorKind::Exit(_) | ErrorKind::System => ApiError::system(error.message),
    }
}

/// A classic client sends everything with its request.
struct RequestSession {
    context: Arc<Context>,
    secrets: BTreeMap<String, SensitiveBytes>,
    credentials: BTreeMap<String, AuthConfig>,
}

#[async_trait]
impl Session for RequestSession {
    /// The request has no named contexts.
    async fn context(&self, _name: Option<&str>, _paths: &[String]) -> Result<Arc<Context>, BuildError> {
        Ok(Arc::clone(&self.context))
    }

    async fn secret(&self, id: &str) -> Result<Option<SensitiveBytes>, BuildError> {
        Ok(self.secrets.get(id).cloned())
    }

    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        let mut matching =
            self.credentials.iter().filter(|(address, _)| registry_of(address).eq_ignore_ascii_case(registry));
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
