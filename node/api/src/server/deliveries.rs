//! Ties the exit code that `docker run` waits for to the delivery of the container's output.
//!
//! The CLIs attach, then wait, on two connections. Once they have the exit code, they take any end of the output for
//! success. Their wait therefore ends only after the output has been sent, and fails if it was not.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::ApiError;

/// The latest attach to each container, by the container's ID.
#[derive(Clone, Default)]
pub(super) struct Deliveries(Arc<Mutex<HashMap<String, watch::Receiver<Option<ApiError>>>>>);

/// Output that is being sent. Dropping it means that all was sent, or that the client has left.
pub(super) struct Delivery(watch::Sender<Option<ApiError>>);

impl Deliveries {
    pub(super) fn begin(&self, container: &str) -> Delivery {
        let (sender, receiver) = watch::channel(None);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, receiver| is_in_progress(receiver));
        all.insert(container.to_owned(), receiver);
        Delivery(sender)
    }

    /// Returns the outcome of the container's latest attach, or success if it has none.
    pub(super) fn outcome(&self, container: &str) -> impl Future<Output = Result<(), ApiError>> + use<> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let open = all.get(container).filter(|receiver| is_in_progress(receiver)).cloned();
        async move {
            let Some(mut receiver) = open else { return Ok(()) };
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
