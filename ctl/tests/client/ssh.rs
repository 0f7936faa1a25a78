//! `ssh://` addresses and `system dial-stdio`, with a script in place of `ssh`.

use std::fs;
use std::os::unix::fs::symlink;

use crate::fake::{SHOAL, docker};
use crate::sandbox::{Sandbox, echo_daemon, named_daemon};

/// Logs its arguments, then runs the remote command in a shell with the programs in `remote`, as sshd would.
const FAKE_SSH: &str = r#"#!/bin/sh
echo "$*" >>ssh.log
while [ "$1" != -- ]; do shift; done
if [ "$2" = denied ]; then printf 'Permission denied (publickey).\033[2J\r\n' >&2; exit 255; fi
shift 2
[ -e quiet ] || echo "Welcome, says .bashrc"
PATH=$HOME/remote exec /bin/sh -c "$*"
"#;

/// A sandbox whose remote host has only a shell.
fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    fs::create_dir(sandbox.path("remote")).unwrap();
    symlink("/bin/sh", sandbox.path("remote/sh")).unwrap();
    // A child process writes the executable: a descriptor open in this one could leak into a fork and cause ETXTBSY.
    fs::write(sandbox.path("ssh"), FAKE_SSH).unwrap();
    sandbox.stdout("/usr/bin/install ssh bin/ssh");
    sandbox
}

#[test]
fn a_remote_host_needs_only_shoal() {
    let sandbox = sandbox();
    symlink(SHOAL, sandbox.path("remote/shoal")).unwrap();
    let (shoald, other, echo) = (named_daemon("shoald"), named_daemon("other"), echo_daemon());
    symlink(shoald.socket(), sandbox.path("run/shoal.sock")).unwrap();
    symlink(other.socket(), sandbox.path(r#"run/a b'"\$(x);.sock"#)).unwrap();

    sandbox.stdout("docker context create remote --docker host=ssh://me@host:2222");
    assert_eq!(sandbox.reached_by("shoal -c remote"), "shoald");
    let log = fs::read_to_string(sandbox.path("ssh.log")).unwrap();
    assert!(
        log.starts_with("-o ConnectTimeout=30 -o RemoteCommand=none -T -l me -p 2222 -- host sh -c "),
        "{log}"
    );
    assert_eq!(log.lines().count(), 1, "the ping and the request share one login");

    assert_eq!(
        sandbox.reached_by("shoal -H ssh://host/var/run/a%20b%27%22%5C%24%28x%29%3B.sock"),
        "other"
    );
    sandbox.assert_exec_echoes(&format!("shoal -H ssh://host{}", echo.socket().display()));

    // Docker's client needs a silent login.
    fs::write(sandbox.path("quiet"), "").unwrap();
    symlink(SHOAL, sandbox.path("remote/docker")).unwrap();
    assert_eq!(sandbox.reached_by("docker -c remote"), "shoald");
}

#[test]
fn a_remote_docker_relays_to_shoald_and_not_to_dockerd() {
    let sandbox = sandbox();
    symlink(docker(), sandbox.path("remote/docker")).unwrap();
    let (shoald, dockerd) = (named_daemon("shoald"), named_daemon("dockerd"));
    symlink(shoald.socket(), sandbox.path("run/shoal.sock")).unwrap();
    symlink(dockerd.socket(), sandbox.path("run/docker.sock")).unwrap();
    assert_eq!(sandbox.reached_by("shoal -H ssh://host"), "shoald");
    assert_eq!(sandbox.reached_by("shoal -H ssh://host/var/run/docker.sock"), "dockerd");
}

#[test]
fn failures_show_the_cause() {
    let sandbox = sandbox();
    sandbox.assert_fails("shoal -H ssh://-v ps", "invalid host name");
    assert!(
        !sandbox
            .assert_fails("shoal -H ssh://me:secret@host ps", "plain-text password")
            .contains("secret")
    );
    assert!(!sandbox.path("ssh.log").exists());
    sandbox.assert_fails(
        "shoal -H ssh://denied ps",
        r"failed to connect to ssh://denied: ssh failed (exit status: 255): Permission denied (publickey).\u001b[2J",
    );
    sandbox.assert_fails("shoal -H ssh://host ps", "has shoal on its PATH");
    symlink(SHOAL, sandbox.path("remote/shoal")).unwrap();
    sandbox.assert_fails(
        "shoal -H ssh://host ps",
        "failed to connect to unix:///var/run/shoal.sock",
    );
    fs::remove_file(sandbox.path("bin/ssh")).unwrap();
    sandbox.assert_fails("shoal -H ssh://host ps", "failed to run ssh");
}
