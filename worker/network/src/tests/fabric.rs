//! Test hosts, clients and tasks. Everything is cleaned up on drop.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns};
use shoal_proto::model::{Cidr, Id, Listening, NetworkId, NodeId, PortProtocol, ServiceId, TaskId};

use crate::ebpf::remove_programs;
use crate::{
    Attachment, AttachmentNetwork, Backend, Endpoint, EndpointRequest, NetworkActor, NetworkConfig, NetworkKind,
    NetworkPlanInput, Networks, Peer, PublishedPort, PublishedService, SwarmConfig,
};

static NEXT: AtomicU32 = AtomicU32::new(0);

/// Hosts joined by a switch: host n has 192.168.77.n.
pub(super) struct Fabric {
    label: String,
    pub(super) hosts: Vec<TestHost>,
}

/// A simulated host: a namespace attached to the switch.
pub(super) struct TestHost {
    pub(super) number: u8,
    pub(super) namespace: PathBuf,
    pub(super) exec_root: PathBuf,
}

/// The VNI of the test ingress network.
pub(super) const VNI: u32 = 4096;

pub(super) fn ingress() -> NetworkId {
    NetworkId::from_random(1)
}

pub(super) fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(
        output.status.success(),
        "ip {arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

impl Fabric {
    pub(super) fn new(count: u8) -> Self {
        let label = format!("st{}x{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let switch = format!("{label}-sw");
        ip(&format!("netns add {switch}"));
        ip(&format!("-n {switch} link add sw type bridge"));
        ip(&format!("-n {switch} link set sw up"));
        let hosts = (1..=count).map(|number| TestHost::new(&label, number)).collect();
        Self { label, hosts }
    }

    /// Sets the MTU of a host's switch port. Larger packets are dropped silently.
    pub(super) fn set_port_mtu(&self, host: &TestHost, bytes: u32) {
        ip(&format!("-n {}-sw link set p{} mtu {bytes}", self.label, host.number));
    }
}

impl Drop for Fabric {
    fn drop(&mut self) {
        for host in &self.hosts {
            for directory in [host.exec_root.clone(), host.exec_root.join("local")] {
                for file in fs::read_dir(directory.join("netns")).into_iter().flatten().flatten() {
                    while umount2(&file.path(), MntFlags::MNT_DETACH).is_ok() {}
                }
                drop(remove_programs(&directory));
            }
            drop(fs::remove_dir_all(&host.exec_root));
            drop(
                Command::new("ip")
                    .args(["netns", "del", &format!("{}-{}", self.label, host.number)])
                    .output(),
            );
        }
        drop(
            Command::new("ip")
                .args(["netns", "del", &format!("{}-sw", self.label)])
                .output(),
        );
    }
}

impl TestHost {
    fn new(label: &str, number: u8) -> Self {
        let name = format!("{label}-{number}");
        ip(&format!("netns add {name}"));
        ip(&format!("-n {name} link set lo up"));
        ip(&format!(
            "-n {label}-sw link add p{number} type veth peer name up0 netns {name}"
        ));
        ip(&format!("-n {label}-sw link set p{number} master sw up"));
        ip(&format!("-n {name} addr add 192.168.77.{number}/24 dev up0"));
        // Disable DAD, which would still be running while tests compare the host's state.
        within(&Path::new("/run/netns").join(&name), || {
            fs::write("/proc/sys/net/ipv6/conf/up0/accept_dad", "0").unwrap();
        });
        ip(&format!("-n {name} addr add fd77::{number}/64 dev up0"));
        ip(&format!("-n {name} link set up0 up"));
        let exec_root = std::env::temp_dir().join(&name);
        let host = Self {
            number,
            namespace: Path::new("/run/netns").join(&name),
            exec_root,
        };
        // Interfaces gain extra addresses when forwarding is enabled, so enable it from the start.
        host.set("ipv6/conf/all/forwarding", "1");
        // A new namespace inherits this from the machine.
        host.set("ipv4/ip_forward", "0");
        // Even-numbered hosts pass bridged frames through iptables, as hosts that run Docker do.
        assert!(
            Path::new("/proc/sys/net/bridge").exists(),
            "these tests need br_netfilter: run `modprobe br_netfilter`"
        );
        host.set(
            "bridge/bridge-nf-call-iptables",
            if number.is_multiple_of(2) { "1" } else { "0" },
        );
        host
    }

    pub(super) fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(192, 168, 77, self.number)
    }

    pub(super) fn address6(&self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, u16::from(self.number))
    }

    /// The host's address on the ingress network.
    pub(super) fn node_address(&self) -> IpAddr {
        IpAddr::from([10, 0, 0, self.number])
    }

    pub(super) fn config(&self) -> NetworkConfig {
        NetworkConfig::new(self.exec_root.clone())
    }

    pub(super) fn swarm_config(&self, config: &NetworkConfig) -> SwarmConfig {
        SwarmConfig {
            node_id: NodeId::from_random(u128::from(self.number)),
            data_path_addr: self.address().into(),
            tunnel_keys: config.exec_root.join("tunnel.keys"),
            ..SwarmConfig::default()
        }
    }

    /// Starts a network actor on this host and calls `open` on it.
    pub(super) fn start_actor<T: Send>(
        &self,
        config: NetworkConfig,
        open: impl AsyncFnOnce(NetworkActor) -> T + Send,
    ) -> T {
        within(&self.namespace, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(open(NetworkActor::start(config).unwrap()))
        })
    }

    pub(super) fn start_swarm(&self, config: NetworkConfig) -> Networks {
        let swarm = self.swarm_config(&config);
        self.start_actor(config, async |actor| actor.open_swarm(swarm, Vec::new()).await.unwrap())
    }

    pub(super) fn start_local(&self, config: NetworkConfig) -> Networks {
        self.start_actor(config, async |actor| actor.open_local(Vec::new()).await.unwrap())
    }

    pub(super) fn start(&self) -> Networks {
        self.start_swarm(self.config())
    }

    pub(super) async fn start_with_ingress(&self) -> Networks {
        let networks = self.start();
        networks.ensure_network(self.ingress_spec()).await.unwrap();
        networks
    }

    pub(super) fn ingress_spec(&self) -> NetworkPlanInput {
        NetworkPlanInput {
            id: ingress(),
            vni: VNI,
            data_path_port: 4789,
            encrypted: false,
            subnet: "10.0.0.0/24".parse().unwrap(),
            extra_subnets: vec!["fd00::/64".parse().unwrap()],
            kind: NetworkKind::Ingress,
            mtu: None,
            node_address: Some(self.node_address()),
        }
    }

    pub(super) fn peer(&self, tasks: &[IpAddr]) -> Peer {
        Peer {
            host: self.address().into(),
            addresses: [&[self.node_address()][..], tasks].concat(),
            own: Some(self.node_address()),
            tunnel: None,
        }
    }

    pub(super) fn nft(&self) -> String {
        self.run_nft("list ruleset")
    }

    pub(super) fn run_nft(&self, command: &str) -> String {
        let output = within(&self.namespace, || Command::new("nft").arg(command).output().unwrap());
        assert!(
            output.status.success(),
            "nft {command}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Writes a sysctl under `/proc/sys/net`.
    pub(super) fn set(&self, setting: &str, value: &str) {
        let path = Path::new("/proc/sys/net").join(setting);
        within(&self.namespace, || fs::write(&path, value))
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    pub(super) fn ip(&self, arguments: &str) -> String {
        ip(&format!(
            "-n {} {arguments}",
            self.namespace.file_name().unwrap().to_str().unwrap()
        ))
    }
}

/// Runs `work` in a thread of a network namespace.
pub(super) fn within<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let file = File::open(namespace).unwrap();
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            setns(file, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

pub(super) fn task_address(number: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, number])
}

pub(super) fn task_request(number: u8) -> EndpointRequest {
    let ingress_address = Cidr {
        address: task_address(number),
        prefix: 24,
    };
    EndpointRequest {
        container_id: format!("task{number}"),
        attachments: vec![
            Attachment::plain(AttachmentNetwork::Bridge, None),
            Attachment::plain(AttachmentNetwork::Overlay(ingress()), Some(ingress_address)),
        ],
        host_ports: Vec::new(),
        ..EndpointRequest::default()
    }
}

pub(super) fn service(port: u16, tasks: &[u8]) -> PublishedService {
    let ports = [PortProtocol::Tcp, PortProtocol::Udp].map(|protocol| PublishedPort {
        protocol,
        published: port,
        target: 80,
    });
    let backend = |number: &u8| Backend {
        task_id: TaskId::from_random(u128::from(*number)),
        address: task_address(*number),
        local: false,
        listening: Listening::default(),
    };
    PublishedService {
        service_id: ServiceId::from_random(u128::from(port)),
        ports: ports.to_vec(),
        backends: tasks.iter().map(backend).collect(),
    }
}

/// Serves the greeting `name client-address` on TCP and UDP port 80 until the process exits. It then echoes TCP data
/// until the client sends [`BYE`]. A datagram that contains a number gets a reply of that length.
pub(super) fn serve(endpoint: &Endpoint, name: &str) {
    let name = name.to_owned();
    within(&endpoint.netns_path, move || {
        let listener = TcpListener::bind("[::]:80").unwrap();
        let datagrams = UdpSocket::bind("[::]:80").unwrap();
        let datagram_name = name.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 2000];
            while let Ok((length, client)) = datagrams.recv_from(&mut buffer) {
                let requested = std::str::from_utf8(&buffer[..length])
                    .ok()
                    .and_then(|text| text.parse().ok());
                let greeting = format!("{datagram_name} {}", client.ip().to_canonical()).into_bytes();
                let answer = requested.map_or(greeting, |length| vec![b'.'; length]);
                drop(datagrams.send_to(&answer, client));
            }
        });
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { return };
                let greeting = format!("{name} {}", stream.peer_addr().unwrap().ip().to_canonical());
                std::thread::spawn(move || {
                    drop(stream.write_all(greeting.as_bytes()));
                    let mut buffer = [0; 100];
                    while let Ok(length @ 1..) = stream.read(&mut buffer)
                        && buffer[..length] != *BYE
                    {
                        drop(stream.write_all(&buffer[..length]));
                    }
                });
            }
        });
    });
}

/// Makes the task close the connection, which then stays in TIME_WAIT for a minute.
pub(super) const BYE: &[u8] = b"bye";

const TIMEOUT: Duration = Duration::from_secs(3);

/// Connects and returns the stream and the greeting: `name client-address`.
pub(super) fn connect(address: SocketAddr) -> std::io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut buffer = [0; 100];
    let length = stream.read(&mut buffer)?;
    Ok((stream, String::from_utf8_lossy(&buffer[..length]).into_owned()))
}

/// Returns whether a connection attempt times out. The timeout is short, so a test must also show that the path works
/// otherwise.
pub(super) fn is_dropped(from: &Path, to: SocketAddr) -> bool {
    let outcome = within(from, || TcpStream::connect_timeout(&to, Duration::from_millis(300)));
    outcome.is_err_and(|error| error.kind() == ErrorKind::TimedOut)
}

/// Sends a datagram and returns the reply, `name client-address`.
pub(super) fn query_udp(address: SocketAddr) -> std::io::Result<String> {
    let any: IpAddr = if address.is_ipv4() {
        [0; 4].into()
    } else {
        [0; 16].into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(b"?")?;
    let mut buffer = [0; 100];
    let length = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}
