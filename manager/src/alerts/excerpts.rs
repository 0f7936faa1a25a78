//! Reads the log lines that a message quotes. A message is never held back for them: it goes out without those that
//! cannot be read in time.

use shoal_manager_core::alerts::{Excerpt, Message};
use shoal_proto::model::LogTarget;
use tokio::time::{Instant, timeout_at};

use crate::limits::ALERT_LOG_TIMEOUT;
use crate::{LogStream, ManagerHandle};

pub(super) async fn read(manager: &ManagerHandle, message: &mut Message) {
    let deadline = Instant::now() + ALERT_LOG_TIMEOUT;
    for item in &mut message.items {
        if timeout_at(deadline, fill(manager, &mut item.excerpt)).await.is_err() {
            tracing::debug!(task = item.excerpt.name, "timed out reading a log for a notification");
        }
    }
}

async fn fill(manager: &ManagerHandle, excerpt: &mut Excerpt) {
    let Some(source) = excerpt.source.take() else { return };
    let target = LogTarget::Task(source.task);
    let mut batches = match manager.read_logs(target, source.service, source.options()).await {
        Ok(batches) => batches,
        Err(error) => return tracing::debug!(%error, task = excerpt.name, "failed to read a log for a notification"),
    };
    while let Some(Ok(batch)) = batches.recv().await {
        for line in batch.iter().filter(|line| line.stream != LogStream::Warning) {
            excerpt.push(&String::from_utf8_lossy(&line.text));
        }
    }
}
