//! Validation of the cluster settings.

use shoal_proto::model::{
    ClusterSpec, ControlError, ControlErrorKind, LogConfig, NODE_GRACE_PERIOD, ProxySettings, UserPort,
    WAIT_FOR_VOLUMES, WaitForVolumes,
};
use shoal_syntax::label::{self, ACME_EAB, ALERT_DELAY, ENCRYPT_NETWORKS};

use super::Problems;
use super::backups::check_swarm_backups;
use super::control_characters::check_default_log_tag;
use super::dns::check_dns_settings;
use super::floating::check_new_addresses;
use super::routes::check_proxy_settings;
use super::stored_labels::are_same;
use crate::labels::ACME_PREFIX;
use crate::labels::dns::DNS_PREFIX;
use crate::labels::floating::{FLOATING_PREFIX, FloatingSettings};
use crate::limits::{CERTIFICATE_LIFETIME_MAX, CERTIFICATE_LIFETIME_MIN, HEARTBEAT_MIN};
use crate::store::Tables;

/// Validates an update of the swarm's spec from `stored` to `spec`.
///
/// A group of labels is checked only if it changes. An earlier release stored any value, and an invalid one must not
/// block unrelated updates.
pub(crate) fn check_cluster_update(
    tables: &Tables,
    stored: &ClusterSpec,
    spec: &ClusterSpec,
) -> Result<(), ControlError> {
    let is_changed = |prefix: &&str| !are_same(&stored.labels, &spec.labels, prefix);
    // `check_cluster` validates every label that it finds, so it gets a copy without the unchanged ones.
    let mut checked = spec.clone();
    let single_labels = [ALERT_DELAY, ENCRYPT_NETWORKS, NODE_GRACE_PERIOD, WAIT_FOR_VOLUMES];
    for label in single_labels.into_iter().filter(|label| !is_changed(label)) {
        checked.labels.remove(label);
    }
    if !is_changed(&FLOATING_PREFIX) {
        checked.labels.retain(|key, _| !key.starts_with(FLOATING_PREFIX));
    }
    check_cluster(&checked)?;
    check_new_addresses(tables, &stored.labels, &spec.labels)?;
    if [ProxySettings::PREFIX, ACME_PREFIX].iter().any(is_changed) {
        check_proxy_settings(tables, &spec.labels)?;
    }
    if [DNS_PREFIX, ACME_EAB].iter().any(is_changed) {
        check_dns_settings(tables, &spec.labels)?;
    }
    if ["shoal.backup.", "shoal.snapshot.", "shoal.standby"]
        .iter()
        .any(is_changed)
    {
        check_swarm_backups(tables, &spec.labels)?;
    }
    if is_changed(&"shoal.users.") {
        UserPort::from_labels(&spec.labels).map_err(|error| ControlError::new(ControlErrorKind::Invalid, error))?;
    }
    Ok(())
}

/// Validates a cluster spec. Zero values select the defaults.
pub(crate) fn check_cluster(spec: &ClusterSpec) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    let expiry = spec.ca.node_certificate_expiry;
    problems.add_if(!expiry.is_zero() && expiry < CERTIFICATE_LIFETIME_MIN, || {
        format!("minimum certificate expiry time is 1h0m0s: NodeCertExpiry is {expiry:?}")
    });
    problems.add_if(expiry > CERTIFICATE_LIFETIME_MAX, || {
        let [max_hours, requested_hours] = [CERTIFICATE_LIFETIME_MAX, expiry].map(|time| time.as_secs() / 3600);
        format!("maximum certificate expiry time is {max_hours}h: NodeCertExpiry is {requested_hours}h")
    });
    let period = spec.heartbeat_period;
    problems.add_if(!period.is_zero() && period < HEARTBEAT_MIN, || {
        format!(
            "Dispatcher.HeartbeatPeriod {period:?} is too short: use at least {HEARTBEAT_MIN:?}, or 0 for the default"
        )
    });
    for key in [ALERT_DELAY, NODE_GRACE_PERIOD] {
        if let Err(problem) = label::duration(&spec.labels, key) {
            problems.add(problem);
        }
    }
    if let Err(problem) = label::boolean(&spec.labels, ENCRYPT_NETWORKS) {
        problems.add(problem);
    }
    if let Err(problem) = WaitForVolumes::from_labels(&spec.labels) {
        problems.add(problem);
    }
    if let Err(problem) = FloatingSettings::from_labels(&spec.labels) {
        problems.add(problem);
    }
    if let Some(Err(errors)) = spec.log_driver.as_ref().map(LogConfig::parse) {
        for problem in errors {
            problems.add(format!("TaskDefaults: {problem}"));
        }
    }
    check_default_log_tag(spec.log_driver.as_ref(), &mut problems);
    problems.check_size("swarm", spec, "shorten its labels");
    problems.into_result()
}
