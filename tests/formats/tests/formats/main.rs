//! Opens the fixtures of public types with the current code. See `tests/formats/README.md`.

#![expect(clippy::unwrap_used, reason = "a test that cannot read its fixture has failed")]

mod grpc;
mod manager;
mod round_trip;
mod schema;
mod worker;
