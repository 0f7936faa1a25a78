//! Expands short image references, pulls images, and pins a service's image to its digest.

use shoal_api::types::{DistributionInspect, OciPlatform, Platform, ServiceSpec};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_syntax::reference::Parts;

use crate::progress::show_progress;
use crate::{Client, registry_auth};

/// Appends `:latest` to a reference that has no tag.
pub fn with_tag(image: &str) -> String {
    // A colon before the last slash belongs to the registry's port.
    let last_component = image.rsplit('/').next().unwrap_or(image);
    if last_component.contains(':') {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}

/// Splits an image reference into the fully qualified name and the tag or digest to send to the daemon.
pub fn split(image: &str) -> (String, String) {
    let (name, tag) = match image.split_once('@') {
        Some((name, digest)) => (name.to_owned(), digest.to_owned()),
        None => {
            let tagged = with_tag(image);
            let (name, tag) = tagged.rsplit_once(':').unwrap_or((&tagged, "latest"));
            (name.to_owned(), tag.to_owned())
        }
    };
    let name = match Parts::split(&name).registry {
        Some(_) => name,
        None if name.contains('/') => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    };
    (name, tag)
}

/// Pulls one tag or digest with the stored credentials.
pub async fn pull_image(client: &Client, image: &str, platform: Option<&str>, screen: Screen) -> Result<(), Error> {
    let (name, tag) = split(image);
    let call = client
        .post("/images/create", PULL)
        .query("fromImage", &name)
        .query("tag", &tag);
    let call = call
        .query_if("platform", platform)
        .header(registry_auth::HEADER, registry_auth::for_image(client, image)?);
    show_progress(call, PULL, screen).await
}

/// How a service's image is looked up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lookup {
    /// The registry is not asked, so the image gets the default tag but no digest.
    pub skips_registry: bool,
    /// The daemon asks the registry with the user's credentials.
    pub sends_credentials: bool,
    /// The paths of the image's volumes are wanted too.
    pub wants_volumes: bool,
}

/// Pins the spec's image, so that every task runs the same one: adds the default tag, the digest and the platforms. If
/// neither the registry nor the manager has the image, prints a warning and leaves it without a digest.
///
/// Returns the paths of the image's volumes, if `lookup` wants them and the daemon finds them.
pub async fn pin_image(client: &Client, lookup: Lookup, spec: &mut ServiceSpec) -> Result<Option<Vec<String>>, Error> {
    let task = &mut spec.task_template;
    let container = task.container_spec.get_or_insert_default();
    let image = container.image.clone();
    let is_pinned = image.contains('@');
    if image.is_empty() || (is_pinned && !lookup.wants_volumes) {
        return Ok(None);
    }
    let tagged = with_tag(&image);
    container.image.clone_from(&tagged);
    if lookup.skips_registry {
        return Ok(None);
    }
    let mut call = client
        .get(format!("/distribution/{tagged}/json"), "find the image")
        .query("service", "1");
    if lookup.wants_volumes {
        call = call.query("volumes", "1");
    }
    if lookup.sends_credentials {
        call = call.header(registry_auth::HEADER, registry_auth::for_image(client, &image)?);
    }
    match call.fetch::<DistributionInspect>().await {
        // An image that already had a digest was looked up only for its volumes, so its reference stays as it is.
        Ok(found) if is_pinned => Ok(found.volumes),
        Err(Error::Api { .. }) if is_pinned => Ok(None),
        Ok(found) if !found.descriptor.digest.is_empty() => {
            container.image = format!("{tagged}@{}", found.descriptor.digest);
            task.placement.get_or_insert_default().platforms = found.platforms.into_iter().map(platform).collect();
            Ok(found.volumes)
        }
        Ok(_) | Err(Error::Api { .. }) => {
            warn_of_missing_digest(&tagged);
            Ok(None)
        }
        Err(other) => Err(other),
    }
}

/// Docker's warning, with its line breaks.
fn warn_of_missing_digest(image: &str) {
    note(&format!("image {image} could not be accessed on a registry to record"));
    note(&format!("its digest. Each node will access {image} independently,"));
    note("possibly leading to different nodes running different");
    note("versions of the image.");
    note("");
}

/// Converts a registry platform to the form that the scheduler compares. ARM is left unconstrained, because nodes do
/// not report its variants.
fn platform(platform: OciPlatform) -> Platform {
    let architecture = if platform.architecture == "arm" {
        String::new()
    } else {
        platform.architecture
    };
    Platform {
        architecture,
        os: platform.os,
    }
}

const PULL: &str = "pull the image";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_port_is_not_a_tag() {
        assert_eq!(with_tag("alpine"), "alpine:latest");
        assert_eq!(with_tag("10.0.0.6:5000/web"), "10.0.0.6:5000/web:latest");
        assert_eq!(with_tag("10.0.0.6:5000/web:1"), "10.0.0.6:5000/web:1");
    }

    #[test]
    fn references_are_fully_qualified() {
        let pair = |name: &str, tag: &str| (name.to_owned(), tag.to_owned());
        assert_eq!(split("alpine"), pair("docker.io/library/alpine", "latest"));
        assert_eq!(split("me/web:2"), pair("docker.io/me/web", "2"));
        assert_eq!(split("10.0.0.6:5000/web"), pair("10.0.0.6:5000/web", "latest"));
        assert_eq!(
            split("10.0.0.6:5000/web@sha256:ab"),
            pair("10.0.0.6:5000/web", "sha256:ab")
        );
    }
}
