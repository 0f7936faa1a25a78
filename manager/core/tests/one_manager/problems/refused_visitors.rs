//! The events for changes that may keep visitors out of a site that works.

use shoal_proto::model::Severity;

use super::advice::edit_web;
use super::causes::labelled;
use super::{SITE, Swarm, service, with_routes};
use crate::supplied_certificates::put;

fn warning_titles(swarm: &mut Swarm) -> Vec<String> {
    swarm.wait(60);
    let mut events = swarm.records(true);
    events.retain(|event| event.problem.severity == Severity::Warning);
    events.iter().map(|event| event.problem.title.clone()).collect()
}

#[test]
fn an_origin_that_a_route_no_longer_allows_is_announced() {
    for (origins, expected) in [
        ("https://app.shop.test,https://new.test", 0),
        ("https://*.shop.test", 0),
        ("*", 0),
        ("https://new.test", 1),
    ] {
        let mut swarm = Swarm::new();
        let site = with_routes(&[SITE], service("web", 1));
        swarm.create(labelled("route.cors-origins", "https://app.shop.test", site.clone()));
        edit_web(&mut swarm, |spec| *spec = labelled("route.cors-origins", origins, site));
        assert_eq!(warning_titles(&mut swarm).len(), expected, "{origins}");
    }
}

#[test]
fn a_redirect_to_a_misspelled_host_is_announced() {
    for (target, expected) in [("www.blog.test", 0), ("shop.blog.test", 0), ("ww.blog.test", 1)] {
        let mut swarm = Swarm::new();
        let site = with_routes(&["http://blog.test", "http://www.blog.test"], service("web", 1));
        swarm.create(site.clone());
        let redirect = format!("301 http://{target}/*");
        edit_web(&mut swarm, |spec| {
            *spec = labelled("route.redirect-to@blog.test", &redirect, site)
        });
        assert_eq!(warning_titles(&mut swarm).len(), expected, "{target}");
    }
}

#[test]
fn a_list_of_users_without_any_earlier_one_is_announced() {
    let list = |names: [&str; 2]| {
        let hash = "$2y$05$abcdefghijklmnopqrstuuMFMJ8FT7ZzR0u5CYPoNAvPq6p0TGSmu";
        names.map(|name| format!("{name}:{hash}\n")).concat()
    };
    let mut swarm = Swarm::new();
    put(&mut swarm.host, "users", &list(["ann", "bob"])).unwrap();
    swarm.create(labelled(
        "route.basic-auth",
        "users",
        with_routes(&[SITE], service("web", 1)),
    ));
    put(&mut swarm.host, "users", &list(["ann", "cem"])).unwrap();
    assert_eq!(warning_titles(&mut swarm), [""; 0]);
    put(&mut swarm.host, "users", &list(["dan", "eve"])).unwrap();
    assert_eq!(
        warning_titles(&mut swarm),
        ["Secret users has none of its earlier users"]
    );
}

#[test]
fn another_port_for_the_routes_is_announced() {
    let mut swarm = Swarm::new();
    swarm.set_label("shoal.proxy.https-port", "8443").unwrap();
    swarm.create(with_routes(&[SITE], service("web", 1)));
    assert_eq!(warning_titles(&mut swarm), [""; 0]);
    swarm.set_label("shoal.proxy.https-port", "9443").unwrap();
    assert_eq!(warning_titles(&mut swarm).len(), 1);
    let fix = &swarm.records(true)[0].problem.fix;
    assert!(fix.contains("`shoal swarm update --proxy-https-port 8443`"), "{fix}");
    swarm.set_label("shoal.proxy.https-port", "8443").unwrap();
    assert_eq!(warning_titles(&mut swarm).len(), 1, "the advised command is no news");
}

#[test]
fn the_end_of_sticky_sessions_is_announced_if_there_are_several_tasks() {
    for (replicas, expected) in [(1, 0), (2, 1)] {
        let mut swarm = Swarm::new();
        let site = with_routes(&[SITE], service("web", replicas));
        swarm.create(labelled("route.sticky", "true", site.clone()));
        edit_web(&mut swarm, |spec| *spec = site);
        assert_eq!(warning_titles(&mut swarm).len(), expected, "{replicas}");
    }
}

#[test]
fn only_a_lower_limit_on_uploads_is_announced() {
    for (limit, expected) in [("100m", 0), ("10k", 1)] {
        let mut swarm = Swarm::new();
        let site = with_routes(&[SITE], service("web", 1));
        swarm.create(labelled("route.max-body", "10m", site.clone()));
        edit_web(&mut swarm, |spec| *spec = labelled("route.max-body", limit, site));
        assert_eq!(warning_titles(&mut swarm).len(), expected, "{limit}");
    }
}
