//! Tests that `replace` refuses to delete or overwrite unfetched files.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Copy, files, local, states};
use crate::{MountedPath, Refusal};

fn check(copy: &Copy, checkout: &str, named: &str) -> Result<(), Refusal> {
    let checkout = local(&files(checkout));
    let named = [Path::new("/p/shop").join(named)];
    copy.compare(&checkout).check_unfetched(&states(&copy.files), &named)
}

#[test]
fn the_refusal_lists_only_the_files_whose_written_content_would_be_lost() {
    let mut copy = Copy::filled_with("changed=1 edited=1 removed=1 same=1 gone=1");
    copy.files = files("changed=9 created=9 edited=1 removed=1 same=9 point=");
    copy.update.mount_points.insert("/p/shop/data/point".into());
    let refusal = check(&copy, "changed=1 edited=2 same=9 gone=1", "data").unwrap_err();
    assert!(refusal.problem.contains("to ./data/changed, ./data/created, so"));
    assert!(refusal.fix.contains("`shoal compose fetch ./data`"));
    assert!(refusal.fix.contains("--discard-unfetched"));
}

#[test]
fn a_fetch_counts_only_for_its_checkout_and_until_the_next_write() {
    let mut copy = Copy::filled_with("a=1");
    copy.files = files("a=8 b=8");
    copy.fetch(&mut files("a=1"));
    check(&copy, "a=2", "data").unwrap();
    copy.use_checkout("second");
    check(&copy, "a=2", "data").unwrap_err();
    copy.use_checkout("first");
    copy.files = files("a=8 b=9");
    check(&copy, "a=2", "data").unwrap_err();
}

#[test]
fn a_mounted_file_is_exempt_only_if_the_command_names_it() {
    let mut copy = Copy::filled_with("a=1");
    copy.files = files("a=9 b=9");
    copy.update.paths = BTreeMap::from([("/p/shop/data/a".into(), MountedPath::default())]);
    check(&copy, "a=2", "data/a").unwrap();
    check(&copy, "a=2", "data").unwrap_err();
}

#[test]
fn only_files_that_were_never_sent_count_as_a_services() {
    let copy = Copy::filled_with("base=1");
    let checkout = local(&files("base=2"));
    let comparison = copy.compare(&checkout);
    assert!(!comparison.leaves_service_files(&states(&files("base=1")), &[]));
    assert!(comparison.leaves_service_files(&states(&files("base=1 wal=9")), &[]));
}

#[test]
fn a_path_in_a_hint_is_quoted_for_the_shell() {
    let copy = Copy::filled_with("base=1");
    let checkout = local(&files("base=1"));
    let path = copy.update.volume.key(Path::new("/p/shop/data/it's mine"));
    assert_eq!(copy.compare(&checkout).argument(&path), r"'./data/it'\''s mine'");
}
