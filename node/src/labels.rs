//! The registry of `shoal.*` labels, and the warnings about labels that are misspelled or in the wrong place.
//!
//! Such a label has no effect, but earlier releases accepted it, so it is not refused. The managers validate the values
//! of the labels that do have an effect. A test compares the registry with docs/reference/labels.md.

use shoal_proto::model::{
    AUTOSCALE, AutoscaleSettings, CANARY, CanaryDeadlines, Labels, ROUTE, RouteSpec, ServiceSpec,
};

use crate::limits::VALIDATION_ERRORS_MAX;

const PREFIX: &str = "shoal.";

/// The kind of object that carries a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LabelTarget {
    Service,
    ServiceContainer,
    StandaloneContainer,
    Swarm,
    /// An object that only Shoal labels.
    SetByShoal,
}

/// Every label, with the objects on which it has an effect.
const REGISTRY: &[(&str, &[LabelTarget])] = &[
    ("shoal.acme.ca", &[LabelTarget::Swarm]),
    ("shoal.acme.directory", &[LabelTarget::Swarm]),
    ("shoal.acme.email", &[LabelTarget::Swarm]),
    ("shoal.api", &[LabelTarget::ServiceContainer]),
    ("shoal.at-most-one", &[LabelTarget::Service]),
    ("shoal.autoscale", &[LabelTarget::Service]),
    ("shoal.autoscale.cpu", &[LabelTarget::Service]),
    ("shoal.autoscale.idle", &[LabelTarget::Service]),
    ("shoal.autoscale.requests", &[LabelTarget::Service]),
    ("shoal.backup.command", &[LabelTarget::Service]),
    ("shoal.backup.keep", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.backup.schedule", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.backup.secret", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.backup.timezone", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.backup.to", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.backup.verify-schedule", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.canary", &[LabelTarget::Service]),
    ("shoal.canary.promote-after", &[LabelTarget::Service]),
    ("shoal.canary.rollback-after", &[LabelTarget::Service]),
    ("shoal.confined", &[LabelTarget::Service]),
    ("shoal.depends-on", &[LabelTarget::Service]),
    ("shoal.devices", &[LabelTarget::ServiceContainer]),
    ("shoal.node-grace-period", &[LabelTarget::Swarm]),
    ("shoal.one-off-of", &[LabelTarget::Service]),
    ("shoal.pre-start", &[LabelTarget::Service]),
    ("shoal.privileged", &[LabelTarget::ServiceContainer]),
    ("shoal.proxy.http-port", &[LabelTarget::Swarm]),
    ("shoal.proxy.https-port", &[LabelTarget::Swarm]),
    ("shoal.proxy.nodes", &[LabelTarget::Swarm]),
    ("shoal.proxy.protocol", &[LabelTarget::Swarm]),
    ("shoal.proxy.trusted", &[LabelTarget::Swarm]),
    ("shoal.rebalance", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.reschedule-after", &[LabelTarget::Service]),
    ("shoal.route", &[LabelTarget::Service]),
    ("shoal.route.allow", &[LabelTarget::Service]),
    ("shoal.route.basic-auth", &[LabelTarget::Service]),
    ("shoal.route.certificate", &[LabelTarget::Service]),
    ("shoal.route.h2c", &[LabelTarget::Service]),
    ("shoal.route.max-body", &[LabelTarget::Service]),
    ("shoal.route.redirect", &[LabelTarget::Service]),
    ("shoal.route.sticky", &[LabelTarget::Service]),
    ("shoal.route.strip-prefix", &[LabelTarget::Service]),
    ("shoal.schedule", &[LabelTarget::Service]),
    ("shoal.schedule.concurrency", &[LabelTarget::Service]),
    ("shoal.schedule.history", &[LabelTarget::Service]),
    ("shoal.schedule.missed", &[LabelTarget::Service]),
    ("shoal.schedule.timezone", &[LabelTarget::Service]),
    ("shoal.shm-size", &[LabelTarget::ServiceContainer]),
    ("shoal.snapshot.binds", &[LabelTarget::Service]),
    ("shoal.snapshot.command", &[LabelTarget::Service]),
    ("shoal.snapshot.max-freeze", &[LabelTarget::Service]),
    ("shoal.snapshot.skip", &[LabelTarget::Service]),
    ("shoal.standby", &[LabelTarget::Service]),
    ("shoal.standby.failover-after", &[LabelTarget::Service]),
    ("shoal.standby.max-age", &[LabelTarget::Service]),
    ("shoal.users.names", &[LabelTarget::Swarm]),
    ("shoal.users.port", &[LabelTarget::Swarm]),
    ("shoal.version-of", &[LabelTarget::SetByShoal]),
    ("shoal.wait-for-volumes", &[LabelTarget::Service, LabelTarget::Swarm]),
    ("shoal.watch-image", &[LabelTarget::Service]),
];

impl LabelTarget {
    fn noun(self) -> &'static str {
        match self {
            Self::Service => "a service",
            Self::ServiceContainer => "a service's containers",
            Self::StandaloneContainer => "a standalone container",
            Self::Swarm => "the swarm",
            Self::SetByShoal => "an earlier version of a secret or config",
        }
    }

    /// Says how to set a label on this kind of object.
    fn advice(self) -> String {
        let noun = self.noun();
        match self {
            Self::Service => format!("set it on {noun}, with --label or under deploy.labels in a stack file"),
            Self::ServiceContainer => {
                format!("set it on {noun}, with --container-label or under the service's labels in a stack file")
            }
            Self::StandaloneContainer => format!("set it on {noun}, with --label"),
            Self::Swarm => format!("set it on {noun}, in Spec.Labels"),
            Self::SetByShoal => format!("Shoal sets it on {noun}"),
        }
    }
}

