//! Opens the sockets with which the prober tests the paths to other hosts on an overlay network.
//!
//! The sockets for liveness and path MTU probes are required. Those for probing checksums, TCP and the fallback VXLAN
//! port are left out if the host or the network cannot support them.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use super::host_links::{plain_underlay, read_underlay_mtu};
use super::wireguard::TunnelState;
use crate::error::kernel;
use crate::executor::Executor;
use crate::limits::PROBE_ETHERTYPE;
use crate::netlink::VxlanParams;
use crate::plan::{OverlayRecord, TunnelDevice};
use crate::{ChecksumSocket, FallbackSocket, FrameSocket, NetworkError, PathSocket, ProbeSockets, SwarmConfig};

/// Opens the probe sockets for a network: on its bridge, and with its VXLAN parameters.
pub(super) fn open_probe_sockets(
    network: &OverlayRecord,
    swarm: &SwarmConfig,
    tunnel: &TunnelState,
    executor: &mut Executor,
) -> Result<ProbeSockets, NetworkError> {
    let bridge = executor
        .routes
        .find_link(&network.bridge)
        .map_err(kernel("find the bridge"))?
        .ok_or(NetworkError::UnknownNetwork(network.spec.id))?;
    let frames = FrameSocket::open(bridge.index, PROBE_ETHERTYPE).map_err(kernel("open a packet socket"))?;
    let port = network.spec.data_path_port;
    let underlay = if network.uses_wireguard() {
        tunnel.underlay(swarm, port)
    } else {
        plain_underlay(executor, swarm.data_path_addr, port)?
    };
    let link_mtu = read_underlay_mtu(executor, swarm.data_path_addr)?;
    let vxlan_params = VxlanParams {
        local: underlay.local.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        port: underlay.port,
        vni: network.spec.vni,
        mac: network.host_mac(),
        link_mtu: u16::try_from(link_mtu).unwrap_or(u16::MAX),
    };
    let path = PathSocket::open(vxlan_params).map_err(kernel("open the path MTU probe socket"))?;
    let checksum = open_checksum_socket(network)
        .inspect_err(|error| tracing::debug!(%error, "checksum probing is unavailable"))
        .ok();
    let fallback = open_fallback_socket(network, vxlan_params)
        .inspect_err(|error| tracing::debug!(%error, "the fallback VXLAN port is unavailable"))
        .ok();
    let tcp = checksum.as_ref().and_then(|socket| {
        socket
            .listen()
            .inspect_err(|error| tracing::debug!(%error, "TCP probing is unavailable"))
            .ok()
    });
    Ok(ProbeSockets {
        frames,
        path,
        tcp,
        checksum,
        fallback,
    })
}

fn open_checksum_socket(network: &OverlayRecord) -> io::Result<ChecksumSocket> {
    let Some(IpAddr::V4(address)) = network.spec.node_address else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    ChecksumSocket::open(address, TunnelDevice::checksum_probe_port(network.spec.data_path_port))
}

fn open_fallback_socket(network: &OverlayRecord, vxlan_params: VxlanParams) -> io::Result<FallbackSocket> {
    // The WireGuard tunnel has no fallback port.
    if network.uses_wireguard() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    FallbackSocket::open(vxlan_params)
}
