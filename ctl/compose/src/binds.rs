//! Lists the bind mounts of all services, including those in inactive profiles, because any of them may write to a
//! path. Also adds the mounts that `run --volume` names to a service.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::container_file::{LongMount, MountFile};
use crate::document::{elements, entries};
use crate::merge::merge_projects;
use crate::mounts::parse_short_syntax;
use crate::paths::{Base, make_absolute};
use crate::scope::{Dialect, service_name};

/// Marks a volume that `run --volume` has created, and that the files do not declare. In Compose, such a volume belongs
/// to no project. Here it has the stack's label, because a deployer may mount only the stack's volumes.
pub const RUN_VOLUME_LABEL: &str = "com.docker.compose.oneoff";

/// One bind mount in a project's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredBind {
    /// The service's full name.
    pub service: String,
    /// The path on the host. It is absolute, but not normalized.
    pub source: PathBuf,
    pub target: String,
    pub is_writable: bool,
}

/// Returns the bind mounts in the merged files of the project `stack`. It skips a malformed mount, which
/// [`crate::read`] reports once its service is active.
#[must_use]
pub fn declared_binds(document: &Value, stack: &str, base: Base<'_>) -> Vec<DeclaredBind> {
    let mut binds = Vec::new();
    for (key, service) in entries(&document["services"]) {
        for entry in elements(&service["volumes"]) {
            if let Some(mount) = parse_mount(entry)
                && mount.kind == "bind"
            {
                binds.push(DeclaredBind {
                    service: service_name(stack, key),
                    source: base.resolve(&mount.source),
                    target: mount.target,
                    is_writable: !mount.read_only,
                });
            }
        }
    }
    binds
}

/// Reads an entry of `volumes` in either syntax. Returns `None` if it is malformed.
fn parse_mount(entry: &Value) -> Option<LongMount> {
    match serde_json::from_value(entry.clone()).ok()? {
        MountFile::Long(mount) => Some(*mount),
        MountFile::Short(text) => parse_short_syntax(&text, Dialect::Project, |_ignored_option| {}).ok(),
    }
}

/// Gives a service the mounts of `run --volume`, in place of its own at the same targets. A volume that the files do
/// not declare is declared with exactly that name, so it gets no project prefix.
pub fn add_mounts(document: &mut Value, service: &str, mounts: &[String], base: Base<'_>) {
    let mut addition = json!({"services": {service: {"volumes": mounts}}});
    make_absolute(&mut addition, base);
    for (source, _) in mounts.iter().filter_map(|mount| mount.split_once(':')) {
        let is_path = source.starts_with(['/', '.', '~']);
        if !is_path && document["volumes"].get(source).is_none() {
            addition["volumes"][source] = json!({"name": source, "labels": {RUN_VOLUME_LABEL: "True"}});
        }
    }
    *document = merge_projects(document.take(), addition);
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn both_syntaxes_are_read_in_every_profile() {
        let text = "services:
  web: {volumes: ['./certs:/certs:ro', 'data:/data', '/only-a-target']}
  certbot: {profiles: [tools], volumes: [{type: bind, source: ~/certs, target: /etc/certs}]}";
        let base = Base {
            directory: Path::new("/p/shop"),
            home: Some(Path::new("/home/me")),
        };
        let binds = declared_binds(&crate::parse(text).unwrap(), "shop", base);
        let described: Vec<String> = binds
            .iter()
            .map(|bind| format!("{} {} {}", bind.service, bind.source.display(), bind.is_writable))
            .collect();
        assert_eq!(
            described,
            ["shop_web /p/shop/certs false", "shop_certbot /home/me/certs true"]
        );
    }
}
