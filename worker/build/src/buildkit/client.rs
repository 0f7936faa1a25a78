//! A client's session: the connection on which the daemon calls the gRPC services of buildx.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::http::uri::PathAndQuery;
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use shoal_boxed_async::boxed_async;
use shoal_image::RegistryAuth;
use shoal_proto::model::SensitiveBytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio_util::io::ReaderStream;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::limits::{SESSION_CONNECTION_WINDOW, SESSION_STREAM_WINDOW};
use super::rendezvous::Rendezvous;
use super::wire::session::{Chunk, CredentialsRequest, CredentialsResponse, Secret, SecretRequest};
use crate::{BuildError, ClientServices, ErrorKind};

/// A handle to a session. Its calls fail once the client has disconnected.
#[derive(Clone, Debug)]
pub(super) struct Client {
    /// The name of the client's context directory, and an ID of its machine.
    pub(super) shared_key: Arc<str>,
    channel: Channel,
}

/// Performs the HTTP/2 handshake of a session, and keeps the session registered in `sessions` until its connection
/// closes.
pub(super) async fn serve(
    sessions: &Rendezvous<Client>,
    id: String,
    shared_key: String,
    connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) {
    let handshake = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(SESSION_STREAM_WINDOW)
        .initial_connection_window_size(SESSION_CONNECTION_WINDOW)
        .handshake(TokioIo::new(connection));
    let (sender, connection) = match handshake.await {
        Ok(parts) => parts,
        Err(error) => return tracing::debug!(%error, "a build session ended during its handshake"),
    };
    let client = Client {
        shared_key: shared_key.into(),
        channel: Channel(sender),
    };
    let _registration = match sessions.register(id, client) {
        Ok(registration) => registration,
        Err(refusal) => return tracing::warn!(reason = refusal.message(), "refused a build session"),
    };
    if let Err(error) = connection.await {
        tracing::debug!(%error, "a build session ended with an error");
    }
}

impl Client {
    /// Starts a streaming call. It returns only when the client sends its first message or ends the call, so `requests`
    /// must be able to yield its messages before this function returns.
    pub(super) async fn call<Sent, Received>(
        &self,
        path: &'static str,
        metadata: MetadataMap,
        requests: BoxStream<'static, Sent>,
    ) -> Result<Streaming<Received>, Status>
    where
        Sent: Message + 'static,
        Received: Message + Default + 'static,
    {
        let origin = hyper::Uri::from_static("http://localhost");
        let mut grpc = tonic::client::Grpc::with_origin(self.channel.clone(), origin);
        let request = Request::from_parts(metadata, Extensions::new(), Requests(requests));
        let codec = ProstCodec::<Sent, Received>::default();
        Ok(grpc
            .streaming(request, PathAndQuery::from_static(path), codec)
            .await?
            .into_inner())
    }

    /// Makes a unary call. Returns `None` if the client lacks the service or the item.
    pub(super) async fn look_up<Sent, Received>(
        &self,
        path: &'static str,
        request: Sent,
    ) -> Result<Option<Received>, Status>
    where
        Sent: Message + 'static,
        Received: Message + Default + 'static,
    {
        let requests = stream::iter([request]).boxed();
        let response = match self.call(path, MetadataMap::new(), requests).await {
            Ok(mut responses) => responses.message().await,
            Err(status) => Err(status),
        };
        match response {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Ok(None),
            response => response,
        }
    }

    /// Asks the client for its credentials for a registry. A secret without a user name is an identity token.
    pub(super) async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        // The client knows Docker Hub by the host name of its API.
        let host = if registry == "docker.io" {
            "registry-1.docker.io"
        } else {
            registry
        };
        let found: Option<CredentialsResponse> = self
            .look_up(
                "/moby.filesync.v1.Auth/Credentials",
                CredentialsRequest { host: host.to_owned() },
            )
            .await
            .map_err(|status| call_error(&format!("get the credentials for {registry}"), &status))?;
        let Some(CredentialsResponse { username, secret }) = found else {
            return Ok(None);
        };
        if secret.is_empty() {
            return Ok(None);
        }
        if username.is_empty() {
            return Ok(Some(RegistryAuth {
                identity_token: secret,
                ..RegistryAuth::default()
            }));
        }
        Ok(Some(RegistryAuth::basic(username, secret)))
    }
}

#[boxed_async]
impl ClientServices for Client {
    async fn secret(&self, id: &str) -> Result<Option<SensitiveBytes>, BuildError> {
        let found: Option<Secret> = self
            .look_up(
                "/moby.buildkit.secrets.v1.Secrets/GetSecret",
                SecretRequest { id: id.to_owned() },
            )
            .await
            .map_err(|status| call_error(&format!("get the secret {id:?}"), &status))?;
        Ok(found.map(|secret| Vec::from(secret.data).into()))
    }

