//! `shoal swarm upgrade`: backs the swarm up, and installs a release on one host at a time.
//!
//! A host is current if its installed programs are those of the package, byte for byte, and its daemon runs them.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use futures_util::StreamExt;
use shoal_client::Client;
use shoal_client::swarm_backup::save_backup;
use shoal_console::error::Error;
use shoal_fs::chain;
use time::OffsetDateTime;

use crate::limits::CONCURRENT_LOGINS_MAX;
use crate::package::{Packages, Upload, version_numbers};
use crate::rolling::{Rollout, RolloutHost, RolloutOptions, RolloutPlan};
use crate::spare::{Restart, Snapshot};

/// Sets `daemon` to the running daemon's directory in /proc. The proxy is the same program, in a container.
const FIND_DAEMON: &str = r#"
daemon=
for name in $(grep -lx shoald /proc/[0-9]*/comm 2>/dev/null); do
    if [ -z "$daemon" ] && [ "${name%comm}ns/mnt" -ef /proc/1/ns/mnt ]; then daemon=${name%/comm}; fi
done
if [ -z "$daemon" ] || ! systemctl --quiet is-active shoald.service; then
    echo "shoald does not run as the systemd unit shoald.service, so this host must be upgraded by hand" >&2
    exit 1
fi
"#;

/// The upgrade of all hosts.
#[derive(Debug)]
pub struct Upgrade {
    client: Client,
    rollout: Rollout,
    /// For each host, unless it is current.
    uploads: Vec<Option<Upload>>,
    /// Where the swarm's backup goes.
    backup: PathBuf,
}

impl Upgrade {
    /// Uploads a package to each host, and checks the host's settings with it. `packages` are release files, or directories
    /// of them. It installs nothing.
    ///
    /// # Errors
    /// Fails if a release file is damaged, or the swarm cannot be read.
    pub async fn gather(client: &Client, packages: &[PathBuf], options: RolloutOptions) -> Result<Self, Error> {
        let packages = Packages::find(packages)?;
        let mut rollout = Rollout::open(options, client, &[], Restart::Daemon).await?;
        let preparations = rollout.hosts.iter().map(|host| prepare(host, &packages));
        let outcomes: Vec<_> = futures_util::stream::iter(preparations)
            .buffered(CONCURRENT_LOGINS_MAX)
            .collect()
            .await;
        let mut uploads = Vec::new();
        for (host, outcome) in rollout.hosts.iter_mut().zip(outcomes) {
            let upload = outcome.unwrap_or_else(|problem| {
                rollout.problems.push(problem);
                None
            });
            let version = &host.node.description.engine.engine_version;
            host.work = upload
                .as_ref()
                .map(|upload| format!("install {} over {version}", upload.package.name));
            uploads.push(upload);
        }
        let name = format!("swarm-{}.backup", OffsetDateTime::now_utc().unix_timestamp());
        let backup = client.endpoint().config.backups().join(name);
        Ok(Self {
            client: client.clone(),
            rollout,
            uploads,
            backup,
        })
    }

    /// Returns whether every host is known to run this release.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.rollout.problems.is_empty() && self.uploads.iter().all(Option::is_none)
    }

    /// Checks that the swarm can spare each daemon.
    ///
    /// # Errors
    /// Fails with all that stands in the way.
    pub async fn plan(&mut self) -> Result<RolloutPlan, Error> {
        let is_locked = !self.rollout.unlock_key.is_empty();
        let encryption = if is_locked {
            "with the unlock key as its passphrase"
        } else {
            "not encrypted"
        };
        let preamble = format!(
            "first, back the swarm up to the private file {} ({encryption})",
            self.backup.display()
        );
        self.rollout.plan(Some(&preamble)).await
    }

    /// Backs the swarm up, and upgrades the hosts in turn.
    ///
    /// # Errors
    /// Stops at the first host that fails, or that the swarm can no longer spare.
    pub async fn apply(self) -> Result<(), Error> {
        let Self {
            client,
            mut rollout,
            mut uploads,
            backup,
        } = self;
        let directory = client.endpoint().config.backups();
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)
            .map_err(Error::file("create", &directory))?;
        save_backup(&client, backup, rollout.unlock_key.clone()).await?;
        let act = async |rollout: &mut Rollout, index: usize, before: &Snapshot| match uploads[index].take() {
            Some(upload) => install(rollout, index, upload, before).await,
            None => Ok(()),
        };
        rollout.run(act).await
    }
}

/// Uploads the host's package, and checks the host's settings with it. Returns `None` if the host is current.
async fn prepare(host: &RolloutHost, packages: &Packages) -> Result<Option<Upload>, Error> {
    let connection = &host.connection;
    let package = packages.choose(connection).await?;
    let upload = package.upload(connection).await?;
    if runs_installed_program(host).await? && upload.is_installed(connection).await? {
        return Ok(None);
    }
    let installed = &host.node.description.engine.engine_version;
    if may_downgrade(installed, &package.version, env!("CARGO_PKG_VERSION")) {
        return Err(Error::Task {
            message: format!(
                "{} is not known to be newer than release {installed} on {}",
                package.name,
                host.name()
            ),
            hint: "name a newer release with --package; a downgrade takes a restore of a backup".to_owned(),
        });
    }
    // The unit may give the daemon flags.
    let program = upload.program("shoald");
    let script =
        format!(r#"{FIND_DAEMON}cd "$daemon/cwd"; tail -z -n +2 "$daemon/cmdline" | xargs -0 {program} --validate"#);
    connection
        .run("validate the settings with the new shoald", &script)
        .await
        .map_err(|error| Error::Task {
            message: chain(&error),
            hint: "correct /etc/shoal/daemon.json or the flags of shoald.service on that host".to_owned(),
        })?;
    Ok(Some(upload))
}

/// Earlier releases have shared version numbers, so a different build with the same number must be of this client's time.
fn may_downgrade(installed: &str, offered: &str, client: &str) -> bool {
    let [installed, offered, client] = [installed, offered, client].map(version_numbers);
    offered < installed || (offered == installed && offered < client)
}

async fn install(rollout: &Rollout, index: usize, upload: Upload, before: &Snapshot) -> Result<(), Error> {
    let host = &rollout.hosts[index];
    let installation = tokio::time::timeout(rollout.timeout, upload.install(&host.connection)).await;
    installation.map_err(|elapsed| host.connection.failure("install the package")(elapsed.into()))??;
    rollout.await_node(index, before).await?;
    if runs_installed_program(host).await? {
        return Ok(());
    }
    Err(Error::Task {
        message: format!(
            "the package is installed on {}, but an earlier shoald is running",
            host.name()
        ),
        hint: "check the program in `systemctl cat shoald.service` on that host, and restart the unit".to_owned(),
    })
}

/// An installation replaces the file, so a daemon that has not restarted since has another inode.
async fn runs_installed_program(host: &RolloutHost) -> Result<bool, Error> {
    let compare =
        r#"for file in /usr/bin/shoald /usr/local/bin/shoald; do [ ! "$daemon/exe" -ef $file ] || echo yes; done"#;
    Ok(!host
        .connection
        .run("find the daemon", &format!("{FIND_DAEMON}{compare}"))
        .await?
        .is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_release_is_refused_and_so_is_an_old_one_with_the_same_number() {
        assert!(may_downgrade("0.10.0", "0.9.0", "0.9.0"));
        assert!(may_downgrade("0.2.0", "0.2.0", "0.3.0"));
        assert!(!may_downgrade("0.3.0", "0.3.0", "0.3.0"));
        assert!(!may_downgrade("0.9.0", "0.10.0", "0.11.0"));
    }
}
