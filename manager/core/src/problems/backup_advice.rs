//! Chooses the fix for a backup from the words of restic's error. `backup_failures` sorts the failures into classes, and
//! has the fixes that run restic itself.

use shoal_proto::model::{Activity, BackupRecord};

use super::backup_failures::{BackupFailure, COMMAND_NOT_EXECUTABLE, COMMAND_NOT_FOUND};
use super::error_remedies::remedy_in;
use super::intact_copies;
use super::task_fixes::SEE_USER_COMMANDS;
use crate::backups::risk::retention_refusal;
use crate::backups::view::COMMAND_MAY_WAIT;

pub(super) const SEE_STATUS: &str = "Run `shoal backup status` to see the cause and the age of each copy.";

const CHECK_STORAGE: &str =
    "Check that the storage is up, has free space and quota, and lets the node write. Its own log may have the reason.";

/// restic follows a redirect with GET, so that is also its error for an upload to a storage that has moved.
const NOT_FOUND: &str = "404 Not Found";

const CHECK_LOCATION: &str = "The storage may have moved, or may redirect its requests. If so, give its new address to \
    shoal backup enable, or put it in the service's label shoal.backup.to.";

const FIND_PROGRAM: &str = "Add that program to the image, or correct the label, and deploy the service. If it is a script \
    that exists, check the interpreter in its first line and the commands in it, and remove any Windows line ends (CRLF).";

const ALLOW_EXECUTION: &str = "Give that program its execute permission with chmod +x, in the image or where it is \
    mounted from, and deploy the service.";

const TOO_LARGE: &str = "Too Large";

const RAISE_BODY_LIMIT: &str = "The storage, or a proxy in front of it, limits the size of a request. Let it accept 128 MiB, \
    as with client_max_body_size in nginx. If the storage has a quota, raise that.";

/// The errors of a REST server's proxy, and of S3.
const RATE_LIMITED: [&str; 2] = ["Too Many Requests", "reduce your request rate"];

const RAISE_RATE_LIMIT: &str = "The storage, or a proxy in front of it, limits the rate of requests. Raise that limit for \
    the nodes, or give the backups different times.";

/// The errors for plain HTTP to a server that expects TLS, and for the reverse.
const WRONG_SCHEME: [&str; 3] = [
    "400 Bad Request",
    "server gave HTTP response to HTTPS client",
    "first record does not look like a TLS handshake",
];

const CHECK_SCHEME: &str = "The storage may have turned TLS on or off. If so, change the location between http and \
    https: in the service's label shoal.backup.to, or by repeating your command shoal backup enable with its --output and \
    --keep. Otherwise the storage's own log may have the reason.";

/// How restic names the request that removes its lock.
pub(super) const LOCK_REMOVAL: &str = "Remove(<lock/";

const ALLOW_DELETION: &str = "restic could not delete its lock. The storage, and any proxy in front of it, must allow the \
    deletion of files under locks/, even if it is append-only.";

/// The words with which restic reports that the password opens a key which does not fit the repository.
const FOREIGN_KEY: &str = "config or key ";

const MOVE_KEY: &str = "First check that the repository's address still leads to the storage, because a web page in its \
    place can give this error too. That key may be left over from an interrupted creation of the repository. If the \
    repository's directory keys has another file, move the named one out of it, and keep it. Otherwise put back \
    intact copies of the key and of the file config.";

/// The error of restic's JSON decoder for HTML.
const WEB_PAGE: &str = "invalid character '<'";

const REMOVE_SIGN_IN: &str = "The storage's address answers with a web page instead of a repository. Let the nodes past \
    any sign-in page in front of it, or correct the address.";

/// The words with which Go reports a connection that it could not open.
const FAILED_CONNECTION: &str = "dial tcp ";

const CHECK_CONNECTION: &str = "Check that the storage is up, and that the address in the error is its own. If it is \
    not, correct the DNS record, or /etc/hosts on that node; getent hosts shows the result there. Otherwise check the \
    firewalls and the routes between them.";

const UNKNOWN_HOST: &str = "no such host";

