//! Turns a log driver and its options into the keeper's log configuration.

use shoal_proto::model::{LOG_DRIVERS, Labels, LogConfig, LogDriver};
use shoal_runtime::spec::LogSpec;

use crate::record::ContainerDir;
use crate::{ContainerError, ContainerRecord, LogSettings};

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

/// Clients compare the whole message, so it has no hint. `docker info` lists the drivers.
pub(crate) fn unknown_driver(name: &str) -> ContainerError {
    ContainerError::InvalidRequest(format!(
        "logger: no log driver named '{}' is registered",
        name.escape_debug()
    ))
}

fn attributes(config: &LogConfig, record: &ContainerRecord) -> Labels {
    let labels = config
        .labels
        .iter()
        .filter_map(|key| Some((key.as_str(), record.config.labels.get(key)?.as_str())));
    let variables = record.config.env.iter().filter_map(|variable| variable.split_once('='));
    let variables = variables.filter(|(key, _)| config.variables.iter().any(|requested| requested == key));
    let id = &record.id;
    let image = &record.image_id;
    let tag = config.tag([
        short(id),
        id,
        &record.name,
        short(image),
        image,
        &record.image,
        "docker",
    ]);
    let all = labels.chain(variables).chain(tag.as_deref().map(|tag| (TAG, tag)));
    all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The short form of a container or image ID.
pub(crate) fn short(id: &str) -> &str {
    id.trim_start_matches("sha256:").get(..12).unwrap_or(id)
}

/// The attribute that holds the log tag.
pub(crate) const TAG: &str = "tag";
