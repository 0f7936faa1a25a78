//! Recognizes a common error in one line of a log.

use shoal_proto::model::LoggedError;

/// The messages of the C library, of common runtimes and of common databases, in lower case. `*` stands for any text.
/// If a line has several, the first row counts.
const PHRASES: &[(LoggedError, &[&str])] = &[
    (LoggedError::SharedMemory, &["could not resize shared memory segment"]),
    (
        LoggedError::OpenFiles,
        &["too many open files", "no file descriptors available"],
    ),
    (
        LoggedError::Threads,
        &[
            "can't start new thread",
            "unable to create native thread",
            "can't fork",
            "cannot fork",
            "could not fork",
        ],
    ),
    (
        LoggedError::WebServerLimit,
        &["worker_connections are not enough", "reached maxrequestworkers"],
    ),
    (
        LoggedError::RequestRate,
        &["limiting requests, excess", "limiting connections by zone"],
    ),
    (
        LoggedError::RequestLimit,
        &["upstream sent too big header", "client intended to send too large body"],
    ),
    (
        LoggedError::WorkerTimeout,
        &["worker timeout (pid", "harakiri on worker", "maximum execution time of"],
    ),
    (
        LoggedError::HeapFull,
        &[
            "javascript heap out of memory",
            "java.lang.outofmemoryerror",
            "allowed memory size of",
        ],
    ),
    (
        LoggedError::NoSpace,
        &[
            "no space left on device",
            "disk quota exceeded",
            "database or disk is full",
        ],
    ),
    // Not the C library's text alone, with which programs also refuse an upload.
    (
        LoggedError::FileSize,
        &[
            "[errno 27] file too large",
            "efbig: ",
            "write *: file too large",
            "file size limit exceeded (core",
        ],
    ),
    (
        LoggedError::ReadOnlyFiles,
        &["read-only file system", "no usable temporary directory"],
    ),
    (
        LoggedError::MissingTablespace,
        &["\"pg_tblspc/*no such file", "fatal:  directory \"*\" does not exist"],
    ),
    (
        LoggedError::DamagedData,
        &[
            "invalid page in block",
            "could not read block",
            "could not open file \"base/*no such file",
            "could not locate a valid checkpoint record",
            "required wal directory",
            "database disk image is malformed",
            "file is not a database",
            "database page corruption",
            "ib_logfile0 was not found",
            "doesn't exist in engine",
            "bad file format reading the append only file",
            "missing chunk number *for toast value",
            "unable to obtain the aof file",
            "invalid aof manifest",
            "wrong signature trying to load db",
            "wrong rdb checksum",
            "short read or oom loading db",
        ],
    ),
    (
        LoggedError::DamagedIndex,
        &[
            "index \"*\" contains unexpected zero page",
            "index \"*\" contains corrupted page",
            "index \"*\" is not a btree",
            "is marked as crashed",
            "index for table *is corrupt",
        ],
    ),
    (
        LoggedError::PreloadedLibrary,
        &["fatal:  could not access file \"", "fatal:  could not load library \""],
    ),
    (
        LoggedError::IncompatibleData,
        &[
            "database files are incompatible with server",
            "can't handle rdb format version",
        ],
    ),
    (
        LoggedError::DataInUse,
        &[
            "pre-existing shared memory block",
            "is another postmaster (pid *running in data directory",
            "unable to lock ./ibdata1",
            "can't lock aria control file",
            "another mongod instance is already running",
        ],
    ),
    (
        LoggedError::KeyFileMode,
        &[
            "has group or world access",
            "unprotected private key file",
            "permissions *are too open",
        ],
    ),
    (LoggedError::EmptyLockFile, &["lock file \"postmaster.pid\" is empty"]),
    (
        LoggedError::Privilege,
        &[
            "permission denied for ",
            "command denied to user",
            "access denied for user *to database",
            "violates row-level security policy",
            "noperm *has no permissions",
            "must be owner of ",
        ],
    ),
    (
        LoggedError::MissingDatabase,
        &["database \"*\" does not exist", "unknown database '"],
    ),
    (
        LoggedError::Schema,
        &[
            "relation \"*\" does not exist",
            "column * does not exist",
            "table '*' doesn't exist",
            "unknown column '",
            "no such table: ",
            "no such column: ",
        ],
    ),
    (
        LoggedError::QueryMismatch,
        &[
            "operator does not exist: ",
            "function *) does not exist",
            "type \"*\" does not exist",
            "schema \"*\" does not exist",
            "no unique or exclusion constraint matching",
            "but expression is of type",
            "column reference *is ambiguous",
            "materialized view *has not been populated",
            "could not access file \"$libdir/",
            "illegal mix of collations",
            "references invalid table(s)",
            "isn't in group by",
            "incompatible with sql_mode",
            "column count doesn't match",
            "the user specified as a definer",
        ],
    ),
    (
        LoggedError::ExistingTable,
        &["relation \"*\" already exists", "table '*' already exists"],
    ),
    (
        LoggedError::DatabaseTls,
        &["server does not support ssl", "ssl is not enabled on the server"],
    ),
    (
        LoggedError::MissingPartition,
        &["no partition of relation", "table has no partition for value"],
    ),
    (
        LoggedError::DatabaseNotReady,
        &[
            "the database system is starting up",
            "the database system is in recovery mode",
            "the database system is shutting down",
            "the database system is not *accepting connections",
            "is loading the dataset in memory",
        ],
    ),
    (
        LoggedError::RedisLimit,
        &[
            "protocol error: invalid bulk length",
            "string exceeds maximum allowed size",
            "overcoming of output buffer limits",
        ],
    ),
    (LoggedError::IndexRowSize, &["index row size *exceeds"]),
    (
        LoggedError::DatabaseLimit,
        &[
            "out of shared memory",
            "exceeds temp_file_limit",
            "stack depth limit exceeded",
            "bigger than 'max_allowed_packet'",
            "more than max_join_size rows",
            "out of sort memory",
        ],
    ),
    (LoggedError::StatementLimit, &["more than max_prepared_stmt_count"]),
    (
        LoggedError::FullTable,
        &["the table '*' is full", "tables can have at most *columns"],
    ),
    (
        LoggedError::LostSetup,
        &[
            "prepared statement *does not exist",
            "cached plan must not change result type",
            "no matching script",
            "nogroup no such",
        ],
    ),
    (
        LoggedError::SaveFailed,
        &["misconf redis is configured to", "misconf errors writing to the aof"],
    ),
    (
        LoggedError::MissingPeer,
        &["not enough good replicas to write", "link with master is down"],
    ),
    (LoggedError::ClusterDown, &["clusterdown "]),
    (
        LoggedError::ExpiredPassword,
        &[
            "has an expired password",
            "your password has expired",
            "you must set password before",
        ],
    ),
    (
        LoggedError::RedisLogin,
        &[
            "wrongpass ",
            "noauth authentication",
            "noauth hello must be called",
            "authenticationerror: authentication required",
            "called without any password configured",
        ],
    ),
    (
        LoggedError::Login,
        &[
            "password authentication failed",
            "access denied for user",
            "no password supplied",
        ],
    ),
    (
        LoggedError::ConnectionLimit,
        &[
            "too many clients already",
            "remaining connection slots are reserved",
            "too many connections",
            "has exceeded the 'max_user_connections'",
            "more than 'max_user_connections'",
            "max number of clients reached",
        ],
    ),
    (
        LoggedError::PoolExhausted,
        &[
            "connection pool exhausted",
            "queuepool limit of size",
            "could not obtain a connection from the pool",
            "connection is not available, request timed out",
            "timed out fetching a new connection from the connection pool",
            "knex: timeout acquiring a connection",
            "couldn't get a connection after ",
        ],
    ),
    (
        LoggedError::Lock,
        &[
            "database is locked",
            "due to lock timeout",
            "lock wait timeout exceeded",
        ],
    ),
    (LoggedError::ReadOnlyReplica, &["write against a read only replica"]),
    (
        LoggedError::ReadOnlyDatabase,
        &["in a read-only transaction", "server is running with the *read-only"],
    ),
    (
        LoggedError::QueryTimeout,
        &[
            "due to statement timeout",
            "terminating connection due to idle",
            "maximum statement execution time exceeded",
            "max_statement_time exceeded",
        ],
    ),
    (
        LoggedError::PrivilegedPort,
        &[
            "bind() to *permission denied",
            "bind: permission denied",
            "listen eacces",
        ],
    ),
    (LoggedError::SequenceExhausted, &["reached maximum value of sequence"]),
    (
        LoggedError::DuplicateKey,
        &[
            "duplicate key value violates",
            "duplicate entry '",
            "unique constraint failed",
            "the id specified in xadd is equal or smaller",
        ],
    ),
    (LoggedError::ProtectedMode, &["is running in protected mode"]),
    (LoggedError::ClosedDatabase, &["is not currently accepting connections"]),
    (
        LoggedError::AccessRule,
        &[
            "no pg_hba.conf entry",
            "pg_hba.conf rejects",
            "is not permitted to log in",
            "is not allowed to connect to this",
            "account is locked",
            "has exceeded the 'max_",
        ],
    ),
    (
        LoggedError::Configuration,
        &[
            "configuration file *contains errors",
            "fatal config file error",
            "[error] *unknown variable '",
            "fatal:  could not load pg_hba.conf",
            "[emerg] * directive ",
            "[emerg] *unexpected end of file",
            "rewrite or internal redirection cycle",
        ],
    ),
    (
        LoggedError::ValueTooLarge,
        &[
            "value too long for type",
            "integer out of range",
            "is out of range for type",
            "numeric field overflow",
            "data too long for column",
            "out of range value for column",
        ],
    ),
    (
        LoggedError::RefusedValue,
        &[
            "violates not-null constraint",
            "violates foreign key constraint",
            "violates check constraint",
            "violates exclusion constraint",
            "date/time field value out of range",
            "invalid input syntax for type",
            "invalid input value for enum",
            "a foreign key constraint fails",
            "doesn't have a default value",
            "not null constraint failed",
            "foreign key constraint failed",
            "check constraint failed",
            "column '*' cannot be null",
            "constraint `*` failed for",
            "check constraint '*' is violated",
            "data truncated for column",
            "incorrect date*value: '",
            "incorrect integer value: '",
        ],
    ),
    (LoggedError::Deadlock, &["deadlock detected", "deadlock found when"]),
    (
        LoggedError::AbortedTransaction,
        &[
            "current transaction is aborted",
            "until invalid transaction is rolled back",
        ],
    ),
    (LoggedError::TransactionIds, &["to avoid wraparound data loss"]),
    (
        LoggedError::ApiKey,
        &[
            "httperror 401",
            "http error 401",
            "401 client error",
            "failed with status code 401",
            "invalid api key provided",
            "incorrect api key provided",
            "invalidaccesskeyid",
            "signaturedoesnotmatch",
            "smtpauthenticationerror",
            "535 5.7.8",
            "invalid_grant",
            "invalid_client",
            "expiredtoken",
            "error*401 unauthorized",
        ],
    ),
    (
        LoggedError::ApiForbidden,
        &[
            "httperror 403",
            "http error 403",
            "403 client error",
            "failed with status code 403",
            "error*403 forbidden",
        ],
    ),
    (
        LoggedError::ApiQuota,
        &[
            "httperror 429",
            "http error 429",
            "429 client error",
            "failed with status code 429",
            "ratelimiterror",
            "error*429 too many requests",
        ],
    ),
    (
        LoggedError::UnfollowedRedirect,
        &[
            "toomanyredirects",
            "redirect count exceeded",
            "maximum number of redirects exceeded",
            "http error 301",
            "http error 302",
            "http error 307",
            "http error 308",
            "failed with status code 301",
            "failed with status code 302",
            "failed with status code 307",
            "failed with status code 308",
            "httperror 307",
            "httperror 308",
            "error: unexpected redirect",
        ],
    ),
    (
        LoggedError::ApiRefusal,
        &[
            "httperror 4",
            "http error 4",
            " client error: *for url",
            "failed with status code 4",
            "error*402 payment required",
            "error*404 not found",
            "error*410 gone",
        ],
    ),
    (
        LoggedError::MailRefused,
        &[
            "smtprecipientsrefused",
            "smtpsenderrefused",
            "smtpdataerror",
            "all recipients were rejected",
            "mail command failed: 5",
        ],
    ),
    (
        LoggedError::ApiFailure,
        &[
            "httperror 50",
            "http error 50",
            " server error: *for url",
            "failed with status code 50",
            "error*502 bad gateway",
            "error*503 service unavailable",
            "error*504 gateway time",
        ],
    ),
    (
        LoggedError::PidFile,
        &[
            "already running*.pid",
            "already running*pid file",
            "already running*pidfile",
            "pid file *already exists",
            "pidfile *already exists",
        ],
    ),
    (
        LoggedError::MissingVariable,
        &[
            "environment variable *is not set",
            "missing required environment variable",
            "missing environment variable",
            "set the * environment variable",
            ": unbound variable",
            ": parameter not set",
        ],
    ),
    (LoggedError::CacheFull, &["command not allowed when used memory"]),
    (
        LoggedError::Clock,
        &[
            "certificate is not yet valid",
            "requesttimetooskewed",
            "the token is not yet valid",
            "jwt not active",
        ],
    ),
    (
        LoggedError::RevocationList,
        &["crl has expired", "unable to get certificate crl"],
    ),
    (
        LoggedError::KeyMismatch,
        &["key values mismatch", "key_values_mismatch"],
    ),
    (
        LoggedError::ClientCertificate,
        &[
            "alert certificate required",
            "alert unsupported certificate",
            "connection requires a valid client certificate",
            "certificate authentication failed for user",
        ],
    ),
    (
        LoggedError::TlsHandshake,
        &[
            "wrong version number",
            "[ssl: unsupported_protocol]",
            "alert protocol version",
            "alert handshake failure",
            "tlsv1 unrecognized name",
            "dh key too small",
        ],
    ),
    (
        LoggedError::CertificateName,
        &[
            "certificate verify failed: hostname mismatch",
            "does not match certificate's altnames",
            "upstream ssl certificate does not match",
            "x509: certificate is valid for ",
            "no alternative certificate subject name matches",
            "server certificate for *does not match host name",
        ],
    ),
    (
        LoggedError::Certificate,
        &[
            "certificate has expired",
            "certificate verify failed",
            "x509: certificate",
            "pkix path ",
            "subtree violation",
            "error: self-signed certificate",
            "unable to verify the first certificate",
            "unable to get local issuer certificate",
            "upstream ssl certificate verify error",
        ],
    ),
    (
        LoggedError::NameLookup,
        &[
            "could not translate host name",
            "name or service not known",
            "name does not resolve",
            "temporary failure in name resolution",
            "host not found in upstream",
            "getaddrinfo enotfound",
            "getaddrinfo eai_again",
            " could not be resolved (",
            "lookup *: no such host",
            "java.net.unknownhostexception",
        ],
    ),
    (LoggedError::WrongKeyType, &["wrongtype operation against a key"]),
    (LoggedError::BusyScript, &["is busy running a script"]),
    (
        LoggedError::Unreachable,
        &[
            "no route to host",
            "host is unreachable",
            "network is unreachable",
            "ehostunreach",
            "enetunreach",
            "connect etimedout",
            "urlopen error timed out",
            "connecttimeouterror",
            "net::opentimeout",
            "dial tcp *: i/o timeout",
            "connection timed out) while connecting",
            "connection to server at *connection timed out",
        ],
    ),
    (LoggedError::ConnectionRefused, &["connection refused", "econnrefused"]),
    // Not the C library's text alone, which a server logs when its own clients leave.
    (
        LoggedError::ConnectionReset,
        &[
            "[cause]: error: read econnreset",
            "[ioredis] *econnreset",
            "error while reading from *connection reset by peer",
            "connection aborted.', connectionreseterror",
            "connection reset by peer) while reading response header",
        ],
    ),
    (
        LoggedError::LocalAddress,
        &[
            "cannot assign requested address",
            "address not available",
            "eaddrnotavail",
        ],
    ),
    (LoggedError::AddressInUse, &["address already in use", "address in use"]),
    (
        LoggedError::ClosedConnection,
        &[
            "connection already closed",
            "the connection is closed",
            "server has gone away",
            "http.client.cannotsendrequest",
            "connection error and is not queryable",
            "error: connection is closed.",
            "error: the client is closed",
        ],
    ),
    (
        LoggedError::MissingCode,
        &[
            "no module named ",
            "cannot find module '",
            "cannot find package '",
            "cannot load such file -- ",
            "importerror: cannot import name",
            "call to undefined function ",
            "error: class \"*\" not found",
            "could not find driver",
            "error while loading shared libraries",
        ],
    ),
    (
        LoggedError::FilePermission,
        &[
            "permission denied",
            "attempt to write a readonly database",
            "data directory *has invalid permissions",
            "data directory *has wrong ownership",
        ],
    ),
    (
        LoggedError::ChangingFile,
        &[
            "file changed as we read it",
            "file removed before we read it",
            "some files vanished before",
        ],
    ),
    (LoggedError::NotPermitted, &["operation not permitted"]),
    (
        LoggedError::MissingSecret,
        &["/run/secrets/*no such file", "no such file or directory*/run/secrets/"],
    ),
    // Not the C library's text alone, which a web server logs for each page that it lacks.
    (
        LoggedError::MissingFile,
        &[
            "filenotfounderror",
            "templatenotfound: ",
            "templatedoesnotexist: ",
            "can't open file '*no such file",
            "enoent: no such file",
            "failed to open stream: no such file",
            "failed opening required '",
            "[crit] *failed (2: no such file",
            "no such file or directory @ ",
            "java.nio.file.nosuchfileexception",
            "too many levels of symbolic links",
        ],
    ),
    (
        LoggedError::ReadTimeout,
        &[
            "read timed out",
            "timeouterror: timed out",
            ".readtimeout",
            "net::readtimeout",
            "the read operation timed out",
            "the operation was aborted due to timeout",
            "headerstimeouterror",
            "timeout of *ms exceeded",
            "connection timed out) while reading response header",
        ],
    ),
    (
        LoggedError::ParseError,
        &[
            "jsondecodeerror",
            "is not valid json",
            "unexpected end of json input",
            " in json at position ",
            "json::parsererror",
            "not well-formed (invalid token)",
            "xmlsyntaxerror",
            "yaml.parser.parsererror",
            "yaml.scanner.scannererror",
            "unpicklingerror",
            "z_data_error",
            "badgzipfile",
            "compressed file ended before",
            "while decompressing data",
        ],
    ),
    (
        LoggedError::Encoding,
        &[
            "unicodeencodeerror",
            "unicodedecodeerror",
            "invalid byte sequence for encoding",
            "invalid byte sequence in ",
            "encoding::undefinedconversionerror",
            "encoding::compatibilityerror",
            "has no equivalent in encoding",
            "incorrect string value: ",
        ],
    ),
    (
        LoggedError::CallFailed,
        &[
            "typeerror: fetch failed",
            "typeerror: terminated",
            "axioserror",
            "error: socket hang up",
            "requests.exceptions.",
            "urllib.error.urlerror",
            "http.client.badstatusline",
            "http.client.incompleteread",
            "http.client.remotedisconnected",
        ],
    ),
    (
        LoggedError::QueryError,
        &[
            "psycopg2.errors.",
            "psycopg.errors.",
            "sqlstate[",
            "severity: 'error',",
            "psqlexception",
            "activerecord::statementinvalid",
            "replyerror: ",
            "[replyerror]: ",
            "simpleerror: ",
            "socketclosedunexpectedlyerror",
            "redis.exceptions.responseerror",
            "pymysql.err.",
            "mysqldb.*error: ",
            "mysqli_sql_exception",
            "mysql2::error",
            "sqlstate: '",
        ],
    ),
    // Not `SyntaxError` alone, which JavaScript also raises for invalid data.
    (
        LoggedError::InvalidCode,
        &[
            "php parse error: ",
            "cannot redeclare ",
            "syntaxerror: invalid syntax",
            "syntaxerror: unterminated *literal",
            "syntaxerror: *was never closed",
            "syntaxerror: unexpected end of input",
            "syntaxerror: invalid or unexpected token",
            "syntaxerror: *has already been declared",
            "indentationerror: ",
        ],
    ),
    // nginx ends any other error in its configuration with the file's path.
    (LoggedError::Configuration, &["[emerg] * in /"]),
    (
        LoggedError::Exception,
        &[
            "panic: runtime error",
            "panic serving ",
            "' *panicked at ",
            "php fatal error: ",
            "nomethoderror",
        ],
    ),
];

