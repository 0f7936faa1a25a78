//! Opens the released fixtures of a node's swarm state, certificates and keys. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json, fixture};
use shoal_proto::model::Role;

use super::state::SwarmState;
use crate::identity::{Keystore, is_locked};

#[test]
fn swarm_state() {
    Json.check_samples::<SwarmState>("swarm-state");
    let state: SwarmState = Json.round_trip(&Host::unpack("v1/worker.tar.gz").file("data/swarm/state.json"));
    assert_eq!(state.advertise.to_string(), "10.99.0.2:2377");
    assert_eq!(state.managers[0], "10.99.0.1:2377");
}

#[test]
fn certificates_and_keys() {
    assert!(is_locked(
        &Keystore::open(&Host::unpack("v1/locked.tar.gz").path("data/swarm"), None).unwrap_err()
    ));
    let unlock_key = std::fs::read_to_string(fixture("v1/unlock-key"))
        .unwrap()
        .parse()
        .unwrap();
    for (archive, unlock_key, role) in [
        ("v1/manager.tar.gz", None, Role::Manager),
        ("v1/worker.tar.gz", None, Role::Worker),
        ("v1/locked.tar.gz", Some(unlock_key), Role::Manager),
    ] {
        let (_, credentials) = Keystore::open(&Host::unpack(archive).path("data/swarm"), unlock_key)
            .unwrap()
            .unwrap();
        assert_eq!(credentials.holder.role, role, "{archive}");
        assert!(
            credentials.key_pem.0.starts_with("-----BEGIN PRIVATE KEY-----"),
            "{archive}"
        );
    }
}
