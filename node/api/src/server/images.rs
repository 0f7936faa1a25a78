//! Handlers for images. Image names contain slashes, so the operation is taken from the end of the path.

use std::io;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use tokio::sync::mpsc;

use super::app::App;
use super::params::{Params, RegistryAuth};
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use super::version_gates;
use crate::error::ApiError;
use crate::limits::UPLOAD_CHUNKS_MAX;
use crate::query::{ImageListQuery, ImageRemoveQuery, PullRequest};

pub(super) async fn list(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> HandlerResult {
    let query = ImageListQuery {
        all: params.flag("all"),
        filters: params.filters(&["before", "dangling", "label", "reference", "since", "until"])?,
        shared_size: params.flag("shared-size"),
    };
    let mut images = app.backend.list_images(query).await?;
    images.iter_mut().for_each(|image| version_gates::image_summary(version, image));
    response::json(&images)
}

pub(super) async fn pull(State(app): State<App>, params: Params, RegistryAuth(auth): RegistryAuth) -> HandlerResult {
    if !params.text("fromSrc").is_empty() {
        return Err(ApiError::not_implemented(
            "POST /images/create with fromSrc (import) is not supported by Shoal yet: load an archive created by docker save instead",
        ));
    }
    if params.text("fromImage").is_empty() {
        return Err(ApiError::invalid_parameter("fromImage is empty: specify the image to pull"));
    }
    let request = PullRequest {
        image: params.text("fromImage").to_owned(),
        tag: params.text("tag").to_owned(),
        platform: params.text("platform").to_owned(),
        auth: auth.unwrap_or_default(),
    };
    response::progress(app.backend.pull_image(request).await?, &app.shutdown).await
}

pub(super) async fn load(State(app): State<App>, params: Params, body: Body) -> HandlerResult {
    let (sender, receiver) = mpsc::channel(UPLOAD_CHUNKS_MAX);
    app.spawn(pump(body, sender));
    let chunks = futures_util::stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    });
    let messages = app.backend.load_image(chunks.boxed(), params.flag_or("quiet", true)).await?;
    response::progress(messages, &app.shutdown).await
}

/// Handles image inspect (`/json`) and image history (`/history`).
pub(super) async fn read(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    Path(rest): Path<String>,
) -> HandlerResult {
    if let Some(name) = rest.strip_suffix("/history") {
        return response::json(&app.backend.image_history(name).await?);
    }
    let name = rest.strip_suffix("/json").ok_or_else(|| ApiError::not_found("page not found"))?;
    let mut image = app.backend.inspect_image(name).await?;
    version_gates::image_inspect(version, &mut image);
    response::json(&image)
}

pub(super) async fn tag(State(app): State<App>, Path(rest): Path<String>, params: Params) -> HandlerResult {
    let name = rest.strip_suffix("/tag").ok_or_else(|| ApiError::not_found("page not found"))?;
    app.backend.tag_image(name, params.text("repo"), params.text("tag")).await?;
    response::empty(StatusCode::CREATED)
}

pub(super) async fn remove(State(app): State<App>, Path(name): Path<String>, params: Params) -> HandlerResult {
    let query = ImageRemoveQuery { force: params.flag("force"), keep_parents: params.flag("noprune") };
    response::json(&app.backend.remove_image(&name, query).await?)
}

/// Forwards an upload to the backend. If the backend stops reading, drains the rest, because a client that is cut off
/// while sending does not read the response.
async fn pump(mut body: Body, sender: mpsc::Sender<io::Result<Bytes>>) {
    while let Some(frame) = body.frame().await {
        let chunk = match frame.map(hyper::body::Frame::into_data) {
            Ok(Ok(data)) => Ok(data),
            Ok(Err(_trailers)) => continue,
            Err(error) => Err(io::Error::other(error)),
        };
        let broken = chunk.is_err();
        if !sender.is_closed() && sender.send(chunk).await.is_err() {
            tracing::debug!("discarding the rest of an upload");
        }
        if broken {
            return;
        }
    }
}
