//! `shoal version`: shows the release and the commit of the client and the server, the negotiated API version, and the
//! server's format version. The client has none, because it stores nothing and uses only the API.

use serde_json::{Value, json};
use shoal_api::types::SystemVersion;
use shoal_client::Client;
use shoal_client::limits::{API_VERSION_MAX, API_VERSION_MIN};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{print, print_formatted};

use super::format::FormatArgs;
use crate::output::{Inspection, decode_for_display};

pub(crate) async fn version(args: FormatArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let mut server: Value = client.get("/version", ACTION).fetch().await?;
    // The server reports `DOCKER_VERSION+shoal.SHOAL_VERSION`. Show only Shoal's version.
    if let Some((_, shoal_version)) = server["Version"]
        .as_str()
        .and_then(|version| version.split_once("+shoal."))
    {
        server["Version"] = shoal_version.into();
    }
    if let Inspection::Pretty = inspection {
        let server: SystemVersion = decode_for_display(server, ACTION)?;
        print(&format!("{}\n{}", client_text(&client.version()), server_text(&server)))?;
    } else {
        let client = json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "GitCommit": COMMIT,
            "ApiVersion": client.version(),
            "DefaultAPIVersion": API_VERSION_MAX.to_string(),
            "Os": std::env::consts::OS,
            "Arch": arch(),
        });
        print_formatted(&inspection.render(&[json!({ "Client": client, "Server": server })])?)?;
    }
    Ok(EXIT_SUCCESS)
}

/// Formats the client section. `negotiated` is the API version in use.
pub(crate) fn client_text(negotiated: &str) -> String {
    let mut text = "Client: Shoal\n".to_owned();
    text += &field("Version", env!("CARGO_PKG_VERSION"));
    text += &field("Git commit", COMMIT);
    text += &field(
        "API version",
        &format!("{negotiated} (supports {API_VERSION_MIN} to {API_VERSION_MAX})"),
    );
    text += &field("OS/Arch", &format!("{}/{}", std::env::consts::OS, arch()));
    text
}

fn server_text(server: &SystemVersion) -> String {
    let name = if server.platform.name.is_empty() {
        "Engine"
    } else {
        &server.platform.name
    };
    let format_version = server
        .components
        .iter()
        .find_map(|component| component.details.get("FormatVersion"));
    let mut text = format!("Server: {name}\n");
    text += &field("Version", &server.version);
    text += &field("Git commit", &server.git_commit);
    text += &field("Format version", format_version.map_or("", String::as_str));
    text += &field(
        "API version",
        &format!("{} (minimum version {})", server.api_version, server.min_api_version),
    );
    text += &field("OS/Arch", &format!("{}/{}", server.os, server.arch));
    text += &field("Kernel", &server.kernel_version);
    for component in server.components.iter().filter(|component| component.name != "Engine") {
        text += &field(&component.name, &component.version);
    }
    text
}

/// Formats one line, or none if the value is unknown.
fn field(name: &str, value: &str) -> String {
    if value.is_empty() {
        String::new()
    } else {
        format!(" {:<18} {value}\n", format!("{name}:"))
    }
}

/// Returns this machine's architecture under its Go name.
fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

const COMMIT: &str = env!("SHOAL_COMMIT");
const ACTION: &str = "read the version";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_the_release_the_commit_and_the_format_version() {
        let server = json!({
            "Platform": {"Name": "Shoal"}, "Version": "1.2.3", "GitCommit": "0123abc", "Os": "linux", "Arch": "amd64",
            "ApiVersion": "1.51", "MinAPIVersion": "1.24", "KernelVersion": "6.1",
            "Components": [{"Name": "Engine", "Version": "1.2.3", "Details": {"FormatVersion": "6"}}],
        });
        insta::assert_snapshot!(server_text(&serde_json::from_value(server).unwrap()), @r"
        Server: Shoal
         Version:           1.2.3
         Git commit:        0123abc
         Format version:    6
         API version:       1.51 (minimum version 1.24)
         OS/Arch:           linux/amd64
         Kernel:            6.1
        ");
        assert!(!server_text(&SystemVersion::default()).contains("Format version"));
        assert_eq!(
            client_text("1.51").contains(&format!(" Git commit:        {COMMIT}\n")),
            !COMMIT.is_empty()
        );
    }
}
