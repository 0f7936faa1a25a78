//! Parses a Git URL of the form `REMOTE[?OPTION=VALUE&...][#REF[:SUBDIRECTORY]]`. No I/O.
//!
//! Invariant: a parsed source is safe on a command line. `git` and `ssh` cannot mistake its remote or its ref for an
//! option, and `git` cannot mistake its ref for a refspec.

use serde::Serialize;

use crate::error::BuildError;
use crate::paths::relative;
use crate::remote::{is_git, is_url, percent_decode, redact, split_user_info};
use crate::request::Source;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct GitSource {
    /// Without credentials.
    pub(super) remote: String,
    /// The `USER:PASSWORD` of an HTTP URL.
    #[serde(skip)]
    pub(super) login: Option<String>,
    /// A branch, a tag, a full ref or a commit. Empty means the default branch.
    pub(super) reference: String,
    pub(super) subdirectory: String,
    /// The start of the commit's ID. Empty allows any.
    pub(super) checksum: String,
    pub(super) skips_submodules: bool,
    pub(crate) keep_git_dir: bool,
}

impl GitSource {
    pub(crate) fn parse(url: &str) -> Result<Self, BuildError> {
        Self::parse_parts(url)
            .map_err(|reason| BuildError::invalid(format!("invalid Git URL {:?}: {reason}", redact(url))))
    }

    /// Parses the URL of a build context. Returns `None` unless it names a repository. Unlike a source of `ADD`, a
    /// context may begin with `github.com/`, without a scheme.
    pub(crate) fn of_context(url: &str) -> Result<Option<Self>, BuildError> {
        if url.starts_with("github.com/") {
            return Self::parse(&format!("https://{url}")).map(Some);
        }
        is_git(url).then(|| Self::parse(url)).transpose()
    }

    fn parse_parts(url: &str) -> Result<Self, String> {
        let (address, fragment) = url.split_once('#').unwrap_or((url, ""));
        let (remote, query) = address.split_once('?').unwrap_or((address, ""));
        let (reference, subdirectory) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut source = Self {
            remote: remote.to_owned(),
            reference: decode(reference),
            subdirectory: relative(&decode(subdirectory)),
            ..Self::default()
        };
        if let Some((remote, user_info)) = split_user_info(remote) {
            let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
            source.remote = remote;
            source.login = Some(format!("{}:{}", decode(user), decode(password)));
        }
        for option in query.split('&').filter(|option| !option.is_empty()) {
            source.set_option(option)?;
        }

        // The user and the host must not begin like an option. A bracket begins an IPv6 address.
        let is_name = |name: &str| name.starts_with(|char: char| char.is_alphanumeric() || "_[".contains(char));
        if !is_url(remote) || remote.contains(char::is_control) || !source.authority().split('@').all(is_name) {
            return Err("write http://, https://, ssh:// or git:// and a host, or USER@HOST:PATH".to_owned());
        }
        let is_forbidden = |char: char| char.is_control() || " :*^~?[\\".contains(char);
        if source.reference.starts_with(['-', '+']) || source.reference.contains(is_forbidden) {
            return Err(format!(
                "{:?} is not a ref: name a branch, a tag or a commit",
                source.reference
            ));
        }
        Ok(source)
    }

    /// Applies one `KEY=VALUE` of the URL's query. Only a Boolean option may omit its value, which then is true.
    fn set_option(&mut self, option: &str) -> Result<(), String> {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        let value = decode(value);
        let boolean = || match value.as_str() {
            "" | "1" | "true" => Ok(true),
            "0" | "false" => Ok(false),
            _ => Err(format!("invalid {key} value {value:?}: use true or false")),
        };
        let with_prefix = |prefix: &str| format!("{prefix}{}", value.strip_prefix(prefix).unwrap_or(&value));
        match key {
            "keep-git-dir" => self.keep_git_dir = boolean()?,
            "submodules" => self.skips_submodules = !boolean()?,
            _ if value.is_empty() => return Err(format!("query {key:?} has no value")),
            "ref" => set_once(&mut self.reference, value)?,
            "branch" => set_once(&mut self.reference, with_prefix("refs/heads/"))?,
            "tag" => set_once(&mut self.reference, with_prefix("refs/tags/"))?,
            "subdir" => set_once(&mut self.subdirectory, relative(&value))?,
            "checksum" | "commit" => self.set_checksum(&value).map_err(|error| error.message)?,
            _ => {
                let known = "ref, branch, tag, subdir, checksum, keep-git-dir or submodules";
                return Err(format!("unexpected query {key:?}: use {known}"));
            }
        }
        Ok(())
    }

