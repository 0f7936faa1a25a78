//! Enforces the order of the modules in `manager/core`, as listed in [`LAYERS`], and how its controllers write.
//!
//! Unit tests are exempt, because they drive a module through the layers above it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_tidy::{crate_paths, workspace_sources};

/// The top-level modules, highest first. A module may import only from later rows, and so not from its own row.
const LAYERS: &[&[&str]] = &[
    &["control_plane", "recovery", "address_book"],
    &["leader"],
    &["dry_run", "dispatch", "distribution"],
    &["control", "reconcile_round"],
    &["problems"],
    &["access", "explain", "traffic", "dirty"],
    &["releases", "moves", "maintenance", "held_restore"],
    &["objects"],
    &["admission"],
    &["floating"],
    &["backups", "routes"],
    &["reconcile"],
    &["alerts"],
    &["volumes", "rotation", "allowances"],
    &["plan", "lookup", "named_hosts", "versions"],
    &["predicates"],
    &["constraint"],
    &["names", "probe_findings", "raft"],
    &["config"],
    &["output"],
    &["input"],
    &["store"],
    &["labels"],
    &["cron"],
    &["limits", "random"],
];

/// One of these may use another only through the items of its root module, or through a module in [`INTERFACES`].
const FEATURES: &[&str] = &[
    "access", "backups", "floating", "moves", "releases", "routes", "traffic",
];

/// The modules that a feature offers to other features.
const INTERFACES: &[&str] = &["releases::canary"];

/// The modules that change the store only by steps, except for [`DIRECT_WRITERS`].
const PLANNERS: &[&str] = &[
    "backups",
    "floating",
    "moves",
    "plan",
    "problems",
    "reconcile",
    "reconcile_round",
    "routes",
    "traffic",
    "volumes",
];

/// The executor of steps, and the handler of clients' requests for moves.
const DIRECT_WRITERS: &[&str] = &["reconcile::execute", "moves::requests"];

/// Returns the code of each module by its path, such as `store::index`. That of the crate's root is under `lib`.
fn modules() -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    for source in workspace_sources().iter().filter(|source| !source.is_test()) {
        if let Ok(path) = source.path.strip_prefix("manager/core/src") {
            let name = path.with_extension("").to_string_lossy().replace('/', "::");
            modules.insert(name, source.without_tests().to_owned());
        }
    }
    modules
}

fn top_level(module: &str) -> &str {
    module.split("::").next().unwrap_or_default()
}

fn row(module: &str) -> Option<usize> {
    LAYERS.iter().position(|row| row.contains(&top_level(module)))
}

/// Returns each pair of a module and a module under another top-level module that it imports from.
fn imports(modules: &BTreeMap<String, String>) -> BTreeSet<(&str, String)> {
    let reexports = crate_paths(&[], &modules["lib"].replace("pub use ", "crate::"));
    let mut imports = BTreeSet::new();
    for (module, code) in modules.iter().filter(|(module, _)| *module != "lib") {
        for path in crate_paths(&Vec::from_iter(module.split("::")), code) {
            let path = reexports
                .iter()
                .find(|reexport| reexport.last() == path.first())
                .unwrap_or(&path);
            let mut prefixes = (1..=path.len()).rev().map(|length| path[..length].join("::"));
            let imported = prefixes
                .find(|prefix| modules.contains_key(prefix))
                .unwrap_or_else(|| path.join("::"));
            if top_level(&imported) != top_level(module) {
                imports.insert((module.as_str(), imported));
            }
        }
    }
    imports
}

#[test]
fn the_table_lists_every_top_level_module_once() {
    let modules = modules();
    let found: BTreeSet<&str> = modules
        .keys()
        .map(|module| top_level(module))
        .filter(|name| *name != "lib")
        .collect();
    let mut listed = LAYERS.concat();
    listed.sort_unstable();
    assert_eq!(listed, Vec::from_iter(found));
}

#[test]
fn modules_import_only_from_lower_layers() {
    let modules = modules();
    let mut imports = imports(&modules);
    assert!(
        imports.contains(&("control_plane", "input".to_owned())),
        "the root's re-exports were not resolved"
    );
    imports.retain(|(module, imported)| row(imported) <= row(module));
    assert!(
        imports.is_empty(),
        "move what these need to a lower layer: {imports:#?}"
    );
}

#[test]
fn features_do_not_import_each_others_insides() {
    let modules = modules();
    let is_feature = |module: &str| FEATURES.contains(&top_level(module));
    let is_inside = |module: &str| module.contains("::") && !INTERFACES.contains(&module);
    let mut imports = imports(&modules);
    imports.retain(|(module, imported)| is_feature(module) && is_feature(imported) && is_inside(imported));
    assert!(
        imports.is_empty(),
        "read the result from the store, or use the feature's root module: {imports:#?}"
    );
}

#[test]
fn controllers_write_only_by_steps() {
    for (module, code) in modules() {
        if !PLANNERS.contains(&top_level(&module)) || DIRECT_WRITERS.contains(&module.as_str()) {
            continue;
        }
        let code: String = code.replace("pending_state", "pending").split_whitespace().collect();
        for method in ["put", "rewrite", "change", "change_cluster", "remove"] {
            assert!(
                !code.contains(&format!("pending.{method}(")),
                "{module} calls PendingState::{method}: use a Step"
            );
        }
    }
}

#[test]
fn paths_are_found_in_groups_in_expressions_and_through_super() {
    let code = "use crate::{a, b::{self, C as D},\n};\nuse super::{e, super::f::*};\n/// [`crate::g`]\n\
                pub(crate) fn h() -> super::super::I { crate::j::k() }";
    let paths: Vec<String> = crate_paths(&["top", "file"], code)
        .iter()
        .map(|path| path.join("::"))
        .collect();
    assert_eq!(paths, ["a", "b", "b::C", "top::e", "f::*", "I", "j::k"]);
}