const CHECK_NAME: &str =
    "The storage's name does not resolve. Restore its DNS record, or repair the node's name servers.";

const FREE_NEW_LOCATION: &str = "Retention removes nothing in a newly set location until a backup has succeeded there. \
    Enlarge the storage, or remove backups that you no longer need with restic forget --prune.";

/// The words with which restic reports that it does not trust a storage's certificate.
const UNKNOWN_CA: &str = "certificate signed by unknown authority";

const TRUST_CA: &str = "If you expect the storage to use a private CA, trust that CA on every node: on Debian or Ubuntu, copy \
    its certificate to /usr/local/share/ca-certificates/storage.crt and run `update-ca-certificates`. Otherwise give the \
    storage a public certificate with its full chain.";

/// The words with which restic reports a storage's certificate that is not valid now.
const EXPIRED_CERTIFICATE: &str = "certificate has expired or is not yet valid";

const RENEW_CERTIFICATE: &str = "Renew the storage's certificate, or correct the node's clock if that is wrong.";

/// The words with which a node reports that the program itself does not work. Go's runtime catches some signals, and
/// prints them in brackets.
const RESTIC_CRASHES: [&str; 5] = [
    "(SIGSEGV)",
    "(SIGBUS)",
    "(SIGILL)",
    "[signal SIG",
    "failed to run restic",
];

const REINSTALL_RESTIC: &str = "The program on that node may be damaged. If `restic version` fails there too, install \
    it again, as with `apt install --reinstall restic`.";

/// The words with which restic reports that a password opens none of a repository's keys.
pub(super) const WRONG_PASSWORD: &str = "wrong password";

const MATCH_PASSWORD: &str = "If someone has changed the repository's password, you can change it back with restic key \
    passwd. Otherwise the storage may have lost the files in the repository's directory keys: put them back, because no \
    backup can be restored without them. If the repository is another service's, back up to another location.";

const RETENTION_ADVICE: &str = "Let the storage delete files, and the next scheduled backup ends this. If it is meant \
    to be append-only, remove the retention rules instead. They are in the service's label shoal.backup.keep; without \
    that label, repeat your command shoal backup enable with --keep ''.";

pub(super) fn is_restic_broken(cause: &str) -> bool {
    RESTIC_CRASHES.iter().any(|words| cause.contains(words))
}

/// Returns the fix for a backup that has failed, or has succeeded with a warning. `cause` quotes its error.
pub(super) fn backup_advice(record: &BackupRecord, cause: &str, has_succeeded: bool) -> String {
    let failure = BackupFailure::of(record, Activity::Backup);
    let (first_step, next) = if has_succeeded && retention_refusal(record).is_some() {
        (RETENTION_ADVICE.to_owned(), "After removing the rules,")
    } else if cause.contains(UNKNOWN_CA) {
        (TRUST_CA.to_owned(), "Then")
    } else if cause.contains(EXPIRED_CERTIFICATE) {
        (RENEW_CERTIFICATE.to_owned(), "Then")
    } else if is_restic_broken(cause) {
        (REINSTALL_RESTIC.to_owned(), "Then")
    } else if cause.contains(WRONG_PASSWORD) {
        (MATCH_PASSWORD.to_owned(), "Then")
    } else if failure == Some(BackupFailure::OtherData) && !record.service.is_empty() {
        let restore = format!(
            "A volume or directory has been replaced since the last backup, as by shoal compose down --volumes. To \
             return to the backed-up data and set the present data aside, run `shoal backup restore {}`.",
            record.subject()
        );
        (restore, "To keep the present data instead,")
    } else if failure == Some(BackupFailure::Storage) && record.backup.is_none() && cause.contains("no space left") {
        (FREE_NEW_LOCATION.to_owned(), "Then")
    } else if cause.contains(COMMAND_MAY_WAIT) {
        (for_waiting_command(record), "Then")
    } else if let Some(remedy) = remedy_in(cause) {
        (remedy, "Then")
    } else if has_succeeded {
        (
            SEE_STATUS.to_owned(),
            "The next backup without a warning ends this. To make one now,",
        )
    } else if failure == Some(BackupFailure::Command(COMMAND_NOT_FOUND)) {
        (FIND_PROGRAM.to_owned(), "Then")
    } else if failure == Some(BackupFailure::Command(COMMAND_NOT_EXECUTABLE)) {
        (ALLOW_EXECUTION.to_owned(), "Then")
    } else if matches!(failure, Some(BackupFailure::Command(_))) {
        (for_failed_command(record), "Then")
    } else if cause.contains(WEB_PAGE) {
        (REMOVE_SIGN_IN.to_owned(), "Then")
    } else if failure == Some(BackupFailure::Storage) {
        storage_advice(cause)
    } else {
        (SEE_STATUS.to_owned(), "Remove the cause, then")
    };
    first_step + &repetition_advice(record, next)
}

