//! What people do with a project. An action names services by number and depends on no other action, so a sequence
//! stays meaningful when shrinking removes some. `script` turns actions into shell commands.

use super::project::{Mount, Project};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sequence {
    pub(super) project: Project,
    pub(super) actions: Vec<Action>,
}

/// The options that select Compose's files and profiles.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Files {
    Default,
    WithProfile,
    WithOverride,
    Test,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Up {
        files: Files,
        flags: &'static str,
        service: Option<usize>,
    },
    Start {
        files: Files,
        service: Option<usize>,
    },
    Restart {
        files: Files,
        service: Option<usize>,
    },
    Stop {
        files: Files,
        service: Option<usize>,
    },
    Down {
        files: Files,
        flags: &'static str,
    },
    /// A one-off container lists its files, writes `file` and exits.
    Run {
        files: Files,
        flags: &'static str,
        service: usize,
        file: &'static str,
        exit_code: i32,
    },
    /// A running service writes `file` to each mount and to its container's own files.
    ServiceWrites {
        service: usize,
        file: &'static str,
    },
    ServiceRemoves {
        service: usize,
        file: &'static str,
    },
    /// A service's process ends by itself. `how` is `crash` or `quit`.
    ServiceExits {
        service: usize,
        how: &'static str,
    },
    Edit(Edit),
    Change(Change),
    Move(Move),
    /// Starts another project, which mounts this one's `data` read-only.
    StartNeighbour,
    /// Makes the second service wait for a first one that fails, and runs `up`.
    BreakDependency,
}

/// An edit of mounted files. Paths are relative to the project.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Edit {
    /// Creates the file, or overwrites it in place without reading it.
    Write(&'static str),
    Append(&'static str),
    /// Replaces the file by a rename, as most editors do.
    Replace(&'static str),
    Delete(&'static str),
    /// Deletes the files in `data`.
    EmptyData,
    BackUpData,
    /// Copies the backup over `data`, with its old modification times.
    RestoreData,
}

/// A change of the Compose files.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Change {
    SetMount {
        service: usize,
        slot: usize,
        mount: Mount,
    },
    RemoveMount {
        service: usize,
        slot: usize,
    },
    ToggleReadOnly {
        service: usize,
        slot: usize,
    },
    ToggleProfile {
        service: usize,
    },
    SetVariable {
        service: usize,
    },
    RenameService {
        service: usize,
    },
    /// Adds or removes `compose.override.yaml`.
    ToggleOverride,
}

/// A change of where the project or its data is. Each ends with `up`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Move {
    RenameProject,
    RenameDirectory,
    /// Moves the checkout under another parent, which keeps the project's name.
    Relocate(Handover),
    /// Goes on in a `cp -a` of the checkout.
    Copy(Handover),
    /// Goes on in a checkout that has only the initial files.
    Clone(Handover),
    /// Starts a copy as another project, beside the first.
    CopyAsOtherProject,
    ReturnToPreviousCheckout,
    RenameDatabase,
    DeleteDatabase,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Handover {
    AfterDown,
    WhileRunning,
}
