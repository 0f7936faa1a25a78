//! Keeps the list of this node's named volumes that the worker reports to the managers.
//!
//! The managers consider a volume lost if the list lacks it, so a volume that cannot be read is still listed.

use shoal_proto::model::{DataIdentity, VolumeReport, VolumeStorage};
use tokio::sync::watch;

use super::{VolumeError, Volumes};

impl Volumes {
    /// Watches the list. A new volume is in the list by the time that its creation returns.
    #[must_use]
    pub fn report(&self) -> watch::Receiver<VolumeReport> {
        self.shared.report.subscribe()
    }

    /// Lists the local volumes with these names, and the volumes of plugins.
    pub(super) fn load_report(&self, names: &[String]) {
        for name in names {
            self.report_present(name);
        }
        for record in self.shared.records.all() {
            match record {
                Ok(volume) => self.report_present(&volume.name),
                Err(_) => self.shared.report.send_modify(|report| report.is_partial = true),
            }
        }
    }

    /// Adds a volume to the list, and forgets any earlier identity of its data. Names that the report does not cover,
    /// or that are invalid for a local volume, are skipped.
    pub(super) fn report_present(&self, name: &str) {
        if !VolumeReport::covers(name) || self.directory(name).is_err() {
            return;
        }
        let storage = match self.inspect(name) {
            Ok(volume) => VolumeStorage::from_options(&volume.options.into_labels()),
            // A plugin's volume, or a directory whose data is not accessible.
            Err(VolumeError::NotFound(_)) => VolumeStorage::Host,
            Err(_) => VolumeStorage::DataRoot,
        };
        self.shared.report.send_modify(|report| {
            report.identities.remove(name);
            report.insert(name, storage);
        });
    }

    pub(super) fn report_identity(&self, name: &str, identity: DataIdentity) {
        // The volume was missing, and has been put back.
        if self.shared.report.borrow().lacks(name) {
            self.report_present(name);
        }
        self.shared
            .report
            .send_if_modified(|report| report.identify(name, identity));
    }

    /// Reports a volume that has vanished without being removed, so that the managers consider it lost.
    pub(super) fn report_missing(&self, name: &str) {
        self.shared.report.send_if_modified(|report| {
            report.identities.remove(name);
            report.volumes.remove(name).is_some()
        });
    }

    /// Reports a volume that was removed on purpose, so that the managers do not consider it lost.
    pub(super) fn report_removed(&self, name: &str) {
        self.shared.report.send_if_modified(|report| report.remove(name));
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Labels;

    use super::*;
    use crate::DriverOptions;

    #[test]
    fn lists_named_volumes_as_they_come_and_go_and_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        for name in ["db", "damaged", "gone", ""] {
            volumes.create(name, &Labels::new(), DriverOptions::default()).unwrap();
        }
        volumes.remove("gone").unwrap();
        std::fs::write(root.path().join("volumes/damaged/volume.json"), "{").unwrap();
        for volumes in [volumes, Volumes::open(root.path()).unwrap()] {
            let report = volumes.report().borrow().clone();
            assert_eq!(Vec::from_iter(report.volumes.keys()), ["damaged", "db"]);
            assert!(report.lacks("gone"));
        }
    }
}
