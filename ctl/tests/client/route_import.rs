//! What `shoal route import` converts, and what it leaves out. tests/proxy compares the result with a real Traefik.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, SHOAL, ok, text};

const ENTRY_POINTS: &str = "
entryPoints:
  web: {address: ':80'}
  websecure: {address: ':443', http: {tls: {}}}
  office: {address: '10.0.0.1:443'}
providers: {swarm: {}, file: {filename: dynamic.yml}}";

const DYNAMIC: &str = "
http:
  middlewares:
    secured: {chain: {middlewares: [lan, gzip]}}
    lan: {ipAllowList: {sourceRange: [10.0.0.0/8, 'fd00::/8']}}
    gzip: {compress: {}}
    login: {forwardAuth: {address: 'http://gate:4180/check', authResponseHeaders: [Remote-User]}}
    team: {basicAuth: {usersFile: users}}
    hidden: {basicAuth: {usersFile: users, removeHeader: true}}
    group: {headers: {customRequestHeaders: {X-Group: admins}}}
    token: {headers: {customRequestHeaders: {Authorization: secret}}}
    anonymous: {headers: {customRequestHeaders: {Remote-User: ''}}}
    proto: {headers: {customRequestHeaders: {X-Forwarded-Proto: https}}}
    bouncer: {plugin: {crowdsec: {enabled: true}}}
    loop: {chain: {middlewares: [loop]}}
    templated: {ipAllowList: {sourceRange: ['{{ env `LAN` }}']}}
tls:
  options:
    modern: {minVersion: VersionTLS13}
    mutual: {clientAuth: {clientAuthType: RequireAndVerifyClientCert}}";

struct Outcome {
    code: i32,
    file: Value,
    notes: String,
}

impl Outcome {
    fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap();
        let file = serde_saphyr::from_str(&text(&output.stdout)).unwrap_or_default();
        Self {
            code: output.status.code().unwrap(),
            file,
            notes: text(&output.stderr),
        }
    }

    fn labels(&self) -> &Value {
        &self.file["services"]["app"]["deploy"]["labels"]
    }
}

fn run(services: &Value, statics: &str, flags: &str) -> Outcome {
    let stack = json!({"version": "3.8", "services": services}).to_string();
    let files = [("stack.yml", stack.as_str()), ("static.yml", statics)];
    run_with_files(&files, &format!("stack.yml {flags}"))
}

