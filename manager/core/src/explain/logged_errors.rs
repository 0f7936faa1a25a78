//! Gives the remedies for the errors that nodes recognize in the logs of tasks.
//!
//! A visitor can often write to a log, so no remedy has a command that changes data when it is pasted as it is, except
//! for the deletion of an empty lock file.

mod descriptions;

use shoal_proto::model::{LoggedError, MountKind, SecretOrConfigTarget, ServiceMode, ServiceSpec, UpdateOrder};

pub(crate) use self::descriptions::describe;
use super::remedies::{deploy_again, fresh_container, in_compose_file, more_processes};
use crate::names::{name_list, shell_word};
use crate::store::mounts::{data_paths, local_mounts};

/// The lowest limit of open files that a remedy advises. It is the kernel's default hard limit, which any node can grant.
const OPEN_FILES_MIN: i64 = 4096;

const PROXY_VARIABLES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];

// The remedies that are the same for every service
const FOR_WEB_SERVER_LIMIT: &str = "raise worker_connections in nginx or MaxRequestWorkers in Apache, or add \
    replicas; long polls hold their connections, and so do the requests to a backend that is slow or hangs";
const FOR_REQUEST_LIMIT: &str = "for a header that is too big, raise proxy_buffer_size and proxy_buffers, or if the \
    log's upstream begins with fastcgi, fastcgi_buffer_size and fastcgi_buffers; for a body, raise \
    client_max_body_size";
const FOR_WORKER_TIMEOUT: &str = "make the slow page faster, or repair the server for which it waits; if it needs that \
    long, raise the timeout, which is --timeout in gunicorn, harakiri in uWSGI and max_execution_time in PHP";
const FOR_SHARED_MEMORY: &str = "set shm_size to 1g for the database's service, and deploy it";
const FOR_NOT_PERMITTED: &str = "if the log names a file, check its owner, and its attributes with lsattr on its node; \
    if it mentions open_basedir, add the path to that setting of PHP; otherwise the service may lack a capability, \
    which cap_add gives it";
const FOR_KEY_FILE_MODE: &str = "if the file is a secret, give it mode: 0400 and the uid of the program's user in the \
    service's secrets, and deploy it; otherwise run chmod 600 on the file";
const FOR_PRIVILEGED_PORT: &str =
    "choose a port above 1023, or set the service's sysctl net.ipv4.ip_unprivileged_port_start to 0";
const FOR_QUERY_TIMEOUT: &str = "raise the timeout that the database's log names, such as statement_timeout, \
    idle_in_transaction_session_timeout or max_statement_time, or make the query or its transaction faster";
const FOR_SEQUENCE_EXHAUSTED: &str = "change that sequence and its column to bigint";
const FOR_MISSING_CODE: &str = "add the module, extension or library that the log names to the image, or check the mount \
    that should have it; if it was upgraded while the program ran, restart that; otherwise use the version that the \
    code expects, and look for a circular import";
const FOR_CHANGING_FILE: &str = "another program writes to that file, so its copy may be inconsistent; leave it out with \
    --exclude if it is a log or a cache; otherwise pause its writer during the run, or copy a database's dump instead";
const FOR_API_KEY: &str = "get a valid key or token from that provider, and put it in the service's secret, with shoal \
    secret update, or in its variable; if the key is valid, check whether the URL now redirects to another host, to \
    which clients send no key";
const FOR_API_FORBIDDEN: &str = "at that server's provider, check the key's permissions, and that any list of allowed \
    addresses has the public address of each node";
const FOR_API_QUOTA: &str = "raise the quota at that provider, or call it less often";
const FOR_API_FAILURE: &str = "repair the server that the log names, or look at its provider's status page";
const FOR_REFUSED_VALUE: &str = "keep the constraint, and correct the value or the row that the log names; if a column \
    is null, restore its default, or enable the trigger that fills it; an enum gets a new value with ALTER TYPE NAME \
    ADD VALUE; if it refuses valid dates, restore the setting DateStyle, because others may be misread; if the schema \
    has changed, as in a column's type, undo that or deploy the version that matches it";
const FOR_DEADLOCK: &str =
    "stop the job or session that changes the same rows; then make both lock them in the same order";
const FOR_TRANSACTION_IDS: &str =
    "end the oldest transactions, drop unused replication slots, and run VACUUM in the database that the log names";
const FOR_CONNECTION_REFUSED: &str = "check the host and the port that it connects to, that the name resolves to the \
    right address, and that the server runs; a server in another container must listen on 0.0.0.0; if it answers other \
    machines, check the firewall, the addresses and the routes of the task's node; if it answers even that node, look \
    there with nft list ruleset for a rule that redirects or rejects the containers' forwarded packets";
const FOR_CONNECTION_RESET: &str = "repair the server that it calls, or ask its provider; if that now requires TLS, \
    turn it on in the program, as with rediss:// for Redis; a firewall or a load balancer in front of it can also reset \
    connections";
const FOR_CERTIFICATE_NAME: &str = "check the host name that the program calls, and its DNS record; if both are right, \
    have the server's owner add that name to its certificate";
const FOR_LOGIN: &str = "make the password of the user that the log names match the database's, in the service's \
    settings or in a foreign server's user mapping; PostgreSQL and MySQL keep their first password until ALTER USER \
    changes it, whatever their variables say; MySQL also gives this error for a user with another host or with REQUIRE \
    SSL, and for a view whose definer is gone";
