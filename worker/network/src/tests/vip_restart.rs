//! Tests that virtual IPs survive a daemon restart, including one that switches the backend.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};

use super::fabric::{TestHost, connect, within};
use super::vip::{VIP, VipFixture, at, exchange, overlay, overlay_spec, start, vip};
use crate::{Mechanism, Networks};

async fn a_restart_misses_no_connection(translation: Mechanism) {
    let fixture = VipFixture::new(translation).await;
    let mut open = within(&fixture.client, || connect(at(VIP)).unwrap().0);
    restart_under_load(&fixture, translation).await;
    exchange(&mut open, "still here").unwrap();
    assert_eq!(fixture.sample_backends(20), BTreeMap::from([("t13".to_owned(), 20)]));
}

/// Starts a second daemon with the given backend, as if the first had been killed, while a client connects
/// continuously. Afterwards the VIP points to t13.
async fn restart_under_load(fixture: &VipFixture, next: Mechanism) {
    let host = fixture.host();
    let client = &fixture.client;
    let stop = AtomicBool::new(false);
    let (connected, seen) = sync_channel(1);
    std::thread::scope(|scope| {
        let connecting = scope.spawn(|| {
            within(client, || {
                while !stop.load(Ordering::Relaxed) {
                    connect(at(VIP)).unwrap();
                    // One pending notification is enough.
                    let _full = connected.try_send(());
                }
                drop(connected);
            });
        });
        let restarting = scope.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            drop(runtime.block_on(restart(host, next, &seen)));
        });
        let restarted = restarting.join();
        stop.store(true, Ordering::Relaxed);
        connecting.join().unwrap();
        restarted.unwrap();
    });
}

/// Starts the new daemon. The previous one receives no more commands, so it behaves as if it had been killed.
async fn restart(host: &TestHost, translation: Mechanism, connected: &Receiver<()>) -> Networks {
    let await_connections = || (0..20).for_each(|_| connected.recv().unwrap());
    await_connections();
    let networks = start(host, translation);
    let kept = ["t11", "t12", "t13", "client"].map(str::to_owned).to_vec();
    assert_eq!(networks.adopt(kept).await.unwrap().len(), 4);
    networks.ensure_network(overlay_spec(overlay(), 1)).await.unwrap();
    networks.open_resolver("client").await.unwrap();
    await_connections();
    networks.set_services(Vec::new(), vec![vip(&[13])]).await.unwrap();
    await_connections();
    networks
}

#[tokio::test]
async fn ebpf_takes_over_from_nftables_without_a_gap() {
    let fixture = VipFixture::new(Mechanism::Nftables).await;
    let mut open = within(&fixture.client, || connect(at(VIP)).unwrap().0);
    restart_under_load(&fixture, Mechanism::Ebpf).await;
    exchange(&mut open, "still here").unwrap();
    assert_eq!(fixture.sample_backends(20), BTreeMap::from([("t13".to_owned(), 20)]));
    let listed = within(&fixture.client, || {
        Command::new("nft").args(["list", "ruleset"]).output().unwrap()
    });
    assert!(listed.status.success(), "{listed:?}");
    assert!(
        !String::from_utf8(listed.stdout).unwrap().contains("10.91.1."),
        "the table still translates"
    );
}

#[tokio::test]
async fn nftables_takes_over_from_ebpf_without_a_gap() {
    let fixture = VipFixture::new(Mechanism::Ebpf).await;
    let mut open = within(&fixture.client, || connect(at(VIP)).unwrap().0);
    restart_under_load(&fixture, Mechanism::Nftables).await;
    exchange(&mut open, "still here").unwrap();
    assert_eq!(fixture.sample_backends(20), BTreeMap::from([("t13".to_owned(), 20)]));
    let pins = std::fs::read_dir(fixture.host().exec_root.join("bpf")).unwrap();
    let pins: Vec<String> = pins
        .map(|pin| pin.unwrap().file_name().into_string().unwrap())
        .collect();
    let has = |kind: &str| pins.iter().any(|name| name.starts_with(kind));
    assert_eq!(
        [has("vip-"), has("mesh-")],
        [false, true],
        "published ports still use eBPF: {pins:?}"
    );
}

#[tokio::test]
async fn an_ebpf_restart_misses_no_connection() {
    a_restart_misses_no_connection(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn an_nftables_restart_misses_no_connection() {
    a_restart_misses_no_connection(Mechanism::Nftables).await;
}
