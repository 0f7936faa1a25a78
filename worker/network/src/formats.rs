//! Opens the released fixtures of network state and tunnel keys. See `tests/formats/README.md`.

use std::time::Duration;

use shoal_format_tests::{Host, Json, messages};

use super::state::{EndpointRecord, NetworkState};
use super::wireguard::Keyring;

#[test]
fn networks_and_endpoints() {
    Json.check_samples::<NetworkState>("network-state");
    Json.check_samples::<EndpointRecord>("network-endpoint");
    let host = Host::unpack("v1/manager.tar.gz");
    let swarm: NetworkState = Json.round_trip(&host.file("exec/network.json"));
    assert!(swarm.networks.values().any(|network| network.spec.encrypted));
    let local: NetworkState = Json.round_trip(&host.file("exec/local/network.json"));
    assert!(
        local
            .locals
            .values()
            .any(|network| network.spec.subnet.to_string() == "172.30.0.0/24")
    );
    for file in [
        host.files("exec/endpoints/*.json"),
        host.files("exec/local/endpoints/*.json"),
    ]
    .concat()
    {
        assert!(Json.round_trip::<EndpointRecord>(&file).complete);
    }
}

#[test]
fn the_stored_tunnel_key_is_the_one_that_the_node_announced() {
    let host = Host::unpack("v1/manager.tar.gz");
    let key = Keyring::open(&host.path("data/worker/tunnel.keys"), Duration::ZERO)
        .unwrap()
        .public()[0]
        .to_string();
    assert!(
        messages("v1/grpc.hex.gz")
            .iter()
            .any(|(_, bytes)| String::from_utf8_lossy(bytes).contains(&key))
    );
}