    pub(crate) fn set_checksum(&mut self, checksum: &str) -> Result<(), BuildError> {
        if !is_hexadecimal(checksum) {
            return Err(BuildError::invalid(format!(
                "invalid checksum {checksum:?}: use the ID of a commit"
            )));
        }
        set_once(&mut self.checksum, checksum.to_ascii_lowercase()).map_err(BuildError::invalid)
    }

    /// Returns `[USER@]HOST[:PORT]`.
    pub(super) fn authority(&self) -> &str {
        match self.remote.split_once(':') {
            // `USER@HOST:PATH`
            Some((authority, rest)) if !rest.starts_with("//") => authority,
            // `SCHEME://AUTHORITY/PATH`
            Some(_) | None => self.remote.split('/').nth(2).unwrap_or_default(),
        }
    }

    pub(crate) fn for_policy(&self) -> Source<'_> {
        Source::Git {
            remote: &self.remote,
            reference: &self.reference,
            subdirectory: &self.subdirectory,
        }
    }
}

pub(super) fn is_hexadecimal(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn decode(text: &str) -> String {
    percent_decode(text).unwrap_or_else(|| text.to_owned())
}

/// Sets a field that is still empty. Fails if another part of the URL has given it a different value.
fn set_once(field: &mut String, value: String) -> Result<(), String> {
    if !field.is_empty() && *field != value {
        return Err(format!("{field:?} conflicts with {value:?}: give only one"));
    }
    *field = value;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fragment_and_the_query_name_the_same_parts() {
        let source = GitSource::parse("https://me:p%40ss@host:8443/a.git#refs/tags/v1:/sub/../dir/").unwrap();
        assert_eq!(source.remote, "https://host:8443/a.git");
        assert_eq!(source.login.as_deref(), Some("me:p@ss"));
        assert_eq!(
            [source.authority(), &source.reference, &source.subdirectory],
            ["host:8443", "refs/tags/v1", "dir"]
        );
        assert_eq!(
            GitSource::parse("https://me:p%40ss@host:8443/a.git?tag=v1&subdir=dir").unwrap(),
            source
        );
        assert!(!serde_json::to_string(&source).unwrap().contains("p@ss"));

        let source = GitSource::parse("deploy@host:team/a?commit=AB12&keep-git-dir&submodules=false").unwrap();
        assert_eq!(
            [source.authority(), &source.remote, &source.checksum],
            ["deploy@host", "deploy@host:team/a", "ab12"]
        );
        assert!(source.keep_git_dir && source.skips_submodules);
    }

    #[test]
    fn options_refspecs_and_other_transports_are_refused_without_showing_a_password() {
        for url in [
            "--upload-pack=x",
            "-o@host:a",
            "git@-oProxyCommand=x:a",
            "ssh://-oProxyCommand=x/a",
            "ssh://%2Dox/a",
            "ssh://git@-ox/a",
            "ext::sh -c x",
            "file:///a.git",
            "/a.git",
            "git://host/a\n",
            "https://me:hidden@host/a.git#--upload-pack=x",
            "git://host/a#%2Dx",
            "git://host/a#+main",
            "git://host/a?ref=a:b",
            "git://host/a#refs/*",
            "git://host/a?ref=a#b",
            "git://host/a?checksum=",
            "git://host/a?checksum=main",
            "git://host/a?depth=1",
        ] {
            let message = GitSource::parse(url).unwrap_err().message;
            assert!(
                message.starts_with("invalid Git URL") && !message.contains("hidden"),
                "{url}: {message}"
            );
        }
    }
}
