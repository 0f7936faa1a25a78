//! Runs one build for a BuildKit client: reads the Dockerfile, builds it and exports the result. Dropping the future
//! cancels the build.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use shoal_image::Reference;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::client::Client;
use super::export::{send_directory, send_tar};
use super::limits::QUEUE_LENGTH;
use super::options::{Options, Output};
use super::progress::{Progress, Vertex};
use super::sources::{BuildKitState, Sources};

use super::wire::gateway::{Detail, RpcStatus};
use crate::{BuildError, Builder, Built, CacheMode};

/// What buildx writes to `--metadata-file`. It also takes the image ID from here.
type Metadata = BTreeMap<String, String>;

pub(super) async fn solve(
    state: &BuildKitState,
    session_id: &str,
    options: Options,
    progress: Progress,
) -> Result<Metadata, Status> {
    let Options {
        mut request,
        mut sources,
        outputs,
        warnings,
    } = options;
    sources.ignores_mirrors = request.cache == CacheMode::Ignore;
    sources.keep_git_dir = request.keeps_git_dir();
    let client = state.session(session_id).await.map_err(plain_status)?;
    let opened = Sources::open(state.clone(), client.clone(), sources, progress.clone()).await;
    let mut sources = opened.map_err(plain_status)?;

    let name = request.dockerfile_name.clone();
    let definition = progress
        .start(format!("[internal] load build definition from {name}"))
        .await;
    for warning in warnings {
        definition.warn(warning).await;
    }
    let text = sources.read_dockerfile(&name, &definition).await;
    let text = definition.finish(text).await.map_err(plain_status)?;
    request.dockerfile.clone_from(&text);

    let (events, queue) = mpsc::channel(QUEUE_LENGTH);
    let build = state.builder.build(request, Arc::new(sources), events);
    let (built, ()) = tokio::join!(build, progress.relay(queue, &definition));
    let built = built.map_err(|error| located_status(error, &name, &text))?;

    let exporter = Exporter {
        builder: &state.builder,
        client: &client,
        built: &built,
    };
    exporter.export(outputs, &progress).await.map_err(plain_status)
}

struct Exporter<'a> {
    builder: &'a Builder,
    client: &'a Client,
    built: &'a Built,
}

impl Exporter<'_> {
    async fn export(&self, outputs: Vec<Output>, progress: &Progress) -> Result<Metadata, BuildError> {
        let mut metadata = Metadata::new();
        for (position, output) in outputs.into_iter().enumerate() {
            let destination = match output {
                Output::Image(_) => "image",
                Output::Local => "client directory",
                Output::Tar => "client tarball",
            };
            let vertex = progress.start(format!("exporting to {destination}")).await;
            let exported = match output {
                Output::Image(tags) => self.create_image(tags, &vertex, &mut metadata).await,
                Output::Local => send_directory(self.client, position, &self.built.chain).await,
                Output::Tar => send_tar(self.client, position, &self.built.chain).await,
            };
            vertex.finish(exported).await?;
        }
        Ok(metadata)
    }

    async fn create_image(
        &self,
        tags: Vec<Reference>,
        vertex: &Vertex,
        metadata: &mut Metadata,
    ) -> Result<(), BuildError> {
        let names: Vec<String> = tags.iter().map(Reference::to_string).collect();
        let id = self.builder.export(self.built.clone(), tags).await?;
        vertex.report(&format!("writing image {id}"), 0, 0, true).await;
        for name in &names {
            vertex.report(&format!("naming to {name}"), 0, 0, true).await;
        }
        // An image has no manifest until it is pushed, so both digests are its ID, as with Docker's classic store.
        metadata.insert("containerimage.digest".to_owned(), id.to_string());
        metadata.insert("containerimage.config.digest".to_owned(), id.to_string());
        if !names.is_empty() {
            metadata.insert("image.name".to_owned(), names.join(","));
        }
        Ok(())
    }
}

/// Converts an error to a status with the code `Unknown`, whose message buildx shows unchanged. It would prefix the
/// message with the name of any other code, and takes some codes as a sign of an outdated daemon.
pub(super) fn plain_status(error: BuildError) -> Status {
    Status::unknown(error.message)
}

/// Attaches the Dockerfile and the failed instruction's lines, which buildx prints as an excerpt.
fn located_status(error: BuildError, name: &str, text: &str) -> Status {
    let Some(first_line) = error.line else {
        return plain_status(error);
    };
    let lines = text.lines().skip(first_line.saturating_sub(1));
    let continuations = lines.take_while(|line| line.trim_end().ends_with('\\')).count();
    let last_line = first_line + continuations;
    let source = serde_json::json!({
        "info": {"filename": name, "data": STANDARD.encode(text)},
        "ranges": [{"start": {"line": first_line}, "end": {"line": last_line}}],
    });
    let detail = Detail {
        type_url: "github.com/moby/buildkit/errdefs.Source+json".to_owned(),
        value: source.to_string().into(),
    };
    let status = RpcStatus {
        code: Code::Unknown.into(),
        message: error.message.clone(),
        details: vec![detail],
    };
    Status::with_details(Code::Unknown, error.message, status.encode_to_vec().into())
}
