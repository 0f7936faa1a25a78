//! Benchmarks virtual IPs with both backends. Run them manually, as root, on an idle machine:
//! `cargo test -p shoal-network --release tests::vip_measure -- --ignored --nocapture --test-threads 1`.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::libc;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::socket::{setsockopt, sockopt};
use shoal_proto::model::{Cidr, Id, NetworkId};

use super::fabric::{Fabric, TestHost, within};
use crate::{
    Attachment, AttachmentNetwork, EndpointRequest, Mechanism, NetworkConfig, NetworkKind, NetworkPlanInput, Networks,
    VirtualService,
};

const BOTH: [Mechanism; 2] = [Mechanism::Ebpf, Mechanism::Nftables];
const NAMESPACES: u16 = 200;
const SERVICES: u16 = 1000;
/// Tasks are replaced for this long, which includes two periodic verifications.
const REPLACING: Duration = Duration::from_secs(11);
/// Each figure is the median of this many interleaved rounds.
const ROUNDS: usize = 9;

fn overlay() -> NetworkId {
    NetworkId::from_random(91)
}

fn address(block: u8, number: u16) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    IpAddr::from([10, 91, block + high, low])
}

fn vip(number: u16) -> IpAddr {
    address(128, number)
}

async fn start(host: &TestHost, vip_translation: Mechanism) -> Networks {
    let config = NetworkConfig {
        vip_translation,
        ..host.config()
    };
    let networks = host.start_swarm(config);
    let spec = NetworkPlanInput {
        id: overlay(),
        vni: 4191,
        data_path_port: 4789,
        subnet: "10.91.0.0/16".parse().unwrap(),
        extra_subnets: Vec::new(),
        encrypted: false,
        kind: NetworkKind::Overlay,
        mtu: None,
        node_address: None,
    };
    networks.ensure_network(spec).await.unwrap();
    networks
}

async fn endpoint(networks: &Networks, number: u16) -> std::path::PathBuf {
    let container_id = format!("c{number}");
    let address = Some(Cidr {
        address: address(0, number),
        prefix: 16,
    });
    let attachments = vec![Attachment::plain(AttachmentNetwork::Overlay(overlay()), address)];
    let request = EndpointRequest {
        container_id,
        attachments,
        host_ports: Vec::new(),
        ..EndpointRequest::default()
    };
    networks.create_endpoint(request).await.unwrap().netns_path
}

fn services() -> Vec<VirtualService> {
    let tasks = |service: u16| (0..10).map(move |task| address(16, 10 * service + task)).collect();
    (1..=SERVICES)
        .map(|service| VirtualService {
            network: overlay(),
            address: vip(service),
            tasks: tasks(service),
        })
        .collect()
}

