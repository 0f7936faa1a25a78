//! This node's keys of the tunnel, on disk and readable by root alone: a restart of the daemon keeps them, so that its
//! peers need not be told anything before packets flow again.
//!
//! There is one key, or two while one replaces the other. A new key is told to all first and used beside the old one;
//! peer by peer packets go over to it when a handshake under it succeeded; once that is so everywhere the old one is
//! forgotten. So no packet is ever encrypted for a peer that can't open it.
//!
//! Invariant: what was told to others is on disk before.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::RngCore;
use shoal_fs::state_file::{self, Durability, unreadable};
use shoal_proto::model::TunnelKey;

use super::link::OwnKey;
use crate::limits::TUNNEL_KEY_SETTLED;

/// The keys, the one in use first.
#[derive(Debug)]
pub(crate) struct Keyring {
    path: PathBuf,
    keys: Vec<DatedKey>,
}

#[derive(Debug, Clone)]
struct DatedKey {
    key: OwnKey,
    /// Since 1970.
    born: Duration,
}

/// What is to be done with the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyStep {
    /// Nothing.
    Keep,
    /// A new key is made and told to all.
    Add,
    /// The older key is forgotten.
    Forget,
}

impl Keyring {
    /// Reads the keys, or makes the first. `now` counts from 1970.
    pub(crate) fn open(path: &Path, now: Duration) -> io::Result<Self> {
        let mut ring = Self { path: path.to_owned(), keys: read(path)? };
        if ring.keys.is_empty() {
            ring.keys.push(DatedKey::draw(now));
            ring.save()?;
        }
        Ok(ring)
    }

    /// The public halves, the key in use first.
    pub(crate) fn public(&self) -> Vec<TunnelKey> {
        self.keys.iter().map(|dated| dated.key.public).collect()
    }

    /// The keys themselves, in the same order.
    pub(crate) fn own(&self) -> Vec<OwnKey> {
        self.keys.iter().map(|dated| dated.key.clone()).collect()
    }

    /// The key that replaces the one in use.
    pub(crate) fn next(&self) -> Option<TunnelKey> {
        self.keys.get(1).map(|dated| dated.key.public)
    }

    /// What is to be done, when keys get as old as `age_max`. `settled`: the managers were told all keys, and every peer
    /// can be spoken to under the next one.
    pub(crate) fn step(&self, now: Duration, age_max: Duration, settled: bool) -> KeyStep {
        match self.keys.as_slice() {
            [used] if now.saturating_sub(used.born) >= age_max => KeyStep::Add,
            [_, next] if settled && now.saturating_sub(next.born) >= TUNNEL_KEY_SETTLED.min(age_max) => KeyStep::Forget,
            _ => KeyStep::Keep,
        }
    }

    /// Does it; the file first.
    pub(crate) fn take_step(&mut self, step: KeyStep, now: Duration) -> io::Result<()> {
        let before = self.keys.clone();
        match step {
            KeyStep::Keep => return Ok(()),
            KeyStep::Add => self.keys.push(DatedKey::draw(now)),
            KeyStep::Forget => drop(self.keys.remove(0)),
        }
        let saved = self.save();
        if saved.is_err() {
            self.keys = before;
        }
        saved
    }

    /// Removes the file: the swarm was left.
    pub(crate) fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn save(&self) -> io::Result<()> {
        let mut text = Vec::new();
        for dated in &self.keys {
            writeln!(text, "{} {}", dated.born.as_secs(), TunnelKey(dated.key.secret().to_bytes()))?;
        }
        state_file::replace(&self.path, &text, Durability::Synced)
    }
}

impl DatedKey {
    fn draw(now: Duration) -> Self {
        let mut secret = [0; 32];
        rand::rng().fill_bytes(&mut secret);
        Self { key: OwnKey::new(secret), born: now }
    }
}

/// Fails if the key file exists and cannot be parsed.
pub fn check_tunnel_keys(path: &Path) -> io::Result<()> {
    read(path).map(drop)
}

/// Returns no keys only if the file does not exist.
fn read(path: &Path) -> io::Result<Vec<DatedKey>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes?,
    };
    let keys: Option<Vec<DatedKey>> = String::from_utf8_lossy(&bytes).lines().map(parse).collect();
    keys.filter(|keys| matches!(keys.len(), 1 | 2))
        .ok_or_else(|| unreadable("expected one or two keys", "delete it: the node then generates a new key"))
}

fn parse(line: &str) -> Option<DatedKey> {
    let (born, secret) = line.split_once(' ')?;
    let secret: TunnelKey = secret.parse().ok()?;
    Some(DatedKey { key: OwnKey::new(secret.0), born: Duration::from_secs(born.parse().ok()?) })
}
