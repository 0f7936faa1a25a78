//! Converts a `docker run` request to the worker's standalone container spec, and back for inspect.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use shoal_api::types::{self, ContainerCreateRequest, ContainerInspect, EndpointSettings, HostConfig};
use shoal_engine::{ContainerSpec, RestartPolicy};
use shoal_network::{AttachmentNetwork, EndpointConfig, MacAddress, PortRequest};
use shoal_proto::model::{
    BindOptions, DnsConfig, LogDriver, Mount, MountKind, MountPropagation, PortProtocol, ResourceLimits,
    ResourceReservations, Resources, TmpfsOptions, Ulimit, VolumeOptions,
};

use super::container::{health_check, mount};
use super::standalone::{check_names, reject_control_characters, security_options, standalone_options};
use super::standalone_inspect::add_standalone_settings;
use super::validation::{ValidationError, non_empty};

/// Converts a create request, except for its networks. `exposed` lists the ports that the image exposes.
///
/// # Errors
/// Fails if a field is invalid.
pub fn standalone_spec(
    name: String,
    request: ContainerCreateRequest,
    exposed: &[String],
) -> Result<ContainerSpec, ValidationError> {
    let ContainerCreateRequest { config, host_config, .. } = request;
    check_names(&config, &host_config)?;
    let options = standalone_options(&config, &host_config)?;
    let ports = ports(&config, &host_config, exposed)?;
    let network_mode = match host_config.network_mode.as_str() {
        "" => "default".to_owned(),
        mode => mode.to_owned(),
    };
    let restart_policy = restart(&host_config.restart_policy)?;
    let resources = resources(&host_config)?;
    let log = &host_config.log_config;
    let log_driver = (*log != types::LogConfig::default())
        .then(|| LogDriver { name: log.kind.clone(), options: log.config.clone().into_iter().collect() });
    let spec = ContainerSpec { name, network_mode, ports, restart_policy, resources, log_driver, ..options };
    container(spec, config, host_config)
}

/// Converts a client's endpoint settings for one network.
///
/// # Errors
/// Fails if an alias or address is invalid.
pub fn standalone_endpoint_spec(
    network: AttachmentNetwork,
    settings: &EndpointSettings,
) -> Result<EndpointConfig, ValidationError> {
    const FIELD: &str = "EndpointConfig";
    reject_control_characters(&format!("{FIELD}.Aliases"), settings.aliases.iter().flatten())?;
    let mac = parsed("MacAddress", settings.mac_address.clone(), "expected an address such as 02:42:ac:11:00:02")?;
    // Settings copied from inspect output carry the MAC address that was generated from the old IP address. Reusing it
    // would clash with the next container that gets that IP address.
    let old_address = settings.ip_address.parse().or_else(|_| settings.global_ipv6_address.parse::<IpAddr>());
    let mac = mac.filter(|mac| old_address.map(MacAddress::from_ip) != Ok(*mac));
    let ipam = settings.ipam_config.clone().unwrap_or_default();
    let link_local = ipam.link_local_ips.iter().map(|text| {
        let is_link_local = |address: &IpAddr| match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        let field = format!("{FIELD}.IPAMConfig.LinkLocalIPs");
        let invalid = || ValidationError::new(&field, text, "expected an address in 169.254.0.0/16 or fe80::/10");
        text.parse().ok().filter(is_link_local).ok_or_else(invalid)
    });
    Ok(EndpointConfig {
        network,
        aliases: settings.aliases.clone().unwrap_or_default(),
        address: parsed("IPAMConfig.IPv4Address", ipam.ipv4_address, "expected an IPv4 address")?,
        address6: parsed("IPAMConfig.IPv6Address", ipam.ipv6_address, "expected an IPv6 address")?,
        link_local: link_local.collect::<Result<_, _>>()?,
        mac,
        options: settings.driver_opts.clone().unwrap_or_default().into_iter().collect(),
    })
}

