//! Makes the keys of `shoal backup enable`, and stores them in the recovery file.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use shoal_client::Client;
use shoal_client::recovery_file::{RecoveryFile, fetch_master_secret};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_fs::{Durability, sync_parent, write_atomic};
use shoal_syntax::backup_keys::{MASTER_SECRET, PASSWORD, storage_variables};

// The labels of the master secret that hold a `Retention`
const KEEP_LABEL: &str = "backup-keep";
const REPOSITORY_LABEL: &str = "backup-to";

const FILE_MODE: u32 = 0o600;

/// Reads this swarm's recovery file. Returns `None` if there is none, and new keys may be made.
pub(super) async fn read_earlier(client: &Client, path: &Path, swarm: &str) -> Result<Option<RecoveryFile>, Error> {
    if path.try_exists().map_err(Error::file("read", path))? {
        let file = RecoveryFile::read(path)?;
        if file.swarm != swarm {
            return Err(Error::usage(
                format!("{} exists, and was not written for this swarm", path.display()),
                "keep it, and give --output another name",
            ));
        }
        return Ok(Some(file));
    }
    if fetch_master_secret(client).await?.is_some() {
        return Err(Error::usage(
            format!(
                "this swarm already has a recovery file, but {} does not exist",
                path.display()
            ),
            format!(
                "give that file to --output; if it is lost, give up the existing backups with `shoal backup disable` \
                 and `shoal secret rm {MASTER_SECRET}`, and use another location"
            ),
        ));
    }
    Ok(None)
}

/// Returns the earlier variables or a new password, with the storage's credentials from the environment.
pub(super) fn variables(earlier: Option<&RecoveryFile>, location: &str) -> Result<BTreeMap<String, String>, Error> {
    let mut variables = match earlier {
        Some(file) => file.variables.clone(),
        None => BTreeMap::from([(PASSWORD.to_owned(), new_password()?)]),
    };
    for name in storage_variables(location) {
        let Ok(value) = std::env::var(name) else { continue };
        check_quotable(name, &value)?;
        variables.insert(name.to_owned(), value);
    }
    variables.retain(|_, value| !value.is_empty());
    for name in ["AWS_SESSION_TOKEN", "GOOGLE_ACCESS_TOKEN", "OS_AUTH_TOKEN"] {
        if variables.contains_key(name) {
            note(&format!(
                "WARNING: the backups and the recovery file stop working when {name} expires: use a permanent key"
            ));
        }
    }
    Ok(variables)
}

/// Checks that a shell and Shoal would read the value alike in the recovery file.
pub(super) fn check_quotable(name: &str, value: &str) -> Result<(), Error> {
    if value.contains('\'') || value.contains(char::is_control) {
        return Err(Error::usage(
            format!("{name} has a single quote or a control character"),
            "use a value without one",
        ));
    }
    Ok(())
}

fn new_password() -> Result<String, Error> {
    let source = Path::new("/dev/urandom");
    let mut bytes = [0_u8; 32];
    File::open(source)
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(Error::file("read", source))?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}

/// Writes a new recovery file to the disk. Fails if the path exists.
pub(super) fn create_file(path: &Path, content: &RecoveryFile) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(path)?;
    file.write_all(content.text().as_bytes())?;
    file.sync_all()?;
    sync_parent(&fs::canonicalize(path)?)
}

/// Replaces the recovery file in one step, so that a crash cannot lose its password.
pub(super) fn replace_file(path: &Path, content: &RecoveryFile) -> io::Result<()> {
    let target = fs::canonicalize(path)?;
    let temporary = target.with_file_name(format!(".shoal-recovery-{}", std::process::id()));
    write_atomic(
        &temporary,
        &target,
        content.text().as_bytes(),
        FILE_MODE,
        Durability::Synced,
    )
}

/// The retention from before `backup disable`.
pub(super) struct Retention {
    pub(super) keep: String,
    /// The repository of the swarm's state to which it applied.
    pub(super) repository: String,
}

/// Notes the swarm's retention on the master secret, because the swarm's labels cannot hold it while backups are off.
/// Storing the keys again removes the note.
pub(super) async fn remember_retention(client: &Client, retention: &Retention) -> Result<(), Error> {
    let Some(mut secret) = fetch_master_secret(client).await? else {
        return Ok(());
    };
    let labels = &mut secret.spec.labels;
    labels.insert(KEEP_LABEL.to_owned(), retention.keep.clone());
    labels.insert(REPOSITORY_LABEL.to_owned(), retention.repository.clone());
    // An update without data changes only the labels.
    client
        .post(
            format!("/secrets/{}/update", secret.id),
            "note the retention of the backups",
        )
        .query("version", secret.version.index.to_string())
        .json(&secret.spec)
        .done()
        .await
}

pub(super) async fn remembered_retention(client: &Client) -> Result<Option<Retention>, Error> {
    let Some(secret) = fetch_master_secret(client).await? else {
        return Ok(None);
    };
    let mut labels = secret.spec.labels;
    let repository = labels.remove(REPOSITORY_LABEL).unwrap_or_default();
    Ok(labels.remove(KEEP_LABEL).map(|keep| Retention { keep, repository }))
}
