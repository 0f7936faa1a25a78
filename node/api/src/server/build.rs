//! The handlers of `POST /build` and `POST /build/cancel`.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderValue, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::app::App;
use super::call::Call;
use super::image_transfer::upload;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::types::{HostConfig, ProgressMessage, decode};
use crate::{ApiError, BuildClient, BuildQuery};

pub(super) async fn cancel(app: &App, call: &Call) -> HandlerResult {
    let id = call.params.text("id");
    if id.is_empty() {
        return Err(ApiError::invalid_parameter(
            "build ID not provided: add the parameter id",
        ));
    }
    app.backend.builds.cancel_build(id);
    response::empty(StatusCode::OK)
}

/// An element of the parameter `outputs`: a BuildKit exporter and its options.
#[derive(Deserialize)]
struct Output {
    #[serde(rename = "Type")]
    kind: String,
    #[serde(rename = "Attrs")]
    options: Option<BTreeMap<String, String>>,
}

/// Starts a build and streams its progress. The response begins without waiting for the first message, which a quiet
/// build sends only at its end. Otherwise a client that disconnects would not cancel the build, because only a response
/// that has begun is dropped then.
pub(super) async fn build(app: &App, call: &Call) -> HandlerResult {
    let context = upload(app, call.take_body());
    let messages = app
        .backend
        .builds
        .build_image(query(&call.params, call.request.headers())?, context)
        .await?;
    // A shutdown adds a failure as the last message, because clients take a stream without one for a success.
    let shutdown = app.shutdown.clone();
    let stopped = stream::once(async move {
        shutdown
            .is_cancelled()
            .then(|| ProgressMessage::failure("the build was cancelled because the daemon is stopping"))
    });
    let stopped = stopped.filter_map(std::future::ready);
    let is_buildkit = call.params.text("version") == "2";
    let lines = messages
        .take_until(app.shutdown.clone().cancelled_owned())
        .chain(stopped)
        .map(move |mut message| {
            // Clients of BuildKit tell the image's ID from other `aux` messages by this name.
            if is_buildkit && message.aux.is_some() && message.id.is_empty() {
                "moby.image.id".clone_into(&mut message.id);
            }
            response::progress_line(&message)
        });
    Ok(response::streaming("application/json", lines, &app.abort))
}

/// Parses the parameters and headers of a build. `rm` and `forcerm` are ignored, because no step leaves a container.
fn query(params: &Params, headers: &HeaderMap) -> Result<BuildQuery, ApiError> {
    check_supported(params)?;
    let text = |name| params.text(name).to_owned();
    let number = |name| params.number(name).map(Option::unwrap_or_default);
    // The client sends null for `--build-arg NAME` if its environment lacks the variable. The default then applies.
    let args: BTreeMap<String, Option<String>> = json(params, "buildargs")?;
    let client = if params.flag("shoal.client") {
        BuildClient::Shoal
    } else if params.text("version") == "2" {
        BuildClient::BuildKit
    } else {
        BuildClient::Classic
    };
    let outputs: Vec<Output> = json(params, "outputs")?;
    let has_buildkit_session = client == BuildClient::BuildKit && !params.text("session").is_empty();
    if !outputs.is_empty() && !has_buildkit_session {
        return Err(ApiError::not_implemented(
            "POST /build does not support outputs without version=2 and a session: build with buildx",
        ));
    }
    Ok(BuildQuery {
        client,
        id: text("buildid"),
        session: text("session"),
        outputs: outputs
            .into_iter()
            .map(|output| (output.kind, output.options.unwrap_or_default()))
            .collect(),
        contexts: json(params, "shoal.contexts")?,
        dockerfile_name: text("shoal.dockerfile-name"),
        tags: params.all("t").into_iter().filter(|tag| !tag.is_empty()).collect(),
        dockerfile: text("dockerfile"),
        remote: text("remote"),
        target: text("target"),
        platform: text("platform"),
        args: args
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect(),
        labels: json(params, "labels")?,
        cache_from: json(params, "cachefrom")?,
        no_cache: params.flag("nocache"),
        pull: params.flag("pull"),
        squash: params.flag("squash"),
        quiet: params.flag("q"),
        host_config: HostConfig {
            network_mode: text("networkmode"),
            extra_hosts: Some(params.all("extrahosts")),
            memory: number("memory")?,
            memory_swap: number("memswap")?,
            cpu_shares: number("cpushares")?,
            cpu_period: number("cpuperiod")?,
            cpu_quota: number("cpuquota")?,
            cpuset_cpus: text("cpusetcpus"),
            cpuset_mems: text("cpusetmems"),
            cgroup_parent: text("cgroupparent"),
            shm_size: number("shmsize")?,
            ulimits: json(params, "ulimits")?,
            ..HostConfig::default()
        },
        // As in Docker, malformed credentials count as none.
        credentials: headers
            .get("x-registry-config")
            .and_then(decode_base64url)
            .and_then(|json| decode(&json).ok())
            .unwrap_or_default(),
        secrets: secrets(headers)?,
    })
}

fn check_supported(params: &Params) -> Result<(), ApiError> {
    if !params.all("securityopt").is_empty() {
        return Err(ApiError::invalid_parameter(
            "security options are not supported on linux: leave out securityopt",
        ));
    }
    let isolation = params.text("isolation");
    if !matches!(isolation, "" | "default") {
        return Err(ApiError::invalid_parameter(format!(
            "unsupported isolation: {isolation:?}: use default"
        )));
    }
    match params.text("version") {
        "" | "1" | "2" => Ok(()),
        version => Err(ApiError::invalid_parameter(format!(
            "invalid version {version:?}: use 1 or 2"
        ))),
    }
}

/// Parses a parameter that holds JSON. Absent and `null` give the default.
fn json<T: DeserializeOwned + Default>(params: &Params, name: &str) -> Result<T, ApiError> {
    match params.text(name) {
        "" | "null" => Ok(T::default()),
        text => decode(text.as_bytes())
            .map_err(|error| ApiError::invalid_parameter(format!("error reading {name}: {error}"))),
    }
}

/// Decodes a header in base64url, with or without padding.
fn decode_base64url(header: &HeaderValue) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(header.to_str().ok()?.trim_end_matches('=')).ok()
}

fn decode_secrets(header: &HeaderValue) -> Option<BTreeMap<String, Vec<u8>>> {
    let encoded: BTreeMap<String, String> = serde_json::from_slice(&decode_base64url(header)?).ok()?;
    let mut secrets = BTreeMap::new();
    for (id, value) in encoded {
        secrets.insert(id, STANDARD.decode(value).ok()?);
    }
    Some(secrets)
}

/// Returns the build's secrets by ID. The error does not quote the header, which holds them.
fn secrets(headers: &HeaderMap) -> Result<BTreeMap<String, Vec<u8>>, ApiError> {
    let Some(header) = headers.get("x-shoal-build-secrets") else {
        return Ok(BTreeMap::new());
    };
    decode_secrets(header).ok_or_else(|| {
        ApiError::invalid_parameter(
            "invalid X-Shoal-Build-Secrets header: expected base64url of a JSON object that maps IDs to base64 values",
        )
    })
}
