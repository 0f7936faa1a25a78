//! The table of the records of project directories.

use std::sync::Arc;

use shoal_proto::model::{ProjectRecord, ProjectRecordId};

use super::Tables;

impl Tables {
    #[must_use]
    pub fn project_record(&self, id: ProjectRecordId) -> Option<&Arc<ProjectRecord>> {
        self.project_records.get(&id)
    }

    pub fn project_records(&self) -> impl Iterator<Item = &Arc<ProjectRecord>> {
        self.project_records.values()
    }

    pub(crate) fn project_of(&self, stack: &str) -> Option<&Arc<ProjectRecord>> {
        self.project_records().find(|record| record.stack == stack)
    }

    pub(super) fn set_project_record(
        &mut self,
        id: ProjectRecordId,
        object: Option<Arc<ProjectRecord>>,
    ) -> Option<Arc<ProjectRecord>> {
        super::alerts::set(&mut self.project_records, id, object)
    }
}
