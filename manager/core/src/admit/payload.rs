//! What a secret or config may be, how it may change, and when it may go.

use shoal_proto::model::{
    ControlError, ControlErrorKind, Payload, PayloadKind, PayloadSpec, SecretDriver, Service, ServiceSpec, TaskSpec,
    TaskState, UpdateState,
};
use shoal_proto::template::{Scope, Template, TemplateError};

use super::Problems;
use crate::limits::{CONFIG_BYTES, DRIVER_NAME_LENGTH, PAYLOAD_BYTES_ALL, PAYLOAD_NAME_LENGTH, SECRET_BYTES};
use crate::store::{Tables, label_bytes};

/// The label of an earlier version of a secret or config: the name that a later one took over.
pub(crate) const VERSION_OF: &str = "shoal.version-of";

/// Whether a new one may be.
pub(crate) fn check_payload(tables: &Tables, kind: PayloadKind, spec: &PayloadSpec) -> Result<(), ControlError> {
    if let Some(other) = tables.payload_named(kind, &spec.name) {
        let text = format!("{kind} {} already exists: choose another name, or remove it first", other.spec.name);
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    let mut problems = Problems::default();
    check_name(kind, &spec.name, &mut problems);
    check_content(tables, kind, spec, problems)
}

fn check_content(
    tables: &Tables,
    kind: PayloadKind,
    spec: &PayloadSpec,
    mut problems: Problems,
) -> Result<(), ControlError> {
    problems.check_size(&kind.to_string(), &(&spec.labels, &spec.driver), "shorten its labels");
    match &spec.driver {
        Some(driver) => check_driver(kind, spec, driver, &mut problems),
        None => check_data(kind, spec, &mut problems),
    }
    check_room(tables, kind, spec.data.len() + label_bytes(&spec.labels), &mut problems);
    problems.into_result()
}

/// What a change of a secret or config comes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PayloadChange {
    /// It has other labels.
    Labels,
    /// It has other content: that is another one, which takes over its name.
    Content,
}

