//! The task whose log a message quotes.

use shoal_manager_core::alerts::{Excerpt, Planner, Standing};
use shoal_manager_core::problems::without_leader;
use shoal_proto::model::{
    AlertChannelSpec, AlertRequest, ControlRequest, DataJobSuccess, LoggedError, PeerWait, ProbeFault,
    RestartCondition, Sensitive, TaskLoad, TaskState,
};

use super::backups::{end_jobs, with_default_backups};
use super::logged_errors::failing_swarm;
use super::{SITE, Swarm, in_stack, service, shop, waits, with_routes};
use crate::host::node;

fn add_channel(swarm: &mut Swarm, quotes_logs: bool) {
    let spec = AlertChannelSpec {
        name: "ops".to_owned(),
        url: Sensitive("http://127.0.0.1:1/".to_owned()),
        quotes_logs,
        ..Default::default()
    };
    let request = Box::new(AlertRequest::AddChannel(spec));
    swarm.send(ControlRequest::Alert { request });
}

/// Returns the excerpt of the first item of the next message.
fn next_excerpt(swarm: &mut Swarm) -> Excerpt {
    let mut planner = Planner::new(node(), without_leader, None);
    for _ in 0..400 {
        swarm.wait(1);
        let due = planner.plan(swarm.host.plane.tables(), &Standing::Leader, swarm.host.now);
        if let Some(message) = due.messages.first() {
            return message.items[0].excerpt.clone();
        }
    }
    panic!("no message was sent");
}

fn state_of_source(swarm: &Swarm, excerpt: &Excerpt) -> TaskState {
    let task = excerpt.source.unwrap().task;
    swarm.host.plane.tables().task(task).unwrap().status.state
}

#[test]
fn a_crash_loop_quotes_a_task_that_has_failed() {
    let mut swarm = Swarm::new();
    add_channel(&mut swarm, true);
    swarm.create(service("crash", 1));
    let excerpt = next_excerpt(&mut swarm);
    assert_eq!(state_of_source(&swarm, &excerpt), TaskState::Failed);
}

#[test]
fn a_task_that_does_not_become_healthy_is_quoted_instead_of_its_predecessor() {
    let mut swarm = Swarm::new();
    add_channel(&mut swarm, true);
    let mut spec = with_routes(&[SITE], service("web", 1));
    spec.task.container.health_check = Some(Default::default());
    swarm.create(spec);
    swarm.wait(100);
    swarm.crashing_image = Some("web");
    swarm.crashes_like = "done";
    swarm.wait(1);
    swarm.crashes_like = "warms-up";
    let excerpt = next_excerpt(&mut swarm);
    assert_eq!(state_of_source(&swarm, &excerpt), TaskState::Starting);
}

#[test]
fn a_failing_route_quotes_its_running_task() {
    let mut swarm = shop();
    add_channel(&mut swarm, true);
    swarm.fail_routes(&[SITE]);
    let excerpt = next_excerpt(&mut swarm);
    assert_eq!(excerpt.name, "shop_web.1");
    assert_eq!(state_of_source(&swarm, &excerpt), TaskState::Running);
}

#[test]
fn a_failing_route_quotes_the_log_that_its_cause_names() {
    let mut swarm = failing_swarm(|_| {}, &[("shop_db", LoggedError::SharedMemory)], None);
    add_channel(&mut swarm, true);
    assert_eq!(next_excerpt(&mut swarm).name, "shop_db.1");
}

#[test]
fn no_log_is_read_for_a_channel_that_has_not_asked() {
    let mut swarm = Swarm::new();
    add_channel(&mut swarm, false);
    swarm.create(service("crash", 1));
    assert_eq!(next_excerpt(&mut swarm), Excerpt::default());
}

#[test]
fn the_quoted_log_reaches_the_failure_of_its_task() {
    let mut swarm = Swarm::new();
    swarm.create(service("crash", 1));
    while swarm.announced().is_empty() {
        swarm.wait(1);
    }
    // The task that was waiting for its restart fails before the message is sent.
    swarm.wait(60);
    add_channel(&mut swarm, true);
    let source = next_excerpt(&mut swarm).source.unwrap();
    let failed_at = swarm.host.plane.tables().task(source.task).unwrap().status.timestamp;
    assert!(failed_at > swarm.announced()[0].meta.created_at);
    assert_eq!(source.options().until, Some(failed_at));
}

#[test]
fn a_task_that_a_revert_has_removed_is_quoted_from_the_archive() {
    let mut swarm = Swarm::new();
    swarm.release(in_stack("shop", "web", service("crash", 1)), true);
    swarm.wait(200);
    assert!(swarm.host.plane.tables().service_named("shop_web").is_none());
    add_channel(&mut swarm, true);
    let source = next_excerpt(&mut swarm).source.unwrap();
    let revisions = swarm.host.plane.tables().stack_revisions("shop");
    assert_eq!(revisions[0].failure.as_ref().unwrap().task, Some(source.task));
    assert!(source.options().archive.is_some());
}

