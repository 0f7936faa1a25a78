//! Replaces the bind mounts of a project's paths with what was decided for them, and says what that is.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use shoal_api::types::{
    BindOptions, ConfigReference, ContainerSpec, FileTarget, ImageOptions, Mount, MountType, ReleaseRequest,
    SecretReference, SecretSpec, ServiceSpec, StringMap, VolumeOptions,
};
use shoal_collections::{SortedMap, SortedSet};
use shoal_compose::STACK_LABEL;
use shoal_syntax::label::FILL_FROM;

use super::directory::{Directory, binds, normalize, targets};
use super::homes::{has_home, is_spread, may_run_here};
use super::host_paths::{is_socket_or_device, is_system_path, may_hold_data};
use super::paths::{BindReason, Decision, Decisions, Storage};
use super::site::Site;
use super::tree::{Layout, TOP, Tree};
use crate::error::Error;
use crate::input;
use crate::limits::{
    INLINE_FILE_BYTES_MAX, INLINE_FILES_BYTES_MAX, INLINE_FILES_MAX, SECRET_OR_CONFIG_NAME_LENGTH_MAX,
};
use crate::output::console::note;
use crate::transport::Client;

/// Collects what the services of one release need, so that a shared path is read once.
pub(super) struct Sender<'a> {
    client: &'a Client,
    directory: &'a Directory,
    site: &'a Site,
    decisions: &'a Decisions,
    is_dry_run: bool,
    /// The files that travel in the request.
    inline: SortedMap<&'a Path, Metadata>,
    /// By the root of their files.
    images: SortedMap<&'a Path, String>,
    used: SortedSet<&'a Path>,
}

impl<'a> Sender<'a> {
    /// Also creates the missing directories, before a read-only directory above one is read.
    pub(super) fn new(
        client: &'a Client,
        directory: &'a Directory,
        site: &'a Site,
        decisions: &'a Decisions,
        is_dry_run: bool,
    ) -> Self {
        let mut inline = SortedMap::new();
        let mut bytes = 0;
        for (path, decision) in decisions {
            let found = fs::metadata(path);
            match (&decision.storage, found) {
                // If the user may not create it, the node does.
                (Storage::Bind { reason: BindReason::Here, .. }, Err(_)) if !is_dry_run => {
                    drop(fs::create_dir_all(path))
                }
                (Storage::Copy { .. }, Ok(file))
                    if fits_in_config(&file)
                        && bytes + file.len() <= INLINE_FILES_BYTES_MAX
                        && inline.len() < INLINE_FILES_MAX
                        && directory.copy_name(path, decision.is_writable).len()
                            <= SECRET_OR_CONFIG_NAME_LENGTH_MAX =>
                {
                    bytes += file.len();
                    inline.insert(path.as_path(), file);
                }
                _ => {}
            }
        }
        Self {
            client,
            directory,
            site,
            decisions,
            is_dry_run,
            inline,
            images: SortedMap::new(),
            used: SortedSet::new(),
        }
    }

    /// Rewrites a service's mounts. Returns the node that has its binds of the project's paths, if that is known.
    pub(super) async fn mount(&mut self, spec: &mut ServiceSpec) -> Result<Option<String>, Error> {
        let nested = if is_spread(spec) { Vec::new() } else { nested_state(spec, self.decisions) };
        let container = spec.task_template.container_spec.get_or_insert_default();
        let mut paths_on = None;
        for mut mount in std::mem::take(&mut container.mounts).into_iter().chain(nested) {
            let source = normalize(Path::new(&mount.source));
            let decided = if is_bind(&mount) { self.decisions.get_key_value(&source) } else { None };
            let Some((path, decision)) = decided else {
                container.mounts.push(mount);
                continue;
            };
            self.used.insert(path);
            let plain = Mount { target: mount.target.clone(), read_only: mount.read_only, ..Mount::default() };
            match &decision.storage {
                Storage::Bind { source, node, .. } => {
                    mount.source.clone_from(source);
                    paths_on = paths_on.or(node.clone());
                }
                Storage::Copy { left_out } => {
                    if let Some(file) = self.inline.get(path.as_path()) {
                        refer(container, self.directory.copy_name(path, decision.is_writable), &mount.target, file);
                        continue;
                    }
                    let source = self.image(path, left_out, Layout { top: TOP, keeps_times: false }).await?;
                    let image_options = Some(ImageOptions { subpath: TOP.to_owned() });
                    mount = Mount { kind: Some(MountType::Image), source, read_only: true, image_options, ..plain };
                }
                Storage::Volume { name, root, is_file, fills } => {
                    let mut image = self.site.held.volumes.get(name).cloned().flatten();
                    if *fills {
                        let layout = Layout { top: if *is_file { TOP } else { "." }, keeps_times: true };
                        image = Some(self.image(root, &[], layout).await?);
                    }
                    let mut labels = self.stack_labels();
                    labels.extend(image.map(|image| (FILL_FROM.to_owned(), image)));
                    let inner = if *is_file { Path::new(TOP) } else { path.strip_prefix(root).unwrap_or(path) };
                    let subpath = inner.display().to_string();
                    let volume_options = Some(VolumeOptions { no_copy: true, labels, subpath, driver_config: None });
                    mount = Mount { kind: Some(MountType::Volume), source: name.clone(), volume_options, ..plain };
                }
            }
            container.mounts.push(mount);
        }
        Ok(paths_on)
    }

