//! Tests the whole worker with real images, networks and containers, each test in its own network namespace.
//!
//! Needs root, a C compiler, and the `shoal-runtime` binary (`cargo build -p shoal-runtime`).

mod security_defaults;
mod test_host;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use shoal_engine::{ExecOutput, ExecRequest, LogQuery, RunState};
use shoal_proto::model::{
    AssignmentSet, LocalNetwork, Mount, MountKind, TaskAssignment, TaskState, TmpfsOptions, VolumeOptions,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::test_host::{TestHost, in_namespace, task, with_timeout};
use crate::testing::{FakeManager, LeaderSession, task_id};

fn set(tasks: &[&TaskAssignment]) -> AssignmentSet {
    let tasks = tasks
        .iter()
        .map(|assigned| (assigned.task.id, Arc::new((*assigned).clone())))
        .collect();
    AssignmentSet {
        tasks,
        ..AssignmentSet::default()
    }
}

fn scratch() -> Mount {
    Mount::new(
        MountKind::Tmpfs {
            options: TmpfsOptions::default(),
        },
        "/scratch",
    )
}

async fn start_worker(host: &TestHost, assignments: &AssignmentSet) -> (test_host::RunningWorker, LeaderSession) {
    let mut manager = FakeManager::start().await;
    let worker = host.start(&manager).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(assignments).await;
    (worker, leader)
}

#[test]
fn a_container_runs_is_adopted_and_stops() {
    in_namespace(async {
        let host = TestHost::new().await;
        let mut serving = task(1, &["serve"], None);
        spec(&mut serving).env.push("GREETING=hello".into());
        spec(&mut serving).hostname = Some("probe".into());
        spec(&mut serving).user = Some("7".into());
        spec(&mut serving).mounts = vec![scratch(), volume("data", "/data")];
        let (worker, mut leader) = start_worker(&host, &set(&[&serving])).await;
        let status = with_timeout(leader.until(1, TaskState::Running)).await;
        let pid = status.pid.unwrap();
        let id = status.container_id.unwrap();
        let expected = [
            "host probe",
            "greeting hello",
            "pid 1 user 7",
            "volume filled",
            "hosts there",
            "ready",
        ];
        let mut lines = with_timeout(first_lines(&worker, &id, expected.len())).await;
        lines.sort();
        let mut expected: Vec<String> = expected.iter().map(|line| (*line).to_owned()).collect();
        expected.sort();
        assert_eq!(lines, expected);
        assert!(worker.handle.containers().inspect("web.1").is_err());
        assert_eq!(
            worker.handle.containers().inspect(&id[..12]).unwrap().record.name,
            serving.task.name()
        );

        worker.kill().await;
        let leftover = host.container_directory(&"f".repeat(64));
        std::fs::create_dir_all(leftover.join("upper")).unwrap();
        let mut manager = FakeManager::start().await;
        let worker = host.start(&manager).await;
        let mut leader = with_timeout(manager.session()).await;
        let status = with_timeout(leader.until(1, TaskState::Running)).await;
        assert_eq!(status.pid, Some(pid), "the same process");
        assert!(!leftover.exists(), "leftovers from a crash must be removed");

        serving.task.desired = TaskState::Shutdown;
        leader.send_assignments(&set(&[&serving])).await;
        let status = with_timeout(leader.until(1, TaskState::Shutdown)).await;
        assert_eq!(status.exit.unwrap().code, 3, "{status:?}");
        let kept = worker.handle.containers().inspect(&id).unwrap();
        assert!(matches!(kept.state, RunState::Exited(_)), "{kept:?}");
        assert!(all_lines(&worker, &id).await.contains(&"bye".to_owned()));
        leader.send_assignments(&set(&[])).await;
        with_timeout(host.until_no_containers(&worker)).await;
        assert_eq!(worker.handle.volumes().list().unwrap().len(), 1, "a named volume stays");
        host.shut_down(worker).await;
    });
}

#[test]
fn a_new_daemon_ends_the_freeze_of_an_interrupted_snapshot() {
    in_namespace(async {
        let host = TestHost::new().await;
        let mut serving = task(1, &["serve"], None);
        spec(&mut serving).mounts = vec![scratch(), volume("data", "/data")];
        let (worker, mut leader) = start_worker(&host, &set(&[&serving])).await;
        let status = with_timeout(leader.until(1, TaskState::Running)).await;
        let id = status.container_id.unwrap();
        let limit = Duration::from_secs(60);
        let frozen = worker.handle.containers().freeze(|_| true, limit).await.unwrap();
        // A daemon that is killed thaws nothing.
        std::mem::forget(frozen);
        worker.kill().await;

        let (worker, mut leader) = start_worker(&host, &set(&[&serving])).await;
        let command = ExecRequest {
            args: vec!["/probe".into(), "unknown".into()],
            ..ExecRequest::default()
        };
        let outcome = worker.handle.containers().run_command(&id, command, limit).await;
        leader.send_assignments(&set(&[])).await;
        with_timeout(host.until_no_containers(&worker)).await;
        host.shut_down(worker).await;
        let (exit_code, _output) = outcome.expect("a health check must be able to run");
        assert_eq!(exit_code, 2);
    });
}

#[test]
fn start_failures_and_oom_kills_are_reported() {
    in_namespace(async {
        let host = TestHost::new().await;
        let absent = task(1, &["serve"], Some(&["/no/such/program"]));
        let mut memory_hog = task(2, &["eat"], None);
        let mut limited = (*memory_hog.task.spec).clone();
        limited.resources.limits.memory_bytes = 32 << 20;
        limited.resources.swap_bytes = Some(0);
        memory_hog.task.spec = limited.into();
        let mut missing_bind = task(3, &["serve"], None);
        let kind = MountKind::Bind {
            source: "/no/such/folder".into(),
            options: Default::default(),
        };
        spec(&mut missing_bind).mounts.push(Mount::new(kind, "/x"));
        let (worker, mut leader) = start_worker(&host, &set(&[&absent, &memory_hog, &missing_bind])).await;
        let status = with_timeout(leader.until(1, TaskState::Failed)).await;
        assert!(status.error.contains("/no/such/program"), "{status:?}");
        let status = with_timeout(leader.until(2, TaskState::Failed)).await;
        assert!(
            status.error.starts_with("task: non-zero exit (137): out of memory"),
            "{status:?}"
        );
        let status = with_timeout(leader.until(3, TaskState::Rejected)).await;
        assert!(
            status
                .error
                .ends_with("bind source path does not exist: /no/such/folder"),
            "{status:?}"
        );
        leader.send_assignments(&set(&[])).await;
        with_timeout(host.until_no_containers(&worker)).await;
        host.shut_down(worker).await;
    });
}

#[test]
fn a_volume_with_options_is_mounted_while_containers_use_it() {
    in_namespace(async {
        let host = TestHost::new().await;
        let options = |device: &str, o: &str| {
            let options = [("type", "tmpfs"), ("device", device), ("o", o)];
            options.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
        };
        let with_options = |name: &str, driver_options| {
            let options = VolumeOptions {
                driver_options,
                ..VolumeOptions::default()
            };
            Mount::new(
                MountKind::Volume {
                    source: name.into(),
                    options,
                },
                "/data",
            )
        };
        let mut serving = task(1, &["serve"], None);
        let mut bad_device = task(2, &["serve"], None);
        spec(&mut serving).mounts = vec![with_options("fast", options("tmpfs", "size=1m"))];
        spec(&mut bad_device).mounts = vec![with_options("", options("/no/such/path", "bind"))];
        let (worker, mut leader) = start_worker(&host, &set(&[&serving, &bad_device])).await;
        let _unmount_guard = host.unmount_guard("fast");
        let id = with_timeout(leader.until(1, TaskState::Running))
            .await
            .container_id
            .unwrap();
        assert!(
            with_timeout(first_lines(&worker, &id, 6))
                .await
                .contains(&"volume filled".to_owned())
        );
        let status = with_timeout(leader.until(2, TaskState::Rejected)).await;
        assert!(
            status
                .error
                .contains("(device=/no/such/path o=bind type=tmpfs): No such file"),
            "{status:?}"
        );
        assert_eq!(
            worker.handle.volumes().list().unwrap().len(),
            1,
            "the rejected task's volume must be removed"
        );

        worker.kill().await;
        let mut manager = FakeManager::start().await;
        let worker = host.start(&manager).await;
        let mut leader = with_timeout(manager.session()).await;
        with_timeout(leader.until(1, TaskState::Running)).await;
        let data = worker.handle.volumes().inspect("fast").unwrap().mountpoint;
        assert!(data.join("seed").exists(), "the volume must still be mounted");
        leader.send_assignments(&set(&[])).await;
        with_timeout(host.until_no_containers(&worker)).await;
        with_timeout(async {
            while data.join("seed").exists() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        worker.handle.volumes().remove("fast").unwrap();
        host.shut_down(worker).await;
    });
}

#[test]
fn health_checks_execs_and_stats_work_on_the_bridge() {
    in_namespace(async {
        let host = TestHost::new().await;
        let mut serving = task(1, &["serve"], None);
        let mut task_spec = (*serving.task.spec).clone();
        serving.local_network = LocalNetwork::Bridge;
        task_spec.container.mounts = vec![scratch()];
        task_spec.container.health_check = Some(shoal_proto::model::HealthCheck {
            test: vec!["CMD".into(), "/probe".into(), "check".into()],
            interval: Duration::from_millis(100),
            ..Default::default()
        });
        serving.task.spec = task_spec.into();
        let (worker, mut leader) = start_worker(&host, &set(&[&serving])).await;
        let id = with_timeout(leader.until(1, TaskState::Running))
            .await
            .container_id
            .unwrap();
        let containers = worker.handle.containers();
        let view = containers.inspect(&id).unwrap();
        assert_eq!(
            (view.record.network.mode.as_str(), view.record.network.interfaces.len()),
            ("default", 1)
        );
        assert_eq!(
            containers.health(&id).unwrap().status,
            shoal_engine::HealthStatus::Healthy
        );
        for tty in [false, true] {
            let args = vec!["/probe".into(), "copy".into()];
            let request = ExecRequest {
                args,
                stdin: true,
                stdout: true,
                stderr: true,
                tty,
                ..Default::default()
            };
            let exec = containers.execs().create(&id, request).unwrap();
            let streams = containers.execs().start(&exec, false).await.unwrap().unwrap();
            let mut stdin = streams.stdin.unwrap();
            // A terminal signals the end of input with a control character, and a pipe by being closed.
            stdin
                .write_all(if tty { b"to and fro\n\x04" } else { b"to and fro\n" })
                .await
                .unwrap();
            if !tty {
                drop(stdin);
            }
            let mut output = Vec::new();
            match streams.output {
                ExecOutput::Terminal(mut terminal) => {
                    with_timeout(terminal.read_to_end(&mut output)).await.unwrap();
                }
                ExecOutput::Pipes { stdout, stderr } => {
                    with_timeout(stdout.unwrap().read_to_end(&mut output)).await.unwrap();
                    with_timeout(stderr.unwrap().read_to_end(&mut output)).await.unwrap();
                }
            }
            let text = String::from_utf8(output).unwrap();
            assert!(text.contains("to and fro") && text.contains("copied"), "{text}");
            with_timeout(streams.finished).await.unwrap();
            assert_eq!(containers.execs().inspect(&exec).unwrap().exit_code, Some(7));
        }
        let sample = containers.stats(&id).await.unwrap();
        assert!(sample.stats.memory_usage.is_some());
        assert_eq!(sample.interfaces.keys().collect::<Vec<_>>(), ["eth0"]);
        let processes = containers.processes(&id).await.unwrap();
        assert_eq!(
            processes
                .iter()
                .map(|process| process.command.as_str())
                .collect::<Vec<_>>(),
            ["/probe serve"]
        );
        with_timeout(worker.handle.leave_swarm()).await.unwrap();
        assert!(containers.list().is_empty());
        host.shut_down(worker).await;
    });
}

fn spec(assigned: &mut TaskAssignment) -> &mut shoal_proto::model::ContainerSpec {
    &mut Arc::make_mut(&mut assigned.task.spec).container
}

fn volume(name: &str, target: &str) -> Mount {
    let kind = MountKind::Volume {
        source: name.into(),
        options: VolumeOptions::default(),
    };
    Mount::new(kind, target)
}

async fn first_lines(worker: &test_host::RunningWorker, id: &str, count: usize) -> Vec<String> {
    let query = LogQuery {
        follow: true,
        stdout: true,
        stderr: true,
        ..LogQuery::default()
    };
    let (_, lines) = worker.handle.containers().logs(id, query).await.unwrap();
    lines.take(count).map(|line| text(&line.unwrap().line)).collect().await
}

async fn all_lines(worker: &test_host::RunningWorker, id: &str) -> Vec<String> {
    let query = LogQuery {
        stdout: true,
        stderr: true,
        ..LogQuery::default()
    };
    let (_, lines) = worker.handle.containers().logs(id, query).await.unwrap();
    lines.map(|line| text(&line.unwrap().line)).collect().await
}

fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(line).trim_end().to_owned()
}

#[test]
fn a_hundred_containers_start_and_are_removed() {
    in_namespace(async {
        let host = TestHost::new().await;
        let mut tasks: Vec<TaskAssignment> = (1..=100).map(|n| task(n, &["serve"], None)).collect();
        for assigned in tasks.iter_mut() {
            spec(assigned).mounts = vec![scratch()];
        }
        let start = std::time::Instant::now();
        let (worker, mut leader) = start_worker(&host, &set(&tasks.iter().collect::<Vec<_>>())).await;
        for n in 1..=100 {
            with_timeout(leader.until(n, TaskState::Running)).await;
        }
        let started = start.elapsed();
        for assigned in tasks.iter_mut() {
            assigned.task.desired = TaskState::Shutdown;
        }
        leader.send_assignments(&set(&tasks.iter().collect::<Vec<_>>())).await;
        for n in 1..=100 {
            with_timeout(leader.until(n, TaskState::Shutdown)).await;
        }
        leader.send_assignments(&set(&[])).await;
        with_timeout(host.until_no_containers(&worker)).await;
        eprintln!(
            "100 started in {started:?}, all removed after {:?} in total",
            start.elapsed()
        );
        assert!(worker.handle.containers().inspect(&task_id(1).to_string()).is_err());
        host.shut_down(worker).await;
    });
}
