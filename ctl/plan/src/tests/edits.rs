//! What an edit does to the swarm's copy.

mod unfetched;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{FileEdit, FileKind, FileState, Timestamp};
use shoal_syntax::project_files::SENT_RECORD_PATH;

use crate::edits::{Comparison, LocalFile, LocalFiles, RemoteFiles, infer_record};
use crate::limits::FETCHING_CHECKOUTS_MAX;
use crate::*;

/// Contents by name, in the mounted directory `./data`.
type Files = BTreeMap<String, String>;

/// Reads a list such as `a=1 b=2`.
fn files(text: &str) -> Files {
    text.split(' ')
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, content)| (name.into(), content.into()))
        .collect()
}

fn states(files: &Files) -> RemoteFiles {
    let file = |content: &String| FileState {
        content: content.clone(),
        size: content.len() as u64,
        mode: 0o644,
        ..FileState::default()
    };
    let mut states: RemoteFiles = files
        .iter()
        .map(|(name, it)| (format!("files/data/{name}"), file(it)))
        .collect();
    states.insert(
        "files/data".to_owned(),
        FileState {
            kind: FileKind::Directory,
            mode: 0o755,
            ..FileState::default()
        },
    );
    states
}

fn local(files: &Files) -> LocalFiles {
    states(files)
        .into_iter()
        .map(|(path, state)| {
            (
                path,
                LocalFile {
                    state,
                    ..LocalFile::default()
                },
            )
        })
        .collect()
}

fn stamped(text: &str, stamp: &str) -> LocalFiles {
    let mut checkout = local(&files(text));
    for file in checkout.values_mut() {
        stamp.clone_into(&mut file.stamp);
    }
    checkout
}

/// The swarm's copy of `./data`.
struct Copy {
    directory: Directory,
    update: CopyUpdate,
    record: SentRecord,
    files: Files,
}

impl Copy {
    fn filled_with(text: &str) -> Self {
        let directory = Directory {
            stack: "shop".into(),
            path: "/p/shop".into(),
        };
        let update = CopyUpdate {
            volume: CopyVolume::new(&directory, &directory.path),
            paths: BTreeMap::from([("/p/shop/data".into(), MountedPath::default())]),
            edit_only_paths: BTreeSet::new(),
            borrowed_paths: BTreeSet::new(),
            left_out: Vec::new(),
            mount_points: BTreeSet::new(),
            meaning: Meaning::Compose,
            needs_fill: false,
            checkout: "first".to_owned(),
            first_mounted_at: None,
            recovered_at: None,
        };
        let mut copy = Self {
            directory,
            update,
            record: SentRecord::default(),
            files: Files::new(),
        };
        copy.up(&files(text)).unwrap();
        copy
    }

    fn compare<'a>(&'a self, local: &'a LocalFiles) -> Comparison<'a> {
        Comparison {
            directory: &self.directory,
            update: &self.update,
            record: &self.record,
            local,
        }
    }

    fn apply(&mut self, edits: Vec<FileEdit>) {
        let before = states(&self.files);
        for FileEdit { path, old, new, .. } in edits {
            let Some(name) = path.strip_prefix("files/data/") else {
                continue;
            };
            assert_eq!(old.as_ref(), before.get(&path));
            self.files.remove(name);
            self.files.extend(new.map(|new| (name.to_owned(), new.content)));
        }
    }

    fn up(&mut self, checkout: &Files) -> Result<(), Refusal> {
        self.send(&local(checkout))
    }

    fn send(&mut self, local: &LocalFiles) -> Result<(), Refusal> {
        let comparison = self.compare(local);
        let examined = comparison.paths_to_examine();
        let mut remote = states(&self.files);
        if !comparison.needs_whole_copy() {
            remote.retain(|path, _| examined.contains(path));
        }
        let outcome = comparison.send(&remote)?;
        self.apply(outcome.edits);
        self.record = outcome.record;
        Ok(())
    }

    fn use_checkout(&mut self, name: &str) {
        self.update.checkout = name.to_owned();
    }

    fn replace(&mut self, checkout: &Files) {
        let outcome = self.compare(&local(checkout)).replace(&states(&self.files));
        self.apply(outcome.edits);
        self.record = outcome.record;
    }

    fn fetch(&mut self, checkout: &mut Files) {
        let before = local(checkout);
        let remote = states(&self.files);
        let fetch = self.compare(&before).fetch(&remote);
        for path in fetch.taken.iter().chain(&fetch.deleted) {
            let name = path.trim_start_matches("files/data/");
            checkout.remove(name);
            checkout.extend(self.files.get(name).map(|content| (name.to_owned(), content.clone())));
        }
        self.record = self.compare(&before).after_fetch(&remote, &local(checkout));
    }
}

