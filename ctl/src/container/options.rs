//! The flags that describe a container, shared by `create` and `run`, and their conversion to a create request.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use clap::{Args, ValueEnum};
use shoal_api::types::{
    ContainerConfig, ContainerCreateRequest, DeviceMapping, DeviceRequest, Empty, HostConfig, LogConfig, MountType,
    RestartPolicyConfig, Ulimit,
};
use shoal_client::Endpoint;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_console::terminal::size;
use shoal_syntax::host_access::Device;

use super::network_options::NetworkOptions;
use super::optional_list::none_if_empty;
use crate::flags::HealthFlags;
use crate::flags::capability::normalize;
use crate::flags::csv::{CsvError, fields, invalid_value, key_value};
use crate::flags::mount::MountFlag;
use crate::flags::pair::{Pair, environment, label, labels, log_option, to_map, variable};
use crate::flags::quantity::{Bytes, NanoCpus, SwapBytes};
use crate::flags::ulimit::UlimitFlag;
use crate::limits::SPEC_BYTES_MAX;

#[derive(Args, Debug)]
pub(super) struct ContainerOptions {
    /// Attach only to these streams ("stdin", "stdout", "stderr")
    #[arg(short, long, value_name = "list", ignore_case = true)]
    attach: Vec<StandardStream>,
    /// Overwrite the default ENTRYPOINT of the image
    #[arg(long, value_name = "string")]
    entrypoint: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = variable)]
    env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    env_file: Vec<PathBuf>,
    /// Container host name
    #[arg(short, long, value_name = "string")]
    hostname: Option<String>,
    /// Run an init inside the container that forwards signals and reaps processes
    #[arg(long)]
    init: Option<bool>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    interactive: bool,
    /// Set metadata on a container
    #[arg(short, long, value_name = "list", value_parser = label)]
    label: Vec<Pair>,
    /// Read in a file of labels
    #[arg(long, value_name = "list")]
    label_file: Vec<PathBuf>,
    /// Logging driver for the container
    #[arg(long, value_name = "string")]
    log_driver: Option<String>,
    /// Log driver options
    #[arg(long, value_name = "list", value_parser = log_option)]
    log_opt: Vec<Pair>,
    /// Restart policy: no, always, unless-stopped or on-failure[:RETRIES]
    #[arg(long, value_name = "policy", value_parser = restart_policy)]
    restart: Option<RestartPolicyConfig>,
    /// Remove the container and its anonymous volumes when it exits
    #[arg(long)]
    rm: bool,
    /// Signal to stop the container
    #[arg(long, value_name = "string")]
    stop_signal: Option<String>,
    /// Timeout (in seconds) to stop a container
    #[arg(long, value_name = "int")]
    stop_timeout: Option<i64>,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    #[command(flatten)]
    network: NetworkOptions,
    #[command(flatten)]
    storage: StorageOptions,
    #[command(flatten)]
    resources: ResourceOptions,
    #[command(flatten)]
    security: SecurityOptions,
    #[command(flatten)]
    health: HealthFlags,
    /// The image, then the command and its arguments
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["IMAGE", "COMMAND"])]
    image_and_command: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StandardStream {
    Stdin,
    Stdout,
    Stderr,
}

#[derive(Args, Debug)]
struct StorageOptions {
    /// Attach a file system mount to the container
    #[arg(long, value_name = "mount")]
    mount: Vec<MountFlag>,
    /// Mount the container's root file system as read only
    #[arg(long)]
    read_only: bool,
    /// Options for the writable layer (format: "size=BYTES")
    #[arg(long, value_name = "list")]
    storage_opt: Vec<Pair>,
    /// Mount a tmpfs directory (format: "PATH[:OPTIONS]")
    #[arg(long, value_name = "list")]
    tmpfs: Vec<String>,
    /// Mount a volume or a host path (format: "[SOURCE:]PATH[:OPTIONS]")
    #[arg(short, long, value_name = "list")]
    volume: Vec<String>,
    /// Driver of the volumes that are created for the container
    #[arg(long, value_name = "string")]
    volume_driver: Option<String>,
    /// Mount volumes from the specified container
    #[arg(long, value_name = "list")]
    volumes_from: Vec<String>,
}

