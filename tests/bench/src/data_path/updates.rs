//! Measures which requests fail, and when, during rolling image updates under load.

use shoal_cluster_tests::wait_for;

use super::RunLength;
use super::cpu_usage::CpuUsage;
use super::failures::{Event, FailureReport, now};
use super::interrupt;
use super::limits::{REQUEST_TIMEOUT_MS, UPDATE_MAX, UPDATE_PAUSE, UPDATES_MAX};
use super::table::Figures;
use super::testbed::{OTHER_HOST, Port, SERVER_PORT, Testbed};
use super::traffic::{Traffic, Workload};
use crate::measurement::pause;

/// How the service is updated.
struct UpdateCase {
    service: &'static str,
    replicas: usize,
    order: &'static str,
    published: u16,
}

const CASES: [UpdateCase; 2] = [
    UpdateCase {
        service: "single",
        replicas: 1,
        order: "start-first",
        published: 8200,
    },
    UpdateCase {
        service: "triple",
        replicas: 3,
        order: "stop-first",
        published: 8210,
    },
];

pub(super) fn measure(testbed: &Testbed, length: RunLength, figures: &mut Figures) {
    let (updates, rate) = if length == RunLength::Full {
        (20, 2000)
    } else {
        (3, 500)
    };
    for case in &CASES {
        run_updates(testbed, case, (updates, rate), figures);
    }
}

fn run_updates(testbed: &Testbed, case: &UpdateCase, (updates, rate): (usize, u32), figures: &mut Figures) {
    let publish = format!(
        "{}:{}",
        Port::Http.offset_from(case.published),
        Port::Http.offset_from(SERVER_PORT)
    );
    let replicas = case.replicas.to_string();
    let flags = [
        "--publish",
        &publish,
        "--replicas",
        &replicas,
        "--update-order",
        case.order,
    ];
    let vip = testbed.serve(
        case.service,
        &[&flags[..], &["--update-monitor", "100ms"]].concat(),
        case.replicas,
    );
    for host in &testbed.swarm.hosts[..super::testbed::HOSTS] {
        wait_for("the port responds on every host", UPDATE_MAX, || {
            host.get(&host.address(), Port::Http.offset_from(case.published))
        });
    }
    let workload = Workload {
        service: case.service,
        vip: &vip,
        published: case.published,
        rate,
        timeout_ms: REQUEST_TIMEOUT_MS,
        internal_host: OTHER_HOST,
        excluded_host: None,
    };
    let cpu_before = CpuUsage::now();
    let mut traffic = Traffic::start(testbed, workload);
    pause(UPDATE_PAUSE);
    let mut events = Vec::with_capacity(updates);
    let started = now();
    for number in 1..=updates {
        if now() - started > UPDATES_MAX {
            eprintln!(
                "  {}: stopping after {} of {updates} updates, which took more than {UPDATES_MAX:?}",
                case.service,
                number - 1
            );
            break;
        }
        interrupt::check();
        traffic.assert_running();
        events.push(update(testbed, case.service, number));
        pause(UPDATE_PAUSE);
    }
    let outcome = traffic.finish();
    outcome.check(rate);
    let updates = events.len();
    // Every task must have responded: the original ones and those that each update created.
    assert_eq!(
        outcome.responders().len(),
        case.replicas * (updates + 1),
        "tasks that responded: {:?}",
        outcome.responders()
    );
    let name = |what| {
        format!(
            "{updates} updates at {rate}/s, {} replica{}, {}: {what}",
            case.replicas,
            if case.replicas == 1 { "" } else { "s" },
            case.order
        )
    };
    figures.add_without_baseline(name("failed"), "", outcome.failed(), "0");
    figures.add_without_baseline(name("slower than 0.9 s"), "", outcome.sum("slow"), "0");
    figures.add_without_baseline(
        name("queued at a task when it was signalled to stop"),
        "",
        outcome.sum("late"),
        "0",
    );
    let longest = events
        .iter()
        .map(|event| (event.finished - event.started).as_secs_f64())
        .fold(0.0, f64::max);
    eprintln!(
        "  {}: {:.0} requests, failures: {}; {:.0} SYN retransmissions; longest update {longest:.2} s; {}",
        case.service,
        outcome.sum("asked"),
        outcome.kinds(),
        outcome.sum("openings_repeated"),
        CpuUsage::since(cpu_before)
    );
    eprint!(
        "{}",
        FailureReport {
            failures: &outcome.failures,
            events: &events
        }
    );
    testbed.remove(case.service);
}

/// Performs one update and times it from the command until its status is `completed`.
fn update(testbed: &Testbed, service: &str, version: usize) -> Event {
    let before = status(testbed, service).unwrap_or_default();
    let update_started = now();
    let image = testbed.image(version);
    testbed
        .swarm
        .cli(
            0,
            &[
                "service",
                "update",
                "-d",
                "--no-resolve-image",
                "--image",
                image,
                service,
            ],
        )
        .ok();
    wait_for("the update completes", UPDATE_MAX, || {
        interrupt::check();
        let output = status(testbed, service)?;
        if output.starts_with("completed ") && output != before {
            Ok(())
        } else {
            Err(output)
        }
    });
    Event {
        started: update_started,
        finished: now(),
    }
}

/// Returns the update status as `STATE STARTED`. The start time distinguishes one update from the next.
fn status(testbed: &Testbed, service: &str) -> Result<String, String> {
    let format = "{{if .UpdateStatus}}{{.UpdateStatus.State}} {{.UpdateStatus.StartedAt}}{{end}}";
    let output = testbed
        .swarm
        .cli(0, &["service", "inspect", "--format", format, service]);
    if output.code == 0 {
        Ok(output.out.trim().to_owned())
    } else {
        Err(output.err)
    }
}
