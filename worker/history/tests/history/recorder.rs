//! Frames and health reports from readings of counters.

use std::time::Duration;

use shoal_fs::disk::space::Disk;
use shoal_history::{
    ContainerReading, Frame, NODE_SERIES, ProxyReading, Reading, Recorder, RouteReading, Sample, route_series,
    service_series,
};
use shoal_proto::model::{ConnectFault, FailureSummary, HealthReport, Timestamp, Workload};

use crate::{START, service};

const GIB: u64 = 1 << 30;

/// A host with one task of a service that has one route.
struct TestHost {
    recorder: Recorder,
    reading: Reading,
    task: ContainerReading,
    route: RouteReading,
}

impl TestHost {
    fn new() -> Self {
        let disk = Disk {
            path: "/data".into(),
            bytes: 100 * GIB,
            available_bytes: 50 * GIB,
            ..Disk::default()
        };
        let totals = Sample {
            cpu_micros: 1_000_000,
            memory_peak: 50,
            memory_limit: 100,
            ..Sample::default()
        };
        let workload = Workload::Service(service(1));
        let mut host = Self {
            recorder: Recorder::new(None),
            reading: Reading {
                at: Timestamp(0) + Duration::from_secs(START),
                elapsed: Duration::from_secs(15),
                disks: vec![disk],
                ..Reading::default()
            },
            task: ContainerReading {
                id: "a".into(),
                workload,
                started_at: Timestamp(0),
                totals,
            },
            route: RouteReading {
                service: service(1),
                service_name: "web".into(),
                url: "http://a".into(),
                connect_fault: None,
                failures: FailureSummary::default(),
                rate_limited: 0,
                lost_pages: 0,
                refused: 0,
                totals: Sample::default(),
            },
        };
        assert_eq!(host.read(), None);
        host
    }

    fn read(&mut self) -> Option<Frame> {
        let served = (self.route.totals.requests() > 0).then(|| self.route.clone());
        let mut reading = Reading {
            proxy: ProxyReading::Routes(Vec::from_iter(served)),
            ..self.reading.clone()
        };
        reading.containers.push(self.task.clone());
        self.recorder.record(&reading)
    }

    fn tick(&mut self) -> Frame {
        self.reading.at = self.reading.at + self.reading.elapsed;
        self.read().unwrap()
    }

    /// Returns the report after `samples`, before each of which it calls `change`.
    fn run(&mut self, samples: usize, change: impl Fn(&mut Self)) -> HealthReport {
        for _ in 0..samples {
            change(self);
            self.tick();
        }
        self.recorder.report().clone()
    }

    fn serve(&mut self, requests: u64, errors: u64) {
        self.route.totals.latencies[0] += requests;
        self.route.totals.errors += errors;
    }

    fn restart_daemon(&mut self) {
        self.recorder = Recorder::new(Some(self.recorder.report().clone()));
        assert_eq!(self.read(), None);
    }
}

#[test]
fn counters_count_once_through_new_tasks_daemons_and_proxies() {
    let mut host = TestHost::new();
    let requests = |frame: Frame| {
        frame
            .series
            .get(&route_series(service(1), "http://a"))
            .map(Sample::requests)
    };
    host.task.totals.cpu_micros += 5;
    let totals = Sample {
        cpu_micros: 2,
        memory_peak: 70,
        ..Sample::default()
    };
    let started_at = host.reading.at + Duration::from_secs(1);
    host.reading.containers.push(ContainerReading {
        id: "b".into(),
        started_at,
        totals,
        ..host.task.clone()
    });
    host.serve(10, 0);
    let frame = host.tick();
    let sum = frame.series[&service_series(service(1))];
    assert_eq!((frame.start, frame.seconds), (START, 15));
    assert_eq!(
        (sum.cpu_micros, sum.memory_byte_seconds, sum.memory_peak),
        (7, 120 * 15, 70)
    );
    assert_eq!(frame.series[NODE_SERIES].disk_used, 50 * GIB);
    assert_eq!(requests(frame), Some(10));
    host.restart_daemon();
    let frame = host.tick();
    assert_eq!(frame.series[&service_series(service(1))].cpu_micros, 0);
    assert_eq!(requests(frame), None);
    host.route.totals.latencies[0] = 3;
    assert_eq!(requests(host.tick()), Some(3));
}

