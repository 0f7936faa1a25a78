//! Carries out a plan's transfers: creates directories, sends immutable copies, and sends edits to the stack's copy.
//!
//! An *immutable copy* of a path travels with the release, as a config, a secret or an image. The *stack's copy* is a
//! volume for the paths that services write to. A node fills it once from an image, and later gets only the edits.
//!
//! The copy holds a *record* of what was last sent to it, by which the client tells its own edits from a service's.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use shoal_api::types::{FileEdit, ReleaseRequest, SecretSpec, StringMap};
use shoal_client::Client;
use shoal_compose::STACK_LABEL;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_console::streams::note;
use shoal_plan::edits::{Comparison, Outcome, RemoteFiles};
use shoal_plan::{CopyOnNode, CopyUpdate, Images, ImmutableTree, OtherCopy, SentRecord, SwarmFacts, TOP, Transfers};
use shoal_syntax::human::counted;
use shoal_syntax::project_files::SENT_RECORD_PATH;

use super::copy::{RemoteCopy, encode};
use super::disk::LocalDisk;
use super::facts::earlier_records;
use super::tree::{Archive, Owner, Times, Tree, append_directory, append_file, send_image};
use super::warnings::warn_once;
use crate::limits::SERVICE_FILES_TIMEOUT;

/// Sends one project's files.
pub(super) struct Sender<'a> {
    pub(super) client: &'a Client,
    pub(super) swarm: &'a SwarmFacts,
    pub(super) disk: &'a LocalDisk,
    /// The other stacks' copies, if this one has new paths or starts again after `down`.
    pub(super) other_copies: &'a [OtherCopy],
    /// A dry run only reads and compares.
    pub(super) is_dry_run: bool,
}

/// The edits for one node's copy, which have yet to be sent.
pub(super) struct PendingEdits<'a> {
    pub(super) update: &'a CopyUpdate,
    copy: &'a CopyOnNode,
    pub(super) outcome: Outcome,
    /// Lists the edited files for a message.
    summary: String,
}

