//! Lines go to collectors, also those that were written while the collector or the daemon was away.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for, within};

const SOON: Duration = Duration::from_secs(40);

#[test]
fn collectors_get_every_line() {
    let mut swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let (image, at) = (registry.push_shell("shell", "1"), format!("{}:5140", swarm.lan.address(2)));
    let said = swarm.folder().join("said");
    let mut file = std::fs::File::create(&said).unwrap();
    writeln!(file, "early").unwrap();
    let says = format!("--mount type=bind,src={},dst=/said {image} tail -f /said", said.display());

    let gelf = within(&swarm.outside(), || UdpSocket::bind(&at)).unwrap();
    let options = format!("--log-opt gelf-address=udp://{at} --log-opt env=TIER -e TIER=front");
    let options = options + " --log-opt cache-max-file=1 --log-opt cache-max-size=1";
    swarm.order(&format!("service create -d --name one --log-driver gelf {options} {says}"));
    let hear = || {
        let mut datagram = [0; 2000];
        let bytes = gelf.set_read_timeout(Some(SOON)).and_then(|()| gelf.recv(&mut datagram)).unwrap();
        serde_json::from_slice::<serde_json::Value>(&datagram[..bytes]).unwrap()
    };
    let message = hear();
    assert_eq!([&message["short_message"], &message["_TIER"], &message["host"]], ["early", "front", "host1"]);
    assert_eq!(swarm.order("service logs --raw one"), "early");
    writeln!(file, "next").unwrap();
    assert_eq!(hear()["short_message"], "next", "from the file that follows");

    let options = format!("--log-opt syslog-address=tcp://{at} --log-opt tag={{{{.Name}}}}");
    swarm.order(&format!("service create -d --name two --log-driver syslog {options} {says}"));
    swarm.wait_running(0, "two", 1, &[]);
    let syslog = within(&swarm.outside(), || TcpListener::bind(&at)).unwrap();
    syslog.set_nonblocking(true).unwrap();
    let lines = || {
        let (stream, _) = wait_for("the daemon calls", SOON, || syslog.accept().map_err(|error| error.to_string()));
        stream.set_read_timeout(Some(SOON)).unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    };
    let line = lines().next().unwrap();
    assert!(line.starts_with("<30>") && line.contains(" two.1.") && line.ends_with(" early"), "{line}");
    swarm.hosts[0].kill();
    writeln!(file, "late").unwrap();
    swarm.hosts[0].up();
    assert!(lines().any(|line| line.ends_with(" late")));

    let refused = swarm.ask(0, &["service", "create", "-d", "--log-driver", "gelf", &image]).refused();
    assert!(refused.contains("gelf-address"), "{refused}");
}
