//! Looks for the containers' images that are missing from Docker's ordinary list.
//!
//! That list leaves out an untagged image on which another was built. And in containerd's image store, a build that
//! changes nothing still replaces the tag's image with one of another ID, which has the same manifest.

use serde_json::Value;
use shoal_api::types::ImageSummary;
use shoal_console::error::Error;

use crate::fleet::Fleet;
use crate::inventory::Inventory;
use crate::requests::optional;

/// Adds such images to the inventory, and makes their containers name them. A container whose image is really gone
/// stays as it is, and the plan refuses it.
pub(crate) async fn add_unlisted(fleet: &Fleet, inventory: &mut Inventory) -> Result<(), Error> {
    for host in &mut inventory.hosts {
        if host
            .containers
            .iter()
            .all(|container| has_image(&host.images, &container.image))
        {
            continue;
        }
        let docker = fleet.host(&host.name)?.docker()?;
        let list = || docker.get("/images/json", "list Docker's images").query("all", "1");
        let all: Vec<ImageSummary> = list().fetch().await?;
        let with_manifests: Vec<Value> = list().query("manifests", "1").fetch().await?;
        for container in &mut host.containers {
            if !has_image(&all, &container.image) {
                let inspect = docker.get(
                    format!("/containers/{}/json", container.id),
                    "inspect Docker's container",
                );
                let details: Option<Value> = optional(inspect.fetch().await)?;
                if let Some(id) = with_same_manifest(&with_manifests, &details.unwrap_or_default()) {
                    id.clone_into(&mut container.image);
                }
            }
            if !has_image(&host.images, &container.image) {
                host.images
                    .extend(all.iter().find(|image| image.id == container.image).cloned());
            }
        }
    }
    Ok(())
}

fn has_image(images: &[ImageSummary], id: &str) -> bool {
    images.iter().any(|image| image.id == id)
}

/// Returns the ID of an image that has the manifest from which the container was created.
fn with_same_manifest<'a>(images: &'a [Value], container: &Value) -> Option<&'a str> {
    let digest = container["ImageManifestDescriptor"]["digest"].as_str()?;
    let image = images.iter().find(|image| {
        let mut manifests = image["Manifests"].as_array().into_iter().flatten();
        manifests.any(|manifest| manifest["ID"] == digest)
    })?;
    image["Id"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_build_with_the_same_manifest_replaces_an_image() {
        let images = [json!({"Id": "a"}), json!({"Id": "b", "Manifests": [{"ID": "m1"}]})];
        let container = |digest: &str| json!({"ImageManifestDescriptor": {"digest": digest}});
        assert_eq!(with_same_manifest(&images, &container("m1")), Some("b"));
        assert_eq!(with_same_manifest(&images, &container("m0")), None);
        assert_eq!(with_same_manifest(&images, &Value::Null), None);
    }
}