    async fn image(&mut self, root: &'a Path, left_out: &[PathBuf], layout: Layout) -> Result<String, Error> {
        if let Some(image) = self.images.get(root) {
            return Ok(image.clone());
        }
        let changed = |obstacle| {
            Error::usage(format!("{} can no longer be sent: {obstacle}", root.display()), "run the command again")
        };
        let tree = Tree::scan(self.directory, root, left_out).map_err(changed)?;
        let image = tree.send(self.client, &self.directory.stack, layout, self.is_dry_run).await?;
        self.images.insert(root, image.clone());
        Ok(image)
    }

    fn stack_labels(&self) -> StringMap {
        StringMap::from([(STACK_LABEL.to_owned(), self.directory.stack.clone())])
    }

    /// Adds the small files to the request, and prints a line for each path.
    pub(super) fn finish(self, request: &mut ReleaseRequest, quiet: bool) -> Result<(), Error> {
        for (path, decision) in self.decisions.iter().filter(|(path, _)| self.used.contains(path.as_path())) {
            if let Some(file) = self.inline.get(path.as_path()) {
                let list = if is_private(file) { &mut request.secrets } else { &mut request.configs };
                list.push(SecretSpec {
                    name: self.directory.copy_name(path, decision.is_writable),
                    labels: self.stack_labels(),
                    data: input::read(path, INLINE_FILE_BYTES_MAX)?.into(),
                    ..SecretSpec::default()
                });
            }
            if !quiet {
                note(&format!("{} {}", self.directory.relative(path).display(), self.describe(path, decision)));
            }
        }
        Ok(())
    }

    fn describe(&self, path: &Path, decision: &Decision) -> String {
        match &decision.storage {
            Storage::Copy { .. } if decision.is_writable => {
                "is sent with the release and is read-only, although it is mounted without :ro".to_owned()
            }
            Storage::Copy { left_out } if !left_out.is_empty() => {
                "is sent with the release, without the writable paths in it".to_owned()
            }
            Storage::Copy { .. } if !path.exists() => "does not exist, so an empty directory is mounted".to_owned(),
            Storage::Copy { .. } => "is sent with the release".to_owned(),
            Storage::Bind { source, node, reason } => {
                let node = node.as_ref().map_or("its node", |id| self.site.hostname(id));
                match reason {
                    BindReason::Here => format!("stays on {node}, at {source}"),
                    BindReason::Kept => {
                        format!("stays on {node}, at {source}, as in the earlier release; the path here is not used")
                    }
                    BindReason::Unsendable(obstacle) => format!("stays on {node} and is not sent: {obstacle}"),
                }
            }
            Storage::Volume { name, .. } if self.site.held.volumes.contains_key(name) => {
                format!("stays in the volume {name}, as in the earlier release; changes here are not sent")
            }
            Storage::Volume { name, .. } => {
                format!("is copied once into the volume {name}; later changes here are not sent")
            }
        }
    }
}

fn is_bind(mount: &Mount) -> bool {
    mount.kind == Some(MountType::Bind)
}