#[test]
fn a_site_that_waits_quotes_its_server() {
    let mut swarm = waits::chain_of_services();
    add_channel(&mut swarm, true);
    let wait = PeerWait::Answer(waits::address(&swarm, "shop_api", 6432));
    let activity = [
        ("shop_web", TaskLoad::Idle, Some(wait)),
        ("shop_api", TaskLoad::Idle, None),
    ];
    waits::fail_with(&mut swarm, ProbeFault::Timeout, &activity);
    assert_eq!(next_excerpt(&mut swarm).name, "shop_api.1");
}

#[test]
fn the_log_of_a_running_task_is_read_from_before_the_problem_to_its_end() {
    let mut swarm = Swarm::new();
    add_channel(&mut swarm, true);
    swarm.create(with_routes(&[SITE], service("web", 1)));
    swarm.fail_routes(&[SITE]);
    let options = next_excerpt(&mut swarm).source.unwrap().options();
    assert_eq!(options.until, None);
    let lead = swarm.announced()[0].problem.since.since(options.since.unwrap());
    assert_eq!(lead.as_secs(), 300);
}

#[test]
fn only_the_frames_of_a_node_js_program_itself_are_quoted() {
    let mut excerpt = Excerpt::default();
    for line in [
        "TypeError: cart is undefined",
        "    at order (/app/index.js:7:3)",
        "    at next (/app/node_modules/router/index.js:1:1)",
        "    at addChunk (node:internal/streams/readable:5:1)",
    ] {
        excerpt.push(line);
    }
    assert_eq!(
        excerpt.lines(),
        ["TypeError: cart is undefined", "at order (/app/index.js:7:3)"]
    );
}

#[test]
fn the_properties_of_a_node_js_error_do_not_displace_its_detail() {
    let mut excerpt = Excerpt::default();
    for line in [
        "      Error.captureStackTrace(err)",
        "error: cannot drop table totals",
        "  severity: 'ERROR',",
        "  detail: 'view finance depends on table totals',",
        "  hint: undefined,",
        "  file: 'dependency.c',",
        "Node.js v26.0.0",
    ] {
        excerpt.push(line);
    }
    assert_eq!(
        excerpt.lines(),
        [
            "error: cannot drop table totals",
            "detail: 'view finance depends on table totals',"
        ]
    );
}

#[test]
fn the_lines_of_an_error_s_message_are_not_taken_for_properties() {
    let mut excerpt = Excerpt::default();
    excerpt.push("Error: Invalid configuration:");
    excerpt.push("  port: must be a number");
    assert_eq!(
        excerpt.lines(),
        ["Error: Invalid configuration:", "port: must be a number"]
    );
}

#[test]
fn only_the_frames_of_a_ruby_or_php_program_itself_are_quoted() {
    for (line, is_quoted) in [
        ("/app/app.rb:2:in `split'", true),
        (
            "/usr/lib/ruby/3.1.0/csv.rb:9:in `open': No such file 'prices.csv'",
            true,
        ),
        (
            "/usr/local/bundle/gems/rack-3.0/lib/rack/head.rb:15:in 'Rack::Head#call'",
            false,
        ),
        ("#0 /app/src/Cart.php(7): total()", true),
        ("#1 /app/vendor/slim/slim/App.php(199): handle()", false),
    ] {
        let mut excerpt = Excerpt::default();
        excerpt.push(line);
        assert_eq!(!excerpt.lines().is_empty(), is_quoted, "{line}");
    }
}

#[test]
fn only_the_frames_of_a_python_program_itself_are_quoted() {
    let own = ["File \"/app/app.py\", line 9, in pay", "urlopen(PAYMENTS).read()"];
    let mut excerpt = Excerpt::default();
    for line in [
        &format!("  {}", own[0]),
        &format!("    {}", own[1]),
        "  File \"/usr/lib/python3.11/socket.py\", line 706, in readinto",
        "    return self._sock.recv_into(b)",
        "TimeoutError: timed out",
    ] {
        excerpt.push(line);
    }
    assert_eq!(excerpt.lines(), [own[0], own[1], "TimeoutError: timed out"]);
}

#[test]
fn the_password_of_a_url_is_not_quoted() {
    for (line, quoted) in [
        (
            "bad dsn 'postgres://app:p@ss@db/shop'",
            "bad dsn 'postgres://app:***@db/shop'",
        ),
        ("redis://:pw@one redis://:pw@two", "redis://:***@one redis://:***@two"),
        ("http://api:80/users/ann@shop.test", "http://api:80/users/ann@shop.test"),
    ] {
        let mut excerpt = Excerpt::default();
        excerpt.push(line);
        assert_eq!(excerpt.lines(), [quoted]);
    }
}