fn autoscale_warning(labels: &Labels) -> Option<String> {
    let mut options = labels.keys().filter(|key| key.starts_with("shoal.autoscale."));
    match AutoscaleSettings::from_labels(labels).ok()? {
        None => Some(format!("label {:?} has no effect without the label {AUTOSCALE}", options.next()?)),
        Some(AutoscaleSettings { min: 0, .. }) => None,
        Some(_) => Some(format!(
            "label {:?} has no effect unless the minimum is 0",
            options.find(|key| key.ends_with(".idle"))?
        )),
    }
}

/// Returns the warnings about the labels of a service and of its containers.
pub(crate) fn service_warnings(spec: &ServiceSpec) -> Vec<String> {
    let mut found = warnings(&spec.labels, LabelTarget::Service);
    if let Some((option, _)) = RouteSpec::labels(&spec.labels).next()
        && option != ROUTE
    {
        found.push(format!("label {option:?} has no effect without the label {ROUTE}"));
    }
    if let Some(option) = CanaryDeadlines::label(&spec.labels)
        && !spec.labels.contains_key(CANARY)
    {
        found.push(format!("label {option:?} has no effect without the label {CANARY}"));
    }
    found.extend(autoscale_warning(&spec.labels));
    found.extend(shoal_manager::protection::warnings::of_spec(spec));
    found.extend(warnings(&spec.task.container.labels, LabelTarget::ServiceContainer));
    found
}

/// Returns a warning for each label that seems meant for Shoal and has no effect on `target`.
pub(crate) fn warnings(labels: &Labels, target: LabelTarget) -> Vec<String> {
    let mut all = labels.keys().filter_map(|key| warning(key, target));
    let mut found: Vec<String> = all.by_ref().take(VALIDATION_ERRORS_MAX).collect();
    if all.next().is_some() {
        found.push(format!("more labels have no effect on {}", target.noun()));
    }
    found
}

fn warning(key: &str, target: LabelTarget) -> Option<String> {
    let noun = target.noun();
    let Some((name, targets)) = nearest(key) else {
        return key
            .starts_with(PREFIX)
            .then(|| format!("unknown label {key:?} has no effect on {noun}: the prefix {PREFIX:?} is reserved"));
    };
    let advice = targets.first()?.advice();
    match (key == name, targets.contains(&target)) {
        (true, true) => None,
        (true, false) => Some(format!("label {name} has no effect on {noun}: {advice}")),
        (false, true) => Some(format!("unknown label {key:?} has no effect on {noun}: did you mean {name}?")),
        (false, false) => {
            Some(format!("unknown label {key:?} has no effect on {noun}: did you mean {name}? If so, {advice}"))
        }
    }
}

