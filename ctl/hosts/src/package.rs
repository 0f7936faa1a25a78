//! Finds the release files on this machine, verifies them, and uploads and installs the one that fits a host.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use shoal_client::limits::{CLIENT_FILE_BYTES_MAX, UPLOAD_CHUNK_BYTES};
use shoal_client::ssh::quote;
use shoal_console::error::Error;
use shoal_console::input;

use crate::ssh::{Connection, Session};

/// Prints the architecture, and the formats that the host can install, the best first. An installation keeps its format.
const PLATFORM: &str = r#"
uname -m
if [ ! -e /usr/local/bin/shoald ]; then
    if [ -e /etc/debian_version ]; then echo deb; elif command -v rpm2archive >/dev/null; then echo rpm; fi
fi
[ -e /usr/bin/shoald ] || echo tar.gz
"#;

/// Receives the package, unpacks it into `files`, prints the directory, and removes that when its input ends.
const RECEIVE: &str = r#"
directory=$(mktemp -d /var/tmp/shoal.XXXXXXXXXX)
trap 'rm -rf "$directory"' EXIT
trap exit HUP INT PIPE TERM
install -m 700 /dev/null "$directory/test"
if [ ! -x "$directory/test" ]; then
    # The file system is mounted noexec.
    rm -r "$directory"
    directory=$(mktemp -d /var/lib/shoal.XXXXXXXXXX)
fi
cd "$directory"
head -c "$size" >package
echo "$digest  package" | sha256sum -c >&2
mkdir files
case $format in
deb) dpkg-deb -x package files && ln -s files/usr/bin bin ;;
rpm) rpm2archive - <package | tar -xz -C files && ln -s files/usr/bin bin ;;
*) tar -xzf package -C files --strip-components=1 && ln -s files/bin bin ;;
esac
bin/shoald --version >&2
echo "$directory"
cat
"#;

/// Takes the directory from `RECEIVE` and keeps its output in a file, so that a lost connection does not interrupt it.
/// dpkg exits with 2 while another installation has its lock, as is usual after a cloud host's first boot.
const INSTALL: &str = r#"
mv "$directory" "$directory.install"
trap 'rm -rf "$directory.install"' EXIT
cd "$directory.install"
with_dpkg() {
    for _ in $(seq 60); do
        DEBIAN_FRONTEND=noninteractive dpkg --force-confold -i package && return
        [ $? = 2 ] || return 1
        sleep 2
    done
    return 1
}
case $format in
deb) with_dpkg ;;
rpm) rpm -U --force package ;;
*) sh files/install.sh ;;
esac >log 2>&1 </dev/null || { tail -n 20 log >&2; exit 1; }
"#;

/// A verified release file, `shoal_VERSION_ARCHITECTURE.FORMAT`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Package {
    pub(crate) path: PathBuf,
    pub(crate) name: String,
    pub(crate) version: String,
    architecture: String,
    format: &'static str,
    digest: String,
    size: u64,
}

/// The release files of one version.
#[derive(Debug)]
pub(crate) struct Packages(Vec<Package>);

