//! Converts a standalone container's mounts, which a request spreads over `Binds`, `Mounts`, `Tmpfs` and `Volumes`.
//!
//! Despite its name, `Binds` (`docker run -v`) holds volumes as well as bind mounts.
//!
//! The engine makes the checks that depend on the host, such as whether a bind mount's source exists.

use shoal_api::types::{self, ContainerConfig, HostConfig, MountType};
use shoal_engine::ImageMount;
use shoal_proto::model::{BindOptions, Mount, MountKind, MountPropagation, TmpfsOptions, VolumeOptions};

use super::container::mount;
use super::validation::{ValidationError, non_empty};

/// Returns the mounts other than images: those of `Binds` first, in their order.
pub(super) fn mounts(config: &ContainerConfig, host: &HostConfig) -> Result<Vec<Mount>, ValidationError> {
    let mut all = Vec::new();
    for text in host.binds.iter().flatten() {
        all.push(with_clean_paths(parse_binds_entry(text)?));
    }
    for requested in &host.mounts {
        check_with_docker_messages(requested)?;
        if requested.kind != Some(MountType::Image) {
            all.push(with_clean_paths(mount("HostConfig.Mounts", requested.clone())?));
        }
    }
    for (target, options) in &host.tmpfs {
        all.push(tmpfs_mount(target, options)?);
    }
    // Each path of `Config.Volumes` gets an anonymous volume, unless another mount has that target. The mounts of
    // images are only in `host.mounts`.
    let explicit_targets = all
        .iter()
        .map(|mount| &mount.target)
        .chain(host.mounts.iter().map(|mount| &mount.target));
    let mut taken: Vec<String> = explicit_targets.map(|target| clean_path(target)).collect();
    for target in config.volumes.iter().flatten().map(|(target, _)| clean_path(target)) {
        if !taken.contains(&target) {
            let anonymous_volume = kind_of_source("");
            all.push(Mount::new(anonymous_volume, &target));
            taken.push(target);
        }
    }
    Ok(all)
}

/// Converts an entry of `Tmpfs`. The target stays as written, because it is also the key of the options in the spec.
fn tmpfs_mount(target: &str, options: &str) -> Result<Mount, ValidationError> {
    check_target(target).map_err(ValidationError::text)?;
    // The last of `ro` and `rw` wins.
    let read_only = options.split(',').rfind(|option| matches!(*option, "ro" | "rw")) == Some("ro");
    let kind = MountKind::Tmpfs {
        options: tmpfs_options(options)?,
    };
    Ok(Mount {
        read_only,
        ..Mount::new(kind, target)
    })
}

/// Returns the targets of the bind mounts that ask for `rprivate` explicitly. That is also the default propagation, so
/// the converted mounts alone do not show it.
pub(super) fn private_binds(host: &HostConfig) -> Vec<String> {
    let names_rprivate = |options: &str| options.split(',').any(|word| word == "rprivate");
    let mut targets = Vec::new();
    for text in host.binds.iter().flatten() {
        if let Some((_, target, options)) = bind_parts(text)
            && names_rprivate(options)
        {
            targets.push(clean_path(target));
        }
    }
    for mount in &host.mounts {
        if let Some(options) = &mount.bind_options
            && names_rprivate(&options.propagation)
        {
            targets.push(clean_path(&mount.target));
        }
    }
    targets
}

/// Returns the mounts of images. The caller resolves their image IDs. As in Docker, they are always read-only.
pub(super) fn image_mounts(host: &HostConfig) -> Vec<ImageMount> {
    let convert = |mount: &types::Mount| ImageMount {
        source: mount.source.clone(),
        image_id: String::new(),
        target: clean_path(&mount.target),
        subpath: mount
            .image_options
            .clone()
            .and_then(|options| non_empty(options.subpath)),
    };
    host.mounts
        .iter()
        .filter(|mount| mount.kind == Some(MountType::Image))
        .map(convert)
        .collect()
}

