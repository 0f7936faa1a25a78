//! The time until five nodes run an image that none of them has, from a registry behind a slow link.

use std::fs::{self, File};
use std::io::{self, Read};
use std::time::Instant;

use shoal_cluster_tests::{Client, Engine, Swarm, run};

use crate::measurement::{Measurement, WAIT_TIMEOUT, wait_containers};
use crate::table::Row;

pub(crate) const IMAGE_FAN_OUT: Measurement = Measurement {
    name: "image-fan-out",
    run: measure,
};

const READY: Row = Row {
    name: "five nodes start a 100 MB image, registry at 100 Mbit/s",
    unit: "s",
    target: "2 times faster",
};
const DOWNLOADS: Row = Row {
    name: "downloads of each layer from the registry",
    unit: "",
    target: "at most 2",
};

const NODES: usize = 5;
const LAYERS: [&str; 2] = ["a", "b"];
/// The content is random, so this is also a layer's size on the wire.
const LAYER_BYTES: u64 = 50_000_000;

fn measure(engine: Engine) -> Vec<(Row, f64)> {
    let swarm = Swarm::with_engine(engine, Client::Docker, 1, NODES - 1);
    let registry = swarm.start_registry();
    let image = format!("{}/large:1", swarm.registry());
    let id = publish(&swarm, &registry.push_idle("idle", "1"), &image);
    let shaping = "qdisc add dev eth0 root tbf rate 100mbit burst 256k limit 2mb";
    run(
        swarm.lan.command(NODES + 1, "tc").args(shaping.split(' ')),
        WAIT_TIMEOUT,
    )
    .ok();
    let started = Instant::now();
    swarm.cli_ok(&format!(
        "service create -d --name large --mode global --network host {image}"
    ));
    for host in &swarm.hosts {
        wait_containers(host, 1);
    }
    let ready = started.elapsed().as_secs_f64();
    let downloads = registry
        .blob_downloads("large")
        .iter()
        .filter(|digest| **digest != id)
        .count();
    // The base image has one layer.
    vec![
        (READY, ready),
        (DOWNLOADS, downloads as f64 / (LAYERS.len() + 1) as f64),
    ]
}

/// Builds the image on the first node, pushes it and removes it again. Returns its ID.
fn publish(swarm: &Swarm, base: &str, image: &str) -> String {
    let context = swarm.directory().join("context");
    let steps = LAYERS.map(|layer| format!("COPY {layer} /\n")).concat();
    let write = || -> io::Result<()> {
        fs::create_dir(&context)?;
        for layer in LAYERS {
            io::copy(
                &mut File::open("/dev/urandom")?.take(LAYER_BYTES),
                &mut File::create(context.join(layer))?,
            )?;
        }
        fs::write(context.join("Dockerfile"), format!("FROM {base}\n{steps}"))
    };
    write().expect("failed to write the context");
    let mut build = swarm.hosts[0].client_command(Client::Docker);
    run(
        build
            .env("DOCKER_BUILDKIT", "0")
            .args(["build", "--tag", image])
            .arg(&context),
        WAIT_TIMEOUT,
    )
    .ok();
    swarm.cli_ok(&format!("push {image}"));
    let id = swarm.cli_ok(&format!("image inspect --format {{{{.Id}}}} {image}"));
    swarm.cli_ok("system prune --all --force");
    swarm.cli_ok("builder prune --all --force");
    assert_eq!(
        swarm.cli_ok("images --all --quiet"),
        "",
        "the first node must download the image too"
    );
    id
}
