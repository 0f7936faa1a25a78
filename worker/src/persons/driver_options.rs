//! The options of Docker's drivers for networks of one host, read.

use std::net::Ipv4Addr;

use shoal_network::{IpvlanMode, IpvlanReach, LinkSharing, LocalMedium, MacvlanMode, SharedLink};
use shoal_proto::model::{Labels, LocalDriver};

use super::{LocalNetworkSpec, PersonsError};

/// What the options of a network say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DriverOptions {
    /// The bridge's name.
    pub(super) name: Option<String>,
    /// Containers reach each other.
    pub(super) communication: bool,
    /// What leaves bears the host's address.
    pub(super) masquerade: bool,
    /// Where ports are bound that name no address.
    pub(super) binding: Option<Ipv4Addr>,
    /// Bytes.
    pub(super) mtu: Option<u32>,
    /// What carries the network.
    pub(super) medium: LocalMedium,
}

impl Default for DriverOptions {
    fn default() -> Self {
        let (name, binding, mtu, medium) = (None, None, None, LocalMedium::Bridge);
        Self { name, communication: true, masquerade: true, binding, mtu, medium }
    }
}

impl DriverOptions {
    /// Reads the options of a network; one that there is not is refused.
    pub(super) fn read(spec: &LocalNetworkSpec) -> Result<Self, PersonsError> {
        match spec.driver {
            LocalDriver::Bridge => Self::of_bridge(&spec.options, spec.internal),
            LocalDriver::Macvlan | LocalDriver::Ipvlan => Self::of_sharing(spec),
        }
    }

    /// Whether the host is not there, and nothing leads out.
    pub(super) fn is_closed(&self) -> bool {
        self.medium == LocalMedium::Apart
    }

    fn of_bridge(options: &Labels, internal: bool) -> Result<Self, PersonsError> {
        let mut read = Self::default();
        for (key, value) in options {
            let refused = |remedy: &str| refused(key, value, remedy);
            let flag = || match value.as_str() {
                "true" | "1" | "True" | "TRUE" | "t" | "T" => Ok(true),
                "false" | "0" | "False" | "FALSE" | "f" | "F" => Ok(false),
                _ => Err(refused("true or false is expected")),
            };
            match key.as_str() {
                "com.docker.network.bridge.name" => read.name = Some(value.clone()),
                "com.docker.network.bridge.enable_icc" => read.communication = flag()?,
                "com.docker.network.bridge.enable_ip_masquerade" => read.masquerade = flag()?,
                "com.docker.network.bridge.host_binding_ipv4" => {
                    let address: Ipv4Addr = value.parse().map_err(|_| refused("an IPv4 address is expected"))?;
                    read.binding = (!address.is_unspecified()).then_some(address);
                }
                "com.docker.network.bridge.gateway_mode_ipv4" | "com.docker.network.bridge.gateway_mode_ipv6" => {
                    match value.as_str() {
                        "nat" => {}
                        "isolated" if internal => read.medium = LocalMedium::Apart,
                        _ => return Err(refused("nat is expected, or isolated for a network with --internal")),
                    }
                }
                // Docker sets it on its own bridge; on another it says that it is not that one.
                "com.docker.network.bridge.default_bridge" if !flag()? => {}
                _ if read.reads_mtu(key, value)? => {}
                _ => return Err(refused("the bridge driver has no such option here; leave it out")),
            }
        }
        Ok(read)
    }

    fn of_sharing(spec: &LocalNetworkSpec) -> Result<Self, PersonsError> {
        let mut read = Self::default();
        let (mut parent, mut mac_mode) = ("", MacvlanMode::default());
        let (mut ip_mode, mut reach) = (IpvlanMode::default(), IpvlanReach::default());
        let is_macvlan = spec.driver == LocalDriver::Macvlan;
        for (key, value) in &spec.options {
            let refused = |remedy: &str| refused(key, value, remedy);
            match key.as_str() {
                "parent" => parent = value,
                "macvlan_mode" if is_macvlan => {
                    mac_mode = match value.as_str() {
                        "" | "bridge" => MacvlanMode::Bridge,
                        "private" => MacvlanMode::Private,
                        "vepa" => MacvlanMode::Vepa,
                        "passthru" => MacvlanMode::Passthru,
                        _ => return Err(refused("bridge, private, vepa or passthru is expected")),
                    }
                }
                "ipvlan_mode" if !is_macvlan => {
                    ip_mode = match value.as_str() {
                        "" | "l2" => IpvlanMode::L2,
                        "l3" => IpvlanMode::L3,
                        "l3s" => IpvlanMode::L3s,
                        _ => return Err(refused("l2, l3 or l3s is expected")),
                    }
                }
                "ipvlan_flag" if !is_macvlan => {
                    reach = match value.as_str() {
                        "" | "bridge" => IpvlanReach::Bridge,
                        "private" => IpvlanReach::Private,
                        "vepa" => IpvlanReach::Vepa,
                        _ => return Err(refused("bridge, private or vepa is expected")),
                    }
                }
                _ if read.reads_mtu(key, value)? => {}
                _ => {
                    let driver = spec.driver.name();
                    return Err(refused(&format!("the {driver} driver has no such option here; leave it out")));
                }
            }
        }
        let sharing = if is_macvlan { LinkSharing::Macvlan(mac_mode) } else { LinkSharing::Ipvlan(ip_mode, reach) };
        // As in Docker, a network that leads nowhere needs no interface of the host.
        if spec.internal || parent.is_empty() {
            read.medium = LocalMedium::Apart;
            read.communication = mac_mode != MacvlanMode::Private && reach != IpvlanReach::Private;
        } else {
            read.medium = LocalMedium::Shared(SharedLink { parent: parent.to_owned(), sharing });
        }
        Ok(read)
    }