    async fn has_ssh_agent(&self, id: &str) -> Result<bool, BuildError> {
        let path = "/moby.sshforward.v1.SSH/CheckAgent";
        match self.look_up::<String, ()>(path, id.to_owned()).await {
            Ok(found) => Ok(found.is_some()),
            // buildx reports an unknown agent ID with no specific status code, so only its message identifies that
            // case.
            Err(status) if status.message().contains("unset ssh forward key") => Ok(false),
            Err(status) => Err(call_error(&format!("reach the SSH agent {id:?}"), &status)),
        }
    }

    async fn forward_ssh_agent(&self, id: &str, connection: UnixStream) -> Result<(), BuildError> {
        let (reader, mut writer) = connection.into_split();
        let mut metadata = MetadataMap::new();
        append_metadata(&mut metadata, ["buildkit.ssh.id", "buildkit.ssh.id-encoded"], &[id]);
        let requests = ReaderStream::new(reader).filter_map(|data| async { Some(Chunk { data: data.ok()? }) });
        let relay = async {
            let mut replies: Streaming<Chunk> = self
                .call("/moby.sshforward.v1.SSH/ForwardAgent", metadata, requests.boxed())
                .await?;
            while let Some(reply) = replies.message().await? {
                writer.write_all(&reply.data).await?;
            }
            Ok(())
        };
        relay
            .await
            .map_err(|status| call_error("forward the SSH agent", &status))
    }

    async fn upload(&self, id: &str) -> Result<BoxStream<'static, std::io::Result<Bytes>>, BuildError> {
        let mut metadata = MetadataMap::new();
        append_metadata(&mut metadata, ["urlpath", "urlpath-encoded"], &[id]);
        let chunks = self
            .call::<Chunk, Chunk>("/moby.upload.v1.Upload/Pull", metadata, stream::empty().boxed())
            .await
            .map_err(|status| call_error("read a context from the client", &status))?;
        Ok(chunks
            .map_ok(|chunk| chunk.data)
            .map_err(|status| std::io::Error::other(status.message()))
            .boxed())
    }
}

/// Describes a failed call to a session.
pub(super) fn call_error(action: &str, status: &Status) -> BuildError {
    BuildError::new(ErrorKind::System, format!("failed to {action}: {}", status.message()))
}

/// Adds `values` under `key`. If any of them has a control character or surrounding whitespace, which a header cannot
/// carry, all are percent-encoded, and the flag `encoded_key` tells the client to decode them.
pub(super) fn append_metadata(
    metadata: &mut MetadataMap,
    [key, encoded_key]: [&'static str; 2],
    values: &[impl AsRef<str>],
) {
    // Encode only when it is unavoidable, because Docker 20.10's client does not decode. Inner spaces and UTF-8 are
    // therefore sent as they are.
    let is_plain = values
        .iter()
        .map(AsRef::as_ref)
        .all(|value| value.trim() == value && !value.contains(char::is_control));
    let mut append = |key: &'static str, text: &str| {
        // The conversion refuses only control characters, which are encoded by now.
        if let Ok(value) = text.as_bytes().try_into() {
            metadata.append(key, value);
        }
    };
    for value in values.iter().map(AsRef::as_ref) {
        if is_plain {
            append(key, value);
        } else {
            append(key, &utf8_percent_encode(value, NON_ALPHANUMERIC).to_string());
        }
    }
    if !is_plain {
        append(encoded_key, "1");
    }
}

/// Hides a boxed stream's lifetime, without which the compiler cannot prove that a call is `Send`.
struct Requests<T>(BoxStream<'static, T>);

impl<T> Stream for Requests<T> {
    type Item = T;

    fn poll_next(mut self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_next_unpin(context)
    }
}

/// One HTTP/2 connection as a transport for tonic, whose own `Channel` does not report when its connection closes.
#[derive(Clone, Debug)]
struct Channel(SendRequest<Body>);

impl tower::Service<hyper::Request<Body>> for Channel {
    type Response = hyper::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: hyper::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_encoded_only_if_a_value_needs_it() {
        let headers = |values: &[&str]| {
            let mut metadata = MetadataMap::new();
            append_metadata(&mut metadata, ["key", "key-encoded"], values);
            let headers = metadata.into_headers();
            headers
                .iter()
                .map(|(key, value)| format!("{key}: {}", String::from_utf8_lossy(value.as_bytes())))
                .collect::<Vec<_>>()
        };
        assert_eq!(headers(&["a/*", "!é b+%"]), ["key: a/*", "key: !é b+%"]);
        assert_eq!(
            headers(&["a+b", "é "]),
            ["key: a%2Bb", "key: %C3%A9%20", "key-encoded: 1"]
        );
    }
}
