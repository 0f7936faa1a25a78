//! Stack releases. A *release* is a request to change a stack. It is stored as a *revision*, which has one *entry* for
//! each service that changes, with the service's spec `before` and `after`. An *atomic* release is reverted as a whole
//! if one of its services fails.
//!
//! [`admit`] validates a revision as a whole and stores it, and [`advance`] applies it in the order of its
//! dependencies, watches it and reverts it. [`direct`] records the requests for single services. Every change of a
//! service's spec goes through [`services`], which starts and ends its [`canary`].
//!
//! All progress is in the store, so a new leader continues where the last one stopped. A release changes services
//! through the same validated writes as a client, which is why it is above `admission` and not among the reconcilers.

pub(crate) mod admit;
pub(crate) mod advance;
mod apply;
pub(crate) mod canary;
pub(crate) mod direct;
pub(crate) mod history;
mod homes;
mod image_choice;
mod internal_networks;
mod judged_routes;
mod newer_data;
pub(crate) mod one_off;
pub(crate) mod postgres_data;
pub(crate) mod probed_sites;
mod progress;
pub(crate) mod replaced_volumes;
mod rerun;
pub(crate) mod route_guards;
mod second_writers;
pub(crate) mod services;
mod side_effects;
mod target;
pub(crate) mod view;

pub(crate) use admit::preview_release;
pub use image_choice::image_chosen_at;
pub(crate) use newer_data::data_of_both_images;
pub(crate) use one_off::job_spec;
pub use route_guards::guard_warnings;
pub(crate) use route_guards::lost_access_guard;
pub use second_writers::second_writer_warning;
pub(crate) use second_writers::{RestoredSpecs, second_writer};
pub(crate) use services::only_scales_or_restarts;
pub use side_effects::side_effect_warnings;
pub(crate) use side_effects::{other_server, side_effects};
pub use view::has_run_job;
