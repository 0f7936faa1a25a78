//! The fake's side of BuildKit's upgraded connections. It echoes its arguments and closes the connection.

use shoal_api::{BuildKitBackend, BuildSession, UpgradedConnection};
use shoal_boxed_async::boxed_async;
use tokio::io::AsyncWriteExt as _;

use super::Fake;

#[boxed_async]
impl BuildKitBackend for Fake {
    async fn serve_buildkit(&self, mut connection: Box<dyn UpgradedConnection>) {
        connection.write_all(b"grpc").await.unwrap();
    }

    async fn serve_build_session(&self, session: BuildSession, mut connection: Box<dyn UpgradedConnection>) {
        connection
            .write_all(format!("session {} {}", session.id, session.shared_key).as_bytes())
            .await
            .unwrap();
    }
}
