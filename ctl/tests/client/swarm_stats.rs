//! Tests of `shoal service stats` and `shoal node stats`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, SHOAL, error_response, ok, text};

/// Returns a sample in which `host1` is a quarter busy, `web.2` uses half a CPU, `web.10` is new, and `host2` is down.
fn sample(index: u64) -> Value {
    let mut tasks = vec![json!({
        "TaskID": "abcdefghijklmnop", "Name": "web.2", "CPUUsage": 500 * index, "MemoryUsed": 1024, "MemoryLimit": 2048,
        "NetworkReceived": 1500, "NetworkSent": 1, "BlockRead": 7, "BlockWritten": 9, "Pids": 3,
    })];
    tasks.insert(
        0,
        json!({"TaskID": format!("new{index}"), "Name": "web.10", "CPUUsage": 900, "MemoryUsed": 1024}),
    );
    json!({"Nodes": [
        {
            "NodeID": "n1", "Hostname": "host1", "CPUs": 4, "CPUTotal": 9000 + 4000 * index, "CPUBusy": 1000 * index,
            "MemoryTotal": 8192, "MemoryUsed": 4096, "DiskTotal": 10240, "DiskUsed": 1024, "RunningTasks": 2,
            "Tasks": tasks,
        },
        {"NodeID": "n2", "Hostname": "host2", "Error": "the node is down"},
    ]})
}

fn daemon() -> FakeDaemon {
    let count = AtomicU64::new(0);
    FakeDaemon::start(move |request| match request.path() {
        "/info" => ok(json!({"Swarm": {"NodeID": "n1"}})),
        _ => ok(sample(count.fetch_add(1, Ordering::SeqCst))),
    })
}

/// Returns the lines of a table with `|` between the cells.
fn cells(table: &[u8]) -> Vec<String> {
    let join = |line: &str| {
        line.split("   ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .collect::<Vec<_>>()
            .join("|")
    };
    text(table).lines().map(join).collect()
}

#[test]
fn service_stats_has_a_row_for_each_task_and_each_silent_node() {
    let fake = daemon();
    let output = fake.shoal(&["service", "stats", "--no-stream", "web", "db"]);
    let expected = [
        "ID|NAME|NODE|CPU %|MEM USAGE / LIMIT|MEM %|NET I/O|BLOCK I/O|PIDS|ERROR",
        "abcdefghijkl|web.2|host1|50.00%|1KiB / 2KiB|50.00%|1.5kB / 1B|7B / 9B|3",
        "new1|web.10|host1|--|1KiB / 8KiB|12.50%|0B / 0B|0B / 0B|0",
        "--|--|host2|--|--|--|--|--|--|the node is down",
    ];
    assert_eq!(cells(&output.stdout), expected, "{output:?}");
    assert_eq!(fake.take()[0].target, "/shoal/stats?service=web%2Cdb");

    let output = fake.shoal(&["service", "stats", "--no-stream", "--no-trunc", "--format", "{{.ID}}"]);
    assert_eq!(text(&output.stdout), "abcdefghijklmnop\nnew3\n--\n");
    assert_eq!(
        text(&output.stderr),
        "WARNING: no statistics from node host2: the node is down\n"
    );
    assert_eq!(fake.take()[0].target, "/shoal/stats");
}

#[test]
fn node_stats_shows_the_share_of_the_whole_host() {
    let fake = daemon();
    let output = fake.shoal(&["node", "stats", "--no-stream", "self", "host2"]);
    let expected = [
        "HOSTNAME|CPUS|CPU %|MEM USAGE / TOTAL|MEM %|DISK USAGE / TOTAL|DISK %|TASKS|ERROR",
        "host1|4|25.00%|4KiB / 8KiB|50.00%|1KiB / 10KiB|10.00%|2",
        "host2|--|--|--|--|--|--|--|the node is down",
    ];
    assert_eq!(cells(&output.stdout), expected, "{output:?}");
    assert_eq!(fake.take()[1].target, "/shoal/stats?tasks=0&node=n1%2Chost2");
}

#[test]
fn the_stream_outlasts_an_election() {
    let count = AtomicU64::new(0);
    let fake = FakeDaemon::start(move |_| match count.fetch_add(1, Ordering::SeqCst) {
        2 => error_response(503, "The swarm does not have a leader"),
        index => ok(sample(index)),
    });
    let mut command = fake.client(SHOAL.as_ref());
    let mut child = command
        .args(["node", "stats", "--format", "json"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().take(4);
    let rows: Vec<Value> = lines
        .map(|line| serde_json::from_str(&line.unwrap()).unwrap())
        .collect();
    // The closed pipe ends the command.
    assert!(child.wait().unwrap().success());
    assert_eq!(
        (&rows[2]["CPUPerc"], &rows[3]["Error"]),
        (&json!("25.00%"), &json!("the node is down"))
    );
}

#[test]
fn a_daemon_without_the_route_is_told_apart_from_an_unknown_name() {
    for (response, message) in [
        (
            "page not found",
            "the daemon does not support this command\nhint: it is dockerd or an older shoald",
        ),
        ("service db not found", "service db not found\nhint: `shoal service ls`"),
    ] {
        let output = FakeDaemon::start(move |_| error_response(404, response)).shoal(&["service", "stats", "db"]);
        assert!(
            output.status.code() == Some(1) && text(&output.stderr).contains(message),
            "{output:?}"
        );
    }
}

#[test]
fn the_history_has_a_row_for_each_interval_and_traffic_only_with_requests() {
    let fake = FakeDaemon::start(|request| {
        let mut points = vec![json!({
            "Time": "2026-01-02T03:00:00Z", "CPU": 0.25, "Memory": 1024, "MemoryPeak": 2048, "MemoryLimit": 2048,
            "Restarts": 2, "OOMKills": 1, "DiskUsed": 1024, "DiskTotal": 4096,
        })];
        if request.target.contains("service=") {
            points.push(json!({"Time": "2026-01-02T04:00:00Z", "Requests": 40, "Errors": 3, "LatencyP95Millis": 12.5}));
        }
        ok(json!({"StepSeconds": 3600, "Points": points, "Warnings": ["node host2 is down"]}))
    });
    let output = fake.shoal(&["service", "stats", "--since", "100", "--until", "200", "web"]);
    let expected = [
        "TIME (UTC)|CPU %|MEM|PEAK / LIMIT|RESTARTS|OOM|REQUESTS|5XX|P95",
        "2026-01-02 03:00:00|25.00%|1KiB|2KiB / 2KiB|2|1|0|0|--",
        "2026-01-02 04:00:00|0.00%|--|-- / --|0|0|40|3|12.5ms",
    ];
    assert_eq!(cells(&output.stdout), expected, "{output:?}");
    assert_eq!(
        text(&output.stderr),
        "WARNING: samples are missing: node host2 is down\n"
    );
    assert_eq!(
        fake.take()[0].target,
        "/shoal/history?service=web&since=100&until=200&points=24"
    );

    let output = fake.shoal(&["node", "stats", "--since", "1h", "host1"]);
    assert_eq!(
        cells(&output.stdout)[0],
        "TIME (UTC)|CPU %|MEM|PEAK / LIMIT|DISK USAGE / TOTAL|RESTARTS|OOM"
    );
    let output = fake.shoal(&["service", "stats", "--since", "1h", "--format", "{{.OOMKills}}", "web"]);
    assert_eq!(text(&output.stdout), "1\n0\n");
    let output = fake.shoal(&["service", "stats", "--since", "1h"]);
    assert!(
        !output.status.success() && text(&output.stderr).contains("exactly one service"),
        "{output:?}"
    );
}