/// Parses an endpoint settings field. Returns `None` if it is empty.
fn parsed<T: FromStr>(field: &str, text: String, remedy: &str) -> Result<Option<T>, ValidationError> {
    let read = |text: String| {
        text.parse().map_err(|_| ValidationError::new(&format!("EndpointConfig.{field}"), &text, remedy))
    };
    non_empty(text).map(read).transpose()
}

/// Adds the settings that only a standalone container's spec has to its inspect response.
pub fn add_standalone_spec(inspect: &mut ContainerInspect, spec: &ContainerSpec) {
    add_standalone_settings(inspect, spec);
    let host = &mut inspect.host_config;
    // The requested bindings replace the active ones, which `NetworkSettings.Ports` shows.
    host.port_bindings.clear();
    host.auto_remove = spec.auto_remove;
    host.restart_policy = api_restart_policy(spec.restart_policy);
    host.dns.clone_from(&spec.dns.nameservers);
    host.dns_search.clone_from(&spec.dns.search);
    host.dns_options.clone_from(&spec.dns.options);
    inspect.config.stdin_once = spec.stdin_once;
    for port in &spec.ports {
        let host_port = match (port.first, port.last) {
            (0, _) => String::new(),
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        let host_ip = port.host_ip.map(|address| address.to_string()).unwrap_or_default();
        let key = format!("{}/{}", port.target, protocol_name(port.protocol));
        host.port_bindings.entry(key).or_default().push(types::PortBinding { host_ip, host_port });
    }
}

pub(super) fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

/// Adds the fields that describe the process and its environment to `spec`.
fn container(
    spec: ContainerSpec,
    config: types::ContainerConfig,
    host: HostConfig,
) -> Result<ContainerSpec, ValidationError> {
    let entrypoint = config.entrypoint.unwrap_or_default();
    if matches!(&entrypoint[..], [program, _, ..] if program.is_empty()) {
        return Err(ValidationError::new("Entrypoint", "", "the first element must name a program"));
    }
    let (privileges, _) = security_options(&host)?;
    let seconds = config.stop_timeout.map(|seconds| {
        let invalid = |_| ValidationError::new("StopTimeout", seconds, "expected a non-negative number of seconds");
        u64::try_from(seconds).map(Duration::from_secs).map_err(invalid)
    });
    Ok(ContainerSpec {
        image: config.image,
        labels: config.labels.into_iter().collect(),
        entrypoint,
        cmd: config.cmd.unwrap_or_default(),
        hostname: non_empty(config.hostname),
        env: config.env,
        working_dir: non_empty(config.working_dir),
        user: non_empty(config.user),
        groups: host.group_add.unwrap_or_default(),
        privileges,
        init: host.init,
        stop_signal: non_empty(config.stop_signal),
        tty: config.tty,
        open_stdin: config.open_stdin,
        read_only: host.readonly_rootfs,
        mounts: mounts(host.binds.unwrap_or_default(), host.mounts, config.volumes.unwrap_or_default(), &host.tmpfs)?,
        stop_timeout: seconds.transpose()?,
        health_check: config.healthcheck.map(|check| health_check("Healthcheck", check)).transpose()?,
        extra_hosts: host
            .extra_hosts
            .unwrap_or_default()
            .iter()
            .map(|entry| host_entry(entry))
            .collect::<Result<_, _>>()?,
        dns: DnsConfig { nameservers: host.dns, search: host.dns_search, options: host.dns_options },
        sysctls: host.sysctls.into_iter().collect(),
        capability_add: host.cap_add.unwrap_or_default(),
        capability_drop: host.cap_drop.unwrap_or_default(),
        ulimits: host
            .ulimits
            .unwrap_or_default()
            .into_iter()
            .map(|limit| Ulimit { name: limit.name, soft: limit.soft, hard: limit.hard })
            .collect(),
        oom_score_adj: i32::try_from(host.oom_score_adj).map_err(|_| {
            ValidationError::new("HostConfig.OomScoreAdj", host.oom_score_adj, "expected a value from -1000 to 1000")
        })?,
        stdin_once: config.stdin_once,
        auto_remove: host.auto_remove,
        ..spec
    })
}

/// Converts `NAME:ADDRESS` to a line of /etc/hosts.
fn host_entry(entry: &str) -> Result<String, ValidationError> {
    let invalid = || ValidationError::new("HostConfig.ExtraHosts", entry, "expected NAME:IP");
    let (name, address) = entry.split_once([':', '=']).ok_or_else(invalid)?;
    if address == "host-gateway" {
        return Ok(format!("{address} {name}"));
    }
    let address: IpAddr = address.trim_matches(['[', ']']).parse().map_err(|_| invalid())?;
    Ok(format!("{address} {name}"))
}

fn resources(host: &HostConfig) -> Result<Resources, ValidationError> {
    if let Some(swappiness) = host.memory_swappiness.filter(|swappiness| !(-1..=100).contains(swappiness)) {
        return Err(ValidationError::new(
            "HostConfig.MemorySwappiness",
            swappiness,
            "use 0 to 100, or -1 for the host's default",
        ));
    }
    let swap_bytes = match (host.memory_swap, host.memory) {
        (0, _) => None,
        (-1, _) => Some(-1),
        (swap, memory) if swap >= memory && memory > 0 => Some(swap - memory),
        (swap, _) => {
            let remedy = "expected -1, or a value no smaller than the memory limit, which must also be set";
            return Err(ValidationError::new("HostConfig.MemorySwap", swap, remedy));
        }
    };
    Ok(Resources {
        limits: ResourceLimits {
            nano_cpus: host.nano_cpus,
            memory_bytes: host.memory,
            pids: host.pids_limit.unwrap_or_default(),
        },
        reservations: ResourceReservations { nano_cpus: 0, memory_bytes: host.memory_reservation },
        generic: BTreeMap::new(),
        swap_bytes,
        memory_swappiness: host.memory_swappiness.filter(|swappiness| *swappiness >= 0),
    })
}

fn restart(policy: &types::RestartPolicyConfig) -> Result<RestartPolicy, ValidationError> {
    const FIELD: &str = "HostConfig.RestartPolicy";
    let count = u32::try_from(policy.maximum_retry_count).map_err(|_| {
        let field = format!("{FIELD}.MaximumRetryCount");
        ValidationError::new(&field, policy.maximum_retry_count, "expected a non-negative number")
    })?;
    match policy.name.as_str() {
        "on-failure" => Ok(RestartPolicy::OnFailure(count)),
        "" | "no" | "always" | "unless-stopped" if count > 0 => {
            let remedy = "maximum retry count cannot be used with this restart policy";
            Err(ValidationError::new(&format!("{FIELD}.MaximumRetryCount"), count, remedy))
        }
        "" | "no" => Ok(RestartPolicy::No),
        "always" => Ok(RestartPolicy::Always),
        "unless-stopped" => Ok(RestartPolicy::UnlessStopped),
        other => {
            let remedy = "expected no, always, unless-stopped or on-failure";
            Err(ValidationError::new(&format!("{FIELD}.Name"), other, remedy))
        }
    }
}

fn api_restart_policy(policy: RestartPolicy) -> types::RestartPolicyConfig {
    let (name, maximum_retry_count) = match policy {
        RestartPolicy::No => ("no", 0),
        RestartPolicy::Always => ("always", 0),
        RestartPolicy::UnlessStopped => ("unless-stopped", 0),
        RestartPolicy::OnFailure(count) => ("on-failure", i64::from(count)),
    };
    types::RestartPolicyConfig { name: name.to_owned(), maximum_retry_count }
}

fn mounts(
    binds: Vec<String>,
    mounts: Vec<types::Mount>,
    volumes: BTreeMap<String, types::Empty>,
    tmpfs: &types::StringMap,
) -> Result<Vec<Mount>, ValidationError> {
    let mut all = binds.iter().map(|text| bind(text)).collect::<Result<Vec<_>, _>>()?;
    for one in mounts {
        all.push(mount("HostConfig.Mounts", one)?);
    }
    for (target, options) in tmpfs {
        let read_only = options.split(',').rfind(|option| matches!(*option, "ro" | "rw")) == Some("ro");
        all.push(Mount { read_only, ..Mount::new(MountKind::Tmpfs { options: tmpfs_options(options)? }, target) });
    }
    let named: Vec<String> = all.iter().map(|mount| mount.target.trim_end_matches('/').to_owned()).collect();
    let anonymous = volumes.into_keys().filter(|target| !named.contains(&target.trim_end_matches('/').to_owned()));
    all.extend(anonymous.map(|target| {
        let kind = MountKind::Volume { source: String::new(), options: VolumeOptions::default() };
        Mount::new(kind, target)
    }));
    Ok(all)
}

/// Parses `SOURCE:TARGET[:OPTIONS]`, where the source is a host path or a volume name. A target alone is an anonymous
/// volume.
fn bind(text: &str) -> Result<Mount, ValidationError> {
    const FIELD: &str = "HostConfig.Binds";
    if text.starts_with('/') && !text.contains(':') {
        return Ok(Mount::new(bind_kind(""), text));
    }
    let mut parts = text.split(':');
    let (Some(source), Some(target), options, None) = (parts.next(), parts.next(), parts.next(), parts.next()) else {
        return Err(ValidationError::new(FIELD, text, "expected SOURCE:TARGET[:OPTIONS]"));
    };
    let mut mount = Mount::new(bind_kind(source), target);
    for option in options.iter().flat_map(|options| options.split(',')).filter(|option| !option.is_empty()) {
        match (option, &mut mount.kind) {
            ("ro", _) => mount.read_only = true,
            // Shoal does not relabel for SELinux, and the consistency options matter only on macOS.
            ("rw" | "z" | "Z" | "cached" | "delegated" | "consistent", _) => {}
            ("nocopy", MountKind::Volume { options, .. }) => options.no_copy = true,
            (word, MountKind::Bind { options, .. }) if propagation(word).is_some() => {
                options.propagation = propagation(word).unwrap_or_default();
            }
            _ => {
                return Err(ValidationError::new(
                    FIELD,
                    text,
                    format!("unsupported option '{option}' for this type of mount"),
                ));
            }
        }
    }
    Ok(mount)
}

fn bind_kind(source: &str) -> MountKind {
    if source.starts_with('/') {
        let options = BindOptions { create_source: true, ..BindOptions::default() };
        return MountKind::Bind { source: source.to_owned(), options };
    }
    MountKind::Volume { source: source.to_owned(), options: VolumeOptions::default() }
}

fn propagation(name: &str) -> Option<MountPropagation> {
    Some(match name {
        "rprivate" => MountPropagation::RPrivate,
        "private" => MountPropagation::Private,
        "rshared" => MountPropagation::RShared,
        "shared" => MountPropagation::Shared,
        "rslave" => MountPropagation::RSlave,
        "slave" => MountPropagation::Slave,
        _ => return None,
    })
}

/// Validates options such as `size=64m,mode=1777`. The runtime also gets the text, and applies what the result omits.
fn tmpfs_options(text: &str) -> Result<TmpfsOptions, ValidationError> {
    const FIELD: &str = "HostConfig.Tmpfs";
    const FLAGS: &str = "ro rw suid nosuid dev nodev atime noatime diratime nodiratime relatime norelatime strictatime \
                         nostrictatime sync async dirsync nomand noswap private rprivate defaults";
    let mut options = TmpfsOptions::default();
    for option in text.split(',') {
        let remedy =
            "use size=BYTES, mode=OCTAL, uid=N, gid=N, nr_inodes=N, or a mount flag such as ro, exec or noatime";
        let invalid = || ValidationError::new(FIELD, option, remedy);
        match option.split_once('=') {
            None if option.is_empty() || FLAGS.split(' ').any(|flag| flag == option) => {}
            None if matches!(option, "exec" | "noexec") => options.exec = option == "exec",
            Some(("uid" | "gid" | "nr_inodes", number)) if number.parse::<u32>().is_ok() => {}
            Some(("mode", mode)) => options.mode = Some(u32::from_str_radix(mode, 8).map_err(|_| invalid())?),
            Some(("size", size)) => {
                let lower = size.to_ascii_lowercase();
                let shift = match lower.chars().last() {
                    Some('k') => 10,
                    Some('m') => 20,
                    Some('g') => 30,
                    _ => 0,
                };
                let digits = lower.trim_end_matches(['k', 'm', 'g']);
                let bytes = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(1 << shift));
                options.size_bytes = bytes.ok_or_else(invalid)?;
            }
            _ => return Err(invalid()),
        }
    }
    Ok(options)
}

