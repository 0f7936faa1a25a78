//! Builds the parts that each handle one aspect of a container. None of them coordinates its lifecycle.
//!
//! Like [`Base`], [`Subsystems`] only supplies the constructors of the parts above. No part keeps it.

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::base::Base;
use crate::build_steps::BuildSteps;
use crate::exec::Execs;
use crate::files::Files;
use crate::health::HealthChecks;
use crate::held::HeldSockets;
use crate::kept_layers::KeptLayers;
use crate::logs::Shippers;
use crate::networking::Networking;
use crate::pause::Freezer;
use crate::planner::Planner;
use crate::runtime_events::KeeperEvents;
use crate::stats::Statistics;
use crate::volumes::Mounts;

#[derive(Debug)]
pub(crate) struct Subsystems {
    pub(crate) mounts: Arc<Mounts>,
    pub(crate) networking: Arc<Networking>,
    pub(crate) sockets: Arc<HeldSockets>,
    pub(crate) freezer: Arc<Freezer>,
    pub(crate) execs: Arc<Execs>,
    pub(crate) shippers: Arc<Shippers>,
    pub(crate) statistics: Arc<Statistics>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) health: Arc<HealthChecks>,
    pub(crate) files: Arc<Files>,
    pub(crate) kept_layers: Arc<KeptLayers>,
    pub(crate) build_steps: Arc<BuildSteps>,
    pub(crate) keeper_events: Arc<KeeperEvents>,
}

impl Subsystems {
    /// `exits` receives the IDs of the containers without an owner that have exited.
    pub(crate) fn new(base: &Base, exits: mpsc::Sender<String>) -> Self {
        let mounts = Arc::new(Mounts::new(base));
        let networking = Arc::new(Networking::new(base));
        let sockets = Arc::new(HeldSockets::new(base));
        let freezer = Arc::new(Freezer::new(base));
        let execs = Arc::new(Execs::new(base));
        let shippers = Arc::new(Shippers::new(base));
        let statistics = Arc::new(Statistics::new(base));
        let planner = Arc::new(Planner::new(base));
        let health = Arc::new(HealthChecks::new(base, execs.clone()));
        let files = Arc::new(Files::new(base, mounts.clone(), freezer.clone()));
        let kept_layers = Arc::new(KeptLayers::new(base, mounts.clone(), files.clone()));
        let build_steps = Arc::new(BuildSteps::new(base, networking.clone()));
        let keeper_events = Arc::new(KeeperEvents::new(
            base,
            execs.clone(),
            mounts.clone(),
            sockets.clone(),
            exits,
        ));
        Self {
            mounts,
            networking,
            sockets,
            freezer,
            execs,
            shippers,
            statistics,
            planner,
            health,
            files,
            kept_layers,
            build_steps,
            keeper_events,
        }
    }
}