#[test]
fn an_edit_is_applied_unless_a_service_has_changed_the_same_file() {
    let conflict = "./data/a changed both here and in the swarm, so nothing was sent";
    for (by_service, by_user, expected) in [
        ("a=1 b=1", "a=2 c=1", Ok("a=2 c=1")),
        ("a=9 s=9", "a=1 b=1 c=1", Ok("a=9 c=1 s=9")),
        ("a=2", "a=2", Ok("a=2")),
        ("a=9 b=1", "a=2 b=2", Err(conflict)),
        ("a=9 b=1", "b=1", Err(conflict)),
        ("b=1", "a=2 b=1", Err(conflict)),
        (
            "a=1 b=1 c=9",
            "a=1 b=1 c=1",
            Err("./data/c changed both here and in the swarm, so nothing was sent"),
        ),
    ] {
        let mut copy = Copy::filled_with("a=1 b=1");
        copy.files = files(by_service);
        let outcome = copy
            .up(&files(by_user))
            .map(|()| copy.files.clone())
            .map_err(|refusal| refusal.problem);
        assert_eq!(
            outcome,
            expected.map(files).map_err(str::to_owned),
            "{by_service} and {by_user}"
        );
    }
}

#[test]
fn a_fetched_file_outlives_its_deletion_in_the_checkout_with_a_warning() {
    let mut copy = Copy::filled_with("a=1");
    copy.files = files("a=1 rows=9");
    copy.fetch(&mut files("a=1"));
    let tidied = files("a=1");
    let outcome = copy.compare(&local(&tidied)).send(&states(&copy.files)).unwrap();
    assert_eq!(outcome.edits, []);
    assert_eq!(outcome.kept, ["files/data/rows"]);

    copy.replace(&tidied);
    assert_eq!(copy.files, tidied);
    assert!(
        copy.compare(&local(&tidied))
            .send(&states(&copy.files))
            .unwrap()
            .kept
            .is_empty()
    );
}

#[test]
fn a_file_is_deleted_only_by_a_checkout_that_had_it() {
    let mut copy = Copy::filled_with("ignored=1 tracked=1");
    copy.send(&LocalFiles::new()).unwrap();
    assert_eq!(copy.files, files("ignored=1 tracked=1"));
    copy.update.checkout = "second".to_owned();
    copy.up(&files("tracked=1")).unwrap();
    copy.up(&files("")).unwrap();
    assert_eq!(copy.files, files("ignored=1"));
}

#[test]
fn only_a_replacement_empties_a_writable_directory() {
    let mut copy = Copy::filled_with(".keep=1 db=rows old=1");
    copy.record.paths.values_mut().for_each(|path| path.is_written = true);
    copy.up(&files(".keep=1 db=rows")).unwrap();
    let mut checkout = files(".keep=1");
    let refusal = copy.up(&checkout).unwrap_err();
    assert!(refusal.problem.starts_with("./data has been emptied here"));
    copy.fetch(&mut checkout);
    assert_eq!(checkout, files(".keep=1 db=rows"));
    copy.replace(&files(""));
    assert_eq!(copy.files, files(""));
}

/// Returns a copy that services write to, and that has just been restored.
fn restored(text: &str) -> Copy {
    let mut copy = Copy::filled_with(text);
    copy.record.paths.values_mut().for_each(|path| path.is_written = true);
    copy.update.recovered_at = Some(Timestamp::default());
    copy
}

/// `seconds` is the files' time, relative to the restore.
fn modified_at(checkout: &str, seconds: i64) -> LocalFiles {
    let mut local = local(&files(checkout));
    local
        .values_mut()
        .for_each(|file| file.state.modified = Timestamp::default().0.unix_timestamp() + seconds);
    local
}

#[test]
fn changes_from_before_a_restore_are_conflicts_until_a_fetch_sets_them_aside() {
    let mut copy = restored("table=1 photo=1");
    for seconds in [-1, 1] {
        let problem = copy.send(&modified_at("table=2 wal=2", seconds)).unwrap_err().problem;
        assert!(
            problem.ends_with("which now differs in ./data/photo, ./data/table, ./data/wal"),
            "{problem}"
        );
    }
    let mut checkout = files("table=2 wal=2");
    let fetch = copy.compare(&local(&checkout)).fetch(&states(&copy.files));
    assert_eq!(fetch.set_aside, ["files/data/table", "files/data/wal"]);
    copy.fetch(&mut checkout);
    assert_eq!(checkout, copy.files);

    copy.send(&modified_at("table=3", -1)).unwrap();
    assert_eq!(copy.files, files("table=3"));
}

#[test]
fn after_a_restore_each_checkout_is_reconciled_with_each_path() {
    let mut copy = restored("conf=1 photo=1");
    copy.update.paths = BTreeMap::from([("/p/shop/data/conf".into(), MountedPath::default())]);
    copy.up(&files("conf=1")).unwrap();
    copy.update.paths = BTreeMap::from([("/p/shop/data".into(), MountedPath::default())]);
    copy.up(&files("conf=1")).unwrap_err();

    copy.use_checkout("copied");
    copy.send(&modified_at("conf=1 photo=1 wal=2", -1)).unwrap_err();
    copy.use_checkout("cloned");
    copy.send(&modified_at("conf=2 photo=1", 1)).unwrap();
    assert_eq!(copy.files, files("conf=2 photo=1"));
}