const FOR_EXPIRED_PASSWORD: &str = "as the database's administrator, lift the expiry for the user that the log names: \
    ALTER ROLE NAME VALID UNTIL 'infinity' in PostgreSQL, or ALTER USER with a new password in MySQL";
const FOR_ACCESS_RULE: &str = "if the role may not log in, run ALTER ROLE NAME LOGIN; if the log names pg_hba.conf, \
    admit the whole subnet of the service's network there; in MySQL, lift the lock or the limit with ALTER USER, as \
    with ACCOUNT UNLOCK, or give the user the host %";
const FOR_MISSING_DATABASE: &str = "correct the database's name in the settings, or give a renamed database its \
    name back; create it only if it is new, and restore a backup if it was dropped";
const FOR_SCHEMA: &str = "run the migration that this version needs, or deploy the version that matches the database; \
    if the table exists, check the user's search_path; if it was dropped, restore a backup";
const FOR_PRIVILEGE: &str = "grant the privilege or add the policy that the log names, as the database's administrator";
const FOR_DUPLICATE_KEY: &str = "if rows were imported with their IDs, move the table's sequence past them, as with \
    setval; a stream of Redis remembers its highest ID, so remove a wrong entry with XDEL, and then lower that ID with \
    XSETID";
const FOR_LOCK: &str = "end the session, job or program that holds the lock";
const FOR_READ_ONLY_DATABASE: &str = "if the server is a standby, as SELECT pg_is_in_recovery() or SHOW REPLICA \
    STATUS shows, point the program at the primary, or promote it if there is no other server, as with SELECT \
    pg_promote(); otherwise turn off default_transaction_read_only in PostgreSQL, or run SET GLOBAL read_only = 0 in \
    MySQL";
const FOR_BUSY_SCRIPT: &str = "end the script with SCRIPT KILL in redis-cli, and correct it; if it has already \
    written, only a restart of Redis ends it, which loses the data that Redis has not saved";
const FOR_WRONG_KEY_TYPE: &str =
    "find the key that the failing command uses, and correct its value or set it aside with RENAME in redis-cli";
const FOR_CACHE_FULL: &str = "raise maxmemory, or if Redis holds only a cache, set maxmemory-policy to allkeys-lru";
const FOR_DAMAGED_DATA: &str = "check the database's disk; to save what is newer than the last backup, try a repair on \
    a copy of the files, with the tool that the log names, or with pg_resetwal if PostgreSQL's WAL is lost, and export \
    the data from that copy; otherwise restore a backup";
const FOR_KEY_MISMATCH: &str = "give it the private key for which the certificate was issued, and deploy it; in a file \
    with a chain, the server's own certificate must come first";
const FOR_PARSE_ERROR: &str = "find where the data comes from; if a file or a cached value is damaged, correct or \
    restore it, or delete it if the program creates it again; if a server that it calls returns an error page, invalid \
    text or another format, have its provider correct that";
const FOR_ENCODING: &str = "find the file, the value or the server's answer that it reads, and convert it or have its \
    sender do so, or make the program use UTF-8, as with LANG=C.UTF-8; the byte 0x8b at position 1 means gzip, which \
    the program must decompress; if the error comes from PostgreSQL, set client_encoding back to UTF8, as with ALTER \
    DATABASE or ALTER ROLE";
pub(crate) const FOR_EXCEPTION: &str = "find the failing line and its value in the log; if the code has not changed, \
    correct the variable, row, key or file that has that value, or adapt the code if its input or an API's answer has a \
    new format";
const FOR_REVOCATION_LIST: &str =
    "get the current list from that CA, put it in the config, secret or file that the program reads, and deploy it";
const FOR_TLS_HANDSHAKE: &str = "check that the program calls the server's port for TLS, that the server still uses \
    TLS there, and that the program sends the server's name (SNI), which nginx does only with proxy_ssl_server_name \
    on; otherwise update the side that offers only old versions or ciphers";
const FOR_CLIENT_CERTIFICATE: &str = "get a client certificate that the server accepts, and give it to the program as \
    a secret; or have the server's owner drop that demand";
const FOR_CLOCK: &str = "correct the clock of the task's node or of that server, as with timedatectl set-ntp true; if \
    both are right, the certificate was installed before its first day, so return to the previous one";
const FOR_READ_TIMEOUT: &str = "repair the server that the failing page calls, or look at its provider's status page; \
    if it is only slow, raise the program's timeout; if it accepts connections but never greets, it may now expect TLS, \
    which openssl s_client shows; if only large answers fail, the network drops large packets, so test the path's MTU \
    on the task's node, with tracepath and that server's address";
const FOR_PRELOADED_LIBRARY: &str = "use an image that has that library, or correct shared_preload_libraries or \
    session_preload_libraries, and restart the database; the setting is in the service's command, in postgresql.conf, \
    or after ALTER SYSTEM in postgresql.auto.conf";
const FOR_DAMAGED_INDEX: &str = "in PostgreSQL, rebuild the index that the log names with REINDEX INDEX, which loses no \
    data; in MySQL, copy the table's files, and then run REPAIR TABLE NAME, which drops any row that it cannot read; \
    afterwards, check the database's disk";
