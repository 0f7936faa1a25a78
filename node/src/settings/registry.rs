//! Parses the settings of the image store: registries, proxies and image collection.

use std::path::PathBuf;

use shoal_image::{DEFAULT_CERTIFICATE_DIRECTORIES, DEFAULT_COLLECTION_THRESHOLD, Proxies, RegistrySettings};

use super::error::SettingsError;
use super::value::Values;

/// Copies one flag's values into the settings.
type Setter = fn(&mut RegistrySettings, Vec<String>);

const SETTERS: [(&str, Setter); 5] = [
    ("insecure-registry", |settings, all| settings.insecure_registries = all),
    ("registry-mirror", |settings, all| settings.mirrors = all),
    ("http-proxy", |settings, mut all| settings.proxies.http = all.pop().unwrap_or_default()),
    ("https-proxy", |settings, mut all| settings.proxies.https = all.pop().unwrap_or_default()),
    ("no-proxy", |settings, mut all| settings.proxies.no_proxy = all.pop().unwrap_or_default()),
];

/// A proxy that no flag or key sets comes from the environment.
pub(super) fn parse(values: &Values) -> Result<RegistrySettings, SettingsError> {
    let mut settings = RegistrySettings {
        certificate_directories: DEFAULT_CERTIFICATE_DIRECTORIES.map(PathBuf::from).into(),
        ..RegistrySettings::default()
    };
    // Validating after each step tells which setting is wrong.
    let validate = |settings: &RegistrySettings, name: String| {
        settings.validate().map_err(|source| SettingsError::Registry { name, source: Box::new(source) })
    };
    for (flag, set) in SETTERS {
        set(&mut settings, values.all(flag));
        validate(&settings, format!("--{flag}"))?;
    }
    settings.proxies = Proxies::or_environment(settings.proxies);
    validate(&settings, "HTTP_PROXY, HTTPS_PROXY or NO_PROXY in the environment".to_owned())?;
    Ok(settings)
}

/// Returns the disk usage, in percent, above which unused images are collected.
pub(super) fn collection_threshold(values: &Values) -> Result<u8, SettingsError> {
    const FLAG: &str = "image-gc-threshold";
    let Some(text) = values.text(FLAG) else { return Ok(DEFAULT_COLLECTION_THRESHOLD) };
    let percent = text.trim_end_matches('%').parse().ok().filter(|percent| *percent <= 100);
    percent.ok_or_else(|| SettingsError::invalid(FLAG, text, "expected a percentage from 1 to 100, or 0 to disable"))
}