/// Prefixes of the source lines in a stack trace. Such a line names an exception class, not the actual error.
const SOURCE_PREFIXES: [&str; 3] = ["raise ", "except ", "throw "];

const CLASS_ENDINGS: [&str; 4] = ["Error: ", "Error [", "Error('", "Exception: "];

/// A server raises these when its own clients leave, as they do during any failure.
const DEPARTED_CLIENT: [&str; 3] = ["BrokenPipeError", "ConnectionResetError", "ClientAbortException"];

pub(super) fn recognize(line: &str) -> Option<LoggedError> {
    if SOURCE_PREFIXES
        .iter()
        .any(|prefix| line.trim_start().starts_with(prefix))
    {
        return None;
    }
    let fallback = names_exception(line).then_some(LoggedError::Exception);
    let line = normalized(line);
    let is_in_line = |phrase: &&str| find_phrase(&line, phrase).is_some();
    let Some((error, _)) = PHRASES.iter().find(|(_, phrases)| phrases.iter().any(is_in_line)) else {
        return fallback;
    };
    // Programs warn of the optional settings that they lack.
    let may_be_optional = matches!(
        error,
        LoggedError::MissingVariable | LoggedError::MissingFile | LoggedError::MissingSecret
    );
    if may_be_optional && line.contains("warn") {
        return None;
    }
    // PostgreSQL's notice for IF NOT EXISTS
    if line.contains("already exists, skipping") {
        return None;
    }
    Some(*error)
}

