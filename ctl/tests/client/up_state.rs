//! What `shoal up` does with a project's files and state.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::fake::{FakeDaemon, RecordedRequest, SHOAL, ok, text};

/// The project `shop`, and a swarm of the nodes `a` and `b` that remembers the last release.
struct Project {
    root: TempDir,
    fake: FakeDaemon,
    /// Responses by path, which override the usual ones.
    responses: Arc<Mutex<Value>>,
}

struct Outcome {
    release: Value,
    uploads: Vec<RecordedRequest>,
    stderr: String,
}

fn nodes(format_of_b: u32) -> Value {
    let node = |id: &str, format: u32| json!({"ID": id, "Description": {"Hostname": format!("host-{id}"), "Engine": {"FormatVersion": format}}});
    json!([node("a", 13), node("b", format_of_b)])
}

impl Project {
    fn new(services: &str) -> Self {
        let responses = Arc::new(Mutex::new(json!({"/nodes": nodes(13)})));
        let shared = Arc::clone(&responses);
        let fake = FakeDaemon::start(move |request| {
            let mut responses = shared.lock().unwrap();
            let path = request.path();
            ok(match path.split_once("/files/") {
                _ if !responses[path].is_null() => responses[path].clone(),
                Some((_, digest)) => {
                    let image = format!("shoal.invalid/project-files@{digest}");
                    if request.method == "PUT" {
                        assert_eq!(
                            digest,
                            format!("sha256:{}", shoal_syntax::hex::encode(Sha256::digest(&request.body)))
                        );
                        responses[path] = json!({"Image": image, "Present": true});
                    }
                    json!({"Image": image})
                }
                None if path.ends_with("/revisions") => {
                    responses["/services"] = request.json()["Services"].take();
                    json!({"Homes": responses["/shoal/stacks/shop/homes"].as_array().cloned().unwrap_or_default()})
                }
                None if path.starts_with("/distribution") => json!({"Descriptor": {"digest": "sha256:found"}}),
                None => json!([]),
            })
        });
        let project = Self {
            root: TempDir::new().unwrap(),
            fake,
            responses,
        };
        project.write("compose.yaml", format!("services:\n{services}"));
        project.run_on(None);
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().canonicalize().unwrap().join("shop").join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
        fs::set_permissions(self.path(name), Permissions::from_mode(0o644)).unwrap();
    }

    fn respond(&self, path: &str, response: Value) {
        self.responses.lock().unwrap()[path] = response;
    }

    /// Without a node, the daemon's data root is not on the client's machine.
    fn run_on(&self, node: Option<&str>) {
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let info = json!({
            "FormatVersion": 13, "KernelVersion": kernel.trim(), "Swarm": {"NodeID": node.unwrap_or("a")},
            "DockerRootDir": self.path(if node.is_some() { "" } else { "absent" }),
        });
        self.respond("/info", info);
    }

    fn run(&self, arguments: &str) -> Outcome {
        let mut command = self.fake.client(Path::new(SHOAL));
        let output = command
            .current_dir(self.path(""))
            .args(arguments.split(' '))
            .output()
            .unwrap();
        let requests = self.fake.take();
        let release = requests
            .iter()
            .find(|request| request.path().ends_with("/revisions"))
            .map(RecordedRequest::json)
            .unwrap_or_default();
        let stderr = text(&output.stderr);
        assert_eq!(output.status.success(), !release.is_null(), "{stderr}");
        Outcome {
            release,
            uploads: requests.into_iter().filter(|request| request.method == "PUT").collect(),
            stderr,
        }
    }
}

impl Outcome {
    fn spec(&self, name: &str) -> &Value {
        let services = self.release["Services"]
            .as_array()
            .unwrap_or_else(|| panic!("{}", self.stderr));
        services
            .iter()
            .map(|service| &service["Spec"])
            .find(|spec| spec["Name"] == format!("shop_{name}"))
            .unwrap()
    }

    fn container(&self, name: &str) -> &Value {
        &self.spec(name)["TaskTemplate"]["ContainerSpec"]
    }

    fn mount(&self, name: &str, index: usize) -> &Value {
        &self.container(name)["Mounts"][index]
    }