const FOR_MISSING_TABLESPACE: &str = "do not restart or restore the database yet, which can delete the only copy: a \
    tablespace outside its volumes is in no backup, and stays in its earlier container; find that with shoal ps -a on \
    its node, and fetch the directory to which the link in pg_tblspc leads with shoal cp; then put those files in a \
    volume, with their earlier owner, and mount it at that path";
const FOR_API_REFUSAL: &str = "look up the status in the log, and that provider's notices: 404 or 410 means a wrong \
    URL or a retired API, 402 an unpaid account, 405 often a redirect that has turned POST into GET, 413 or 414 a \
    request to split into smaller ones, 415 a wrong Content-Type, and 400 or 422 a request that it no longer accepts; \
    then correct the account, the URL or the request; also check that its name resolves to that server, and not to \
    another, such as this swarm";
const FOR_UNFOLLOWED_REDIRECT: &str = "see with curl -i where the URL that it calls leads; if the API has moved, give \
    the program the new URL, and deploy it; if the redirect is a mistake or a loop, have that server's owner correct it";
const FOR_MAIL_REFUSED: &str = "do what the mail server's reply in the log demands: that may be STARTTLS or a login \
    in the program's mail settings, or a change of the sender's address, its domain or the account at that provider";
const FOR_QUERY_MISMATCH: &str = "undo or complete the last change of the schema, so that the type, function, \
    extension, view, collation or constraint that the log names is as the program expects, or deploy the version that \
    matches the database; MySQL's setting sql_mode can also refuse a query";
const FOR_EXISTING_TABLE: &str = "if the program uses it, mark its migration as applied, or make that use IF NOT \
    EXISTS; only if an interrupted run has left it behind, set it aside with ALTER TABLE NAME RENAME TO OTHER";
const FOR_DATABASE_TLS: &str = "if the database has had TLS before, and still has its certificate and key, turn its \
    setting ssl on again; without them PostgreSQL does not start, so otherwise give it those first, or relax the \
    program's sslmode if their network is trusted";
const FOR_QUERY_ERROR: &str = "read that error; if the code has not changed, undo the last change of the database's \
    settings, schema or data that it concerns; if there was none, the data or the date has passed a limit, so adapt the \
    failing command or its table; restore a backup only if it says that files are damaged or missing";
const FOR_MISSING_PARTITION: &str = "create the partition for the row that the database's log shows, with CREATE TABLE \
    ... PARTITION OF; then repair the job that should create partitions in advance";
const FOR_DATABASE_NOT_READY: &str = "read the database's log: wait if it loads or recovers its data; if it keeps \
    crashing, remove that cause; if it shuts down or waits as a standby, end that state or restart it";
const FOR_DATABASE_LIMIT: &str = "make the query or the value smaller, or raise the setting that the log names, in the \
    service's command if that has it, and otherwise with ALTER SYSTEM and a reload or a restart of PostgreSQL, or in \
    MySQL with SET GLOBAL, which lasts only until its next restart; if the stack is too deep, correct the function or \
    trigger that calls itself";
const FOR_FULL_TABLE: &str = "if it has too many columns, PostgreSQL counts the dropped ones too, so copy its rows to a \
    new table; if it has the MEMORY engine, delete its old rows, or raise max_heap_table_size and then run ALTER TABLE \
    NAME ENGINE=MEMORY; otherwise free space on the database's disk";
const FOR_SAVE_FAILED: &str = "read in Redis's log why it cannot save, and correct the space, the owner or the path of \
    its data directory; then run BGSAVE in redis-cli; a restart of Redis loses its data, unless that or an export has \
    succeeded";
const FOR_CLUSTER_DOWN: &str = "if it should be a single server, remove the setting cluster-enabled, and deploy it; \
    otherwise find the missing server with CLUSTER NODES in redis-cli, and start it";
const FOR_MISSING_PEER: &str = "find the missing server with INFO replication in redis-cli, and start it; if it runs, \
    its log says why it cannot connect, as with an old masterauth; only if it is gone for good, run CONFIG SET \
    min-replicas-to-write 0 on a primary, or REPLICAOF NO ONE on a replica";
const FOR_PROTECTED_MODE: &str = "give Redis a password, and the program too; or if only trusted services share its \
    networks, run CONFIG SET protected-mode no in redis-cli, and keep that setting in its command";
const FOR_REDIS_LOGIN: &str = "make the program's password match requirepass or the ACL user in Redis; if Redis has \
    begun to require one, give it to the program, and if it no longer does, remove it there";
const FOR_REDIS_LIMIT: &str = "make it smaller, or raise proto-max-bulk-len for a value, or client-output-buffer-limit \
    for an answer, with CONFIG SET in redis-cli and in the service's command";
const FOR_READ_ONLY_REPLICA: &str =
    "point the program at the primary; or if this Redis should be no replica, run REPLICAOF NO ONE in redis-cli";
const FOR_CLOSED_DATABASE: &str =
    "run ALTER DATABASE NAME ALLOW_CONNECTIONS true from another database, such as template1";
const FOR_INDEX_ROW_SIZE: &str =
    "drop the index that the log names, or replace it with a hash index or one on a hash of the value";
const FOR_VALUE_TOO_LARGE: &str = "if the value is valid, widen its column with ALTER TABLE, as to text or bigint; \
    otherwise correct the value or the code that sends it";
