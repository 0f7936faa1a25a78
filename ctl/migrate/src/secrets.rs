//! Copies Docker's secrets to Shoal.
//!
//! Docker's API never returns a secret's value. So a value comes from a file that the user names with `--secret`, or
//! else `reader` reads it from a running container. A secret with a driver has no value to copy.

mod reader;

use std::path::PathBuf;

use shoal_api::types::{Base64Bytes, Secret, SecretSpec};
use shoal_client::Client;
use shoal_client::limits::SECRET_OR_CONFIG_BYTES_MAX;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_hosts::Findings;

use crate::fleet::Fleet;
use crate::inventory::Inventory;

/// The arguments of `--secret`: a secret's name, and the file that has its value.
pub(crate) type Files = [(String, PathBuf)];

/// Returns Docker's secrets that Shoal's swarm lacks. `shoal` is `None` before there is one.
pub(crate) async fn missing<'a>(shoal: Option<&Client>, inventory: &'a Inventory) -> Result<Vec<&'a Secret>, Error> {
    let mut missing: Vec<&Secret> = inventory.secrets.iter().collect();
    if let Some(shoal) = shoal {
        let copied: Vec<Secret> = shoal.get("/secrets", "list the secrets").fetch().await?;
        missing.retain(|secret| copied.iter().all(|copy| copy.spec.name != secret.spec.name));
    }
    Ok(missing)
}

/// Returns whether the secret's value must be read from Docker. A secret with a driver has none there.
pub(crate) fn needs_reading(secret: &Secret, files: &Files) -> bool {
    secret.spec.driver.is_none() && files.iter().all(|(name, _)| *name != secret.spec.name)
}

/// Refuses each `missing` secret that is a template and has no file, because a container sees only the expanded text.
/// Also refuses a `--secret` that names no stored secret, or a file that cannot be read.
pub(crate) fn check(inventory: &Inventory, missing: &[&Secret], files: &Files, findings: &mut Findings) {
    for secret in missing {
        if secret.spec.templating.is_some() && needs_reading(secret, files) {
            let subject = format!("secret {}", secret.spec.name);
            let fix = "name the template with --secret NAME=FILE";
            findings.refuse(&subject, "Docker reveals only the expanded text", fix);
        }
    }
    for (name, path) in files {
        let subject = format!("secret {name}");
        let is_stored_here = |secret: &Secret| secret.spec.name == *name && secret.spec.driver.is_none();
        if !inventory.secrets.iter().any(is_stored_here) {
            findings.refuse(&subject, "Docker stores no value of that name", "correct --secret");
        } else if let Err(error) = std::fs::metadata(path) {
            let problem = format!("cannot read {}: {error}", path.display());
            findings.refuse(&subject, problem, "correct --secret");
        }
    }
}

/// Creates the secrets that Shoal lacks. The caller has the user's consent to read them from Docker.
pub(crate) async fn copy(fleet: &Fleet, inventory: &Inventory, files: &Files) -> Result<(), Error> {
    let shoal = fleet.shoal()?;
    let mut unread = Vec::new();
    for secret in missing(Some(shoal), inventory).await? {
        if needs_reading(secret, files) {
            unread.push(secret);
            continue;
        }
        let data = match files.iter().find(|(name, _)| *name == secret.spec.name) {
            Some((_, path)) => input::read(path, SECRET_OR_CONFIG_BYTES_MAX)?,
            // The secret has a driver, and so no value.
            None => Vec::new(),
        };
        create(shoal, secret, data).await?;
    }
    if unread.is_empty() {
        return Ok(());
    }
    reader::copy(fleet, inventory, &unread).await
}

async fn create(shoal: &Client, secret: &Secret, data: Vec<u8>) -> Result<(), Error> {
    let spec = SecretSpec {
        data: Base64Bytes(data),
        ..secret.spec.clone()
    };
    shoal
        .post("/secrets/create", "create the secret")
        .json(&spec)
        .done()
        .await
}
