//! Adopts the containers and moves that an earlier daemon left, and removes leftovers. It runs once, before any request
//! and before the keeper's events are handled.
//!
//! A container whose files cannot be parsed is left untouched, and registered as unreadable. The exception is a new
//! `--rm` container, whose files are not synced: if a power failure tore them, the container is removed.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_runtime::client::Keeper;
use shoal_runtime::state::ContainerState;
use shoal_volume::Volumes;

use crate::base::Base;
use crate::build_steps::BuildSteps;
use crate::containers::Containers;
use crate::docker_files::write_metadata;
use crate::keeper::state_of;
use crate::memory_files::unmount_files;
use crate::moves::{Moves, move_of};
use crate::pause::Freezer;
use crate::record::{RECORD_FILE, Roots};
use crate::rootfs::{ASIDE_SUFFIX, RootFilesystems};
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::subsystems::Subsystems;
use crate::volumes::Mounts;
use crate::{ContainerError, ContainerRecord, ExitInfo, Owner, RunState};

#[derive(Debug)]
pub(crate) struct Adoption {
    containers: Arc<Containers>,
    roots: Roots,
    keeper: Keeper,
    volumes: Volumes,
    rootfs: Arc<RootFilesystems>,
    mounts: Arc<Mounts>,
    freezer: Arc<Freezer>,
    build_steps: Arc<BuildSteps>,
    moves: Arc<Moves>,
}

impl Adoption {
    pub(crate) fn new(base: &Base, subsystems: &Subsystems, moves: Arc<Moves>) -> Self {
        Self {
            containers: base.containers.clone(),
            roots: base.roots.clone(),
            keeper: base.keeper.clone(),
            volumes: base.volumes.clone(),
            rootfs: base.rootfs.clone(),
            mounts: subsystems.mounts.clone(),
            freezer: subsystems.freezer.clone(),
            build_steps: subsystems.build_steps.clone(),
            moves,
        }
    }

    /// Fills the container table from the container directories and the keeper's list.
    pub(crate) fn load(&self) -> Result<(), ContainerError> {
        let mut keeper_states: HashMap<String, ContainerState> = self
            .keeper
            .list()?
            .into_iter()
            .map(|state| (state.id.as_str().to_owned(), state))
            .collect();
        // The keeper also runs managed plugins and build steps, which are not in the container table.
        keeper_states.retain(|_, state| state.id.plugin().is_none());
        self.build_steps.remove_build_steps(&mut keeper_states)?;
        // The directories of moves are among those of the containers.
        let mut ids = names_in(&self.roots.parents())?;
        let moves: Vec<_> = ids.iter().filter_map(|name| move_of(name)).collect();
        ids.retain(|name| move_of(name).is_none());
        ids.extend(keeper_states.keys().cloned());
        for id in ids {
            self.load_container(&id, keeper_states.remove(&id))?;
        }
        self.moves.load_moves(moves)?;
        self.mounts.adopt_volumes()
    }

    /// Adopts one container, removes what is left of it, or registers it as unreadable. `live` is its state in the
    /// keeper, if the keeper knows it.
    fn load_container(&self, id: &str, live: Option<ContainerState>) -> Result<(), ContainerError> {
        let dir = self.roots.dir(id);
        let is_abandoned = live.is_none() && (id.ends_with(ASIDE_SUFFIX) || dir.is_torn());
        if is_abandoned {
            self.remove_leftover(id);
            return Ok(());
        }
        let (record, exit) = match dir.load() {
            Ok(Some(loaded)) => loaded,
            Ok(None) if live.is_none() && dir.is_leftover() => {
                self.remove_leftover(id);
                return Ok(());
            }
            Ok(None) => return self.add_unreadable(id, live, RECORD_FILE, "the file is missing".to_owned()),
            Err(error) => return self.add_unreadable(id, live, RECORD_FILE, error.to_string()),
        };
        if record.id != id {
            return self.add_unreadable(id, live, RECORD_FILE, format!("it describes container {}", record.id));
        }
        match StoredSpec::load(&dir.file(SPEC_FILE)) {
            Ok(stored) => self.adopt(record, stored, exit.as_ref(), live),
            Err(error) => self.add_unreadable(id, live, SPEC_FILE, error.to_string()),
        }
    }

    /// Registers a container whose `file` cannot be used.
    fn add_unreadable(
        &self,
        id: &str,
        live: Option<ContainerState>,
        file: &str,
        reason: String,
    ) -> Result<(), ContainerError> {
        let state = state_of(live, None);
        if state.is_finished() {
            self.mounts.release_mounts(id);
        } else {
            // Without its record, the container may be using any volume.
            self.volumes.hold_all_mounted(id)?;
        }
        let dir = self.roots.dir(id);
        self.containers.unreadable().add(id, &dir, file, reason, state);
        Ok(())
    }

    fn remove_leftover(&self, id: &str) {
        if let Err(error) = self.rootfs.delete_files(id) {
            tracing::warn!(error = shoal_fs::chain(&error), "failed to finish removing a container");
        }
    }

    /// Adds a readable container to the table. `live` is its state in the keeper, if the keeper knows it.
    fn adopt(
        &self,
        mut record: ContainerRecord,
        mut stored: Option<StoredSpec>,
        saved_exit: Option<&ExitInfo>,
        live: Option<ContainerState>,
    ) -> Result<(), ContainerError> {
        let id = record.id.clone();
        let paused = live.as_ref().is_some_and(|live| live.paused);
        let dir = self.roots.dir(&id);
        // A start syncs only the spec, so after a power failure the record may still say that it never happened.
        let was_started = stored.as_ref().is_some_and(|stored| stored.should_run);
        let state = match (state_of(live, saved_exit), record.owner) {
            // The keeper does not know the container because it never had a process, which PID 0 stands for.
            (RunState::Lost, Owner::User { prepared: false }) if !was_started => RunState::Created { pid: 0 },
            (RunState::Lost, Owner::User { .. }) => RunState::Exited(ExitInfo::unobserved(
                "the host restarted while the container was running",
            )),
            (state, _) => state,
        };
        if let (RunState::Exited(exit), None) = (&state, saved_exit) {
            self.containers.save_exit(&id, exit);
        }
        if state.is_finished() {
            unmount_files(&dir.memory_files())?;
        }
        if let Some(stored) = &mut stored {
            // A rename writes the record first, so the spec has the old name if a crash interrupted it.
            stored.spec.name.clone_from(&record.name);
            // An update writes the spec first, so the record has the old limits if a crash interrupted it.
            record.resources.clone_from(&stored.spec.resources);
        }
        write_metadata(&dir, &record);
        // Only a container with mounts is frozen for a snapshot.
        if state.is_running() && !record.mounts.is_empty() {
            self.freezer.end_inherited_freeze(&id)?;
        }
        self.containers.insert(record, state, stored);
        self.containers.adopt_pause(&id, paused);
        self.freezer.end_temporary_pause(&id)
    }
}

fn names_in(directories: &[PathBuf]) -> Result<BTreeSet<String>, ContainerError> {
    let mut names = BTreeSet::new();
    for directory in directories {
        let entries = fs::read_dir(directory).map_err(|error| ContainerError::file("list", directory, error))?;
        names.extend(
            entries
                .flatten()
                .filter_map(|entry| entry.file_name().into_string().ok()),
        );
    }
    Ok(names)
}
