//! Connects a node to managers. A manager connects to itself locally, because a host behind NAT or a port mapping often
//! cannot dial the address that it advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use shoal_manager::tls::ManagerConnector;
use shoal_proto::model::Role;

use super::state::SwarmState;

/// Returns the address at which a node with this state and role reaches the manager that advertises `address`.
pub(super) fn dial_address(state: &SwarmState, role: Role, address: &str) -> String {
    // Only a manager's own address is replaced. The role matters, because a worker behind the same NAT as a manager can
    // have the same advertise address.
    if role != Role::Manager || address.parse() != Ok(state.advertise) {
        return address.to_owned();
    }
    let advertised = state.advertise.ip();
    let ip: IpAddr = if !state.listen.ip().is_unspecified() {
        state.listen.ip()
    } else if state.interfaces.contains_key(&advertised) {
        // The advertised address is on this host. It is preferred to loopback, because the manager records the
        // connection's source as the node's address.
        advertised
    } else if advertised.is_ipv4() {
        Ipv4Addr::LOCALHOST.into()
    } else {
        Ipv6Addr::LOCALHOST.into()
    };
    SocketAddr::new(ip, state.listen.port()).to_string()
}

/// Opens the worker's connections to managers: its session and its log streams.
#[derive(Debug)]
pub(super) struct Connector {
    pub(super) tls: ManagerConnector,
    pub(super) state: SwarmState,
    pub(super) role: Role,
}

#[shoal_boxed_async::boxed_async]
impl shoal_worker::Connect for Connector {
    async fn connect(
        &self,
        address: &str,
    ) -> Result<tonic::transport::Channel, Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.tls.channel(&dial_address(&self.state, self.role, address))?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::address::{AddressFlags, InterfaceAddress};
    use super::*;

    #[test]
    fn only_a_manager_dials_its_own_address_locally() {
        let address = "10.0.0.1".parse().unwrap();
        let host = [InterfaceAddress {
            interface: "eth0".to_owned(),
            address,
            usable: true,
        }];
        for (listen, advertise, local) in [
            ("", "10.0.0.1:2377", "10.0.0.1:2377"),
            ("", "10.0.0.1:4000", "10.0.0.1:2377"),
            ("", "192.0.2.1:4000", "127.0.0.1:2377"),
            ("", "[2001:db8::1]:2377", "[::1]:2377"),
            ("10.0.0.1:2400", "192.0.2.1:2377", "10.0.0.1:2400"),
        ] {
            let flags = AddressFlags {
                listen: listen.into(),
                advertise: advertise.into(),
                data_path: String::new(),
            };
            let state = SwarmState::on_host(&flags, None, &host).unwrap();
            assert_eq!(dial_address(&state, Role::Manager, advertise), local);
            assert_eq!(dial_address(&state, Role::Worker, advertise), advertise);
            assert_eq!(
                dial_address(&state, Role::Manager, "manager.example:2377"),
                "manager.example:2377"
            );
        }
    }
}
