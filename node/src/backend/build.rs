//! API backend for `POST /build`: adapts the request to the builder, and its progress to JSON messages.
//!
//! There are three kinds of client. Docker's classic client gets text progress. So does `shoal build`, which may add a
//! session for SSH agents. A BuildKit client with a session gets BuildKit's traces instead.

mod output;
mod session;

use std::io;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use serde_json::json;
use shoal_api::types::{EndpointSettings, HostConfig, ProgressMessage};
use shoal_api::{ApiError, BuildBackend, BuildClient, BuildQuery};
use shoal_boxed_async::boxed_async;
use shoal_build::buildkit::{BuildKit, PostedBuild, Report};
use shoal_build::{BuildError, BuildRequest, Builder, CacheMode, ClientServices, ErrorKind, NamedContext};
use shoal_engine::ContainerSpec;
use shoal_image::Reference;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::output::Output;
use self::session::{RequestServices, RequestSession};
use super::images::{new_name, parse_platform};
use super::networks::Networks;
use crate::convert;
use crate::limits::PROGRESS_MESSAGES;

/// Runs builds for `POST /build` and for buildx.
pub(super) struct Builds {
    pub(super) builder: Builder,
    pub(super) buildkit: BuildKit,
    pub(super) networks: Arc<Networks>,
}

#[boxed_async]
impl BuildBackend for Builds {
    async fn build_image(
        &self,
        query: BuildQuery,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, ProgressMessage>, ApiError> {
        // Such a request starts no build. It only carries the context of the build with this ID.
        if let Some(id) = query.id.strip_prefix("upload-request:") {
            self.buildkit.posted().upload(id, archive).await.map_err(build_error)?;
            return Ok(stream::empty().boxed());
        }
        // Each of these names includes its tag.
        let no_separate_tag = "";
        let mut tags: Vec<Reference> = Vec::new();
        for name in &query.tags {
            tags.extend(new_name(name, no_separate_tag)?);
        }
        let step_template = self.step_template(&query.host_config).await?;
        let request = build_request(&query, step_template)?;
        if wants_traces(&query) {
            return self.build_with_traces(query, request, tags, archive).await;
        }
        let session = if query.client == BuildClient::Shoal && !query.session.is_empty() {
            Some(self.buildkit.session(&query.session).await.map_err(build_error)?)
        } else {
            None
        };
        let output = Output::new(query.quiet);
        let (request, session) = read_sources(&self.builder, request, query, archive, session)
            .await
            .map_err(build_error)?;
        Ok(build_with_text(self.builder.clone(), request, session, tags, output))
    }

    fn cancel_build(&self, id: &str) {
        self.buildkit.posted().cancel(id);
    }
}

/// Returns whether the client gets BuildKit's traces instead of text progress.
fn wants_traces(query: &BuildQuery) -> bool {
    query.client == BuildClient::BuildKit && !query.session.is_empty()
}

impl Builds {
    /// Starts the build of a BuildKit client, and returns its traces and its result.
    async fn build_with_traces(
        &self,
        query: BuildQuery,
        request: BuildRequest,
        tags: Vec<Reference>,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, ProgressMessage>, ApiError> {
        let quiet = query.quiet;
        let build = PostedBuild {
            id: query.id,
            session_id: query.session,
            request,
            remote: query.remote,
            tags,
            outputs: query.outputs,
        };
        let reports = self
            .buildkit
            .posted()
            .start(build, archive)
            .await
            .map_err(build_error)?;
        Ok(reports
            .flat_map(move |report| stream::iter(report_messages(report, quiet)))
            .boxed())
    }

    /// Converts the settings for `RUN` steps.
    async fn step_template(&self, host: &HostConfig) -> Result<ContainerSpec, ApiError> {
        let invalid = |error: convert::ValidationError| ApiError::invalid_parameter(error.to_string());
        let mut spec = convert::resource_spec(host).map_err(invalid)?;
        let hosts = host
            .extra_hosts
            .iter()
            .flatten()
            .map(|entry| convert::host_entry(entry));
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
                let network = self.networks.attachment_network(name).await?;
                spec.networks
                    .push(convert::standalone_endpoint_spec(network, &EndpointSettings::default()).map_err(invalid)?);
            }
        }
        Ok(spec)
    }
}

