//! Defines a job and its error. A job is the work on one certificate record, such as obtaining or renewing the
//! certificate from an ACME CA. The core's `record_failure` chooses the time of the next attempt from the error's kind.

use shoal_manager_core::routes::certificates::Failure;
use shoal_manager_core::store::Tables;
use shoal_proto::model::{Certificate, ControlRequest};

use crate::ManagerHandle;

pub(super) struct Job<'a> {
    pub(super) manager: &'a ManagerHandle,
    /// The store when the job was planned.
    pub(super) tables: Tables,
    pub(super) certificate: Certificate,
}

#[derive(Debug)]
pub(super) struct JobError {
    pub(super) failure: Failure,
    pub(super) message: String,
}

impl JobError {
    /// The CA or the swarm's settings rule the request out. The ACME order is dropped, and the back-off grows to hours.
    pub(super) fn refusal(message: impl Into<String>) -> Self {
        Self {
            failure: Failure::Refusal,
            message: message.into(),
        }
    }

    /// The CA has made no decision. The ACME order stays open, and the back-off grows from seconds to minutes.
    pub(super) fn outage(message: String) -> Self {
        Self {
            failure: Failure::Outage,
            message,
        }
    }
}

/// An unclassified error counts as an outage, which means that the CA has made no decision.
impl<E: std::error::Error> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::outage(shoal_fs::chain(&error))
    }
}

impl Job<'_> {
    /// Commits the certificate record, and adopts the stored record's new version, which the next save must name.
    pub(super) async fn save(&mut self) -> Result<(), JobError> {
        let certificate = Box::new(self.certificate.clone());
        self.manager
            .call(ControlRequest::PutCertificate { certificate })
            .await?;
        self.adopt_stored_version().await;
        Ok(())
    }

    /// Reads the record's version back from the store, because the reply to a write does not contain it.
    ///
    /// A newer leader may have written the record meanwhile, and this job must not overwrite that leader's ACME order.
    /// If the orders differ, or the record cannot be read, the job keeps its old version, so its next save is refused.
    /// Equal orders, or none on both sides, do not prove who wrote last, but leave no other order to protect.
    async fn adopt_stored_version(&mut self) {
        if let Some(tables) = self.manager.tables().await
            && let Some(stored) = tables.certificate_of(&self.certificate.subject)
            && stored.order == self.certificate.order
        {
            self.certificate.meta = stored.meta;
        }
    }
}
