//! Handlers for images. Image names contain slashes, so the operation is taken from the end of the path.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::params::{Params, parse_until};
use super::response::{self, HandlerResult};
use super::{image_transfer, version_gates};
use crate::types::Timestamp;
use crate::{ApiError, ImageListQuery, ImageRemoveQuery, PullRequest};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let params = &call.params;
    let mut filters = params.filters(&["before", "dangling", "label", "reference", "since", "until"])?;
    // Before API 1.25, the parameter `filter` selected images by their reference.
    let has_legacy_filter = call.version.before(25) && !params.text("filter").is_empty();
    if has_legacy_filter && !filters.contains("reference") {
        filters.insert("reference", params.text("filter"));
    }
    let times: Vec<Timestamp> = filters.values("until").map(parse_until).collect::<Result<_, _>>()?;
    let until = times.into_iter().min();
    let query = ImageListQuery {
        all: params.flag("all"),
        filters,
        until,
        shared_size: params.flag("shared-size"),
    };
    let mut images = app.backend.images.list_images(query).await?;
    for image in &mut images {
        version_gates::image_summary(call.version, image);
        if call.version.before(51) {
            // Earlier API versions do not count an image's containers, and report that as -1.
            image.containers = -1;
        }
    }
    response::json(&images)
}

/// Fails if the parameter `key` names a platform that the image is not for.
async fn check_platform(app: &App, image: &str, params: &Params, key: &str) -> Result<(), ApiError> {
    match image_transfer::platform(params, key)?.as_str() {
        "" => Ok(()),
        platform => app.backend.images.check_image_platform(image, platform).await,
    }
}

/// Handles pull and import.
pub(super) async fn create(app: &App, call: &Call) -> HandlerResult {
    let params = &call.params;
    let auth = call.registry_auth();
    let body = image_transfer::upload(app, call.take_body());
    if params.text("fromImage").is_empty() && !params.text("fromSrc").is_empty() {
        return image_transfer::import(app, params, body).await;
    }
    // A pull has no use for the body. Dropping the stream drains it.
    drop(body);
    if params.text("fromImage").is_empty() {
        return Err(ApiError::invalid_parameter(
            "fromImage is empty: specify the image to pull",
        ));
    }
    let request = PullRequest {
        image: params.text("fromImage").trim_end_matches(':').to_owned(),
        tag: params.text("tag").to_owned(),
        platform: params.text("platform").to_owned(),
        auth: auth.unwrap_or_default(),
    };
    response::progress(app.backend.images.pull_image(request).await?, &app.shutdown).await
}

/// Handles search, save, history, attestations and inspect. Search and save have no endpoints of their own, because
/// those would hide the images named `search` and `get` from DELETE.
pub(super) async fn read(app: &App, call: &Call) -> HandlerResult {
    let rest = call.object();
    let params = &call.params;
    let auth = call.registry_auth();
    match rest.rsplit_once('/') {
        None if rest == "search" => image_transfer::search(app, params, auth.unwrap_or_default()).await,
        None if rest == "get" => image_transfer::save(app, call.version, params.all("names"), params).await,
        Some((name, "get")) => image_transfer::save(app, call.version, vec![name.to_owned()], params).await,
        Some((name, "history")) => {
            if !call.version.before(48) {
                check_platform(app, name, params, "platform").await?;
            }
            response::json(&app.backend.images.image_history(name).await?)
        }
        Some((_, "attestations")) => Err(ApiError::not_implemented(
            "the legacy image store does not support attestations: like it, Shoal stores only the image itself; read \
             them from the registry",
        )),
        Some((name, "json")) => {
            if !call.version.before(49) {
                check_platform(app, name, params, "platform").await?;
            }
            let mut image = app.backend.images.inspect_image(name).await?;
            version_gates::image_inspect(call.version, &mut image);
            response::json(&image)
        }
        _ => Err(ApiError::not_found("page not found")),
    }
}

pub(super) async fn tag_or_push(app: &App, call: &Call) -> HandlerResult {
    let auth = call.registry_auth();
    match call.object().rsplit_once('/') {
        Some((name, "push")) => {
            image_transfer::push(app, call.version, name, &call.params, auth.unwrap_or_default()).await
        }
        Some((name, "tag")) => {
            app.backend
                .images
                .tag_image(name, call.params.text("repo"), call.params.text("tag"))
                .await?;
            response::empty(StatusCode::CREATED)
        }
        _ => Err(ApiError::not_found("page not found")),
    }
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    let name = call.object();
    if !call.version.before(50) {
        check_platform(app, name, &call.params, "platforms").await?;
    }
    let query = ImageRemoveQuery {
        force: call.params.flag("force"),
        keep_parents: call.params.flag("noprune"),
    };
    response::json(&app.backend.images.remove_image(name, query).await?)
}
