//! Dry runs: `shoal plan` previews a change, and `shoal survive` shows which nodes can fail safely. Neither changes
//! anything.

mod plan;
mod survive;

pub(crate) use plan::{PlanArgs, plan};
pub(crate) use survive::{SurviveArgs, VOLUME_REMEDY, survive};
