//! Describes a container's main process: its command, user, privileges and limits, from the spec, the image and the
//! daemon's defaults.

use std::time::Duration;

use shoal_image::{ContainerConfig, Healthcheck};
use shoal_proto::model::{HealthCheck, Ulimit};
use shoal_runtime::capability::{Capabilities, CapabilitySet};
use shoal_runtime::seccomp::SeccompProfile;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::{ProcessSpec, Rlimit, RlimitKind};

use super::devices::check_devices;
use crate::environment::{configured, environment};
use crate::{ContainerError, ContainerSpec};

/// Overrides the image's configuration with the spec. Inspect shows the result.
pub(crate) fn merge(image: &ContainerConfig, spec: &ContainerSpec) -> ContainerConfig {
    let mut merged = image.clone();
    merged.env = configured(&image.env, &spec.env);
    if !spec.entrypoint.is_empty() {
        merged.entrypoint = Some(spec.entrypoint.clone());
        // The image's arguments were meant for its own entrypoint.
        merged.cmd = None;
    }
    // Docker's `[""]` also means that there is no entrypoint.
    if spec.clear_entrypoint || merged.entrypoint.as_ref().is_some_and(|words| *words == [""]) {
        merged.entrypoint = Some(Vec::new());
    }
    if !spec.cmd.is_empty() {
        merged.cmd = Some(spec.cmd.clone());
    }
    if let Some(user) = &spec.user {
        merged.user.clone_from(user);
    }
    if let Some(dir) = &spec.working_dir {
        merged.working_dir.clone_from(dir);
    } else if !merged.working_dir.is_empty() && !merged.working_dir.starts_with('/') {
        merged.working_dir.insert(0, '/');
    }
    if let Some(signal) = &spec.stop_signal {
        merged.stop_signal.clone_from(signal);
    }
    merged.labels.extend(spec.labels.clone());
    if let Some(requested) = &spec.health_check {
        merged.healthcheck = Some(merge_health(image.healthcheck.clone().unwrap_or_default(), requested));
    }
    if !spec.shell.is_empty() {
        merged.shell = Some(spec.shell.clone());
    }
    if !spec.on_build.is_empty() {
        merged.on_build = Some(spec.on_build.clone());
    }
    for port in &spec.exposed_ports {
        if !merged.exposed_ports.contains(port) {
            merged.exposed_ports.push(port.clone());
        }
    }
    merged
}

/// Overrides the image's health check with the fields that the spec sets.
fn merge_health(mut image: Healthcheck, requested: &HealthCheck) -> Healthcheck {
    if !requested.test.is_empty() {
        image.test.clone_from(&requested.test);
    }
    override_nanos(&mut image.interval, requested.interval);
    override_nanos(&mut image.timeout, requested.timeout);
    override_nanos(&mut image.start_period, requested.start_period);
    override_nanos(&mut image.start_interval, requested.start_interval);
    if requested.retries > 0 {
        image.retries = i64::from(requested.retries);
    }
    image
}

/// A `requested` duration of zero keeps the image's value.
fn override_nanos(nanos: &mut i64, requested: Duration) {
    if !requested.is_zero() {
        *nanos = i64::try_from(requested.as_nanos()).unwrap_or(i64::MAX);
    }
}