    /// The values of `shoal.home`, `shoal.home.prefer` and `shoal.home.paths-on`.
    fn home(&self, name: &str) -> String {
        let label = |suffix| {
            self.spec(name)["Labels"][format!("shoal.home{suffix}")]
                .as_str()
                .unwrap_or("-")
        };
        ["", ".prefer", ".paths-on"].map(label).join(" ")
    }

    /// Lists the archive from which an image was made.
    fn uploaded(&self, image: &Value) -> Vec<String> {
        let (_, digest) = image.as_str().unwrap().split_once('@').unwrap();
        let upload = self
            .uploads
            .iter()
            .find(|request| request.path().ends_with(digest))
            .unwrap();
        let mut archive = tar::Archive::new(upload.body.as_slice());
        let describe = |entry: tar::Entry<'_, &[u8]>| match entry.link_name().unwrap() {
            Some(target) => format!("{} -> {}", entry.path().unwrap().display(), target.display()),
            None => entry.path().unwrap().display().to_string(),
        };
        archive.entries().unwrap().map(Result::unwrap).map(describe).collect()
    }

    fn says(&self, expected: &str) {
        assert!(self.stderr.contains(expected), "{expected}: {}", self.stderr);
    }
}

#[test]
fn services_with_state_get_a_home() {
    let cases = [
        ("", "- - -", "- - -"),
        ("volumes: ['data:/d:ro']", "true - -", "true - -"),
        ("volumes: ['outer:/d']", "true - -", "true - -"),
        (
            "volumes: ['share:/d', 'slots:/e', '/etc/localtime:/f', '/:/g:ro']",
            "- - -",
            "- - -",
        ),
        ("volumes: ['/srv/shop-test:/d']", "true a -", "true - -"),
        (
            "volumes: ['/srv/shop-test/logs:/d:ro'], deploy: {replicas: 2}",
            "true a -",
            "true - -",
        ),
        ("volumes: ['/mnt/media:/d:ro']", "true a -", "- - -"),
        ("volumes: ['/mnt/media:/d:ro'], deploy: {replicas: 2}", "- - -", "- - -"),
        ("volumes: ['/run/other.sock:/s:ro']", "true a -", "true - -"),
        ("devices: [/dev/ttyUSB0]", "true a -", "true - -"),
        ("network_mode: host", "true a -", "true - -"),
        (
            "ports: [{target: 80, published: 80, mode: host, host_ip: 127.0.0.1}]",
            "true a -",
            "true - -",
        ),
        (
            "labels: {shoal.namespaces: 'pid=service:shop_s14'}",
            "true - -",
            "true - -",
        ),
        ("volumes: ['data:/d'], deploy: {mode: global}", "- - -", "- - -"),
        ("", "true - -", "true - -"),
        (
            "volumes: ['data:/d'], deploy: {labels: {shoal.home: 'false'}}",
            "false - -",
            "false - -",
        ),
        (
            "volumes: ['data:/d'], deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}",
            "- - -",
            "- - -",
        ),
    ];
    let mut file: String = (0..)
        .zip(cases)
        .map(|(at, (keys, ..))| format!("  s{at}: {{image: a, {keys}}}\n"))
        .collect();
    file += "volumes: {data: , outer: {external: true}, share: {driver_opts: {type: nfs}}, slots: {name: 's{{.Task.Slot}}'}}";
    for node in [Some("a"), None] {
        let project = Project::new(&file);
        project.run_on(node);
        let sent = project.run("up");
        for (at, (keys, on_node, on_laptop)) in cases.into_iter().enumerate() {
            assert_eq!(
                sent.home(&format!("s{at}")),
                if node.is_some() { on_node } else { on_laptop },
                "{keys}"
            );
        }
        assert_eq!(sent.release["ExternalVolumes"], json!(["outer"]));
        assert_eq!(sent.mount("s4", 0)["BindOptions"], json!({"CreateMountpoint": true}));
        assert!(sent.mount("s7", 0)["BindOptions"].is_null() && sent.mount("s8", 0)["BindOptions"].is_null());
        sent.says("WARNING: the replicas of shop_s16 must run on several nodes");
        project.run_on(None);
        assert_eq!(project.run("up").release, sent.release);
        let swarm = project.run("stack deploy -d -c compose.yaml shop");
        assert_eq!(swarm.home("s4"), "- - -");
        assert!(swarm.mount("s4", 0)["BindOptions"].is_null());
    }
}

