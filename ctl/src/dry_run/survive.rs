//! `shoal survive`: shows which nodes or failure domains can be lost without a service permanently losing tasks
//! or data.

use std::fmt::Write;

use clap::Args;
use serde_json::Value;
use shoal_api::types::{DomainSurvival, Survival};
use shoal_client::Client;
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::order::natural;
use shoal_console::streams::{print, print_formatted};
use shoal_console::table::aligned;
use shoal_syntax::human::counted;

use crate::output::{Inspection, decode_for_display};

#[derive(Args, Debug)]
pub(crate) struct SurviveArgs {
    /// Label that defines failure domains, such as node.labels.rack [default: each node separately]
    #[arg(long, value_name = "label")]
    by: Option<String>,
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
}

/// Returns exit code 1 if the swarm would not survive the loss of some failure domain.
pub(crate) async fn survive(args: SurviveArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::if_given(args.format.as_deref())?;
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
    let headers = ["LOST", "SURVIVED", "HOSTS"].map(str::to_owned).to_vec();
    let table = aligned(
        &std::iter::once(headers)
            .chain(analysis.domains.iter().map(row))
            .collect::<Vec<_>>(),
    );
    let mut text: String = table.lines().map(|line| line.trim_end().to_owned() + "\n").collect();
    for domain in &analysis.domains {
        let consequences = consequences(domain);
        if !consequences.is_empty() {
            let _infallible = write!(text, "\nIf {} is lost:\n{consequences}", domain.name);
        }
    }
    text.push('\n');
    let Survival {
        managers,
        managers_reachable: reachable,
        managers_expendable: expendable,
        ..
    } = analysis;
    let _infallible = writeln!(
        text,
        "Managers: {managers} voting, {reachable} reachable; quorum survives the loss of {expendable}."
    );
    text
}

fn row(domain: &DomainSurvival) -> Vec<String> {
    let hosts: Vec<&str> = domain.hosts.iter().map(|host| host.hostname.as_str()).collect();
    let survived = if domain.survives { "yes" } else { "no" };
    vec![domain.name.clone(), survived.to_owned(), hosts.join(",")]
}

/// Lists what the loss of a domain would cost. The reasons and remedies are too long for the cells of a table.
fn consequences(domain: &DomainSurvival) -> String {
    let mut lines = Vec::new();
    if domain.loses_quorum {
        lines.push("the managers lose their quorum".to_owned());
        push_detail(
            &mut lines,
            "remedy",
            "add managers, keep their number odd, and spread them across failure domains",
        );
    }
    for loss in &domain.losses {
        lines.push(format!(
            "{} would keep {} of {}",
            loss.name,
            loss.after,
            counted(loss.before, "task")
        ));
        push_detail(&mut lines, "reason", &loss.reason);
        push_detail(&mut lines, "remedy", &loss.remedy);
    }
    if domain.left_out > 0 {
        lines.push(format!("{} would lose tasks", counted(domain.left_out, "more service")));
    }
    if !domain.volumes.is_empty() {
        lines.push(format!("local data is on no other node: {}", domain.volumes.join(", ")));
        push_detail(&mut lines, "remedy", VOLUME_REMEDY);
    }
    for volume in &domain.recoverable {
        lines.push(format!("volume {volume}"));
    }
    for image in &domain.images {
        lines.push(format!("image {image} is in no registry and on no other node"));
        push_detail(
            &mut lines,
            "remedy",
            "push it to a registry, or add a node that can keep a copy",
        );
    }
    if !domain.whole {
        lines.push("the analysis reached its work limit before the swarm settled".to_owned());
    }
    lines.iter().map(|line| format!("  {line}\n")).collect()
}

/// Adds an indented line below the latest consequence, unless the text is empty.
fn push_detail(lines: &mut Vec<String>, label: &str, text: &str) {
    if !text.is_empty() {
        lines.push(format!("  {label}: {text}"));
    }
}

/// What protects the data in a local volume from the loss of its node.
pub(crate) const VOLUME_REMEDY: &str = "back it up with the label shoal.backup.to, keep a copy with shoal.standby, or use shared storage; before planned work, move it with shoal service move";

const ACTION: &str = "analyze failure tolerance";

#[cfg(test)]
mod tests {
    use shoal_api::types::{HostName, ServiceLoss};

    use super::*;

    #[test]
    fn prints_a_row_per_domain_and_the_consequences_below() {
        let domain = |name: &str, hosts: &[&str]| DomainSurvival {
            name: name.into(),
            hosts: hosts
                .iter()
                .map(|host| HostName {
                    hostname: (*host).into(),
                    ..HostName::default()
                })
                .collect(),
            survives: true,
            whole: true,
            ..DomainSurvival::default()
        };
        let loss = ServiceLoss {
            name: "db".into(),
            before: 1,
            after: 0,
            reason: "no suitable node".into(),
            remedy: "add a node that can replace host1".into(),
            ..ServiceLoss::default()
        };
        let fatal = DomainSurvival {
            survives: false,
            loses_quorum: true,
            losses: vec![loss],
            ..domain("rack2", &["host1", "host2"])
        };
        let domains = vec![domain("rack10", &["host3"]), fatal];
        let analysis = Survival {
            domains,
            managers: 3,
            managers_reachable: 3,
            managers_expendable: 1,
            ..Survival::default()
        };
        insta::assert_snapshot!(text(analysis), @r"
        LOST      SURVIVED   HOSTS
        rack2     no         host1,host2
        rack10    yes        host3

        If rack2 is lost:
          the managers lose their quorum
            remedy: add managers, keep their number odd, and spread them across failure domains
          db would keep 0 of 1 task
            reason: no suitable node
            remedy: add a node that can replace host1

        Managers: 3 voting, 3 reachable; quorum survives the loss of 1.
        ");
    }

    #[test]
    fn names_local_data() {
        let volumes = vec!["data of db.1".to_owned(), "logs of db.1".to_owned()];
        let domain = DomainSurvival {
            name: "host1".into(),
            whole: true,
            volumes,
            ..DomainSurvival::default()
        };
        let expected = "  local data is on no other node: data of db.1, logs of db.1";
        assert_eq!(
            consequences(&domain),
            format!("{expected}\n    remedy: {VOLUME_REMEDY}\n")
        );
    }

    #[test]
    fn names_each_image_without_another_copy() {
        let images = vec!["app:latest of web".to_owned()];
        let domain = DomainSurvival {
            name: "host1".into(),
            whole: true,
            images,
            ..DomainSurvival::default()
        };
        let expected = "  image app:latest of web is in no registry and on no other node\n";
        assert!(consequences(&domain).starts_with(expected));
    }
}
