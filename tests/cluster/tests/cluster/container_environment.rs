//! What a container sees, compared with Docker.
