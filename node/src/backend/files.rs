//! API backend for a container's files: `cp`, `diff`, `export` and `commit`.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use shoal_api::types::{FilesystemChange, PathStat, Timestamp};
use shoal_api::{ApiError, CommitRequest, ExtractQuery, FilesBackend};
use shoal_boxed_async::boxed_async;
use shoal_engine::{CommitOptions, CopyOptions};
use shoal_image::archive::Change;
use shoal_worker::WorkerHandle;

use super::containers::container_error;
use super::images::{image_error, new_name};
use crate::convert;

/// Reads and writes the files of this node's containers.
pub(super) struct Files {
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl FilesBackend for Files {
    async fn stat_path(&self, id: &str, path: &str) -> Result<PathStat, ApiError> {
        self.worker
            .containers()
            .files()
            .stat_path(id, path)
            .await
            .map(path_stat)
            .map_err(container_error)
    }

    async fn read_archive(
        &self,
        id: &str,
        path: &str,
    ) -> Result<(PathStat, BoxStream<'static, Result<Bytes, ApiError>>), ApiError> {
        let (stat, archive) = self
            .worker
            .containers()
            .files()
            .read_archive(id, path)
            .await
            .map_err(container_error)?;
        Ok((path_stat(stat), archive.map_err(container_error).boxed()))
    }

    async fn extract_archive(
        &self,
        id: &str,
        query: ExtractQuery,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError> {
        let ExtractQuery {
            path,
            no_overwrite_dir_non_dir,
            copy_uid_gid,
        } = query;
        let options = CopyOptions {
            chown_to_user: copy_uid_gid,
            no_overwrite_dir_non_dir,
        };
        self.worker
            .containers()
            .files()
            .extract_archive(id, &path, options, archive)
            .await
            .map_err(container_error)
    }

    async fn container_changes(&self, id: &str) -> Result<Vec<FilesystemChange>, ApiError> {
        let files = self.worker.containers().files();
        let changes = files.changes(id).await.map_err(container_error)?;
        // These are the numbers of Docker's API.
        let kind = |change| match change {
            Change::Modified => 0,
            Change::Added => 1,
            Change::Deleted => 2,
        };
        Ok(changes
            .into_iter()
            .map(|(path, change)| FilesystemChange {
                path: path.display().to_string(),
                kind: kind(change),
            })
            .collect())
    }

    async fn export_container(&self, id: &str) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let files = self.worker.containers().files();
        let archive = files.export(id).await.map_err(container_error)?;
        Ok(archive.map_err(container_error).boxed())
    }

    async fn commit_container(&self, request: CommitRequest) -> Result<String, ApiError> {
        let engine = self.worker.containers();
        let name = new_name(&request.repository, &request.tag)?;
        let record = engine.inspect(&request.container).map_err(container_error)?.record;
        let images = self.worker.images();
        let parent = images.inspect(&record.image_id).map_err(|error| image_error(&error))?;
        let (base, mut config) = images
            .open_image(&parent.id)
            .await
            .map_err(|error| image_error(&error))?;
        config.config = convert::commit_config(&record.config, request.config).map_err(invalid)?;
        // The new image also declares the anonymous volumes that the container was created with.
        let volumes = &mut config.config.volumes;
        volumes.extend(engine.spec(&record.id).map(|spec| spec.volumes).unwrap_or_default());
        volumes.sort();
        volumes.dedup();
        shoal_build::apply_changes(&mut config, &request.changes).map_err(invalid)?;
        config.author = request.author;
        config.comment = request.comment;
        let options = CommitOptions {
            base,
            config,
            name,
            pause: request.pause,
        };
        let image = engine.files().commit(&record.id, options).await;
        Ok(image.map_err(container_error)?.to_string())
    }
}

fn invalid(error: impl std::error::Error + 'static) -> ApiError {
    ApiError::invalid_parameter(shoal_fs::chain(&error))
}

fn path_stat(stat: shoal_engine::PathStat) -> PathStat {
    PathStat {
        name: stat.name,
        size: stat.size,
        mode: PathStat::go_mode(stat.mode),
        mtime: Timestamp::from_unix_nanos(stat.mtime).unwrap_or_default(),
        link_target: stat.link_target,
    }
}
