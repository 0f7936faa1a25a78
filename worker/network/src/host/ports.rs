//! Chooses a host port for each published port of a standalone container: the first free one in the requested range.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use shoal_proto::model::PortProtocol;

use super::{HostNetworkError, HostNetworks};
use crate::ports::hold;
use crate::{HostPort, NetworkError};

/// A request to publish a container's port on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRequest {
    pub protocol: PortProtocol,
    /// The host address to bind. `None` binds all addresses.
    pub host_ip: Option<IpAddr>,
    /// The first acceptable host port. Zero lets the kernel choose.
    pub first: u16,
    /// The last acceptable host port.
    pub last: u16,
    /// The container's port.
    pub target: u16,
}

impl HostNetworks {
    /// Checks that these ports could be published now. It reserves nothing.
    ///
    /// # Errors
    /// Fails if the host lacks a request's address, or every port of its range is in use.
    pub fn check_ports(&self, requests: &[PortRequest]) -> Result<(), HostNetworkError> {
        for request in requests {
            let host_ip = request.host_ip.filter(|address| !address.is_unspecified());
            let mut port = HostPort {
                host_ip,
                ..first_choice(request)
            };
            while let Err(error) = hold(&mut port) {
                if !matches!(error, NetworkError::PortTaken { .. }) || port.published >= request.last {
                    return Err(error.into());
                }
                port.published += 1;
            }
        }
        Ok(())
    }
}

/// Returns the first host port to try for a request: the start of its range.
pub(super) fn first_choice(request: &PortRequest) -> HostPort {
    HostPort {
        protocol: request.protocol,
        host_ip: request.host_ip,
        published: request.first,
        target: request.target,
    }
}

/// Replaces the port `taken` with the next one in its range. Returns false if the range is exhausted. `ports` has the
/// current choice for each of `requests`.
pub(super) fn next_choice(ports: &mut [HostPort], requests: &[PortRequest], taken: (PortProtocol, u16)) -> bool {
    // If two requests chose the same port, the earlier one keeps it, so search from the end.
    for (port, request) in ports.iter_mut().zip(requests).rev() {
        if (port.protocol, port.published) == taken && port.published < request.last {
            port.published += 1;
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_of_a_range_is_tried() {
        let range = |first, last| PortRequest {
            protocol: PortProtocol::Tcp,
            host_ip: None,
            first,
            last,
            target: 80,
        };
        let requests = [range(8000, 8002), range(9000, 9000)];
        let mut ports: Vec<HostPort> = requests.iter().map(first_choice).collect();
        assert!(next_choice(&mut ports, &requests, (PortProtocol::Tcp, 8000)));
        assert!(next_choice(&mut ports, &requests, (PortProtocol::Tcp, 8001)));
        assert_eq!(ports[0].published, 8002);
        assert!(!next_choice(&mut ports, &requests, (PortProtocol::Tcp, 8002)));
        assert!(
            !next_choice(&mut ports, &requests, (PortProtocol::Tcp, 9000)),
            "a single port has no alternative"
        );
        assert!(!next_choice(&mut ports, &requests, (PortProtocol::Udp, 8000)));
    }
}
