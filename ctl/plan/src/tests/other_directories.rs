//! Compose files of one project in several directories.

use std::path::Path;

use super::fake::World;
use crate::*;

const DB: &str = "db: {volumes: [./data:/d]}";
const WITH_TESTS: &str = "db: {volumes: [./data:/d]}\ntests: {init: true}";
const OUTSIDE: &str = "db: {volumes: [../data:/d]}";
const NAMESAKE: &str = "stack shop was released from another directory, so ./data would get that directory's data";

fn missed(path: &str) -> String {
    format!("stack shop was released from another directory, so {path} would lack what its services have written")
}

impl World {
    fn clone_of(&mut self, repository: &str, root: &str) {
        self.put(root, Found::Directory);
        self.put(&format!("{root}/.git"), Found::Directory);
        let config = format!("[core]\n\tbare = false\n[remote \"origin\"]\n\turl = git@example.com:{repository}.git\n");
        self.write(&format!("{root}/.git/config"), &config);
    }

    /// Gives a directory a Compose file with this `content`, and runs `up` there.
    fn up_in(&mut self, directory: &'static str, content: &str, services: &str) -> String {
        self.put(directory, Found::Directory);
        self.write(&format!("{directory}/compose.yaml"), content);
        self.directory = directory;
        self.up(services)
    }

    fn adopt(&mut self, services: &str) -> String {
        self.intent.uses_checkout = true;
        let outcome = self.up(services);
        self.intent.uses_checkout = false;
        outcome
    }

    fn remove(&mut self, directory: &str) {
        self.disk.entries.retain(|path, _| !path.starts_with(directory));
        self.disk.texts.retain(|path, _| !path.starts_with(directory));
    }
}

/// Returns a swarm whose stack was released from `first`, by a client whose disk has these clones.
fn released(first: &'static str, services: &str, clones: &[&str]) -> World {
    let mut world = World::elsewhere();
    // A checkout usually lacks the data that services write.
    world.remove("/p/shop/data");
    for root in clones {
        world.clone_of("team/shop", root);
    }
    assert!(is_copy(&world.up_in(first, "production", services)));
    world
}

fn is_copy(outcome: &str) -> bool {
    outcome.starts_with("shop_files-")
}

#[test]
fn no_other_directory_gets_the_data_whatever_the_layout() {
    let layouts = [
        ("/p/shop", "/p/shop/tests"),
        ("/p/shop/deploy", "/p/shop"),
        ("/p/shop/deploy", "/p/shop/tests"),
        ("/p/shop", "/ci/job/tests"),
        ("/p/shop/deploy", "/ci/job"),
        ("/p/shop", "/unrelated"),
    ];
    let gits: [&[&str]; 4] = [&[], &["/p/shop"], &["/ci/job"], &["/p/shop", "/ci/job"]];
    for (first, then) in layouts {
        for clones in gits {
            for (is_on_node, is_down) in [(false, false), (false, true), (true, false), (true, true)] {
                let mut world = if is_on_node {
                    World::on_node()
                } else {
                    World::elsewhere()
                };
                for root in clones {
                    world.clone_of("team/shop", root);
                }
                world.up_in(first, "production", DB);
                world.swarm.client_node = None;
                if is_down {
                    world.down();
                }
                let case = format!("{first} {then} {clones:?} {is_on_node} {is_down}");
                assert_eq!(world.up_in(then, "tests", WITH_TESTS), NAMESAKE, "{case}");
            }
        }
    }
}

#[test]
fn a_checkout_shows_its_position_in_git_or_the_same_file() {
    let mut world = released("/p/shop/deploy", DB, &["/p/shop", "/ci/job"]);
    assert!(is_copy(&world.up_in("/ci/job/deploy", "edited", DB)));
    assert!(is_copy(&world.up_in("/export", "edited", DB)));
    assert!(is_copy(&world.up_in("/export", "edited again", DB)));
    world.write("/worktree/.git", "gitdir: /p/shop/.git/worktrees/w\n");
    world.write("/p/shop/.git/worktrees/w/commondir", "../..\n");
    assert!(is_copy(&world.up_in("/worktree/deploy", "a branch", DB)));
    assert_eq!(world.up_in("/ci/job/tests", "production", DB), NAMESAKE);
    assert_eq!(world.up_in("/export/tests", "production", DB), NAMESAKE);
}

