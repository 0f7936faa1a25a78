//! Published ports that others have on the host.

use std::net::{Ipv4Addr, TcpListener};
use std::time::{Duration, Instant};

use super::fabric::{Fabric, connect, serve, service, task_request, within};
use crate::NetworkConfig;

#[tokio::test]
async fn a_published_port_stays_with_who_had_it() {
    let fabric = Fabric::new(2);
    let (host, client) = (&fabric.hosts[0], &fabric.hosts[1]);
    let port_rest = Duration::from_millis(300);
    let config = NetworkConfig { verify_period: Duration::from_secs(3600), port_rest, ..host.config() };
    let networks = host.start_swarm(config);
    networks.ensure_network(host.ingress_wish()).await.unwrap();
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    let listen = |address: Ipv4Addr, port: u16| within(&host.namespace, move || TcpListener::bind((address, port)));
    let others = listen(Ipv4Addr::UNSPECIFIED, 8080).unwrap();
    let within_host = listen(Ipv4Addr::LOCALHOST, 8081).unwrap();

    networks.set_services(vec![service(8080, &[101]), service(8081, &[101])], Vec::new()).await.unwrap();
    let taken = networks.taken_ports().borrow().iter().cloned().collect::<Vec<_>>();
    assert!(matches!(&taken[..], [port] if port.starts_with("8080/tcp (")), "{taken:?}");
    let answers = |port: u16| within(&client.namespace, || connect((host.address(), port).into()).unwrap().1);
    within(&client.namespace, || std::net::TcpStream::connect((host.address(), 8080)).unwrap());
    assert!(others.accept().is_ok(), "its own process answers");
    assert!(answers(8081).starts_with("task101"), "a process that serves the host alone is no hindrance");

    let at_one = listen(host.address(), 8082).unwrap();
    networks.set_services([8080, 8081, 8082].map(|port| service(port, &[101])).into(), Vec::new()).await.unwrap();
    within(&client.namespace, || std::net::TcpStream::connect((host.address(), 8082)).unwrap());
    assert!(at_one.accept().is_ok(), "a server with one address keeps it");
    let within_host_answers =
        |port: u16| within(&host.namespace, || connect((Ipv4Addr::LOCALHOST, port).into()).unwrap().1);
    assert!(within_host_answers(8082).starts_with("task101"), "the service has the port at the others");
    within(&host.namespace, || std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, 8081)).unwrap());
    assert!(within_host.accept().is_ok(), "loopback is an address as others are");
    networks
        .set_services(vec![service(8080, &[101]), service(8081, &[101]), service(8082, &[])], Vec::new())
        .await
        .unwrap();
    let reached = within(&client.namespace, || std::net::TcpStream::connect((host.address(), 8082)));
    assert!(reached.is_ok(), "a service without tasks refuses none of the server's clients");
    drop(at_one);

    // Whoever has it may start again. Once it has been free for a while the service has it, and nobody else can.
    drop(others);
    networks.verify().await.unwrap();
    assert_eq!(networks.taken_ports().borrow().len(), 2);
    drop((listen(Ipv4Addr::UNSPECIFIED, 8080).unwrap(), within_host));
    let begin = Instant::now();
    while !networks.taken_ports().borrow().is_empty() {
        assert!(begin.elapsed() < port_rest * 10);
        networks.verify().await.unwrap();
    }
    assert!(answers(8080).starts_with("task101"));
    assert!(listen(Ipv4Addr::UNSPECIFIED, 8080).is_err());
    networks.set_services(Vec::new(), Vec::new()).await.unwrap();
    assert!(listen(Ipv4Addr::UNSPECIFIED, 8080).is_ok());
}