/// A cancelled backup's command keeps running, and the next backup waits for it.
fn for_waiting_command(record: &BackupRecord) -> String {
    format!(
        "If the command is a dump, a forgotten transaction may hold a lock: find its session in pg_stat_activity or with \
         SHOW PROCESSLIST, and end it with pg_terminate_backend or KILL. The backup then continues by itself. If it \
         hangs for another reason, kill it in the task, or restart the service with `shoal service update --force {}`. \
         If the storage hangs instead, repair it, and run `shoal backup cancel {}`, which does not end the command.",
        record.service,
        record.subject()
    )
}

fn for_failed_command(record: &BackupRecord) -> String {
    format!(
        "`shoal backup status {}` shows the command's output. If the service's port, users, variables, tables or paths \
         have changed, adapt the command in that label, and deploy it. If its server now requires a password, set \
         REDISCLI_AUTH, PGPASSWORD or MYSQL_PWD in the command, from a secret's file. If it waits for a lock, end the \
         session that holds that. Otherwise repair what the output reports, such as a setting, a privilege or an \
         expired key. {SEE_USER_COMMANDS}",
        record.subject()
    )
}

/// Returns the first step after an error of restic, and the opening of the next.
fn storage_advice(cause: &str) -> (String, &'static str) {
    if cause.contains(UNKNOWN_HOST) {
        (CHECK_NAME.to_owned(), "Then")
    } else if cause.contains(FAILED_CONNECTION) {
        (CHECK_CONNECTION.to_owned(), "Then")
    } else if cause.contains(FOREIGN_KEY) {
        (MOVE_KEY.to_owned(), "Then")
    } else if cause.contains(LOCK_REMOVAL) {
        (ALLOW_DELETION.to_owned(), "Then")
    } else if WRONG_SCHEME.iter().any(|words| cause.contains(words)) {
        (CHECK_SCHEME.to_owned(), "Then")
    } else if cause.contains(TOO_LARGE) {
        (RAISE_BODY_LIMIT.to_owned(), "Then")
    } else if RATE_LIMITED.iter().any(|words| cause.contains(words)) {
        (RAISE_RATE_LIMIT.to_owned(), "Then")
    } else if cause.contains(NOT_FOUND) {
        (format!("{CHECK_LOCATION} {CHECK_STORAGE}"), "Remove the cause, then")
    } else {
        (format!("{CHECK_STORAGE} {SEE_STATUS}"), "Remove the cause, then")
    }
}

/// Returns the commands that repeat a failed backup and verification. `opening` begins the first sentence.
pub(super) fn repetition_advice(record: &BackupRecord, opening: &str) -> String {
    let target = if record.service.is_empty() {
        "--swarm".to_owned()
    } else {
        record.subject()
    };
    let mut advice = format!(" {opening} run `shoal backup create {target}`.");
    if let Some(restore) = intact_copies::restore_after_shrink(record) {
        advice = format!(" {restore}{advice}");
    }
    let verification = record.outcomes.get(&Activity::Verify);
    if verification.is_some_and(|outcome| outcome.failures > 0) {
        advice += &format!(
            " Repeat the failed verification with `shoal backup verify {target}`. If the storage has lost files for good, \
             back up to a new location, with shoal backup enable or with the labels shoal.backup.to and \
             shoal.backup.secret, and run both commands again."
        );
    }
    advice
}
