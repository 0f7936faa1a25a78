//! Replaces the bind mounts of a project's paths with what was decided for them.
//!
//! A path stays a bind mount, becomes a part of a volume, or is sent with the release as an image, a config or a
//! secret. This module also decides whether a node may create the missing source of a bind mount.
//!
//! [`crate::paths`] makes the decisions. *Nested data* is a path that is stored apart from a mounted directory above
//! it, and *held* binds are those in which earlier releases have left data.

use std::path::{Path, PathBuf};

use shoal_api::types::{
    BindOptions, ConfigReference, ContainerSpec, FileTarget, ImageOptions, Mount, MountType, SecretReference,
    ServiceSpec, StringMap, VolumeOptions,
};
use shoal_compose::STACK_LABEL;
use shoal_syntax::label::FILL_FROM;

use crate::copies::{CopyVolume, TOP};
use crate::directory::{Directory, normalize};
use crate::disk::Found;
use crate::facts::Input;
use crate::held_binds::HeldBinds;
use crate::homes::can_run_on_client_node;
use crate::host_paths;
use crate::path_kinds::{is_socket_or_device, is_system_path, may_hold_data};
use crate::paths::{Decisions, Storage, has_state};
use crate::sent_label::{SentPath, SentPaths};
use crate::spec::{
    binds, container_mut, creates_source, has_home, is_bind, is_spread, source_path, target_path, targets,
};
use crate::transfers::{Images, InlineFile, Transfers};
use crate::uses::Uses;

/// Rewrites the mounts of one release's services.
pub(crate) struct Mounter<'a> {
    pub(crate) input: Input<'a>,
    pub(crate) uses: &'a Uses<'a>,
    pub(crate) decisions: &'a Decisions,
    pub(crate) transfers: &'a Transfers,
    pub(crate) images: &'a Images,
}

/// What became of a service's paths.
#[derive(Debug, Default)]
pub(crate) struct Mounted {
    /// The node that has the paths that stay bind mounts.
    pub(crate) node: Option<String>,
    /// The paths that are sent with the release.
    pub(crate) immutable: SentPaths,
}

impl Mounter<'_> {
    /// Rewrites the bind mounts that `is_chosen` accepts.
    pub(crate) fn rewrite(&self, spec: &mut ServiceSpec, is_chosen: &dyn Fn(&Mount) -> bool) -> Mounted {
        // Nested data is on one node, so a service that is spread over several nodes does not get it.
        let nested = if is_spread(spec) {
            Vec::new()
        } else {
            self.nested_data_mounts(spec, is_chosen)
        };
        let container = container_mut(spec);
        let mut mounted = Mounted::default();
        for mount in std::mem::take(&mut container.mounts) {
            let is_rewritten = is_bind(&mount) && is_chosen(&mount);
            match self.uses.path_of(&mount) {
                Some(path) if is_rewritten => self.add_replacement(container, mount, path, &mut mounted),
                Some(_) | None => container.mounts.push(mount),
            }
        }
        for (path, mount) in nested {
            self.add_replacement(container, mount, path, &mut mounted);
        }
        mounted
    }

    /// Gives the container the mount, config or secret that takes the place of a bind mount of the project's `path`.
    fn add_replacement(&self, container: &mut ContainerSpec, bind: Mount, path: &Path, mounted: &mut Mounted) {
        match self.decisions.get(path) {
            Some(Storage::Bind { source, node, .. }) => {
                if mounted.node.is_none() {
                    mounted.node.clone_from(node);
                }
                container.mounts.push(Mount {
                    source: source.clone(),
                    ..bind
                });
            }
            Some(Storage::Copy(volume)) => container.mounts.push(self.volume_mount(volume, path, &bind)),
            Some(Storage::Immutable { .. }) => {
                mounted.immutable.insert(bind.target.clone(), self.sent_path(&bind));
                match self.transfers.inline_files.get(path) {
                    Some(file) => refer_to_file(container, file, &bind.target),
                    None => container.mounts.push(self.image_mount(path, bind.target)),
                }
            }
            None => container.mounts.push(bind),
        }
    }

    /// Records the path as the Compose files spell it, so that a later command follows a symlink to its new target.
    fn sent_path(&self, bind: &Mount) -> SentPath {
        let path = &source_path(bind);
        let relative = Directory::of(self.input.stack).relative(path);
        SentPath::new(self.input, &relative, self.input.disk.fingerprint(path))
    }

    fn image_mount(&self, path: &Path, target: String) -> Mount {
        Mount {
            kind: Some(MountType::Image),
            source: self.images.trees.get(path).cloned().unwrap_or_default(),
            target,
            read_only: true,
            image_options: Some(ImageOptions {
                subpath: TOP.to_owned(),
            }),
            ..Mount::default()
        }
    }

    fn volume_mount(&self, volume: &CopyVolume, path: &Path, bind: &Mount) -> Mount {
        let mut labels = StringMap::from([(STACK_LABEL.to_owned(), self.input.stack.name.clone())]);
        // The label names the image from which a node fills the volume. Unless this release needs a new fill, it keeps
        // the deployed services' image, because another one would replace their tasks.
        let new_image = self.images.fills.get(&volume.name);
        let image = new_image.or(volume.fill_image(self.input.swarm));
        if let Some(image) = image {
            labels.insert(FILL_FROM.to_owned(), image.clone());
        }
        Mount {
            kind: Some(MountType::Volume),
            source: volume.name.clone(),
            target: bind.target.clone(),
            read_only: bind.read_only,
            volume_options: Some(VolumeOptions {
                no_copy: true,
                labels,
                subpath: volume.key(path),
                driver_config: None,
            }),
            ..Mount::default()
        }
    }

    /// Returns extra mounts for the paths that are below a mounted directory but are stored apart from it, each with
    /// its project path. Without them, a service that backs up `./data` would not see what a database writes to
    /// `./data/db`.
    fn nested_data_mounts(&self, spec: &ServiceSpec, is_chosen: &dyn Fn(&Mount) -> bool) -> Vec<(&PathBuf, Mount)> {
        let mut taken_targets = targets(spec);
        let mut nested = Vec::new();
        for outer_mount in binds(spec).filter(|mount| is_chosen(mount)) {
            let Some(outer_path) = self.uses.path_of(outer_mount) else {
                continue;
            };
            let Some(outer_storage) = self.decisions.get(outer_path) else {
                continue;
            };
            let outer_target = target_path(outer_mount);
            for (path, storage) in self.decisions {
                let Ok(below) = path.strip_prefix(outer_path) else {
                    continue;
                };
                if !has_state(path, storage, self.uses) || mount_includes(outer_storage, storage) {
                    continue;
                }
                let target = outer_target.join(below);
                // The path is skipped if the service already has a more specific mount at or above its target.
                if !has_mount_between(&outer_target, &target, &taken_targets) {
                    let mount = Mount {
                        target: target.display().to_string(),
                        ..outer_mount.clone()
                    };
                    nested.push((path, mount));
                    taken_targets.push(target);
                }
            }
        }
        nested
    }

    /// Lets a node create the missing source of a bind mount only if the path has never held data, and the service has
    /// a *home*: one node on which the managers keep it.
    pub(crate) fn allow_creation(&self, spec: &mut ServiceSpec, held: &HeldBinds) {
        let swarm = self.input.swarm;
        let deployed = swarm.deployed(&spec.name);
        let has_home = has_home(spec);
        let runs_on_client_node = can_run_on_client_node(spec, swarm);
        let existing = host_paths::on_all_allowed_nodes(self.input, spec);
        set_creation(spec, &|mount| {
            if !has_home {
                return false;
            }
            let mut deployed_binds = deployed.into_iter().flat_map(binds);
            match deployed_binds.find(|bind| bind.source == mount.source) {
                // A deployed mount keeps its option, because changing it would replace the tasks.
                Some(deployed_bind) => creates_source(deployed_bind),
                None if existing.contains(&source_path(mount)) => false,
                None => creates_source(mount) && self.may_create(mount, held, runs_on_client_node),
            }
        });
    }

    /// Returns whether an empty directory at the source of a new bind mount would hide no data.
    fn may_create(&self, mount: &Mount, held: &HeldBinds, runs_on_client_node: bool) -> bool {
        let disk = self.input.disk;
        let path = source_path(mount);
        if is_system_path(&path) || is_socket_or_device(&path, disk) {
            return false;
        }
        let is_of_project = self
            .decisions
            .values()
            .any(|storage| matches!(storage, Storage::Bind { source, .. } if *source == mount.source));
        if !may_hold_data(&path, disk) && !is_of_project {
            return true;
        }
        // If the path exists now, it must not be replaced by an empty directory should it vanish later.
        let exists = runs_on_client_node && disk.find(&path) != Found::Nothing;
        if exists {
            return false;
        }
        let had_data = held
            .iter()
            .any(|bind| bind.node.is_some() && bind.path.starts_with(&path));
        // With `--use-checkout`, the user asks to start without the earlier data.
        let is_wanted_empty = self.input.intent.uses_checkout && runs_on_client_node;
        !had_data || is_wanted_empty
    }
}