/// Most languages print an exception's class before its message, and the name of such a class ends in one of two words.
fn names_exception(line: &str) -> bool {
    let has_class = CLASS_ENDINGS.iter().any(|ending| line.contains(ending));
    has_class && !is_of_departed_client(line)
}

pub(super) fn is_of_departed_client(line: &str) -> bool {
    DEPARTED_CLIENT.iter().any(|class| line.contains(class))
}

/// Returns the part of a line that reports this error, with the name of what it concerns. It is much faster than
/// [`recognize`].
pub(super) fn report_of(error: LoggedError, line: &str) -> Option<String> {
    let line = normalized(line);
    let rows = PHRASES.iter().filter(|(other, _)| *other == error);
    let mut phrases = rows.flat_map(|(_, phrases)| *phrases);
    phrases.find_map(|phrase| find_phrase(&line, phrase)).map(str::to_owned)
}

/// A log in JSON escapes the quotes of its messages.
fn normalized(line: &str) -> String {
    line.to_ascii_lowercase().replace("\\\"", "\"")
}

/// Returns the text that matches the phrase, up to the next space.
fn find_phrase<'a>(line: &'a str, phrase: &str) -> Option<&'a str> {
    let (first, last) = phrase.split_once('*').unwrap_or((phrase, ""));
    let text = &line[line.find(first)?..];
    let end = first.len() + text[first.len()..].find(last)? + last.len();
    let rest_of_word = text[end..].split(' ').next().unwrap_or_default();
    Some(&text[..end + rest_of_word.len()])
}

#[cfg(test)]
mod tests;
