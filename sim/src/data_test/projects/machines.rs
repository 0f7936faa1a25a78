//! Simulates the disks of the nodes and of the user's laptop, which hold several checkouts of one Compose project.

use std::path::{Path, PathBuf};

use shoal_plan::{Disk, FileInfo, Found};

use crate::network::HostId;
use crate::rng::SimRng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Machine {
    Laptop,
    Node(HostId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkout {
    pub(super) machine: Machine,
    pub(super) directory: &'static str,
}

pub(super) const CHECKOUTS: [Checkout; 5] = [
    Checkout {
        machine: Machine::Laptop,
        directory: "/home/a/app",
    },
    Checkout {
        machine: Machine::Laptop,
        directory: "/home/b/app",
    },
    Checkout {
        machine: Machine::Node(HostId(0)),
        directory: "/home/a/app",
    },
    Checkout {
        machine: Machine::Node(HostId(0)),
        directory: "/home/b/app",
    },
    Checkout {
        machine: Machine::Node(HostId(1)),
        directory: "/home/a/app",
    },
];

/// The files and the empty directories. Their parents exist too.
#[derive(Debug, Default)]
pub(super) struct Machines {
    entries: Vec<(Machine, PathBuf)>,
}

impl Machines {
    /// Creates the checkouts. All have a file in `./conf`, and in 40% of the projects one in `./data` too.
    pub(super) fn generate(rng: &mut SimRng) -> Self {
        let mut machines = Self::default();
        let has_data = rng.chance(400);
        for Checkout { machine, directory } in CHECKOUTS {
            machines.write_in(machine, &Path::new(directory).join("conf"));
            if has_data {
                machines.write_in(machine, &Path::new(directory).join("data"));
            }
        }
        machines
    }

    pub(super) fn create(&mut self, machine: Machine, path: &Path) {
        let entry = (machine, path.to_owned());
        if !self.entries.contains(&entry) {
            self.entries.push(entry);
        }
    }

    pub(super) fn write_in(&mut self, machine: Machine, directory: &Path) {
        self.create(machine, &directory.join("file"));
    }

    pub(super) fn disk(&self, machine: Machine) -> MachineDisk {
        let entries = self.entries.iter().filter(|(owner, _)| *owner == machine);
        MachineDisk {
            machine,
            entries: entries.map(|(_, path)| path.clone()).collect(),
        }
    }
}

/// One machine's disk. Services mount only directories, and there are no symlinks.
pub(super) struct MachineDisk {
    machine: Machine,
    entries: Vec<PathBuf>,
}

impl Disk for MachineDisk {
    fn find(&self, path: &Path) -> Found {
        if self
            .entries
            .iter()
            .any(|entry| entry != path && entry.starts_with(path))
        {
            Found::Directory
        } else if self.entries.iter().any(|entry| entry == path) {
            Found::EmptyDirectory
        } else {
            Found::Nothing
        }
    }

    fn file(&self, _: &Path) -> Option<FileInfo> {
        None
    }

    fn read_text(&self, _: &Path) -> Option<String> {
        None
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    fn obstacle(&self, _: &Path, _: &[PathBuf]) -> Option<String> {
        None
    }

    fn identity(&self, directory: &Path) -> Option<String> {
        Some(format!("{:?} {}", self.machine, directory.display()))
    }

    fn fingerprint(&self, _: &Path) -> String {
        "unedited".to_owned()
    }
}
