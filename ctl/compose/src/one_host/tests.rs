//! Tests of the keys that assume one host, as `shoal up` reads them.

use std::path::Path;

use serde_json::{Value, json};

use crate::{Base, Dialect, StackContext, parse, read};

/// Returns the specs of these services, or the error with its causes.
fn specs(services: &str) -> Result<Vec<Value>, String> {
    let context = StackContext {
        stack: "shop",
        base: Base {
            directory: Path::new("/shop"),
            home: None,
        },
        dialect: Dialect::Project,
        builds: false,
    };
    let stack = read(parse(&format!("services: {{{services}}}")).unwrap(), context).map_err(|it| it.with_causes())?;
    assert!(stack.ignored.is_empty(), "{:?}", stack.ignored);
    Ok(stack.services.iter().map(|service| json!(service.spec)).collect())
}

#[test]
fn a_service_joins_and_depends_on_the_owners_of_its_namespaces() {
    let specs = specs(
        "vpn: {image: a, container_name: tunnel, ipc: shareable}, \
         app: {image: a, network_mode: 'container:tunnel', pid: host, ipc: 'service:vpn', labels: [a=b]}, \
         probe: {image: a, pid: 'service:vpn', depends_on: {vpn: {condition: service_healthy}}}",
    );
    let [vpn, app, probe] = &specs.unwrap()[..] else {
        panic!("expected three services")
    };
    let label = |spec: &Value| spec["TaskTemplate"]["ContainerSpec"]["Labels"]["shoal.namespaces"].clone();
    assert_eq!(label(vpn), Value::Null);
    assert_eq!(label(app), "network=service:shop_vpn,pid=host,ipc=service:shop_vpn");
    assert_eq!(app["TaskTemplate"]["Networks"], json!([{"Target": "none"}]));
    assert_eq!(app["Labels"]["shoal.depends-on"], "vpn");
    assert_eq!(probe["Labels"]["shoal.depends-on"], "vpn:healthy");
    assert!([vpn, app, probe].iter().all(|spec| spec["UpdateConfig"].is_null()));
}

#[test]
fn a_port_with_an_address_is_published_in_host_mode() {
    for (ports, expected) in [
        ("'127.0.0.1:8080:80'", "host 127.0.0.1 8080:80/tcp"),
        ("'[::1]:53:53/udp'", "host ::1 53:53/udp"),
        ("'127.0.0.1::80'", "host 127.0.0.1 0:80/tcp"),
        (
            "'10.0.0.5:81-82:91-92'",
            "host 10.0.0.5 81:91/tcp, host 10.0.0.5 82:92/tcp",
        ),
        (
            "{host_ip: 127.0.0.1, published: 81, target: 80, mode: ingress}",
            "host 127.0.0.1 81:80/tcp",
        ),
        (
            "{host_ip: eth1, published: 81, target: 80, mode: host}",
            "host eth1 81:80/tcp",
        ),
        ("'0.0.0.0:81:80', '[::]:81:80', ':81:80'", "ingress  81:80/tcp"),
    ] {
        let spec = &specs(&format!("web: {{image: a, ports: [{ports}]}}")).unwrap()[0];
        let ports: Vec<shoal_api::types::PortConfig> =
            serde_json::from_value(spec["EndpointSpec"]["Ports"].clone()).unwrap();
        let describe = |it: &shoal_api::types::PortConfig| {
            format!(
                "{:?} {} {}:{}/{:?}",
                it.publish_mode, it.host_ip, it.published_port, it.target_port, it.protocol
            )
        };
        assert_eq!(
            ports.iter().map(describe).collect::<Vec<_>>().join(", ").to_lowercase(),
            expected
        );
        assert_eq!(
            spec["UpdateConfig"].is_null(),
            expected.starts_with("host"),
            "{expected}"
        );
    }
}

#[test]
fn a_static_address_becomes_the_virtual_ip() {
    let spec = &specs("dns: {image: a, networks: {default: {ipv4_address: 10.2.0.200}}}").unwrap()[0];
    assert_eq!(spec["Labels"]["shoal.virtual-ips"], "10.2.0.200");
}

#[test]
fn what_cannot_be_applied_is_refused() {
    for (keys, expected) in [
        (
            "network_mode: 'service:gone'",
            "\"service:gone\" is not among the active services",
        ),
        ("network_mode: 'container:db'", "give a service this container_name"),
        ("network_mode: 'service:web'", "cycle"),
        (
            "network_mode: 'service:db', networks: [default]",
            "cannot be combined with networks",
        ),
        ("network_mode: proxy", "invalid value \"proxy\""),
        ("ipc: none", "cannot have \"none\""),
        ("pid: 'service:db', depends_on: db", "expected a list"),
        ("ports: ['localhost:80:80']", "\"localhost\" is not an IP address"),
        (
            "ports: ['127.0.0.1:80:80'], scale: 2",
            "only one replica can bind 127.0.0.1 port 80",
        ),
    ] {
        let error = specs(&format!("db: {{image: a}}, web: {{image: a, {keys}}}")).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}
