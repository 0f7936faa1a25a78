//! The secrets that a node stores on disk: its private key and, on a manager, the data encryption keys. With autolock
//! on, all of them are encrypted.
//!
//! This module owns the order in which these files change, so that a node can restart after a crash at any point. A
//! data key is stored before anything is encrypted with it, and is kept until nothing is. A new unlock key takes effect
//! with a single rename.

use std::path::Path;

use shoal_manager::keys::{DataKey, DataKeys, KeyError, KeyFile, UnlockKey};
use shoal_proto::model::Role;

use super::{CertificateFiles, Credentials, Enrolled, FilesError};

/// A node's on-disk secrets.
#[derive(Debug)]
pub struct Keystore {
    certificates: CertificateFiles,
    key_file: KeyFile,
    /// Set only on a manager.
    keys: Option<DataKeys>,
    /// The key that encrypts `keys`.
    unlock: Option<UnlockKey>,
}

impl Keystore {
    /// Creates the keystore of a node that has just joined a swarm.
    pub fn create(swarm_directory: &Path, enrolled: &Enrolled) -> Result<Self, FilesError> {
        let mut keystore = Self::empty(swarm_directory);
        keystore.store(enrolled)?;
        Ok(keystore)
    }

    /// Opens the keystore. Returns `None` if the node has no certificate.
    ///
    /// # Errors
    /// Fails with [`KeyError::Locked`] if an unlock key is required, and with [`KeyError::WrongKey`] if `unlock` is
    /// wrong.
    pub fn open(swarm_directory: &Path, unlock: Option<UnlockKey>) -> Result<Option<(Self, Credentials)>, FilesError> {
        let mut keystore = Self {
            unlock,
            ..Self::empty(swarm_directory)
        };
        let Some(holder) = keystore.certificates.holder()? else {
            return Ok(None);
        };
        if holder.role == Role::Manager {
            keystore.keys = keystore.key_file.load(keystore.unlock.as_ref())?;
            if keystore.keys.is_none() {
                keystore.generate_keys(None)?;
            }
        }
        let credentials = keystore.certificates.load(keystore.keys.as_ref())?;
        Ok(credentials.map(|credentials| (keystore, credentials)))
    }

    fn empty(swarm_directory: &Path) -> Self {
        let certificates = CertificateFiles::new(swarm_directory);
        Self {
            certificates,
            key_file: KeyFile::new(swarm_directory),
            keys: None,
            unlock: None,
        }
    }

    /// Stores new credentials. If autolock is on, a worker that is promoted to manager is locked immediately.
    ///
    /// # Errors
    /// On failure, the current certificate remains on disk.
    pub fn store(&mut self, enrolled: &Enrolled) -> Result<(), FilesError> {
        if enrolled.credentials.holder.role == Role::Manager && self.keys.is_none() {
            self.generate_keys(enrolled.unlock_key.clone())?;
        }
        self.write(&enrolled.credentials)
    }

    fn generate_keys(&mut self, unlock: Option<UnlockKey>) -> Result<(), FilesError> {
        let keys = DataKeys::generate();
        self.key_file.store(&keys, unlock.as_ref())?;
        self.keys = Some(keys);
        self.unlock = unlock;
        Ok(())
    }

    /// Stores the credentials. The private key is encrypted only on a manager with autolock on.
    fn write(&self, credentials: &Credentials) -> Result<(), FilesError> {
        let encrypt = self.unlock.is_some() && credentials.holder.role == Role::Manager;
        let keys = if encrypt { self.keys.as_ref() } else { None };
        self.certificates.store(credentials, keys)
    }

    /// Returns the keys that encrypt the manager's Raft log. `None` on a worker.
    #[must_use]
    pub fn keys(&self) -> Option<&DataKeys> {
        self.keys.as_ref()
    }

    /// Returns the key that this node needs in order to start, or `None` if it is not locked.
    #[must_use]
    pub fn unlock_key(&self) -> Option<&UnlockKey> {
        self.unlock.as_ref()
    }

