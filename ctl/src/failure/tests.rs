//! Snapshot tests of every error as a user sees it: exit code, message, causes and hint.

use std::io;

use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use shoal_client::services::NotScalable;
use shoal_console::error::{AddressOrigin, EXEC, FrameError, HostError, Operation};

use super::*;

fn io_error(kind: io::ErrorKind) -> io::Error {
    io::Error::new(kind, "the reason")
}

fn json_error() -> serde_json::Error {
    serde_json::from_str::<bool>("{").unwrap_err()
}

fn api(action: &'static str, status: u16, message: &str) -> Error {
    Error::Api {
        action,
        status,
        code: daemon_text::error_code(status, message),
        message: message.into(),
    }
}

/// Returns the error that a broken connection produces.
fn transport_error() -> hyper::Error {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let (ours, theirs) = tokio::io::duplex(64);
        drop(theirs);
        let (mut sender, connection) = handshake::<_, String>(TokioIo::new(ours)).await.unwrap();
        let response = sender.send_request(hyper::Request::new(String::new()));
        tokio::join!(response, connection).0.unwrap_err()
    })
}

fn render(errors: Vec<Error>) -> String {
    errors
        .iter()
        .map(|error| format!("[{}]\n{}\n", error.exit_code(), error.report()))
        .collect()
}

#[test]
fn connection_errors() {
    let connect = |origin, kind| Error::Connect {
        host: "unix:///x.sock".into(),
        origin,
        source: io_error(kind),
    };
    let text = render(vec![
        Error::Host {
            value: "ftp://x".into(),
            origin: AddressOrigin::Flag,
            source: HostError::Scheme("ftp".into()),
        },
        connect(AddressOrigin::Default, io::ErrorKind::NotFound),
        connect(AddressOrigin::DockerHost, io::ErrorKind::ConnectionRefused),
        connect(AddressOrigin::ShoalHost, io::ErrorKind::ConnectionRefused),
        connect(AddressOrigin::Default, io::ErrorKind::PermissionDenied),
        Error::VersionTooOld { server: "1.12".into() },
        Error::NotUpgraded {
            action: EXEC,
            status: 200,
        },
        Error::Transport {
            action: "list the nodes",
            source: transport_error(),
        },
        Error::Body {
            action: "list the nodes",
            source: "cut off".into(),
        },
        Error::InvalidResponse {
            action: "list the nodes",
            source: "no JSON".into(),
        },
        Error::Frames {
            action: "read the logs",
            source: FrameError::Channel(9),
        },
        Error::Encode {
            action: "create the service",
            source: json_error(),
        },
        Error::Request {
            action: "create the service",
            source: hyper::Request::builder().uri("a b").body(()).unwrap_err(),
        },
    ]);
    insta::assert_snapshot!(text);
}

#[test]
fn daemon_errors() {
    let text = render(vec![
        api(
            "update the service",
            500,
            "rpc error: code = Unknown desc = update out of sequence",
        ),
        api(
            "list the nodes",
            503,
            "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\".",
        ),
        api("initialize the swarm", 503, "This node is already part of a swarm."),
        api("leave the swarm", 503, "This node is not part of a swarm"),
        api(
            "leave the swarm",
            503,
            "You are attempting to leave the swarm on a node that is participating as a manager.",
        ),
        api("leave the swarm", 503, "Swarm is encrypted and locked."),
        api("join the swarm", 400, "rpc error: invalid join token"),
        api("list the services", 503, "The swarm does not have a leader."),
        api("remove the node", 400, "node x is not down and can't be removed"),
        api(
            "remove the node",
            400,
            "node x is a cluster manager. It must be demoted to worker before removal",
        ),
        api(
            "update the node",
            400,
            "attempting to demote the last manager of the swarm",
        ),
        api("update the node", 400, "this would result in a loss of quorum"),
        api(
            "create the service",
            400,
            "port '8080' is already in use by service 'web' (x) as an ingress port",
        ),
        api(
            "create the service",
            409,
            "name conflicts with an existing object: service web already exists",
        ),
        api("update the service", 400, "service web does not have a previous spec"),
        api("inspect the service", 404, "service web not found"),
        api("inspect the node", 404, "node x not found"),
        api("find the network", 404, "network x not found"),
        api("inspect the container", 404, "No such container: x"),
        api("inspect the image", 404, "No such image: x"),
        api("pull the image", 500, "http: server gave HTTP response to HTTPS client"),
        api("list the nodes", 500, "something else"),
        api(EXEC, 400, "exec: \"nope\": executable file not found in $PATH"),
        api(EXEC, 400, "exec: \"/etc\": permission denied"),
        Error::Stream {
            action: "pull the image",
            message: "manifest unknown".into(),
        },
        Error::Stream {
            action: EXEC,
            message: "no such file or directory".into(),
        },
    ]);
    insta::assert_snapshot!(text);
}

