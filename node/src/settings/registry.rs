//! Parses the settings of the image store: registries, proxies and image collection.

use std::path::PathBuf;

use shoal_image::{DEFAULT_CERTIFICATE_DIRECTORIES, DEFAULT_COLLECTION_THRESHOLD, RegistrySettings};

use super::error::SettingsError;
use super::value::Values;

/// Copies one flag's values into the settings. If a proxy flag is repeated, its last value counts.
type Setter = fn(&mut RegistrySettings, Vec<String>);

const SETTERS: [(&str, Setter); 5] = [
    ("insecure-registry", |settings, all| settings.insecure_registries = all),
    ("registry-mirror", |settings, all| settings.mirrors = all),
    ("http-proxy", |settings, mut all| {
        settings.proxies.http = all.pop().unwrap_or_default()
    }),
    ("https-proxy", |settings, mut all| {
        settings.proxies.https = all.pop().unwrap_or_default()
    }),
    ("no-proxy", |settings, mut all| {
        settings.proxies.no_proxy = all.pop().unwrap_or_default()
    }),
];

pub(super) fn parse(values: &Values) -> Result<RegistrySettings, SettingsError> {
    let mut settings = RegistrySettings {
        certificate_directories: DEFAULT_CERTIFICATE_DIRECTORIES.map(PathBuf::from).into(),
        ..RegistrySettings::default()
    };
    if let Some(text) = values.text("max-download-attempts") {
        let attempts: u32 = text.parse().map_err(|_| {
            SettingsError::invalid("max-download-attempts", text, "expected a number, or 0 for the default")
        })?;
        settings.download_attempts = (attempts > 0).then_some(attempts);
    }
    // Validating after each step tells which setting is wrong.
    for (flag, set) in SETTERS {
        set(&mut settings, values.all(flag));
        let invalid = |source| SettingsError::Registry {
            name: format!("--{flag}"),
            source: Box::new(source),
        };
        settings.validate().map_err(invalid)?;
    }
    Ok(settings)
}

/// Takes the proxies that no flag or key sets from the environment. Unusable variables may be meant for other programs,
/// so they only cause a warning, which is returned.
pub(super) fn add_environment(settings: &mut RegistrySettings) -> Option<String> {
    let merged = RegistrySettings {
        proxies: settings.proxies.clone().or_environment(),
        ..settings.clone()
    };
    if let Err(error) = merged.validate() {
        return Some(format!(
            "ignoring HTTP_PROXY, HTTPS_PROXY and NO_PROXY: {}",
            shoal_fs::chain(&error)
        ));
    }
    *settings = merged;
    None
}

/// Returns the disk usage, in percent, above which unused images are collected.
pub(super) fn collection_threshold(values: &Values) -> Result<u8, SettingsError> {
    const FLAG: &str = "image-gc-threshold";
    let Some(text) = values.text(FLAG) else {
        return Ok(DEFAULT_COLLECTION_THRESHOLD);
    };
    let percent = text
        .trim_end_matches('%')
        .parse()
        .ok()
        .filter(|percent| *percent <= 100);
    percent.ok_or_else(|| SettingsError::invalid(FLAG, text, "expected a percentage from 1 to 100, or 0 to disable"))
}
