//! Builds an image from the files that some of the host's Debian packages install in /usr, in layers like those of
//! Docker Hub's `python` image. The same versions of the packages give the same files.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use flate2::write::GzEncoder;
use ring::digest::SHA256;
use serde_json::{Value, json};
use shoal_cluster_tests::{Host, run, run_ok};

/// What each layer installs, with its dependencies. The layer below these has the packages of priority `required`.
const LAYERS: [&[&str]; 4] = [
    &["ca-certificates", "curl", "iproute2"],
    &["git"],
    &["gcc", "libc6-dev", "make"],
    &["python3"],
];

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Pushes the image from `host`, and returns its reference. Its files are written to `directory`.
pub(super) fn push(host: &Host, registry: &str, directory: &Path) -> String {
    let repository = Repository {
        host,
        url: format!("http://{registry}/v2/debian"),
    };
    let layers: Vec<Vec<PathBuf>> = packages_by_layer()
        .iter()
        .map(|packages| paths_in_usr(packages))
        .collect();
    let archive = |number: usize| directory.join(format!("layer{number}"));
    let diff_ids: Vec<String> = std::thread::scope(|scope| {
        let start = |number| {
            let paths: &Vec<PathBuf> = &layers[number];
            scope.spawn(move || write_layer(paths, &archive(number)))
        };
        let threads: Vec<_> = (0..layers.len()).map(start).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("failed to write a layer"))
            .collect()
    });
    let architecture = run_ok("dpkg", &["--print-architecture"]);
    let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
    let config = directory.join("config.json");
    let content = json!({"architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs});
    fs::write(&config, content.to_string()).expect("failed to write the configuration");
    let push_layer = |number| repository.push_blob(&archive(number), "application/vnd.oci.image.layer.v1.tar+gzip");
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": repository.push_blob(&config, "application/vnd.oci.image.config.v1+json"),
        "layers": (0..layers.len()).map(push_layer).collect::<Vec<_>>(),
    });
    let url = format!("{}/manifests/1", repository.url);
    let content_type = format!("Content-Type: {MANIFEST_TYPE}");
    repository.curl(&[
        "--request",
        "PUT",
        "--header",
        &content_type,
        "--data",
        &manifest.to_string(),
        &url,
    ]);
    format!("{registry}/debian:1")
}

/// Returns the packages of each layer, bottom first. None is in two layers.
fn packages_by_layer() -> Vec<Vec<String>> {
    let format = "--showformat=${Package}\t${binary:Package}\t${Priority}\t${Pre-Depends},${Depends}\n";
    let listing = run_ok("dpkg-query", &["--show", format]);
    let mut required = Vec::new();
    let mut unused = HashMap::new();
    for line in listing.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        unused.insert(fields[0], (fields[1], fields[3]));
        if fields[2] == "required" {
            required.push(fields[0]);
        }
    }
    for package in LAYERS.concat() {
        assert!(unused.contains_key(package), "install the package {package}");
    }
    let mut layers = Vec::new();
    for mut pending in std::iter::once(required).chain(LAYERS.map(<[_]>::to_vec)) {
        let mut packages = Vec::new();
        while let Some(package) = pending.pop() {
            let Some((full_name, dependencies)) = unused.remove(package) else {
                continue;
            };
            packages.push(full_name.to_owned());
            // Of `a:any (>= 1) | b`, this takes `a`.
            pending.extend(
                dependencies
                    .split(',')
                    .filter_map(|dependency| dependency.trim().split([' ', ':']).next()),
            );
        }
        layers.push(packages);
    }
    layers
}

/// Returns the sorted paths of the packages' files, links and directories in /usr, with their parent directories.
fn paths_in_usr(packages: &[String]) -> Vec<PathBuf> {
    let listing = run(
        Command::new("dpkg-query").arg("--listfiles").args(packages),
        Duration::from_secs(30),
    );
    // dpkg lists /usr/bin/sh as /bin/sh.
    let resolve = |path: &Path| Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    let mut paths = HashSet::new();
    for path in listing.ok().lines().map(Path::new).filter_map(resolve) {
        if path.starts_with("/usr") && path.symlink_metadata().is_ok() {
            paths.extend(
                path.ancestors()
                    .filter(|path| path.parent().is_some())
                    .map(Path::to_owned),
            );
        }
    }
    let mut paths = Vec::from_iter(paths);
    paths.sort();
    paths
}

/// Writes a tar of the paths at gzip's default level, as Docker does, and returns its diff ID.
fn write_layer(paths: &[PathBuf], archive: &Path) -> String {
    let list = archive.with_extension("paths");
    let names: Vec<String> = paths.iter().map(|path| format!(".{}\n", path.display())).collect();
    fs::write(&list, names.concat()).expect("failed to write the list of files");
    let mut command = Command::new("tar");
    command.args([
        "--create",
        "--directory=/",
        "--numeric-owner",
        "--no-recursion",
        "--verbatim-files-from",
    ]);
    let mut tar = command
        .arg("--files-from")
        .arg(list)
        .stdout(Stdio::piped())
        .spawn()
        .expect("failed to start tar");
    let mut stream = tar.stdout.take().expect("the output is piped");
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).expect("failed to read from tar");
    assert!(tar.wait().is_ok_and(|status| status.success()), "tar failed");
    eprintln!("a layer has {} entries and {} MiB", paths.len(), bytes.len() >> 20);
    let compress = || -> io::Result<File> {
        let mut gzip = GzEncoder::new(File::create(archive)?, flate2::Compression::default());
        gzip.write_all(&bytes)?;
        gzip.finish()
    };
    compress().expect("failed to compress a layer");
    digest(&bytes)
}

fn digest(bytes: &[u8]) -> String {
    let digits: Vec<String> = ring::digest::digest(&SHA256, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("sha256:{}", digits.concat())
}

/// A repository of the registry, and the host that reaches it.
struct Repository<'a> {
    host: &'a Host,
    url: String,
}

impl Repository<'_> {
    /// Uploads a file and returns its descriptor.
    fn push_blob(&self, file: &Path, media_type: &str) -> Value {
        let bytes = fs::read(file).expect("failed to read a blob");
        let digest = digest(&bytes);
        let headers = self.curl(&[
            "--request",
            "POST",
            "--dump-header",
            "-",
            &format!("{}/blobs/uploads/", self.url),
        ]);
        let location = headers
            .lines()
            .find_map(|line| line.strip_prefix("Location: "))
            .expect("the upload has no URL");
        self.curl(&[
            "--upload-file",
            &file.to_string_lossy(),
            &format!("{location}&digest={digest}"),
        ]);
        json!({"mediaType": media_type, "digest": digest, "size": bytes.len()})
    }

    fn curl(&self, arguments: &[&str]) -> String {
        let mut command = self.host.command("curl");
        command
            .args(["--silent", "--show-error", "--fail", "--noproxy", "*"])
            .args(arguments);
        run(&mut command, Duration::from_secs(60)).ok().to_owned()
    }
}