    /// Reads the size of packets. Says whether the option was that.
    fn reads_mtu(&mut self, key: &str, value: &str) -> Result<bool, PersonsError> {
        if !matches!(key, "com.docker.network.driver.mtu" | "com.docker.network.mtu") {
            return Ok(false);
        }
        let mtu: u32 = value.parse().map_err(|_| refused(key, value, "a number of bytes is expected"))?;
        self.mtu = (mtu != 0).then_some(mtu);
        Ok(true)
    }
}

fn refused(key: &str, value: &str, remedy: &str) -> PersonsError {
    PersonsError::invalid(format!("option {key}"), value, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(driver: LocalDriver, internal: bool, options: &[(&str, &str)]) -> Result<DriverOptions, String> {
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let spec = LocalNetworkSpec { driver, internal, options, ..LocalNetworkSpec::default() };
        DriverOptions::read(&spec).map_err(|error| error.to_string())
    }

    fn read(options: &[(&str, &str)]) -> Result<DriverOptions, String> {
        of(LocalDriver::Bridge, false, options)
    }

    #[test]
    fn options_are_taken_or_refused() {
        assert_eq!(read(&[]), Ok(DriverOptions::default()));
        let all = read(&[
            ("com.docker.network.bridge.name", "br-own"),
            ("com.docker.network.bridge.enable_icc", "false"),
            ("com.docker.network.bridge.enable_ip_masquerade", "0"),
            ("com.docker.network.bridge.host_binding_ipv4", "127.0.0.1"),
            ("com.docker.network.bridge.gateway_mode_ipv6", "nat"),
            ("com.docker.network.driver.mtu", "1400"),
        ]);
        let wished = DriverOptions {
            name: Some("br-own".to_owned()),
            communication: false,
            masquerade: false,
            binding: Some(Ipv4Addr::LOCALHOST),
            mtu: Some(1400),
            medium: LocalMedium::Bridge,
        };
        assert_eq!(all, Ok(wished));
        assert!(read(&[("com.docker.network.bridge.enable_icc", "maybe")]).unwrap_err().contains("maybe"));
        assert!(read(&[("com.docker.network.bridge.host_binding_ipv4", "::1")]).unwrap_err().contains("IPv4"));
        assert!(read(&[("encrypted", "")]).unwrap_err().contains("no such option"));
        let isolated = [("com.docker.network.bridge.gateway_mode_ipv4", "isolated")];
        assert!(read(&isolated).unwrap_err().contains("--internal"));
        assert!(of(LocalDriver::Bridge, true, &isolated).unwrap().is_closed());
    }

    #[test]
    fn an_interface_is_shared_in_the_way_that_is_named() {
        let (macvlan, ipvlan) = (LocalDriver::Macvlan, LocalDriver::Ipvlan);
        let medium = |driver, internal, options: &[(&str, &str)]| match of(driver, internal, options).unwrap().medium {
            LocalMedium::Shared(link) => format!("{} {}", link.parent, link.sharing),
            other => format!("{other:?}"),
        };
        assert_eq!(medium(macvlan, false, &[("parent", "eth0")]), "eth0 macvlan Bridge");
        let passthru = [("parent", "eth0.50"), ("macvlan_mode", "passthru")];
        assert_eq!(medium(macvlan, false, &passthru), "eth0.50 macvlan Passthru");
        let routed = [("parent", "eth0"), ("ipvlan_mode", "l3"), ("ipvlan_flag", "private")];
        assert_eq!(medium(ipvlan, false, &routed), "eth0 ipvlan L3 Private");
        assert_eq!(medium(macvlan, true, &[("parent", "eth0")]), "Apart");
        assert_eq!(medium(ipvlan, false, &[]), "Apart");
        assert!(!of(macvlan, false, &[("macvlan_mode", "private")]).unwrap().communication);
        for (driver, key, value) in
            [(macvlan, "ipvlan_mode", "l2"), (ipvlan, "ipvlan_mode", "l4"), (macvlan, "odd", "")]
        {
            let refused = of(driver, false, &[(key, value)]).unwrap_err();
            assert!(refused.contains(key), "{refused}");
        }
    }
}
