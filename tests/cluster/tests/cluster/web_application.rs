//! Releases the project in `deploy/examples/web-app` on three hosts, with this machine's PostgreSQL, Redis and Python.

use std::fs;
use std::path::Path;

use shoal_cluster_tests::{Client, HttpPoller, Swarm, binary, postgresql_programs, run, run_ok, sized, wait_until_eq};

use super::releases::{Project, TIMEOUT, assert_has};

/// Replaces the images from Docker Hub. Debian's `redis-check-rdb` is the server under another name.
const OVERRIDE: &str = r#"
x-app: &app
  build: {args: {BASE: "IMAGE"}}
  environment: {PATH: "/bin:/usr/bin"}
  volumes: [BINDS]
  deploy: {update_config: {monitor: 100ms}}
services:
  api: {<<: *app, ports: ["8080:8000"]}
  worker: *app
  nightly: {<<: *app, deploy: {}}
  redis:
    image: IMAGE
    volumes: [BINDS]
    environment: {PATH: "/bin:/usr/bin"}
    command: [sh, -c, "ln -s /usr/bin/redis-check-rdb /redis-server; exec /redis-server --protected-mode no"]
  db:
    image: IMAGE
    volumes: [BINDS]
    environment: {PATH: "PROGRAMS:/bin", PGDATA: /var/lib/postgresql/data, PGHOST: 127.0.0.1}
    stop_signal: SIGINT
    command:
      - sh
      - -ec
      - |
        if [ ! -e $$PGDATA/PG_VERSION ]; then
          chown guest $$PGDATA
          su guest -s /bin/sh -c "PROGRAMS/initdb -U postgres --pwfile $$POSTGRES_PASSWORD_FILE --no-sync --wal-segsize=1"
          echo host all all all password >> $$PGDATA/pg_hba.conf
        fi
        exec start-stop-daemon -S -c guest -x PROGRAMS/postgres -- -h '*' -c unix_socket_directories= -c shared_buffers=4MB
"#;

pub(super) fn copy_example(project: &Project<'_>, image: &str) {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples/web-app");
    run_ok("cp", &["-rT", example, project.directory.to_str().unwrap()]);
    let binds = ["/usr", "/lib", "/lib64"]
        .into_iter()
        .filter(|path| Path::new(path).exists());
    let binds: Vec<String> = binds.map(|path| format!("'{path}:{path}:ro'")).collect();
    let text = OVERRIDE.replace("IMAGE", image).replace("BINDS", &binds.join(", "));
    project.write(
        "compose.override.yaml",
        &text.replace("PROGRAMS", &postgresql_programs().to_string_lossy()),
    );
    project.write(".env", "DB_PASSWORD='open sesame'\n");
}

#[test]
fn the_example_is_released_whole_or_not_at_all() {
    let swarm = Swarm::new(Client::Shoal, 1, 2);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    copy_example(&project, &registry.push_shell("shell", "1"));
    let host = &swarm.hosts[0];
    let expect_version = |version: u32| {
        let expected = format!(r#"{{"version": {version}, "orders": 1, "shipped": 1}}"#);
        wait_until_eq("the API's response", TIMEOUT, &expected, || {
            host.get(&host.address(), 8080).unwrap_or_default().trim().to_owned()
        });
    };

    let mut script = host.command(project.directory.join("ci.sh").to_str().unwrap());
    script.env(
        "PATH",
        format!("{}:/usr/bin:/bin", binary("shoal").parent().unwrap().display()),
    );
    script.env("SHOAL_HOST", format!("unix://{}", host.socket().display()));
    let first = run(script.arg("--monitor=1s"), TIMEOUT);
    assert_has(
        first.ok(),
        &[
            "3. create shop_api, after db:healthy, redis:healthy",
            "revision 1: succeeded",
        ],
    );
    assert!(!first.out.contains("sesame"));
    run(
        host.command("curl").args([
            "-sf",
            "--noproxy",
            "*",
            "-XPOST",
            &format!("http://{}", host.port(8080)),
        ]),
        TIMEOUT,
    )
    .ok();
    expect_version(1);
    project.shoal("route ca > ca.pem").ok();
    let fetched = run(
        host.command("curl")
            .args(["-sSL", "www.shop.localhost", "--cacert"])
            .arg(project.directory.join("ca.pem")),
        TIMEOUT,
    );
    assert_has(fetched.ok(), &[r#""version": 1"#]);
    assert_has(project.shoal("service run shop_nightly").ok(), &[r#""orders": 1"#]);
    let tasks = project.tasks();
    assert_has(project.shoal("up").ok(), &["Stack shop is up to date"]);

    let poller = HttpPoller::start(swarm.external_namespace(), vec![host.port(8080)], 5);
    let source = fs::read_to_string(project.directory.join("app/shop.py"))
        .unwrap()
        .replace("VERSION = 1", "VERSION = 2");
    project.write("app/shop.py", &source);
    project.write("app/migrations/002-note.sql", "ALTER TABLE odrers ADD note text;");
    assert_has(
        &project.shoal("up").expect_failure(),
        &[
            r#"relation "odrers" does not exist"#,
            "shop_api: pre_start step 1/1",
            "data changes are not undone",
        ],
    );
    assert_eq!(project.tasks(), tasks);

    project.write("app/migrations/002-note.sql", "ALTER TABLE orders ADD note text;");
    let crash = format!(
        "queue.blpop('boxes', timeout={}); sys.exit('out of boxes')\n    while True:",
        sized(3, 10)
    );
    project.write("app/shop.py", &source.replace("while True:", &crash));
    // The release accepts exits for as long as it watches.
    let failed = project
        .shoal(&format!("up --monitor {}s", sized(6, 30)))
        .expect_failure();
    assert_has(&failed, &["out of boxes", "failed and was reverted: shop_worker"]);
    expect_version(1);

    project.write("app/shop.py", &source);
    project.shoal("up --monitor 1s").ok();
    expect_version(2);
    project.shoal("image prune -af").ok();
    project.shoal("stack rollback --monitor 1s shop").ok();
    expect_version(1);
    assert!(poller.finish_ok() > 10);
    assert_eq!(
        project.history(),
        "deploy:succeeded deploy:reverted deploy:reverted deploy:succeeded rollback to 1:succeeded"
    );

    project.shoal("down").ok();
    let logs = project.shoal("service logs --since 1h shop_worker");
    assert_has(
        &format!("{}{}", logs.ok(), logs.err),
        &["shop_worker.1.", "shipped order 1", "out of boxes"],
    );
    assert_eq!(
        project
            .shoal("service logs --since 1h shop_api")
            .ok()
            .matches("applying 001")
            .count(),
        1
    );
    assert!(
        swarm
            .hosts
            .iter()
            .any(|host| host.data_root().join("volumes/shop_data").exists())
    );
}
