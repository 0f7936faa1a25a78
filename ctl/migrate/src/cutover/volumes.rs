//! Copies a group's volumes between the two systems, each on its own host, with `shoald copy-volumes`.
//!
//! A volume is overwritten only if it or its source was created for this group, and Docker's only if nothing has
//! written to it since the move.

use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::future::try_join_all;
use serde_json::json;
use shoal_api::types::{Volume, VolumeCreateRequest};
use shoal_client::ssh::quote;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_hosts::{Session, SurveyedHost};
use shoal_syntax::label::MIGRATED_WITH;
use tokio::io::AsyncWriteExt;

use super::members::{daemon, optional};
use crate::fleet::Fleet;
use crate::groups::{Group, GroupVolume, has_data};
use crate::limits::{LIVE_COPIES_MAX, SHORT_COPY};
use crate::state::Record;
use crate::step::System;

/// The copies in one direction. They keep running between the passes, so that the last one reads only what has changed.
#[derive(Default)]
pub(super) struct Copier {
    hosts: BTreeMap<String, HostCopier>,
}

#[derive(Default)]
struct HostCopier {
    session: Option<Session>,
    /// The host's Unix time after the last pass.
    copied_at: Option<f64>,
    /// By the volume's name: its two directories, or `None` if it needs no copy.
    trees: BTreeMap<String, Option<(String, String)>>,
}

impl Copier {
    pub(super) fn copied_at(&self) -> BTreeMap<String, f64> {
        self.hosts
            .iter()
            .filter_map(|(host, copier)| Some((host.clone(), copier.copied_at?)))
            .collect()
    }

    /// Returns once the copies are on disk. After an error, the next call starts anew.
    pub(super) async fn copy(
        &mut self,
        fleet: &Fleet,
        from: System,
        group: &Group,
        is_final: bool,
    ) -> Result<(), Error> {
        let mut earlier = std::mem::take(&mut self.hosts);
        let mut copies = Vec::new();
        for host in &fleet.hosts {
            let mut copier = earlier.remove(host.name()).unwrap_or_default();
            copies.push(async move {
                for volume in group.volumes.iter().filter(|volume| volume.host == host.name()) {
                    if !copier.trees.contains_key(&volume.name) {
                        copier.trees.insert(
                            volume.name.clone(),
                            prepare(host, from, &group.name, &volume.name).await?,
                        );
                    }
                }
                for _ in 0..LIVE_COPIES_MAX {
                    let started = Instant::now();
                    copier
                        .pass(host, is_final)
                        .await
                        .map_err(host.connection.failure("copy the volumes"))?;
                    if is_final || started.elapsed() < SHORT_COPY {
                        break;
                    }
                }
                Ok::<_, Error>((host.name().to_owned(), copier))
            });
        }
        self.hosts = try_join_all(copies).await?.into_iter().collect();
        Ok(())
    }
}

impl HostCopier {
    async fn pass(&mut self, host: &SurveyedHost, is_final: bool) -> std::io::Result<()> {
        let trees: Vec<_> = self.trees.values().flatten().collect();
        if trees.is_empty() {
            return Ok(());
        }
        let session = match &mut self.session {
            Some(session) => session,
            none => none.insert(host.connection.start("exec shoald copy-volumes").await?),
        };
        session
            .0
            .write_all(format!("{}\n", json!([is_final, trees])).as_bytes())
            .await?;
        self.copied_at = Some(
            session
                .read_line()
                .await?
                .trim()
                .parse()
                .map_err(std::io::Error::other)?,
        );
        Ok(())
    }
}

async fn inspect(host: &SurveyedHost, system: System, name: &str) -> Result<Option<Volume>, Error> {
    optional(
        daemon(host, system)?
            .get(format!("/volumes/{name}"), "inspect a volume")
            .fetch()
            .await,
    )
}

/// Fails if something has written to Docker's copy of a volume since the move, as a cron job's `docker run --rm` may.
pub(super) async fn check_unwritten(fleet: &Fleet, record: &Record) -> Result<(), Error> {
    for GroupVolume { host, name, .. } in &record.group.volumes {
        let Some(time) = record.copied_at.get(host) else {
            continue;
        };
        let host = fleet.host(host)?;
        let Some(volume) = inspect(host, System::Docker, name).await?.filter(has_data) else {
            continue;
        };
        let path = quote(&volume.mountpoint);
        let script = format!("find {path} -mindepth 1 -newerct @{time} -print -quit");
        let found = host.connection.run("examine Docker's volume", &script).await?;
        if !found.is_empty() {
            return Err(Error::Task {
                message: format!(
                    "{} on {} was written after its volume had moved to Shoal",
                    found.trim_end(),
                    host.name()
                ),
                hint: format!(
                    "stop what writes there, and move everything out of {}",
                    volume.mountpoint
                ),
            });
        }
    }
    Ok(())
}

/// Creates a volume in the other system, and returns the two directories if it has data on this host.
async fn prepare(
    host: &SurveyedHost,
    from: System,
    group: &str,
    name: &str,
) -> Result<Option<(String, String)>, Error> {
    let to = from.other();
    let Some(source) = inspect(host, from, name).await? else {
        note(&format!(
            "WARNING: {from} no longer has the volume {name} on {}, so it is not copied",
            host.name()
        ));
        return Ok(None);
    };
    let target = if let Some(target) = inspect(host, to, name).await? {
        target
    } else {
        let mut request = VolumeCreateRequest {
            name: name.to_owned(),
            driver: source.driver.clone(),
            driver_opts: source.options.clone().unwrap_or_default(),
            labels: source.labels.clone(),
            cluster_volume_spec: None,
        };
        request.labels.insert(MIGRATED_WITH.to_owned(), group.to_owned());
        daemon(host, to)?
            .post("/volumes/create", "create a volume")
            .json(&request)
            .fetch()
            .await?
    };

    if !has_data(&source) && !has_data(&target) {
        return Ok(None);
    }
    let is_ours = [&source, &target]
        .iter()
        .any(|it| it.labels.get(MIGRATED_WITH).is_some_and(|owner| owner == group));
    if !is_ours || has_data(&source) != has_data(&target) {
        return Err(Error::Task {
            message: format!(
                "the volumes {name} of {from} and {to} on {} are not copies of each other",
                host.name()
            ),
            hint: format!(
                "compare {} and {}, and remove the volume that you do not need",
                source.mountpoint, target.mountpoint
            ),
        });
    }
    Ok(Some((source.mountpoint, target.mountpoint)))
}
