//! Tests of where `shoal login` and `shoal logout` keep credentials.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, SHOAL, error_response, ok, text};

/// Runs `shoal` with `directory` as its configuration directory and its `PATH`. The daemon accepts one password.
fn shoal(directory: &Path, line: &str) -> Output {
    let fake = FakeDaemon::start(|request| match request.json()["password"].as_str() {
        Some("right") => ok(json!({"Status": "Login Succeeded"})),
        _ => error_response(401, "unauthorized"),
    });
    let mut command = fake.client(Path::new(SHOAL));
    command
        .env("DOCKER_CONFIG", directory)
        .env("PATH", directory)
        .args(line.split(' '))
        .output()
        .unwrap()
}

fn config(directory: &Path) -> Value {
    serde_json::from_slice(&fs::read(directory.join("config.json")).unwrap()).unwrap()
}

#[test]
fn the_file_keeps_its_other_keys_and_becomes_private() {
    let home = tempfile::tempdir().unwrap();
    let (directory, before) = (
        home.path(),
        json!({"psFormat": "x", "auths": {"other": {"email": "a"}}}),
    );
    fs::write(directory.join("config.json"), before.to_string()).unwrap();
    assert_eq!(
        shoal(directory, "login -u me -p wrong r.invalid").status.code(),
        Some(1)
    );
    assert_eq!(config(directory), before);

    assert_eq!(
        text(&shoal(directory, "login -u me -p right https://r.invalid/v2/").stdout),
        "Login Succeeded\n"
    );
    assert_eq!(config(directory)["auths"]["r.invalid"], json!({"auth": "bWU6cmlnaHQ="}));
    assert_eq!(
        directory.join("config.json").metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(text(&shoal(directory, "login r.invalid").stdout), "Login Succeeded\n");

    assert_eq!(
        text(&shoal(directory, "logout r.invalid").stdout),
        "Removing login credentials for r.invalid\n"
    );
    assert_eq!(config(directory), before);
    assert_eq!(
        text(&shoal(directory, "logout r.invalid").stdout),
        "Not logged in to r.invalid\n"
    );
}

#[test]
fn a_helper_receives_the_password_instead_of_the_file() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path();
    fs::write(directory.join("config.json"), r#"{"credsStore": "test"}"#).unwrap();
    assert_eq!(
        shoal(directory, "login -u me -p right r.invalid").status.code(),
        Some(1),
        "the helper is missing"
    );

    let helper = directory.join("docker-credential-test");
    fs::write(
        &helper,
        "#!/bin/sh\nread -r request\necho \"$request\" >\"$DOCKER_CONFIG/$1\"\n",
    )
    .unwrap();
    fs::set_permissions(&helper, Permissions::from_mode(0o755)).unwrap();
    assert!(shoal(directory, "login -u me -p right r.invalid").status.success());
    let stored: Value = serde_json::from_slice(&fs::read(directory.join("store")).unwrap()).unwrap();
    assert_eq!(
        stored,
        json!({"ServerURL": "r.invalid", "Username": "me", "Secret": "right"})
    );
    assert_eq!(
        config(directory),
        json!({"credsStore": "test", "auths": {"r.invalid": {}}})
    );
    assert!(shoal(directory, "logout r.invalid").status.success());
    assert_eq!(fs::read_to_string(directory.join("erase")).unwrap(), "r.invalid\n");
}
