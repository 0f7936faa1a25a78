//! Containers that persons run on networks of the swarm: names both ways between them and services, on every host; and what
//! becomes of them when they leave, their daemon dies, or their host is gone.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use shoal_cluster_tests::{Client, Finished, Registry, Swarm, resolve, server_named, wait_for, within};

const SOON: Duration = Duration::from_secs(40);

/// A manager with a task of the service `shop`, and two workers with containers of persons.
struct House {
    swarm: Swarm,
    web: String,
    shell: String,
    _registry: Registry,
}

impl House {
    fn new() -> Self {
        let swarm = Swarm::new(Client::Docker, 1, 2);
        let registry = swarm.start_registry();
        let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        for host in &swarm.hosts {
            host.docker(&["pull", "-q", &web]).ok();
            host.docker(&["pull", "-q", &shell]).ok();
        }
        swarm.ask(0, &["network", "create", "-d", "overlay", "--attachable", "app"]).ok();
        swarm.ask(0, &["network", "create", "-d", "overlay", "closed"]).ok();
        let create = ["service", "create", "-d", "--name", "shop", "--network", "app", "-p", "8090:80", "--constraint"];
        swarm.ask(0, &[&create[..], &["node.hostname==host1", &web]].concat()).ok();
        swarm.wait_running(0, "shop", 1, &[]);
        Self { swarm, web, shell, _registry: registry }
    }

    #[track_caller]
    fn docker(&self, host: usize, arguments: &[&str]) -> Finished {
        self.swarm.hosts[host].docker(arguments)
    }

    /// What a container hears from a name, once it does.
    fn hears(&self, (host, from): (usize, &str), name: &str) -> String {
        wait_for(&format!("{from} hears {name}"), SOON, || self.ask((host, from), name))
    }

    fn ask(&self, (host, from): (usize, &str), name: &str) -> Result<String, String> {
        let url = format!("http://{name}/");
        let said = self.docker(host, &["exec", from, "timeout", "5", "wget", "-q", "-O", "-", &url]);
        if said.code == 0 { Ok(said.out.trim().to_owned()) } else { Err(format!("{}{}", said.out, said.err)) }
    }

    /// Waits until a container knows a name no longer.
    fn forgets(&self, (host, from): (usize, &str), name: &str) {
        wait_for(&format!("{from} forgets {name}"), SOON, || {
            let said = self.docker(host, &["exec", from, "nslookup", name, "127.0.0.11"]);
            if said.out.contains("Address: 10.") { Err(said.out) } else { Ok(()) }
        });
    }
}

#[test]
fn containers_of_persons_and_services_speak_by_name() {
    let mut house = House::new();
    names_lead_both_ways(&house);
    what_can_not_be_is_refused(&house);
    networks_come_and_go(&house);
    a_killed_daemon_changes_nothing(&mut house);
    a_host_that_is_gone_gives_all_back(&mut house);
}

fn names_lead_both_ways(house: &House) {
    let run = ["run", "-d", "--network", "app", "--name"];
    house.docker(1, &[&run[..], &["box", &house.shell, "sleep", "100000"]].concat()).ok();
    let flags = ["front", "--network-alias", "face", "--hostname", "front", "-p", "8081:80"];
    house.docker(2, &[&run[..], &flags, &[&house.web]].concat()).ok();
    house.docker(0, &[&run[..], &["desk", &house.shell, "sleep", "100000"]].concat()).ok();
    for from in [(0, "desk"), (1, "box")] {
        house.hears(from, "shop");
        house.hears(from, "tasks.shop");
        for name in ["front", "face", "front.app"] {
            assert!(house.hears(from, name).starts_with("front "), "{name}");
        }
    }
    // The task of the service finds them too.
    let label = "label=com.docker.swarm.service.name=shop";
    let task = house.docker(0, &["ps", "-q", "--filter", label]).ok().to_owned();
    let listed = house.docker(0, &["ps", "--format", "{{.Names}} {{.Networks}}"]);
    assert!(listed.ok().contains("desk app"), "{}", listed.out);
    assert!(!task.is_empty());
    let on_it = "{{range .Containers}}{{.Name}} {{.IPv4Address}}\n{{end}}";
    let shown = house.docker(1, &["network", "inspect", "--format", on_it, "app"]);
    assert!(shown.ok().starts_with("box 10."), "{}", shown.out);
    // Its port is the host's own, by the way out that the network does not have.
    let answer = house.swarm.hosts[0].get(&house.swarm.hosts[2].address(), 8081);
    assert!(answer.is_ok(), "the published port answers: {answer:?}");
}

