//! `shoal survive`: which host, or which hosts that fail together, can be lost without a service losing tasks for good.

use std::fmt::Write;

use clap::Args;
use serde_json::Value;
use shoal_api::types::{DomainSurvival, Survival};

use crate::error::{EXIT_DONE, EXIT_FAILED, Error};
use crate::output::Inspection;
use crate::output::console::{print, print_formatted};
use crate::output::escape::decode_for_display;
use crate::output::order::natural;
use crate::output::table::aligned;
use crate::transport::Client;

#[derive(Args, Debug)]
pub(crate) struct SurviveArgs {
    /// The label by which hosts fail together, such as node.labels.rack [default: each host for itself]
    #[arg(long, value_name = "label")]
    by: Option<String>,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

/// Ends with code 1 when one can't be lost.
pub(crate) async fn survive(args: SurviveArgs, client: &Client) -> Result<u8, Error> {
    let inspection = args.format.as_deref().map(|format| Inspection::new(Some(format))).transpose()?;
    let mut call = client.get("/shoal/survive", ACTION);
    if let Some(by) = &args.by {
        call = call.query("by", by);
    }
    let answer: Value = call.fetch().await?;
    let told: Survival = decode_for_display(answer.clone(), ACTION)?;
    let survives = told.domains.iter().all(|domain| domain.survives);
    match inspection {
        Some(inspection) => print_formatted(&inspection.render(&[answer])?)?,
        None => print(&text(told))?,
    }
    Ok(if survives { EXIT_DONE } else { EXIT_FAILED })
}

fn text(mut told: Survival) -> String {
    told.domains.sort_by(|left, right| natural(&left.name, &right.name));
    let headers = ["LOST", "HOSTS", "SURVIVED", "SERVICE", "TASKS", "REASON", "REMEDY"].map(str::to_owned).to_vec();
    let rows = told.domains.iter().flat_map(rows);
    let table = aligned(&std::iter::once(headers).chain(rows).collect::<Vec<_>>());
    let mut text: String = table.lines().map(|line| line.trim_end().to_owned() + "\n").collect();
    text.push('\n');
    for domain in told.domains.iter().filter(|domain| !domain.volumes.is_empty()) {
        let volumes = domain.volumes.join(", ");
        let _infallible = writeln!(text, "Lost with {}: what is in the volumes {volumes}.", domain.name);
    }
    let Survival { managers, managers_reachable: reachable, managers_expendable: expendable, .. } = told;
    let _infallible = writeln!(
        text,
        "Managers: {managers} vote, {reachable} are in reach; the loss of {expendable} leaves enough to decide."
    );
    text
}

/// A row for each loss; one for a domain without any.
fn rows(domain: &DomainSurvival) -> Vec<Vec<String>> {
    let hosts: Vec<&str> = domain.hosts.iter().map(|host| host.hostname.as_str()).collect();
    let survived = if domain.survives { "yes" } else { "no" };
    let row = |cells: [&str; 4]| {
        let head = [domain.name.clone(), hosts.join(","), survived.to_owned()];
        head.into_iter().chain(cells.map(str::to_owned)).collect::<Vec<_>>()
    };
    let mut rows = Vec::new();
    if domain.loses_quorum {
        let remedy = "have more managers, an odd number of them, spread over what fails together";
        rows.push(row(["(managers)", "-", "the managers lose their quorum", remedy]));
    }
    for loss in &domain.losses {
        rows.push(row([&loss.name, &format!("{} -> {}", loss.before, loss.after), &loss.reason, &loss.remedy]));
    }
    if domain.left_out > 0 {
        rows.push(row([&format!("and {} more", domain.left_out), "", "", ""]));
    }
    if !domain.whole {
        rows.push(row(["", "", "what comes of it takes longer than it was followed", ""]));
    }
    if rows.is_empty() {
        rows.push(row([""; 4]));
    }
    rows
}

const ACTION: &str = "find what can be lost";

#[cfg(test)]
mod tests {
    use shoal_api::types::{HostName, ServiceLoss};

    use super::*;

    #[test]
    fn a_row_for_each_loss() {
        let domain = |name: &str, hosts: &[&str]| DomainSurvival {
            name: name.into(),
            hosts: hosts.iter().map(|host| HostName { hostname: (*host).into(), ..HostName::default() }).collect(),
            survives: true,
            whole: true,
            ..DomainSurvival::default()
        };
        let loss = ServiceLoss {
            name: "db".into(),
            before: 1,
            after: 0,
            reason: "no suitable node".into(),
            remedy: "bring host1 back".into(),
            ..ServiceLoss::default()
        };
        let fatal = DomainSurvival {
            survives: false,
            loses_quorum: true,
            losses: vec![loss],
            volumes: vec!["data of db.1".into()],
            ..domain("rack2", &["host1", "host2"])
        };
        let domains = vec![domain("rack10", &["host3"]), fatal];
        let told =
            Survival { domains, managers: 3, managers_reachable: 3, managers_expendable: 1, ..Survival::default() };
        insta::assert_snapshot!(text(told), @r"
        LOST      HOSTS         SURVIVED   SERVICE      TASKS     REASON                           REMEDY
        rack2     host1,host2   no         (managers)   -         the managers lose their quorum   have more managers, an odd number of them, spread over what fails together
        rack2     host1,host2   no         db           1 -> 0    no suitable node                 bring host1 back
        rack10    host3         yes

        Lost with rack2: what is in the volumes data of db.1.
        Managers: 3 vote, 3 are in reach; the loss of 1 leaves enough to decide.
        ");
    }
}
