//! Replicated, global and scheduled jobs, and how the CLIs wait for them to complete.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn clients_return_when_a_job_completes() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    for (client, done) in [(Client::Docker, "job complete"), (Client::Shoal, "job: complete")] {
        let cli = |arguments: &[&str]| swarm.hosts[0].client(client, arguments);
        let replicas = |name: &str| {
            let list = cli(&[
                "service",
                "ls",
                "--filter",
                &format!("name={name}"),
                "--format",
                "{{.Mode}} {{.Replicas}}",
            ]);
            list.ok().to_owned()
        };
        let create = [
            "service",
            "create",
            "--mode",
            "replicated-job",
            "--replicas",
            "5",
            "--max-concurrent",
            "2",
        ];
        let script = "test -n \"$SLOT\"";
        let rest = [
            "--name",
            "many",
            "--env",
            "SLOT={{.Task.Slot}}",
            &shell,
            "sh",
            "-c",
            script,
        ];
        let output = cli(&[&create[..], &rest].concat());
        assert!(output.ok().contains(done), "{client:?}: {}", output.out);
        assert_eq!(replicas("many"), "replicated job 0/2 (5/5 completed)");

        let create = [
            "service",
            "create",
            "--mode",
            "global-job",
            "--name",
            "each",
            &shell,
            "true",
        ];
        let output = cli(&create);
        assert!(output.ok().contains(done), "{client:?}: {}", output.out);
        assert_eq!(replicas("each"), "global job 0/0 (2/2 completed)");

        cli(&["service", "update", "-d", "--force", "many"]).ok();
        wait_for("the job completes again", TIMEOUT, || {
            let format = ["--format", "{{.DesiredState}} {{.CurrentState}}"];
            let tasks = cli(&[&["service", "ps", "many"], &format[..]].concat());
            let done = tasks
                .out
                .lines()
                .filter(|line| line.starts_with("Complete Complete "))
                .count();
            let replicas = replicas("many");
            if done == 5 && replicas.contains("(5/5 completed)") {
                Ok(())
            } else {
                Err(tasks.out + &replicas)
            }
        });
        cli(&["service", "rm", "many", "each"]).ok();
    }
}

#[test]
fn failing_job_is_retried_up_to_max_attempts() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let create = [
        "service",
        "create",
        "-d",
        "--mode",
        "replicated-job",
        "--name",
        "bad",
        "--restart-delay",
        "10ms",
    ];
    swarm
        .cli(
            0,
            &[&create[..], &["--restart-max-attempts", "2", &shell, "false"]].concat(),
        )
        .ok();
    let states = || {
        let tasks = swarm.cli(
            0,
            &[
                "service",
                "ps",
                "bad",
                "--format",
                "{{.DesiredState}} {{.CurrentState}}",
            ],
        );
        tasks
            .out
            .lines()
            .map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
    };
    wait_for("three attempts have failed", TIMEOUT, || {
        let states = states();
        let failed = states.iter().filter(|state| state.ends_with(" Failed")).count();
        if failed == 3 && states.len() == 3 {
            Ok(())
        } else {
            Err(format!("{states:?}"))
        }
    });
}

#[test]
fn scheduled_job_runs_only_when_due_or_forced() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let create = ["service", "create", "--mode", "replicated-job", "--name", "yearly"];
    let create_scheduled = |schedule: &str| {
        let label = format!("shoal.schedule={schedule}");
        swarm.cli(0, &[&create[..], &["--label", &label, &shell, "true"]].concat())
    };
    let error = create_scheduled("0 25 1 1 *").expect_failure();
    assert!(error.contains("has the hour '25', which is not 0 to 23"), "{error}");
    // The CLI returns without waiting for the first run.
    create_scheduled("30 3 1 1 *").ok();
    for client in [Client::Docker, Client::Shoal] {
        let inspected = swarm.hosts[0].client(client, &["service", "inspect", "--pretty", "yearly"]);
        assert!(inspected.ok().contains("next run 20"), "{}", inspected.out);
        assert!(inspected.ok().contains("-01-01 03:30 UTC"), "{}", inspected.out);
    }
    assert_eq!(swarm.cli(0, &["service", "ps", "-q", "yearly"]).ok(), "");
    // `--force` runs the job immediately, and the CLI waits for it to complete.
    for runs in 1..=2 {
        swarm.cli(0, &["service", "update", "--force", "yearly"]).ok();
        let tasks = swarm.cli(0, &["service", "ps", "yearly", "--format", "{{.CurrentState}}"]);
        assert_eq!(
            tasks.ok().lines().filter(|line| line.starts_with("Complete")).count(),
            runs,
            "{}",
            tasks.out
        );
        let inspected = swarm.hosts[0].shoal(&["service", "inspect", "--pretty", "yearly"]);
        assert!(inspected.ok().contains(": complete after "), "{}", inspected.out);
    }
}

#[test]
fn a_job_whose_retries_are_rejected_at_once_is_a_problem() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let path = swarm.directory().join("missing");
    swarm.cli_ok(&format!(
        "service create -d --name export --mode replicated-job --restart-delay 1s \
         --mount type=bind,source={},target=/out {image} true",
        path.display()
    ));
    wait_for("the job is reported", Duration::from_secs(20), || {
        let status = swarm.cli(0, &["status"]).out;
        let is_reported = status.contains("job export keep failing") && status.contains("does not exist");
        if is_reported { Ok(()) } else { Err(status) }
    });
}
