//! The bounds of a stack file, each with its reason.

/// The maximum number of keys and values in a stack file once its aliases are expanded, which stops alias bombs. A
/// service has about a hundred.
pub(crate) const STACK_NODES_MAX: usize = 250_000;
/// The maximum nesting depth of a stack file. The schema needs eight levels.
pub const STACK_DEPTH_MAX: usize = 64;
