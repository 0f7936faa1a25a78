//! `shoal inspect`: looks up objects of any kind by name or ID. The first kind that matches wins.

use clap::Args;
use serde_json::Value;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::streams::print_formatted;
use shoal_syntax::reason::ErrorCode;

use crate::failure::FlagError;
use crate::output::Inspection;

#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Only inspect objects of the given type
    #[arg(long = "type", value_name = "string")]
    kind: Option<String>,
    /// Names or IDs
    #[arg(required = true, value_name = "NAME|ID")]
    names: Vec<String>,
}

/// An object kind, with the API path prefix and suffix around the object's name.
struct ObjectKind {
    name: &'static str,
    prefix: &'static str,
    suffix: &'static str,
    /// Only managers serve these; other nodes reject the request.
    manager_only: bool,
}

pub(crate) async fn inspect(args: InspectArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let wanted = args.kind.as_deref();
    if let Some(kind) = wanted
        && !KINDS.iter().any(|known| known.name == kind)
    {
        return Err(FlagError::Kind(kind.to_owned()).into());
    }
    let (found, failures) = try_each(&args.names, async |name| find(client, name, wanted).await).await;
    print_formatted(&inspection.render(&found)?)?;
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Returns the first object with this name or ID. `wanted` is the value of `--type`.
async fn find(client: &Client, name: &str, wanted: Option<&str>) -> Result<Value, Error> {
    let mut no_leader_error = None;
    for kind in &KINDS {
        if wanted.is_some_and(|wanted| wanted != kind.name) {
            continue;
        }
        let path = format!("{}{name}{}", kind.prefix, kind.suffix);
        match client.get(path, "inspect the object").fetch::<Value>().await {
            // A response with `ServiceID` means that the name is that of a task on another node. Without `--type`, that
            // name should give the task and not its container, so the search goes on.
            Ok(object) if wanted.is_none() && kind.name == "container" && object.get("ServiceID").is_some() => {}
            Ok(object) => return Ok(object),
            Err(Error::Api { status: 404, .. }) => {}
            // A worker, or a manager without a leader, may still have a local object of a later kind.
            Err(error @ Error::Api { status: 503, .. }) if kind.manager_only && wanted.is_none() => {
                if is_no_leader(&error) {
                    no_leader_error = Some(error);
                }
            }
            // A name that is invalid for an image may still belong to another kind.
            Err(Error::Api { status: 400, .. }) if kind.name == "image" => {}
            Err(other) => return Err(other),
        }
    }
    // Without a leader, it is unknown whether the swarm has the object.
    if let Some(error) = no_leader_error {
        return Err(error);
    }
    Err(Error::NotFound {
        kind: "object",
        name: name.to_owned(),
    })
}

fn is_no_leader(error: &Error) -> bool {
    matches!(
        error,
        Error::Api {
            code: Some(ErrorCode::NoLeader),
            ..
        }
    )
}

/// The kinds in the order in which they are tried. Volumes come last, because a volume often has its service's name,
/// and because looking for one asks every volume plugin.
const KINDS: [ObjectKind; 10] = [
    ObjectKind {
        name: "container",
        prefix: "/containers/",
        suffix: "/json",
        manager_only: false,
    },
    ObjectKind {
        name: "image",
        prefix: "/images/",
        suffix: "/json",
        manager_only: false,
    },
    ObjectKind {
        name: "network",
        prefix: "/networks/",
        suffix: "",
        manager_only: false,
    },
    ObjectKind {
        name: "service",
        prefix: "/services/",
        suffix: "",
        manager_only: true,
    },
    ObjectKind {
        name: "task",
        prefix: "/tasks/",
        suffix: "",
        manager_only: true,
    },
    ObjectKind {
        name: "node",
        prefix: "/nodes/",
        suffix: "",
        manager_only: true,
    },
    ObjectKind {
        name: "secret",
        prefix: "/secrets/",
        suffix: "",
        manager_only: true,
    },
    ObjectKind {
        name: "config",
        prefix: "/configs/",
        suffix: "",
        manager_only: true,
    },
    ObjectKind {
        name: "plugin",
        prefix: "/plugins/",
        suffix: "/json",
        manager_only: false,
    },
    ObjectKind {
        name: "volume",
        prefix: "/volumes/",
        suffix: "",
        manager_only: false,
    },
];
