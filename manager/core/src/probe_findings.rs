//! Puts the finding of a route's probe into words, for problems and for failed releases.

use shoal_proto::model::{ProbeFault, ProbeFinding, RouteProbe};

/// Leaves out the query, which may have a token.
pub(crate) fn probe_path(probe: &RouteProbe) -> &str {
    probe.target.split('?').next().unwrap_or_default()
}

/// Continues a sentence whose subject is the probe.
pub(crate) fn outcome(probe: &RouteProbe, finding: &ProbeFinding) -> String {
    let task = &finding.task;
    match finding.fault {
        ProbeFault::Slow => format!("waits more than {:?} for task {task}", probe.slow),
        ProbeFault::Timeout => format!("gets no answer from task {task} in {:?}", probe.timeout()),
        ProbeFault::Status(300..=399) => format!("is redirected in a loop by task {task}"),
        ProbeFault::Status(status) => format!("gets status {status} from task {task}"),
        ProbeFault::Connection if task.is_empty() => "finds no task that is ready".to_owned(),
        ProbeFault::Connection => format!("cannot connect to task {task}, loses the connection, or gets invalid HTTP"),
        ProbeFault::NoSignInService if !task.is_empty() => {
            "gets 404, a 5xx status or no answer from the sign-in service, so nobody is admitted".to_owned()
        }
        ProbeFault::NoSignInService => "finds that the sign-in service is missing, so nobody is admitted".to_owned(),
    }
}
