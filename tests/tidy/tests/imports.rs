//! Enforces which crates may depend on which, as listed in [`ALLOWED_DEPENDENCIES`].

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Each crate's directory and the workspace crates that it may depend on.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("support/backoff", &[]),
    ("support/boxed-async", &[]),
    ("support/fs", &[]),
    ("support/spawn", &[]),
    ("support/tls", &[]),
    ("proto/template", &[]),
    ("proto/syntax", &[]),
    ("proto", &["shoal-template", "shoal-syntax"]),
    ("manager/core", &["shoal-proto", "shoal-syntax"]),
    (
        "manager",
        &["shoal-proto", "shoal-manager-core", "shoal-plugin", "shoal-syntax"],
    ),
    ("worker/core", &["shoal-proto", "shoal-syntax"]),
    (
        "worker/build",
        &[
            "shoal-engine",
            "shoal-image",
            "shoal-network",
            "shoal-proto",
            "shoal-runtime",
            "shoal-syntax",
        ],
    ),
    (
        "worker/engine",
        &[
            "shoal-proto",
            "shoal-runtime",
            "shoal-image",
            "shoal-network",
            "shoal-volume",
            "shoal-plugin",
            "shoal-syntax",
        ],
    ),
    ("worker/history", &["shoal-proto"]),
    ("worker/image", &["shoal-syntax"]),
    ("worker/network", &["shoal-proto", "shoal-syntax"]),
    ("worker/peer", &["shoal-proto"]),
    ("worker/plugin", &["shoal-syntax"]),
    ("worker/proxy", &["shoal-proto"]),
    ("worker/transfer", &["shoal-proto"]),
    ("worker/volume", &["shoal-proto", "shoal-plugin", "shoal-syntax"]),
    (
        "worker",
        &[
            "shoal-proto",
            "shoal-worker-core",
            "shoal-runtime",
            "shoal-engine",
            "shoal-history",
            "shoal-image",
            "shoal-network",
            "shoal-peer",
            "shoal-plugin",
            "shoal-proxy",
            "shoal-transfer",
            "shoal-volume",
            "shoal-syntax",
        ],
    ),
    ("runtime", &["shoal-syntax"]),
    ("node/api", &["shoal-syntax"]),
    (
        "node",
        &[
            "shoal-api",
            "shoal-build",
            "shoal-manager",
            "shoal-worker",
            "shoal-engine",
            "shoal-history",
            "shoal-image",
            "shoal-network",
            "shoal-peer",
            "shoal-plugin",
            "shoal-volume",
            "shoal-proto",
            "shoal-runtime",
            "shoal-sim",
            "shoal-syntax",
            "shoal-proxy",
        ],
    ),
    ("ctl/values", &["shoal-api", "shoal-syntax"]),
    ("ctl/compose", &["shoal-api", "shoal-syntax", "shoal-values"]),
    (
        "ctl/plan",
        &["shoal-api", "shoal-compose", "shoal-syntax", "shoal-values"],
    ),
    (
        "ctl",
        &[
            "shoal-migrate",
            "shoal-hosts",
            "shoal-traefik",
            "shoal-ui",
            "shoal-client",
            "shoal-console",
            "shoal-plan",
            "shoal-compose",
            "shoal-values",
            "shoal-api",
            "shoal-template",
            "shoal-syntax",
        ],
    ),
    ("ctl/console", &["shoal-api", "shoal-syntax", "shoal-values"]),
    ("ctl/client", &["shoal-api", "shoal-console", "shoal-syntax"]),
    (
        "ctl/ui",
        &[
            "shoal-api",
            "shoal-client",
            "shoal-compose",
            "shoal-console",
            "shoal-syntax",
        ],
    ),
    (
        "ctl/traefik",
        &["shoal-api", "shoal-compose", "shoal-syntax", "shoal-values"],
    ),
    (
        "ctl/hosts",
        &[
            "shoal-api",
            "shoal-client",
            "shoal-console",
            "shoal-syntax",
            "shoal-values",
        ],
    ),
    (
        "ctl/migrate",
        &[
            "shoal-api",
            "shoal-client",
            "shoal-console",
            "shoal-hosts",
            "shoal-syntax",
        ],
    ),
    ("sim", &["shoal-manager-core", "shoal-worker-core", "shoal-proto"]),
    ("tests/cluster", &[]),
    ("tests/bench", &["shoal-cluster-tests", "shoal-history"]),
    ("tests/conformance", &["shoal-cluster-tests"]),
    ("tests/formats", &["shoal-proto"]),
    (
        "tests/fuzz",
        &[
            "shoal-image",
            "shoal-manager",
            "shoal-network",
            "shoal-proto",
            "shoal-runtime",
            "shoal-template",
        ],
    ),
    ("tests/tidy", &[]),
];