impl Packages {
    /// Finds and verifies the files of the newest version. Among equal ones, the first place wins. `named` has files and
    /// directories; without any, it looks in the current directory and where the install script keeps them.
    pub(crate) fn find(named: &[PathBuf]) -> Result<Self, Error> {
        let mut places = named.to_vec();
        if places.is_empty() {
            let in_home = || Some(std::env::home_dir()?.join(".local/share"));
            let data = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).or_else(in_home);
            places.push(".".into());
            places.extend(
                data.map(|data| data.join("shoal/packages"))
                    .filter(|kept| kept.is_dir()),
            );
        }
        let mut found = Vec::new();
        for place in places {
            if fs::metadata(&place).map_err(Error::file("open", &place))?.is_dir() {
                let entries = fs::read_dir(&place).map_err(Error::file("list", &place))?;
                found.extend(entries.flatten().filter_map(|entry| Package::named(&entry.path())));
            } else {
                let message = format!("{} is not named like a release file", place.display());
                let hint = "name it shoal_VERSION_ARCH.deb, .rpm or .tar.gz, where ARCH is amd64 or arm64";
                found.push(Package::named(&place).ok_or_else(|| Error::usage(message, hint))?);
            }
        }
        let newest = found
            .iter()
            .map(|package| version_numbers(&package.version))
            .max()
            .unwrap_or_default();
        let is_named = |package: &&Package| named.contains(&package.path);
        if let Some(older) = found
            .iter()
            .filter(is_named)
            .find(|it| version_numbers(&it.version) != newest)
        {
            let message = format!("{} is older than another of the release files", older.path.display());
            return Err(Error::usage(message, "name only the files of one version"));
        }
        found.retain(|package| version_numbers(&package.version) == newest);
        found.iter_mut().try_for_each(Package::verify)?;
        Ok(Self(found))
    }

    /// Returns the file that fits the host's architecture and its kind of installation.
    pub(crate) async fn choose(&self, connection: &Connection) -> Result<&Package, Error> {
        let platform = connection.run("find the kind of package", PLATFORM).await?;
        self.fitting(&platform).map_err(|wanted| Error::Task {
            message: format!("found no package for {}, which needs {wanted}", connection.destination),
            hint: "name that release file, or its directory, with --package; there are files for amd64 and arm64"
                .into(),
        })
    }

    /// Fails with the names of the files that would fit.
    fn fitting(&self, platform: &str) -> Result<&Package, String> {
        let mut formats = platform.lines();
        let architecture = match formats.next().unwrap_or_default() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let mut wanted = Vec::new();
        for format in formats {
            if let Some(package) = self
                .0
                .iter()
                .find(|it| it.architecture == architecture && it.format == format)
            {
                return Ok(package);
            }
            wanted.push(format!("shoal_VERSION_{architecture}.{format}"));
        }
        if wanted.is_empty() {
            return Err("Shoal in only one of /usr/bin and /usr/local/bin".to_owned());
        }
        Err(wanted.join(" or "))
    }
}

/// Returns the numbers in a version, which order versions.
pub(crate) fn version_numbers(version: &str) -> Vec<u64> {
    version
        .split(['.', '-', '+'])
        .map_while(|number| number.parse().ok())
        .collect()
}

impl Package {
    fn named(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let (version, rest) = name.strip_prefix("shoal_")?.split_once('_')?;
        let (architecture, format) = rest.split_once('.')?;
        Some(Self {
            path: path.to_owned(),
            name: name.to_owned(),
            version: version.to_owned(),
            architecture: architecture.to_owned(),
            format: ["deb", "rpm", "tar.gz"].into_iter().find(|known| *known == format)?,
            ..Self::default()
        })
    }

    fn verify(&mut self) -> Result<(), Error> {
        let failed = Error::file("read", &self.path);
        let mut file = File::open(&self.path).map_err(failed)?;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; UPLOAD_CHUNK_BYTES];
        while let count @ 1.. = file.read(&mut buffer).map_err(failed)? {
            hash.update(&buffer[..count]);
            self.size += count as u64;
        }
        self.digest = shoal_syntax::hex::encode(hash.finalize());
        let list = self.path.with_file_name("SHA256SUMS");
        let sums = if list.exists() {
            input::read_text(&list, CLIENT_FILE_BYTES_MAX)?
        } else {
            String::new()
        };
        let mut entries = sums.lines().filter_map(|line| line.split_once(' '));
        let problem = match entries.find(|(_, name)| name.trim_start_matches([' ', '*', '.', '/']) == self.name) {
            Some((digest, _)) if digest == self.digest => return Ok(()),
            Some(_) => "does not match its checksum",
            None => "has no checksum",
        };
        Err(Error::Task {
            message: format!("{} {problem} in {}", self.path.display(), list.display()),
            hint: "copy the file and SHA256SUMS again from the same release".to_owned(),
        })
    }

    /// Unpacks the package in a temporary directory on the host, and checks that its programs run there.
    pub(crate) async fn upload(&self, connection: &Connection) -> Result<Upload, Error> {
        let action = format!("unpack and run {}", self.name);
        let failed = connection.failure(&action);
        let script = format!(
            "size={} digest={} format={}{RECEIVE}",
            self.size, self.digest, self.format
        );
        let file = tokio::fs::File::open(&self.path)
            .await
            .map_err(Error::file("open", &self.path))?;
        let mut file = tokio::io::BufReader::with_capacity(UPLOAD_CHUNK_BYTES, file);
        let mut session = connection.start(&script).await.map_err(failed)?;
        if tokio::io::copy_buf(&mut file, &mut session.0).await.map_err(failed)? != self.size {
            return Err(failed(io::Error::other("the file has changed")));
        }
        let directory = session.read_line().await.map_err(failed)?.trim_end().to_owned();
        Ok(Upload {
            package: self.clone(),
            directory,
            _session: session,
        })
    }
}

