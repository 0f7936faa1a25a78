//! Parses the value of `--mount`, such as `type=bind,source=/a,target=/b,readonly`, and checks that its options fit its
//! type.

use std::collections::BTreeMap;
use std::str::FromStr;

use shoal_api::types::{BindOptions, Driver, ImageOptions, Mount, MountType, TmpfsOptions, VolumeOptions};

use super::csv::{CsvError, boolean, fields, invalid_value, key_value, required};
use super::enum_value::parse_enum;
use super::quantity::Bytes;

/// One mount in the API's form.
#[derive(Clone, Debug)]
pub(crate) struct MountFlag(pub(crate) Mount);

#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error(transparent)]
    Csv(#[from] CsvError),
    #[error("target is required: add target=/PATH")]
    NoTarget,
    #[error("option 'bind-recursive={mode}' requires '{needed}' to be specified in conjunction")]
    Recursive { mode: &'static str, needed: &'static str },
    #[error("cannot mix '{options}-*' options with mount type '{kind}'")]
    Mixed { options: &'static str, kind: String },
}

impl FromStr for MountFlag {
    type Err = MountError;

    fn from_str(text: &str) -> Result<Self, MountError> {
        let mut builder = MountBuilder::default();
        for field in fields(text)? {
            let (key, value) = key_value(&field);
            builder.set(&field, &key, value)?;
        }
        builder.finish().map(MountFlag)
    }
}

/// A mount that is being parsed. An option group is `Some` once any of its options has been set.
#[derive(Default)]
struct MountBuilder {
    mount: Mount,
    kind: Option<MountType>,
    bind: Option<BindOptions>,
    volume: Option<VolumeOptions>,
    image: Option<ImageOptions>,
    tmpfs: Option<TmpfsOptions>,
}

impl MountBuilder {
    /// Applies one field. Only the boolean options may be written without a value.
    fn set(&mut self, field: &str, key: &str, value: Option<&str>) -> Result<(), CsvError> {
        match key {
            "readonly" | "ro" => self.mount.read_only = boolean(key, value)?,
            "bind-nonrecursive" => self.bind().non_recursive = boolean(key, value)?,
            "bind-create-src" => self.bind().create_mountpoint = boolean(key, value)?,
            "volume-nocopy" => self.volume().no_copy = boolean(key, value)?,
            _ => self.set_value(key, required(field, value)?)?,
        }
        Ok(())
    }

    fn set_value(&mut self, key: &str, value: &str) -> Result<(), CsvError> {
        match key {
            "type" => self.kind = Some(kind(value)?),
            "source" | "src" => self.mount.source = value.to_owned(),
            "target" | "dst" | "destination" => self.mount.target = value.to_owned(),
            "consistency" => self.mount.consistency = value.to_ascii_lowercase(),
            "bind-propagation" => self.bind().propagation = value.to_ascii_lowercase(),
            "bind-recursive" => self.set_recursive(value)?,
            "volume-subpath" => self.volume().subpath = value.to_owned(),
            "volume-label" => insert_pair(&mut self.volume().labels, value),
            "volume-driver" => self.driver().name = value.to_owned(),
            "volume-opt" => insert_pair(&mut self.driver().options, value),
            "image-subpath" => self.image.get_or_insert_default().subpath = value.to_owned(),
            "tmpfs-size" => {
                let bytes = value
                    .parse::<Bytes>()
                    .map_err(|_| invalid_value(key, value, "write for example 64m"))?;
                self.tmpfs().size_bytes = bytes.0;
            }
            "tmpfs-mode" => {
                let mode = u32::from_str_radix(value, 8)
                    .map_err(|_| invalid_value(key, value, "use an octal mode, such as 1777"))?;
                self.tmpfs().mode = mode;
            }
            _ => {
                return Err(CsvError::Key {
                    key: key.to_owned(),
                    field: format!("{key}={value}"),
                });
            }
        }
        Ok(())
    }

    fn set_recursive(&mut self, value: &str) -> Result<(), CsvError> {
        match value {
            // This is the default, so there is nothing to set.
            "enabled" => {}
            "disabled" => self.bind().non_recursive = true,
            "writable" => self.bind().read_only_non_recursive = true,
            "readonly" => self.bind().read_only_force_recursive = true,
            _ => {
                return Err(invalid_value(
                    "bind-recursive",
                    value,
                    r#"must be "enabled", "disabled", "writable", or "readonly""#,
                ));
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<Mount, MountError> {
        let kind = self.kind.unwrap_or(MountType::Volume);
        if self.mount.target.is_empty() {
            return Err(MountError::NoTarget);
        }
        let groups = [
            ("bind", MountType::Bind, self.bind.is_some()),
            ("volume", MountType::Volume, self.volume.is_some()),
            ("image", MountType::Image, self.image.is_some()),
            ("tmpfs", MountType::Tmpfs, self.tmpfs.is_some()),
        ];
        for (options, required_kind, is_used) in groups {
            if is_used && required_kind != kind {
                return Err(MountError::Mixed {
                    options,
                    kind: format!("{kind:?}").to_lowercase(),
                });
            }
        }
        if self.bind.as_ref().is_some_and(|bind| bind.read_only_non_recursive) && !self.mount.read_only {
            return Err(MountError::Recursive {
                mode: "writable",
                needed: "readonly",
            });
        }
        if let Some(bind) = self.bind.as_ref().filter(|bind| bind.read_only_force_recursive) {
            if !self.mount.read_only {
                return Err(MountError::Recursive {
                    mode: "readonly",
                    needed: "readonly",
                });
            }
            if bind.propagation != "rprivate" {
                return Err(MountError::Recursive {
                    mode: "readonly",
                    needed: "bind-propagation=rprivate",
                });
            }
        }
        Ok(Mount {
            kind: Some(kind),
            bind_options: self.bind,
            volume_options: self.volume,
            image_options: self.image,
            tmpfs_options: self.tmpfs,
            ..self.mount
        })
    }

    fn bind(&mut self) -> &mut BindOptions {
        self.bind.get_or_insert_default()
    }

    fn volume(&mut self) -> &mut VolumeOptions {
        self.volume.get_or_insert_default()
    }

    fn driver(&mut self) -> &mut Driver {
        self.volume().driver_config.get_or_insert_default()
    }

    fn tmpfs(&mut self) -> &mut TmpfsOptions {
        self.tmpfs.get_or_insert_default()
    }
}

fn kind(value: &str) -> Result<MountType, CsvError> {
    parse_enum(&value.to_ascii_lowercase())
        .map_err(|_| invalid_value("type", value, "use volume, bind, tmpfs, image or cluster"))
}

fn insert_pair(map: &mut BTreeMap<String, String>, pair: &str) {
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    map.insert(key.to_owned(), value.to_owned());
}
