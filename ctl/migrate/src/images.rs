//! Gives Shoal the images before any group stops.
//!
//! An image with a digest is pulled, because a copy from Docker would lose the digest. Any other is copied and pinned to
//! its ID. Every manager gets those, since a deploy through a manager that lacks one would remove the pin.

use std::collections::BTreeSet;

use futures_util::future::{join_all, try_join_all};
use shoal_api::types::{ImageInspect, ImageSummary, Platform};
use shoal_client::images::{pull_image, with_tag};
use shoal_client::ssh::{DOCKER, SHOAL, quote};
use shoal_console::error::Error;
use shoal_console::human::short_id;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_hosts::SurveyedHost;

use crate::fleet::Fleet;
use crate::inventory::{DockerHost, Inventory, READER};
use crate::translate::Translator;

/// Returns the hosts on which Docker has an image, with their copies.
pub(crate) fn holders<'a>(
    inventory: &'a Inventory,
    reference: &'a str,
) -> impl Iterator<Item = (&'a DockerHost, &'a ImageSummary)> {
    let digest = reference.split_once('@').map(|(_, digest)| digest);
    let tag = with_tag(
        reference
            .trim_start_matches("docker.io/")
            .trim_start_matches("library/"),
    );
    let matches = move |image: &ImageSummary| match digest {
        Some(digest) => image.repo_digests.iter().any(|known| known.ends_with(digest)),
        None => image.id == reference || image.repo_tags.contains(&tag),
    };
    inventory
        .hosts
        .iter()
        .filter_map(move |host| Some((host, host.images.iter().find(|image| matches(image))?)))
}

pub(crate) fn has_one_architecture(inventory: &Inventory, reference: &str) -> bool {
    holders(inventory, reference)
        .map(|(host, _)| &host.info.architecture)
        .collect::<BTreeSet<_>>()
        .len()
        == 1
}

pub(crate) fn of_services(inventory: &Inventory) -> BTreeSet<&str> {
    let containers = inventory
        .services
        .iter()
        .flat_map(|docker| &docker.service.spec.task_template.container_spec);
    containers.map(|container| container.image.as_str()).collect()
}

fn tags(image: &ImageSummary) -> Vec<String> {
    image
        .repo_tags
        .iter()
        .filter(|tag| *tag != "<none>:<none>")
        .cloned()
        .collect()
}

/// Returns the images of a host's containers, and the named ones that no registry could supply again.
fn of_host(host: &DockerHost) -> impl Iterator<Item = &ImageSummary> {
    // In containerd's store, built images have digests too.
    let has_containerd = host
        .info
        .driver_status
        .iter()
        .any(|[_, value]| value.starts_with("io.containerd.snapshotter"));
    host.images.iter().filter(move |image| {
        let is_only_here = (has_containerd || image.repo_digests.is_empty()) && !tags(image).is_empty();
        let is_reader = image.repo_tags.contains(&with_tag(READER));
        (is_only_here && !is_reader) || host.containers.iter().any(|container| container.image == image.id)
    })
}

/// Returns an upper bound of the space for a host's images. Shoal stores each layer unpacked and as an archive.
pub(crate) fn bytes(inventory: &Inventory, name: &str) -> u64 {
    let Some(host) = inventory.host(name) else { return 0 };
    let mut images: Vec<&ImageSummary> = of_host(host).collect();
    for reference in of_services(inventory) {
        let takes_all = host.info.swarm.control_available && !reference.contains('@');
        let found = holders(inventory, reference).find(|(holder, _)| takes_all || holder.name == name);
        images.extend(found.map(|(_, image)| image));
    }
    let distinct: BTreeSet<(&String, i64)> = images.iter().map(|image| (&image.id, image.size)).collect();
    distinct
        .iter()
        .map(|(_, size)| 2 * u64::try_from(*size).unwrap_or(0))
        .sum()
}

pub(crate) async fn copy(fleet: &Fleet, inventory: &Inventory, translator: &mut Translator) -> Result<(), Error> {
    for reference in of_services(inventory) {
        let pin = for_service(fleet, inventory, reference).await?;
        translator.pins.extend(pin.map(|pin| (reference.to_owned(), pin)));
    }
    let on_host = async |docker: &DockerHost| {
        let host = fleet.host(&docker.name)?;
        let mut names = Vec::new();
        for image in of_host(docker) {
            let id = transfer(host, host, &image.id, &tags(image)).await?.id;
            for container in docker.containers.iter().filter(|container| container.image == image.id) {
                // The tag may have moved on since the container was created.
                let is_same = inspect(host, &container.config.image)
                    .await?
                    .is_some_and(|tagged| tagged.id == id);
                let name = if is_same { &container.config.image } else { &id };
                names.push((container.id.clone(), (name.clone(), id.clone())));
            }
        }
        Ok::<_, Error>(names)
    };
    translator.container_images.extend(
        try_join_all(inventory.hosts.iter().map(on_host))
            .await?
            .into_iter()
            .flatten(),
    );
    Ok(())
}

