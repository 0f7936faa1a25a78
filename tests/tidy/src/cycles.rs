//! Finds import cycles between the modules of a crate.
//!
//! A module counts together with its submodules. Only siblings are compared, because a parent and its children naturally
//! use each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::crate_paths;

/// A module's path from the crate's root, such as `["stack", "up"]`. The root's is empty.
type ModulePath = Vec<String>;

/// Returns the imports that are part of a cycle, as `a -> b`. `modules` has the code of each module of one crate.
#[must_use]
pub fn cyclic_imports(modules: &BTreeMap<ModulePath, String>) -> Vec<String> {
    let imports = sibling_imports(modules);
    let mut cyclic = Vec::new();
    for (importer, imported_modules) in &imports {
        for imported in imported_modules {
            if reaches(&imports, imported, importer) {
                cyclic.push(format!("{} -> {}", importer.join("::"), imported.join("::")));
            }
        }
    }
    cyclic
}

/// Returns the siblings that each module, or one of its submodules, imports from.
fn sibling_imports(modules: &BTreeMap<ModulePath, String>) -> BTreeMap<ModulePath, BTreeSet<ModulePath>> {
    let mut imports: BTreeMap<ModulePath, BTreeSet<ModulePath>> = BTreeMap::new();
    for (module, code) in modules {
        let segments: Vec<&str> = module.iter().map(String::as_str).collect();
        for path in crate_paths(&segments, code) {
            let shared = module.iter().zip(&path).take_while(|(own, other)| own == other).count();
            let (Some(importer), Some(imported)) = (module.get(..=shared), path.get(..=shared)) else {
                continue;
            };
            if modules.contains_key(imported) {
                imports.entry(importer.to_vec()).or_default().insert(imported.to_vec());
            }
        }
    }
    imports
}

fn reaches(imports: &BTreeMap<ModulePath, BTreeSet<ModulePath>>, start: &ModulePath, goal: &ModulePath) -> bool {
    let mut visited = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if module == goal {
            return true;
        }
        if visited.insert(module) {
            pending.extend(imports.get(module).into_iter().flatten());
        }
    }
    false
}
