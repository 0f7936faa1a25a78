//! Hosts with the filters that people have: ufw's and firewalld's as they come, and two that drop what they do not know.
//! Each lets in 2377/tcp and 4788 to 4790/udp, as the README asks, and nothing else is done for Shoal.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use shoal_cluster_tests::{
    Caller, Client, Host, Registry, Swarm, answer_of, run, server_named, wait_for, wait_until_is, within,
};

const SOON: Duration = Duration::from_secs(40);

const HOSTS: usize = 5;
/// The last of them.
const WORLD: usize = HOSTS - 1;

/// Which program loads which file, by host; the last host has none.
const FILTERS: [(usize, &str, &[&str], &str); 6] = [
    (0, "iptables-restore", &[], "ufw.rules"),
    (0, "ip6tables-restore", &[], "ufw6.rules"),
    (1, "nft", &["-f"], "firewalld.nft"),
    (2, "nft", &["-f"], "dropping.nft"),
    (3, "iptables-legacy-restore", &[], "legacy.rules"),
    (3, "ip6tables-legacy-restore", &[], "legacy.rules"),
];

struct House {
    swarm: Swarm,
    registry: Registry,
}

fn load(host: &Host, program: &str, arguments: &[&str], name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("filters").join(name);
    run(host.command(program).args(arguments).arg(path), SOON).ok();
}

impl House {
    /// A task on each host of a network of both families, published as 8080, and a shell beside each.
    fn new() -> Self {
        let swarm = Swarm::new(Client::Docker, 1, WORLD);
        for (host, program, arguments, name) in FILTERS {
            load(&swarm.hosts[host], program, arguments, name);
        }
        let registry = swarm.start_registry();
        let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        swarm.ask(0, &["network", "create", "-d", "overlay", "--ipv6", "net"]).ok();
        let create = ["service", "create", "-d", "--network", "net", "--mode", "global", "--name"];
        swarm.ask(0, &[&create[..], &["web", "-p", "8080:80", &web]].concat()).ok();
        swarm.ask(0, &[&create[..], &["cli", "--stop-grace-period", "1s", &shell, "sleep", "100000"]].concat()).ok();
        swarm.wait_running(0, "web", HOSTS, &[]);
        swarm.wait_running(0, "cli", HOSTS, &[]);
        Self { swarm, registry }
    }

    /// Where the service is reached over the network, by each family, as it stands before a port.
    fn virtual_addresses(&self) -> Vec<String> {
        let format = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
        let told = self.swarm.ask(0, &["service", "inspect", "--format", format, "web"]);
        let vips = told.ok().split_whitespace().filter_map(|vip| vip.split('/').next());
        vips.map(|vip| if vip.contains(':') { format!("[{vip}]") } else { vip.to_owned() }).collect()
    }

    /// Addresses of a host, of both families.
    fn addresses(&self, host: usize) -> [String; 2] {
        [self.swarm.hosts[host].address(), format!("[{}]", self.swarm.lan.ipv6_address(host + 1))]
    }
}

#[test]
fn filters_that_people_have_stop_nothing_that_is_published() {
    let house = House::new();
    let hosts = &house.swarm.hosts;
    let vips = house.virtual_addresses();
    for host in 0..hosts.len() {
        for address in house.addresses(host) {
            let mut seen = BTreeSet::new();
            wait_for(&format!("all tasks answer at {address}"), SOON, || {
                seen.insert(hosts[WORLD].get(&address, 8080)?);
                if seen.len() == HOSTS { Ok(()) } else { Err(format!("{seen:?}")) }
            });
        }
        for vip in &vips {
            let mut seen = BTreeSet::new();
            wait_for(&format!("host {host} reaches all tasks by {vip}"), SOON, || {
                let said = house.swarm.within(
                    "cli",
                    host,
                    &format!("for i in 1 2 3 4 5 6; do timeout 3 wget -qO- http://{vip}/; done"),
                );
                seen.extend(said.out.lines().map(str::to_owned));
                if seen.len() == HOSTS { Ok(()) } else { Err(format!("{seen:?} {}", said.err)) }
            });
        }
        // To the world, which the last host stands for.
        for address in house.addresses(WORLD) {
            wait_for(&format!("a container of host {host} reaches {address}"), SOON, || {
                let said = house.swarm.within("cli", host, &format!("timeout 3 wget -qO- http://{address}:8080/"));
                if said.out.is_empty() { Err(said.err) } else { Ok(()) }
            });
        }
    }
    assert_eq!(vips.len(), 2, "{vips:?}");
    let verified = hosts[0].client(Client::Shoal, &["network", "verify"]);
    assert_eq!(verified.ok().matches(" ok").count(), HOSTS, "{}", verified.out);
    a_reload_fails_no_request(&house.swarm);
    encrypted_networks_and_ports_of_one_interface_pass(&house);
    a_rule_against_the_port_is_obeyed(&house);
}

fn a_reload_fails_no_request(swarm: &Swarm) {
    let caller = Caller::start(swarm.outside(), swarm.hosts.iter().map(|host| host.port(8080)).collect(), 200);
    for (host, program, arguments, name) in FILTERS {
        load(&swarm.hosts[host], program, arguments, name);
    }
    swarm.hosts[0].shoal(&["network", "verify"]).ok();
    caller.finish_well();
}

fn encrypted_networks_and_ports_of_one_interface_pass(House { swarm, registry }: &House) {
    swarm.order("network create -d overlay --opt encrypted sealed");
    let (image, port) = (registry.push_web("web", "1"), "mode=host,target=80,published=81,host_ip=eth0");
    let create = ["service", "create", "-d", "--name", "own", "--mode", "global", "--network", "sealed", "-p", port];
    swarm.hosts[0].shoal(&[&create[..], &[&image]].concat()).ok();
    let near = swarm.namespace("own", WORLD);
    let (vip, mut seen) = (server_named(&near, "own"), BTreeSet::new());
    wait_until_is("the number of tasks that answer", SOON, &HOSTS, || {
        seen.extend(within(&near, || answer_of(vip)));
        seen.len()
    });
    for host in &swarm.hosts {
        wait_for("the port of an interface answers", SOON, || swarm.hosts[WORLD].get(&host.address(), 81));
    }
}

fn a_rule_against_the_port_is_obeyed(House { swarm, .. }: &House) {
    let rules = [
        "iptables -I ufw-user-input -p tcp --dport 8080 -j DROP",
        "nft insert rule inet firewalld filter_INPUT tcp dport 8080 drop",
        "nft insert rule inet filter input tcp dport 8080 drop",
        "iptables-legacy -I wishes -s 10.99.0.0/24 -p tcp --dport 8080 -j DROP",
    ];
    for (host, rule) in swarm.hosts.iter().zip(rules) {
        run(host.command("sh").args(["-c", rule]), SOON).ok();
    }
    for (host, rule) in swarm.hosts.iter().zip(rules) {
        let answers = || [8080, 81].map(|port| swarm.hosts[WORLD].get(&host.address(), port).is_ok());
        wait_until_is(&format!("which ports answer after {rule}"), SOON, &[false, true], answers);
    }
}
