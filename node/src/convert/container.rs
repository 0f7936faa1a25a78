//! Converts a task's container spec between the Docker API's types and the model. The `api_*` functions convert to the
//! API's types, and the others validate them and convert them to the model.

use shoal_api::types;
use shoal_proto::model::{
    BindOptions, ContainerSpec, DnsConfig, HealthCheck, Mount, MountConsistency, MountKind, MountPropagation,
    Privileges, TmpfsOptions, Ulimit, VolumeOptions,
};
use shoal_worker::process_problems;

use super::secret::{api_references, references};
use super::validation::{ErrorCollector, ValidationError, duration, nanoseconds, non_empty};

/// Converts a client's container spec, adding any problems to `errors`. It continues after an invalid field,
/// so that all problems are reported together.
pub(super) fn container_spec(spec: types::ContainerSpec, errors: &mut ErrorCollector) -> ContainerSpec {
    let converted = ContainerSpec {
        image: spec.image,
        labels: spec.labels.into_iter().collect(),
        command: spec.command,
        args: spec.args,
        hostname: non_empty(spec.hostname),
        env: spec.env,
        dir: non_empty(spec.dir),
        user: non_empty(spec.user),
        groups: spec.groups,
        privileges: errors.take(privileges(spec.privileges)),
        init: spec.init,
        stop_signal: non_empty(spec.stop_signal),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        mounts: errors.all(
            spec.mounts
                .into_iter()
                .map(|requested| mount("TaskTemplate.ContainerSpec.Mounts", requested)),
        ),
        stop_grace_period: errors.take(
            spec.stop_grace_period
                .map(|period| duration("TaskTemplate.ContainerSpec.StopGracePeriod", period))
                .transpose(),
        ),
        health_check: errors.take(
            spec.healthcheck
                .map(|check| health_check("TaskTemplate.ContainerSpec.Healthcheck", check))
                .transpose(),
        ),
        hosts: spec.hosts,
        dns: spec.dns_config.map(dns).unwrap_or_default(),
        sysctls: spec.sysctls.into_iter().collect(),
        capability_add: spec.capability_add,
        capability_drop: spec.capability_drop,
        ulimits: spec
            .ulimits
            .into_iter()
            .map(|limit| Ulimit {
                name: limit.name,
                soft: limit.soft,
                hard: limit.hard,
            })
            .collect(),
        oom_score_adj: errors.take(oom_score_adj(spec.oom_score_adj)),
        pull_credentials: None,
        secrets_and_configs: errors.take(references(spec.secrets, spec.configs)),
    };
    for problem in &process_problems(&converted) {
        errors.add(problem);
    }
    converted
}

fn oom_score_adj(score: i64) -> Result<i32, ValidationError> {
    const FIELD: &str = "TaskTemplate.ContainerSpec.OomScoreAdj";
    i32::try_from(score).map_err(|_| ValidationError::new(FIELD, score, "expected a value from -1000 to 1000"))
}

fn privileges(privileges: Option<types::Privileges>) -> Result<Privileges, ValidationError> {
    const FIELD: &str = "TaskTemplate.ContainerSpec.Privileges";
    let Some(privileges) = privileges else {
        return Ok(Privileges::default());
    };
    let mut converted = Privileges {
        no_new_privileges: privileges.no_new_privileges,
        apparmor_unconfined: privileges.app_armor.is_some_and(|options| options.mode == "disabled"),
        ..Privileges::default()
    };
    if let Some(seccomp) = privileges.seccomp {
        if seccomp.mode != "custom" && !seccomp.profile.0.is_empty() {
            let remedy = "set it to custom, or leave out Seccomp.Profile";
            return Err(ValidationError::new(
                &format!("{FIELD}.Seccomp.Mode"),
                seccomp.mode,
                remedy,
            ));
        }
        match seccomp.mode.as_str() {
            "" | "default" => {}
            "unconfined" => converted.seccomp_unconfined = true,
            "custom" => {
                let profile = String::from_utf8(seccomp.profile.0).map_err(|_| {
                    ValidationError::new(&format!("{FIELD}.Seccomp.Profile"), "bytes", "expected a JSON profile")
                })?;
                converted.seccomp_profile = Some(profile);
            }
            _ => {
                let remedy = "expected default, unconfined or custom";
                return Err(ValidationError::new(
                    &format!("{FIELD}.Seccomp.Mode"),
                    seccomp.mode,
                    remedy,
                ));
            }
        }
    }
    Ok(converted)
}

