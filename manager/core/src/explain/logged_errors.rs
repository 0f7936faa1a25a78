//! Describes the errors that nodes recognize in the logs of tasks, and gives their remedies.
//!
//! A description only says what the log reports. A visitor can often write to a log, so no remedy has a command that
//! changes data.

use shoal_proto::model::{LoggedError, ServiceSpec, UpdateOrder};

use super::remedies::{in_compose_file, more_processes};
use crate::names::shell_word;

/// The lowest limit of open files that a remedy advises. It is the kernel's default hard limit, which any node can grant.
const OPEN_FILES_MIN: i64 = 4096;

/// Continues "Its log reports".
pub(crate) fn describe(error: LoggedError) -> &'static str {
    match error {
        LoggedError::OpenFiles => "too many open files",
        LoggedError::Threads => "that no further process or thread can be started",
        LoggedError::HeapFull => "that the language's runtime has reached its own memory limit",
        LoggedError::SharedMemory => "that PostgreSQL's /dev/shm is full",
        LoggedError::NoSpace => "a full disk or tmpfs",
        LoggedError::ReadOnlyFiles => "a write to a read-only file system",
        LoggedError::FilePermission => "a denied permission",
        LoggedError::LocalAddress => "that no local address or port is available",
        LoggedError::AddressInUse => "that its port is already in use",
        LoggedError::PrivilegedPort => "that it may not listen on its port",
        LoggedError::QueryTimeout => "that the database cancels a query after its statement timeout",
        LoggedError::SequenceExhausted => "that a sequence has reached its maximum",
        LoggedError::MissingCode => "a missing module or library",
        LoggedError::Configuration => "an error in a configuration file",
        LoggedError::NameLookup => "a host name that does not resolve",
        LoggedError::ConnectionRefused => "that a server refuses the connection",
        LoggedError::Certificate => "that a server's certificate has expired or is not trusted",
        LoggedError::AccessRule => "that the database's access rules refuse the login",
        LoggedError::Login => "that the database rejects the user name or the password",
        LoggedError::ConnectionLimit => "that the database has reached its limit of connections",
        LoggedError::PoolExhausted => "that its connection pool is exhausted",
        LoggedError::ClosedConnection => "that it uses a connection that has been closed",
        LoggedError::MissingDatabase => "that the database does not exist",
        LoggedError::Schema => "that a table or a column does not exist",
        LoggedError::Privilege => "that the database user lacks a privilege",
        LoggedError::DuplicateKey => "that the database refuses a duplicate key",
        LoggedError::Lock => "that another session holds a lock in the database",
        LoggedError::ReadOnlyDatabase => "a write to a read-only database",
        LoggedError::CacheFull => "that Redis has reached its maxmemory",
        LoggedError::DamagedData => "that files of the database are damaged or missing",
        LoggedError::IncompatibleData => "that the data is from another version of the database",
        LoggedError::DataInUse => "that another database server uses the same data",
        LoggedError::EmptyLockFile => "that a crash has left PostgreSQL's lock file empty",
        LoggedError::Unknown => "an error",
    }
}

