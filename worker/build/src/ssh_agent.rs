//! A Unix socket whose connections are forwarded to an SSH agent of the build's client. The keys stay with the client.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use shoal_image::TempDir;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::task::AbortOnDropHandle;

use crate::error::BuildError;
use crate::limits::SSH_CONNECTIONS_MAX;
use crate::request::ClientServices;
use crate::resources::BuildResources;

/// Dropping it closes the socket and its connections.
pub(crate) struct AgentSocket {
    directory: TempDir,
    /// The open directory, whose descriptor is part of the short path.
    handle: File,
    _forwarder: AbortOnDropHandle<()>,
}

impl AgentSocket {
    /// Returns `None` if the client has no agent with this ID.
    pub(crate) async fn open(
        resources: &BuildResources,
        client: Arc<dyn ClientServices>,
        id: &str,
    ) -> Result<Option<Self>, BuildError> {
        if !client.has_ssh_agent(id).await? {
            return Ok(None);
        }
        let directory = resources.images.temp_dir()?;
        let handle = File::open(directory.path()).map_err(BuildError::io(CREATE))?;
        let listener = UnixListener::bind(short_path(&handle)).map_err(BuildError::io(CREATE))?;
        let forwarder = shoal_spawn::spawn(forward(listener, client, id.to_owned()));
        Ok(Some(Self {
            directory,
            handle,
            _forwarder: AbortOnDropHandle::new(forwarder),
        }))
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.path().join(NAME)
    }

    /// Returns a path to the socket through `/proc`. It fits a socket address, however long the path of the data root
    /// is.
    pub(crate) fn short_path(&self) -> String {
        short_path(&self.handle)
    }
}

fn short_path(directory: &File) -> String {
    format!("/proc/{}/fd/{}/{NAME}", std::process::id(), directory.as_raw_fd())
}

async fn forward(listener: UnixListener, client: Arc<dyn ClientServices>, id: String) {
    let served = UnixListenerStream::new(listener).try_for_each_concurrent(SSH_CONNECTIONS_MAX, |connection| async {
        if let Err(error) = client.forward_ssh_agent(&id, connection).await {
            tracing::debug!(%error, "a connection to a build's SSH agent failed");
        }
        Ok(())
    });
    if let Err(error) = served.await {
        tracing::warn!(%error, "failed to accept a connection to a build's SSH agent");
    }
}

const NAME: &str = "agent";
const CREATE: &str = "create the socket for an SSH agent";
