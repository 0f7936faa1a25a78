//! Opens the fixtures of public types with the current code. See `tests/formats/README.md`.

mod grpc;
mod manager;
mod round_trip;
mod schema;
mod worker;
