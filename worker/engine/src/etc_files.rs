//! Generates the text of a container's `/etc/hosts` and `/etc/resolv.conf`. This module does no I/O.

use std::net::IpAddr;

use shoal_network::ContainerInterface;
use shoal_proto::model::DnsConfig;

use crate::ContainerError;

/// Rejects control characters in the values that go into these files, where they could add lines. The API checks
/// requests too, but templates expand later, and older stored specs were never checked.
pub(crate) fn check_values(hostname: &str, extra_hosts: &[String], dns: &DnsConfig) -> Result<(), ContainerError> {
    // Tabs are legal separators in a hosts line.
    let extra_hosts: Vec<String> = extra_hosts.iter().map(|line| line.replace('\t', " ")).collect();
    check_field("host name", &[hostname.to_owned()])?;
    check_field("extra host", &extra_hosts)?;
    check_field("DNS server", &dns.nameservers)?;
    check_field("DNS search domain", &dns.search)?;
    check_field("DNS option", &dns.options)
}

fn check_field(field: &'static str, values: &[String]) -> Result<(), ContainerError> {
    if let Some(value) = values.iter().find(|value| value.contains(char::is_control)) {
        let value = value.escape_debug().to_string();
        return Err(ContainerError::invalid(field, value, "remove the control characters"));
    }
    Ok(())
}

/// The container's names in `/etc/hosts`, from the longest to the shortest. The host name `web.eu` in the domain
/// `example.com` gives `web.eu.example.com web.eu web`.
pub(crate) fn own_names(hostname: &str, domain: Option<&str>) -> String {
    let full = match domain {
        Some(domain) => format!("{hostname}.{domain}"),
        None => hostname.to_owned(),
    };
    match hostname.split_once('.') {
        Some((short, _)) if domain.is_some() => format!("{full} {hostname} {short}"),
        Some((short, _)) => format!("{full} {short}"),
        None if domain.is_some() => format!("{full} {hostname}"),
        None => full,
    }
}

/// The addresses that the container's own name resolves to.
///
/// `bridge_is_gateway` means that the container uses the bridge only as its gateway. Its address there is then left
/// out, unless it has no other interface, because programs advertise these addresses to their peers (`hostname -i`).
pub(crate) fn own_addresses(interfaces: &[ContainerInterface], bridge_is_gateway: bool) -> Vec<IpAddr> {
    let hides_bridge = bridge_is_gateway && interfaces.len() > 1;
    let shown = interfaces
        .iter()
        .filter(|interface| !(hides_bridge && interface.network == "bridge"));
    shown
        .flat_map(ContainerInterface::addresses)
        .map(|own| own.address)
        .collect()
}

/// `/etc/hosts` for a container with its own network namespace: the standard entries, the extra hosts and its own name.
pub(crate) fn hosts(hostname: &str, addresses: &[IpAddr], extra: &[String]) -> String {
    let mut text = String::from(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::\tip6-localnet\nff00::\tip6-mcastprefix\n\
         ff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n",
    );
    add_extra(&mut text, extra);
    text + &entries(hostname, addresses)
}

/// One line of `/etc/hosts` for each address.
pub(crate) fn entries(names: &str, addresses: &[IpAddr]) -> String {
    addresses
        .iter()
        .map(|address| [&address.to_string(), "\t", names, "\n"].concat())
        .collect()
}

/// Removes the entries for whose address and names `is_old` is true, and appends the lines in `new`.
pub(crate) fn replace_entries(text: &str, is_old: impl Fn(&str, &str) -> bool, new: &str) -> String {
    let mut kept = String::new();
    for line in text.lines() {
        let is_removed = line
            .split_once('\t')
            .is_some_and(|(address, names)| is_old(address, names));
        if !is_removed {
            kept.push_str(line);
            kept.push('\n');
        }
    }
    kept + new
}

/// `/etc/hosts` for a container on the host's network: the host's file and the extra hosts.
pub(crate) fn hosts_of_host(host: &str, extra: &[String]) -> String {
    let mut text = host.to_owned();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    add_extra(&mut text, extra);
    text
}

/// Repeats each `host-gateway` line of the extra hosts for every address in `gateways`. If there is none, because the
/// container cannot reach the host, the line is dropped.
pub(crate) fn with_gateway(extra: &[String], gateways: &[IpAddr]) -> Vec<String> {
    let lines = |line: &String| match line.strip_prefix("host-gateway ") {
        Some(names) => gateways.iter().map(|gateway| format!("{gateway} {names}")).collect(),
        None => vec![line.clone()],
    };
    extra.iter().flat_map(lines).collect()
}

