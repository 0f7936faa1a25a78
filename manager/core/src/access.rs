//! Decides what a client may do and see. docs/internals/access.md describes all checks.
//!
//! The leader authorizes a request against the state that it is then applied to, so nothing can change in between.

mod replies;
mod requests;
#[cfg(test)]
mod tests;
pub(crate) mod users;

pub(crate) use replies::filter;
pub use replies::may_see_named;
pub(crate) use requests::authorize;
pub use requests::authorize_task;
