//! Turns a log driver and its options into the keeper's log configuration.

use shoal_proto::model::{LOG_DRIVERS, Labels, LogConfig, LogDriver};
use shoal_runtime::spec::LogSpec;

use crate::record::ContainerDir;
use crate::{ContainerError, ContainerRecord, LogSettings};

/// Returns the log settings for the record, and the keeper's log configuration, which is `None` for the driver `none`.
/// `record` must be complete except for its log settings.
pub(crate) fn plan_log(
    driver: Option<LogDriver>,
    record: &ContainerRecord,
    dir: &ContainerDir,
) -> Result<(LogSettings, Option<LogSpec>), ContainerError> {
    let mut driver = driver.unwrap_or_default();
    if driver.name.is_empty() {
        "json-file".clone_into(&mut driver.name);
    }
    if !LOG_DRIVERS.contains(&driver.name.as_str()) && !driver.is_plugin() {
        return Err(unknown_driver(&driver.name));
    }
    let config = LogConfig::parse(&driver).map_err(|problems| ContainerError::InvalidRequest(problems.join("; ")))?;
    let spec = config.map(|config| LogSpec {
        path: dir.file(&format!("{}-json.log", record.id)),
        max_size: config.file_bytes,
        max_files: config.files,
        attributes: attributes(&config, record),
    });
    let path = spec.as_ref().map(|spec| spec.path.clone());
    let attributes = spec.as_ref().map(|spec| spec.attributes.clone()).unwrap_or_default();
    Ok((
        LogSettings {
            driver: driver.name,
            options: driver.options,
            path,
            attributes,
        },
        spec,
    ))
}

/// Returns Docker's error for an unknown log driver. Clients compare the whole message, so no hint is added to it.
pub(crate) fn unknown_driver(name: &str) -> ContainerError {
    ContainerError::InvalidRequest(format!(
        "logger: no log driver named '{}' is registered",
        name.escape_debug()
    ))
}

/// Returns what is written with every line: the labels and variables that the log options select, and the tag.
fn attributes(config: &LogConfig, record: &ContainerRecord) -> Labels {
    let labels = config
        .labels
        .iter()
        .filter_map(|key| Some((key.as_str(), record.config.labels.get(key)?.as_str())));
    let variables = record.config.env.iter().filter_map(|variable| variable.split_once('='));
    let variables = variables.filter(|(key, _)| config.variables.iter().any(|requested| requested == key));
    let id = &record.id;
    let image = &record.image_id;
    // The values for the tag's template, in the order of `LogConfig::TAG_FIELDS`.
    let tag = config.tag([
        short(id),
        id,
        &record.name,
        short(image),
        image,
        &record.image,
        "docker",
    ]);
    let selected = labels.chain(variables);
    let mut attributes: Labels = selected
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    if let Some(tag) = tag.as_deref() {
        attributes.insert(TAG.to_owned(), tag.to_owned());
    }
    attributes
}

/// The short form of a container or image ID.
pub(crate) fn short(id: &str) -> &str {
    id.trim_start_matches("sha256:").get(..12).unwrap_or(id)
}

/// The attribute that holds the log tag.
pub(crate) const TAG: &str = "tag";
