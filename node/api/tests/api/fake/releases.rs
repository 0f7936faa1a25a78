//! Records the requests for revisions and one-off tasks.

use serde_json::Value;
use shoal_api::types::{Home, OneOffSpec, ReleaseRequest, Revision, RollbackRequest, VolumeForgetResponse};
use shoal_api::{ApiError, ReleaseBackend, RunGuard};
use shoal_boxed_async::boxed_async;

use super::Fake;

#[boxed_async]
impl ReleaseBackend for Fake {
    async fn release(&self, stack: &str, request: ReleaseRequest) -> Result<Revision, ApiError> {
        self.record(format!("release({stack}, {:?})", request.options));
        Ok(Revision::default())
    }

    async fn roll_back_stack(&self, stack: &str, request: RollbackRequest) -> Result<Revision, ApiError> {
        self.record(format!("roll_back_stack({stack}, {:?})", request.revision));
        Ok(Revision::default())
    }

    async fn revisions(&self, stack: &str, number: Option<u64>, with_changes: bool) -> Result<Vec<Revision>, ApiError> {
        self.record(format!("revisions({stack}, {number:?}, {with_changes})"));
        Ok(vec![Revision::default()])
    }

    async fn remove_revisions(&self, stack: &str) -> Result<(), ApiError> {
        self.record(format!("remove_revisions({stack})"));
        Ok(())
    }

    async fn homes(&self, stack: &str) -> Result<Vec<Home>, ApiError> {
        self.record(format!("homes({stack})"));
        Ok(vec![Home {
            service: format!("{stack}_db"),
            paths: vec!["/srv/db".into()],
            ..Home::default()
        }])
    }

    async fn project_directories(&self, stack: &str) -> Result<Vec<Value>, ApiError> {
        self.record(format!("project_directories({stack})"));
        Ok(Vec::new())
    }

    async fn set_project_directories(&self, stack: &str, directories: Vec<Value>) -> Result<(), ApiError> {
        self.record(format!("set_project_directories({stack}, {})", directories.len()));
        Ok(())
    }

    async fn forget_home(&self, service: &str, node: &str) -> Result<VolumeForgetResponse, ApiError> {
        self.record(format!("forget_home({service}, {node})"));
        Ok(VolumeForgetResponse::default())
    }

    async fn create_one_off(&self, service: &str, spec: OneOffSpec) -> Result<(String, RunGuard), ApiError> {
        self.record(format!("create_one_off({service}, {:?})", spec.args));
        Err(ApiError::not_found(format!("service {service} not found")))
    }

    async fn promote(&self, service: &str, version: Option<u64>) -> Result<(), ApiError> {
        self.record(format!("promote({service}, {version:?})"));
        Ok(())
    }

    async fn start_one_off(&self, job: &str) -> Result<(), ApiError> {
        self.record(format!("start_one_off({job})"));
        Ok(())
    }
}
