//! Privileged mode, devices and the size of `/dev/shm`. Docker's service spec has no fields for them, so the flags and
//! the keys of stack files become container labels.

use shoal_api::types::StringMap;
use shoal_syntax::host_access::{self, Device, HostAccessError};
use shoal_syntax::label::{DEVICES, PRIVILEGED, SHM_SIZE};

use crate::quantity::Bytes;

/// Sets the labels for the values that were given. `false` and a size of zero remove their labels.
pub fn set_privileged_and_shm_size(labels: &mut StringMap, privileged: Option<bool>, shm_size: Option<Bytes>) {
    if let Some(privileged) = privileged {
        set_label(labels, PRIVILEGED, privileged.then(|| "true".to_owned()));
    }
    if let Some(Bytes(bytes)) = shm_size {
        set_label(labels, SHM_SIZE, (bytes > 0).then(|| bytes.to_string()));
    }
}

/// Removes the devices that `remove` names by either path or by CDI name, then adds devices. A new device replaces one
/// with the same path in the container.
pub fn merge_devices(labels: &mut StringMap, add: &[Device], remove: &[String]) -> Result<(), HostAccessError> {
    if add.is_empty() && remove.is_empty() {
        return Ok(());
    }
    let mut devices = host_access::devices(labels.get(DEVICES).map_or("", String::as_str))?;
    devices.retain(|device| !remove.iter().any(|name| is_named(device, name)));
    for device in add {
        devices.retain(|known| known.key() != device.key());
        devices.push(device.clone());
    }
    // Sort, so that the same devices always give the same label. A changed label would replace the service's tasks.
    devices.sort_by(|left, right| left.key().cmp(right.key()));
    let list: Vec<String> = devices.iter().map(ToString::to_string).collect();
    set_label(labels, DEVICES, (!list.is_empty()).then(|| list.join(",")));
    Ok(())
}

/// Returns whether `name` is the device's path in the container or on the host, its CDI name, or its whole description.
fn is_named(device: &Device, name: &str) -> bool {
    let is_host_path = matches!(device, Device::Path { host, .. } if host == name);
    let is_whole_description = name.parse::<Device>().is_ok_and(|parsed| parsed == *device);
    device.key() == name || is_host_path || is_whole_description
}

/// Sets the label, or removes it if there is no value.
fn set_label(labels: &mut StringMap, label: &str, value: Option<String>) {
    match value {
        Some(value) => labels.insert(label.to_owned(), value),
        None => labels.remove(label),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_merged_by_their_path_in_the_container() {
        let mut labels = StringMap::new();
        let mut merge = |add: &[&str], remove: &[&str]| {
            let add: Vec<Device> = add.iter().map(|device| device.parse().unwrap()).collect();
            let remove: Vec<String> = remove.iter().map(|name| (*name).to_owned()).collect();
            merge_devices(&mut labels, &add, &remove).unwrap();
            labels.get(DEVICES).cloned()
        };
        assert_eq!(
            merge(&["a.com/gpu=0", "/dev/z", "/dev/a:/dev/b"], &[]).unwrap(),
            "/dev/a:/dev/b,/dev/z,a.com/gpu=0"
        );
        assert_eq!(
            merge(&["/dev/c:/dev/b:r"], &["a.com/gpu=0"]).unwrap(),
            "/dev/c:/dev/b:r,/dev/z"
        );
        assert_eq!(merge(&[], &["/dev/c", "/dev/z:rwm"]), None);
    }

    #[test]
    fn defaults_remove_their_labels() {
        let mut labels = StringMap::new();
        set_privileged_and_shm_size(&mut labels, Some(true), Some(Bytes(4096)));
        set_privileged_and_shm_size(&mut labels, None, None);
        assert_eq!(
            (labels[PRIVILEGED].as_str(), labels[SHM_SIZE].as_str()),
            ("true", "4096")
        );
        set_privileged_and_shm_size(&mut labels, Some(false), Some(Bytes(0)));
        assert!(labels.is_empty());
    }
}
