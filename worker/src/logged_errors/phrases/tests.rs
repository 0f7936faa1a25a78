//! Lines from the logs of real programs, each with the error that it reports.

use super::*;

#[test]
fn the_errors_of_mariadb_are_recognized() {
    for (message, error) in [
        ("Access denied, this account is locked", LoggedError::AccessRule),
        (
            "User 'q' has exceeded the 'max_queries_per_hour' resource",
            LoggedError::AccessRule,
        ),
        (
            "Access denied for user 'app'@'%' (using password: YES)",
            LoggedError::Login,
        ),
        (
            "Access denied for user 'app'@'%' to database 'other'",
            LoggedError::Privilege,
        ),
        (
            "You must SET PASSWORD before executing this statement",
            LoggedError::ExpiredPassword,
        ),
        ("Column 'a' cannot be null", LoggedError::RefusedValue),
        ("CONSTRAINT `t.c` failed for `shop`.`t`", LoggedError::RefusedValue),
        (
            "Out of range value for column 'id' at row 1",
            LoggedError::ValueTooLarge,
        ),
        (
            "View 'shop.w' references invalid table(s) or column(s)",
            LoggedError::QueryMismatch,
        ),
        (
            "Query execution was interrupted (max_statement_time exceeded)",
            LoggedError::QueryTimeout,
        ),
        (
            "Can't create more than max_prepared_stmt_count statements",
            LoggedError::StatementLimit,
        ),
        ("The table 'sessions' is full", LoggedError::FullTable),
        (
            "Index for table 'm' is corrupt; try to repair it",
            LoggedError::DamagedIndex,
        ),
        (
            "The MariaDB server is running with the --read-only option",
            LoggedError::ReadOnlyDatabase,
        ),
        ("You have an error in your SQL syntax", LoggedError::QueryError),
    ] {
        let line = format!("pymysql.err.OperationalError: (1, \"{message}\")");
        assert_eq!(recognize(&line), Some(error), "{line}");
    }
}

#[test]
fn faults_of_the_code_and_its_files_are_recognized() {
    for (line, error) in [
        (
            "PHP Parse error:  syntax error, unexpected end of file in /www/index.php on line 9",
            LoggedError::InvalidCode,
        ),
        ("SyntaxError: '(' was never closed", LoggedError::InvalidCode),
        (
            "tar: data/app.log: file changed as we read it",
            LoggedError::ChangingFile,
        ),
        (
            "PHP Fatal error:  Uncaught Error: Call to undefined function mb_strlen()",
            LoggedError::MissingCode,
        ),
        (
            "PHP Fatal error:  Uncaught Error: Failed opening required '/www/firewall.php'",
            LoggedError::MissingFile,
        ),
        ("SyntaxError: Unexpected end of JSON input", LoggedError::ParseError),
    ] {
        assert_eq!(recognize(line), Some(error), "{line}");
    }
}

