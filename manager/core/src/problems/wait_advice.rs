//! Gives the cause and the fix for a site that waits for a server. The fix concerns the end of the chain that `waits`
//! has found.

use std::net::IpAddr;

use shoal_proto::model::{PeerWait, Service, TaskLoad, short_container_id};

use super::check::{Check, sentence};
use super::dependencies::Dependencies;
use super::probes::FailingProbe;
use super::rate_limits::for_one_client;
use super::rollbacks::removal_from_stack;
use super::task_fixes::{logs_command, restart_command, server_restart};
use super::waits::{Link, Peer, chain, fails_alone, peer_at};
use crate::alerts::{SERVER_IS_BUSY, SERVER_IS_IDLE};
use crate::names::{node_name, task_name};
use crate::store::Tables;

const POSTGRES_PORT: u16 = 5432;

const MYSQL_PORT: u16 = 3306;

const REDIS_PORT: u16 = 6379;

/// The default port of php-fpm, which serves only as many requests at once as it has workers.
const FASTCGI_PORT: u16 = 9000;

/// The state of a failing site's tasks, from the nodes' reports.
pub(super) enum Activity {
    /// The site, or a server for which it waits, is paused or uses an address that no task has. That explains the
    /// failure, whatever has changed. The texts are the cause and the fix.
    Stuck(String, String),
    /// The site waits for a server. The texts are the cause and the fix.
    Waiting(String, String),
    /// The site waits for no server, and uses much CPU time.
    Busy,
    Unknown,
}

pub(super) fn activity(
    check: &Check<'_>,
    site: &Service,
    url: &str,
    dependencies: &Dependencies<'_>,
    probe: Option<&FailingProbe>,
) -> Activity {
    if probe.is_some_and(|probe| probe.has_failed_fast) {
        return Activity::Unknown;
    }
    let tables = check.tables;
    let links = chain(tables, check.observed, site, probe.map(|probe| probe.task.as_str()));
    let Some(last) = links.last() else {
        return Activity::Unknown;
    };
    let mut causes = Vec::new();
    let mut fix = None;
    for link in &links {
        let Some(wait) = link.wait() else { continue };
        let (clause, advice) = describe_wait(check, link, wait, dependencies);
        causes.push(format!(
            "Task {} on {} {clause}.",
            task_name(link.task),
            host(tables, link)
        ));
        fix = Some(advice);
    }
    let name = task_name(last.task);
    match (last.activity.load, fix) {
        (TaskLoad::Paused, _) => {
            causes.push(format!("Task {name} is paused."));
            let container = short_container_id(last.task.id);
            let fix = format!("On {}, run `shoal unpause {container}`.", host(tables, last));
            Activity::Stuck(causes.join(" "), fix)
        }
        (_, Some(fix)) if has_stale_address(tables, last) => {
            for_stale_address(check, last.service, causes.join(" "), fix)
        }
        (_, Some(_)) if calls_itself(tables, last) => {
            causes.push("The service calls itself, and may have no free worker to answer that call.".to_owned());
            Activity::Waiting(causes.join(" "), for_own_call(last.service))
        }
        (TaskLoad::Busy, None) => Activity::Busy,
        (TaskLoad::Idle | TaskLoad::Moderate, None) => Activity::Unknown,
        (load, Some(fix)) => {
            let mut fixes = vec![fix];
            if last.wait().is_none() {
                causes.extend(describe_server(&name, load));
                let is_fastcgi = |link: &Link<'_>| matches!(link.wait(), Some(PeerWait::Answer(address)) if address.port() == FASTCGI_PORT);
                if load == TaskLoad::Busy || links.iter().any(is_fastcgi) {
                    fixes.push(for_one_client(site, url));
                }
            }
            let restart = restart_command(&site.spec.name);
            fixes.push(format!(
                "If the site still fails once it can reach that server, restart it with {restart}."
            ));
            Activity::Waiting(causes.join(" "), fixes.join(" "))
        }
    }
}

fn has_stale_address(tables: &Tables, link: &Link<'_>) -> bool {
    let Some(PeerWait::Connection(address)) = link.wait() else {
        return false;
    };
    matches!(peer_at(tables, link.task, address.ip()), Peer::Gone)
}

/// If a release has removed the address's service, a restart finds no other address, and nginx then does not start.
fn for_stale_address(check: &Check<'_>, client: &Service, cause: String, fix: String) -> Activity {
    let Some(removal) = removal_from_stack(check.tables, client, check.now) else {
        return Activity::Stuck(cause, fix);
    };
    let name = &client.spec.name;
    let fix = format!(
        "{} The service gets a new address, so then run {}. To keep the release instead, take the removed service's \
         name out of the configuration of {name}, and deploy it. Read on only if it did not use that service. {fix}",
        removal.fix,
        restart_command(name)
    );
    Activity::Stuck(format!("{cause} {}", removal.cause), fix)
}

