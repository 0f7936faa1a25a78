//! Redeploys a service while daemons are killed and control plane packets are dropped. No client may reach a task after
//! its removal was acknowledged, and shortly after the last redeploy every kernel must match the desired state.

use std::time::{Duration, Instant};

use shoal_cluster_tests::{Client, HttpPoller, PollResult, Swarm, hold_for, sized, wait_for};

const TIMEOUT: Duration = Duration::from_secs(90);
const MANAGERS: usize = 3;
/// Time within which every kernel must reflect the last change.
const CONVERGENCE_TIME: Duration = Duration::from_secs(2);

#[test]
fn no_request_reaches_a_task_after_its_removal_is_acknowledged() {
    let (redeploys, workers, others) = sized((10, 0, 2), (200, 2, 49));
    let mut swarm = Swarm::new(Client::Docker, MANAGERS, workers);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok("network create -d overlay net");
    for other in 0..others {
        swarm.cli_ok(&format!(
            "service create -d --name other{other} --network net -p 80 {image}"
        ));
    }
    let update = "--update-parallelism 0 --update-order start-first --update-monitor 100ms";
    swarm.cli_ok(&format!(
        "service create --name web --replicas 3 --network net -p 8080:80 -e SLOT=0 {update} {image}"
    ));
    let poller = HttpPoller::start(
        swarm.external_namespace(),
        swarm.hosts.iter().map(|host| host.port(8080)).collect(),
        200,
    );
    swarm.lan.set_packet_loss(2377, 10);
    let mut acknowledged = Vec::new();
    for round in 1..=redeploys {
        let before = status(&swarm);
        cli_on_any_manager(
            &swarm,
            &["service", "update", "-d", "--env-add", &format!("SLOT={round}"), "web"],
        );
        if round % 3 == 0 {
            // The victim may or may not be the leader.
            let victim = &mut swarm.hosts[round / 3 % (MANAGERS + workers)];
            victim.kill();
            victim.start_daemon();
        }
        let done = wait_for(&format!("redeploy {round} completes"), TIMEOUT, || {
            let output = status(&swarm);
            if output.starts_with("completed ") && output != before {
                Ok(output)
            } else {
                Err(output)
            }
        });
        // A status message that names a host which did not apply the change is not an acknowledgement.
        if done.ends_with(" update completed") {
            acknowledged.push((round, Instant::now()));
        }
    }
    swarm.lan.set_packet_loss(2377, 0);
    hold_for(CONVERGENCE_TIME, || {});
    // Verifying also repairs, so a difference must fail immediately. Retry only if a host did not respond.
    wait_for("every host has verified its kernel state", TIMEOUT, || {
        let output = swarm.hosts[0].shoal(&["network", "verify"]);
        assert!(!output.out.contains("differs"), "{}", output.out);
        if output.code == 0 {
            Ok(())
        } else {
            Err(output.out + &output.err)
        }
    });
    let results = poller.finish();
    let round_of = |result: &PollResult| result.response.as_ref().ok()?.split(' ').nth(1)?.parse::<usize>().ok();
    let is_stale = |result: &&PollResult| {
        round_of(result).is_some_and(|own| {
            acknowledged
                .iter()
                .any(|(round, at)| own < *round && *at < result.started)
        })
    };
    let stale: Vec<&PollResult> = results.iter().filter(is_stale).collect();
    assert!(
        stale.is_empty(),
        "tasks responded after their removal was acknowledged: {stale:?}"
    );
    let responses = results.iter().filter_map(round_of).count();
    println!(
        "{} of {redeploys} redeploys acknowledged, {responses} of {} requests succeeded",
        acknowledged.len(),
        results.len()
    );
    assert!(
        responses > redeploys && acknowledged.len() > redeploys / 4,
        "too few responses or acknowledgements for a meaningful result"
    );
    endpoints_are_listed_with_connection_counts(&swarm);
}

fn endpoints_are_listed_with_connection_counts(swarm: &Swarm) {
    for host in &swarm.hosts {
        host.get(&host.address(), 8080).unwrap();
    }
    let format = "{{.State}} {{.Connections}}";
    let listed = swarm.hosts[0].shoal(&["service", "endpoints", "--format", format, "web"]);
    let active = listed.ok().lines().filter_map(|line| line.strip_prefix("active "));
    let counts: Vec<u32> = active.map(|count| count.parse().unwrap()).collect();
    assert!(counts.len() == 3 && counts.iter().sum::<u32>() >= 3, "{}", listed.out);
}

/// Returns `STATE STARTED MESSAGE` of the service's last update.
fn status(swarm: &Swarm) -> String {
    let field = ".UpdateStatus";
    let format = format!(
        "{{{{if {field}}}}}{{{{{field}.State}}}} {{{{json {field}.StartedAt}}}} {{{{{field}.Message}}}}{{{{end}}}}"
    );
    cli_on_any_manager(swarm, &["service", "inspect", "--format", &format, "web"])
}

/// Tries the command on each manager in turn, because one that has no leader cannot serve it.
fn cli_on_any_manager(swarm: &Swarm, arguments: &[&str]) -> String {
    wait_for("a manager responds", TIMEOUT, || {
        let mut output = (0..MANAGERS).map(|host| swarm.cli(host, arguments));
        let stdout = output
            .find(|output| output.code == 0)
            .map(|output| output.out.trim().to_owned());
        stdout.ok_or_else(|| format!("{arguments:?} failed on every manager"))
    })
}