/// Removes repeated and trailing slashes from an absolute path, and resolves `.` and `..` without looking at any file.
/// Any other text is returned unchanged.
pub(crate) fn clean_path(path: &str) -> String {
    if !path.starts_with('/') {
        return path.to_owned();
    }
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    format!("/{}", parts.join("/"))
}

fn with_clean_paths(mut mount: Mount) -> Mount {
    mount.target = clean_path(&mount.target);
    if let MountKind::Bind { source, .. } = &mut mount.kind {
        *source = clean_path(source);
    }
    mount
}

/// Checks an entry of `Mounts` for the mistakes that Docker has its own messages for, and reports them in those words.
fn check_with_docker_messages(mount: &types::Mount) -> Result<(), ValidationError> {
    fn is_set<T: Default + PartialEq>(options: Option<&T>) -> bool {
        options.is_some_and(|options| *options != T::default())
    }
    let kind = mount.kind.unwrap_or(MountType::Volume);
    // On a bind mount, even empty `VolumeOptions` are refused.
    let has_volume_options =
        is_set(mount.volume_options.as_ref()) || (kind == MountType::Bind && mount.volume_options.is_some());
    let name = format!("{kind:?}").to_lowercase();
    let invalid = |problem: String| ValidationError::text(format!("invalid mount config for type {name:?}: {problem}"));
    let option_fields = [
        ("BindOptions", MountType::Bind, is_set(mount.bind_options.as_ref())),
        ("VolumeOptions", MountType::Volume, has_volume_options),
        ("TmpfsOptions", MountType::Tmpfs, is_set(mount.tmpfs_options.as_ref())),
    ];
    for (options, required_kind, is_given) in option_fields {
        if is_given && kind != required_kind {
            return Err(ValidationError::text(format!(
                "{options} must not be specified on mount type {name:?}"
            )));
        }
    }
    check_target(&mount.target).map_err(invalid)?;
    let source = &mount.source;
    let propagation_name = mount.bind_options.as_ref().map_or("", |options| &options.propagation);
    let volume_subpath = mount.volume_options.as_ref().map_or("", |options| &options.subpath);
    let subpath = mount
        .image_options
        .as_ref()
        .map_or(volume_subpath, |options| &options.subpath);
    let needs_source = matches!(kind, MountType::Bind | MountType::Image);
    if needs_source && source.is_empty() {
        return Err(invalid("field Source must not be empty".to_owned()));
    }
    if kind == MountType::Tmpfs && !source.is_empty() {
        return Err(invalid("field Source must not be specified".to_owned()));
    }
    if kind == MountType::Bind && !source.starts_with('/') {
        return Err(invalid(not_absolute(source)));
    }
    if kind == MountType::Bind && !propagation_name.is_empty() && parse_propagation(propagation_name).is_none() {
        return Err(invalid(format!(
            "invalid propagation mode: {}: use rprivate, private, rshared, shared, rslave or slave",
            propagation_name.escape_debug()
        )));
    }
    if kind == MountType::Volume && source.is_empty() && !volume_subpath.is_empty() {
        return Err(invalid("must not set Subpath when using anonymous volumes".to_owned()));
    }
    if kind != MountType::Image && is_set(mount.image_options.as_ref()) {
        return Err(invalid("field ImageOptions must not be specified".to_owned()));
    }
    if !stays_within_root(subpath) {
        return Err(invalid(format!(
            "subpath must be a relative path within the volume: {subpath:?}"
        )));
    }
    Ok(())
}

/// Returns whether a path is relative, and never leads above its starting point.
fn stays_within_root(path: &str) -> bool {
    let descend = |depth: usize, part| match part {
        "" | "." => Some(depth),
        ".." => depth.checked_sub(1),
        _ => Some(depth + 1),
    };
    !path.starts_with('/') && path.split('/').try_fold(0, descend).is_some()
}

fn check_target(target: &str) -> Result<(), String> {
    match clean_path(target).as_str() {
        "" => Err("field Target must not be empty".to_owned()),
        "/" => Err("invalid specification: destination can't be '/'".to_owned()),
        path if !path.starts_with('/') => Err(not_absolute(target)),
        _ => Ok(()),
    }
}

