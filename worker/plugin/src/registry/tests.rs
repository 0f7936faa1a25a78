//! Tests of finding and calling plugins, including those that hang or have died.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use shoal_fs::chain;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use super::*;
use crate::limits::RESPONSE_BYTES_MAX;

/// Starts a plugin whose methods are named after their responses.
fn serve(path: &Path, implements: &'static str) -> JoinHandle<()> {
    let listener = UnixListener::bind(path).unwrap();
    let plugin = service_fn(move |request: Request<Incoming>| async move {
        let (status, text) = match request.uri().path() {
            "/Plugin.Activate" => (200, json!({ "Implements": [implements] }).to_string()),
            "/Empty" => (200, String::new()),
            "/Refuses" => (200, json!({ "Err": "no\u{1b}[2J" }).to_string()),
            "/Breaks" => (500, json!({ "Err": "sealed" }).to_string()),
            "/Leaks" => (500, json!({ "Value": "hidden" }).to_string()),
            "/Garbles" => (200, "{\"hidden\"".to_owned()),
            "/Floods" => (200, " ".repeat(RESPONSE_BYTES_MAX + 1)),
            "/Hangs" => std::future::pending().await,
            _ => (404, "page not found\n".to_owned()),
        };
        Ok::<_, Infallible>(
            Response::builder()
                .status(status)
                .body(Full::new(Bytes::from(text)))
                .unwrap(),
        )
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), plugin));
        }
    })
}

fn registration(name: &str) -> Registration {
    Registration {
        id: "1".to_owned(),
        name: name.to_owned(),
        enabled: true,
        capabilities: vec![Capability::Volume],
        socket: "/nowhere.sock".into(),
        rootfs: "/plugin/rootfs".into(),
        propagated_mount: Some(("/mnt".into(), "/plugin/propagated".into())),
    }
}

#[tokio::test]
async fn errors_give_the_reason_and_never_the_data() {
    let root = tempfile::tempdir().unwrap();
    let _server = serve(&root.path().join("disk.sock"), "VolumeDriver");
    let plugin = Plugins::new(Directories::only(root.path()))
        .get("disk:latest", Capability::Volume)
        .await
        .unwrap();
    let request = json!({});
    let limit = Duration::from_secs(60);
    assert_eq!(plugin.call::<Value>("Empty", &request, limit).await.unwrap(), json!({}));
    for (method, limit, expected) in [
        ("Refuses", limit, "Refuses: no [2J"),
        ("Breaks", limit, "Breaks: sealed"),
        ("Leaks", limit, "no reason given"),
        ("Garbles", limit, "to Garbles is invalid"),
        ("Floods", limit, "the Floods request to plugin disk failed"),
        ("Other", limit, "Other: status 404: page not found"),
        (
            "Hangs",
            Duration::from_millis(300),
            "plugin disk did not respond to Hangs within 300ms",
        ),
    ] {
        let error = chain(&plugin.call::<Value>(method, &request, limit).await.unwrap_err());
        assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
    }
}

#[tokio::test]
async fn unsupported_kinds_are_refused_by_name() {
    let root = tempfile::tempdir().unwrap();
    let plugins = Plugins::new(Directories::only(root.path()));
    for (interface, expected) in [
        ("NetworkDriver", "network plugins (NetworkDriver) are not supported"),
        ("IpamDriver", "IPAM plugins (IpamDriver) are not supported"),
        ("authz", "authorization plugins (authz) are not supported"),
        ("LogDriver", "plugin LogDriver is not a volume driver"),
    ] {
        let _server = serve(&root.path().join(format!("{interface}.sock")), interface);
        let error = plugins
            .get(interface, Capability::Volume)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    assert_eq!(plugins.candidates(Capability::Log), ["LogDriver".to_owned()].into());
}

#[tokio::test]
async fn drivers_follow_sockets_and_registrations() {
    let root = tempfile::tempdir().unwrap();
    let plugins = Plugins::new(Directories::only(root.path()));
    let mut drivers = plugins.drivers();
    let server = serve(&root.path().join("disk.sock"), "VolumeDriver");
    plugins.scan().await;
    assert_eq!(
        *drivers.borrow_and_update(),
        [(Capability::Volume, "disk".to_owned())].into()
    );
    plugins.scan().await;
    assert!(!drivers.has_changed().unwrap());

    server.abort();
    server.await.unwrap_err();
    plugins.scan().await;
    assert!(
        drivers.borrow().is_empty(),
        "the socket of a dead plugin is not a driver"
    );
    let error = plugins.get("disk", Capability::Volume).await.unwrap_err();
    assert!(
        error.is_absent() && error.to_string().ends_with("disk.sock: check that it is running"),
        "{error}"
    );

    plugins.register(registration("disk:latest"));
    assert_eq!(
        *drivers.borrow(),
        [(Capability::Volume, "disk:latest".to_owned())].into()
    );
    assert_eq!(
        plugins.get("disk", Capability::Volume).await.unwrap().name(),
        "disk:latest"
    );
    plugins.register(Registration {
        enabled: false,
        ..registration("disk:latest")
    });
    assert!(drivers.borrow().is_empty());
    assert!(matches!(
        plugins.get("disk", Capability::Volume).await,
        Err(PluginError::Disabled(_))
    ));
}

#[test]
fn references_are_counted_by_short_name() {
    let plugins = Plugins::default();
    let held = [
        plugins.acquire("a/b"),
        plugins.acquire("docker.io/a/b:latest"),
        plugins.acquire("a/b:2"),
    ];
    assert_eq!(plugins.references("a/b:latest"), 2);
    drop(held);
    assert_eq!(plugins.references("a/b"), 0);
}

#[test]
fn a_symbolic_link_cannot_lead_out_of_a_managed_plugin() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    let [rootfs, propagated] = ["rootfs", "propagated"].map(|name| root.join(name));
    for own in [&rootfs, &propagated] {
        std::fs::create_dir_all(own.join("data")).unwrap();
        std::os::unix::fs::symlink(&root, own.join("out")).unwrap();
        std::os::unix::fs::symlink("data", own.join("in")).unwrap();
    }
    let plugin = Registration {
        rootfs,
        propagated_mount: Some(("/mnt".into(), propagated)),
        ..registration("disk")
    };
    let is_confined = |path: &str| plugin.check_confined(&plugin.host_path(Path::new(path))).is_ok();
    assert_eq!(["/in", "/new/file", "/mnt/in/new"].map(is_confined), [true; 3]);
    assert_eq!(["/out", "/out/new/file", "/mnt/out"].map(is_confined), [false; 3]);
}

#[test]
fn paths_of_a_managed_plugin_stay_in_its_directories() {
    for (inside, host) in [
        ("/mnt/data", "/plugin/propagated/data"),
        ("/mnt", "/plugin/propagated"),
        ("/mnt2/data", "/plugin/rootfs/mnt2/data"),
        ("/mnt/../../../etc", "/plugin/rootfs/etc"),
    ] {
        assert_eq!(registration("disk").host_path(Path::new(inside)).to_str(), Some(host));
    }
}
