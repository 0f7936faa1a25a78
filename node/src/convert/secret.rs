//! Converts secrets, configs, and a container's references to them.

use shoal_api::types;
use shoal_proto::model::{
    FileTarget, SecretDriver, SecretOrConfig, SecretOrConfigKind, SecretOrConfigRef, SecretOrConfigSpec,
    SecretOrConfigTarget, SensitiveBytes, TemplateDriver,
};

use super::validation::{ValidationError, meta};

/// Converts a client's secret spec.
///
/// # Errors
/// Fails if the template driver is unknown.
pub fn secret_spec(spec: types::SecretSpec) -> Result<SecretOrConfigSpec, ValidationError> {
    Ok(SecretOrConfigSpec {
        name: spec.name,
        labels: spec.labels.into_iter().collect(),
        data: SensitiveBytes::from(spec.data.0),
        template: template(spec.templating)?,
        driver: spec.driver.map(|driver| SecretDriver {
            name: driver.name,
            options: driver.options,
        }),
    })
}

/// Converts a client's config spec.
///
/// # Errors
/// Fails if the template driver is unknown.
pub fn config_spec(spec: types::ConfigSpec) -> Result<SecretOrConfigSpec, ValidationError> {
    Ok(SecretOrConfigSpec {
        name: spec.name,
        labels: spec.labels.into_iter().collect(),
        data: SensitiveBytes::from(spec.data.0),
        template: template(spec.templating)?,
        driver: None,
    })
}

fn template(driver: Option<types::Driver>) -> Result<Option<TemplateDriver>, ValidationError> {
    match driver.as_ref().map(|driver| driver.name.as_str()) {
        None => Ok(None),
        Some("golang") => Ok(Some(TemplateDriver::Golang)),
        Some(other) => Err(ValidationError::new("Templating.Name", other, "expected golang")),
    }
}

fn api_template_driver(driver: Option<TemplateDriver>) -> Option<types::Driver> {
    driver.map(|TemplateDriver::Golang| types::Driver {
        name: "golang".to_owned(),
        ..types::Driver::default()
    })
}

fn api_driver(driver: SecretDriver) -> types::Driver {
    types::Driver {
        name: driver.name,
        options: driver.options,
    }
}

/// Converts a secret to its API form, without its data.
#[must_use]
pub fn secret(object: SecretOrConfig) -> types::Secret {
    let api_meta = meta(object.meta);
    types::Secret {
        id: object.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        spec: types::SecretSpec {
            name: object.spec.name,
            labels: object.spec.labels.into_iter().collect(),
            data: types::Base64Bytes::default(),
            driver: object.spec.driver.map(api_driver),
            templating: api_template_driver(object.spec.template),
        },
    }
}

/// Converts a config to its API form.
#[must_use]
pub fn config(object: SecretOrConfig) -> types::Config {
    let api_meta = meta(object.meta);
    types::Config {
        id: object.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        spec: types::ConfigSpec {
            name: object.spec.name,
            labels: object.spec.labels.into_iter().collect(),
            data: types::Base64Bytes(object.spec.data.reveal().to_vec()),
            templating: api_template_driver(object.spec.template),
        },
    }
}

/// Converts a container's secret and config references. Secrets come first in the result.
pub(super) fn references(
    secrets: Vec<types::SecretReference>,
    configs: Vec<types::ConfigReference>,
) -> Result<Vec<SecretOrConfigRef>, ValidationError> {
    let secrets = secrets.into_iter().map(secret_reference);
    let configs = configs.into_iter().map(config_reference);
    secrets.chain(configs).collect()
}

fn secret_reference(secret: types::SecretReference) -> Result<SecretOrConfigRef, ValidationError> {
    const FIELD: &str = "TaskTemplate.ContainerSpec.Secrets";
    let Some(file) = secret.file else {
        return Err(ValidationError::new(
            &format!("{FIELD}.File"),
            secret.secret_name,
            "a secret reference needs a file name",
        ));
    };
    let target = SecretOrConfigTarget::File(file_target(FIELD, &file)?);
    let id_field = format!("{FIELD}.SecretID");
    reference(
        SecretOrConfigKind::Secret,
        &id_field,
        &secret.secret_id,
        secret.secret_name,
        target,
    )
}

fn config_reference(config: types::ConfigReference) -> Result<SecretOrConfigRef, ValidationError> {
    const FIELD: &str = "TaskTemplate.ContainerSpec.Configs";
    let target = match (config.file, config.runtime) {
        (Some(file), None) => SecretOrConfigTarget::File(file_target(FIELD, &file)?),
        (None, Some(_)) => SecretOrConfigTarget::Runtime,
        _ => {
            let remedy = "expected exactly one of File and Runtime";
            return Err(ValidationError::new(
                &format!("{FIELD}.File"),
                config.config_name,
                remedy,
            ));
        }
    };
    let id_field = format!("{FIELD}.ConfigID");
    reference(
        SecretOrConfigKind::Config,
        &id_field,
        &config.config_id,
        config.config_name,
        target,
    )
}

