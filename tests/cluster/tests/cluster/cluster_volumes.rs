//! Volumes of a storage plugin follow their tasks, and are never where two could spoil them.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::time::Duration;

use shoal_cluster_tests::{Client, Registry, Storage, Swarm, wait_for, wait_until_is};

const SOON: Duration = Duration::from_secs(60);

struct Site {
    swarm: Swarm,
    storage: Storage,
    image: String,
    _registry: Registry,
}

impl Site {
    fn new(client: Client) -> Self {
        let mut swarm = Swarm::new(client, 1, 1);
        let (storage, registry, key) =
            (Storage::attach(&mut swarm), swarm.start_registry(), swarm.folder().join("key"));
        std::fs::write(&key, "open").unwrap();
        swarm.order(&format!("secret create san-key {}", key.display()));
        Self { swarm, storage, image: registry.push_shell("shell", "1"), _registry: registry }
    }

    fn volume(&self, words: &str) {
        self.swarm.order(&format!("volume create -d san --secret key=san-key {words}"));
    }

    fn service(&self, name: &str, source: &str, flags: &str) {
        let rest = format!("--stop-signal KILL --restart-delay 0s {flags} {} sleep 1d", self.image);
        self.swarm
            .order(&format!("service create -d --name {name} --mount type=cluster,dst=/data,src={source} {rest}"));
    }

    #[track_caller]
    fn wait_attached(&self, wanted: &str) {
        wait_until_is("where volumes are", SOON, &wanted, || self.storage.attachments());
    }

    #[track_caller]
    fn wait_explained(&self, service: &str, words: &str) {
        wait_for(words, SOON, || {
            let said = self.swarm.hosts[0].shoal(&["explain", service]).out;
            if said.contains(words) { Ok(()) } else { Err(said) }
        });
    }
}

#[test]
fn a_volume_follows_its_task_once_it_is_given_up() {
    // The stock client knows cluster volumes from its release 23 on.
    let is_old = shoal_cluster_tests::run::must("docker", &["--version"]).contains("version 20.");
    let mut site = Site::new(if is_old { Client::Shoal } else { Client::Docker });
    site.service("db", "data", "--constraint node.labels.db!=no");
    site.wait_explained("db", "no volume data");
    site.swarm.order("node update --label-add db=no host1");
    site.volume("--type mount data");
    site.swarm.within("db", 1, "echo kept > /data/file").ok();
    assert!(site.swarm.order("volume ls --cluster").contains("in use (1 node)"));
    assert!(site.swarm.ask(0, &["volume", "rm", "-f", "data"]).refused().contains("in use"));
    assert!(site.swarm.ask(0, &["secret", "rm", "san-key"]).refused().contains("data"));

    // Its container writes on while the daemon is away.
    site.swarm.hosts[1].kill();
    site.swarm.order("node update --label-rm db host1");
    site.swarm.order("node update --label-add db=no host2");
    site.wait_explained("db", "is off for good");
    assert_eq!(site.storage.attachments(), "data@2");
    site.swarm.hosts[1].up();
    assert_eq!(site.swarm.within("db", 0, "cat /data/file").ok(), "kept");

    // The new task can't start first.
    site.swarm.order("service update -d --update-order start-first --env-add NEW=yes db");
    wait_until_is("what the task sees", SOON, &"yes kept\n", || {
        site.swarm.within("db", 0, "echo $NEW $(cat /data/file)").out
    });
    site.swarm.order("node update --label-rm db host2");
    site.swarm.order("node update --availability drain host1");
    assert_eq!(site.swarm.within("db", 1, "cat /data/file").ok(), "kept");

    site.swarm.order("volume update --availability drain data");
    site.wait_attached("data");
    site.swarm.order("volume rm data");
    site.wait_attached("");
    assert!(site.swarm.hosts.iter().all(|host| host.exec_root().join("csi").read_dir().unwrap().next().is_none()));
}

#[test]
fn volumes_are_given_by_group_topology_and_sharing() {
    let site = Site::new(Client::Shoal);
    site.swarm.order("volume create -d san --type mount locked");
    site.service("shut", "locked", "");
    site.wait_explained("shut", "wrong key");

    site.volume("--group disks --topology-required zone=2 a");
    site.volume("--group disks --topology-required zone=2 b");
    site.service("raw", "group:disks", "--replicas 3");
    site.swarm.wait_running(0, "raw", 2, &[0]);
    site.wait_explained("raw", "is in use");
    assert_eq!(site.swarm.within("raw", 1, "test -b /data && echo hi > /data && head -c 2 /data").ok(), "hi");

    site.volume("--type mount --scope multi --sharing onewriter c");
    site.service("readers", "c,readonly", "--mode global");
    site.service("writers", "c", "--replicas 2 --constraint node.role==manager");
    site.swarm.within("writers", 0, "echo news > /data/file").ok();
    assert_eq!(site.swarm.within("readers", 1, "cat /data/file && ! touch /data/file").ok(), "news");
    site.wait_explained("writers", "volume c is in use");
    site.wait_attached("a@2 b@2 c@1@2");

    site.swarm.order("service rm shut raw readers writers");
    site.wait_attached("a b c");
    site.swarm.order("volume rm a b c locked");
    wait_until_is("what volumes there are", SOON, &"", || site.swarm.order("volume ls -q"));
    site.wait_attached("");
}
