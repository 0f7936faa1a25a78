//! Keeps the report of an outage that this manager has announced, until a leader has stored it. Raft can store nothing
//! in that time, and a restart of the daemon is a common way to end it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use shoal_fs::{Durability, state_file};
use shoal_proto::codec;
use shoal_proto::model::AlertRequest;
use shoal_spawn::spawn_blocking;

/// The report, and its copy on disk. It has the encoding of the request to the leader.
#[derive(Debug)]
pub(super) struct OutageFile {
    path: PathBuf,
    report: Option<AlertRequest>,
}

impl OutageFile {
    /// Ignores a file that cannot be read, which only loses the message about the outage's end.
    pub(super) fn open(path: PathBuf) -> Self {
        let report = read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, path = %path.display(), "failed to read the state of the no_leader alert");
            None
        });
        Self { path, report }
    }

    pub(super) fn report(&self) -> Option<AlertRequest> {
        self.report.clone()
    }

    /// Writes or removes the file if the report has changed. After a failure, the report is still kept in memory.
    pub(super) async fn set(&mut self, report: Option<AlertRequest>) {
        if report == self.report {
            return;
        }
        self.report.clone_from(&report);
        let path = self.path.clone();
        let writing = spawn_blocking(move || write(&path, report.as_ref()));
        if let Ok(Err(error)) = writing.await {
            tracing::warn!(%error, path = %self.path.display(), "failed to save the state of the no_leader alert");
        }
    }
}

fn read(path: &Path) -> io::Result<Option<AlertRequest>> {
    match fs::read(path) {
        Ok(bytes) => codec::decode(&bytes).map(Some).map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write(path: &Path, report: Option<&AlertRequest>) -> io::Result<()> {
    let Some(report) = report else {
        return match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        };
    };
    let bytes = codec::encode(report).map_err(io::Error::other)?;
    state_file::replace(path, &bytes, Durability::Synced)
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::problems::without_leader;
    use shoal_proto::model::{AlertChannelId, Id, NodeId, ProblemId, Timestamp};

    use super::*;
    use crate::Tables;

    #[tokio::test]
    async fn the_report_outlasts_a_restart_until_it_is_cleared() {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("outage");
        let open = || OutageFile::open(path.clone());
        let report = AlertRequest::RecordOutage {
            id: ProblemId::from_random(1),
            problem: without_leader(&Tables::default(), NodeId::from_random(2), Timestamp(3)),
            channels: vec![AlertChannelId::from_random(4)],
        };
        open().set(Some(report.clone())).await;
        assert_eq!(open().report(), Some(report));
        open().set(None).await;
        assert!(!path.exists());
        fs::write(&path, b"\xff").unwrap();
        assert_eq!(open().report(), None);
    }
}