/// Returns the ID and the platform to which services with this image are pinned, unless their image stays as it is.
async fn for_service(
    fleet: &Fleet,
    inventory: &Inventory,
    reference: &str,
) -> Result<Option<(String, Platform)>, Error> {
    let mut found = Vec::new();
    for (holder, image) in holders(inventory, reference) {
        found.push((fleet.host(&holder.name)?, image));
    }
    let Some(&(source, newest)) = found.iter().max_by_key(|(_, image)| image.created) else {
        return Ok(None);
    };
    let (name, digest) = reference.split_once('@').unwrap_or((reference, ""));
    if !digest.is_empty() {
        let outcomes = join_all(found.iter().map(|(host, _)| pull(host, reference))).await;
        // The nodes share an image that one of them has.
        let Some(Err(error)) = outcomes.into_iter().max_by_key(Result::is_ok) else {
            return Ok(None);
        };
        note(&format!(
            "WARNING: copying {name} from Docker, without its digest: {}\nfix: if it is still in its registry, the \
             next deploy restarts its tasks; to avoid that, run `shoal login` before its group moves",
            shoal_fs::chain(&error)
        ));
    }
    let tags = if name.starts_with("sha256:") {
        Vec::new()
    } else {
        vec![with_tag(name)]
    };
    if !has_one_architecture(inventory, reference) {
        try_join_all(found.iter().map(|(host, image)| transfer(host, host, &image.id, &tags))).await?;
        return Ok(None);
    }
    let architecture = |host: &SurveyedHost| inventory.host(host.name()).map(|docker| &docker.info.architecture);
    let mut copied = transfer(source, source, &newest.id, &tags).await?;
    for host in fleet
        .hosts
        .iter()
        .filter(|host| architecture(host) == architecture(source))
    {
        let own = found.iter().find(|(holder, _)| holder.name() == host.name());
        let is_manager = inventory
            .host(host.name())
            .is_some_and(|docker| docker.info.swarm.control_available);
        if host.name() != source.name() && (own.is_some() || is_manager) {
            let from = if own.is_some_and(|(_, image)| image.id == newest.id) {
                host
            } else {
                source
            };
            copied = transfer(from, host, &newest.id, &tags).await?;
        }
    }
    // As in the Docker CLI, 32-bit ARM is not constrained.
    let architecture = if copied.architecture == "arm" {
        String::new()
    } else {
        copied.architecture
    };
    Ok(Some((
        copied.id,
        Platform {
            architecture,
            os: copied.os,
        },
    )))
}

async fn pull(host: &SurveyedHost, reference: &str) -> Result<(), Error> {
    if inspect(host, reference).await?.is_some() {
        return Ok(());
    }
    note(&format!("{}: pulling {reference}", host.name()));
    pull_image(host.shoal()?, reference, None, Screen::new(true)).await
}

async fn inspect(host: &SurveyedHost, name: &str) -> Result<Option<ImageInspect>, Error> {
    match host
        .shoal()?
        .get(format!("/images/{name}/json"), "inspect the image")
        .fetch()
        .await
    {
        Err(Error::Api { status: 404, .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Copies an image from one host's Docker to a host's Shoal, unless that has it, and adds the tags that are free.
async fn transfer(from: &SurveyedHost, to: &SurveyedHost, id: &str, tags: &[String]) -> Result<ImageInspect, Error> {
    let mut image = inspect(to, id).await?;
    if image.is_none() {
        let name = tags.first().map_or(short_id(id), String::as_str);
        note(&format!("{}: copying the image {name}", to.name()));
        let output = save_and_load(from, to, id)
            .await
            .map_err(to.connection.failure(&format!("copy image {name}")))?;
        // With containerd's image store, Docker's ID is another digest.
        image = inspect(to, output.split_whitespace().last().unwrap_or(id)).await?;
    }
    let image = image.ok_or_else(|| Error::NotFound {
        kind: "image",
        name: id.to_owned(),
    })?;
    for tag in tags {
        if inspect(to, tag).await?.is_none() {
            let (repository, tag) = tag.rsplit_once(':').unwrap_or((tag, "latest"));
            let call = to.shoal()?.post(format!("/images/{}/tag", image.id), "tag the image");
            call.query("repo", repository).query("tag", tag).done().await?;
        }
    }
    Ok(image)
}

/// Returns the output of `load`, which ends with the image's ID.
async fn save_and_load(from: &SurveyedHost, to: &SurveyedHost, id: &str) -> std::io::Result<String> {
    let save = format!("{DOCKER} save -- {}", quote(id));
    let load = format!("{SHOAL} load --quiet");
    if from.name() == to.name() {
        return to.connection.start(&format!("{save} | {load}")).await?.finish().await;
    }
    let mut saving = from.connection.start(&save).await?;
    let mut loading = to.connection.start(&load).await?;
    tokio::io::copy_buf(&mut saving.0, &mut loading.0).await?;
    loading.finish().await
}
