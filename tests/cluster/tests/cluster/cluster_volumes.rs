//! CSI volumes follow their tasks and are never attached in a way that lets two writers corrupt them.

use std::time::Duration;

use shoal_cluster_tests::{Client, Registry, Storage, Swarm, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    swarm: Swarm,
    storage: Storage,
    image: String,
    _registry: Registry,
}

impl Fixture {
    fn new(client: Client) -> Self {
        let mut swarm = Swarm::new(client, 1, 1);
        let (storage, registry, key) = (
            Storage::attach(&mut swarm),
            swarm.start_registry(),
            swarm.directory().join("key"),
        );
        std::fs::write(&key, "open").unwrap();
        swarm.cli_ok(&format!("secret create san-key {}", key.display()));
        Self {
            swarm,
            storage,
            image: registry.push_shell("shell", "1"),
            _registry: registry,
        }
    }

    fn create_volume(&self, arguments: &str) {
        self.swarm
            .cli_ok(&format!("volume create -d san --secret key=san-key {arguments}"));
    }

    fn create_service(&self, name: &str, source: &str, flags: &str) {
        let rest = format!("--stop-signal KILL --restart-delay 0s {flags} {} sleep 1d", self.image);
        self.swarm.cli_ok(&format!(
            "service create -d --name {name} --mount type=cluster,dst=/data,src={source} {rest}"
        ));
    }

    #[track_caller]
    fn wait_attached(&self, expected: &str) {
        wait_until_eq("the list of volume attachments", TIMEOUT, &expected, || {
            self.storage.attachments()
        });
    }

    #[track_caller]
    fn wait_explained(&self, service: &str, expected: &str) {
        wait_for(expected, TIMEOUT, || {
            let output = self.swarm.hosts[0].shoal(&["explain", service]).out;
            if output.contains(expected) { Ok(()) } else { Err(output) }
        });
    }
}

#[test]
fn volume_follows_its_task_after_it_is_released() {
    // The Docker CLI supports cluster volumes from version 23.
    let is_old = shoal_cluster_tests::run::run_ok("docker", &["--version"]).contains("version 20.");
    let mut fixture = Fixture::new(if is_old { Client::Shoal } else { Client::Docker });
    fixture.create_service("db", "data", "--constraint node.labels.db!=no");
    fixture.wait_explained("db", "no volume data");
    fixture.swarm.cli_ok("node update --label-add db=no host1");
    fixture.create_volume("--type mount data");
    fixture.swarm.exec_in_task("db", 1, "echo kept > /data/file").ok();
    assert!(fixture.swarm.cli_ok("volume ls --cluster").contains("in use (1 node)"));
    assert!(
        fixture
            .swarm
            .cli(0, &["volume", "rm", "-f", "data"])
            .expect_failure()
            .contains("in use")
    );
    assert!(
        fixture
            .swarm
            .cli(0, &["secret", "rm", "san-key"])
            .expect_failure()
            .contains("data")
    );

    // The container keeps running, and may write, while its daemon is down.
    fixture.swarm.hosts[1].kill();
    fixture.swarm.cli_ok("node update --label-rm db host1");
    fixture.swarm.cli_ok("node update --label-add db=no host2");
    fixture.wait_explained("db", "is permanently down");
    assert_eq!(fixture.storage.attachments(), "data@2");
    fixture.swarm.hosts[1].start_daemon();
    assert_eq!(fixture.swarm.exec_in_task("db", 0, "cat /data/file").ok(), "kept");

    // Despite start-first, the new task cannot start until the old one releases the volume.
    fixture
        .swarm
        .cli_ok("service update -d --update-order start-first --env-add NEW=yes db");
    wait_until_eq("the task's output", TIMEOUT, &"yes kept\n", || {
        fixture.swarm.exec_in_task("db", 0, "echo $NEW $(cat /data/file)").out
    });
    fixture.swarm.cli_ok("node update --label-rm db host2");
    fixture.swarm.cli_ok("node update --availability drain host1");
    assert_eq!(fixture.swarm.exec_in_task("db", 1, "cat /data/file").ok(), "kept");

    fixture.swarm.cli_ok("volume update --availability drain data");
    fixture.wait_attached("data");
    fixture.swarm.cli_ok("volume rm data");
    fixture.wait_attached("");
    assert!(
        fixture
            .swarm
            .hosts
            .iter()
            .all(|host| host.exec_root().join("csi").read_dir().unwrap().next().is_none())
    );
}

#[test]
fn volume_moves_while_its_host_is_powered_off() {
    let mut fixture = Fixture::new(Client::Shoal);
    fixture.swarm.cli_ok("node update --availability pause host1");
    fixture.create_volume("--type mount data");
    fixture.create_service("db", "data", "");
    fixture.swarm.exec_in_task("db", 1, "echo kept > /data/file").ok();
    fixture.swarm.cli_ok("node update --availability active host1");

    fixture.swarm.hosts[1].shoal(&["system", "shutdown"]).ok();
    fixture.swarm.hosts[1].kill();
    fixture.wait_attached("data@1");
    assert_eq!(fixture.swarm.exec_in_task("db", 0, "cat /data/file").ok(), "kept");
}

#[test]
fn volumes_are_assigned_by_group_topology_and_sharing_mode() {
    let fixture = Fixture::new(Client::Shoal);
    fixture.swarm.cli_ok("volume create -d san --type mount locked");
    fixture.create_service("shut", "locked", "");
    fixture.wait_explained("shut", "wrong key");

    fixture.create_volume("--group disks --topology-required zone=2 a");
    fixture.create_volume("--group disks --topology-required zone=2 b");
    fixture.create_service("raw", "group:disks", "--replicas 3");
    fixture.swarm.wait_running(0, "raw", 2, &[0]);
    fixture.wait_explained("raw", "is in use");
    assert_eq!(
        fixture
            .swarm
            .exec_in_task("raw", 1, "test -b /data && echo hi > /data && head -c 2 /data")
            .ok(),
        "hi"
    );

    fixture.create_volume("--type mount --scope multi --sharing onewriter c");
    fixture.create_service("readers", "c,readonly", "--mode global");
    fixture.create_service("writers", "c", "--replicas 2 --constraint node.role==manager");
    fixture.swarm.exec_in_task("writers", 0, "echo news > /data/file").ok();
    assert_eq!(
        fixture
            .swarm
            .exec_in_task("readers", 1, "cat /data/file && ! touch /data/file")
            .ok(),
        "news"
    );
    fixture.wait_explained("writers", "volume c is in use");
    fixture.wait_attached("a@2 b@2 c@1@2");

    fixture.swarm.cli_ok("service rm shut raw readers writers");
    fixture.wait_attached("a b c");
    fixture.swarm.cli_ok("volume rm a b c locked");
    wait_until_eq("the volume list", TIMEOUT, &"", || fixture.swarm.cli_ok("volume ls -q"));
    fixture.wait_attached("");
}
