//! Handlers for a container's files: the archive endpoints, changes, export and commit.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;

use super::app::App;
use super::image_transfer::upload;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::error::ApiError;
use crate::files::{CommitRequest, ExtractQuery};
use crate::types::{ContainerConfig, IdResponse, PathStat};

pub(super) async fn stat(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    with_stat(&app.backend.files.stat_path(&id, path(&params)?).await?, StatusCode::OK.into_response())
}

pub(super) async fn read(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    let (stat, archive) = app.backend.files.read_archive(&id, path(&params)?).await?;
    with_stat(&stat, tar(archive))
}

pub(super) async fn extract(
    State(app): State<App>,
    Path(id): Path<String>,
    params: Params,
    body: Body,
) -> HandlerResult {
    let archive = upload(&app, body);
    let query = ExtractQuery {
        path: path(&params)?.to_owned(),
        no_overwrite_dir_non_dir: params.flag("noOverwriteDirNonDir"),
        copy_uid_gid: params.flag("copyUIDGID"),
    };
    app.backend.files.extract_archive(&id, query, archive).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn changes(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    let changes = app.backend.files.container_changes(&id).await?;
    // Docker sends `null` for none.
    response::json(&Some(changes).filter(|changes| !changes.is_empty()))
}

pub(super) async fn export(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    Ok(tar(app.backend.files.export_container(&id).await?))
}

pub(super) async fn commit(
    State(app): State<App>,
    params: Params,
    JsonBody(config): JsonBody<Option<ContainerConfig>>,
) -> HandlerResult {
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
    response::json_with(StatusCode::CREATED, &IdResponse { id: app.backend.files.commit_container(request).await? })
}

fn path(params: &Params) -> Result<&str, ApiError> {
    let path = Some(params.text("path")).filter(|path| !path.is_empty());
    path.ok_or_else(|| ApiError::invalid_parameter("bad parameter: path cannot be empty"))
}

fn with_stat(stat: &PathStat, response: Response) -> HandlerResult {
    let value = stat.to_header().map_err(|error| ApiError::from_source(&error))?;
    Ok(([(PathStat::HEADER, value)], response).into_response())
}

/// An error or a shutdown breaks the connection, so that the client cannot mistake part of an archive for all of it.
fn tar(archive: BoxStream<'static, Result<Bytes, ApiError>>) -> Response {
    let archive = archive.inspect_err(|error| tracing::warn!(error = ?error.message, "failed to finish an archive"));
    ([(header::CONTENT_TYPE, "application/x-tar")], Body::from_stream(archive)).into_response()
}
