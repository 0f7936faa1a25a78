//! Fake container files: every path is a directory, except `/missing`. The archive of `/broken` fails midway.

use std::io;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use shoal_api::types::{FilesystemChange, PathStat};
use shoal_api::{ApiError, CommitRequest, ExtractQuery, FilesBackend};
use shoal_boxed_async::boxed_async;

use super::{Fake, no_such, time};

#[boxed_async]
impl FilesBackend for Fake {
    async fn stat_path(&self, id: &str, path: &str) -> Result<PathStat, ApiError> {
        self.record(format!("stat_path({id}, {path})"));
        stat(path)
    }

    async fn read_archive(
        &self,
        id: &str,
        path: &str,
    ) -> Result<(PathStat, BoxStream<'static, Result<Bytes, ApiError>>), ApiError> {
        self.record(format!("read_archive({id}, {path})"));
        let end = if path == "/broken" {
            Err(ApiError::system("the disk failed"))
        } else {
            Ok(Bytes::from("ive"))
        };
        Ok((stat(path)?, stream::iter([Ok(Bytes::from("arch")), end]).boxed()))
    }

    async fn extract_archive(
        &self,
        id: &str,
        query: ExtractQuery,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError> {
        stat(&query.path)?;
        let chunks: Vec<Bytes> = archive
            .try_collect()
            .await
            .map_err(|error| ApiError::from_source(&error))?;
        self.record(format!(
            "extract_archive({id}, {query:?}, {} bytes)",
            chunks.concat().len()
        ));
        Ok(())
    }

    async fn container_changes(&self, id: &str) -> Result<Vec<FilesystemChange>, ApiError> {
        self.record(format!("container_changes({id})"));
        Ok(if id == "stopped" {
            Vec::new()
        } else {
            vec![FilesystemChange {
                path: "/new".into(),
                kind: 1,
            }]
        })
    }

    async fn export_container(&self, id: &str) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        self.record(format!("export_container({id})"));
        Ok(stream::iter([Ok(Bytes::from("root"))]).boxed())
    }

    async fn commit_container(&self, request: CommitRequest) -> Result<String, ApiError> {
        let CommitRequest {
            container,
            repository,
            tag,
            author,
            comment,
            pause,
            config,
            changes,
        } = request;
        let query = format!("{container}, {repository}:{tag}, {author}, {comment}, pause: {pause}");
        self.record(format!("commit_container({query}, user: {}, {changes:?})", config.user));
        Ok("sha256:abc".to_owned())
    }
}

fn stat(path: &str) -> Result<PathStat, ApiError> {
    if path == "/missing" {
        return Err(no_such("file", path));
    }
    Ok(PathStat {
        name: "etc".into(),
        size: 5,
        mode: PathStat::go_mode(0o040_755),
        mtime: time(1),
        ..PathStat::default()
    })
}
