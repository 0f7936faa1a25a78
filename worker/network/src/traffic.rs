//! What came to tasks: the kernel counts it in each network namespace anyway, and is read only when somebody asks.

use std::collections::BTreeMap;
use std::fs::{File, read_to_string};
use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use shoal_proto::model::{TaskId, TaskTraffic};

use super::netlink::in_throw_away_thread;

/// What came to these tasks, whose namespaces are kept on files. One that has gone meanwhile is left out.
pub async fn count_traffic(namespaces: BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
    // One thread visits all of them.
    let counting = tokio::task::spawn_blocking(move || in_throw_away_thread(|| Ok(count_all(&namespaces))));
    match counting.await {
        Ok(Ok(counted)) => counted,
        Ok(Err(error)) => {
            tracing::warn!(%error, "what came to the tasks can't be counted");
            BTreeMap::new()
        }
        Err(error) => {
            tracing::warn!(%error, "what came to the tasks can't be counted");
            BTreeMap::new()
        }
    }
}

/// Of a link of the calling thread's namespace.
pub(super) fn bytes_received(link: &str) -> io::Result<u64> {
    let links = read_to_string(LINKS)?;
    let (_, received, _) = link_bytes(&links).find(|(name, ..)| *name == link).ok_or(io::ErrorKind::NotFound)?;
    Ok(received)
}

fn count_all(namespaces: &BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic> {
    let mut counted = BTreeMap::new();
    for (task, namespace) in namespaces {
        match count(namespace) {
            Ok(traffic) => drop(counted.insert(*task, traffic)),
            Err(error) => tracing::debug!(%task, %error, "what came to a task can't be counted"),
        }
    }
    counted
}

/// Enters the namespace for good.
fn count(namespace: &Path) -> io::Result<TaskTraffic> {
    setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;
    let protocols = read_to_string("/proc/thread-self/net/snmp")?;
    let links = read_to_string(LINKS)?;
    Ok(traffic(&protocols, &links))
}

fn traffic(protocols: &str, links: &str) -> TaskTraffic {
    // A line of names, then one of values.
    let mut lines = protocols.lines().filter_map(|line| line.strip_prefix("Tcp:"));
    let names = lines.next().unwrap_or_default().split_whitespace();
    let values = lines.next().unwrap_or_default().split_whitespace().map(|value| value.parse().unwrap_or(0));
    let tcp: BTreeMap<&str, u64> = names.zip(values).collect();
    let count = |name: &str| tcp.get(name).copied().unwrap_or(0);
    let (mut bytes_received, mut bytes_sent) = (0, 0);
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

/// Each link, with the bytes that it has received and sent.
fn link_bytes(links: &str) -> impl Iterator<Item = (&str, u64, u64)> {
    links.lines().filter_map(|line| {
        let (name, counts) = line.split_once(':')?;
        let count = |place| counts.split_whitespace().nth(place)?.parse().ok();
        Some((name.trim(), count(0)?, count(FIRST_SENT)?))
    })
}

const LINKS: &str = "/proc/thread-self/net/dev";

/// Counts of what was received come before those of what was sent.
const FIRST_SENT: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read_by_their_names() {
        let protocols = "Ip: Forwarding DefaultTTL\nIp: 2 64\n\
                         Tcp: RtoAlgorithm ActiveOpens PassiveOpens AttemptFails EstabResets CurrEstab\n\
                         Tcp: 1 4 100 7 3 9\nUdp: InDatagrams\nUdp: 5\n";
        let links = "Inter-|   Receive                            |  Transmit\n \
                     face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs\n    \
                     lo:     900       9    0    0    0     0          0         0      900       9    0\n  \
                     eth0:    1000      10    0    0    0     0          0         0     2000      20    0\n  \
                     eth1:       1       1    0    0    0     0          0         0        2       1    0\n";
        let expected = TaskTraffic { accepted: 100, opened: 4, resets: 3, bytes_received: 1001, bytes_sent: 2002 };
        assert_eq!(traffic(protocols, links), expected);
        assert_eq!(traffic("", ""), TaskTraffic::default());
    }
}
