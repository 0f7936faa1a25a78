//! Reads a service's `build` key.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;

use super::document::{elements, entries, services, take};
use super::file::truth;
use super::merge::{long_build, map_to_list};
use super::schema::BUILD;
use super::scope::Scope;
use super::{DataSource, decode_at, shape};
use crate::error::StackError;
use crate::paths::is_url;

/// How to build a service's image. Paths are absolute, and the lists have the syntax of the flags of `shoal build`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Build {
    pub context: String,
    pub dockerfile: Option<String>,
    pub dockerfile_inline: Option<String>,
    pub target: Option<String>,
    pub network: Option<String>,
    pub args: Vec<String>,
    pub ssh: Vec<String>,
    pub extra_hosts: Vec<String>,
    pub labels: Vec<String>,
    pub additional_contexts: Vec<String>,
    pub cache_from: Vec<String>,
    pub tags: Vec<String>,
    pub platforms: Vec<String>,
    #[serde(deserialize_with = "truth")]
    pub no_cache: bool,
    #[serde(deserialize_with = "truth")]
    pub pull: bool,
    /// By the ID that the Dockerfile uses.
    #[serde(skip)]
    pub secrets: Vec<(String, DataSource)>,
}

/// Returns the name that Compose gives the image of a service that has a `build` key but no `image`.
#[must_use]
pub fn default_image_name(stack: &str, service: &str) -> String {
    format!("{stack}-{service}").to_lowercase()
}

/// Returns the names of the images that a document's services build.
#[must_use]
pub fn built_images(document: &Value, stack: &str) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for (key, service) in entries(&document["services"]) {
        if !service["build"].is_null() {
            let image = match service["image"].as_str() {
                Some(image) => image.to_owned(),
                None => default_image_name(stack, key),
            };
            images.insert(image);
        }
    }
    images
}

/// Removes the `build` keys, for a command that builds nothing. A service that has `build` but no `image` gets the
/// default image name, under which an earlier build has left its image on the manager. Returns the keys of those
/// services.
pub(super) fn name_built_images(document: &mut Value, stack: &str) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for (name, service) in services(document) {
        let build = take(service, "build");
        if !build.is_null() && service["image"].is_null() {
            service["image"] = default_image_name(stack, name).into();
            named.insert(name.clone());
        }
    }
    named
}

/// Converts the value of a service's `build` key. It also names the service's image as Compose does, if that has no
/// name.
pub(super) fn read(
    name: &str,
    service: &mut Value,
    build: Value,
    scope: &Scope<'_>,
) -> Result<Option<Build>, StackError> {
    if build.is_null() {
        return Ok(None);
    }
    let path = format!("services.{name}.build");
    let mut value = long_build(build);
    let ignored_keys = shape::normalize_at(&path, &mut value, &BUILD)?;
    scope.ignored.borrow_mut().extend(ignored_keys);
    if let Some(hosts) = value.get_mut("extra_hosts") {
        *hosts = map_to_list(hosts.take());
    }
    let mut build: Build = decode_at(&path, value.clone())?;
    if service["image"].is_null() {
        service["image"] = default_image_name(scope.context.stack, name).into();
    }
    if let Some(platform) = service["platform"].as_str() {
        build.platforms = vec![platform.to_owned()];
    }
    if build.platforms.len() > 1 {
        return Err(StackError::at(
            path,
            "an image is built for one platform: choose it with the service's platform",
        ));
    }
    if build.dockerfile_inline.is_some() && (build.dockerfile.is_some() || is_url(&build.context)) {
        return Err(StackError::at(
            path,
            "dockerfile_inline needs a directory as the context, and no dockerfile",
        ));
    }
    resolve_paths(&mut build, scope);
    for reference in elements(&value["secrets"]) {
        // A reference is the secret's key alone, or a mapping with the key as `source` and the Dockerfile's ID as
        // `target`.
        let key = reference.as_str().or(reference["source"].as_str()).unwrap_or_default();
        let Some(source) = secret_source(key, scope) else {
            let reason = format!("declare {key} in the top-level secrets, with file or environment");
            return Err(StackError::at(path, reason));
        };
        let id = reference["target"].as_str().unwrap_or(key);
        build.secrets.push((id.to_owned(), source));
    }
    Ok(Some(build))
}

/// Makes the paths of the contexts, the Dockerfile and the SSH keys absolute.
fn resolve_paths(build: &mut Build, scope: &Scope<'_>) {
    if !is_url(&build.context) {
        let directory = scope.path(&build.context);
        if let Some(file) = &mut build.dockerfile {
            *file = directory.join(&*file).display().to_string();
        }
        build.context = directory.display().to_string();
    }
    for entry in build.additional_contexts.iter_mut().chain(&mut build.ssh) {
        if let Some((key, source)) = entry.split_once('=')
            && !is_url(source)
            && !source.starts_with("service:")
        {
            *entry = format!("{key}={}", scope.path(source).display());
        }
    }
}

/// Returns where a build gets the secret with this key, if it is declared with a source that a build can use.
fn secret_source(key: &str, scope: &Scope<'_>) -> Option<DataSource> {
    let secret = scope.secrets.get(key)?;
    if !secret.file.is_empty() {
        Some(DataSource::File(scope.path(&secret.file)))
    } else if !secret.environment.is_empty() {
        Some(DataSource::Variable(secret.environment.clone()))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Base, Dialect, Pull, StackContext, parse, read};

    #[test]
    fn a_command_that_builds_nothing_uses_the_image_of_the_last_build() {
        let base = Base {
            directory: Path::new("/shop"),
            home: None,
        };
        let context = StackContext {
            stack: "shop",
            base,
            dialect: Dialect::Project,
            builds: false,
        };
        let stack = read(
            parse("services: {web: {build: .}, api: {build: ., image: own}}").unwrap(),
            context,
        )
        .unwrap();
        for (key, image, pull) in [("web", "shop-web", Pull::Built), ("api", "own", Pull::Unset)] {
            let service = stack.services.iter().find(|service| service.key == key).unwrap();
            assert_eq!(service.spec.task_template.container_spec.as_ref().unwrap().image, image);
            assert_eq!((service.pull, &service.build), (pull, &None));
        }
        assert!(stack.ignored.is_empty());
    }

    #[test]
    fn an_extra_host_can_have_several_addresses() {
        let context = StackContext {
            stack: "shop",
            base: Base {
                directory: Path::new("/shop"),
                home: None,
            },
            dialect: Dialect::Project,
            builds: true,
        };
        let text = "services: {web: {build: {context: ., extra_hosts: {a: [10.0.0.1, 10.0.0.2], b: 10.0.0.3}}}}";
        let stack = read(parse(text).unwrap(), context).unwrap();
        let build = stack.services[0].build.as_ref().unwrap();
        assert_eq!(build.extra_hosts, ["a=10.0.0.1", "a=10.0.0.2", "b=10.0.0.3"]);
    }
}
