//! Handlers for push, save, load, import and search, and the forwarding of uploads to the backend.

use std::io;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use tokio::sync::mpsc;

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use crate::limits::UPLOAD_CHUNKS_MAX;
use crate::types::{AuthConfig, Filters, OciPlatform, ProgressMessage};
use crate::{ApiError, ImportRequest, PushRequest, SearchQuery};

pub(super) async fn push(
    app: &App,
    version: ApiVersion,
    name: &str,
    params: &Params,
    auth: AuthConfig,
) -> HandlerResult {
    let platform = if version.before(46) {
        String::new()
    } else {
        platform(params, "platform")?
    };
    let request = PushRequest {
        image: name.to_owned(),
        tag: params.text("tag").to_owned(),
        platform,
        auth,
    };
    response::progress(app.backend.image_transfer.push_image(request).await?, &app.shutdown).await
}

/// Streams a tar archive of the images. A failure after the first bytes, or a shutdown, breaks the connection, so that
/// the client keeps no partial archive.
pub(super) async fn save(app: &App, version: ApiVersion, names: Vec<String>, params: &Params) -> HandlerResult {
    if names.is_empty() {
        return Err(ApiError::invalid_parameter(
            "names is empty: specify the images to save",
        ));
    }
    let platform = if version.before(48) {
        String::new()
    } else {
        platform(params, "platform")?
    };
    let chunks = app.backend.image_transfer.save_images(names, &platform).await?;
    let chunks = chunks.inspect_err(|error| tracing::error!(%error, "failed to save images"));
    Ok(response::streaming("application/x-tar", chunks, &app.shutdown))
}

/// Loads images from an uploaded archive. As in Docker, even an error before the first message is sent in the progress
/// stream, not as an HTTP status.
pub(super) async fn load(app: &App, call: &Call) -> HandlerResult {
    let archive = upload(app, call.take_body());
    let platform = if call.version.before(48) {
        String::new()
    } else {
        platform(&call.params, "platform")?
    };
    let messages = app
        .backend
        .image_transfer
        .load_image(archive, &platform, call.params.flag_or("quiet", true))
        .await;
    // A failure to start becomes the only item of the stream.
    let messages = stream::iter([messages]).try_flatten();
    let messages = messages.map(|message| Ok(message.unwrap_or_else(|error| ProgressMessage::failure(error.message))));
    response::progress(messages.boxed(), &app.shutdown).await
}

pub(super) async fn find_project_files(app: &App, call: &Call) -> HandlerResult {
    let stack = call.object();
    let digest = call.second_object();
    response::json(&app.backend.images.project_files(stack, digest, None).await?)
}

pub(super) async fn add_project_files(app: &App, call: &Call) -> HandlerResult {
    let archive = Some(upload(app, call.take_body()));
    let stack = call.object();
    let digest = call.second_object();
    response::json(&app.backend.images.project_files(stack, digest, archive).await?)
}

pub(super) async fn import(app: &App, params: &Params, body: BoxStream<'static, io::Result<Bytes>>) -> HandlerResult {
    let text = |name| params.text(name).to_owned();
    let request = ImportRequest {
        source: text("fromSrc"),
        repository: text("repo"),
        tag: text("tag"),
        message: text("message"),
        changes: params.all("changes"),
        platform: text("platform"),
    };
    response::progress(
        app.backend.image_transfer.import_image(request, body).await?,
        &app.shutdown,
    )
    .await
}

pub(super) async fn search(app: &App, params: &Params, auth: AuthConfig) -> HandlerResult {
    let filters = params.filters(&["is-automated", "is-official", "stars"])?;
    let is_automated = flag_filter(&filters, "is-automated")?;
    let is_official = flag_filter(&filters, "is-official")?;
    let mut stars_min = 0_i64;
    for value in filters.values("stars") {
        let invalid =
            |_| ApiError::invalid_parameter(format!("invalid filter 'stars={value}': expected a whole number"));
        stars_min = stars_min.max(value.parse().map_err(invalid)?);
    }
    let limit = match params.number("limit")? {
        None | Some(0) => 25,
        Some(limit @ 1..=100) => limit,
        Some(limit) => {
            return Err(ApiError::invalid_parameter(format!(
                "limit {limit} is outside the range of [1, 100]"
            )));
        }
    };
    let term = params.text("term").to_owned();
    if term.contains("://") {
        let message = format!("invalid repository name: repository name ({term}) should not have a scheme");
        return Err(ApiError::invalid_parameter(message));
    }
    let mut results = app
        .backend
        .image_transfer
        .search_images(SearchQuery { term, limit, auth })
        .await?;
    results.retain(|result| {
        result.star_count >= stars_min
            && is_official.is_none_or(|wanted| wanted == result.is_official)
            && is_automated.is_none_or(|wanted| wanted == result.is_automated)
    });
    response::json(&results)
}

/// Parses a boolean filter. Returns `None` if it is absent.
pub(super) fn flag_filter(filters: &Filters, key: &'static str) -> Result<Option<bool>, ApiError> {
    filters.allow_values(key, &["true", "false", "1", "0"])?;
    Ok(filters.values(key).next().map(|value| matches!(value, "true" | "1")))
}

/// Converts a parameter from an OCI platform in JSON to `OS/ARCHITECTURE[/VARIANT]`. Returns an empty string if the
/// parameter is absent.
pub(super) fn platform(params: &Params, name: &str) -> Result<String, ApiError> {
    let text = match params.all(name).as_slice() {
        [] => return Ok(String::new()),
        [text] if text.is_empty() => return Ok(String::new()),
        [text] => text.clone(),
        _ => {
            return Err(ApiError::invalid_parameter(
                "multiple platform parameters are not supported: give one",
            ));
        }
    };
    match serde_json::from_str::<OciPlatform>(&text) {
        Ok(platform) if !platform.os.is_empty() && !platform.architecture.is_empty() => {
            let name = format!("{}/{}/{}", platform.os, platform.architecture, platform.variant);
            Ok(name.trim_end_matches('/').to_owned())
        }
        _ => Err(ApiError::invalid_parameter(format!(
            r#"failed to parse platform {text:?}: expected JSON such as {{"os":"linux","architecture":"amd64"}}"#
        ))),
    }
}

/// Returns a request body as a stream. If the stream is dropped, the rest of the body is drained, because a client that
/// is cut off while sending does not read the response.
pub(super) fn upload(app: &App, body: Body) -> BoxStream<'static, io::Result<Bytes>> {
    let (sender, mut receiver) = mpsc::channel(UPLOAD_CHUNKS_MAX);
    app.spawn(pump(body, sender));
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}

/// Sends the body's chunks to `sender`. Keeps reading to the end of the body after the receiver is gone.
async fn pump(mut body: Body, sender: mpsc::Sender<io::Result<Bytes>>) {
    while let Some(frame) = body.frame().await {
        let chunk = match frame {
            Ok(frame) => match frame.into_data() {
                Ok(data) => Ok(data),
                Err(_trailers) => continue,
            },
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
