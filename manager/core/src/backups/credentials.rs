//! Parses the secret that holds restic's environment variables.
//!
//! Errors never quote a value, or a line that may be a password.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{Labels, STACK_LABEL, SecretOrConfig, SecretOrConfigKind, SecretOrConfigSpec, Sensitive};
use shoal_syntax::label::BACKUP_SECRET;

use crate::labels::variables;
use crate::store::Tables;

/// The variables that the secret may set. None of them makes restic run a command or read a file of the host.
const ALLOWED: &str = "RESTIC_PASSWORD RESTIC_REST_USERNAME RESTIC_REST_PASSWORD \
    AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN AWS_DEFAULT_REGION B2_ACCOUNT_ID B2_ACCOUNT_KEY \
    AZURE_ACCOUNT_NAME AZURE_ACCOUNT_KEY AZURE_ACCOUNT_SAS AZURE_ENDPOINT_SUFFIX GOOGLE_PROJECT_ID GOOGLE_ACCESS_TOKEN \
    ST_AUTH ST_USER ST_KEY OS_AUTH_URL OS_REGION_NAME OS_USERNAME OS_USER_ID OS_PASSWORD OS_TENANT_ID OS_TENANT_NAME \
    OS_USER_DOMAIN_NAME OS_USER_DOMAIN_ID OS_PROJECT_NAME OS_PROJECT_DOMAIN_NAME OS_PROJECT_DOMAIN_ID OS_TRUST_ID \
    OS_APPLICATION_CREDENTIAL_ID OS_APPLICATION_CREDENTIAL_NAME OS_APPLICATION_CREDENTIAL_SECRET OS_STORAGE_URL OS_AUTH_TOKEN";

/// Each entry is a prefix of repository locations, and variables of which the secret must set at least one. The empty
/// prefix matches every repository. Without the storage's credentials, restic would use the host's own identity.
const REQUIRED: [(&str, &[&str]); 5] = [
    ("", &["RESTIC_PASSWORD"]),
    ("s3:", &["AWS_ACCESS_KEY_ID"]),
    ("s3:", &["AWS_SECRET_ACCESS_KEY"]),
    ("azure:", &["AZURE_ACCOUNT_KEY", "AZURE_ACCOUNT_SAS"]),
    ("gs:", &["GOOGLE_ACCESS_TOKEN"]),
];

/// Finds the secret that the labels name. In a stack, the stack's own comes first.
pub(crate) fn secret<'a>(tables: &'a Tables, labels: &Labels) -> Option<&'a Arc<SecretOrConfig>> {
    let name = labels.get(BACKUP_SECRET)?.trim();
    let named = |name: &str| tables.secret_or_config_named(SecretOrConfigKind::Secret, name);
    labels
        .get(STACK_LABEL)
        .and_then(|stack| named(&format!("{stack}_{name}")))
        .or_else(|| named(name))
}

/// Returns restic's environment variables from the secret, if they are enough for the repository at `location`.
pub(crate) fn environment(secret: &SecretOrConfigSpec, location: &str) -> Result<BTreeMap<String, Sensitive>, String> {
    let parsed = if secret.driver.is_some() {
        Err("it comes from a driver".to_owned())
    } else {
        parse(secret.data.reveal(), location)
    };
    parsed.map_err(|reason| format!("backups cannot use secret {}: {reason}", secret.name))
}

fn parse(data: &[u8], location: &str) -> Result<BTreeMap<String, Sensitive>, String> {
    let variables = variables::parse(data, ALLOWED, "keep only RESTIC_PASSWORD and the storage's credentials")?;
    let is_set = |name: &str| variables.get(name).is_some_and(|value| !value.0.is_empty());
    for (prefix, names) in REQUIRED {
        if location.starts_with(prefix) && !names.iter().copied().any(is_set) {
            return Err(format!("it must set {}", names.join(" or ")));
        }
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_files_as_people_save_them() {
        for text in [
            "RESTIC_PASSWORD=a b=#",
            "\u{feff}# keys\r\n\r\nRESTIC_PASSWORD=a b=#\r\n",
            "export RESTIC_PASSWORD='a b=#'\n",
            "  RESTIC_PASSWORD = \"a b=#\" \n",
        ] {
            assert_eq!(
                parse(text.as_bytes(), "/backups").unwrap()["RESTIC_PASSWORD"].0,
                "a b=#",
                "{text:?}"
            );
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(
                parse(&utf16, "/backups").unwrap()["RESTIC_PASSWORD"].0,
                "a b=#",
                "{text:?}"
            );
        }
    }

    #[test]
    fn refuses_what_is_unsafe_or_unclear_without_quoting_a_value() {
        for (text, expected) in [
            ("hunter2", "line 1 is not NAME=VALUE"),
            ("hunter2==", "line 1 is not NAME=VALUE"),
            (
                "RESTIC_PASSWORD_COMMAND=hunter2",
                "RESTIC_PASSWORD_COMMAND on line 1 is not allowed",
            ),
            ("RESTIC_PASSWORD_FILE=hunter2", "not allowed"),
            ("RESTIC_REPOSITORY=hunter2", "not allowed"),
            ("LD_PRELOAD=hunter2", "not allowed"),
            ("RESTIC_PASSWORD=hunter2 # old", "ambiguous"),
            ("RESTIC_PASSWORD='hunter2", "ambiguous"),
            ("RESTIC_PASSWORD=hunter2\nRESTIC_PASSWORD=hunter2", "twice"),
            ("RESTIC_PASSWORD=", "must set RESTIC_PASSWORD"),
            ("RESTIC_PASSWORD=hunter2", "must set AWS_ACCESS_KEY_ID"),
            ("RE\0", "UTF-8"),
        ] {
            let error = parse(text.as_bytes(), "s3:host/bucket").unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{text:?}: {error}"
            );
        }
    }
}
