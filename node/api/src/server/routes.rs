//! The routing table. As in Docker, a wrong method on a known path returns 404.

use axum::Router;
use axum::http::Method;
use axum::routing::{get, post};

use super::app::App;
use super::{
    backup, build, buildkit, container_create, containers, distribution, dry_run, events, exec, files, http_routes,
    images, lifecycle, moves, networks, nodes, plugins, port_forward, protection, releases, secrets, services, swarm,
    swarm_usage, swarm_volumes, system, tasks, usage,
};
use crate::error::ApiError;

/// Builds the router. Paths do not include the API version prefix.
pub(super) fn router(app: App) -> Router {
    Router::new()
        .merge(system_routes())
        .merge(swarm_routes())
        .merge(images::routes())
        .merge(build::routes())
        .merge(buildkit::routes())
        .merge(lifecycle::routes())
        .merge(container_routes())
        .merge(files::routes())
        .merge(network_routes())
        .merge(plugins::routes())
        .merge(moves::routes())
        .merge(releases::routes())
        .merge(http_routes::routes())
        .merge(protection::routes())
        .merge(swarm_usage::routes())
        .merge(swarm_volumes::routes())
        .fallback(page_not_found)
        .method_not_allowed_fallback(page_not_found)
        .with_state(app)
}

/// Returns whether the handler streams the request body instead of receiving it buffered in memory.
pub(super) fn streams_body(method: &Method, path: &str) -> bool {
    match *method {
        Method::POST => ["/build", "/images/create", "/images/load", "/plugins/create", SWARM_RESTORE].contains(&path),
        Method::PUT => path.starts_with("/containers/") && path.ends_with("/archive"),
        _ => false,
    }
}

fn system_routes() -> Router<App> {
    Router::new()
        .route("/_ping", get(system::ping))
        .route("/version", get(system::version))
        .route("/info", get(system::info))
        .route("/auth", post(system::authenticate))
        .route("/distribution/{*rest}", get(distribution::inspect))
        .route("/system/df", get(usage::disk_usage))
        .route("/shoal/doctor", get(system::doctor))
        .route("/shoal/shutdown", post(system::shut_down_host))
        .route("/events", get(events::stream))
}

fn swarm_routes() -> Router<App> {
    Router::new()
        .route("/swarm", get(swarm::inspect))
        .route("/swarm/init", post(swarm::init))
        .route("/swarm/join", post(swarm::join))
        .route("/swarm/leave", post(swarm::leave))
        .route("/swarm/update", post(swarm::update))
        .route("/swarm/unlockkey", get(swarm::unlock_key))
        .route("/swarm/unlock", post(swarm::unlock))
        .route("/shoal/swarm/backup", post(backup::backup))
        .route(SWARM_RESTORE, post(backup::restore))
        .route("/nodes", get(nodes::list))
        .route("/nodes/{id}", get(nodes::inspect).delete(nodes::remove))
        .route("/nodes/{id}/update", post(nodes::update))
        .route("/services", get(services::list))
        .route("/services/create", post(services::create))
        .route("/services/{id}", get(services::inspect).delete(services::remove))
        .route("/services/{id}/update", post(services::update))
        .route("/services/{id}/logs", get(services::logs))
        .route("/tasks", get(tasks::list))
        .route("/tasks/{id}", get(tasks::inspect))
        .route("/tasks/{id}/logs", get(tasks::logs))
        .route("/shoal/tasks/{id}/explain", get(tasks::explain))
        .route("/shoal/services/{id}/explain", get(services::explain))
        .route("/shoal/services/{id}/endpoints", get(services::endpoints))
        .route("/shoal/plan", post(dry_run::plan))
        .route("/shoal/survive", get(dry_run::survive))
        .route("/secrets", get(secrets::list_secrets))
        .route("/secrets/create", post(secrets::create_secret))
        .route("/secrets/{id}", get(secrets::inspect_secret).delete(secrets::remove_secret))
        .route("/secrets/{id}/update", post(secrets::update_secret))
        .route("/configs", get(secrets::list_configs))
        .route("/configs/create", post(secrets::create_config))
        .route("/configs/{id}", get(secrets::inspect_config).delete(secrets::remove_config))
        .route("/configs/{id}/update", post(secrets::update_config))
}

fn container_routes() -> Router<App> {
    Router::new()
        .route("/containers/json", get(containers::list))
        .route("/containers/create", post(container_create::create))
        .route("/containers/{id}/json", get(containers::inspect))
        .route("/containers/{id}/{alias}/json", get(containers::inspect_link))
        .route("/containers/{id}/stats", get(usage::stats))
        .route("/containers/{id}/top", get(usage::top))
        .route("/containers/prune", post(usage::prune_containers))
        .route("/containers/{id}/logs", get(containers::logs))
        .route("/containers/{id}/exec", post(exec::create))
        .route("/shoal/containers/{id}/forward", post(port_forward::connect))
        .route("/exec/{id}/start", post(exec::start))
        .route("/exec/{id}/resize", post(exec::resize))
        .route("/exec/{id}/json", get(exec::inspect))
}

fn network_routes() -> Router<App> {
    Router::new()
        .route("/networks", get(networks::list))
        .route("/networks/", get(networks::list))
        .route("/networks/create", post(networks::create))
        .route("/networks/prune", post(networks::prune))
        .route("/networks/{id}", get(networks::inspect).delete(networks::remove))
        .route("/networks/{id}/connect", post(lifecycle::connect))
        .route("/networks/{id}/disconnect", post(lifecycle::disconnect))
        .route("/shoal/networks/verify", get(networks::verify))
        .route("/volumes", get(networks::list_volumes))
        .route("/volumes/create", post(networks::create_volume))
        .route("/volumes/prune", post(usage::prune_volumes))
        .route("/build/prune", post(usage::prune_build_cache))
        .route(
            "/volumes/{name}",
            get(networks::inspect_volume).put(networks::update_volume).delete(networks::remove_volume),
        )
}

async fn page_not_found() -> ApiError {
    ApiError::not_found("page not found")
}

const SWARM_RESTORE: &str = "/shoal/swarm/restore";
