//! The API socket survives a restart of the daemon, whether systemd or the keeper holds it. Renaming the host needs no
//! restart.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn mounted_api_socket_reaches_the_next_daemon() {
    let mut swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let (image, socket) = (registry.push_shell("shell", "1"), swarm.hosts[0].socket());
    swarm.cli_ok(&format!(
        "run -d --name client -v {}:/api.sock {image} sleep 1d",
        socket.display()
    ));
    let mounted = format!(
        "unix:///proc/{}/root/api.sock",
        swarm.cli_ok("inspect client --format {{.State.Pid}}")
    );
    let host = &mut swarm.hosts[0];
    for is_killed in [true, false] {
        if is_killed {
            host.kill();
        } else {
            assert_eq!(host.stop(), Some(0));
        }
        host.start_daemon();
        let mut info = host.client_command(Client::Docker);
        info.env("DOCKER_HOST", &mounted)
            .args(["info", "--format", "{{.Name}}"]);
        assert_eq!(run(&mut info, TIMEOUT).ok(), "host1");
    }

    host.docker(&["rm", "--force", "client"]).ok();
    assert_eq!(host.stop(), Some(0));
    assert!(
        !socket.exists(),
        "the socket outlived the daemon although no container mounts it"
    );
}

#[test]
fn daemon_serves_an_activated_socket_and_notifies_systemd() {
    let mut swarm = Swarm::unjoined(1);
    let notify_path = swarm.directory().join("notify.sock");
    let notify = UnixDatagram::bind(&notify_path).expect("failed to bind the notification socket");
    notify
        .set_read_timeout(Some(TIMEOUT))
        .expect("failed to set the timeout");
    let next_state = || {
        let mut message = [0; 64];
        let length = notify.recv(&mut message).expect("the daemon sent no notification");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let host = &mut swarm.hosts[0];
    host.stop();
    let socket = host.socket();
    let listener = UnixListener::bind(&socket).expect("failed to bind the API socket");
    let inode = || fs::metadata(&socket).expect("the socket file was removed").ino();
    let before = inode();
    for flags in [&[][..], &["--host=fd://api"]] {
        host.start_activated(&listener, &notify_path, flags);
        assert_eq!(next_state(), "READY=1\n");
        assert_eq!(host.stop(), Some(0));
        assert_eq!(next_state(), "STOPPING=1\n");
        assert_eq!(inode(), before);
    }
}

#[test]
fn node_follows_a_renamed_host() {
    let swarm = Swarm::unjoined(1);
    let host = &swarm.hosts[0];
    let rename = |name: &str| {
        let namespace = format!("--uts=/proc/{}/ns/uts", host.pid().expect("the daemon runs"));
        let script = r#"echo "$0" > /proc/sys/kernel/hostname"#;
        run(
            std::process::Command::new("nsenter").args([namespace.as_str(), "sh", "-c", script, name]),
            TIMEOUT,
        )
        .ok();
    };
    let node_name = || swarm.cli_ok("node ls --format {{.Hostname}}");
    rename("before-init");
    swarm.cli_ok(&format!("swarm init --advertise-addr {}", host.address()));
    assert_eq!(node_name(), "before-init");
    rename("after-init");
    wait_until_eq(
        "the node has its new name",
        Duration::from_secs(60),
        &"after-init",
        node_name,
    );
}
