//! Tests that the daemon's `no-new-privileges` and seccomp defaults apply to every process of tasks and standalone
//! containers.
//!
//! Needs a statically linked `/bin/busybox`.

use std::time::Duration;

use shoal_engine::{ContainerSpec, ExecOutput, ExecRequest};
use shoal_proto::model::{BindOptions, HealthCheck, Mount, MountKind, Privileges, TaskAssignment, TaskState};
use tokio::io::AsyncReadExt;

use super::test_host::{RunningWorker, TestHost, in_namespace, task, with_timeout};
use super::{first_lines, set, spec};
use crate::config::SeccompProfile;
use crate::executor::common_fields;
use crate::testing::FakeManager;

const DENY_MKDIR: &str =
    r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}"#;

/// Prints the `NoNewPrivs` flag, the seccomp mode, and whether mkdir(2) is allowed.
const REPORT: &str = "echo $(/busybox grep -E '^(NoNewPrivs|Seccomp):' /proc/self/status) \
                      $(/busybox mkdir /$$ 2>/dev/null && echo allowed || echo denied)";

#[test]
fn daemon_defaults_apply_unless_the_container_overrides_them() {
    in_namespace(async {
        let host = TestHost::new().await;
        let mut manager = FakeManager::start().await;
        let mut config = host.config();
        config.no_new_privileges = true;
        config.default_seccomp_profile = SeccompProfile::parse(DENY_MKDIR).unwrap();
        let worker = host.start_with(config, &manager).await;
        let mut leader = with_timeout(manager.session()).await;

        leader
            .send_assignments(&set(&[&reporting_task(Privileges::default())]))
            .await;
        let id = with_timeout(leader.until(1, TaskState::Running))
            .await
            .container_id
            .unwrap();
        with_timeout(assert_all_processes_report(
            &worker,
            &id,
            "NoNewPrivs: 1 Seccomp: 2 denied",
        ))
        .await;

        let builtin = Privileges {
            seccomp_profile: Some("builtin".into()),
            ..Privileges::default()
        };
        let unconfined = Privileges {
            seccomp_unconfined: true,
            ..Privileges::default()
        };
        for (privileges, allow_new_privileges, expected) in [
            (Privileges::default(), false, "NoNewPrivs: 1 Seccomp: 2 denied"),
            (builtin, true, "NoNewPrivs: 0 Seccomp: 2 allowed"),
            (unconfined, false, "NoNewPrivs: 1 Seccomp: 0 allowed"),
        ] {
            let container = ContainerSpec {
                name: "standalone".into(),
                network_mode: "host".into(),
                allow_new_privileges,
                ..common_fields(reporting_task(privileges).task.spec.container.clone())
            };
            let id = worker.handle.containers().create(container).await.unwrap();
            worker.handle.containers().start(&id).await.unwrap();
            with_timeout(assert_all_processes_report(&worker, &id, expected)).await;
            worker.handle.containers().remove(&id, true, true).await.unwrap();
        }
        host.shut_down(worker).await;
    });
}

/// A task whose main process and health check both run `REPORT`.
fn reporting_task(privileges: Privileges) -> TaskAssignment {
    let script = format!("{REPORT}; exec /busybox sleep 1000");
    let mut assignment = task(1, &[], Some(&["/busybox", "sh", "-c", &script]));
    let container = spec(&mut assignment);
    let busybox = MountKind::Bind {
        source: "/bin/busybox".into(),
        options: BindOptions::default(),
    };
    container.mounts = vec![Mount {
        read_only: true,
        ..Mount::new(busybox, "/busybox")
    }];
    container.privileges = privileges;
    container.stop_signal = Some("KILL".into());
    container.health_check = Some(HealthCheck {
        test: ["CMD", "/busybox", "sh", "-c", REPORT].map(str::to_owned).into(),
        interval: Duration::from_millis(100),
        ..HealthCheck::default()
    });
    assignment
}

async fn assert_all_processes_report(worker: &RunningWorker, id: &str, expected: &str) {
    assert_eq!(first_lines(worker, id, 1).await, [expected], "main process");

    let containers = worker.handle.containers();
    let mut events = worker.handle.events().live;
    while containers.health(id).unwrap().log.is_empty() {
        events.recv().await.unwrap();
    }
    assert_eq!(
        containers.health(id).unwrap().log[0].output.trim(),
        expected,
        "health check"
    );

    let args = ["/busybox", "sh", "-c", REPORT].map(str::to_owned).into();
    let exec = containers
        .execs()
        .create(
            id,
            ExecRequest {
                args,
                stdout: true,
                ..ExecRequest::default()
            },
        )
        .unwrap();
    let streams = containers.execs().start(&exec, false).await.unwrap().unwrap();
    let ExecOutput::Pipes {
        stdout: Some(mut stdout),
        ..
    } = streams.output
    else {
        panic!("the exec has no stdout")
    };
    let mut output = String::new();
    stdout.read_to_string(&mut output).await.unwrap();
    assert_eq!(output.trim(), expected, "exec");
}