fn add_extra(text: &mut String, extra: &[String]) {
    for line in extra {
        let mut words = line.split_whitespace();
        if let Some(address) = words.next() {
            text.push_str(address);
            text.push('\t');
            text.push_str(&words.collect::<Vec<_>>().join(" "));
            text.push('\n');
        }
    }
}

/// `/etc/resolv.conf`: the host's settings, overridden by the daemon's and then by the spec's. A container with its own
/// network namespace uses the embedded resolver, which forwards to the name servers.
pub(crate) fn resolv_conf(host: &str, own: &DnsConfig, daemon: &DnsConfig, shares_host_network: bool) -> String {
    let DnsConfig {
        mut nameservers,
        search,
        mut options,
    } = effective_dns(host, own, daemon);
    if !shares_host_network {
        nameservers = vec![RESOLVER.to_owned()];
        if ndots(&options).is_none() {
            // Container names have no dots, and must be tried before the search domains.
            options.push("ndots:0".to_owned());
        }
    }
    let servers = nameservers.into_iter().map(|server| ("nameserver", server));
    let lines = servers.chain([("search", search.join(" ")), ("options", options.join(" "))]);
    lines
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| [key, " ", &value, "\n"].concat())
        .collect()
}

/// Returns the container's search domains if its resolv.conf says `ndots:0`, and otherwise none. With that option musl
/// ignores the search domains, so the embedded resolver must try them instead.
pub(crate) fn unsearched_domains(host: &str, own: &DnsConfig, daemon: &DnsConfig) -> Vec<String> {
    let DnsConfig { search, options, .. } = effective_dns(host, own, daemon);
    if ndots(&options).is_none_or(|dots| dots == "0") {
        search
    } else {
        Vec::new()
    }
}

/// Returns the value of the `ndots` option. If it is repeated, the last one counts.
fn ndots(options: &[String]) -> Option<&str> {
    options.iter().rev().find_map(|option| option.strip_prefix("ndots:"))
}

/// Parses the host's resolv.conf. Each list that the daemon sets replaces the host's, and each that the container sets
/// (`own`) replaces both.
fn effective_dns(host: &str, own: &DnsConfig, daemon: &DnsConfig) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for line in host.lines() {
        let without_comment = line.split(['#', ';']).next().unwrap_or_default();
        let mut words = without_comment.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some("nameserver") => dns.nameservers.extend(words.next()),
            Some("search" | "domain") => dns.search = words.collect(),
            Some("options") => dns.options.extend(words),
            _ => {}
        }
    }
    let replace = |list: &mut Vec<String>, with: &[String]| {
        if !with.is_empty() {
            *list = with.to_vec();
        }
    };
    for stronger in [daemon, own] {
        replace(&mut dns.nameservers, &stronger.nameservers);
        replace(&mut dns.search, &stronger.search);
        replace(&mut dns.options, &stronger.options);
    }
    // A single dot means no search domain.
    dns.search.retain(|domain| domain != ".");
    dns
}

