//! Backups: a swarm's whole state in one file, to be proved and to be restored from.
//!
//! A file is a magic number, the format's version, a header in JSON, the tables as a snapshot holds them, and the SHA-256
//! of all that. The tables hold the swarm's identity, the key of its certificate authority, its tokens and secrets. They
//! are sealed (AES-256-GCM) under a key that PBKDF2 derives from a passphrase and a salt of this file's own, with the
//! header authenticated; or they are in the clear, when whoever made the file said so. Damage, a newer format and a wrong
//! passphrase are told apart: the checksum is looked at before the passphrase is. Nothing here touches a file.

use std::num::NonZeroU32;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_manager_core::store::{Image, Tables};
use shoal_proto::codec::CodecError;
use shoal_proto::model::{ClusterId, PayloadKind, Sensitive, Timestamp};

use crate::limits::{BACKUP_HEADER_BYTES, PASSPHRASE_ROUNDS, PASSPHRASE_ROUNDS_MAX};

const MAGIC: &[u8; 8] = b"SHOALBAK";
const VERSION: u32 = 1;
const SALT_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 32;
/// Magic, version, the header's length.
const PREFIX_BYTES: usize = 8 + 4 + 4;

/// What a backup says of itself, readable without a passphrase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The swarm.
    pub cluster: ClusterId,
    /// When it was made, by the clock of the manager that made it.
    pub created_at: Timestamp,
    /// The entry of the log that it reflects.
    pub index: u64,
    /// Of shoald.
    pub engine_version: String,
    /// How it is sealed; `None`: it is in the clear.
    pub seal: Option<Seal>,
}

/// How a passphrase becomes the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    salt: [u8; SALT_BYTES],
    rounds: u32,
}

/// A backup that was read whole.
pub struct Backup {
    /// What it says of itself.
    pub header: BackupHeader,
    /// The tables, as [`shoal_manager_core::refound`] takes them.
    pub(crate) image: Bytes,
    tables: Tables,
}

/// How many objects a backup holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub struct BackupCounts {
    pub nodes: usize,
    pub services: usize,
    pub tasks: usize,
    pub networks: usize,
    pub secrets: usize,
    pub configs: usize,
}

