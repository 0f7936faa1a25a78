//! From a log driver and its options to what the keeper is told.

use shoal_proto::model::{Labels, LogDriver, LogWish};
use shoal_runtime::spec::LogSpec;

use crate::container::record::Folder;
use crate::container::{ContainerError, ContainerRecord, LogSettings};

/// For a container of which all else is known.
pub(in crate::container) fn plan_log(
    driver: Option<LogDriver>,
    record: &ContainerRecord,
    folder: &Folder,
) -> Result<(LogSettings, Option<LogSpec>), ContainerError> {
    let mut driver = driver.unwrap_or_default();
    if driver.name.is_empty() {
        "json-file".clone_into(&mut driver.name);
    }
    let wish = LogWish::read(&driver)
        .map_err(|wrong| ContainerError::invalid("log driver", &driver.name, wrong.join("; ")))?;
    let spec = wish.map(|wish| LogSpec {
        path: folder.file(&format!("{}-json.log", record.id)),
        max_size: wish.file_bytes,
        max_files: wish.files,
        attributes: attributes(&wish, record),
    });
    let (path, attributes) = spec.clone().map(|spec| (Some(spec.path), spec.attributes)).unwrap_or_default();
    Ok((LogSettings { driver: driver.name, options: driver.options, path, attributes }, spec))
}

fn attributes(wish: &LogWish, record: &ContainerRecord) -> Labels {
    let labels = wish.labels.iter().filter_map(|key| Some((key.as_str(), record.config.labels.get(key)?.as_str())));
    let variables = record.config.env.iter().filter_map(|variable| variable.split_once('='));
    let variables = variables.filter(|(key, _)| wish.variables.iter().any(|wished| wished == key));
    let (id, image) = (&record.id, &record.image_id);
    let tag = wish.tag([short(id), id, &record.name, short(image), image, &record.image, "docker"]);
    let all = labels.chain(variables).chain(tag.as_deref().map(|tag| (TAG, tag)));
    all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// An id as people see it.
pub(super) fn short(id: &str) -> &str {
    id.trim_start_matches("sha256:").get(..12).unwrap_or(id)
}

/// The attribute that has the tag.
pub(super) const TAG: &str = "tag";
