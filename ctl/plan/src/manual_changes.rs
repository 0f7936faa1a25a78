//! Finds the manual changes that a release undoes, from the stack's history.
//!
//! A manual change is a revision with the origin `direct`, as `service update` makes. A release undoes it by returning a
//! field to the value that it had before. A new value is an edit of the files, which needs no warning unless it
//! decides who may use a route.

use shoal_api::types::{FieldChange, Revision, RevisionService, RevisionState};
use shoal_syntax::human::byte_size;
use shoal_syntax::label::{ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_FORWARD_AUTH, STOPPED};

/// Returns a warning for each manual change or removal that `release` undoes. `history` has the oldest revision first.
#[must_use]
pub fn undone_changes(release: &Revision, history: &[Revision]) -> Vec<String> {
    let mut warnings = Vec::new();
    for service in release.services.iter().filter(|service| service.action == "create") {
        if let Some(number) = manual_removal(history, release.number, &service.name) {
            warnings.push(format!(
                "WARNING: this release undoes the manual removal of {} (revision {number}); to keep it removed, take \
                 it out of the Compose file",
                service.name
            ));
        }
    }
    for service in release.services.iter().filter(|service| service.action == "update") {
        for change in &service.changes {
            // No file has this label, so `undone_stops` has its own advice.
            if change.field.ends_with(STOPPED) {
                continue;
            }
            let Some(number) = undone_revision(history, release.number, &service.name, change) else {
                continue;
            };
            let field = &change.field;
            let from = readable(field, change.before.as_deref());
            let to = readable(field, change.after.as_deref());
            warnings.push(format!(
                "WARNING: this release undoes a manual change of {} (revision {number}): {field} goes from {from} back to \
                 {to}; to keep the change, make it in the Compose file",
                service.name
            ));
        }
    }
    warnings
}

/// Returns a warning if `release` starts services that are stopped, as alerts advise for a harmful job. The history
/// does not record a stop.
#[must_use]
pub fn undone_stops(release: &Revision) -> Option<String> {
    let is_start = |change: &FieldChange| change.field.ends_with(STOPPED) && change.before.as_deref() == Some("true");
    let services = release.services.iter();
    let started: Vec<&str> = services
        .filter(|service| service.action == "update" && service.changes.iter().any(is_start))
        .map(|service| service.name.as_str())
        .collect();
    if started.is_empty() {
        return None;
    }
    Some(format!(
        "WARNING: this release undoes the stop of {}; to stop a service again, run `shoal service update --label-add \
         {STOPPED}=true SERVICE`",
        started.join(", ")
    ))
}

/// Returns the last revision that changed the service, if it was a manual removal.
fn manual_removal(history: &[Revision], release: u64, service: &str) -> Option<u64> {
    let (revision, entry) = applied_entries(history, release, service).next()?;
    (revision.origin == "direct" && entry.action == "remove").then_some(revision.number)
}

/// Returns the changes of a service before the revision `release`, newest first.
fn applied_entries<'a>(
    history: &'a [Revision],
    release: u64,
    service: &'a str,
) -> impl Iterator<Item = (&'a Revision, &'a RevisionService)> {
    let earlier = history.iter().rev().filter(move |revision| revision.number < release);
    let in_effect = earlier.filter(|revision| revision.state != RevisionState::Reverted);
    in_effect.filter_map(move |revision| {
        let mut entries = revision.services.iter();
        Some((revision, entries.find(|entry| entry.name == service && entry.applied)?))
    })
}

/// Returns the manual revision that `change` undoes. The search ends at the last release that set the field.
fn undone_revision(history: &[Revision], release: u64, service: &str, change: &FieldChange) -> Option<u64> {
    for (revision, entry) in applied_entries(history, release, service) {
        if entry.action != "update" {
            return None;
        }
        let Some(earlier) = entry.changes.iter().find(|earlier| earlier.field == change.field) else {
            continue;
        };
        if revision.origin != "direct" {
            return None;
        }
        if earlier.before == change.after || restricts_access(&change.field) {
            return Some(revision.number);
        }
    }
    None
}

