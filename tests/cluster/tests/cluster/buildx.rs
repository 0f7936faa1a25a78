//! Tests of the builder through buildx and Compose.
