//! The classification of every field in Docker's container-create and service schemas, API 1.24 to 1.56.
//!
//! To add support for a field, convert it in the daemon and change its row. The daemon's tests check each row, and
//! that docs/reference/compatibility.md agrees with this table.

use super::Handling::{Applied, AppliedOnly, Map, NoEffect, Object, Refused, RefusedExcept};
use super::{Handling, Schema};

const FOR_CLIENT: Handling = NoEffect("the client acts on it");
const OBSOLETE: Handling = NoEffect("Docker ignores it too");
const OUTPUT: Handling = NoEffect("it is output of inspect");

/// The body of `POST /containers/create`.
pub const CONTAINER_CREATE: Schema = &[
    ("Hostname", Applied),
    ("Domainname", Applied),
    ("User", Applied),
    ("ExposedPorts", Applied),
    ("Tty", Applied),
    ("OpenStdin", Applied),
    ("StdinOnce", Applied),
    ("Env", Applied),
    ("Cmd", Applied),
    ("Image", Applied),
    ("Volumes", Applied),
    ("WorkingDir", Applied),
    ("Entrypoint", Applied),
    ("NetworkDisabled", Applied),
    ("MacAddress", Applied),
    ("Labels", Applied),
    ("StopSignal", Applied),
    ("StopTimeout", Applied),
    ("Shell", Applied),
    ("Healthcheck", Object(HEALTHCHECK)),
    ("OnBuild", Applied),
    ("AttachStdin", FOR_CLIENT),
    ("AttachStdout", FOR_CLIENT),
    ("AttachStderr", FOR_CLIENT),
    ("ArgsEscaped", NoEffect("it matters only on Windows")),
    ("HostConfig", Object(HOST_CONFIG)),
    (
        "NetworkingConfig",
        Object(&[("EndpointsConfig", Map(ENDPOINT_SETTINGS))]),
    ),
];

/// The body of `POST /networks/{id}/connect`.
pub const NETWORK_CONNECT: Schema = &[("Container", Applied), ("EndpointConfig", Object(ENDPOINT_SETTINGS))];

/// The body of `POST /containers/{id}/update`. The daemon warns about the other resources, which cannot be updated.
pub const CONTAINER_UPDATE: Schema = &[
    ("CpuCount", Refused),
    ("CpuPercent", Refused),
    ("IOMaximumIOps", Refused),
    ("IOMaximumBandwidth", Refused),
];

