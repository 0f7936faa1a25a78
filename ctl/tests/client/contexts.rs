//! Tests that `shoal` selects the same daemon as `docker`, using contexts that `docker` created.

use std::fs;
use std::os::unix::fs::symlink;

use crate::fake::text;
use crate::sandbox::{Sandbox, address, named_daemon};

#[test]
fn precedence_matches_docker() {
    let sandbox = Sandbox::new();
    let daemons = ["one", "two", "given", "local"].map(named_daemon);
    let [one, two, given, _] = daemons.each_ref().map(address);
    for socket in ["run/shoal.sock", "run/docker.sock"] {
        symlink(daemons[3].socket(), sandbox.path(socket)).unwrap();
    }
    sandbox.stdout(&format!(
        "docker context create one --docker host={one} && docker context create two --docker host={two} &&
         docker context use one &&
         docker --config other context create one --docker host={two} && docker --config other context use one"
    ));
    for (environment, flags, expected) in [
        ("", "", "one"),
        ("DOCKER_CONTEXT= DOCKER_HOST=", "", "one"),
        ("DOCKER_CONTEXT=two", "", "two"),
        ("DOCKER_CONTEXT=default", "", "local"),
        ("DOCKER_CONTEXT=two", "-c one", "one"),
        ("DOCKER_CONTEXT=two DOCKER_HOST=GIVEN", "", "given"),
        ("DOCKER_CONTEXT=missing", "-H GIVEN", "given"),
        ("DOCKER_HOST=GIVEN", "--context two", "two"),
        ("DOCKER_HOST=GIVEN", "--context default", "given"),
        ("DOCKER_CONFIG=other", "", "two"),
        ("DOCKER_CONFIG=other", "--config .docker", "one"),
        ("DOCKER_CONFIG=missing", "", "local"),
    ] {
        for program in ["docker", "shoal"] {
            let client = format!("{environment} {program} {flags}").replace("GIVEN", &given);
            assert_eq!(sandbox.reached_by(&client), expected, "{client}");
        }
    }
    for program in ["docker", "shoal"] {
        sandbox.assert_fails(
            &format!("{program} -c one -H {given} ps"),
            "cannot specify both --host and --context",
        );
        sandbox.assert_fails(&format!("DOCKER_CONTEXT=missing {program} ps"), "context not found");
    }
    assert_eq!(
        sandbox.reached_by(&format!("SHOAL_HOST={given} DOCKER_CONTEXT=two shoal")),
        "given"
    );
    assert_eq!(sandbox.reached_by(&format!("SHOAL_HOST={given} shoal -c two")), "two");
    let overridden = sandbox.run(&format!("DOCKER_HOST={given} DOCKER_CONTEXT=two shoal volume ls"));
    assert!(
        text(&overridden.stderr).contains("DOCKER_HOST overrides DOCKER_CONTEXT"),
        "{overridden:?}"
    );

    fs::write(sandbox.path("stack.yml"), "services: {web: {image: web}}").unwrap();
    assert!(
        sandbox
            .stdout("shoal -c two stack config -c stack.yml")
            .contains("image: web")
    );
    fs::remove_file(daemons[0].socket()).unwrap();
    sandbox.assert_fails("shoal ps", "context \"one\", selected by `docker context use`");
}

#[test]
fn there_is_no_fallback_to_another_daemon() {
    let sandbox = Sandbox::new();
    let (dockerd, shoald) = (named_daemon("dockerd"), named_daemon("shoald"));
    symlink(dockerd.socket(), sandbox.path("run/docker.sock")).unwrap();
    for client in ["shoal", "shoal -H unix://"] {
        sandbox.assert_fails(
            &format!("{client} volume ls"),
            "failed to connect to unix:///var/run/shoal.sock",
        );
    }
    assert!(dockerd.take().is_empty());
    assert_eq!(
        sandbox.reached_by("SHOAL_HOST=unix:///var/run/docker.sock shoal"),
        "dockerd"
    );

    symlink(shoald.socket(), sandbox.path("run/shoal.sock")).unwrap();
    fs::write(sandbox.path(".docker/config.json"), "").unwrap();
    assert_eq!(sandbox.reached_by("DOCKER_TLS_VERIFY=1 shoal"), "shoald");
    fs::write(sandbox.path(".docker/config.json"), r#"{"currentContext": "prod""#).unwrap();
    sandbox.assert_fails("shoal volume ls", ".docker/config.json");
    assert_eq!(sandbox.reached_by("shoal --context default"), "shoald");
}

#[test]
fn registry_credentials_come_from_the_config_flag() {
    let (sandbox, daemon) = (Sandbox::new(), named_daemon("any"));
    fs::write(sandbox.path("config.json"), r#"{"auths": 1}"#).unwrap();
    let client = format!("shoal -H {}", address(&daemon));
    sandbox.stdout(&format!("{client} pull web:1"));
    sandbox.assert_fails(
        &format!("{client} --config . pull web:1"),
        "invalid client configuration in ./config.json",
    );
}
