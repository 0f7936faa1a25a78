//! Which port of the host a wish gets: the first of its range that nobody has.

use shoal_network::HostPort;
use shoal_proto::model::PortProtocol;

use super::PortWish;

/// Where a wish is tried first.
pub(super) fn first_choice(wish: &PortWish) -> HostPort {
    HostPort { protocol: wish.protocol, host_ip: wish.host_ip, published: wish.first, target: wish.target }
}

/// Another port of a range in the place of one that is taken; false where there is none.
pub(super) fn next_choice(ports: &mut [HostPort], wished: &[PortWish], taken: (PortProtocol, u16)) -> bool {
    let mut both = ports.iter_mut().zip(wished).rev();
    let found = both.find(|(port, wish)| (port.protocol, port.published) == taken && wish.last > port.published);
    found.map(|(port, _)| port.published += 1).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_tried_to_its_end() {
        let wish = |first, last| PortWish { protocol: PortProtocol::Tcp, host_ip: None, first, last, target: 80 };
        let wished = [wish(8000, 8002), wish(9000, 9000)];
        let mut ports: Vec<HostPort> = wished.iter().map(first_choice).collect();
        assert!(next_choice(&mut ports, &wished, (PortProtocol::Tcp, 8000)));
        assert!(next_choice(&mut ports, &wished, (PortProtocol::Tcp, 8001)));
        assert_eq!(ports[0].published, 8002);
        assert!(!next_choice(&mut ports, &wished, (PortProtocol::Tcp, 8002)));
        assert!(!next_choice(&mut ports, &wished, (PortProtocol::Tcp, 9000)), "one port is no range");
        assert!(!next_choice(&mut ports, &wished, (PortProtocol::Udp, 8000)));
    }
}