#[derive(Args, Debug)]
struct ResourceOptions {
    /// Parent cgroup for the container
    #[arg(long, value_name = "string")]
    cgroup_parent: Option<String>,
    /// Length of a CPU scheduling period, in microseconds
    #[arg(long, value_name = "int")]
    cpu_period: Option<i64>,
    /// CPU time per period, in microseconds
    #[arg(long, value_name = "int")]
    cpu_quota: Option<i64>,
    /// CPU shares (relative weight)
    #[arg(short, long, value_name = "int")]
    cpu_shares: Option<i64>,
    /// Number of CPUs
    #[arg(long, value_name = "decimal")]
    cpus: Option<NanoCpus>,
    /// CPUs in which to allow execution (0-3, 0,1)
    #[arg(long, value_name = "string")]
    cpuset_cpus: Option<String>,
    /// Memory nodes in which to allow execution (0-3, 0,1)
    #[arg(long, value_name = "string")]
    cpuset_mems: Option<String>,
    /// Memory limit
    #[arg(short, long, value_name = "bytes")]
    memory: Option<Bytes>,
    /// Memory soft limit
    #[arg(long, value_name = "bytes")]
    memory_reservation: Option<Bytes>,
    /// Limit for memory plus swap (-1 = unlimited swap)
    #[arg(long, value_name = "bytes")]
    memory_swap: Option<SwapBytes>,
    /// Disable the OOM killer
    #[arg(long)]
    oom_kill_disable: Option<bool>,
    /// Adjust the OOM score (-1000 to 1000)
    #[arg(long, value_name = "int")]
    oom_score_adj: Option<i64>,
    /// Limit the number of processes (-1 = unlimited)
    #[arg(long, value_name = "int")]
    pids_limit: Option<i64>,
    /// Size of /dev/shm
    #[arg(long, value_name = "bytes")]
    shm_size: Option<Bytes>,
    /// Ulimit options
    #[arg(long, value_name = "ulimit")]
    ulimit: Vec<UlimitFlag>,
}

#[derive(Args, Debug)]
struct SecurityOptions {
    /// Add Linux capabilities
    #[arg(long, value_name = "list")]
    cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "list")]
    cap_drop: Vec<String>,
    /// Cgroup namespace to use ("host", "private")
    #[arg(long, value_name = "string")]
    cgroupns: Option<String>,
    /// Add a host device or a CDI device to the container
    #[arg(long, value_name = "list")]
    device: Vec<Device>,
    /// Allow access to devices (format: "TYPE MAJOR:MINOR PERMISSIONS")
    #[arg(long, value_name = "list")]
    device_cgroup_rule: Vec<String>,
    /// GPUs to add to the container: "all", a number, or "device=ID"
    #[arg(long, value_name = "gpu-request", value_parser = gpus)]
    gpus: Vec<DeviceRequest>,
    /// Add additional groups to join
    #[arg(long, value_name = "list")]
    group_add: Vec<String>,
    /// IPC mode to use
    #[arg(long, value_name = "string")]
    ipc: Option<String>,
    /// PID namespace to use
    #[arg(long, value_name = "string")]
    pid: Option<String>,
    /// Give extended privileges to this container
    #[arg(long)]
    privileged: bool,
    /// Security options
    #[arg(long, value_name = "list")]
    security_opt: Vec<String>,
    /// Sysctl options
    #[arg(long, value_name = "map")]
    sysctl: Vec<Pair>,
    /// User namespace to use
    #[arg(long, value_name = "string")]
    userns: Option<String>,
    /// UTS namespace to use
    #[arg(long, value_name = "string")]
    uts: Option<String>,
}

impl ContainerOptions {
    /// Reads the files that the flags name, and builds the request. `detached` is the value of `run --detach`: no
    /// stream is attached then, and standard input stays open when a client that attaches later disconnects.
    pub(super) fn into_request(self, detached: bool, endpoint: &Endpoint) -> Result<ContainerCreateRequest, Error> {
        let restart_policy = self.restart.unwrap_or(RestartPolicyConfig {
            name: "no".into(),
            maximum_retry_count: 0,
        });
        if self.rm && restart_policy.name != "no" {
            return Err(Error::usage(
                "conflicting options: cannot specify both --restart and --rm",
                "omit one of them",
            ));
        }
        if detached && !self.attach.is_empty() {
            return Err(Error::usage(
                "conflicting options: cannot specify both --attach and --detach",
                "omit one of them",
            ));
        }
        let wants_stdin = self.interactive || self.attach.contains(&StandardStream::Stdin);
        let attach_stdin = !detached && wants_stdin;
        let wants_output = |stream| self.attach.is_empty() || self.attach.contains(&stream);
        let mut words = self.image_and_command.into_iter();
        let mut config = ContainerConfig {
            image: words.next().unwrap_or_default(),
            cmd: none_if_empty(words.collect()),
            entrypoint: self.entrypoint.map(|program| vec![program]),
            env: endpoint.with_proxy_variables(environment(&self.env_file, &self.env)?)?,
            hostname: self.hostname.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            working_dir: self.workdir.unwrap_or_default(),
            labels: labels(&self.label_file, &self.label)?,
            tty: self.tty,
            open_stdin: self.interactive,
            stdin_once: self.interactive && attach_stdin,
            attach_stdin,
            attach_stdout: !detached && wants_output(StandardStream::Stdout),
            attach_stderr: !detached && wants_output(StandardStream::Stderr),
            stop_signal: self.stop_signal.unwrap_or_default(),
            stop_timeout: self.stop_timeout,
            ..ContainerConfig::default()
        };
        self.health.apply(&mut config.healthcheck)?;
        let host_config = HostConfig {
            auto_remove: self.rm,
            restart_policy,
            init: self.init,
            log_config: LogConfig {
                kind: self.log_driver.unwrap_or_default(),
                config: to_map(&self.log_opt),
            },
            console_size: size().map_or([0; 2], |(rows, columns)| [rows.into(), columns.into()]),
            ..self.resources.into_host_config()
        };
        let mut request = ContainerCreateRequest {
            config,
            host_config,
            ..ContainerCreateRequest::default()
        };
        self.network.apply(&mut request)?;
        self.storage.apply(&mut request)?;
        self.security.apply(&mut request.host_config)?;
        Ok(request)
    }
}

