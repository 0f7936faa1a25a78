//! What a node keeps secret on its disk: its private key and, while it manages, the data keys. While managers are locked
//! all of it is sealed.
//!
//! Owns the order in which these files change, so that a node that is cut off anywhere starts again. A data key is there
//! before anything lies under it and stays until nothing does; the unlock key takes effect with one rename.

use std::path::Path;

use shoal_manager::keys::{DataKey, DataKeys, KeyError, KeyFile, UnlockKey};
use shoal_proto::model::Role;

use super::{CertificateFiles, Credentials, Enrolled, FilesError};

/// A node's secrets on its disk.
#[derive(Debug)]
pub struct Vault {
    certificates: CertificateFiles,
    key_file: KeyFile,
    /// A manager's.
    keys: Option<DataKeys>,
    /// What seals them.
    unlock: Option<UnlockKey>,
}

impl Vault {
    /// Of a node that is new to its swarm.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn create(swarm_directory: &Path, enrolled: &Enrolled) -> Result<Self, FilesError> {
        let mut vault = Self::empty(swarm_directory);
        vault.keep(enrolled)?;
        Ok(vault)
    }

    /// What lies on the disk; `None` when this node has no certificate.
    ///
    /// # Errors
    /// [`FilesError`]; [`KeyError::Locked`] when `unlock` is needed, [`KeyError::WrongKey`] when it is another.
    pub fn open(swarm_directory: &Path, unlock: Option<UnlockKey>) -> Result<Option<(Self, Credentials)>, FilesError> {
        let mut vault = Self { unlock, ..Self::empty(swarm_directory) };
        let Some(holder) = vault.certificates.holder()? else { return Ok(None) };
        if holder.role == Role::Manager {
            vault.keys = vault.key_file.load(vault.unlock.as_ref())?;
            if vault.keys.is_none() {
                vault.make_keys(None)?;
            }
        }
        let credentials = vault.certificates.load(vault.keys.as_ref())?;
        Ok(credentials.map(|credentials| (vault, credentials)))
    }

    fn empty(swarm_directory: &Path) -> Self {
        let certificates = CertificateFiles::new(swarm_directory);
        Self { certificates, key_file: KeyFile::new(swarm_directory), keys: None, unlock: None }
    }

    /// Keeps the next certificate. A worker that becomes a manager is locked at once if managers are.
    ///
    /// # Errors
    /// [`FilesError`]; the present certificate stays.
    pub fn keep(&mut self, enrolled: &Enrolled) -> Result<(), FilesError> {
        if enrolled.credentials.holder.role == Role::Manager && self.keys.is_none() {
            self.make_keys(enrolled.unlock_key.clone())?;
        }
        self.write(&enrolled.credentials)
    }

    fn make_keys(&mut self, unlock: Option<UnlockKey>) -> Result<(), FilesError> {
        let keys = DataKeys::generate();
        self.key_file.store(&keys, unlock.as_ref())?;
        self.keys = Some(keys);
        self.unlock = unlock;
        Ok(())
    }

    fn write(&self, credentials: &Credentials) -> Result<(), FilesError> {
        let is_sealed = self.unlock.is_some() && credentials.holder.role == Role::Manager;
        self.certificates.store(credentials, self.keys.as_ref().filter(|_| is_sealed))
    }

    /// What opens the manager's log. `None` on a worker.
    #[must_use]
    pub fn keys(&self) -> Option<&DataKeys> {
        self.keys.as_ref()
    }

    /// What this node needs to start; `None`: nothing.
    #[must_use]
    pub fn unlock_key(&self) -> Option<&UnlockKey> {
        self.unlock.as_ref()
    }

    /// Seals the data keys under `unlock` from now on, or no longer, and takes a new one into use. What lies under those
    /// of before is to be written anew, then [`Vault::settle`] forgets them.
    ///
    /// # Errors
    /// [`FilesError`]; everything is as it was.
    pub fn relock(&mut self, unlock: Option<UnlockKey>) -> Result<(), FilesError> {
        let Some(keys) = &self.keys else { return Ok(()) };
        let renewed = keys.renewed();
        self.key_file.store(&renewed, unlock.as_ref())?;
        self.keys = Some(renewed);
        self.unlock = unlock;
        Ok(())
    }

    /// The data key under which the log is still to be written anew.
    #[must_use]
    pub fn unsettled(&self) -> Option<&DataKey> {
        self.keys.as_ref().filter(|keys| !keys.is_settled()).map(DataKeys::current)
    }

    /// The log lies under the data key in use: the private key follows, and the keys of before are forgotten.
    ///
    /// # Errors
    /// [`FilesError`]; it may be called again.
    pub fn settle(&mut self, credentials: &Credentials) -> Result<(), FilesError> {
        self.write(credentials)?;
        let Some(keys) = &self.keys else { return Ok(()) };
        let settled = keys.settled();
        self.key_file.store(&settled, self.unlock.as_ref())?;
        self.keys = Some(settled);
        Ok(())
    }

    /// Forgets the data keys: this node is a worker, its log is gone and its certificate written.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn forget_keys(&mut self) -> Result<(), FilesError> {
        self.key_file.remove()?;
        self.keys = None;
        self.unlock = None;
        Ok(())
    }
}

