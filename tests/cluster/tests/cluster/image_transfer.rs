//! Push, save, load and import with the stock client, their events, and how `system df` and prune count images.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_cluster_tests::{Swarm, run_ok, wait_for};

#[test]
fn a_pulled_image_travels_on_with_its_digest() {
    let swarm = Swarm::unjoined(2);
    let mut registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    registry.push_shell("shell", "2");
    let at = |name: &str| format!("{}/{name}", swarm.registry());
    let second = |line: &str| swarm.cli(1, &line.split_whitespace().collect::<Vec<_>>());
    swarm.cli_ok(&format!("pull --all-tags {}", at("shell")));
    assert_eq!(swarm.cli_ok("images --quiet").lines().count(), 2);
    let pinned = swarm.cli(0, &["inspect", "--format", "{{index .RepoDigests 0}}", &image]);
    let digest = pinned.ok().split_once('@').unwrap().1;

    swarm.cli_ok(&format!("tag {image} {}", at("copy:1")));
    let pushed = swarm.cli_ok(&format!("push {}", at("copy:1")));
    assert!(
        pushed.contains("Mounted from shell") && pushed.contains(&format!("1: digest: {digest}")),
        "{pushed}"
    );
    assert!(
        swarm
            .cli(0, &["save", &at("missing")])
            .expect_failure()
            .contains("No such image")
    );

    let archive = swarm.directory().join("images.tar").to_string_lossy().into_owned();
    swarm.cli_ok(&format!("save --output {archive} {} {}", at("shell"), at("copy:1")));
    let members = run_ok("tar", &["-tf", &archive]);
    assert!(
        ["manifest.json", "index.json", "oci-layout"]
            .iter()
            .all(|name| members.contains(name)),
        "{members}"
    );
    assert_eq!(
        second(&format!("load --input {archive}"))
            .ok()
            .matches("Loaded image: ")
            .count(),
        3
    );
    assert_eq!(second(&format!("run --rm {image} echo loaded")).ok(), "loaded");

    registry.require_auth();
    second(&format!("tag {image} {}", at("private:1"))).ok();
    let denied = second(&format!("push {}", at("private:1"))).expect_failure();
    assert!(denied.contains("push access denied"), "{denied}");
    second(&format!("login --username user --password right {}", swarm.registry())).ok();
    let pushed = second(&format!("push {}", at("private:1")));
    assert!(
        pushed.ok().contains("Pushed") && pushed.out.contains(digest),
        "{}",
        pushed.out
    );

    fs::write(&archive, [7; 4096]).unwrap();
    assert!(
        second(&format!("load --input {archive}"))
            .expect_failure()
            .contains("invalid image archive")
    );
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 1;
    let events = swarm.cli_ok(&format!(
        "events --since 0 --until {now} --filter type=image --format {{{{.Action}}}}"
    ));
    assert_eq!(
        events.lines().collect::<Vec<_>>(),
        ["pull", "pull", "tag", "push", "save", "save"]
    );
}

#[test]
fn an_imported_image_runs_is_counted_and_is_pruned() {
    let swarm = Swarm::unjoined(1);
    let _registry = swarm.start_registry();
    let [image, spare] = ["1", "0"].map(|tag| format!("{}/imported:{tag}", swarm.registry()));
    let archive = swarm.directory().join("root.tar.gz").to_string_lossy().into_owned();
    run_ok("tar", &["-C", "/bin", "--dereference", "-czf", &archive, "busybox"]);
    let change = r#"CMD ["/busybox", "echo", "imported"]"#;
    let id = swarm
        .cli(
            0,
            &["import", "--change", change, "--message", "first", &archive, &image],
        )
        .ok()
        .to_owned();
    assert_eq!(
        swarm.cli_ok(&format!("inspect --format {{{{.Id}}}},{{{{.Comment}}}} {image}")),
        format!("{id},first")
    );
    assert!(
        swarm
            .cli(0, &["import", "--change", "RUN true", &archive])
            .expect_failure()
            .contains("RUN")
    );

    swarm.cli_ok(&format!("push {image}"));
    assert!(
        swarm
            .cli_ok(&format!("rmi {image}"))
            .contains(&format!("Deleted: {id}"))
    );
    assert_eq!(swarm.cli_ok(&format!("run --name user {image}")), "imported");
    assert_eq!(swarm.cli_ok("images --quiet --no-trunc"), id);

    let old = |filter: &str| swarm.cli_ok(&format!("images --quiet --no-trunc --filter until={filter}"));
    assert_eq!([old("24h"), old("2999-01-01T00:00:00Z")], ["", id.as_str()]);
    for command in ["inspect", "history", "rm"] {
        let error = swarm
            .cli(0, &["image", command, "--platform", "linux/s390x", &image])
            .expect_failure();
        assert!(
            error.contains("does not match the specified platform"),
            "{command}: {error}"
        );
    }
    assert!(
        swarm
            .cli(0, &["rmi", &id])
            .expect_failure()
            .contains("being used by stopped container")
    );
    assert!(
        swarm
            .cli(0, &["tag", &image, "sha256:0123"])
            .expect_failure()
            .contains("ambiguous tag")
    );
    let top = swarm.cli(
        0,
        &["image", "inspect", "--format", "{{.GraphDriver.Data.UpperDir}}", &image],
    );
    assert!(fs::exists(format!("{}/busybox", top.ok())).unwrap());

    let images = || {
        swarm
            .cli_ok("system df --format {{.Active}},{{.Reclaimable}}")
            .lines()
            .next()
            .unwrap()
            .to_owned()
    };
    assert_eq!(images(), "1,0B (0%)");
    swarm.cli_ok(&format!("tag {image} {spare}"));
    assert!(
        swarm
            .cli_ok("image prune --all --force")
            .contains(&format!("untagged: {spare}"))
    );
    swarm.cli_ok("rm user");
    wait_for("the image is pruned", Duration::from_secs(30), || {
        let pruned = swarm.cli_ok("image prune --all --force");
        pruned.contains(&format!("deleted: {id}")).then_some(()).ok_or(pruned)
    });
    assert_eq!(
        fs::read_dir(swarm.hosts[0].data_root().join("image/content/sha256"))
            .unwrap()
            .count(),
        0
    );
    let missing = swarm
        .cli(0, &["image", "inspect", "docker.io/library/absent"])
        .expect_failure();
    assert!(missing.contains("No such image: absent:latest"), "{missing}");
}
