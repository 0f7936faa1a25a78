//! Converts the mounts in a stack file.

use shoal_api::types::{BindOptions, Driver, Empty, ImageOptions, Mount, MountType, TmpfsOptions, VolumeOptions};
use shoal_values::quantity::Bytes;

use super::container_file::{BindFile, LongMount, MountFile};
use super::scope::{Dialect, Named, Scope};
use crate::error::StackError;

/// Converts one entry of `volumes`.
pub(super) fn mount(file: MountFile, service: &str, scope: &Scope<'_>) -> Result<Mount, StackError> {
    let path = format!("services.{service}.volumes");
    let invalid = |reason: String| StackError::at(&path, reason);
    let ignore = |option: &str| scope.ignore(format!("{option} in {path}"));
    let file = match file {
        MountFile::Long(long) => *long,
        MountFile::Short(text) => parse_short_syntax(&text, scope.context.dialect, ignore).map_err(invalid)?,
    };
    let kind = mount_type(&file, ignore).map_err(invalid)?;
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
            if let Some(bind) = file.bind {
                mount.bind_options = unless_default(bind_options(bind, scope.context.dialect, ignore));
            }
        }
        MountType::Volume => {
            let options = VolumeOptions {
                no_copy: file.volume.nocopy,
                subpath: file.volume.subpath,
                ..Default::default()
            };
            if file.source.is_empty() {
                mount.volume_options = unless_default(options);
            } else {
                (mount.source, mount.volume_options) = volume(&file.source, options, service, scope)?;
            }
        }
        MountType::Tmpfs => {
            let size = file.tmpfs.size.map(|size| size.0);
            mount.tmpfs_options = size.map(|size_bytes| TmpfsOptions {
                size_bytes,
                ..TmpfsOptions::default()
            });
        }
        MountType::Image => {
            let subpath = file.image.subpath;
            mount.image_options = (!subpath.is_empty()).then_some(ImageOptions { subpath });
        }
        MountType::Cluster | MountType::Npipe => {
            // A stack does not create cluster volumes, so their names have no stack prefix.
            if let Some(volume) = scope
                .volumes
                .get(&file.source)
                .filter(|volume| volume.is_external() || !volume.name.is_empty())
            {
                mount.source = scope.name_of(&file.source, volume);
            }
            mount.cluster_options = Some(Empty {});
        }
    }
    Ok(mount)
}

/// Converts a mount's `bind` key. An option that the dialect does not support is passed to `ignore`.
fn bind_options(bind: BindFile, dialect: Dialect, ignore: impl Fn(&str)) -> BindOptions {
    let mut options = BindOptions {
        propagation: bind.propagation,
        ..BindOptions::default()
    };
    if dialect == Dialect::Project {
        // This is only a request. `ctl/plan` decides later whether and where the path is created.
        options.create_mountpoint = bind.create_host_path.unwrap_or(true);
    } else if bind.create_host_path.is_some() {
        ignore("create_host_path");
    }
    options
}

/// Returns `None` for options in which nothing is set, so that the spec omits them.
fn unless_default<T: Default + PartialEq>(options: T) -> Option<T> {
    if options == T::default() { None } else { Some(options) }
}

/// Returns the type of a mount, if its source suits that type. Options of other types are passed to `ignore`.
fn mount_type(file: &LongMount, ignore: impl Fn(&str)) -> Result<MountType, String> {
    let name = file.kind.as_str();
    let target = &file.target;
    let kind = match name {
        "bind" => MountType::Bind,
        "volume" => MountType::Volume,
        "tmpfs" => MountType::Tmpfs,
        "image" => MountType::Image,
        "cluster" => MountType::Cluster,
        _ => {
            return Err(format!(
                "invalid mount type {name:?}: use volume, bind, tmpfs, image or cluster"
            ));
        }
    };
    let has_bind_options = file
        .bind
        .as_ref()
        .is_some_and(|bind| !bind.propagation.is_empty() || bind.create_host_path.is_some());
    let option_groups = [
        ("bind", has_bind_options),
        ("volume", file.volume.nocopy || !file.volume.subpath.is_empty()),
        ("image", !file.image.subpath.is_empty()),
        ("tmpfs", file.tmpfs.size.is_some()),
    ];
    for (group, is_set) in option_groups {
        if is_set && group != name {
            ignore(&format!("{group} options of the {name} mount at {target}"));
        }
    }
    let has_source = !file.source.is_empty();
    let needs_source = !matches!(kind, MountType::Volume | MountType::Tmpfs);
    if kind == MountType::Tmpfs && has_source {
        return Err(format!("the tmpfs mount at {target} has a source: remove it"));
    }
    if needs_source && !has_source {
        return Err(format!("the {name} mount at {target} has no source: add one"));
    }
    Ok(kind)
}

/// Returns a volume's name in the swarm and the options with which nodes create it.
fn volume(
    key: &str,
    options: VolumeOptions,
    service: &str,
    scope: &Scope<'_>,
) -> Result<(String, Option<VolumeOptions>), StackError> {
    let Some(volume) = scope.volumes.get(key) else {
        return Err(StackError::Undeclared {
            service: service.to_owned(),
            section: "volumes",
            name: key.to_owned(),
        });
    };
    let name = scope.name_of(key, volume);
    if volume.is_external() {
        return Ok((name, unless_default(options)));
    }
    let driver_options = volume.driver_opts.clone().into_map();
    let driver = Driver {
        name: volume.driver.clone(),
        options: driver_options,
    };
    let driver_config = unless_default(driver);
    Ok((
        name,
        Some(VolumeOptions {
            labels: scope.with_stack_label(&volume.labels),
            driver_config,
            ..options
        }),
    ))
}