const HOST_CONFIG: Schema = &[
    ("AutoRemove", Applied),
    ("Binds", Applied),
    ("CapAdd", Applied),
    ("CapDrop", Applied),
    ("CgroupParent", Applied),
    ("CpuPeriod", Applied),
    ("CpuQuota", Applied),
    ("CpuShares", Applied),
    ("CpusetCpus", Applied),
    ("CpusetMems", Applied),
    ("Dns", Applied),
    ("DnsOptions", Applied),
    ("DnsSearch", Applied),
    ("ExtraHosts", Applied),
    ("GroupAdd", Applied),
    ("Init", Applied),
    ("MaskedPaths", Applied),
    ("Memory", Applied),
    ("MemoryReservation", Applied),
    ("MemorySwap", Applied),
    ("MemorySwappiness", Applied),
    ("NanoCpus", Applied),
    ("OomScoreAdj", Applied),
    ("PidsLimit", Applied),
    ("PublishAllPorts", Applied),
    ("ReadonlyPaths", Applied),
    ("ReadonlyRootfs", Applied),
    ("ShmSize", Applied),
    ("Sysctls", Applied),
    ("Tmpfs", Applied),
    ("LogConfig", Object(&[("Type", Applied), ("Config", Applied)])),
    ("PortBindings", Map(&[("HostIp", Applied), ("HostPort", Applied)])),
    (
        "RestartPolicy",
        Object(&[("Name", Applied), ("MaximumRetryCount", Applied)]),
    ),
    ("Ulimits", Object(ULIMIT)),
    ("Annotations", Applied),
    ("BlkioWeight", Applied),
    ("CgroupnsMode", Applied),
    ("ConsoleSize", Applied),
    ("CpuRealtimePeriod", Applied),
    ("CpuRealtimeRuntime", Applied),
    ("DeviceCgroupRules", Applied),
    ("IpcMode", Applied),
    ("Links", Applied),
    ("NetworkMode", Applied),
    ("OomKillDisable", Applied),
    ("PidMode", Applied),
    ("Privileged", Applied),
    ("SecurityOpt", Applied),
    ("StorageOpt", Applied),
    ("UTSMode", Applied),
    ("VolumesFrom", Applied),
    (
        "Devices",
        Object(&[
            ("PathOnHost", Applied),
            ("PathInContainer", Applied),
            ("CgroupPermissions", Applied),
        ]),
    ),
    ("DeviceRequests", Object(DEVICE_REQUEST)),
    ("BlkioWeightDevice", Object(&[("Path", Applied), ("Weight", Applied)])),
    ("BlkioDeviceReadBps", Object(THROTTLE_DEVICE)),
    ("BlkioDeviceWriteBps", Object(THROTTLE_DEVICE)),
    ("BlkioDeviceReadIOps", Object(THROTTLE_DEVICE)),
    ("BlkioDeviceWriteIOps", Object(THROTTLE_DEVICE)),
    // Windows only.
    ("CpuCount", Refused),
    ("CpuPercent", Refused),
    ("IOMaximumIOps", Refused),
    ("IOMaximumBandwidth", Refused),
    // Only in API 1.40. Docker refuses it too.
    ("Capabilities", Refused),
    ("Cgroup", OBSOLETE),
    ("DiskQuota", OBSOLETE),
    ("InitPath", OBSOLETE),
    ("KernelMemory", OBSOLETE),
    ("KernelMemoryTCP", OBSOLETE),
    ("UsernsMode", RefusedExcept(&["host"])),
    ("Isolation", RefusedExcept(&["default"])),
    (
        "Runtime",
        RefusedExcept(&["shoal", "runc", "io.containerd.runc.v2", "nvidia"]),
    ),
    ("VolumeDriver", Applied),
    ("ContainerIDFile", FOR_CLIENT),
    ("Mounts", Object(CONTAINER_MOUNT)),
];

const DEVICE_REQUEST: Schema = &[
    ("Driver", Applied),
    ("Count", Applied),
    ("DeviceIDs", Applied),
    ("Capabilities", Applied),
    ("Options", Applied),
];

const THROTTLE_DEVICE: Schema = &[("Path", Applied), ("Rate", Applied)];

const ENDPOINT_SETTINGS: Schema = &[
    (
        "IPAMConfig",
        Object(&[
            ("IPv4Address", Applied),
            ("IPv6Address", Applied),
            ("LinkLocalIPs", Applied),
        ]),
    ),
    ("Aliases", Applied),
    ("MacAddress", Applied),
    ("DriverOpts", Applied),
    ("Links", Applied),
    ("GwPriority", Applied),
    ("NetworkID", OUTPUT),
    ("EndpointID", OUTPUT),
    ("Gateway", OUTPUT),
    ("IPAddress", OUTPUT),
    ("IPPrefixLen", OUTPUT),
    ("IPv6Gateway", OUTPUT),
    ("GlobalIPv6Address", OUTPUT),
    ("GlobalIPv6PrefixLen", OUTPUT),
    ("DNSNames", OUTPUT),
];

const HEALTHCHECK: Schema = &[
    ("Test", Applied),
    ("Interval", Applied),
    ("Timeout", Applied),
    ("Retries", Applied),
    ("StartPeriod", Applied),
    ("StartInterval", Applied),
];

const ULIMIT: Schema = &[("Name", Applied), ("Soft", Applied), ("Hard", Applied)];

