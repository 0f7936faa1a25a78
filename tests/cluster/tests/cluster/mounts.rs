//! Image mounts of services, and volumes that start with an image's files or an anonymous volume's data.

use std::time::Duration;

use shoal_cluster_tests::{Api, Client, Swarm, UserShell, wait_for};

use super::releases::{Project, assert_has};

/// Sends the archive of a directory for a stack, and returns the reference of its image.
fn send_files(swarm: &Swarm, project: &Project<'_>, stack: &str) -> String {
    let digest = project
        .shell("tar -cf files.tar -C files . && sha256sum files.tar")
        .ok()[..64]
        .to_owned();
    let archive = std::fs::read_to_string(project.directory.join("files.tar")).unwrap();
    let path = format!("/shoal/stacks/{stack}/files/sha256:{digest}");
    let mut api = Api::unix(swarm.hosts[0].socket());
    let announced = api.get(&path).ok();
    assert_eq!(announced["Present"], false);
    assert!(!api.send("PUT", &path, &archive.replace("hello", "other")).is_success());
    assert_eq!(api.send("PUT", &path, &archive).ok()["Image"], announced["Image"]);
    announced["Image"].as_str().unwrap().to_owned()
}

#[test]
fn a_worker_mounts_the_files_of_its_own_stack_and_fills_a_volume_once() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let project = Project::new(&swarm);
    project
        .shell("mkdir -p files/app && cd files/app && echo hello > a && ln -s a b && chown 7 . && chmod 750 .")
        .ok();
    let files = send_files(&swarm, &project, "shop");
    let foreign = send_files(&swarm, &project, "blog");
    swarm.enable_users();
    let deployer = UserShell::import(&swarm, "create ci --role deployer --stack shop");
    deployer.wait_output("shoal whoami", "deployer of shop");
    let create = |name: &str, mounts: &str| {
        let flags = "-d --label com.docker.stack.namespace=shop --constraint node.role==worker --stop-grace-period 0s";
        deployer
            .run(&format!(
                "shoal service create {flags} --name {name} {mounts} {image} sleep 600"
            ))
            .ok();
    };
    let filled = format!("src=shop_data,volume-nocopy,volume-label=shoal.fill-from={files}");
    create(
        "shop_web",
        &format!(
            "--mount type=image,src={files},dst=/app,image-subpath=app --mount {filled},dst=/app/new/data \
             --mount type=image,src={files},dst=/one,image-subpath=app/a --mount {filled},dst=/two,volume-subpath=app/a \
             --mount {filled},dst=/three,volume-subpath=later"
        ),
    );
    create("shop_other", &format!("--mount type=image,src={foreign},dst=/app"));
    swarm.wait_running(0, "shop_web", 1, &[]);
    let script =
        "! touch /app/c && stat -c %u:%a /app && cat /app/b /one /two && echo edited > /two && rm /app/new/data/app/b";
    assert_eq!(
        swarm.exec_in_task("shop_web", 1, script).ok(),
        "7:750\nhello\nhello\nhello"
    );
    deployer.wait_output(
        "shoal service ps --no-trunc shop_other",
        "the project files of another stack",
    );

    swarm.cli_ok("service update -d --force shop_web");
    wait_for_new_task(&swarm, "shop_web");
    assert_eq!(
        swarm.exec_in_task("shop_web", 1, "ls /app/new/data/app; cat /two").ok(),
        "a\nedited"
    );
    swarm.cli_ok("image prune --all --force");
    assert_has(&swarm.cli_ok(&format!("image inspect {files}")), &["shop"]);
}

/// Waits until the service's update or rollback has replaced its task.
fn wait_for_new_task(swarm: &Swarm, service: &str) {
    wait_for("only the new task runs", Duration::from_secs(60), || {
        let states = swarm.cli_ok(&format!(
            "service ps --format {{{{.DesiredState}}}}:{{{{.CurrentState}}}} {service}"
        ));
        let is_done =
            states.starts_with("Running:Running") && states.lines().skip(1).all(|it| it.contains(":Shutdown"));
        if is_done && states.lines().count() > 1 {
            Ok(())
        } else {
            Err(states)
        }
    });
}

#[test]
fn a_named_volume_takes_over_an_anonymous_one_and_a_rollback_keeps_it() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "Dockerfile",
        &format!("FROM {}\nVOLUME /image/", registry.push_shell("shell", "1")),
    );
    project.shoal("build -q -t db .").ok();
    let found = Api::unix(swarm.hosts[0].socket())
        .get("/distribution/db/json?service=1&volumes=1")
        .ok();
    assert_eq!(found["Volumes"], serde_json::json!(["/image"]));
    let flags = "--stop-grace-period 0s --update-monitor 1ms --rollback-monitor 1ms --rollback-order start-first";
    swarm.cli_ok(&format!(
        "service create -d --name db {flags} --mount dst=/spec db sleep 600"
    ));
    let append = |word: &str| {
        let script = format!("echo {word} | tee -a /spec/log >> /image/log; cat /spec/log /image/log | xargs");
        swarm.exec_in_task("db", 0, &script).ok().to_owned()
    };
    assert_eq!(append("a"), "a a");
    let named =
        |name: &str| format!("--mount-add src={name}-{{{{.Task.Slot}}}},dst=/{name},volume-label=shoal.anonymous=true");
    swarm.cli_ok(&format!("service update -d {} {} db", named("spec"), named("image")));
    wait_for_new_task(&swarm, "db");
    assert_eq!(append("b"), "a b a b");
    swarm.cli_ok("service rollback -q db");
    wait_for_new_task(&swarm, "db");
    swarm.cli_ok("container prune --force");
    assert_eq!(append("c"), "a b c a b c");
    assert_eq!(swarm.cli_ok("volume ls -q"), "image-1\nspec-1");
}
