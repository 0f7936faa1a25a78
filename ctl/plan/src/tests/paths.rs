//! Where the project's paths live.

use std::path::Path;

use shoal_syntax::label::HOME_GROUP;

use super::fake::World;
use crate::spec::has_home;
use crate::*;

const DB: &str = "db: {volumes: [./data:/d]}";
const COPY: &str = "shop_files-project:files";

#[test]
fn a_first_release_depends_on_where_the_client_runs() {
    let missing = "bind source path does not exist: /p/shop/new";
    for (keys, on_node, elsewhere) in [
        (
            "volumes: [./conf:/c:ro, ./app.conf:/a:ro, ./new:/n:ro]",
            "immutable immutable immutable",
            None,
        ),
        ("volumes: [./data:/d]", "/p/shop/data", Some("COPY/data")),
        ("volumes: [./app.conf:/a]", "/p/shop/app.conf", Some("COPY/app.conf")),
        (
            "volumes: [./data:/d, ./data/a:/a:ro]",
            "/p/shop/data /p/shop/data/a",
            Some("COPY/data COPY/data/a"),
        ),
        (
            "volumes: ['.:/app:ro', ./data:/d]",
            "/p/shop /p/shop/data",
            Some("COPY COPY/data"),
        ),
        (
            "volumes: [../shared:/s:ro]",
            "/p/shared",
            Some("shop_files-shared:files"),
        ),
        (
            "volumes: [./data:/d], deploy: {mode: global}",
            "shop_files-data:files",
            None,
        ),
        (
            "volumes: [./app.conf:/a, ../shared:/s:ro], deploy: {mode: global}",
            "immutable immutable",
            None,
        ),
        (
            "volumes: [{type: bind, source: new, target: /n, bind: {create_host_path: false}}]",
            missing,
            None,
        ),
    ] {
        let services = format!("app: {{{keys}}}");
        assert_eq!(World::on_node().up(&services), on_node, "{keys}");
        assert_eq!(
            World::elsewhere().up(&services),
            elsewhere.unwrap_or(on_node).replace("COPY", COPY),
            "{keys}"
        );
    }
}

#[test]
fn a_path_that_is_too_large_is_mounted_on_a_node_and_refused_elsewhere() {
    for (mut world, expected) in [
        (World::on_node(), "/p/shop/big"),
        (World::elsewhere(), "./big cannot be sent to the swarm: too big"),
    ] {
        world.put("/p/shop/big", Found::Directory);
        assert_eq!(world.up("app: {volumes: [./big:/b:ro]}"), expected);
    }
}

#[test]
fn every_spelling_names_the_same_directory() {
    for spelling in [
        "./data/",
        "../shop/data",
        "/p/shop/conf/../data",
        "./link",
        "/elsewhere/link",
    ] {
        for (mut world, expected) in [
            (World::on_node(), "/p/shop/data".into()),
            (World::elsewhere(), format!("{COPY}/data")),
        ] {
            for link in ["/p/shop/link", "/elsewhere/link"] {
                world.disk.symlinks.push((link.into(), "/p/shop/data".into()));
            }
            let mounted = world.up(&format!(
                "db: {{volumes: [{spelling}:/d]}}\nbackup: {{volumes: [./data:/d:ro]}}"
            ));
            assert_eq!(mounted, format!("{expected}; {expected}"), "{spelling}");
        }
    }
}

#[test]
fn a_service_of_an_inactive_profile_counts_as_a_writer() {
    let services = "web: {volumes: [./conf:/c:ro]}\ncertbot: {profiles: [tools], volumes: [./conf:/c]}";
    assert_eq!(World::on_node().up(services), "/p/shop/conf");
    assert_eq!(World::elsewhere().up(services), format!("{COPY}/conf"));
}

#[test]
fn on_a_node_other_stacks_and_host_paths_count_as_writers() {
    let mut world = World::on_node();
    world.swarm.written_by_others.push("/p/shop/conf".into());
    assert_eq!(world.up("web: {volumes: [./conf:/c:ro]}"), "/p/shop/conf");
    assert_eq!(
        World::on_node().up("web: {volumes: [./conf:/c:ro, '/p:/all']}"),
        "/p/shop/conf /p"
    );
}

