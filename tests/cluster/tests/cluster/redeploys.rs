//! Redeploys while daemons are killed and control messages are lost: nobody reaches a task whose removal was
//! acknowledged, and right after the last one every kernel leads connections where the managers want them.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::time::{Duration, Instant};

use shoal_cluster_tests::{Call, Caller, Client, Swarm, hold_for, sized, wait_for};

const SOON: Duration = Duration::from_secs(90);
const MANAGERS: usize = 3;
/// After the last change every kernel must show it.
const CONVERGED: Duration = Duration::from_secs(2);

#[test]
fn nobody_reaches_a_task_that_was_taken_away() {
    let (redeploys, workers, others) = sized((10, 0, 2), (200, 2, 49));
    let mut swarm = Swarm::new(Client::Docker, MANAGERS, workers);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.order("network create -d overlay net");
    for other in 0..others {
        swarm.order(&format!("service create -d --name other{other} --network net -p 80 {image}"));
    }
    let update = "--update-parallelism 0 --update-order start-first --update-monitor 100ms";
    swarm.order(&format!("service create --name web --replicas 3 --network net -p 8080:80 -e SLOT=0 {update} {image}"));
    let caller = Caller::start(swarm.outside(), swarm.hosts.iter().map(|host| host.port(8080)).collect(), 200);
    swarm.lan.lose(2377, 10);
    let mut acknowledged = Vec::new();
    for round in 1..=redeploys {
        let before = status(&swarm);
        ask_any(&swarm, &["service", "update", "-d", "--env-add", &format!("SLOT={round}"), "web"]);
        if round % 3 == 0 {
            // Which one of them leads is chance.
            let victim = &mut swarm.hosts[round / 3 % (MANAGERS + workers)];
            victim.kill();
            victim.up();
        }
        let done = wait_for(&format!("redeploy {round} is completed"), SOON, || {
            let said = status(&swarm);
            if said.starts_with("completed ") && said != before { Ok(said) } else { Err(said) }
        });
        // One that names a host which did not show it acknowledges nothing.
        if done.ends_with(" update completed") {
            acknowledged.push((round, Instant::now()));
        }
    }
    swarm.lan.lose(2377, 0);
    hold_for(CONVERGED, || {});
    // Who is asked repairs: only silence may be asked again.
    wait_for("every host has compared", SOON, || {
        let said = swarm.hosts[0].shoal(&["network", "verify"]);
        assert!(!said.out.contains("differs"), "{}", said.out);
        if said.code == 0 { Ok(()) } else { Err(said.out + &said.err) }
    });
    let calls = caller.finish();
    let round_of = |call: &Call| call.answer.as_ref().ok()?.split(' ').nth(1)?.parse::<usize>().ok();
    let is_stale = |call: &&Call| {
        round_of(call).is_some_and(|own| acknowledged.iter().any(|(round, at)| own < *round && *at < call.began))
    };
    let stale: Vec<&Call> = calls.iter().filter(is_stale).collect();
    assert!(stale.is_empty(), "tasks answered after their removal was acknowledged: {stale:?}");
    let answers = calls.iter().filter_map(round_of).count();
    println!(
        "{} of {redeploys} redeploys acknowledged, {answers} of {} calls answered",
        acknowledged.len(),
        calls.len()
    );
    assert!(answers > redeploys && acknowledged.len() > redeploys / 4, "that is too few to tell");
    every_task_is_listed_with_what_came_to_it(&swarm);
}

fn every_task_is_listed_with_what_came_to_it(swarm: &Swarm) {
    for host in &swarm.hosts {
        host.get(&host.address(), 8080).unwrap();
    }
    let format = "{{.State}} {{.Connections}}";
    let listed = swarm.hosts[0].shoal(&["service", "endpoints", "--format", format, "web"]);
    let active = listed.ok().lines().filter_map(|line| line.strip_prefix("active "));
    let counts: Vec<u32> = active.map(|count| count.parse().unwrap()).collect();
    assert!(counts.len() == 3 && counts.iter().sum::<u32>() >= 3, "{}", listed.out);
}

/// `STATE STARTED MESSAGE` of the service's last update.
fn status(swarm: &Swarm) -> String {
    let of = ".UpdateStatus";
    let format =
        format!("{{{{if {of}}}}}{{{{{of}.State}}}} {{{{json {of}.StartedAt}}}} {{{{{of}.Message}}}}{{{{end}}}}");
    ask_any(swarm, &["service", "inspect", "--format", &format, "web"])
}

/// Asks one host after the other: those that look for a leader can't say.
fn ask_any(swarm: &Swarm, arguments: &[&str]) -> String {
    wait_for("a host answers", SOON, || {
        let mut said = (0..MANAGERS).map(|host| swarm.ask(host, arguments));
        let answer = said.find(|said| said.code == 0).map(|said| said.out.trim().to_owned());
        answer.ok_or_else(|| format!("none does {arguments:?}"))
    })
}
