//! Tests of progress lines and verdicts, using synthetic API responses.

use shoal_api::types::{
    Empty, JobStatus, ReplicatedJob, ReplicatedService, ServiceMode, ServiceSpec, TaskStatus, Timestamp, UpdateStatus,
    Version,
};

use super::*;

fn service(replicas: u64) -> Service {
    let mut service = Service::default();
    service.spec.mode.replicated = Some(ReplicatedService {
        replicas: Some(replicas),
    });
    service
}

fn task(slot: u64, state: TaskState) -> Task {
    let id = format!("{slot}-{}", state.as_str());
    let desired = if state > TaskState::Running {
        TaskState::Shutdown
    } else {
        TaskState::Running
    };
    let status = TaskStatus {
        state,
        ..TaskStatus::default()
    };
    Task {
        id,
        slot,
        node_id: "node1".into(),
        desired_state: desired,
        status,
        ..Task::default()
    }
}

fn poll_of(service: Service, tasks: Vec<Task>) -> ServicePoll {
    ServicePoll {
        service,
        tasks,
        nodes: BTreeSet::from(["node1".to_owned()]),
    }
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn render(lines: &[Line]) -> String {
    lines
        .iter()
        .map(|line| format!("{}: {} {:?}\n", line.id, line.text, line.bar))
        .collect()
}

#[test]
fn converges_when_stable_for_the_monitor_period() {
    let mut progress = Progress::new(Goal::Update);
    let (lines, verdict) = progress.observe(seconds(0), &poll_of(service(2), vec![task(1, TaskState::Preparing)]));
    assert_eq!(verdict, Verdict::Wait);
    assert_eq!(
        render(&lines),
        "overall progress: 0 out of 2 tasks None\n1/2: preparing Some((6, 9))\n2/2:  None\n"
    );

    let running = || {
        poll_of(
            service(2),
            vec![task(1, TaskState::Running), task(2, TaskState::Running)],
        )
    };
    let (lines, verdict) = progress.observe(seconds(1), &running());
    assert_eq!(verdict, Verdict::Wait);
    assert_eq!(
        lines.last().unwrap().text,
        "Waiting 5 seconds to verify that tasks are stable..."
    );
    assert!(progress.is_converged());

    let (lines, verdict) = progress.observe(seconds(3), &poll_of(service(2), vec![task(1, TaskState::Running)]));
    assert_eq!(
        (verdict, lines.last().unwrap().text.as_str()),
        (Verdict::Wait, "Detected task failure")
    );
    assert_eq!(progress.observe(seconds(4), &running()).1, Verdict::Wait);
    assert_eq!(progress.observe(seconds(9), &running()).1, Verdict::Converged);
}

#[test]
fn completed_update_is_not_monitored_again() {
    let mut service = service(1);
    service.update_status = Some(UpdateStatus {
        state: Some(UpdateState::Completed),
        ..UpdateStatus::default()
    });
    let mut progress = Progress::new(Goal::Update);
    let waiting = poll_of(service.clone(), vec![task(1, TaskState::Starting)]);
    assert_eq!(progress.observe(seconds(0), &waiting).1, Verdict::Wait);
    assert_eq!(
        progress
            .observe(seconds(1), &poll_of(service, vec![task(1, TaskState::Running)]))
            .1,
        Verdict::Converged
    );
}

#[test]
fn pause_and_unrequested_rollback_are_failures() {
    let with_status = |state| {
        let mut service = service(1);
        let status = UpdateStatus {
            state: Some(state),
            message: "because".into(),
            ..UpdateStatus::default()
        };
        service.update_status = Some(status);
        poll_of(service, vec![task(1, TaskState::Running)])
    };
    let verdict = |goal, state| Progress::new(goal).observe(seconds(0), &with_status(state)).1;
    let paused = |operation| Verdict::Paused {
        operation,
        message: "because".into(),
    };
    assert_eq!(verdict(Goal::Update, UpdateState::Paused), paused("update"));
    assert_eq!(verdict(Goal::Rollback, UpdateState::RollbackPaused), paused("rollback"));
    assert_eq!(
        verdict(Goal::Rollback, UpdateState::RollbackCompleted),
        Verdict::Converged
    );
    let rolled_back = verdict(Goal::Update, UpdateState::RollbackCompleted);
    assert_eq!(
        rolled_back,
        Verdict::RolledBack {
            message: "because".into(),
            had_canary: false
        }
    );
    let mut progress = Progress::new(Goal::Update);
    let (lines, verdict) = progress.observe(seconds(0), &with_status(UpdateState::RollbackStarted));
    assert_eq!(verdict, Verdict::Wait);
    assert_eq!(
        render(&lines[..2]),
        "rollback: because None\noverall progress: rolling back update: 1 out of 1 tasks None\n"
    );
}

#[test]
fn repeated_task_failures_end_the_watch_with_their_error() {
    let failed = |id: &str, age: i128| {
        let mut task = task(1, TaskState::Rejected);
        task.id = id.into();
        task.created_at = Timestamp::from_unix_nanos(age).unwrap();
        task.status.err = "No such image: nope:1".into();
        task
    };
    let mut progress = Progress::new(Goal::Update);
    let mut tasks = vec![failed("before", 0)];
    for (index, id) in ["a", "b", "c"].into_iter().enumerate() {
        assert_eq!(
            progress.observe(seconds(1), &poll_of(service(1), tasks.clone())).1,
            Verdict::Wait
        );
        tasks.push(failed(id, index as i128 + 1));
    }
    let (lines, verdict) = progress.observe(seconds(2), &poll_of(service(1), tasks.clone()));
    assert_eq!(lines[1].text, "No such image: nope:1");
    let reason = "0 of 1 task running; slot 1 failed 3 times, most recently with: No such image: nope:1 (task c, desired shutdown, actual rejected)";
    assert_eq!(verdict, Verdict::Failed { reason: reason.into() });

    let mut progress = Progress::new(Goal::Update);
    tasks.push(task(1, TaskState::Running));
    assert_eq!(
        progress.observe(seconds(0), &poll_of(service(1), tasks)).1,
        Verdict::Wait
    );
}

#[test]
fn tasks_on_nodes_that_are_down_do_not_count() {
    let mut on_down_node = task(1, TaskState::Running);
    on_down_node.node_id = "node2".into();
    let (lines, _) = Progress::new(Goal::Update).observe(seconds(0), &poll_of(service(1), vec![on_down_node]));
    assert_eq!(render(&lines), "overall progress: 0 out of 1 tasks None\n1/1:  None\n");
}

#[test]
fn a_replacement_hides_the_task_that_it_replaces() {
    let tasks = vec![task(1, TaskState::Shutdown), task(1, TaskState::Starting)];
    let (lines, _) = Progress::new(Goal::Update).observe(seconds(0), &poll_of(service(1), tasks));
    assert_eq!(lines[1].text, "starting");
}

#[test]
fn global_service_desires_as_many_tasks_as_it_has() {
    let service = || Service {
        spec: ServiceSpec {
            mode: ServiceMode {
                global: Some(Empty {}),
                ..ServiceMode::default()
            },
            ..Default::default()
        },
        ..Service::default()
    };
    let mut progress = Progress::new(Goal::Update);
    let (lines, verdict) = progress.observe(seconds(0), &poll_of(service(), Vec::new()));
    assert_eq!(
        (render(&lines), verdict),
        ("overall progress: waiting for new tasks None\n".into(), Verdict::Wait)
    );
    let (lines, _) = progress.observe(seconds(0), &poll_of(service(), vec![task(0, TaskState::Running)]));
    assert_eq!(
        render(&lines[..2]),
        "overall progress: 1 out of 1 tasks None\nnode1: running Some((9, 9))\n"
    );
}

#[test]
fn a_job_is_complete_when_all_its_tasks_of_this_run_are() {
    let mut service = Service::default();
    service.spec.mode.replicated_job = Some(ReplicatedJob {
        max_concurrent: Some(2),
        total_completions: Some(2),
    });
    service.job_status = Some(JobStatus {
        job_iteration: Version { index: 7 },
        ..JobStatus::default()
    });
    let run = |slot, index| {
        let mut task = task(slot, TaskState::Complete);
        task.job_iteration = Some(Version { index });
        task
    };
    let mut progress = Progress::new(Goal::Update);
    let (lines, verdict) = progress.observe(seconds(0), &poll_of(service.clone(), vec![run(0, 7), run(1, 6)]));
    assert_eq!(
        (lines[0].text.as_str(), verdict),
        ("1 out of 2 complete", Verdict::Wait)
    );
    let done = poll_of(service, vec![run(0, 7), run(1, 7)]);
    assert_eq!(progress.observe(seconds(0), &done).1, Verdict::JobComplete);
}

#[test]
fn a_stopped_job_is_not_called_complete() {
    let mut service = Service::default();
    service.spec.mode.replicated_job = Some(ReplicatedJob::default());
    service
        .spec
        .labels
        .insert("shoal.stopped".to_owned(), "true".to_owned());
    service.job_status = Some(JobStatus::default());
    let (_, verdict) = Progress::new(Goal::Update).observe(seconds(0), &poll_of(service, Vec::new()));
    assert_eq!(verdict, Verdict::JobStopped);
}

#[test]
fn rolled_back_job_is_complete_regardless_of_update_status() {
    let mut service = Service::default();
    service.spec.mode.replicated_job = Some(ReplicatedJob {
        max_concurrent: Some(1),
        total_completions: Some(1),
    });
    service.job_status = Some(JobStatus::default());
    let state = Some(UpdateState::RollbackStarted);
    service.update_status = Some(UpdateStatus {
        state,
        ..UpdateStatus::default()
    });
    let mut done = task(0, TaskState::Complete);
    done.job_iteration = Some(Version::default());
    let verdict = Progress::new(Goal::Rollback)
        .observe(seconds(0), &poll_of(service, vec![done]))
        .1;
    assert_eq!(verdict, Verdict::JobComplete);
}

#[test]
fn finds_ended_tasks_while_the_service_is_short_of_tasks() {
    let at = |id: &str, second: i128, state| {
        let created_at = Timestamp::from_unix_nanos(second).unwrap();
        Task {
            id: id.into(),
            created_at,
            ..task(1, state)
        }
    };
    let found = |replicas, tasks: Vec<Task>| {
        ended_tasks(&poll_of(service(replicas), tasks)).map(|ended| (ended.task.id.clone(), ended.all_ended))
    };
    let both = || vec![at("first", 1, TaskState::Complete), at("second", 2, TaskState::Failed)];
    let with = |task| [both(), vec![task]].concat();
    assert_eq!(
        found(1, both()),
        Some(("second".into(), true)),
        "the newest task in the slot"
    );
    assert_eq!(
        found(1, with(at("third", 3, TaskState::Starting))),
        None,
        "a replacement is starting"
    );
    assert_eq!(found(1, with(task(2, TaskState::Running))), None, "no task is missing");
    assert_eq!(
        found(2, with(task(2, TaskState::Complete))),
        Some(("second".into(), true)),
        "failures come first"
    );
    assert_eq!(
        found(2, with(task(2, TaskState::Starting))),
        Some(("second".into(), false)),
        "another task is still starting"
    );
    assert_eq!(
        found(1, vec![task(1, TaskState::Shutdown)]),
        None,
        "a stopped task did not exit on its own"
    );

    let mut updating = poll_of(service(1), both());
    updating.service.update_status = Some(UpdateStatus {
        state: Some(UpdateState::Updating),
        ..UpdateStatus::default()
    });
    assert!(ended_tasks(&updating).is_none(), "the update decides");
}

#[test]
fn a_job_between_two_runs_is_not_waited_for() {
    let mut service = Service::default();
    service.spec.mode.replicated_job = Some(ReplicatedJob {
        max_concurrent: Some(1),
        total_completions: Some(1),
    });
    let next_execution = Some(Timestamp::default());
    service.job_status = Some(JobStatus {
        next_execution,
        ..JobStatus::default()
    });
    let status = |state| UpdateStatus {
        state: Some(state),
        message: "next run soon".into(),
        ..UpdateStatus::default()
    };
    service.update_status = Some(status(UpdateState::Updating));
    let mut progress = Progress::new(Goal::Update);
    assert_eq!(
        progress.observe(seconds(0), &poll_of(service.clone(), Vec::new())).1,
        Verdict::Wait
    );
    service.update_status = Some(status(UpdateState::Completed));
    for (goal, state, fails) in [
        (Goal::ForcedRun(0), TaskState::Failed, true),
        (Goal::ForcedRun(0), TaskState::Shutdown, true),
        (Goal::ForcedRun(0), TaskState::Complete, false),
        (Goal::Update, TaskState::Failed, false),
    ] {
        let poll = poll_of(service.clone(), vec![task(0, state)]);
        let (_, verdict) = Progress::new(goal).observe(seconds(1), &poll);
        assert_eq!(matches!(verdict, Verdict::Failed { .. }), fails, "{goal:?}, {state:?}");
    }
    let verdict = progress.observe(seconds(1), &poll_of(service, Vec::new())).1;
    assert_eq!(
        verdict,
        Verdict::Scheduled {
            message: "next run soon".into()
        }
    );
}

#[test]
fn a_forced_run_is_judged_although_the_next_one_follows_at_once() {
    let poll_with = |states: &[TaskState]| {
        let mut service = Service::default();
        service.spec.mode.replicated_job = Some(ReplicatedJob::default());
        service.update_status = Some(UpdateStatus {
            state: Some(UpdateState::Updating),
            ..UpdateStatus::default()
        });
        let mut tasks = Vec::new();
        for (index, state) in (1..).zip(states) {
            service.job_status = Some(JobStatus {
                job_iteration: Version { index },
                next_execution: Some(Timestamp::default()),
                ..JobStatus::default()
            });
            tasks.push(Task {
                job_iteration: Some(Version { index }),
                ..task(0, *state)
            });
        }
        poll_of(service, tasks)
    };
    let verdict_after = |state| {
        let mut progress = Progress::new(Goal::ForcedRun(0));
        let (_, first) = progress.observe(seconds(0), &poll_with(&[TaskState::Running]));
        assert_eq!(first, Verdict::Wait);
        progress.observe(seconds(1), &poll_with(&[state, TaskState::Running])).1
    };
    assert_eq!(verdict_after(TaskState::Running), Verdict::AwaitsRun);
    assert!(matches!(verdict_after(TaskState::Complete), Verdict::Scheduled { .. }));
    assert!(matches!(verdict_after(TaskState::Failed), Verdict::RunFailed { .. }));
    assert!(matches!(verdict_after(TaskState::Shutdown), Verdict::RunFailed { .. }));

    let mut overlapping = Progress::new(Goal::ForcedRun(0));
    overlapping.observe(seconds(0), &poll_with(&[TaskState::Running]));
    let later_success = poll_with(&[TaskState::Running, TaskState::Complete]);
    assert_eq!(overlapping.observe(seconds(1), &later_success).1, Verdict::AwaitsRun);
    assert!(overlapping.follows_forced_run());

    let mut scaled = Progress::new(Goal::ForcedRun(0));
    scaled.observe(seconds(0), &poll_with(&[TaskState::Running]));
    let mut verdict_at_zero = |state| {
        let mut poll = poll_with(&[state]);
        poll.service.spec.mode.replicated_job = Some(ReplicatedJob {
            total_completions: Some(0),
            ..ReplicatedJob::default()
        });
        scaled.observe(seconds(1), &poll).1
    };
    assert_eq!(verdict_at_zero(TaskState::Running), Verdict::AwaitsRun);
    assert!(matches!(verdict_at_zero(TaskState::Failed), Verdict::RunFailed { .. }));

    let mut pair = service(0);
    pair.spec.mode = ServiceMode {
        replicated_job: Some(ReplicatedJob {
            total_completions: Some(2),
            ..ReplicatedJob::default()
        }),
        ..ServiceMode::default()
    };
    let failed = task(0, TaskState::Failed);
    let retried = task(0, TaskState::Complete);
    let other = task(1, TaskState::Complete);
    assert_eq!(run_failure(&pair, &[&failed, &retried, &other]), None);
    assert!(run_failure(&pair, &[&failed, &other]).unwrap().contains("failed"));

    let mut progress = Progress::new(Goal::ForcedRun(0));
    progress.observe(seconds(0), &poll_with(&[TaskState::Running]));
    let mut without_history = poll_with(&[TaskState::Complete, TaskState::Running]);
    without_history.tasks.remove(0);
    let (_, verdict) = progress.observe(seconds(1), &without_history);
    assert!(matches!(verdict, Verdict::RunFailed { reason } if reason.contains("unknown")));
}

#[test]
fn a_queued_forced_run_fails_if_it_is_withdrawn() {
    let poll_with = |force_update, completions| {
        let mut service = Service::default();
        service.spec.task_template.force_update = force_update;
        service.spec.mode.replicated_job = Some(ReplicatedJob {
            total_completions: Some(completions),
            ..ReplicatedJob::default()
        });
        service.job_status = Some(JobStatus {
            next_execution: Some(Timestamp::default()),
            ..JobStatus::default()
        });
        poll_of(service, Vec::new())
    };
    for (force_update, completions, is_withdrawn) in [(1, 1, false), (2, 1, false), (0, 1, true), (1, 0, true)] {
        let mut progress = Progress::new(Goal::ForcedRun(1));
        let (_, verdict) = progress.observe(seconds(1), &poll_with(force_update, completions));
        assert_eq!(
            matches!(verdict, Verdict::RunFailed { .. }),
            is_withdrawn,
            "{verdict:?}"
        );
    }
}

#[test]
fn many_tasks_show_only_the_total() {
    let (lines, _) = Progress::new(Goal::Update).observe(seconds(0), &poll_of(service(21), Vec::new()));
    assert_eq!(render(&lines), "overall progress: 0 out of 21 tasks None\n");
}

#[test]
fn global_job_that_loses_a_node_is_interrupted() {
    let mut service = Service::default();
    service.spec.mode.global_job = Some(Empty::default());
    service.job_status = Some(JobStatus::default());
    let job_task = |state| Task {
        job_iteration: Some(Version::default()),
        ..task(0, state)
    };
    let lost = Task {
        node_id: "node2".into(),
        desired_state: TaskState::Shutdown,
        ..job_task(TaskState::Running)
    };
    let verdict = |state| {
        let poll = poll_of(service.clone(), vec![job_task(state), lost.clone()]);
        Progress::new(Goal::Update).observe(seconds(0), &poll).1
    };
    assert_eq!(verdict(TaskState::Running), Verdict::Wait);
    let reason = "1 out of 2 complete: the job was interrupted on drained or lost nodes: node2".to_owned();
    assert_eq!(verdict(TaskState::Complete), Verdict::JobInterrupted { reason });
}