/// Describes the main process for the runtime. `merged` is the result of [`merge`].
pub(crate) fn process(
    merged: &ContainerConfig,
    spec: &ContainerSpec,
    hostname: &str,
    default_ulimits: &[Ulimit],
) -> Result<ProcessSpec, ContainerError> {
    let words = merged.entrypoint.iter().flatten().chain(merged.cmd.iter().flatten());
    let args: Vec<String> = words.cloned().collect();
    // The spec's entrypoint is `[""]`, which `merge` has turned into none.
    if args.is_empty() && !spec.entrypoint.is_empty() {
        let remedy = "no command specified: setting the entrypoint also discards the image's command, so specify one";
        return Err(ContainerError::invalid("entrypoint", "", remedy));
    }
    if args.is_empty() {
        return Err(ContainerError::NoCommand(spec.image.clone()));
    }
    let mut process = ProcessSpec::new(args);
    process.env = environment(&merged.env, hostname, spec.tty);
    if !merged.working_dir.is_empty() {
        check_directory(&merged.working_dir)?;
        process.cwd.clone_from(&merged.working_dir);
    }
    process.user.clone_from(&merged.user);
    process.additional_groups.clone_from(&spec.groups);
    process.capabilities = capabilities(spec)?;
    process.no_new_privileges = spec.privileges.no_new_privileges;
    process.rlimits = rlimits(&spec.ulimits, default_ulimits)?;
    process.oom_score_adj = (spec.oom_score_adj != 0).then_some(spec.oom_score_adj);
    process.terminal = spec.tty;
    process.terminal_size = spec.console_size;
    process.open_stdin = spec.open_stdin;
    Ok(process)
}

/// The errors that would keep the process from starting on any host and with any image.
#[must_use]
pub fn process_problems(spec: &ContainerSpec) -> Vec<ContainerError> {
    let signal = spec
        .stop_signal
        .as_deref()
        .and_then(|signal| parse_signal(signal).err());
    let limits = spec.ulimits.iter().map(|ulimit| rlimit_kind(ulimit).err());
    let directory = spec
        .working_dir
        .as_deref()
        .and_then(|directory| check_directory(directory).err());
    let checks = [
        capabilities(spec).err(),
        signal,
        directory,
        seccomp(spec).err(),
        check_command(spec).err(),
        check_devices(spec).err(),
    ];
    checks.into_iter().chain(limits).flatten().collect()
}

/// Rejects a health check in the spec that would never run.
pub(crate) fn check_command(spec: &ContainerSpec) -> Result<(), ContainerError> {
    let Some(check) = &spec.health_check else { return Ok(()) };
    let Some((kind, args)) = check.test.split_first() else {
        // The image's test applies.
        return Ok(());
    };
    let is_valid = match kind.as_str() {
        "NONE" => true,
        "" => args.is_empty(),
        "CMD" | "CMD-SHELL" => !args.is_empty(),
        _ => false,
    };
    if is_valid {
        return Ok(());
    }
    let remedy = "it must begin with CMD, CMD-SHELL or NONE, and the first two need a command";
    Err(ContainerError::invalid("health check", check.test.join(" "), remedy))
}

fn check_directory(directory: &str) -> Result<(), ContainerError> {
    if directory.starts_with('/') {
        Ok(())
    } else {
        Err(ContainerError::invalid(
            "working directory",
            directory,
            "use an absolute path",
        ))
    }
}

/// The capabilities of a privileged process: all that the daemon itself has.
pub(crate) fn all_capabilities() -> Capabilities {
    let permitted = rustix::thread::capabilities(None).map_or(u64::MAX, |sets| sets.permitted.bits());
    Capabilities::same(CapabilitySet::from_bits(permitted))
}

fn capabilities(spec: &ContainerSpec) -> Result<Capabilities, ContainerError> {
    let mut dropped = spec.capability_drop.clone();
    // `ALL` can add only the capabilities that the daemon itself has, so drop the others.
    if spec.capability_add.iter().any(|name| name.eq_ignore_ascii_case("ALL")) {
        dropped.extend(CapabilitySet::ALL.without(all_capabilities().permitted).names());
    }
    // The names are validated even for a privileged container, which gets all capabilities anyway.
    let adjusted = Capabilities::adjusted(&spec.capability_add, &dropped).map_err(|error| {
        ContainerError::invalid("capability", &error.value, "use a name such as CAP_NET_ADMIN, or ALL")
    })?;
    Ok(if spec.privileged { all_capabilities() } else { adjusted })
}

