//! The time to deploy an unchanged project or a small change, and how the manager's work grows with the size of a release.

use std::fs;
use std::time::Instant;

use shoal_cluster_tests::{Client, Engine, Swarm, UserShell, run};

use crate::footprint::cpu_seconds;
use crate::measurement::{WAIT_TIMEOUT, wait_containers};
use crate::table::Row;

const UNCHANGED: Row = Row {
    name: "build and deploy 10 unchanged services",
    unit: "s",
    target: "half of Docker's",
};
const FILES: Row = Row {
    name: "up of an unchanged project with 10,000 files",
    unit: "s",
    target: "under 1",
};
const ONE_OF_SIX: Row = Row {
    name: "compose up after a change to one of 6 services",
    unit: "s",
    target: "a third of Docker's",
};
const UP: Row = Row {
    name: "compose up of 6 services",
    unit: "s",
    target: "3 times faster",
};
const RESTART: Row = Row {
    name: "compose restart of 6 services",
    unit: "s",
    target: "5 times faster",
};
const DOWN: Row = Row {
    name: "compose down of 6 services",
    unit: "s",
    target: "10 times faster",
};
const NO_FILES: Row = Row {
    name: "compose up from elsewhere, 1 file, edited",
    unit: "s",
    target: "",
};
const WRITABLE_FILES: Row = Row {
    name: "the same with 10,000 files",
    unit: "s",
    target: "under 1 more",
};
const READ_ONLY_FILES: Row = Row {
    name: "the same with 10,000 read-only files",
    unit: "s",
    target: "under 1 more",
};
const FEW: Row = Row {
    name: "manager CPU to release 10 services",
    unit: "s",
    target: "",
};
const MANY: Row = Row {
    name: "manager CPU to release 100 services",
    unit: "s",
    target: "12 times that of 10",
};

pub(crate) fn measure(engine: Engine) -> Vec<(Row, f64)> {
    let mut rows = vec![(UNCHANGED, unchanged(engine)), (FILES, unchanged_files(engine))];
    if engine == Engine::Shoal {
        rows.extend([(FEW, manager_cpu(10)), (MANY, manager_cpu(100))]);
    }
    rows
}

/// Measures a project's life cycle, and `compose up` after small changes.
pub(crate) fn measure_changes(engine: Engine) -> Vec<(Row, f64)> {
    let mut rows = life_cycle(engine);
    rows.push((ONE_OF_SIX, one_of_six(engine)));
    if engine == Engine::Shoal {
        rows.push((NO_FILES, one_edit(1, "rw")));
        rows.push((WRITABLE_FILES, one_edit(10_000, "rw")));
        rows.push((READ_ONLY_FILES, one_edit(10_000, "ro")));
    }
    rows
}

/// Returns the median time of `deploy` after five changes. A first round is not counted.
fn after_changes(change: &dyn Fn(usize), deploy: &dyn Fn()) -> f64 {
    let mut times = [0, 1, 2, 3, 4, 5].map(|round| {
        change(round);
        let start = Instant::now();
        deploy();
        start.elapsed().as_secs_f64()
    });
    times[1..].sort_by(f64::total_cmp);
    times[3]
}

/// Starts one host, and returns it with the client for its Compose commands. dockerd needs no swarm for them.
fn compose_host(engine: Engine) -> (Swarm, Client) {
    let swarm = Swarm::unjoined_engine(engine, 1);
    match engine {
        Engine::Docker => (swarm, Client::Docker),
        Engine::Shoal => {
            swarm.cli_ok(&format!("swarm init --advertise-addr {}", swarm.hosts[0].address()));
            swarm.wait_ready(1);
            (swarm, Client::Shoal)
        }
    }
}

/// Returns the median times of five rounds of `up`, `restart` and `down`. A first round is not counted.
fn life_cycle(engine: Engine) -> Vec<(Row, f64)> {
    let (swarm, client) = compose_host(engine);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    enable_compose(&swarm);
    let keys = [
        "healthcheck: {test: [CMD, 'true'], interval: 1s}",
        "depends_on: []",
        "depends_on: []",
        "depends_on: {s0: {condition: service_healthy}, s1: {condition: service_started}}",
        "depends_on: [s0]",
        "depends_on: [s3]",
    ];
    write_services(&swarm, keys.len(), |number| {
        format!(
            "image: '{image}', command: sleep 999, stop_signal: KILL, {}",
            keys[number]
        )
    });
    let time = |command: &str, list: &str, containers: usize| {
        let start = Instant::now();
        in_project(&swarm, client, command);
        let seconds = start.elapsed().as_secs_f64();
        assert_eq!(
            swarm.cli_ok(list).lines().count(),
            containers,
            "{command} returned early"
        );
        seconds
    };
    let rounds = [(); 6].map(|()| {
        [
            time("compose up -d", "ps -q", keys.len()),
            time("compose restart", "ps -q", keys.len()),
            time("compose down", "ps -aq", 0),
        ]
    });
    let median = |command: usize| {
        let mut times = rounds.map(|round| round[command]);
        times[1..].sort_by(f64::total_cmp);
        times[3]
    };
    vec![(UP, median(0)), (RESTART, median(1)), (DOWN, median(2))]
}

fn one_of_six(engine: Engine) -> f64 {
    let (swarm, client) = compose_host(engine);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    enable_compose(&swarm);
    let change = |round| {
        let version = |number| if number == 0 { round } else { 0 };
        write_services(&swarm, 6, |it| {
            format!("image: '{image}', environment: [V={}], stop_signal: KILL", version(it))
        });
    };
    after_changes(&change, &|| in_project(&swarm, client, "compose up -d"))
}