/// A backup can't be made or used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Something else.
    #[error("read the backup: this is not a file that 'shoal swarm backup' wrote")]
    Foreign,
    /// Of a later release.
    #[error("read the backup: its format is of version {found}, this shoald reads up to {VERSION}; upgrade Shoal")]
    Newer {
        /// Which.
        found: u32,
    },
    /// It was cut off or changed.
    #[error("read the backup: it is damaged ({what}); use another copy")]
    Damaged {
        /// What shows it.
        what: &'static str,
    },
    /// It is sealed.
    #[error("open the backup: it is sealed; name its passphrase")]
    Sealed,
    /// Another passphrase sealed it.
    #[error("open the backup: the passphrase is not the one that it was sealed with")]
    Passphrase,
    /// Too long a key derivation.
    #[error("open the backup: its passphrase would be hashed {rounds} times, at most {PASSPHRASE_ROUNDS_MAX} are done")]
    Rounds {
        /// How many.
        rounds: u32,
    },
    /// Empty passphrases protect nothing.
    #[error("seal the backup: the passphrase is empty")]
    Empty,
    /// The tables are of another release, or were damaged before they were backed up.
    #[error("read the tables in the backup")]
    Tables(#[source] CodecError),
    /// There is no swarm in it.
    #[error("read the tables in the backup: they hold no swarm")]
    NoSwarm,
    /// The system has no randomness, or a header grew too long.
    #[error("write the backup")]
    Write(#[source] std::io::Error),
}

/// Writes a backup of `image`, sealed when there is a passphrase.
///
/// # Errors
/// [`BackupError::Empty`], [`BackupError::Tables`], [`BackupError::NoSwarm`], [`BackupError::Write`].
pub fn write(image: &Image, now: Timestamp, passphrase: Option<&Sensitive>) -> Result<Vec<u8>, BackupError> {
    let cluster = image.cluster_id().ok_or(BackupError::NoSwarm)?;
    let mut body = image.encode().map_err(BackupError::Tables)?;
    let seal = match passphrase {
        Some(passphrase) if passphrase.0.is_empty() => return Err(BackupError::Empty),
        Some(_) => Some(Seal { salt: random().map_err(BackupError::Write)?, rounds: PASSPHRASE_ROUNDS }),
        None => None,
    };
    let engine_version = env!("CARGO_PKG_VERSION").to_owned();
    let header = BackupHeader { cluster, created_at: now, index: image.index(), engine_version, seal };
    let text = serde_json::to_vec(&header).map_err(std::io::Error::other).map_err(BackupError::Write)?;
    if let (Some(seal), Some(passphrase)) = (&header.seal, passphrase) {
        let sealed = seal.key(passphrase)?.seal_in_place_append_tag(nonce(), Aad::from(&text), &mut body);
        sealed.map_err(|_| BackupError::Write(std::io::Error::other("the tables are too long to be sealed")))?;
    }
    let length = u32::try_from(text.len()).map_err(std::io::Error::other).map_err(BackupError::Write)?;
    let mut file = Vec::with_capacity(PREFIX_BYTES + text.len() + body.len() + CHECKSUM_BYTES);
    file.extend_from_slice(MAGIC);
    file.extend_from_slice(&VERSION.to_le_bytes());
    file.extend_from_slice(&length.to_le_bytes());
    file.extend_from_slice(&text);
    file.append(&mut body);
    let checksum: [u8; CHECKSUM_BYTES] = Sha256::digest(&file).into();
    file.extend_from_slice(&checksum);
    Ok(file)
}

/// Reads a backup whole: its checksum, its seal, its tables.
///
/// # Errors
/// [`BackupError`].
pub fn read(file: &[u8], passphrase: Option<&Sensitive>) -> Result<Backup, BackupError> {
    let damaged = |what| BackupError::Damaged { what };
    let rest = file.strip_prefix(MAGIC).ok_or(BackupError::Foreign)?;
    let (version, rest) = rest.split_first_chunk::<4>().ok_or_else(|| damaged("it ends in its first bytes"))?;
    let found = u32::from_le_bytes(*version);
    if found > VERSION {
        return Err(BackupError::Newer { found });
    }
    let content = file.len().checked_sub(CHECKSUM_BYTES).ok_or_else(|| damaged("it ends in its first bytes"))?;
    let (content, checksum) = file.split_at(content);
    let expected: [u8; CHECKSUM_BYTES] = Sha256::digest(content).into();
    if expected != *checksum {
        return Err(damaged("its checksum is another"));
    }
    let (length, _) = rest.split_first_chunk::<4>().ok_or_else(|| damaged("it ends in its first bytes"))?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > BACKUP_HEADER_BYTES {
        return Err(damaged("its header is too long"));
    }
    let rest = content.get(PREFIX_BYTES..).ok_or_else(|| damaged("it ends in its first bytes"))?;
    let (text, body) = rest.split_at_checked(length).ok_or_else(|| damaged("it ends in its header"))?;
    let header: BackupHeader = serde_json::from_slice(text).map_err(|_| damaged("its header can't be read"))?;
    let image = match (&header.seal, passphrase) {
        (None, _) => Bytes::copy_from_slice(body),
        (Some(_), None) => return Err(BackupError::Sealed),
        (Some(seal), Some(passphrase)) => open(seal, passphrase, text, body)?,
    };
    let tables = Image::decode(&image).map_err(BackupError::Tables)?.into_tables();
    if tables.cluster().is_none_or(|cluster| cluster.id != header.cluster) {
        return Err(BackupError::NoSwarm);
    }
    Ok(Backup { header, image, tables })
}

impl Backup {
    /// The objects in it.
    #[must_use]
    pub fn counts(&self) -> BackupCounts {
        let payloads = |kind| self.tables.payloads().filter(|payload| payload.kind == kind).count();
        BackupCounts {
            nodes: self.tables.nodes().count(),
            services: self.tables.services().count(),
            tasks: self.tables.tasks().count(),
            networks: self.tables.networks().count(),
            secrets: payloads(PayloadKind::Secret),
            configs: payloads(PayloadKind::Config),
        }
    }

    /// The swarm's settings, its certificate authority among them: there in whatever [`read`] gave.
    #[must_use]
    pub fn cluster(&self) -> Option<&shoal_proto::model::Cluster> {
        self.tables.cluster().map(|cluster| &**cluster)
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Its bytes hold keys and secrets.
        out.debug_struct("Backup").field("header", &self.header).finish_non_exhaustive()
    }
}

impl Seal {
    fn key(&self, passphrase: &Sensitive) -> Result<LessSafeKey, BackupError> {
        let rounds = NonZeroU32::new(self.rounds).filter(|rounds| rounds.get() <= PASSPHRASE_ROUNDS_MAX);
        let rounds = rounds.ok_or(BackupError::Rounds { rounds: self.rounds })?;
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &self.salt, passphrase.0.as_bytes(), &mut key);
        let key = UnboundKey::new(&AES_256_GCM, &key).map_err(|_| BackupError::Passphrase)?;
        Ok(LessSafeKey::new(key))
    }
}

fn open(seal: &Seal, passphrase: &Sensitive, header: &[u8], body: &[u8]) -> Result<Bytes, BackupError> {
    let mut image = body.to_vec();
    let key = seal.key(passphrase)?;
    let length = key.open_in_place(nonce(), Aad::from(header), &mut image).map_err(|_| BackupError::Passphrase)?.len();
    image.truncate(length);
    Ok(image.into())
}

/// The same for every file: the salt makes each key another, and a key seals once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn random() -> Result<[u8; SALT_BYTES], std::io::Error> {
    let mut salt = [0; SALT_BYTES];
    SystemRandom::new().fill(&mut salt).map_err(|_| std::io::Error::other("the system has no randomness"))?;
    Ok(salt)
}

#[cfg(test)]
mod tests;
