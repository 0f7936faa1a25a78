//! The backup file format, which holds a swarm's entire state for verification and restore.
//!
//! A file consists of a magic number, the format version, a JSON header, a snapshot of the state store, and the SHA-256
//! of all preceding bytes. The snapshot contains the swarm's identity, CA key, tokens and secrets. Unless the user asks
//! for a plaintext backup, it is encrypted with AES-256-GCM, with the header as authenticated data. PBKDF2 derives the
//! key from a passphrase and a per-file salt.
//!
//! Corruption, a newer format and a wrong passphrase are distinct errors, because the checksum is verified before
//! decryption. This module does no file I/O.

use std::num::NonZeroU32;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_manager_core::store::{StoreSnapshot, Tables};
use shoal_proto::codec::CodecError;
use shoal_proto::model::{ClusterId, SecretOrConfigKind, Sensitive, Timestamp};

use crate::limits::{BACKUP_HEADER_BYTES, PASSPHRASE_ROUNDS, PASSPHRASE_ROUNDS_MAX};

const MAGIC: &[u8; 8] = b"SHOALBAK";
const VERSION: u32 = 1;
const SALT_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 32;
/// The size of the magic number, the version and the header length.
const PREFIX_BYTES: usize = 8 + 4 + 4;

/// Backup metadata, readable without a passphrase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    pub cluster: ClusterId,
    /// The creation time, by the clock of the manager that wrote the backup.
    pub created_at: Timestamp,
    /// The Raft log index of the snapshot.
    pub index: u64,
    /// The version of the shoald that wrote the backup.
    pub engine_version: String,
    /// `None` for an unencrypted backup.
    #[serde(rename = "seal")]
    pub encryption: Option<KeyDerivation>,
}

/// The PBKDF2 parameters that derive the encryption key from the passphrase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDerivation {
    salt: [u8; SALT_BYTES],
    rounds: u32,
}

/// A fully decoded and verified backup.
pub struct Backup {
    pub header: BackupHeader,
    /// The encoded store snapshot, as `shoal_manager_core` takes it for a restore.
    pub(crate) snapshot: Bytes,
    tables: Tables,
}

/// The number of objects of each kind in a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BackupCounts {
    pub nodes: usize,
    pub services: usize,
    pub tasks: usize,
    pub networks: usize,
    pub secrets: usize,
    pub configs: usize,
}

/// An error writing or reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file does not start with the magic number.
    #[error("failed to read the backup: the file was not written by 'shoal swarm backup'")]
    NotABackup,
    /// A later release wrote the file.
    #[error(
        "failed to read the backup: it has format version {found}, but this shoald supports only up to {VERSION}; upgrade Shoal"
    )]
    Newer { found: u32 },
    /// The file is truncated or modified.
    #[error("failed to read the backup: the file is damaged ({what}); use another copy")]
    Damaged {
        /// The symptom.
        what: &'static str,
    },
    /// The backup is encrypted and no passphrase was given.
    #[error("failed to open the backup: it is encrypted; provide its passphrase")]
    PassphraseRequired,
    #[error("failed to open the backup: wrong passphrase")]
    WrongPassphrase,
    /// The header's PBKDF2 round count is zero or above the limit.
    #[error(
        "failed to open the backup: it specifies {rounds} key derivation rounds, and the limit is {PASSPHRASE_ROUNDS_MAX}"
    )]
    Rounds { rounds: u32 },
    /// An empty passphrase would protect nothing.
    #[error("failed to encrypt the backup: the passphrase is empty")]
    EmptyPassphrase,
    /// The snapshot is from an incompatible release, or was corrupt before the backup was made.
    #[error("failed to read the swarm state in the backup")]
    Tables(#[source] CodecError),
    /// The snapshot has no cluster object that matches the header.
    #[error("failed to read the swarm state in the backup: it contains no swarm")]
    NoSwarm,
    /// The system random number generator failed, or the header or snapshot is too large.
    #[error("failed to write the backup")]
    Write(#[source] std::io::Error),
}

/// Encodes a store snapshot as a backup file, encrypted if a passphrase is given.
pub fn write(snapshot: &StoreSnapshot, now: Timestamp, passphrase: Option<&Sensitive>) -> Result<Vec<u8>, BackupError> {
    let cluster = snapshot.cluster_id().ok_or(BackupError::NoSwarm)?;
    let mut body = snapshot.encode().map_err(BackupError::Tables)?;
    let encryption = match passphrase {
        Some(passphrase) if passphrase.0.is_empty() => return Err(BackupError::EmptyPassphrase),
        Some(_) => Some(KeyDerivation {
            salt: random_salt().map_err(BackupError::Write)?,
            rounds: PASSPHRASE_ROUNDS,
        }),
        None => None,
    };
    let engine_version = env!("CARGO_PKG_VERSION").to_owned();
    let header = BackupHeader {
        cluster,
        created_at: now,
        index: snapshot.index(),
        engine_version,
        encryption,
    };
    let header_json = serde_json::to_vec(&header)
        .map_err(std::io::Error::other)
        .map_err(BackupError::Write)?;
    if let (Some(encryption), Some(passphrase)) = (&header.encryption, passphrase) {
        let encrypted =
            encryption
                .key(passphrase)?
                .seal_in_place_append_tag(nonce(), Aad::from(&header_json), &mut body);
        encrypted.map_err(|_| BackupError::Write(std::io::Error::other("the swarm state is too large to encrypt")))?;
    }
    let length = u32::try_from(header_json.len())
        .map_err(std::io::Error::other)
        .map_err(BackupError::Write)?;
    let mut file = Vec::with_capacity(PREFIX_BYTES + header_json.len() + body.len() + CHECKSUM_BYTES);
    file.extend_from_slice(MAGIC);
    file.extend_from_slice(&VERSION.to_le_bytes());
    file.extend_from_slice(&length.to_le_bytes());
    file.extend_from_slice(&header_json);
    file.append(&mut body);
    let checksum: [u8; CHECKSUM_BYTES] = Sha256::digest(&file).into();
    file.extend_from_slice(&checksum);
    Ok(file)
}

/// Verifies a backup's checksum, decrypts it and decodes its snapshot.
pub fn read(file: &[u8], passphrase: Option<&Sensitive>) -> Result<Backup, BackupError> {
    let Sections {
        header: header_json,
        body,
    } = verify_and_split(file)?;
    let header: BackupHeader = serde_json::from_slice(header_json).map_err(|_| damaged("its header is invalid"))?;
    let snapshot = match (&header.encryption, passphrase) {
        (None, _) => Bytes::copy_from_slice(body),
        (Some(_), None) => return Err(BackupError::PassphraseRequired),
        (Some(encryption), Some(passphrase)) => decrypt(encryption, passphrase, header_json, body)?,
    };
    let tables = StoreSnapshot::decode(&snapshot)
        .map_err(BackupError::Tables)?
        .into_tables();
    if tables.cluster().is_none_or(|cluster| cluster.id != header.cluster) {
        return Err(BackupError::NoSwarm);
    }
    Ok(Backup {
        header,
        snapshot,
        tables,
    })
}

/// The parts of a backup file that are covered by its checksum.
struct Sections<'a> {
    /// The JSON header.
    header: &'a [u8],
    /// The snapshot, which may be encrypted.
    body: &'a [u8],
}