#[test]
fn a_deployed_reader_follows_a_path_that_another_service_begins_to_write() {
    let mut world = World::elsewhere();
    let web = "web: {volumes: [./conf:/c:ro]}";
    assert_eq!(world.up(web), "immutable");
    world.intent.selected = Some(Names::from_iter(["shop_tool".to_owned()]));
    assert_eq!(
        world.up("tool: {volumes: [./conf:/c]}"),
        format!("{COPY}/conf; {COPY}/conf")
    );
    assert!(has_home(world.spec("web")));
}

#[test]
fn what_services_have_written_stays_the_data_of_the_path() {
    for client in [None, Some("a".to_owned())] {
        let mut world = World::elsewhere();
        world.up(DB);
        world.down();
        world.swarm.client_node = client;
        assert_eq!(
            world.up("db: {volumes: [./data:/d:ro, ./conf:/c:ro]}"),
            format!("{COPY}/data immutable")
        );
        assert_eq!(world.up("db: {volumes: ['.:/all:ro']}"), COPY);
    }
}

#[test]
fn a_bind_stays_on_its_node() {
    for client in [None, Some("b".to_owned())] {
        let mut world = World::on_node();
        world.add_checkout("/q/checkout");
        world.up("db: {volumes: [./data:/d, ../shared:/s]}");
        world.swarm.client_node = client;
        world.directory = "/q/checkout";
        let services = "db: {volumes: [./data:/d, ./data/new:/n, ../shared:/s]}";
        for _ in 0..2 {
            assert_eq!(world.up(services), "/p/shop/data /p/shop/data/new /p/shared");
            assert!(world.says("the path here is not used"));
            world.down();
        }
    }
}

#[test]
fn a_second_checkout_on_the_node_is_refused_until_the_user_chooses() {
    let refusal = "stack shop keeps its data in /p/shop/data, but this checkout would mount /q/shop/data";
    for (meaning, found, expected) in [
        (Meaning::Compose, Found::Directory, refusal),
        (Meaning::Compose, Found::Nothing, refusal),
        (Meaning::Swarm, Found::Directory, refusal),
        (Meaning::Swarm, Found::HiddenFiles, "/p/shop/data"),
    ] {
        let mut world = World::on_node();
        world.up(DB);
        world.down();
        world.intent.meaning = meaning;
        world.directory = "/q/shop";
        world.put("/q/shop/data", found);
        assert_eq!(world.up(DB), expected);
        world.intent.uses_checkout = true;
        assert_eq!(world.up(DB), "/q/shop/data");
        world.intent.uses_checkout = false;
        assert_eq!(world.up(DB), "/q/shop/data");
    }
}

#[test]
fn a_directory_that_was_moved_is_followed_and_one_that_vanished_is_refused() {
    let mut world = World::on_node();
    world.up("db: {volumes: [./data:/d]}");
    world.put("/p/shop/data", Found::Nothing);
    assert_eq!(
        world.up(DB),
        "the stack keeps data in /p/shop/data, but this node does not have that path"
    );
    world.directory = "/q/shop";
    world.put("/q/shop/data", Found::Directory);
    assert_eq!(world.up(DB), "/q/shop/data");
}

#[test]
fn other_binds_are_not_taken_for_the_projects() {
    let mut world = World::elsewhere();
    world.up("db: {volumes: [/srv/data:/d]}");
    assert_eq!(
        world.up("db: {volumes: [/srv/data:/d, ./data:/e]}"),
        format!("/srv/data {COPY}/data")
    );
}

