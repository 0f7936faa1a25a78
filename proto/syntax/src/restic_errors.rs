//! Recognizes restic's errors, which both the nodes and the client get as text.

/// Recognizes restic's error for a repository that does not exist. Each storage backend words it differently.
#[must_use]
pub fn says_repository_is_missing(reason: &str) -> bool {
    const NOT_FOUND: [&str; 7] = [
        "not exist",
        "no such file",
        "NotFound",
        "Not Found",
        " 404",
        "(404",
        "doesn't exist",
    ];
    // S3 also says of a revoked key that it does not exist.
    let is_about_key = reason.to_lowercase().contains("access key");
    let is_not_found = NOT_FOUND.iter().any(|text| reason.contains(text));
    reason.contains("unable to open config file") && is_not_found && !is_about_key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_that_refuses_its_key_or_the_connection_has_not_lost_the_repository() {
        for (error, is_missing) in [
            ("The specified key does not exist.", true),
            ("unexpected HTTP response (404)", true),
            ("The access key ID you provided does not exist in our records.", false),
            ("dial tcp 10.0.0.1:8404: connect: connection refused", false),
        ] {
            let reason = format!("restic: unable to open config file: Stat: {error}");
            assert_eq!(says_repository_is_missing(&reason), is_missing, "{error}");
        }
    }
}