/// Converts a mount. `field` is the API's name of the list that contains it, for error messages.
pub(super) fn mount(field: &str, mount: types::Mount) -> Result<Mount, ValidationError> {
    reject_options_of_other_types(field, &mount)?;
    let kind = match mount.kind {
        Some(types::MountType::Bind) => MountKind::Bind {
            source: mount.source,
            options: bind_options(field, mount.bind_options.unwrap_or_default())?,
        },
        None | Some(types::MountType::Volume) => MountKind::Volume {
            source: mount.source,
            options: volume_options(mount.volume_options.unwrap_or_default()),
        },
        Some(types::MountType::Tmpfs) => {
            if !mount.source.is_empty() {
                return Err(ValidationError::new(
                    &format!("{field}.Source"),
                    mount.source,
                    "a tmpfs has no source",
                ));
            }
            MountKind::Tmpfs {
                options: tmpfs_options(field, mount.tmpfs_options.unwrap_or_default())?,
            }
        }
        Some(types::MountType::Cluster) => MountKind::Cluster { source: mount.source },
        Some(types::MountType::Image) => MountKind::Image {
            source: mount.source,
            subpath: mount.image_options.and_then(|options| non_empty(options.subpath)),
        },
        Some(other) => {
            let name = format!("{other:?}").to_lowercase();
            return Err(ValidationError::new(
                &format!("{field}.Type"),
                name,
                "expected bind, volume, tmpfs, cluster or image",
            ));
        }
    };
    let consistency = MountConsistency::from_name(&mount.consistency).ok_or_else(|| {
        let remedy = "expected default, consistent, cached or delegated";
        ValidationError::new(&format!("{field}.Consistency"), mount.consistency, remedy)
    })?;
    // As in Docker, a mounted image is always read-only.
    let read_only = mount.read_only || matches!(kind, MountKind::Image { .. });
    Ok(Mount {
        kind,
        target: mount.target,
        read_only,
        consistency,
    })
}

/// Fails if the mount has options that belong to another type of mount, such as `BindOptions` on a volume.
fn reject_options_of_other_types(field: &str, mount: &types::Mount) -> Result<(), ValidationError> {
    fn is_set<T: Default + PartialEq>(options: Option<&T>) -> bool {
        options.is_some_and(|options| *options != T::default())
    }
    let kind = mount.kind.unwrap_or(types::MountType::Volume);
    let has_bind_options = is_set(mount.bind_options.as_ref());
    let has_volume_options = is_set(mount.volume_options.as_ref());
    let has_tmpfs_options = is_set(mount.tmpfs_options.as_ref());
    let has_image_options = is_set(mount.image_options.as_ref());
    let option_fields = [
        ("BindOptions", types::MountType::Bind, has_bind_options),
        ("VolumeOptions", types::MountType::Volume, has_volume_options),
        ("TmpfsOptions", types::MountType::Tmpfs, has_tmpfs_options),
        ("ImageOptions", types::MountType::Image, has_image_options),
    ];
    for (name, required_kind, is_given) in option_fields {
        if is_given && kind != required_kind {
            let remedy = format!("this type of mount does not take {name}; change the type or leave them out");
            return Err(ValidationError::new(
                &format!("{field}.Type"),
                format!("{kind:?}").to_lowercase(),
                remedy,
            ));
        }
    }
    Ok(())
}

fn bind_options(field: &str, options: types::BindOptions) -> Result<BindOptions, ValidationError> {
    if options.read_only_force_recursive && options.read_only_non_recursive {
        let remedy = "it conflicts with ReadOnlyNonRecursive; set only one of them";
        return Err(ValidationError::new(
            &format!("{field}.BindOptions.ReadOnlyForceRecursive"),
            true,
            remedy,
        ));
    }
    let propagation = match options.propagation.as_str() {
        "" | "rprivate" => MountPropagation::RPrivate,
        "private" => MountPropagation::Private,
        "rshared" => MountPropagation::RShared,
        "shared" => MountPropagation::Shared,
        "rslave" => MountPropagation::RSlave,
        "slave" => MountPropagation::Slave,
        other => {
            let remedy = "expected rprivate, private, rshared, shared, rslave or slave";
            return Err(ValidationError::new(
                &format!("{field}.BindOptions.Propagation"),
                other,
                remedy,
            ));
        }
    };
    Ok(BindOptions {
        propagation,
        non_recursive: options.non_recursive,
        read_only_non_recursive: options.read_only_non_recursive,
        create_source: options.create_mountpoint,
    })
}

