//! The BuildKit session of `shoal build`: a gRPC server through which the daemon reaches SSH agents and named contexts.
//!
//! The server needs no generated message types. Each message of its methods is empty or has a single field of bytes, so
//! prost can encode and decode all of them as [`Bytes`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::TokioExecutor;
use shoal_client::{Call, Client};
use shoal_console::error::Error;
use tokio_util::io::StreamReader;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::build_context::{Context, is_url};
use super::build_ssh::Agent;
use crate::archive::produce;

#[derive(Debug, Default)]
pub(super) struct Session {
    agents: BTreeMap<String, Agent>,
    /// The URL of each named context.
    contexts: BTreeMap<String, String>,
    /// The local directories among the named contexts. The daemon asks for one by its index here, not by its path, so
    /// it cannot read any other directory.
    directories: Vec<PathBuf>,
}

impl Session {
    /// Takes the values of `--ssh` and `--build-context`.
    pub(super) fn new(agents: &[String], contexts: &[String]) -> Result<Self, Error> {
        let mut session = Self::default();
        for flag in agents {
            let (id, paths) = flag.split_once('=').unwrap_or((flag, ""));
            let replaced = session.agents.insert(id.to_owned(), Agent::open(paths)?);
            if replaced.is_some() {
                return Err(Error::usage(
                    format!("duplicate agent ID {id:?}"),
                    "list its key files with commas",
                ));
            }
        }
        for flag in contexts {
            let (name, source) = flag.split_once('=').unwrap_or_default();
            if name.is_empty() || source.is_empty() {
                return Err(Error::usage(
                    format!("invalid context value: {flag}"),
                    "write NAME=PATH or NAME=URL",
                ));
            }
            let mut url = source.to_owned();
            if !is_url(source) {
                // Open the directory now, only to report an unreadable one before the build starts.
                Context::named(Path::new(source))?;
                url = format!("http://buildkit-session/{}", session.directories.len());
                session.directories.push(source.into());
            }
            session.contexts.insert(name.to_owned(), url);
        }
        Ok(session)
    }

    /// Serves the session until the process ends, and names it in the build's request. An empty session is not opened.
    pub(super) async fn open<'a>(self, client: &Client, build: Call<'a>) -> Result<Call<'a>, Error> {
        if self.agents.is_empty() && self.contexts.is_empty() {
            return Ok(build);
        }
        let id = format!("{:016x}", RandomState::new().hash_one(std::process::id()));
        let call = client
            .post("/session", "open a build session")
            .header("x-docker-expose-session-uuid", &id);
        let (_, connection) = call.upgrade("h2c").await?;
        // Version 2 is BuildKit. A daemon that does not support sessions refuses that version, instead of building
        // without the agents and contexts.
        let build = build
            .query("version", "2")
            .query("session", id)
            .query("shoal.contexts", serde_json::json!(self.contexts).to_string());
        let session = Arc::new(self);
        let service = hyper::service::service_fn(move |request| Arc::clone(&session).respond(request));
        shoal_spawn::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(connection.into_inner(), service),
        );
        Ok(build)
    }

    /// Serves one HTTP/2 request as a streaming gRPC call.
    async fn respond(
        self: Arc<Self>,
        request: hyper::Request<Incoming>,
    ) -> Result<hyper::Response<tonic::body::Body>, Infallible> {
        let method = request.uri().path().to_owned();
        let service = tower::service_fn(move |request| Arc::clone(&self).call(method.clone(), request));
        Ok(tonic::server::Grpc::new(ProstCodec::<Bytes, Bytes>::default())
            .streaming(service, request)
            .await)
    }

    /// Serves one gRPC call of the daemon.
    async fn call(
        self: Arc<Self>,
        method: String,
        request: Request<Streaming<Bytes>>,
    ) -> Result<Response<BoxStream<'static, Result<Bytes, Status>>>, Status> {
        let (metadata, _, mut messages) = request.into_parts();
        let header = |name: &str| metadata.get(name).map_or(&[][..], |value| value.as_bytes());
        let find_agent = |id: &[u8]| {
            self.agents
                .get(&*String::from_utf8_lossy(id))
                .ok_or_else(|| Status::not_found("no such agent"))
        };
        Ok(Response::new(match method.as_str() {
            // The request is an agent's ID. An empty reply confirms that the agent exists.
            "/moby.sshforward.v1.SSH/CheckAgent" => {
                let id = messages.message().await?.unwrap_or_default();
                find_agent(&id)?;
                stream::iter([Ok(Bytes::new())]).boxed()
            }
            "/moby.sshforward.v1.SSH/ForwardAgent" => {
                let requests = StreamReader::new(messages.map_err(std::io::Error::other));
                find_agent(header("buildkit.ssh.id"))?
                    .serve(requests)
                    .await?
                    .map_err(Status::from)
                    .boxed()
            }
            // The reply is a named context as a tar archive.
            "/moby.upload.v1.Upload/Pull" => {
                let index = String::from_utf8_lossy(header("urlpath")).parse::<usize>().ok();
                let directory = index.and_then(|index| self.directories.get(index).cloned());
                let directory = directory.ok_or_else(|| Status::not_found("no such context"))?;
                let archive = produce(move |out| Context::named(&directory)?.write(out));
                archive
                    .map_err(|error| Status::unknown(shoal_fs::chain(&error)))
                    .boxed()
            }
            _ => return Err(Status::unimplemented(method)),
        }))
    }
}
