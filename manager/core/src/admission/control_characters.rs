//! Rejects control characters in values that are written to line-based files or log headers.
//!
//! A newline in such a value would add a line to a container's /etc/hosts, /etc/hostname or resolv.conf, or forge a
//! syslog record. Values that a stored service already has are accepted, so that it can still be scaled and updated.

use std::collections::BTreeSet;

use shoal_proto::model::{ControlError, LogDriver, NodeDescription, ServiceSpec};

use super::Problems;
use super::templates::sample_hostname;

/// Checks the description that a node reports.
///
/// # Errors
/// Fails if the hostname contains a control character.
pub fn check_node_description(description: &NodeDescription) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    check_value("Description.Hostname", &description.hostname, &mut problems);
    problems.into_result()
}

/// Checks the values of `spec` that the `stored` spec does not have.
pub(super) fn check_control_characters(spec: &ServiceSpec, stored: Option<&ServiceSpec>, problems: &mut Problems) {
    let stored = stored.map(restricted_values).unwrap_or_default();
    for (field, value) in restricted_values(spec).difference(&stored) {
        check_value(field, value, problems);
    }
}

/// Checks the tag of the swarm's default log driver.
pub(super) fn check_default_log_tag(driver: Option<&LogDriver>, problems: &mut Problems) {
    if let Some(tag) = log_tag(driver) {
        check_value("TaskDefaults.LogDriver.Options.tag", tag, problems);
    }
}

/// Returns the values to check, each with the name of its API field.
fn restricted_values(spec: &ServiceSpec) -> BTreeSet<(&'static str, String)> {
    let container = &spec.task.container;
    let fields: [(&str, Vec<String>); 9] = [
        ("ContainerSpec.Hostname", sample_hostname(spec).into_iter().collect()),
        // Like a line of /etc/hosts, an entry may separate its address and names with tabs.
        (
            "ContainerSpec.Hosts",
            container.hosts.iter().map(|entry| entry.replace('\t', " ")).collect(),
        ),
        ("ContainerSpec.DNSConfig.Nameservers", container.dns.nameservers.clone()),
        ("ContainerSpec.DNSConfig.Search", container.dns.search.clone()),
        ("ContainerSpec.DNSConfig.Options", container.dns.options.clone()),
        ("ContainerSpec.User", container.user.iter().cloned().collect()),
        ("ContainerSpec.Groups", container.groups.clone()),
        (
            "LogDriver.Options.tag",
            log_tag(spec.task.log_driver.as_ref()).into_iter().cloned().collect(),
        ),
        (
            "Networks.Aliases",
            spec.task
                .networks
                .iter()
                .flat_map(|network| network.aliases.clone())
                .collect(),
        ),
    ];
    fields
        .into_iter()
        .flat_map(|(field, values)| values.into_iter().map(move |value| (field, value)))
        .collect()
}

fn log_tag(driver: Option<&LogDriver>) -> Option<&String> {
    driver?.options.get("tag")
}

fn check_value(field: &str, value: &str, problems: &mut Problems) {
    if let Some(character) = value.chars().find(|character| character.is_control()) {
        problems.add(format!(
            "invalid {field} {value:?}: remove the control character {character:?}"
        ));
    }
}
