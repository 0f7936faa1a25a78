//! Resolves a container's mounts: those of the spec, and an anonymous volume for each `VOLUME` of the image.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use shoal_proto::model::{
    BindOptions, ContainerKey, Labels, Mount, MountKind, MountPropagation, TmpfsOptions, VolumeOptions,
};
use shoal_runtime::spec as runtime;
use shoal_volume::{DriverOptions, ImageContent, VolumeError, VolumeRequest, Volumes};

use crate::{ContainerError, ContainerSpec, MountPoint};

#[derive(Debug, Clone, Copy)]
pub(crate) struct MountContext<'a> {
    pub(crate) key: ContainerKey,
    pub(crate) volumes: &'a Volumes,
    /// The image's unpacked layers, top first.
    pub(crate) layers: &'a [PathBuf],
}

/// A mount as the runtime applies it and as inspect shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mounted {
    pub(crate) mount: runtime::Mount,
    pub(crate) point: MountPoint,
}

/// Validates all mounts, then creates their volumes and missing bind sources.
pub(crate) fn mounts(
    spec: &ContainerSpec,
    of_image: &[String],
    context: MountContext<'_>,
) -> Result<Vec<Mounted>, ContainerError> {
    check(&spec.mounts)?;
    let named: BTreeSet<&Path> = spec.mounts.iter().map(|mount| Path::new(&mount.target)).collect();
    let own = image_volumes(of_image).into_iter().filter(|target| !named.contains(Path::new(target)));
    let own = own.map(|target| {
        Mount::new(MountKind::Volume { source: String::new(), options: VolumeOptions::default() }, target)
    });
    spec.mounts.iter().cloned().chain(own).map(|mount| mounted(&mount, context)).collect()
}

/// The targets of an image's `VOLUME`s. Images in use have relative paths and several spellings of one path.
pub(crate) fn image_volumes(declared: &[String]) -> Vec<String> {
    let absolute = |target: &String| if target.starts_with('/') { target.clone() } else { format!("/{target}") };
    let mut seen = BTreeSet::from([PathBuf::from("/")]);
    declared.iter().map(absolute).filter(|target| seen.insert(PathBuf::from(target))).collect()
}

/// The name of a container's anonymous volume at `target`. It is the same for every run.
pub(crate) fn anonymous_name(key: ContainerKey, target: &str) -> String {
    crate::plan::hex(&Sha256::digest(format!("shoal volume {key} {}", trimmed(target))))
}

/// An empty `source` means an anonymous volume.
pub(crate) fn volume_name(key: ContainerKey, target: &str, source: &str) -> String {
    if source.is_empty() { anonymous_name(key, target) } else { source.to_owned() }
}

pub(crate) fn check(mounts: &[Mount]) -> Result<(), ContainerError> {
    let mut targets = BTreeSet::new();
    for mount in mounts {
        let target = mount.target.as_str();
        if !target.starts_with('/') || trimmed(target).is_empty() {
            return Err(ContainerError::invalid("mount target", target, "use an absolute path other than /"));
        }
        if !targets.insert(trimmed(target)) {
            return Err(ContainerError::invalid("mount target", target, "each path can be mounted only once"));
        }
        match &mount.kind {
            MountKind::Bind { source, options } => check_bind(source, options)?,
            MountKind::Volume { options, .. } => check_volume(options)?,
            MountKind::Tmpfs { .. } | MountKind::Cluster { .. } => {}
        }
    }
    Ok(())
}

fn check_bind(source: &str, options: &BindOptions) -> Result<(), ContainerError> {
    if !source.starts_with('/') {
        return Err(ContainerError::invalid("bind source", source, "use an absolute path on the host"));
    }
    if !options.create_source && fs::symlink_metadata(source).is_err() {
        return Err(ContainerError::BindSourceMissing(PathBuf::from(source)));
    }
    Ok(())
}

fn check_volume(options: &VolumeOptions) -> Result<(), ContainerError> {
    if !matches!(options.driver.as_str(), "" | "local") {
        return Err(VolumeError::Driver(options.driver.clone()).into());
    }
    DriverOptions::new(options.driver_options.clone())?;
    Ok(())
}