fn volume_options(options: types::VolumeOptions) -> VolumeOptions {
    let driver = options.driver_config.unwrap_or_default();
    VolumeOptions {
        no_copy: options.no_copy,
        labels: options.labels.into_iter().collect(),
        driver: driver.name,
        driver_options: driver.options.into_iter().collect(),
        subpath: non_empty(options.subpath),
    }
}

fn tmpfs_options(field: &str, options: types::TmpfsOptions) -> Result<TmpfsOptions, ValidationError> {
    let mut exec = false;
    let mut uid = None;
    let mut gid = None;
    for option in options.options.iter().map(|option| option.join("=")) {
        let remedy = "expected exec, noexec, uid=NUMBER or gid=NUMBER";
        let invalid = || ValidationError::new(&format!("{field}.TmpfsOptions.Options"), &option, remedy);
        match option.split_once('=') {
            None if option == "exec" => exec = true,
            None if option == "noexec" => exec = false,
            Some(("uid", number)) => uid = Some(number.parse().map_err(|_| invalid())?),
            Some(("gid", number)) => gid = Some(number.parse().map_err(|_| invalid())?),
            _ => return Err(invalid()),
        }
    }
    let size_bytes = u64::try_from(options.size_bytes).map_err(|_| {
        ValidationError::new(
            &format!("{field}.TmpfsOptions.SizeBytes"),
            options.size_bytes,
            "expected a non-negative number of bytes",
        )
    })?;
    Ok(TmpfsOptions {
        size_bytes,
        mode: (options.mode != 0).then_some(options.mode),
        exec,
        uid,
        gid,
    })
}

pub(super) fn health_check(field: &str, check: types::HealthConfig) -> Result<HealthCheck, ValidationError> {
    let period = |name: &str, value| duration(&format!("{field}.{name}"), value);
    Ok(HealthCheck {
        test: check.test,
        interval: period("Interval", check.interval)?,
        timeout: period("Timeout", check.timeout)?,
        start_period: period("StartPeriod", check.start_period)?,
        start_interval: period("StartInterval", check.start_interval)?,
        retries: u32::try_from(check.retries).map_err(|_| {
            ValidationError::new(
                &format!("{field}.Retries"),
                check.retries,
                "expected a non-negative number",
            )
        })?,
    })
}

fn dns(config: types::DnsConfig) -> DnsConfig {
    DnsConfig {
        nameservers: config.nameservers,
        search: config.search,
        options: config.options,
    }
}

/// Converts a container spec to its API form, omitting registry credentials.
pub(super) fn api_container_spec(spec: ContainerSpec) -> types::ContainerSpec {
    let dns = types::DnsConfig {
        nameservers: spec.dns.nameservers,
        search: spec.dns.search,
        options: spec.dns.options,
    };
    let (secrets, configs) = api_references(spec.secrets_and_configs);
    types::ContainerSpec {
        image: spec.image,
        labels: spec.labels.into_iter().collect(),
        command: spec.command,
        args: spec.args,
        hostname: spec.hostname.unwrap_or_default(),
        env: spec.env,
        dir: spec.dir.unwrap_or_default(),
        user: spec.user.unwrap_or_default(),
        groups: spec.groups,
        privileges: api_privileges(spec.privileges),
        init: spec.init,
        stop_signal: spec.stop_signal.unwrap_or_default(),
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        mounts: spec.mounts.into_iter().map(api_mount).collect(),
        stop_grace_period: spec.stop_grace_period.map(nanoseconds),
        healthcheck: spec.health_check.map(api_health_check),
        hosts: spec.hosts,
        dns_config: Some(dns),
        secrets,
        configs,
        isolation: "default".to_owned(),
        sysctls: spec.sysctls.into_iter().collect(),
        capability_add: spec.capability_add,
        capability_drop: spec.capability_drop,
        ulimits: spec.ulimits.into_iter().map(api_ulimit).collect(),
        oom_score_adj: i64::from(spec.oom_score_adj),
    }
}

pub(super) fn api_ulimit(limit: Ulimit) -> types::Ulimit {
    types::Ulimit {
        name: limit.name,
        soft: limit.soft,
        hard: limit.hard,
    }
}