/// Returns the registered label that `key` most likely stands for, by edit distance and ignoring case. Half of what
/// follows the prefix may differ. A key without the prefix probably belongs to another tool, so only one edit may.
fn nearest(key: &str) -> Option<(&'static str, &'static [LabelTarget])> {
    let key = key.to_ascii_lowercase();
    let candidates = REGISTRY.iter().filter_map(|&(name, targets)| {
        let edits_max = if key.starts_with(PREFIX) { (name.len() - PREFIX.len()) / 2 } else { 1 };
        // This also bounds the work for a long key.
        if key.len().abs_diff(name.len()) > edits_max {
            return None;
        }
        let edits = strsim::osa_distance(&key, name);
        (edits <= edits_max).then_some((edits, name, targets))
    });
    candidates.min().map(|(_, name, targets)| (name, targets))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_manual_lists_each_label_where_it_belongs() {
        let mut documented = BTreeSet::new();
        for section in include_str!("../../docs/reference/labels.md").split("\n## ").skip(1) {
            let target = match section.lines().next().unwrap() {
                "Routes" | "Services" | "Backups and standby copies" | "Cron schedules" => LabelTarget::Service,
                "Containers of a service" => LabelTarget::ServiceContainer,
                "The swarm" => LabelTarget::Swarm,
                "Labels that Shoal sets" => LabelTarget::SetByShoal,
                _ => continue,
            };
            // A label counts if the section's introduction or the first column of its table names it.
            let introduction = section.split("\n|").next().unwrap();
            let first_column = section.lines().filter_map(|line| line.split('|').nth(1));
            let names = first_column.chain([introduction]).flat_map(|text| text.split('`'));
            documented.extend(names.filter(|name| name.starts_with(PREFIX)).map(|name| (name, target)));
        }
        let registered = REGISTRY.iter().flat_map(|(name, targets)| targets.iter().map(|target| (*name, *target)));
        assert_eq!(documented, registered.collect());
    }

    #[test]
    fn a_misspelled_label_gets_the_nearest_one() {
        for (key, expected) in [
            ("shoal.wait-for-volume", "shoal.wait-for-volumes"),
            ("shoal.at-most-once", "shoal.at-most-one"),
            ("shoal.at_most_one", "shoal.at-most-one"),
            ("shoal.shedule", "shoal.schedule"),
            ("shoal.schedule-timezone", "shoal.schedule.timezone"),
            ("SHOAL.REBALANCE", "shoal.rebalance"),
            ("shaol.schedule", "shoal.schedule"),
            ("shoal-schedule", "shoal.schedule"),
        ] {
            let message = format!("unknown label \"{key}\" has no effect on a service: did you mean {expected}?");
            assert_eq!(warning(key, LabelTarget::Service), Some(message));
        }
        let unlike_any = warning("shoal.team", LabelTarget::Service).unwrap();
        assert!(unlike_any.ends_with("is reserved"), "{unlike_any}");
    }

    #[test]
    fn a_misplaced_label_gets_the_right_place() {
        for (key, target, expected) in [
            ("shoal.schedule", LabelTarget::ServiceContainer, "under deploy.labels"),
            ("shoal.shedule", LabelTarget::ServiceContainer, "shoal.schedule? If so, set it on a service,"),
            ("shoal.privileged", LabelTarget::StandaloneContainer, "--container-label"),
            ("shoal.node-grace-period", LabelTarget::Service, "set it on the swarm"),
            ("shoal.at-most-one", LabelTarget::Swarm, "no effect on the swarm"),
            ("shoal.version-of", LabelTarget::Service, "Shoal sets it"),
        ] {
            let message = warning(key, target).unwrap();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn correct_labels_and_those_of_other_tools_get_no_warning() {
        for (name, targets) in REGISTRY {
            assert!(targets.iter().all(|target| warning(name, *target).is_none()), "{name}");
        }
        for key in ["", "shoal", "schedule", "local.devices", "com.example.shoal.schedule", "größe"] {
            assert_eq!(warning(key, LabelTarget::Service), None);
        }
    }

    #[test]
    fn the_number_of_warnings_is_bounded() {
        let labels = (0..100).map(|number| (format!("shoal.{number}"), String::new())).collect();
        let found = warnings(&labels, LabelTarget::Service);
        assert_eq!(found[VALIDATION_ERRORS_MAX..], ["more labels have no effect on a service"]);
    }
}
