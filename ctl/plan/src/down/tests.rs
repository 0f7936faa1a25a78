//! What each form of `down` removes from a stack that has production's services beside a test's.

use shoal_api::types::{NetworkAttachmentConfig, VolumeOptions};

use super::*;

const VOLUMES: Deletes = Deletes {
    volumes: true,
    earlier_volumes: false,
    project_files: false,
};

fn names(keys: &[&str]) -> Names {
    keys.iter().map(|key| format!("shop_{key}")).collect()
}

fn service(key: &str, sources: &[&str]) -> Service {
    let mut service = Service::default();
    service.spec.name = format!("shop_{key}");
    for source in sources {
        let mount = Mount {
            kind: Some(MountType::Volume),
            source: (*source).to_owned(),
            ..Mount::default()
        };
        service
            .spec
            .task_template
            .container_spec
            .get_or_insert_default()
            .mounts
            .push(mount);
    }
    service
}

fn volume(name: &str, label: Option<&str>, user: &str) -> NodeVolume {
    let mut volume = NodeVolume {
        name: name.to_owned(),
        ..NodeVolume::default()
    };
    volume.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    volume
        .labels
        .extend(label.map(|label| (label.to_owned(), "true".to_owned())));
    volume.records.push(VolumeRecord {
        service: user.to_owned(),
        ..VolumeRecord::default()
    });
    volume
}

fn project(named: &[&str], removes_orphans: bool) -> Target {
    Target::Project {
        named: names(named),
        removes_orphans,
    }
}

/// The files have `web`, `db`, and `tool` in an inactive profile.
fn down(target: Target, deletes: Deletes) -> Down {
    let declared = |name: &str, is_selected| DeclaredVolume {
        name: name.to_owned(),
        is_external: false,
        is_selected,
    };
    let external = DeclaredVolume {
        is_external: true,
        ..declared("shop_moved", true)
    };
    let files = Files {
        services: names(&["web", "db", "tool"]),
        selected: names(&["web", "db"]),
        volumes: vec![declared("shop_data", true), declared("shop_tools", false), external],
    };
    Down {
        stack: "shop".to_owned(),
        target,
        files: Some(files),
        deletes,
    }
}