fn api_privileges(privileges: Privileges) -> Option<types::Privileges> {
    if privileges == Privileges::default() {
        return None;
    }
    let seccomp = if privileges.seccomp_unconfined {
        Some(("unconfined", String::new()))
    } else {
        privileges.seccomp_profile.map(|profile| ("custom", profile))
    };
    Some(types::Privileges {
        no_new_privileges: privileges.no_new_privileges,
        seccomp: seccomp.map(|(mode, profile)| types::SeccompOpts {
            mode: mode.to_owned(),
            profile: types::Base64Bytes(profile.into_bytes()),
        }),
        app_armor: privileges.apparmor_unconfined.then(|| types::AppArmorOpts {
            mode: "disabled".to_owned(),
        }),
        ..types::Privileges::default()
    })
}

pub(crate) fn api_mount(mount: Mount) -> types::Mount {
    let base = types::Mount {
        target: mount.target,
        read_only: mount.read_only,
        consistency: mount.consistency.as_str().to_owned(),
        ..types::Mount::default()
    };
    match mount.kind {
        MountKind::Bind { source, options } => types::Mount {
            kind: Some(types::MountType::Bind),
            source,
            bind_options: (options != BindOptions::default()).then(|| api_bind_options(&options)),
            ..base
        },
        MountKind::Volume { source, options } => types::Mount {
            kind: Some(types::MountType::Volume),
            source,
            volume_options: (options != VolumeOptions::default()).then(|| api_volume_options(options)),
            ..base
        },
        MountKind::Cluster { source } => types::Mount {
            kind: Some(types::MountType::Cluster),
            source,
            ..base
        },
        MountKind::Image { source, subpath } => types::Mount {
            kind: Some(types::MountType::Image),
            source,
            image_options: subpath.map(|subpath| types::ImageOptions { subpath }),
            ..base
        },
        MountKind::Tmpfs { options } => types::Mount {
            kind: Some(types::MountType::Tmpfs),
            tmpfs_options: (options != TmpfsOptions::default()).then(|| api_tmpfs_options(&options)),
            ..base
        },
    }
}

fn api_tmpfs_options(options: &TmpfsOptions) -> types::TmpfsOptions {
    let mut mount_options = Vec::new();
    if options.exec {
        mount_options.push(vec!["exec".to_owned()]);
    }
    if let Some(uid) = options.uid {
        mount_options.push(vec!["uid".to_owned(), uid.to_string()]);
    }
    if let Some(gid) = options.gid {
        mount_options.push(vec!["gid".to_owned(), gid.to_string()]);
    }
    types::TmpfsOptions {
        size_bytes: i64::try_from(options.size_bytes).unwrap_or(i64::MAX),
        mode: options.mode.unwrap_or(0),
        options: mount_options,
    }
}

fn api_bind_options(options: &BindOptions) -> types::BindOptions {
    let propagation = match options.propagation {
        MountPropagation::RPrivate => "rprivate",
        MountPropagation::Private => "private",
        MountPropagation::RShared => "rshared",
        MountPropagation::Shared => "shared",
        MountPropagation::RSlave => "rslave",
        MountPropagation::Slave => "slave",
    };
    types::BindOptions {
        propagation: propagation.to_owned(),
        non_recursive: options.non_recursive,
        read_only_non_recursive: options.read_only_non_recursive,
        create_mountpoint: options.create_source,
        ..types::BindOptions::default()
    }
}

fn api_volume_options(options: VolumeOptions) -> types::VolumeOptions {
    let has_driver_config = !options.driver.is_empty() || !options.driver_options.is_empty();
    types::VolumeOptions {
        no_copy: options.no_copy,
        labels: options.labels.into_iter().collect(),
        subpath: options.subpath.unwrap_or_default(),
        driver_config: has_driver_config.then(|| types::Driver {
            name: options.driver,
            options: options.driver_options.into_iter().collect(),
        }),
    }
}

pub(super) fn api_health_check(check: HealthCheck) -> types::HealthConfig {
    types::HealthConfig {
        test: check.test,
        interval: nanoseconds(check.interval),
        timeout: nanoseconds(check.timeout),
        start_period: nanoseconds(check.start_period),
        start_interval: nanoseconds(check.start_interval),
        retries: i64::from(check.retries),
    }
}
