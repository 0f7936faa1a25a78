//! Tests of the leader's answers to image requests, its grants, and its choice of spare copies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use shoal_manager_core::{Input, RequestId, SessionId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ControlReply, ControlRequest, HeldImage, Id, ImageDigest, ImageGrant, ImagePlan, ImageReport,
    ImageRequest, ImageSource, Labels, Mount, MountKind, NodeDescription, NodeId, PeerFault, Platform, Role, Rollback,
    Service, ServiceMode, ServiceSpec, VolumeOptions,
};

use super::host::{SESSION, TestHost, description, get, node};

const IMAGE: ImageDigest = ImageDigest([1; 32]);

fn worker(number: u64) -> NodeId {
    NodeId::from_random(u128::from(100 + number))
}

fn linux(architecture: &str) -> Platform {
    Platform {
        architecture: architecture.to_owned(),
        os: "linux".to_owned(),
    }
}

fn connect(host: &mut TestHost, number: u64, architecture: &str) {
    connect_at(host, number, architecture, Some(format!("w{number}:2377")));
}

fn connect_at(host: &mut TestHost, number: u64, architecture: &str, peer_address: Option<String>) {
    let description = Box::new(NodeDescription {
        hostname: format!("w{number}"),
        platform: linux(architecture),
        format_version: FormatVersion::CURRENT,
        peer_address,
        ..description()
    });
    let node = worker(number);
    let session = SessionId(100 + number);
    let observed_address = IpAddr::from([10, 0, 0, 2]);
    host.input(Input::SessionOpened {
        node,
        session,
        description,
        observed_address,
        data_path_address: None,
    });
}

fn spec(digest: ImageDigest, mode: ServiceMode) -> Box<ServiceSpec> {
    let mut spec = ServiceSpec {
        name: "web".to_owned(),
        mode,
        ..ServiceSpec::default()
    };
    spec.task.container.image = format!("app@{digest}");
    Box::new(spec)
}

/// Returns a swarm with these workers and one service. The manager's own node is too old to take part.
fn swarm(workers: u64, mode: ServiceMode) -> TestHost {
    let mut host = TestHost::swarm();
    for number in 0..workers {
        let id = RequestId(1000 + number);
        let node = worker(number);
        host.input(Input::AdmitNode {
            id,
            node,
            role: Role::Worker,
            availability: Availability::Active,
        });
        connect(&mut host, number, "x86_64");
    }
    host.request(ControlRequest::CreateService {
        spec: spec(IMAGE, mode),
    })
    .unwrap();
    host.advance(Duration::from_millis(200));
    host
}

fn report(host: &mut TestHost, number: u64, held: &[(ImageDigest, HeldImage)], request: Option<ImageRequest>) {
    let requests = request.map(|request| (IMAGE, request)).into_iter().collect();
    let report = ImageReport {
        held: Some(held.iter().cloned().collect()),
        requests,
    };
    host.input(Input::Images {
        node: worker(number),
        session: SessionId(100 + number),
        report,
    });
}

fn ask(host: &mut TestHost, number: u64) {
    report(host, number, &[], Some(ImageRequest::default()));
}

fn hold(host: &mut TestHost, number: u64, in_registry: bool) {
    report(
        host,
        number,
        &[(
            IMAGE,
            HeldImage {
                platforms: Vec::new(),
                in_registry,
            },
        )],
        None,
    );
}

fn plan(host: &TestHost, number: u64) -> ImagePlan {
    host.image_plans.get(&worker(number)).cloned().unwrap_or_default()
}

/// Returns a worker's answer: a peer's name, `registry`, `nowhere`, or `wait` if it has none.
fn answer(host: &TestHost, number: u64) -> String {
    match plan(host, number).answers.remove(&IMAGE).map(|answer| answer.source) {
        Some(ImageSource::Peer(peer)) => peer.name,
        Some(ImageSource::Registry) => "registry".to_owned(),
        Some(ImageSource::Nowhere) => "nowhere".to_owned(),
        None => "wait".to_owned(),
    }
}

#[test]
fn distribution_forms_a_tree_with_bounded_uploads() {
    let mut host = swarm(100, ServiceMode::Global);
    (0..100).for_each(|number| ask(&mut host, number));
    let mut rounds = Vec::new();
    loop {
        let answered: Vec<u64> = (0..100).filter(|number| answer(&host, *number) != "wait").collect();
        if answered.is_empty() {
            break;
        }
        let from_registry = answered
            .iter()
            .filter(|number| answer(&host, **number) == "registry")
            .count();
        assert_eq!(from_registry, usize::from(rounds.is_empty()));
        assert!(host.image_plans.values().all(|plan| plan.grants.len() <= 4));
        rounds.push(answered.len());
        answered.into_iter().for_each(|number| hold(&mut host, number, true));
    }
    assert_eq!(rounds, [1, 4, 20, 75]);
    assert!(host.image_plans.values().all(|plan| plan.grants.is_empty()));
}

