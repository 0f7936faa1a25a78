//! Tracks the files from which a service's secrets and configs were read, so that their edits are sent like those of
//! mounted files. Compose mounts them.
//!
//! They are entries of the label `shoal.sent-paths`, under `secret:NAME` or `config:NAME` in place of a mount's target.

use std::path::{Path, PathBuf};

use shoal_api::types::ServiceSpec;
use shoal_compose::{DataSource, StackSecretOrConfig};

use crate::directory::{Directory, normalize};
use crate::facts::Input;
use crate::sent_label::{SentPath, SentPaths, read_label};
use crate::spec::container;

const SECRET_PREFIX: &str = "secret:";
const CONFIG_PREFIX: &str = "config:";

/// A deployed secret or config whose file has been edited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EditedSecret {
    pub is_config: bool,
    pub name: String,
    pub file: PathBuf,
}

/// Returns the entries for a service that the files define.
pub(crate) fn declared(input: Input<'_>, spec: &ServiceSpec) -> SentPaths {
    let mut entries = SentPaths::new();
    let Some(container) = container(spec) else { return entries };
    let mut add = |prefix: &str, name: &str, declarations: &[StackSecretOrConfig]| {
        let declaration = declarations.iter().find(|declaration| declaration.spec.name == name);
        if let Some(DataSource::File(file)) = declaration.map(|declaration| &declaration.source) {
            let path = Directory::of(input.stack).relative(&normalize(file));
            entries.insert(format!("{prefix}{name}"), describe(input, &path));
        }
    };
    for secret in &container.secrets {
        add(SECRET_PREFIX, &secret.secret_name, &input.stack.secrets);
    }
    for config in &container.configs {
        add(CONFIG_PREFIX, &config.config_name, &input.stack.configs);
    }
    entries
}

/// Returns the entries of a deployed service as they will be once its edits are sent.
pub(crate) fn after_edits(input: Input<'_>, deployed: &ServiceSpec) -> SentPaths {
    let mut entries = recorded(deployed);
    for (_, sent) in entries.iter_mut() {
        if is_edited(input, sent) {
            *sent = describe(input, &sent.path);
        }
    }
    entries
}

pub(crate) fn edited(input: Input<'_>, deployed: &ServiceSpec) -> Vec<EditedSecret> {
    let mut edited = Vec::new();
    for (key, sent) in recorded(deployed).into_iter().filter(|(_, sent)| is_edited(input, sent)) {
        let Some((_, name)) = key.split_once(':') else { continue };
        let is_config = key.starts_with(CONFIG_PREFIX);
        edited.push(EditedSecret { is_config, name: name.to_owned(), file: sent.local_path(input) });
    }
    edited
}

fn recorded(deployed: &ServiceSpec) -> SentPaths {
    let mut entries = read_label(deployed).unwrap_or_default();
    entries.retain(|key, _| key.starts_with(SECRET_PREFIX) || key.starts_with(CONFIG_PREFIX));
    entries
}

/// Another checkout may have a developer's password. A file that was deleted after its release changes nothing.
fn is_edited(input: Input<'_>, sent: &SentPath) -> bool {
    sent.is_from_this_checkout(input)
        && input.disk.find(&sent.local_path(input)).is_file()
        && *sent != describe(input, &sent.path)
}

fn describe(input: Input<'_>, relative: &Path) -> SentPath {
    let file = input.disk.resolve(&normalize(&input.stack.directory.join(relative)));
    SentPath::new(input, relative, input.disk.fingerprint(&file))
}
