//! Reads and edits the files of a stack's volume on a worker through a manager, and finds host paths.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_cluster_tests::{Api, Client, Response, Swarm, wait_for};

const VOLUME: &str = "/shoal/stacks/shop/volumes/shop_site";
/// The SHA-256 digests of `one` and `two`.
const ONE: &str = "7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed";
const TWO: &str = "3fc4ccfe745870e2c0d99f71f30ff0656c8dedd41cc1d7d3d376b0dbe685e2f3";

fn file(digest: &str) -> Value {
    json!({"Kind": "file", "Content": digest, "Size": 3, "Mode": 0o640, "UID": 7, "Modified": 1000})
}

fn put(api: &mut Api, edit: &Value, contents: &str) -> Response {
    api.send(
        "PUT",
        &format!("{VOLUME}/files?node=host2"),
        &format!("{}\n{contents}", json!({"Edits": [edit]})),
    )
}

fn stat(api: &mut Api, volume: &str, node: &str, paths: &[&str]) -> Response {
    api.post(
        &format!("{volume}/stat?node={node}"),
        &json!({"Paths": paths, "Recursive": true}),
    )
}

#[track_caller]
fn assert_fails(response: &Response, status: u16, text: &str) {
    assert!(
        response.status == status && response.body.contains(text),
        "{response:?}"
    );
}

#[test]
fn a_deployer_reaches_only_the_files_of_its_own_stack() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.enable_users();
    let mut root = Api::unix(swarm.hosts[0].socket());
    let [mut own, mut other] = ["shop", "blog"].map(|stack| {
        let user = json!({"Name": stack, "Rights": {"Roles": {stack: "deployer"}}});
        swarm.connect_user(0, &root.post("/shoal/users", &user).ok())
    });
    let options = json!({"Labels": {"com.docker.stack.namespace": "shop"}});
    let mount = json!({"Type": "volume", "Source": "shop_site", "Target": "/site", "VolumeOptions": options});
    let container = json!({"Image": image, "Args": ["sleep", "1d"], "StopSignal": "KILL", "Mounts": [mount]});
    let task = json!({"ContainerSpec": container, "Placement": {"Constraints": ["node.hostname==host2"]}});
    let service = json!({"Spec": {"Name": "shop_web", "TaskTemplate": task}});
    root.post(
        "/shoal/stacks/shop/revisions",
        &json!({"Options": {"Compose": true}, "Services": [service]}),
    )
    .ok();
    swarm.wait_running(0, "shop_web", 1, &[]);

    edits_reach_the_service(&swarm, &mut own);
    what_the_service_plants_leads_nowhere(&swarm, &mut own);
    other_volumes_are_refused(&swarm, &mut own, &mut other);
    host_paths_need_an_allowance(&swarm, &mut root, &mut own, &mut other);
    let audit = root.get("/shoal/audit?user=shop&result=ok").body;
    for text in [
        "{volume}/files",
        "{volume}/archive",
        "volume=shop_site; path=conf; node=host2",
    ] {
        assert!(audit.contains(text), "{audit}");
    }

    // The directory is no longer the one that the service has written.
    let data = swarm.hosts[1].data_root().join("volumes/shop_site/_data");
    fs::rename(&data, data.with_file_name("away")).unwrap();
    fs::create_dir(&data).unwrap();
    wait_for("host2 knows the volume's identity", Duration::from_secs(60), || {
        let response = stat(&mut own, VOLUME, "host2", &[""]);
        if response.body.contains("has been replaced") {
            Ok(())
        } else {
            Err(response.body)
        }
    });
    assert_fails(
        &put(&mut own, &json!({"Path": "new", "New": file(ONE)}), "one"),
        409,
        "has been replaced",
    );
}

fn edits_reach_the_service(swarm: &Swarm, own: &mut Api) {
    put(own, &json!({"Path": "conf/app", "New": file(ONE)}), "one").ok();
    let seen = swarm.exec_in_task("shop_web", 1, "cat /site/conf/app; stat -c ' %u %a %Y' /site/conf/app");
    assert_eq!(seen.ok(), "one 7 640 1000");
    let stale = json!({"Path": "conf/app", "Old": file(TWO), "New": file(ONE)});
    assert_fails(&put(own, &stale, "one"), 409, "conf/app");
    put(
        own,
        &json!({"Path": "conf/app", "Old": file(ONE), "New": file(TWO), "InPlace": true}),
        "two",
    )
    .ok();
    assert_eq!(stat(own, VOLUME, "host2", &[""]).ok()["Files"]["conf/app"], file(TWO));

    let archive = own.get(&format!("{VOLUME}/archive?node=host2&path=conf"));
    let blocks: Vec<&str> = archive.body.split('\0').collect();
    assert!(
        ["conf/", "conf/app", "two"].iter().all(|text| blocks.contains(text)),
        "{archive:?}"
    );
    assert_fails(
        &own.get(&format!("{VOLUME}/archive?node=host2&path=none")),
        404,
        "no path",
    );
    assert_fails(&stat(own, VOLUME, "host1", &[""]), 404, "no such volume");
    assert_fails(
        &own.send("PUT", &format!("{VOLUME}/files?node=host2"), "no JSON"),
        400,
        "one line of JSON",
    );
}