const FOR_REQUEST_RATE: &str = "these limits see only the address of Shoal's proxy, so all visitors share them; take \
    the visitor's with set_real_ip_from and real_ip_header X-Forwarded-For, or raise the limit";
const FOR_FAILED_CALL: &str = "read why it fails, and find the server that it calls; if the call times out, check that \
    server's address, its ports and the firewalls on the way; if its answer is invalid or incomplete, have its owner \
    repair it, or the proxy in front of it";

/// Returns a clause. `spec` is the service that has the error, which may be a client of the one that causes it.
/// `slot` is that of the task whose log has the error.
pub(crate) fn remedy(spec: &ServiceSpec, slot: u64, error: LoggedError) -> String {
    let restart = format!("`shoal service update --force {}`", spec.name);
    let remedy = usual_remedy(spec, slot, error, &restart);
    let variables = proxy_variables(spec);
    if variables.is_empty() || !may_come_from_proxy(error) {
        return remedy;
    }
    format!(
        "if the failing call uses HTTP or HTTPS, first check the outbound proxy in the service's {}: repair it, or \
         correct or remove that setting and deploy; otherwise {remedy}",
        name_list(variables)
    )
}

/// Returns only their names, because a proxy's URL may have a password.
fn proxy_variables(spec: &ServiceSpec) -> Vec<String> {
    let mut names = Vec::new();
    for (name, value) in spec.task.container.env.iter().filter_map(|entry| entry.split_once('=')) {
        if !value.is_empty() && PROXY_VARIABLES.contains(&name.to_ascii_uppercase().as_str()) {
            names.push(name.to_owned());
        }
    }
    names
}

/// HTTP clients report the failure of a proxy as if it were that of the server.
fn may_come_from_proxy(error: LoggedError) -> bool {
    matches!(
        error,
        LoggedError::ConnectionRefused
            | LoggedError::ConnectionReset
            | LoggedError::Unreachable
            | LoggedError::NameLookup
            | LoggedError::CallFailed
            | LoggedError::ApiFailure
            | LoggedError::ApiForbidden
    )
}