fn what_can_not_be_is_refused(house: &House) {
    for host in [0, 1] {
        let refused = house.docker(host, &["run", "--rm", "--network", "closed", &house.shell, "true"]).refused();
        assert!(host == 1 || refused.contains("network closed not manually attachable"), "{refused}");
        let unknown = house.docker(host, &["run", "--rm", "--network", "nowhere", &house.shell, "true"]).refused();
        assert!(unknown.contains("network nowhere not found"), "{unknown}");
    }
    for host in 0..3 {
        let taken = house.docker(host, &["run", "--rm", "-p", "8090:80", &house.web]).refused();
        assert!(taken.contains("8090") && taken.contains("service shop"), "{taken}");
    }
    let used = house.docker(0, &["network", "rm", "app"]).refused();
    assert!(used.contains("in use by service shop"), "{used}");
    let address = ["run", "--rm", "--network", "app", "--ip", "192.0.2.1", &house.shell, "true"];
    let strange = house.docker(1, &address).refused();
    assert!(strange.contains("192.0.2.1 is not of network app"), "{strange}");
}

fn networks_come_and_go(house: &House) {
    house.docker(1, &["network", "disconnect", "app", "box"]).ok();
    let answer = house.ask((1, "box"), "front");
    assert!(answer.is_err(), "it is on no network any more: {answer:?}");
    house.forgets((0, "desk"), "box");
    house.docker(1, &["network", "connect", "--alias", "case", "app", "box"]).ok();
    house.hears((1, "box"), "shop");
    wait_for("the alias leads there", SOON, || {
        let said = house.docker(0, &["exec", "desk", "nslookup", "case", "127.0.0.11"]);
        if said.out.contains("Address: 10.") { Ok(()) } else { Err(said.out) }
    });
}

fn a_killed_daemon_changes_nothing(house: &mut House) {
    house.swarm.hosts[2].kill();
    assert!(house.hears((1, "box"), "front").starts_with("front "), "it is served without its daemon");
    // Without a manager in reach, it goes on.
    house.swarm.hosts[0].kill();
    house.swarm.hosts[2].up();
    assert!(house.hears((1, "box"), "front").starts_with("front "));
    house.swarm.hosts[0].up();
    house.swarm.wait_ready(3);
    assert!(house.hears((1, "box"), "front").starts_with("front "));
}

fn a_host_that_is_gone_gives_all_back(house: &mut House) {
    house.swarm.hosts[2].kill();
    wait_for("it is down", SOON, || {
        let list = house.docker(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.contains("host3 Down") { Ok(()) } else { Err(list.out) }
    });
    house.forgets((1, "box"), "front");
    house.docker(0, &["node", "rm", "--force", "host3"]).ok();
    house.docker(0, &["service", "rm", "shop"]).ok();
    house.docker(0, &["rm", "-f", "desk"]).ok();
    let used = house.docker(0, &["network", "rm", "app"]).refused();
    assert!(used.contains("in use by container box on host2"), "{used}");
    house.docker(1, &["rm", "-f", "box"]).ok();
    wait_for("nobody is on it", SOON, || {
        let removed = house.docker(0, &["network", "rm", "app"]);
        if removed.code == 0 { Ok(()) } else { Err(removed.err) }
    });
}

#[test]
fn datagrams_of_a_guest_follow_a_task_that_is_replaced() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_payload("payload", "1");
    swarm.order("network create -d overlay --attachable app");
    assert!(swarm.ask(0, &["network", "create", "app"]).refused().contains("already exists"));
    let flags = "--network app --stop-grace-period 1s --hostname echo-{{.Task.Slot}}";
    swarm.order(&format!("service create -d --name echo {flags} {image}"));
    swarm.order(&format!("run -d --name guest --network app {image}"));
    let guest = PathBuf::from(format!("/proc/{}/ns/net", swarm.order("inspect --format {{.State.Pid}} guest")));
    let task = |other_than: &BTreeSet<IpAddr>| {
        wait_for("a new task has the host name", SOON, || match within(&guest, || resolve("echo-1")) {
            Ok(found) if !found.is_empty() && found != *other_than => Ok(found),
            other => Err(format!("{other:?}")),
        })
    };
    let first = task(&BTreeSet::new());
    let (socket, service) = (within(&guest, || UdpSocket::bind("0.0.0.0:0")).unwrap(), server_named(&guest, "echo"));
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let echoed = |byte: u8| {
        wait_for("an echo", SOON, || {
            let mut heard = [0];
            let outcome = socket.send_to(&[byte], service).and_then(|_| socket.recv(&mut heard));
            if heard == [byte] { Ok(()) } else { Err(format!("{outcome:?}")) }
        });
    };
    echoed(1);
    swarm.order("service update -d --force echo");
    task(&first);
    echoed(2);
}
