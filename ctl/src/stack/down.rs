//! `shoal down` and `shoal compose down`: remove a project's stack, and on request its volumes.
//!
//! A volume is deleted if the files declare it and it is not external, or if `up` created it for an anonymous volume or
//! a project path. Without files, the stack's label decides alone. A volume with another project's label always stays.

use clap::Args;
use serde_json::Value;
use shoal_api::types::{NodeVolume, SwarmVolumes, VolumeRecord};
use shoal_collections::SortedSet;
use shoal_compose::{STACK_LABEL, service_name, texts};
use shoal_syntax::label::{ANONYMOUS, FILL_FROM};
use tokio::time::{Instant, sleep};

use super::members::stack_services;
use super::project::ProjectFlags;
use super::remove::{RemoveArgs, remove};
use super::wait::check_timeout;
use crate::error::{EXIT_SUCCESS, Error};
use crate::limits::{POLL_INTERVAL, VOLUME_RELEASE_WAIT};
use crate::output::console::{note, print_line};
use crate::transport::Client;

/// Docker Compose sets it on the volumes that it creates.
const COMPOSE_PROJECT_LABEL: &str = "com.docker.compose.project";

#[derive(Args, Debug)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(flatten)]
    flags: DownFlags,
}

#[derive(Args, Debug)]
pub(crate) struct DownFlags {
    /// Also delete the project's named and anonymous volumes on all nodes, but no external ones
    #[arg(short, long)]
    volumes: bool,
    /// Also remove the services that are not in the files; this is the default
    #[arg(long = "remove-orphans")]
    _remove_orphans: bool,
    /// Kill the tasks that still run after this many seconds
    #[arg(short, long, value_name = "int")]
    timeout: Option<u32>,
}

pub(crate) async fn down(args: DownArgs, client: &Client) -> Result<u8, Error> {
    args.flags.run(&args.project, client).await
}

impl DownFlags {
    pub(super) async fn run(self, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
        let stack = project.name()?;
        let document = if self.volumes { project.outline(&["volumes"])? } else { None };
        if self.timeout.is_some() {
            check_timeout(self.timeout, &stack_services(client, &stack).await?)?;
        }
        remove(RemoveArgs { detach: false, timeout: self.timeout, stacks: vec![stack.clone()] }, client).await?;
        if self.volumes {
            remove_volumes(client, &Owner { stack, document }).await?;
        }
        Ok(EXIT_SUCCESS)
    }
}

/// Tells the project's volumes from others.
struct Owner {
    stack: String,
    /// The merged files, if there are any.
    document: Option<Value>,
}

impl Owner {
    fn has_label(&self, volume: &NodeVolume) -> Option<bool> {
        let project = volume.labels.get(STACK_LABEL).or(volume.labels.get(COMPOSE_PROJECT_LABEL))?;
        Some(*project == self.stack)
    }

    /// Returns whether a service of the files has lost this copy. Its labels are gone with it, and its record would make
    /// the next `up` wait.
    fn has_lost(&self, document: &Value, volume: &NodeVolume) -> bool {
        let is_in_files = |name: &str| {
            let mut keys = document["services"].as_object().into_iter().flat_map(|services| services.keys());
            keys.any(|key| service_name(&self.stack, key) == name)
        };
        let is_lost = |record: &VolumeRecord| (record.node_removed || record.missing) && is_in_files(&record.service);
        volume.unlisted && volume.records.iter().any(is_lost)
    }

