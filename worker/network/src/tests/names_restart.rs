//! Virtual addresses through a restart of the daemon, also where the next one translates in another way.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};

use super::fabric::{Host, connect, within};
use super::names::{Stage, VIP, at, exchange, overlay, start, vip, wish};
use crate::{Mechanism, Networks};

async fn a_restart_misses_no_connection(translation: Mechanism) {
    let stage = Stage::new(translation).await;
    let mut open = within(&stage.client, || connect(at(VIP)).unwrap().0);
    restart_under_load(&stage, translation).await;
    exchange(&mut open, "still here").unwrap();
    assert_eq!(stage.answers(20), BTreeMap::from([("t13".to_owned(), 20)]));
}

/// Starts another daemon with a way to translate, as after the first was killed, while a client connects again and
/// again; at the end the VIP leads to t13.
async fn restart_under_load(stage: &Stage, next: Mechanism) {
    let (host, client) = (stage.host(), &stage.client);
    let ended = AtomicBool::new(false);
    let (made, seen) = sync_channel(1);
    std::thread::scope(|scope| {
        let connecting = scope.spawn(|| {
            within(client, || {
                while !ended.load(Ordering::Relaxed) {
                    connect(at(VIP)).unwrap();
                    // That one is waiting to be seen is enough.
                    let _full = made.try_send(());
                }
                drop(made);
            });
        });
        let restarting = scope.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            drop(runtime.block_on(restart(host, next, &seen)));
        });
        let restarted = restarting.join();
        ended.store(true, Ordering::Relaxed);
        connecting.join().unwrap();
        restarted.unwrap();
    });
}

/// The daemon before this one is not heard any more: it does nothing unasked, as one that was killed.
async fn restart(host: &Host, translation: Mechanism, connected: &Receiver<()>) -> Networks {
    let connections_go_on = || (0..20).for_each(|_| connected.recv().unwrap());
    connections_go_on();
    let networks = start(host, translation);
    let kept = ["t11", "t12", "t13", "client"].map(str::to_owned).to_vec();
    assert_eq!(networks.adopt(kept).await.unwrap().len(), 4);
    networks.ensure_network(wish(overlay(), 1)).await.unwrap();
    networks.open_resolver("client").await.unwrap();
    connections_go_on();
    networks.set_services(Vec::new(), vec![vip(&[13])]).await.unwrap();
    connections_go_on();
    networks
}

#[tokio::test]
async fn programs_take_over_from_rules_without_a_gap() {
    let stage = Stage::new(Mechanism::Nftables).await;
    let mut open = within(&stage.client, || connect(at(VIP)).unwrap().0);
    restart_under_load(&stage, Mechanism::Ebpf).await;
    exchange(&mut open, "still here").unwrap();
    assert_eq!(stage.answers(20), BTreeMap::from([("t13".to_owned(), 20)]));
    let listed = within(&stage.client, || Command::new("nft").args(["list", "ruleset"]).output().unwrap());
    assert!(listed.status.success(), "{listed:?}");
    assert!(!String::from_utf8(listed.stdout).unwrap().contains("10.91.1."), "the table still translates");
}

#[tokio::test]
async fn rules_take_over_from_programs_without_a_gap() {
    let stage = Stage::new(Mechanism::Ebpf).await;
    let mut open = within(&stage.client, || connect(at(VIP)).unwrap().0);
    restart_under_load(&stage, Mechanism::Nftables).await;
    exchange(&mut open, "still here").unwrap();
    assert_eq!(stage.answers(20), BTreeMap::from([("t13".to_owned(), 20)]));
    assert!(!stage.host().exec_root.join("bpf").exists());
}

#[tokio::test]
async fn programs_miss_no_connection() {
    a_restart_misses_no_connection(Mechanism::Ebpf).await;
}

#[tokio::test]
async fn rules_miss_no_connection() {
    a_restart_misses_no_connection(Mechanism::Nftables).await;
}
