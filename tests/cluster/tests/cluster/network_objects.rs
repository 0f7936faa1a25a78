//! Network listing and filters, `network inspect` on managers and workers, subnet selection and pruning.

use std::time::Duration;

use shoal_cluster_tests::{Client, Registry, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a manager and a worker, each with a task of `web` on the network `net`. The networks `spare` and `kept` are
/// unused.
fn setup() -> (Swarm, Registry) {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    for (name, label) in [("net", "tier=front"), ("spare", "tier=back"), ("kept", "keep")] {
        swarm
            .cli(0, &["network", "create", "-d", "overlay", "--label", label, name])
            .ok();
    }
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--mode",
        "global",
        "--network",
        "net",
        "-p",
        "8080:80",
    ];
    swarm.cli(0, &[&create[..], &[&image]].concat()).ok();
    swarm.wait_running(0, "web", 2, &[]);
    (swarm, registry)
}

#[test]
fn networks_can_be_listed_inspected_and_pruned() {
    let (swarm, _registry) = setup();
    list_filters_select_networks(&swarm);
    for client in [Client::Docker, Client::Shoal] {
        verbose_inspect_lists_services_and_tasks(&swarm, client);
        worker_lists_only_the_networks_it_uses(&swarm, client);
    }
    prune_removes_unused_networks(&swarm);
}

/// The host routes 10.0.0.0/23 through a gateway and is directly connected to 10.7.0.0/16.
#[test]
fn subnet_allocation_avoids_host_routes() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let router = swarm.lan.address(2);
    for arguments in [
        &["link", "add", "lan1", "type", "veth", "peer", "name", "lan2"][..],
        &["link", "set", "lan1", "up"],
        &["addr", "add", "10.7.0.1/16", "dev", "lan1"],
        &["route", "add", "10.0.0.0/23", "via", &router],
    ] {
        let done = swarm.hosts[0].command("ip").args(arguments).status();
        assert!(done.is_ok_and(|status| status.success()), "ip {arguments:?}");
    }
    // A node reports its routes when it connects.
    swarm.hosts[0].kill();
    swarm.hosts[0].start_daemon();
    swarm.wait_ready(1);
    let subnet = |name: &str| {
        let format = "{{range .IPAM.Config}}{{.Subnet}} {{end}}";
        swarm
            .cli(0, &["network", "inspect", "--format", format, name])
            .ok()
            .to_owned()
    };
    wait_for("the managers know the routes", TIMEOUT, || {
        swarm.cli(0, &["network", "create", "-d", "overlay", "net"]).ok();
        let found = subnet("net");
        swarm.cli(0, &["network", "rm", "net"]).ok();
        if found == "10.0.2.0/24" { Ok(()) } else { Err(found) }
    });
    let error = swarm
        .cli(
            0,
            &["network", "create", "-d", "overlay", "--subnet", "10.7.3.0/24", "near"],
        )
        .expect_failure()
        .to_owned();
    assert!(
        error.contains("10.7.0.0/16") && error.contains("has a route to"),
        "{error}"
    );
    // An explicit subnet that overlaps a route through a gateway may be intentional, so it is allowed.
    swarm
        .cli(
            0,
            &["network", "create", "-d", "overlay", "--subnet", "10.0.1.0/24", "far"],
        )
        .ok();
}

fn names(swarm: &Swarm, client: Client, host: usize, filters: &[&str]) -> Vec<String> {
    let list = ["network", "ls", "--format", "{{.Name}}"];
    let flags: Vec<&str> = filters.iter().flat_map(|filter| ["--filter", filter]).collect();
    let output = swarm.hosts[host].client(client, &[&list[..], &flags[..]].concat());
    let mut names: Vec<String> = output.ok().lines().map(str::to_owned).collect();
    names.sort();
    names
}

fn list_filters_select_networks(swarm: &Swarm) {
    for client in [Client::Docker, Client::Shoal] {
        let list = |filters: &[&str]| names(swarm, client, 0, filters);
        assert_eq!(list(&["type=custom"]), ["kept", "net", "spare"]);
        assert_eq!(list(&["type=builtin", "driver=overlay"]), ["ingress"]);
        assert_eq!(list(&["scope=local"]), ["bridge", "host", "none"]);
        assert_eq!(list(&["dangling=true"]), ["kept", "spare"]);
        assert_eq!(list(&["dangling=false", "type=custom"]), ["net"]);
        assert_eq!(list(&["label=tier=back"]), ["spare"]);
        assert_eq!(list(&["name=et", "driver=overlay"]), ["net"]);
        let error = swarm.hosts[0]
            .client(client, &["network", "ls", "--filter", "type=odd"])
            .expect_failure();
        assert!(
            error.contains("type=odd") && error.contains("custom or builtin"),
            "{client:?} {error}"
        );
    }
}

