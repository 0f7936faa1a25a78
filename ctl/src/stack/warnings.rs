//! Prints a warning once per command. A command may repeat a step: `restart` plans its edits before it stops the
//! services, and again afterwards.

use std::cell::RefCell;
use std::collections::BTreeSet;

use shoal_console::streams::note;

thread_local! {
    static PRINTED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

pub(super) fn warn_once(warning: &str) {
    let is_new = PRINTED.with_borrow_mut(|printed| printed.insert(warning.to_owned()));
    if is_new {
        note(warning);
    }
}