fn reference(
    kind: SecretOrConfigKind,
    id_field: &str,
    id: &str,
    name: String,
    target: SecretOrConfigTarget,
) -> Result<SecretOrConfigRef, ValidationError> {
    let id = id
        .parse()
        .map_err(|_| ValidationError::new(id_field, id, format!("expected the ID of {kind} '{name}'")))?;
    Ok(SecretOrConfigRef { kind, id, name, target })
}

fn file_target(field: &str, file: &types::FileTarget) -> Result<FileTarget, ValidationError> {
    let parse_id = |part: &str, text: &str| match text {
        // Without an owner, the file belongs to root.
        "" => Ok(0),
        number => number.parse::<u32>().map_err(|_| {
            ValidationError::new(
                &format!("{field}.File.{part}"),
                number,
                "expected a non-negative number",
            )
        }),
    };
    Ok(FileTarget {
        name: file.name.clone(),
        uid: parse_id("UID", &file.uid)?,
        gid: parse_id("GID", &file.gid)?,
        mode: file.mode,
    })
}

/// Converts references to their API form.
pub(super) fn api_references(
    references: Vec<SecretOrConfigRef>,
) -> (Vec<types::SecretReference>, Vec<types::ConfigReference>) {
    let (secrets, configs): (Vec<_>, Vec<_>) = references
        .into_iter()
        .partition(|reference| reference.kind == SecretOrConfigKind::Secret);
    let secrets = secrets.into_iter().map(|reference| types::SecretReference {
        file: api_file_target(reference.target),
        secret_id: reference.id.to_string(),
        secret_name: reference.name,
    });
    let configs = configs.into_iter().map(|reference| types::ConfigReference {
        runtime: (reference.target == SecretOrConfigTarget::Runtime).then(types::Empty::default),
        file: api_file_target(reference.target),
        config_id: reference.id.to_string(),
        config_name: reference.name,
    });
    (secrets.collect(), configs.collect())
}

fn api_file_target(target: SecretOrConfigTarget) -> Option<types::FileTarget> {
    match target {
        SecretOrConfigTarget::File(FileTarget { name, uid, gid, mode }) => Some(types::FileTarget {
            name,
            uid: uid.to_string(),
            gid: gid.to_string(),
            mode,
        }),
        SecretOrConfigTarget::Runtime => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::model::{Id, Meta, SecretOrConfigId};

    #[test]
    fn references_round_trip() {
        let file = |mode| types::FileTarget {
            name: "key".into(),
            uid: "5".into(),
            gid: "0".into(),
            mode,
        };
        let id = "0123456789012345678901234".to_owned();
        let secrets = vec![types::SecretReference {
            file: Some(file(0o400)),
            secret_id: id.clone(),
            secret_name: "s".into(),
        }];
        let configs = vec![
            types::ConfigReference {
                file: Some(file(0o444)),
                config_id: id.clone(),
                ..Default::default()
            },
            types::ConfigReference {
                runtime: Some(types::Empty::default()),
                config_id: id,
                ..Default::default()
            },
        ];
        let converted = references(secrets.clone(), configs.clone()).unwrap();
        assert_eq!(api_references(converted), (secrets, configs));
    }

    #[test]
    fn secret_driver_round_trips() {
        let options = [("path".to_owned(), "kv".to_owned())].into();
        let driver = Some(types::Driver {
            name: "vault".into(),
            options,
        });
        let spec = secret_spec(types::SecretSpec {
            driver: driver.clone(),
            ..Default::default()
        })
        .unwrap();
        let id = SecretOrConfigId::from_random(1);
        let kind = SecretOrConfigKind::Secret;
        assert_eq!(
            secret(SecretOrConfig {
                id,
                meta: Meta::default(),
                kind,
                spec,
                is_manual: false,
            })
            .spec
            .driver,
            driver
        );
    }

    #[test]
    fn invalid_values_are_named_in_errors() {
        let secret = |id: &str, uid: &str| {
            let file = types::FileTarget {
                name: "key".into(),
                uid: uid.into(),
                ..types::FileTarget::default()
            };
            let one = types::SecretReference {
                file: Some(file),
                secret_id: id.into(),
                secret_name: "s".into(),
            };
            references(vec![one], Vec::new()).unwrap_err().to_string()
        };
        assert!(secret("s1", "0").contains("'s1' for TaskTemplate.ContainerSpec.Secrets.SecretID"));
        assert!(
            secret("0123456789012345678901234", "root")
                .contains("'root' for TaskTemplate.ContainerSpec.Secrets.File.UID")
        );
        let driver = Some(types::Driver {
            name: "vault".into(),
            ..types::Driver::default()
        });
        let error = config_spec(types::ConfigSpec {
            templating: driver,
            ..Default::default()
        })
        .unwrap_err();
        assert!(
            error
                .to_string()
                .contains("'vault' for Templating.Name: expected golang")
        );
    }
}