/// An unpacked package on a host. Dropping it, or losing the connection, removes its directory.
#[derive(Debug)]
pub(crate) struct Upload {
    pub(crate) package: Package,
    /// Has a random name, and the programs in `bin`.
    pub(crate) directory: String,
    _session: Session,
}

impl Upload {
    /// Returns the path of one of the new programs, quoted for a script.
    pub(crate) fn program(&self, name: &str) -> String {
        quote(&format!("{}/bin/{name}", self.directory))
    }

    /// Returns whether the installed programs are these, byte for byte. The running daemon may still be an older one.
    pub(crate) async fn is_installed(&self, connection: &Connection) -> Result<bool, Error> {
        let prefix = if self.package.format == "tar.gz" {
            "/usr/local"
        } else {
            "/usr"
        };
        let script = format!(
            "for prefix in {prefix} {}; do cat \"$prefix\"/bin/shoal \"$prefix\"/bin/shoald \"$prefix\"/bin/shoal-runtime | sha256sum; done",
            quote(&self.directory)
        );
        let script = format!("[ -e {prefix}/bin/shoald ] || exit 0\n{script}");
        let sums = connection.run("compare the programs", &script).await?;
        Ok(sums
            .trim_end()
            .split_once('\n')
            .is_some_and(|(installed, new)| installed == new))
    }

    /// Installs the package, which restarts the daemon.
    pub(crate) async fn install(self, connection: &Connection) -> Result<(), Error> {
        let script = format!(
            "directory={} format={}{INSTALL}",
            quote(&self.directory),
            self.package.format
        );
        connection
            .run(&format!("install {}", self.package.name), &script)
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes files whose content is their name, with their checksums.
    fn release(names: &[&str]) -> (tempfile::TempDir, Vec<PathBuf>) {
        let directory = tempfile::tempdir().unwrap();
        let mut sums = String::new();
        for name in names {
            fs::write(directory.path().join(name), name).unwrap();
            sums += &format!("{}  {name}\n", shoal_syntax::hex::encode(Sha256::digest(name)));
        }
        fs::write(directory.path().join("SHA256SUMS"), sums).unwrap();
        let places = vec![directory.path().to_owned()];
        (directory, places)
    }

    #[test]
    fn a_host_gets_the_newest_version_in_its_best_format() {
        let names = [
            "shoal_0.9.0_amd64.rpm",
            "shoal_0.10.0_amd64.deb",
            "shoal_0.10.0_amd64.tar.gz",
            "install.sh",
        ];
        let (_directory, places) = release(&names);
        let packages = Packages::find(&places).unwrap();
        let name = |platform| packages.fitting(platform).map(|package| package.name.as_str());
        assert_eq!(name("x86_64\ndeb\ntar.gz\n"), Ok(names[1]));
        assert_eq!(name("x86_64\nrpm\ntar.gz\n"), Ok(names[2]));
        assert_eq!(name("x86_64\nrpm\n"), Err("shoal_VERSION_amd64.rpm".to_owned()));
        assert_eq!(
            name("aarch64\ndeb\ntar.gz\n").unwrap_err(),
            "shoal_VERSION_arm64.deb or shoal_VERSION_arm64.tar.gz"
        );
    }

    #[test]
    fn a_named_file_is_not_passed_over_for_a_newer_one() {
        let names = ["shoal_1.0.0_amd64.deb", "shoal_1.1.0_arm64.deb"];
        let (directory, _) = release(&names);
        let places = names.map(|name| directory.path().join(name)).to_vec();
        assert!(
            Packages::find(&places)
                .unwrap_err()
                .to_string()
                .contains("shoal_1.0.0_amd64.deb is older")
        );
    }

    #[test]
    fn a_file_that_is_damaged_or_unlisted_is_refused() {
        let (directory, places) = release(&["shoal_1.0.0_amd64.deb"]);
        fs::write(directory.path().join("shoal_1.0.0_amd64.deb"), "damaged").unwrap();
        assert!(
            Packages::find(&places)
                .unwrap_err()
                .to_string()
                .contains("does not match its checksum")
        );
        fs::remove_file(directory.path().join("SHA256SUMS")).unwrap();
        assert!(
            Packages::find(&places)
                .unwrap_err()
                .to_string()
                .contains("has no checksum")
        );
    }
}
