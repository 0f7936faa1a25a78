//! The handler that turns a connection into a tunnel to a TCP port inside a container.

use super::app::App;
use super::call::Call;
use super::hijack::Hijack;
use super::response::HandlerResult;
use crate::ApiError;

pub(super) async fn connect(app: &App, call: &Call) -> HandlerResult {
    let hijack = Hijack::of(&call.request);
    let text = call.params.text("port");
    let port = text.parse::<u16>().ok().filter(|port| *port != 0).ok_or_else(|| {
        ApiError::invalid_parameter(format!(
            "invalid port {text:?}: set the parameter port to a number from 1 to 65535"
        ))
    })?;
    if !hijack.is_upgrade() {
        return Err(ApiError::invalid_parameter(
            "forwarding a port needs an upgraded connection: send Connection: Upgrade and Upgrade: tcp",
        ));
    }
    let connection = app.backend.remote.connect_to_port(call.object(), port).await?;
    Ok(hijack.tunnel(app, connection))
}
