//! Defines a job, which is the work on one certificate record, and its error, whose kind decides when the work is
//! retried.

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
    pub(super) fn refusal(message: impl Into<String>) -> Self {
        Self {
            failure: Failure::Refusal,
            message: message.into(),
        }
    }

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
        // If the stored record has another order, it is not the one just written. The old version is then kept, so that
        // the next save cannot overwrite that record.
        if let Some(tables) = self.manager.tables().await
            && let Some(stored) = tables.certificate_of(&self.certificate.subject)
            && stored.order == self.certificate.order
        {
            self.certificate.meta = stored.meta;
        }
        Ok(())
    }
}
