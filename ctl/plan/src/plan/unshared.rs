//! Warns of writes that Compose would show to a reader, and that a swarm does not.

use super::Plan;
use crate::directory::Directory;
use crate::disk::Found;
use crate::notes::WARNING;
use crate::path_kinds::may_hold_data;
use crate::secret_files;
use crate::spec::{binds, source_path};

impl Plan<'_> {
    pub(super) fn warn_of_unshared_writes(&self) -> Vec<String> {
        let mut warnings = self.warn_of_written_secrets();
        warnings.extend(self.warn_of_outer_copies());
        warnings.extend(self.warn_of_local_host_paths());
        warnings
    }

    /// A secret or a config is read once, from the checkout. A mount of the whole project does not count as its writer,
    /// because many projects have one for their source code.
    fn warn_of_written_secrets(&self) -> Vec<String> {
        let input = self.input;
        let directory = Directory::of(input.stack);
        let mut warnings = Vec::new();
        for service in input
            .stack
            .services
            .iter()
            .filter(|service| input.is_selected(&service.spec.name))
        {
            for sent in secret_files::declared(input, &service.spec).into_values() {
                let file = sent.local_path(input);
                let mut writers = self.uses.all.iter().filter(|used| used.is_writable);
                if writers.any(|used| file.starts_with(&used.path) && used.path != directory.path) {
                    warnings.push(format!(
                        "{WARNING}{} gets {} as a secret or config, without what services write to that file; to see \
                         that, mount it under `volumes`",
                        service.spec.name,
                        sent.path.display()
                    ));
                }
            }
        }
        warnings.dedup();
        warnings
    }

    /// A path outside the project may belong to another project, which has its own copy.
    fn warn_of_outer_copies(&self) -> Vec<String> {
        let directory = Directory::of(self.input.stack);
        let mut warnings = Vec::new();
        for path in self.new_copied_paths() {
            if !path.starts_with(&directory.path) && self.uses.is_written(path) {
                warnings.push(format!(
                    "{WARNING}other projects do not see what stack {} writes to {}; to share it, use an external volume",
                    directory.stack,
                    directory.relative(path).display()
                ));
            }
        }
        warnings
    }

    /// An absolute path is a node's, although the user may mean the one on the client's machine.
    fn warn_of_local_host_paths(&self) -> Vec<String> {
        let input = self.input;
        let mut warnings = Vec::new();
        if input.swarm.client_node.is_some() {
            return warnings;
        }
        for spec in input.stack.services.iter().map(|service| &service.spec) {
            if !input.is_selected(&spec.name) {
                continue;
            }
            let deployed: Vec<_> = input.swarm.deployed(&spec.name).into_iter().flat_map(binds).collect();
            for mount in binds(spec).filter(|mount| !mount.read_only && self.uses.path_of(mount).is_none()) {
                let path = source_path(mount);
                let is_new = deployed.iter().all(|earlier| source_path(earlier) != path);
                if is_new && input.disk.find(&path) != Found::Nothing && may_hold_data(&path, input.disk) {
                    warnings.push(format!(
                        "{WARNING}{} mounts {} of its node, and not of this machine; only a relative path is sent and \
                         can be fetched",
                        spec.name,
                        path.display()
                    ));
                }
            }
        }
        warnings
    }
}