fn calls_itself(tables: &Tables, link: &Link<'_>) -> bool {
    let Some(PeerWait::Answer(address)) = link.wait() else {
        return false;
    };
    matches!(peer_at(tables, link.task, address.ip()), Peer::Service(server) if server.id == link.service.id)
}

fn for_own_call(service: &Service) -> String {
    let name = &service.spec.name;
    format!(
        "Undo the setting or the code that makes that call, or give {name} more workers or threads. Then end the calls \
         that hang with {}.",
        restart_command(name)
    )
}

fn host(tables: &Tables, link: &Link<'_>) -> String {
    link.task.node.map(|node| node_name(tables, node)).unwrap_or_default()
}

/// Explains why a server that waits for no other does not answer.
fn describe_server(task: &str, load: TaskLoad) -> Option<String> {
    match load {
        TaskLoad::Busy => Some(format!("Task {task} {SERVER_IS_BUSY}.")),
        TaskLoad::Idle => Some(format!("Task {task} {SERVER_IS_IDLE}.")),
        TaskLoad::Moderate | TaskLoad::Paused => None,
    }
}

/// Returns a clause that follows the task's name, and the fix.
fn describe_wait(
    check: &Check<'_>,
    link: &Link<'_>,
    wait: PeerWait,
    dependencies: &Dependencies<'_>,
) -> (String, String) {
    let tables = check.tables;
    let host = host(tables, link);
    let (symptom, address) = match wait {
        PeerWait::Connection(address) => ("gets no reply when it connects to", address),
        PeerWait::Answer(address) => ("waits for an answer from", address),
        PeerWait::NameLookup => {
            return (
                "waits for a name server".to_owned(),
                for_name_server(link.service, &host),
            );
        }
    };
    let is_connected = wait == PeerWait::Answer(address);
    let port = address.port();
    match peer_at(tables, link.task, address.ip()) {
        Peer::Service(server) if server.spec.stack() == link.service.spec.stack() => {
            let name = &server.spec.name;
            let fix = if is_connected {
                for_slow_server(server, port)
            } else {
                for_unreachable_server(server)
            };
            (format!("{symptom} {name} on port {port}"), fix)
        }
        Peer::Service(server) if dependencies.external.iter().any(|named| named.id == server.id) => {
            let name = &server.spec.name;
            let fix = format!("Start with `shoal explain {name}` and {}.", logs_command(name));
            (format!("{symptom} {name} on port {port}"), fix)
        }
        Peer::Service(_) => (
            format!("{symptom} {address}, a service of another stack"),
            "Repair that service.".to_owned(),
        ),
        Peer::Gone => (
            format!("{symptom} {address}, which is in the subnet of one of its networks, where no task has it"),
            format!(
                "So that it looks the address up again, run {}. If the server has endpoint_mode: dnsrr, each of its \
                 releases repeats this, so remove that setting. If the address is in the client's settings, replace it \
                 with the service's name. If it is that of a server outside the swarm, the network hides that server, so \
                 create the network again with another subnet (networks.NAME.ipam.config in the Compose file).",
                restart_command(&link.service.spec.name)
            ),
        ),
        Peer::OwnNode if is_connected => (
            format!("{symptom} a program on port {port} of its own host"),
            format!("That program on {host} has accepted the connection, but is slow or hangs. Repair it."),
        ),
        Peer::OwnNode => (
            format!("{symptom} port {port} of its own host, whose firewall probably drops the packets"),
            for_own_firewall(tables, &host, port),
        ),
        Peer::Outside if is_connected => (
            format!("{symptom} {address}, which is no service of the swarm"),
            for_silent_address(&host, address.ip()),
        ),
        Peer::Outside if let Some(name) = pinned_name(link.service, address.ip()) => (
            format!("{symptom} {address}, the address that its extra_hosts give to {name}"),
            format!(
                "If that server has moved, correct or remove the entry in the extra_hosts of {}, and deploy it. {}",
                link.service.spec.name,
                for_unreachable_address(&host)
            ),
        ),
        Peer::Outside if fails_alone(tables, check.observed, link) => (
            format!(
                "{symptom} {address}. The tasks on other nodes show no such fault. If they make that call too, a \
                 firewall or a route of {host} keeps the packets from that server; otherwise it may be down"
            ),
            format!(
                "{} If other machines cannot reach that server either, check its address, and start it.",
                sentence(&for_lost_packets(&host))
            ),
        ),
        Peer::Outside => (
            format!("{symptom} {address}. That server is down, or a firewall or a route keeps the packets from it"),
            for_unreachable_address(&host),
        ),
    }
}

/// Returns the host name that the service's `/etc/hosts` resolves to this address, whatever DNS says.
fn pinned_name(service: &Service, address: IpAddr) -> Option<&str> {
    service.spec.task.container.hosts.iter().find_map(|line| {
        let mut words = line.split_whitespace();
        let is_match = words.next()?.parse() == Ok(address);
        if is_match { words.next() } else { None }
    })
}

