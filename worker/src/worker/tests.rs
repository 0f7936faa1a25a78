//! Tests the whole worker with real images, networks and containers, each test in its own network namespace.
//!
//! Needs root, a C compiler, and the `shoal-runtime` binary (`cargo build -p shoal-runtime`).

mod security_defaults;
mod stage;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use shoal_engine::{ExecOutput, ExecRequest, LogQuery, RunState};
use shoal_proto::model::{
    AssignmentSet, LocalNetwork, Mount, MountKind, TaskAssignment, TaskState, TmpfsOptions, VolumeOptions,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::stage::{Stage, in_namespace, in_time, task};
use crate::testing::{FakeManager, Leading, task_id};

fn set(tasks: &[&TaskAssignment]) -> AssignmentSet {
    let tasks = tasks.iter().map(|assigned| (assigned.task.id, Arc::new((*assigned).clone()))).collect();
    AssignmentSet { tasks, ..AssignmentSet::default() }
}

fn scratch() -> Mount {
    Mount::new(MountKind::Tmpfs { options: TmpfsOptions::default() }, "/scratch")
}

async fn begin(stage: &Stage, assignments: &AssignmentSet) -> (stage::Running, Leading) {
    let mut manager = FakeManager::start().await;
    let worker = stage.start(&manager).await;
    let mut leading = in_time(manager.session()).await;
    leading.tell(assignments).await;
    (worker, leading)
}

#[test]
fn a_container_runs_is_adopted_and_stops() {
    in_namespace(async {
        let stage = Stage::new().await;
        let mut serving = task(1, &["serve"], None);
        spec(&mut serving).env.push("GREETING=hello".into());
        spec(&mut serving).hostname = Some("probe".into());
        spec(&mut serving).user = Some("7".into());
        spec(&mut serving).mounts = vec![scratch(), volume("data", "/data")];
        let (worker, mut leading) = begin(&stage, &set(&[&serving])).await;
        let status = in_time(leading.until(1, TaskState::Running)).await;
        let pid = status.pid.unwrap();
        let id = status.container_id.unwrap();
        let expected = ["host probe", "greeting hello", "pid 1 user 7", "volume filled", "hosts there", "ready"];
        let mut lines = in_time(first_lines(&worker, &id, expected.len())).await;
        lines.sort();
        let mut expected: Vec<String> = expected.iter().map(|line| (*line).to_owned()).collect();
        expected.sort();
        assert_eq!(lines, expected);
        assert!(worker.handle.containers().inspect("web.1").is_err());
        assert_eq!(worker.handle.containers().inspect(&id[..12]).unwrap().record.name, serving.task.name());

        worker.kill().await;
        let leftover = stage.container_folder(&"f".repeat(64));
        std::fs::create_dir_all(leftover.join("upper")).unwrap();
        let mut manager = FakeManager::start().await;
        let worker = stage.start(&manager).await;
        let mut leading = in_time(manager.session()).await;
        let status = in_time(leading.until(1, TaskState::Running)).await;
        assert_eq!(status.pid, Some(pid), "the same process");
        assert!(!leftover.exists(), "what a crash left is removed");

        serving.task.desired = TaskState::Shutdown;
        leading.tell(&set(&[&serving])).await;
        let status = in_time(leading.until(1, TaskState::Shutdown)).await;
        assert_eq!(status.exit.unwrap().code, 3, "{status:?}");
        let kept = worker.handle.containers().inspect(&id).unwrap();
        assert!(matches!(kept.state, RunState::Exited(_)), "{kept:?}");
        assert!(all_lines(&worker, &id).await.contains(&"bye".to_owned()));
        leading.tell(&set(&[])).await;
        in_time(stage.until_no_containers(&worker)).await;
        assert_eq!(worker.handle.volumes().list().unwrap().len(), 1, "a named volume stays");
        stage.end(worker).await;
    });
}

#[test]
fn start_failures_and_oom_kills_are_reported() {
    in_namespace(async {
        let stage = Stage::new().await;
        let absent = task(1, &["serve"], Some(&["/no/such/program"]));
        let mut eating = task(2, &["eat"], None);
        let mut limited = (*eating.task.spec).clone();
        limited.resources.limits.memory_bytes = 32 << 20;
        limited.resources.swap_bytes = Some(0);
        eating.task.spec = limited.into();
        let mut unbound = task(3, &["serve"], None);
        let kind = MountKind::Bind { source: "/no/such/folder".into(), options: Default::default() };
        spec(&mut unbound).mounts.push(Mount::new(kind, "/x"));
        let (worker, mut leading) = begin(&stage, &set(&[&absent, &eating, &unbound])).await;
        let status = in_time(leading.until(1, TaskState::Failed)).await;
        assert!(status.error.contains("/no/such/program"), "{status:?}");
        let status = in_time(leading.until(2, TaskState::Failed)).await;
        assert!(status.error.starts_with("task: non-zero exit (137): out of memory"), "{status:?}");
        let status = in_time(leading.until(3, TaskState::Rejected)).await;
        assert!(status.error.ends_with("bind source path does not exist: /no/such/folder"), "{status:?}");
        leading.tell(&set(&[])).await;
        in_time(stage.until_no_containers(&worker)).await;
        stage.end(worker).await;
    });
}

#[test]
fn a_volume_with_options_is_mounted_while_containers_use_it() {
    in_namespace(async {
        let stage = Stage::new().await;
        let options = |device: &str, o: &str| {
            let options = [("type", "tmpfs"), ("device", device), ("o", o)];
            options.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
        };
        let with_options = |name: &str, driver_options| {
            let options = VolumeOptions { driver_options, ..VolumeOptions::default() };
            Mount::new(MountKind::Volume { source: name.into(), options }, "/data")
        };
        let (mut serving, mut lost) = (task(1, &["serve"], None), task(2, &["serve"], None));
        spec(&mut serving).mounts = vec![with_options("fast", options("tmpfs", "size=1m"))];
        spec(&mut lost).mounts = vec![with_options("", options("/no/such/path", "bind"))];
        let (worker, mut leading) = begin(&stage, &set(&[&serving, &lost])).await;
        let _unmounted = stage.unmounted("fast");
        let id = in_time(leading.until(1, TaskState::Running)).await.container_id.unwrap();
        assert!(in_time(first_lines(&worker, &id, 6)).await.contains(&"volume filled".to_owned()));
        let status = in_time(leading.until(2, TaskState::Rejected)).await;
        assert!(status.error.contains("(device=/no/such/path o=bind type=tmpfs): No such file"), "{status:?}");
        assert_eq!(worker.handle.volumes().list().unwrap().len(), 1, "that of the other is gone");

        worker.kill().await;
        let mut manager = FakeManager::start().await;
        let worker = stage.start(&manager).await;
        let mut leading = in_time(manager.session()).await;
        in_time(leading.until(1, TaskState::Running)).await;
        let data = worker.handle.volumes().inspect("fast").unwrap().mountpoint;
        assert!(data.join("seed").exists(), "it is mounted still");
        leading.tell(&set(&[])).await;
        in_time(stage.until_no_containers(&worker)).await;
        in_time(async {
            while data.join("seed").exists() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        worker.handle.volumes().remove("fast").unwrap();
        stage.end(worker).await;
    });
}

#[test]
fn health_checks_execs_and_stats_work_on_the_bridge() {
    in_namespace(async {
        let stage = Stage::new().await;
        let mut serving = task(1, &["serve"], None);
        let mut plan = (*serving.task.spec).clone();
        serving.local_network = LocalNetwork::Bridge;
        plan.container.mounts = vec![scratch()];
        plan.container.health_check = Some(shoal_proto::model::HealthCheck {
            test: vec!["CMD".into(), "/probe".into(), "check".into()],
            interval: Duration::from_millis(100),
            ..Default::default()
        });
        serving.task.spec = plan.into();
        let (worker, mut leading) = begin(&stage, &set(&[&serving])).await;
        let id = in_time(leading.until(1, TaskState::Running)).await.container_id.unwrap();
        let containers = worker.handle.containers();
        let view = containers.inspect(&id).unwrap();
        assert_eq!((view.record.network.mode.as_str(), view.record.network.interfaces.len()), ("default", 1));
        assert_eq!(containers.health(&id).unwrap().status, shoal_engine::HealthStatus::Healthy);
        for tty in [false, true] {
            let args = vec!["/probe".into(), "copy".into()];
            let request = ExecRequest { args, stdin: true, stdout: true, stderr: true, tty, ..Default::default() };
            let exec = containers.create_exec(&id, request).unwrap();
            let streams = containers.start_exec(&exec, false).await.unwrap().unwrap();
            let mut stdin = streams.stdin.unwrap();
            // A terminal signals the end of input with a control character, and a pipe by being closed.
            stdin.write_all(if tty { b"to and fro\n\x04" } else { b"to and fro\n" }).await.unwrap();
            if !tty {
                drop(stdin);
            }
            let mut output = Vec::new();
            match streams.output {
                ExecOutput::Terminal(mut terminal) => {
                    in_time(terminal.read_to_end(&mut output)).await.unwrap();
                }
                ExecOutput::Pipes { stdout, stderr } => {
                    in_time(stdout.unwrap().read_to_end(&mut output)).await.unwrap();
                    in_time(stderr.unwrap().read_to_end(&mut output)).await.unwrap();
                }
            }
            let text = String::from_utf8(output).unwrap();
            assert!(text.contains("to and fro") && text.contains("copied"), "{text}");
            in_time(streams.finished).await;
            assert_eq!(containers.inspect_exec(&exec).unwrap().exit_code, Some(7));
        }
        let sample = containers.stats(&id).await.unwrap();
        assert!(sample.stats.memory_usage.is_some());
        assert_eq!(sample.interfaces.keys().collect::<Vec<_>>(), ["eth0"]);
        let processes = containers.processes(&id).await.unwrap();
        assert_eq!(processes.iter().map(|one| one.command.as_str()).collect::<Vec<_>>(), ["/probe serve"]);
        in_time(worker.handle.leave_swarm()).await.unwrap();
        assert!(containers.list().is_empty());
        stage.end(worker).await;
    });
}

fn spec(assigned: &mut TaskAssignment) -> &mut shoal_proto::model::ContainerSpec {
    &mut Arc::make_mut(&mut assigned.task.spec).container
}

fn volume(name: &str, target: &str) -> Mount {
    let kind = MountKind::Volume { source: name.into(), options: VolumeOptions::default() };
    Mount::new(kind, target)
}

async fn first_lines(worker: &stage::Running, id: &str, count: usize) -> Vec<String> {
    let query = LogQuery { follow: true, stdout: true, stderr: true, ..LogQuery::default() };
    let (_, lines) = worker.handle.containers().logs(id, query).await.unwrap();
    lines.take(count).map(|line| text(&line.unwrap().line)).collect().await
}

async fn all_lines(worker: &stage::Running, id: &str) -> Vec<String> {
    let query = LogQuery { stdout: true, stderr: true, ..LogQuery::default() };
    let (_, lines) = worker.handle.containers().logs(id, query).await.unwrap();
    lines.map(|line| text(&line.unwrap().line)).collect().await
}

fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(line).trim_end().to_owned()
}

#[test]
fn a_hundred_containers_start_and_are_removed() {
    in_namespace(async {
        let stage = Stage::new().await;
        let mut tasks: Vec<TaskAssignment> = (1..=100).map(|n| task(n, &["serve"], None)).collect();
        tasks.iter_mut().for_each(|assigned| spec(assigned).mounts = vec![scratch()]);
        let begun = std::time::Instant::now();
        let (worker, mut leading) = begin(&stage, &set(&tasks.iter().collect::<Vec<_>>())).await;
        for n in 1..=100 {
            in_time(leading.until(n, TaskState::Running)).await;
        }
        let started = begun.elapsed();
        tasks.iter_mut().for_each(|assigned| assigned.task.desired = TaskState::Shutdown);
        leading.tell(&set(&tasks.iter().collect::<Vec<_>>())).await;
        for n in 1..=100 {
            in_time(leading.until(n, TaskState::Shutdown)).await;
        }
        leading.tell(&set(&[])).await;
        in_time(stage.until_no_containers(&worker)).await;
        eprintln!("100 started in {started:?}, gone after {:?} in all", begun.elapsed());
        assert!(worker.handle.containers().inspect(&task_id(1).to_string()).is_err());
        stage.end(worker).await;
    });
}