/// Returns a clause. `spec` is the service that has the error, which may be a client of the one that causes it.
pub(crate) fn remedy(spec: &ServiceSpec, error: LoggedError) -> String {
    let name = &spec.name;
    let restart = format!("`shoal service update --force {name}`");
    match error {
        LoggedError::OpenFiles => more_open_files(spec, &restart),
        LoggedError::Threads => {
            more_processes(spec).unwrap_or_else(|| format!("if it leaks processes or threads, {restart} ends them"))
        }
        LoggedError::HeapFull => format!(
            "if it leaks memory, {restart} frees that; otherwise raise the runtime's limit, such as -Xmx, \
             --max-old-space-size or memory_limit"
        ),
        LoggedError::SharedMemory => "set shm_size to 1g for the database's service, and deploy it".to_owned(),
        LoggedError::NoSpace => format!(
            "find the full mount with `shoal service exec {name} df -h`, or with df on its node, and free or enlarge \
             it; df -i shows a lack of inodes"
        ),
        LoggedError::ReadOnlyFiles => for_read_only_files(spec).to_owned(),
        LoggedError::FilePermission => {
            "give the service's user access to the file that the log names, as with chown or chmod on its node"
                .to_owned()
        }
        LoggedError::LocalAddress => format!(
            "if it opens many connections, free their ports with {restart}, and make it close or reuse them; if it \
             cannot listen, give it the address 0.0.0.0"
        ),
        LoggedError::AddressInUse => {
            "stop the other program that shares its network and has that port, or choose another port".to_owned()
        }
        LoggedError::PrivilegedPort => {
            "choose a port above 1023, or set the service's sysctl net.ipv4.ip_unprivileged_port_start to 0".to_owned()
        }
        LoggedError::QueryTimeout => "make the query faster, as with an index, or raise statement_timeout".to_owned(),
        LoggedError::SequenceExhausted => "change that sequence and its column to bigint".to_owned(),
        LoggedError::MissingCode => {
            "add the missing module or library to the image, or check the mount that should have it".to_owned()
        }
        LoggedError::Configuration => "correct the setting that the log names".to_owned(),
        LoggedError::NameLookup => "check the name that the log shows: a service's name needs a running task on a \
                                    shared network, and an outside name needs the node's name servers"
            .to_owned(),
        LoggedError::ConnectionRefused => {
            "check the host and the port that the log shows, and that the server there runs and listens on 0.0.0.0"
                .to_owned()
        }
        LoggedError::Certificate => {
            "renew that server's certificate, or add its CA to the image; also check the node's clock".to_owned()
        }
        LoggedError::Login => "make the service's password match the database's; a database keeps its first \
                               password until ALTER USER changes it, whatever its variables say"
            .to_owned(),
        LoggedError::AccessRule => {
            "let the user log in, and admit the whole subnet of the service's network, as in pg_hba.conf".to_owned()
        }
        LoggedError::ConnectionLimit => format!(
            "restart the client that holds the connections, as with {restart}; then give the clients smaller pools, \
             or raise the database's limit"
        ),
        LoggedError::PoolExhausted => {
            format!("free the pool with {restart}; then look for a leak or slow queries, or enlarge the pool")
        }
        LoggedError::ClosedConnection => format!("make it connect again with {restart}"),
        LoggedError::MissingDatabase => {
            "correct the database's name in the settings, or create it; if it was dropped, restore a backup".to_owned()
        }
        LoggedError::Schema => "run the migration that this version needs, or deploy the version that matches the \
                                database; if a table was dropped, restore a backup"
            .to_owned(),
        LoggedError::Privilege => "grant the privilege that the log names, as the database's administrator".to_owned(),
        LoggedError::DuplicateKey => {
            "if rows were imported with their IDs, move the table's sequence past them, as with setval".to_owned()
        }
        LoggedError::Lock => "end the session, job or program that holds the lock".to_owned(),
        LoggedError::ReadOnlyDatabase => "point it at the primary server, or turn off that server's read-only \
                                          setting, such as default_transaction_read_only"
            .to_owned(),
        LoggedError::CacheFull => {
            "raise maxmemory, or if Redis holds only a cache, set maxmemory-policy to allkeys-lru".to_owned()
        }
        LoggedError::DamagedData => {
            "check the database's disk; if the log names a repair tool, try it on a copy of the \
                                     files, and otherwise restore a backup"
                .to_owned()
        }
        LoggedError::IncompatibleData => {
            "return to the image that wrote the data, and then upgrade as the database's manual says".to_owned()
        }
        LoggedError::DataInUse => for_data_in_use(spec),
        LoggedError::EmptyLockFile => for_empty_lock_file(spec),
        LoggedError::Unknown => format!("read `shoal service logs {name}`"),
    }
}

/// The command cannot delete the lock of a running server, which is not empty. It uses only what POSIX requires of `find`.
fn for_empty_lock_file(spec: &ServiceSpec) -> String {
    let mounts = spec.task.container.mounts.iter().filter(|mount| !mount.read_only);
    let targets: Vec<String> = mounts.map(|mount| shell_word(&mount.target)).collect();
    if targets.is_empty() {
        return "delete postmaster.pid in the data directory".to_owned();
    }
    format!(
        "delete the empty file with `shoal service run {} find {} -name postmaster.pid -size 0 -exec rm {{}} +`, or in \
         the data directory on its node",
        spec.name,
        targets.join(" ")
    )
}

/// A program that reaches the default limit almost certainly leaks.
fn more_open_files(spec: &ServiceSpec, restart: &str) -> String {
    let close = format!("close them with {restart}, and look for a leak");
    let Some(limit) = spec.task.container.ulimits.iter().find(|limit| limit.name == "nofile") else {
        return close;
    };
    let raised = limit
        .soft
        .max(limit.hard)
        .saturating_mul(2)
        .max(OPEN_FILES_MIN)
        .to_string();
    format!(
        "raise the limit with `shoal service update --ulimit-add nofile={raised} {}`{}; if their number keeps growing, \
         look for a leak",
        spec.name,
        in_compose_file(spec, "ulimits.nofile", &raised)
    )
}

fn for_data_in_use(spec: &ServiceSpec) -> String {
    let name = &spec.name;
    let other_server = "give this service its own volume, or stop the other container that mounts it";
    if spec.mode.replicas().is_some_and(|replicas| replicas > 1) {
        let in_file = in_compose_file(spec, "deploy.replicas", "1");
        format!("keep one replica with `shoal service update --replicas 1 {name}`{in_file}")
    } else if spec.update.order == UpdateOrder::StartFirst {
        let in_file = in_compose_file(spec, "deploy.update_config.order", "stop-first");
        format!(
            "if that is the task that it replaces, run `shoal service update --update-order stop-first \
             {name}`{in_file}; otherwise {other_server}"
        )
    } else {
        other_server.to_owned()
    }
}

fn for_read_only_files(spec: &ServiceSpec) -> &'static str {
    let container = &spec.task.container;
    if container.read_only {
        "mount a tmpfs or a volume at the path that the log names, because the service has read_only set"
    } else if container.mounts.iter().any(|mount| mount.read_only) {
        "make the mount at the path that the log names writable; if it already is, look for disk errors with dmesg on \
         its node"
    } else {
        "look for disk errors with dmesg on its node, and mount that disk writable again"
    }
}