fn not_absolute(path: &str) -> String {
    format!(
        "invalid mount path: '{}' mount path must be absolute",
        path.escape_debug()
    )
}

/// Parses `SOURCE:TARGET[:OPTIONS]`, where the source is a host path or a volume name. A target alone is an anonymous
/// volume.
fn parse_binds_entry(text: &str) -> Result<Mount, ValidationError> {
    let invalid = |problem: &str| {
        ValidationError::text(format!(
            "invalid volume specification: '{}': {problem}",
            text.escape_debug()
        ))
    };
    let (source, target, mode) = bind_parts(text).ok_or_else(|| invalid("expected SOURCE:TARGET[:OPTIONS]"))?;
    let kind = if source.starts_with('/') { "bind" } else { "volume" };
    check_target(target).map_err(|problem| invalid(&format!("invalid mount config for type {kind:?}: {problem}")))?;
    let mut mount = Mount::new(kind_of_source(source), target);
    for option in mode.split(',').filter(|option| !option.is_empty()) {
        match (option, &mut mount.kind) {
            ("ro", _) => mount.read_only = true,
            // Shoal does not relabel for SELinux, and the consistency options matter only on macOS.
            ("rw" | "z" | "Z" | "cached" | "delegated" | "consistent", _) => {}
            ("nocopy", MountKind::Volume { options, .. }) => options.no_copy = true,
            (word, MountKind::Bind { options, .. }) if parse_propagation(word).is_some() => {
                options.propagation = parse_propagation(word).unwrap_or_default();
            }
            _ => {
                let mode = mode.escape_debug();
                return Err(ValidationError::text(format!(
                    "invalid mode: {mode}: a {kind} mount has no option {option:?}"
                )));
            }
        }
    }
    Ok(mount)
}

/// Splits an entry of `Binds` into source, target and options.
pub(super) fn bind_parts(text: &str) -> Option<(&str, &str, &str)> {
    match text.split(':').collect::<Vec<_>>()[..] {
        [target] => Some(("", target, "")),
        [source, target] => Some((source, target, "")),
        [source, target, mode] => Some((source, target, mode)),
        _ => None,
    }
}

/// Returns the kind of mount for a source in `Binds`. An absolute path is a bind mount, whose source is created if it
/// is missing. Anything else is a volume's name, which is empty for an anonymous volume.
fn kind_of_source(source: &str) -> MountKind {
    if source.starts_with('/') {
        let options = BindOptions {
            create_source: true,
            ..BindOptions::default()
        };
        return MountKind::Bind {
            source: source.to_owned(),
            options,
        };
    }
    MountKind::Volume {
        source: source.to_owned(),
        options: VolumeOptions::default(),
    }
}

fn parse_propagation(name: &str) -> Option<MountPropagation> {
    Some(match name {
        "rprivate" => MountPropagation::RPrivate,
        "private" => MountPropagation::Private,
        "rshared" => MountPropagation::RShared,
        "shared" => MountPropagation::Shared,
        "rslave" => MountPropagation::RSlave,
        "slave" => MountPropagation::Slave,
        _ => return None,
    })
}

/// Parses a number of bytes with an optional suffix `k`, `m` or `g`.
fn tmpfs_size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let unit = match text.chars().last() {
        Some('k') => 1 << 10,
        Some('m') => 1 << 20,
        Some('g') => 1 << 30,
        _ => 1,
    };
    let number: u64 = text.trim_end_matches(['k', 'm', 'g']).parse().ok()?;
    number.checked_mul(unit)
}

