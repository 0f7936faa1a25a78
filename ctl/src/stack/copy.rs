//! Reads and edits one node's copy of a project's paths, through a manager.
//!
//! The copy is a volume. Beside the files, it holds a *record* of what was last sent to it, which this module reads and
//! writes too.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use futures_util::TryStreamExt;
use http_body_util::BodyExt;
use hyper::Method;
use shoal_api::types::{FileEdit, FileEdits, FileKind, FileStatRequest, FileStatResponse, FileState, NodeState};
use shoal_client::{Call, Client};
use shoal_console::error::Error;
use shoal_plan::edits::{LocalFiles, RemoteFiles, infer_record};
use shoal_plan::{CopyOnNode, CopyUpdate, CopyVolume, SentRecord, SwarmFacts};
use shoal_spawn::spawn_blocking;
use shoal_syntax::project_files::SENT_RECORD_PATH;
use shoal_syntax::reason::ErrorCode;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::tree::Hasher;
use super::warnings::warn_once;
use crate::archive::{extract, upload};

const READ: &str = "read the swarm's copy of the project's files";
const EDIT: &str = "send the edits";

/// A stack's volume on one node.
#[derive(Clone, Copy)]
pub(super) struct RemoteCopy<'a> {
    pub(super) client: &'a Client,
    pub(super) stack: &'a str,
    pub(super) volume: &'a str,
    /// The node's ID.
    pub(super) node: &'a str,
}

impl<'a> RemoteCopy<'a> {
    pub(super) fn new(client: &'a Client, stack: &'a str, copy: &'a CopyOnNode) -> Self {
        Self {
            client,
            stack,
            volume: &copy.volume,
            node: &copy.node_id,
        }
    }