fn verbose_inspect_lists_services_and_tasks(swarm: &Swarm, client: Client) {
    let inspect = |format: &str| {
        let output = swarm.hosts[0].client(client, &["network", "inspect", "--verbose", "--format", format, "net"]);
        output.ok().to_owned()
    };
    let tasks = wait_for("both tasks are listed", TIMEOUT, || {
        let output = inspect(
            "{{range $name, $it := .Services}}{{range $it.Tasks}}{{.Name}} {{.EndpointIP}} {{.Info}}\n{{end}}{{end}}",
        );
        if output.lines().count() == 2 {
            Ok(output)
        } else {
            Err(output)
        }
    });
    for host in &swarm.hosts[..2] {
        let address = host.address();
        let on_host = tasks
            .lines()
            .filter(|line| line.starts_with("web.") && line.contains(&format!("Host IP:{address}")));
        assert_eq!(on_host.count(), 1, "{client:?} {tasks}");
    }
    let service = inspect("{{range $name, $it := .Services}}{{$name}} {{$it.VIP}} {{$it.Ports}}{{end}}");
    assert!(
        service.starts_with("web 10.") && service.contains("Target: 80, Publish: 8080"),
        "{client:?} {service}"
    );
    let peers = inspect("{{range .Peers}}{{.IP}} {{end}}");
    assert!(
        (0..2).all(|host| peers.contains(&swarm.hosts[host].address())),
        "{client:?} {peers}"
    );
    let containers = inspect("{{range .Containers}}{{.Name}} {{.MacAddress}} {{.IPv4Address}}\n{{end}}");
    assert!(
        containers.starts_with("web.") && containers.lines().count() == 1,
        "{client:?} {containers}"
    );
    assert!(
        containers.contains(" 02:42:0a:") && containers.ends_with("/24"),
        "{client:?} {containers}"
    );
    let plain = swarm.hosts[0].client(client, &["network", "inspect", "net"]);
    assert!(
        !plain.ok().contains("\"Services\""),
        "services should be listed only with --verbose: {}",
        plain.out
    );
}

fn worker_lists_only_the_networks_it_uses(swarm: &Swarm, client: Client) {
    assert_eq!(names(swarm, client, 1, &["driver=overlay"]), ["ingress", "net"]);
    let format = "{{.Scope}} {{range .Containers}}{{.Name}} {{end}}{{range .Peers}}{{.IP}} {{end}}";
    let output = swarm.hosts[1].client(client, &["network", "inspect", "--format", format, "net"]);
    assert!(output.ok().starts_with("swarm web."), "{client:?} {}", output.out);
    assert!(
        (0..2).all(|host| output.out.contains(&swarm.hosts[host].address())),
        "{client:?} {}",
        output.out
    );
    let error = swarm.hosts[1]
        .client(client, &["network", "inspect", "spare"])
        .expect_failure();
    assert!(
        error.contains("spare not found"),
        "no task on this worker uses the network: {error}"
    );
}

fn prune_removes_unused_networks(swarm: &Swarm) {
    let list = |filters: &[&str]| names(swarm, Client::Docker, 0, filters);
    swarm.hosts[0]
        .docker(&["network", "prune", "-f", "--filter", "until=24h"])
        .ok();
    assert_eq!(
        list(&["type=custom"]),
        ["kept", "net", "spare"],
        "no network is 24 hours old"
    );
    swarm.hosts[0].shoal(&["network", "prune"]).ok();
    assert_eq!(
        list(&["type=custom"]),
        ["kept", "net", "spare"],
        "the prompt was not confirmed"
    );
    let pruned = swarm.hosts[0].docker(&["network", "prune", "-f", "--filter", "label!=keep"]);
    assert!(pruned.ok().contains("Deleted Networks:\nspare"), "{}", pruned.out);
    assert_eq!(list(&["driver=overlay"]), ["ingress", "kept", "net"]);
    let pruned = swarm.hosts[0].shoal(&["network", "prune", "--force"]);
    assert_eq!(pruned.ok(), "Deleted Networks:\nkept");
    assert_eq!(
        list(&["driver=overlay"]),
        ["ingress", "net"],
        "the network in use and the ingress network should remain"
    );
    let error = swarm.hosts[0].docker(&["network", "rm", "net"]).expect_failure();
    assert!(error.contains("in use by service web"), "{error}");
}
