//! Generates the text of a container's `/etc/hosts` and `/etc/resolv.conf`. This module does no I/O.

use std::fmt::Write;
use std::net::IpAddr;

use shoal_proto::model::DnsConfig;

use crate::ContainerError;

/// Rejects control characters in the values that go into these files, where they could add lines. The API checks
/// requests too, but templates expand later, and older stored specs were never checked.
pub(crate) fn check_values(hostname: &str, extra_hosts: &[String], dns: &DnsConfig) -> Result<(), ContainerError> {
    // Tabs are legal separators in a hosts line.
    let extra_hosts: Vec<String> = extra_hosts.iter().map(|line| line.replace('\t', " ")).collect();
    for (field, values) in [
        ("host name", &[hostname.to_owned()][..]),
        ("extra host", &extra_hosts),
        ("DNS server", &dns.nameservers),
        ("DNS search domain", &dns.search),
        ("DNS option", &dns.options),
    ] {
        if let Some(value) = values.iter().find(|value| value.contains(char::is_control)) {
            let value = value.escape_debug().to_string();
            return Err(ContainerError::invalid(field, value, "remove the control characters"));
        }
    }
    Ok(())
}

/// `/etc/hosts` for a container with its own network namespace: the standard entries, the extra hosts and its own name.
pub(crate) fn hosts(hostname: &str, addresses: &[IpAddr], extra: &[String]) -> String {
    let mut text = String::from(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::\tip6-localnet\nff00::\tip6-mcastprefix\n\
         ff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n",
    );
    add_extra(&mut text, extra);
    for address in addresses {
        // Writing to a string does not fail.
        let _written = writeln!(text, "{address}\t{hostname}");
    }
    text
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

/// Replaces `host-gateway` with the host's address. If the host is unreachable, those lines are dropped.
pub(crate) fn with_gateway(extra: &[String], gateway: Option<IpAddr>) -> Vec<String> {
    let line = |line: &String| match line.strip_prefix("host-gateway ") {
        Some(names) => gateway.map(|gateway| format!("{gateway} {names}")),
        None => Some(line.clone()),
    };
    extra.iter().filter_map(line).collect()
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

/// `/etc/resolv.conf`: the host's settings, overridden by the spec's. A container with its own network namespace uses
/// the embedded resolver, which forwards to the name servers.
pub(crate) fn resolv_conf(host: &str, dns: &DnsConfig, shares_host_network: bool) -> String {
    let servers: Vec<String> = if !shares_host_network {
        vec![RESOLVER.to_owned()]
    } else if dns.nameservers.is_empty() {
        values(host, "nameserver").map(str::to_owned).collect()
    } else {
        dns.nameservers.clone()
    };
    let inherited = |own: &[String], key: &str| {
        if own.is_empty() { values(host, key).last().unwrap_or_default().to_owned() } else { own.join(" ") }
    };
    let mut options = inherited(&dns.options, "options");
    if !shares_host_network && !options.contains("ndots:") {
        // Container names have no dots, and must be tried before the search domains.
        options = format!("{options} ndots:0").trim_start().to_owned();
    }
    let mut text = String::new();
    for server in servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    for (key, value) in [("search", inherited(&dns.search, "search")), ("options", options)] {
        // A single dot means no search domain.
        if !value.is_empty() && value != "." {
            text.push_str(&format!("{key} {value}\n"));
        }
    }
    text
}

fn values<'a>(text: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| {
        let rest = line.trim().strip_prefix(key)?;
        rest.starts_with([' ', '\t']).then(|| rest.trim())
    })
}

/// The address of the embedded DNS resolver.
const RESOLVER: &str = "127.0.0.11";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_lists_the_container_and_the_extra_hosts() {
        let text = hosts("web", &["10.0.0.3".parse().unwrap()], &["10.1.1.1  db  db.local".into(), String::new()]);
        assert!(text.ends_with("10.1.1.1\tdb db.local\n10.0.0.3\tweb\n"), "{text}");
        assert_eq!(hosts_of_host("127.0.0.1 localhost", &["1.2.3.4 a".into()]), "127.0.0.1 localhost\n1.2.3.4\ta\n");
    }

    #[test]
    fn control_characters_are_rejected() {
        let (bad, dns) = (vec!["a\nb".to_owned()], DnsConfig::default);
        for (field, outcome) in [
            ("host name", check_values("a\nb", &[], &dns())),
            ("extra host", check_values("web", &bad, &dns())),
            ("DNS server", check_values("web", &[], &DnsConfig { nameservers: bad.clone(), ..dns() })),
            ("DNS search domain", check_values("web", &[], &DnsConfig { search: bad.clone(), ..dns() })),
            ("DNS option", check_values("web", &[], &DnsConfig { options: bad.clone(), ..dns() })),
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
        assert_eq!(resolv_conf(host, &dns, false), own);
        assert!(resolv_conf(host, &dns, true).starts_with("nameserver 127.0.0.53\nnameserver 10.0.0.2\n"));
        let requested = DnsConfig {
            nameservers: vec!["1.1.1.1".into()],
            search: vec![".".into()],
            options: vec!["ndots:2".into()],
        };
        assert_eq!(resolv_conf(host, &requested, false), "nameserver 127.0.0.11\noptions ndots:2\n");
        assert_eq!(resolv_conf(host, &requested, true), "nameserver 1.1.1.1\noptions ndots:2\n");
    }
}
