//! Finds out whether a container has PostgreSQL's server program, before the container's file system is mounted.

use std::fs;
use std::path::{Path, PathBuf};

use super::command::SERVER;
use crate::MountPoint;
use crate::host_paths::on_host;
use crate::limits::POSTGRES_SEARCH_ENTRIES;

/// The directories with a subdirectory for each program or version, such as Debian's `/usr/lib/postgresql/17`,
/// `/usr/pgsql-17`, `/usr/local/pgsql` and Alpine's `/usr/libexec/postgresql17`.
const INSTALLATION_PARENTS: [&str; 5] = ["/usr/lib/postgresql", "/usr", "/usr/local", "/usr/libexec", "/opt"];

/// The parts of a container's file system.
pub(super) struct Files<'a> {
    pub(super) layers: &'a [PathBuf],
    pub(super) mounts: &'a [MountPoint],
}

impl Files<'_> {
    /// `environment` has the container's `PATH`, if it sets one. A program that an upper layer deletes still counts.
    /// Blocks.
    pub(super) fn have_server(&self, environment: &[String]) -> bool {
        let search_path = environment.iter().rev().find_map(|entry| entry.strip_prefix("PATH="));
        let directories = search_path.unwrap_or_default().split(':').chain(["/usr/bin"]);
        let mut on_search_path = directories.flat_map(|directory| self.copies_of(directory));
        if on_search_path.any(|directory| has_server(&directory)) {
            return true;
        }
        let mut parents = INSTALLATION_PARENTS.iter().flat_map(|parent| self.copies_of(parent));
        parents.any(|parent| {
            let entries = fs::read_dir(parent).into_iter().flatten().flatten();
            let mut installations = entries.take(POSTGRES_SEARCH_ENTRIES).map(|entry| entry.path());
            installations.any(|directory| has_server(&directory) || has_server(&directory.join("bin")))
        })
    }

    /// Returns the paths of the host that may supply a directory of the container.
    fn copies_of(&self, directory: &str) -> Vec<PathBuf> {
        if let Some((_, mounted)) = on_host(Path::new(directory), self.mounts) {
            return vec![mounted];
        }
        let relative = directory.trim_start_matches('/');
        self.layers.iter().map(|layer| layer.join(relative)).collect()
    }
}

/// A link counts, because its target is a path of the container.
fn has_server(directory: &Path) -> bool {
    fs::symlink_metadata(directory.join(SERVER)).is_ok_and(|metadata| !metadata.is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_paths::tests::bind;

    fn tree_with(file: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
        root
    }

    #[test]
    fn the_server_is_found_where_images_install_it() {
        let environment = ["PATH=/opt/bitnami/postgresql/bin:/bin".to_owned()];
        for (file, is_server) in [
            ("usr/lib/postgresql/17/bin/postgres", true),
            ("usr/local/bin/postgres", true),
            ("usr/pgsql-16/bin/postgres", true),
            ("usr/libexec/postgresql17/postgres", true),
            ("opt/bitnami/postgresql/bin/postgres", true),
            ("usr/lib/postgresql/17/bin/psql", false),
            ("opt/app/postgres/schema.sql", false),
        ] {
            let layer = tree_with(file);
            let files = Files {
                layers: &["/nonexistent".into(), layer.path().to_owned()],
                mounts: &[],
            };
            assert_eq!(files.have_server(&environment), is_server, "{file}");
        }
    }

    #[test]
    fn a_mount_may_supply_the_server() {
        let source = tree_with("17/bin/postgres");
        let files = Files {
            layers: &[],
            mounts: &[bind(source.path(), "/usr/lib/postgresql")],
        };
        assert!(files.have_server(&[]));
    }
}
