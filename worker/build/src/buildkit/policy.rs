//! Enforces a build policy, which the client evaluates: the daemon asks it about each source before reading that.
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
            let address = remote
                .split_once("://")
                .map_or_else(|| remote.replacen(':', "/", 1), |(_, rest)| rest.to_owned());
            let address = address
                .split_once('@')
                .filter(|(user, _)| !user.contains('/'))
                .map_or(&*address, |(_, rest)| rest);
            format!("git://{address}#{reference}:{subdirectory}")
                .trim_end_matches([':', '#'])
                .to_owned()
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
