//! Name resolution in containers: across a restart of the daemon, with the daemon's settings, and for starting tasks.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, in_netns, resolve_server};

const TIMEOUT: Duration = Duration::from_secs(30);
const RESOLVER: &str = "127.0.0.11:53";

#[test]
fn queries_wait_for_the_next_daemon() {
    // Nothing listens on the test host's port 53, so a forwarded query fails at once.
    let flags = ["--dns=127.0.0.1", "--dns-search=corp.test", "--dns-opt=edns0"];
    let mut swarm = Swarm::with_flags(Client::Docker, 1, 0, &flags);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok("network create -d overlay overlay");
    swarm.cli_ok("network create local");
    let create = "service create -d --network overlay --stop-signal KILL";
    swarm.cli_ok(&format!("{create} --name client {image} sleep 1d"));
    let never_ready = "--hostname db-1 --health-cmd false --health-start-period 1h";
    swarm.cli_ok(&format!("{create} --name db {never_ready} {image} sleep 1d"));
    let standalone = ["first", "second"].map(|name| {
        swarm.cli_ok(&format!("run -d --name {name} --network local {image} sleep 1d"));
        PathBuf::from(format!(
            "/proc/{}/ns/net",
            swarm.cli_ok(&format!("inspect -f {{{{.State.Pid}}}} {name}"))
        ))
    });
    let resolv_conf = swarm.cli_ok("exec first cat /etc/resolv.conf");
    assert_eq!(
        resolv_conf,
        "nameserver 127.0.0.11\nsearch corp.test\noptions edns0 ndots:0"
    );

    // A starting task is found by its host name, and knows itself by the same address.
    let task = swarm.namespace("client", 0);
    let starting = resolve_server(&task, "db-1").ip();
    assert_eq!(
        swarm
            .exec_in_task("db", 0, "awk '$2 == \"db-1\" { print $1 }' /etc/hosts")
            .ok(),
        starting.to_string()
    );

    for is_killed in [true, false] {
        if is_killed {
            swarm.hosts[0].kill();
        } else {
            assert_eq!(swarm.hosts[0].stop(), Some(0));
        }
        let lookups = [(&task, "client"), (&standalone[0], "second"), (&standalone[1], "first")];
        let waiting = lookups.map(|(namespace, name)| (name, send_queries(namespace, name)));
        swarm.hosts[0].start_daemon();
        for (name, (udp, mut tcp)) in waiting {
            let (mut datagram, mut stream) = ([0; 512], [0; 14]);
            udp.recv(&mut datagram).expect("no response over UDP");
            tcp.read_exact(&mut stream).expect("no response over TCP");
            for header in [&datagram[..12], &stream[2..]] {
                let (code, answers) = (header[3] & 0x0f, header[7]);
                assert_eq!((code, answers), (0, 1), "{name}");
            }
        }
    }
}

/// Asks for the A record of a name without a dot (RFC 1035, section 4.1), over UDP and over TCP.
fn send_queries(namespace: &Path, name: &str) -> (UdpSocket, TcpStream) {
    let length = |bytes: &[u8]| u8::try_from(bytes.len()).expect("the query is short");
    let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let query = [
        &header[..],
        &[length(name.as_bytes())],
        name.as_bytes(),
        &[0, 0, 1, 0, 1],
    ]
    .concat();
    let send = || -> std::io::Result<_> {
        let (udp, mut tcp) = (UdpSocket::bind("127.0.0.1:0")?, TcpStream::connect(RESOLVER)?);
        udp.set_read_timeout(Some(TIMEOUT))?;
        udp.connect(RESOLVER)?;
        udp.send(&query)?;
        tcp.set_read_timeout(Some(TIMEOUT))?;
        tcp.write_all(&[&[0, length(&query)][..], &query].concat())?;
        Ok((udp, tcp))
    };
    in_netns(namespace, send).expect("a query was refused")
}
