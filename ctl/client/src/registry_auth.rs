//! Finds registry credentials as `docker` does, and encodes them for the `X-Registry-Auth` header.
//!
//! `config.json` selects the source: the registry's helper in `credHelpers`, or else the helper in `credsStore`, or
//! else the entry in `auths`. A helper is a program named `docker-credential-NAME` on the `PATH`.
//!
//! Credentials are stored under a registry's *key*: its host name, or a fixed URL for Docker Hub.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use shoal_api::types::{AuthConfig, decode};
use shoal_console::error::{Error, reason};
use shoal_console::input::read_bounded;
use shoal_console::streams::note;
use shoal_syntax::reference::Parts;

use crate::client::Client;
use crate::limits::CLIENT_FILE_BYTES_MAX;

/// Returns the header value for an image. The credentials are empty if there are none for its registry.
pub fn for_image(client: &Client, image: &str) -> Result<String, Error> {
    Ok(for_registry(client, registry_of(image))?.to_header())
}

/// Returns the credentials for a registry's key, which are empty if there are none.
pub fn for_registry(client: &Client, registry: &str) -> Result<AuthConfig, Error> {
    Ok(find(&client.endpoint().config.settings()?, registry))
}

/// Returns the credentials of every registry that `config.json` names. A build can pull from any of them.
pub fn all(client: &Client) -> Result<BTreeMap<String, AuthConfig>, Error> {
    let config = client.endpoint().config.settings::<CredentialSettings>()?;
    let keys = config
        .auths
        .iter()
        .flat_map(BTreeMap::keys)
        .chain(config.cred_helpers.iter().flat_map(BTreeMap::keys));
    let registries: BTreeSet<&str> = keys.map(|key| key_for_server(key)).collect();
    Ok(registries
        .into_iter()
        .map(|registry| (registry.to_owned(), find(&config, registry)))
        .collect())
}

/// Looks up a registry's credentials. A failure prints a warning and gives empty credentials.
fn find(config: &CredentialSettings, registry: &str) -> AuthConfig {
    let answer = config
        .helper(registry, is_installed)
        .map(|helper| ask_helper(helper, registry));
    let credentials = config.credentials(registry, answer);
    // The image may be public, so this is not an error.
    credentials.unwrap_or_else(|problem| {
        note(&format!(
            "WARNING: continuing without credentials for {registry}: {problem}"
        ));
        AuthConfig::default()
    })
}

/// Asks the named helper for a registry's credentials. The error is a text for the warning.
fn ask_helper(helper: &str, registry: &str) -> Result<AuthConfig, String> {
    let program = format!("{HELPER_PREFIX}{helper}");
    from_helper(Command::new(&program).arg("get"), registry)
        .map_err(|error| format!("{program} failed: {}", reason(&error)))
}

/// Returns the name under which a login stores the credentials for an image's registry.
pub fn registry_of(image: &str) -> &str {
    Parts::split(image).registry.map_or(DOCKER_HUB, key_of)
}

/// Returns the key for a registry's host or URL. An empty one means Docker Hub.
pub fn key_for_server(server: &str) -> &str {
    if server.is_empty() {
        DOCKER_HUB
    } else {
        key_of(host_of(server))
    }
}

fn key_of(host: &str) -> &str {
    if matches!(host, "docker.io" | "index.docker.io") {
        DOCKER_HUB
    } else {
        host
    }
}

/// The parts of `config.json` that hold credentials, or name the helpers that hold them.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CredentialSettings {
    pub(crate) auths: Option<BTreeMap<String, AuthConfig>>,
    creds_store: Option<String>,
    pub(crate) cred_helpers: Option<BTreeMap<String, String>>,
}

impl CredentialSettings {
    /// Returns the name of the helper that holds a registry's credentials, or `None` if they are in the file.
    pub(crate) fn helper(&self, registry: &str, is_installed: impl Fn(&str) -> bool) -> Option<&str> {
        let store = self.creds_store.as_deref().unwrap_or_default();
        let has_helpers = self.cred_helpers.as_ref().is_some_and(|helpers| !helpers.is_empty());
        let has_entries = self.auths.as_ref().is_some_and(|entries| !entries.is_empty());
        // Without any settings, `docker` uses the platform's default helper if that is installed.
        if store.is_empty() && !has_helpers && !has_entries {
            let default = if is_installed("pass") { "pass" } else { "secretservice" };
            let is_available = is_installed(&format!("{HELPER_PREFIX}{default}"));
            return if is_available { Some(default) } else { None };
        }
        let registry_helper = self.cred_helpers.as_ref().and_then(|helpers| helpers.get(registry));
        let name = registry_helper.map_or(store, String::as_str);
        if name.is_empty() { None } else { Some(name) }
    }

