//! The limits of a conversion, each with its reason.

/// The alternatives of a rule, and the middlewares of a router, that `route import` reads. Both can grow exponentially.
pub(crate) const ITEMS_MAX: usize = 256;