#[test]
fn kills_count_once_and_are_reported_for_half_an_hour() {
    let mut host = TestHost::new();
    let kills = |frame: Frame| frame.series[NODE_SERIES].oom_kills;
    // No reading has seen this service.
    host.recorder
        .count_kills(&Workload::Service(service(2)), 1, 64, host.reading.at);
    host.recorder.count_restart(service(2));
    assert_eq!(host.recorder.report().out_of_memory[0].limit, 64);
    let sample = host.tick().series[&service_series(service(2))];
    assert_eq!((sample.oom_kills, sample.restarts, sample.memory_peak), (1, 1, 64));

    host.task.totals.oom_kills += 1;
    host.recorder.count_kills(&host.task.workload, 1, 100, host.reading.at);
    assert_eq!(kills(host.tick()), 1);
    host.task.totals.memory_limit = 0;
    host.task.totals.oom_kills += 2;
    assert_eq!(kills(host.tick()), 2);
    host.restart_daemon();
    assert_eq!(
        Vec::from_iter(host.run(119, |_| ()).out_of_memory.iter().map(|kills| kills.count)),
        [3]
    );
    assert_eq!(host.run(1, |_| ()), HealthReport::default());
}

#[test]
fn memory_and_throttling_have_hysteresis_and_steady_figures() {
    let mut host = TestHost::new();
    let mut near_limit = |used| {
        host.run(1, |host| host.task.totals.memory_peak = used)
            .near_memory_limit
            .first()
            .map(|entry| entry.1)
    };
    assert_eq!(
        [90, 92, 95, 86, 84].map(&mut near_limit),
        [None, Some(92), Some(92), Some(92), None]
    );
    let mut throttled = |percent| {
        let report = host.run(20, |host| {
            host.task.totals.cpu_periods += 100;
            host.task.totals.throttled_periods += percent;
        });
        !report.throttled.is_empty()
    };
    assert_eq!([25, 30, 21, 19].map(&mut throttled), [false, true, true, false]);
}

#[test]
fn a_failing_route_says_whether_its_task_refuses_connections() {
    let mut host = TestHost::new();
    for fault in [Some(ConnectFault::Refused), None] {
        host.route.connect_fault = fault;
        let report = host.run(3, |host| host.serve(1, 1));
        assert_eq!(report.failing_routes[0].connect_fault, fault);
    }
}

#[test]
fn a_route_needs_several_errors_and_a_restart_does_not_clear_it() {
    let mut host = TestHost::new();
    assert_eq!(host.run(2, |host| host.serve(1, 1)), HealthReport::default());
    host.run(1, |host| host.serve(1, 1));
    let failing = host.run(2, |_| ());
    assert_eq!(failing.failing_routes[0].error_percent, 100);
    host.restart_daemon();
    assert_eq!(host.run(5, |_| ()), failing);
    // An upgrade replaces the proxy.
    host.route.totals = Sample::default();
    assert_eq!(host.run(6, |_| ()), failing);
    assert_eq!(host.run(1, |_| ()), HealthReport::default());
    assert_eq!(host.run(40, |host| host.serve(100, 5)), HealthReport::default());
}

#[test]
fn a_route_is_down_only_while_its_failures_go_on() {
    let mut host = TestHost::new();
    // Each row has a number of samples, the requests and errors of each, and the result.
    for (samples, requests, errors, is_down) in [
        (5, 9, 9, false),
        (1, 9, 9, true),
        (4, 0, 0, false),
        (1, 1, 1, true),
        (1, 9, 0, false),
        (20, 10, 5, false),
        (2, 10, 10, true),
    ] {
        let report = host.run(samples, |host| host.serve(requests, errors));
        assert_eq!(report.failing_routes[0].is_down, is_down);
    }
}

#[test]
fn a_route_recovers_soon_after_a_restart() {
    for failing_samples in [0, 2] {
        let mut host = TestHost::new();
        assert_eq!(host.run(14, |host| host.serve(9, 4)).failing_routes.len(), 1);
        host.restart_daemon();
        assert_eq!(host.run(1, |_| ()).failing_routes.len(), 1);
        for _ in 0..failing_samples {
            assert_eq!(host.run(1, |host| host.serve(9, 4)).failing_routes.len(), 1);
        }
        assert_eq!(host.run(2, |host| host.serve(9, 0)), HealthReport::default());
    }
}

#[test]
fn lost_pages_are_reported_from_a_small_share_of_the_requests() {
    let mut host = TestHost::new();
    let serve = |lost: u64| {
        move |host: &mut TestHost| {
            host.serve(100, 0);
            host.route.lost_pages += lost;
        }
    };
    assert_eq!(host.run(14, serve(2)), HealthReport::default());
    let report = host.run(14, serve(20));
    assert!(matches!(&report.routes_with_lost_pages[..], [(url, 6..)] if url == "http://a"));
    assert_eq!(report.failing_routes, []);
    assert_eq!(host.run(14, serve(0)), HealthReport::default());
}