#[test]
fn another_repository_is_no_checkout_and_neither_is_the_one_around_a_submodule() {
    let mut world = World::elsewhere();
    world.clone_of("team/shop", "/p/shop");
    world.clone_of("team/deployment", "/p/shop/deploy");
    world.clone_of("team/blog", "/p/blog");
    world.up_in("/p/shop/deploy", "production", DB);
    assert_eq!(world.up_in("/p/shop", "development", DB), NAMESAKE);
    world.clone_of("others/deployment", "/p/others");
    for meaning in [Meaning::Compose, Meaning::Swarm] {
        world.intent.meaning = meaning;
        assert_eq!(world.up_in("/p/blog", "blog", DB), NAMESAKE);
        assert_eq!(world.up_in("/p/others", "others", DB), NAMESAKE);
    }
}

#[test]
fn a_new_release_directory_is_accepted_but_not_a_subdirectory() {
    let mut world = released("/releases/0", DB, &[]);
    assert!(is_copy(&world.up_in("/releases/1", "another image", DB)));
    assert_eq!(world.up_in("/releases/2", "edited", WITH_TESTS), NAMESAKE);
    world.intent.meaning = Meaning::Swarm;
    assert!(is_copy(&world.up(WITH_TESTS)));
    world.remove("/releases");
    world.write("/releases/3/compose.yaml", "edited again");
    assert_eq!(world.up_in("/releases/3/tests", "tests", DB), NAMESAKE);
}

#[test]
fn the_flag_hands_all_paths_to_the_new_directory() {
    let services = "db: {volumes: [./data:/d]}\nbackup: {profiles: [b], volumes: [./dumps:/d]}";
    let backup = "backup: {volumes: [./dumps:/d]}";
    let mut world = released("/p/shop", &format!("{DB}\n{backup}"), &["/p/shop"]);
    world.down();
    assert_eq!(world.up_in("/p/shop/deploy", "moved", services), NAMESAKE);
    assert!(is_copy(&world.adopt(services)));
    assert!(is_copy(&world.up(backup)));
    assert!(
        world
            .up_in("/p/shop", "development", backup)
            .contains("./dumps would get")
    );
}

#[test]
fn a_one_off_task_only_borrows_the_data() {
    let mut world = released("/p/shop", DB, &[]);
    world.intent.one_off = Some("shop_db".to_owned());
    assert_eq!(world.up_in("/p/shop/tests", "tests", DB), NAMESAKE);
    assert!(is_copy(&world.adopt(DB)));
    assert_eq!(world.up(DB), NAMESAKE);
}

#[test]
fn a_directory_that_git_has_moved_needs_no_flag() {
    let mut world = released("/p/shop/deploy", DB, &["/p/shop", "/ci/job"]);
    assert!(is_copy(&world.up_in("/ci/job/production", "production", DB)));
    assert_eq!(world.up_in("/ci/job/deploy", "tests", DB), NAMESAKE);
    assert_eq!(world.up_in("/p/shop/deploy", "tests", DB), NAMESAKE);
}

#[test]
fn two_directories_each_keep_their_own_paths() {
    let metrics = "metrics: {volumes: [./series:/d]}";
    let mut world = released("/p/shop", DB, &[]);
    for _ in 0..2 {
        assert!(is_copy(&world.up_in("/p/shop/monitoring", "monitoring", metrics)));
        assert!(is_copy(&world.up_in("/p/shop", "production", DB)));
    }
    let mut world = released("/p/shop/deploy", OUTSIDE, &["/p/shop"]);
    assert!(is_copy(&world.up_in(
        "/p/shop/ops",
        "ops",
        "backup: {volumes: [../data:/d:ro]}"
    )));
}

#[test]
fn a_path_that_another_directory_has_spelled_differently_does_not_start_again() {
    for clones in [&["/p/shop"][..], &[]] {
        for (first, services, then, later, source) in [
            (
                "/p/shop",
                DB,
                "/p/shop/ops",
                "backup: {volumes: [../data:/d:ro]}",
                "../data",
            ),
            ("/p/shop", DB, "/p/shop/deploy", OUTSIDE, "../data"),
            ("/p/shop/deploy", OUTSIDE, "/p/shop", DB, "./data"),
            (
                "/p/shop/deploy",
                OUTSIDE,
                "/p/shop",
                "backup: {volumes: [./data:/d:ro]}",
                "./data",
            ),
            (
                "/p/shop/deploy",
                DB,
                "/p/shop/ops",
                "backup: {volumes: [../deploy/data:/d:ro]}",
                "../deploy/data",
            ),
            (
                "/p/shop/deploy",
                DB,
                "/p/shop/ops",
                "backup: {volumes: ['/p/shop/deploy/data:/d:ro']}",
                "../deploy/data",
            ),
        ] {
            let mut world = released(first, services, clones);
            assert_eq!(
                world.up_in(then, "other", later),
                missed(source),
                "{first} {then} {clones:?}"
            );
        }
        let mut world = released("/p/shop/docker", OUTSIDE, clones);
        world.remove("/p/shop/docker");
        assert_eq!(world.up_in("/p/shop", "moved", DB), missed("./data"), "{clones:?}");
    }
}