#[expect(
    clippy::too_many_lines,
    reason = "one exhaustive match, so that a new error does not compile without a remedy"
)]
fn usual_remedy(spec: &ServiceSpec, slot: u64, error: LoggedError, restart: &str) -> String {
    match error {
        LoggedError::OpenFiles => more_open_files(spec, restart),
        LoggedError::Threads => for_threads(spec, restart),
        LoggedError::HeapFull => for_full_heap(restart),
        LoggedError::NoSpace => for_no_space(&spec.name),
        LoggedError::FileSize => for_file_size(spec),
        LoggedError::ReadOnlyFiles => for_read_only_files(spec).to_owned(),
        LoggedError::LocalAddress => for_local_address(restart),
        LoggedError::MissingVariable => for_missing_variable(spec),
        LoggedError::Configuration => for_configuration(spec, "correct the setting that the log names"),
        LoggedError::PreloadedLibrary => for_configuration(spec, FOR_PRELOADED_LIBRARY),
        LoggedError::MissingTablespace => FOR_MISSING_TABLESPACE.to_owned(),
        LoggedError::DamagedIndex => FOR_DAMAGED_INDEX.to_owned(),
        LoggedError::MissingFile => for_missing_file(spec),
        LoggedError::MissingSecret => for_missing_secret(spec),
        LoggedError::Unreachable => for_unreachable_server(spec, restart),
        LoggedError::WrongKeyType => FOR_WRONG_KEY_TYPE.to_owned(),
        LoggedError::BusyScript => FOR_BUSY_SCRIPT.to_owned(),
        LoggedError::PidFile => for_leftover_file(spec, slot),
        LoggedError::ConnectionLimit => for_connection_limit(restart),
        LoggedError::PoolExhausted => for_exhausted_pool(restart),
        LoggedError::ClosedConnection => for_closed_connection(restart),
        LoggedError::AbortedTransaction => for_aborted_transaction(restart),
        LoggedError::LostSetup => for_lost_setup(restart),
        LoggedError::DataInUse => for_data_in_use(spec),
        LoggedError::EmptyLockFile => for_empty_lock_file(spec, slot),
        LoggedError::Unknown => format!("read `shoal service logs {}`", spec.name),
        LoggedError::WebServerLimit => FOR_WEB_SERVER_LIMIT.to_owned(),
        LoggedError::RequestRate => FOR_REQUEST_RATE.to_owned(),
        LoggedError::RequestLimit => FOR_REQUEST_LIMIT.to_owned(),
        LoggedError::WorkerTimeout => FOR_WORKER_TIMEOUT.to_owned(),
        LoggedError::SharedMemory => FOR_SHARED_MEMORY.to_owned(),
        LoggedError::FilePermission => for_file_permission(spec),
        LoggedError::NotPermitted => FOR_NOT_PERMITTED.to_owned(),
        LoggedError::KeyFileMode => FOR_KEY_FILE_MODE.to_owned(),
        LoggedError::AddressInUse => for_address_in_use(spec, slot),
        LoggedError::PrivilegedPort => FOR_PRIVILEGED_PORT.to_owned(),
        LoggedError::QueryTimeout => FOR_QUERY_TIMEOUT.to_owned(),
        LoggedError::SequenceExhausted => FOR_SEQUENCE_EXHAUSTED.to_owned(),
        LoggedError::MissingCode => FOR_MISSING_CODE.to_owned(),
        LoggedError::InvalidCode => for_invalid_code(spec),
        LoggedError::ChangingFile => FOR_CHANGING_FILE.to_owned(),
        LoggedError::ApiKey => FOR_API_KEY.to_owned(),
        LoggedError::ApiForbidden => FOR_API_FORBIDDEN.to_owned(),
        LoggedError::ApiQuota => FOR_API_QUOTA.to_owned(),
        LoggedError::ApiFailure => FOR_API_FAILURE.to_owned(),
        LoggedError::ValueTooLarge => FOR_VALUE_TOO_LARGE.to_owned(),
        LoggedError::RefusedValue => FOR_REFUSED_VALUE.to_owned(),
        LoggedError::Deadlock => FOR_DEADLOCK.to_owned(),
        LoggedError::TransactionIds => FOR_TRANSACTION_IDS.to_owned(),
        LoggedError::NameLookup => for_name_lookup(spec),
        LoggedError::ConnectionReset => FOR_CONNECTION_RESET.to_owned(),
        LoggedError::ConnectionRefused => FOR_CONNECTION_REFUSED.to_owned(),
        LoggedError::Certificate => for_certificate(spec),
        LoggedError::CertificateName => FOR_CERTIFICATE_NAME.to_owned(),
        LoggedError::RedisLogin => FOR_REDIS_LOGIN.to_owned(),
        LoggedError::Login => FOR_LOGIN.to_owned(),
        LoggedError::ExpiredPassword => FOR_EXPIRED_PASSWORD.to_owned(),
        LoggedError::ProtectedMode => FOR_PROTECTED_MODE.to_owned(),
        LoggedError::ClosedDatabase => FOR_CLOSED_DATABASE.to_owned(),
        LoggedError::AccessRule => FOR_ACCESS_RULE.to_owned(),
        LoggedError::MissingDatabase => FOR_MISSING_DATABASE.to_owned(),
        LoggedError::Schema => FOR_SCHEMA.to_owned(),
        LoggedError::Privilege => FOR_PRIVILEGE.to_owned(),
        LoggedError::DuplicateKey => FOR_DUPLICATE_KEY.to_owned(),
        LoggedError::Lock => FOR_LOCK.to_owned(),
        LoggedError::ReadOnlyReplica => FOR_READ_ONLY_REPLICA.to_owned(),
        LoggedError::ReadOnlyDatabase => FOR_READ_ONLY_DATABASE.to_owned(),
        LoggedError::CacheFull => FOR_CACHE_FULL.to_owned(),
        LoggedError::DamagedData => FOR_DAMAGED_DATA.to_owned(),
        LoggedError::IncompatibleData => for_incompatible_data(&spec.name),
        LoggedError::KeyMismatch => FOR_KEY_MISMATCH.to_owned(),
        LoggedError::ParseError => FOR_PARSE_ERROR.to_owned(),
        LoggedError::Encoding => FOR_ENCODING.to_owned(),
        LoggedError::Exception => FOR_EXCEPTION.to_owned(),
        LoggedError::RevocationList => FOR_REVOCATION_LIST.to_owned(),
        LoggedError::TlsHandshake => FOR_TLS_HANDSHAKE.to_owned(),
        LoggedError::ClientCertificate => FOR_CLIENT_CERTIFICATE.to_owned(),
        LoggedError::Clock => FOR_CLOCK.to_owned(),
        LoggedError::ReadTimeout => FOR_READ_TIMEOUT.to_owned(),
        LoggedError::ApiRefusal => FOR_API_REFUSAL.to_owned(),
        LoggedError::UnfollowedRedirect => FOR_UNFOLLOWED_REDIRECT.to_owned(),
        LoggedError::CallFailed => FOR_FAILED_CALL.to_owned(),
        LoggedError::MailRefused => FOR_MAIL_REFUSED.to_owned(),
        LoggedError::QueryMismatch => FOR_QUERY_MISMATCH.to_owned(),
        LoggedError::ExistingTable => FOR_EXISTING_TABLE.to_owned(),
        LoggedError::DatabaseTls => FOR_DATABASE_TLS.to_owned(),
        LoggedError::QueryError => FOR_QUERY_ERROR.to_owned(),
        LoggedError::MissingPartition => FOR_MISSING_PARTITION.to_owned(),
        LoggedError::DatabaseNotReady => FOR_DATABASE_NOT_READY.to_owned(),
        LoggedError::RedisLimit => FOR_REDIS_LIMIT.to_owned(),
        LoggedError::IndexRowSize => FOR_INDEX_ROW_SIZE.to_owned(),
        LoggedError::DatabaseLimit => FOR_DATABASE_LIMIT.to_owned(),
        LoggedError::StatementLimit => for_statement_limit(restart),
        LoggedError::FullTable => FOR_FULL_TABLE.to_owned(),
        LoggedError::SaveFailed => FOR_SAVE_FAILED.to_owned(),
        LoggedError::MissingPeer => FOR_MISSING_PEER.to_owned(),
        LoggedError::ClusterDown => FOR_CLUSTER_DOWN.to_owned(),
    }
}