const DRIVER: Schema = &[("Name", Applied), ("Options", Applied)];

const CONTAINER_MOUNT: Schema = &[
    ("Type", AppliedOnly(&["bind", "volume", "tmpfs", "image"])),
    ("Source", Applied),
    ("Target", Applied),
    ("ReadOnly", Applied),
    ("Consistency", Applied),
    ("ImageOptions", Object(&[("Subpath", Applied)])),
    ("ClusterOptions", NoEffect("it has no fields")),
    ("BindOptions", Object(BIND_OPTIONS)),
    ("VolumeOptions", Object(VOLUME_OPTIONS)),
    ("TmpfsOptions", Object(TMPFS_OPTIONS)),
];

const SERVICE_MOUNT: Schema = &[
    ("Type", AppliedOnly(&["bind", "volume", "tmpfs", "cluster", "image"])),
    ("Source", Applied),
    ("Target", Applied),
    ("ReadOnly", Applied),
    ("Consistency", Applied),
    ("ImageOptions", Object(&[("Subpath", Applied)])),
    ("ClusterOptions", NoEffect("it has no fields")),
    ("BindOptions", Object(BIND_OPTIONS)),
    ("VolumeOptions", Object(VOLUME_OPTIONS)),
    ("TmpfsOptions", Object(TMPFS_OPTIONS)),
];

const TMPFS_OPTIONS: Schema = &[("SizeBytes", Applied), ("Mode", Applied), ("Options", Applied)];

const BIND_OPTIONS: Schema = &[
    ("Propagation", Applied),
    ("NonRecursive", Applied),
    ("CreateMountpoint", Applied),
    ("ReadOnlyNonRecursive", Applied),
    (
        "ReadOnlyForceRecursive",
        NoEffect("read-only binds are recursive by default"),
    ),
];

const VOLUME_OPTIONS: Schema = &[
    ("NoCopy", Applied),
    ("Labels", Applied),
    ("Subpath", Applied),
    ("DriverConfig", Object(DRIVER)),
];

/// A `ServiceSpec`: the body of service create and update.
pub const SERVICE_SPEC: Schema = &[
    ("Name", Applied),
    ("Labels", Applied),
    ("TaskTemplate", Object(TASK_SPEC)),
    ("Mode", Object(SERVICE_MODE)),
    ("UpdateConfig", Object(UPDATE_CONFIG)),
    ("RollbackConfig", Object(UPDATE_CONFIG)),
    ("Networks", Object(NETWORK_ATTACHMENT)),
    ("EndpointSpec", Object(&[("Mode", Applied), ("Ports", Object(PORT))])),
];

const SERVICE_MODE: Schema = &[
    ("Replicated", Object(&[("Replicas", Applied)])),
    ("Global", Applied),
    (
        "ReplicatedJob",
        Object(&[("MaxConcurrent", Applied), ("TotalCompletions", Applied)]),
    ),
    ("GlobalJob", Applied),
];

const UPDATE_CONFIG: Schema = &[
    ("Parallelism", Applied),
    ("Delay", Applied),
    ("FailureAction", Applied),
    ("Monitor", Applied),
    ("MaxFailureRatio", Applied),
    ("Order", Applied),
];

const NETWORK_ATTACHMENT: Schema = &[("Target", Applied), ("Aliases", Applied), ("DriverOpts", Applied)];

const PORT: Schema = &[
    ("Name", Applied),
    ("Protocol", Applied),
    ("TargetPort", Applied),
    ("PublishedPort", Applied),
    ("PublishMode", Applied),
    // Shoal's extension.
    ("HostIP", Applied),
];

const TASK_SPEC: Schema = &[
    ("PluginSpec", Refused),
    ("NetworkAttachmentSpec", Refused),
    ("Runtime", RefusedExcept(&["container"])),
    ("ContainerSpec", Object(CONTAINER_SPEC)),
    ("Resources", Object(RESOURCES)),
    ("RestartPolicy", Object(RESTART_POLICY)),
    ("Placement", Object(PLACEMENT)),
    ("Networks", Object(NETWORK_ATTACHMENT)),
    ("LogDriver", Object(DRIVER)),
    ("ForceUpdate", Applied),
];

