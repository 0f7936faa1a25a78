//! Decides where a project's files and state live, and adapts its services to that.
//!
//! [`site`] reads what the swarm has, and [`paths`] decides from that what becomes of each path of the [`directory`].
//! [`mounting`] carries that out, and sends the [`tree`]s. [`anonymous`] names volumes, and [`homes`] sets the labels by
//! which the managers keep services with their data and their [`ports`]. An [`old_swarm`] gets none of this.

mod anonymous;
mod directory;
mod homes;
mod host_paths;
mod mounting;
mod old_swarm;
mod paths;
mod ports;
mod site;
mod tree;

use std::path::Path;

use shoal_api::types::{Mount, MountType, ReleaseRequest, Revision};
use shoal_collections::{SortedMap, SortedSet};
use shoal_compose::{Dialect, STACK_LABEL, Stack};

use super::images::ImageVolumes;
use super::members::StackObjects;
use crate::error::Error;
use crate::output::console::note;
use crate::transport::Client;
use directory::{Directory, binds, mounts, normalize};
use mounting::Sender;
use paths::{Decisions, Facts, PathUse};
use site::Site;
use tree::LocalDisk;

/// The decisions for one release. It has none for `stack deploy`, which keeps Swarm's meaning, or for an old swarm.
pub(super) struct State(Option<Plan>);

struct Plan {
    stack: Stack,
    site: Site,
    paths: Decisions,
}

impl State {
    /// Decides for the whole project, even if only some services are released. It changes nothing.
    pub(super) async fn plan(client: &Client, stack: &Stack, known: &StackObjects) -> Result<Self, Error> {
        if stack.dialect != Dialect::Project {
            return Ok(Self(None));
        }
        let mut site = Site::fetch(client, known).await?;
        if !site.old_nodes.is_empty() {
            old_swarm::check(stack, &site)?;
            return Ok(Self(None));
        }
        if stack.services.iter().any(|service| binds(&service.spec).next().is_some()) {
            site.fetch_paths(client, &stack.name, known).await?;
        }
        let directory = Directory::of(stack);
        let mut uses = Vec::new();
        let mut others = Vec::new();
        for spec in stack.services.iter().map(|service| &service.spec) {
            for mount in binds(spec) {
                let path = normalize(Path::new(&mount.source));
                if is_in_project(&mount.source, stack) {
                    uses.push(PathUse {
                        path,
                        is_writable: !mount.read_only,
                        may_create: mount.bind_options.as_ref().is_some_and(|options| options.create_mountpoint),
                        may_bind: homes::may_run_here(spec, &site),
                    });
                } else {
                    others.push(path);
                }
            }
        }
        let disk = LocalDisk(&directory);
        let facts = Facts { directory: &directory, node: site.node.as_deref(), held: &site.held, disk: &disk };
        let paths = paths::decide(&uses, &others, facts)?;
        Ok(Self(Some(Plan { stack: stack.clone(), site, paths })))
    }

    /// Returns whether there are decisions, for which [`Self::apply`] needs the images' volumes.
    pub(super) fn has_plan(&self) -> bool {
        self.0.is_some()
    }

    /// Adapts the services of the request. Except in a dry run, it also creates directories and sends files. Call it
    /// right before the release, because the managers delete files that no release uses.
    pub(super) async fn apply(
        &self,
        client: &Client,
        request: &mut ReleaseRequest,
        volumes: &ImageVolumes,
        quiet: bool,
    ) -> Result<(), Error> {
        let Some(Plan { stack, site, paths }) = &self.0 else {
            request.services.iter_mut().for_each(|service| mounting::create_nothing(&mut service.spec));
            return Ok(());
        };
        let external = request.services.iter().flat_map(|service| mounts(&service.spec)).filter(|it| is_external(it));
        let external: SortedSet<String> = external.map(|mount| mount.source.clone()).collect();
        request.external_volumes = external.into_iter().collect();
        let directory = Directory::of(stack);
        let mut sender = Sender::new(client, &directory, site, paths, request.options.dry_run);
        for service in &mut request.services {
            let spec = &mut service.spec;
            let Some(written) = stack.services.iter().find(|it| it.spec.name == spec.name) else { continue };
            anonymous::name_volumes(spec, written, site.specs.get(&spec.name), volumes.get(&spec.name));
            let paths_on = sender.mount(spec).await?;
            homes::set_labels(spec, stack, site, paths_on);
            mounting::set_creation(spec, site, paths);
        }
        sender.finish(request, quiet)
    }

    /// Says on which nodes the state lives, and where the ports with an address are.
    pub(super) fn report(&self, revision: &Revision, quiet: bool) {
        let Some(Plan { stack, site, .. }) = &self.0 else { return };
        if quiet {
            return;
        }
        let mut by_node: SortedMap<&str, Vec<&str>> = SortedMap::new();
        for home in &revision.homes {
            if let Some(service) = stack.services.iter().find(|service| service.spec.name == home.service) {
                by_node.entry(&home.hostname).or_default().push(&home.service);
                ports::report(&service.spec, home, site);
            }
        }
        for (node, services) in by_node {
            note(&format!("The state of {} lives on {node}", services.join(", ")));
        }
    }
}

/// A path that was written as a relative one still begins with the project's directory, even if it leaves it.
fn is_in_project(source: &str, stack: &Stack) -> bool {
    let path = Path::new(source);
    let directory = normalize(&stack.directory);
    let is_below = path.starts_with(&stack.directory) || normalize(path).starts_with(&directory);
    // A checkout may itself be below a system path, such as /usr/src.
    let is_of_host = host_paths::is_system_path(&normalize(path)) && !host_paths::is_system_path(&directory);
    // Every path is below a project in the root directory, and only a node can expand a template.
    is_below && directory.parent().is_some() && !source.contains("{{") && !is_of_host
}

/// The volumes that the files declare have the stack's label.
fn is_external(mount: &Mount) -> bool {
    let is_own = mount.volume_options.as_ref().is_some_and(|options| options.labels.contains_key(STACK_LABEL));
    mount.kind == Some(MountType::Volume) && !mount.source.is_empty() && !mount.source.contains("{{") && !is_own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_path_belongs_only_to_a_project_that_is_in_one() {
        let project = |directory: &str| Stack { directory: directory.into(), ..Stack::default() };
        assert!(is_in_project("/usr/src/app/data", &project("/usr/src/app")));
        assert!(!is_in_project("/etc/localtime", &project("/etc")));
    }
}