#[test]
fn the_volumes_of_earlier_releases_stay_in_use() {
    let directory = Directory {
        stack: "shop".into(),
        path: "/p/shop".into(),
    };
    let old_name = directory.name(Path::new("/p/shop/data/db"), "volume");
    assert_eq!(old_name, "shop_data-db-26c98b02cc");
    for mut world in [World::on_node(), World::elsewhere()] {
        world.add_volume(&old_name);
        let services = "db: {volumes: [./data/db:/d, ./data/db/log:/l]}\nbackup: {volumes: [./data:/data:ro]}";
        assert_eq!(
            world.up(services),
            "shop_data-db: shop_data-db:log; immutable shop_data-db:"
        );
    }
}

#[test]
fn names_are_the_same_in_every_checkout_and_differ_for_similar_paths() {
    let name = |directory: &str, root: &str| {
        CopyVolume::new(
            &Directory {
                stack: "shop".into(),
                path: directory.into(),
            },
            Path::new(root),
        )
        .name
    };
    assert_eq!(name("/p/shop", "/p/shop"), "shop_files-project-e0d5dd5cf9");
    assert_eq!(name("/p/shop", "/p/shop/data/db"), name("/home/x", "/home/x/data/db"));
    assert_ne!(name("/p/shop", "/p/shop/data-db"), name("/p/shop", "/p/shop/data/db"));
    assert_ne!(name("/p/shop", "/p/data"), name("/p/shop", "/p/shop/data"));
}

#[test]
fn a_service_with_another_home_gets_a_volume_of_its_own() {
    let mut world = World::elsewhere();
    world.up("web: {volumes: [named:/n]}");
    world.swarm.homes[0].node_id = "b".to_owned();
    world.up(DB);
    assert_eq!(
        world.up(&format!("{DB}\nweb: {{volumes: [named:/n, ./conf:/c]}}")),
        format!("{COPY}/data; shop_named shop_files-conf:files")
    );
}

#[test]
fn a_copy_that_cannot_be_compared_stops_only_the_services_that_mount_it() {
    let mut world = World::elsewhere();
    let services = format!("{DB}\nweb: {{}}");
    world.up(&services);
    world.swarm.copies[0] = CopyOnNode {
        error: Some("it is down".to_owned()),
        record: None,
        ..world.swarm.copies[0].clone()
    };
    assert_eq!(
        world.up(&services),
        "the copy of ./data on host-a cannot be compared: it is down"
    );
    world.intent.selected = Some(Names::from_iter(["shop_web".to_owned()]));
    assert_eq!(world.up(&services), "");
}

#[test]
fn a_path_that_another_stack_has_written_is_not_copied_silently() {
    let mut shop = World::elsewhere();
    shop.up(DB);
    let others = [OtherCopy {
        stack: "shop".to_owned(),
        volume: shop.swarm.copies[0].volume.clone(),
        record: shop.swarm.copies[0].record.clone().unwrap(),
    }];
    for (directory, mount, meaning, is_refused) in [
        ("/p/shop", "./data:/d", Meaning::Compose, true),
        ("/p/shop", "./conf:/d", Meaning::Compose, false),
        ("/p/shop", "./data:/d", Meaning::Swarm, false),
        ("/p/backup", "../shop/data:/d:ro", Meaning::Swarm, true),
        ("/p/blog", "./data:/d", Meaning::Compose, false),
    ] {
        let mut world = World {
            name: "other",
            directory,
            ..World::elsewhere()
        };
        world.intent.meaning = meaning;
        let stack = world.read(&format!("app: {{volumes: [{mount}]}}"));
        assert_eq!(world.plan(&stack, &others).is_err(), is_refused, "{directory} {mount}");
        world.intent.uses_checkout = true;
        world.plan(&stack, &others).unwrap();
    }
}

#[test]
fn another_stacks_copy_also_counts_on_a_node_and_after_a_second_checkout() {
    let mut shop = World::elsewhere();
    shop.up(DB);
    shop.directory = "/q/shop";
    shop.up(DB);
    let others = [OtherCopy {
        stack: "shop".to_owned(),
        volume: shop.swarm.copies[0].volume.clone(),
        record: shop.swarm.copies[0].record.clone().unwrap(),
    }];
    for world in [World::elsewhere(), World::on_node()] {
        let mut world = World { name: "other", ..world };
        world.plan(&world.read(DB), &others).unwrap_err();
    }
}

