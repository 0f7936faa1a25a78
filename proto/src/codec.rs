//! Encodes model types for gRPC envelopes, the Raft log and disk, as MessagePack with field names.
//!
//! With field names, old readers skip unknown fields and new readers default missing ones. This lets managers of
//! adjacent versions share a log.

mod decoder;
#[cfg(test)]
mod tests;
mod tokens;

use serde::{Serialize, de::DeserializeOwned};

/// A value could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The value contains a map key or number that MessagePack cannot represent.
    #[error("failed to encode {kind}")]
    Encode {
        /// The name of the Rust type.
        kind: &'static str,
        #[source]
        source: Box<rmp_serde::encode::Error>,
    },
    /// The input is truncated, corrupt or of another type.
    #[error("failed to decode {kind} from {length} bytes")]
    Decode {
        /// The name of the Rust type.
        kind: &'static str,
        /// The input length in bytes.
        length: usize,
        #[source]
        source: serde::de::value::Error,
    },
}

/// Encodes `value` as MessagePack with field names.
///
/// # Errors
/// Fails if the value contains something that MessagePack cannot represent.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    rmp_serde::to_vec_named(value).map_err(|source| CodecError::Encode {
        kind: std::any::type_name::<T>(),
        source: Box::new(source),
    })
}

/// Decodes a value written by [`encode`] in this version or an adjacent one.
///
/// # Errors
/// Fails if the input is truncated or is of another type.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    T::deserialize(&mut decoder::Decoder::new(bytes)).map_err(|source| CodecError::Decode {
        kind: std::any::type_name::<T>(),
        length: bytes.len(),
        source,
    })
}