/// Whether one may change so.
pub(crate) fn check_payload_change(
    tables: &Tables,
    payload: &Payload,
    spec: &PayloadSpec,
) -> Result<PayloadChange, ControlError> {
    let (kind, held) = (payload.kind, &payload.spec);
    let mut problems = Problems::default();
    if spec.name != held.name {
        let text = format!("only updates to Labels and Data are allowed: {kind} {} can't be renamed", held.name);
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    let has_other_data = !spec.data.is_empty() && spec.data != held.data;
    if has_other_data || spec.template != held.template || spec.driver != held.driver {
        return check_content(tables, kind, spec, problems).map(|()| PayloadChange::Content);
    }
    problems.check_size(&kind.to_string(), &spec.labels, "shorten its labels");
    let more = label_bytes(&spec.labels).saturating_sub(label_bytes(&held.labels));
    check_room(tables, kind, more, &mut problems);
    problems.into_result().map(|()| PayloadChange::Labels)
}

/// Whether nobody needs an earlier version any more, nor may go back to it.
pub(crate) fn is_payload_outlived(tables: &Tables, payload: &Payload) -> bool {
    let refers = |spec: &ServiceSpec| spec.task.container.payloads.iter().any(|reference| reference.id == payload.id);
    payload.spec.labels.contains_key(VERSION_OF)
        && !tables.services().any(|service| service.previous_spec.as_deref().is_some_and(refers))
        && check_payload_removal(tables, payload).is_ok()
}

/// Whether nobody needs it any more.
pub(crate) fn check_payload_removal(tables: &Tables, payload: &Payload) -> Result<(), ControlError> {
    let refuse = |text| Err(ControlError::new(ControlErrorKind::Invalid, text));
    let (kind, name) = (payload.kind, &payload.spec.name);
    let refers = |spec: &TaskSpec| spec.container.payloads.iter().any(|reference| reference.id == payload.id);
    let uses = |service: &Service| refers(&service.spec.task) || may_return(service).is_some_and(refers);
    let users: Vec<&str> =
        tables.services().filter(|service| uses(service)).map(|service| service.spec.name.as_str()).collect();
    if !users.is_empty() {
        let services = if users.len() == 1 { "service" } else { "services" };
        return refuse(format!(
            "{kind} '{name}' is in use by the following {services}: {}; remove them, or take it off them with `service \
             update --{kind}-rm {name}`",
            users.join(", ")
        ));
    }
    let is_it = |secret: &String| kind == PayloadKind::Secret && secret.eq_ignore_ascii_case(name);
    if let Some(volume) = tables.volumes().find(|volume| volume.spec.secrets.values().any(is_it)) {
        return refuse(format!("secret '{name}' is in use by volume {}: remove that first", volume.spec.name));
    }
    let mut wanted = tables.tasks().filter(|task| task.desired <= TaskState::Complete && refers(&task.spec));
    let wanted = wanted.find(|task| !task.status.state.is_terminal());
    match wanted {
        Some(task) => refuse(format!(
            "{kind} '{name}' is in use by task {}, which its service's update has not reached: let the update end, or \
             update the service again",
            task.name()
        )),
        None => Ok(()),
    }
}

/// The spec that an update under way may fall back to.
fn may_return(service: &Service) -> Option<&TaskSpec> {
    let state = service.update_status.as_ref()?.state;
    let previous = service.previous_spec.as_deref()?;
    (state == UpdateState::Updating).then_some(&previous.task)
}

fn check_name(kind: PayloadKind, name: &str, problems: &mut Problems) {
    if name.is_empty() {
        problems.add(format!("name must be provided: give the {kind} one"));
        return;
    }
    let is_inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.');
    let ends = |char: Option<char>| char.is_some_and(|char| char.is_ascii_alphanumeric());
    let valid = name.chars().all(is_inner) && ends(name.chars().next()) && ends(name.chars().next_back());
    problems.add_if(!valid || name.len() > PAYLOAD_NAME_LENGTH, || {
        format!(
            "invalid name, only {PAYLOAD_NAME_LENGTH} [a-zA-Z0-9-_.] characters allowed, and the start and end character \
             must be [a-zA-Z0-9]: '{name}'"
        )
    });
}

/// Whether one can have so many bytes; else why not.
pub(crate) fn check_payload_size(kind: PayloadKind, bytes: usize) -> Result<(), String> {
    let limit = match kind {
        PayloadKind::Secret => SECRET_BYTES,
        PayloadKind::Config => CONFIG_BYTES,
    };
    if (1..limit).contains(&bytes) {
        return Ok(());
    }
    Err(format!("{kind} data must be larger than 0 and less than {limit} bytes: it has {bytes}"))
}

/// The name is a part of paths: those of the plugin's socket and of its spec.
fn check_driver(kind: PayloadKind, spec: &PayloadSpec, driver: &SecretDriver, problems: &mut Problems) {
    let name = driver.name.as_str();
    if name.is_empty() {
        problems.add(format!("{kind} driver must have a name: name the plugin in Driver.Name, or leave Driver out"));
        return;
    }
    let is_inner = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.' | ':');
    let is_step =
        |step: &str| step.starts_with(|char: char| char.is_ascii_alphanumeric()) && step.chars().all(is_inner);
    problems.add_if(!name.split('/').all(is_step) || name.len() > DRIVER_NAME_LENGTH, || {
        format!(
            "invalid {kind} driver '{}': up to {DRIVER_NAME_LENGTH} [a-zA-Z0-9-_.:/] are the name of a plugin",
            name.escape_debug()
        )
    });
    problems.add_if(!spec.data.is_empty(), || {
        format!("{kind} data must be empty where a driver has it: leave out Data, or Driver")
    });
}

fn check_data(kind: PayloadKind, spec: &PayloadSpec, problems: &mut Problems) {
    if let Err(problem) = check_payload_size(kind, spec.data.len()) {
        problems.add(problem);
    }
    if spec.template.is_some()
        && let Err(error) = read_template(spec)
    {
        problems.add(format!("{kind} data is no template: {error}"));
    }
}

/// Whether the managers can hold so many bytes more.
fn check_room(tables: &Tables, kind: PayloadKind, bytes: usize, problems: &mut Problems) {
    let held = tables.payload_bytes();
    problems.add_if(bytes > 0 && held + bytes > PAYLOAD_BYTES_ALL, || {
        format!(
            "there is no room for {bytes} bytes more in a {kind}: all secrets and configs of the swarm together hold {held} \
             bytes, and at most {PAYLOAD_BYTES_ALL}; remove some that no service uses, and keep large data in volumes"
        )
    });
}

fn read_template(spec: &PayloadSpec) -> Result<Template, TemplateError> {
    let text = std::str::from_utf8(spec.data.reveal()).map_err(|_| TemplateError::NotText("it".to_owned()))?;
    Template::parse(text, Scope::Payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ObjectKey;
    use crate::store::Draft;
    use shoal_proto::model::{Id as _, Meta, PayloadId, SensitiveBytes, TemplateDriver, Timestamp};

    fn refusal(kind: PayloadKind, name: &str, data: &[u8]) -> String {
        let spec = PayloadSpec {
            name: name.to_owned(),
            data: SensitiveBytes::from(data.to_vec()),
            template: Some(TemplateDriver::Golang),
            ..PayloadSpec::default()
        };
        check_payload(&Tables::default(), kind, &spec).map_or_else(|error| error.message, |()| String::new())
    }

    #[test]
    fn names_and_sizes_are_dockers() {
        for name in ["a", "A.b-c_d", "1", "a..b"] {
            assert_eq!(refusal(PayloadKind::Secret, name, b"x"), "", "{name}");
        }
        for name in ["-a", "a-", ".a", "a b", "ä", &"a".repeat(65)] {
            assert!(refusal(PayloadKind::Config, name, b"x").contains(&format!("'{name}'")), "{name}");
        }
        assert_eq!(refusal(PayloadKind::Secret, "a", &vec![b'x'; 511_999]), "");
        assert!(refusal(PayloadKind::Secret, "a", &vec![b'x'; 512_000]).contains("less than 512000 bytes"));
        assert_eq!(refusal(PayloadKind::Config, "a", &vec![b'x'; 1_023_999]), "");
        assert!(refusal(PayloadKind::Config, "a", &vec![b'x'; 1_024_000]).contains("less than 1024000 bytes"));
    }

    #[test]
    fn all_together_have_a_bound() {
        let mut draft = Draft::new(Tables::default(), 1, Timestamp(1));
        let data = SensitiveBytes::from(vec![b'x'; SECRET_BYTES - 1]);
        let spec = |number| PayloadSpec { name: format!("s{number}"), data: data.clone(), ..PayloadSpec::default() };
        let refused = (0..5000).find_map(|number| {
            let payload = Payload {
                id: PayloadId::from_random(number),
                meta: Meta::default(),
                kind: PayloadKind::Secret,
                spec: spec(number),
            };
            let checked = check_payload(draft.tables(), PayloadKind::Secret, &payload.spec);
            draft.put_payload(payload);
            checked.err()
        });
        let refused = refused.unwrap().message;
        for words in ["511999 bytes more in a secret", "hold 268287476 bytes", "at most 268435456", "remove some"] {
            assert!(refused.contains(words), "'{words}' is missing in: {refused}");
        }
        let before = draft.tables().payload(PayloadId::from_random(0)).unwrap().clone();
        draft.remove(ObjectKey::Payload(before.id));
        draft.remove(ObjectKey::Payload(PayloadId::from_random(1)));
        assert_eq!(check_payload(draft.tables(), PayloadKind::Secret, &spec(9999)), Ok(()), "there is room again");
    }

    #[test]
    fn a_secret_has_data_or_a_driver() {
        let refusal = |driver: &str, data: &[u8]| {
            let driver = Some(SecretDriver { name: driver.to_owned(), ..SecretDriver::default() });
            let data = SensitiveBytes::from(data.to_vec());
            let spec = PayloadSpec { name: "a".to_owned(), data, driver, ..PayloadSpec::default() };
            check_payload(&Tables::default(), PayloadKind::Secret, &spec)
                .map_or_else(|it| it.message, |()| String::new())
        };
        for name in ["vault", "ghcr.io/some/vault:1.2", "a_b-c"] {
            assert_eq!(refusal(name, b""), "", "{name}");
        }
        for name in ["../vault", "/vault", "a//b", "a/..", ".a", "a\0b", "a b", &"a".repeat(201)] {
            assert!(refusal(name, b"").contains(&format!("invalid secret driver '{}'", name.escape_debug())), "{name}");
        }
        assert!(refusal("", b"").contains("secret driver must have a name"));
        assert!(refusal("vault", b"x").contains("secret data must be empty where a driver has it"));
    }

    #[test]
    fn all_reasons_come_at_once() {
        let all = refusal(PayloadKind::Secret, "", b"");
        assert_eq!(
            all,
            "name must be provided: give the secret one; secret data must be larger than 0 and less than 512000 bytes: \
             it has 0"
        );
        let all = refusal(PayloadKind::Config, "a b", b"{{.Task.Nope}}");
        assert!(all.contains("'a b'") && all.contains("config data is no template: there is no field .Task.Nope"));
        assert!(refusal(PayloadKind::Config, "a", b"\xff").contains("not UTF-8"));
    }
}