#[test]
fn a_project_does_not_return_silently_to_the_copy_of_its_earlier_name() {
    let mut world = World::elsewhere();
    world.up(DB);
    let mut others = [OtherCopy {
        stack: "renamed".to_owned(),
        volume: world.swarm.copies[0].volume.clone(),
        record: world.swarm.copies[0].record.clone().unwrap(),
    }];
    world.down();
    world.plan(&world.read(DB), &others).unwrap();
    others[0].record.succeed(&SentRecord::default(), "shop");
    let refusals = world.plan(&world.read(DB), &others).unwrap_err();
    assert!(refusals[0].problem.ends_with("may be out of date"));
    world.intent.uses_checkout = true;
    world.plan(&world.read(DB), &others).unwrap();

    let record = world.swarm.copies[0].record.as_mut().unwrap();
    record.succeed(&others[0].record, "renamed");
    assert!(record.is_successor_of(&others[0].record, "renamed"));
    world.intent.uses_checkout = false;
    world.plan(&world.read(DB), &others).unwrap();
}

#[test]
fn a_one_off_task_of_a_second_checkout_does_not_edit_the_files_of_services() {
    for (directory, is_refused) in [("/p/shop", false), ("/q/shop", true)] {
        let mut world = World::elsewhere();
        world.add_checkout(directory);
        world.up(DB);
        world.directory = directory;
        let mut stack = world.read(DB);
        world.intent.one_off = one_off::add_template(&mut stack, "shop_db", "0123abcd");
        world.intent.selected = Some(world.intent.one_off.iter().cloned().collect());
        let input = Input {
            stack: &stack,
            intent: &world.intent,
            swarm: &world.swarm,
            disk: &world.disk,
        };
        let deployment = Deployment::new(input);
        let plan = Plan::new(input, &deployment).unwrap();
        let edit = shoal_api::types::FileEdit {
            path: "files/data/key".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            plan.check_one_off_edits(&plan.transfers.copies[0], &[edit]).is_err(),
            is_refused
        );
    }
}

#[test]
fn a_copy_on_a_node_that_is_down_may_be_of_this_project() {
    for (is_deployed, uses_checkout, is_refused) in [(false, false, true), (false, true, false), (true, false, false)] {
        let mut world = World::elsewhere();
        world.unreachable.push(UnreachableCopy {
            stack: "old".to_owned(),
            hostname: "host-b".to_owned(),
            is_deployed,
        });
        world.intent.uses_checkout = uses_checkout;
        assert_eq!(world.up("web: {volumes: [./conf:/c:ro]}"), "immutable");
        assert_eq!(world.up(DB).contains("host-b is down"), is_refused);
        assert_eq!(world.says("host-b is down"), !is_refused);
    }
}

#[test]
fn use_checkout_on_another_node_names_the_home_to_give_up() {
    let mut world = World::on_node();
    world.up(DB);
    world.down();
    world.swarm.client_node = Some("b".to_owned());
    world.intent.uses_checkout = true;
    let refusals = world.plan(&world.read(DB), &[]).unwrap_err();
    assert!(
        format!("{refusals:?}").contains("shoal volume forget --home shop_db --node host-a"),
        "{refusals:?}"
    );
    world.swarm.homes.clear();
    assert_eq!(world.up(DB), "/p/shop/data");
}

#[test]
fn a_drain_does_not_turn_a_bind_into_a_copy() {
    let services = "app: {volumes: [../shared:/s:ro]}";
    let mut world = World::on_node();
    assert_eq!(world.up(services), "/p/shared");
    world.swarm.nodes[0].spec.availability = serde_json::from_str("\"drain\"").unwrap();
    assert_eq!(world.up(services), "/p/shared");
}

