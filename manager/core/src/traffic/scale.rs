//! Keeps a service's stored number of replicas in line with its autoscaling labels.

use shoal_proto::model::{AutoscaleSettings, Scale, Service, ServiceMode, ServiceSpec};

use crate::admission::autoscale_problem;

/// Gives an update of an autoscaled service the stored `replicas`. Clients send back the current count, or their default.
pub(crate) fn keep_replicas(current: &Service, spec: &mut ServiceSpec) {
    if current.scale.is_some()
        && let Ok(Some(settings)) = AutoscaleSettings::from_labels(&spec.labels)
        && let (Some(stored), ServiceMode::Replicated { replicas }) = (current.spec.mode.replicas(), &mut spec.mode)
    {
        *replicas = stored.min(settings.max);
    }
}

/// Starts or ends autoscaling after a change of the spec, and applies a new range. The count starts at `running` or above.
pub(crate) fn follow_spec(service: &mut Service, running: u64) {
    let (Ok(Some(settings)), None) =
        (AutoscaleSettings::from_labels(&service.spec.labels), autoscale_problem(&service.spec))
    else {
        service.scale = None;
        return;
    };
    let replicas = service.spec.mode.replicas().unwrap_or_default().max(running);
    let first = || Scale { replicas, reason: "autoscaling was turned on".to_owned(), ..Scale::default() };
    let current = service.scale.get_or_insert_with(|| Box::new(first())).replicas;
    let AutoscaleSettings { min, max, .. } = settings;
    if !(min..=max).contains(&current) {
        set(service, current.clamp(min, max), &format!("the range is {min}-{max}"));
    }
}

pub(crate) fn set(service: &mut Service, replicas: u64, reason: &str) {
    if let Some(scale) = &mut service.scale {
        scale.replicas = replicas;
        reason.clone_into(&mut scale.reason);
    }
}