    /// Switches to a new data key and encrypts the data keys with `unlock`, or stores them unencrypted if it is `None`.
    /// The caller must re-encrypt existing data with the new key, then call [`Keystore::finish_rotation`] to drop the
    /// old keys.
    ///
    /// # Errors
    /// Nothing changes on failure.
    pub fn start_rotation(&mut self, unlock: Option<UnlockKey>) -> Result<(), FilesError> {
        let Some(keys) = &self.keys else { return Ok(()) };
        let renewed = keys.rotated();
        self.key_file.store(&renewed, unlock.as_ref())?;
        self.keys = Some(renewed);
        self.unlock = unlock;
        Ok(())
    }

    /// Returns the data key with which the log must still be re-encrypted, if a rotation is in progress.
    #[must_use]
    pub fn pending_key(&self) -> Option<&DataKey> {
        self.keys
            .as_ref()
            .filter(|keys| !keys.is_rotation_complete())
            .map(DataKeys::current)
    }

    /// Completes a rotation once the log is encrypted with the current data key: re-encrypts the private key and drops
    /// the old keys.
    ///
    /// # Errors
    /// Safe to retry after a failure.
    pub fn finish_rotation(&mut self, credentials: &Credentials) -> Result<(), FilesError> {
        self.write(credentials)?;
        let Some(keys) = &self.keys else { return Ok(()) };
        let current_only = keys.current_only();
        self.key_file.store(&current_only, self.unlock.as_ref())?;
        self.keys = Some(current_only);
        Ok(())
    }

    /// Deletes the data keys after a demotion. The log must already be deleted and the worker certificate stored.
    pub fn remove_keys(&mut self) -> Result<(), FilesError> {
        self.key_file.remove()?;
        self.keys = None;
        self.unlock = None;
        Ok(())
    }
}

