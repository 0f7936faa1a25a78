//! The `shoal.*` labels: one table that describes them, and the readers of their values.
//!
//! The validation of values, the deployers' allow-list, the format versions, the warnings about misspelled labels and
//! docs/reference/labels.md derive from the table. What a value means is left to the code that uses the label.

mod read;
mod route_option;
mod row;
mod table;

pub use read::*;
pub use route_option::*;
pub use row::*;
pub use table::*;

/// On a local bridge network that `shoal migrate` has created with Docker's subnets. Like the migration's labels on
/// Docker's objects, it is not in the table, because no manager of Shoal sees it.
pub const MIGRATED_BRIDGE: &str = "shoal-migration.bridge";

/// Labels with this prefix are reserved for Shoal.
pub const PREFIX: &str = "shoal.";
