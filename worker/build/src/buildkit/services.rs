//! The gRPC services `Control` and `LLBBridge`, which BuildKit also calls the gateway.
//!
//! A client spreads one build over concurrent calls: `Control.Solve` names the outputs, `Control.Status` receives the
//! progress, and `LLBBridge.Solve` has the Dockerfile's options. The last two hand their parts to the `Control.Solve`
//! call, which starts the build when the client calls `LLBBridge.Return`. BuildKit also builds only then, so clients
//! expect the result and any error in the response to `Control.Solve`.
//!
//! `LLBBridge.Solve` has another use. To look for a build policy in a remote context, buildx sends a definition in LLB,
//! BuildKit's low-level build format, that only names that context. It then reads files with `StatFile` and `ReadFile`.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use tokio::sync::{OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::async_trait;
use tonic::{Request, Response, Status, Streaming};

use super::client::{self, Client};
use super::limits::{CHUNK_BYTES, QUEUE_LENGTH, RENDEZVOUS_TIMEOUT};
use super::listing::to_stat;
use super::options::{HOST_GATEWAY, Options};
use super::progress::Progress;
use super::rendezvous::Rendezvous;
use super::solve::plain_status;
use super::sources::BuildKitState;
use super::wire::control::control_server::Control;
use super::wire::control::{
    Chunk, DiskUsageRequest, DiskUsageResponse, Empty, InfoResponse, Platform, PruneRequest, SolveRequest,
    SolveResponse, StatusRequest, StatusResponse, UsageRecord, Version, Worker, Workers,
};
use super::wire::gateway::llb_bridge_server::LlbBridge;
use super::wire::gateway::{
    self, Capabilities, Capability, FileRequest, FileResponse, Reference, ReturnRequest, SolveResult,
};
use super::{cache, llb, solve};
use crate::limits::DOCKERFILE_BYTES_MAX;
use crate::select::resolve;
use crate::{BuildError, Builder, Context};

type Reply<T> = Result<Response<T>, Status>;
type Replies<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Debug)]
pub(super) struct Services {
    pub(super) state: BuildKitState,
    builds: Rendezvous<PendingBuild>,
}

/// The inboxes of a `Control.Solve` call that has not started to build.
#[derive(Clone, Debug)]
struct PendingBuild {
    gateway_calls: mpsc::Sender<GatewayCall>,
    /// Takes the channel on which the client's `Status` call receives the progress.
    status_calls: mpsc::Sender<mpsc::Sender<StatusResponse>>,
    session_id: String,
    has_outputs: bool,
    /// The URL of the remote context whose files the client reads, and that context.
    remote: Arc<OnceCell<(String, Arc<Context>)>>,
}

#[derive(Debug)]
enum GatewayCall {
    Solve(gateway::SolveRequest),
    Return(ReturnRequest),
}

impl Services {
    pub(super) fn new(builder: Builder) -> Self {
        let state = BuildKitState {
            builder,
            sessions: Rendezvous::new("session"),
            mirrors: Arc::default(),
        };
        Self {
            state,
            builds: Rendezvous::new("build"),
        }
    }

    pub(super) fn sessions(&self) -> &Rendezvous<Client> {
        &self.state.sessions
    }

    /// Completes `request` from the client's gateway calls, and returns the stream of its `Status` call.
    async fn gather_calls(&self, request: &mut SolveRequest) -> Result<Progress, Status> {
        let (gateway_calls, mut gateway_inbox) = mpsc::channel(1);
        let (status_calls, mut status_inbox) = mpsc::channel(1);
        let build = PendingBuild {
            gateway_calls,
            status_calls,
            session_id: request.session_id.clone(),
            has_outputs: !request.exporters.is_empty() || !request.single_exporter.is_empty(),
            remote: Arc::default(),
        };
        let _registration = self.builds.register(request.build_id.clone(), build)?;
        let mut client_error = None;
        let uses_gateway = names_nothing_to_build(request);
        while uses_gateway && let Some(call) = gateway_inbox.recv().await {
            match call {
                GatewayCall::Solve(solve) => {
                    request.frontend = solve.frontend;
                    request.frontend_options = solve.options;
                    request.llb_inputs = solve.llb_inputs;
                }
                GatewayCall::Return(returned) => {
                    client_error = returned.error;
                    break;
                }
            }
        }
        // Wait for the `Status` call even if there is nothing to build. If that call came after the build was
        // unregistered, it would keep the client waiting until its timeout.
        let status_call = tokio::time::timeout(RENDEZVOUS_TIMEOUT, status_inbox.recv()).await;
        if let Some(error) = client_error {
            return Err(Status::unknown(error.message));
        }
        let updates = match status_call {
            Ok(Some(updates)) => updates,
            // Nobody follows the build, so its progress goes to a closed channel.
            Ok(None) | Err(_) => mpsc::channel(1).0,
        };
        Ok(Progress::new(&request.build_id, updates))
    }