fn mounted(mount: &Mount, context: MountContext<'_>) -> Result<Mounted, ContainerError> {
    match &mount.kind {
        MountKind::Bind { source, options } => bind(mount, source, options),
        MountKind::Volume { source, options } => volume(mount, source, options, context),
        MountKind::Tmpfs { options } => Ok(tmpfs(mount, options)),
        // The owner must replace these with bind mounts.
        MountKind::Cluster { source } => {
            Err(ContainerError::invalid("cluster volume", source, "only services can mount cluster volumes"))
        }
    }
}

fn bind(mount: &Mount, source: &str, options: &BindOptions) -> Result<Mounted, ContainerError> {
    let source = PathBuf::from(source);
    if options.create_source && !source.exists() {
        fs::create_dir_all(&source).map_err(|error| ContainerError::file("create", &source, error))?;
    }
    let (propagation, name) = propagation(options.propagation);
    let bind = runtime::BindMount {
        source: source.clone(),
        read_only: mount.read_only,
        writable_below: options.read_only_non_recursive,
        recursive: !options.non_recursive,
        propagation,
    };
    let point = MountPoint {
        kind: "bind".to_owned(),
        name: None,
        source,
        target: mount.target.clone(),
        writable: !mount.read_only,
        propagation: name.to_owned(),
    };
    Ok(Mounted { mount: at_target(mount, runtime::MountKind::Bind(bind)), point })
}

fn volume(
    mount: &Mount,
    source: &str,
    options: &VolumeOptions,
    context: MountContext<'_>,
) -> Result<Mounted, ContainerError> {
    let name = volume_name(context.key, &mount.target, source);
    let content = ImageContent { layers: context.layers, target: &mount.target };
    let labels: &Labels = &options.labels;
    let copies = !options.no_copy && options.subpath.is_none();
    let driver_options = &DriverOptions::new(options.driver_options.clone())?;
    let (anonymous, content) = (source.is_empty(), copies.then_some(content));
    let request = VolumeRequest { name: &name, labels, options: driver_options, anonymous, content };
    let mut data = context.volumes.ensure(request)?;
    if let Some(inner) = &options.subpath {
        data = context.volumes.subpath(&name, inner)?;
    }
    let bind = runtime::BindMount {
        source: data.clone(),
        read_only: mount.read_only,
        writable_below: false,
        recursive: true,
        propagation: runtime::Propagation::Rprivate,
    };
    let point = MountPoint {
        kind: "volume".to_owned(),
        name: Some(name),
        source: data,
        target: mount.target.clone(),
        writable: !mount.read_only,
        propagation: String::new(),
    };
    Ok(Mounted { mount: at_target(mount, runtime::MountKind::Bind(bind)), point })
}

fn tmpfs(mount: &Mount, options: &TmpfsOptions) -> Mounted {
    let flags = [mount.read_only.then_some("ro"), options.exec.then_some("exec")];
    let owner = [options.uid.map(|uid| format!("uid={uid}")), options.gid.map(|gid| format!("gid={gid}"))];
    let tmpfs = runtime::TmpfsMount {
        size: (options.size_bytes > 0).then_some(options.size_bytes),
        mode: options.mode,
        options: flags.into_iter().flatten().map(str::to_owned).chain(owner.into_iter().flatten()).collect(),
    };
    let point = MountPoint {
        kind: "tmpfs".to_owned(),
        name: None,
        source: PathBuf::new(),
        target: mount.target.clone(),
        writable: !mount.read_only,
        propagation: String::new(),
    };
    Mounted { mount: at_target(mount, runtime::MountKind::Tmpfs(tmpfs)), point }
}

fn at_target(mount: &Mount, kind: runtime::MountKind) -> runtime::Mount {
    runtime::Mount { target: Path::new(&mount.target).to_owned(), kind }
}