    /// Chooses between the `answer` of the registry's helper, which is `None` without a helper, and the entry in the
    /// file. The helper wins, unless only the file has a password or a token.
    fn credentials(&self, registry: &str, answer: Option<Result<AuthConfig, String>>) -> Result<AuthConfig, String> {
        let has_secret = |result: &Result<AuthConfig, String>| {
            result
                .as_ref()
                .is_ok_and(|found| !found.password.is_empty() || !found.identity_token.is_empty())
        };
        let stored = self.stored(registry);
        match answer {
            Some(answer) if has_secret(&answer) || !has_secret(&stored) => answer,
            _ => stored,
        }
    }

    /// Returns the entry in `auths`. Its key may be a URL, such as `https://HOST/v2/`.
    fn stored(&self, registry: &str) -> Result<AuthConfig, String> {
        let Some(entries) = &self.auths else {
            return Ok(AuthConfig::default());
        };
        let exact = entries.get_key_value(registry);
        let found = exact.or_else(|| entries.iter().find(|(key, _)| key_of(host_of(key)) == registry));
        let Some((key, entry)) = found else {
            return Ok(AuthConfig::default());
        };
        let mut credentials = AuthConfig {
            auth: String::new(),
            server_address: key.clone(),
            ..entry.clone()
        };
        if !entry.auth.is_empty() {
            let decoded = STANDARD.decode(entry.auth.replace(['\r', '\n'], "")).ok();
            let pair = decoded
                .and_then(|bytes| String::from_utf8(bytes).ok())
                .unwrap_or_default();
            let invalid = "its auth value in config.json is not USER:PASSWORD in base64; run `shoal login` again";
            let (username, password) = pair.split_once(':').ok_or(invalid)?;
            credentials.username = username.to_owned();
            credentials.password = password.trim_matches('\0').to_owned();
        }
        Ok(credentials)
    }
}

/// Removes the scheme and the path from a URL. A plain host name is returned unchanged.
fn host_of(key: &str) -> &str {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    rest.split_once('/').map_or(rest, |(host, _)| host)
}

/// Returns whether the program is on the `PATH`.
pub(crate) fn is_installed(program: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|directory| directory.join(program).is_file()))
}

/// Runs a helper with `request` as its input, and returns its output, or `None` if it has no credentials. A helper that
/// fails writes its reason to standard output, which therefore becomes the error.
pub(crate) fn run_helper(command: &mut Command, request: &str) -> io::Result<Option<Vec<u8>>> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If the helper exits without reading, its status and output say why.
        let _ignored = input.write_all(request.as_bytes());
    }
    let output = match child.stdout.take() {
        Some(stdout) => read_bounded(stdout, CLIENT_FILE_BYTES_MAX)?,
        None => Vec::new(),
    };
    let status = child.wait()?;
    if !status.success() {
        return match String::from_utf8_lossy(&output).trim() {
            NOT_FOUND => Ok(None),
            "" => Err(io::Error::other(status.to_string())),
            message => Err(io::Error::other(message)),
        };
    }
    Ok(Some(output))
}

/// Runs a helper's `get` command, and parses its answer. The credentials are empty if the helper has none.
fn from_helper(command: &mut Command, registry: &str) -> io::Result<AuthConfig> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Answer {
        username: String,
        secret: String,
    }
    let Some(output) = run_helper(command, registry)? else {
        return Ok(AuthConfig::default());
    };
    // The decoder's message could quote the secret.
    let Answer { username, secret } = decode(&output).map_err(|_| io::Error::other("its output is not valid"))?;
    let credentials = AuthConfig {
        server_address: registry.to_owned(),
        ..AuthConfig::default()
    };
    Ok(match username.as_str() {
        TOKEN_USERNAME => AuthConfig {
            identity_token: secret,
            ..credentials
        },
        _ => AuthConfig {
            username,
            password: secret,
            ..credentials
        },
    })
}