fn for_threads(spec: &ServiceSpec, restart: &str) -> String {
    more_processes(spec).unwrap_or_else(|| format!("if it leaks processes or threads, {restart} ends them"))
}

fn for_full_heap(restart: &str) -> String {
    format!(
        "if it leaks memory, {restart} frees that; otherwise raise the runtime's limit, such as -Xmx, \
         --max-old-space-size or memory_limit"
    )
}

fn for_no_space(name: &str) -> String {
    format!(
        "find the full mount with `shoal service exec {name} df -h`, or with df on its node, and free or enlarge it; \
         df -i shows a lack of inodes"
    )
}

fn for_local_address(restart: &str) -> String {
    format!(
        "if it opens many connections, free their ports with {restart}, and make it close or reuse them; if it cannot \
         listen, give it the address 0.0.0.0"
    )
}

fn for_missing_variable(spec: &ServiceSpec) -> String {
    format!(
        "set the variable that the log names with `shoal service update --env-add NAME=VALUE {}`{}",
        spec.name,
        in_compose_file(spec, "environment.NAME", "VALUE")
    )
}

fn for_connection_limit(restart: &str) -> String {
    format!(
        "restart the client that holds the connections, as with {restart} if it is this one; in PostgreSQL, the column \
         client_addr of pg_stat_activity shows it, in MySQL SHOW PROCESSLIST does, and in Redis CLIENT LIST; \
         if those sessions wait, as its column wait_event shows, remove that cause; otherwise give the clients smaller \
         pools, or raise the database's limit"
    )
}

fn for_statement_limit(restart: &str) -> String {
    format!(
        "restart the client that does not close its statements, as with {restart} if it is this one; all clients share \
         the limit, and SHOW PROCESSLIST lists them; then make it close them, because a higher max_prepared_stmt_count \
         only delays the next failure"
    )
}

fn for_exhausted_pool(restart: &str) -> String {
    format!("free the pool with {restart}; then look for a leak or slow queries, or enlarge the pool")
}

fn for_closed_connection(restart: &str) -> String {
    format!(
        "make it connect again with {restart}; the server's log may say why it closed the connection, as after an idle \
         timeout; the failure returns until you remove that cause, or the program reconnects by itself"
    )
}

fn for_aborted_transaction(restart: &str) -> String {
    format!(
        "give it new connections with {restart}; then look further back in the log for the statement that failed \
         first, and make the program roll back after an error"
    )
}

fn for_lost_setup(restart: &str) -> String {
    format!(
        "make the program set that up again with {restart}; if it does not, or a pooler shares its connections, have \
         it do so whenever it gets this error"
    )
}

fn for_incompatible_data(name: &str) -> String {
    format!(
        "return to the image that wrote the data, and then upgrade as the database's manual says; if the image has not \
         changed, the files came from elsewhere, so use the version that wrote them, or choose an earlier backup from \
         `shoal backup ls {name}`, and run shoal backup restore {name} --at TIME, which sets them aside"
    )
}

/// `shoal service run` uses the volumes of the first replica, which need not be the one that fails.
fn is_only_replica(spec: &ServiceSpec, slot: u64) -> bool {
    match spec.mode {
        // Scaling down may have kept another slot than the first.
        ServiceMode::Replicated { replicas } => replicas == 1 && slot == 1,
        ServiceMode::ReplicatedJob { total_completions, .. } => total_completions == 1,
        ServiceMode::Global | ServiceMode::GlobalJob => false,
    }
}

fn for_address_in_use(spec: &ServiceSpec, slot: u64) -> String {
    format!(
        "for a port, stop the other program that shares its network and has it, or choose another; for a path, a killed \
         task has probably left its socket behind, so {}",
        for_leftover_file(spec, slot)
    )
}

fn for_leftover_file(spec: &ServiceSpec, slot: u64) -> String {
    let delete = "if no other task uses the file that the log names, delete it";
    if !is_only_replica(spec, slot) {
        return format!("{delete} in the failing task's volume, on its node");
    }
    format!(
        "{delete} with `shoal service run --entrypoint rm {} PATH`, or in the volume on the task's node",
        spec.name
    )
}

/// The command cannot delete the lock of a running server, which is not empty. It uses only what POSIX requires of
/// `find`.
fn for_empty_lock_file(spec: &ServiceSpec, slot: u64) -> String {
    let mounts = spec.task.container.mounts.iter().filter(|mount| !mount.read_only);
    let targets: Vec<String> = mounts.map(|mount| shell_word(&mount.target)).collect();
    if targets.is_empty() || !is_only_replica(spec, slot) {
        return "delete postmaster.pid in the failing task's data directory, on its node".to_owned();
    }
    format!(
        "delete the empty file with `shoal service run --entrypoint find {} {} -name postmaster.pid -size 0 -exec rm \
         {{}} +`, or in the data directory on its node",
        spec.name,
        targets.join(" ")
    )
}

fn for_unreachable_server(spec: &ServiceSpec, restart: &str) -> String {
    let mut advice = "check that the server is up and still has that address".to_owned();
    advice += "; if getent hosts shows only an IPv6 address for its name, it needs an A record, or the task needs IPv6";
    if !spec.task.container.hosts.is_empty() {
        advice += "; if it has moved, correct the service's extra_hosts";
    }
    advice += "; if other machines reach it, look on the task's node for a missing or wrong route, with ip route get \
               and that address, and for a rule of its firewall";
    format!("{advice}; if it is a service that has a new task, {restart} makes the client look it up again")
}

