//! Reads and writes `<data-root>/network/local-networks.json`, which lists the local networks that users created.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_fs::state_file::{self, Durability, unreadable};
use shoal_proto::model::NetworkId;

use super::error::HostNetworkError;
use super::spec::LocalNetworkRecord;

pub(super) type Records = BTreeMap<NetworkId, LocalNetworkRecord>;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    networks: Vec<LocalNetworkRecord>,
    /// Config-only networks. They are listed separately because older versions expect every network to have a subnet.
    configurations: Vec<LocalNetworkRecord>,
}

/// Returns no records if the file does not exist. An unreadable file is an error and is left in place.
pub(super) fn load(path: &Path) -> Result<Records, HostNetworkError> {
    let stored = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Stored::default()),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    let stored = stored.map_err(|error| {
        let source = unreadable(error, "delete it and create the networks that it listed again");
        HostNetworkError::File {
            action: "read",
            path: path.to_owned(),
            source,
        }
    })?;
    Ok(stored
        .networks
        .into_iter()
        .chain(stored.configurations)
        .map(|record| (record.id, record))
        .collect())
}

/// Replaces the file atomically and syncs it.
pub(super) fn save(path: &Path, records: &Records) -> Result<(), HostNetworkError> {
    let (configurations, networks) = records.values().cloned().partition(|record| record.spec.config_only);
    let stored = Stored {
        networks,
        configurations,
    };
    let write = || -> io::Result<()> {
        let directory = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(directory)?;
        shoal_fs::sync_parent(directory)?;
        state_file::replace(path, &serde_json::to_vec(&stored)?, Durability::Synced)
    };
    write().map_err(|source| HostNetworkError::File {
        action: "write",
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id, Timestamp};

    use super::super::spec::LocalNetworkSpec;
    use super::*;

    #[test]
    fn an_unreadable_file_is_kept_and_named_in_the_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("network/local-networks.json");
        assert_eq!(load(&path).unwrap(), Records::new());
        let records = |number| {
            let id = NetworkId::from_random(number);
            Records::from([(
                id,
                LocalNetworkRecord::new(id, Timestamp(1), LocalNetworkSpec::default(), &[]),
            )])
        };
        save(&path, &records(1)).unwrap();
        save(&path, &records(2)).unwrap();
        assert_eq!(load(&path).unwrap(), records(2));
        fs::write(&path, b"[3").unwrap();
        assert!(load(&path).unwrap_err().to_string().contains(path.to_str().unwrap()));
        assert_eq!(fs::read(&path).unwrap(), b"[3");
    }
}

/// Opens the released fixtures. See `tests/formats/README.md`.
#[cfg(test)]
mod formats {
    use shoal_format_tests::{Host, Json};

    use super::Stored;

    #[test]
    fn local_networks() {
        Json.check_samples::<Stored>("local-networks");
        let file = Host::unpack("v1/manager.tar.gz").file("data/network/local-networks.json");
        Json.round_trip::<Stored>(&file);
        assert_eq!(Json.tree(&file)["configurations"][0]["spec"]["name"], "template");
    }
}
