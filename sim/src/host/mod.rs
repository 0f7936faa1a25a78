//! A simulated host: its daemon's components, and the state that outlives the daemon.
//!
//! This module holds only state; the world drives it. A crash kills the daemon, including its manager and worker. A
//! power loss also clears the kernel state. Disks survive both.

mod agent;
mod disk;
mod kernel;
mod manager;
pub(crate) mod moves;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_proto::model::{HeldImage, ImageDigest, NodeDescription, NodeId, Role, Timestamp};

pub(crate) use agent::{AgentProcess, LiveSession};
pub(crate) use disk::{Disk, DiskMisuse};
pub(crate) use kernel::{Effect, Kernel, Misuse, fatal, temporary};
pub(crate) use manager::{ManagerProcess, PendingRequest, Requester, SwarmInfo};

use crate::network::HostId;

/// One simulated host.
#[derive(Debug)]
pub(crate) struct SimHost {
    pub(crate) id: HostId,
    /// How many times its address has changed.
    pub(crate) address_changes: u8,
    /// Its node ID, which is the name in the certificate that it requests.
    pub(crate) node: NodeId,
    pub(crate) description: NodeDescription,
    /// The role in its certificate, or `None` before it is admitted.
    pub(crate) certificate: Option<Role>,
    /// The certificate role that the leader last requested for it.
    pub(crate) desired_role: Option<Role>,
    /// The daemon is running.
    pub(crate) up: bool,
    /// Counts the daemon's starts. Events scheduled for an earlier generation are dropped.
    pub(crate) generation: u64,
    /// How far its clock is ahead of simulated time, in nanoseconds. It may be negative.
    pub(crate) clock_offset: i64,
    /// How much faster its clock runs, in thousandths.
    pub(crate) clock_rate: i64,
    /// The daemon is suspended until this time. Its containers keep running.
    pub(crate) suspended_until: Timestamp,
    /// The known manager addresses, which are kept on disk.
    pub(crate) managers: Vec<String>,
    /// Counts the node's requests to managers.
    pub(crate) attempt: u64,
    /// The Raft ID from the member file.
    pub(crate) raft_id: Option<u64>,
    pub(crate) disk: Disk,
    /// The pinned images on its disk.
    pub(crate) images: BTreeMap<ImageDigest, HeldImage>,
    /// A firewall keeps other hosts from fetching images from it.
    pub(crate) is_port_blocked: bool,
    pub(crate) manager: Option<ManagerProcess>,
    pub(crate) agent: Option<AgentProcess>,
    pub(crate) kernel: Kernel,
}

impl SimHost {
    /// Creates a host with an exact clock, and a running daemon that is not in any swarm.
    pub(crate) fn new(id: HostId, node: NodeId, description: NodeDescription) -> Self {
        Self {
            id,
            address_changes: 0,
            node,
            description,
            certificate: None,
            desired_role: None,
            up: true,
            generation: 0,
            clock_offset: 0,
            clock_rate: 0,
            suspended_until: Timestamp::default(),
            managers: Vec::new(),
            attempt: 0,
            raft_id: None,
            disk: Disk::default(),
            images: BTreeMap::new(),
            is_port_blocked: false,
            manager: None,
            agent: None,
            kernel: Kernel::default(),
        }
    }

    /// Returns the host's IP address.
    pub(crate) fn ip(&self) -> IpAddr {
        // The first host is 192.0.2.1, in the documentation range (RFC 5737), and a large swarm continues with
        // 192.0.3.0. The second octet counts address changes, so the last two always identify the host.
        let [third, last] = u16::try_from(self.id.0 + 1).unwrap_or(u16::MAX).to_be_bytes();
        IpAddr::V4(Ipv4Addr::new(192, self.address_changes, 2 + third, last))
    }

    /// Returns the host:port of its manager.
    pub(crate) fn address(&self) -> String {
        format!("{}:2377", self.ip())
    }

    /// Returns its own clock's reading at simulated time `now`.
    pub(crate) fn clock(&self, now: Timestamp) -> Timestamp {
        Timestamp(now.0 + self.clock_offset + now.0 / 1_000 * self.clock_rate)
    }

    /// Returns the simulated time at which its own clock reads `at`.
    pub(crate) fn world_time(&self, at: Timestamp) -> Timestamp {
        let passed = at.0 - self.clock_offset;
        // The divisions here and in `clock` round. Add two microseconds to cover that, so that an event scheduled for
        // the result finds its deadline reached.
        let margin = if self.clock_rate == 0 { 0 } else { 2_000 };
        Timestamp(passed - passed / (1_000 + self.clock_rate) * self.clock_rate + margin)
    }
}

/// Returns the host that has or had this address.
pub(crate) fn host_at(address: &str) -> Option<HostId> {
    let (ip, _) = address.rsplit_once(':')?;
    let [_, _, third, last] = ip.parse::<Ipv4Addr>().ok()?.octets();
    let number = usize::from(third.checked_sub(2)?) << 8 | usize::from(last);
    number.checked_sub(1).map(HostId)
}

/// Returns a random duration between half of `pause` and all of it, like the real shells' backoff jitter.
pub(crate) fn jitter(pause: Duration, rng: &mut crate::rng::SimRng) -> Duration {
    let micros = u64::try_from(pause.as_micros()).unwrap_or(u64::MAX).max(2);
    rng.micros(micros / 2..micros)
}