fn for_file_permission(spec: &ServiceSpec) -> String {
    let user = spec.task.container.user.as_deref().unwrap_or("the program's user ID");
    let mut advice = "correct the owner or the mode of the file that the log names, with chown or chmod on its node; \
                      each directory above it needs the x bit too, which namei -l shows"
        .to_owned();
    if !spec.task.container.mounts.is_empty() {
        advice += "; if it is a program in a mount, and findmnt -T shows noexec for it there, remount that with exec, \
                   correct /etc/fstab, and replace the task";
    }
    let renamed = renamed_host_paths(spec);
    if !renamed.is_empty() {
        advice += &format!("; on that node, {}", name_list(renamed));
    }
    let host_paths: Vec<String> = data_paths(&spec.task).map(str::to_owned).collect();
    if !host_paths.is_empty() {
        advice += &format!(
            "; it writes to {} there, so if that has lost its owner, run chown -R with {user} on it",
            name_list(host_paths)
        );
    }
    if local_mounts(&spec.task).next().is_some() {
        advice += &format!(
            "; if a whole volume has lost its owner, run chown -R with {user} on the Mountpoint that shoal volume \
             inspect shows there"
        );
    }
    advice
}

/// Returns a clause for each bind mount whose path in the container differs from that on the host.
fn renamed_host_paths(spec: &ServiceSpec) -> Vec<String> {
    let mut clauses = Vec::new();
    for mount in &spec.task.container.mounts {
        if let MountKind::Bind { source, .. } = &mount.kind
            && *source != mount.target
        {
            clauses.push(format!("{} is {source}", mount.target));
        }
    }
    clauses
}

fn for_name_lookup(spec: &ServiceSpec) -> String {
    let servers = if spec.task.container.dns.nameservers.is_empty() {
        "the node's name servers"
    } else {
        "the name servers in the service's setting dns"
    };
    format!(
        "check the name that the log shows: a service's name needs a running task on a shared network, and an outside \
         name needs {servers}"
    )
}

fn for_certificate(spec: &ServiceSpec) -> String {
    let mut files = Vec::new();
    for reference in &spec.task.container.secrets_and_configs {
        if let SecretOrConfigTarget::File(file) = &reference.target
            && (may_hold_ca(&file.name) || may_hold_ca(&reference.name))
        {
            files.push(file.name.clone());
        }
    }
    let place = if files.is_empty() {
        "in the image or in a mount".to_owned()
    } else {
        format!("probably the config or secret at {}", name_list(files))
    };
    format!(
        "go by the reason in the log: if that server has a new CA, add it to the file of CAs that the program uses, \
         which is {place}, and deploy it; if nginx refuses a chain with several intermediates, raise its \
         proxy_ssl_verify_depth; also check the node's clock; otherwise have the server's owner replace its \
         certificate, as for an expiry, a weak key or a missing intermediate"
    )
}

/// Goes by the words of a file's or a secret's name.
fn may_hold_ca(name: &str) -> bool {
    let mut words = name.split(|letter: char| !letter.is_ascii_alphabetic());
    words.any(|word| ["ca", "cacert", "crt", "pem"].contains(&word))
}

fn for_configuration(spec: &ServiceSpec, remedy: &str) -> String {
    let remedy = format!("{remedy}{}", paths_on_node(spec));
    if local_mounts(&spec.task).next().is_none() {
        return remedy;
    }
    format!(
        "{remedy}; if that file is in a volume, `shoal service run -it --entrypoint sh {}` gives you a shell there, even \
         while the service is down",
        spec.name
    )
}

/// Returns the host's paths of the bind mounts in brackets, after a space, if they differ from those in the container.
fn paths_on_node(spec: &ServiceSpec) -> String {
    let renamed = renamed_host_paths(spec);
    if renamed.is_empty() {
        return String::new();
    }
    format!(" (on the task's node, {})", name_list(renamed))
}

fn for_invalid_code(spec: &ServiceSpec) -> String {
    format!(
        "correct the file and the line that the log names{}; if an upload, an edit or a plugin's update has changed that \
         file, put its complete earlier version back; if the runtime has changed, return to its earlier version",
        paths_on_node(spec)
    )
}

fn for_missing_file(spec: &ServiceSpec) -> String {
    let on_host = paths_on_node(spec);
    format!(
        "if the path that the log names is in a mount, put the file or its directory back there, with its earlier \
         owner, or correct a symbolic link that leads to it{on_host}; if it is there, as after a switch of a link, or was \
         deleted in the container, replace the task with {}; if the image lacks it, correct the image",
        fresh_container(spec)
    )
}

/// Returns a sentence if a volume may hide a file of the image that a release has brought.
pub(crate) fn hidden_files(before: Option<&ServiceSpec>, after: &ServiceSpec, error: LoggedError) -> Option<String> {
    let targets: Vec<String> = local_mounts(&after.task).map(|mount| mount.target.to_owned()).collect();
    let has_new_image = before.is_none_or(|before| before.task.container.image != after.task.container.image);
    let lacks_file = matches!(error, LoggedError::MissingFile | LoggedError::MissingCode);
    if targets.is_empty() || !has_new_image || !lacks_file {
        return None;
    }
    Some(format!(
        "If that is in {}, the volume there hides the files of a new image: mount it only where the data is.",
        name_list(targets)
    ))
}