    /// Fetches the remote context that an LLB definition names, so that the client can read files from it. A build can
    /// open only one such context, and only if the build has no outputs.
    async fn open_remote(&self, build_id: &str, definition: &[u8]) -> Result<(), Status> {
        let url = llb::context_url(definition).map_err(plain_status)?;
        let build = self.builds.find(build_id).await?;
        if build.has_outputs {
            return Err(plain_status(llb::unsupported()));
        }
        let opened = build.remote.get_or_try_init(|| async {
            let client = self.state.session(&build.session_id).await?;
            let keep_git_dir = false;
            let context = self
                .state
                .builder
                .fetch_context(&url, keep_git_dir, Arc::new(client))
                .await?;
            Ok((url.clone(), Arc::new(context)))
        });

        let failed = |error: BuildError| Status::unknown(reword_not_found(&error.message));
        let (opened_url, _) = opened.await.map_err(failed)?;
        if *opened_url == url {
            Ok(())
        } else {
            Err(plain_status(llb::unsupported()))
        }
    }

    /// Returns the context that `open_remote` has fetched for the request's build. Reading part of a file is not
    /// supported.
    async fn opened_remote(&self, request: &Request<FileRequest>) -> Result<Arc<Context>, Status> {
        let build_id = metadata(request, BUILD_ID)?;
        let build = self.builds.find(&build_id).await?;
        match build.remote.get() {
            Some((_, context)) if request.get_ref().range.is_none() => Ok(Arc::clone(context)),
            _ => Err(plain_status(llb::unsupported())),
        }
    }

    /// Hands a gateway call to the build's `Control.Solve` call.
    async fn forward(&self, build_id: &str, call: GatewayCall) -> Result<(), Status> {
        let sent = self.builds.find(build_id).await?.gateway_calls.send(call).await;
        sent.map_err(|_| Status::failed_precondition(format!("build {build_id:?} takes no more calls")))
    }
}

#[async_trait]
impl Control for Services {
    /// The worker has no snapshotter label, so buildx itself refuses what needs containerd's image store.
    async fn list_workers(&self, _: Request<Empty>) -> Reply<Workers> {
        let shoal_image::Platform {
            os,
            architecture,
            variant,
        } = shoal_image::Platform::host();
        let label = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";
        let worker = Worker {
            id: "shoal".to_owned(),
            labels: [(label.to_owned(), HOST_GATEWAY.to_string())].into(),
            platforms: vec![Platform {
                architecture,
                os,
                variant,
            }],
        };
        Ok(Response::new(Workers { workers: vec![worker] }))
    }

    async fn info(&self, _: Request<Empty>) -> Reply<InfoResponse> {
        let version = Version {
            package: "shoal".to_owned(),
            version: format!("v{}", env!("CARGO_PKG_VERSION")),
        };
        Ok(Response::new(InfoResponse { version: Some(version) }))
    }

    async fn solve(&self, request: Request<SolveRequest>) -> Reply<SolveResponse> {
        let mut request = request.into_inner();
        let progress = self.gather_calls(&mut request).await?;
        // buildx starts with an empty build, to read the capabilities.
        if names_nothing_to_build(&request) {
            return Ok(Response::new(SolveResponse::default()));
        }
        let session_id = request.session_id.clone();
        let options = Options::parse(request).map_err(plain_status)?;
        let metadata = solve::solve(&self.state, &session_id, options, progress).await?;
        Ok(Response::new(SolveResponse { metadata }))
    }

    type StatusStream = Replies<StatusResponse>;

    async fn status(&self, request: Request<StatusRequest>) -> Reply<Self::StatusStream> {
        let build_id = request.into_inner().build_id;
        let (updates, queue) = mpsc::channel(QUEUE_LENGTH);
        let sent = self.builds.find(&build_id).await?.status_calls.try_send(updates);
        sent.map_err(|_| Status::failed_precondition(format!("build {build_id:?} is already being followed")))?;
        Ok(Response::new(ReceiverStream::new(queue).map(Ok).boxed()))
    }

    type SessionStream = Replies<Chunk>;

    async fn session(&self, request: Request<Streaming<Chunk>>) -> Reply<Self::SessionStream> {
        let id = metadata(&request, "x-docker-expose-session-uuid")?;
        let shared_key = metadata(&request, "x-docker-expose-session-sharedkey").unwrap_or_default();
        let incoming = request
            .into_inner()
            .map_ok(|chunk| chunk.data)
            .map_err(std::io::Error::other);
        let (writer, outgoing) = tokio::io::duplex(CHUNK_BYTES);
        let connection = tokio::io::join(StreamReader::new(incoming), writer);
        let sessions = self.state.sessions.clone();
        // The task ends with the call, whose end closes the connection.
        shoal_spawn::spawn(async move { client::serve(&sessions, id, shared_key, connection).await });
        let chunks = ReaderStream::with_capacity(outgoing, CHUNK_BYTES).map_ok(|data| Chunk { data });
        Ok(Response::new(chunks.map_err(Status::from).boxed()))
    }