#[test]
fn another_checkout_sends_a_path_only_with_a_service_that_mounts_it() {
    let sends = |world: &World| {
        let stack = world.read(DB);
        let input = Input {
            stack: &stack,
            intent: &world.intent,
            swarm: &world.swarm,
            disk: &world.disk,
        };
        !Plan::new(input, &Deployment::new(input))
            .unwrap()
            .transfers
            .copies
            .is_empty()
    };
    let mut world = World::elsewhere();
    world.add_checkout("/q/shop");
    world.up(DB);
    world.intent.selected = Some(Names::new());
    world.intent.started = Names::from_iter(["shop_db".to_owned()]);
    assert!(sends(&world));

    world.directory = "/q/shop";
    assert!(!sends(&world));
    world.up(DB);
    assert!(world.says("./data keeps the files of another checkout"));
    world.intent.selected = None;
    assert!(sends(&world));
}

#[test]
fn a_read_only_bind_that_a_failover_would_leave_behind_causes_a_warning() {
    for (labels, warns) in [
        ("a=b", false),
        ("shoal.standby=1m", true),
        ("shoal.standby=1m, shoal.snapshot.skip=/s", false),
    ] {
        let mut world = World::on_node();
        world.up(&format!(
            "app: {{volumes: [../shared:/s:ro], deploy: {{labels: [{labels}]}}}}"
        ));
        assert_eq!(world.says("would read that node's /p/shared"), warns, "{labels}");
    }
}

#[test]
fn a_path_that_a_restored_copy_lacks_is_filled_only_on_request() {
    let renamed = "db: {volumes: [./conf:/d]}";
    let mut world = World::elsewhere();
    world.up(DB);
    let backup = world.swarm.copies[0].clone();
    world.up(renamed);
    world.swarm.copies[0] = CopyOnNode {
        recovered_at: Some(Default::default()),
        ..backup
    };
    assert!(world.up(renamed).ends_with("before ./conf was mounted"));
    world.down();
    assert!(world.up(renamed).ends_with("before ./conf was mounted"));
    world.intent.uses_checkout = true;
    assert_eq!(world.up(renamed), "shop_files-project:files/conf");
}

#[test]
fn a_renamed_directory_does_not_start_without_its_data() {
    let renamed = "db: {volumes: [./dbdata:/d]}";
    let mut world = World::elsewhere();
    world.up(DB);
    world.disk.entries.remove(Path::new("/p/shop/data"));
    world.put("/p/shop/dbdata", Found::Directory);
    let refusal = "the swarm has data for ./data, which is no longer here, and ./dbdata would start without that data";
    assert_eq!(world.up(renamed), refusal);
    world
        .disk
        .symlinks
        .extend([("/p/shop/data".into(), "/p/shop/dbdata".into())]);
    assert_eq!(world.up(DB), refusal.replace("is no longer here", "has been moved"));
    world.intent.uses_checkout = true;
    assert_eq!(world.up(renamed), format!("{COPY}/dbdata"));
}

#[test]
fn files_cover_a_copy_only_if_they_mount_all_of_its_written_paths() {
    let mut world = World::elsewhere();
    world.up(DB);
    let CopyOnNode { volume, record, .. } = &world.swarm.copies[0];
    let directory = Directory::of(&world.read(DB));
    let named = |path: &str| NamedPaths {
        directory: directory.clone(),
        paths: vec![path.into()],
        claims: world.swarm.claims.clone(),
    };
    assert!(named("/p/shop/data").cover(&world.disk, volume, record.as_ref()));
    assert!(!named("/p/shop/scratch").cover(&world.disk, volume, record.as_ref()));
    assert!(!named("/p/shop/data").cover(&world.disk, volume, None));
}

#[test]
fn the_output_of_a_one_off_task_is_reported() {
    let mut world = World::elsewhere();
    world.intent.one_off = Some("shop_db".to_owned());
    world.up(DB);
    assert!(world.says("the command writes to the swarm's copy of ./data"));
}

