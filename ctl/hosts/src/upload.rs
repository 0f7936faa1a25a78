//! Sends a release file to a host, where its programs can be tried before it is installed.

use std::io;
use std::time::Duration;

use shoal_client::limits::UPLOAD_CHUNK_BYTES;
use shoal_console::error::Error;
use shoal_fs::chain;
use tokio::fs::File;
use tokio::io::BufReader;

use crate::connection::{Connection, Session};
use crate::package::{Package, Packages};
use crate::script;

const PLATFORM: &str = include_str!("../scripts/platform.sh");
const RECEIVE_PACKAGE: &str = include_str!("../scripts/receive-package.sh");
const HASH_PROGRAMS: &str = include_str!("../scripts/hash-programs.sh");
const INSTALL_PACKAGE: &str = include_str!("../scripts/install-package.sh");

/// An unpacked package on a host. Dropping it, or losing the connection, removes its directory.
#[derive(Debug)]
pub(crate) struct Upload {
    pub(crate) package: Package,
    /// A path with a random name. The programs are in its `bin`.
    pub(crate) directory: String,
    /// Runs [`RECEIVE_PACKAGE`], which removes the directory when the session ends.
    _session: Session,
}

impl Upload {
    /// Unpacks the package that fits the host in a temporary directory there, and checks that its programs run.
    pub(crate) async fn send(packages: &Packages, connection: &Connection) -> Result<Self, Error> {
        match Self::try_send(packages, connection).await {
            Err(error) if packages.is_improvised() => Err(Error::Task {
                message: format!("{} cannot use this machine's programs: {}", connection.destination, chain(&error)),
                hint: "if the host has another architecture, an older glibc, or Shoal from a deb or an rpm, build release \
                       files with deploy/install.sh or deploy/package.sh"
                    .to_owned(),
            }),
            outcome => outcome,
        }
    }

    async fn try_send(packages: &Packages, connection: &Connection) -> Result<Self, Error> {
        let package = choose(packages, connection).await?;
        let action = format!("unpack and run {}", package.name);
        let failed = connection.failure(&action);
        let size = package.size.to_string();
        let inputs = [
            ("SIZE", size.as_str()),
            ("DIGEST", &package.digest),
            ("FORMAT", package.format.extension()),
        ];
        let receive = script::render(RECEIVE_PACKAGE, &inputs);
        let file = File::open(&package.path)
            .await
            .map_err(Error::file("open", &package.path))?;
        let mut file = BufReader::with_capacity(UPLOAD_CHUNK_BYTES, file);
        let mut session = connection.start(&receive).await.map_err(failed)?;
        let sent = tokio::io::copy_buf(&mut file, &mut session.stream)
            .await
            .map_err(failed)?;
        if sent != package.size {
            return Err(failed(io::Error::other("the file has changed")));
        }
        // The script prints its directory once it has verified and unpacked the file.
        let directory = session.read_line().await.map_err(failed)?;
        Ok(Self {
            package: package.clone(),
            directory: directory.trim_end().to_owned(),
            _session: session,
        })
    }

    /// Returns the path of one of the new programs on the host.
    pub(crate) fn program(&self, name: &str) -> String {
        format!("{}/bin/{name}", self.directory)
    }

    /// Returns whether the installed programs and units are these, byte for byte. The running daemon may be older.
    pub(crate) async fn is_installed(&self, connection: &Connection) -> Result<bool, Error> {
        let inputs = [
            ("INSTALL_PREFIX", self.package.format.install_prefix()),
            ("DIRECTORY", &self.directory),
        ];
        let hash = script::render(HASH_PROGRAMS, &inputs);
        let output = connection.run("compare the programs", &hash).await?;
        // The script prints two lines: the digest of the installed programs, and that of the uploaded ones.
        let digests = output.trim_end().split_once('\n');
        Ok(digests.is_some_and(|(installed, new)| installed == new))
    }

    /// Installs the package, which restarts the daemon.
    pub(crate) async fn install(self, connection: &Connection) -> Result<(), Error> {
        self.run_installer(connection, "", "").await.map(drop)
    }

    /// Installs the package over a working release, which is put back unless the new daemon starts within `patience`.
    pub(crate) async fn upgrade(
        self,
        connection: &Connection,
        data_root: &str,
        patience: Duration,
    ) -> Result<Upgraded, Error> {
        let output = self
            .run_installer(connection, data_root, &patience.as_secs().max(1).to_string())
            .await?;
        let (result, log) = output.split_once('\n').unwrap_or((&output, ""));
        let log = log.trim().to_owned();
        Ok(match result {
            "" => Upgraded::Running,
            "restored" => Upgraded::Restored { log },
            _ => Upgraded::Down { log },
        })
    }

    async fn run_installer(self, connection: &Connection, data_root: &str, patience: &str) -> Result<String, Error> {
        let inputs = [
            ("DIRECTORY", self.directory.as_str()),
            ("FORMAT", self.package.format.extension()),
            ("INSTALL_PREFIX", self.package.format.install_prefix()),
            ("DATA_ROOT", data_root),
            ("PATIENCE", patience),
        ];
        let action = format!("install {}", self.package.name);
        connection.run(&action, &script::render(INSTALL_PACKAGE, &inputs)).await
    }
}

/// The state of a host's daemon after an upgrade. `log` is the end of the installer's output.
pub(crate) enum Upgraded {
    Running,
    /// The new daemon did not start, and the earlier one runs again.
    Restored {
        log: String,
    },
    /// The new daemon did not start, and the earlier one cannot take its place.
    Down {
        log: String,
    },
}

/// Returns the file that fits the host's architecture and its kind of installation.
async fn choose<'a>(packages: &'a Packages, connection: &Connection) -> Result<&'a Package, Error> {
    let platform = connection
        .run("find the kind of package", &script::render(PLATFORM, &[]))
        .await?;
    packages.fitting(&platform).map_err(|wanted| Error::Task {
        message: format!("found no package for {}, which needs {wanted}", connection.destination),
        hint: "name that release file, or its directory, with --package; there are files for amd64 and arm64".into(),
    })
}
