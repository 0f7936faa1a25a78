//! Tests of `route pause` and `route resume`, and of the swarm's defaults for routes.

use serde_json::json;

use crate::fake::{FakeDaemon, error_response, ok};
use crate::moves::run;

#[test]
fn a_pause_is_sent_and_listed() {
    let fake = FakeDaemon::start(|request| match request.path() {
        "/shoal/routes" => {
            ok(json!({"Routes": [{"URL": "http://*", "Host": "*", "Pause": {}}], "Warnings": ["nobody\u{1b}"]}))
        }
        _ => ok(json!({"Warnings": ["host2 did not confirm"]})),
    });
    let (code, output, warning) = run(&fake, "route pause --hold 2s --message Soon a.com");
    assert_eq!(
        (code, &*output, &*warning),
        (Some(0), "a.com\n", "WARNING: host2 did not confirm\n")
    );
    let request = fake.take().pop().unwrap();
    assert!(
        request.target.ends_with("/shoal/routes/pause?host=a.com"),
        "{}",
        request.target
    );
    assert_eq!(request.json(), json!({"Hold": 2_000_000_000, "Message": "Soon"}));
    let (_, output, warnings) = run(&fake, "route ls --format {{.Paused}}");
    assert_eq!(output, "true\n");
    assert!(
        warnings.contains("shoal route resume '*'") && warnings.contains("nobody"),
        "{warnings}"
    );
    assert!(!warnings.contains('\u{1b}'));
}

#[test]
fn an_older_daemon_is_named_and_gets_no_default_that_it_would_ignore() {
    let fake = FakeDaemon::start(|request| match request.path() {
        "/info" | "/swarm" => ok(json!({})),
        _ => error_response(404, "page not found"),
    });
    for command in [
        "route pause a.com",
        "route resume a.com",
        "swarm update --label-add shoal.route.allow=::1",
    ] {
        let (code, _, error) = run(&fake, command);
        assert!(
            code == Some(1) && error.contains("an older shoald"),
            "{command}: {error}"
        );
    }
    assert!(!fake.take().iter().any(|request| request.is("POST", "/swarm/update")));
}