/// The address of the embedded DNS resolver.
const RESOLVER: &str = "127.0.0.11";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_lists_the_container_and_the_extra_hosts() {
        let text = hosts(
            "web",
            &["10.0.0.3".parse().unwrap()],
            &["10.1.1.1  db  db.local".into(), String::new()],
        );
        assert!(text.ends_with("10.1.1.1\tdb db.local\n10.0.0.3\tweb\n"), "{text}");
        assert_eq!(
            hosts_of_host("127.0.0.1 localhost", &["1.2.3.4 a".into()]),
            "127.0.0.1 localhost\n1.2.3.4\ta\n"
        );
    }

    #[test]
    fn host_gateway_stands_for_each_address() {
        let extra = ["host-gateway host".to_owned(), "10.0.0.9 db".to_owned()];
        let gateways = ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        assert_eq!(
            with_gateway(&extra, &gateways),
            ["192.0.2.1 host", "2001:db8::1 host", "10.0.0.9 db"]
        );
        assert_eq!(with_gateway(&extra, &[]), ["10.0.0.9 db"]);
    }

    #[test]
    fn replacing_an_entry_keeps_the_other_lines() {
        let text = replace_entries(
            "10.0.0.2\tdb\n# mine\n10.0.0.9 db",
            |_, names| names == "db",
            "10.0.0.3\tdb\n",
        );
        assert_eq!(text, "# mine\n10.0.0.9 db\n10.0.0.3\tdb\n");
    }

    #[test]
    fn control_characters_are_rejected() {
        let (bad, dns) = (vec!["a\nb".to_owned()], DnsConfig::default);
        for (field, outcome) in [
            ("host name", check_values("a\nb", &[], &dns())),
            ("extra host", check_values("web", &bad, &dns())),
            (
                "DNS server",
                check_values(
                    "web",
                    &[],
                    &DnsConfig {
                        nameservers: bad.clone(),
                        ..dns()
                    },
                ),
            ),
            (
                "DNS search domain",
                check_values(
                    "web",
                    &[],
                    &DnsConfig {
                        search: bad.clone(),
                        ..dns()
                    },
                ),
            ),
            (
                "DNS option",
                check_values(
                    "web",
                    &[],
                    &DnsConfig {
                        options: bad.clone(),
                        ..dns()
                    },
                ),
            ),
        ] {
            assert_eq!(
                outcome.unwrap_err().to_string(),
                format!("invalid {field} 'a\\nb': remove the control characters")
            );
        }
        check_values("web", &["10.0.0.1\tdb".into()], &dns()).unwrap();
    }

    #[test]
    fn containers_use_the_embedded_resolver() {
        let host = "# made by hand\nnameserver 127.0.0.53\nnameserver 10.0.0.2\nsearch a.example\noptions edns0\n";
        let dns = DnsConfig::default();
        let own = "nameserver 127.0.0.11\nsearch a.example\noptions edns0 ndots:0\n";
        assert_eq!(resolv_conf(host, &dns, &dns, false), own);
        assert!(resolv_conf(host, &dns, &dns, true).starts_with("nameserver 127.0.0.53\nnameserver 10.0.0.2\n"));
        let requested = DnsConfig {
            nameservers: vec!["1.1.1.1".into()],
            search: vec![".".into()],
            options: vec!["ndots:2".into()],
        };
        assert_eq!(
            resolv_conf(host, &requested, &dns, false),
            "nameserver 127.0.0.11\noptions ndots:2\n"
        );
        assert_eq!(
            resolv_conf(host, &requested, &dns, true),
            "nameserver 1.1.1.1\noptions ndots:2\n"
        );
    }

    #[test]
    fn the_spec_overrides_the_daemon_which_overrides_the_host() {
        let host =
            "nameserver 192.0.2.1 # router\nsearch old.test\ndomain lan.test\noptions timeout:9\noptions rotate\n";
        let (none, list) = (DnsConfig::default(), |text: &str| vec![text.to_owned()]);
        assert_eq!(
            resolv_conf(host, &none, &none, true),
            "nameserver 192.0.2.1\nsearch lan.test\noptions timeout:9 rotate\n"
        );
        let daemon = DnsConfig {
            nameservers: list("192.0.2.2"),
            search: list("daemon.test"),
            options: list("edns0"),
        };
        let own = DnsConfig {
            search: list("own.test"),
            ..none.clone()
        };
        assert_eq!(
            resolv_conf(host, &own, &daemon, true),
            "nameserver 192.0.2.2\nsearch own.test\noptions edns0\n"
        );
        assert_eq!(unsearched_domains(host, &none, &daemon), ["daemon.test"]);
        assert!(
            unsearched_domains(
                host,
                &DnsConfig {
                    options: list("ndots:1"),
                    ..none
                },
                &daemon
            )
            .is_empty()
        );
    }

    #[test]
    fn the_own_name_is_listed_as_in_docker() {
        assert_eq!(own_names("web", None), "web");
        assert_eq!(own_names("web", Some("example.org")), "web.example.org web");
        assert_eq!(own_names("web.example.org", None), "web.example.org web");
        let interface = |network: &str, address: &str| -> ContainerInterface {
            let address: shoal_proto::model::Cidr = address.parse().unwrap();
            serde_json::from_value(serde_json::json!({ "network": network, "name": network, "address": address }))
                .unwrap()
        };
        let both = [
            interface("overlay", "10.0.1.3/24"),
            interface("bridge", "172.18.0.2/16"),
        ];
        assert_eq!(own_addresses(&both, true), [IpAddr::from([10, 0, 1, 3])]);
        assert_eq!(
            [own_addresses(&both, false).len(), own_addresses(&both[1..], true).len()],
            [2, 1]
        );
    }
}