/// Returns the stop signal. As in Docker, an invalid one is an error only if the spec sets it. If the image does, the
/// default applies, because the user cannot repair the image.
pub(crate) fn stop_signal(merged: &ContainerConfig, spec: &ContainerSpec) -> Result<Signal, ContainerError> {
    match parse_signal(&merged.stop_signal) {
        Err(_) if merged.stop_signal.is_empty() || spec.stop_signal.is_none() => {
            Ok(shoal_runtime::defaults::STOP_SIGNAL)
        }
        parsed => parsed,
    }
}

/// Accepts a name or a number.
pub(crate) fn parse_signal(text: &str) -> Result<Signal, ContainerError> {
    Signal::parse(text).map_err(|_| {
        let text = text.escape_debug();
        ContainerError::InvalidRequest(format!(
            "invalid signal: {text}: use a name or number such as SIGTERM or 15"
        ))
    })
}

/// The spec's own seccomp profile; `None` if the daemon's default applies. A privileged container has no default.
pub(crate) fn seccomp(spec: &ContainerSpec) -> Result<Option<SeccompProfile>, ContainerError> {
    if spec.privileges.seccomp_unconfined {
        return Ok(Some(SeccompProfile::Unconfined));
    }
    match spec.privileges.seccomp_profile.as_deref() {
        None => Ok(spec.privileged.then_some(SeccompProfile::Unconfined)),
        Some("builtin") => Ok(Some(SeccompProfile::Default)),
        Some(json) => SeccompProfile::parse(json).map(Some).map_err(|error| {
            let prefix: String = json.chars().take(40).collect();
            ContainerError::invalid("seccomp profile", prefix, format!("use Docker's JSON format: {error}"))
        }),
    }
}

fn rlimits(spec: &[Ulimit], defaults: &[Ulimit]) -> Result<Vec<Rlimit>, ContainerError> {
    let is_set_by_spec = |name: &str| spec.iter().any(|ulimit| ulimit.name == name);
    let inherited = defaults.iter().filter(|ulimit| !is_set_by_spec(&ulimit.name));
    spec.iter().chain(inherited).map(rlimit).collect()
}

fn rlimit_kind(ulimit: &Ulimit) -> Result<RlimitKind, ContainerError> {
    RlimitKind::parse(&ulimit.name)
        .ok_or_else(|| ContainerError::invalid("ulimit", &ulimit.name, "use a name such as nofile, nproc or core"))
}