fn ports(
    config: &types::ContainerConfig,
    host: &HostConfig,
    exposed: &[String],
) -> Result<Vec<PortRequest>, ValidationError> {
    const FIELD: &str = "HostConfig.PortBindings";
    let mut ports = Vec::new();
    for (key, bindings) in &host.port_bindings {
        let (target, protocol) = container_port(key)?;
        let default_binding = [types::PortBinding::default()];
        // A port without bindings is published on an automatically chosen host port.
        let bindings = if bindings.is_empty() { &default_binding[..] } else { bindings };
        for binding in bindings {
            let invalid = |remedy: &str| {
                ValidationError::new(FIELD, format!("{}:{}:{key}", binding.host_ip, binding.host_port), remedy)
            };
            let host_ip = non_empty(binding.host_ip.clone()).map(|text| text.parse::<IpAddr>());
            let host_ip = host_ip.transpose().map_err(|_| invalid("expected an IP address of this host"))?;
            let (first, last) = match binding.host_port.split_once('-') {
                _ if binding.host_port.is_empty() => (0, 0),
                Some((first, last)) => (host_port(first), host_port(last)),
                None => (host_port(&binding.host_port), host_port(&binding.host_port)),
            };
            if binding.host_port.split('-').any(|part| !part.is_empty() && part.parse::<u16>().is_err()) || first > last
            {
                return Err(invalid("expected a port from 0 to 65535, or a range such as 8000-8010"));
            }
            ports.push(PortRequest { protocol, host_ip, first, last, target });
        }
    }
    if host.publish_all_ports {
        let mut published: HashSet<_> = ports.iter().map(|port| (port.target, protocol_name(port.protocol))).collect();
        for key in config.exposed_ports.keys().chain(exposed) {
            let (target, protocol) = container_port(key)?;
            if published.insert((target, protocol_name(protocol))) {
                ports.push(PortRequest { protocol, host_ip: None, first: 0, last: 0, target });
            }
        }
    }
    Ok(ports)
}