const RESOURCES: Schema = &[
    (
        "Limits",
        Object(&[("NanoCPUs", Applied), ("MemoryBytes", Applied), ("Pids", Applied)]),
    ),
    ("Reservations", Object(RESERVATIONS)),
    ("SwapBytes", Applied),
    ("MemorySwappiness", Applied),
];

const RESERVATIONS: Schema = &[
    ("NanoCPUs", Applied),
    ("MemoryBytes", Applied),
    ("GenericResources", Object(GENERIC_RESOURCE)),
];

const GENERIC_RESOURCE: Schema = &[
    ("DiscreteResourceSpec", Object(&[("Kind", Applied), ("Value", Applied)])),
    ("NamedResourceSpec", Object(&[("Kind", Applied), ("Value", Applied)])),
];

const RESTART_POLICY: Schema = &[
    ("Condition", Applied),
    ("Delay", Applied),
    ("MaxAttempts", Applied),
    ("Window", Applied),
];

const PLACEMENT: Schema = &[
    ("Constraints", Applied),
    ("MaxReplicas", Applied),
    (
        "Preferences",
        Object(&[("Spread", Object(&[("SpreadDescriptor", Applied)]))]),
    ),
    ("Platforms", Object(&[("Architecture", Applied), ("OS", Applied)])),
];

const CONTAINER_SPEC: Schema = &[
    ("Image", Applied),
    ("Labels", Applied),
    ("Command", Applied),
    ("Args", Applied),
    ("Hostname", Applied),
    ("Env", Applied),
    ("Dir", Applied),
    ("User", Applied),
    ("Groups", Applied),
    ("Init", Applied),
    ("StopSignal", Applied),
    ("StopGracePeriod", Applied),
    ("TTY", Applied),
    ("OpenStdin", Applied),
    ("ReadOnly", Applied),
    ("Hosts", Applied),
    ("Sysctls", Applied),
    ("CapabilityAdd", Applied),
    ("CapabilityDrop", Applied),
    ("OomScoreAdj", Applied),
    ("Isolation", RefusedExcept(&["default"])),
    ("Privileges", Object(PRIVILEGES)),
    ("Mounts", Object(SERVICE_MOUNT)),
    ("Healthcheck", Object(HEALTHCHECK)),
    (
        "DNSConfig",
        Object(&[("Nameservers", Applied), ("Search", Applied), ("Options", Applied)]),
    ),
    (
        "Secrets",
        Object(&[("File", Object(FILE)), ("SecretID", Applied), ("SecretName", Applied)]),
    ),
    ("Configs", Object(CONFIG_REFERENCE)),
    ("Ulimits", Object(ULIMIT)),
];

const CONFIG_REFERENCE: Schema = &[
    ("File", Object(FILE)),
    ("Runtime", Applied),
    ("ConfigID", Applied),
    ("ConfigName", Applied),
];

const FILE: Schema = &[("Name", Applied), ("UID", Applied), ("GID", Applied), ("Mode", Applied)];

const PRIVILEGES: Schema = &[
    ("NoNewPrivileges", Applied),
    ("Seccomp", Object(&[("Mode", Applied), ("Profile", Applied)])),
    ("CredentialSpec", Refused),
    ("SELinuxContext", Object(SELINUX_CONTEXT)),
    ("AppArmor", Object(&[("Mode", AppliedOnly(&["default", "disabled"]))])),
];

const SELINUX_CONTEXT: Schema = &[
    ("User", Refused),
    ("Role", Refused),
    ("Type", Refused),
    ("Level", Refused),
    ("Disable", NoEffect("Shoal applies no SELinux labels")),
];
