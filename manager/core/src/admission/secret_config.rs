//! Validation of the creation, update and removal of secrets and configs.
//!
//! Unlike Docker, Shoal lets an update change the content. The old content remains as a superseded *version*, with the
//! label [`VERSION_OF`], for as long as a task or a rollback needs it.

use shoal_proto::model::{
    ControlError, ControlErrorKind, SecretDriver, SecretOrConfig, SecretOrConfigKind, SecretOrConfigSpec, Service,
    ServiceSpec, TaskSpec, TaskState, UpdateState,
};
use shoal_proto::template::{Scope, Template, TemplateError};
use shoal_syntax::human::byte_size;
use shoal_syntax::label::VERSION_OF;

use super::Problems;
use super::backups::backup_users;
use super::certificates::is_served;
use super::default_backups::check_keeps_password;
use super::dns::swarm_use;
use super::route_objects::{check_new_content, is_awaited_by_routes, route_users};
use crate::backups::credentials;
use crate::limits::{
    CONFIG_BYTES, DRIVER_NAME_LENGTH, SECRET_AND_CONFIG_TOTAL_BYTES, SECRET_BYTES, SECRET_OR_CONFIG_NAME_LENGTH,
};
use crate::store::{Tables, label_bytes};

/// Validates a new secret or config.
pub(crate) fn check_secret_or_config(
    tables: &Tables,
    kind: SecretOrConfigKind,
    spec: &SecretOrConfigSpec,
) -> Result<(), ControlError> {
    if let Some(other) = tables.secret_or_config_named(kind, &spec.name) {
        let text = format!(
            "{kind} {} already exists: choose another name, or remove it first",
            other.spec.name
        );
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    let mut problems = Problems::default();
    check_name(kind, &spec.name, &mut problems);
    check_content(tables, kind, spec, problems)
}

/// Checks the size of the spec, and its data or driver. The error also lists the `problems` that the caller has found.
fn check_content(
    tables: &Tables,
    kind: SecretOrConfigKind,
    spec: &SecretOrConfigSpec,
    mut problems: Problems,
) -> Result<(), ControlError> {
    problems.check_size(&kind.to_string(), &(&spec.labels, &spec.driver), "shorten its labels");
    match &spec.driver {
        Some(driver) => check_driver(kind, spec, driver, &mut problems),
        None => check_data(kind, spec, &mut problems),
    }
    check_total_size(tables, kind, spec.data.len() + label_bytes(&spec.labels), &mut problems);
    problems.into_result()
}

/// The kind of update to a secret or config.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretOrConfigChange {
    /// Only the labels changed.
    Labels,
    /// The content changed. This creates a new object, which takes over the name.
    Content,
}

