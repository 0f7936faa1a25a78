//! The checks of `shoal doctor` that need no running daemon. [`swarm`] has the others.
//!
//! The runtime and the network crates check the kernel features that they use. No check changes the host.

mod programs;
pub(crate) mod swarm;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, ExitCode};

use shoal_api::types::{DoctorCheck, DoctorKind, DoctorReport, DoctorStatus};
use shoal_fs::disk::space::{Disk, disks_of};
use shoal_network::{CheckSubject, HostCheck};
use shoal_proto::model::PortProtocol::{self, Tcp, Udp};
use shoal_proto::model::{LogConfig, LogDriver};
use shoal_runtime::host::Severity;

use self::programs::{output_in_time, status_in_time};
use crate::daemon::runtime_binary;
use crate::limits::{LOW_DISK_BYTES, MIN_KERNEL, MIN_KERNEL_USERNS_REMAP};
use crate::settings::Settings;

/// The default ports on which nodes reach each other.
const SWARM_PORTS: &[(PortProtocol, u16)] = &[(Tcp, NODE_PORT), (Udp, DATA_PORT), (Udp, TUNNEL_PORT)];
const NODE_PORT: u16 = 2377;
const DATA_PORT: u16 = 4789;
const TUNNEL_PORT: u16 = 4790;

/// The advice for a full disk. It suggests nothing that would delete the data in a volume.
const FREE_SPACE: &str = "'shoal system df -v' on that host shows what uses the space; limit large logs, run 'shoal image \
                          prune -a', move a service away with 'shoal service move', or enlarge the disk";

/// Runs `shoald doctor`, which prints the checks as JSON for `shoal doctor`.
pub fn doctor(settings: &Settings) -> ExitCode {
    let report = DoctorReport {
        checks: host_checks(settings),
    };
    match serde_json::to_writer(std::io::stdout(), &report) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shoald: failed to print the report: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Checks this host. Blocks for up to a few seconds.
pub(crate) fn host_checks(settings: &Settings) -> Vec<DoctorCheck> {
    let release = kernel_release();
    let kernel = match kernel_problem(&release) {
        Some(message) => error("kernel", message, "upgrade the kernel"),
        None => ok("kernel", format!("Linux {release}")),
    };
    let mut checks = vec![kernel];
    checks.extend(unusable_runtime(&runtime_binary()));
    checks.extend(runtime_checks());
    checks.push(clock());
    checks.extend(disks(&settings.data_root));
    checks.push(DoctorCheck {
        kind: Some(DoctorKind::LogLimit),
        ..logs(&settings.log_driver)
    });
    checks.push(DoctorCheck {
        kind: Some(DoctorKind::Restic),
        ..restic()
    });
    if !nix::unistd::geteuid().is_root() {
        checks.push(warning(
            "network",
            "not checked, because that needs root",
            "run the command as root",
        ));
        return checks;
    }
    checks.extend(shoal_network::check_host(SWARM_PORTS).into_iter().map(network));
    // Check the ports only outside a swarm, because on a member Shoal itself uses them.
    if !settings.data_root.join("swarm/state.json").exists() {
        checks.push(DoctorCheck {
            kind: Some(DoctorKind::FreePorts),
            ..ports()
        });
    }
    checks
}

/// Running containers do not need the program, so its loss shows only at the keeper's next start.
fn unusable_runtime(program: &Path) -> Option<DoctorCheck> {
    let reason = match status_in_time(Command::new(program).arg("--version")) {
        Ok(status) if status.success() => return None,
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Some(error(
        "shoal-runtime",
        format!("cannot run {}: {reason}", program.display()),
        "install Shoal's package again, and check that no virus scanner removes or blocks the program",
    ))
}

fn runtime_checks() -> impl Iterator<Item = DoctorCheck> {
    shoal_runtime::host::diagnose().into_iter().map(|finding| DoctorCheck {
        name: finding.subject.to_owned(),
        kind: None,
        status: match finding.severity {
            Severity::Ok => DoctorStatus::Ok,
            Severity::Warning => DoctorStatus::Warning,
            Severity::Error => DoctorStatus::Error,
        },
        message: finding.detail,
        fix: finding.fix.unwrap_or_default(),
    })
}

/// Fails if the running kernel is too old for the daemon.
pub(crate) fn check_kernel() -> Result<(), String> {
    match kernel_problem(&kernel_release()) {
        Some(problem) => Err(format!("{problem}: upgrade the kernel")),
        None => Ok(()),
    }
}

pub(crate) fn check_kernel_for_userns_remap() -> Result<(), String> {
    match version_problem(&kernel_release(), "this setting", MIN_KERNEL_USERNS_REMAP) {
        Some(problem) => Err(format!("{problem}: upgrade the kernel")),
        None => Ok(()),
    }
}

fn kernel_release() -> String {
    nix::sys::utsname::uname()
        .map(|names| names.release().to_string_lossy().into_owned())
        .unwrap_or_default()
}

fn kernel_problem(release: &str) -> Option<String> {
    version_problem(release, "Shoal", MIN_KERNEL)
}

/// Returns a message if `release` is older than the `minimum` major and minor version that `what` needs.
fn version_problem(release: &str, what: &str, minimum: (u32, u32)) -> Option<String> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit());
    let running_major: u32 = numbers.next()?.parse().ok()?;
    let running_minor: u32 = numbers.next()?.parse().ok()?;
    if (running_major, running_minor) >= minimum {
        return None;
    }
    let (major, minor) = minimum;
    Some(format!(
        "this host runs Linux {release}, but {what} needs {major}.{minor} or later"
    ))
}