impl StorageOptions {
    fn apply(self, request: &mut ContainerCreateRequest) -> Result<(), Error> {
        let host = &mut request.host_config;
        for volume in self.volume {
            // `SOURCE:PATH[:OPTIONS]` mounts a host path or a named volume. A path alone gets an anonymous volume.
            if let Some((source, rest)) = volume.split_once(':') {
                let bind = format!("{}:{rest}", host_path(source)?);
                host.binds.get_or_insert_default().push(bind);
            } else {
                request.config.volumes.get_or_insert_default().insert(volume, Empty {});
            }
        }
        for MountFlag(mut mount) in self.mount {
            if mount.kind == Some(MountType::Bind) {
                mount.source = host_path(&mount.source)?;
            }
            host.mounts.push(mount);
        }
        let tmpfs = self.tmpfs.iter().map(|text| text.split_once(':').unwrap_or((text, "")));
        host.tmpfs = tmpfs
            .map(|(path, options)| (path.to_owned(), options.to_owned()))
            .collect();
        host.storage_opt = to_map(&self.storage_opt);
        host.volume_driver = self.volume_driver.unwrap_or_default();
        host.volumes_from = none_if_empty(self.volumes_from);
        host.readonly_rootfs = self.read_only;
        Ok(())
    }
}

impl ResourceOptions {
    fn into_host_config(self) -> HostConfig {
        let bytes = |amount: Option<Bytes>| amount.map_or(0, |amount| amount.0);
        // The last flag for a name wins.
        let mut ulimits = BTreeMap::new();
        for UlimitFlag { name, soft, hard } in self.ulimit {
            ulimits.insert(name.clone(), Ulimit { name, hard, soft });
        }
        HostConfig {
            cgroup_parent: self.cgroup_parent.unwrap_or_default(),
            cpu_period: self.cpu_period.unwrap_or_default(),
            cpu_quota: self.cpu_quota.unwrap_or_default(),
            cpu_shares: self.cpu_shares.unwrap_or_default(),
            nano_cpus: self.cpus.map_or(0, |cpus| cpus.0),
            cpuset_cpus: self.cpuset_cpus.unwrap_or_default(),
            cpuset_mems: self.cpuset_mems.unwrap_or_default(),
            memory: bytes(self.memory),
            memory_reservation: bytes(self.memory_reservation),
            memory_swap: self.memory_swap.map_or(0, |swap| swap.0),
            oom_kill_disable: self.oom_kill_disable,
            oom_score_adj: self.oom_score_adj.unwrap_or_default(),
            pids_limit: self.pids_limit,
            shm_size: bytes(self.shm_size),
            ulimits: none_if_empty(ulimits.into_values().collect()),
            ..HostConfig::default()
        }
    }
}

