//! Converts the current problems to series, including those that another one explains. Only the leader serves them.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use shoal_proto::model::ProblemView;

use super::family::Family;

const PROBLEM: Family = Family::new("shoal_problem", "A current problem of the swarm.");

#[derive(Debug)]
pub(super) struct ProblemSeries(pub(super) Vec<ProblemView>);

impl Collector for ProblemSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let sample = |ProblemView { problem, state, .. }: &ProblemView| {
            let subject = &problem.subject;
            let labels = [
                ("rule", problem.rule.to_string()),
                ("severity", problem.severity.to_string()),
                ("kind", subject.kind.to_string()),
                ("id", subject.id.clone()),
                ("name", subject.name.clone()),
                ("service", subject.service.clone()),
                ("stack", subject.stack.clone().unwrap_or_default()),
                ("state", state.to_string()),
            ];
            (labels, 1)
        };
        PROBLEM.gauge(&mut encoder, self.0.iter().map(sample))
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Problem, ProblemState, ProblemSubject, Rule, Severity, SubjectKind, Timestamp};

    use super::super::family::samples;
    use super::*;

    #[test]
    fn a_problem_has_one_series_without_its_texts() {
        let subject = ProblemSubject {
            kind: SubjectKind::Node,
            id: "n1".into(),
            name: "host1".into(),
            ..Default::default()
        };
        let problem = Problem {
            rule: Rule::NodeDown,
            subject,
            severity: Severity::Critical,
            since: Timestamp(0),
            title: "title".into(),
            cause: "cause".into(),
            fix: "fix".into(),
            caused_by: None,
        };
        let view = ProblemView {
            problem,
            state: ProblemState::Pending,
            end: None,
            affected: Vec::new(),
            silenced_until: None,
        };
        let labels = r#"rule="node_down",severity="critical",kind="node",id="n1",name="host1",service="",stack="""#;
        assert_eq!(
            samples(ProblemSeries(vec![view])),
            [format!(r#"shoal_problem{{{labels},state="pending"}} 1"#)]
        );
    }
}