#[test]
fn all_services_leave_a_respelled_copy_together_and_none_returns_to_it() {
    let both = |path: &str| format!("db: {{volumes: [{path}:/d]}}\nweb: {{volumes: [{path}:/d]}}");
    let mut world = released("/p/shop", &both("./data"), &["/p/shop", "/old"]);
    assert_eq!(
        world.up_in("/p/shop/deploy", "moved", &both("../data")),
        missed("../data")
    );
    world.intent.selected = Some(["shop_db".to_owned()].into());
    assert_eq!(
        world.adopt(&both("../data")),
        "service shop_web would stay on the old copy of ../data"
    );
    world.intent.selected = None;
    assert!(is_copy(&world.adopt(&both("../data"))));
    assert!(world.says("../data starts with the files here"));
    assert!(is_copy(&world.up(&both("../data"))));
    assert_eq!(world.up_in("/old", "production", &both("./data")), NAMESAKE);
}

#[test]
fn another_directory_does_not_delete_the_copy() {
    let mut world = released("/p/shop", DB, &[]);
    world.directory = "/p/shop/tests";
    let named = NamedPaths {
        directory: Directory::of(&world.read(DB)),
        paths: vec![Path::new(world.directory).join("data")],
        claims: world.swarm.claims.clone(),
    };
    let CopyOnNode { volume, record, .. } = &world.swarm.copies[0];
    assert!(!named.cover(&world.disk, volume, record.as_ref()));
}

#[test]
fn a_stack_without_claims_is_kept_from_the_tests_below_it() {
    let mut world = released("/p/shop", DB, &[]);
    world.swarm.claims.clear();
    assert_eq!(
        world.up_in("/p/shop/tests", "tests", &format!("{DB}\ntest: {{}}")),
        NAMESAKE
    );
    assert!(is_copy(&world.up_in("/clone", "edited", DB)));
}

#[test]
fn stored_claims_keep_their_form() {
    let stored = r#"[{"marks":{"identities":["12ab"],"files":[{"name":"compose.yaml","digest":"34cd"}],"services":"56ef","git":{"repository":"shop","owner":"team","path":"deploy"},"nesting":"deploy","name":"deploy"},"paths":["./data"],"written":["./data"],"bound":{"./data":"/srv/shop/data"}}]"#;
    let claims: Vec<Claim> = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&claims).unwrap(), stored);
}

/// Returns a swarm whose node has released `./postgres/data`, and a client elsewhere that has a clone in `/ci/job`.
fn released_on_node() -> World {
    let mut world = World::on_node();
    world.clone_of("team/shop", "/p/shop");
    world.clone_of("team/shop", "/ci/job");
    world.put("/p/shop/postgres/data", Found::Directory);
    world.up_in("/p/shop", "the shop", "db: {volumes: [./postgres/data:/d]}");
    world.swarm.client_node = None;
    world
}

#[test]
fn a_path_does_not_get_a_nodes_directory_that_only_ends_alike() {
    let tests = "tests: {volumes: [./data:/d]}";
    let outcome = released_on_node().up_in("/ci/job", "tests", tests);
    assert!(!outcome.contains("postgres"), "{outcome}");

    let mut world = released_on_node();
    assert!(is_copy(&world.up_in(
        "/ci/job/tests",
        "tests",
        "lint: {volumes: [./out:/o]}"
    )));
    assert_eq!(world.up(tests), NAMESAKE);

    let mut world = released_on_node();
    world.swarm.claims.clear();
    assert_eq!(world.up_in("/ci/job/tests", "tests", tests), NAMESAKE);
}

#[test]
fn a_command_claims_no_data_that_it_has_not_checked() {
    let services = "tests: {volumes: [./data:/d]}\nlint: {init: true}";
    let mut world = released_on_node();
    world.intent.selected = Some(["shop_lint".to_owned()].into());
    assert_ne!(world.up_in("/ci/job/tests", "tests", services), NAMESAKE);
    world.intent.selected = None;
    assert_eq!(world.up(services), NAMESAKE);
}

