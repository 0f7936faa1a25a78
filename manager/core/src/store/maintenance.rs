//! The table of maintenance runs, which has at most one.

use std::sync::Arc;

use shoal_proto::model::{MaintenanceRun, MaintenanceRunId};

use super::Tables;

impl Tables {
    #[must_use]
    pub fn maintenance_run(&self, id: MaintenanceRunId) -> Option<&Arc<MaintenanceRun>> {
        self.maintenance_runs.get(&id)
    }

    pub fn maintenance_runs(&self) -> impl Iterator<Item = &Arc<MaintenanceRun>> {
        self.maintenance_runs.values()
    }

    #[must_use]
    pub fn current_run(&self) -> Option<&Arc<MaintenanceRun>> {
        self.maintenance_runs().next()
    }

    pub(super) fn set_maintenance_run(
        &mut self,
        id: MaintenanceRunId,
        object: Option<Arc<MaintenanceRun>>,
    ) -> Option<Arc<MaintenanceRun>> {
        super::alerts::set(&mut self.maintenance_runs, id, object)
    }
}
