//! Ties the exit code that `docker run` waits for to the delivery of the container's output.
//!
//! `docker run` and `shoal run` attach on one connection, and wait for the exit code on another. Once they have the
//! exit code, they take any end of the output for success. The server therefore answers their wait only after the
//! output has been sent, and with an error if the output was cut short.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::ApiError;

/// The state of the latest attach to each container, by the container's ID. Each channel holds `None` until its
/// delivery fails.
#[derive(Clone, Default)]
pub(super) struct Deliveries(Arc<Mutex<HashMap<String, watch::Receiver<Option<ApiError>>>>>);

/// Output that is being sent. Dropping it means that all was sent, or that the client has left.
pub(super) struct Delivery(watch::Sender<Option<ApiError>>);

impl Deliveries {
    /// Registers a new attach to the container, and forgets the deliveries that have ended.
    pub(super) fn begin(&self, container: &str) -> Delivery {
        let (sender, receiver) = watch::channel(None);
        let mut by_container = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        by_container.retain(|_, receiver| is_in_progress(receiver));
        by_container.insert(container.to_owned(), receiver);
        Delivery(sender)
    }

    /// Returns a future that waits for the container's latest delivery to end. It succeeds at once if none is in
    /// progress.
    pub(super) fn outcome(&self, container: &str) -> impl Future<Output = Result<(), ApiError>> + use<> {
        let by_container = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let in_progress = by_container
            .get(container)
            .filter(|receiver| is_in_progress(receiver))
            .cloned();
        async move {
            let Some(mut receiver) = in_progress else { return Ok(()) };
            match receiver.wait_for(Option::is_some).await.as_deref() {
                Ok(Some(failure)) => Err(failure.clone()),
                // The delivery was dropped without a failure.
                _ => Ok(()),
            }
        }
    }
}

/// Returns whether the [`Delivery`] still exists: `has_changed` fails once the sender is dropped.
fn is_in_progress(receiver: &watch::Receiver<Option<ApiError>>) -> bool {
    receiver.has_changed().is_ok()
}

impl Delivery {
    pub(super) fn fail(&self, error: &ApiError) {
        self.0.send_replace(Some(error.clone()));
    }
}
