//! Project conventions that are enforced as tests.
//!
//! The rules cover crate dependencies (the table in `tests/imports.rs`), the layers of `manager/core`
//! (`tests/layers.rs`), Markdown links, the size of objects, module headers and forbidden constructs.
//! A file opts out of a rule with a line of the form `// tidy: allow RULE: reason`.

mod modules;
mod objects;
mod rules;
mod tree;

pub use modules::crate_paths;
pub use objects::object_sizes;
pub use rules::{RULES, Rule};
pub use tree::{Source, workspace_sources};