    fn owns(&self, volume: &NodeVolume) -> bool {
        let has_label = self.has_label(volume);
        let Some(document) = &self.document else { return has_label == Some(true) };
        let is_generated = volume.labels.contains_key(ANONYMOUS) || volume.labels.contains_key(FILL_FROM);
        let mut is_own = (has_label == Some(true) && is_generated) || self.has_lost(document, volume);
        for (key, declaration) in document["volumes"].as_object().into_iter().flatten() {
            let external = &declaration["external"];
            let is_false = |word: &String| matches!(word.to_lowercase().as_str(), "false" | "no" | "n" | "off");
            let is_external = !texts(external).iter().all(is_false);
            let given =
                texts(&external["name"]).into_iter().chain(texts(&declaration["name"])).find(|it| !it.is_empty());
            let name = given.unwrap_or_else(|| if is_external { key.clone() } else { format!("{}_{key}", self.stack) });
            if is_external && fits(&name, &volume.name) {
                return false;
            }
            // A template fits many names, so only the label can tell.
            is_own |= has_label.map_or(name == volume.name, |has_label| has_label && fits(&name, &volume.name));
        }
        is_own
    }
}

/// Returns whether a declared name, which may be a template, can expand to `name`.
fn fits(declared: &str, name: &str) -> bool {
    match declared.split_once("{{").zip(declared.rsplit_once("}}")) {
        Some(((start, _), (_, end))) => name.starts_with(start) && name.ends_with(end),
        None => declared == name,
    }
}

/// Deletes nothing unless every node has answered, because the next `up` would start on a copy that was left.
async fn remove_volumes(client: &Client, owner: &Owner) -> Result<(), Error> {
    let call = client.get("/shoal/volumes", "list the swarm's volumes").query("records", "1");
    let list: SwarmVolumes = call.fetch().await.map_err(Error::or_unsupported)?;
    if let Some(node) = list.nodes.iter().find(|node| !node.error.is_empty()) {
        return Err(Error::Task {
            message: format!("no volume was deleted, because those of {} are unknown: {}", node.hostname, node.error),
            hint: "run the command again when the node is back, or after `shoal node rm`".to_owned(),
        });
    }
    let deadline = Instant::now() + VOLUME_RELEASE_WAIT;
    let mut failures = Vec::new();
    let mut removed = SortedSet::new();
    for node in &list.nodes {
        for volume in &node.volumes {
            let copy = format!("volume {} on {}", volume.name, node.hostname);
            if !owner.owns(volume) {
                if owner.has_label(volume) == Some(true) {
                    note(&format!("Keeping {copy}, which is external or not in the files"));
                }
            } else if volume.records.iter().any(|record| record.in_use) {
                note(&format!("Keeping {copy}, which a service outside the project uses"));
            } else if volume.unlisted {
                print_line(&format!("Forgetting {copy}, whose data is gone"))?;
                let call = client.delete(format!("/shoal/volume-records/{}", volume.name), "forget the volume");
                let forgotten = call.query("node", &node.node_id).done().await;
                failures.extend(forgotten.err().filter(|error| !matches!(error, Error::Api { status: 404, .. })));
            } else {
                print_line(&format!("Removing {copy}"))?;
                let path = format!("/shoal/stacks/{}/volumes/{}", owner.stack, volume.name);
                failures.extend(remove_copy(client, &path, &node.node_id, deadline).await.err());
                removed.insert(volume.name.as_str());
            }
        }
    }
    Error::all(failures)?;
    // The records go with each node's next report. Until then, `up` would not fill a project path again.
    while !removed.is_empty() && list.has_records && Instant::now() < deadline + VOLUME_RELEASE_WAIT {
        let records: Vec<VolumeRecord> = client.get("/shoal/volume-records", "list the volume records").fetch().await?;
        if records.iter().all(|record| !removed.contains(record.name.as_str())) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn remove_copy(client: &Client, path: &str, node: &str, deadline: Instant) -> Result<(), Error> {
    loop {
        match client.delete(path, "remove the volume").query("node", node).done().await.map_err(Error::or_unsupported) {
            // A node removes a task's container some time after the task has ended.
            Err(Error::Api { status: 409, .. }) if Instant::now() < deadline => sleep(POLL_INTERVAL * 3).await,
            // Several nodes may list one volume of a plugin.
            Err(Error::Api { status: 404, .. }) => return Ok(()),
            outcome => return outcome,
        }
    }
}
