//! Defines the error that says why one of Traefik's routers is left out of the conversion.

/// What keeps a router from being converted, worded for the user, and if possible with the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Obstacle(pub(crate) String);

impl From<&str> for Obstacle {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}
