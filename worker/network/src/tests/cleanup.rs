//! Tests the removal of what a stopped daemon left behind.

use std::process::Command;

use super::fabric::{Fabric, TestHost, service, task_request, within};
use super::local::{local, on, request};
use crate::{CleanupReport, LocalNetwork, clean_up};

fn kernel_state(host: &TestHost) -> [String; 5] {
    let links = host
        .ip("-br link")
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    let read = || {
        let filters = Command::new("tc")
            .args(["filter", "show", "dev", "up0", "ingress"])
            .output()
            .unwrap();
        assert!(filters.status.success(), "{filters:?}");
        (
            String::from_utf8(filters.stdout).unwrap(),
            std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap(),
        )
    };
    let (filters, forwarding) = within(&host.namespace, read);
    [
        links,
        host.ip("-4 route show table all"),
        host.nft(),
        filters,
        forwarding,
    ]
}

#[tokio::test]
async fn cleaning_up_restores_the_host_and_spares_other_software() {
    let fabric = Fabric::new(1);
    let host = &fabric.hosts[0];
    host.run_nft("add table inet other");
    host.ip("link add br-lan type bridge");
    let before = kernel_state(host);
    let swarm = host.start_with_ingress().await;
    let standalone = host.start_local(host.config());
    let task = swarm.create_endpoint(task_request(101)).await.unwrap();
    swarm
        .set_services(vec![service(8080, &[101])], Vec::new())
        .await
        .unwrap();
    standalone
        .ensure_local(LocalNetwork {
            bridge_name: Some("custom0".to_owned()),
            ..local(1)
        })
        .await
        .unwrap();
    standalone
        .create_endpoint(request("a", vec![on(1)], Vec::new()))
        .await
        .unwrap();
    swarm.close().await.unwrap();
    standalone.close().await.unwrap();

    let elsewhere = host.exec_root.join("elsewhere");
    assert_eq!(
        within(&host.namespace, || clean_up(&elsewhere)),
        CleanupReport::default()
    );
    let report = within(&host.namespace, || clean_up(&host.exec_root));
    assert_eq!(report.failed, Vec::<String>::new());
    assert!(report.removed.contains(&"interface custom0".to_owned()), "{report:?}");
    assert_eq!(kernel_state(host), before);
    assert!(!task.netns_path.exists() && !host.exec_root.join("bpf").exists());
    assert_eq!(
        within(&host.namespace, || clean_up(&host.exec_root)),
        CleanupReport::default()
    );
}
