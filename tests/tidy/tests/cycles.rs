//! No crate of the client may have an import cycle between its modules.

use std::collections::BTreeMap;

use shoal_tidy::{cyclic_imports, workspace_sources};

fn module_path(name: &str) -> Vec<String> {
    match name {
        "lib" | "main" => Vec::new(),
        _ => name.split('/').map(str::to_owned).collect(),
    }
}

#[test]
fn the_clients_crates_have_no_cycles() {
    let mut crates: BTreeMap<String, BTreeMap<Vec<String>, String>> = BTreeMap::new();
    for source in workspace_sources() {
        if source.is_test() || !source.path.starts_with("ctl") {
            continue;
        }
        let path = source.path.with_extension("").display().to_string();
        if let Some((directory, module)) = path.split_once("/src/") {
            let modules = crates.entry(directory.to_owned()).or_default();
            modules.insert(module_path(module), source.without_tests().to_owned());
        }
    }
    assert!(crates.contains_key("ctl") && crates.contains_key("ctl/plan"));
    for (directory, modules) in crates {
        let cyclic = cyclic_imports(&modules);
        assert!(
            cyclic.is_empty(),
            "in {directory}, move what both sides need to a third module: {cyclic:#?}"
        );
    }
}

#[test]
fn a_cycle_is_found_through_a_submodule_but_not_through_a_parent() {
    let modules = [
        ("a", "mod inner;"),
        ("a/inner", "use super::Own; use crate::b::Item;"),
        ("b", "use crate::{a::Own, c};"),
        ("c", ""),
    ];
    let modules = modules.map(|(name, code)| (module_path(name), code.to_owned()));
    assert_eq!(cyclic_imports(&modules.into()), ["a -> b", "b -> a"]);
}
