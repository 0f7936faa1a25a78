//! Tests of the labels that an earlier release stored without knowing them, and that this one would refuse.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, Id, NodeDescription, Release, ReleasePolicy, ReleaseTarget, RevisionId,
    Rollback, STACK_LABEL, ServiceMode, ServiceSpec, StackSpecs,
};

use super::host::{TestHost, description, get, web};

type Outcome = Result<ControlReply, ControlError>;

fn open(mut host: TestHost) -> TestHost {
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    host
}

fn spec(label: Option<(&str, &str)>, image: &str) -> ServiceSpec {
    let mut spec = web(0);
    image.clone_into(&mut spec.task.container.image);
    let labels = label.into_iter().chain([(STACK_LABEL, "shop")]);
    spec.labels
        .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    spec
}

/// Returns a swarm whose service has the label, after checking that no request can add it.
fn with_stored(label: (&str, &str)) -> TestHost {
    let mut host = open(TestHost::swarm());
    host.request(ControlRequest::CreateService {
        spec: Box::new(spec(None, "web:0")),
    })
    .unwrap();
    update(&mut host, spec(Some(label), "web:0"), Rollback::No).unwrap_err();
    let mut service = get(&mut host).service;
    service.spec = spec(Some(label), "web:1");
    open(host.restart_with(|pending| pending.put(service)))
}

fn update(host: &mut TestHost, spec: ServiceSpec, rollback: Rollback) -> Outcome {
    let current = get(host).service;
    let spec = Box::new(spec);
    host.request(ControlRequest::UpdateService {
        service: current.id,
        version: current.meta.version,
        spec,
        rollback,
    })
}

fn release(host: &mut TestHost, number: u8, target: ReleaseTarget) {
    let id = RevisionId::from_random(number.into());
    let release = Box::new(Release {
        id,
        stack: "shop".to_owned(),
        policy: ReleasePolicy::default(),
        target,
    });
    host.request(ControlRequest::Release { release }).unwrap();
    host.advance(Duration::from_secs(1));
}

fn deploy(host: &mut TestHost, number: u8, spec: ServiceSpec) {
    release(
        host,
        number,
        ReleaseTarget::Specs(StackSpecs {
            services: vec![(spec, Vec::new())],
            ..StackSpecs::default()
        }),
    );
}

const INVALID: [(&str, &str); 10] = [
    ("shoal.canary", "true"),
    ("shoal.canary", "10%"),
    ("shoal.canary.promote-after", "tests"),
    ("shoal.autoscale", "true"),
    ("shoal.autoscale", "2-5"),
    ("shoal.route", "/shop"),
    ("shoal.standby", "yes"),
    ("shoal.backup.schedule", "nightly"),
    ("shoal.depends-on", "db:soon"),
    ("shoal.privileged", "true"),
];

#[test]
fn a_service_with_such_a_label_is_updated_scaled_and_deployed() {
    let unusable = [("shoal.standby", "10s"), ("shoal.backup.to", "/backups")];
    for label in INVALID.into_iter().chain(unusable) {
        let mut host = with_stored(label);
        update(&mut host, spec(Some(label), "web:2"), Rollback::No).unwrap();
        deploy(&mut host, 1, spec(Some(label), "web:3"));
        let scaled = ServiceSpec {
            mode: ServiceMode::Replicated { replicas: 2 },
            ..spec(Some(label), "web:3")
        };
        update(&mut host, scaled.clone(), Rollback::No).unwrap();
        assert_eq!(get(&mut host).service.spec, scaled);
    }
}

#[test]
fn a_rollback_returns_to_a_spec_with_such_a_label() {
    for label in INVALID {
        let mut host = with_stored(label);
        deploy(&mut host, 1, spec(Some(label), "web:2"));
        let number = host.plane.tables().stack_revisions("shop").pop().unwrap().number;
        update(&mut host, spec(None, "web:3"), Rollback::No).unwrap();
        update(&mut host, spec(None, "web:3"), Rollback::Previous).unwrap();
        assert_eq!(get(&mut host).service.spec, spec(Some(label), "web:2"));

        deploy(&mut host, 2, spec(None, "web:4"));
        deploy(&mut host, 3, spec(None, "web:5"));
        update(&mut host, spec(Some(label), "web:6"), Rollback::No).unwrap_err();
        release(&mut host, 4, ReleaseTarget::Revision(Some(number)));
        assert_eq!(get(&mut host).service.spec, spec(Some(label), "web:2"));
    }
}

#[test]
fn a_swarm_with_such_a_label_is_updated() {
    for key in [
        "node-grace-period",
        "wait-for-volumes",
        "proxy.mode",
        "acme.email",
        "users.port",
        "standby",
    ] {
        let key = format!("shoal.{key}");
        let mut host = open(TestHost::swarm().restart_with(|pending| {
            let mut cluster = (**pending.tables().cluster().unwrap()).clone();
            cluster.spec.labels.insert(key.clone(), "old".to_owned());
            pending.put(cluster);
        }));
        for (changed, is_accepted) in [("team", true), (&key, false)] {
            let mut cluster = (**host.plane.tables().cluster().unwrap()).clone();
            cluster.spec.labels.insert(changed.to_owned(), "new".to_owned());
            let spec = Box::new(cluster.spec);
            let outcome = host.request(ControlRequest::UpdateCluster {
                version: cluster.meta.version,
                spec,
                rotation: Default::default(),
            });
            assert_eq!(outcome.is_ok(), is_accepted, "{key}: {outcome:?}");
        }
    }
}