/// The client is outside the swarm, and edits one of the files in a directory that it mounts with this mode.
fn one_edit(files: usize, mode: &str) -> f64 {
    let swarm = Swarm::with_flags(Client::Shoal, 1, 0, &["--debug=false"]);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.enable_users();
    let laptop = UserShell::import(&swarm, "create owner --role admin");
    for number in 0..files {
        write(
            &swarm,
            &format!("site/{}/{number}", number % 100),
            &format!("{number:1000}"),
        );
    }
    write_services(&swarm, 1, |_| {
        format!("image: '{image}', volumes: ['./site:/site:{mode}'], stop_signal: KILL")
    });
    let change = |round: usize| write(&swarm, "site/0/0", &round.to_string());
    after_changes(&change, &|| {
        run(&mut laptop.command("cd shop; shoal compose up -d"), WAIT_TIMEOUT).ok();
    })
}

fn write(swarm: &Swarm, name: &str, text: &str) {
    let path = swarm.directory().join("shop").join(name);
    fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| fs::write(path, text))
        .expect("failed to write the project");
}

fn write_services(swarm: &Swarm, count: usize, keys: impl Fn(usize) -> String) {
    let services: String = (0..count)
        .map(|number| format!("  s{number}: {{{}}}\n", keys(number)))
        .collect();
    write(swarm, "compose.yaml", &format!("version: '3.8'\nservices:\n{services}"));
}

fn in_project(swarm: &Swarm, client: Client, arguments: &str) {
    let directory = swarm.directory().join("shop");
    let mut command = swarm.hosts[0].client_command(client);
    // conda-forge's buildx reports no version that Compose accepts, so Compose uses the classic builder.
    if matches!(client, Client::Docker) {
        command.env("DOCKER_BUILDKIT", "0");
    }
    run(
        command
            .current_dir(&directory)
            .env("DOCKER_CONFIG", &directory)
            .args(arguments.split(' ')),
        WAIT_TIMEOUT,
    )
    .ok();
}

fn enable_compose(swarm: &Swarm) {
    let plugins = std::env::var("SHOAL_DOCKER_PLUGINS").expect("SHOAL_DOCKER_PLUGINS is not set");
    write(
        swarm,
        "config.json",
        &format!(r#"{{"cliPluginsExtraDirs": ["{plugins}/bin"]}}"#),
    );
}

/// Deploys once, and returns the median time of five more deploys, with which Shoal must restart nothing.
fn redeploy(swarm: &Swarm, engine: Engine, containers: usize, deploy: &dyn Fn()) -> f64 {
    deploy();
    wait_containers(&swarm.hosts[0], containers);
    let before = swarm.cli_ok("ps -aq");
    let mut times = [(); 5].map(|()| {
        let start = Instant::now();
        deploy();
        start.elapsed().as_secs_f64()
    });
    assert!(
        engine == Engine::Docker || swarm.cli_ok("ps -aq") == before,
        "tasks were restarted"
    );
    times.sort_by(f64::total_cmp);
    times[2]
}

/// Compose mounts the directory without reading it.
fn unchanged_files(engine: Engine) -> f64 {
    let swarm = Swarm::with_engine(engine, Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    enable_compose(&swarm);
    for number in 0..10_000 {
        write(
            &swarm,
            &format!("site/{}/{number}", number % 100),
            &format!("{number:1000}"),
        );
    }
    write_services(&swarm, 1, |_| format!("image: '{image}', volumes: ['./site:/site:ro']"));
    redeploy(&swarm, engine, 1, &|| match engine {
        Engine::Docker => in_project(&swarm, Client::Docker, "compose up -d"),
        Engine::Shoal => in_project(&swarm, Client::Shoal, "up --monitor 0"),
    })
}

/// Docker is spared the lookup of its images, and does not wait for its services.
fn unchanged(engine: Engine) -> f64 {
    let swarm = Swarm::with_engine(engine, Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let base = registry.push_idle("idle", "1");
    swarm.cli_ok(&format!("pull {base}"));
    enable_compose(&swarm);
    write_services(&swarm, 10, |number| {
        write(
            &swarm,
            &format!("s{number}/Dockerfile"),
            &format!("FROM {base}\nCOPY Dockerfile /{number}\n"),
        );
        format!("image: '{}/s{number}', build: s{number}", swarm.registry())
    });
    redeploy(&swarm, engine, 10, &|| {
        if engine == Engine::Docker {
            in_project(&swarm, Client::Docker, "compose build");
            in_project(
                &swarm,
                Client::Docker,
                "stack deploy --resolve-image never -c compose.yaml shop",
            );
        } else {
            in_project(&swarm, Client::Shoal, "up --monitor 0");
        }
    })
}

/// Updates every service. All depend on the first, and run on another host.
fn manager_cpu(count: usize) -> f64 {
    let swarm = Swarm::with_flags(Client::Shoal, 1, 1, &["--debug=false"]);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.cli_ok("node update --availability drain host1");
    let release = |version: u32| {
        write_services(&swarm, count, |number| {
            let needs = if number == 0 { "" } else { "s0" };
            format!(
                "image: '{image}', environment: [V={version}], depends_on: [{needs}], stop_signal: KILL, deploy: {{endpoint_mode: dnsrr}}"
            )
        });
        in_project(&swarm, Client::Shoal, "up --monitor 0");
    };
    release(1);
    let manager = swarm.hosts[0].pid().expect("the manager has stopped").to_string();
    let before = cpu_seconds(&manager);
    release(2);
    cpu_seconds(&manager) - before
}