fn run_with_files(files: &[(&str, &str)], arguments: &str) -> Outcome {
    let directory = tempfile::TempDir::new().unwrap();
    for (name, content) in [("dynamic.yml", DYNAMIC)].iter().chain(files) {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
    let mut command = Command::new(SHOAL);
    command
        .env_clear()
        .current_dir(&directory)
        .args(["route", "import"])
        .args(arguments.split_whitespace());
    Outcome::of(&mut command)
}

/// `labels` has one on each line, without `traefik.http.`.
fn app(labels: &str) -> Value {
    let labels = labels.lines().chain(["services.app.loadbalancer.server.port=80"]);
    let labels: Vec<String> = labels.map(|label| format!("traefik.http.{}", label.trim())).collect();
    json!({"app": {"image": "app", "deploy": {"labels": labels}}})
}

fn import(labels: &str) -> Outcome {
    run(&app(labels), ENTRY_POINTS, "--traefik static.yml --traefik dynamic.yml")
}

#[test]
fn options_that_differ_between_routes_get_selectors() {
    let outcome = import(
        "routers.plain.rule=Host(`a.test`)
         routers.plain.entrypoints=web
         routers.plain.middlewares=https
         routers.site.rule=Host(`A.test`)
         routers.site.middlewares=price,staff
         routers.api.rule=Host(`a.test`) && (PathPrefix(`/api/`) || PathPrefix(`/v1`))
         routers.api.middlewares=price@swarm, secured@file, strip
         middlewares.https.redirectScheme.scheme=https
         middlewares.price.headers.customResponseHeaders.X-Price=$$1
         middlewares.staff.basicauth.users=ann:$$apr1$$secret
         middlewares.strip.stripprefix.prefixes=/api",
    );
    let expected = json!({
        "shoal.route": "a.test:80,a.test/api:80,a.test/v1:80",
        "shoal.route.allow@a.test/api": "10.0.0.0/8,fd00::/8",
        "shoal.route.allow@a.test/v1": "10.0.0.0/8,fd00::/8",
        "shoal.route.basic-auth@a.test/": "staff-users",
        "shoal.route.compress@a.test/api": "true",
        "shoal.route.compress@a.test/v1": "true",
        "shoal.route.match@a.test/api": "subpaths",
        "shoal.route.match@a.test/v1": "prefix",
        "shoal.route.response-header.x-price": "$$1",
        "shoal.route.strip-prefix@a.test/api": "true",
    });
    assert_eq!((outcome.code, outcome.labels()), (0, &expected), "{}", outcome.notes);
    assert_eq!(outcome.file["version"], "3.8");
    assert_eq!(
        outcome.file["secrets"],
        json!({"staff-users": {"file": "staff-users.htpasswd"}})
    );
    for note in ["Converted 3 of 3", "not bcrypt", "whole segments"] {
        assert!(outcome.notes.contains(note), "{note}: {}", outcome.notes);
    }
    assert!(!outcome.notes.contains("apr1"));
}

#[test]
fn each_middleware_becomes_its_options() {
    for (settings, option, value) in [
        ("addprefix.prefix=/v2", "replace-prefix", "/v2/x"),
        ("buffering.maxRequestBodyBytes=1000", "max-body", "1000"),
        (
            "forwardauth.address=http://app/check?to=a",
            "forward-auth",
            "app:80/check?to=a",
        ),
        (
            "headers.stsSeconds=9 headers.stsPreload=true",
            "response-header.strict-transport-security",
            "max-age=9; preload",
        ),
        (
            "headers.frameDeny=true headers.customFrameOptionsValue=SAMEORIGIN",
            "response-header.x-frame-options",
            "SAMEORIGIN",
        ),
        ("headers.customRequestHeaders.Cookie=", "request-header.cookie", ""),
        ("ratelimit.average=5 ratelimit.period=60", "rate-limit", "5/60s"),
        (
            "headers.accessControlAllowOriginList=https://b.test,http://c.test:81",
            "cors-origins",
            "https://b.test,http://c.test:81",
        ),
        (
            "headers.accessControlAllowOriginList=* headers.accessControlAllowMethods=PUT",
            "cors-methods",
            "PUT",
        ),
        (
            "headers.accessControlAllowOriginList=* headers.accessControlMaxAge=999999",
            "cors-max-age",
            "86400s",
        ),
        (
            "forwardauth.address=http://app forwardauth.authSigninURL=/start",
            "sign-in-url",
            "/start",
        ),
        (
            "forwardauth.address=http://app forwardauth.addAuthCookiesToResponse=a,b",
            "sign-in-cookies",
            "a,b",
        ),
        ("ratelimit.average=5", "rate-burst", "1"),
        (
            r"redirectregex.regex=^https?://a\.test/(.*) redirectregex.replacement=https://b.test/$${1}",
            "redirect-to",
            "302 https://b.test/x/*",
        ),
        (
            "replacepathregex.regex=^/x/(.*) replacepathregex.replacement=/y/$$1",
            "replace-prefix",
            "/y",
        ),
    ] {
        let settings: String = settings
            .split(' ')
            .map(|setting| format!("\nmiddlewares.m.{setting}"))
            .collect();
        let outcome = import(&format!(
            "routers.r.rule=Host(`a.test`) && PathPrefix(`/x`)\nrouters.r.middlewares=m{settings}"
        ));
        assert_eq!(
            outcome.labels()[format!("shoal.route.{option}")],
            value,
            "{settings}: {}",
            outcome.notes
        );
    }
}

#[test]
fn a_router_that_is_left_out_takes_the_routes_that_would_serve_its_path_with_it() {
    let nested = format!(
        "routers.admin.rule={}Host(`a.test`){}",
        "(".repeat(100),
        ")".repeat(100)
    );
    let product = format!(
        "routers.admin.rule=Host(`a.test`){}",
        " && (Path(`/a`) || Path(`/b`))".repeat(40)
    );
    for (labels, reason) in [
        ("routers.admin.middlewares=bouncer@file", "no equivalent of this plugin"),
        ("routers.admin.middlewares=missing@file", "add the file"),
        ("routers.admin.middlewares=lan", "add the file"),
        ("routers.admin.middlewares=loop@file", "cycle"),
        ("routers.admin.middlewares=templated@file", "template"),
        ("routers.admin.middlewares=$UNSET", "set the variable"),
        (
            "routers.admin.middlewares=m\nmiddlewares.m.ipallowlist.sourcerange=",
            "ipallowlist",
        ),
        (
            "routers.admin.middlewares=m,lan@file\nmiddlewares.m.ipallowlist.sourcerange=::1",
            "only one",
        ),
        (
            "routers.admin.middlewares=m\nmiddlewares.m.headers.allowedHosts=b.test",
            "allowedhosts",
        ),
        (
            "routers.admin.middlewares=m\nmiddlewares.m.forwardauth.address=https://login.test/",
            "of the swarm",
        ),
        (
            "routers.admin.middlewares=m\nmiddlewares.m.stripprefix.prefixes=/admin/x",
            "not the router's path",
        ),
        ("routers.admin.middlewares[0]=lan@file", "middlewares[0]"),
        (
            "routers.admin.middlewares=a_b\nmiddlewares.a_b.basicauth.users=ann\nmiddlewares.a-b.basicauth.users=bob",
            "same secret",
        ),
        ("routers.admin.tls.options=mutual@file", "clientauth"),
        ("routers.admin.entrypoints=unheard-of", "entry point"),
        ("routers.admin.tls.options=modern", "add the file"),
        (
            "routers.admin.middlewares=m@docker\nmiddlewares.m.compress=true",
            "lacks the provider docker",
        ),
        (
            "routers.admin.middlewares=m\nmiddlewares.m.headers.accessControlAllowOriginList=https://*.b.test",
            "matches no site",
        ),
        (
            "routers.admin.middlewares=m\nmiddlewares.m.headers.accessControlAllowMethods=PUT",
            "allow no origin",
        ),
        ("routers.admin.parentRefs=gate", "parentrefs"),
        ("routers.admin.service=api@internal", "part of Traefik"),
        ("routers.admin.rule=Host(`a.test`) && Path(`/admin`)", "Path(`/admin`)"),
        ("routers.admin.rule=Host(`a.test`) && !ClientIP(`10.0.0.0/8`)", "!"),
        (r"routers.admin.rule=HostRegexp(`^.+\.test$$`)", "HostRegexp"),
        (r"routers.admin.rule=HostRegexp(`^[a-z]+\.te`)", "HostRegexp"),
        ("routers.admin.rule=Host(`{{ env \"HOST\" }}`)", "template"),
        ("routers.admin.rule=PathPrefix(`/administration`)", "certificate"),
        (&nested, "invalid"),
        (&product, "alternatives"),
    ] {
        let outcome = import(&format!(
            "routers.site.rule=Host(`a.test`)\nrouters.admin.rule=Host(`a.test`) && PathPrefix(`/admin`)\n{labels}"
        ));
        assert_eq!(
            (outcome.code, &outcome.file["services"]),
            (2, &json!({})),
            "{labels}: {}",
            outcome.notes
        );
        let line = outcome
            .notes
            .lines()
            .find(|line| line.starts_with("Not converted: router admin:"))
            .unwrap();
        assert!(line.contains(reason), "{labels}: {line}");
        assert!(
            outcome
                .notes
                .contains("router site: it would get the requests of router admin"),
            "{labels}"
        );
    }
}

#[test]
fn only_routers_that_win_the_same_requests_matter() {
    let unknown = "routers.other.middlewares=bouncer@file\nrouters.other.rule";
    for (labels, routes) in [
        (
            format!("{unknown}=Host(`b.test`) && PathPrefix(`/api/admin`)"),
            json!("a.test/api:80"),
        ),
        (
            format!("{unknown}=Host(`a.test`) && PathPrefix(`/apis`)"),
            json!("a.test/api:80"),
        ),
        (format!("{unknown}=Host(`a.test`)"), json!("a.test/api:80")),
        (
            format!("{unknown}=Host(`a.test`)\nrouters.other.priority=99"),
            Value::Null,
        ),
        (
            format!("{unknown}=Host(`a.test`) && PathPrefix(`/api/x`)\nrouters.other.entrypoints=office"),
            json!("a.test/api:80"),
        ),
        (
            "routers.other.rule=Host(`a.test`)\nrouters.other.priority=99".to_owned(),
            json!("a.test:80"),
        ),
        (
            "routers.other.rule=Host(`a.test`) && PathPrefix(`/api`)\nrouters.other.entrypoints=web".to_owned(),
            json!("a.test/api:80"),
        ),
    ] {
        let outcome = import(&format!(
            "routers.api.rule=Host(`a.test`) && PathPrefix(`/api`)\n{labels}"
        ));
        assert_eq!(outcome.labels()["shoal.route"], routes, "{labels}: {}", outcome.notes);
    }
    let catch_all = "routers.all.rule=PathPrefix(`/`)\nrouters.all.entrypoints=web\nrouters.all.priority=1";
    assert_eq!(import(catch_all).labels()["shoal.route"], "http://*:80");
    assert_eq!(
        import(&format!("{catch_all}\n{unknown}=Host(`a.test`)")).file["services"],
        json!({})
    );
}

#[test]
fn a_plain_route_does_not_stand_in_for_an_https_router_that_is_left_out() {
    for (entry_point, routes) in [("web", Value::Null), ("websecure", json!("a.test:80,a.test/admin:80"))] {
        let outcome = import(&format!(
            "routers.site.rule=Host(`a.test`)
             routers.admin.rule=Host(`a.test`) && PathPrefix(`/admin`)
             routers.admin.entrypoints=websecure
             routers.admin.middlewares=bouncer@file
             routers.other.rule=Host(`a.test`) && PathPrefix(`/admin`)
             routers.other.entrypoints={entry_point}
             routers.other.priority=99"
        ));
        assert_eq!(outcome.labels()["shoal.route"], routes, "{}", outcome.notes);
    }
}

#[test]
fn a_router_in_the_dynamic_file_guards_its_path_too() {
    let file = "http: {routers: {a.test: {rule: 'Host(`a.test`) && PathPrefix(`/admin`)', service: nas}}}";
    let mut services = app("routers.site.rule=Host(`a.test`)");
    services["app"]["labels"] = json!(["traefik.enable=true"]);
    let outcome = run(&services, file, "--traefik static.yml --entrypoint web=80");
    assert!(outcome.notes.contains("Converted 0 of 2"), "{}", outcome.notes);
}

#[test]
fn the_entry_points_must_be_known_and_their_middlewares_apply() {
    let mut services = app("routers.site.rule=Host(`a.test`)\nrouters.site.entrypoints=https");
    let unknown = run(&services, "", "");
    assert!(
        unknown.file.is_null() && unknown.notes.contains("entry points are unknown"),
        "{}",
        unknown.notes
    );
    assert!(
        run(&services, "", "--entrypoint https=443")
            .notes
            .contains("lacks traefik.enable=true")
    );
    services["app"]["labels"] = json!({"traefik.enable": true});
    assert_eq!(
        run(&services, "", "--entrypoint https=443").labels(),
        &json!({"shoal.route": "a.test:80"})
    );

    let guarded = "entryPoints: {https: {address: ':443', http: {tls: {}, middlewares: [lan@file]}}}";
    let outcome = run(&services, guarded, "--traefik static.yml --traefik dynamic.yml");
    assert_eq!(outcome.labels()["shoal.route.allow"], "10.0.0.0/8,fd00::/8");
    services["edge"] = json!({
        "image": "traefik:3",
        "ports": ["443:443"],
        "command": "--entryPoints.https.address=:443 --entryPoints.https.http.tls \
                    --entryPoints.https.http.middlewares=bouncer@file",
    });
    assert!(
        run(&services, "", "--traefik dynamic.yml")
            .notes
            .contains("middleware bouncer@file: Shoal has no")
    );
    services["edge"]["volumes"] = json!(["./traefik.yml:/etc/traefik/traefik.yml"]);
    assert!(
        run(&services, "", "--traefik dynamic.yml")
            .notes
            .contains("entry points are unknown")
    );
}

#[test]
fn a_router_without_entry_points_guards_its_path_on_port_443_too() {
    let mut services = app("routers.site.rule=Host(`a.test`)
         routers.site.entrypoints=https
         routers.admin.rule=Host(`a.test`) && PathPrefix(`/admin`)
         routers.admin.middlewares=missing");
    services["app"]["labels"] = json!({"traefik.enable": true});
    for flags in ["--entrypoint https=443", "--entrypoint https=443 --entrypoint web=80"] {
        let notes = run(&services, "", flags).notes;
        assert!(
            notes.contains("router site: it would get the requests of router admin"),
            "{flags}: {notes}"
        );
    }
}

#[test]
fn only_the_entry_point_behind_the_public_port_is_converted() {
    let statics = "
entryPoints: {a: {address: ':443', http: {tls: {}}}, b: {address: ':444', http: {tls: {}}}}
providers: {swarm: {}}";
    let mut services = app("routers.a.rule=Host(`a.test`)
         routers.a.entrypoints=a
         routers.b.rule=Host(`b.test`)
         routers.b.entrypoints=b");
    let notes = run(&services, statics, "--traefik static.yml").notes;
    assert!(notes.contains("may lead to entry point b"), "{notes}");
    for (ports, routes) in [
        (json!(["0.0.0.0:443:443"]), json!("a.test:80")),
        (json!(["443:444", "8443:443", "443:443/udp"]), json!("b.test:80")),
        (json!(["442-443:443-444"]), json!("b.test:80")),
        (json!(["443"]), Value::Null),
        (json!([]), Value::Null),
        (
            json!([{"host_ip": "127.0.0.1", "published": 443, "target": 443}]),
            Value::Null,
        ),
        (json!(["10.0.0.1:443:443"]), Value::Null),
    ] {
        services["edge"] = json!({"image": "traefik:3", "ports": ports});
        let outcome = run(&services, statics, "--traefik static.yml");
        assert_eq!(outcome.labels()["shoal.route"], routes, "{ports}: {}", outcome.notes);
    }
    let outcome = run(
        &services,
        statics,
        "--traefik static.yml --entrypoint a=443 --entrypoint b=443",
    );
    assert_eq!(outcome.code, 2);
    for note in ["Converted 2 of 2", "routes answer on every address"] {
        assert!(outcome.notes.contains(note), "{note}: {}", outcome.notes);
    }
}

#[test]
fn default_tls_options_in_the_static_file_apply_wherever_traefik_uses_them() {
    let statics = ENTRY_POINTS.replace("dynamic.yml", "static.yml")
        + "\ntls: {options: {default: {clientAuth: {caFiles: [ca.pem]}}, open: {minVersion: VersionTLS12}}}";
    let open = "routers.a.rule=Host(`a.test`) && PathPrefix(`/a`)\nrouters.a.tls.options=open@file";
    for (other_host, routes) in [("b.test", json!("a.test/a:80")), ("a.test", Value::Null)] {
        let services = app(&format!("{open}\nrouters.b.rule=Host(`{other_host}`)"));
        let outcome = run(&services, &statics, "--traefik static.yml");
        assert_eq!(outcome.labels()["shoal.route"], routes, "{}", outcome.notes);
        assert!(!outcome.notes.contains("WARNING"), "{}", outcome.notes);
    }
}

#[test]
fn a_guard_must_see_the_request_that_it_saw_in_traefik() {
    for (first, second, code) in [
        ("group", "login", 2),
        ("login", "group", 0),
        ("proto", "login", 0),
        ("anonymous", "login", 0),
        ("login", "anonymous", 2),
        ("token", "team", 2),
        ("team", "token", 0),
        ("team", "login", 2),
        ("login", "hidden", 2),
        ("hidden", "login", 0),
    ] {
        let outcome = import(&format!(
            "routers.a.rule=Host(`a.test`)\nrouters.a.middlewares={first}@file,{second}@file"
        ));
        assert_eq!(outcome.code, code, "{first},{second}: {}", outcome.notes);
        assert_eq!(outcome.labels().is_null(), code == 2);
    }
}

#[test]
fn whatever_would_open_gets_an_option_or_is_left_out() {
    let guarded = "routers.site.middlewares=lan@file";
    let plain = "routers.share.entrypoints=web";
    let both = format!("{plain}\n{guarded}");
    for (labels, code, note) in [
        ("", 0, "Converted 2 of 2"),
        (guarded, 0, r#""shoal.route.match@a.test/share":"subpaths""#),
        (
            "routers.bare.rule=Host(`a.test`) && PathPrefix(`/share`)\nrouters.bare.middlewares=lan@file",
            2,
            "router site: it would serve a.test/share, which Traefik may refuse",
        ),
        (
            "routers.site.tls.options=modern@file",
            0,
            r#""shoal.route.min-tls":"1.3""#,
        ),
        (plain, 0, r#""shoal.route.match@a.test/share":"subpaths""#),
        (both.as_str(), 2, "without the guards of router site"),
        (
            "routers.site.entrypoints=web",
            2,
            "answer HTTPS, which Traefik does not",
        ),
    ] {
        let outcome = import(&format!(
            "routers.site.rule=Host(`a.test`)
             routers.share.rule=Host(`a.test`) && PathPrefix(`/share/`)\n{labels}"
        ));
        assert_eq!(outcome.code, code, "{labels}: {}", outcome.notes);
        let output = format!("{}\n{}", outcome.labels(), outcome.notes);
        assert!(output.contains(note), "{labels}: {output}");
    }
}

#[test]
fn what_traefik_does_not_serve_gets_no_route() {
    let services = app("routers.a.rule=Host(`a.test`)\nrouters.a.entrypoints=a");
    let http = "entryPoints: {a: {address: ':80'}}\nproviders:";
    for (statics, note) in [
        (format!("{http} {{docker: {{}}}}"), "providers do not read"),
        (
            format!("{http} {{swarm: {{}}}}").replace(":80", ":443"),
            "HTTPS on port 443",
        ),
        (
            format!("{http} {{swarm: {{}}}}\ntcp: {{routers: {{db: {{rule: 'HostSNI(`*`)'}}}}}}"),
            "requests of router db",
        ),
    ] {
        let outcome = run(&services, &statics, "--traefik static.yml");
        assert!(
            outcome.labels().is_null() && outcome.notes.contains(note),
            "{note}: {}",
            outcome.notes
        );
    }
}

#[test]
fn a_path_of_another_stacks_sign_in_service_is_handed_over() {
    let services = app("routers.site.rule=Host(`a.test`)\nrouters.site.middlewares=login@file");
    for (middleware, path) in [("gzip", json!("/oauth2")), ("lan", Value::Null)] {
        let gate = app(&format!(
            "routers.gate.rule=Host(`auth.test`) || Host(`a.test`) && PathPrefix(`/oauth2`)
             routers.gate.middlewares={middleware}@file"
        ));
        let traefik = json!({
            "image": "traefik:3",
            "command": "--entrypoints.web.address=:80 --providers.swarm --providers.file.filename=dynamic.yml",
            "ports": ["80:80"],
        });
        let other = json!({"services": {"gate": gate["app"], "traefik": traefik}}).to_string();
        let other = other
            .replace("services.app.", "services.gate.")
            .replace("port=80", "port=4180");
        let outcome = run(&services, &other, "--traefik static.yml --traefik dynamic.yml");
        assert_eq!(
            outcome.labels()["shoal.route.sign-in-path@a.test/oauth2"],
            path,
            "{}",
            outcome.notes
        );
        assert_eq!(outcome.labels().is_null(), path.is_null());
    }
}

#[test]
fn a_guard_in_an_override_file_is_merged_or_reported() {
    let main = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let overlay = "services: {app: {deploy: {labels: [traefik.http.routers.site.middlewares=lan@file]}}}";
    let import = |overlay_name: &str, files: &str| {
        run_with_files(
            &[
                ("compose.yaml", &main),
                (overlay_name, overlay),
                ("static.yml", ENTRY_POINTS),
            ],
            &format!("{files} --traefik static.yml --traefik dynamic.yml"),
        )
    };
    let merged = import("compose.override.yaml", "compose.yaml ./compose.override.yaml");
    assert_eq!(merged.code, 0, "{}", merged.notes);
    assert_eq!(merged.labels()["shoal.route.allow"], "10.0.0.0/8,fd00::/8");

    for (overlay_name, files, warning) in [
        (
            "compose.override.yaml",
            "compose.yaml",
            "Compose would merge compose.yaml and then compose.override.yaml",
        ),
        (
            "prod.yaml",
            "compose.yaml --traefik prod.yaml",
            "labels for service app, which were not merged",
        ),
    ] {
        let outcome = import(overlay_name, files);
        assert_eq!(outcome.code, 2);
        assert!(outcome.notes.contains(warning), "{}", outcome.notes);
    }
}

#[test]
fn an_override_that_compose_does_not_choose_is_mentioned_if_it_changes_the_result() {
    let main = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let guard = "services: {app: {deploy: {labels: [traefik.http.routers.site.middlewares=lan@file]}}}";
    let files = [
        ("compose.yaml", main.as_str()),
        ("compose.prod.yaml", guard),
        ("compose.debug.yaml", "services: {app: {environment: [DEBUG=1]}}"),
        ("static.yml", ENTRY_POINTS),
    ];
    let import = |named: &str| run_with_files(&files, &format!("{named} --traefik static.yml --traefik dynamic.yml"));
    let outcome = import("compose.yaml");
    // The file may be meant for another deployment, so the result can be right.
    assert_eq!(outcome.code, 0, "{}", outcome.notes);
    let note = "compose.prod.yaml would change the result, and may guard these hosts: if the deployment merges it, \
                name it after compose.yaml.";
    assert!(outcome.notes.contains(note), "{}", outcome.notes);
    assert!(!outcome.notes.contains("compose.debug.yaml"), "{}", outcome.notes);

    let merged = import("compose.yaml compose.prod.yaml");
    assert!(!merged.notes.contains("would change"), "{}", merged.notes);

    let overlay = "services: {proxy: {command: '--entrypoints.web.address=:8080 --providers.swarm'}}";
    let proxy = "image: traefik, ports: ['80:80'], command: '--entrypoints.web.address=:80 --providers.swarm'";
    let outcome = import_with_proxy(proxy, &[("edge/prod.yml", overlay)], "");
    assert!(
        outcome.notes.contains("edge/prod.yml would change"),
        "{}",
        outcome.notes
    );
}

#[test]
fn only_an_unread_file_that_changes_the_result_is_reported() {
    let main = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let guard = "services: {app: {deploy: {labels: [traefik.http.routers.site.middlewares=lan@file]}}}";
    for (list, overlay, code) in [
        ("main.yaml:prod.yaml", guard, 2),
        ("prod.yaml:./main.yaml", guard, 2),
        (
            "main.yaml:prod.yaml",
            "services: {app: {environment: [DEBUG=traefik]}}",
            0,
        ),
        ("main.yaml:missing.yaml", guard, 2),
    ] {
        let variables = format!("COMPOSE_FILE={list}");
        let files = [
            ("main.yaml", main.as_str()),
            ("prod.yaml", overlay),
            (".env", &variables),
            ("static.yml", ENTRY_POINTS),
        ];
        let outcome = run_with_files(&files, "main.yaml --traefik static.yml --traefik dynamic.yml");
        assert_eq!(outcome.code, code, "{}", outcome.notes);
        assert!(outcome.notes.contains(".env were used"), "{}", outcome.notes);
    }
}

#[test]
fn the_override_of_another_stacks_file_is_merged() {
    let site = app("routers.site.rule=Host(`a.test`)\nrouters.site.middlewares=secured");
    let main = json!({"services": site}).to_string();
    let edge = "
services:
  proxy:
    image: traefik
    ports: ['80:80']
    command: --entrypoints.web.address=:80 --providers.swarm --providers.file
    deploy: {labels: [traefik.enable=true, traefik.http.middlewares.secured.chain.middlewares=gzip@file]}";
    let overlay =
        "services: {proxy: {deploy: {labels: [traefik.http.middlewares.secured.chain.middlewares=lan@file]}}}";
    let outcome = run_with_files(
        &[("stack.yml", &main), ("edge.yml", edge), ("prod.yml", overlay)],
        "stack.yml --traefik edge.yml --traefik prod.yml --traefik dynamic.yml",
    );
    assert_eq!(
        outcome.labels()["shoal.route.allow"],
        "10.0.0.0/8,fd00::/8",
        "{}",
        outcome.notes
    );

    // With an image, the file might be another stack's.
    let overlay = overlay.replace("{deploy", "{image: traefik, deploy");
    let outcome = run_with_files(
        &[("stack.yml", &main), ("edge.yml", edge), ("prod.yml", &overlay)],
        "stack.yml --traefik edge.yml --traefik prod.yml --traefik dynamic.yml",
    );
    assert_eq!(outcome.code, 2);
    let warning = "edge.yml and prod.yml define the same service";
    assert!(outcome.notes.contains(warning), "{}", outcome.notes);
}

#[test]
fn an_input_that_may_hide_a_guard_is_read_or_reported() {
    let site = |middlewares: &str| {
        let labels = format!("routers.site.rule=Host(`a.test`)\nrouters.site.middlewares={middlewares}");
        json!({"name": "lan", "services": app(&labels)}).to_string()
    };
    let edge = "
services:
  proxy:
    image: traefik
    ports: ['80:80']
    command: --entrypoints.web.address=:80 --providers.swarm --providers.file.directory=/conf
    env_file: edge.env";
    let open = site("gzip@file");
    let overlay = "services: {app: {deploy: {labels: [traefik.http.routers.site.middlewares=lan@file]}}}";
    let entry_point = "TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES=lan@file";
    for (stack, (name, content), arguments, warning) in [
        (&open, ("edge.env", entry_point), "compose.yml", None),
        (&open, ("edge.env", "A='"), "compose.yml", Some("cannot be read")),
        (
            &open,
            ("tls.toml", "[tls.options]"),
            "compose.yml",
            Some("tls.toml may guard"),
        ),
        (
            &open,
            ("compose.prod.yml", overlay),
            "compose.prod.yml compose.yml",
            Some("would merge compose.yml"),
        ),
        (&site("${COMPOSE_PROJECT_NAME}@file"), (".env", ""), "compose.yml", None),
        (
            &site("gzip${GUARD}@file"),
            (".env", ""),
            "compose.yml",
            Some("GUARD is not set, and its value"),
        ),
        (
            &site("${GUARD:-gzip}@file"),
            ("prod.env", "GUARD=lan"),
            "compose.yml --env-file prod.env",
            None,
        ),
    ] {
        let files = [
            ("compose.yml", stack.as_str()),
            ("edge.yml", edge),
            ("all.yml", "include: [edge.yml]"),
            ("edge.env", ""),
            (name, content),
        ];
        let outcome = run_with_files(&files, &format!("{arguments} --traefik all.yml --traefik dynamic.yml"));
        let notes = &outcome.notes;
        if let Some(warning) = warning {
            assert_eq!(outcome.code, 2, "{notes}");
            assert!(notes.contains(warning), "{warning}: {notes}");
        } else {
            assert_eq!(outcome.code, 0, "{name}: {notes}");
            assert_eq!(outcome.labels()["shoal.route.allow"], "10.0.0.0/8,fd00::/8", "{name}");
        }
    }
}

#[test]
fn variables_reach_every_file_that_the_deployment_gives_them_to() {
    let stack = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let edge = "
services:
  proxy:
    image: traefik
    ports: ['80:80']
    command: --entrypoints.web.address=:80 --providers.swarm --providers.file.directory=/conf
    environment: [TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES]";
    let guard = "TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES=lan@file";
    let overlay = "services: {app: {deploy: {labels: [traefik.http.routers.site.middlewares=lan@file]}}}";
    let admin = "services: {admin: {image: a, deploy: {labels: ['traefik.http.routers.a.rule=Host(`${DOMAIN}`)']}}}";
    for (variables, (name, content), flags, warning) in [
        (guard, ("unused", ""), "", None),
        (
            "COMPOSE_FILE=app.yml:prod.yml",
            ("prod.yml", overlay),
            "",
            Some("would merge"),
        ),
        (
            "",
            ("admin.yml", admin),
            "--traefik admin.yml",
            Some("DOMAIN is not set, and its value"),
        ),
        (
            "",
            ("tls/options.yml", "tls: {}"),
            "",
            Some("tls/options.yml may guard"),
        ),
    ] {
        let files = [
            ("app.yml", stack.as_str()),
            ("edge.yml", edge),
            ("prod.env", variables),
            (name, content),
        ];
        let arguments = format!("app.yml --env-file prod.env --traefik edge.yml --traefik dynamic.yml {flags}");
        let outcome = run_with_files(&files, &arguments);
        let notes = &outcome.notes;
        if let Some(warning) = warning {
            assert_eq!(outcome.code, 2, "{notes}");
            assert!(notes.contains(warning), "{warning}: {notes}");
        } else {
            assert_eq!(outcome.labels()["shoal.route.allow"], "10.0.0.0/8,fd00::/8", "{notes}");
        }
    }
}

#[test]
fn a_backend_is_not_mistaken_for_another_stacks_sign_in_service() {
    let mut services = app("routers.site.rule=Host(`a.test`)\nrouters.site.middlewares=login@file");
    services["app"]["deploy"]["labels"]
        .as_array_mut()
        .unwrap()
        .push("traefik.enable=true".into());
    services["gate"] = json!({"image": "backend", "deploy": {"labels": ["traefik.enable=false"]}});
    let other = "{name: idp, services: {gate: {image: idp}}}";
    let outcome = run(
        &services,
        other,
        "--traefik static.yml --traefik dynamic.yml --entrypoint web=80",
    );
    assert!(
        outcome.notes.contains("may be this stack's or another's"),
        "{}",
        outcome.notes
    );
    assert!(outcome.labels().is_null());
}

#[test]
fn each_dynamic_file_that_traefik_mounts_must_be_named() {
    let stack = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let tls = "tls: {options: {default: {minVersion: VersionTLS13}}}";
    for (provider, mount, is_read) in [
        ("directory=/conf", "volumes: ['../shared:/conf/shared:ro']", true),
        (
            "directory=/conf/shared",
            "volumes: [{type: bind, source: .., target: /conf}]",
            true,
        ),
        ("directory=/conf", "volumes: ['shared:/conf']", true),
        (
            "directory=/conf",
            "configs: [{source: tls, target: /conf/tls.yml}]",
            true,
        ),
        ("filename=run/secrets/tls", "secrets: [tls]", true),
        ("filename=/conf/tls.yml", "volumes: ['../shared:/conf']", true),
        ("directory=/conf", "volumes: ['../shared:/config']", false),
    ] {
        let edge = format!(
            "
services:
  proxy:
    image: traefik
    ports: ['80:80']
    command: --entrypoints.web.address=:80 --providers.swarm --providers.file.{provider}
    {mount}
volumes: {{shared: {{driver_opts: {{o: bind, device: ../shared}}}}}}
configs: {{tls: {{file: ../shared/tls.yml}}}}
secrets: {{tls: {{file: ../shared/tls.yml}}}}"
        );
        let files = [
            ("stack.yml", stack.as_str()),
            ("edge/stack.yml", &edge),
            ("edge/rules/main.yml", DYNAMIC),
            ("shared/tls.yml", tls),
        ];
        let arguments = "stack.yml --traefik edge/stack.yml --traefik edge/rules/main.yml";
        let outcome = run_with_files(&files, arguments);
        let notes = &outcome.notes;
        assert_eq!(notes.contains("shared/tls.yml may guard"), is_read, "{mount}: {notes}");
        assert_eq!(outcome.code, if is_read { 2 } else { 0 }, "{mount}: {notes}");
        let complete = run_with_files(&files, &format!("{arguments} --traefik shared/tls.yml"));
        assert_eq!(complete.code, 0, "{mount}: {}", complete.notes);
    }
}

/// Imports a public site. `proxy` has the keys of Traefik's service in `edge/compose.yml`.
fn import_with_proxy(proxy: &str, files: &[(&str, &str)], flags: &str) -> Outcome {
    let stack = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let edge = format!("services: {{proxy: {{{proxy}}}}}\nconfigs: {{tls: {{external: true}}}}");
    let own = [("stack.yml", stack.as_str()), ("edge/compose.yml", &edge)];
    run_with_files(
        &[&own, files].concat(),
        &format!("stack.yml --traefik edge/compose.yml {flags}"),
    )
}

const WITH_DIRECTORY: &str = "image: traefik, ports: ['80:80'], \
    command: '--entrypoints.web.address=:80 --providers.swarm --providers.file.directory=/conf'";

const WEB_ENTRY_POINT: &str = "entryPoints: {web: {address: ':80'}}\nproviders: {swarm: {}}";

#[test]
fn a_copy_must_stand_in_for_a_source_that_is_elsewhere() {
    let files = [
        ("copy/tls.yml", "tls: {}"),
        ("edge/tls.yml.tmpl", "tls: {}"),
        ("edge/vault/tls.yml", "$ANSIBLE_VAULT;1.1;AES256\n6231"),
        ("edge/templates/tls.yml", "tls:\n  options: {{ env \"OPTIONS\" }} x"),
        ("dirs/conf/a.yml", "tls: {}"),
        ("dirs/conf.d/a.yml", "tls: {}"),
        ("dirs/shop.test/a.yml", "tls: {}"),
    ];
    for (mount, copy) in [
        ("configs: [{source: tls, target: /conf/tls.yml}]", "copy/tls.yml"),
        ("volumes: ['./tls.yml.tmpl:/conf/tls.yml']", "copy/tls.yml"),
        ("volumes: ['./ignored/tls.yml:/conf/10.yml']", "copy/tls.yml"),
        ("volumes: ['/only/on/the/server:/conf']", "dirs/conf"),
        ("volumes: ['rules:/conf/conf.d']", "dirs/conf.d"),
        ("volumes: ['/only/on/the/server:/conf/shop.test']", "dirs/shop.test"),
        ("volumes: ['./vault:/conf']", "copy/tls.yml"),
        ("volumes: ['./templates:/conf']", "copy/tls.yml"),
    ] {
        let proxy = format!("{WITH_DIRECTORY}, {mount}");
        let outcome = import_with_proxy(&proxy, &files, "--traefik dynamic.yml");
        assert_eq!(outcome.code, 2, "{mount}: {}", outcome.notes);
        let complete = import_with_proxy(&proxy, &files, &format!("--traefik {copy}"));
        assert_eq!(complete.code, 0, "{mount}: {}", complete.notes);
    }
}

#[test]
fn only_a_copy_with_the_right_name_stands_in_for_one_of_several_sources() {
    let files = [
        ("copy/traefik.yml", WEB_ENTRY_POINT),
        ("copy/a/prod.yml", "tls: {}"),
        ("copy/b/other.yml", "tls: {}"),
    ];
    let with_file = WITH_DIRECTORY.replace("directory=/conf", "filename=/conf.yml");
    let without_arguments = "image: traefik, ports: ['80:80']";
    for (proxy, mounts, wrong) in [
        (
            WITH_DIRECTORY,
            "'/remote/a:/conf/a', '/remote/b:/conf/b'",
            "--traefik copy/a",
        ),
        (WITH_DIRECTORY, "'/remote/a:/conf'", "--traefik copy/b"),
        (&with_file, "'/remote/prod.yml:/conf.yml'", "--traefik dynamic.yml"),
        (
            without_arguments,
            "'/remote/1.yml:/etc/traefik/traefik.yml'",
            "--entrypoint web=80",
        ),
    ] {
        let proxy = format!("{proxy}, volumes: [{mounts}]");
        let outcome = import_with_proxy(&proxy, &files, wrong);
        assert!(
            outcome.notes.contains("its source is not here"),
            "{mounts}: {}",
            outcome.notes
        );
        let complete = import_with_proxy(&proxy, &files, "--traefik copy");
        assert_eq!(complete.code, 0, "{mounts}: {}", complete.notes);
    }
}

#[test]
fn a_file_stands_in_for_only_one_source() {
    let files = [("edge/a/tls.yml", "tls: {}"), ("copy/tls.yml", "tls: {}")];
    for first in ["./a/tls.yml", "/remote/a/tls.yml"] {
        let proxy = format!("{WITH_DIRECTORY}, volumes: ['{first}:/conf/1.yml', '/remote/b/tls.yml:/conf/2.yml']");
        let outcome = import_with_proxy(&proxy, &files, "--traefik edge/a/tls.yml");
        assert_eq!(outcome.code, 2, "{first}: {}", outcome.notes);
        let complete = import_with_proxy(&proxy, &files, "--traefik edge/a/tls.yml --traefik copy/tls.yml");
        assert_eq!(complete.code, 0, "{first}: {}", complete.notes);
    }
}

#[test]
fn an_image_or_another_container_may_add_dynamic_files() {
    let files = [("edge/tls.yml", "tls: {}"), ("conf/rules.yml", "tls: {}")];
    let flags = "--entrypoint web=80 --traefik edge/tls.yml";
    for (keys, code) in [
        ("build: .", 2),
        ("image: team/traefik", 2),
        ("image: traefik, volumes_from: [rules]", 2),
        ("image: 'mirror.test:5000/library/traefik:3'", 0),
    ] {
        let proxy = WITH_DIRECTORY.replace("image: traefik", keys) + ", volumes: ['./tls.yml:/conf/tls.yml']";
        let outcome = import_with_proxy(&proxy, &files, flags);
        assert_eq!(outcome.code, code, "{keys}: {}", outcome.notes);
        let complete = import_with_proxy(&proxy, &files, &format!("{flags} --traefik conf"));
        assert_eq!(complete.code, 0, "{keys}: {}", complete.notes);
    }
}

#[test]
fn a_mounted_directory_is_searched_as_traefik_does() {
    let proxy = format!("{WITH_DIRECTORY}, volumes: ['./conf:/conf']");
    for (name, content, code) in [
        ("edge/conf/a.yaml", "tls: {}", 2),
        ("edge/conf/.old/b.yml", "  'tls': {}", 2),
        ("edge/conf/b.toml", "  [tls.options]", 2),
        ("edge/conf/1/2/3/4/b.yml", "tls: {}", 2),
        ("edge/conf/b.yml.j2", "{{ options }}", 2),
        ("edge/conf/b.yml.gpg", "secret", 2),
        ("edge/conf/b.yml.bak", "tls: {}", 0),
        ("edge/conf/a.yml.j2", "{{ options }}", 0),
        ("edge/conf/b.yml", "# Nothing yet", 0),
        ("edge/unmounted.yml", "tls: {}", 0),
    ] {
        let files = [("edge/conf/a.yml", "# Nothing yet"), (name, content)];
        let outcome = import_with_proxy(&proxy, &files, "--traefik edge/conf/a.yml");
        assert_eq!(outcome.code, code, "{name}: {}", outcome.notes);
    }
}

#[test]
fn an_unnamed_override_or_static_file_is_reported() {
    let overlay = "services: {proxy: {volumes: ['./tls.yml:/conf/tls.yml']}}";
    let files = [
        ("edge/compose.override.yml", overlay),
        ("edge/tls.yml", "tls: {}"),
        ("edge/conf/a.yml", ""),
    ];
    let proxy = format!("{WITH_DIRECTORY}, volumes: ['./conf:/conf']");
    let outcome = import_with_proxy(&proxy, &files, "--traefik edge/conf");
    assert!(
        outcome.notes.contains("WARNING: Compose would merge"),
        "{}",
        outcome.notes
    );

    let files = [("edge/dev.yml", WEB_ENTRY_POINT), ("edge/prod.yml", WEB_ENTRY_POINT)];
    for mount in [
        "volumes: ['./prod.yml:/etc/traefik/traefik.yml']",
        "volumes: ['.:/conf'], command: --configFile=/conf/prod.yml",
    ] {
        let proxy = format!("image: traefik, ports: ['80:80'], {mount}");
        let outcome = import_with_proxy(&proxy, &files, "--traefik edge/dev.yml");
        assert!(outcome.notes.contains("prod.yml may guard"), "{}", outcome.notes);
        assert_eq!(import_with_proxy(&proxy, &files, "--traefik edge/prod.yml").code, 0);
    }

    let built = "build: ., ports: ['80:80'], command: '--entrypoints.web.address=:80 --providers.swarm'";
    assert_eq!(import_with_proxy(built, &[], "").code, 2);
    assert_eq!(import_with_proxy(built, &[], "--entrypoint web=80").code, 0);
}

#[test]
fn an_unnamed_file_near_traefiks_own_is_reported_if_it_matters() {
    let stack = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let proxy = |port: &str| format!("services: {{proxy: {{image: traefik, ports: ['{port}']}}}}");
    let private = proxy("10.0.0.5:80:80");
    let public = proxy("80:80");
    for (provider, (name, content), code) in [
        ("filename: /rules.yml", ("edge/compose.yml", private.as_str()), 2),
        ("filename: /rules.yml", ("edge/compose.yml", &public), 0),
        ("filename: /rules.yml", ("proxy.yml", &private), 2),
        ("directory: /dyn", ("edge/dyn/http/pyproject.toml", "httpx = '1'"), 0),
        ("filename: /config.yml", ("edge/config.yml", "tls: {}"), 2),
        ("filename: /rules.yml", ("edge/config.yml", "tls: {}"), 0),
        ("directory: /dyn", ("edge/dyn/tls/a.yml", "tls: {}"), 2),
        ("directory: /dyn", ("edge/dyn/http/a.yml.j2", "tls: {{ a }}"), 2),
    ] {
        let statics = WEB_ENTRY_POINT.replace("swarm: {}", &format!("swarm: {{}}, file: {{{provider}}}"));
        let files = [
            ("stack.yml", stack.as_str()),
            ("edge/traefik.yml", &statics),
            ("edge/dyn/http/rules.yml", DYNAMIC),
            (name, content),
        ];
        let flags = "--traefik edge/traefik.yml --traefik edge/dyn/http/rules.yml";
        let outcome = run_with_files(&files, &format!("stack.yml {flags}"));
        assert_eq!(outcome.code, code, "{provider}, {name}: {}", outcome.notes);
        assert_eq!(outcome.notes.contains(name), code == 2, "{}", outcome.notes);
    }
}

#[test]
fn a_directory_without_dynamic_files_stands_in_for_none_unless_it_is_empty() {
    let stack = json!({"services": app("routers.site.rule=Host(`a.test`)")}).to_string();
    let statics = WEB_ENTRY_POINT.replace("swarm: {}", "swarm: {}, file: {directory: /dyn}");
    let files = [
        ("stack.yml", stack.as_str()),
        ("edge/traefik.yml", &statics),
        ("empty/.gitkeep", ""),
    ];
    assert_eq!(run_with_files(&files, "stack.yml --traefik edge").code, 2);
    assert_eq!(
        run_with_files(&files, "stack.yml --traefik edge --traefik empty").code,
        0
    );
}

#[test]
fn a_default_is_doubted_only_where_another_value_could_be_a_guard() {
    let proxy = "image: traefik, command: '--entrypoints.web.address=:80 --providers.swarm'";
    for (keys, code) in [
        ("ports: ['${ADDRESS:-0.0.0.0}:80:80']", 2),
        ("ports: ['${PORT:-80}:80']", 0),
        (
            "ports: ['80:80'], environment: [TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES]",
            2,
        ),
        ("ports: ['80:80'], environment: [DNS_TOKEN]", 0),
    ] {
        let outcome = import_with_proxy(&format!("{proxy}, {keys}"), &[], "");
        assert_eq!(outcome.code, code, "{keys}: {}", outcome.notes);
    }
    let guarded = "routers.site.rule=Host(`a.test`)
                   routers.site.middlewares=office
                   middlewares.office.ipallowlist.sourcerange=${OFFICE:-0.0.0.0/0}";
    assert!(import(guarded).notes.contains("OFFICE is not set"));
    assert_eq!(import("routers.site.rule=Host(`${DOMAIN:-a.test}`)").code, 0);
}

#[test]
fn a_private_port_is_seen_with_any_image_and_any_source_of_variables() {
    let files = [("edge/traefik.yml", WEB_ENTRY_POINT), ("prod.env", "ADDRESS=10.0.0.5")];
    for proxy in [
        "build: ., ports: ['10.0.0.5:80:80']",
        "image: edge, ports: ['10.0.0.5:8080:80'], volumes: ['./traefik.yml:/traefik.yml']",
        "image: traefik, ports: ['${ADDRESS:-0.0.0.0}:80:80']",
    ] {
        let outcome = import_with_proxy(proxy, &files, "--traefik edge/traefik.yml --env-file prod.env");
        assert_eq!(outcome.code, 2, "{proxy}: {}", outcome.notes);
    }
    let public = import_with_proxy("build: ., ports: ['80:80']", &files, "--traefik edge/traefik.yml");
    assert_eq!(public.code, 0, "{}", public.notes);
}

#[test]
fn a_stray_section_of_the_static_file_does_not_pass_for_the_dynamic_file() {
    let services = app("routers.site.rule=Host(`a.test`)");
    for (provider, code) in [
        ("filename: /conf/dynamic.yml", 2),
        ("filename: /conf/traefik.yml", 2),
        ("filename: /etc/traefik/traefik.yml", 0),
        ("directory: /conf", 2),
        ("filename: /conf/static.yml", 0),
        ("directory: /etc/traefik/", 0),
    ] {
        let statics = format!(
            "
entryPoints: {{web: {{address: ':80'}}}}
providers: {{swarm: {{}}, file: {{{provider}}}}}
tls: {{stores: {{default: {{}}}}}}"
        );
        let files = [
            ("stack.yml", json!({"services": services}).to_string()),
            ("proxy/static.yml", statics),
        ];
        let files = files.each_ref().map(|(name, content)| (*name, content.as_str()));
        let outcome = run_with_files(&files, "stack.yml --traefik proxy/static.yml");
        assert_eq!(outcome.code, code, "{provider}: {}", outcome.notes);
    }
}

#[test]
fn a_mounted_directory_may_hide_a_static_file() {
    let mut services = app("routers.site.rule=Host(`a.test`)");
    services["traefik"] = json!({
        "image": "traefik:3",
        "command": "--entrypoints.web.address=:80 --providers.swarm",
        "ports": ["80:80"],
        "volumes": ["/opt/conf:/etc/traefik/:ro"],
    });
    let outcome = run(&services, "", "");
    assert_eq!(outcome.code, 2);
    assert!(outcome.notes.contains("traefik.yml would replace"), "{}", outcome.notes);
    assert_eq!(run(&services, "", "--entrypoint web=80").code, 0);
}

#[test]
fn a_site_does_not_become_its_own_sign_in_service() {
    for (stack, host, expected) in [
        (json!("idp"), "idp-app", json!("idp_app:80/check")),
        (Value::Null, "idp-app", Value::Null),
        (json!("idp"), "app", Value::Null),
    ] {
        let mut site = app(&format!(
            "routers.site.rule=Host(`a.test`)
             routers.site.middlewares=idp
             middlewares.idp.forwardauth.address=http://{host}/check"
        ));
        let sign_in = json!({"image": "idp", "networks": {"proxy": {"aliases": ["idp-app"]}}});
        let mut other = json!({"services": {"app": sign_in}});
        if !stack.is_null() {
            other["name"] = stack;
        }
        let flags = "--traefik static.yml --entrypoint web=80";
        let labels = site["app"]["deploy"]["labels"].as_array_mut().unwrap();
        labels.push("traefik.enable=true".into());
        let outcome = run(&site, &other.to_string(), flags);
        assert_eq!(
            outcome.labels()["shoal.route.forward-auth"],
            expected,
            "{}",
            outcome.notes
        );
        assert_eq!(outcome.labels().is_null(), expected.is_null());
        assert_eq!(outcome.notes.contains("Not converted"), expected.is_null());
    }
}

#[test]
fn a_running_stack_uses_what_other_stacks_define_and_respects_their_routers() {
    let service = |stack: &str, key: &str, labels: &[(&str, &str)], variables: &[&str]| {
        let mut labels: Value = labels
            .iter()
            .map(|(key, value)| (format!("traefik.http.{key}"), *value))
            .collect();
        labels["com.docker.stack.namespace"] = stack.into();
        let task = json!({"ContainerSpec": {"Env": variables}, "Networks": [{"Aliases": [key]}]});
        let name = format!("{stack}_{key}");
        let endpoint = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 80}]});
        json!({"Spec": {"Name": name, "Labels": labels, "TaskTemplate": task, "EndpointSpec": endpoint}})
    };
    let variables = [
        "TRAEFIK_PROVIDERS_SWARM=true",
        "TRAEFIK_ENTRYPOINTS_WEB_ADDRESS=:80",
        "TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES=login",
    ];
    let own = [
        ("routers.a.rule", "Host(`a.test`)"),
        ("routers.b.rule", "Host(`b.test`)"),
        ("services.app.loadbalancer.server.port", "80"),
    ];
    let services = json!([
        service("edge", "traefik", &[], &variables),
        service(
            "edge",
            "auth",
            &[("middlewares.login.forwardauth.address", "http://auth:9091/check")],
            &[]
        ),
        service(
            "tools",
            "admin",
            &[("routers.admin.rule", "Host(`b.test`) && PathPrefix(`/admin`)")],
            &[]
        ),
        service("shop", "app", &own, &[]),
    ]);
    let fake = FakeDaemon::start(move |_| ok(services.clone()));
    let outcome = Outcome::of(
        fake.client(Path::new(SHOAL))
            .args(["route", "import", "--stack", "shop"]),
    );
    let expected = json!({"shoal.route": "http://a.test:80", "shoal.route.forward-auth": "edge_auth:9091/check"});
    assert_eq!(outcome.labels(), &expected, "{}", outcome.notes);
    assert!(outcome.notes.contains("Converted 1 of 2"), "{}", outcome.notes);
}