#[test]
fn read_only_files_are_sent_by_content() {
    let project = Project::new(
        "  web: {image: a, volumes: ['./site:/site:ro', './a.conf:/etc/a.conf:ro', './key:/key:ro']}
  other: {image: a, volumes: ['../shared:/shared:ro', './large:/large:ro']}",
    );
    project.write("site/css/main.css", "a");
    project.write("../shared/file", "b");
    project.write("a.conf", "{{ not a template");
    project.write("key", "secret");
    project.write("large", vec![b'x'; 200_000]);
    fs::set_permissions(project.path("key"), Permissions::from_mode(0o600)).unwrap();
    symlink("../key", project.path("site/link")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(project.path("site/s")).unwrap();

    let preview = project.run("up --dry-run");
    assert!(preview.uploads.is_empty());
    let first = project.run("up");
    assert_eq!(first.release["Services"], preview.release["Services"]);
    let mounted = |service, index| first.uploaded(&first.mount(service, index)["Source"]);
    assert_eq!(
        mounted("web", 0),
        ["files", "files/css", "files/css/main.css", "files/link -> ../key"]
    );
    assert_eq!(mounted("other", 0), ["files", "files/file"]);
    assert_eq!(mounted("other", 1), ["files"]);
    assert_eq!(first.mount("web", 0)["Type"], "image");
    let owner = fs::metadata(project.path("key")).unwrap();
    let expected =
        json!({"Name": "/key", "UID": owner.uid().to_string(), "GID": owner.gid().to_string(), "Mode": 0o600});
    assert_eq!(first.container("web")["Secrets"][0]["File"], expected);
    assert_eq!(
        first.container("web")["Configs"][0]["ConfigName"],
        first.release["Configs"][0]["Name"]
    );
    assert_eq!(first.release["Secrets"][0]["Data"], "c2VjcmV0");
    assert!(first.release["Configs"][0]["Templating"].is_null());
    assert_eq!(first.home("web"), "- - -");
    first.says("../shared is sent with the release and changes only with the next release");
    first.says("sockets, pipes and devices are not sent");

    File::open(project.path("site/css/main.css"))
        .unwrap()
        .set_modified(SystemTime::UNIX_EPOCH)
        .unwrap();
    let touched = project.run("up");
    assert!(touched.uploads.is_empty() && touched.release == first.release);

    project.write("site/css/main.css", "b");
    let edited = project.run("up");
    assert_eq!(edited.uploads.len(), 1);
    assert!(edited.spec("web") != first.spec("web") && edited.spec("other") == first.spec("other"));

    fs::remove_file(project.path("key")).unwrap();
    symlink("../shared/file", project.path("key")).unwrap();
    project
        .run("up")
        .says("./key cannot be sent to the swarm: a symlink leads out of the project");
}

const WRITERS: &str = "  db: {image: a, volumes: ['./data/db:/db', './app.conf:/app.conf']}
  backup: {image: a, volumes: ['./data:/data:ro']}";

#[test]
fn on_a_node_a_writable_path_is_a_bind_and_stays_one() {
    let project = Project::new(WRITERS);
    project.write("app.conf", "text");
    project.run_on(Some("a"));
    project.run("up --dry-run");
    assert!(!project.path("data").exists());
    project.respond("/services", json!([]));
    let first = project.run("up");
    let source = project.path("data/db");
    assert!(source.is_dir());
    assert_eq!(
        *first.mount("db", 0),
        json!({"Type": "bind", "Source": source, "Target": "/db"})
    );
    assert_eq!(
        *first.mount("backup", 0),
        json!({"Type": "bind", "Source": project.path("data"), "Target": "/data", "ReadOnly": true})
    );
    assert_eq!([first.home("db"), first.home("backup")], ["true a a", "true a a"]);
    first.says("./data/db stays on host-a");

    project.write("data/db/table", "rows");
    for node in [Some("a"), Some("b"), None] {
        project.run_on(node);
        let later = project.run("up");
        assert!(later.uploads.is_empty(), "{node:?}: {}", later.stderr);
        assert_eq!(later.release, first.release, "{node:?}: {}", later.stderr);
        assert_eq!(later.stderr.contains("the path here is not used"), node != Some("a"));
    }

    // After `down`, only the home's record is left.
    project.respond("/services", json!([]));
    let home = json!({"Service": "shop_db", "NodeID": "b", "Hostname": "host-b", "Paths": ["/old/shop/data/db"]});
    project.respond("/shoal/stacks/shop/homes", json!([home]));
    let again = project.run("up");
    assert_eq!(
        *again.mount("db", 0),
        json!({"Type": "bind", "Source": "/old/shop/data/db", "Target": "/db"})
    );
    again.says("The state of shop_db lives on host-b");
}

#[test]
fn a_bind_from_before_homes_stays_where_its_task_ran() {
    let project = Project::new("  db: {image: a, volumes: ['./data:/data']}");
    let mount = json!({"Type": "bind", "Source": project.path("data"), "Target": "/data"});
    let spec = json!({"Name": "shop_db", "TaskTemplate": {"ContainerSpec": {"Mounts": [mount]}}});
    project.respond("/services", json!([{"ID": "db", "Spec": spec}]));
    let ran = json!({"State": "failed", "ContainerStatus": {"ContainerID": "c"}});
    let tasks = [("b", ran), ("a", json!({"State": "rejected"}))];
    project.respond(
        "/tasks",
        tasks
            .map(|(node, status)| json!({"ServiceID": "db", "NodeID": node, "Status": status}))
            .into(),
    );
    project.run_on(Some("a"));
    let sent = project.run("up");
    assert!(*sent.mount("db", 0) == mount && !project.path("data").exists());
    assert_eq!(sent.spec("db")["Labels"]["shoal.home.paths-on"], "b");
}

#[test]
fn a_swarm_that_cannot_take_edits_gets_a_volume_that_is_filled_once() {
    let project = Project::new(&format!(
        "{WRITERS}\n  log: {{image: a, volumes: ['./data/db/log:/log', './acme.json:/acme']}}"
    ));
    project.write("app.conf", "text");
    project.write("acme.json", "");
    project.write("data/db/log/first", "line");
    let first = project.run("up");
    let volume = first.mount("db", 0);
    let labels = &volume["VolumeOptions"]["Labels"];
    assert!(labels["shoal.fill-from"].is_string() && labels["com.docker.stack.namespace"] == "shop");
    assert_eq!(
        first.uploaded(&labels["shoal.fill-from"]),
        ["files", "files/log", "files/log/first", ".shoal-sent.json"]
    );
    assert_eq!(
        [&first.mount("log", 0)["Source"], &first.mount("backup", 1)["Source"]],
        [&volume["Source"]; 2]
    );
    let options = json!({"NoCopy": true, "Labels": labels, "Subpath": "files/log"});
    assert_eq!(first.mount("log", 0)["VolumeOptions"], options);
    assert_eq!(first.mount("log", 1)["VolumeOptions"]["Subpath"], "files");
    assert_eq!(first.container("db")["Configs"][0]["File"]["Name"], "/app.conf");
    assert_eq!([first.home("db"), first.home("backup")], ["true - -", "true - -"]);
    first.says("./app.conf is sent with the release and is read-only");

    project.write("data/db/log/second", "line");
    project.write("acme.json", "{}");
    project.respond(
        "/shoal/stacks/shop/homes",
        json!([{"Service": "shop_db", "NodeID": "b"}]),
    );
    for node in [None, Some("a")] {
        project.run_on(node);
        let later = project.run("up");
        assert!(later.uploads.is_empty(), "{node:?}: {}", later.stderr);
        assert_eq!(later.release, first.release, "{node:?}: {}", later.stderr);
        later.says("./data/db stays in the volume shop_files-data-db-");
    }
}

#[test]
fn anonymous_volumes_get_a_name_for_each_slot() {
    let project = Project::new(
        "  db: {image: a, volumes: [/own], tmpfs: [/covered]}
  cache: {image: a, deploy: {labels: {shoal.wait-for-volumes: 'false'}, update_config: {order: start-first}}}
  canary: {image: a, deploy: {labels: {shoal.canary: 10%}}}
  sleeper: {image: a, deploy: {labels: {shoal.autoscale: 0-1}}}",
    );
    let lookup = "/distribution/a:latest/json";
    project.respond(
        lookup,
        json!({"Descriptor": {"digest": "sha256:found"}, "Volumes": ["/covered", "/var/lib/db"]}),
    );
    let first = project.run("up");
    assert_eq!(first.container("db")["Mounts"].as_array().unwrap().len(), 3);
    for (index, start) in [(0, "shop_db-own-"), (2, "shop_db-var-lib-db-")] {
        let mount = first.mount("db", index);
        let name = mount["Source"].as_str().unwrap();
        assert!(name.starts_with(start) && name.ends_with("-{{.Task.Slot}}"), "{name}");
        assert_eq!(
            mount["VolumeOptions"]["Labels"],
            json!({"shoal.anonymous": "true", "com.docker.stack.namespace": "shop"})
        );
    }
    let settings = |name| {
        let spec = first.spec(name);
        json!([
            spec["Labels"]["shoal.wait-for-volumes"],
            spec["UpdateConfig"]["Order"],
            spec["RollbackConfig"]["Order"]
        ])
    };
    assert_eq!(settings("db"), json!(["always", "stop-first", "stop-first"]));
    assert_eq!(settings("cache"), json!(["false", "start-first", "start-first"]));
    assert_eq!(first.home("db"), "- - -");
    assert!(first.mount("canary", 0).is_null() && first.mount("sleeper", 0).is_null());

    project.respond(lookup, Value::Null);
    assert_eq!(project.run("up").release, first.release);
}

#[test]
fn an_old_swarm_gets_nothing_that_it_would_ignore() {
    let project = Project::new("  db: {image: a, volumes: ['/srv/shop-test:/data', /own]}");
    project.respond("/nodes", nodes(12));
    let sent = project.run("up");
    let mounts =
        json!([{"Type": "bind", "Source": "/srv/shop-test", "Target": "/data"}, {"Type": "volume", "Target": "/own"}]);
    assert!(sent.container("db")["Mounts"] == mounts && sent.home("db") == "- - -");
    assert_eq!(sent.stderr.lines().count(), 1);
    sent.says("upgrade Shoal on host-b");

    project.respond("/nodes", nodes(13));
    project.run("up");
    project.respond("/nodes", nodes(12));
    project
        .run("up")
        .says("service shop_db has the label shoal.home, which needs format version 13");

    project.respond("/services", json!([]));
    for (keys, expected) in [
        ("volumes: ['./app:/app']", "copy code into the image"),
        (
            "labels: {shoal.namespaces: pid=host}",
            "the label shoal.namespaces, which needs format version 13",
        ),
        (
            "volumes: [{type: image, source: b, target: /b}]",
            "an image mount at /b, which needs format version 13",
        ),
    ] {
        project.write("compose.yaml", format!("services: {{db: {{image: a, {keys}}}}}"));
        let refused = project.run("up");
        assert!(refused.release.is_null());
        refused.says(expected);
    }
}

#[test]
fn a_port_on_one_address_has_a_home_and_is_reported() {
    let project =
        Project::new("  web: {image: a, ports: ['127.0.0.1:8080:80']}\n  lan: {image: a, ports: ['10.0.0.2:81:80']}");
    let mut nodes = nodes(13);
    nodes[1]["Status"] = json!({"Addr": "10.0.0.2"});
    project.respond("/nodes", nodes);
    project.respond(
        "/shoal/stacks/shop/homes",
        json!([{"Service": "shop_web", "NodeID": "a", "Hostname": "host-a"}]),
    );
    project.run_on(Some("a"));
    let local = project.run("up");
    assert_eq!([local.home("web"), local.home("lan")], ["true a -", "true b -"]);
    local.says("Port 80 of shop_web is open only at 127.0.0.1 on host-a\n");
    project.run_on(None);
    project
        .run("up")
        .says("from here, run `shoal service port-forward shop_web 8080:80`");
}
