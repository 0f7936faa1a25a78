//! The swarm itself: its settings, its certificate authority, its tokens.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Cidr, ClusterId, Labels, LogDriver, Meta};
use crate::format::FormatVersion;

/// The swarm in the store; there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Identity; the organisation in every node's certificate.
    pub id: ClusterId,
    /// Version and times.
    pub meta: Meta,
    /// The settings.
    pub spec: ClusterSpec,
    /// The certificate authority.
    pub root_ca: RootCa,
    /// What joining hosts show.
    pub join_tokens: JoinTokens,
    /// What opens managers after they restart, `SWMKEY-1-<base64>`; `None`: they start without.
    #[serde(default)]
    pub unlock_key: Option<Sensitive>,
    /// Where subnets come from.
    pub default_address_pool: Vec<Cidr>,
    /// Prefix length of a subnet from the pools.
    pub subnet_size: u8,
    /// UDP port of overlay traffic.
    pub data_path_port: u16,
    /// The highest format version that any Raft entry has required so far. Every manager must support it. An older manager
    /// fails to decode the entry that raises it, and every later snapshot and backup.
    #[serde(
        default,
        skip_serializing_if = "FormatVersion::is_v1",
        deserialize_with = "FormatVersion::deserialize_required"
    )]
    pub format_version: FormatVersion,
}

/// Settings of a swarm; zero values of update requests stay zero.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSpec {
    /// The swarm's labels.
    pub labels: Labels,
    /// Ended tasks kept a slot; 5 unless said. Negative: all.
    pub task_history_retention_limit: i64,
    /// The consensus.
    pub raft: RaftConfig,
    /// How often a worker is heard; 1 s unless said.
    pub heartbeat_period: Duration,
    /// Certificates.
    pub ca: CaConfig,
    /// Managers need a key to start.
    pub autolock_managers: bool,
    /// For containers made from now on whose service names none; `None`: that of their host.
    pub log_driver: Option<LogDriver>,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            labels: Labels::new(),
            task_history_retention_limit: 5,
            raft: RaftConfig::default(),
            heartbeat_period: Duration::from_secs(1),
            ca: CaConfig::default(),
            autolock_managers: false,
            log_driver: None,
        }
    }
}

/// Settings of the consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RaftConfig {
    /// Entries between snapshots.
    pub snapshot_interval: u64,
    /// Old snapshots kept.
    pub keep_old_snapshots: u64,
    /// Entries kept behind a snapshot for followers that lag.
    pub log_entries_for_slow_followers: u64,
    /// Ticks without a leader before an election.
    pub election_tick: u64,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_tick: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            snapshot_interval: 10_000,
            keep_old_snapshots: 0,
            log_entries_for_slow_followers: 500,
            election_tick: 10,
            heartbeat_tick: 1,
        }
    }
}

/// Settings of the certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CaConfig {
    /// Life of a node's certificate: 90 days unless said, at least an hour.
    pub node_certificate_expiry: Duration,
    /// Another number asks for a new root.
    pub force_rotate: u64,
    /// Authorities outside of the swarm: those of the root that signs do so in place of the managers.
    pub external: Vec<ExternalCa>,
}

/// A certificate authority outside of the swarm, which speaks CFSSL's protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalCa {
    /// https, of its `sign`.
    pub url: String,
    /// PEM: the root with whose key it signs, and that its own certificate is of.
    pub root_pem: String,
    /// Shown again as they were said; the protocol knows none.
    pub options: Labels,
}

impl Default for CaConfig {
    fn default() -> Self {
        Self { node_certificate_expiry: Duration::from_secs(2160 * 3600), force_rotate: 0, external: Vec::new() }
    }
}

/// The certificate authority.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootCa {
    /// PEM, one certificate: what every node trusts.
    pub certificate_pem: String,
    /// PEM, PKCS#8. Empty: a certificate authority outside of the swarm has it.
    pub key_pem: Sensitive,
    /// The same root by the word of the one before, PEM: shown behind the certificates that it signs, to those who still
    /// trust that one. Empty: there was none before.
    #[serde(default)]
    pub cross_signed_pem: String,
    /// Signs from now on, and takes over when every node has a certificate of it.
    #[serde(default)]
    pub successor: Option<Box<Successor>>,
}

impl RootCa {
    /// The root that signs now, its key, and the word of the one before for it: the next one's, as soon as there is one.
    #[must_use]
    pub fn signing(&self) -> (&str, &Sensitive, &str) {
        match &self.successor {
            Some(next) => (&next.certificate_pem, &next.key_pem, &next.cross_signed_pem),
            None => (&self.certificate_pem, &self.key_pem, &self.cross_signed_pem),
        }
    }
}

/// A root that takes over from another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// As the present root's.
    pub certificate_pem: String,
    /// As the present root's.
    pub key_pem: Sensitive,
    /// By the word of the present root.
    pub cross_signed_pem: String,
    /// Name this root, and take effect with it.
    pub join_tokens: JoinTokens,
    /// By which nodes tell whose certificate they have.
    pub fingerprint: String,
}

/// A change of the certificate authority, made by the shell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootChange {
    /// The root that vouches for the next, PEM: with another one the change is refused.
    pub from: String,
    /// `None`: the present root stays.
    pub to: Option<Box<Successor>>,
}

/// What joining hosts show: `SWMTKN-1-<root digest>-<secret>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokens {
    /// Makes a worker.
    pub worker: Sensitive,
    /// Makes a manager.
    pub manager: Sensitive,
}

/// Secrets of the swarm to be replaced, with what replaces them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// The new worker token.
    pub worker: Option<Sensitive>,
    /// The new manager token.
    pub manager: Option<Sensitive>,
    /// The new unlock key. Taken only when managers are to be locked, and needed when they were not.
    pub unlock_key: Option<Sensitive>,
    /// Who signs certificates.
    pub root: Option<RootChange>,
}

/// Text that must not be printed: `Debug` shows that it is there, and no more.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Sensitive(pub String);

impl fmt::Debug for Sensitive {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "<{} hidden bytes>", self.0.len())
    }
}