#[test]
fn after_a_restore_a_file_of_a_service_shows_that_an_unknown_checkout_has_fetched() {
    let mut copy = restored("conf=1");
    copy.files.extend(files("table=1"));
    copy.use_checkout("copied");
    let problem = copy.send(&modified_at("conf=1 table=1 wal=2", 1)).unwrap_err().problem;
    assert!(problem.ends_with("which now differs in ./data/wal"), "{problem}");
    copy.use_checkout("cloned");
    copy.send(&modified_at("conf=1 added=2", 1)).unwrap();
}

#[test]
fn a_command_that_releases_no_user_of_a_file_does_not_undo_another_checkouts_version() {
    let mut copy = Copy::filled_with("a=1");
    copy.use_checkout("second");
    copy.up(&files("a=2")).unwrap();
    copy.use_checkout("first");
    copy.update.edit_only_paths.insert("/p/shop/data".into());
    copy.up(&files("a=1")).unwrap_err();
    copy.update.edit_only_paths.clear();
    copy.up(&files("a=1")).unwrap();
}

#[test]
fn a_file_that_another_checkout_has_replaced_is_named_if_it_differs() {
    let mut copy = Copy::filled_with("a=1");
    copy.replace(&files("a=2"));
    copy.use_checkout("second");
    for (checkout, count) in [("a=1", 1), ("a=2", 0)] {
        let outcome = copy
            .compare(&local(&files(checkout)))
            .send(&states(&copy.files))
            .unwrap();
        assert_eq!((outcome.edits.len(), outcome.overridden.len()), (0, count));
    }
    copy.update.paths = BTreeMap::from([("/p/shop/data/a".into(), MountedPath::default())]);
    copy.replace(&files("a=3"));
    for (checkout, text, count) in [("first", "a=2", 1), ("fresh", "a=2", 1), ("second", "a=3", 0)] {
        copy.use_checkout(checkout);
        let outcome = copy.compare(&local(&files(text))).send(&states(&copy.files)).unwrap();
        assert_eq!(
            (outcome.edits.len(), outcome.overridden.len()),
            (0, count),
            "{checkout}"
        );
    }
}

#[test]
fn a_fetch_resolves_a_conflict_and_keeps_the_other_edits() {
    let mut copy = Copy::filled_with("a=1 b=1 c=1");
    copy.files = files("a=9 b=1 s=9");
    let mut checkout = files("a=2 b=2 c=1 new=1");
    copy.fetch(&mut checkout);
    assert_eq!(checkout, files("a=9 b=2 new=1 s=9"));
    copy.up(&files("a=3 b=2 new=1")).unwrap_err();
    copy.up(&files("a=3 b=2 new=1 s=9")).unwrap();
    assert_eq!(copy.files, files("a=3 b=2 new=1 s=9"));
}

#[test]
fn a_fetch_does_not_turn_another_checkouts_seed_into_an_edit() {
    let mut copy = Copy::filled_with("db=seed");
    copy.files = files("db=rows");
    copy.fetch(&mut files("db=seed"));
    copy.update.checkout = "second".to_owned();
    copy.up(&files("db=seed")).unwrap();
    copy.up(&files("db=other")).unwrap_err();
    assert_eq!(copy.files, files("db=rows"));
}

#[test]
fn another_checkouts_seed_does_not_overwrite_repaired_or_restored_data() {
    let mut copy = Copy::filled_with("db=seed");
    copy.files = files("db=rows");
    copy.fetch(&mut files("db=seed"));
    copy.up(&files("db=repaired")).unwrap();
    copy.use_checkout("second");
    copy.up(&files("db=seed")).unwrap();
    assert_eq!(copy.files, files("db=repaired"));
    copy.replace(&files("db=restored"));
    copy.use_checkout("third");
    copy.up(&files("db=seed")).unwrap();
    assert_eq!(copy.files, files("db=restored"));
}

#[test]
fn a_seed_that_version_control_has_put_back_is_a_conflict() {
    let mut copy = Copy::filled_with("db=seed");
    copy.files = files("db=rows");
    copy.fetch(&mut files("db=seed"));
    copy.up(&files("db=seed")).unwrap_err();
    copy.replace(&files("db=seed"));
    copy.up(&files("db=seed")).unwrap();
    assert_eq!(copy.files, files("db=seed"));
}

#[test]
fn what_a_service_has_deleted_is_not_sent_again() {
    let mut copy = Copy::filled_with("install=1");
    copy.files = files("install=1 wal1=1");
    let mut first = files("install=1");
    copy.fetch(&mut first);
    copy.files = files("wal2=2");
    for other in 0..FETCHING_CHECKOUTS_MAX {
        copy.use_checkout("first");
        copy.up(&first).unwrap();
        copy.use_checkout(&other.to_string());
        copy.fetch(&mut files("install=1"));
    }
    copy.use_checkout("first");
    assert!(copy.up(&first).unwrap_err().problem.contains("no longer knows"));
    assert_eq!(copy.files, files("wal2=2"));
}

