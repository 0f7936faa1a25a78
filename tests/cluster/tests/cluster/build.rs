//! Tests of the Dockerfile builder through `POST /build`.
