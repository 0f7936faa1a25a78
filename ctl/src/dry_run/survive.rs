//! `shoal survive`: shows which nodes or failure domains can be lost without a service permanently losing tasks
//! or data.

use std::fmt::Write;

use clap::Args;
use serde_json::Value;
use shoal_api::types::{DomainSurvival, Survival};

use crate::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use crate::output::Inspection;
use crate::output::console::{print, print_formatted};
use crate::output::escape::decode_for_display;
use crate::output::order::natural;
use crate::output::table::aligned;
use crate::transport::Client;

#[derive(Args, Debug)]
pub(crate) struct SurviveArgs {
    /// Label that defines failure domains, such as node.labels.rack [default: each node separately]
    #[arg(long, value_name = "label")]
    by: Option<String>,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

/// Returns exit code 1 if the swarm would not survive the loss of some failure domain.
pub(crate) async fn survive(args: SurviveArgs, client: &Client) -> Result<u8, Error> {
    let inspection = args.format.as_deref().map(|format| Inspection::new(Some(format))).transpose()?;
    let mut call = client.get("/shoal/survive", ACTION);
    if let Some(by) = &args.by {
        call = call.query("by", by);
    }
    let response: Value = call.fetch().await?;
    let analysis: Survival = decode_for_display(response.clone(), ACTION)?;
    let survives = analysis.domains.iter().all(|domain| domain.survives);
    match inspection {
        Some(inspection) => print_formatted(&inspection.render(&[response])?)?,
        None => print(&text(analysis))?,
    }
    Ok(if survives { EXIT_SUCCESS } else { EXIT_FAILED })
}

fn text(mut analysis: Survival) -> String {
    analysis.domains.sort_by(|left, right| natural(&left.name, &right.name));
    let headers = ["LOST", "HOSTS", "SURVIVED", "SERVICE", "TASKS", "REASON", "REMEDY"].map(str::to_owned).to_vec();
    let rows = analysis.domains.iter().flat_map(rows);
    let table = aligned(&std::iter::once(headers).chain(rows).collect::<Vec<_>>());
    let mut text: String = table.lines().map(|line| line.trim_end().to_owned() + "\n").collect();
    text.push('\n');
    let Survival { managers, managers_reachable: reachable, managers_expendable: expendable, .. } = analysis;
    let _infallible =
        writeln!(text, "Managers: {managers} voting, {reachable} reachable; quorum survives the loss of {expendable}.");
    text
}

/// Returns one row per affected service, or a single row if the domain has no losses.
fn rows(domain: &DomainSurvival) -> Vec<Vec<String>> {
    let hosts: Vec<&str> = domain.hosts.iter().map(|host| host.hostname.as_str()).collect();
    let survived = if domain.survives { "yes" } else { "no" };
    let row = |cells: [&str; 4]| {
        let head = [domain.name.clone(), hosts.join(","), survived.to_owned()];
        head.into_iter().chain(cells.map(str::to_owned)).collect::<Vec<_>>()
    };
    let mut rows = Vec::new();
    if domain.loses_quorum {
        let remedy = "add managers, keep their number odd, and spread them across failure domains";
        rows.push(row(["(managers)", "-", "the managers lose their quorum", remedy]));
    }
    for loss in &domain.losses {
        rows.push(row([&loss.name, &format!("{} -> {}", loss.before, loss.after), &loss.reason, &loss.remedy]));
    }
    if domain.left_out > 0 {
        rows.push(row([&format!("and {} more", domain.left_out), "", "", ""]));
    }
    if !domain.volumes.is_empty() {
        let reason = format!("local data is on no other node: {}", domain.volumes.join(", "));
        rows.push(row(["(volumes)", "-", &reason, VOLUME_REMEDY]));
    }
    for image in &domain.images {
        let reason = format!("image {image} is in no registry and on no other node");
        rows.push(row(["(images)", "-", &reason, "push it to a registry, or add a node that can keep a copy"]));
    }
    if !domain.whole {
        rows.push(row(["", "", "the analysis reached its work limit before the swarm settled", ""]));
    }
    if rows.is_empty() {
        rows.push(row([""; 4]));
    }
    rows
}

/// What protects the data in a local volume from the loss of its node.
pub(crate) const VOLUME_REMEDY: &str =
    "back it up, or use shared storage; before planned work, move it with shoal service move";

const ACTION: &str = "analyze failure tolerance";

#[cfg(test)]
mod tests {
    use shoal_api::types::{HostName, ServiceLoss};

    use super::*;

    #[test]
    fn prints_a_row_per_affected_service() {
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
            ..domain("rack2", &["host1", "host2"])
        };
        let domains = vec![domain("rack10", &["host3"]), fatal];
        let analysis =
            Survival { domains, managers: 3, managers_reachable: 3, managers_expendable: 1, ..Survival::default() };
        insta::assert_snapshot!(text(analysis), @r"
        LOST      HOSTS         SURVIVED   SERVICE      TASKS     REASON                           REMEDY
        rack2     host1,host2   no         (managers)   -         the managers lose their quorum   add managers, keep their number odd, and spread them across failure domains
        rack2     host1,host2   no         db           1 -> 0    no suitable node                 bring host1 back
        rack10    host3         yes

        Managers: 3 voting, 3 reachable; quorum survives the loss of 1.
        ");
    }

    #[test]
    fn prints_a_row_for_local_data() {
        let volumes = vec!["data of db.1".to_owned(), "logs of db.1".to_owned()];
        let domain = DomainSurvival { name: "host1".into(), whole: true, volumes, ..DomainSurvival::default() };
        let [row] = &rows(&domain)[..] else { panic!("expected one row") };
        let reason = "local data is on no other node: data of db.1, logs of db.1";
        assert_eq!(row[2..], ["no", "(volumes)", "-", reason, VOLUME_REMEDY]);
    }

    #[test]
    fn prints_a_row_per_image_without_another_copy() {
        let images = vec!["app:latest of web".to_owned()];
        let domain = DomainSurvival { name: "host1".into(), whole: true, images, ..DomainSurvival::default() };
        let [row] = &rows(&domain)[..] else { panic!("expected one row") };
        assert_eq!(
            row[2..6],
            ["no", "(images)", "-", "image app:latest of web is in no registry and on no other node"]
        );
    }
}
