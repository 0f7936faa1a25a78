//! Services whose nodes fetch images from each other: without a registry, to spare one, and after it has failed.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use shoal_cluster_tests::{Client, Swarm, run, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);
const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /
COPY version /
STOPSIGNAL SIGKILL
CMD ["/busybox", "sleep", "1000"]
"#;
const ONLY_COPY: &str = "is in no registry and on no other node";

/// Builds an image on the first host and returns its ID.
fn build(swarm: &Swarm, name: &str, version: &str) -> String {
    let context = swarm.directory().join("context");
    let written = fs::create_dir_all(&context)
        .and_then(|()| fs::copy("/bin/busybox", context.join("busybox")))
        .and_then(|_| fs::write(context.join("Dockerfile"), DOCKERFILE))
        .and_then(|()| fs::write(context.join("version"), version));
    assert!(written.is_ok(), "{written:?}");
    swarm.hosts[0]
        .shoal(&["build", "--tag", name, &context.to_string_lossy()])
        .ok();
    swarm.cli_ok(&format!("image inspect --format {{{{.Id}}}} {name}"))
}

fn image_of(swarm: &Swarm, service: &str) -> String {
    swarm
        .cli(
            0,
            &[
                "service",
                "inspect",
                "--format",
                "{{.Spec.TaskTemplate.ContainerSpec.Image}}",
                service,
            ],
        )
        .ok()
        .into()
}

/// Returns the indexes of the hosts that have an image.
fn holders(swarm: &Swarm, image: &str) -> Vec<usize> {
    (0..swarm.hosts.len())
        .filter(|&host| swarm.cli(host, &["image", "inspect", image]).code == 0)
        .collect()
}

/// Waits until `count` tasks run the image with this ID, and returns the IDs of those tasks.
fn wait_tasks(swarm: &Swarm, service: &str, id: &str, count: usize) -> BTreeSet<String> {
    wait_for(&format!("{count} tasks of {service} run {id}"), TIMEOUT, || {
        let format = "{{.ID}} {{.Image}} {{.CurrentState}} {{.Error}}";
        let list = swarm.cli(
            0,
            &[
                "service",
                "ps",
                "--no-trunc",
                "-f",
                "desired-state=running",
                "--format",
                format,
                service,
            ],
        );
        let running = list
            .out
            .lines()
            .filter(|line| line.contains(&format!("@{id} Running ")));
        let tasks: BTreeSet<String> = running
            .filter_map(|line| line.split(' ').next())
            .map(str::to_owned)
            .collect();
        if tasks.len() == count {
            Ok(tasks)
        } else {
            Err(format!("{}{}", list.out, list.err))
        }
    })
}

#[test]
fn a_built_image_runs_on_every_node_without_a_registry() {
    let swarm = Swarm::unjoined(4);
    let manager = &swarm.hosts[0];
    // Makes each lookup of Docker Hub fail at once, even if the name server's address lies in an overlay subnet.
    run(
        manager
            .command("ip")
            .args(["rule", "add", "dport", "53", "unreachable"]),
        TIMEOUT,
    )
    .ok();
    swarm.cli_ok(&format!("swarm init --advertise-addr {}", manager.address()));
    let first = build(&swarm, "app", "1");
    let created = manager.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "one",
        "--constraint",
        "node.role==manager",
        "app",
    ]);
    created.ok();
    assert!(!created.err.contains("could not be accessed"), "{}", created.err);
    assert_eq!(image_of(&swarm, "one"), format!("app:latest@{first}"));
    wait_tasks(&swarm, "one", &first, 1);
    let reports_only_copy = || manager.shoal(&["survive"]).out.contains(ONLY_COPY);
    wait_until_eq("survive's report of the only copy", TIMEOUT, &true, reports_only_copy);

    let token = swarm.cli_ok("swarm join-token -q worker");
    for host in &swarm.hosts[1..] {
        let remote = format!("{}:2377", manager.address());
        host.docker(&[
            "swarm",
            "join",
            "--advertise-addr",
            &host.address(),
            "--token",
            &token,
            &remote,
        ])
        .ok();
    }
    swarm.wait_ready(4);
    wait_until_eq("the number of copies", TIMEOUT, &2, || holders(&swarm, &first).len());
    wait_until_eq("survive's report of the only copy", TIMEOUT, &false, reports_only_copy);
    let spare = holders(&swarm, &first)[1];
    assert!(
        !swarm
            .cli(spare, &["image", "prune", "--all", "--force"])
            .ok()
            .contains(&first)
    );
    assert!(
        swarm
            .cli(spare, &["rmi", &first])
            .expect_failure()
            .contains("keeps a spare copy")
    );
    assert!(swarm.cli(spare, &["rmi", "--force", &first]).ok().contains("Deleted"));
    wait_until_eq("the number of copies", TIMEOUT, &2, || holders(&swarm, &first).len());
    let spare = holders(&swarm, &first)[1];
    assert_refused(&swarm, if spare == 1 { 2 } else { 1 }, &first);

    swarm.cli_ok("service create -d --name all --replicas 10 --update-parallelism 0 app");
    wait_tasks(&swarm, "all", &first, 10);
    assert_eq!(holders(&swarm, &first), [0, 1, 2, 3]);

    let second = build(&swarm, "app", "2");
    swarm.cli_ok("service update -d --label-add tier=back one");
    assert_eq!(
        image_of(&swarm, "one"),
        format!("app:latest@{first}"),
        "only a forced update follows the tag"
    );
    swarm.cli_ok("service update -d --force all");
    wait_tasks(&swarm, "all", &second, 10);
    manager
        .shoal(&["service", "update", "-d", "--image", "app", "one"])
        .ok();
    assert_eq!(image_of(&swarm, "one"), format!("app:latest@{second}"));
    // A tag's time has only whole seconds.
    let current_second = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let tagged_by = current_second();
    wait_until_eq("the next second", TIMEOUT, &true, || current_second() > tagged_by);
    swarm.cli_ok("service rollback -d one");
    swarm.cli_ok("service update -d --force one");
    assert_eq!(
        image_of(&swarm, "one"),
        format!("app:latest@{first}"),
        "a restart does not undo a rollback"
    );
    swarm.cli_ok("service create -d --name unpinned --replicas 0 --no-resolve-image app");
    assert_eq!(image_of(&swarm, "unpinned"), "app:latest");
}