#[test]
fn a_restored_file_gets_the_owner_that_it_had_when_it_was_fetched() {
    let mut copy = Copy::filled_with("");
    let mut remote = states(&files("db=rows"));
    remote.get_mut("files/data/db").unwrap().uid = 999;
    let fetched = local(&files("db=rows"));
    copy.record = copy.compare(&local(&files(""))).after_fetch(&remote, &fetched);
    let edits = copy.compare(&fetched).replace(&states(&files(""))).edits;
    assert_eq!(edits[0].new.as_ref().unwrap().uid, 999);

    let mut renamed = Copy::filled_with("db=rows");
    renamed.record.keep_fetched(&copy.record, "old", "first");
    assert_eq!(renamed.record.fetched_state("files/data/db", "first").unwrap().uid, 999);
}

#[test]
fn a_replacement_makes_the_copy_equal_to_the_checkout() {
    let mut copy = Copy::filled_with("a=1");
    copy.files = files("a=9 s=9");
    let checkout = files("a=2 b=1");
    copy.replace(&checkout);
    assert_eq!(copy.files, checkout);
    assert!(copy.compare(&local(&checkout)).edited_paths().is_empty());
}

#[test]
fn deleting_a_file_that_another_checkout_has_brought_causes_a_warning() {
    let mut copy = Copy::filled_with("a=1");
    copy.use_checkout("second");
    copy.replace(&files("a=1 site=1"));
    copy.use_checkout("first");
    let kept = |copy: &Copy| {
        copy.compare(&local(&files("a=1")))
            .send(&states(&copy.files))
            .unwrap()
            .kept
    };
    assert!(kept(&copy).is_empty());
    copy.up(&files("a=1 site=1")).unwrap();
    assert_eq!(kept(&copy), ["files/data/site"]);
    copy.use_checkout("pipeline");
    copy.up(&files("a=1 site=1")).unwrap();
    copy.use_checkout("next pipeline");
    assert_eq!(kept(&copy), ["files/data/site"]);
    copy.replace(&files("a=1"));
    assert!(kept(&copy).is_empty());
}

#[test]
fn a_changed_mode_is_sent_although_the_copy_has_another_umask() {
    let with_mode = |mode| {
        let mut local = local(&files("a=1"));
        local.get_mut("files/data/a").unwrap().state.mode = mode;
        local
    };
    let mut copy = Copy::filled_with("a=1");
    copy.use_checkout("second");
    copy.send(&with_mode(0o664)).unwrap();
    for (local, expected) in [(0o775, 0o755), (0o600, 0o600)] {
        let edits = copy
            .compare(&with_mode(local))
            .send(&states(&copy.files))
            .unwrap()
            .edits;
        assert_eq!(edits[0].new.as_ref().unwrap().mode, expected);
    }
    let widened = copy.compare(&with_mode(0o664)).replace(&states(&copy.files));
    assert_eq!(widened.edits, []);
    copy.update.paths = BTreeMap::from([("/p/shop/data/a".into(), MountedPath::default())]);
    let edits = copy.compare(&with_mode(0o664)).replace(&states(&copy.files)).edits;
    assert_eq!(edits[0].new.as_ref().unwrap().mode, 0o664);
}

#[test]
fn an_edit_keeps_the_owner_and_the_mode_that_a_service_has_set() {
    let mut copy = Copy::filled_with("a=1");
    copy.update
        .paths
        .insert("/p/shop/data/a".into(), MountedPath::default());
    let mut remote = states(&copy.files);
    let changed = remote.get_mut("files/data/a").unwrap();
    changed.uid = 999;
    changed.mode = 0o600;
    let edits = copy.compare(&local(&files("a=2"))).send(&remote).unwrap().edits;
    let [
        FileEdit {
            new: Some(new),
            in_place: true,
            ..
        },
    ] = &edits[..]
    else {
        panic!("{edits:?}")
    };
    assert_eq!((new.content.as_str(), new.uid, new.mode), ("2", 999, 0o600));
}

#[test]
fn without_a_record_only_a_local_file_from_before_the_fill_is_known_to_be_unchanged() {
    let filled_at: Timestamp = serde_json::from_str("\"1970-01-01T00:01:00Z\"").unwrap();
    for in_copy in ["a=remote", ""] {
        for (changed_here, is_conflict) in [(10, false), (90, true)] {
            let mut copy = Copy::filled_with(in_copy);
            let mut local = local(&files("a=local"));
            local
                .values_mut()
                .for_each(|file| file.changed_at = changed_here * 1_000_000_000);
            copy.record = infer_record(&copy.update, &local, &states(&copy.files), filled_at);
            assert_eq!(copy.send(&local).is_err(), is_conflict);
            assert_eq!(copy.files, files(in_copy));
        }
    }
}

