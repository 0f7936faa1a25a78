//! Saves and erases registry credentials where `registry_auth` and `docker` look for them.

use std::path::PathBuf;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use shoal_api::types::AuthConfig;
use shoal_console::error::Error;

use crate::config::ConfigDir;
use crate::registry_auth::{
    CredentialSettings, HELPER_PREFIX, TOKEN_USERNAME, is_installed, key_for_server, run_helper,
};

/// Saves credentials under their server address. Returns the file's path if no helper keeps them.
pub fn save(directory: &ConfigDir, credentials: &AuthConfig) -> Result<Option<PathBuf>, Error> {
    let AuthConfig {
        username,
        password,
        identity_token,
        server_address: registry,
        ..
    } = credentials;
    let config = directory.settings::<CredentialSettings>()?;
    let helper = config.helper(registry, is_installed);
    // This becomes the registry's entry in `auths`. If a helper keeps the credentials, the entry stays empty, and only
    // records that the registry has a login.
    let mut entry = json!({});
    if let Some(helper) = helper {
        let has_token = !identity_token.is_empty();
        let (username, secret) = if has_token {
            (TOKEN_USERNAME, identity_token)
        } else {
            (username.as_str(), password)
        };
        run(
            helper,
            "store",
            &json!({"ServerURL": registry, "Username": username, "Secret": secret}).to_string(),
        )?;
    } else {
        entry["auth"] = STANDARD.encode(format!("{username}:{password}")).into();
        if !identity_token.is_empty() {
            entry["identitytoken"] = identity_token.as_str().into();
        }
    }
    let has_registry_helper = config
        .cred_helpers
        .as_ref()
        .is_some_and(|helpers| helpers.contains_key(registry));
    let path = directory.update(|settings| {
        // The platform's default helper is chosen only while the file has no entries. This adds an entry, so the file
        // must name the helper from now on.
        if let Some(helper) = helper
            && !has_registry_helper
        {
            settings.insert("credsStore".to_owned(), helper.into());
        }
        let auths = settings.entry("auths").or_insert(Value::Null);
        auths[registry] = entry;
    })?;
    if helper.is_some() { Ok(None) } else { Ok(Some(path)) }
}

/// Erases a registry's credentials from its helper and from the file. Returns whether there were any.
pub fn erase(directory: &ConfigDir, registry: &str) -> Result<bool, Error> {
    let config = directory.settings::<CredentialSettings>()?;
    let is_match = |key: &String| key_for_server(key) == registry;
    let in_file = config
        .auths
        .as_ref()
        .is_some_and(|entries| entries.keys().any(is_match));
    // If the helper fails, the file is still cleaned before the error is returned.
    let in_helper = match config.helper(registry, is_installed) {
        Some(helper) => run(helper, "erase", registry),
        None => Ok(false),
    };
    if in_file {
        directory.update(|settings| {
            if let Some(Value::Object(entries)) = settings.get_mut("auths") {
                entries.retain(|key, _| !is_match(key));
            }
        })?;
    }
    Ok(in_helper? || in_file)
}

/// Runs one operation of a credential helper. Returns `false` if the helper has no such credentials.
fn run(helper: &str, operation: &str, request: &str) -> Result<bool, Error> {
    let program = format!("{HELPER_PREFIX}{helper}");
    let output = run_helper(Command::new(&program).arg(operation), request);
    let failed = |source| Error::Local {
        action: format!("{operation} the credentials with {program}"),
        source,
    };
    output.map(|output| output.is_some()).map_err(failed)
}
