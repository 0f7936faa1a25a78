//! Replaces the bind mounts of a project's paths with what was decided for them.

use std::path::{Path, PathBuf};

use shoal_api::types::{
    BindOptions, ConfigReference, ContainerSpec, FileTarget, ImageOptions, Mount, MountType, SecretReference,
    ServiceSpec, StringMap, VolumeOptions,
};
use shoal_compose::STACK_LABEL;
use shoal_syntax::label::FILL_FROM;

use crate::copies::{CopyVolume, TOP};
use crate::directory::{Directory, normalize};
use crate::facts::{Found, Input};
use crate::held_binds::HeldBinds;
use crate::homes::can_run_on_client_node;
use crate::path_kinds::{is_socket_or_device, is_system_path, may_hold_data};
use crate::paths::{Decisions, Storage, has_state};
use crate::sent_label::{SentPath, SentPaths};
use crate::spec::{binds, container_mut, has_home, is_bind, is_spread, source_path, targets};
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
    /// The node that has those that are bind mounts.
    pub(crate) node: Option<String>,
    pub(crate) immutable: SentPaths,
}

impl Mounter<'_> {
    /// Rewrites the bind mounts that `is_chosen` accepts.
    pub(crate) fn rewrite(&self, spec: &mut ServiceSpec, is_chosen: &dyn Fn(&Mount) -> bool) -> Mounted {
        let nested = if is_spread(spec) {
            Vec::new()
        } else {
            self.nested_state(spec, is_chosen)
        };
        let container = container_mut(spec);
        let mut mounted = Mounted::default();
        for mount in std::mem::take(&mut container.mounts) {
            match self
                .uses
                .path_of(&mount)
                .filter(|_| is_bind(&mount) && is_chosen(&mount))
            {
                Some(path) => self.add(container, mount, path, &mut mounted),
                None => container.mounts.push(mount),
            }
        }
        for (path, mount) in nested {
            self.add(container, mount, path, &mut mounted);
        }
        mounted
    }

    fn add(&self, container: &mut ContainerSpec, bind: Mount, path: &Path, mounted: &mut Mounted) {
        match self.decisions.get(path) {
            Some(Storage::Bind { source, node, .. }) => {
                mounted.node = mounted.node.take().or(node.clone());
                container.mounts.push(Mount {
                    source: source.clone(),
                    ..bind
                });
            }
            Some(Storage::Copy(volume)) => container.mounts.push(self.volume_mount(volume, path, &bind)),
            Some(Storage::Immutable { .. }) => {
                mounted.immutable.insert(bind.target.clone(), self.sent_path(path));
                match self.transfers.inline_files.get(path) {
                    Some(file) => refer_to_file(container, file, &bind.target),
                    None => container.mounts.push(self.image_mount(path, bind.target)),
                }
            }
            None => container.mounts.push(bind),
        }
    }

    fn sent_path(&self, path: &Path) -> SentPath {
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
        // The deployed services keep their image, because another would replace their tasks.
        let image = self
            .images
            .fills
            .get(&volume.name)
            .or(volume.fill_image(self.input.swarm));
        labels.extend(image.map(|image| (FILL_FROM.to_owned(), image.clone())));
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

    /// Returns mounts of the paths that are below a mounted directory but live apart from it. Without them, a service
    /// that backs up `./data` would not see what a database writes to `./data/db`.
    fn nested_state(&self, spec: &ServiceSpec, is_chosen: &dyn Fn(&Mount) -> bool) -> Vec<(&PathBuf, Mount)> {
        let mut taken = targets(spec);
        let mut nested = Vec::new();
        for mount in binds(spec).filter(|mount| is_chosen(mount)) {
            let Some((source, outer)) = self.uses.path_of(mount).and_then(|it| self.decisions.get_key_value(it)) else {
                continue;
            };
            let target = normalize(Path::new(&mount.target));
            for (path, inner) in self
                .decisions
                .iter()
                .filter(|(path, inner)| has_state(path, inner, self.uses))
            {
                let Ok(below) = path.strip_prefix(source) else { continue };
                let place = target.join(below);
                let is_covered = taken
                    .iter()
                    .any(|it| *it != target && it.starts_with(&target) && place.starts_with(it));
                if !shows(outer, inner) && !is_covered {
                    nested.push((
                        path,
                        Mount {
                            target: place.display().to_string(),
                            ..mount.clone()
                        },
                    ));
                    taken.push(place);
                }
            }
        }
        nested
    }

    /// Lets a node create a missing source only if that node is the service's home, and the path has never held data.
    pub(crate) fn allow_creation(&self, spec: &mut ServiceSpec, held: &HeldBinds) {
        let Input { swarm, disk, .. } = self.input;
        let deployed = swarm.deployed(&spec.name);
        let has_home = has_home(spec);
        let runs_here = can_run_on_client_node(spec, swarm);
        set_creation(spec, &|mount, is_requested| {
            // A change of the option would replace the tasks.
            if let Some(known) = deployed
                .into_iter()
                .flat_map(binds)
                .find(|known| known.source == mount.source)
            {
                return has_home
                    && known
                        .bind_options
                        .as_ref()
                        .is_some_and(|options| options.create_mountpoint);
            }
            let path = source_path(mount);
            if !is_requested || !has_home || is_system_path(&path) || is_socket_or_device(&path, disk) {
                return false;
            }
            let is_source = |it: &Storage| matches!(it, Storage::Bind { source, .. } if *source == mount.source);
            let is_of_project = self.decisions.values().any(is_source);
            if !may_hold_data(&path, disk) && !is_of_project {
                return true;
            }
            let had_data = held
                .iter()
                .any(|bind| bind.node.is_some() && bind.path.starts_with(&path));
            let exists = runs_here && disk.find(&path) != Found::Nothing;
            let is_wanted_empty = self.input.intent.uses_checkout && runs_here;
            !exists && (!had_data || is_wanted_empty)
        });
    }
}

/// Returns whether a mount of a directory in `outer` also shows a path below it that lives in `inner`.
fn shows(outer: &Storage, inner: &Storage) -> bool {
    match (outer, inner) {
        (Storage::Bind { source, .. }, Storage::Bind { source: inner, .. }) => {
            normalize(Path::new(inner)).starts_with(normalize(Path::new(source)))
        }
        (Storage::Copy(outer), Storage::Copy(inner)) => outer == inner,
        (_, Storage::Immutable { .. }) => true,
        (_, Storage::Bind { .. } | Storage::Copy(_)) => false,
    }
}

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

/// Sets whether nodes create each missing bind source. `creates` also gets what the file asks for.
pub(crate) fn set_creation(spec: &mut ServiceSpec, creates: &dyn Fn(&Mount, bool) -> bool) {
    let mounts = spec
        .task_template
        .container_spec
        .iter_mut()
        .flat_map(|container| &mut container.mounts);
    for mount in mounts.filter(|mount| is_bind(mount)) {
        let mut options = mount.bind_options.take().unwrap_or_default();
        options.create_mountpoint = creates(mount, options.create_mountpoint);
        mount.bind_options = (options != BindOptions::default()).then_some(options);
    }
}
