//! Tests published ports that other processes on the host already use.

use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::{Duration, Instant};

use super::fabric::{Fabric, connect, serve, service, task_request, within};
use crate::NetworkConfig;

#[tokio::test]
async fn a_host_process_keeps_a_published_port() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let client = &fabric.hosts[1];
    let grace = Duration::from_millis(300);
    let config = NetworkConfig {
        verify_period: None,
        port_grace_period: grace,
        ..host.config()
    };
    let networks = host.start_swarm(config);
    networks.ensure_network(host.ingress_spec()).await.unwrap();
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    let listen = |address: Ipv4Addr, port: u16| within(&host.namespace, move || TcpListener::bind((address, port)));
    let host_listener = listen(Ipv4Addr::UNSPECIFIED, 8080).unwrap();
    let on_loopback = listen(Ipv4Addr::LOCALHOST, 8081).unwrap();

    networks
        .set_services(vec![service(8080, &[101]), service(8081, &[101])], Vec::new())
        .await
        .unwrap();
    let taken = networks.port_conflicts().borrow().iter().cloned().collect::<Vec<_>>();
    assert!(
        matches!(&taken[..], [port] if port.starts_with("8080/tcp (")),
        "{taken:?}"
    );
    let answers = |port: u16| within(&client.namespace, || connect((host.address(), port).into()).unwrap().1);
    within(&client.namespace, || {
        std::net::TcpStream::connect((host.address(), 8080)).unwrap()
    });
    assert!(
        host_listener.accept().is_ok(),
        "the host's process must keep receiving connections"
    );
    assert!(
        answers(8081).starts_with("task101"),
        "a process on loopback must not block the service"
    );

    let on_host_address = listen(host.address(), 8082).unwrap();
    networks
        .set_services([8080, 8081, 8082].map(|port| service(port, &[101])).into(), Vec::new())
        .await
        .unwrap();
    within(&client.namespace, || {
        std::net::TcpStream::connect((host.address(), 8082)).unwrap()
    });
    assert!(
        on_host_address.accept().is_ok(),
        "a server bound to one address must keep it"
    );
    let loopback_greeting = |port: u16| {
        within(&host.namespace, || {
            connect((Ipv4Addr::LOCALHOST, port).into()).unwrap().1
        })
    };
    assert!(
        loopback_greeting(8082).starts_with("task101"),
        "the service must get the port on the other addresses"
    );
    within(&host.namespace, || {
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, 8081)).unwrap()
    });
    assert!(
        on_loopback.accept().is_ok(),
        "a server on loopback must keep the port there"
    );
    networks
        .set_services(
            vec![service(8080, &[101]), service(8081, &[101]), service(8082, &[])],
            Vec::new(),
        )
        .await
        .unwrap();
    let reached = within(&client.namespace, || {
        std::net::TcpStream::connect((host.address(), 8082))
    });
    assert!(
        reached.is_ok(),
        "a service without tasks must not reject the server's clients"
    );
    drop(on_host_address);

    // The host's process may restart and bind again. Once the port has been free for the grace period, the service
    // reserves it.
    drop(host_listener);
    networks.verify().await.unwrap();
    assert_eq!(networks.port_conflicts().borrow().len(), 2);
    drop((listen(Ipv4Addr::UNSPECIFIED, 8080).unwrap(), on_loopback));
    let begin = Instant::now();
    while !networks.port_conflicts().borrow().is_empty() {
        assert!(begin.elapsed() < grace * 10);
        networks.verify().await.unwrap();
    }
    assert!(answers(8080).starts_with("task101"));
    assert!(listen(Ipv4Addr::UNSPECIFIED, 8080).is_err());
    networks.set_services(Vec::new(), Vec::new()).await.unwrap();
    assert!(listen(Ipv4Addr::UNSPECIFIED, 8080).is_ok());
}

#[tokio::test]
async fn a_port_that_docker_frees_is_forwarded_without_a_verification_or_a_grace_period() {
    let fabric = Fabric::new(2);
    let host = &fabric.hosts[0];
    let directory = tempfile::tempdir().unwrap();
    let migration_marker = Some(directory.path().to_owned());
    let networks = host.start_swarm(NetworkConfig {
        verify_period: None,
        migration_marker,
        ..host.config()
    });
    networks.ensure_network(host.ingress_spec()).await.unwrap();
    serve(&networks.create_endpoint(task_request(101)).await.unwrap(), "task101");
    let listener = within(&host.namespace, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080))).unwrap();
    let program = directory.path().join("docker-proxy");
    std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
    let mut holder = Command::new(program)
        .arg("60")
        .stdin(OwnedFd::from(listener))
        .spawn()
        .unwrap();

    networks
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    let mut conflicts = networks.port_conflicts();
    assert_eq!(conflicts.borrow().len(), 1);
    holder.kill().unwrap();
    holder.wait().unwrap();
    let freed = conflicts.wait_for(|conflicts| conflicts.is_empty());
    drop(
        tokio::time::timeout(Duration::from_secs(30), freed)
            .await
            .unwrap()
            .unwrap(),
    );
    // The actor answers only after it has updated the rules.
    networks.networks().await.unwrap();
    let greeting = within(&fabric.hosts[1].namespace, || {
        connect((host.address(), 8080).into()).unwrap().1
    });
    assert!(greeting.starts_with("task101"));
}