/// Whether it is an unlock key that is missing.
#[must_use]
pub fn is_locked(error: &FilesError) -> bool {
    matches!(error, FilesError::Key(KeyError::Locked))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_manager::ca::{Issuance, KeyAndRequest, Root};
    use shoal_proto::model::{ClusterId, Id, NodeId, Timestamp};

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    fn enrolled(role: Role, unlock_key: Option<UnlockKey>) -> Enrolled {
        let root = Root::generate(NOW).unwrap();
        let made = KeyAndRequest::generate().unwrap();
        let (node, cluster) = (NodeId::from_random(1), ClusterId::from_random(2));
        let issuance = Issuance { node, role, cluster, expiry: std::time::Duration::from_secs(7200) };
        let certificate = root.sign(&made.request_pem, &issuance, NOW).unwrap();
        let credentials = Credentials::new(certificate, made.key_pem, root.certificate_pem().to_owned()).unwrap();
        Enrolled { credentials, unlock_key, time: NOW }
    }

    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for item in fs::read_dir(from).unwrap() {
            let path = item.unwrap().path();
            let beside = to.join(path.file_name().unwrap());
            if path.is_dir() {
                copy(&path, &beside);
            } else {
                fs::copy(&path, &beside).unwrap();
            }
        }
    }

    #[test]
    fn a_locked_manager_shows_nothing_without_its_key() {
        let folder = tempfile::tempdir().unwrap();
        let key = UnlockKey::generate();
        let manager = enrolled(Role::Manager, Some(key.clone()));
        let vault = Vault::create(folder.path(), &manager).unwrap();
        let keys = vault.keys().cloned();
        let text = fs::read_to_string(folder.path().join("certificates/swarm-node.key")).unwrap();
        assert!(text.contains("ENCRYPTED PRIVATE KEY"), "{text}");
        assert!(is_locked(&Vault::open(folder.path(), None).unwrap_err()));
        let wrong = Vault::open(folder.path(), Some(UnlockKey::generate())).unwrap_err();
        assert!(matches!(wrong, FilesError::Key(KeyError::WrongKey)));
        let (vault, credentials) = Vault::open(folder.path(), Some(key)).unwrap().unwrap();
        assert_eq!((vault.keys().cloned(), credentials.key_pem), (keys, manager.credentials.key_pem));
    }

    #[test]
    fn a_damaged_or_missing_file_is_named_in_the_error() {
        let directory = tempfile::tempdir().unwrap();
        Vault::create(directory.path(), &enrolled(Role::Manager, None)).unwrap();
        let error = || Vault::open(directory.path(), None).unwrap_err().to_string();
        for name in ["swarm-node.crt", "swarm-node.key", "swarm-root-ca.crt"] {
            let path = directory.path().join("certificates").join(name);
            let intact = fs::read(&path).unwrap();
            fs::write(&path, "damaged").unwrap();
            assert!(error().contains(path.to_str().unwrap()), "{}", error());
            fs::remove_file(&path).unwrap();
            assert!(error().contains(path.to_str().unwrap()), "{}", error());
            fs::write(&path, intact).unwrap();
        }
        assert!(Vault::open(directory.path(), None).unwrap().is_some());
    }

    /// Every state of the disk on the way from one unlock key to the next starts with one of them.
    #[test]
    fn a_change_of_the_unlock_key_can_be_cut_off_anywhere() {
        let (old, new) = (UnlockKey::generate(), UnlockKey::generate());
        for (before, after) in [(None, Some(&new)), (Some(&old), Some(&new)), (Some(&old), None)] {
            let folder = tempfile::tempdir().unwrap();
            let manager = enrolled(Role::Manager, before.cloned());
            let mut vault = Vault::create(folder.path(), &manager).unwrap();
            let log_key = vault.keys().unwrap().current().clone();
            vault.relock(after.cloned()).unwrap();
            let cut = tempfile::tempdir().unwrap();
            copy(folder.path(), cut.path());
            let (mut resumed, credentials) = Vault::open(cut.path(), after.cloned()).unwrap().unwrap();
            assert_eq!(credentials.key_pem, manager.credentials.key_pem);
            // The log still lies under the former key, and is opened with it.
            assert!(format!("{:?}", resumed.keys()).contains("former") && resumed.unsettled().is_some());
            assert_ne!(resumed.unsettled(), Some(&log_key));
            resumed.settle(&credentials).unwrap();
            vault.settle(&manager.credentials).unwrap();
            for folder in [cut.path(), folder.path()] {
                let (vault, credentials) = Vault::open(folder, after.cloned()).unwrap().unwrap();
                assert_eq!(credentials.key_pem, manager.credentials.key_pem);
                assert_eq!((vault.unsettled(), vault.unlock_key()), (None, after));
                let text = fs::read_to_string(folder.join("certificates/swarm-node.key")).unwrap();
                assert_eq!(text.contains("ENCRYPTED"), after.is_some());
            }
        }
    }

    #[test]
    fn workers_start_without_a_key_and_are_locked_when_promoted() {
        let folder = tempfile::tempdir().unwrap();
        let key = UnlockKey::generate();
        let mut vault = Vault::create(folder.path(), &enrolled(Role::Worker, None)).unwrap();
        assert!(vault.keys().is_none());
        vault.keep(&enrolled(Role::Manager, Some(key.clone()))).unwrap();
        assert!(is_locked(&Vault::open(folder.path(), None).unwrap_err()));
        vault.keep(&enrolled(Role::Worker, None)).unwrap();
        // Cut off before the keys are forgotten, it is a worker.
        let (_, credentials) = Vault::open(folder.path(), None).unwrap().unwrap();
        assert_eq!(credentials.holder.role, Role::Worker);
        vault.forget_keys().unwrap();
        vault.keep(&enrolled(Role::Manager, None)).unwrap();
        assert!(Vault::open(folder.path(), None).unwrap().unwrap().0.unlock_key().is_none());
    }
}