fn what_the_service_plants_leads_nowhere(swarm: &Swarm, own: &mut Api) {
    let outside = swarm.directory().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("key"), "one").unwrap();
    swarm
        .exec_in_task(
            "shop_web",
            1,
            &format!("ln -s {} /site/link && mkfifo /site/pipe", outside.display()),
        )
        .ok();

    let found = stat(own, VOLUME, "host2", &["link", "link/key", "pipe"]).ok();
    assert_eq!(
        Vec::from_iter(found["Files"].as_object().unwrap().keys()),
        ["link", "pipe"]
    );
    assert_eq!(found["Files"]["pipe"]["Kind"], "other");
    assert_fails(
        &own.get(&format!("{VOLUME}/archive?node=host2&path=link/key")),
        404,
        "no path",
    );
    let whole = own.get(&format!("{VOLUME}/archive?node=host2"));
    assert!(
        whole.body.contains("./pipe") && !whole.body.contains("link/key"),
        "{whole:?}"
    );
    assert_fails(
        &put(own, &json!({"Path": "link/new", "New": file(TWO)}), "two"),
        409,
        "not a directory",
    );
    assert_fails(
        &put(own, &json!({"Path": "link/key", "Old": file(ONE)}), ""),
        409,
        "has changed",
    );
    assert_fails(
        &put(own, &json!({"Path": "../new", "New": file(TWO)}), "two"),
        400,
        "relative to",
    );
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
}

fn other_volumes_are_refused(swarm: &Swarm, own: &mut Api, other: &mut Api) {
    assert_fails(&stat(other, VOLUME, "host2", &[""]), 403, "access denied");
    assert_fails(
        &other.get(&format!("{VOLUME}/archive?node=host2")),
        403,
        "access denied",
    );
    assert_fails(
        &put(other, &json!({"Path": "new", "New": file(ONE)}), "one"),
        403,
        "access denied",
    );
    assert_fails(
        &stat(other, "/shoal/stacks/blog/volumes/shop_site", "host2", &[""]),
        403,
        "access denied",
    );

    swarm.cli_ok("volume create shop_unlabelled");
    assert_fails(
        &stat(own, "/shoal/stacks/shop/volumes/shop_unlabelled", "host1", &[""]),
        400,
        "does not belong",
    );
    swarm.cli_ok("volume create --label com.docker.stack.namespace=shop shared");
    assert_fails(
        &stat(own, "/shoal/stacks/shop/volumes/shared", "host1", &[""]),
        403,
        "shoal stack allow",
    );
    swarm.cli_ok("stack allow shop volume=shared");
    stat(own, "/shoal/stacks/shop/volumes/shared", "host1", &[""]).ok();
}

/// The test's hosts share one file system.
fn host_paths_need_an_allowance(swarm: &Swarm, root: &mut Api, own: &mut Api, other: &mut Api) {
    let directory = swarm.directory().join("disk");
    fs::create_dir_all(directory.join("lost+found")).unwrap();
    let path = directory.to_str().unwrap();
    let url = format!("/shoal/stacks/shop/host-paths?path={path}");
    assert_fails(&own.get(&url), 403, "shoal stack allow");
    swarm.cli_ok(&format!("stack allow shop bind={path}:ro"));
    assert_fails(&other.get(&url), 403, "access denied");
    assert_fails(&own.get(&format!("{url}/lost%2Bfound")), 403, "shoal stack allow");
    let nodes = own.get(&url).ok();
    assert_eq!([&nodes[0]["Hostname"], &nodes[1]["Hostname"]], ["host1", "host2"]);
    assert_eq!(nodes[0]["Paths"][path]["IsEmpty"], true);
    assert_eq!(nodes[0]["Paths"], nodes[1]["Paths"]);

    fs::write(directory.join("rows"), "").unwrap();
    let nodes = root.get(&format!("{url}&path={path}/none")).ok();
    assert_eq!(nodes[1]["Paths"].as_object().unwrap().len(), 1);
    assert_eq!(nodes[1]["Paths"][path]["IsEmpty"], false);
}