fn for_missing_secret(spec: &ServiceSpec) -> String {
    let how = match spec.stack() {
        Some(_) => format!(
            "list it under this service's secrets in the Compose file, and {}",
            deploy_again(spec)
        ),
        None => format!("run `shoal service update --secret-add NAME {}`", spec.name),
    };
    format!("give the service the secret that the log names: {how}; if it has that secret, correct the path")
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

fn for_file_size(spec: &ServiceSpec) -> String {
    let mut ulimits = spec.task.container.ulimits.iter();
    let Some(limit) = ulimits.find(|limit| limit.name == "fsize" && limit.soft >= 0) else {
        return "split or rotate that file, or move it to a file system that allows larger ones; also look for ulimit -f in \
                the program's scripts"
            .to_owned();
    };
    format!(
        "the service's ulimit fsize allows {} bytes, so lift it with `shoal service update --ulimit-add fsize=-1 {}`{}",
        limit.soft,
        spec.name,
        in_compose_file(spec, "ulimits.fsize", "-1")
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
        "look for disk errors with dmesg on its node, and mount that disk writable again; after an error, it must first \
         be unmounted and checked with fsck"
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{FileTarget, Id, Mount, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigRef, Ulimit};

    use super::*;

    #[test]
    fn a_new_ca_belongs_in_the_config_that_has_the_old_one() {
        let mut spec = ServiceSpec::default();
        assert!(remedy(&spec, 1, LoggedError::Certificate).contains("which is in the image"));
        for path in ["/etc/cache.conf", "/etc/db-ca.pem"] {
            spec.task.container.secrets_and_configs.push(SecretOrConfigRef {
                kind: SecretOrConfigKind::Config,
                id: SecretOrConfigId::from_random(1),
                name: "file".to_owned(),
                target: SecretOrConfigTarget::File(FileTarget {
                    name: path.to_owned(),
                    uid: 0,
                    gid: 0,
                    mode: 0o444,
                }),
            });
        }
        let advice = remedy(&spec, 1, LoggedError::Certificate);
        assert!(advice.contains("config or secret at /etc/db-ca.pem, and"), "{advice}");
    }

    #[test]
    fn a_failed_call_names_the_variable_of_a_proxy_without_its_value() {
        let mut spec = ServiceSpec::default();
        spec.task.container.env = vec![
            "HTTPS_PROXY=".to_owned(),
            "http_proxy=http://me:hunter2@squid".to_owned(),
        ];
        let advice = remedy(&spec, 1, LoggedError::ConnectionRefused);
        assert!(advice.contains("proxy in the service's http_proxy: "), "{advice}");
        assert!(!advice.contains("hunter2"), "{advice}");
        assert!(!remedy(&spec, 1, LoggedError::Schema).contains("proxy"));
    }

    #[test]
    fn a_file_that_is_too_large_points_to_the_service_s_ulimit() {
        let mut spec = ServiceSpec::default();
        assert!(!remedy(&spec, 1, LoggedError::FileSize).contains("--ulimit-add"));
        spec.task.container.ulimits.push(Ulimit {
            name: "fsize".to_owned(),
            soft: 1024,
            hard: 1024,
        });
        let advice = remedy(&spec, 1, LoggedError::FileSize);
        assert!(
            advice.contains("allows 1024 bytes") && advice.contains("fsize=-1"),
            "{advice}"
        );
    }

    #[test]
    fn a_denied_permission_names_the_host_path_and_the_user() {
        let mut spec = ServiceSpec::default();
        let kind = MountKind::Bind {
            source: "/srv/books".to_owned(),
            options: Default::default(),
        };
        spec.task.container.mounts.push(Mount::new(kind, "/data"));
        spec.task.container.user = Some("1000:1000".to_owned());
        let advice = remedy(&spec, 1, LoggedError::FilePermission);
        assert!(advice.contains("/data is /srv/books"), "{advice}");
        assert!(advice.contains("noexec"), "{advice}");
        assert!(advice.contains("writes to /srv/books"), "{advice}");
        assert!(advice.ends_with("chown -R with 1000:1000 on it"), "{advice}");
    }

    #[test]
    fn a_volume_hides_only_the_files_of_a_new_image() {
        let mut before = ServiceSpec::default();
        let kind = MountKind::Volume {
            source: "app".to_owned(),
            options: Default::default(),
        };
        before.task.container.mounts.push(Mount::new(kind, "/app"));
        let mut after = before.clone();
        assert_eq!(hidden_files(Some(&before), &after, LoggedError::MissingCode), None);
        after.task.container.image = "web:2".to_owned();
        let hint = hidden_files(Some(&before), &after, LoggedError::MissingCode).unwrap();
        assert!(hint.contains("If that is in /app"), "{hint}");
    }

    #[test]
    fn no_command_deletes_the_pid_file_of_another_replica() {
        for (replicas, slot, has_command) in [(1, 1, true), (2, 1, false), (1, 2, false)] {
            let spec = ServiceSpec {
                mode: ServiceMode::Replicated { replicas },
                ..ServiceSpec::default()
            };
            assert_eq!(
                remedy(&spec, slot, LoggedError::PidFile).contains("service run"),
                has_command
            );
        }
    }
}
