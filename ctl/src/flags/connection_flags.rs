//! The global flags that select a daemon.

use std::path::PathBuf;

use clap::Args;
use shoal_client::select::{Selection, TlsSelection};

#[derive(Args, Debug)]
pub(crate) struct ConnectionFlags {
    /// Location of client config files [default: DOCKER_CONFIG, then ~/.docker]
    #[arg(long, value_name = "string")]
    config: Option<PathBuf>,
    /// Docker context to use; overrides SHOAL_HOST, DOCKER_HOST, DOCKER_CONTEXT and "docker context use"
    #[arg(short, long, value_name = "string")]
    context: Option<String>,
    /// Daemon to connect to (unix://, tcp:// or ssh://) [default: SHOAL_HOST, then DOCKER_HOST, then the current
    /// context, then unix:///var/run/shoal.sock]
    #[arg(short = 'H', long, value_name = "string")]
    host: Option<String>,
    #[command(flatten)]
    tls_flags: TlsFlags,
}

#[derive(Args, Debug)]
struct TlsFlags {
    /// Use TLS; implied by --tlsverify [default: true if DOCKER_TLS is set]
    #[arg(long)]
    tls: Option<bool>,
    /// Trust certs signed only by this CA [default: ca.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "string")]
    tlscacert: Option<PathBuf>,
    /// Path to TLS certificate file [default: cert.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "string")]
    tlscert: Option<PathBuf>,
    /// Path to TLS key file [default: key.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "string")]
    tlskey: Option<PathBuf>,
    /// Use TLS and verify the remote [default: true if DOCKER_TLS_VERIFY is set]
    #[arg(long)]
    tlsverify: Option<bool>,
}

impl ConnectionFlags {
    pub(crate) fn into_selection(self) -> Selection {
        let TlsFlags {
            tls,
            tlscacert,
            tlscert,
            tlskey,
            tlsverify,
        } = self.tls_flags;
        let tls = TlsSelection {
            is_enabled: tls,
            verifies: tlsverify,
            ca: tlscacert,
            certificate: tlscert,
            key: tlskey,
        };
        Selection {
            config: self.config,
            context: self.context,
            host: self.host,
            tls,
        }
    }
}
