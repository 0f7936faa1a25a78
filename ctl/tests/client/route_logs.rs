//! Tests of the filters of `route logs`.

use serde_json::json;

use crate::fake::{FakeDaemon, ok};
use crate::moves::run;

#[test]
fn the_filters_are_sent_and_must_be_confirmed() {
    let daemon = |selected: bool| {
        FakeDaemon::start(move |_| ok(json!([{"Log": {"Entries": [{"Status": 502}], "Selected": selected}}])))
    };
    let plain = "route logs --format {{.Status}}";
    let filtered = format!("{plain} --status 404,5xx --path /api --client ::1 --since 60.000001 --until 120");
    let current = daemon(true);
    assert_eq!(run(&current, &filtered).1, "502\n");
    assert_eq!(
        current.take().pop().unwrap().json()["Selection"],
        json!({"Since": "1970-01-01T00:01:00.000001Z", "Until": "1970-01-01T00:02:00Z", "Status": ["404", "5xx"],
            "Path": "/api", "Client": "::1", "Services": null})
    );
    let old = daemon(false);
    assert_eq!(run(&old, plain).1, "502\n");
    let refused = run(&old, &filtered);
    assert!(refused.0 != Some(0) && !refused.1.contains("502"), "{refused:?}");
}
