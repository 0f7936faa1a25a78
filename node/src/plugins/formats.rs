//! Opens the released samples of a plugin's record. See `tests/formats/README.md`.

use shoal_format_tests::Json;

use super::store::Record;

#[test]
fn plugin_records() {
    Json.check_samples::<Record>("plugin-record");
}
