//! Hands the upgraded connections of buildx clients to the builder's gRPC services.

use shoal_api::{BuildKitBackend, BuildSession, UpgradedConnection};
use shoal_boxed_async::boxed_async;

use super::build::Builds;

#[boxed_async]
impl BuildKitBackend for Builds {
    async fn serve_buildkit(&self, connection: Box<dyn UpgradedConnection>) {
        self.buildkit.serve(connection).await;
    }

    async fn serve_build_session(&self, session: BuildSession, connection: Box<dyn UpgradedConnection>) {
        self.buildkit
            .serve_session(session.id, session.shared_key, connection)
            .await;
    }
}
