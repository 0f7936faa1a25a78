//! Log drivers deliver every line to the collector, including lines written while the collector or the daemon was down.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, in_netns, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn collectors_get_every_line() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let (image, collector) = (
        registry.push_shell("shell", "1"),
        format!("{}:5140", swarm.lan.address(2)),
    );
    let source = swarm.directory().join("said");
    let mut file = std::fs::File::create(&source).unwrap();
    writeln!(file, "early").unwrap();
    let tail_args = format!(
        "--mount type=bind,src={},dst=/said {image} tail -f /said",
        source.display()
    );

    let gelf = in_netns(&swarm.external_namespace(), || UdpSocket::bind(&collector)).unwrap();
    let options = format!("--log-opt gelf-address=udp://{collector} --log-opt env=TIER -e TIER=front");
    let options = options + " --log-opt cache-max-file=1 --log-opt cache-max-size=1";
    swarm.cli_ok(&format!(
        "service create -d --name one --log-driver gelf {options} {tail_args}"
    ));
    let receive = || {
        let mut datagram = [0; 2000];
        let bytes = gelf
            .set_read_timeout(Some(TIMEOUT))
            .and_then(|()| gelf.recv(&mut datagram))
            .unwrap();
        serde_json::from_slice::<serde_json::Value>(&datagram[..bytes]).unwrap()
    };
    let message = receive();
    assert_eq!(
        [&message["short_message"], &message["_TIER"], &message["host"]],
        ["early", "front", "host1"]
    );
    assert_eq!(swarm.cli_ok("service logs --raw one"), "early");
    writeln!(file, "next").unwrap();
    assert_eq!(
        receive()["short_message"],
        "next",
        "the line should be read from the file after rotation"
    );

    let options = format!("--log-opt syslog-address=tcp://{collector} --log-opt tag={{{{.Name}}}}");
    swarm.cli_ok(&format!(
        "service create -d --name two --log-driver syslog {options} {tail_args}"
    ));
    swarm.wait_running(0, "two", 1, &[]);
    let syslog = in_netns(&swarm.external_namespace(), || TcpListener::bind(&collector)).unwrap();
    syslog.set_nonblocking(true).unwrap();
    let lines = || {
        let (stream, _) = wait_for("the daemon connects", TIMEOUT, || {
            syslog.accept().map_err(|error| error.to_string())
        });
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    };
    let line = lines().next().unwrap();
    assert!(
        line.starts_with("<30>") && line.contains(" two.1.") && line.ends_with(" early"),
        "{line}"
    );
    swarm.hosts[0].kill();
    writeln!(file, "late").unwrap();
    swarm.hosts[0].start_daemon();
    assert!(lines().any(|line| line.ends_with(" late")));

    let refused = swarm
        .cli(0, &["service", "create", "-d", "--log-driver", "gelf", &image])
        .expect_failure();
    assert!(refused.contains("gelf-address"), "{refused}");
}
