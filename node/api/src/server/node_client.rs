//! Sends API requests to another node, each on its own connection.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_encode_byte;
use serde::de::DeserializeOwned;

use crate::limits::NODE_RESPONSE_BYTES_MAX;
use crate::types::ErrorResponse;
use crate::{ApiError, Caller, ErrorKind, NodeError, RemoteNode};

/// Fetches a JSON document from one of the endpoints that a node serves to managers.
///
/// # Errors
/// Fails if the node is unreachable, refuses, or sends something else.
pub async fn get_from_node<T: DeserializeOwned>(node: &dyn RemoteNode, path_and_query: &str) -> Result<T, NodeError> {
    decode(node, &exchange(node, Method::GET, path_and_query).await?).map_err(unavailable)
}

/// Deletes a volume of another node.
///
/// # Errors
/// Fails if the node is unreachable or refuses.
pub async fn remove_volume_from_node(node: &dyn RemoteNode, name: &str) -> Result<(), ApiError> {
    // A plugin's volume can have any name.
    let escaped: String = name.bytes().map(percent_encode_byte).collect();
    exchange(node, Method::DELETE, &format!("/volumes/{escaped}"))
        .await
        .map(drop)
        .map_err(removal_error)
}

/// Keeps the status with which a node refused to remove a volume, because clients retry a conflict and accept a missing
/// volume.
fn removal_error(error: NodeError) -> ApiError {
    let refusals = [
        ErrorKind::InvalidParameter,
        ErrorKind::NotFound,
        ErrorKind::Conflict,
        ErrorKind::System,
    ];
    let kind = match &error {
        NodeError::Failed { status, .. } => refusals.into_iter().find(|kind| kind.status() == *status),
        NodeError::Unavailable(_) | NodeError::Local(_) => None,
    };
    ApiError::new(kind.unwrap_or(ErrorKind::Unavailable), error.to_string())
}

/// Sends a request without a body, and returns the body of a successful response.
async fn exchange(node: &dyn RemoteNode, method: Method, path_and_query: &str) -> Result<Bytes, NodeError> {
    let request = Request::builder()
        .method(method)
        .uri(path_and_query)
        .body(Body::empty());
    let request = request.map_err(|error| unavailable(ApiError::from_source(&error)))?;
    let (head, body) = send(node, request).await.map_err(unavailable)?.into_parts();
    let document = read_whole(node, body).await.map_err(unavailable)?;
    if head.status.is_success() {
        return Ok(document);
    }
    let response: ErrorResponse = decode(node, &document).map_err(unavailable)?;
    Err(NodeError::Failed {
        node: node.name().to_owned(),
        status: head.status.as_u16(),
        message: response.message.escape_debug().to_string(),
    })
}

fn unavailable(error: ApiError) -> NodeError {
    NodeError::Unavailable(error.message)
}

/// The header in which a manager tells a node, in JSON, on whose behalf it asks.
const CALLER_HEADER: &str = "shoal-caller";

/// Names the current caller in the headers of a request to another node.
pub(super) fn add_caller(headers: &mut HeaderMap) -> Result<(), ApiError> {
    let encoded = serde_json::to_vec(&*Caller::current()).map_err(|error| ApiError::from_source(&error))?;
    headers.insert(
        CALLER_HEADER,
        HeaderValue::from_bytes(&encoded).map_err(|error| ApiError::from_source(&error))?,
    );
    Ok(())
}

/// Returns the caller that a manager has named. Without the header, the caller is an administrator: the manager either
/// asks for itself, or is of a release that has only administrators. A header that cannot be decoded is taken to come
/// from a later release, and gives no rights.
pub(super) fn caller_in(headers: &HeaderMap) -> Caller {
    let Some(encoded) = headers.get(CALLER_HEADER) else {
        return Caller::host("(manager)");
    };
    serde_json::from_slice(encoded.as_bytes())
        .unwrap_or_else(|_| Caller::anonymous("the container's node is too old: upgrade it"))
}

/// Sends a request on a new connection, which closes when the response, or the stream that it was upgraded to, is
/// dropped.
pub(super) async fn send(node: &dyn RemoteNode, mut request: Request<Body>) -> Result<Response<Incoming>, ApiError> {
    request
        .headers_mut()
        .insert(header::HOST, HeaderValue::from_static("shoal"));
    let socket = TokioIo::new(node.connect().await?);
    let (mut sender, connection) = http1::handshake(socket).await.map_err(|_| connection_lost(node))?;
    shoal_spawn::spawn(connection.with_upgrades());
    sender.send_request(request).await.map_err(|_| connection_lost(node))
}

pub(super) async fn read_whole(node: &dyn RemoteNode, body: Incoming) -> Result<Bytes, ApiError> {
    match Limited::new(body, NODE_RESPONSE_BYTES_MAX).collect().await {
        Ok(whole) => Ok(whole.to_bytes()),
        Err(error) if error.is::<hyper::Error>() => Err(connection_lost(node)),
        Err(_) => Err(invalid_response(
            node,
            &format!("it exceeds the limit of {NODE_RESPONSE_BYTES_MAX} bytes"),
        )),
    }
}

pub(super) fn decode<T: DeserializeOwned>(node: &dyn RemoteNode, document: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(document).map_err(|error| invalid_response(node, &error.to_string()))
}

pub(super) fn invalid_response(node: &dyn RemoteNode, problem: &str) -> ApiError {
    ApiError::system(format!("invalid response from node {}: {problem}", node.name()))
}

pub(super) fn connection_lost(node: &dyn RemoteNode) -> ApiError {
    ApiError::unavailable(format!(
        "lost the connection to node {}: check its state with 'shoal node ls'",
        node.name()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_removal_keeps_its_status() {
        for (status, expected) in [(404, 404), (409, 409), (500, 500), (304, 503), (401, 503)] {
            let error = NodeError::Failed {
                node: "worker".to_owned(),
                status,
                message: String::new(),
            };
            assert_eq!(removal_error(error).kind.status(), expected);
        }
    }
}
