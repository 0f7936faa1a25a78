//! Name resolution in containers.
