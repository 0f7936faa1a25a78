//! Installs a package on the hosts whose daemons do not start, before `shoal swarm upgrade` turns to the others.
//!
//! Such a node is already down, so its repair does not need the leader's permission for downtime. A repair must also
//! work without a manager, because the swarm's only manager may be the broken host.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use shoal_client::limits::{CONNECT_TIMEOUT, STABLE_FOR};
use shoal_client::nodes::list_nodes;
use shoal_client::{Client, Endpoint};
use shoal_console::error::{Error, Operation};
use shoal_console::streams::print_line;
use shoal_syntax::maintenance::MaintenancePurpose;
use tokio::time::timeout;

use crate::connection::Connection;
use crate::locate::Locator;
use crate::maintenance::Maintenance;
use crate::package::Packages;
use crate::reboot::check_no_command;
use crate::ssh::Ssh;
use crate::upgrade::check_is_newer;
use crate::upload::Upload;
use crate::waiting::{Progress, wait_until_stable};
use crate::{runner, spare};

/// The hosts that SSH reaches, but whose daemons do not answer.
#[derive(Debug)]
pub struct Repair {
    hosts: Vec<(Connection, Upload)>,
    /// It must outlive the connections.
    _ssh: Ssh,
}

impl Repair {
    /// Connects to a manager that has a leader.
    ///
    /// # Errors
    /// Fails if there is none. systemd accepts connections for a daemon that cannot start, so this has a time limit.
    pub async fn find_manager(endpoint: Endpoint) -> Result<Client, Error> {
        let address = endpoint.address();
        let attempts = endpoint.ssh_destinations().len() + 1;
        let connect = async {
            let client = Client::connect(endpoint).await?;
            list_nodes(&client).await?;
            Ok(client)
        };
        let limit = CONNECT_TIMEOUT * u32::try_from(attempts).unwrap_or(1);
        timeout(limit, connect).await.unwrap_or_else(|_elapsed| {
            Err(Error::Task {
                message: format!("the daemon at {address} does not answer"),
                hint: "`journalctl -u shoald` on its host shows why".to_owned(),
            })
        })
    }

    /// Finds the hosts to repair, and uploads the package to them without installing it. It checks the nodes that the
    /// swarm cannot reach or, without a `client`, the managers that the endpoint names.
    ///
    /// # Errors
    /// Fails if the package does not fit one of them.
    pub async fn gather(
        endpoint: &Endpoint,
        client: Option<&Client>,
        packages: &[PathBuf],
        locator: &Locator,
    ) -> Result<Self, Error> {
        let ssh = Ssh::new(&endpoint.config)?;
        // Each login comes with the release that its node has last reported, which is empty if it is unknown.
        let mut logins: Vec<(Result<Connection, Error>, String)> = Vec::new();
        if let Some(client) = client {
            let nodes = list_nodes(client).await?;
            let absent = nodes.iter().filter(|node| spare::absence(node).is_some());
            logins = join_all(absent.map(async |node| {
                let login = locator.connect_by_name(&ssh, client, node).await;
                (login, node.description.engine.engine_version.clone())
            }))
            .await;
        } else {
            for destination in endpoint.ssh_destinations() {
                logins.push((ssh.connect(&destination).await, String::new()));
            }
        }
        let mut hosts = Vec::new();
        for (login, mut release) in logins {
            // The upgrade itself reports the hosts that cannot be reached.
            let Ok(connection) = login else { continue };
            let daemon_answers = connection.ask_daemon().await.is_ok();
            if daemon_answers || !connection.has_shoal().await? {
                continue;
            }
            if let Some(client) = client {
                // The daemon may be down for a colleague's run.
                Maintenance::inspect(client, MaintenancePurpose::Upgrade, &[]).await?;
            }
            let name = connection.destination.to_string();
            // The command of an abandoned reboot may have stopped the daemon.
            check_no_command(&connection, &name).await?;
            if release.is_empty() {
                release = installed_release(&connection).await?;
            }
            let upload = Upload::send(&Packages::find(packages)?, &connection).await?;
            check_is_newer(&upload.package, &release, &name)?;
            if !upload.is_installed(&connection).await? {
                hosts.push((connection, upload));
            }
        }
        Ok(Self { hosts, _ssh: ssh })
    }

    /// Returns a line for each host to repair.
    #[must_use]
    pub fn plan(&self) -> Vec<String> {
        let describe = |(connection, upload): &(Connection, Upload)| {
            format!(
                "{}: its daemon does not answer, so first start it, or else install {}",
                connection.destination, upload.package.name
            )
        };
        self.hosts.iter().map(describe).collect()
    }

    /// Brings each daemon back within `limit`. This installation has no way back, so a daemon that was merely stopped is
    /// started instead, and left to the upgrade.
    ///
    /// # Errors
    /// Stops at the first host that fails.
    pub async fn apply(self, limit: Duration) -> Result<(), Error> {
        let steps = async {
            for (connection, upload) in self.hosts {
                let destination = &connection.destination;
                let start = connection.run("start the daemon", "systemctl start shoald.service");
                let has_started = matches!(timeout(limit / 2, start).await, Ok(Ok(_)));
                if has_started && await_daemon(&connection, CONNECT_TIMEOUT).await.is_ok() {
                    print_line(&format!("{destination}: started"))?;
                    continue;
                }
                upload.install(&connection).await?;
                await_daemon(&connection, limit).await?;
                print_line(&format!("{destination}: repaired"))?;
            }
            Ok(())
        };
        runner::apply(Operation::Steps, steps).await
    }
}

/// Returns the version of the host's `shoald`, which is empty if that program is too broken to print it.
async fn installed_release(connection: &Connection) -> Result<String, Error> {
    let script = "timeout 10 shoald --version 2>/dev/null || true";
    let output = connection.run("read the installed version", script).await?;
    Ok(output.split_whitespace().nth(1).unwrap_or_default().to_owned())
}

async fn await_daemon(connection: &Connection, limit: Duration) -> Result<(), Error> {
    let goal = format!("the daemon on {} answers", connection.destination);
    let poll = async || connection.ask_daemon().await.map(|_| Progress::Reached);
    wait_until_stable(&goal, limit, STABLE_FOR, poll).await
}
