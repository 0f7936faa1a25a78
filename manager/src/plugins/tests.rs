//! Questions to a plugin behind a socket, and what comes of those that fail.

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
    GenericResources, Id, Labels, Meta, NodeId, Payload, PayloadId, PayloadKind, PayloadSpec, ServiceId, Task, TaskId,
    TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};
use tokio::net::UnixListener;

use super::*;

fn question(driver: &str) -> DriverQuestion {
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
    let spec = PayloadSpec { name: "key".to_owned(), ..PayloadSpec::default() };
    let (id, kind) = (PayloadId::from_random(1), PayloadKind::Secret);
    let secret = Arc::new(Payload { id, meta: Meta::default(), kind, spec });
    DriverQuestion { id, driver: driver.to_owned(), secret, task: Arc::new(task), service: None }
}

/// A plugin that answers `GetSecret` with this status and text, and sends what it was asked.
fn serve(path: &Path, implements: &'static str, answer: (u16, String)) -> mpsc::Receiver<Value> {
    let (asked, questions) = mpsc::channel(8);
    let listener = UnixListener::bind(path).unwrap();
    let plugin = service_fn(move |request: Request<Incoming>| {
        let (asked, answer) = (asked.clone(), answer.clone());
        async move {
            let (status, text) = match request.uri().path() {
                "/Plugin.Activate" => (200, json!({ "Implements": [implements] }).to_string()),
                _ => {
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    asked.send(serde_json::from_slice(&body).unwrap()).await.unwrap();
                    answer
                }
            };
            let response = Response::builder().status(status).body(Full::new(Bytes::from(text))).unwrap();
            Ok::<_, Infallible>(response)
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A client that leaves is no fault of the plugin's.
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), &plugin).await;
        }
    });
    questions
}

fn folders(root: &Path) -> PluginFolders {
    PluginFolders { sockets: root.to_owned(), specs: Vec::new() }
}

#[tokio::test]
async fn a_plugin_is_told_who_needs_the_secret() {
    let root = tempfile::tempdir().unwrap();
    let answer = json!({ "Value": "cHc=", "Err": "", "DoNotReuse": true }).to_string();
    let mut asked = serve(&root.path().join("vault.sock"), "secretprovider", (200, answer));
    let value = ask(&folders(root.path()), &question("vault"), PLUGIN_TIMEOUT).await.unwrap();
    assert_eq!(value.reveal(), b"pw");
    let task = question("vault").task;
    let wanted = json!({
        "SecretName": "key", "ServiceID": task.service.to_string(), "ServiceName": "web",
        "ServiceLabels": {"tier": "front"}, "TaskID": task.id.to_string(), "TaskName": task.name(),
        "TaskImage": "web:1", "NodeID": NodeId::from_random(9).to_string(),
    });
    assert_eq!(asked.recv().await.unwrap(), wanted);
}

#[tokio::test]
async fn failures_name_the_remedy_and_no_value() {
    let root = tempfile::tempdir().unwrap();
    let folders = folders(root.path());
    let large = json!({ "Value": "A".repeat(PLUGIN_ANSWER_BYTES) }).to_string();
    let plugins = [
        ("refuses", "secretprovider", (200, json!({ "Err": "no such path" }).to_string()), "says: no such path"),
        ("breaks", "secretprovider", (500, json!({ "Err": "sealed" }).to_string()), "answered 500: sealed"),
        ("leaks", "secretprovider", (500, json!({ "Value": "hidden" }).to_string()), "it gives no reason"),
        (
            "numbers",
            "secretprovider",
            (200, json!({ "Value": 718_281_828 }).to_string()),
            "GetSecret is not understood",
        ),
        ("garbles", "secretprovider", (200, json!({ "Value": "hidden" }).to_string() + "}"), "is not understood"),
        ("encodes", "secretprovider", (200, json!({ "Value": "hidden!" }).to_string()), "no base64"),
        ("floods", "secretprovider", (200, large), "broke off: see its log"),
        ("volumes", "VolumeDriver", (200, String::new()), "it must implement secretprovider, and says that it"),
    ];
    for (name, implements, answer, words) in plugins {
        let _asked = serve(&root.path().join(format!("{name}.sock")), implements, answer);
        let error = chain(&ask(&folders, &question(name), PLUGIN_TIMEOUT).await.unwrap_err());
        assert!(error.contains(words) && !error.contains("hidden") && !error.contains("718281828"), "{name}: {error}");
    }
    let error = ask(&folders, &question("none"), PLUGIN_TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("start it on every manager") && error.ends_with("none.sock"), "{error}");
    drop(std::os::unix::net::UnixListener::bind(root.path().join("dead.sock")).unwrap());
    let error = ask(&folders, &question("dead"), PLUGIN_TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("dead.sock: see that it runs"), "{error}");
}

#[tokio::test]
async fn one_that_hangs_is_waited_for_no_longer_than_that() {
    let root = tempfile::tempdir().unwrap();
    let _silent = UnixListener::bind(root.path().join("vault.sock")).unwrap();
    let error = ask(&folders(root.path()), &question("vault"), Duration::ZERO).await.unwrap_err();
    assert!(matches!(error, PluginError::TimedOut(_)), "{error}");
}
