//! The comparison on which all other format tests rely.

use serde_json::json;
use shoal_format_tests::first_difference;

#[test]
fn only_added_keys_are_compatible() {
    let old = json!({"list": [{"name": 1}]});
    let difference = |new| first_difference(&old, &new);
    assert_eq!(difference(json!({"list": [{"name": 1, "added": 2}], "added": 3})), None);
    assert_eq!(
        difference(json!({"list": [{"renamed": 1}]})).unwrap(),
        "/list/0/name is missing"
    );
    assert_eq!(
        difference(json!({"list": [{"name": 2}]})).unwrap(),
        "/list/0/name changed from 1 to 2"
    );
    assert!(difference(json!({"list": []})).is_some());
}
