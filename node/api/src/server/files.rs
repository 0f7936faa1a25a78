//! Handlers for a container's files: the archive endpoints, changes, export and commit.

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;

use super::app::App;
use super::call::Call;
use super::image_transfer::upload;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::types::{ContainerConfig, IdResponse, PathStat};
use crate::{ApiError, CommitRequest, ExtractQuery};

pub(super) async fn stat(app: &App, call: &Call) -> HandlerResult {
    let stat = app.backend.files.stat_path(call.object(), path(&call.params)?).await?;
    with_stat(&stat, StatusCode::OK.into_response())
}

pub(super) async fn read(app: &App, call: &Call) -> HandlerResult {
    let (stat, archive) = app
        .backend
        .files
        .read_archive(call.object(), path(&call.params)?)
        .await?;
    with_stat(&stat, tar(archive))
}

pub(super) async fn extract(app: &App, call: &Call) -> HandlerResult {
    let archive = upload(app, call.take_body());
    let query = ExtractQuery {
        path: path(&call.params)?.to_owned(),
        no_overwrite_dir_non_dir: call.params.flag("noOverwriteDirNonDir"),
        copy_uid_gid: call.params.flag("copyUIDGID"),
    };
    app.backend.files.extract_archive(call.object(), query, archive).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn changes(app: &App, call: &Call) -> HandlerResult {
    let changes = app.backend.files.container_changes(call.object()).await?;
    // Docker sends `null` for none.
    response::json(&Some(changes).filter(|changes| !changes.is_empty()))
}

pub(super) async fn export(app: &App, call: &Call) -> HandlerResult {
    Ok(tar(app.backend.files.export_container(call.object()).await?))
}

pub(super) async fn commit(app: &App, call: &Call) -> HandlerResult {
    let config: Option<ContainerConfig> = call.json()?;
    let params = &call.params;
    let request = CommitRequest {
        container: params.text("container").to_owned(),
        repository: params.text("repo").to_owned(),
        tag: params.text("tag").to_owned(),
        author: params.text("author").to_owned(),
        comment: params.text("comment").to_owned(),
        pause: params.flag_or("pause", true),
        config: config.unwrap_or_default(),
        changes: params.all("changes"),
    };
    let id = app.backend.files.commit_container(request).await?;
    response::json_with(StatusCode::CREATED, &IdResponse { id })
}

fn path(params: &Params) -> Result<&str, ApiError> {
    match params.text("path") {
        "" => Err(ApiError::invalid_parameter("bad parameter: path cannot be empty")),
        path => Ok(path),
    }
}

fn with_stat(stat: &PathStat, response: Response) -> HandlerResult {
    let value = stat.to_header().map_err(|error| ApiError::from_source(&error))?;
    Ok(([(PathStat::HEADER, value)], response).into_response())
}

/// Responds with a tar archive. An error or a shutdown breaks the connection, so that the client cannot mistake part of
/// the archive for all of it.
pub(super) fn tar(archive: BoxStream<'static, Result<Bytes, ApiError>>) -> Response {
    let archive = archive.inspect_err(|error| tracing::warn!(error = ?error.message, "failed to finish an archive"));
    (
        [(header::CONTENT_TYPE, "application/x-tar")],
        Body::from_stream(archive),
    )
        .into_response()
}
