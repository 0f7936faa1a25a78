//! Opens the released samples of the create request that a standalone container stores. See `tests/formats/README.md`.

use shoal_format_tests::Json;

use super::standalone_inspect::StoredRequest;

#[test]
fn stored_create_requests() {
    Json.check_samples::<StoredRequest>("create-request");
}
