//! This node's WireGuard keys, stored in a file that only root can read. They survive a daemon restart, so traffic
//! resumes without any key distribution.
//!
//! There is one key, or two during a rotation. A new key is first distributed and used alongside the old one. Each peer
//! switches to it after a successful handshake, and the old key is deleted once all have switched. No packet is ever
//! encrypted with a key that the peer does not know.
//!
//! Invariant: a key is on disk before it is published.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::Rng;
use shoal_fs::state_file::{self, Durability, unreadable};
use shoal_proto::model::{SensitiveBytes, TunnelKey};

use super::session::OwnKey;
use crate::limits::TUNNEL_KEY_SETTLED;

/// The keys, the active one first.
#[derive(Debug)]
pub(crate) struct Keyring {
    path: PathBuf,
    keys: Vec<DatedKey>,
}

#[derive(Debug, Clone)]
struct DatedKey {
    key: OwnKey,
    /// The creation time, since the Unix epoch.
    created: Duration,
}

/// The next step of key rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyStep {
    /// Nothing to do.
    Keep,
    /// Generate and publish a new key.
    Add,
    /// Delete the older key.
    RemoveOld,
}

impl Keyring {
    /// Loads the keys, or generates the first one. `now` is the time since the Unix epoch.
    pub(crate) fn open(path: &Path, now: Duration) -> io::Result<Self> {
        let mut ring = Self {
            path: path.to_owned(),
            keys: read(path)?,
        };
        if ring.keys.is_empty() {
            ring.keys.push(DatedKey::generate(now));
            ring.save()?;
        }
        Ok(ring)
    }

    /// Returns the public keys, the active one first.
    pub(crate) fn public(&self) -> Vec<TunnelKey> {
        self.keys.iter().map(|dated| dated.key.public).collect()
    }

    /// Returns the private keys, in the same order.
    pub(crate) fn secrets(&self) -> Vec<SensitiveBytes> {
        self.keys
            .iter()
            .map(|dated| dated.key.secret().to_bytes().to_vec().into())
            .collect()
    }

    /// Returns the key that is replacing the active one, if any.
    pub(crate) fn next(&self) -> Option<TunnelKey> {
        self.keys.get(1).map(|dated| dated.key.public)
    }

    /// Returns the next rotation step for a maximum key age of `age_max`. `settled` means that the managers have all
    /// keys and every peer has a session with the new one.
    pub(crate) fn step(&self, now: Duration, age_max: Duration, settled: bool) -> KeyStep {
        match self.keys.as_slice() {
            [active] if now.saturating_sub(active.created) >= age_max => KeyStep::Add,
            [_, next] if settled && now.saturating_sub(next.created) >= TUNNEL_KEY_SETTLED.min(age_max) => {
                KeyStep::RemoveOld
            }
            _ => KeyStep::Keep,
        }
    }

    /// Performs a step and saves the file. If saving fails, the keys are unchanged.
    pub(crate) fn apply_step(&mut self, step: KeyStep, now: Duration) -> io::Result<()> {
        let previous_keys = self.keys.clone();
        match step {
            KeyStep::Keep => return Ok(()),
            KeyStep::Add => self.keys.push(DatedKey::generate(now)),
            KeyStep::RemoveOld => drop(self.keys.remove(0)),
        }
        let saved = self.save();
        if saved.is_err() {
            self.keys = previous_keys;
        }
        saved
    }

    /// Deletes the file after the node has left the swarm.
    pub(crate) fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes a line for each key: its creation time in Unix seconds, and the private key. `TunnelKey` only supplies
    /// the text encoding.
    fn save(&self) -> io::Result<()> {
        let mut text = Vec::new();
        for dated in &self.keys {
            writeln!(
                text,
                "{} {}",
                dated.created.as_secs(),
                TunnelKey(dated.key.secret().to_bytes())
            )?;
        }
        state_file::replace(&self.path, &text, Durability::Synced)
    }
}

impl DatedKey {
    fn generate(now: Duration) -> Self {
        let mut secret = [0; 32];
        rand::rng().fill_bytes(&mut secret);
        Self {
            key: OwnKey::new(secret),
            created: now,
        }
    }
}

/// Fails if the key file exists and cannot be parsed.
pub fn check_tunnel_keys(path: &Path) -> io::Result<()> {
    read(path).map(drop)
}

/// Reads the key file. The result is empty only if the file does not exist.
fn read(path: &Path) -> io::Result<Vec<DatedKey>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes?,
    };
    let keys: Option<Vec<DatedKey>> = String::from_utf8_lossy(&bytes).lines().map(parse).collect();
    keys.filter(|keys| matches!(keys.len(), 1 | 2)).ok_or_else(|| {
        unreadable(
            "expected one or two keys",
            "delete it: the node then generates a new key",
        )
    })
}

fn parse(line: &str) -> Option<DatedKey> {
    let (created, secret) = line.split_once(' ')?;
    let secret: TunnelKey = secret.parse().ok()?;
    Some(DatedKey {
        key: OwnKey::new(secret.0),
        created: Duration::from_secs(created.parse().ok()?),
    })
}
