//! A real registry (Debian's docker-registry) on the test network, and the images that tests run.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use crate::run::{run, wait_for};
use crate::{Lan, in_netns};

/// A registry in a namespace of its own.
#[derive(Debug)]
pub struct Registry {
    lan: Rc<Lan>,
    number: usize,
    address: String,
    directory: PathBuf,
    child: Child,
}

impl Registry {
    /// Starts the registry on port 5000 of host `number`, with its files under `directory`, and compiles the programs
    /// for the test images.
    ///
    /// # Panics
    /// Panics if docker-registry, cc or curl is missing, or if the registry does not respond.
    #[must_use]
    pub fn start(lan: &Rc<Lan>, number: usize, directory: &Path) -> Self {
        let address = format!("{}:5000", lan.address(number));
        let config = directory.join("registry.yml");
        let text = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: \"{address}\"}}\n",
            directory.join("registry").display()
        );
        std::fs::write(&config, text).expect("failed to write the registry configuration");
        let child = serve(&mut lan.command(number, "docker-registry"), directory);
        compile(&demo().join("web.c"), &directory.join("web"));
        for name in ["idle", "payload", "checksums", "flaky"] {
            let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{name}.c"));
            compile(&source, &directory.join(name));
        }
        let registry = Self {
            lan: Rc::clone(lan),
            number,
            address,
            directory: directory.to_owned(),
            child,
        };
        registry.wait_ready();
        registry
    }

    /// Restarts the registry so that it requires the user name `user` and the password `right`.
    ///
    /// # Panics
    /// Panics if it does not respond after the restart.
    pub fn require_auth(&mut self) {
        let users = self.directory.join("htpasswd");
        let written = std::fs::write(
            &users,
            "user:$2b$04$vjXQ6u9LIg959D5WMP4E0OJR2TCKPi8UtJLAULiLFwgZ2YtemxNHu\n",
        );
        written
            .and_then(|()| self.child.kill())
            .and_then(|()| self.child.wait())
            .expect("failed to write htpasswd or stop the registry");
        let mut command = self.command("docker-registry");
        command
            .env("REGISTRY_AUTH_HTPASSWD_REALM", "tests")
            .env("REGISTRY_AUTH_HTPASSWD_PATH", users);
        self.child = serve(&mut command, &self.directory);
        self.wait_ready();
    }

    /// Returns the digest of each blob that was downloaded from a repository, once per download.
    ///
    /// # Panics
    /// Panics if the registry's log cannot be read.
    #[must_use]
    pub fn blob_downloads(&self, repository: &str) -> Vec<String> {
        let log = std::fs::read_to_string(self.directory.join("registry.log")).expect("failed to read the log");
        let request = format!("\"GET /v2/{repository}/blobs/");
        log.lines()
            .filter_map(|line| Some(line.split_once(&request)?.1.split_once(' ')?.0.to_owned()))
            .collect()
    }

    fn wait_ready(&self) {
        wait_for("the registry responds", Duration::from_secs(20), || {
            let address = self.address.as_str();
            let connect = || TcpStream::connect(address).map(drop).map_err(|error| error.to_string());
            in_netns(&self.lan.namespace(self.number), connect)
        });
    }

    /// Pushes `NAME:TAG` with a web server that responds with `HOSTNAME SLOT TAG`. Returns the image reference.
    pub fn push_web(&self, name: &str, tag: &str) -> String {
        self.push("web", name, tag)
    }

    /// Pushes `NAME:TAG` with a web server that responds with `TAG`, and takes the environment variables `DELAY_MS` and
    /// `ERROR_PERCENT`. Returns the image reference.
    pub fn push_flaky(&self, name: &str, tag: &str) -> String {
        self.push("flaky", name, tag)
    }

    /// Pushes `NAME:TAG` with a program that idles until it is stopped. Returns the image reference.
    pub fn push_idle(&self, name: &str, tag: &str) -> String {
        self.push("idle", name, tag)
    }

    /// Pushes `NAME:TAG` with a program that either echoes payloads, or sends them and counts the replies. Returns the
    /// image reference.
    pub fn push_payload(&self, name: &str, tag: &str) -> String {
        self.push("payload", name, tag)
    }

    /// Pushes `NAME:TAG` with Debian's static busybox and all its applets in /bin. Returns the image reference.
    ///
    /// # Panics
    /// Panics if busybox-static is not installed or the push fails.
    pub fn push_shell(&self, name: &str, tag: &str) -> String {
        self.push("/bin/busybox", name, tag)
    }

    /// Builds and pushes an image. `program` is absolute or relative to the registry's directory.
    fn push(&self, program: &str, name: &str, tag: &str) -> String {
        let script = demo().join("image.sh");
        let program = self.directory.join(program).to_string_lossy().into_owned();
        let arguments = [program, self.address.clone(), name.into(), tag.into()];
        run(
            self.command("bash").arg(script).args(&arguments),
            Duration::from_secs(30),
        )
        .ok();
        format!("{}/{name}:{tag}", self.address)
    }

    fn command(&self, program: &str) -> Command {
        self.lan.command(self.number, program)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("failed to stop the registry: {error}");
        }
    }
}

fn serve(command: &mut Command, directory: &Path) -> Child {
    let log = std::fs::File::create(directory.join("registry.log")).expect("failed to create the log");
    command
        .arg("serve")
        .arg(directory.join("registry.yml"))
        .stdin(Stdio::null());
    command
        .stdout(log.try_clone().expect("failed to duplicate the log descriptor"))
        .stderr(log);
    command.spawn().expect("failed to start docker-registry")
}

/// Returns the demo's directory. The tests reuse its web server and image script.
fn demo() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/demo")
}

/// Puts the static program for `source` at `program`. It is compiled once for all tests, into the target directory.
fn compile(source: &Path, program: &Path) {
    let mut hasher = DefaultHasher::new();
    std::fs::read(source)
        .expect("failed to read the source")
        .hash(&mut hasher);
    let compiled = std::env::current_exe().expect("failed to get the test's path");
    let compiled = compiled.with_file_name(format!("test-program-{:016x}", hasher.finish()));
    if !compiled.exists() {
        // Other tests may compile it at the same time, and must not find half a file.
        let partial = tempfile::NamedTempFile::new_in(compiled.with_file_name("")).expect("failed to create a file");
        let partial = partial.into_temp_path();
        run(
            Command::new("cc")
                .args(["-static", "-O2", "-o"])
                .arg(&partial)
                .arg(source),
            Duration::from_secs(30),
        )
        .ok();
        partial.persist(&compiled).expect("failed to store the program");
    }
    // Not `fs::copy`: a process that another thread forks would inherit the open file, and executing it would fail.
    run(Command::new("cp").arg(compiled).arg(program), Duration::from_secs(30)).ok();
}