/// Returns 0 for an invalid port, which the caller rejects.
fn host_port(text: &str) -> u16 {
    text.parse().unwrap_or_default()
}

/// Parses `80/tcp`. The protocol defaults to tcp.
fn container_port(key: &str) -> Result<(u16, PortProtocol), ValidationError> {
    let (number, protocol) = key.split_once('/').unwrap_or((key, "tcp"));
    let invalid = || ValidationError::new("ExposedPorts", key, "expected a port and tcp, udp or sctp, such as 80/tcp");
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "tcp" => PortProtocol::Tcp,
        "udp" => PortProtocol::Udp,
        "sctp" => PortProtocol::Sctp,
        _ => return Err(invalid()),
    };
    match number.parse() {
        Ok(number) if number != 0 => Ok((number, protocol)),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(change: impl FnOnce(&mut ContainerCreateRequest)) -> ContainerCreateRequest {
        let mut request = ContainerCreateRequest::default();
        change(&mut request);
        request
    }

    fn spec(change: impl FnOnce(&mut ContainerCreateRequest)) -> Result<ContainerSpec, String> {
        standalone_spec("web".to_owned(), request(change), &["9/udp".to_owned()]).map_err(|error| error.to_string())
    }

    fn published(key: &str, host_ip: &str, host_port: &str) -> Result<Vec<PortRequest>, String> {
        let binding = types::PortBinding { host_ip: host_ip.to_owned(), host_port: host_port.to_owned() };
        spec(|request| drop(request.host_config.port_bindings.insert(key.to_owned(), vec![binding])))
            .map(|spec| spec.ports)
    }

    #[test]
    fn ports_keep_their_address_and_range() {
        let loopback = "127.0.0.1".parse().ok();
        let expected = |host_ip, first, last| {
            Ok(vec![PortRequest { protocol: PortProtocol::Tcp, host_ip, first, last, target: 80 }])
        };
        assert_eq!(published("80/tcp", "127.0.0.1", "8080"), expected(loopback, 8080, 8080));
        assert_eq!(published("80", "0.0.0.0", "8080"), expected("0.0.0.0".parse().ok(), 8080, 8080));
        assert_eq!(published("80/tcp", "", "8000-8010"), expected(None, 8000, 8010));
        assert_eq!(published("80/tcp", "", ""), expected(None, 0, 0));
        for (key, host_ip, host_port) in [
            ("80/tcp", "localhost", "1"),
            ("80/tcp", "", "9-8"),
            ("80/tcp", "", "70000"),
            ("0/tcp", "", "1"),
            ("80/ip", "", ""),
        ] {
            assert!(
                published(key, host_ip, host_port).unwrap_err().contains("expected"),
                "{key} {host_ip} {host_port}"
            );
        }
        let all = spec(|request| request.host_config.publish_all_ports = true).unwrap();
        assert_eq!(all.ports[0].target, 9);
    }

    #[test]
    fn invalid_values_are_rejected_by_name() {
        let error_for =
            |change: &dyn Fn(&mut HostConfig)| spec(|request| change(&mut request.host_config)).unwrap_err();
        assert!(error_for(&|host| host.binds = Some(vec!["a".to_owned()])).contains("HostConfig.Binds"));
        assert!(error_for(&|host| host.restart_policy.name = "sometimes".to_owned()).contains("sometimes"));
        assert!(error_for(&|host| host.extra_hosts = Some(vec!["db".to_owned()])).contains("ExtraHosts"));
    }

    #[test]
    fn binds_are_paths_or_volumes() {
        let kinds = spec(|request| {
            let binds = ["/srv:/data:ro,rslave,cached", "named:/var:nocopy", "/scratch"];
            request.host_config.binds = Some(binds.map(str::to_owned).into());
        });
        let mounts = kinds.unwrap().mounts;
        assert!(matches!(&mounts[0].kind, MountKind::Bind { options, .. } if options.create_source));
        assert!(mounts[0].read_only && matches!(&mounts[1].kind, MountKind::Volume { options, .. } if options.no_copy));
        assert!(matches!(&mounts[2].kind, MountKind::Volume { source, .. } if source.is_empty()));
    }

    #[test]
    fn parses_endpoint_settings() {
        let ipam = types::EndpointIpamConfig { ipv4_address: "10.9.0.5".to_owned(), ..Default::default() };
        let settings = EndpointSettings {
            aliases: Some(vec!["db".to_owned()]),
            ipam_config: Some(ipam),
            ..EndpointSettings::default()
        };
        let endpoint = standalone_endpoint_spec(AttachmentNetwork::Bridge, &settings).unwrap();
        assert_eq!((endpoint.aliases, endpoint.address), (vec!["db".to_owned()], "10.9.0.5".parse().ok()));
        let ipam = types::EndpointIpamConfig { ipv4_address: "10.9".to_owned(), ..Default::default() };
        let settings = EndpointSettings { ipam_config: Some(ipam), ..EndpointSettings::default() };
        assert!(
            standalone_endpoint_spec(AttachmentNetwork::Bridge, &settings).unwrap_err().to_string().contains("10.9")
        );
        let not_link_local =
            types::EndpointIpamConfig { link_local_ips: vec!["10.9.0.5".to_owned()], ..Default::default() };
        let settings = EndpointSettings { ipam_config: Some(not_link_local), ..EndpointSettings::default() };
        assert!(
            standalone_endpoint_spec(AttachmentNetwork::Bridge, &settings)
                .unwrap_err()
                .to_string()
                .contains("169.254.0.0/16")
        );
        let multicast = EndpointSettings { mac_address: "03:42:00:00:00:01".to_owned(), ..EndpointSettings::default() };
        assert!(
            standalone_endpoint_spec(AttachmentNetwork::Bridge, &multicast)
                .unwrap_err()
                .to_string()
                .contains("MacAddress")
        );
    }
}
