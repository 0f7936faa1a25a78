//! An empty log source.

use futures_util::stream::{BoxStream, StreamExt, pending};
use shoal_engine::{ContainerError, LogQuery};
use shoal_proto::model::{LogTarget, TaskId};

use crate::session::{Lines, LogSource};

/// A host without containers.
#[derive(Debug)]
pub(crate) struct NoLogs;

#[shoal_boxed_async::boxed_async]
impl LogSource for NoLogs {
    fn containers(&self, _: LogTarget) -> Vec<(String, TaskId)> {
        Vec::new()
    }

    fn container_creations(&self) -> BoxStream<'static, ()> {
        pending().boxed()
    }

    async fn lines(&self, container: &str, _: LogQuery) -> Result<Lines, ContainerError> {
        Err(ContainerError::NotFound(container.to_owned()))
    }
}