impl<'a> Sender<'a> {
    fn stack(&self) -> &'a str {
        &self.disk.directory.stack
    }

    /// Compares the checkout with every copy before any is changed, so that a conflict changes nothing.
    pub(super) async fn compare(&self, updates: &'a [CopyUpdate]) -> Result<Vec<PendingEdits<'a>>, Error> {
        let mut pending = Vec::new();
        for update in updates {
            for copy in update.volume.on_nodes(self.swarm) {
                match &copy.error {
                    None => pending.push(self.compare_copy(update, copy).await?),
                    Some(error) => note(&format!(
                        "WARNING: the volume {} on {} gets no edits: {error}",
                        copy.volume,
                        self.swarm.hostname(&copy.node_id)
                    )),
                }
            }
        }
        Ok(pending)
    }

    async fn compare_copy(&self, update: &'a CopyUpdate, copy: &'a CopyOnNode) -> Result<PendingEdits<'a>, Error> {
        let remote = RemoteCopy::new(self.client, self.stack(), copy);
        let local = self
            .disk
            .local_files(update, copy.record.as_ref().unwrap_or(&SentRecord::default()))?;
        let record = remote.record(copy, update, &local).await?;
        let comparison = Comparison {
            directory: &self.disk.directory,
            update,
            record: &record,
            local: &local,
        };
        let in_copy = if comparison.needs_whole_copy() {
            remote.examine_all(update).await?
        } else {
            remote.examine(comparison.paths_to_examine()).await?
        };
        let mut outcome = self.plan_edits(&comparison, &in_copy).await?;
        // Another stack may have continued with this copy's data, as after a project is renamed. The plan has accepted
        // this copy anyway, so record it as the newer of the two.
        for other in self.other_copies {
            if other.record.is_successor_of(&record, self.stack()) {
                outcome.record.succeed(&other.record, &other.stack);
            }
        }
        if !self.is_dry_run {
            self.note_fetched_paths(&comparison, &outcome);
            self.warn_of_mixed_data(remote, &comparison, &outcome.edits).await;
        }
        warn_of_unsent_owners(&comparison, &in_copy);
        warn_of_kept(&comparison, &outcome.kept);
        warn_of_overridden(&comparison, &outcome.overridden);
        let edited: Vec<&String> = outcome.edits.iter().map(|edit| &edit.path).collect();
        let mut summary = comparison.list(&edited);
        let deletions = outcome.edits.iter().filter(|edit| edit.new.is_none()).count();
        if deletions > 0 {
            summary += &format!(" ({})", counted(deletions, "deletion"));
        }
        Ok(PendingEdits {
            update,
            copy,
            outcome,
            summary,
        })
    }

    async fn plan_edits(&self, comparison: &Comparison<'_>, in_copy: &RemoteFiles) -> Result<Outcome, Error> {
        let earlier = if comparison.has_new_path() {
            earlier_records(self.client, self.stack(), self.swarm).await
        } else {
            Vec::new()
        };
        Ok(comparison.send_with_earlier(in_copy, &earlier)?)
    }

    /// Reminds the user that stopped services start on the swarm's copy of a fetched path, and not on the local one.
    /// The user may have stopped them to put a backup back. If that was done by renaming a directory, its files look
    /// unchanged, so the comparison cannot notice it.
    fn note_fetched_paths(&self, comparison: &Comparison<'_>, outcome: &Outcome) {
        for mount in comparison.fetched_mounts() {
            // The list of sent edits says what happens to such a path.
            if outcome
                .edits
                .iter()
                .any(|edit| Path::new(&edit.path).starts_with(&mount))
            {
                continue;
            }
            if self.is_any_writer_stopped(comparison, &mount) {
                let path = comparison.argument(&mount);
                note(&format!(
                    "The services use the swarm's copy of {path}; only `shoal compose replace {path}` restores it from here"
                ));
            }
        }
    }

    /// Warns that edited files join the data of a stopped service. They may be a backup that the user has unpacked.
    async fn warn_of_mixed_data(&self, remote: RemoteCopy<'_>, comparison: &Comparison<'_>, edits: &[FileEdit]) {
        for mount in comparison.touched_data_mounts(edits) {
            let whole_mount = BTreeSet::from([mount.clone()]);
            if self.is_any_writer_stopped(comparison, &mount)
                && may_leave_service_files(remote, comparison, &whole_mount, edits).await
            {
                let path = comparison.argument(&mount);
                note(&format!(
                    "WARNING: the edits in {path} are added to what services have written there; to restore it, run \
                     `shoal compose stop` and then `shoal compose replace {path}`, which deletes the rest"
                ));
            }
        }
    }

    /// Returns whether the user has stopped one of the path's writers, or none of them runs, as after `down`.
    fn is_any_writer_stopped(&self, comparison: &Comparison<'_>, mount: &str) -> bool {
        let part = narrow(comparison.update, [mount]);
        comparison.has_stopped_writer(self.swarm, mount) || part.running_writers(self.swarm).is_empty()
    }

    pub(super) async fn send_edits(&self, pending: Vec<PendingEdits<'_>>, quiet: bool) -> Result<(), Error> {
        for edits in pending {
            let PendingEdits {
                update,
                copy,
                outcome,
                summary,
            } = edits;
            let count = outcome.edits.len();
            if !self.is_dry_run {
                let remote = RemoteCopy::new(self.client, self.stack(), copy);
                remote
                    .apply(copy, &update.volume, outcome.edits, &outcome.record)
                    .await
                    .map_err(advise_on_conflict)?;
            }
            if count > 0 && !quiet {
                let verb = if self.is_dry_run { "Would send" } else { "Sent" };
                note(&format!(
                    "{verb} {} to {}: {summary}",
                    counted(count, "edit"),
                    self.swarm.hostname(&copy.node_id)
                ));
            }
        }
        Ok(())
    }

    /// Creates the directories, adds the small files to the request, and sends the others as images. Call it right before
    /// the release, because the managers delete images that no release uses.
    pub(super) async fn send_files(
        &self,
        transfers: &Transfers,
        request: &mut ReleaseRequest,
    ) -> Result<Images, Error> {
        if !self.is_dry_run {
            for directory in &transfers.directories {
                // If the user may not create the directory, the node does.
                drop(fs::create_dir_all(directory));
            }
        }
        for (path, file) in &transfers.inline_files {
            let list = if file.is_secret() {
                &mut request.secrets
            } else {
                &mut request.configs
            };
            list.push(SecretSpec {
                name: file.name.clone(),
                labels: StringMap::from([(STACK_LABEL.to_owned(), self.stack().to_owned())]),
                data: input::read(path, file.info.size)?.into(),
                ..SecretSpec::default()
            });
        }
        let mut images = Images::default();
        for ImmutableTree { root, left_out } in &transfers.trees {
            let tree = self.scan(root, left_out)?;
            let append = move |archive: &mut Archive<'_>| tree.append_to(archive, Path::new(TOP), Times::FromContent);
            let image = send_image(self.client, self.stack(), self.is_dry_run, Box::new(append)).await?;
            images.trees.insert(root.clone(), image);
        }
        for update in transfers.copies.iter().filter(|update| update.needs_fill) {
            let image = self.send_fill(update).await?;
            images.fills.insert(update.volume.name.clone(), image);
        }
        Ok(images)
    }

    /// Sends the image from which a node fills a new copy. It has the paths and their record.
    async fn send_fill(&self, update: &CopyUpdate) -> Result<String, Error> {
        let empty_record = SentRecord::default();
        let local = self.disk.local_files(update, &empty_record)?;
        let comparison = Comparison {
            directory: &self.disk.directory,
            update,
            record: &empty_record,
            local: &local,
        };
        // The record is the one that sending all files to an empty volume would leave.
        let mut record = self.plan_edits(&comparison, &RemoteFiles::new()).await?.record;
        for other in self.other_copies {
            let earlier = other.record_for(&self.disk.directory, update);
            record.keep_fetched(&earlier, &other.stack, &update.checkout);
        }
        let record_json = encode(&record)?;
        let mut trees = Vec::new();
        for root in update.outermost_paths() {
            let mut tree = self.scan(root, &update.left_out)?;
            // A service must still be able to read the files that were fetched from it.
            for (path, _) in &tree.entries {
                if let Some(fetched) = record.fetched_state(&update.volume.key(path), &update.checkout) {
                    let owner = Owner {
                        uid: fetched.uid,
                        gid: fetched.gid,
                    };
                    tree.owners.insert(path.clone(), owner);
                }
            }
            trees.push((tree, update.volume.inner_path(root)));
        }
        let append = move |archive: &mut Archive<'_>| {
            let mut added_parents = BTreeSet::new();
            for (tree, path_in_volume) in &trees {
                append_parents(archive, path_in_volume, &mut added_parents)?;
                tree.append_to(archive, path_in_volume, Times::Own)?;
            }
            append_file(archive, SENT_RECORD_PATH, &record_json)
        };
        send_image(self.client, self.stack(), self.is_dry_run, Box::new(append)).await
    }

    fn scan(&self, root: &Path, left_out: &[PathBuf]) -> Result<Tree, Error> {
        let scanned = Tree::scan_for_image(&self.disk.directory, root, left_out);
        let tree = scanned.map_err(|obstacle| self.disk.unsendable(root, &obstacle))?;
        tree.warn_of_skipped();
        Ok(tree)
    }
}