fn removed(down: &Down) -> String {
    let mut job = service("db-pre-start", &[]);
    job.spec.labels.insert(ONE_OFF_OF.to_owned(), "shop_db".to_owned());
    let deployed = [
        service("web", &[]),
        service("db", &[]),
        job,
        service("tool", &[]),
        service("old", &[]),
    ];
    let needs = BTreeMap::from([("shop_web".to_owned(), vec!["shop_db".to_owned()])]);
    let services = down.services(&deployed, &needs);
    services
        .iter()
        .map(|service| service.spec.name.trim_start_matches("shop_"))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn compose_removes_only_the_services_that_the_files_select() {
    assert_eq!(removed(&down(project(&[], false), VOLUMES)), "web db db-pre-start");
    assert_eq!(removed(&down(project(&[], true), VOLUMES)), "web db db-pre-start old");
    assert_eq!(removed(&down(project(&["web"], false), VOLUMES)), "web");
    assert_eq!(removed(&down(Target::Stack, VOLUMES)), "web db db-pre-start tool old");
    assert_eq!(
        removed(&Down {
            files: None,
            ..down(project(&[], false), VOLUMES)
        }),
        "web db db-pre-start tool old"
    );
}

#[test]
fn a_run_in_progress_outlives_its_service_and_keeps_its_volume() {
    let mut job = service("db-run-0123abcd", &["shop_data"]);
    job.spec.labels.insert(ONE_OFF_OF.to_owned(), "shop_db".to_owned());
    let deployed = [service("db", &["shop_data"]), job];
    for (target, count, fate) in [
        (project(&[], false), 1, Fate::Keep(KeepReason::InUse)),
        (Target::Services(names(&["db"])), 1, Fate::Unrelated),
        (project(&[], true), 2, Fate::Delete),
        (Target::Stack, 2, Fate::Delete),
    ] {
        let command = down(target, VOLUMES);
        let (gone, remaining) = deployed.split_at(count);
        assert_eq!(command.services(&deployed, &BTreeMap::new()), gone);
        assert_eq!(
            command.fate(&volume("shop_data", None, "shop_db"), gone, remaining),
            fate
        );
    }
}

#[test]
fn a_dependent_goes_only_if_it_is_selected() {
    let mut of_db = down(project(&["db"], false), VOLUMES);
    of_db.files.as_mut().unwrap().selected = names(&["db"]);
    assert_eq!(removed(&of_db), "db db-pre-start");
    assert_eq!(removed(&Down { files: None, ..of_db }), "web db db-pre-start");
}

#[test]
fn only_its_own_flag_deletes_a_project_path() {
    let path = volume("shop_data-0123456789", Some(FILL_FROM), "shop_db");
    let user = [service("db", &[&path.name])];
    let files = Deletes {
        project_files: true,
        ..Deletes::default()
    };
    for target in [Target::Stack, project(&[], true)] {
        let with_files = down(target.clone(), VOLUMES);
        assert_eq!(with_files.fate(&path, &user, &[]), Fate::Keep(KeepReason::ProjectPath));
        assert_eq!(
            Down {
                files: None,
                ..with_files
            }
            .fate(&path, &user, &[]),
            Fate::Keep(KeepReason::ProjectPath)
        );
        let asked = down(target, files);
        assert_eq!(asked.fate(&path, &user, &[]), Fate::Delete);
        assert_eq!(asked.fate(&path, &[], &user), Fate::Keep(KeepReason::InUse));
        assert_eq!(
            asked.fate(&volume("shop_data", None, "shop_db"), &user, &[]),
            Fate::Unrelated
        );
    }
}

#[test]
fn a_named_volume_goes_if_the_files_declare_it_and_nothing_uses_it() {
    let compose = down(project(&[], false), VOLUMES);
    let fate = |down: &Down, name: &str| down.fate(&volume(name, None, ""), &[], &[]);
    assert_eq!(fate(&compose, "shop_data"), Fate::Delete);
    assert_eq!(fate(&compose, "shop_moved"), Fate::Keep(KeepReason::External));
    assert_eq!(fate(&compose, "shop_other"), Fate::Keep(KeepReason::NotInFiles));
    assert_eq!(fate(&compose, "shop_tools"), Fate::Keep(KeepReason::NotInFiles));
    assert_eq!(fate(&down(Target::Stack, VOLUMES), "shop_tools"), Fate::Delete);
    assert_eq!(
        fate(&down(Target::Services(names(&["db"])), VOLUMES), "shop_data"),
        Fate::Unrelated
    );
    let stopped = [service("old", &["shop_data"])];
    assert_eq!(
        compose.fate(&volume("shop_data", None, ""), &[], &stopped),
        Fate::Keep(KeepReason::InUse)
    );
    let mut foreign = volume("shop_data", None, "");
    foreign.labels.insert(STACK_LABEL.to_owned(), "other".to_owned());
    assert_eq!(compose.fate(&foreign, &[], &[]), Fate::Keep(KeepReason::OtherProject));
    foreign.name = "other_data".to_owned();
    assert_eq!(compose.fate(&foreign, &[], &[]), Fate::Unrelated);
}

#[test]
fn a_volume_of_run_goes_only_if_the_files_declare_it() {
    let dump = volume("shop_data", Some(RUN_VOLUME_LABEL), "");
    let mut command = down(project(&[], false), VOLUMES);
    assert_eq!(command.fate(&dump, &[], &[]), Fate::Delete);
    command.files = None;
    assert_eq!(command.fate(&dump, &[], &[]), Fate::Keep(KeepReason::CreatedByRun));
}

#[test]
fn an_anonymous_volume_goes_with_a_service_of_the_files_that_mounts_it() {
    let gone = [
        service("db", &["shop_db-tmp-{{.Task.Slot}}"]),
        service("old", &["shop_old-tmp-{{.Task.Slot}}"]),
    ];
    let present = volume("shop_db-tmp-1", Some(ANONYMOUS), "shop_db");
    let earlier = volume("shop_db-tmp-a1-1", Some(ANONYMOUS), "shop_db");
    let of_orphan = volume("shop_old-tmp-1", Some(ANONYMOUS), "shop_old");
    let fates = |down: Down| [&present, &earlier, &of_orphan].map(|volume| down.fate(volume, &gone, &[]));
    let not_in_files = Fate::Keep(KeepReason::NotInFiles);
    assert_eq!(
        fates(down(project(&[], true), VOLUMES)),
        [Fate::Delete, Fate::Keep(KeepReason::EarlierAnonymous), not_in_files]
    );
    let with_earlier = Deletes {
        earlier_volumes: true,
        ..VOLUMES
    };
    assert_eq!(
        fates(down(project(&[], true), with_earlier)),
        [Fate::Delete, Fate::Delete, not_in_files]
    );
    assert_eq!(
        fates(down(Target::Stack, VOLUMES)),
        [Fate::Delete, Fate::Delete, not_in_files]
    );
    assert_eq!(
        fates(Down {
            files: None,
            ..down(Target::Stack, VOLUMES)
        }),
        [Fate::Delete; 3]
    );
}

#[test]
fn the_record_of_a_lost_project_path_outlives_volumes() {
    let record = VolumeRecord {
        service: "shop_db".to_owned(),
        missing: true,
        ..VolumeRecord::default()
    };
    let lost = |name: &str| NodeVolume {
        name: name.to_owned(),
        unlisted: true,
        records: vec![record.clone()],
        ..NodeVolume::default()
    };
    let stack = down(Target::Stack, VOLUMES);
    assert_eq!(stack.fate(&lost("shop_db-tmp-1"), &[], &[]), Fate::Forget);
    assert_eq!(stack.fate(&lost("shop_data"), &[], &[]), Fate::Forget);
    assert_eq!(
        stack.fate(&lost("shop_db-0123456789"), &[], &[]),
        Fate::Keep(KeepReason::ProjectPath)
    );
    let mut user = service("db", &["shop_copy-1"]);
    let labels = BTreeMap::from([(FILL_FROM.to_owned(), "image".to_owned())]);
    let container = user.spec.task_template.container_spec.as_mut().unwrap();
    container.mounts[0].volume_options = Some(VolumeOptions {
        labels,
        ..VolumeOptions::default()
    });
    assert_eq!(
        stack.fate(&lost("shop_copy-1"), &[user], &[]),
        Fate::Keep(KeepReason::ProjectPath)
    );
}

#[test]
fn a_network_goes_with_its_last_service() {
    let on = |network: &str| {
        let mut service = service("web", &[]);
        let attachment = NetworkAttachmentConfig {
            target: network.to_owned(),
            ..NetworkAttachmentConfig::default()
        };
        service.spec.task_template.networks.push(attachment);
        [service]
    };
    assert!(is_left_over("n1", "shop_test", &on("n1"), &on("n2")));
    assert!(!is_left_over("n1", "shop_test", &on("n1"), &on("n1")));
    assert!(!is_left_over("n3", "shop_spare", &on("n1"), &on("n2")));
    assert!(is_left_over("n3", "shop_spare", &on("n1"), &[]));
}