/// Returns whether the error means that an unlock key is required.
#[must_use]
pub fn is_locked(error: &FilesError) -> bool {
    matches!(error, FilesError::Key(KeyError::Locked))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_manager::ca::{IssueParams, KeyAndRequest, RootSigner};
    use shoal_proto::model::{ClusterId, Id, NodeId, Timestamp};

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    fn enrolled(role: Role, unlock_key: Option<UnlockKey>) -> Enrolled {
        let root = RootSigner::generate(NOW).unwrap();
        let key_and_csr = KeyAndRequest::generate().unwrap();
        let node = NodeId::from_random(1);
        let cluster = ClusterId::from_random(2);
        let issuance = IssueParams {
            node,
            role,
            cluster,
            expiry: std::time::Duration::from_secs(7200),
        };
        let certificate = root.sign(&key_and_csr.request_pem, &issuance, NOW).unwrap();
        let credentials =
            Credentials::new(certificate, key_and_csr.key_pem, root.certificate_pem().to_owned()).unwrap();
        Enrolled {
            credentials,
            unlock_key,
            time: NOW,
        }
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for item in fs::read_dir(from).unwrap() {
            let path = item.unwrap().path();
            let target = to.join(path.file_name().unwrap());
            if path.is_dir() {
                copy(&path, &target);
            } else {
                fs::copy(&path, &target).unwrap();
            }
        }
    }

    #[test]
    fn locked_manager_cannot_be_opened_without_its_key() {
        let directory = tempfile::tempdir().unwrap();
        let key = UnlockKey::generate();
        let manager = enrolled(Role::Manager, Some(key.clone()));
        let keystore = Keystore::create(directory.path(), &manager).unwrap();
        let keys = keystore.keys().cloned();
        let text = fs::read_to_string(directory.path().join("certificates/swarm-node.key")).unwrap();
        assert!(text.contains("ENCRYPTED PRIVATE KEY"), "{text}");
        assert!(is_locked(&Keystore::open(directory.path(), None).unwrap_err()));
        let wrong = Keystore::open(directory.path(), Some(UnlockKey::generate())).unwrap_err();
        assert!(matches!(wrong, FilesError::Key(KeyError::WrongKey)));
        let (keystore, credentials) = Keystore::open(directory.path(), Some(key)).unwrap().unwrap();
        assert_eq!(
            (keystore.keys().cloned(), credentials.key_pem),
            (keys, manager.credentials.key_pem)
        );
    }

    #[test]
    fn the_remains_of_a_failed_store_do_not_block_the_next() {
        let directory = tempfile::tempdir().unwrap();
        let files = CertificateFiles::new(directory.path());
        files.store(&enrolled(Role::Worker, None).credentials, None).unwrap();
        let live = directory.path().join("certificates");
        copy(&live, &live.with_extension("old"));
        let renewed = enrolled(Role::Worker, None).credentials;
        files.store(&renewed, None).unwrap();
        assert_eq!(files.load(None).unwrap().unwrap().key_pem, renewed.key_pem);
    }

    #[test]
    fn a_damaged_or_missing_file_is_named_in_the_error() {
        let directory = tempfile::tempdir().unwrap();
        Keystore::create(directory.path(), &enrolled(Role::Manager, None)).unwrap();
        let error = || Keystore::open(directory.path(), None).unwrap_err().to_string();
        for name in ["swarm-node.crt", "swarm-node.key", "swarm-root-ca.crt"] {
            let path = directory.path().join("certificates").join(name);
            let intact = fs::read(&path).unwrap();
            fs::write(&path, "damaged").unwrap();
            assert!(error().contains(path.to_str().unwrap()), "{}", error());
            fs::remove_file(&path).unwrap();
            assert!(error().contains(path.to_str().unwrap()), "{}", error());
            fs::write(&path, intact).unwrap();
        }
        assert!(Keystore::open(directory.path(), None).unwrap().is_some());
    }

    /// Every intermediate disk state during an unlock key change can be opened with the old or the new key.
    #[test]
    fn unlock_key_change_survives_a_crash_at_any_point() {
        let old = UnlockKey::generate();
        let new = UnlockKey::generate();
        for (before, after) in [(None, Some(&new)), (Some(&old), Some(&new)), (Some(&old), None)] {
            let directory = tempfile::tempdir().unwrap();
            let manager = enrolled(Role::Manager, before.cloned());
            let mut keystore = Keystore::create(directory.path(), &manager).unwrap();
            let log_key = keystore.keys().unwrap().current().clone();
            keystore.start_rotation(after.cloned()).unwrap();
            let crashed = tempfile::tempdir().unwrap();
            copy(directory.path(), crashed.path());
            let (mut resumed, credentials) = Keystore::open(crashed.path(), after.cloned()).unwrap().unwrap();
            assert_eq!(credentials.key_pem, manager.credentials.key_pem);
            // The log is still encrypted with the previous key, which must remain available.
            assert!(format!("{:?}", resumed.keys()).contains("previous") && resumed.pending_key().is_some());
            assert_ne!(resumed.pending_key(), Some(&log_key));
            resumed.finish_rotation(&credentials).unwrap();
            keystore.finish_rotation(&manager.credentials).unwrap();
            for directory in [crashed.path(), directory.path()] {
                let (keystore, credentials) = Keystore::open(directory, after.cloned()).unwrap().unwrap();
                assert_eq!(credentials.key_pem, manager.credentials.key_pem);
                assert_eq!((keystore.pending_key(), keystore.unlock_key()), (None, after));
                let text = fs::read_to_string(directory.join("certificates/swarm-node.key")).unwrap();
                assert_eq!(text.contains("ENCRYPTED"), after.is_some());
            }
        }
    }

    #[test]
    fn workers_start_without_a_key_and_are_locked_when_promoted() {
        let directory = tempfile::tempdir().unwrap();
        let key = UnlockKey::generate();
        let mut keystore = Keystore::create(directory.path(), &enrolled(Role::Worker, None)).unwrap();
        assert!(keystore.keys().is_none());
        keystore.store(&enrolled(Role::Manager, Some(key.clone()))).unwrap();
        assert!(is_locked(&Keystore::open(directory.path(), None).unwrap_err()));
        keystore.store(&enrolled(Role::Worker, None)).unwrap();
        // After a crash before the keys are removed, the node still opens as a worker.
        let (_, credentials) = Keystore::open(directory.path(), None).unwrap().unwrap();
        assert_eq!(credentials.holder.role, Role::Worker);
        keystore.remove_keys().unwrap();
        keystore.store(&enrolled(Role::Manager, None)).unwrap();
        assert!(
            Keystore::open(directory.path(), None)
                .unwrap()
                .unwrap()
                .0
                .unlock_key()
                .is_none()
        );
    }
}