#[test]
fn a_path_that_refuses_everyone_makes_its_route_fail() {
    let mut host = TestHost::new();
    let report = host.run(3, |host| {
        host.serve(10, 0);
        host.route.refused += 2;
    });
    assert_eq!(report.failing_routes[0].error_percent, 20);
}

#[test]
fn a_rate_limit_is_reported_only_while_it_refuses_most_requests() {
    let mut host = TestHost::new();
    let serve = |refused: u64| {
        move |host: &mut TestHost| {
            host.serve(10, 0);
            host.route.rate_limited += refused;
        }
    };
    assert_eq!(host.run(14, serve(4)), HealthReport::default());
    let limited = host.run(14, serve(10));
    assert!(matches!(&limited.rate_limited_routes[..], [(url, 90..)] if url == "http://a"));
    assert_eq!(limited.failing_routes, []);
    host.restart_daemon();
    assert_eq!(host.run(3, serve(10)), limited);
    assert_eq!(host.run(2, serve(0)), HealthReport::default());
}

#[test]
fn a_short_outage_is_not_reported_after_its_end() {
    let mut host = TestHost::new();
    assert_eq!(host.run(2, |host| host.serve(9, 9)).failing_routes.len(), 1);
    assert_eq!(host.run(2, |host| host.serve(9, 0)), HealthReport::default());
}

#[test]
fn a_repaired_route_is_cleared_soon_but_scattered_errors_are_not() {
    for (errors, is_cleared) in [(9, true), (2, false)] {
        let mut host = TestHost::new();
        assert_eq!(host.run(14, |host| host.serve(9, errors)).failing_routes.len(), 1);
        let report = host.run(2, |host| host.serve(9, 0));
        assert_eq!(report.failing_routes.is_empty(), is_cleared);
    }
}

#[test]
fn errors_of_some_requests_are_cleared_once_their_pause_is_no_chance() {
    for failing_samples in [1, 14] {
        let mut host = TestHost::new();
        host.run(14, |host| host.serve(2, 0));
        let failing = host.run(failing_samples, |host| host.serve(9, 3));
        assert_eq!(failing.failing_routes.len(), 1);
        assert_eq!(host.run(2, |host| host.serve(6, 0)).failing_routes.len(), 1);
        assert_eq!(host.run(1, |host| host.serve(6, 0)).failing_routes, []);
    }
}

#[test]
fn errors_are_ongoing_for_two_samples() {
    let mut host = TestHost::new();
    host.run(1, |host| host.serve(5, 5));
    for is_ongoing in [true, false] {
        let report = host.run(1, |host| host.serve(0, 0));
        assert_eq!(report.failing_routes[0].is_ongoing, is_ongoing);
    }
}

#[test]
fn errors_that_come_in_bursts_are_reported_without_a_gap_until_they_end() {
    let mut host = TestHost::new();
    let mut after_burst = |quiet_samples| {
        host.run(1, |host| host.serve(8, 8));
        let report = host.run(quiet_samples, |host| host.serve(8, 0));
        report.failing_routes.len()
    };
    assert_eq!([14, 7, 7, 7, 7].map(&mut after_burst), [0, 0, 0, 1, 1]);
    assert_eq!([14, 7].map(&mut after_burst), [0, 0]);
}

#[test]
fn a_disk_is_reported_if_it_will_be_full_within_a_day_or_is_nearly_full() {
    let mut host = TestHost::new();
    host.reading.disks[0].available_bytes = 20 * GIB;
    assert_eq!(
        host.run(1440, |host| host.reading.disks[0].available_bytes -= GIB / 2400),
        HealthReport::default()
    );
    let fill = |host: &mut TestHost| host.reading.disks[0].available_bytes -= GIB / 240;
    let filling = host.run(1440, fill);
    assert!(
        filling.filling_disks[0]
            .hours_left
            .is_some_and(|hours| (13..20).contains(&hours)),
        "{filling:?}"
    );
    host.restart_daemon();
    assert_eq!(host.run(100, |_| ()), filling);
    assert_eq!(host.run(40, |_| ()), HealthReport::default());
    let mut host = TestHost::new();
    let low = host.run(1, |host| host.reading.disks[0].available_bytes = 9 * GIB);
    assert_eq!(
        (low.filling_disks[0].used_percent, low.filling_disks[0].hours_left),
        (91, None)
    );
}