#[test]
fn a_file_that_has_moved_in_an_export_does_not_start_its_service_empty() {
    let mut world = released("/releases/1", DB, &[]);
    let refusal = "../data would take the place of ./data, but would lack what the services have written there";
    assert_eq!(world.up_in("/exports/2/deploy", "moved", OUTSIDE), refusal);
    world.down();
    assert_eq!(world.up("renamed: {volumes: [../data:/other]}"), refusal);
    world.intent.selected = Some(["shop_web".to_owned()].into());
    assert_ne!(world.up(&format!("{OUTSIDE}\nweb: {{init: true}}")), refusal);
    world.intent.selected = None;
    assert_eq!(world.up(OUTSIDE), refusal);
    assert!(is_copy(&world.up_in(
        "/releases/1",
        "edited",
        "db: {volumes: [./new:/d]}"
    )));
}

#[test]
fn a_claim_from_before_a_bind_does_not_confirm_it() {
    let tests = "tests: {volumes: [./data:/d]}";
    let mut world = released("/ci/job/tests", tests, &["/p/shop", "/ci/job"]);
    world.swarm.client_node = Some("a".to_owned());
    world.put("/p/shop/postgres/data", Found::Directory);
    world.up_in("/p/shop", "the shop", "db: {volumes: [./postgres/data:/d]}");
    world.swarm.client_node = None;
    assert_eq!(world.up_in("/ci/job/tests", "production", tests), NAMESAKE);
}

#[test]
fn a_moved_file_that_mounts_its_whole_directory_is_noticed_too() {
    let mut world = released("/releases/1", "app: {volumes: ['.:/app']}", &[]);
    let outcome = world.up_in("/exports/2/deploy", "moved", "app: {volumes: ['..:/app']}");
    assert!(outcome.contains("would lack what"), "{outcome}");
}

#[test]
fn commands_for_other_paths_do_not_end_the_refusal_of_a_moved_file() {
    let services = format!("{OUTSIDE}\nweb: {{init: true}}");
    let mut world = released("/releases/1", &format!("{DB}\nweb: {{init: true}}"), &["/ci/job"]);
    world.intent.selected = Some(["shop_web".to_owned()].into());
    world.up_in("/ci/job/deploy", "moved", &services);
    world.adopt(&services);
    world.intent.selected = None;
    world.intent.one_off = Some("shop_db".to_owned());
    assert!(is_copy(&world.up("db: {volumes: [./scratch:/d]}\nweb: {init: true}")));
    world.intent.one_off = None;
    assert!(world.up(&services).contains("would take the place of ./data"));
}

#[test]
fn a_moved_file_does_not_leave_its_copy_for_an_empty_directory_of_a_node() {
    for clones in [&["/p/shop", "/srv/shop"][..], &[]] {
        let mut world = released("/p/shop", DB, clones);
        world.swarm.client_node = Some("a".to_owned());
        let outcome = world.up_in("/srv/shop/deploy", "moved", OUTSIDE);
        assert!(outcome.contains("would lack what"), "{outcome}");
    }
}

#[test]
fn a_moved_export_does_not_leave_a_nodes_directory_for_an_empty_copy() {
    let mut world = World::on_node();
    world.up_in("/p/shop", "production", DB);
    world.swarm.client_node = None;
    let outcome = world.up_in("/exports/2", "moved", "db: {volumes: [./app/data:/d]}");
    assert!(outcome.contains("would take the place of ./data"), "{outcome}");
}

#[test]
fn a_neighbour_with_the_same_services_is_another_directory() {
    for meaning in [Meaning::Compose, Meaning::Swarm] {
        let mut world = released("/export/deploy", DB, &["/ci/job"]);
        world.intent.meaning = meaning;
        world.write("/ci/job/deploy/compose.yaml", "production");
        assert_eq!(world.up_in("/ci/job/tests", "tests", DB), NAMESAKE);
        assert_eq!(world.up_in("/export/staging", "another port", DB), NAMESAKE);
        assert!(is_copy(&world.up_in("/another/export/k8s", "another image", DB)));
        assert_eq!(world.up_in("/another/export/tests", "tests", DB), NAMESAKE);
    }
}

#[test]
fn shoal_up_adds_a_service_to_a_stack_without_claims_only_from_the_same_place_in_git() {
    for (directory, expected) in [("/ci/job/tests", NAMESAKE), ("/ci/job", "/p/shop/data;")] {
        let mut world = World::on_node();
        world.clone_of("team/shop", "/ci/job");
        world.up(DB);
        world.swarm.claims.clear();
        world.swarm.client_node = None;
        assert_eq!(world.up_in("/ci/job/tests", "the same services", DB), NAMESAKE);
        world.intent.meaning = Meaning::Swarm;
        assert_eq!(world.up_in(directory, "edited", WITH_TESTS).trim(), expected);
    }
}
