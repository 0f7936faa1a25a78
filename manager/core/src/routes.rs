//! HTTP routes: their settings, the nodes that serve them, and the source of each certificate. [`certificates`] decides
//! when to obtain and renew those.

pub mod certificates;
mod dns;
mod leaf;
mod references;
mod status;

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    CertificateSubject, Issued, Labels, Node, NodeState, PRIVATE_DOMAINS, ProxySettings, STACK_LABEL, SecretOrConfig,
    SecretOrConfigKind, ServiceSpec,
};
use shoal_syntax::label::{ACME_CA, ACME_DIRECTORY, ACME_EMAIL, VERSION_OF};

use crate::constraint::satisfies_all;
use crate::labels::dns::is_in_domain;
use crate::names::{display_name, name_list};
use crate::store::Tables;

pub use crate::labels::dns::{HttpApi, Provider, ProviderApi, UpdateServer};
pub(crate) use dns::{Credential, no_provider, served_certificate, swarm_secret};
pub use dns::{
    CredentialError, ExternalAccount, SecretDefect, external_account, has_provider, is_record_added, provider,
};
pub use leaf::Leaf;
pub(crate) use leaf::Origin;
pub use references::sign_in_service;
pub(crate) use references::{
    Content, SignInFault, allowance_hint, default_error_page, find_sign_in, named_contents, named_object, named_service,
};
pub use status::{CertificateStatus, certificate_status};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The swarm's settings for obtaining certificates from an ACME CA, such as Let's Encrypt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcmeSettings<'a> {
    /// The account's contact address. It may be empty.
    pub email: &'a str,
    /// The URL of the CA's ACME directory.
    pub directory: &'a str,
    /// The roots that the directory's own certificate may have besides the system's, in PEM.
    pub roots: &'a str,
}

impl<'a> AcmeSettings<'a> {
    /// Returns the swarm's settings, or `None` unless the user has turned ACME on, and so agreed to the CA's terms.
    #[must_use]
    pub fn of(tables: &'a Tables) -> Option<Self> {
        Self::from_labels(&tables.cluster()?.spec.labels)
    }

    /// Like [`Self::of`], for the given labels of the swarm.
    pub(crate) fn from_labels(labels: &'a Labels) -> Option<Self> {
        let email = labels.get(ACME_EMAIL).map(String::as_str);
        let directory = labels.get(ACME_DIRECTORY).map(String::as_str);
        let roots = labels.get(ACME_CA).map(String::as_str);
        let is_turned_on = email.is_some() || directory.is_some();
        if !is_turned_on {
            return None;
        }
        Some(Self {
            email: email.unwrap_or_default(),
            directory: directory.unwrap_or(LETS_ENCRYPT),
            roots: roots.unwrap_or_default(),
        })
    }

    /// Returns the key under which the store has the ACME account.
    #[must_use]
    pub fn subject(&self) -> CertificateSubject {
        CertificateSubject::Account(self.email.to_owned())
    }

    /// Returns the stored account, if it is registered with this CA.
    #[must_use]
    pub fn account<'t>(&self, tables: &'t Tables) -> Option<&'t Issued> {
        let account = tables.certificate_of(&self.subject())?;
        if account.issuer == self.directory {
            account.issued.as_ref()
        } else {
            None
        }
    }
}

/// Where the certificate of a host comes from.
#[derive(Debug, Clone, Copy)]
pub enum CertificateSource<'a> {
    /// The secret that a route names, or `None` if it does not exist.
    Secret(Option<&'a Arc<SecretOrConfig>>),
    /// The swarm's own CA, for a name that no public CA signs.
    SwarmCa,
    /// The ACME CA, or `None` if ACME is turned off.
    Acme(Option<AcmeSettings<'a>>),
}

/// Returns where the host's certificate comes from, or `None` if no route of the host has TLS.
#[must_use]
pub fn certificate_source<'a>(tables: &'a Tables, host: &str) -> Option<CertificateSource<'a>> {
    let mut has_tls = false;
    for (service, routes, is_tls) in tables.host_services(host) {
        if is_tls && let Some(name) = routes.certificate(host) {
            return Some(CertificateSource::Secret(secret(tables, &service.spec, name)));
        }
        has_tls |= is_tls;
    }
    has_tls.then(|| issuing_source(tables, host))
}

