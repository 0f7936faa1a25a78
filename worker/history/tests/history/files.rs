//! The store and the grid of a query.

use std::fs;
use std::path::Path;

use shoal_history::{Frame, Grid, Sample, Store, route_series, service_series};
use shoal_proto::model::HealthReport;

use crate::{START, service};

const DAY: u64 = 86_400;

fn frame(start: u64) -> Frame {
    let sample = Sample {
        restarts: 1,
        memory_peak: 100,
        memory_byte_seconds: 1500,
        ..Sample::default()
    };
    Frame {
        start,
        seconds: 15,
        series: [("web".to_owned(), sample)].into(),
    }
}

fn append(store: &mut Store, since: u64, seconds: u64) {
    for start in (since..since + seconds).step_by(15) {
        store.append(&frame(start)).unwrap();
    }
}

/// Counts the frames of a day from `since`, at each resolution.
fn counts(store: &Store, since: u64) -> [u64; 3] {
    [15, 60, 600].map(|step| {
        store
            .query(
                "web",
                Grid {
                    since,
                    step,
                    count: 360,
                },
            )
            .iter()
            .map(|sample| sample.restarts)
            .sum()
    })
}

fn bytes(directory: &Path) -> u64 {
    fs::read_dir(directory)
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum()
}

#[test]
fn the_newest_frame_is_in_every_resolution_through_restarts() {
    let directory = tempfile::tempdir().unwrap();
    for index in 0..130 {
        let mut store = Store::open(directory.path());
        assert_eq!(counts(&store, START), [index; 3]);
        store.append(&frame(START + index * 15)).unwrap();
        assert_eq!(counts(&store, START), [index + 1; 3]);
    }
}

#[test]
fn a_week_is_kept_in_files_that_stop_growing() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(directory.path());
    append(&mut store, START, 8 * DAY);
    let size = bytes(directory.path());
    append(&mut store, START + 8 * DAY, DAY + 630);
    assert!(bytes(directory.path()) <= size);
    let now = START + 9 * DAY + 630;
    for (age, step) in [
        (3600, 15),
        (4 * 3600, 60),
        (DAY, 300),
        (43 * 3600, 600),
        (7 * DAY, 1800),
        (30 * DAY, 1800),
    ] {
        let grid = Grid::covering(now - age, u64::MAX, now, 360);
        assert!(grid.is_valid() && grid.step == step, "{grid:?}");
        for sample in store.query("web", grid) {
            assert_eq!(
                (sample.memory_byte_seconds / sample.seconds, sample.memory_peak),
                (100, 100)
            );
        }
    }
    // A short range gets the finest step that is left of it.
    for (age, step) in [(12_600, 15), (12_615, 60), (42 * 3600, 60), (43 * 3600, 600)] {
        let grid = Grid::covering(now - age, now - age + 600, now, 360);
        assert!(
            grid.step == step && store.query("web", grid).iter().all(|sample| sample.seconds == step),
            "{grid:?}"
        );
    }
    assert_eq!(Grid::covering(now + DAY, u64::MAX, now, 360).count, 0);
}

#[test]
fn damage_and_steps_of_the_clock_lose_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    append(&mut Store::open(directory.path()), START, 150);
    let path = directory.path().join("15s.0");
    let mut text = fs::read(&path).unwrap();
    text[50] ^= 0x80;
    text.truncate(text.len() - 5);
    fs::write(&path, text).unwrap();
    fs::create_dir(directory.path().join("15s.3")).unwrap();
    let mut store = Store::open(directory.path());
    append(&mut store, START + 150, 15);
    assert_eq!(counts(&store, START)[0], 9);
    append(&mut store, START + 365 * DAY, 60);
    append(&mut store, START, 60);
    assert_eq!(counts(&store, START)[0], 13);
    assert_eq!(counts(&store, START)[2], 13);
}

#[test]
fn writing_resumes_after_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("history");
    fs::write(&path, "").unwrap();
    let mut store = Store::open(&path);
    store.append(&frame(START)).unwrap_err();
    fs::remove_file(&path).unwrap();
    append(&mut store, START + 15, 60);
    assert_eq!(counts(&store, START), [4, 5, 5]);
}

#[test]
fn a_service_includes_its_routes_and_a_route_belongs_to_one_service() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(directory.path());
    let names = [
        route_series(service(1), "http://a"),
        route_series(service(1), "http://b"),
        route_series(service(2), "http://a"),
    ];
    let series = names
        .iter()
        .cloned()
        .zip([1, 2, 4].map(|errors| Sample {
            errors,
            ..Sample::default()
        }))
        .collect();
    store
        .append(&Frame {
            start: START,
            seconds: 15,
            series,
        })
        .unwrap();
    let errors = |prefix: &str| {
        store.query(
            prefix,
            Grid {
                since: START,
                step: 15,
                count: 1,
            },
        )[0]
        .errors
    };
    assert_eq!(names.map(|name| errors(&name)), [1, 2, 4]);
    assert_eq!(
        [1, 2, 3].map(|number| errors(&service_series(service(number)))),
        [3, 4, 0]
    );
}

#[test]
fn a_task_that_leaves_a_lost_node_counts_once() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut lost, mut other] = directories.each_ref().map(|directory| Store::open(directory.path()));
    append(&mut lost, START, 30);
    other
        .append(&Frame {
            start: START,
            seconds: 30,
            ..Frame::default()
        })
        .unwrap();
    append(&mut other, START + 30, 30);
    let grid = Grid {
        since: START,
        step: 60,
        count: 1,
    };
    let mut sum = lost.query("web", grid)[0];
    sum.add(Sample::decode(&other.query("web", grid)[0].encode()));
    assert_eq!((sum.memory_byte_seconds / sum.seconds, sum.restarts), (100, 4));
}

#[test]
fn the_saved_report_lasts_as_long_as_the_frames_are_recent() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(directory.path());
    assert_eq!(store.saved_report(START), None);
    let report = HealthReport {
        proxy_error: Some("port 80 is in use".into()),
        ..HealthReport::default()
    };
    store.save_report(&report).unwrap();
    append(&mut store, START, 15);
    let store = Store::open(directory.path());
    assert_eq!(
        [60, DAY].map(|age| store.saved_report(START + age)),
        [Some(report), Some(HealthReport::default())]
    );
}

/// Other releases read this text, so it must never change.
#[test]
fn the_format_is_stable() {
    let sample = Sample {
        seconds: 15,
        memory_peak: 2,
        memory_limit: 3,
        disk_used: 4,
        disk_total: 5,
        memory_byte_seconds: 6,
        cpu_micros: 7,
        block_read: 8,
        block_written: 9,
        cpu_periods: 10,
        throttled_periods: 11,
        restarts: 12,
        oom_kills: 13,
        errors: 14,
        latency_micros: 1,
        latencies: [0, 90, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    };
    let directory = tempfile::tempdir().unwrap();
    fs::write(
        directory.path().join("15s.0"),
        "\n911b10db 1728000000 15  000003ewfdnc/93444ffc:,2,3,4,5,6,7,8,9,10,11,12,13,14,1,,90,10\n",
    )
    .unwrap();
    let grid = Grid {
        since: START,
        step: 15,
        count: 1,
    };
    assert_eq!(
        Store::open(directory.path()).query(&route_series(service(1), "http://a"), grid),
        [sample]
    );
    assert_eq!(sample.encode(), "15,2,3,4,5,6,7,8,9,10,11,12,13,14,1,,90,10");
    let bounds = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];
    assert_eq!(
        [sample, Sample::default()].map(|sample| sample.latency_p95(bounds)),
        [7.5, 0.0]
    );
}