/// Validates options such as `size=64m,mode=1777`, and returns those that the model has fields for. The runtime also
/// gets the original text and applies the others, so the empty arms below only accept them.
fn tmpfs_options(text: &str) -> Result<TmpfsOptions, ValidationError> {
    const FIELD: &str = "HostConfig.Tmpfs";
    const FLAGS: &str = "ro rw suid nosuid dev nodev atime noatime diratime nodiratime relatime norelatime strictatime \
                         nostrictatime sync async dirsync nomand noswap inode64 unbindable runbindable defaults";
    let is_mount_flag = |word: &str| parse_propagation(word).is_some() || FLAGS.split(' ').any(|flag| flag == word);
    let is_percentage = |size: &str| size.strip_suffix('%').is_some_and(|share| share.parse::<u16>().is_ok());
    let mut options = TmpfsOptions::default();
    for option in text.split(',') {
        let remedy =
            "use size=BYTES, mode=OCTAL, uid=N, gid=N, nr_inodes=N, or a mount flag such as ro, exec or noatime";
        let invalid = || ValidationError::new(FIELD, option, remedy);
        match option.split_once('=') {
            None if option.is_empty() || is_mount_flag(option) => {}
            None if option == "exec" => options.exec = true,
            None if option == "noexec" => options.exec = false,
            Some(("uid" | "gid" | "nr_inodes", number)) if number.parse::<u32>().is_ok() => {}
            Some(("mode", mode)) => options.mode = Some(u32::from_str_radix(mode, 8).map_err(|_| invalid())?),
            Some(("size", size)) if is_percentage(size) => {}
            Some(("size", size)) => options.size_bytes = tmpfs_size(size).ok_or_else(invalid)?,
            _ => return Err(invalid()),
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use shoal_api::types::{ContainerCreateRequest, decode};

    use super::*;

    fn convert(request: Value) -> Result<Vec<Mount>, String> {
        let request: ContainerCreateRequest = decode(request.to_string().as_bytes()).unwrap();
        mounts(&request.config, &request.host_config).map_err(|error| error.to_string())
    }

    #[test]
    fn binds_are_paths_or_volumes() {
        let binds = ["/srv:/data:ro,rslave,cached", "named:/var:nocopy", "/scratch"];
        let mounts = convert(json!({ "HostConfig": { "Binds": binds } })).unwrap();
        assert!(matches!(&mounts[0].kind, MountKind::Bind { options, .. } if options.create_source));
        assert!(mounts[0].read_only && matches!(&mounts[1].kind, MountKind::Volume { options, .. } if options.no_copy));
        assert!(matches!(&mounts[2].kind, MountKind::Volume { source, .. } if source.is_empty()));
    }

    #[test]
    fn paths_are_cleaned() {
        let host = json!({ "Binds": ["/srv/:/a//b/"], "Mounts": [{ "Type": "image", "Source": "x", "Target": "/c" }] });
        let volumes = json!({ "/a/b": {}, "/c/": {}, "/d/": {}, "/e/../d/.": {} });
        let mounts = convert(json!({ "Volumes": volumes, "HostConfig": host })).unwrap();
        assert_eq!(
            mounts.iter().map(|mount| mount.target.as_str()).collect::<Vec<_>>(),
            ["/a/b", "/d"]
        );
        assert!(matches!(&mounts[0].kind, MountKind::Bind { source, .. } if source == "/srv"));
    }

    #[test]
    fn errors_have_dockers_text() {
        let image = json!({ "Type": "image", "Source": "x", "Target": "/a", "ImageOptions": { "Subpath": "b/../.." } });
        for (host, expected) in [
            (
                json!({ "Binds": ["a:b:c:d"] }),
                "invalid volume specification: 'a:b:c:d'",
            ),
            (
                json!({ "Binds": ["/a:b"] }),
                "invalid volume specification: '/a:b': invalid mount config for type \"bind\"",
            ),
            (json!({ "Binds": ["/a:/b:ro,fast"] }), "invalid mode: ro,fast"),
            (
                json!({ "Tmpfs": { "/a/..": "" } }),
                "invalid specification: destination can't be '/'",
            ),
            (
                json!({ "Mounts": [{ "Type": "bind", "Target": "/a" }] }),
                "invalid mount config for type \"bind\": field Source",
            ),
            (
                json!({ "Mounts": [{ "Type": "bind", "VolumeOptions": { "NoCopy": true } }] }),
                "VolumeOptions must not be",
            ),
            (
                json!({ "Mounts": [image] }),
                "invalid mount config for type \"image\": subpath must be a relative path",
            ),
        ] {
            let message = convert(json!({ "HostConfig": host })).unwrap_err();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