    async fn disk_usage(&self, request: Request<DiskUsageRequest>) -> Reply<DiskUsageResponse> {
        let records = cache::usage(self.state.builder.images(), &request.into_inner().filters).await?;
        Ok(Response::new(DiskUsageResponse { records }))
    }

    type PruneStream = Replies<UsageRecord>;

    async fn prune(&self, request: Request<PruneRequest>) -> Reply<Self::PruneStream> {
        let removed = cache::prune(self.state.builder.images(), request.into_inner()).await?;
        Ok(Response::new(stream::iter(removed).map(Ok).boxed()))
    }
}

#[async_trait]
impl LlbBridge for Services {
    async fn ping(&self, _: Request<gateway::Empty>) -> Reply<Capabilities> {
        let enabled = |id: &str| Capability {
            id: id.to_owned(),
            enabled: true,
            disabled_reason: String::new(),
        };
        let mut gateway = Vec::from(
            [
                "solve.base",
                "return",
                "returnmap",
                "proto.refarray",
                "readfile",
                "statfile",
            ]
            .map(enabled),
        );
        gateway.push(Capability {
            id: "reference.output".to_owned(),
            enabled: false,
            disabled_reason: "another target or service as a build context is not supported by Shoal: build that one \
                              first, and use docker-image://IMAGE"
                .to_owned(),
        });
        let solver = ["exporter.multiple", "gc.freespacefilter"]
            .into_iter()
            .chain(llb::CAPABILITIES)
            .map(enabled)
            .collect();
        Ok(Response::new(Capabilities { gateway, solver }))
    }

    async fn solve(&self, request: Request<gateway::SolveRequest>) -> Reply<gateway::SolveResponse> {
        let build_id = metadata(&request, BUILD_ID)?;
        let request = request.into_inner();
        let is_llb_request = request.frontend.is_empty() || !request.llb.is_empty();
        if is_llb_request {
            self.open_remote(&build_id, &request.llb).await?;
        } else {
            self.forward(&build_id, GatewayCall::Solve(request)).await?;
        }
        let result = SolveResult {
            reference: Some(Reference { id: build_id }),
        };
        Ok(Response::new(gateway::SolveResponse { result: Some(result) }))
    }

    async fn stat_file(&self, request: Request<FileRequest>) -> Reply<FileResponse> {
        let context = self.opened_remote(&request).await?;
        let entry = resolve(&*context, request.get_ref().path.as_bytes()).map_err(plain_status)?;
        file_response(&request, entry.map(|entry| to_stat(entry).encode_to_vec()))
    }

    async fn read_file(&self, request: Request<FileRequest>) -> Reply<FileResponse> {
        let context = self.opened_remote(&request).await?;
        let content = context.read(&request.get_ref().path, DOCKERFILE_BYTES_MAX);
        file_response(&request, content.map_err(plain_status)?)
    }

    async fn r#return(&self, request: Request<ReturnRequest>) -> Reply<gateway::Empty> {
        let build_id = metadata(&request, BUILD_ID)?;
        self.forward(&build_id, GatewayCall::Return(request.into_inner()))
            .await?;
        Ok(Response::new(gateway::Empty {}))
    }
}

/// Returns whether the request has neither a frontend, such as the one for Dockerfiles, nor an LLB definition.
fn names_nothing_to_build(request: &SolveRequest) -> bool {
    request.frontend.is_empty() && request.llb.is_empty()
}

fn file_response(request: &Request<FileRequest>, data: Option<Vec<u8>>) -> Reply<FileResponse> {
    let data = data.ok_or_else(|| Status::unknown(format!("{}: no such file or directory", request.get_ref().path)))?;
    Ok(Response::new(FileResponse { data: data.into() }))
}

const BUILD_ID: &str = "buildkit-controlapi-buildid";

fn metadata<T>(request: &Request<T>, key: &str) -> Result<String, Status> {
    let value = request.metadata().get(key).and_then(|value| value.to_str().ok());
    value
        .map(str::to_owned)
        .ok_or_else(|| Status::invalid_argument(format!("the call lacks the metadata {key}")))
}

/// Rewords "not found" and "no such file" in the error of a failed fetch. buildx takes these phrases to mean that the
/// context has no policy file, and would then build without the policy.
fn reword_not_found(message: &str) -> String {
    let mut message = message.to_owned();
    for (phrase, replacement) in [("not found", "missing"), ("no such file", "missing file")] {
        while let Some(start) = message.to_ascii_lowercase().find(phrase) {
            message.replace_range(start..start + phrase.len(), replacement);
        }
    }
    message
}