/// Crates that may not use the shared crates for files and tasks, because they do no I/O. Every other crate may.
const WITHOUT_IO: &[&str] = &["proto", "proto/template", "proto/syntax"];

/// The sans-I/O cores, which may not use those crates either.
const CORES: &[&str] = &[
    "manager/core",
    "worker/core",
    "ctl/values",
    "ctl/compose",
    "ctl/plan",
    "ctl/traefik",
];

/// Crates that the sans-I/O cores may not depend on, mostly because they have side effects.
const BANNED_IN_CORES: &[&str] = &[
    "tokio", "tonic", "hyper", "nix", "rustix", "libc", "rand", "time", "anyhow",
];

fn manifest(directory: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    fs::read_to_string(root.join(directory).join("Cargo.toml")).unwrap()
}

/// Returns the names in `[dependencies]` and `[build-dependencies]`. Dev-dependencies are unrestricted.
fn dependencies(manifest: &str) -> BTreeSet<String> {
    let mut inside = false;
    let mut names = BTreeSet::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            inside = line == "[dependencies]" || line == "[build-dependencies]";
        } else if inside && let Some((name, _)) = line.split_once(['.', ' ', '=']) {
            names.insert(name.trim().to_owned());
        }
    }
    names
}

#[test]
fn crates_depend_only_on_allowed_crates() {
    for (directory, allowed) in ALLOWED_DEPENDENCIES {
        let is_allowed = |name: &str| match name {
            "shoal-backoff" => true,
            "shoal-boxed-async" | "shoal-fs" | "shoal-spawn" | "shoal-tls" => {
                !WITHOUT_IO.contains(directory) && !CORES.contains(directory)
            }
            _ => allowed.contains(&name),
        };
        let ours = |name: &String| name.starts_with("shoal") && !is_allowed(name);
        let wrong: Vec<String> = dependencies(&manifest(directory)).into_iter().filter(ours).collect();
        assert!(wrong.is_empty(), "{directory} may not depend on {wrong:?}");
    }
}

#[test]
fn table_lists_every_workspace_member() {
    let members: BTreeSet<String> = manifest(".")
        .split_once("members = [")
        .and_then(|(_, rest)| rest.split_once(']'))
        .map(|(list, _)| {
            list.split(',')
                .map(|name| name.trim().trim_matches('"').to_owned())
                .collect()
        })
        .unwrap();
    for member in members.iter().filter(|member| !member.is_empty()) {
        assert!(
            ALLOWED_DEPENDENCIES.iter().any(|(directory, _)| directory == member),
            "{member} is not in the table"
        );
    }
}

#[test]
fn cores_have_no_io_dependencies() {
    for core in CORES {
        let wrong: Vec<String> = dependencies(&manifest(core))
            .into_iter()
            .filter(|name| BANNED_IN_CORES.contains(&name.as_str()))
            .collect();
        assert!(wrong.is_empty(), "{core} may not depend on {wrong:?}");
    }
}

#[test]
fn no_crate_uses_both_nix_and_rustix() {
    // The cluster tests use nix, and take from rustix only the pidfds that nix lacks.
    for (directory, _) in ALLOWED_DEPENDENCIES
        .iter()
        .filter(|(directory, _)| *directory != "tests/cluster")
    {
        let names = dependencies(&manifest(directory));
        assert!(
            !names.contains("nix") || !names.contains("rustix"),
            "{directory} uses both nix and rustix"
        );
    }
}

#[test]
fn no_crate_uses_anyhow() {
    for (directory, _) in ALLOWED_DEPENDENCIES {
        assert!(
            !dependencies(&manifest(directory)).contains("anyhow"),
            "{directory} uses anyhow"
        );
    }
}

/// The engine imports `shoal-proto` for value types, so the import table alone cannot keep orchestration out of it.
#[test]
fn the_engine_names_no_task_or_service_types() {
    let sources = shoal_tidy::workspace_sources();
    let engine: Vec<_> = sources
        .iter()
        .filter(|source| source.path.starts_with("worker/engine"))
        .collect();
    assert!(!engine.is_empty());
    for source in engine {
        // String literals are skipped, because the disk format has such names.
        let code = source.text.lines().flat_map(|line| line.split('"').step_by(2));
        for word in code.flat_map(|code| code.split(|letter: char| !letter.is_alphanumeric())) {
            let is_banned = ["Task", "Service", "Swarm", "Assignment"]
                .iter()
                .any(|name| word.contains(name));
            assert!(!is_banned, "{} names {word}", source.path.display());
        }
    }
}