/// Parses `[SOURCE:]TARGET[:OPTION,...]`. A source that looks like a path is a bind mount; any other is a volume name.
pub(super) fn parse_short_syntax(text: &str, dialect: Dialect, ignore: impl Fn(&str)) -> Result<LongMount, String> {
    let mut parts = text.splitn(3, ':');
    let first = parts.next().unwrap_or_default();
    let second = parts.next();
    let (source, target) = match second {
        Some(target) => (first, target),
        // A target alone is an anonymous volume, which has no source.
        None => ("", first),
    };
    let has_empty_source = second.is_some() && source.is_empty();
    if target.is_empty() || has_empty_source {
        return Err(format!(
            "invalid mount {text:?}: write [SOURCE:]TARGET[:OPTIONS], and check that its variables are set"
        ));
    }
    let is_path = source.starts_with(['/', '.', '~']);
    let mut mount = LongMount {
        kind: if is_path { "bind" } else { "volume" }.to_owned(),
        source: source.to_owned(),
        target: target.to_owned(),
        bind: is_path.then(BindFile::default),
        ..LongMount::default()
    };
    for option in parts.next().unwrap_or_default().split(',').map(str::trim) {
        match option {
            "" => {}
            "ro" | "rw" => mount.read_only = option == "ro",
            "nocopy" => mount.volume.nocopy = true,
            "cached" | "consistent" | "delegated" => mount.consistency = option.to_owned(),
            "shared" | "rshared" | "slave" | "rslave" | "private" | "rprivate" => {
                mount.bind.get_or_insert_default().propagation = option.to_owned();
            }
            // Services support neither relabeling nor mount flags.
            "z" | "Z" | "U" | "bind" | "rbind" | "exec" | "noexec" | "nosuid" | "nodev" => ignore(option),
            // Compose skips any option that it does not know.
            _ if dialect == Dialect::Project || is_ignored_mount_option(option) => ignore(option),
            _ => {
                return Err(format!(
                    "unknown option {option:?} in {text:?}: use ro, rw, nocopy or a propagation mode"
                ));
            }
        }
    }
    Ok(mount)
}

/// Parses a `tmpfs` entry: `TARGET[:size=64m,mode=1777,uid=1000]`.
pub(super) fn tmpfs(text: &str, service: &str, scope: &Scope<'_>) -> Result<Mount, StackError> {
    let path = format!("services.{service}.tmpfs");
    let (target, list) = text.split_once(':').unwrap_or((text, ""));
    let mut mount = Mount {
        kind: Some(MountType::Tmpfs),
        target: target.to_owned(),
        ..Mount::default()
    };
    let mut options = TmpfsOptions::default();
    let mut exec = false;
    let mut uid: Option<u32> = None;
    let mut gid: Option<u32> = None;
    for option in list.split(',').map(str::trim) {
        let invalid = |advice: &str| StackError::at(&path, format!("invalid option {option:?} in {text:?}: {advice}"));
        match option.split_once('=').unwrap_or((option, "")) {
            // These are the defaults.
            ("" | "nosuid" | "nodev", "") => {}
            ("ro" | "rw", "") => mount.read_only = option == "ro",
            ("exec" | "noexec", "") => exec = option == "exec",
            ("size", size) => {
                options.size_bytes = size.parse::<Bytes>().map_err(|_| invalid("write for example 64m"))?.0
            }
            ("mode", mode) => {
                options.mode = u32::from_str_radix(mode, 8).map_err(|_| invalid("write for example 1777"))?
            }
            ("uid", id) => uid = Some(id.parse().map_err(|_| invalid("use a numeric ID"))?),
            ("gid", id) => gid = Some(id.parse().map_err(|_| invalid("use a numeric ID"))?),
            (name, _) if is_ignored_mount_option(name) => scope.ignore(format!("{name} in {path}")),
            _ => return Err(invalid("use size, mode, uid, gid, ro or exec")),
        }
    }
    if exec {
        options.options.push(vec!["exec".to_owned()]);
    }
    for (name, id) in [("uid", uid), ("gid", gid)] {
        if let Some(id) = id {
            options.options.push(vec![name.to_owned(), id.to_string()]);
        }
    }
    mount.tmpfs_options = unless_default(options);
    Ok(mount)
}

/// Returns whether this is an option of mount(8) or tmpfs(5) that a service's mount cannot have.
fn is_ignored_mount_option(name: &str) -> bool {
    const OPTIONS: &str = "defaults suid dev atime noatime diratime nodiratime relatime norelatime strictatime \
                           nostrictatime lazytime sync async dirsync mand nomand private rprivate shared rshared slave \
                           rslave unbindable runbindable nr_inodes nr_blocks noswap huge mpol inode32 inode64";
    OPTIONS.split(' ').any(|option| option == name)
}
