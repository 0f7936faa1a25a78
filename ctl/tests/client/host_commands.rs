//! Tests `doctor`, `system shutdown`, `completion` and `man`.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fake::{FakeDaemon, FakeResponse, SHOAL, ok, text};

fn report(status: &str) -> Value {
    json!({"Checks": [
        {"Name": "kernel", "Status": "ok", "Message": "Linux 6.1", "Fix": ""},
        {"Name": "disk", "Status": status, "Message": "1% free", "Fix": "remove unused images"},
    ]})
}

#[test]
fn doctor_prints_fixes_and_fails_only_on_errors() {
    let output = FakeDaemon::start(|_| ok(report("warning"))).shoal(&["doctor"]);
    let lines = [
        "ok       kernel  Linux 6.1",
        "warning  disk    1% free",
        "                 fix: remove unused images",
    ];
    assert_eq!(
        (output.status.code(), text(&output.stdout)),
        (Some(0), lines.join("\n") + "\n")
    );

    let fake = FakeDaemon::start(|_| ok(report("error")));
    let output = fake.shoal(&["doctor", "--format", "json"]);
    assert_eq!(
        (output.status.code(), text(&output.stdout)),
        (Some(1), format!("{}\n", report("error")))
    );
    assert!(fake.take()[0].is("GET", "/shoal/doctor"));
}

#[test]
fn doctor_runs_shoald_if_no_daemon_answers() {
    // A hard link gives `shoal` a directory with a fake `shoald`.
    let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [shoal, shoald, socket] = ["shoal", "shoald", "api.sock"].map(|name| directory.path().join(name));
    fs::hard_link(SHOAL, &shoal).unwrap();
    // The shell reads the script named by its first argument.
    std::os::unix::fs::symlink("/bin/sh", shoald).unwrap();
    fs::write(
        directory.path().join("doctor"),
        format!("echo '{}'; exit 1", report("error")),
    )
    .unwrap();
    let mut command = Command::new(shoal);
    command
        .env_clear()
        .env("HOME", directory.path())
        .current_dir(directory.path());
    let output = command
        .args(["-H", &format!("unix://{}", socket.display()), "doctor"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).contains("error    disk    1% free"), "{output:?}");
    assert!(text(&output.stderr).contains("The daemon is not running"), "{output:?}");
}

#[test]
fn shutdown_posts_one_request() {
    let fake = FakeDaemon::start(|_| FakeResponse::Json(204, Value::Null));
    assert!(fake.shoal(&["system", "shutdown"]).status.success());
    assert!(matches!(fake.take().as_slice(), [request] if request.is("POST", "/shoal/shutdown")));
}

/// Runs a command with an invalid daemon address, which only a command that needs no daemon survives.
fn offline(arguments: &[&str]) -> Output {
    let output = Command::new(SHOAL)
        .env_clear()
        .env("SHOAL_HOST", "none://")
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    output
}

#[test]
fn completions_cover_the_flags_of_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            text(&offline(&["completion", shell]).stdout).contains("node-grace-period"),
            "{shell}"
        );
    }
}

#[test]
fn man_writes_a_page_for_each_visible_command() {
    let directory = TempDir::new().unwrap();
    let pages = directory.path().join("man1");
    offline(&["man", pages.to_str().unwrap()]);
    let exist = ["shoal.1", "shoal-service-create.1", "shoal-man.1"].map(|name| pages.join(name).exists());
    assert_eq!(exist, [true, true, false]);
}