/// A config cannot be empty, and has only permission bits.
fn fits_in_config(file: &Metadata) -> bool {
    file.is_file() && (1..=INLINE_FILE_BYTES_MAX).contains(&file.len()) && file.mode() & 0o7000 == 0
}

/// The API shows a config's content, so a file that others may not read is a secret.
fn is_private(file: &Metadata) -> bool {
    file.mode() & 0o004 == 0
}

fn refer(container: &mut ContainerSpec, name: String, target: &str, file: &Metadata) {
    let target = Some(FileTarget {
        name: normalize(Path::new(target)).display().to_string(),
        uid: file.uid().to_string(),
        gid: file.gid().to_string(),
        mode: file.mode() & 0o777,
    });
    if is_private(file) {
        container.secrets.push(SecretReference { file: target, secret_name: name, ..SecretReference::default() });
    } else {
        container.configs.push(ConfigReference { file: target, config_name: name, ..ConfigReference::default() });
    }
}

/// Returns mounts of the writable paths that are below a mounted directory but are stored apart from it. Without them, a
/// service that backs up `./data` would not see what a database writes to `./data/db`.
fn nested_state(spec: &ServiceSpec, decisions: &Decisions) -> Vec<Mount> {
    let mut taken = targets(spec);
    let mut nested = Vec::new();
    for mount in binds(spec) {
        let source = normalize(Path::new(&mount.source));
        let Some(outer) = decisions.get(&source) else { continue };
        let target = normalize(Path::new(&mount.target));
        for (path, inner) in decisions.iter().filter(|(_, inner)| inner.is_writable) {
            let Ok(below) = path.strip_prefix(&source) else { continue };
            let is_visible = match (&outer.storage, &inner.storage) {
                (_, Storage::Copy { .. }) | (Storage::Bind { .. }, Storage::Bind { .. }) => true,
                (Storage::Volume { name, .. }, Storage::Volume { name: other, .. }) => name == other,
                (_, Storage::Bind { .. } | Storage::Volume { .. }) => false,
            };
            let place = target.join(below);
            let is_covered = taken.iter().any(|it| *it != target && it.starts_with(&target) && place.starts_with(it));
            if !is_visible && !is_covered {
                let source = path.display().to_string();
                nested.push(Mount { source, target: place.display().to_string(), ..mount.clone() });
                taken.push(place);
            }
        }
    }
    nested
}

/// Lets a node create a missing source only if that node is the service's home, and the path has never held data.
pub(super) fn set_creation(spec: &mut ServiceSpec, site: &Site, decisions: &Decisions) {
    let known = site.specs.get(&spec.name);
    let has_home = has_home(spec);
    let is_local = may_run_here(spec, site);
    update_creation(spec, &|mount, is_requested| {
        // A change of the option would replace the tasks.
        if let Some(known) = known.into_iter().flat_map(binds).find(|known| known.source == mount.source) {
            return has_home && known.bind_options.as_ref().is_some_and(|options| options.create_mountpoint);
        }
        let path = normalize(Path::new(&mount.source));
        if !is_requested || !has_home || is_system_path(&path) || is_socket_or_device(&path) {
            return false;
        }
        let is_source = |it: &Decision| matches!(&it.storage, Storage::Bind { source, .. } if *source == mount.source);
        if !may_hold_data(&path) && !decisions.values().any(is_source) {
            return true;
        }
        let has_held_data = site.held.binds.iter().any(|bind| bind.node.is_some() && bind.path.starts_with(&path));
        let exists = is_local && path.exists();
        !has_held_data && !exists
    });
}

/// Without a home, each node would create its own empty directory.
pub(super) fn create_nothing(spec: &mut ServiceSpec) {
    update_creation(spec, &|_, _| false);
}

fn update_creation(spec: &mut ServiceSpec, creates: &dyn Fn(&Mount, bool) -> bool) {
    let mounts = spec.task_template.container_spec.iter_mut().flat_map(|container| &mut container.mounts);
    for mount in mounts.filter(|mount| is_bind(mount)) {
        let mut options = mount.bind_options.take().unwrap_or_default();
        options.create_mountpoint = creates(mount, options.create_mountpoint);
        mount.bind_options = (options != BindOptions::default()).then_some(options);
    }
}
