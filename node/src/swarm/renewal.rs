//! Renews this node's certificate when it is due, and applies a change of role that comes with it.

use std::time::Duration;

use shoal_proto::model::Role;

use super::actor::SwarmNode;
use super::member::{Member, StartMode};
use super::now;
use crate::limits::{RENEW_RETRY, RENEWAL_CHECK_INTERVAL};

impl SwarmNode {
    /// Renews the certificate, then starts or stops the manager to match the certificate's role.
    pub(super) async fn renew(&mut self) {
        let Some(member) = &mut self.member else { return };
        let before = member.role();
        let previous_certificate = member.identity.current().certificate_pem.clone();
        let outcome = match member.renew().await {
            Ok(Role::Manager) if member.manager.is_none() => member.start_manager(StartMode::Join).await,
            Ok(Role::Worker) if before == Role::Manager => {
                member.retire_manager().await;
                self.manager_failure.clear();
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = &outcome {
            tracing::warn!(
                error = error as &dyn std::error::Error,
                "failed to renew the certificate"
            );
        }
        let after = member.role();
        if before != after {
            tracing::info!(?before, ?after, "this node's role changed");
        }
        if member.identity.current().certificate_pem != previous_certificate
            && let Err(error) = self.connect_worker().await
        {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to reconnect the worker with the new certificate"
            );
        }
    }

    /// Returns whether the certificate needs renewal, or a manager should be running and is not.
    pub(super) fn needs_renewal(&self) -> bool {
        let Some(member) = &self.member else { return false };
        let lacks_manager = member.role() == Role::Manager && member.manager.is_none();
        lacks_manager || member.renewal_pending || member.is_outdated() || self.until_renewal_due(member).is_zero()
    }

    /// Returns the time until the certificate is due for renewal, by this host's clock.
    fn until_renewal_due(&self, member: &Member) -> Duration {
        member
            .identity
            .current()
            .validity
            .renew_at(self.renewal_jitter)
            .since(now())
    }

    /// Returns the time until the next renewal check. It is capped, because the clock may be changed during a long
    /// sleep.
    pub(super) fn until_renewal_check(&self) -> Duration {
        match &self.member {
            None => RENEWAL_CHECK_INTERVAL,
            Some(_) if self.needs_renewal() => RENEW_RETRY,
            Some(member) => self
                .until_renewal_due(member)
                .clamp(RENEW_RETRY, RENEWAL_CHECK_INTERVAL),
        }
    }
}