#[test]
fn a_stall_allows_a_second_download_but_no_third() {
    let mut host = swarm(3, ServiceMode::Global);
    (0..3).for_each(|number| ask(&mut host, number));
    let stalled = ImageRequest {
        source: Some(ImageSource::Registry),
        is_stalled: true,
        ..ImageRequest::default()
    };
    report(&mut host, 0, &[], Some(stalled.clone()));
    let second = (1..3).find(|number| answer(&host, *number) == "registry").unwrap();
    report(&mut host, second, &[], Some(stalled));
    assert_eq!(answer(&host, 3 - second), "wait");
}

#[test]
fn no_node_waits_for_the_download_of_one_that_does_not_listen() {
    let mut host = swarm(4, ServiceMode::Global);
    (0..2).for_each(|number| connect_at(&mut host, number, "x86_64", None));
    (0..4).for_each(|number| ask(&mut host, number));
    assert_eq!(
        [0, 1, 2, 3].map(|number| answer(&host, number)),
        ["registry", "registry", "registry", "wait"]
    );
}

#[test]
fn a_failed_peer_leads_to_another_then_to_the_registry() {
    let mut host = swarm(3, ServiceMode::Global);
    (0..2).for_each(|number| hold(&mut host, number, true));
    let mut request = ImageRequest::default();
    let mut sources = BTreeSet::new();
    for _ in 0..2 {
        report(&mut host, 2, &[], Some(request.clone()));
        let source = (0..2).find(|number| answer(&host, 2) == format!("w{number}")).unwrap();
        assert_eq!(
            plan(&host, source).grants,
            [ImageGrant {
                digest: IMAGE,
                node: worker(2)
            }]
            .into()
        );
        assert!(sources.insert(source) && plan(&host, 1 - source).grants.is_empty());
        request.failed_peers.insert(worker(source), PeerFault::Failed);
        request.attempt += 1;
    }
    report(&mut host, 2, &[], Some(request.clone()));
    assert_eq!(answer(&host, 2), "registry");
    report(
        &mut host,
        2,
        &[],
        Some(ImageRequest {
            attempt: 3,
            skips_registry: true,
            ..request
        }),
    );
    assert_eq!(answer(&host, 2), "nowhere");
}

#[test]
fn a_copy_for_another_platform_is_not_a_source() {
    let mut host = swarm(3, ServiceMode::Global);
    connect(&mut host, 2, "aarch64");
    report(
        &mut host,
        0,
        &[(
            IMAGE,
            HeldImage {
                platforms: vec![linux("amd64")],
                in_registry: true,
            },
        )],
        None,
    );
    (1..3).for_each(|number| ask(&mut host, number));
    assert_eq!([answer(&host, 1), answer(&host, 2)], ["w0", "registry"]);
}

#[test]
fn a_node_without_a_task_gets_no_grant() {
    let mut host = swarm(2, ServiceMode::Global);
    hold(&mut host, 0, true);
    ask(&mut host, 1);
    assert_eq!(plan(&host, 0).grants.len(), 1);
    let source = plan(&host, 1).answers.remove(&IMAGE).map(|answer| answer.source);
    let mut node = (**host.plane.tables().node(worker(1)).unwrap()).clone();
    node.spec.availability = Availability::Drain;
    host.request(ControlRequest::UpdateNode {
        node: node.id,
        version: node.meta.version,
        spec: node.spec,
    })
    .unwrap();
    host.advance(Duration::from_millis(200));
    assert!(plan(&host, 0).grants.is_empty());
    for (attempt, source) in [(1, None), (2, source)] {
        report(
            &mut host,
            1,
            &[],
            Some(ImageRequest {
                attempt,
                source,
                ..ImageRequest::default()
            }),
        );
        assert!(plan(&host, 0).grants.is_empty());
    }
}