#[test]
fn the_most_specific_phrase_of_a_line_counts() {
    for (line, error) in [
        (
            r#"ERROR:  could not resize shared memory segment "/PostgreSQL.1" to 8 bytes: No space left on device"#,
            Some(LoggedError::SharedMemory),
        ),
        (
            r#"could not open file "pg_tblspc/16393/PG_15_202209061/5/16394": No such file or directory"#,
            Some(LoggedError::MissingTablespace),
        ),
        (
            "OSError: [Errno 28] No space left on device",
            Some(LoggedError::NoSpace),
        ),
        (
            "ERROR:  permission denied for table orders",
            Some(LoggedError::Privilege),
        ),
        (
            r#"InsufficientPrivilege: new row violates row-level security policy for table "orders""#,
            Some(LoggedError::Privilege),
        ),
        (
            "ResponseError: BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
            Some(LoggedError::BusyScript),
        ),
        (
            "[alert] 7#7: *91 64 worker_connections are not enough while connecting to upstream",
            Some(LoggedError::WebServerLimit),
        ),
        (
            r#"open() "/srv/index.html" failed (13: Permission denied)"#,
            Some(LoggedError::FilePermission),
        ),
        (
            r#"{"msg": "relation \"orders\" does not exist"}"#,
            Some(LoggedError::Schema),
        ),
        (
            r#"FATAL:  data directory "/data" has invalid permissions"#,
            Some(LoggedError::FilePermission),
        ),
        (
            r#"FATAL:  private key file "/run/secrets/key" has group or world access"#,
            Some(LoggedError::KeyFileMode),
        ),
        (
            r#"FATAL:  database "shop" is not currently accepting connections"#,
            Some(LoggedError::ClosedDatabase),
        ),
        (
            r#"DETAIL:  User "app" has an expired password."#,
            Some(LoggedError::ExpiredPassword),
        ),
        (
            "FileNotFoundError: [Errno 2] No such file or directory: '/run/secrets/mail_key'",
            Some(LoggedError::MissingSecret),
        ),
        (
            "open /run/secrets/key: no such file or directory",
            Some(LoggedError::MissingSecret),
        ),
        ("Error: getaddrinfo EAI_AGAIN db", Some(LoggedError::NameLookup)),
        (
            "[error] 9#9: *4 api could not be resolved (3: Host not found)",
            Some(LoggedError::NameLookup),
        ),
        (
            "Error [ERR_MODULE_NOT_FOUND]: Cannot find package 'express' imported from /app/index.js",
            Some(LoggedError::MissingCode),
        ),
        (
            "Error: self-signed certificate in certificate chain",
            Some(LoggedError::Certificate),
        ),
        ("    raise FileNotFoundError(_errno.ENOENT,", None),
        (
            "FileNotFoundError: [Errno 2] No usable temporary directory found in ['/tmp']",
            Some(LoggedError::ReadOnlyFiles),
        ),
        (
            "  [cause]: ConnectTimeoutError: Connect Timeout Error (attempted address: pay.test:443)",
            Some(LoggedError::Unreachable),
        ),
        (
            "upstream timed out (110: Connection timed out) while reading response header from upstream",
            Some(LoggedError::ReadTimeout),
        ),
        (
            "Error [ERR_TLS_CERT_ALTNAME_INVALID]: Hostname/IP does not match certificate's altnames",
            Some(LoggedError::CertificateName),
        ),
        ("  [cause]: Error: read ECONNRESET", Some(LoggedError::ConnectionReset)),
        (
            "[ioredis] Unhandled error event: Error: write ECONNRESET",
            Some(LoggedError::ConnectionReset),
        ),
        ("ConnectionResetError: [Errno 104] Connection reset by peer", None),
        ("Generating a self-signed certificate", None),
        (r#"NOTICE:  relation "orders" already exists, skipping"#, None),
        (
            "Error: Client has encountered a connection error and is not queryable",
            Some(LoggedError::ClosedConnection),
        ),
        (
            "ReplyError: NOPERM this user has no permissions to run the 'keys' command",
            Some(LoggedError::Privilege),
        ),
        ("<HTTPError 401: 'Unauthorized'>", Some(LoggedError::ApiKey)),
        (
            "urllib.error.HTTPError: HTTP Error 403: Forbidden",
            Some(LoggedError::ApiForbidden),
        ),
        (r#""GET /account HTTP/1.1" 401 Unauthorized"#, None),
        (
            "A server is already running. Check /data/server.pid.",
            Some(LoggedError::PidFile),
        ),
        (r#"open() "/srv/.env" failed (2: No such file or directory)"#, None),
        ("WARN environment variable SENTRY_DSN is not set", None),
        (r#"the page does not exist: relation "orders""#, None),
        (r#""GET /too-many-open-files HTTP/1.1" 404"#, None),
    ] {
        assert_eq!(recognize(line), error, "{line}");
    }
}

#[test]
fn a_vague_phrase_yields_to_a_precise_one() {
    for (line, error) in [
        ("HTTPError: HTTP Error 410: Gone", Some(LoggedError::ApiRefusal)),
        (
            "ArgumentError: invalid byte sequence in UTF-8",
            Some(LoggedError::Encoding),
        ),
        (
            r#"[crit] 3#3: *480 open() "/cache/client_temp/01" failed (2: No such file or directory)"#,
            Some(LoggedError::MissingFile),
        ),
        (
            "HTTPError: HTTP Error 308: Permanent Redirect",
            Some(LoggedError::UnfollowedRedirect),
        ),
        (
            "PHP Fatal error:  Allowed memory size of 8 bytes exhausted",
            Some(LoggedError::HeapFull),
        ),
        (
            "PHP Parse error:  syntax error, unexpected end of file",
            Some(LoggedError::InvalidCode),
        ),
        (
            "NoMethodError (undefined method 'name' for nil):",
            Some(LoggedError::Exception),
        ),
        (
            "thread 'main' (7) panicked at src/main.rs:4:5:",
            Some(LoggedError::Exception),
        ),
        (
            "[error] 7#7: *2 rewrite or internal redirection cycle",
            Some(LoggedError::Configuration),
        ),
        ("HTTPError: HTTP Error 429: Slow down", Some(LoggedError::ApiQuota)),
        (
            "HTTP Error 302: The HTTP server returned a redirect error that would lead to an infinite loop.",
            Some(LoggedError::UnfollowedRedirect),
        ),
        (
            "SSLCertVerificationError: certificate verify failed: certificate is not yet valid",
            Some(LoggedError::Clock),
        ),
        (
            r#"SyntaxError: Unexpected token '<', "<html>" is not valid JSON"#,
            Some(LoggedError::ParseError),
        ),
        (
            "ERROR:  function uuid_generate_v4() does not exist",
            Some(LoggedError::QueryMismatch),
        ),
        (
            r#"ERROR:  prepared statement "s1" does not exist"#,
            Some(LoggedError::LostSetup),
        ),
        (
            "MISCONF Errors writing to the AOF file: No space left on device",
            Some(LoggedError::NoSpace),
        ),
        (
            r#"FATAL:  could not access file "pg_stat_statement": No such file or directory"#,
            Some(LoggedError::PreloadedLibrary),
        ),
        (
            r#"IndexCorrupted: index "orders_pkey" contains unexpected zero page at block 1"#,
            Some(LoggedError::DamagedIndex),
        ),
        (
            "ReplyError: ERR value is not an integer or out of range",
            Some(LoggedError::QueryError),
        ),
        (
            "SimpleError [ReplyError]: ERR hash value is not an integer",
            Some(LoggedError::QueryError),
        ),
        (
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            Some(LoggedError::DuplicateKey),
        ),
        (
            "psycopg2.errors.TooManyColumns: tables can have at most 1600 columns",
            Some(LoggedError::FullTable),
        ),
        (
            r#"open() "/srv/current/a.html" failed (40: Too many levels of symbolic links)"#,
            Some(LoggedError::MissingFile),
        ),
        (r#"FATAL:  invalid value for parameter "TimeZone": "Europe/Kyev""#, None),
    ] {
        assert_eq!(recognize(line), error, "{line}");
    }
}

#[test]
fn the_messages_of_common_servers_and_libraries_are_recognized() {
    for (line, error) in [
        (
            "Error: GET http://api.test/rates failed: 401 Unauthorized",
            Some(LoggedError::ApiKey),
        ),
        (
            "SSL_do_handshake() failed (SSL: error:0A000458:SSL routines::tlsv1 unrecognized name)",
            Some(LoggedError::TlsHandshake),
        ),
        (
            "ImportError: cannot import name 'pay' from partially initialized module",
            Some(LoggedError::MissingCode),
        ),
        (
            "certificate verify failed: CRL has expired",
            Some(LoggedError::RevocationList),
        ),
        (
            "Error [SigningKeyNotFoundError]: no key k2",
            Some(LoggedError::Exception),
        ),
        ("BrokenPipeError: [Errno 32] Broken pipe", None),
        (
            "ParseError: not well-formed (invalid token)",
            Some(LoggedError::ParseError),
        ),
        ("[CRITICAL] WORKER TIMEOUT (pid:7)", Some(LoggedError::WorkerTimeout)),
        (
            "upstream sent too big header while reading response header from upstream",
            Some(LoggedError::RequestLimit),
        ),
        (
            "ReplyError: DENIED Redis is running in protected mode",
            Some(LoggedError::ProtectedMode),
        ),
        (
            "ReplyError: NOAUTH Authentication required.",
            Some(LoggedError::RedisLogin),
        ),
        (
            "ReplyError: ERR Protocol error: invalid bulk length",
            Some(LoggedError::RedisLimit),
        ),
        (
            "READONLY You can't write against a read only replica.",
            Some(LoggedError::ReadOnlyReplica),
        ),
        (
            "ERROR:  index row size 3016 exceeds btree version 4 maximum",
            Some(LoggedError::IndexRowSize),
        ),
        (
            "ERROR:  value too long for type character varying(20)",
            Some(LoggedError::ValueTooLarge),
        ),
        (
            "[error] 7#7: *9 limiting requests, excess: 5.2 by zone",
            Some(LoggedError::RequestRate),
        ),
        (
            r#"[emerg] 1#1: unexpected "}" in /etc/nginx/nginx.conf:7"#,
            Some(LoggedError::Configuration),
        ),
        (
            r#"[emerg] 1#1: host not found in upstream "api" in /etc/nginx/nginx.conf:7"#,
            Some(LoggedError::NameLookup),
        ),
        ("OSError: [Errno 27] File too large", Some(LoggedError::FileSize)),
        ("MulterError: File too large", Some(LoggedError::Exception)),
        (
            "EOFError: Compressed file ended before the end-of-stream marker",
            Some(LoggedError::ParseError),
        ),
        (
            "AxiosError: Request failed with status code 302",
            Some(LoggedError::UnfollowedRedirect),
        ),
        ("KeyError: 'price'", Some(LoggedError::Exception)),
        ("TypeError: fetch failed", Some(LoggedError::CallFailed)),
        (
            "OAuthError: (invalid_grant) Token has been revoked.",
            Some(LoggedError::ApiKey),
        ),
        ("    except KeyError:", None),
    ] {
        assert_eq!(recognize(line), error, "{line}");
    }
}