/// The header that carries credentials.
pub const HEADER: &str = "x-registry-auth";

/// Docker Hub's key in `config.json` and in credential helpers.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

pub(crate) const HELPER_PREFIX: &str = "docker-credential-";
/// A helper's output when it has no credentials for the registry.
const NOT_FOUND: &str = "credentials not found in native keychain";
/// The user name with which a helper marks its secret as an identity token.
pub(crate) const TOKEN_USERNAME: &str = "<token>";

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(value: Value) -> CredentialSettings {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn the_registry_is_the_first_part_when_it_looks_like_a_host() {
        for image in [
            "alpine:latest",
            "library/alpine",
            "docker.io/org/app",
            "index.docker.io/org/app",
        ] {
            assert_eq!(registry_of(image), DOCKER_HUB);
        }
        assert_eq!(registry_of("10.0.0.6:5000/web:1"), "10.0.0.6:5000");
        assert_eq!(registry_of("Host/web"), "Host");
        assert_eq!(registry_of("localhost/web"), "localhost");
    }

    #[test]
    fn stored_credentials_are_found_by_host() {
        for key in ["r:5000", "https://r:5000", "http://r:5000/v2/", "r:5000/team"] {
            let config = config(json!({"auths": {key: {"auth": STANDARD.encode("me:se:cret"), "identitytoken": "t"}}}));
            let found = config.stored("r:5000").unwrap();
            assert_eq!(
                [found.username, found.password, found.identity_token],
                ["me", "se:cret", "t"]
            );
            assert_eq!(config.stored("r").unwrap().to_header(), "e30=");
        }
        let both = config(json!({"auths": {"https://r": {"username": "url"}, "r": {"username": "exact"}}}));
        assert_eq!(both.stored("r").unwrap().username, "exact");
        assert!(
            config(json!({"auths": {"r": {"auth": "me:secret"}}}))
                .stored("r")
                .is_err()
        );
    }

    #[test]
    fn the_file_is_used_if_the_helper_has_no_credentials() {
        let config = config(json!({"auths": {"docker.io": {"auth": STANDARD.encode("me:file")}, "r": {}}}));
        let password = |registry, answer| config.credentials(registry, Some(answer)).map(|found| found.password);
        let found = AuthConfig {
            password: "helper".to_owned(),
            ..AuthConfig::default()
        };
        assert_eq!(password(DOCKER_HUB, Ok(found)).unwrap(), "helper");
        assert_eq!(password(DOCKER_HUB, Ok(AuthConfig::default())).unwrap(), "file");
        assert_eq!(password(DOCKER_HUB, Err("missing".to_owned())).unwrap(), "file");
        assert_eq!(password("r", Err("missing".to_owned())).unwrap_err(), "missing");
    }

    #[test]
    fn a_registrys_helper_overrides_the_store() {
        let set = config(json!({"credsStore": "all", "credHelpers": {"a": "own", "b": ""}, "auths": null}));
        assert_eq!(
            ["a", "b", "c"].map(|registry| set.helper(registry, |_| true)),
            [Some("own"), None, Some("all")]
        );
        assert_eq!(config(json!({"auths": {"a": {}}})).helper("a", |_| true), None);
        assert_eq!(CredentialSettings::default().helper("a", |_| true), Some("pass"));
        assert_eq!(
            CredentialSettings::default().helper("a", |program| program != "pass"),
            Some("secretservice")
        );
        assert_eq!(CredentialSettings::default().helper("a", |_| false), None);
    }

    #[test]
    fn helpers_return_passwords_identity_tokens_or_nothing() {
        let run = |script: &str| from_helper(Command::new("sh").args(["-c", script]), "r:5000");
        let found = run(r#"printf '{"Username": "me", "Secret": "for %s"}' "$(cat)""#).unwrap();
        assert_eq!(
            [found.username, found.password, found.server_address],
            ["me", "for r:5000", "r:5000"]
        );
        let found = run(r#"echo '{"Username": "<token>", "Secret": "t"}'"#).unwrap();
        assert_eq!([found.username, found.password, found.identity_token], ["", "", "t"]);
        assert_eq!(run(&format!("echo {NOT_FOUND}; exit 1")).unwrap().to_header(), "e30=");
        assert_eq!(run("echo locked; exit 1").err().unwrap().to_string(), "locked");
        assert!(run("echo secret").is_err());
    }
}
