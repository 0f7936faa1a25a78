//! BuildKit builds that a client starts with `POST /build?version=2` and a session, as Docker 20.10 and dockerode do.
//!
//! Such a client may name its build in two more requests: one sends a context from its standard input, and one cancels.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use prost::Message as _;
use shoal_image::Reference;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::limits::{QUEUE_LENGTH, RENDEZVOUS_TIMEOUT};
use super::options::{Options, Output, SourceOptions, output};
use super::progress::Progress;
use super::rendezvous::Rendezvous;
use super::solve::solve;
use super::sources::BuildKitState;
use super::wire::control::Plugin;
use crate::{BuildError, BuildRequest, Context, ErrorKind};

type Archive = BoxStream<'static, io::Result<Bytes>>;
/// Receives a context when all of it has been read.
type Upload = oneshot::Receiver<Result<Context, BuildError>>;

#[derive(Debug)]
pub struct PostedBuild {
    /// Empty if the client will not refer to the build.
    pub id: String,
    pub session_id: String,
    /// Lacks the text of the Dockerfile.
    pub request: BuildRequest,
    /// Where the context is: a URL, `client-session` if the session offers it, or `upload-request` if another request
    /// sends it. Empty if the context is this request's body.
    pub remote: String,
    pub tags: Vec<Reference>,
    /// The type and the options of each output. If there is none, the output is an image.
    pub outputs: Vec<(String, BTreeMap<String, String>)>,
}

#[derive(Debug)]
pub enum Report {
    /// An encoded `StatusResponse` of BuildKit.
    Trace(Vec<u8>),
    /// The last report. It has the image's ID, if an image is among the outputs.
    Finished(Result<Option<String>, BuildError>),
}

/// The running builds. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PostedBuilds {
    state: BuildKitState,
    running: Rendezvous<Running>,
}

#[derive(Clone, Debug)]
struct Running {
    cancel: CancellationToken,
    uploads: mpsc::Sender<Upload>,
}

impl PostedBuilds {
    pub(super) fn new(state: BuildKitState) -> Self {
        Self {
            state,
            running: Rendezvous::new("build"),
        }
    }

    /// Checks the outputs and reads the body. The returned stream runs the build, and dropping it cancels the build.
    pub async fn start(&self, build: PostedBuild, body: Archive) -> Result<BoxStream<'static, Report>, BuildError> {
        let outputs = outputs(&build)?;
        let mut sources = SourceOptions::default();
        match build.remote.as_str() {
            "" => sources.archive = Some(Arc::new(self.state.builder.read_context(body).await?)),
            "client-session" | UPLOAD => {}
            url => sources.url = Some(url.to_owned()),
        }
        let (updates, traces) = mpsc::channel(QUEUE_LENGTH);
        let (finished, outcome) = oneshot::channel();
        let progress = Progress::new(&build.id, updates);
        let builds = self.clone();
        let work = stream::once(async move {
            drop(finished.send(builds.run(build, sources, outputs, progress).await));
        });
        let traces = ReceiverStream::new(traces).map(|update| Report::Trace(update.encode_to_vec()));
        let final_report = async { Report::Finished(outcome.await.unwrap_or_else(|_| Err(BuildError::cancelled()))) };
        // This stream yields no reports. It is merged with the traces so that polling them also runs the build.
        let run_build = work.filter_map(|()| async { None });
        Ok(stream::select(traces, run_build)
            .chain(stream::once(final_report))
            .boxed())
    }

    /// Reads the context of a build whose `remote` is `upload-request`. If the archive is malformed, that build reports
    /// the error, and this call succeeds.
    pub async fn upload(&self, id: &str, archive: Archive) -> Result<(), BuildError> {
        let (sender, upload) = oneshot::channel();
        let announced = self.running.find(id).await.map_err(refused)?.uploads.try_send(upload);
        announced.map_err(|_| BuildError::invalid(format!("the build {id:?} expects no context")))?;
        sender
            .send(self.state.builder.read_context(archive).await)
            .map_err(|_| BuildError::cancelled())
    }

    /// Does nothing if the build has ended.
    pub fn cancel(&self, id: &str) {
        if let Some(build) = self.running.get(id) {
            build.cancel.cancel();
        }
    }

    /// Registers the build under its ID, waits for an uploaded context if it expects one, and runs it. Returns the
    /// image's ID, if an image is among the outputs.
    async fn run(
        &self,
        build: PostedBuild,
        mut sources: SourceOptions,
        outputs: Vec<Output>,
        progress: Progress,
    ) -> Result<Option<String>, BuildError> {
        let PostedBuild {
            id,
            session_id,
            mut request,
            remote,
            ..
        } = build;
        if matches!(request.dockerfile_name.as_str(), "" | ".") {
            "Dockerfile".clone_into(&mut request.dockerfile_name);
        }
        let cancel = CancellationToken::new();
        let (uploads, mut announced) = mpsc::channel(1);
        let running = Running {
            cancel: cancel.clone(),
            uploads,
        };
        let _registration = if id.is_empty() {
            None
        } else {
            Some(self.running.register(id, running).map_err(refused)?)
        };
        let work = async {
            if remote == UPLOAD {
                let context = receive_upload(&mut announced).await?;
                sources.archive = Some(Arc::new(context));
            }
            // Closing the channel makes any later upload fail at once.
            drop(announced);
            let options = Options {
                request,
                sources,
                outputs,
                warnings: Vec::new(),
            };
            let solved = solve(&self.state, &session_id, options, progress).await;
            let mut metadata = solved.map_err(|status| BuildError::new(ErrorKind::System, status.message()))?;
            Ok(metadata.remove("containerimage.digest"))
        };
        cancel
            .run_until_cancelled(work)
            .await
            .unwrap_or_else(|| Err(BuildError::cancelled()))
    }
}

/// Waits a limited time for the client to begin its upload, and then until the whole context has been read.
async fn receive_upload(announced: &mut mpsc::Receiver<Upload>) -> Result<Context, BuildError> {
    let Ok(Some(upload)) = tokio::time::timeout(RENDEZVOUS_TIMEOUT, announced.recv()).await else {
        return Err(BuildError::invalid("the client did not upload the build context"));
    };
    upload.await.unwrap_or_else(|_| Err(BuildError::cancelled()))
}

/// Parses the build's one output. The list is empty for `cacheonly`.
fn outputs(build: &PostedBuild) -> Result<Vec<Output>, BuildError> {
    let mut parsed = match build.outputs.as_slice() {
        [] => Output::Image(Vec::new()),
        [(kind, _)] if kind == "cacheonly" => return Ok(Vec::new()),
        [(kind, options)] => {
            let mut options = options.clone();
            // The daemon needs no destination, because the client writes the files there itself.
            options.remove("dest");
            output(&Plugin {
                kind: kind.clone(),
                options,
            })?
        }
        _ => {
            return Err(BuildError::invalid(
                "multiple outputs not supported: name one, or build with buildx",
            ));
        }
    };
    if let Output::Image(tags) = &mut parsed {
        tags.extend_from_slice(&build.tags);
    }
    Ok(vec![parsed])
}

fn refused(status: tonic::Status) -> BuildError {
    BuildError::invalid(status.message())
}

/// The value of [`PostedBuild::remote`] when a separate request sends the context.
const UPLOAD: &str = "upload-request";