fn rlimit(ulimit: &Ulimit) -> Result<Rlimit, ContainerError> {
    let kind = rlimit_kind(ulimit)?;
    // A negative value means no limit.
    let bound = |value: i64| if value < 0 { u64::MAX } else { value.unsigned_abs() };
    let soft = bound(ulimit.soft);
    let hard = bound(ulimit.hard);
    if soft > hard {
        let value = format!("{}={}:{}", ulimit.name, ulimit.soft, ulimit.hard);
        return Err(ContainerError::invalid(
            "ulimit",
            value,
            "the soft limit must not exceed the hard limit",
        ));
    }
    Ok(Rlimit { kind, soft, hard })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(list: &[&str]) -> Vec<String> {
        list.iter().map(|text| (*text).to_owned()).collect()
    }

    fn image() -> ContainerConfig {
        ContainerConfig {
            entrypoint: Some(words(&["/entry"])),
            cmd: Some(words(&["image"])),
            working_dir: "/srv".into(),
            user: "1000".into(),
            ..ContainerConfig::default()
        }
    }

    fn args(spec: &ContainerSpec) -> Vec<String> {
        process(&merge(&image(), spec), spec, "h", &[]).unwrap().args
    }

    #[test]
    fn the_entrypoint_and_command_override_the_image_as_in_docker() {
        let spec = ContainerSpec::default();
        assert_eq!(args(&spec), ["/entry", "image"]);
        assert_eq!(
            args(&ContainerSpec {
                cmd: words(&["a"]),
                ..spec.clone()
            }),
            ["/entry", "a"]
        );
        assert_eq!(
            args(&ContainerSpec {
                entrypoint: words(&["/c"]),
                ..spec.clone()
            }),
            ["/c"]
        );
        let both = ContainerSpec {
            entrypoint: words(&["/c"]),
            cmd: words(&["a", "b"]),
            ..spec
        };
        assert_eq!(args(&both), ["/c", "a", "b"]);
    }

    #[test]
    fn errors_name_the_invalid_value() {
        let ulimit = |name: &str, soft, hard| Ulimit {
            name: name.into(),
            soft,
            hard,
        };
        let error_for = |change: &dyn Fn(&mut ContainerSpec)| {
            let mut spec = ContainerSpec::default();
            change(&mut spec);
            process(&merge(&image(), &spec), &spec, "h", &[])
                .unwrap_err()
                .to_string()
        };
        assert!(error_for(&|spec| spec.capability_add = words(&["CAP_FLY"])).contains("'CAP_FLY'"));
        assert!(error_for(&|spec| spec.ulimits = vec![ulimit("wings", 1, 1)]).contains("'wings'"));
        assert!(error_for(&|spec| spec.ulimits = vec![ulimit("nofile", 2, 1)]).contains("nofile=2:1"));
        assert!(error_for(&|spec| spec.working_dir = Some("srv".into())).contains("'srv'"));
        let empty = process(&ContainerConfig::default(), &ContainerSpec::default(), "h", &[]);
        assert!(matches!(empty, Err(ContainerError::NoCommand(_))));
    }

    #[test]
    fn defaults_apply_to_unset_fields() {
        let ulimit = |name: &str, soft| Ulimit {
            name: name.into(),
            soft,
            hard: -1,
        };
        let spec = ContainerSpec {
            ulimits: vec![ulimit("nofile", 5)],
            ..ContainerSpec::default()
        };
        let process = process(
            &merge(&image(), &spec),
            &spec,
            "h",
            &[ulimit("nofile", 9), ulimit("core", 0)],
        )
        .unwrap();
        let soft: Vec<_> = process
            .rlimits
            .iter()
            .map(|limit| (limit.kind.name(), limit.soft, limit.hard))
            .collect();
        assert_eq!(soft, [("nofile", 5, u64::MAX), ("core", 0, u64::MAX)]);
        assert_eq!((process.cwd.as_str(), process.user.as_str()), ("/srv", "1000"));
    }

    #[test]
    fn an_empty_entrypoint_is_no_entrypoint() {
        let cleared = ContainerSpec {
            entrypoint: words(&[""]),
            ..ContainerSpec::default()
        };
        assert_eq!(
            args(&ContainerSpec {
                cmd: words(&["a"]),
                ..cleared.clone()
            }),
            ["a"]
        );
        let error = process(&merge(&image(), &cleared), &cleared, "h", &[]).unwrap_err();
        assert!(error.to_string().contains("no command specified"), "{error}");
        let (image, spec) = (
            ContainerConfig {
                entrypoint: Some(words(&[""])),
                ..image()
            },
            ContainerSpec::default(),
        );
        assert_eq!(process(&merge(&image, &spec), &spec, "h", &[]).unwrap().args, ["image"]);
    }

    #[test]
    fn odd_values_are_tolerated_in_an_image_and_refused_in_a_spec() {
        let image = ContainerConfig {
            working_dir: "srv".into(),
            stop_signal: "SIGNONE".into(),
            ..image()
        };
        let spec = ContainerSpec::default();
        let merged = merge(&image, &spec);
        assert_eq!(process(&merged, &spec, "h", &[]).unwrap().cwd, "/srv");
        assert_eq!(stop_signal(&merged, &spec).unwrap(), Signal::TERM);
        let health_check = Some(HealthCheck {
            test: words(&["curl", "localhost"]),
            ..HealthCheck::default()
        });
        let spec = ContainerSpec {
            stop_signal: Some("SIGNONE".into()),
            health_check,
            ..spec
        };
        stop_signal(&merged, &spec).unwrap_err();
        assert_eq!(process_problems(&spec).len(), 2);
    }
}