#[test]
fn a_reader_of_the_socket_runs_with_the_whole_project() {
    let services = "proxy: {volumes: [/var/run/docker.sock:/s]}\nweb: {}\nagent: {deploy: {mode: global}}";
    let mut world = World::elsewhere();
    world.up(services);
    assert!(has_home(world.spec("web")) && !has_home(world.spec("agent")));
    assert_eq!(
        world.spec("web").labels[HOME_GROUP],
        world.spec("proxy").labels[HOME_GROUP]
    );
    assert!(world.says("and shop_agent may run on others"));

    let mut world = World::elsewhere();
    world.intent.meaning = Meaning::Swarm;
    world.up(services);
    assert!(!has_home(world.spec("web")) && world.says("and shop_web, shop_agent may run on others"));
}

#[test]
fn a_second_volume_that_an_old_client_has_made_for_a_path_is_refused() {
    let services = "db: {volumes: [./data:/d]}";
    let mut world = World::elsewhere();
    world.up(services);
    let directory = Directory::of(&world.read(services));
    let [_, old, _] = CopyVolume::named_after(&directory, "/p/shop/data".as_ref());
    world.add_volume(&old.name);
    assert!(world.up(services).ends_with("which an older client has made"));
}

#[test]
fn a_write_that_a_reader_would_miss_causes_a_warning() {
    for (services, warning) in [
        (
            "a: {volumes: [./app.conf:/c]}\nb: {secrets: [token]}",
            "shop_b gets ./app.conf as a secret",
        ),
        ("a: {volumes: [../shared:/s]}", "other projects do not see"),
        ("a: {volumes: [/srv/media:/m]}", "shop_a mounts /srv/media of its node"),
    ] {
        let mut world = World::elsewhere();
        world.put("/srv/media", Found::Directory);
        world.up(services);
        assert!(world.says(warning), "{:?}", world.notes);
    }
}

#[test]
fn a_sent_symlink_is_recorded_by_its_own_name() {
    let mut world = World::elsewhere();
    world
        .disk
        .symlinks
        .push(("/p/shop/current".into(), "/p/shop/conf".into()));
    world.up("web: {volumes: ['./current:/site:ro']}");
    let sent = sent_label::read_label(world.spec("web")).unwrap();
    assert_eq!(sent["/site"].path.to_str(), Some("./current"));
}

#[test]
fn an_anonymous_volume_in_place_of_a_path_is_refused() {
    for mut world in [World::elsewhere(), World::on_node()] {
        world.up("db: {volumes: [./data:/d]}");
        assert!(
            world
                .up("db: {volumes: [/d]}")
                .contains("would get an empty anonymous volume")
        );
    }
}

#[test]
fn an_anonymous_volume_in_place_of_a_named_one_must_be_asked_for() {
    let mut world = World::elsewhere();
    world.up("db: {volumes: [named:/d]}");
    assert!(
        world
            .up("db: {volumes: [/d]}")
            .ends_with("at /d in place of shop_named")
    );
    world.intent.renewed.insert("shop_db".to_owned());
    assert_ne!(world.up("db: {volumes: [/d]}"), "shop_named");
    assert!(world.says("in place of shop_named, which keeps its data"));
}

#[test]
fn a_one_off_task_of_a_second_checkout_makes_no_version_of_a_services_config() {
    let services = "app: {volumes: [./app.conf:/a:ro]}";
    for (directory, configs) in [("/p/shop", 1), ("/q/shop", 0)] {
        let mut world = World::elsewhere();
        world.add_checkout(directory);
        world.put("/q/shop/app.conf", Found::TextFile);
        world.up(services);
        world.directory = directory;
        let mut stack = world.read(services);
        world.intent.one_off = one_off::add_template(&mut stack, "shop_app", "0");
        world.intent.selected = Some(world.intent.one_off.iter().cloned().collect());
        world.plan(&stack, &[]).unwrap();
        let template = spec::container(world.spec("app-run-0")).unwrap();
        assert_eq!(template.configs.len(), configs, "{directory}");
        assert_eq!(template.mounts.len(), 1 - configs, "{directory}");
    }
}