/// Checks the file's magic number, version and checksum, and locates its sections.
fn verify_and_split(file: &[u8]) -> Result<Sections<'_>, BackupError> {
    let truncated = || damaged("it is truncated before the header");
    let after_magic = file.strip_prefix(MAGIC).ok_or(BackupError::NotABackup)?;
    let (version, after_version) = after_magic.split_first_chunk::<4>().ok_or_else(truncated)?;
    let found = u32::from_le_bytes(*version);
    if found > VERSION {
        return Err(BackupError::Newer { found });
    }

    let (content, checksum) = file.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(truncated)?;
    let expected: [u8; CHECKSUM_BYTES] = Sha256::digest(content).into();
    if expected != *checksum {
        return Err(damaged("checksum mismatch"));
    }

    let (length, _) = after_version.split_first_chunk::<4>().ok_or_else(truncated)?;
    let header_length = u32::from_le_bytes(*length) as usize;
    if header_length > BACKUP_HEADER_BYTES {
        return Err(damaged("its header is too long"));
    }
    let sections = content.get(PREFIX_BYTES..).ok_or_else(truncated)?;
    let (header, body) = sections
        .split_at_checked(header_length)
        .ok_or_else(|| damaged("its header is truncated"))?;
    Ok(Sections { header, body })
}

fn damaged(what: &'static str) -> BackupError {
    BackupError::Damaged { what }
}

impl Backup {
    /// Counts the objects in the backup.
    #[must_use]
    pub fn counts(&self) -> BackupCounts {
        let count_kind = |kind| {
            self.tables
                .secrets_and_configs()
                .filter(|object| object.kind == kind)
                .count()
        };
        BackupCounts {
            nodes: self.tables.nodes().count(),
            services: self.tables.services().count(),
            tasks: self.tables.tasks().count(),
            networks: self.tables.networks().count(),
            secrets: count_kind(SecretOrConfigKind::Secret),
            configs: count_kind(SecretOrConfigKind::Config),
        }
    }

    /// Returns the cluster object, which includes the root CA. Always `Some` for a backup returned by [`read`].
    #[must_use]
    pub fn cluster(&self) -> Option<&shoal_proto::model::Cluster> {
        self.tables.cluster().map(|cluster| &**cluster)
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Omit the snapshot, which contains keys and secrets.
        out.debug_struct("Backup")
            .field("header", &self.header)
            .finish_non_exhaustive()
    }
}

impl KeyDerivation {
    fn key(&self, passphrase: &Sensitive) -> Result<LessSafeKey, BackupError> {
        let rounds = NonZeroU32::new(self.rounds).filter(|rounds| rounds.get() <= PASSPHRASE_ROUNDS_MAX);
        let rounds = rounds.ok_or(BackupError::Rounds { rounds: self.rounds })?;
        let mut key = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            rounds,
            &self.salt,
            passphrase.0.as_bytes(),
            &mut key,
        );
        let key = UnboundKey::new(&AES_256_GCM, &key).map_err(|_| BackupError::WrongPassphrase)?;
        Ok(LessSafeKey::new(key))
    }
}

fn decrypt(
    encryption: &KeyDerivation,
    passphrase: &Sensitive,
    header: &[u8],
    body: &[u8],
) -> Result<Bytes, BackupError> {
    let mut snapshot = body.to_vec();
    let key = encryption.key(passphrase)?;
    let length = key
        .open_in_place(nonce(), Aad::from(header), &mut snapshot)
        .map_err(|_| BackupError::WrongPassphrase)?
        .len();
    snapshot.truncate(length);
    Ok(snapshot.into())
}

/// Returns a fixed nonce. This is safe because the salt gives each file its own key, and each key encrypts only once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn random_salt() -> Result<[u8; SALT_BYTES], std::io::Error> {
    let mut salt = [0; SALT_BYTES];
    SystemRandom::new()
        .fill(&mut salt)
        .map_err(|_| std::io::Error::other("the system random number generator failed"))?;
    Ok(salt)
}

#[cfg(test)]
mod tests;