#[test]
fn convergence_and_swarm_errors() {
    let text = render(vec![
        CommandError::Paused {
            service: "web".into(),
            operation: "update",
            message: "task x failed".into(),
        }
        .into(),
        CommandError::RolledBack {
            service: "web".into(),
            message: "rollback completed".into(),
            had_canary: false,
        }
        .into(),
        CommandError::NotConverged {
            service: "web".into(),
            reason: "1 of 2 tasks running".into(),
        }
        .into(),
        CommandError::TasksExited {
            service: "web".into(),
            reason: "web.1 failed on h1: task: non-zero exit (4); it will not be replaced".into(),
            remedy: "service update --force web".into(),
        }
        .into(),
        Error::Interrupted(Operation::Service { service: "web".into() }),
        CommandError::NoUnlockKey.into(),
        CommandError::NotAutolocked.into(),
        CommandError::NothingToRecover.into(),
        CommandError::NoPassphrase.into(),
        Error::NotDrained {
            node: "h1".into(),
            reason: "draining: 1 task left".into(),
            is_kept_by_volume: false,
        },
    ]);
    insta::assert_snapshot!(text);
}

#[test]
fn local_errors() {
    let text = render(vec![
        FlagError::NoComposeFile.into(),
        CommandError::Template(TemplateError::Unclosed).into(),
        Error::ReadFile {
            path: "/x.env".into(),
            source: io_error(io::ErrorKind::NotFound),
        },
        Error::WriteFile {
            path: "/x.backup".into(),
            source: io_error(io::ErrorKind::StorageFull),
        },
        Error::Output {
            source: io_error(io::ErrorKind::StorageFull),
        },
        Error::OutputClosed,
        Error::Input {
            source: io_error(io::ErrorKind::Other),
        },
        Error::Terminal {
            source: io_error(io::ErrorKind::Other),
        },
        Error::Signals {
            source: io_error(io::ErrorKind::Other),
        },
        CommandError::Stack {
            path: "/stack.yml".into(),
            source: StackError::NoServices,
        }
        .into(),
        CommandError::Simulator {
            program: "shoald".into(),
            source: io_error(io::ErrorKind::NotFound),
        }
        .into(),
        CommandError::Simulation {
            message: "service web: name must be valid".into(),
        }
        .into(),
        CommandError::Simulation {
            message: "error: unexpected argument 'simulate' found".into(),
        }
        .into(),
        Error::NotFound {
            kind: "object",
            name: "x".into(),
        },
        Error::NotFound {
            kind: "node",
            name: "self".into(),
        },
        Error::Several(vec![
            Error::Reference {
                kind: "secret",
                name: "s".into(),
            },
            api("remove the service", 404, "service x not found"),
        ]),
    ]);
    insta::assert_snapshot!(text);
}

#[test]
fn flag_errors() {
    let errors = vec![
        FlagError::InputNoTerminal,
        FlagError::Replicas,
        FlagError::MaxPerNode,
        FlagError::MaxConcurrent,
        FlagError::JobUpdate,
        FlagError::Healthcheck,
        FlagError::MountTarget("/data".into()),
        FlagError::Attached("net".into()),
        FlagError::NoGenericResource("gpu".into()),
        FlagError::RollbackAlone,
        FlagError::NoLabel {
            node: "host1".into(),
            label: "zone".into(),
        },
        FlagError::Scale("web".into()),
        FlagError::Time {
            flag: "since",
            value: "yesterday".into(),
        },
        FlagError::TtyLogs,
        FlagError::Kind("thing".into()),
        FlagError::MoreManagers { managers: 5, nodes: 3 },
        FlagError::NoneLeft { kill: 3, nodes: 3 },
        FlagError::MoreLabels {
            label: "disk=ssd:9".into(),
            nodes: 3,
        },
        FlagError::NoArchive,
    ];
    let mut errors: Vec<Error> = errors.into_iter().map(Error::from).collect();
    errors.insert(11, NotScalable("agent".into()).into());
    let text = render(errors);
    insta::assert_snapshot!(text);
}