/// Two checkouts edit, send and fetch at random, while a service writes values of its own.
#[test]
fn what_a_service_has_written_is_lost_only_to_an_edit_of_its_fetched_value() {
    for seed in 1..300_u64 {
        let mut state = seed;
        let mut draw = |count: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % count
        };
        let mut copy = Copy::filled_with("f0=seed f1=seed");
        let mut checkouts = [copy.files.clone(), copy.files.clone()];
        let mut fetched = [Vec::new(), Vec::new()];
        // The service's writes that no user has replaced. A user may also send an old value of the service again.
        let mut by_service = Files::new();
        for step in 0..40 {
            let user = draw(2) as usize;
            let name = format!("f{}", draw(3));
            copy.update.checkout = user.to_string();
            match draw(6) {
                0 => {
                    copy.files.insert(name.clone(), format!("service {step}"));
                    by_service.insert(name, format!("service {step}"));
                }
                1 => drop(checkouts[user].insert(name, format!("user {step}"))),
                2 => drop(checkouts[user].remove(&name)),
                3 => {
                    copy.fetch(&mut checkouts[user]);
                    fetched[user].extend(checkouts[user].values().cloned());
                }
                _ => {
                    let _conflict = copy.up(&checkouts[user]);
                    for (name, written) in &by_service {
                        let is_edited = fetched[user].contains(written) && checkouts[user].contains_key(name);
                        assert!(
                            copy.files.get(name) == Some(written) || is_edited,
                            "seed {seed}, step {step}"
                        );
                    }
                    by_service.retain(|name, written| copy.files.get(name) == Some(written));
                }
            }
        }
    }
}

#[test]
fn the_record_keeps_its_stored_form() {
    let stored = r#"{"paths":{"files/data":{"is_written":true,"origins":["12ab/data"]}},"files":{"files/data/a":{"sent":{"state":{"Kind":"file","Content":"00ff","Size":2,"Mode":420,"UID":1000,"GID":100,"Modified":7},"checkout":"12ab","stamp":"1-2-3-4"},"own":{"34cd":{"state":{"Kind":"symlink","Content":"b","Mode":511,"Modified":8},"checkout":"34cd"},"56ef":null}}},"fetchers":["34cd","56ef"]}"#;
    let record: SentRecord = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    assert_eq!(SENT_RECORD_PATH, ".shoal-sent.json");
}

#[test]
fn fetching_a_directory_sets_conflicting_edits_aside() {
    let mut copy = Copy::filled_with("changed=1 deleted=1 unedited=1");
    copy.files = files("changed=theirs unedited=theirs");
    let checkout = local(&files("changed=ours deleted=ours unedited=1"));
    let fetch = copy.compare(&checkout).fetch(&states(&copy.files));
    assert_eq!(fetch.set_aside, ["files/data/changed", "files/data/deleted"]);
}

#[test]
fn putting_the_last_fetch_back_is_a_conflict() {
    let stamped = |stamp: &str| {
        let mut checkout = local(&files("db=good"));
        stamp.clone_into(&mut checkout.get_mut("files/data/db").unwrap().stamp);
        checkout
    };
    let mut copy = Copy::filled_with("");
    copy.files = files("db=good");
    copy.record = copy
        .compare(&local(&files("")))
        .after_fetch(&states(&copy.files), &stamped("fetched"));
    copy.send(&stamped("touched")).unwrap();
    copy.files = files("db=broken");
    copy.send(&stamped("touched")).unwrap();
    let refusal = copy.send(&stamped("put back")).unwrap_err();
    assert!(refusal.problem.contains("may have been restored here"));
}

#[test]
fn a_backup_is_not_mixed_with_files_that_a_service_has_added() {
    for (named, fetched, now, is_refused) in [
        ("/p/shop/data", "db=2", "db=2", true),
        ("/p/shop/data", "db=2", "db=1", true),
        ("/p/shop/data", "segment2=2", "segment1=1", true),
        ("/p/shop/data", "db=2 index=2", "db=1 index=1", true),
        ("/p/shop/data/conf", "conf=2", "conf=edited", false),
    ] {
        let mut copy = Copy::filled_with("");
        copy.files = files(fetched);
        let mounted = copy.update.paths.clone();
        copy.update.paths = BTreeMap::from([(named.into(), MountedPath::default())]);
        copy.record = copy
            .compare(&local(&files("")))
            .after_fetch(&states(&copy.files), &stamped(fetched, "fetched"));
        copy.update.paths = mounted;
        copy.files.extend(files("wal=3"));
        assert_eq!(copy.send(&stamped(now, "written")).is_err(), is_refused, "{now}");
    }
}

#[test]
fn a_fetched_file_is_not_deleted_from_the_copy_of_a_renamed_project() {
    let mut old = Copy::filled_with("conf=1 db=seed");
    old.files = files("conf=1 db=rows");
    old.fetch(&mut files("conf=1 db=seed"));
    let mut renamed = Copy::filled_with("conf=1 db=rows");
    renamed.record.keep_fetched(&old.record, "old", "first");
    renamed.record.keep_fetched(&old.record, "older", "first");
    assert!(renamed.compare(&local(&renamed.files)).edited_paths().is_empty());
    renamed.fetch(&mut files("conf=1 db=rows"));
    renamed.replace(&files("conf=1 db=rows"));
    renamed.up(&files("conf=1 db=seed")).unwrap_err();
    renamed.up(&files("")).unwrap();
    assert_eq!(renamed.files, files("db=rows"));
}

