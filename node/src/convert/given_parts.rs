//! Lets inspect return a service spec in the form in which the client sent it.
//!
//! A *part* is an optional piece of the API's spec, such as `Placement` or `UpdateConfig.Monitor`. The model does not
//! tell an omitted part from one that holds only defaults, but tools that compare specs do. The names of the parts that
//! the client sent are therefore stored with the spec, so those names must never change.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::types;
use shoal_proto::model::{GivenParts, UpdateConfig};

use super::validation::nanoseconds;

/// The managers' default initial restart delay.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// The workers' default stop grace period.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// Whether a response shows defaults for the parts that the client left out: the API's `insertDefaults`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defaults {
    Omit,
    Insert,
}

/// Lists the optional parts that a client's spec has. The spec is not changed: it is borrowed mutably only because
/// [`Visitor`] also restores parts.
pub(super) fn given_parts(spec: &mut types::ServiceSpec) -> GivenParts {
    let mut names = BTreeSet::new();
    Visitor::Record(&mut names).service(spec);
    GivenParts(Some(names))
}

/// Restores the client's form of a spec that was converted from the model. Adds each part that the client sent. A part
/// that it did not send is removed if it holds only defaults, unless `defaults` is [`Defaults::Insert`].
pub(super) fn restore_parts(spec: &mut types::ServiceSpec, given: &GivenParts, defaults: Defaults) {
    if let Some(names) = &given.0 {
        Visitor::Restore(names, defaults).service(spec);
    }
    if defaults == Defaults::Insert {
        if let Some(policy) = &mut spec.task_template.restart_policy {
            policy.delay.get_or_insert(nanoseconds(RESTART_DELAY));
        }
        if let Some(container) = &mut spec.task_template.container_spec {
            container.stop_grace_period.get_or_insert(nanoseconds(STOP_GRACE));
        }
    }
}

/// Walks the optional parts of a spec, so that recording and restoring agree on them.
enum Visitor<'a> {
    /// Collects the names of the parts that are present.
    Record(&'a mut BTreeSet<String>),
    /// Adds the named parts, and removes the unnamed ones as [`restore_parts`] describes.
    Restore(&'a BTreeSet<String>, Defaults),
}

impl Visitor<'_> {
    /// Visits one part and returns it. `default` is the value that means the same as omitting it.
    fn part<'p, T: PartialEq>(&mut self, name: &str, part: &'p mut Option<T>, default: T) -> Option<&'p mut T> {
        match self {
            Self::Record(names) => {
                if part.is_some() {
                    names.insert(name.to_owned());
                }
            }
            Self::Restore(names, _) if names.contains(name) => return Some(part.get_or_insert(default)),
            Self::Restore(_, Defaults::Omit) if part.as_ref() == Some(&default) => *part = None,
            Self::Restore(..) => {}
        }
        part.as_mut()
    }

    /// Visits a field that the API omits when it is zero, by treating it as a part that is absent when zero.
    fn field<T: Copy + Default + PartialEq>(&mut self, name: &str, field: &mut T, default: T) {
        let mut part = if *field == T::default() { None } else { Some(*field) };
        *field = self.part(name, &mut part, default).copied().unwrap_or_default();
    }

    fn service(&mut self, spec: &mut types::ServiceSpec) {
        let UpdateConfig {
            parallelism, monitor, ..
        } = UpdateConfig::default();
        let monitor = nanoseconds(monitor);
        let configs = [
            ("UpdateConfig", &mut spec.update_config),
            ("RollbackConfig", &mut spec.rollback_config),
        ];
        for (name, config) in configs {
            let default = types::UpdateConfig {
                parallelism,
                monitor,
                ..Default::default()
            };
            if let Some(config) = self.part(name, config, default) {
                self.field(&format!("{name}.Monitor"), &mut config.monitor, monitor);
            }
        }
        let endpoint = types::EndpointSpec {
            mode: Some(types::EndpointMode::Vip),
            ports: Vec::new(),
        };
        self.part("EndpointSpec", &mut spec.endpoint_spec, endpoint);
        self.task(&mut spec.task_template);
    }

    fn task(&mut self, task: &mut types::TaskSpec) {
        if let Some(resources) = self.part("Resources", &mut task.resources, Default::default()) {
            self.part("Limits", &mut resources.limits, Default::default());
            self.part("Reservations", &mut resources.reservations, Default::default());
        }
        let policy = types::RestartPolicy {
            max_attempts: Some(0),
            window: Some(0),
            ..Default::default()
        };
        if let Some(policy) = self.part("RestartPolicy", &mut task.restart_policy, policy) {
            self.part("RestartPolicy.Window", &mut policy.window, 0);
        }
        self.part("Placement", &mut task.placement, Default::default());
        if let Some(container) = &mut task.container_spec {
            self.container(container);
        }
    }

    fn container(&mut self, container: &mut types::ContainerSpec) {
        self.part("DNSConfig", &mut container.dns_config, Default::default());
        if let Some(privileges) = self.part("Privileges", &mut container.privileges, Default::default()) {
            let seccomp = types::SeccompOpts {
                mode: "default".to_owned(),
                ..Default::default()
            };
            self.part("Seccomp", &mut privileges.seccomp, seccomp);
            let app_armor = types::AppArmorOpts {
                mode: "default".to_owned(),
            };
            self.part("AppArmor", &mut privileges.app_armor, app_armor);
            // Shoal applies no SELinux labels, so only this record keeps the request to disable them.
            if let Some(context) = self.part("SELinuxContext", &mut privileges.selinux_context, Default::default()) {
                self.field("SELinuxContext.Disable", &mut context.disable, true);
            }
        }
        for mount in &mut container.mounts {
            let name = |options: &str| format!("{options} {}", mount.target);
            let bind = types::BindOptions {
                propagation: "rprivate".to_owned(),
                ..Default::default()
            };
            self.part(&name("BindOptions"), &mut mount.bind_options, bind);
            self.part(&name("VolumeOptions"), &mut mount.volume_options, Default::default());
            self.part(&name("TmpfsOptions"), &mut mount.tmpfs_options, Default::default());
        }
    }
}
