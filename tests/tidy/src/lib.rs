//! Project conventions that are enforced as tests.
//!
//! The rules cover crate dependencies (the table in `tests/imports.rs`), the layers of `manager/core`
//! (`tests/layers.rs`), import cycles in the client, Markdown links, the size of objects, module headers and forbidden constructs.
//! A file opts out of a rule with a line of the form `// tidy: allow RULE: reason`.

mod cycles;
mod modules;
mod objects;
mod rules;
mod tree;

pub use cycles::cyclic_imports;
pub use modules::crate_paths;
pub use objects::object_sizes;
pub use rules::{RULES, Rule};
pub use tree::{Source, workspace_sources};
