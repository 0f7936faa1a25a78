//! Generates the Compose file of the project tests, and edits it at random as a user would.
//!
//! The target of a project path's mount is `/mnt/NUMBER/DIRECTORY`. A task's mounts therefore tell which directories the
//! user meant, whatever the planner has made of their sources.

use std::collections::BTreeMap;
use std::path::Path;

use crate::rng::SimRng;

pub(super) const PROFILE: &str = "extra";
/// The directories that services may mount, relative to the parent of the project's directory `app`.
pub(super) const DIRECTORIES: [&str; 6] = ["app", "app/conf", "app/data", "app/data/db", "app/data/files", "shared"];
const NAMES: [&str; 5] = ["one", "two", "three", "four", "five"];

#[derive(Clone, Copy, Debug)]
enum Source {
    Project {
        spelling: &'static str,
        directory: &'static str,
    },
    /// A named volume or a host path.
    Other(&'static str),
}

const COMMON_SOURCES: [Source; 7] = [
    Source::Project {
        spelling: "./conf",
        directory: "app/conf",
    },
    Source::Project {
        spelling: "./data",
        directory: "app/data",
    },
    Source::Project {
        spelling: "./conf/../data/",
        directory: "app/data",
    },
    Source::Project {
        spelling: "./data/db",
        directory: "app/data/db",
    },
    Source::Project {
        spelling: "./data/files",
        directory: "app/data/files",
    },
    Source::Other("first"),
    Source::Other("second"),
];
const RARE_SOURCES: [Source; 4] = [
    Source::Project {
        spelling: ".",
        directory: "app",
    },
    Source::Project {
        spelling: "../shared",
        directory: "shared",
    },
    Source::Other("/srv/x"),
    Source::Other("/srv/x/y"),
];

#[derive(Clone, Copy, Debug)]
struct Mount {
    source: Source,
    is_writable: bool,
}

impl Mount {
    fn generate(rng: &mut SimRng) -> Self {
        let sources: &[Source] = if rng.chance(150) {
            &RARE_SOURCES
        } else {
            &COMMON_SOURCES
        };
        Self {
            source: sources[rng.index(sources.len())],
            is_writable: rng.chance(550),
        }
    }

    fn to_yaml(self, number: usize) -> String {
        let mode = if self.is_writable { "rw" } else { "ro" };
        match self.source {
            Source::Project { spelling, directory } => format!("'{spelling}:/mnt/{number}/{directory}:{mode}'"),
            Source::Other(source) => format!("'{source}:/other/{number}:{mode}'"),
        }
    }
}

#[derive(Clone, Debug)]
struct Service {
    version: u32,
    mounts: Vec<Mount>,
    replicas: u64,
    has_profile: bool,
    restarts: bool,
}

impl Service {
    fn generate(rng: &mut SimRng) -> Self {
        let mounts = (0..=rng.index(2)).map(|_| Mount::generate(rng)).collect();
        let replicas = if rng.chance(150) { 2 } else { 1 };
        Self {
            version: 1,
            mounts,
            replicas,
            has_profile: false,
            restarts: rng.chance(700),
        }
    }

    fn to_yaml(&self) -> String {
        let mounts: Vec<String> = self
            .mounts
            .iter()
            .enumerate()
            .map(|(number, mount)| mount.to_yaml(number))
            .collect();
        let mut keys = vec![
            format!("image: 'app:{}'", self.version),
            format!("volumes: [{}]", mounts.join(", ")),
        ];
        if self.replicas != 1 {
            keys.push(format!("deploy: {{replicas: {}}}", self.replicas));
        }
        if self.has_profile {
            keys.push(format!("profiles: [{PROFILE}]"));
        }
        if self.restarts {
            keys.push("restart: always".to_owned());
        }
        format!("{{{}}}", keys.join(", "))
    }
}

/// The services of the Compose file. At least one always has no profile.
#[derive(Clone, Debug)]
pub(super) struct Files {
    services: BTreeMap<&'static str, Service>,
}

impl Files {
    pub(super) fn generate(rng: &mut SimRng) -> Self {
        let names = &NAMES[..=rng.index(3)];
        Self {
            services: names.iter().map(|name| (*name, Service::generate(rng))).collect(),
        }
    }

    /// Makes one random edit. The chosen service is taken out of the map and put back, so an early return deletes it.
    pub(super) fn edit(&mut self, rng: &mut SimRng) {
        let names = self.names();
        let mut name = names[rng.index(names.len())];
        let unused: Vec<&'static str> = NAMES.into_iter().filter(|name| !names.contains(name)).collect();
        let new_name = rng.one_of(&unused).copied();
        let mut service = self.services.remove(&name).unwrap();
        let is_dispensable = self.services.values().any(|other| !other.has_profile);
        let mount = rng.index(service.mounts.len());
        match rng.index(10) {
            0 if is_dispensable => return,
            1 if is_dispensable => service.has_profile = !service.has_profile,
            2 => name = new_name.unwrap_or(name),
            3 => self
                .services
                .extend(new_name.map(|name| (name, Service::generate(rng)))),
            4 | 5 => service.mounts[mount].is_writable = !service.mounts[mount].is_writable,
            6 => service.mounts[mount] = Mount::generate(rng),
            7 if service.mounts.len() < 3 => service.mounts.push(Mount::generate(rng)),
            8 if service.mounts.len() > 1 => service.mounts.truncate(mount.max(1)),
            _ => service.version += 1,
        }
        self.services.insert(name, service);
    }

    pub(super) fn names(&self) -> Vec<&'static str> {
        self.services.keys().copied().collect()
    }

    pub(super) fn names_without_profile(&self) -> Vec<&'static str> {
        self.services
            .iter()
            .filter(|(_, service)| !service.has_profile)
            .map(|(name, _)| *name)
            .collect()
    }

    /// Returns the services that a command names. Most commands name none.
    pub(super) fn choose_services(&self, rng: &mut SimRng) -> Vec<String> {
        let names = self.names_without_profile();
        if rng.chance(250) {
            vec![names[rng.index(names.len())].to_owned()]
        } else {
            Vec::new()
        }
    }

    /// Returns whether a service of any profile can write to the directory.
    pub(super) fn has_writer(&self, wanted: &str) -> bool {
        let mut mounts = self.services.values().flat_map(|service| &service.mounts);
        mounts.any(|mount| match mount.source {
            Source::Project { directory, .. } => mount.is_writable && Path::new(wanted).starts_with(directory),
            Source::Other(_) => false,
        })
    }

    pub(super) fn to_yaml(&self) -> String {
        let mut lines = vec!["volumes: {first: {}, second: {}}".to_owned(), "services:".to_owned()];
        lines.extend(
            self.services
                .iter()
                .map(|(name, service)| format!("  {name}: {}", service.to_yaml())),
        );
        lines.join("\n")
    }
}
