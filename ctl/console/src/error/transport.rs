//! Errors in a daemon's address and in its streams.

use crate::limits::FRAME_BYTES_MAX;

/// Where the address was found, for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressOrigin {
    Flag,
    ShoalHost,
    DockerHost,
    Context { name: String, selected_by: &'static str },
    Default,
}

impl AddressOrigin {
    /// Returns a hint on how to select another daemon.
    pub(super) fn advice(&self) -> String {
        match self {
            Self::Flag => "check the address given with --host".into(),
            Self::ShoalHost => "check the address in the environment variable SHOAL_HOST".into(),
            Self::DockerHost => {
                "the address comes from the environment variable DOCKER_HOST; --host or SHOAL_HOST overrides it".into()
            }
            Self::Context { name, selected_by } => {
                format!(
                    "the address comes from context {name:?}, selected by {selected_by}; `--context default` uses none"
                )
            }
            Self::Default if cfg!(target_os = "linux") => {
                "start it, or select another daemon with --host or SHOAL_HOST".into()
            }
            Self::Default => {
                "it runs only on Linux, so select a Linux host with --context, --host or SHOAL_HOST".into()
            }
        }
    }
}

/// An invalid address of a daemon.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("unsupported scheme {0:?}: use unix:///path/to/socket, tcp://address:port or ssh://user@host")]
    Scheme(String),
    #[error("the path of the socket must be absolute, as in unix:///var/run/shoal.sock")]
    RelativePath,
    #[error("the address before the port is missing")]
    NoAddress,
    #[error("an IPv6 address needs brackets, as in [fd00::1]")]
    NoBrackets,
    #[error("{0:?} is not a port number")]
    Port(String),
    #[error("plain-text passwords are not supported: use an SSH key")]
    SshPassword,
    #[error("invalid {0}: use ssh://[user@]host[:port][/socket]")]
    SshPart(&'static str),
}

/// An invalid multiplexed stream.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("unknown channel {0} in a multiplexed stream")]
    Channel(u8),
    #[error("a frame of {0} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLong(usize),
    #[error("the stream ends in the middle of a frame")]
    Truncated,
}