/// Any new value of such a label may admit someone whom the manual change has locked out.
fn restricts_access(field: &str) -> bool {
    [ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_FORWARD_AUTH]
        .iter()
        .any(|label| field.contains(label))
}

fn readable(field: &str, value: Option<&str>) -> String {
    let text = value.unwrap_or("unset");
    match text.parse::<u64>() {
        Ok(bytes) if field.ends_with("Bytes") => byte_size(bytes),
        Ok(_) | Err(_) => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has an origin, and the memory limit before and after it in MiB. The last step is the release.
    fn history(steps: &[(&str, u64, u64)]) -> Vec<Revision> {
        let mut revisions = Vec::new();
        for (number, &(origin, before, after)) in (1..).zip(steps) {
            let change = FieldChange {
                field: "Resources.Limits.MemoryBytes".to_owned(),
                before: Some((before << 20).to_string()),
                after: Some((after << 20).to_string()),
            };
            let service = RevisionService {
                name: "shop_web".to_owned(),
                action: "update".to_owned(),
                applied: true,
                changes: vec![change],
                ..RevisionService::default()
            };
            revisions.push(Revision {
                number,
                origin: origin.to_owned(),
                services: vec![service],
                ..Revision::default()
            });
        }
        revisions
    }

    fn warnings(revisions: &[Revision]) -> String {
        undone_changes(revisions.last().unwrap(), revisions).join("\n")
    }

    #[test]
    fn a_return_to_the_value_of_the_files_is_reported() {
        let text = warnings(&history(&[
            ("direct", 32, 64),
            ("direct", 64, 128),
            ("deploy", 128, 32),
        ]));
        assert!(text.contains("of shop_web (revision 1)"), "{text}");
        assert!(text.contains("from 128 MiB back to 32 MiB"), "{text}");
    }

    #[test]
    fn the_return_of_a_removed_service_is_reported() {
        for (origin, is_reported) in [("direct", true), ("deploy", false)] {
            let mut revisions = history(&[(origin, 32, 32), ("deploy", 32, 32)]);
            revisions[0].services[0].action = "remove".to_owned();
            revisions[1].services[0].action = "create".to_owned();
            let text = warnings(&revisions);
            assert_eq!(text.contains("removal of shop_web (revision 1)"), is_reported, "{text}");
        }
    }

    #[test]
    fn the_start_of_a_stopped_service_is_reported() {
        let mut release = history(&[("deploy", 32, 64)]).remove(0);
        assert_eq!(undone_stops(&release), None);
        release.services[0].changes.push(FieldChange {
            field: format!("Labels.{STOPPED}"),
            before: Some("true".to_owned()),
            after: None,
        });
        let warning = undone_stops(&release).unwrap();
        assert!(warning.contains("the stop of shop_web;"), "{warning}");
    }

    #[test]
    fn any_change_of_a_manual_restriction_is_reported() {
        let mut revisions = history(&[("direct", 32, 64), ("deploy", 64, 128)]);
        for revision in &mut revisions {
            revision.services[0].changes[0].field = "Labels.shoal.route.allow".to_owned();
        }
        assert!(warnings(&revisions).contains("(revision 1)"));
    }

    #[test]
    fn an_edit_of_the_files_is_not_reported() {
        assert_eq!(warnings(&history(&[("direct", 32, 64), ("deploy", 64, 128)])), "");
        assert_eq!(warnings(&history(&[("deploy", 32, 64), ("deploy", 64, 32)])), "");
    }

    #[test]
    fn a_manual_change_outlasts_only_a_reverted_release() {
        let mut revisions = history(&[("direct", 32, 64), ("deploy", 64, 128), ("deploy", 64, 32)]);
        assert_eq!(warnings(&revisions), "");
        revisions[1].state = RevisionState::Reverted;
        assert!(warnings(&revisions).contains("(revision 1)"));
    }
}
