//! Tests of requests to a plugin on a Unix socket, including failures.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use shoal_proto::model::{
    GenericResources, Id, Labels, Meta, NodeId, SecretOrConfig, SecretOrConfigId, SecretOrConfigKind,
    SecretOrConfigSpec, ServiceId, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};
use tokio::net::UnixListener;

use super::*;

fn driver_request(driver: &str) -> DriverRequest {
    let mut spec = TaskSpec::default();
    spec.container.image = "web:1".to_owned();
    let status = TaskStatus::new(TaskState::Assigned, "", Timestamp::default());
    let task = Task {
        id: TaskId::from_random(5),
        meta: Meta::default(),
        spec: Arc::new(spec),
        spec_version: Version(1),
        service: ServiceId::from_random(2),
        service_name: "web".to_owned(),
        service_labels: Labels::from([("tier".to_owned(), "front".to_owned())]),
        slot: 3,
        node: Some(NodeId::from_random(9)),
        status,
        desired: TaskState::Running,
        host_ports: Vec::new(),
        attachments: Vec::new(),
        job_iteration: None,
        failures: 0,
        generic: GenericResources::default(),
    };
    let spec = SecretOrConfigSpec {
        name: "key".to_owned(),
        ..SecretOrConfigSpec::default()
    };
    let id = SecretOrConfigId::from_random(1);
    let kind = SecretOrConfigKind::Secret;
    let secret = Arc::new(SecretOrConfig {
        id,
        meta: Meta::default(),
        kind,
        spec,
        is_manual: false,
    });
    DriverRequest {
        id,
        driver: driver.to_owned(),
        secret,
        task: Arc::new(task),
        service: None,
    }
}

/// Starts a plugin that responds to `GetSecret` with this status and body. Returns a channel of the requests that it
/// receives.
fn serve(path: &Path, implements: &'static str, reply: (u16, String)) -> mpsc::Receiver<Value> {
    let (received, requests) = mpsc::channel(8);
    let listener = UnixListener::bind(path).unwrap();
    let plugin = service_fn(move |request: Request<Incoming>| {
        let received = received.clone();
        let reply = reply.clone();
        async move {
            let (status, text) = match request.uri().path() {
                "/Plugin.Activate" => (200, json!({ "Implements": [implements] }).to_string()),
                _ => {
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    received.send(serde_json::from_slice(&body).unwrap()).await.unwrap();
                    reply
                }
            };
            let response = Response::builder()
                .status(status)
                .body(Full::new(Bytes::from(text)))
                .unwrap();
            Ok::<_, Infallible>(response)
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A client that disconnects is not a plugin error.
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), &plugin)
                .await;
        }
    });
    requests
}

fn directories(root: &Path) -> Registry {
    Registry::new(shoal_plugin::Directories::only(root))
}

#[tokio::test]
async fn request_identifies_the_secret_and_task() {
    let root = tempfile::tempdir().unwrap();
    let reply = json!({ "Value": "cHc=", "Err": "", "DoNotReuse": true }).to_string();
    let mut received = serve(&root.path().join("vault.sock"), "secretprovider", (200, reply));
    let value = fetch_secret(&directories(root.path()), &driver_request("vault"), PLUGIN_TIMEOUT)
        .await
        .unwrap();
    assert_eq!(value.reveal(), b"pw");
    let task = driver_request("vault").task;
    let wanted = json!({
        "SecretName": "key", "ServiceID": task.service.to_string(), "ServiceName": "web",
        "ServiceLabels": {"tier": "front"}, "TaskID": task.id.to_string(), "TaskName": task.name(),
        "TaskImage": "web:1", "NodeID": NodeId::from_random(9).to_string(),
    });
    assert_eq!(received.recv().await.unwrap(), wanted);
}

#[tokio::test]
async fn errors_name_the_fix_and_never_contain_the_secret() {
    let root = tempfile::tempdir().unwrap();
    let directories = directories(root.path());
    let large = json!({ "Value": "A".repeat(PLUGIN_RESPONSE_BYTES + 4) }).to_string();
    let plugins = [
        (
            "refuses",
            "secretprovider",
            (200, json!({ "Err": "no such path" }).to_string()),
            "GetSecret: no such path",
        ),
        (
            "breaks",
            "secretprovider",
            (500, json!({ "Err": "sealed" }).to_string()),
            "GetSecret: sealed",
        ),
        (
            "leaks",
            "secretprovider",
            (500, json!({ "Value": "hidden" }).to_string()),
            "no reason given",
        ),
        (
            "numbers",
            "secretprovider",
            (200, json!({ "Value": 718_281_828 }).to_string()),
            "GetSecret is invalid",
        ),
        (
            "garbles",
            "secretprovider",
            (200, json!({ "Value": "hidden" }).to_string().replace('}', "]")),
            "is invalid",
        ),
        (
            "encodes",
            "secretprovider",
            (200, json!({ "Value": "hidden!" }).to_string()),
            "not valid base64",
        ),
        ("floods", "secretprovider", (200, large), "store a smaller secret"),
        (
            "volumes",
            "VolumeDriver",
            (200, String::new()),
            "it must implement secretprovider",
        ),
    ];
    for (name, implements, reply, expected) in plugins {
        let _received = serve(&root.path().join(format!("{name}.sock")), implements, reply);
        let error = shoal_fs::chain(
            &fetch_secret(&directories, &driver_request(name), PLUGIN_TIMEOUT)
                .await
                .unwrap_err(),
        );
        assert!(
            error.contains(expected) && !error.contains("hidden") && !error.contains("718281828"),
            "{name}: {error}"
        );
    }
    let error = fetch_secret(&directories, &driver_request("none"), PLUGIN_TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("install it on every manager") && error.ends_with("none.sock"),
        "{error}"
    );
    drop(std::os::unix::net::UnixListener::bind(root.path().join("dead.sock")).unwrap());
    let error = fetch_secret(&directories, &driver_request("dead"), PLUGIN_TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("dead.sock: check that it is running"), "{error}");
}

#[tokio::test]
async fn hanging_plugin_times_out() {
    let root = tempfile::tempdir().unwrap();
    let registry = directories(root.path());
    let socket = root.path().join("silent");
    let _silent = UnixListener::bind(&socket).unwrap();
    // A managed plugin needs no activation, which has a time limit of its own.
    registry.register(shoal_plugin::Registration {
        id: "1".to_owned(),
        name: "vault:latest".to_owned(),
        enabled: true,
        capabilities: vec![Capability::Secret],
        socket,
        rootfs: PathBuf::new(),
        propagated_mount: None,
    });
    let error = fetch_secret(&registry, &driver_request("vault"), Duration::from_millis(300))
        .await
        .unwrap_err();
    assert!(
        matches!(error, SecretError::Plugin(PluginError::TimedOut { .. })),
        "{error}"
    );
}
