//! Describes what a command's flags ask of a release, in addition to what the Compose files say.

use std::collections::{BTreeMap, BTreeSet};

/// Full names of services, such as `shop_db`.
pub type Names = BTreeSet<String>;

/// Whether a command follows the semantics of a swarm or those of Docker Compose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Meaning {
    /// `shoal up`: services have a swarm's life cycle, and a failed release is reverted.
    #[default]
    Swarm,
    /// `shoal compose`.
    Compose,
}

/// When the selected services get new containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Recreate {
    /// If their definitions or images have changed.
    #[default]
    Changed,
    /// `--force-recreate`: the named services get new containers even if nothing has changed.
    Forced(Names),
    /// `--no-recreate`: a service that exists keeps its definition, apart from its scale, and is only started.
    Never,
}

/// Which of the selected services' images a command builds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Builds {
    /// All but those that `compose build` has made with arguments.
    #[default]
    Usual,
    /// `--build`.
    All,
    /// Only those that the manager lacks.
    Missing,
}

/// Which version of its image a deployed service gets, if the Compose files name the same image as before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ImageUpdates {
    /// `up`: the version that the command builds, or that the registry has.
    #[default]
    Newest,
    /// `create`: the deployed version, unless the user has built or pulled another.
    AfterBuildOrPull,
    /// `scale`, and `run` for its dependencies: the deployed version.
    None,
}

/// The flags of a command that affect its release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intent {
    pub meaning: Meaning,
    /// The services to deploy, with their dependencies. The others are neither changed nor pruned. `None` selects all.
    pub selected: Option<Names>,
    /// The services that the command starts without redefining them, as `restart` does. They get the checkout's edits
    /// of their files even if they have exited.
    pub started: Names,
    /// For `compose run`: the selected service that only lends its settings to a one-off task. See [`crate::one_off`].
    pub one_off: Option<String>,
    pub recreate: Recreate,
    pub builds: Builds,
    pub image_updates: ImageUpdates,
    /// The services that get new containers with new anonymous volumes. The old volumes stay on their nodes.
    pub renewed: Names,
    /// `--scale`: the number of replicas, by a service's full name.
    pub scale: BTreeMap<String, u64>,
    /// `--no-start`: a service that is created or changed is left stopped, and no stopped one is started.
    pub leaves_stopped: bool,
    /// `--use-checkout`: mount this checkout's paths, although the swarm has data for them in another place.
    pub uses_checkout: bool,
}