#[test]
fn a_fetched_file_is_not_deleted_from_a_renamed_directory() {
    let mut copy = Copy::filled_with("");
    copy.files = files("db=rows");
    copy.fetch(&mut files(""));
    // The record is made to describe `./old`, which the user has since renamed to `./data`.
    let earlier = serde_json::to_string(&copy.record)
        .unwrap()
        .replace("files/data", "files/old");
    copy.record = serde_json::from_str(&earlier).unwrap();
    copy.files.clear();
    copy.up(&files("db=rows")).unwrap();
    copy.up(&files("")).unwrap();
    assert_eq!(copy.files, files("db=rows"));
}

#[test]
fn a_restored_file_belongs_to_the_service() {
    let copy = Copy::filled_with("");
    let mut remote = states(&files("db=2"));
    remote.get_mut("files/data/db").unwrap().uid = 999;
    let outcome = copy.compare(&local(&files("db=1 wal=1"))).replace(&remote);
    let owners: Vec<u32> = outcome
        .edits
        .iter()
        .map(|edit| edit.new.as_ref().unwrap().uid)
        .collect();
    assert_eq!(owners, [999, 999]);
}

#[test]
fn replacing_a_directory_deletes_no_path_that_is_mounted_inside_it() {
    let mut copy = Copy::filled_with("a=1");
    let remote = states(&files("a=1 db=rows"));
    let checkout = local(&files("a=1"));
    copy.compare(&checkout).check_replacement(&remote).unwrap();
    copy.record
        .paths
        .insert("files/data/db".to_owned(), MountedPath::default());
    let refusal = copy.compare(&checkout).check_replacement(&remote).unwrap_err();
    assert!(refusal.problem.starts_with("this checkout lacks ./data/db"));
}

#[test]
fn a_deleted_directory_keeps_the_files_of_a_service_with_a_warning() {
    let mut copy = Copy::filled_with("conf=1");
    let mut with_uploads = local(&files("conf=1 uploads="));
    with_uploads.get_mut("files/data/uploads").unwrap().state.kind = FileKind::Directory;
    copy.send(&with_uploads).unwrap();
    let mut remote = states(&files("conf=1 uploads= uploads/photo=9"));
    remote.get_mut("files/data/uploads").unwrap().kind = FileKind::Directory;
    let checkout = local(&files("conf=1"));
    assert!(copy.compare(&checkout).needs_whole_copy());
    let outcome = copy.compare(&checkout).send(&remote).unwrap();
    assert_eq!(outcome.edits, []);
    assert_eq!(outcome.kept, ["files/data/uploads/photo"]);

    for checkout in ["conf=1", "conf=1 uploads=link"] {
        let fetch = copy.compare(&local(&files(checkout))).fetch(&remote);
        assert_eq!(fetch.taken, ["files/data/uploads", "files/data/uploads/photo"]);
    }
}

#[test]
fn the_files_of_an_interrupted_fetch_are_not_sent_back() {
    let mut copy = Copy::filled_with("");
    let remote = states(&files("first=1 second=2"));
    let empty = local(&files(""));
    let comparison = copy.compare(&empty);
    copy.record = comparison.before_fetch(&remote, &comparison.fetch(&remote));
    copy.files = files("second=2");
    copy.up(&files("first=1")).unwrap();
    assert_eq!(copy.files, files("second=2"));
}

#[test]
fn a_fetch_from_an_old_volume_sets_aside_what_may_never_have_been_sent() {
    let mut copy = Copy::filled_with("");
    let [old_volume, ..] = CopyVolume::named_after(&copy.directory, &copy.directory.path);
    copy.update.volume = old_volume;
    let checkout = local(&files("moved=1 swapped=2"));
    let remote = states(&files("swapped=1"));
    let filled_at = serde_json::from_str("\"1970-01-01T00:01:00Z\"").unwrap();
    copy.record = infer_record(&copy.update, &checkout, &remote, filled_at);
    let fetch = copy.compare(&checkout).fetch(&remote);
    assert_eq!(fetch.set_aside, ["files/data/moved", "files/data/swapped"]);
    assert!(copy.record.belongs_to(&copy.update.volume.name));
    assert!(!copy.record.belongs_to("shop_files-backups"));
}

#[test]
fn a_fetch_sets_a_refused_backup_aside() {
    let mut copy = Copy::filled_with("conf=1");
    copy.files = files("conf=1 db=2 index=2");
    let fetched = stamped("conf=1 db=2 index=2", "fetched");
    copy.record = copy.compare(&fetched).after_fetch(&states(&copy.files), &fetched);
    copy.files.extend(files("wal3=3"));
    let backup = stamped("conf=edited db=1 index=2 wal1=1", "restored");
    copy.send(&backup).unwrap_err();
    let fetch = copy.compare(&backup).fetch(&states(&copy.files));
    assert_eq!(fetch.set_aside, ["files/data/db", "files/data/wal1"]);
    assert_eq!(fetch.taken, ["files/data/db", "files/data/wal3"]);
    assert_eq!(fetch.unsent, ["files/data/conf"]);

    // What a service adds to a nested mount is not part of the outer directory's data.
    copy.files = files("conf=1 db=2 index=2 logs/today=3");
    copy.record
        .paths
        .insert("files/data/logs".to_owned(), MountedPath::default());
    copy.send(&backup).unwrap();
}