/// Returns the request without the text of the Dockerfile.
fn build_request(query: &BuildQuery, container: ContainerSpec) -> Result<BuildRequest, ApiError> {
    let named_context = |source: &String| match source.strip_prefix("docker-image://") {
        Some(image) => NamedContext::Image(image.to_owned()),
        None => NamedContext::Session(source.clone()),
    };
    let is_buildkit = wants_traces(query);
    // As in Docker's classic builder, `cache_from` replaces the local cache. For BuildKit it adds to that cache.
    let cache = if query.no_cache {
        CacheMode::Ignore
    } else if query.cache_from.is_empty() || is_buildkit {
        CacheMode::Use
    } else {
        CacheMode::ImagesOnly
    };
    Ok(BuildRequest {
        dockerfile_name: query.dockerfile.clone(),
        target: Some(query.target.clone()).filter(|target| !target.is_empty()),
        args: query.args.clone(),
        labels: query.labels.clone(),
        platform: parse_platform(&query.platform)?,
        pull: query.pull,
        squash: query.squash,
        cache,
        cache_from: query.cache_from.clone(),
        contexts: query
            .contexts
            .iter()
            .map(|(name, source)| (name.clone(), named_context(source)))
            .collect(),
        container,
        is_classic: query.client == BuildClient::Classic,
        ..BuildRequest::default()
    })
}

/// Reads the context of a build with text progress, and completes and checks the request.
async fn read_sources(
    builder: &Builder,
    mut request: BuildRequest,
    query: BuildQuery,
    archive: BoxStream<'static, io::Result<Bytes>>,
    session: Option<Arc<dyn ClientServices>>,
) -> Result<(BuildRequest, RequestSession), BuildError> {
    let secrets = query
        .secrets
        .into_iter()
        .map(|(id, value)| (id, value.into()))
        .collect();
    let services = Arc::new(RequestServices { secrets, session });
    let mut context = match query.remote.as_str() {
        "" => builder.read_context(archive).await?,
        url => {
            builder
                .fetch_context(url, request.keeps_git_dir(), services.clone())
                .await?
        }
    };
    let dockerfile_path = &query.dockerfile;
    request.dockerfile = context.take_dockerfile(dockerfile_path)?;
    // `shoal build` has added the Dockerfile to the context under another name, and appended a `.dockerignore` that
    // lists it.
    if !query.dockerfile_name.is_empty() {
        request.dockerfile_name = query.dockerfile_name;
        context.restore_ignore_file();
    }
    Builder::check(&request)?;
    let session = RequestSession {
        builder: builder.clone(),
        context: Arc::new(context),
        services,
        credentials: query.credentials,
    };
    Ok((request, session))
}

/// Converts a report of a BuildKit build to messages. Unlike text, traces are also sent for a quiet build, because the
/// client decides whether to show them.
fn report_messages(report: Report, quiet: bool) -> Vec<ProgressMessage> {
    let aux = |id: &str, value| ProgressMessage {
        id: id.to_owned(),
        aux: Some(value),
        ..ProgressMessage::default()
    };
    match report {
        Report::Trace(status) => vec![aux("moby.buildkit.trace", STANDARD.encode(status).into())],
        Report::Finished(Ok(Some(id))) => {
            let mut messages = vec![aux("moby.image.id", json!({"ID": id}))];
            if quiet {
                messages.push(ProgressMessage::stream(format!("{id}\n")));
            }
            messages
        }
        Report::Finished(Ok(None)) => Vec::new(),
        Report::Finished(Err(error)) => vec![ProgressMessage::failure(error.message)],
    }
}

/// Returns the text progress of a build, which runs for as long as the stream is polled.
fn build_with_text(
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
        let build = async {
            let built = builder.build(request, Arc::new(session), events).await?;
            builder.export(built, tags.clone()).await
        };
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