/// Returns an update of the same volume for only these of its paths.
fn narrow<'p>(update: &CopyUpdate, paths: impl IntoIterator<Item = &'p str>) -> CopyUpdate {
    let mut part = update.clone();
    part.paths.clear();
    for path in paths {
        part.paths.entry(update.volume.local_path(path)).or_default();
    }
    part
}

/// Returns whether the edits leave files that a service has created in or below the directories. The answer only
/// decides on a warning, so it is true if the node cannot tell quickly.
pub(super) async fn may_leave_service_files(
    remote: RemoteCopy<'_>,
    comparison: &Comparison<'_>,
    directories: &BTreeSet<String>,
    edits: &[FileEdit],
) -> bool {
    let part = narrow(comparison.update, directories.iter().map(String::as_str));
    match tokio::time::timeout(SERVICE_FILES_TIMEOUT, remote.examine_all(&part)).await {
        Ok(Ok(found)) => comparison.leaves_service_files(&found, edits),
        Ok(Err(_)) | Err(_) => true,
    }
}

/// Adds the directories above a path that have not been `added` yet, the outermost first. An image's archive must have
/// each directory before its entries.
fn append_parents<'p>(archive: &mut Archive<'_>, path: &'p Path, added: &mut BTreeSet<&'p Path>) -> Result<(), Error> {
    let parents: Vec<&Path> = path
        .ancestors()
        .skip(1)
        .filter(|parent| !parent.as_os_str().is_empty())
        .collect();
    for parent in parents.into_iter().rev() {
        let is_new = added.insert(parent);
        if is_new {
            append_directory(archive, parent)?;
        }
    }
    Ok(())
}

/// Warns of a `chown` of fetched directories that does not reach the copy.
pub(super) fn warn_of_unsent_owners(comparison: &Comparison<'_>, in_copy: &RemoteFiles) {
    let paths = comparison.unsent_owners(in_copy, rustix::process::geteuid().as_raw());
    if !paths.is_empty() {
        warn_once(&format!(
            "WARNING: the local owner of {} is not sent; to change the swarm's, run `shoal compose run --user root \
             --entrypoint chown SERVICE OWNER PATH`",
            comparison.list(&paths)
        ));
    }
}

/// Warns of the files that the copy keeps although this checkout lacks them.
fn warn_of_kept(comparison: &Comparison<'_>, kept: &[String]) {
    if kept.is_empty() {
        return;
    }
    let mut warning = format!(
        "WARNING: the swarm keeps {}, which this checkout lacks",
        comparison.list(kept)
    );
    // Suggest `replace` only for a file inside a mounted directory, because it refuses to delete a file that is itself
    // mounted.
    if let Some(path) = kept.iter().find(|path| !comparison.is_named(path)) {
        warning += &format!(
            "; `shoal compose fetch` brings such files, and `shoal compose replace {}` would delete that one",
            comparison.argument(path)
        );
    }
    warn_once(&warning);
}

/// Warns of the files that are not sent because the copy has a newer version, from another checkout or a service.
fn warn_of_overridden(comparison: &Comparison<'_>, overridden: &[String]) {
    let Some(first) = overridden.first() else { return };
    warn_once(&format!(
        "WARNING: the swarm keeps later changes of {}; `shoal compose replace {}` would send this checkout's version",
        comparison.list(overridden),
        comparison.argument(first)
    ));
}

/// Adds advice to a conflict that the node has found. The node finds those that a comparison of single files cannot,
/// such as a directory that became a symlink.
fn advise_on_conflict(error: Error) -> Error {
    match error {
        Error::Api {
            status: 409, message, ..
        } => Error::Task {
            message: format!("failed to send the edits: {message}"),
            hint: "run the command again; if a service has changed the same directory, choose one version of it with \
                   `shoal compose fetch` or `shoal compose replace`"
                .to_owned(),
        },
        other => other,
    }
}