/// Checks that the first host does not serve an image to a node that has no task with it.
fn assert_refused(swarm: &Swarm, caller: usize, digest: &str) {
    let mut python = swarm.hosts[caller].command("python3");
    python
        .args(["-c", include_str!("peer_images.py")])
        .arg(swarm.hosts[caller].data_root().join("swarm/certificates"));
    let output = run(python.args([swarm.hosts[0].address().as_str(), digest]), TIMEOUT);
    let (reply, further_bytes) = output.ok().split_once('\n').unwrap_or_default();
    assert!(
        reply.contains("the leader has not granted the caller this image"),
        "{reply}"
    );
    assert_eq!(further_bytes, "0");
}

#[test]
fn a_stack_is_updated_by_a_rebuild_and_not_by_a_push() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let (_registry, manager) = (swarm.start_registry(), &swarm.hosts[0]);
    for (client, stack) in [(Client::Docker, "docker"), (Client::Shoal, "shoal")] {
        let (name, service) = (format!("{}/{stack}:1", swarm.registry()), format!("{stack}_app"));
        let file = swarm.directory().join("stack.yml");
        let placement = "deploy: {placement: {constraints: [node.role==worker]}}";
        fs::write(
            &file,
            format!("version: '3.8'\nservices:\n  app:\n    image: {name}\n    {placement}\n"),
        )
        .unwrap();
        let deploy = |id: &str| {
            manager
                .client(
                    client,
                    &["stack", "deploy", "--detach=true", "-c", &file.to_string_lossy(), stack],
                )
                .ok();
            assert_eq!(image_of(&swarm, &service), format!("{name}@{id}"));
            wait_tasks(&swarm, &service, id, 1)
        };
        let first = build(&swarm, &name, &format!("{stack} 1"));
        assert_eq!(deploy(&first), deploy(&first));

        // Other clients use this route to learn whether an image was pushed.
        let mut curl = manager.command("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "--unix-socket",
        ])
        .arg(manager.socket());
        assert_eq!(
            run(curl.arg(format!("http://localhost/distribution/{name}/json")), TIMEOUT).ok(),
            "404"
        );

        let second = build(&swarm, &name, &format!("{stack} 2"));
        let tasks = deploy(&second);
        swarm.cli_ok(&format!("push {name}"));
        assert_eq!(deploy(&second), tasks);
    }
}

#[test]
fn ten_nodes_share_a_download_and_fail_over_without_the_registry() {
    let mut swarm = Swarm::new(Client::Docker, 1, 9);
    let registry = swarm.start_registry();
    let (shared, web) = (registry.push_shell("shared", "1"), registry.push_web("web", "1"));
    swarm.cli_ok(&format!(
        "service create -d --name shared --mode global --network host {shared} sleep 1000"
    ));
    swarm.wait_running(0, "shared", 10, &[]);
    // The configuration, whose digest is the ID, is also downloaded to pin the image.
    let id = swarm.cli_ok(&format!(
        "image inspect --format {{{{.Id}}}} {}",
        image_of(&swarm, "shared")
    ));
    let mut layers = registry.blob_downloads("shared");
    layers.retain(|digest| *digest != id);
    assert!(matches!(layers.len(), 1 | 2), "{layers:?}");

    let placement = "--replicas 2 --replicas-max-per-node 1 --constraint node.role==worker";
    swarm.cli_ok(&format!("service create -d --name web {placement} {web}"));
    swarm.wait_running(0, "web", 2, &[]);
    let before = holders(&swarm, &image_of(&swarm, "web"));
    assert_eq!(before.len(), 2);
    drop(registry);
    swarm.hosts[before[0]].partition();
    swarm.hosts[before[0]].kill();
    swarm.wait_running(0, "web", 2, &before[..1]);
}