#[tokio::test]
#[ignore = "prints figures"]
async fn a_change_in_every_namespace() {
    for mechanism in BOTH {
        let fabric = Fabric::new(1);
        let networks = start(&fabric.hosts[0], mechanism).await;
        for number in 1..=NAMESPACES {
            endpoint(&networks, number).await;
        }
        let before = memory_kib();
        let begin = Instant::now();
        let busy = cpu_time();
        for number in 1..=NAMESPACES {
            networks.open_resolver(&format!("c{number}")).await.unwrap();
        }
        let opening = (
            begin.elapsed() / u32::from(NAMESPACES),
            (cpu_time() - busy) / u32::from(NAMESPACES),
        );
        let mut desired = services();
        let begin = Instant::now();
        let busy = cpu_time();
        networks.set_services(Vec::new(), desired.clone()).await.unwrap();
        let filling = (begin.elapsed(), cpu_time() - busy);
        // tidy: allow sleep-in-test: the kernel frees memory asynchronously and sends no notification.
        std::thread::sleep(Duration::from_secs(2));
        let memory = memory_kib().saturating_sub(before);
        // After a new interface, the next verification is a full one.
        endpoint(&networks, NAMESPACES + 1).await;
        let mut worst = Duration::ZERO;
        let mut changes = 0_u16;
        let replacing = Instant::now();
        let busy = cpu_time();
        while replacing.elapsed() < REPLACING {
            let begin = Instant::now();
            // As in a rolling update, the old task leaves before the new one joins.
            desired[7].tasks.remove(0);
            networks.set_services(Vec::new(), desired.clone()).await.unwrap();
            desired[7].tasks.push(address(64, changes % 1000 + 1));
            networks.set_services(Vec::new(), desired.clone()).await.unwrap();
            worst = worst.max(begin.elapsed());
            changes += 1;
        }
        let mean = replacing.elapsed() / u32::from(changes);
        let busy = (cpu_time() - busy) / u32::from(changes);
        println!("{mechanism:?}: {SERVICES} services x 10 tasks in {NAMESPACES} namespaces");
        println!("  one namespace opened: {:?}, {:?} CPU", opening.0, opening.1);
        println!(
            "  all services set at once: {:?}, {:?} CPU; {memory} KiB in total",
            filling.0, filling.1
        );
        println!("  one task replaced: {mean:?} mean, {worst:?} worst of {changes}");
        println!(
            "  CPU for that: {busy:?}, {:?} per namespace",
            busy / u32::from(NAMESPACES)
        );
        let read_start = Instant::now();
        let read = networks.programmed_vips().await.unwrap();
        assert!(read.values().all(|vips| vips.len() == usize::from(SERVICES)));
        println!("  read back of all: {:?}", read_start.elapsed());
        networks.teardown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "prints figures"]
async fn speed_via_vip_and_direct() {
    for mechanism in BOTH {
        let fabric = Fabric::new(1);
        let networks = start(&fabric.hosts[0], mechanism).await;
        let client = endpoint(&networks, 1).await;
        let task = endpoint(&networks, 2).await;
        networks.open_resolver("c1").await.unwrap();
        let mut desired = services();
        desired[0].tasks = vec![address(0, 2)];
        networks.set_services(Vec::new(), desired).await.unwrap();
        serve(&task);
        let direct = address(0, 2);
        let by_vip = vip(1);
        println!("{mechanism:?}: via virtual IP against direct, medians of {ROUNDS}");
        compare(
            "connections per second",
            || connections(&client, direct),
            || connections(&client, by_vip),
        );
        compare(
            "UDP round trips per second",
            || datagrams(&client, direct),
            || datagrams(&client, by_vip),
        );
        compare(
            "MB per second",
            || throughput(&client, direct),
            || throughput(&client, by_vip),
        );
        networks.teardown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "prints figures"]
async fn cost_for_host_sockets() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    let to = SocketAddr::from(([127, 0, 0, 1], 9));
    let cost = || {
        within(&host.namespace, || {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            let begin = Instant::now();
            (0..200_000).for_each(|_| socket.connect(to).unwrap());
            begin.elapsed().as_secs_f64() / 200_000.0 * 1e9
        })
    };
    let without = median((0..ROUNDS).map(|_| cost()));
    let networks = start(host, Mechanism::Ebpf).await;
    let with = median((0..ROUNDS).map(|_| cost()));
    println!("connect() on a host UDP socket: {without:.0} ns without eBPF, {with:.0} ns with");
    networks.teardown().await.unwrap();
}

fn compare(what: &str, mut direct: impl FnMut() -> f64, mut by_vip: impl FnMut() -> f64) {
    let mut one = Vec::new();
    let mut other = Vec::new();
    for _ in 0..ROUNDS {
        one.push(direct());
        other.push(by_vip());
    }
    let one = median(one);
    let other = median(other);
    println!("  {what}: {other:.0} against {one:.0}, {:.3}", other / one);
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Port 80 accepts and closes, port 81 discards what it reads, and port 82 echoes datagrams.
fn serve(task: &Path) {
    within(task, || {
        let closing = TcpListener::bind("0.0.0.0:80").unwrap();
        std::thread::spawn(move || closing.incoming().for_each(drop));
        let reading = TcpListener::bind("0.0.0.0:81").unwrap();
        std::thread::spawn(move || {
            for stream in reading.incoming() {
                let Ok(mut stream) = stream else { return };
                std::thread::spawn(move || {
                    let mut buffer = vec![0; 256 << 10];
                    while stream.read(&mut buffer).is_ok_and(|length| length > 0) {}
                });
            }
        });
        let answering = UdpSocket::bind("0.0.0.0:82").unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 100];
            while let Ok((length, client)) = answering.recv_from(&mut buffer) {
                drop(answering.send_to(&buffer[..length], client));
            }
        });
    });
}

fn connections(client: &Path, to: IpAddr) -> f64 {
    const COUNT: u32 = 4000;
    within(client, || {
        let begin = Instant::now();
        for _ in 0..COUNT {
            let stream = TcpStream::connect((to, 80)).unwrap();
            // Close with a reset, or the ephemeral ports would run out.
            let at_once = libc::linger {
                l_onoff: 1,
                l_linger: 0,
            };
            setsockopt(&stream.as_fd(), sockopt::Linger, &at_once).unwrap();
        }
        f64::from(COUNT) / begin.elapsed().as_secs_f64()
    })
}

fn datagrams(client: &Path, to: IpAddr) -> f64 {
    const COUNT: u32 = 20_000;
    within(client, || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        let begin = Instant::now();
        for _ in 0..COUNT {
            socket.send_to(b"?", (to, 82)).unwrap();
            assert_eq!(socket.recv_from(&mut [0; 100]).unwrap().1.ip(), to);
        }
        f64::from(COUNT) / begin.elapsed().as_secs_f64()
    })
}

fn throughput(client: &Path, to: IpAddr) -> f64 {
    within(client, || {
        let mut stream = TcpStream::connect((to, 81)).unwrap();
        let buffer = vec![0; 256 << 10];
        let begin = Instant::now();
        let mut sent = 0;
        while begin.elapsed() < Duration::from_millis(700) {
            stream.write_all(&buffer).unwrap();
            sent += buffer.len();
        }
        sent as f64 / 1e6 / begin.elapsed().as_secs_f64()
    })
}

/// Returns this process's user and system CPU time.
fn cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    let [user, system] = [usage.user_time(), usage.system_time()]
        .map(|time| Duration::from_micros((time.tv_sec() * 1_000_000 + time.tv_usec()) as u64));
    user + system
}

/// Returns the kernel's memory plus this process's. The kernel figure is machine-wide, so nothing else may run.
fn memory_kib() -> u64 {
    let sum_fields = |file: &str, keys: &[&str]| -> u64 {
        let text = fs::read_to_string(file).unwrap();
        let number = |line: &str| {
            line.split_whitespace()
                .nth(1)
                .and_then(|number| number.parse::<u64>().ok())
        };
        let wanted = text.lines().filter(|line| keys.iter().any(|key| line.starts_with(key)));
        wanted.filter_map(number).sum()
    };
    sum_fields("/proc/meminfo", &["SUnreclaim:", "Percpu:", "VmallocUsed:"])
        + sum_fields("/proc/self/status", &["RssAnon:"])
}
