//! Enforces a build policy, which the client evaluates: the daemon asks the client before it reads each source.
//!
//! Only a plain "allow" lets the build continue. Shoal supplies no checksums, signatures or provenance, so a policy
//! that asks for those fails the build.

use std::collections::BTreeMap;

use super::client::{Client, call_error};
use super::wire::source::decision::Action;
use super::wire::source::policy_request::{Platform, Subject};
use super::wire::source::{self as wire, PolicyRequest, PolicyResponse};
use crate::remote::redact;
use crate::{BuildError, Source};

const CHECK: &str = "/moby.buildkit.v1.sourcepolicy.policysession.PolicyVerifier/CheckPolicy";

/// Fails unless the client's policy allows the source.
pub(super) async fn check(client: &Client, source: Source<'_>) -> Result<(), BuildError> {
    let mut attributes = BTreeMap::new();
    let mut image_platform = None;
    let identifier = match source {
        Source::Image { reference, platform } => {
            let shoal_image::Platform {
                os,
                architecture,
                variant,
            } = platform.clone();
            image_platform = Some(Platform {
                architecture,
                os,
                variant,
            });
            format!("docker-image://{reference}")
        }
        Source::Url(url) => redact(url),
        Source::Git {
            remote,
            reference,
            subdirectory,
        } => {
            attributes.insert("git.fullurl".to_owned(), remote.to_owned());
            git_identifier(remote, reference, subdirectory)
        }
        Source::Directory(name) => format!("local://{name}"),
    };
    let subject = Subject {
        source: Some(wire::Source {
            identifier: identifier.clone(),
            attributes,
        }),
    };
    let response = client
        .look_up(
            CHECK,
            PolicyRequest {
                platform: image_platform,
                subject: Some(subject),
            },
        )
        .await;
    let response: Option<PolicyResponse> =
        response.map_err(|status| call_error("evaluate the build policy", &status))?;
    match response.and_then(|response| response.decision) {
        Some(decision) if decision.action == i32::from(Action::Allow) => Ok(()),
        Some(decision) if decision.action == i32::from(Action::Deny) => {
            let reasons: String = decision
                .reasons
                .iter()
                .flat_map(|reason| [": ", &reason.text])
                .collect();
            Err(BuildError::invalid(format!(
                "source {identifier:?} not allowed by policy{reasons}"
            )))
        }
        _ => Err(BuildError::unsupported(format!(
            "the build policy needs metadata of {identifier:?} or replaces that source, which is not supported by \
             Shoal: decide by name, or add --policy disabled=true to build without the policy"
        ))),
    }
}

/// Returns BuildKit's identifier of a Git source: `git://HOST/PATH[#REF[:SUBDIRECTORY]]`.
fn git_identifier(remote: &str, reference: &str, subdirectory: &str) -> String {
    let without_scheme = match remote.split_once("://") {
        Some((_, rest)) => rest.to_owned(),
        // The remote has the form `USER@HOST:PATH`.
        None => remote.replacen(':', "/", 1),
    };
    let without_user = match without_scheme.split_once('@') {
        Some((user, rest)) if !user.contains('/') => rest,
        Some(_) | None => without_scheme.as_str(),
    };
    let identifier = format!("git://{without_user}#{reference}:{subdirectory}");
    identifier.trim_end_matches([':', '#']).to_owned()
}
