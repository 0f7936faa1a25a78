//! The messages of an image transfer. Each is JSON, after its length as a 32-bit big-endian number.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::{
    content::LayerBlob,
    digest::{Digest, ImageId},
    error::ImageError,
    limits,
};

/// The media type that marks a blob as an image configuration.
pub(crate) const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    Blob(Digest),
    Layers(ImageId),
    /// The image is installed. It has no reply.
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The content follows. A layer's archive has no media type.
    Blob {
        media_type: String,
        size: u64,
    },
    Layers {
        /// Bottom layer first.
        layers: Vec<LayerBlob>,
        /// The image was pulled or pushed with the digest that is being sent.
        in_registry: bool,
    },
    Missing,
}

pub(crate) async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> Result<(), ImageError> {
    let json = serde_json::to_vec(message).map_err(|error| ImageError::Peer(error.to_string()))?;
    write_bytes(stream, &[&(json.len() as u32).to_be_bytes(), json.as_slice()].concat()).await
}

pub(crate) async fn write_bytes(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), ImageError> {
    within(limits::PEER_STALL_TIMEOUT, stream.write_all(bytes)).await?;
    within(limits::PEER_STALL_TIMEOUT, stream.flush()).await
}

/// Reads one message. `limit` bounds the wait for its start.
pub(crate) async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: Duration,
) -> Result<T, ImageError> {
    let length = within(limit, stream.read_u32()).await?;
    if length > limits::PEER_MESSAGE_BYTES_MAX {
        return Err(ImageError::Peer(format!("a message of {length} bytes is too large")));
    }
    let mut json = vec![0; length as usize];
    read_bytes(stream, &mut json).await?;
    serde_json::from_slice(&json).map_err(|_| ImageError::Peer("a message is malformed".into()))
}

pub(crate) async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> Result<(), ImageError> {
    within(limits::PEER_STALL_TIMEOUT, stream.read_exact(buffer))
        .await
        .map(drop)
}

/// Runs an operation on the stream with a timeout, and converts its errors.
async fn within<T>(limit: Duration, operation: impl Future<Output = io::Result<T>>) -> Result<T, ImageError> {
    let outcome = tokio::time::timeout(limit, operation).await;
    let outcome = outcome.map_err(|_| ImageError::Peer(format!("the connection stalled for {} s", limit.as_secs())))?;
    outcome.map_err(|error| ImageError::Peer(format!("the connection broke: {error}")))
}