#[test]
fn a_new_leader_waits_for_every_report() {
    let mut host = swarm(3, ServiceMode::Global).restart_with(|_| {});
    (0..3).for_each(|number| connect(&mut host, number, "x86_64"));
    ask(&mut host, 1);
    report(
        &mut host,
        2,
        &[],
        Some(ImageRequest {
            skips_registry: true,
            ..ImageRequest::default()
        }),
    );
    assert_eq!(
        host.image_plans,
        BTreeMap::new(),
        "no node is sent to the registry, refused or released"
    );
    hold(&mut host, 0, false);
    assert_eq!([answer(&host, 1), answer(&host, 2)], ["w0", "w0"]);
}

#[test]
fn two_nodes_keep_the_image_and_the_rollback_image_until_they_are_pushed() {
    let idle = ServiceMode::Replicated { replicas: 0 };
    let newer = ImageDigest([2; 32]);
    let mut host = swarm(4, idle.clone());
    let service = get(&mut host).service;
    let version = service.meta.version;
    let spec = spec(newer, idle);
    host.request(ControlRequest::UpdateService {
        service: service.id,
        version,
        spec,
        rollback: Rollback::No,
    })
    .unwrap();
    (1..4).for_each(|number| report(&mut host, number, &[], None));
    report(
        &mut host,
        0,
        &[(IMAGE, HeldImage::default()), (newer, HeldImage::default())],
        None,
    );
    let keepers = |host: &TestHost, digest: ImageDigest| {
        let keeps = |number: &u64| plan(host, *number).keep.unwrap().contains(&format!("app@{digest}"));
        (0..4).filter(keeps).collect::<Vec<_>>()
    };
    assert!(matches!(
        (&keepers(&host, IMAGE)[..], &keepers(&host, newer)[..]),
        ([0, _], [0, _])
    ));
    let spare = keepers(&host, IMAGE)[1];
    report(
        &mut host,
        spare,
        &[],
        Some(ImageRequest {
            skips_registry: true,
            ..ImageRequest::default()
        }),
    );
    assert_eq!(answer(&host, spare), "w0");
    let pushed = HeldImage {
        platforms: Vec::new(),
        in_registry: true,
    };
    report(&mut host, 0, &[(IMAGE, pushed), (newer, HeldImage::default())], None);
    assert_eq!((keepers(&host, IMAGE).len(), keepers(&host, newer).len()), (0, 2));
    assert!(plan(&host, 0).grants.is_empty());
}

#[test]
fn a_node_keeps_the_image_of_a_sleeping_service_although_a_registry_has_it() {
    let mut host = swarm(2, ServiceMode::Replicated { replicas: 0 });
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    let empty = ImageReport {
        held: Some(BTreeMap::new()),
        ..ImageReport::default()
    };
    host.input(Input::Images {
        node: node(),
        session: SESSION,
        report: empty,
    });
    hold(&mut host, 0, true);
    report(&mut host, 1, &[], None);
    for (range, kept) in [("0-1", 1), ("1-1", 0)] {
        let service = get(&mut host).service;
        let mut spec = Box::new(service.spec.clone());
        spec.labels
            .insert("shoal.route".to_owned(), "http://web.test:80".to_owned());
        spec.labels.insert("shoal.autoscale".to_owned(), range.to_owned());
        let version = service.meta.version;
        let request = ControlRequest::UpdateService {
            service: service.id,
            version,
            spec,
            rollback: Rollback::No,
        };
        host.input(Input::Request {
            id: RequestId(2000 + version.0),
            request,
        });
        host.advance(Duration::from_millis(200));
        assert_eq!([0, 1].map(|number| plan(&host, number).keep.unwrap().len()), [kept, 0]);
    }
}

