//! The fake's builder. It records the request, and reports the context's size.

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use shoal_api::types::ProgressMessage;
use shoal_api::{ApiError, BuildBackend, BuildQuery};
use shoal_boxed_async::boxed_async;

use super::Fake;

#[boxed_async]
impl BuildBackend for Fake {
    fn cancel_build(&self, id: &str) {
        self.record(format!("cancel_build({id})"));
    }

    async fn build_image(
        &self,
        query: BuildQuery,
        context: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<BoxStream<'static, ProgressMessage>, ApiError> {
        let BuildQuery {
            tags,
            args,
            host_config,
            credentials,
            secrets,
            ..
        } = query;
        let users: Vec<_> = credentials
            .iter()
            .map(|(registry, auth)| format!("{}@{registry}", auth.username))
            .collect();
        let memory = host_config.memory;
        let ulimits = host_config.ulimits.unwrap_or_default();
        let ulimits: Vec<_> = ulimits
            .iter()
            .map(|limit| format!("{}={}", limit.name, limit.soft))
            .collect();
        self.record(format!(
            "build_image({tags:?}, {args:?}, {memory}, {ulimits:?}, {users:?}, {secrets:?})"
        ));
        let size = context
            .fold(0, |size, chunk| async move { size + chunk.unwrap().len() })
            .await;
        Ok(stream::iter([ProgressMessage::stream(format!("{size} bytes\n"))]).boxed())
    }
}