fn for_slow_server(server: &Service, port: u16) -> String {
    let name = &server.spec.name;
    let restart = server_restart(&server.spec);
    let network = "If it has no waiting work, the network may lose packets, which `shoal doctor` on its node shows.";
    if port == FASTCGI_PORT {
        return format!(
            "If it is php-fpm, slow pages may keep all of its workers busy; `shoal service logs --since 1h {name}` then \
             has a warning about pm.max_children. Find those pages and their clients with `shoal route logs`, and \
             repair or block them, or raise that setting. If it hangs, restart it with {restart}."
        );
    }
    if port == REDIS_PORT {
        return format!(
            "If it is Redis, `shoal service exec {name} redis-cli slowlog get` lists its slow commands. If someone has \
             paused its clients, `shoal service exec {name} redis-cli client unpause` resumes them. A blocking command \
             such as BLPOP delays all others on its connection, so the program must give it its own. {network} If it \
             hangs, restart it with {restart}."
        );
    }
    if port == MYSQL_PORT {
        let login =
            "MYSQL_PWD=${MARIADB_ROOT_PASSWORD:-$MYSQL_ROOT_PASSWORD} $(command -v mariadb || echo mysql) -uroot";
        return format!(
            "List its queries with `shoal service exec {name} sh -c '{login} -e \"show full processlist\"'`. Give a \
             slow query an index. If queries wait for a lock, its holder is often an older session that sleeps or makes \
             a dump; end it by running that command with kill ID. {network} If the database hangs, restart it with \
             {restart}."
        );
    }
    if port != POSTGRES_PORT {
        return format!(
            "`shoal service logs --since 10m {name}` may show what it is doing, or what happened when the failures \
             began. {network} If it hangs, restart it with {restart}."
        );
    }
    let query = "select pid, pg_blocking_pids(pid), state, wait_event, query from pg_stat_activity";
    format!(
        "List its queries with `shoal service exec {name} sh -c 'psql -U ${{POSTGRES_USER:-postgres}} postgres -c \
         \"{query}\"'`. If it has too many clients for that, restart it first. Give a slow query an index. To end a \
         session that blocks others, run that command with select pg_terminate_backend(PID). The PID 0 stands for a \
         transaction in pg_prepared_xacts, which only ROLLBACK PREPARED or COMMIT PREPARED ends. Sessions with the wait event SyncRep need a standby server: bring it back, or run \
         alter system reset synchronous_standby_names, and then select pg_reload_conf(). {network} \
         If the database hangs, restart it with {restart}."
    )
}

fn for_unreachable_server(server: &Service) -> String {
    let name = &server.spec.name;
    format!(
        "`shoal doctor` checks the network between the nodes. If {name} hangs, and so has stopped accepting \
         connections, restart it with {}.",
        server_restart(&server.spec)
    )
}

fn for_silent_address(host: &str, address: IpAddr) -> String {
    format!(
        "That server has accepted the connection, so either it is slow or hangs, or the network drops large packets. If \
         it does not answer other machines either, repair it, or tell its operator. Otherwise find the path's MTU on \
         {host} with `tracepath {address}`, and correct the router, the tunnel or the firewall that drops them."
    )
}

fn for_unreachable_address(host: &str) -> String {
    format!(
        "If other machines cannot reach it either, check that address, and start its server. Otherwise {}.",
        for_lost_packets(host)
    )
}

/// Returns sentences without the first capital and the last full stop.
fn for_lost_packets(host: &str) -> String {
    format!(
        "look on {host} for a rule that drops the packets or rewrites their address (NAT), with `nft list ruleset`, in \
         the tables that are not Shoal's. `ip rule` and `ip route` show whether they are diverted, `ip neigh` shows a \
         wrong ARP entry, and `tc -s qdisc` shows a link that is full or limited. Also check your provider's firewall"
    )
}

fn for_own_firewall(tables: &Tables, host: &str, port: u16) -> String {
    let advice = format!("Let the firewall of {host} admit the containers to TCP port {port}.");
    match tables.ingress().and_then(|network| network.subnet) {
        Some(subnet) => format!("{advice} With ufw, run `ufw allow from {subnet} to any port {port} proto tcp` there."),
        None => advice,
    }
}

fn for_name_server(service: &Service, host: &str) -> String {
    if service.spec.task.container.dns.nameservers.is_empty() {
        format!(
            "Names outside the swarm go to the name servers of {host}. Repair those, or name a working one in \
             /etc/resolv.conf there, which Shoal reads again by itself. If the daemon has --dns, correct that instead."
        )
    } else {
        format!(
            "Service {} has its own name servers (dns in the Compose file). Repair those, or deploy it with a working one.",
            service.spec.name
        )
    }
}