impl SecurityOptions {
    fn apply(self, host: &mut HostConfig) -> Result<(), Error> {
        let mut requests = self.gpus;
        let mut cdi_names = Vec::new();
        for device in self.device {
            match device {
                Device::Cdi(name) => cdi_names.push(name),
                Device::Path {
                    host: path_on_host,
                    container: path_in_container,
                    permissions: cgroup_permissions,
                } => {
                    host.devices.get_or_insert_default().push(DeviceMapping {
                        path_on_host,
                        path_in_container,
                        cgroup_permissions,
                    });
                }
            }
        }
        if !cdi_names.is_empty() {
            requests.push(DeviceRequest {
                driver: "cdi".into(),
                device_ids: Some(cdi_names),
                ..DeviceRequest::default()
            });
        }
        host.device_requests = none_if_empty(requests);
        host.device_cgroup_rules = none_if_empty(self.device_cgroup_rule);
        for option in self.security_opt {
            match option.split_once(['=', ':']) {
                // The daemon does not know this option. Empty lists replace its default masked and read-only paths.
                Some(("systempaths", "unconfined")) => {
                    host.masked_paths = Some(Vec::new());
                    host.readonly_paths = Some(Vec::new());
                }
                // The profile is a file on this machine, so send its content.
                Some(("seccomp", path)) if !matches!(path, "unconfined" | "builtin") => {
                    let profile = input::read_text(Path::new(path), SPEC_BYTES_MAX)?;
                    host.security_opt
                        .get_or_insert_default()
                        .push(format!("seccomp={}", profile.trim()));
                }
                _ => host.security_opt.get_or_insert_default().push(option),
            }
        }
        host.cap_add = none_if_empty(Vec::from_iter(normalize(&self.cap_add)));
        host.cap_drop = none_if_empty(Vec::from_iter(normalize(&self.cap_drop)));
        host.group_add = none_if_empty(self.group_add);
        host.ipc_mode = self.ipc.unwrap_or_default();
        host.pid_mode = self.pid.unwrap_or_default();
        host.uts_mode = self.uts.unwrap_or_default();
        host.userns_mode = self.userns.unwrap_or_default();
        host.cgroup_ns_mode = self.cgroupns.unwrap_or_default();
        host.privileged = self.privileged;
        host.sysctls = to_map(&self.sysctl);
        Ok(())
    }
}

/// Resolves a source that starts with a dot against the working directory. Any other source is an absolute path or a
/// volume's name, and is returned unchanged.
fn host_path(source: &str) -> Result<String, Error> {
    if !source.starts_with('.') {
        return Ok(source.to_owned());
    }
    let mut path = std::env::current_dir().map_err(Error::file("resolve", Path::new(source)))?;
    for component in Path::new(source).components() {
        match component {
            Component::ParentDir => {
                path.pop();
            }
            Component::Normal(name) => path.push(name),
            _ => {}
        }
    }
    Ok(path.to_string_lossy().into_owned())
}

fn restart_policy(text: &str) -> Result<RestartPolicyConfig, &'static str> {
    let (name, retries) = text.split_once(':').unwrap_or((text, "0"));
    let invalid = "invalid restart policy: use no, always, unless-stopped or on-failure[:RETRIES]";
    let maximum_retry_count: i64 = retries.parse().map_err(|_| invalid)?;
    let is_valid = match name {
        "no" | "always" | "unless-stopped" => maximum_retry_count == 0,
        "on-failure" => maximum_retry_count >= 0,
        _ => false,
    };
    if !is_valid {
        return Err(invalid);
    }
    Ok(RestartPolicyConfig {
        name: name.to_owned(),
        maximum_retry_count,
    })
}

/// The count with which the API requests every GPU.
const ALL_GPUS: i64 = -1;

/// Parses `--gpus`. A field without a key is the count. Without a count or device IDs, one GPU is requested.
fn gpus(text: &str) -> Result<DeviceRequest, CsvError> {
    let mut request = DeviceRequest::default();
    let mut count = None;
    let mut capabilities = Vec::new();
    let list = |value: &str| value.split(',').map(str::to_owned).collect::<Vec<_>>();
    for field in fields(text)? {
        let (key, value) = key_value(&field);
        let setting = match value {
            Some(value) => (key.as_str(), value),
            None => ("count", field.as_str()),
        };
        match setting {
            ("count", "all") => count = Some(ALL_GPUS),
            ("count", value) => {
                count = Some(
                    value
                        .parse()
                        .map_err(|_| invalid_value("count", value, "write all or a number"))?,
                );
            }
            ("device", value) => request.device_ids = Some(list(value)),
            ("driver", value) => request.driver = value.to_owned(),
            ("capabilities", value) => capabilities = list(value),
            _ => {
                return Err(CsvError::Key {
                    key: key.clone(),
                    field: field.clone(),
                });
            }
        }
    }
    capabilities.push("gpu".to_owned());
    let default_count = if request.device_ids.is_some() { 0 } else { 1 };
    let count = count.unwrap_or(default_count);
    Ok(DeviceRequest {
        count,
        capabilities: Some(vec![capabilities]),
        ..request
    })
}
