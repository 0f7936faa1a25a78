//! Converts the mounts in a stack file.

use shoal_api::types::{BindOptions, Driver, Empty, ImageOptions, Mount, MountType, TmpfsOptions, VolumeOptions};

use super::StackError;
use super::container_file::{LongMount, MountFile};
use super::scope::{Named, Scope};
use crate::flags::mount::MountFlag;

/// Converts one entry of `volumes`.
pub(super) fn mount(file: MountFile, service: &str, scope: &Scope<'_>) -> Result<Mount, StackError> {
    let file = match file {
        MountFile::Long(long) => *long,
        MountFile::Short(text) => parse_short_syntax(&text),
    };
    let path = || format!("services.{service}.volumes");
    let kind = match file.kind.as_str() {
        "bind" => MountType::Bind,
        "volume" => MountType::Volume,
        "tmpfs" => MountType::Tmpfs,
        "image" => MountType::Image,
        "cluster" => MountType::Cluster,
        other => {
            let source = format!("invalid mount type {other:?}: use volume, bind, tmpfs, image or cluster").into();
            return Err(StackError::Value { location: path(), source });
        }
    };
    let mut mount = Mount {
        kind: Some(kind),
        source: file.source.clone(),
        target: file.target,
        read_only: file.read_only,
        consistency: file.consistency,
        ..Mount::default()
    };
    match kind {
        MountType::Bind => {
            mount.source = scope.path(&file.source).display().to_string();
            let propagation = file.bind.propagation;
            mount.bind_options =
                (!propagation.is_empty()).then(|| BindOptions { propagation, ..BindOptions::default() });
        }
        MountType::Volume if file.source.is_empty() => {}
        MountType::Volume => {
            let options =
                VolumeOptions { no_copy: file.volume.nocopy, subpath: file.volume.subpath, ..Default::default() };
            (mount.source, mount.volume_options) = volume(&file.source, options, service, scope)?;
        }
        MountType::Tmpfs => {
            let size = file.tmpfs.size.map(|size| size.0);
            mount.tmpfs_options = size.map(|size_bytes| TmpfsOptions { size_bytes, ..TmpfsOptions::default() });
        }
        MountType::Image => {
            let subpath = file.image.subpath;
            mount.image_options = (!subpath.is_empty()).then_some(ImageOptions { subpath });
        }
        MountType::Cluster | MountType::Npipe => mount.cluster_options = Some(Empty {}),
    }
    Ok(mount)
}

/// Returns a volume's name in the swarm and the options with which nodes create it.
fn volume(
    key: &str,
    options: VolumeOptions,
    service: &str,
    scope: &Scope<'_>,
) -> Result<(String, Option<VolumeOptions>), StackError> {
    let Some(volume) = scope.volumes.get(key) else {
        let (service, name) = (service.to_owned(), key.to_owned());
        return Err(StackError::Undeclared { service, section: "volumes", name });
    };
    let name = scope.name_of(key, volume);
    if volume.is_external() {
        return Ok((name, (options != VolumeOptions::default()).then_some(options)));
    }
    let driver_options = volume.driver_opts.clone().into_map();
    let driver = Driver { name: volume.driver.clone(), options: driver_options };
    let driver_config = (driver != Driver::default()).then_some(driver);
    Ok((name, Some(VolumeOptions { labels: scope.with_stack_label(&volume.labels), driver_config, ..options })))
}

/// Parses `[SOURCE:]TARGET[:OPTION,...]`. A source that looks like a path is a bind mount; any other is a volume name.
fn parse_short_syntax(text: &str) -> LongMount {
    let mut parts = text.splitn(3, ':');
    let (first, second) = (parts.next().unwrap_or_default(), parts.next());
    let (source, target) = second.map_or(("", first), |target| (first, target));
    let is_path = source.starts_with(['/', '.', '~']);
    let mut mount = LongMount {
        kind: if is_path { "bind" } else { "volume" }.to_owned(),
        source: source.to_owned(),
        target: target.to_owned(),
        ..LongMount::default()
    };
    for option in parts.next().unwrap_or_default().split(',') {
        match option {
            "ro" => mount.read_only = true,
            "nocopy" => mount.volume.nocopy = true,
            "cached" | "consistent" | "delegated" => mount.consistency = option.to_owned(),
            "shared" | "rshared" | "slave" | "rslave" | "private" | "rprivate" => {
                mount.bind.propagation = option.to_owned();
            }
            // `rw` is the default. `z` and `Z` are SELinux options, which services do not support.
            _ => {}
        }
    }
    mount
}

/// Parses a `tmpfs` entry: `TARGET[:size=64m,mode=1777]`.
pub(super) fn tmpfs(text: &str) -> Result<Mount, <MountFlag as std::str::FromStr>::Err> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let mut flag = format!("type=tmpfs,target={target}");
    for option in options.split(',').filter(|option| option.starts_with("size=") || option.starts_with("mode=")) {
        flag.push_str(",tmpfs-");
        flag.push_str(option);
    }
    let MountFlag(mut mount) = flag.parse()?;
    if options.split(',').any(|option| option == "exec") {
        mount.tmpfs_options.get_or_insert_default().options.push(vec!["exec".to_owned()]);
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tmpfs_is_executable_only_with_the_exec_option() {
        let options = |text| tmpfs(text).unwrap().tmpfs_options.unwrap();
        assert_eq!(options("/run:exec").options, [["exec"]]);
        assert_eq!(options("/run:exec,size=1k").size_bytes, 1024);
        assert!(options("/run:noexec,size=1k").options.is_empty());
    }
}
