//! HTTP routes: their settings, the nodes that serve them, and the source of each certificate. [`certificates`] decides
//! when to obtain and renew those.

pub mod certificates;
mod leaf;

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    CertificateSubject, Issued, Labels, Node, PRIVATE_DOMAINS, ProxySettings, STACK_LABEL, SecretOrConfig,
    SecretOrConfigKind, ServiceSpec,
};
use shoal_syntax::label::{ACME_CA, ACME_DIRECTORY, ACME_EMAIL, VERSION_OF};

use crate::constraint::satisfies_all;
use crate::store::Tables;

pub use leaf::Leaf;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcmeSettings<'a> {
    pub email: &'a str,
    pub directory: &'a str,
    /// The roots that the directory's own certificate may have besides the system's, in PEM.
    pub roots: &'a str,
}

impl<'a> AcmeSettings<'a> {
    /// Returns `None` unless the user has turned ACME on, and so agreed to the CA's terms.
    #[must_use]
    pub fn of(tables: &'a Tables) -> Option<Self> {
        Self::from_labels(&tables.cluster()?.spec.labels)
    }

    pub(crate) fn from_labels(labels: &'a Labels) -> Option<Self> {
        let [email, directory, roots] =
            [ACME_EMAIL, ACME_DIRECTORY, ACME_CA].map(|key| labels.get(key).map(String::as_str));
        email.or(directory)?;
        Some(Self {
            email: email.unwrap_or_default(),
            directory: directory.unwrap_or(LETS_ENCRYPT),
            roots: roots.unwrap_or_default(),
        })
    }

    #[must_use]
    pub fn subject(&self) -> CertificateSubject {
        CertificateSubject::Account(self.email.to_owned())
    }

    #[must_use]
    pub fn account<'t>(&self, tables: &'t Tables) -> Option<&'t Issued> {
        tables.certificate_of(&self.subject()).filter(|account| account.issuer == self.directory)?.issued.as_ref()
    }
}

#[derive(Debug, Clone, Copy)]
pub enum CertificateSource<'a> {
    Secret(Option<&'a Arc<SecretOrConfig>>),
    SwarmCa,
    Acme(Option<AcmeSettings<'a>>),
}

/// Returns `None` if no route of the host has TLS.
#[must_use]
pub fn certificate_source<'a>(tables: &'a Tables, host: &str) -> Option<CertificateSource<'a>> {
    let with_tls = || tables.host_services(host).filter(|(.., is_tls)| *is_tls);
    with_tls().next()?;
    if let Some(found) =
        with_tls().find_map(|(service, spec, _)| Some(secret(tables, &service.spec, spec.certificate.as_ref()?)))
    {
        return Some(CertificateSource::Secret(found));
    }
    let acme = AcmeSettings::of(tables);
    let domain = PRIVATE_DOMAINS
        .into_iter()
        .find(|domain| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')));
    Some(match domain {
        // These are the names with which a CA of one's own is tried out.
        Some("test" | "example") if acme.is_some_and(|acme| acme.directory != LETS_ENCRYPT) => {
            CertificateSource::Acme(acme)
        }
        Some(_) => CertificateSource::SwarmCa,
        None => CertificateSource::Acme(acme),
    })
}

/// Returns the version of a secret whose certificate is for the host. That is an earlier one while a release changes both
/// the host and its certificate, and after a revert of such a release.
pub(crate) fn fitting_version<'a>(
    tables: &'a Tables,
    secret: &'a SecretOrConfig,
    host: &str,
) -> Option<&'a SecretOrConfig> {
    let fits = |version: &SecretOrConfig| Leaf::without_key(version.spec.data.reveal()).is_ok_and(|it| it.covers(host));
    if fits(secret) {
        return Some(secret);
    }
    let is_earlier = |other: &SecretOrConfig| {
        other.kind == secret.kind
            && other.spec.labels.get(VERSION_OF) == Some(&secret.spec.name)
            && other.spec.labels.get(STACK_LABEL) == secret.spec.labels.get(STACK_LABEL)
    };
    let versions = tables.secrets_and_configs().map(AsRef::as_ref);
    versions.filter(|other| is_earlier(other) && fits(other)).max_by_key(|version| version.meta.created_at)
}

/// Finds the secret that a label names. In a stack, the stack's own comes first.
pub(crate) fn secret<'a>(tables: &'a Tables, service: &ServiceSpec, name: &str) -> Option<&'a Arc<SecretOrConfig>> {
    let named = |name: &str| tables.secret_or_config_named(SecretOrConfigKind::Secret, name);
    service.stack().and_then(|stack| named(&format!("{stack}_{name}"))).or_else(|| named(name))
}

#[must_use]
pub fn settings(tables: &Tables) -> ProxySettings {
    tables.cluster().and_then(|cluster| ProxySettings::from_labels(&cluster.spec.labels).ok()).unwrap_or_default()
}

#[must_use]
pub fn is_selected(settings: &ProxySettings, node: &Node) -> bool {
    satisfies_all(&settings.nodes, node)
}

/// The first format version whose nodes have a proxy.
pub const PROXY_VERSION: FormatVersion = FormatVersion::V8;
