//! Per-task traffic counters. The kernel already keeps them in each network namespace, and they are read only on
//! request.

use std::collections::BTreeMap;
use std::fs::{File, read_to_string};
use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use shoal_proto::model::{TaskId, TaskTraffic};
use shoal_spawn::spawn_blocking;

use super::netlink::on_temporary_thread;

/// Reads the traffic counters of these tasks from their namespaces. Tasks that no longer exist are omitted.
pub async fn count_traffic(namespaces: BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
    // Entering a namespace changes the calling thread, so one temporary thread visits all namespaces and then ends.
    let counting = spawn_blocking(move || on_temporary_thread(|| Ok(count_all(&namespaces))));
    match counting.await {
        Ok(Ok(counted)) => counted,
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to read task traffic counters");
            BTreeMap::new()
        }
        Err(error) => {
            tracing::warn!(%error, "failed to read task traffic counters");
            BTreeMap::new()
        }
    }
}

/// Returns the bytes received by an interface in the calling thread's namespace.
pub(super) fn bytes_received(link: &str) -> io::Result<u64> {
    let links = read_to_string(LINKS)?;
    let (_, received, _) = link_bytes(&links)
        .find(|(name, ..)| *name == link)
        .ok_or(io::ErrorKind::NotFound)?;
    Ok(received)
}

fn count_all(namespaces: &BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
    let mut counted = BTreeMap::new();
    for (task, namespace) in namespaces {
        match count(namespace) {
            Ok(traffic) => {
                counted.insert(*task, traffic);
            }
            Err(error) => tracing::debug!(%task, %error, "failed to read a task's traffic counters"),
        }
    }
    counted
}

/// Reads one namespace's counters. The calling thread stays in that namespace.
fn count(namespace: &Path) -> io::Result<TaskTraffic> {
    setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;
    let protocols = read_to_string("/proc/thread-self/net/snmp")?;
    let links = read_to_string(LINKS)?;
    Ok(traffic(&protocols, &links))
}

/// Extracts a task's counters from the texts of `/proc/net/snmp` (`protocols`) and `/proc/net/dev` (`links`).
fn traffic(protocols: &str, links: &str) -> TaskTraffic {
    // Two lines start with `Tcp:`. The first has the names of the counters, and the second has their values.
    let mut lines = protocols.lines().filter_map(|line| line.strip_prefix("Tcp:"));
    let names = lines.next().unwrap_or_default().split_whitespace();
    let values = lines
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .map(|value| value.parse().unwrap_or(0));
    let tcp: BTreeMap<&str, u64> = names.zip(values).collect();
    let count = |name: &str| tcp.get(name).copied().unwrap_or(0);
    let mut bytes_received = 0;
    let mut bytes_sent = 0;
    for (_, received, sent) in link_bytes(links).filter(|(name, ..)| *name != "lo") {
        bytes_received += received;
        bytes_sent += sent;
    }
    TaskTraffic {
        accepted: count("PassiveOpens"),
        opened: count("ActiveOpens"),
        resets: count("EstabResets"),
        bytes_received,
        bytes_sent,
    }
}

/// Parses `/proc/net/dev` into each interface's name, received bytes and sent bytes.
fn link_bytes(links: &str) -> impl Iterator<Item = (&str, u64, u64)> {
    links.lines().filter_map(|line| {
        let (name, counts) = line.split_once(':')?;
        let count = |column| counts.split_whitespace().nth(column)?.parse().ok();
        Some((name.trim(), count(0)?, count(FIRST_SENT)?))
    })
}

const LINKS: &str = "/proc/thread-self/net/dev";

/// The index of the first transmit column, which follows the receive columns.
const FIRST_SENT: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_kernel_counters_by_name() {
        let protocols = "Ip: Forwarding DefaultTTL\nIp: 2 64\n\
                         Tcp: RtoAlgorithm ActiveOpens PassiveOpens AttemptFails EstabResets CurrEstab\n\
                         Tcp: 1 4 100 7 3 9\nUdp: InDatagrams\nUdp: 5\n";
        let links = "Inter-|   Receive                            |  Transmit\n \
                     face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs\n    \
                     lo:     900       9    0    0    0     0          0         0      900       9    0\n  \
                     eth0:    1000      10    0    0    0     0          0         0     2000      20    0\n  \
                     eth1:       1       1    0    0    0     0          0         0        2       1    0\n";
        let expected = TaskTraffic {
            accepted: 100,
            opened: 4,
            resets: 3,
            bytes_received: 1001,
            bytes_sent: 2002,
        };
        assert_eq!(traffic(protocols, links), expected);
        assert_eq!(traffic("", ""), TaskTraffic::default());
    }
}