#[test]
fn the_images_of_mounts_are_granted_and_kept_like_the_task_s_own() {
    let volume = |labels: Labels| MountKind::Volume {
        source: "data".to_owned(),
        options: VolumeOptions {
            labels,
            ..VolumeOptions::default()
        },
    };
    let files = format!("files@{IMAGE}");
    let filled = volume([("shoal.fill-from".to_owned(), files.clone())].into());
    for kind in [
        MountKind::Image {
            source: files.clone(),
            subpath: None,
        },
        filled,
    ] {
        let mut host = swarm(3, ServiceMode::Global);
        let update = |host: &mut TestHost, mounts: Vec<Mount>| {
            let Service { id: service, meta, .. } = get(host).service.clone();
            let mut spec = spec(ImageDigest([2; 32]), ServiceMode::Global);
            spec.task.container.mounts = mounts;
            spec.update.parallelism = 0;
            host.request(ControlRequest::UpdateService {
                service,
                version: meta.version,
                spec,
                rollback: Rollback::No,
            })
        };
        let is_kept = |host: &mut TestHost| {
            host.request(ControlRequest::FindKeptImage {
                stack: "shop".to_owned(),
                digest: IMAGE,
            })
            .is_ok()
        };
        let mounts = vec![Mount::new(kind, "/app")];
        let error = update(&mut host, mounts.clone()).unwrap_err();
        assert!(
            error.message.contains("requires format version 13"),
            "{}",
            error.message
        );
        host.open_with(NodeDescription {
            format_version: FormatVersion::CURRENT,
            peer_address: None,
            ..description()
        });
        let empty = ImageReport {
            held: Some(BTreeMap::new()),
            ..ImageReport::default()
        };
        host.input(Input::Images {
            node: node(),
            session: SESSION,
            report: empty,
        });
        update(&mut host, Vec::new()).unwrap();
        update(&mut host, mounts).unwrap();
        host.advance(Duration::from_secs(1));
        (1..3).for_each(|number| ask(&mut host, number));
        report(&mut host, 0, &[], None);
        assert!(!is_kept(&mut host), "no node has it");

        hold(&mut host, 0, false);
        assert!(is_kept(&mut host) && plan(&host, 0).keep.unwrap().contains(&files));
        (1..3).for_each(|number| {
            report(
                &mut host,
                number,
                &[],
                Some(ImageRequest {
                    attempt: 1,
                    ..Default::default()
                }),
            )
        });
        assert_eq!([answer(&host, 1), answer(&host, 2)], ["w0", "w0"]);
        update(&mut host, Vec::new()).unwrap();
        assert!(is_kept(&mut host), "a rollback needs it");
        update(&mut host, vec![Mount::new(volume(Labels::new()), "/app")]).unwrap();
        assert!(!is_kept(&mut host));
    }
}

#[test]
fn a_mount_whose_content_cannot_be_provided_is_refused() {
    let image = |source: &str, subpath: &str| MountKind::Image {
        source: source.into(),
        subpath: Some(subpath.into()),
    };
    let volume = |source: &str, key: &str, value: &str| MountKind::Volume {
        source: source.to_owned(),
        options: VolumeOptions {
            labels: [(key.to_owned(), value.to_owned())].into(),
            ..VolumeOptions::default()
        },
    };
    let mut host = TestHost::swarm();
    for (kind, reason) in [
        (image("", "a"), "not a valid repository"),
        (image("files", "../a"), "invalid image subpath"),
        (volume("data", "shoal.fill-from", "files:1"), "NAME@sha256:DIGEST"),
        (volume("data", "shoal.anonymous", "maybe"), "maybe"),
        (volume("", "shoal.anonymous", "true"), "needs a named volume"),
    ] {
        let mut spec = spec(IMAGE, ServiceMode::Global);
        spec.task.container.mounts.push(Mount::new(kind, "/app"));
        let error = host.request(ControlRequest::CheckService { spec }).unwrap_err();
        assert!(error.message.contains(reason), "{}", error.message);
    }
}

#[test]
fn only_an_image_that_is_in_no_registry_is_listed_for_backups() {
    let mut host = swarm(1, ServiceMode::Global);
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    let list = |host: &mut TestHost| match host.request(ControlRequest::ListLocalImages) {
        Ok(ControlReply::LocalImages(local)) => local.images,
        other => panic!("expected the images, got {other:?}"),
    };
    assert!(list(&mut host).is_empty());
    hold(&mut host, 0, false);
    let images = list(&mut host);
    assert_eq!(images[0].services, ["web"]);
    assert!(images[0].is_held && !images[0].is_saved);
    hold(&mut host, 0, true);
    assert!(list(&mut host).is_empty());
}

#[test]
fn a_local_image_has_the_name_that_its_first_service_gives_it() {
    // The order of the services' IDs must not matter.
    for names in [["api", "db"], ["db", "api"]] {
        let mut host = swarm(1, ServiceMode::Global);
        host.open_with(NodeDescription {
            format_version: FormatVersion::CURRENT,
            ..description()
        });
        for name in names {
            let mut spec = spec(IMAGE, ServiceMode::Global);
            name.clone_into(&mut spec.name);
            spec.task.container.image = format!("{name}@{IMAGE}");
            host.request(ControlRequest::CreateService { spec }).unwrap();
        }
        host.advance(Duration::from_millis(200));
        hold(&mut host, 0, false);
        let Ok(ControlReply::LocalImages(local)) = host.request(ControlRequest::ListLocalImages) else {
            panic!("expected the images");
        };
        assert_eq!(local.images[0].services[0], "api");
        assert_eq!(local.images[0].reference, format!("api@{IMAGE}"));
    }
}