/// Returns the CA for a host that has no certificate from the user.
pub(crate) fn issuing_source<'a>(tables: &'a Tables, host: &str) -> CertificateSource<'a> {
    let acme = AcmeSettings::of(tables);
    let is_in = |domain: &str| is_in_domain(host, domain);
    let is_private = PRIVATE_DOMAINS.into_iter().any(is_in);
    // Names under `.test` and `.example` are private, but users try their own ACME CA with them, so they go to that CA.
    let is_trial = (is_in("test") || is_in("example")) && acme.is_some_and(|acme| acme.directory != LETS_ENCRYPT);
    if is_private && !is_trial {
        CertificateSource::SwarmCa
    } else {
        CertificateSource::Acme(acme)
    }
}

/// Returns the version of a secret whose certificate covers the host: the current one if it does, and otherwise the
/// newest earlier one. An earlier version is needed while a release changes both the host and its certificate, and
/// after a revert of such a release.
pub(crate) fn fitting_version<'a>(
    tables: &'a Tables,
    secret: &'a SecretOrConfig,
    host: &str,
) -> Option<&'a SecretOrConfig> {
    let fits =
        |version: &SecretOrConfig| Leaf::without_key(version.spec.data.reveal()).is_ok_and(|leaf| leaf.covers(host));
    if fits(secret) {
        return Some(secret);
    }
    let is_earlier = |other: &SecretOrConfig| {
        other.kind == secret.kind
            && other.spec.labels.get(VERSION_OF) == Some(&secret.spec.name)
            && other.spec.labels.get(STACK_LABEL) == secret.spec.labels.get(STACK_LABEL)
    };
    let versions = tables.secrets_and_configs().map(AsRef::as_ref);
    versions
        .filter(|other| is_earlier(other) && fits(other))
        .max_by_key(|version| version.meta.created_at)
}

/// Finds the secret that a label names. In a stack, the stack's own comes first.
pub(crate) fn secret<'a>(tables: &'a Tables, service: &ServiceSpec, name: &str) -> Option<&'a Arc<SecretOrConfig>> {
    named_object(tables, service, SecretOrConfigKind::Secret, name)
}

/// Returns the swarm's settings for the proxy, or the defaults if its labels are invalid.
#[must_use]
pub fn settings(tables: &Tables) -> ProxySettings {
    tables
        .cluster()
        .and_then(|cluster| ProxySettings::from_labels(&cluster.spec.labels).ok())
        .unwrap_or_default()
}

/// Returns whether the settings choose the node to serve routes.
#[must_use]
pub fn is_selected(settings: &ProxySettings, node: &Node) -> bool {
    satisfies_all(&settings.nodes, node)
}

/// Returns the nodes that are chosen to serve routes and are recent enough to probe them.
pub(crate) fn probing_nodes(tables: &Tables) -> impl Iterator<Item = &Arc<Node>> {
    let settings = settings(tables);
    tables
        .nodes()
        .filter(move |node| node.description.format_version >= FormatVersion::V17 && is_selected(&settings, node))
}

/// Checks that no node which serves routes is too old for middleware and pauses.
///
/// # Errors
/// Fails with a message that names those nodes. `what` is the feature that is in use.
pub fn check_serving_nodes(tables: &Tables, what: &str) -> Result<(), String> {
    let names = serving_nodes_before(tables, FormatVersion::V16);
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "nodes before format version 16 refuse all requests for a service with {what}: upgrade {}, or choose other nodes with `shoal swarm update --proxy-nodes`",
        name_list(names)
    ))
}

/// Checks that no node which serves routes is too old for the options of format version 17.
///
/// # Errors
/// Fails with a message that names those nodes.
pub fn check_v17_serving_nodes(tables: &Tables) -> Result<(), String> {
    let names = serving_nodes_before(tables, FormatVersion::V17);
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "nodes before format version 17 cannot apply the cors-*, sign-in-*, pass-credentials, match and min-tls options of routes: upgrade {}, or choose other nodes with `shoal swarm update --proxy-nodes`",
        name_list(names)
    ))
}

/// Returns the names of the nodes that serve routes and do not support `version`.
fn serving_nodes_before(tables: &Tables, version: FormatVersion) -> Vec<String> {
    let settings = settings(tables);
    // Nodes before `PROXY_VERSION` have no proxy, so they serve no routes.
    let is_old = |node: &Node| (PROXY_VERSION..version).contains(&node.description.format_version);
    let serves = |node: &Node| node.status.state != NodeState::Down && is_selected(&settings, node);
    tables
        .nodes()
        .filter(|node| is_old(node) && serves(node))
        .map(|node| display_name(node))
        .collect()
}

/// The first format version whose nodes have a proxy.
pub const PROXY_VERSION: FormatVersion = FormatVersion::V8;