    fn call(self, method: Method, endpoint: &str, action: &'static str) -> Call<'a> {
        let path = format!("/shoal/stacks/{}/volumes/{}/{endpoint}", self.stack, self.volume);
        self.client.call(method, &path, action).query("node", self.node)
    }

    /// Describes the node's copy, with its record. Returns `None` if the node does not have the volume. Any other
    /// failure is returned in the copy's `error`.
    pub(super) async fn describe(self, swarm: &SwarmFacts) -> Option<CopyOnNode> {
        let mut copy = self.unread();
        // A request to a node that is down would only time out.
        if self.is_node_down(swarm) {
            copy.error = Some("the node is down".to_owned());
            return Some(copy);
        }
        match self.read_record(&mut copy).await.map_err(Error::or_unsupported) {
            Ok(()) => {}
            Err(Error::Api {
                code: Some(ErrorCode::NoSuchVolume),
                ..
            }) => return None,
            Err(Error::Api { message, .. }) => copy.error = Some(message),
            Err(error) => copy.error = Some(error.to_string()),
        }
        Some(copy)
    }

    /// Like [`Self::describe`], but fails if the copy is missing or cannot be read.
    pub(super) async fn read(self) -> Result<CopyOnNode, Error> {
        let mut copy = self.unread();
        self.read_record(&mut copy).await.map_err(Error::or_unsupported)?;
        Ok(copy)
    }

    pub(super) fn is_node_down(self, swarm: &SwarmFacts) -> bool {
        swarm
            .nodes
            .iter()
            .any(|node| node.id == self.node && node.status.state == NodeState::Down)
    }

    /// Returns a description with only the volume and the node.
    fn unread(self) -> CopyOnNode {
        CopyOnNode {
            volume: self.volume.to_owned(),
            node_id: self.node.to_owned(),
            ..CopyOnNode::default()
        }
    }

    async fn read_record(self, copy: &mut CopyOnNode) -> Result<(), Error> {
        let request = FileStatRequest {
            paths: vec![SENT_RECORD_PATH.to_owned()],
            recursive: false,
        };
        let mut found: FileStatResponse = self.call(Method::POST, "stat", READ).json(&request).fetch().await?;
        copy.created_at = found.created_at;
        copy.recovered_at = found.recovered_at;
        copy.record_file = found.files.remove(SENT_RECORD_PATH);
        if copy.record_file.is_some() {
            let archive = self
                .call(Method::GET, "archive", READ)
                .query("path", SENT_RECORD_PATH)
                .bytes()
                .await?;
            // In a volume from an older release, a service can write to the record. A damaged record, or another
            // volume's, is treated as missing, so `Self::record` infers a new one.
            copy.record = first_file(&archive)
                .ok()
                .and_then(|content| serde_json::from_slice::<SentRecord>(&content).ok())
                .filter(|record| record.belongs_to(self.volume));
        }
        Ok(())
    }

    /// Returns the state of those of the paths that the volume has.
    pub(super) async fn examine(self, paths: Vec<String>) -> Result<RemoteFiles, Error> {
        self.stat(FileStatRequest {
            paths,
            recursive: false,
        })
        .await
    }

    /// Describes all that is at and below the update's paths.
    pub(super) async fn examine_all(self, update: &CopyUpdate) -> Result<RemoteFiles, Error> {
        let paths = update.outermost_paths().map(|path| update.volume.key(path)).collect();
        self.stat(FileStatRequest { paths, recursive: true }).await
    }

    async fn stat(self, request: FileStatRequest) -> Result<RemoteFiles, Error> {
        let response: FileStatResponse = self.call(Method::POST, "stat", READ).json(&request).fetch().await?;
        Ok(response.files)
    }

    /// Returns the copy's record, or works one out if it has none.
    pub(super) async fn record(
        self,
        copy: &CopyOnNode,
        update: &CopyUpdate,
        local: &LocalFiles,
    ) -> Result<SentRecord, Error> {
        if let Some(record) = &copy.record {
            return Ok(record.clone());
        }
        warn_once(&format!(
            "WARNING: the earlier release did not record what it sent from {}, so files that you have deleted or moved \
             into place since then stay as they are in the swarm; `shoal compose replace FILE` sends each",
            update.volume.root.display()
        ));
        let remote = self.examine(local.keys().cloned().collect()).await?;
        Ok(infer_record(update, local, &remote, copy.created_at))
    }

    /// Extracts a path of the volume as `name` in a local directory. Returns false if the volume lacks the path.
    pub(super) async fn download(self, path: &str, directory: &Path, name: &'static str) -> Result<bool, Error> {
        let call = self.call(Method::GET, "archive", READ).query("path", path);
        let body = match call.response().await {
            Err(Error::Api {
                code: Some(ErrorCode::NoSuchPath),
                ..
            }) => return Ok(false),
            response => response?.into_body(),
        };
        let chunks = body.into_data_stream().map_err(io::Error::other);
        let archive = SyncIoBridge::new(StreamReader::new(chunks));
        let destination = directory.to_owned();
        let keeps_owners = false;
        let joined = spawn_blocking(move || extract(archive, &destination, name, keeps_owners)).await;
        let extracted = joined.map_err(|error| Error::file("copy to", directory)(error.into()))?;
        extracted.map(|()| true)
    }

    /// Applies the edits with the checkout's files, and then stores the record. It does nothing if neither would change
    /// the copy, and fails if someone has changed the copy since `copy` was read.
    pub(super) async fn apply(
        self,
        copy: &CopyOnNode,
        volume: &CopyVolume,
        mut edits: Vec<FileEdit>,
        record: &SentRecord,
    ) -> Result<(), Error> {
        if edits.is_empty() && copy.record.as_ref() == Some(record) {
            return Ok(());
        }
        let mut sources = Vec::new();
        for edit in &edits {
            if let Some(new) = &edit.new
                && new.kind == FileKind::File
            {
                sources.push((volume.local_path(&edit.path), new.size));
            }
        }
        let record = encode(record)?;
        edits.push(record_edit(copy, &record));
        let header = encode(&FileEdits { edits })?;
        // The body is one line of JSON with the edits, and then the content of each new file, in the same order.
        let write = move |out: &mut dyn Write| {
            let failed = |source| Error::Local {
                action: EDIT.to_owned(),
                source,
            };
            out.write_all(&header)
                .and_then(|()| out.write_all(b"\n"))
                .map_err(failed)?;
            for (path, size) in sources {
                copy_exactly(&path, size, out).map_err(Error::file("send", &path))?;
            }
            out.write_all(&record).map_err(failed)
        };
        upload(self.call(Method::PUT, "files", EDIT), write).await.map(drop)
    }
}

pub(super) fn encode(value: &impl serde::Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|error| Error::Local {
        action: EDIT.to_owned(),
        source: error.into(),
    })
}

/// Returns the edit that replaces the copy's record with `content`, on condition that it has not changed since it was
/// read.
fn record_edit(copy: &CopyOnNode, content: &[u8]) -> FileEdit {
    let mut hasher = Hasher::default();
    // A hasher accepts all that is written to it.
    let _written = hasher.write_all(content);
    let new = FileState {
        content: hasher.finish(),
        size: content.len() as u64,
        mode: 0o644,
        modified: time::OffsetDateTime::now_utc().unix_timestamp(),
        ..FileState::default()
    };
    FileEdit {
        path: SENT_RECORD_PATH.to_owned(),
        old: copy.record_file.clone(),
        new: Some(new),
        in_place: false,
    }
}

/// Copies the first `size` bytes of a file, and fails if it has fewer. The receiver relies on the announced size.
fn copy_exactly(path: &Path, size: u64, out: &mut dyn Write) -> io::Result<()> {
    let copied = io::copy(&mut File::open(path)?.take(size), out)?;
    if copied == size {
        Ok(())
    } else {
        Err(io::Error::other("it shrank while it was read"))
    }
}

/// Returns the content of the first entry of a tar archive.
fn first_file(archive: &[u8]) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if let Some(entry) = tar::Archive::new(archive).entries()?.next() {
        entry?.read_to_end(&mut content)?;
    }
    Ok(content)
}
