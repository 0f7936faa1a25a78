//! Writes a plan into a release request: the services' mounts, labels and life cycle.
//!
//! A service is either *defined*, which gives it the files' definition, or *refreshed*, which keeps its deployed
//! definition and only sends it the checkout's edits.

use std::collections::BTreeSet;
use std::path::PathBuf;

use shoal_api::types::{FileEdit, Mount, MountType, ReleaseRequest, ReleaseService, ServiceSpec};
use shoal_compose::{STACK_LABEL, StackService};
use shoal_syntax::label::STOPPED;

use super::Plan;
use crate::copies::CopyVolume;
use crate::homes::{self, BoundPaths};
use crate::intent::Meaning;
use crate::life_cycle::{self, ContainerIdentity};
use crate::mounts::Mounter;
use crate::sent_paths::{self, Refreshed};
use crate::spec::{mounts, volume_label};
use crate::transfers::Images;
use crate::{anonymous, secret_files, sent_label};

impl Plan<'_> {
    /// Adapts the request, which has the selected services with their images and variables. It adds the deployed
    /// services that only get edits. Returns notes for the user.
    pub fn adapt(&self, request: &mut ReleaseRequest, images: &Images) -> Vec<String> {
        let input = self.input;
        let mounter = Mounter {
            input,
            uses: &self.uses,
            decisions: &self.decisions,
            transfers: &self.transfers,
            images,
        };
        let mut notes = self.warn_of_unshared_writes();
        notes.extend_from_slice(&self.hidden_data);
        self.adapt_selected(request, &mounter, &mut notes);
        notes.extend(life_cycle::restart_dependents(request, input));
        notes.extend(life_cycle::skip_unhealthy_dependencies(request, input));
        self.add_refreshed(request, &mounter, &mut notes);
        for service in &request.services {
            if let Some(warning) = life_cycle::warn_of_move(&service.spec, input.swarm) {
                notes.push(warning);
            }
        }
        notes
    }

    /// Completes the services that the request already has, and lists the external volumes that they mount.
    fn adapt_selected(&self, request: &mut ReleaseRequest, mounter: &Mounter<'_>, notes: &mut Vec<String>) {
        let input = self.input;
        let mut external_volumes = BTreeSet::new();
        for service in &mut request.services {
            let mut in_files = input.stack.services.iter();
            let Some(written) = in_files.find(|written| written.spec.name == service.spec.name) else {
                continue;
            };
            if life_cycle::keeps_definition(input, &service.spec.name) {
                self.keep_definition(service, mounter, notes);
            } else {
                for mount in mounts(&service.spec).filter(|mount| is_external(mount)) {
                    external_volumes.insert(mount.source.clone());
                }
                self.define(&mut service.spec, written, mounter, notes);
            }
            life_cycle::mark_stopped(&mut service.spec, input);
            if life_cycle::needs_new_tasks(&service.spec, input) {
                request.options.recreate.push(service.spec.name.clone());
            }
        }
        request.external_volumes = external_volumes.into_iter().collect();
    }

    /// Adds the deployed services that the command does not select, but that get its edits.
    fn add_refreshed(&self, request: &mut ReleaseRequest, mounter: &Mounter<'_>, notes: &mut Vec<String>) {
        let swarm = self.input.swarm;
        for service in self.refreshed {
            let name = &service.spec.name;
            let is_pruned = request.prune && !request.keep.contains(name);
            if is_pruned || self.input.is_selected(name) {
                continue;
            }
            let mut spec = self.refresh(service, mounter, notes);
            // A new spec would run an exited service once more, before the command starts it by itself. So such a
            // service is released as stopped.
            let has_exited = swarm
                .service(name)
                .is_some_and(|deployed| life_cycle::has_exited(deployed, swarm));
            if has_exited && sent_paths::differs_from_deployed(&spec, swarm) {
                spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
            }
            request.services.push(ReleaseService {
                spec,
                ..ReleaseService::default()
            });
        }
    }

    /// Under `shoal up`, replaces the tasks that mount one of the volume's edited files directly, as it does for a file
    /// that is sent with the release. Under `shoal compose`, they keep running. Call it after [`Self::adapt`].
    pub fn restart_for_edits(&self, request: &mut ReleaseRequest, volume: &CopyVolume, edits: &[FileEdit]) {
        if self.input.intent.meaning == Meaning::Compose {
            return;
        }
        let edited_files: Vec<PathBuf> = edits
            .iter()
            .filter(|edit| edit.in_place)
            .map(|edit| volume.local_path(&edit.path))
            .collect();
        for ReleaseService { spec, .. } in &request.services {
            let mut volume_mounts = mounts(spec).filter(|mount| mount.source == volume.name);
            let mounts_edited_file = volume_mounts.any(|mount| edited_files.contains(&volume.mounted_path(mount)));
            let is_deployed = self.input.swarm.deployed(&spec.name).is_some();
            if mounts_edited_file && is_deployed && !request.options.recreate.contains(&spec.name) {
                request.options.recreate.push(spec.name.clone());
            }
        }
    }

    /// Completes a service as the files define it.
    fn define(&self, spec: &mut ServiceSpec, written: &StackService, mounter: &Mounter<'_>, notes: &mut Vec<String>) {
        let input = self.input;
        life_cycle::define(spec, written, input);
        // The anonymous volumes of a one-off task are deleted with it, so they get no names.
        let is_one_off = input.intent.one_off.as_ref() == Some(&spec.name);
        if !is_one_off {
            let image_volumes = mounter.images.volumes.get(&spec.name);
            notes.extend(anonymous::name_volumes(spec, written, image_volumes, input));
        }
        let every_mount = |_: &Mount| true;
        let mounted = mounter.rewrite(spec, &every_mount);
        // A container of Compose records which files it was sent, so that later commands can send it their edits.
        if ContainerIdentity::of(spec).is_some() {
            let mut sent = secret_files::declared(input, &written.spec);
            sent.extend(mounted.immutable);
            sent_label::set_labels(spec, input, &sent);
        }
        self.socket_group.set_labels(spec);
        let bound = BoundPaths {
            project_node: mounted.node,
            host_paths: self.host_paths.get(&spec.name),
            lacks_host_path: self.lacking_host_path.contains(&spec.name),
            held: &self.held,
        };
        if let Some(warning) = homes::set_labels(spec, input, bound) {
            notes.push(warning);
        }
        notes.extend(homes::warn_of_uncopied(spec, input));
        mounter.allow_creation(spec, &self.held);
    }

    /// Replaces a selected service with the deployed one, which only gets its edits and its scale.
    fn keep_definition(&self, service: &mut ReleaseService, mounter: &Mounter<'_>, notes: &mut Vec<String>) {
        let name = &service.spec.name;
        let mut spec = if let Some(refreshed) = self.refreshed.iter().find(|refreshed| refreshed.spec.name == *name) {
            self.refresh(refreshed, mounter, notes)
        } else if let Some(deployed) = self.input.swarm.deployed(name) {
            deployed.clone()
        } else {
            return;
        };
        let can_be_scaled = spec.mode.replicated.is_some() && service.spec.mode.replicated.is_some();
        if can_be_scaled && self.input.intent.one_off.is_none() {
            spec.mode = service.spec.mode.clone();
        }
        spec.labels.remove(STOPPED);
        *service = ReleaseService {
            spec,
            ..ReleaseService::default()
        };
    }

    /// Returns the deployed spec of a service with new immutable copies of its paths.
    fn refresh(&self, service: &Refreshed, mounter: &Mounter<'_>, notes: &mut Vec<String>) -> ServiceSpec {
        let mut spec = service.spec.clone();
        let was_sent = |mount: &Mount| service.sent.contains_key(&mount.target);
        let mounted = mounter.rewrite(&mut spec, &was_sent);
        if ContainerIdentity::of(&spec).is_some() {
            let mut sent = secret_files::after_edits(self.input, &service.spec);
            sent.extend(mounted.immutable.clone());
            sent_label::set_labels(&mut spec, self.input, &sent);
        }
        // If fewer paths are immutable than before, another service has begun to write to one of them. This service now
        // shares that path, and so needs a home.
        let has_new_shared_path = mounted.immutable.len() < service.sent.len();
        if has_new_shared_path {
            let bound = BoundPaths {
                project_node: mounted.node,
                host_paths: None,
                lacks_host_path: false,
                held: &self.held,
            };
            if let Some(warning) = homes::set_labels(&mut spec, self.input, bound) {
                notes.push(warning);
            }
            mounter.allow_creation(&mut spec, &self.held);
        }
        spec
    }
}

/// Returns whether the mount is of an external volume. All other named volumes have the stack's label.
fn is_external(mount: &Mount) -> bool {
    let is_named = mount.kind == Some(MountType::Volume) && !mount.source.is_empty() && !mount.source.contains("{{");
    is_named && volume_label(mount, STACK_LABEL).is_none()
}
