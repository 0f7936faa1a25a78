//! Fetches the swarm's current problems, for the commands that mention them beside their own results.

use shoal_api::types::{Problem, ProblemList};
use shoal_client::Client;
use shoal_syntax::problem::{ProblemState, Severity};

/// Returns the warnings and critical problems whose conditions hold. An older swarm has no such list.
pub(crate) async fn fetch_active(client: &Client) -> Option<Vec<Problem>> {
    let call = client.get("/shoal/problems", "list the problems");
    let mut problems = call.fetch::<ProblemList>().await.ok()?.problems;
    problems.retain(|problem| {
        let is_active = matches!(problem.state, ProblemState::Pending | ProblemState::Firing);
        is_active && problem.severity > Severity::Info
    });
    Some(problems)
}