fn network(check: HostCheck) -> DoctorCheck {
    let kind = match check.subject {
        CheckSubject::Port(Tcp, NODE_PORT) => Some(DoctorKind::NodePortOpen),
        CheckSubject::Port(Udp, DATA_PORT) => Some(DoctorKind::DataPortOpen),
        CheckSubject::Port(Udp, TUNNEL_PORT) => Some(DoctorKind::TunnelPortOpen),
        CheckSubject::Encryption => Some(DoctorKind::Encryption),
        CheckSubject::Port(..) | CheckSubject::Other => None,
    };
    let result = match check.problem {
        None => ok(&check.name, "no problems found"),
        Some(problem) if check.required => error(&check.name, problem, check.fix),
        Some(problem) => warning(&check.name, problem, check.fix),
    };
    DoctorCheck { kind, ..result }
}

fn restic() -> DoctorCheck {
    match status_in_time(Command::new("restic").arg("version")) {
        Ok(status) if status.success() => ok("restic", "installed"),
        Err(error) if error.kind() == ErrorKind::NotFound => warning(
            "restic",
            "not installed, so this node cannot create or restore backups",
            "install it, such as with apt install restic",
        ),
        Ok(_) | Err(_) => warning(
            "restic",
            "installed, but restic version fails or hangs, so this node cannot create or restore backups",
            "install it again, such as with apt install --reinstall restic",
        ),
    }
}

fn clock() -> DoctorCheck {
    let output = output_in_time(Command::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]));
    let fix = "run an NTP client such as chrony or systemd-timesyncd; certificates and cron jobs depend on the time";
    match output.as_ref().map(|output| output.stdout.trim_ascii()) {
        Ok(b"yes") => ok("clock", "synchronized"),
        Ok(b"no") => warning("clock", "not synchronized", fix),
        _ => warning("clock", "not checked, because timedatectl is unavailable", fix),
    }
}

fn disks(data_root: &Path) -> Vec<DoctorCheck> {
    let measured = match data_root.ancestors().find(|path| path.exists()) {
        Some(path) if path == data_root => disks_of(path),
        // The data root does not exist before the daemon's first start. Measure only the disk that will hold it,
        // because the other disks mounted below that ancestor are not Shoal's.
        Some(parent) => Disk::measure(parent).map(|disk| vec![disk]),
        None => Err(ErrorKind::NotFound.into()),
    };
    match measured {
        Ok(disks) => disks.iter().map(disk).collect(),
        Err(failure) => {
            let message = format!("cannot read the free space of {}: {failure}", data_root.display());
            vec![warning("disk", message, "check --data-root")]
        }
    }
}

fn disk(disk: &Disk) -> DoctorCheck {
    let path = disk.path.display();
    let message = format!("{} MiB free for {path}", disk.available_bytes >> 20);
    if disk.lacks_inodes() {
        error(
            "disk",
            format!("full: {} inodes free for {path}", disk.available_inodes),
            FREE_SPACE,
        )
    } else if disk.is_full() {
        error("disk", format!("full: {message}"), FREE_SPACE)
    } else if disk.available_bytes < LOW_DISK_BYTES {
        warning("disk", message, FREE_SPACE)
    } else {
        ok("disk", message)
    }
}

