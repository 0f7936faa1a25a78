//! `shoal compose images` and `volumes`, which list the images of the project's containers and its named volumes.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::{Value, json};
use shoal_api::types::{ImageInspect, SwarmVolumes};
use shoal_client::Client;
use shoal_compose::STACK_LABEL;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::{note, print_formatted, print_line};
use shoal_console::table::aligned;
use shoal_plan::down::mounts;
use shoal_syntax::label::{ANONYMOUS, FILL_FROM};
use time::OffsetDateTime;

use super::deployed::Deployed;
use crate::output::{Listing, Row, Style};
use crate::stack::containers::Snapshot;
use crate::stack::project::ProjectFlags;

#[derive(Args, Debug)]
pub(super) struct ImagesArgs {
    /// Format output ("table", "json")
    #[arg(long, value_name = "string", default_value = "table", value_parser = ["table", "json"])]
    format: String,
    /// Only display the images' IDs
    #[arg(short, long)]
    quiet: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct VolumesArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only display the volumes' names
    #[arg(short, long)]
    quiet: bool,
    /// Only the volumes of these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// A container's image. Without a copy on the manager, only its name and digest are known.
struct Image {
    container: String,
    repository: String,
    tag: String,
    /// The image's ID, or else the digest in its reference. It is empty if neither is known.
    id: String,
    /// `None` if the manager lacks the image, or the user may not read it.
    details: Option<ImageInspect>,
}

pub(super) async fn images(args: ImagesArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch_stack(client, project, &args.services).await?;
    let services = deployed.selected();
    let mut images = Vec::new();
    for container in Snapshot::fetch(client, &deployed.stack).await?.containers(&services) {
        let reference = container.task.spec.container_spec.unwrap_or_default().image;
        images.push(Image::fetch(client, container.name, &reference).await?);
    }
    if args.quiet {
        let ids: BTreeSet<&str> = images.iter().map(Image::hex_id).filter(|id| !id.is_empty()).collect();
        for id in ids {
            print_line(id)?;
        }
    } else if args.format == "json" {
        print_line(&images.iter().map(Image::to_json).collect::<Value>().to_string())?;
    } else {
        let headers = [
            "CONTAINER",
            "REPOSITORY",
            "TAG",
            "PLATFORM",
            "IMAGE ID",
            "SIZE",
            "CREATED",
        ];
        let mut rows = vec![headers.map(str::to_owned).to_vec()];
        rows.extend(images.iter().map(Image::cells));
        print_formatted(&aligned(&rows))?;
    }
    Ok(EXIT_SUCCESS)
}

impl Image {
    async fn fetch(client: &Client, container: String, reference: &str) -> Result<Self, Error> {
        let (name, digest) = reference.split_once('@').unwrap_or((reference, ""));
        // A colon before a slash belongs to the registry's port.
        let (repository, tag) = match name.rsplit_once(':') {
            Some((repository, tag)) if !tag.contains('/') => (repository, tag),
            Some(_) | None => (name, ""),
        };
        let call = client.get(format!("/images/{reference}/json"), "inspect the image");
        let details = match call.fetch::<ImageInspect>().await {
            // A user who may not build cannot read the manager's images.
            Err(Error::Api { status: 403 | 404, .. }) => None,
            found => Some(found?),
        };
        let id = match &details {
            Some(found) => found.id.clone(),
            None => digest.to_owned(),
        };
        Ok(Self {
            container,
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            id,
            details,
        })
    }

    fn hex_id(&self) -> &str {
        self.id.rsplit(':').next().unwrap_or_default()
    }

    fn platform(&self) -> String {
        self.details
            .as_ref()
            .map(|found| format!("{}/{}", found.os, found.architecture))
            .unwrap_or_default()
    }

    fn to_json(&self) -> Value {
        json!({
            "ID": self.id,
            "ContainerName": self.container,
            "Repository": self.repository,
            "Tag": self.tag,
            "Platform": self.platform(),
            "Size": self.details.as_ref().map_or(0, |found| found.size),
            "Created": self.details.as_ref().and_then(|found| found.created),
        })
    }

    fn cells(&self) -> Vec<String> {
        let tag = if self.tag.is_empty() {
            "<none>"
        } else {
            self.tag.as_str()
        };
        let size = match &self.details {
            Some(found) => human::size(found.size, 3),
            None => "N/A".to_owned(),
        };
        let created = match self.details.as_ref().and_then(|found| found.created) {
            Some(time) => human::age_unix(time.0.unix_timestamp(), OffsetDateTime::now_utc()) + " ago",
            None => "N/A".to_owned(),
        };
        vec![
            self.container.clone(),
            self.repository.clone(),
            tag.to_owned(),
            self.platform(),
            human::short_id(self.hex_id()).to_owned(),
            size,
            created,
        ]
    }
}

pub(super) async fn volumes(args: VolumesArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch_stack(client, project, &args.services).await?;
    let services = deployed.selected();
    let call = client.get("/shoal/volumes", "list the swarm's volumes");
    let list: SwarmVolumes = call.fetch().await.map_err(Error::or_unsupported)?;
    let style = Style::new(args.format.as_deref(), args.quiet);
    let mut names = BTreeSet::new();
    let mut rows = Vec::new();
    for node in &list.nodes {
        if !node.error.is_empty() {
            note(&format!(
                "WARNING: the volumes of {} are unknown: {}",
                node.hostname, node.error
            ));
        }
        for volume in &node.volumes {
            // A volume with `FILL_FROM` is the swarm's copy of the project's paths, and not a volume that the files
            // declare.
            let is_named = !volume.labels.contains_key(ANONYMOUS) && !volume.labels.contains_key(FILL_FROM);
            let is_in_stack = volume.labels.get(STACK_LABEL) == Some(&deployed.stack);
            let is_asked_for = args.services.is_empty() || services.iter().any(|service| mounts(service, volume));
            // With --quiet, a volume that several nodes have is listed once.
            let is_first = names.insert(&volume.name);
            let is_repeated = !is_first && style == Style::Quiet;
            if is_named && is_in_stack && is_asked_for && !is_repeated {
                let labels: Vec<String> = volume
                    .labels
                    .iter()
                    .map(|(key, value)| format!("{key}={value}"))
                    .collect();
                let row = Row::default().with("Driver", &volume.driver).with("Name", &volume.name);
                rows.push(row.with("Node", &node.hostname).with("Labels", labels.join(",")));
            }
        }
    }
    let table = vec![("Driver", "DRIVER"), ("Name", "VOLUME NAME"), ("Node", "NODE")];
    let listing = Listing {
        table,
        extra_columns: vec![("Labels", "LABELS")],
        identifier: "Name",
        rows,
    };
    print_formatted(&listing.render(&style)?)?;
    Ok(EXIT_SUCCESS)
}
