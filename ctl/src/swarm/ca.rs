//! `shoal swarm ca`: shows the root CA certificate, or rotates it and waits until every node has switched.

use std::time::{Duration, Instant};

use clap::Args;
use shoal_api::types::{ExternalCa, Node, Swarm, SystemInfo};
use shoal_client::Client;
use shoal_client::swarm::fetch_swarm;
use shoal_console::error::{Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::{note, print};
use shoal_syntax::human::counted;

use super::settings::{Rotation, send};
use crate::failure::FlagError;
use crate::flags::WaitFlags;
use crate::flags::duration::Nanoseconds;
use crate::flags::external_ca::ExternalCaFlag;
use crate::flags::pem::pem_file;

#[derive(Args, Debug)]
pub(crate) struct CaArgs {
    /// Path to the PEM-formatted root CA certificate to use for the new cluster
    #[arg(long, value_name = "pem-file", value_parser = pem_file)]
    ca_cert: Option<String>,
    /// Path to the PEM-formatted root CA key to use for the new cluster
    #[arg(long, value_name = "pem-file", value_parser = pem_file)]
    ca_key: Option<String>,
    /// Validity period for node certificates (ns|us|ms|s|m|h) (default 2160h0m0s)
    #[arg(long, value_name = "duration")]
    cert_expiry: Option<Nanoseconds>,
    /// Specifications of one or more certificate signing endpoints that hold the key of --ca-cert
    #[arg(long, value_name = "external-ca")]
    external_ca: Vec<ExternalCaFlag>,
    #[command(flatten)]
    wait: WaitFlags,
    /// Rotate the swarm CA - if no certificate or key are provided, new ones will be generated
    #[arg(long)]
    rotate: bool,
}

pub(crate) async fn ca(args: CaArgs, client: &Client) -> Result<(), Error> {
    let swarm = fetch_swarm(client).await?;
    args.check()?;
    if !args.rotate {
        return print_root(&swarm);
    }
    let mut spec = swarm.cluster.spec;
    if let Some(expiry) = args.cert_expiry {
        spec.ca_config.node_cert_expiry = expiry.0;
    }
    match args.ca_cert {
        Some(certificate) => spec.ca_config.signing_ca_cert = certificate,
        // Raising this counter makes the managers generate a new certificate and key.
        None => spec.ca_config.force_rotate += 1,
    }
    if let Some(key) = args.ca_key {
        spec.ca_config.signing_ca_key = key;
    }
    if !args.external_ca.is_empty() {
        let root = &spec.ca_config.signing_ca_cert;
        let with_root = |external: &ExternalCaFlag| ExternalCa {
            ca_cert: root.clone(),
            ..external.0.clone()
        };
        spec.ca_config.external_cas = args.external_ca.iter().map(with_root).collect();
    }
    send(client, swarm.cluster.version.index, &spec, Rotation::default()).await?;
    if args.wait.detach {
        return Ok(());
    }
    print_root(&wait(client, args.wait.quiet).await?)
}

impl CaArgs {
    fn check(&self) -> Result<(), FlagError> {
        let has_certificate = self.ca_cert.is_some();
        let has_key = self.ca_key.is_some();
        let has_external_ca = !self.external_ca.is_empty();
        let rotation_flags = [
            ("ca-cert", has_certificate),
            ("ca-key", has_key),
            ("cert-expiry", self.cert_expiry.is_some()),
            ("external-ca", has_external_ca),
        ];
        for (flag, is_given) in rotation_flags {
            if is_given && !self.rotate {
                return Err(FlagError::NoRotation(flag));
            }
        }
        if has_external_ca && !has_certificate {
            return Err(FlagError::ExternalCaAlone);
        }
        if has_key && !has_certificate {
            return Err(FlagError::KeyAlone);
        }
        if has_certificate && !has_key && !has_external_ca {
            return Err(FlagError::NoSigner);
        }
        Ok(())
    }
}

/// Waits until every node trusts the new root CA and has a certificate from it. Reports progress, and the daemon's
/// warnings if the rotation stalls.
async fn wait(client: &Client, quiet: bool) -> Result<Swarm, Error> {
    let mut follow = Follow::new(Operation::CaRotation, Screen::Quiet)?;
    let mut last_progress = String::new();
    let mut unchanged_since = Instant::now();
    let mut has_reported_stall = false;
    loop {
        let swarm = follow.fetch(|| fetch_swarm(client)).await?;
        let nodes: Vec<Node> = follow.fetch(|| client.get("/nodes", "list the nodes").fetch()).await?;
        let done = nodes
            .iter()
            .filter(|node| node.description.tls_info == swarm.cluster.tls_info)
            .count();
        if !swarm.cluster.root_rotation_in_progress && done == nodes.len() {
            return Ok(swarm);
        }
        let progress = format!("certificates rotated on {done} of {}", counted(nodes.len(), "node"));
        if !quiet && progress != last_progress {
            note(&progress);
            last_progress = progress;
            unchanged_since = Instant::now();
            has_reported_stall = false;
        }
        if !quiet && !has_reported_stall && unchanged_since.elapsed() > STALL_TIMEOUT {
            has_reported_stall = true;
            let info: SystemInfo = follow
                .fetch(|| client.get("/info", "check which nodes have not rotated").fetch())
                .await?;
            for warning in &info.swarm.warnings {
                note(&format!("WARNING: {warning}"));
            }
        }
        follow.pause().await?;
    }
}

fn print_root(swarm: &Swarm) -> Result<(), Error> {
    print(&format!("{}\n", swarm.cluster.tls_info.trust_root.trim_end()))
}

/// How long without progress counts as a stall. Reachable nodes rotate faster than this.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