/// Validates and classifies an update.
pub(crate) fn check_secret_or_config_change(
    tables: &Tables,
    object: &SecretOrConfig,
    spec: &SecretOrConfigSpec,
) -> Result<SecretOrConfigChange, ControlError> {
    let kind = object.kind;
    let stored = &object.spec;
    let mut problems = Problems::default();
    if spec.name != stored.name {
        let text = format!(
            "only updates to Labels and Data are allowed: {kind} {} can't be renamed",
            stored.name
        );
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    // An update without data keeps the stored data.
    let has_other_data = !spec.data.is_empty() && spec.data != stored.data;
    // A secret that the swarm itself uses, such as a DNS provider's credentials, must stay valid for that use.
    if let Some(credential) = swarm_use(tables, object) {
        let data = if has_other_data { &spec.data } else { &stored.data };
        problems.add_error(credential.check(&SecretOrConfigSpec {
            data: data.clone(),
            ..spec.clone()
        }));
    }
    if has_other_data || spec.template != stored.template || spec.driver != stored.driver {
        // The new content must suit the routes and the backups that use it.
        check_new_content(tables, object, spec, &mut problems);
        check_keeps_password(object, spec, &mut problems);
        let backup_problem =
            backup_users(tables, object).find_map(|(_, location)| credentials::environment(spec, location).err());
        if let Some(problem) = backup_problem {
            problems.add(problem);
        }
        return check_content(tables, kind, spec, problems).map(|()| SecretOrConfigChange::Content);
    }
    problems.check_size(&kind.to_string(), &spec.labels, "shorten its labels");
    let added_bytes = label_bytes(&spec.labels).saturating_sub(label_bytes(&stored.labels));
    check_total_size(tables, kind, added_bytes, &mut problems);
    problems.into_result().map(|()| SecretOrConfigChange::Labels)
}

/// Returns whether this is a superseded version that nothing uses and no service can roll back to.
pub(crate) fn is_unused_old_version(tables: &Tables, object: &SecretOrConfig) -> bool {
    if !object.spec.labels.contains_key(VERSION_OF) {
        return false;
    }
    let refers = |spec: &ServiceSpec| refers_to(&spec.task, object);
    let mut previous_specs = tables.services().filter_map(|service| service.previous_spec.as_deref());
    let rollback_needs_it =
        previous_specs.any(refers) || tables.revision_entries().any(|entry| entry.specs().any(refers));
    !rollback_needs_it && !is_served(tables, object) && check_secret_or_config_removal(tables, object).is_ok()
}

fn refers_to(spec: &TaskSpec, object: &SecretOrConfig) -> bool {
    let references = &spec.container.secrets_and_configs;
    references.iter().any(|reference| reference.id == object.id)
}

/// Checks that nothing uses the secret or config: no service, release, route, swarm setting, backup, volume or task.
pub(crate) fn check_secret_or_config_removal(tables: &Tables, object: &SecretOrConfig) -> Result<(), ControlError> {
    let reject = |text| Err(ControlError::new(ControlErrorKind::Invalid, text));
    let kind = object.kind;
    let name = &object.spec.name;
    let refers = |spec: &TaskSpec| refers_to(spec, object);
    let uses = |service: &Service| refers(&service.spec.task) || rollback_target(service).is_some_and(refers);
    let users: Vec<&str> = tables
        .services()
        .filter(|service| uses(service))
        .map(|service| service.spec.name.as_str())
        .collect();
    if !users.is_empty() {
        let services = if users.len() == 1 { "service" } else { "services" };
        return reject(format!(
            "{kind} '{name}' is in use by the following {services}: {}; remove them, or detach it with `service update --{kind}-rm {name}`",
            users.join(", ")
        ));
    }
    if let Some(stack) = tables.release_that_needs(|spec| refers(&spec.task)) {
        return reject(format!(
            "{kind} '{name}' is in use by a release of stack {stack}: wait for it to end"
        ));
    }
    if let Some((user, _)) = route_users(tables, object).first() {
        return reject(format!(
            "{kind} '{name}' is in use by the routes of {user}: remove its label first"
        ));
    }
    if is_awaited_by_routes(tables, object) {
        return reject(format!(
            "{kind} '{name}' is in use by the routes of an update in progress: wait for it to end"
        ));
    }
    if swarm_use(tables, object).is_some() {
        let fix = "first run `shoal swarm update` with --dns-provider-rm DOMAIN or --acme-eab ''";
        return reject(format!("secret '{name}' is in use by the swarm: {fix}"));
    }
    if let Some((user, _)) = backup_users(tables, object).next() {
        return reject(format!(
            "secret '{name}' is in use by the backups of {user}: turn them off first"
        ));
    }
    let is_this_secret = |secret: &String| kind == SecretOrConfigKind::Secret && secret.eq_ignore_ascii_case(name);
    if let Some(volume) = tables
        .volumes()
        .find(|volume| volume.spec.secrets.values().any(is_this_secret))
    {
        return reject(format!(
            "secret '{name}' is in use by volume {}: remove the volume first",
            volume.spec.name
        ));
    }
    let mut desired_tasks = tables
        .tasks()
        .filter(|task| task.desired <= TaskState::Complete && refers(&task.spec));
    match desired_tasks.find(|task| !task.status.state.is_terminal()) {
        Some(task) => reject(format!(
            "{kind} '{name}' is in use by task {}, which has not been updated yet: wait for the service update to finish, or update the service again",
            task.name()
        )),
        None => Ok(()),
    }
}

/// Returns the task spec that an update in progress may roll back to.
fn rollback_target(service: &Service) -> Option<&TaskSpec> {
    let state = service.update_status.as_ref()?.state;
    let previous = service.previous_spec.as_deref()?;
    (state == UpdateState::Updating).then_some(&previous.task)
}

fn check_name(kind: SecretOrConfigKind, name: &str, problems: &mut Problems) {
    if name.is_empty() {
        problems.add(format!("name must be provided: specify a {kind} name"));
        return;
    }
    let is_inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.');
    let is_valid_end = |char: Option<char>| char.is_some_and(|char| char.is_ascii_alphanumeric());
    let valid =
        name.chars().all(is_inner) && is_valid_end(name.chars().next()) && is_valid_end(name.chars().next_back());
    problems.add_if(!valid || name.len() > SECRET_OR_CONFIG_NAME_LENGTH, || {
        format!(
            "invalid name, only {SECRET_OR_CONFIG_NAME_LENGTH} [a-zA-Z0-9-_.] characters allowed, and the start and end character \
             must be [a-zA-Z0-9]: '{name}'"
        )
    });
}

/// Checks the data size against the limit for its kind.
pub(crate) fn check_secret_or_config_size(kind: SecretOrConfigKind, bytes: usize) -> Result<(), String> {
    let limit = match kind {
        SecretOrConfigKind::Secret => SECRET_BYTES,
        SecretOrConfigKind::Config => CONFIG_BYTES,
    };
    if (1..limit).contains(&bytes) {
        return Ok(());
    }
    Err(format!(
        "{kind} data must be larger than 0 and less than {limit} bytes: it has {bytes}"
    ))
}

/// Validates a secret driver. The name is restricted because it becomes part of the paths of the plugin's socket and
/// spec file.
fn check_driver(kind: SecretOrConfigKind, spec: &SecretOrConfigSpec, driver: &SecretDriver, problems: &mut Problems) {
    let name = driver.name.as_str();
    if name.is_empty() {
        problems.add(format!(
            "{kind} driver must have a name: set Driver.Name to the plugin's name, or omit Driver"
        ));
        return;
    }
    let is_inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.' | ':');
    let is_segment =
        |segment: &str| segment.starts_with(|char: char| char.is_ascii_alphanumeric()) && segment.chars().all(is_inner);
    problems.add_if(!name.split('/').all(is_segment) || name.len() > DRIVER_NAME_LENGTH, || {
        format!(
            "invalid {kind} driver '{}': a plugin name has up to {DRIVER_NAME_LENGTH} characters from [a-zA-Z0-9-_.:/]",
            name.escape_debug()
        )
    });
    problems.add_if(!spec.data.is_empty(), || {
        format!("{kind} data must be empty when a driver is set: omit either Data or Driver")
    });
}

fn check_data(kind: SecretOrConfigKind, spec: &SecretOrConfigSpec, problems: &mut Problems) {
    if let Err(problem) = check_secret_or_config_size(kind, spec.data.len()) {
        problems.add(problem);
    }
    if spec.template.is_some()
        && let Err(error) = read_template(spec)
    {
        problems.add(format!("{kind} data is not a valid template: {error}"));
    }
}

/// Checks that `bytes` more fit within the cluster-wide limit for secrets and configs.
fn check_total_size(tables: &Tables, kind: SecretOrConfigKind, bytes: usize, problems: &mut Problems) {
    let stored = tables.secret_and_config_bytes();
    problems.add_if(bytes > 0 && stored + bytes > SECRET_AND_CONFIG_TOTAL_BYTES, || {
        format!(
            "cannot store another {} in a {kind}: the swarm's secrets and configs total {}, and the limit is {}; remove unused ones, and keep large data in volumes",
            byte_size(bytes),
            byte_size(stored),
            byte_size(SECRET_AND_CONFIG_TOTAL_BYTES)
        )
    });
}

fn read_template(spec: &SecretOrConfigSpec) -> Result<Template, TemplateError> {
    let text = std::str::from_utf8(spec.data.reveal()).map_err(|_| TemplateError::NotText("it".to_owned()))?;
    Template::parse(text, Scope::SecretOrConfig)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ObjectKey;
    use crate::store::PendingState;
    use shoal_proto::model::{Id as _, Meta, SecretOrConfigId, SensitiveBytes, TemplateDriver, Timestamp};

    fn rejection(kind: SecretOrConfigKind, name: &str, data: &[u8]) -> String {
        let spec = SecretOrConfigSpec {
            name: name.to_owned(),
            data: SensitiveBytes::from(data.to_vec()),
            template: Some(TemplateDriver::Golang),
            ..SecretOrConfigSpec::default()
        };
        check_secret_or_config(&Tables::default(), kind, &spec).map_or_else(|error| error.message, |()| String::new())
    }

    #[test]
    fn name_and_size_limits_match_docker() {
        for name in ["a", "A.b-c_d", "1", "a..b"] {
            assert_eq!(rejection(SecretOrConfigKind::Secret, name, b"x"), "", "{name}");
        }
        for name in ["-a", "a-", ".a", "a b", "ä", &"a".repeat(65)] {
            assert!(
                rejection(SecretOrConfigKind::Config, name, b"x").contains(&format!("'{name}'")),
                "{name}"
            );
        }
        assert_eq!(rejection(SecretOrConfigKind::Secret, "a", &vec![b'x'; 511_999]), "");
        assert!(rejection(SecretOrConfigKind::Secret, "a", &vec![b'x'; 512_000]).contains("less than 512000 bytes"));
        assert_eq!(rejection(SecretOrConfigKind::Config, "a", &vec![b'x'; 1_023_999]), "");
        assert!(rejection(SecretOrConfigKind::Config, "a", &vec![b'x'; 1_024_000]).contains("less than 1024000 bytes"));
    }

    #[test]
    fn total_size_is_limited() {
        let mut pending_state = PendingState::new(Tables::default(), 1, Timestamp(1));
        let data = SensitiveBytes::from(vec![b'x'; SECRET_BYTES - 1]);
        let spec = |number| SecretOrConfigSpec {
            name: format!("s{number}"),
            data: data.clone(),
            ..SecretOrConfigSpec::default()
        };
        let rejected = (0..5000).find_map(|number| {
            let object = SecretOrConfig {
                id: SecretOrConfigId::from_random(number),
                meta: Meta::default(),
                kind: SecretOrConfigKind::Secret,
                spec: spec(number),
                is_manual: false,
            };
            let checked = check_secret_or_config(pending_state.tables(), SecretOrConfigKind::Secret, &object.spec);
            pending_state.put(object);
            checked.err()
        });
        let rejected = rejected.unwrap().message;
        for fragment in [
            "another 500 KiB in a secret",
            "total 255.86 MiB",
            "the limit is 256 MiB",
            "remove unused",
        ] {
            assert!(rejected.contains(fragment), "'{fragment}' is missing in: {rejected}");
        }
        let before = pending_state
            .tables()
            .secret_or_config(SecretOrConfigId::from_random(0))
            .unwrap()
            .clone();
        pending_state.remove(ObjectKey::SecretOrConfig(before.id));
        pending_state.remove(ObjectKey::SecretOrConfig(SecretOrConfigId::from_random(1)));
        assert_eq!(
            check_secret_or_config(pending_state.tables(), SecretOrConfigKind::Secret, &spec(9999)),
            Ok(()),
            "removal frees space"
        );
    }

    #[test]
    fn a_secret_has_data_or_a_driver() {
        let rejection = |driver: &str, data: &[u8]| {
            let driver = Some(SecretDriver {
                name: driver.to_owned(),
                ..SecretDriver::default()
            });
            let data = SensitiveBytes::from(data.to_vec());
            let spec = SecretOrConfigSpec {
                name: "a".to_owned(),
                data,
                driver,
                ..SecretOrConfigSpec::default()
            };
            check_secret_or_config(&Tables::default(), SecretOrConfigKind::Secret, &spec)
                .map_or_else(|error| error.message, |()| String::new())
        };
        for name in ["vault", "ghcr.io/some/vault:1.2", "a_b-c"] {
            assert_eq!(rejection(name, b""), "", "{name}");
        }
        for name in [
            "../vault",
            "/vault",
            "a//b",
            "a/..",
            ".a",
            "a\0b",
            "a b",
            &"a".repeat(201),
        ] {
            assert!(
                rejection(name, b"").contains(&format!("invalid secret driver '{}'", name.escape_debug())),
                "{name}"
            );
        }
        assert!(rejection("", b"").contains("secret driver must have a name"));
        assert!(rejection("vault", b"x").contains("secret data must be empty when a driver is set"));
    }

    #[test]
    fn all_problems_are_reported_together() {
        let all = rejection(SecretOrConfigKind::Secret, "", b"");
        assert_eq!(
            all,
            "name must be provided: specify a secret name; secret data must be larger than 0 and less than 512000 bytes: it has 0"
        );
        let all = rejection(SecretOrConfigKind::Config, "a b", b"{{.Task.Nope}}");
        assert!(all.contains("'a b'") && all.contains("config data is not a valid template: unknown field .Task.Nope"));
        assert!(rejection(SecretOrConfigKind::Config, "a", b"\xff").contains("not UTF-8"));
    }
}
