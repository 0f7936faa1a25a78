//! Builds generated `COPY` and `ADD` instructions with Shoal and with dockerd's BuildKit, and compares the images' files.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shoal_cluster_tests::{Engine, Host, Lan, run, run_ok};

/// Few names, so that sources meet existing files of every type.
const NAMES: [&str; 3] = ["a", "b", "c.txt"];

/// A line for each file of the image, or the output of a build that failed.
type Outcome = Result<BTreeSet<String>, String>;

#[test]
fn copy_and_add_give_the_files_of_buildkit() {
    let lan = Rc::new(Lan::new(2));
    let directory = tempfile::tempdir().unwrap();
    let hosts = [(Engine::Docker, 1), (Engine::Shoal, 2)]
        .map(|(engine, number)| Host::start_engine(engine, &lan, number, directory.path(), &[]));
    let seeds = std::env::var("SHOAL_COPY_SEEDS").unwrap_or_else(|_| "0..40".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let mut failures = Vec::new();
    let mut images = 0;
    let seeds = first.parse::<u32>().unwrap()..end.parse().unwrap();
    for seed in seeds.clone() {
        let context = directory.path().join(format!("context{seed}"));
        let dockerfile = generate(&mut ChaCha8Rng::seed_from_u64(seed.into()), &context).unwrap();
        let difference = match hosts.each_ref().map(|host| build(host, &context)) {
            [Ok(docker), Ok(shoal)] if docker == shoal => {
                images += 1;
                continue;
            }
            [Err(_), Err(_)] => continue,
            [Ok(docker), Ok(shoal)] => {
                format!(
                    "only dockerd: {:?}\nonly Shoal: {:?}",
                    &docker - &shoal,
                    &shoal - &docker
                )
            }
            [Err(error), Ok(_)] => format!("only dockerd failed: {error}"),
            [Ok(_), Err(error)] => format!("only Shoal failed: {error}"),
        };
        let mut find = std::process::Command::new("find");
        find.arg(&context).args(["-mindepth", "2", "-printf", "%P:%y%m%l "]);
        failures.push(format!(
            "seed {seed}: {}\n{dockerfile}{difference}",
            run(&mut find, TIMEOUT).ok()
        ));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(images * 3 >= seeds.len(), "only {images} builds succeeded");
}

/// Writes a context, and returns its Dockerfile.
fn generate(random: &mut ChaCha8Rng, context: &Path) -> io::Result<String> {
    for name in ["old", "new"] {
        tree(random, &context.join(name), 2)?;
    }
    run_ok(
        "tar",
        &[
            "-C",
            &context.join("new").to_string_lossy(),
            "-czf",
            &context.join("new.tgz").to_string_lossy(),
            "--sort=name",
            "a",
            "b",
        ],
    );
    let instruction = pick(random, &["COPY", "COPY", "ADD", "COPY --from=files"]);
    let source = pick(
        random,
        &[
            "new",
            "new/",
            "new/.",
            "new/a",
            "new/b",
            "new/c.txt",
            "new/a/b",
            "new/*",
            "new/*.txt",
            "new/[ab]",
            "new/*/a",
            "missing/*",
            "new.tgz",
            "new/a new/b",
        ],
    );
    let mut target = pick(
        random,
        &[
            "/t", "/t/a", "/t/b/", "/t/c.txt", "/t/a/b", "/t/x", "/t/x/", "/t/x/y/z", ".", "b", "../t/x/",
        ],
    )
    .to_owned();
    // BuildKit would keep the last of several files, and Shoal refuses that.
    if source.contains(['*', '[', ' ']) && !target.ends_with('/') {
        target.push('/');
    }
    // BuildKit has changed how flags apply to an archive since this release.
    let flags = if source == "new.tgz" {
        ""
    } else {
        pick(
            random,
            &[
                "",
                "",
                "--chown=5:6",
                "--chown=7",
                "--chmod=750",
                "--chown=root:8 --chmod=711",
            ],
        )
    };
    // Only later releases apply the mode to a destination that they create, as Shoal does.
    if flags.contains("--chmod") {
        target = "./".to_owned();
    }
    let dockerfile = format!(
        "FROM scratch AS files\nCOPY --chown=3:4 . /\nFROM scratch\nCOPY --chown=1:2 old /t\nWORKDIR /t\n{instruction} {flags} {source} {target}\n"
    );
    fs::write(context.join("Dockerfile"), &dockerfile)?;
    Ok(dockerfile)
}

fn tree(random: &mut ChaCha8Rng, directory: &Path, depth: u32) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(pick(random, &[0o755, 0o700, 0o777])))?;
    if depth == 0 {
        return Ok(());
    }
    for name in NAMES {
        let path = directory.join(name);
        // Most files of one name have the same type, or nearly every build would fail.
        let usual = if name == "a" { 0 } else { 1 };
        match if random.random_bool(0.6) {
            usual
        } else {
            random.random_range(0..3)
        } {
            0 => tree(random, &path, depth - 1)?,
            1 => {
                fs::write(&path, random.random::<u32>().to_string())?;
                fs::set_permissions(&path, Permissions::from_mode(pick(random, &[0o644, 0o600, 0o755])))?;
            }
            _ => symlink(pick(random, &["c.txt", "missing", "/t/c.txt"]), &path)?,
        }
        lchown(&path, Some(pick(random, &[0, 9])), None)?;
    }
    Ok(())
}

fn pick<T: Copy>(random: &mut ChaCha8Rng, choices: &[T]) -> T {
    *choices.choose(random).expect("there are no choices")
}

fn build(host: &Host, context: &Path) -> Outcome {
    let archive = context.with_extension("tar");
    let mut command = host.command("sh");
    command
        .env("DOCKER_HOST", format!("unix://{}", host.socket().display()))
        .env("DOCKER_BUILDKIT", "1")
        .env("DOCKER_CONFIG", context.with_extension("client"));
    // Debian's client needs no buildx.
    let script =
        r#"PATH=/usr/bin; image=$(docker build -q "$0"); docker export -o "$1" "$(docker create "$image" true)""#;
    let output = run(command.args(["-ec", script]).arg(context).arg(&archive), TIMEOUT);
    if output.code != 0 {
        return Err(output.err.lines().last().unwrap_or_default().to_owned());
    }
    Ok(list(&archive).expect("the export is unreadable"))
}

fn list(archive: &Path) -> io::Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for entry in tar::Archive::new(fs::File::open(archive)?).entries()? {
        let entry = entry?;
        let header = entry.header().clone();
        let path = entry.path()?.into_owned();
        // An engine adds these to every container.
        if [".dockerenv", "dev", "etc", "proc", "sys"]
            .iter()
            .any(|own| path.starts_with(own))
        {
            continue;
        }
        let content = match entry.link_name()?.map(|target| target.display().to_string()) {
            Some(target) => target,
            None => io::read_to_string(entry)?,
        };
        lines.insert(format!(
            "{} {:?} {:o} {}:{} {content}",
            path.display(),
            header.entry_type(),
            header.mode()? & 0o7777,
            header.uid()?,
            header.gid()?
        ));
    }
    Ok(lines)
}

const TIMEOUT: Duration = Duration::from_secs(60);