#[test]
fn a_directory_is_emptied_if_only_placeholders_remain() {
    for (before, after, is_refused) in [
        ("db/.gitkeep= db/table=1", "db/.gitkeep=", true),
        (".gitkeep= .storage=1", ".gitkeep=", true),
        (".lock=1 table=1", ".lock=1", true),
        (".config/a=1 .config/b=1", ".config/a=1", false),
    ] {
        let mut copy = Copy::filled_with(before);
        copy.record.paths.values_mut().for_each(|path| path.is_written = true);
        assert_eq!(copy.up(&files(after)).is_err(), is_refused, "{before}");
    }
}

#[test]
fn a_checkout_can_edit_its_files_after_a_one_off_task_of_another() {
    let mut copy = Copy::filled_with("a=1 b=1");
    copy.use_checkout("second");
    copy.update.borrowed_paths.insert("/p/shop/data".into());
    copy.up(&files("a=1 b=1")).unwrap();
    copy.use_checkout("first");
    copy.update.borrowed_paths.clear();
    copy.update.edit_only_paths.insert("/p/shop/data".into());
    copy.up(&files("a=2")).unwrap();
    assert_eq!(copy.files, files("a=2"));
}

#[test]
fn a_new_mount_gets_the_owners_of_fetched_files_only_if_it_has_their_data() {
    let mut copy = Copy::filled_with("");
    let mut remote = states(&files("db=rows lock="));
    remote.values_mut().for_each(|file| file.uid = 999);
    let fetched = local(&files("db=rows lock="));
    let record = copy.compare(&fetched).after_fetch(&remote, &fetched);
    let renamed = serde_json::to_string(&record)
        .unwrap()
        .replace("files/data", "files/old");
    copy.record = serde_json::from_str(&renamed).unwrap();
    for (checkout, owner) in [("db=rows lock=", 999), ("db=unrelated lock=", 0)] {
        let outcome = copy
            .compare(&local(&files(checkout)))
            .send(&RemoteFiles::new())
            .unwrap();
        let lock = outcome.edits.last().unwrap();
        assert_eq!(lock.new.as_ref().unwrap().uid, owner, "{checkout}");
    }
}

#[test]
fn a_sent_file_that_is_written_again_conflicts_with_a_change_by_a_service() {
    for by_service in ["", "job=done"] {
        let mut copy = Copy::filled_with("");
        copy.send(&stamped("job=new", "first")).unwrap();
        copy.files = files(by_service);
        copy.send(&stamped("job=new", "first")).unwrap();

        copy.send(&stamped("job=new", "after chown")).unwrap();

        let mut again = stamped("job=new", "second");
        again.get_mut("files/data/job").unwrap().state.modified += 1;
        let remote = states(&copy.files);
        assert!(
            copy.send(&again)
                .unwrap_err()
                .problem
                .starts_with("./data/job changed both")
        );
        assert_eq!(copy.compare(&again).fetch(&remote).set_aside, ["files/data/job"]);
        copy.update.meaning = Meaning::Swarm;
        assert_eq!(
            copy.compare(&again).send(&remote).unwrap().overridden,
            ["files/data/job"]
        );
    }
}

#[test]
fn only_an_edit_in_a_written_mount_may_be_an_unpacked_backup() {
    for (checkout, is_written, expected) in [("a=1 b=1", true, 1), ("a=2", true, 1), ("a=1 b=1", false, 0)] {
        let mut copy = Copy::filled_with("a=1");
        copy.record
            .paths
            .values_mut()
            .for_each(|path| path.is_written = is_written);
        let local = local(&files(checkout));
        let comparison = copy.compare(&local);
        let edits = comparison.send(&states(&copy.files)).unwrap().edits;
        assert_eq!(comparison.edited_data_directories(&edits).len(), expected, "{checkout}");
    }
}

#[test]
fn a_file_that_is_written_again_unchanged_may_be_an_unpacked_backup() {
    let mut copy = Copy::filled_with("a=1");
    for path in copy.record.paths.values_mut() {
        path.is_written = true;
    }
    for sent in copy.record.files.values_mut().filter_map(|file| file.sent.as_mut()) {
        sent.stamp = "first".to_owned();
    }
    for (stamp, expected) in [("first", 0), ("second", 1)] {
        let mut local = local(&files("a=1"));
        for file in local.values_mut() {
            file.stamp = stamp.to_owned();
        }
        assert_eq!(copy.compare(&local).touched_data_mounts(&[]).len(), expected);
    }
}

#[test]
fn a_replacement_keeps_the_mount_points_of_nested_mounts() {
    let mut copy = Copy::filled_with("a=1");
    copy.files = files("a=1 b=1 nested=");
    copy.update.mount_points.insert("/p/shop/data/nested".into());
    copy.replace(&files("a=1"));
    assert_eq!(copy.files, files("a=1 nested="));
}

