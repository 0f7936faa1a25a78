//! Turns Docker's device requests, including those of `--gpus`, into the names of Container Device Interface (CDI)
//! devices. A qualified name has the form `KIND=DEVICE`, such as `nvidia.com/gpu=0`. This module does no I/O.

use crate::{ContainerError, DeviceRequest};

/// A vendor of GPUs.
struct Vendor {
    /// Its names as a request's driver.
    drivers: &'static [&'static str],
    /// The CDI kind of its GPUs.
    kind: &'static str,
    /// The capabilities that select it if a request names no driver.
    capabilities: &'static [&'static str],
}

impl Vendor {
    /// Returns whether the request names this vendor's driver. A request without a driver lists alternative sets of
    /// capabilities instead, and the vendor must offer every capability of at least one set.
    fn can_serve(&self, request: &DeviceRequest) -> bool {
        if !request.driver.is_empty() {
            return self.drivers.contains(&request.driver.as_str());
        }
        request.capabilities.iter().any(|required| self.offers_all(required))
    }

    fn offers_all(&self, required: &[String]) -> bool {
        required.iter().all(|name| self.capabilities.contains(&name.as_str()))
    }

    /// Returns the names in `known` that are this vendor's GPUs.
    fn gpus_among(&self, known: &[&str]) -> Vec<String> {
        let mut gpus = Vec::new();
        for &name in known {
            if name.split_once('=').is_some_and(|(kind, _)| kind == self.kind) {
                gpus.push(name.to_owned());
            }
        }
        gpus
    }

    /// Turns a GPU's index or UUID into its qualified name. A name that is already qualified stays as it is.
    fn qualify(&self, id: &str) -> String {
        if id.contains('=') {
            id.to_owned()
        } else {
            format!("{}={id}", self.kind)
        }
    }

    /// Returns the qualified names that the request selects. `gpus` are this vendor's GPUs on the host.
    fn select(&self, request: &DeviceRequest, gpus: Vec<String>) -> Vec<String> {
        let wants_all = request.count < 0;
        if wants_all {
            // A specification may describe all GPUs together as one device.
            let all_gpus = self.qualify("all");
            return if gpus.contains(&all_gpus) { vec![all_gpus] } else { gpus };
        }
        if request.count == 0 {
            return request.device_ids.iter().map(|id| self.qualify(id)).collect();
        }
        // A count selects the GPUs 0, 1 and so on. If the host has fewer, the caller fails to resolve a name and
        // reports that. One surplus name is enough for this, so a huge count does not build a huge list.
        let requested = usize::try_from(request.count).unwrap_or(usize::MAX);
        let count = requested.min(gpus.len() + 1);
        (0..count).map(|index| self.qualify(&index.to_string())).collect()
    }
}

const VENDORS: [Vendor; 2] = [
    Vendor {
        drivers: &["nvidia", "nvidia.cdi"],
        kind: "nvidia.com/gpu",
        capabilities: &[
            "gpu", "nvidia", "compute", "compat32", "graphics", "utility", "video", "display",
        ],
    },
    Vendor {
        drivers: &["amd"],
        kind: "amd.com/gpu",
        capabilities: &["gpu", "amd"],
    },
];

/// Validates the request without looking at the host's devices.
pub(super) fn check_request(request: &DeviceRequest) -> Result<(), ContainerError> {
    let is_cdi = request.driver == "cdi";
    let message = if is_cdi && request.count != 0 {
        format!(
            "unexpected count in CDI device request: remove the count {} and name the devices",
            request.count
        )
    } else if let Some(option) = request.options.keys().next() {
        format!("unexpected options in CDI device request: remove {option:?}")
    } else if request.count != 0 && !request.device_ids.is_empty() {
        "cannot set both Count and DeviceIDs on device request".to_owned()
    } else if let Some(name) = request.device_ids.iter().find(|name| is_cdi && !is_qualified(name)) {
        format!("invalid CDI device name {name:?}: use VENDOR/CLASS=NAME, such as nvidia.com/gpu=0")
    } else {
        return Ok(());
    };
    Err(ContainerError::InvalidRequest(message))
}

fn is_qualified(name: &str) -> bool {
    name.split_once('=')
        .is_some_and(|(kind, device)| kind.contains('/') && !device.is_empty())
}

/// Returns the qualified CDI names that a request selects. `known` lists the names of the host's devices.
pub(super) fn device_names(request: &DeviceRequest, known: &[&str]) -> Result<Vec<String>, ContainerError> {
    if request.driver == "cdi" {
        return Ok(request.device_ids.clone());
    }
    // Use the first suitable vendor that has GPUs on this host.
    for vendor in VENDORS.iter().filter(|vendor| vendor.can_serve(request)) {
        let gpus = vendor.gpus_among(known);
        if !gpus.is_empty() {
            return Ok(vendor.select(request, gpus));
        }
    }
    Err(no_driver(request))
}

fn no_driver(request: &DeviceRequest) -> ContainerError {
    let lists: Vec<String> = request
        .capabilities
        .iter()
        .map(|list| format!("[{}]", list.join(" ")))
        .collect();
    ContainerError::InvalidRequest(format!(
        "could not select device driver {:?} with capabilities: [{}]: no CDI specification on this host describes such \
         a GPU; create one with `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml` or `amd-ctk cdi generate`",
        request.driver,
        lists.join(" ").escape_debug(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [&str; 4] = [
        "amd.com/gpu=0",
        "nvidia.com/gpu=0",
        "nvidia.com/gpu=1",
        "nvidia.com/gpu=all",
    ];

    fn gpus(count: i64, ids: &[&str]) -> DeviceRequest {
        let device_ids = ids.iter().map(|id| (*id).to_owned()).collect();
        DeviceRequest {
            count,
            device_ids,
            capabilities: vec![vec!["gpu".into()]],
            ..DeviceRequest::default()
        }
    }

    #[test]
    fn gpus_are_selected_by_count_or_id() {
        let names = |request: DeviceRequest| device_names(&request, &KNOWN).unwrap();
        assert_eq!(names(gpus(-1, &[])), ["nvidia.com/gpu=all"]);
        assert_eq!(names(gpus(2, &[])), ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]);
        assert_eq!(
            names(gpus(0, &["GPU-a", "x.org/y=1"])),
            ["nvidia.com/gpu=GPU-a", "x.org/y=1"]
        );
        assert_eq!(names(gpus(i64::MAX, &[])).len(), 4);
        assert_eq!(
            names(DeviceRequest {
                driver: "amd".into(),
                ..gpus(-1, &[])
            }),
            ["amd.com/gpu=0"]
        );
        assert_eq!(device_names(&gpus(1, &[]), &KNOWN[..1]).unwrap(), ["amd.com/gpu=0"]);
    }

    #[test]
    fn a_request_that_no_gpu_fits_gets_dockers_error() {
        let error = device_names(&gpus(-1, &[]), &["example.com/device=a"])
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with(r#"could not select device driver "" with capabilities: [[gpu]]: no CDI"#),
            "{error}"
        );
        device_names(
            &DeviceRequest {
                capabilities: vec![vec!["tpu".into()]],
                ..gpus(1, &[])
            },
            &KNOWN,
        )
        .unwrap_err();
    }

    #[test]
    fn contradictory_requests_are_refused() {
        let cdi = |request| DeviceRequest {
            driver: "cdi".into(),
            ..request
        };
        check_request(&cdi(gpus(0, &["a.org/b=c"]))).unwrap();
        for request in [gpus(1, &["0"]), cdi(gpus(1, &[])), cdi(gpus(0, &["gpu0"]))] {
            check_request(&request).unwrap_err();
        }
    }
}