#[test]
fn only_the_first_and_the_last_line_of_a_repeated_error_are_quoted() {
    let line = |request: u32| {
        format!(
            "2027/01/08 22:04:{request} [error] 2#2: *{request} connect() failed (111: Connection refused) while \
             connecting to upstream, client: 10.255.0.{request}"
        )
    };
    let mut excerpt = Excerpt::default();
    for request in 10..15 {
        excerpt.push(&line(request));
    }
    assert_eq!(excerpt.lines(), [line(10), line(14)]);
}

#[test]
fn a_line_is_quoted_once_if_only_its_time_differs() {
    let mut excerpt = Excerpt::default();
    excerpt.push("[2027-01-09 02:28:15,120] ERROR on /orders");
    excerpt.push("[2027-01-09 02:28:17,350] ERROR on /orders");
    assert_eq!(excerpt.lines(), ["[2027-01-09 02:28:17,350] ERROR on /orders"]);
}

#[test]
fn an_access_log_does_not_hide_the_errors() {
    let mut excerpt = Excerpt::default();
    for line in [
        "starting",
        "ERROR no table orders",
        "GET /1",
        "GET /2",
        "GET /3",
        "GET /4",
        "GET /5",
    ] {
        excerpt.push(line);
    }
    assert_eq!(
        excerpt.lines(),
        ["ERROR no table orders", "GET /2", "GET /3", "GET /4", "GET /5"]
    );
    for line in ["error 1", "error 2", "error 3", "error 4", "GET /6", "GET /7"] {
        excerpt.push(line);
    }
    assert_eq!(excerpt.lines(), ["error 2", "error 3", "error 4", "GET /6", "GET /7"]);
}

#[test]
fn a_traceback_s_frames_do_not_displace_its_errors() {
    let mut excerpt = Excerpt::default();
    for line in [
        "ConnectionRefusedError: [Errno 111]",
        "During handling of the above exception, another exception occurred:",
        "  File \"error.py\", line 1",
        "    raise URLError(err)",
        "  File \"error.py\", line 2",
        "    raise ApiError(err)",
        "ApiError: payments",
        "GET /1",
    ] {
        excerpt.push(line);
    }
    assert_eq!(excerpt.lines()[0], "ConnectionRefusedError: [Errno 111]");
}

#[test]
fn the_callers_do_not_displace_the_failing_line_of_node_js() {
    let mut excerpt = Excerpt::default();
    let lines = [
        "TypeError: Cannot read properties of undefined",
        "at /app/app.js:8:104",
        "at Array.map (<anonymous>)",
        "at readPrices (/app/app.js:8:77)",
        "at countItems (/app/app.js:10:32)",
        "at handle (/app/app.js:16:75)",
        "at Server.<anonymous> (/app/app.js:29:28)",
        "GET / 500",
    ];
    for line in lines.iter().chain(&lines) {
        excerpt.push(line);
    }
    assert_eq!(excerpt.lines(), [0, 1, 3, 4, 7].map(|index| lines[index]));
}

#[test]
fn successful_requests_and_underlines_are_not_quoted() {
    let mut excerpt = Excerpt::default();
    let kept = ["KeyError: 'id'", r#"10.0.0.2 - - "GET /cart HTTP/1.1" 500 -"#];
    let dropped = [
        "    ^^^~~",
        "GET / 200",
        "POST /orders 201 3.2 ms - 12",
        r#"127.0.0.1 - - "GET /alive HTTP/1.1" 200 -"#,
    ];
    for line in kept.iter().chain(&dropped) {
        excerpt.push(line);
    }
    assert_eq!(excerpt.lines(), kept);
}

#[test]
fn the_stop_of_nginx_does_not_displace_its_last_request() {
    let mut excerpt = Excerpt::default();
    excerpt.push("GET / 400");
    for worker in 1..10 {
        excerpt.push(&format!(
            "2026/01/02 03:04:05 [notice] 1#1: worker process {worker} exited with code 0"
        ));
    }
    assert_eq!(excerpt.lines(), ["GET / 400"]);
}

#[test]
fn a_server_that_has_quit_is_quoted_and_gets_another_restart_condition() {
    let mut swarm = Swarm::new();
    add_channel(&mut swarm, true);
    let mut spec = with_routes(&[SITE], service("done", 1));
    spec.task.restart.condition = RestartCondition::OnFailure;
    swarm.create(spec);
    let excerpt = next_excerpt(&mut swarm);
    assert_eq!(state_of_source(&swarm, &excerpt), TaskState::Complete);
    let fix = &swarm.announced()[0].problem.fix;
    assert!(fix.contains("--restart-condition any --force web`"), "{fix}");
}

#[test]
fn a_failed_command_before_a_backup_is_quoted() {
    let mut swarm = with_default_backups();
    end_jobs(&mut swarm, Ok(DataJobSuccess::default()));
    let output = "connecting\ndatabase \"shop\" does not exist";
    let error = format!("the command before the snapshot exited with code 1: {output:?}");
    add_channel(&mut swarm, true);
    end_jobs(&mut swarm, Err(error));
    assert_eq!(next_excerpt(&mut swarm).lines().join("\n"), output);
}
