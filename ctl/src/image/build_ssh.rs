//! The SSH agents of `shoal build --ssh`. A build may list their keys and sign with them, but not change them.

use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use futures_util::{SinkExt, Stream, StreamExt, stream};
use shoal_console::error::Error;
use tokio::io::AsyncRead;
use tokio::net::UnixStream;
use tokio_util::codec::LengthDelimitedCodec;

use crate::limits::SSH_AGENT_MESSAGE_BYTES_MAX;

#[derive(Debug)]
pub(super) struct Agent {
    socket: PathBuf,
    /// An agent that was started for key files. It ends when its standard input closes, however this process ends.
    _process: Option<Child>,
}

impl Agent {
    /// `paths` is a socket, or key files separated by commas. Empty means `SSH_AUTH_SOCK`.
    pub(super) fn open(paths: &str) -> Result<Self, Error> {
        if paths.is_empty() {
            let socket = std::env::var_os("SSH_AUTH_SOCK")
                .map(PathBuf::from)
                .filter(|path| is_socket(path));
            let missing = || {
                Error::usage(
                    "--ssh needs an agent, but SSH_AUTH_SOCK names no socket",
                    "start ssh-agent, or write --ssh ID=KEY_FILE",
                )
            };
            return Ok(Self {
                socket: socket.ok_or_else(missing)?,
                _process: None,
            });
        }
        if is_socket(Path::new(paths)) {
            return Ok(Self {
                socket: paths.into(),
                _process: None,
            });
        }
        Self::start_with_keys(paths)
    }

    /// Starts a new `ssh-agent`, and loads the comma-separated key files into it.
    fn start_with_keys(paths: &str) -> Result<Self, Error> {
        let failed = |source| Error::Local {
            action: "run ssh-agent for the key files of --ssh".into(),
            source,
        };
        let mut command = Command::new("ssh-agent");
        command.args(["sh", "-c", LOAD_KEYS, "sh"]).args(paths.split(','));
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        // The script prints the socket's path once the keys are loaded, and nothing if that fails.
        let line = process
            .stdout
            .take()
            .and_then(|output| BufReader::new(output).lines().next());
        let Some(socket) = line.transpose().map_err(failed)? else {
            let hint = "name private keys without a passphrase, or add them to your own agent";
            return Err(Error::usage(format!("failed to load the SSH keys {paths}"), hint));
        };
        Ok(Self {
            socket: socket.into(),
            _process: Some(process),
        })
    }

    /// Relays the requests of one connection to the agent, and returns the stream of replies. A request to do anything
    /// but list keys or sign gets a failure, and does not reach the agent.
    pub(super) async fn serve<R: AsyncRead + Unpin>(
        &self,
        requests: R,
    ) -> io::Result<impl Stream<Item = io::Result<Bytes>> + use<R>> {
        let mut framing = LengthDelimitedCodec::builder();
        framing.max_frame_length(SSH_AGENT_MESSAGE_BYTES_MAX);
        let agent = framing.new_framed(UnixStream::connect(&self.socket).await?);
        Ok(stream::try_unfold(
            (framing.new_read(requests), agent),
            |(mut requests, mut agent)| async {
                let Some(request) = requests.next().await.transpose()? else {
                    return Ok(None);
                };
                let is_allowed = matches!(request.first(), Some(&(REQUEST_IDENTITIES | SIGN_REQUEST)));
                let reply = if is_allowed {
                    agent.send(request.freeze()).await?;
                    let reply = agent.next().await.ok_or(io::ErrorKind::UnexpectedEof)?;
                    reply?.to_vec()
                } else {
                    vec![FAILURE]
                };
                // Each message of the protocol is preceded by its length, as 32 bits in big-endian order.
                let framed = [&(reply.len() as u32).to_be_bytes(), reply.as_slice()].concat();
                Ok(Some((framed.into(), (requests, agent))))
            },
        ))
    }
}

fn is_socket(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
}

/// Runs under a new `ssh-agent`: adds the keys, prints the agent's socket, and stops the agent when standard input
/// ends.
const LOAD_KEYS: &str = r#"ssh-add -q -- "$@" </dev/null && echo "$SSH_AUTH_SOCK" && read -r _; kill "$SSH_AGENT_PID""#;

// Message types of the agent protocol.
const FAILURE: u8 = 5;
const REQUEST_IDENTITIES: u8 = 11;
const SIGN_REQUEST: u8 = 13;
