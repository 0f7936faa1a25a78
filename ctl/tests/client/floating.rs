//! Tests of `swarm addresses`, and of the flags for floating addresses and DNS providers.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;

use crate::fake::{FakeDaemon, error_response, ok};
use crate::moves::run;

fn daemon(is_current: bool) -> FakeDaemon {
    FakeDaemon::start(move |request| match request.path() {
        "/shoal/swarm/addresses" if !is_current => error_response(404, "page not found"),
        "/shoal/swarm/addresses" => ok(json!({
            "Addresses": [
                {"Address": "192.0.2.8", "Fault": "no node holds it"},
                {"Address": "192.0.2.9", "Holder": {"Name": "host2"}, "Previous": {"Name": "host1"}},
                {"Address": "fd00::9", "Fault": "no node holds it"}
            ],
            "Serving": [{"Name": "host2", "Addr": "192.0.2.2"}],
            "Records": {"Current": true},
            "Command": {"Error": "ended with exit status: 1"}
        })),
        "/info" => ok(json!({"FormatVersion": if is_current { 16 } else { 15 }})),
        _ => ok(json!({"Spec": {"Labels": {
            "shoal.floating.addresses": "192.0.2.9, fd00:0::9", "shoal.dns.providers": "a.com=a,b.com=b"
        }}})),
    })
}

#[test]
fn the_addresses_are_listed_with_the_serving_nodes_and_the_command() {
    let fake = daemon(true);
    let output = run(&fake, "swarm addresses").1;
    assert_eq!(
        output.split_whitespace().collect::<Vec<_>>().join(" "),
        "ADDRESS HOLDER STATE 192.0.2.8 no node holds it 192.0.2.9 host2 taking over from host1 fd00::9 no node holds it \
         Serving: host2 (192.0.2.2) DNS update: succeeded Command: retrying; its last run ended with exit status: 1"
    );
    assert_eq!(run(&fake, "swarm addresses --format {{.Command.Current}}").1, "false\n");
}

#[test]
fn the_flags_edit_the_list_of_addresses() {
    for (flags, expected) in [
        (
            "--floating-address-add fd00::9,192.0.2.8",
            json!("192.0.2.9,fd00:0::9,192.0.2.8"),
        ),
        ("--floating-address-rm fd00::9", json!("192.0.2.9")),
        (
            "--floating-address-rm fd00::9 --floating-address-rm 192.0.2.9",
            json!(null),
        ),
    ] {
        let fake = daemon(true);
        assert_eq!(run(&fake, &format!("swarm update {flags}")).0, Some(0));
        let update = fake.take().into_iter().rfind(|request| request.method == "POST");
        assert_eq!(update.unwrap().json()["Labels"]["shoal.floating.addresses"], expected);
    }
}

#[test]
fn adding_an_address_fails_if_it_is_removed_during_the_probe() {
    let (code, _, error) = run(&daemon(true), "swarm update --floating-address-add 192.0.2.7");
    assert_ne!(code, Some(0));
    assert!(error.contains("removed the floating address 192.0.2.7"), "{error}");
}

#[test]
fn an_address_in_use_is_removed_only_by_the_command_that_added_it() {
    let reads = AtomicUsize::new(0);
    let fake = FakeDaemon::start(move |request| match request.path() {
        "/shoal/swarm/addresses" if reads.fetch_add(1, Ordering::Relaxed) < 2 => {
            ok(json!({"Addresses": [{"Address": "192.0.2.8", "Probing": true}]}))
        }
        "/shoal/swarm/addresses" => ok(json!({"Addresses": [
            {"Address": "192.0.2.8", "Fault": "a printer has it", "InUse": true},
            {"Address": "192.0.2.9", "Fault": "a laptop has it", "InUse": true}
        ]})),
        _ => ok(json!({"Spec": {"Labels": {"shoal.floating.addresses": "192.0.2.9"}}})),
    });
    let (code, _, error) = run(&fake, "swarm update --floating-address-add 192.0.2.8,192.0.2.9");
    assert_ne!(code, Some(0));
    assert!(error.contains("192.0.2.8 was removed again"), "{error}");
    assert!(error.contains("--floating-address-rm 192.0.2.9"), "{error}");
    let update = fake.take().into_iter().rfind(|request| request.method == "POST");
    assert_eq!(
        update.unwrap().json()["Labels"]["shoal.floating.addresses"],
        "192.0.2.9"
    );
}

#[test]
fn the_flags_edit_the_lists_of_providers_and_published_hosts() {
    for (flags, key, expected) in [
        (
            "--dns-provider-add a.com=new,c.com=c",
            "shoal.dns.providers",
            json!("b.com=b,a.com=new,c.com=c"),
        ),
        ("--dns-provider-rm a.com,b.com", "shoal.dns.providers", json!(null)),
        ("--dns-publish-add a.com", "shoal.dns.publish", json!("a.com")),
    ] {
        let fake = daemon(true);
        assert_eq!(run(&fake, &format!("swarm update {flags}")).0, Some(0));
        assert_eq!(fake.take().pop().unwrap().json()["Labels"][key], expected);
    }
}

#[test]
fn an_older_daemon_is_sent_no_label_that_it_would_ignore() {
    let fake = daemon(false);
    let (code, _, error) = run(&fake, "swarm update --floating-command true");
    assert!(code == Some(1) && error.contains("an older shoald"), "{error}");
    assert!(
        run(&fake, "swarm update --dns-publish-add a.com")
            .2
            .contains("shoal swarm upgrade")
    );
    assert!(fake.take().iter().all(|request| request.method != "POST"));
}