fn propagation(requested: MountPropagation) -> (runtime::Propagation, &'static str) {
    match requested {
        MountPropagation::RPrivate => (runtime::Propagation::Rprivate, "rprivate"),
        MountPropagation::Private => (runtime::Propagation::Private, "private"),
        MountPropagation::RShared => (runtime::Propagation::Rshared, "rshared"),
        MountPropagation::Shared => (runtime::Propagation::Shared, "shared"),
        MountPropagation::RSlave => (runtime::Propagation::Rslave, "rslave"),
        MountPropagation::Slave => (runtime::Propagation::Slave, "slave"),
    }
}

fn trimmed(target: &str) -> &str {
    target.trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    fn spec(mounts: Vec<Mount>) -> ContainerSpec {
        ContainerSpec { mounts, ..ContainerSpec::default() }
    }

    fn bind_of(source: &str, target: &str) -> Mount {
        let kind = MountKind::Bind { source: source.into(), options: BindOptions::default() };
        Mount { read_only: true, ..Mount::new(kind, target) }
    }

    #[test]
    fn volumes_are_created_and_named() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let layers = [root.path().to_owned()];
        let context = MountContext { key: ContainerKey::from_random(1), volumes: &volumes, layers: &layers };
        let named = Mount::new(MountKind::Volume { source: "db".into(), options: VolumeOptions::default() }, "/db/");
        let tmpfs = Mount::new(
            MountKind::Tmpfs { options: TmpfsOptions { size_bytes: 5, uid: Some(7), ..TmpfsOptions::default() } },
            "/tmp",
        );
        let spec = spec(vec![named, tmpfs, bind_of("/etc", "/host")]);
        let mounted = mounts(&spec, &["/db".into(), "/cache".into()], context).unwrap();
        let summary: Vec<_> =
            mounted.iter().map(|mounted| (mounted.point.kind.as_str(), mounted.point.target.as_str())).collect();
        assert_eq!(summary, [("volume", "/db/"), ("tmpfs", "/tmp"), ("bind", "/host"), ("volume", "/cache")]);
        assert!(matches!(&mounted[1].mount.kind, runtime::MountKind::Tmpfs(tmpfs) if tmpfs.options == ["uid=7"]));
        assert_eq!(mounted[3].point.name, Some(anonymous_name(ContainerKey::from_random(1), "/cache")));
        assert_eq!(volumes.list().unwrap().len(), 2);
    }

    #[test]
    fn only_a_missing_bind_source_is_created() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::write(path("file"), "text").unwrap();
        std::os::unix::fs::symlink(path("file"), path("link")).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        let options = BindOptions { create_source: true, ..BindOptions::default() };
        for name in ["file", "link", "socket", "missing/directory"] {
            let source = path(name).display().to_string();
            let mounted = bind(&bind_of(&source, "/target"), &source, &options).unwrap();
            assert_eq!(mounted.point.source.is_dir(), name == "missing/directory", "{name}");
        }
    }

    #[test]
    fn invalid_mounts_are_rejected_before_anything_is_created() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let context = MountContext { key: ContainerKey::from_random(1), volumes: &volumes, layers: &[] };
        let error_for = |requested| mounts(&spec(requested), &["/cache".into()], context).unwrap_err().to_string();
        assert_eq!(
            error_for(vec![bind_of("/no/such", "/x")]),
            "invalid mount config for type \"bind\": bind source path does not exist: /no/such"
        );
        assert!(error_for(vec![bind_of("etc", "/x")]).contains("'etc'"));
        assert!(error_for(vec![bind_of("/etc", "x")]).contains("'x'"));
        assert!(error_for(vec![bind_of("/etc", "/x"), bind_of("/etc", "/x/")]).contains("only once"));
        let options = VolumeOptions { driver: "nfs".into(), ..VolumeOptions::default() };
        let foreign = Mount::new(MountKind::Volume { source: "a".into(), options }, "/a");
        assert!(error_for(vec![foreign]).contains("'nfs'"));
        assert_eq!(volumes.list().unwrap(), []);
    }

    #[test]
    fn image_volumes_are_absolute_and_distinct() {
        let declared = ["", "/", "/data", "/data/", "//data", "data", "logs"].map(str::to_owned);
        assert_eq!(image_volumes(&declared), ["/data", "/logs"]);
    }
}