#[test]
fn a_file_that_was_fetched_from_another_layout_is_not_deleted_after_a_rename() {
    let mut old = Copy::filled_with("conf=1");
    old.files = files("conf=1 db=rows");
    old.fetch(&mut files("conf=1"));
    old.directory.stack = "old".to_owned();
    let [of_file, _, _] = CopyVolume::named_after(&old.directory, "/p/shop/data/db".as_ref());
    let [_, of_directory, own] = CopyVolume::named_after(&old.directory, "/p/shop/data".as_ref());
    for (volume, key) in [(of_file, "files"), (of_directory, "db"), (own, "files/db")] {
        let mut renamed = Copy::filled_with("conf=1 db=rows");
        let mut update = renamed.update.clone();
        update.paths.insert(volume.root, MountedPath::default());
        let other = OtherCopy {
            stack: "old".to_owned(),
            volume: volume.name,
            record: SentRecord {
                files: BTreeMap::from([(key.to_owned(), old.record.files["files/data/db"].clone())]),
                ..SentRecord::default()
            },
        };
        let earlier = other.record_for(&renamed.directory, &update);
        renamed.record.keep_fetched(&earlier, "old", "first");
        renamed.up(&files("conf=1")).unwrap();
        assert_eq!(renamed.files, files("conf=1 db=rows"), "{key}");
    }
}

fn owned_by(text: &str, uid: u32) -> LocalFiles {
    let mut checkout = local(&files(text));
    checkout.values_mut().for_each(|file| file.state.uid = uid);
    checkout
}

#[test]
fn a_new_owner_is_sent_unless_a_service_has_set_one() {
    for (name, in_copy, count) in [("first", 0, 2), ("first", 999, 0), ("second", 0, 0)] {
        let mut copy = Copy::filled_with("a=1");
        copy.use_checkout(name);
        let mut remote = states(&copy.files);
        remote.values_mut().for_each(|file| file.uid = in_copy);
        let checkout = owned_by("a=1", 472);
        let comparison = copy.compare(&checkout);
        for outcome in [comparison.send(&remote).unwrap(), comparison.replace(&remote)] {
            assert_eq!(outcome.edits.len(), count, "{name} {in_copy}");
            assert!(outcome.edits.iter().all(|edit| edit.new.as_ref().unwrap().uid == 472));
        }
    }
}

#[test]
fn the_owner_of_a_download_is_not_sent() {
    let mut copy = Copy::filled_with("a=1");
    let remote = states(&copy.files);
    let download = owned_by("a=1", 1000);
    copy.record = copy.compare(&LocalFiles::new()).after_fetch(&remote, &download);
    assert_eq!(copy.compare(&download).send(&remote).unwrap().edits, []);
}

#[test]
fn a_directory_that_is_created_later_sends_its_mode_unless_a_service_has_set_one() {
    for (in_copy, expected) in [(0o755, Some(0o777)), (0o700, None)] {
        let mut copy = Copy::filled_with("");
        copy.record.files.get_mut("files/data").unwrap().sent = Some(Version::placeholder());
        let mut checkout = local(&files(""));
        checkout.get_mut("files/data").unwrap().state.mode = 0o777;
        let mut remote = states(&copy.files);
        remote.get_mut("files/data").unwrap().mode = in_copy;
        let edits = copy.compare(&checkout).send(&remote).unwrap().edits;
        assert_eq!(edits.first().map(|edit| edit.new.as_ref().unwrap().mode), expected);
    }
}

#[test]
fn reverting_a_fetched_and_committed_file_causes_a_warning() {
    let warns = |copy: &mut Copy| {
        copy.use_checkout("fresh");
        let outcome = copy.compare(&local(&files("a=1"))).send(&states(&copy.files)).unwrap();
        !outcome.overridden.is_empty()
    };
    let mut copy = Copy::filled_with("a=1");
    copy.files = files("a=9");
    copy.fetch(&mut files("a=1"));
    for clone in ["second", "third"] {
        assert!(!warns(&mut copy));
        copy.use_checkout(clone);
        copy.up(&files("a=9")).unwrap();
    }
    assert!(warns(&mut copy));
    copy.replace(&files("a=1"));
    assert!(!warns(&mut copy));
}

#[test]
fn a_file_that_was_fetched_from_an_earlier_volume_of_the_stack_is_not_deleted() {
    let mut old = Copy::filled_with("");
    old.files = files("db=rows");
    old.fetch(&mut files(""));
    for key in ["db", TOP] {
        let earlier = SentRecord {
            files: BTreeMap::from([(key.to_owned(), old.record.files["files/data/db"].clone())]),
            ..SentRecord::default()
        };
        let mut copy = Copy::filled_with("conf=1 db=rows");
        copy.record = SentRecord::default();
        let checkout = local(&copy.files);
        let outcome = copy
            .compare(&checkout)
            .send_with_earlier(&RemoteFiles::new(), &[earlier]);
        copy.record = outcome.unwrap().record;
        assert_eq!(copy.record.fetchers, ["first"]);
        copy.up(&files("conf=1")).unwrap();
        assert_eq!(copy.files, files("conf=1 db=rows"), "{key}");
    }
}