/// Returns whether one of the `mount_targets` is below `outer`, and at or above `inner`.
fn has_mount_between(outer: &Path, inner: &Path, mount_targets: &[PathBuf]) -> bool {
    mount_targets.iter().any(|target| {
        let is_below_outer = target.as_path() != outer && target.starts_with(outer);
        is_below_outer && inner.starts_with(target)
    })
}

/// Returns whether mounting a directory is enough to see a path below it. `outer` is the directory's storage, and
/// `inner` is the path's.
fn mount_includes(outer: &Storage, inner: &Storage) -> bool {
    match (outer, inner) {
        (Storage::Bind { source, .. }, Storage::Bind { source: inner, .. }) => {
            normalize(Path::new(inner)).starts_with(normalize(Path::new(source)))
        }
        (Storage::Copy(outer), Storage::Copy(inner)) => outer == inner,
        (_, Storage::Immutable { .. }) => true,
        (_, Storage::Bind { .. } | Storage::Copy(_)) => false,
    }
}

/// Gives the container a small file at `target`, as a secret or a config.
fn refer_to_file(container: &mut ContainerSpec, file: &InlineFile, target: &str) {
    let target = Some(FileTarget {
        name: normalize(Path::new(target)).display().to_string(),
        uid: file.info.uid.to_string(),
        gid: file.info.gid.to_string(),
        mode: file.info.mode & 0o777,
    });
    let name = file.name.clone();
    if file.is_secret() {
        container.secrets.push(SecretReference {
            file: target,
            secret_name: name,
            ..SecretReference::default()
        });
    } else {
        container.configs.push(ConfigReference {
            file: target,
            config_name: name,
            ..ConfigReference::default()
        });
    }
}

/// Sets for each bind mount whether a node creates its source if that is missing.
pub(crate) fn set_creation(spec: &mut ServiceSpec, creates: &dyn Fn(&Mount) -> bool) {
    let mounts = spec
        .task_template
        .container_spec
        .iter_mut()
        .flat_map(|container| &mut container.mounts);
    for mount in mounts.filter(|mount| is_bind(mount)) {
        let create_mountpoint = creates(mount);
        let options = BindOptions {
            create_mountpoint,
            ..mount.bind_options.take().unwrap_or_default()
        };
        if options != BindOptions::default() {
            mount.bind_options = Some(options);
        }
    }
}
