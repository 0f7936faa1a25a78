//! Recognizes the only LLB that Shoal serves: a definition that just names a remote context. No I/O.
//!
//! LLB is BuildKit's low-level build format, a graph of operations. buildx sends such a definition to look for a build
//! policy in the remote context.

use prost::Message as _;

use super::wire::source::{Definition, Operation, Source};
use crate::BuildError;
use crate::remote::is_http;

/// The solver's capabilities without which a client does not send such a definition.
pub(super) const CAPABILITIES: [&str; 14] = [
    "constraints",
    "file.base",
    "meta.description",
    "platform",
    "source.git",
    "source.git.checksum",
    "source.git.fullurl",
    "source.git.httpauth",
    "source.git.keepgitdir",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.skipsubmodules",
    "source.git.subdir",
    "source.http",
];

pub(super) fn unsupported() -> BuildError {
    BuildError::unsupported(
        "this build needs BuildKit's LLB solver, which Shoal does not have. buildx uses it to read a bake file or a \
         Dockerfile from a URL: download the files first",
    )
}

/// Returns the URL of the context that a definition stands for.
///
/// Two shapes are accepted: a Git source, or an HTTP source followed by a file operation that extracts it. Each ends
/// with one more operation, which only points to the result.
pub(super) fn context_url(definition: &[u8]) -> Result<String, BuildError> {
    let operations = Definition::decode(definition).map_err(|_| unsupported())?.operations;
    match operations.as_slice() {
        [
            Operation {
                source: Some(source), ..
            },
            _,
        ] => git_url(source).ok_or_else(unsupported),
        [
            Operation {
                source: Some(source), ..
            },
            Operation { file: Some(_), .. },
            _,
        ] if is_http(&source.identifier) => Ok(source.identifier.clone()),
        _ => Err(unsupported()),
    }
}

/// Converts a Git source to the URL form `REMOTE?OPTIONS#FRAGMENT`. Returns `None` if it has an unknown attribute or no
/// URL.
fn git_url(source: &Source) -> Option<String> {
    let mut query = Vec::new();
    for (name, value) in &source.attributes {
        match name.as_str() {
            "git.checksum" => query.push(format!("checksum={value}")),
            "git.keepgitdir" => query.push(format!("keep-git-dir={value}")),
            "git.skipsubmodules" => query.push("submodules=false".to_owned()),
            // The URL is read below. buildx leaves the other four at their defaults, so they are ignored.
            "git.fullurl"
            | "git.authheadersecret"
            | "git.authtokensecret"
            | "git.knownsshhosts"
            | "git.mountsshsock" => {}
            _ => return None,
        }
    }
    let remote = source.attributes.get("git.fullurl")?;
    // Drop the scheme of a GitHub URL, because a context that begins with `github.com/` counts as a repository even
    // without the suffix `.git`.
    let remote = remote
        .strip_prefix("https://")
        .filter(|rest| rest.starts_with("github.com/"))
        .unwrap_or(remote);
    let fragment = source.identifier.split_once('#').map_or("", |(_, fragment)| fragment);
    Some(format!("{remote}?{}#{fragment}", query.join("&")))
}
