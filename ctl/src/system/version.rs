//! `shoal version`: shows the client and server versions and the negotiated API version.

use serde_json::{Value, json};
use shoal_api::types::SystemVersion;

use super::format::FormatArgs;
use crate::error::{EXIT_SUCCESS, Error};
use crate::limits::{API_VERSION_MAX, API_VERSION_MIN};
use crate::output::Inspection;
use crate::output::console::{print, print_formatted};
use crate::output::escape::decode_for_display;
use crate::transport::Client;

pub(crate) async fn version(args: FormatArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let server: Value = client.get("/version", ACTION).fetch().await?;
    if let Inspection::Pretty = inspection {
        let server: SystemVersion = decode_for_display(server, ACTION)?;
        print(&format!("{}\n{}", client_text(&client.version()), server_text(&server)))?;
    } else {
        let client = json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "ApiVersion": client.version(),
            "DefaultAPIVersion": dotted(API_VERSION_MAX),
            "Os": std::env::consts::OS,
            "Arch": arch(),
        });
        print_formatted(&inspection.render(&[json!({ "Client": client, "Server": server })])?)?;
    }
    Ok(EXIT_SUCCESS)
}

/// Formats the client section. `negotiated` is the API version in use.
pub(crate) fn client_text(negotiated: &str) -> String {
    let (oldest, newest) = (dotted(API_VERSION_MIN), dotted(API_VERSION_MAX));
    format!(
        "Client: Shoal\n Version:           {}\n API version:       {negotiated} (supports {oldest} to {newest})\n OS/Arch:           {}/{}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        arch(),
    )
}

fn server_text(server: &SystemVersion) -> String {
    let name = if server.platform.name.is_empty() { "Engine" } else { &server.platform.name };
    let mut text = format!(
        "Server: {name}\n Version:           {}\n API version:       {} (minimum version {})\n OS/Arch:           {}/{}\n Kernel:            {}\n",
        server.version, server.api_version, server.min_api_version, server.os, server.arch, server.kernel_version,
    );
    for component in server.components.iter().filter(|component| component.name != "Engine") {
        text += &format!(" {:<18} {}\n", format!("{}:", component.name), component.version);
    }
    text
}

fn dotted(version: (u16, u16)) -> String {
    format!("{}.{}", version.0, version.1)
}

/// Returns this machine's architecture under its Go name.
fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

const ACTION: &str = "read the version";