/// As in Docker, logs have no limit by default, because a limit deletes lines. This check asks the operator to choose.
fn logs(default: &LogDriver) -> DoctorCheck {
    match LogConfig::parse(default) {
        Ok(Some(LogConfig { file_bytes: None, .. })) => warning(
            "logs",
            "the log of a container without log options can grow until the disk is full",
            r#"set "log-opts": {"max-size": "10m", "max-file": "3"} in daemon.json, which deletes older lines"#,
        ),
        _ => ok("logs", "limited in size by default"),
    }
}

fn ports() -> DoctorCheck {
    let mut taken = Vec::new();
    for &(protocol, port) in SWARM_PORTS {
        let address = (Ipv4Addr::UNSPECIFIED, port);
        let (name, failure) = match protocol {
            Udp => ("UDP", UdpSocket::bind(address).err()),
            _ => ("TCP", TcpListener::bind(address).err()),
        };
        if failure.is_some_and(|failure| failure.kind() == ErrorKind::AddrInUse) {
            taken.push(format!("{name} {port}"));
        }
    }
    if taken.is_empty() {
        return ok("ports", "the swarm's default ports are free");
    }
    let fix = "stop the program that uses them, such as Docker in swarm mode, or choose others with --listen-addr and \
               --data-path-port";
    warning("ports", format!("already in use: {}", taken.join(", ")), fix)
}

fn ok(name: &str, message: impl Into<String>) -> DoctorCheck {
    DoctorCheck {
        name: name.to_owned(),
        kind: None,
        status: DoctorStatus::Ok,
        message: message.into(),
        fix: String::new(),
    }
}

fn warning(name: &str, message: impl Into<String>, fix: impl Into<String>) -> DoctorCheck {
    DoctorCheck {
        status: DoctorStatus::Warning,
        fix: fix.into(),
        ..ok(name, message)
    }
}

fn error(name: &str, message: impl Into<String>, fix: impl Into<String>) -> DoctorCheck {
    DoctorCheck {
        status: DoctorStatus::Error,
        ..warning(name, message, fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_that_cannot_run_is_an_error() {
        assert!(unusable_runtime(Path::new("true")).is_none());
        for program in ["false", "/nonexistent/shoal-runtime", "/etc/passwd"] {
            let check = unusable_runtime(Path::new(program)).unwrap();
            assert_eq!(check.status, DoctorStatus::Error);
            assert!(check.message.contains(program), "{}", check.message);
        }
    }

    #[test]
    fn a_nearly_full_disk_is_an_error() {
        let status = |mebibytes: u64| {
            disk(&Disk {
                bytes: 10_000 << 20,
                available_bytes: mebibytes << 20,
                ..Disk::default()
            })
            .status
        };
        let expected = [
            DoctorStatus::Error,
            DoctorStatus::Error,
            DoctorStatus::Warning,
            DoctorStatus::Ok,
        ];
        assert_eq!([0, 300, 900, 2000].map(status), expected);
    }

    #[test]
    fn unlimited_logs_are_a_warning() {
        let status = |name: &str, options: &[(&str, &str)]| {
            let options = options
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect();
            logs(&LogDriver {
                name: name.to_owned(),
                options,
            })
            .status
        };
        assert_eq!(status("json-file", &[]), DoctorStatus::Warning);
        assert_eq!(status("json-file", &[("max-size", "1m")]), DoctorStatus::Ok);
        assert_eq!(status("local", &[]), DoctorStatus::Ok);
    }

    #[test]
    fn accepts_rhel_9_and_refuses_older_kernels() {
        for release in ["5.14.0-427.el9.x86_64", "5.15.0-91-generic", "6.1.21-v8+", "7.0-rc1"] {
            assert_eq!(kernel_problem(release), None, "{release}");
        }
        for release in ["4.18.0-553.el8_10.x86_64", "5.4.0-42-generic", "5.10.0"] {
            let expected = format!("this host runs Linux {release}, but Shoal needs 5.14 or later");
            assert_eq!(kernel_problem(release), Some(expected));
        }
    }
}
