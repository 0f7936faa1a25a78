//! The daemon's proxy settings, image collection, and loading images without a registry.

use std::fs;
use std::time::Duration;

use shoal_cluster_tests::{Swarm, run_ok, wait_for};

#[test]
fn images_arrive_through_a_proxy_or_from_an_archive() {
    let mut swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    registry.push_idle("idle", "1");
    // The registry serves a request for any host name, so it can act as the proxy.
    let proxy = format!("http://user:hunter2@{}", swarm.registry());
    let flags = [format!("--http-proxy={proxy}"), format!("--https-proxy={proxy}")];
    swarm.hosts[0].restart_with_all(
        flags
            .into_iter()
            .chain(["--insecure-registry=registry.test".to_owned()]),
    );
    swarm.cli_ok("pull registry.test/idle:1");
    assert_eq!(
        swarm.cli_ok("info --format {{.HTTPSProxy}}"),
        format!("http://xxxxx:xxxxx@{}", swarm.registry())
    );
    assert!(!swarm.cli_ok("info --format json").contains("hunter2"));
    assert!(!fs::read_to_string(swarm.hosts[0].log()).unwrap().contains("hunter2"));

    let directory = swarm.directory().to_string_lossy();
    let manifest = r#"[{"Config": "image.json", "RepoTags": ["registry.test/empty:1"]}]"#;
    fs::write(swarm.directory().join("manifest.json"), manifest).unwrap();
    fs::write(
        swarm.directory().join("image.json"),
        r#"{"os": "linux", "rootfs": {"type": "layers"}}"#,
    )
    .unwrap();
    let archive = format!("{directory}/image.tar");
    run_ok(
        "tar",
        &["-C", &directory, "-cf", &archive, "manifest.json", "image.json"],
    );
    assert_eq!(
        swarm.cli(0, &["load", "--quiet", "--input", &archive]).ok(),
        "Loaded image: registry.test/empty:1"
    );
}

#[test]
fn only_images_that_nothing_needs_are_collected() {
    let mut swarm = Swarm::on_small_disk(64);
    // The disk stays above the threshold whatever is deleted.
    fs::write(swarm.hosts[0].data_root().join("fill"), vec![0; 8 << 20]).unwrap();
    swarm.hosts[0].restart_with("--image-gc-threshold=10".to_owned());
    swarm.wait_ready(1);
    let registry = swarm.start_registry();
    let [mine, old, previous, current, other] =
        ["mine", "old", "previous", "current", "other"].map(|tag| registry.push_idle("idle", tag));
    // A service's image is pinned to its digest. The images differ in this variable.
    let versions = || {
        let ids = swarm.cli_ok("images --all --quiet --no-trunc");
        let inspect = |id| {
            swarm
                .cli(0, &["image", "inspect", "--format", "{{index .Config.Env 1}}", id])
                .out
        };
        let mut versions: Vec<_> = ids
            .lines()
            .map(|id| inspect(id).trim().replace("VERSION=", ""))
            .collect();
        versions.sort();
        versions.join(" ")
    };
    swarm.cli_ok(&format!("pull {mine}"));
    swarm.cli_ok("swarm update --task-history-limit 0");
    swarm.cli_ok(&format!("service create -d --name app --update-monitor 1ms {old}"));
    swarm.wait_running(0, "app", 1, &[]);
    for image in [previous, current] {
        swarm.cli_ok(&format!("service update -d --image {image} app"));
        wait_for("only the new task has a container", Duration::from_secs(30), || {
            let containers = swarm
                .cli(0, &["ps", "--all", "--no-trunc", "--format", "{{.Image}}"])
                .out;
            (containers.lines().count() == 1 && containers.starts_with(&image))
                .then_some(())
                .ok_or(containers)
        });
    }
    // A download starts a collection.
    swarm.cli_ok(&format!("service create -d --name other {other}"));
    swarm.wait_running(0, "other", 1, &[]);
    wait_for("the old image is collected", Duration::from_secs(90), || {
        let versions = versions();
        (versions == "current mine other previous")
            .then_some(())
            .ok_or(versions)
    });
}
