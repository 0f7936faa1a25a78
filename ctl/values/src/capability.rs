//! `--cap-add` and `--cap-drop`: normalizes Linux capability names to the form that the API compares.

use std::collections::BTreeSet;

/// A set of normalized capability names.
pub type Capabilities = BTreeSet<String>;

/// Converts names to upper case with a `CAP_` prefix. `ALL` and `RESET` get no prefix.
pub fn normalize(names: &[String]) -> Capabilities {
    let normalize_name = |name: &String| {
        let name = name.trim().to_ascii_uppercase();
        if name == ALL || name == RESET || name.starts_with("CAP_") {
            name
        } else {
            format!("CAP_{name}")
        }
    };
    names.iter().map(normalize_name).collect()
}

/// Returns the add and drop lists for a new service. `ALL` replaces the rest of its list, and an added capability is
/// never dropped.
pub fn effective(add: &[String], drop: &[String]) -> (Vec<String>, Vec<String>) {
    let add = collapse(normalize(add));
    let mut drop = collapse(normalize(drop));
    drop.retain(|name| !add.contains(name));
    (add, drop)
}

/// Returns the add and drop lists after a service update, given the service's `current` add and drop lists. Adding a
/// dropped capability only cancels the drop, and vice versa. `RESET` clears a list first.
pub fn updated(current: (&[String], &[String]), add: &[String], drop: &[String]) -> (Vec<String>, Vec<String>) {
    let (current_add, current_drop) = current;
    let mut added = normalize(current_add);
    let mut dropped = normalize(current_drop);
    let to_add = normalize(add);
    let mut to_drop = normalize(drop);
    if to_add.contains(RESET) {
        added.clear();
    }
    if to_drop.contains(RESET) {
        dropped.clear();
    }
    to_drop.retain(|name| !to_add.contains(name));
    for name in to_drop.iter().filter(|name| *name != RESET) {
        let was_added = added.remove(name);
        if !was_added {
            dropped.insert(name.clone());
        }
    }
    for name in to_add.iter().filter(|name| *name != RESET) {
        let was_dropped = dropped.remove(name);
        if !was_dropped {
            added.insert(name.clone());
        }
    }
    (collapse(added), collapse(dropped))
}

/// Converts a set to the API's list: `RESET` is left out, and `ALL` replaces every other name.
fn collapse(mut names: Capabilities) -> Vec<String> {
    names.remove(RESET);
    if names.contains(ALL) {
        vec![ALL.to_owned()]
    } else {
        names.into_iter().collect()
    }
}

const ALL: &str = "ALL";
const RESET: &str = "RESET";

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn new_service_does_not_drop_added_capabilities() {
        let effective = |add, drop| effective(&names(add), &names(drop));
        assert_eq!(
            effective("net_admin chown", "CAP_CHOWN kill"),
            (names("CAP_CHOWN CAP_NET_ADMIN"), names("CAP_KILL"))
        );
        assert_eq!(
            effective("ALL net_admin", "sys_time"),
            (names("ALL"), names("CAP_SYS_TIME"))
        );
        assert_eq!(effective("net_admin", "all"), (names("CAP_NET_ADMIN"), names("ALL")));
    }

    #[test]
    fn update_cancels_the_opposite_list_first() {
        let current = (names("CAP_KILL"), names("CAP_CHOWN"));
        let changed = |add, drop| updated((&current.0, &current.1), &names(add), &names(drop));
        assert_eq!(changed("chown", ""), (names("CAP_KILL"), names("")));
        assert_eq!(changed("", "kill"), (names(""), names("CAP_CHOWN")));
        assert_eq!(
            changed("net_raw", "net_raw"),
            (names("CAP_KILL CAP_NET_RAW"), names("CAP_CHOWN"))
        );
        assert_eq!(changed("reset", "RESET setuid"), (names(""), names("CAP_SETUID")));
    }
}
