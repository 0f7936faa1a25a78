//! Parses what a client asks for into a [`BuildRequest`] and its sources and outputs. An option is applied, or refused
//! by name. Cache hints that Shoal cannot use produce a warning, because they do not change the result.
//!
//! The terms are BuildKit's. A *solve* is a build, *LLB* is its low-level build graph, and a *session* is the
//! connection over which the client offers its directories and receives the outputs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::sync::Arc;

use shoal_engine::ContainerSpec;
use shoal_image::Reference;
use shoal_proto::model::Ulimit;

use super::llb;
use super::wire::control::{Caches, Plugin, SolveRequest};
use crate::git::GitSource;
use crate::{BuildError, BuildRequest, CacheMode, Context, NamedContext, is_url};

/// The address that clients are told to substitute for `host-gateway`. The real one is known only when a step runs.
pub(super) const HOST_GATEWAY: Ipv4Addr = Ipv4Addr::BROADCAST;

/// The value that means "no limit", both in the option `memswap` and in a container's spec.
const UNLIMITED_SWAP: i64 = -1;

#[derive(Debug, Default)]
pub(super) struct Options {
    /// Lacks the text of the Dockerfile.
    pub(super) request: BuildRequest,
    pub(super) sources: SourceOptions,
    /// In the client's order, which identifies them in its session.
    pub(super) outputs: Vec<Output>,
    pub(super) warnings: Vec<String>,
}

/// Where the Dockerfile and the contexts are.
#[derive(Debug, Default)]
pub(super) struct SourceOptions {
    /// The URL of the main context, unless it is the client's directory `context`.
    pub(super) url: Option<String>,
    /// Whether the Dockerfile is in the client's directory `dockerfile` even though the context has a URL.
    pub(super) has_local_dockerfile: bool,
    /// The main context, if it came with the request.
    pub(super) archive: Option<Arc<Context>>,
    pub(super) keep_git_dir: bool,
    /// The session that evaluates the build policy. Empty if there is none.
    pub(super) policy_session_id: String,
    /// For each directory that another session offers, the ID of that session. `buildx bake` shares directories between
    /// targets this way.
    pub(super) session_ids: BTreeMap<String, String>,
    /// By `localdir:NAME`, the key that identifies a named context's directory across builds. It replaces the session's
    /// shared key.
    pub(super) shared_keys: BTreeMap<String, String>,
    /// Describes the client's Git checkout. Under the key `localdir:NAME` is the path of that directory in the
    /// checkout.
    pub(super) checkout: BTreeMap<String, String>,
    /// Whether to transfer files even if they look unchanged.
    pub(super) ignores_mirrors: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// An image in the store, with these tags.
    Image(Vec<Reference>),
    /// The files, in a directory of the client.
    Local,
    /// The files, in an archive of the client.
    Tar,
}

impl Options {
    pub(super) fn parse(solve: SolveRequest) -> Result<Self, BuildError> {
        // The only LLB that is accepted is an input that names a Git repository as the main context.
        if !solve.llb.is_empty() || solve.llb_inputs.keys().any(|name| name != "context") {
            return Err(llb::unsupported());
        }
        let mut options = Self::default();
        if let Some(input) = solve.llb_inputs.get("context") {
            let url = llb::context_url(input)?;
            let is_git = matches!(GitSource::of_context(&url), Ok(Some(_)));
            if !is_git {
                return Err(llb::unsupported());
            }
            options.sources.url = Some(url);
        }
        options.request.dockerfile_name = "Dockerfile".to_owned();
        options.request.allow_host_network = solve.entitlements.iter().any(|name| name == "network.host");
        let mut frontend_options = solve.frontend_options;
        check_frontend(&solve.frontend, &mut frontend_options)?;
        // The map is sorted, so `memory` is set before `memswap`, which depends on it.
        for (key, value) in frontend_options {
            match key.split_once(':') {
                Some((prefix, name)) => options.set_prefixed(prefix, name, value)?,
                None => options.set(&key, value)?,
            }
        }

        options.sources.policy_session_id = solve.policy_session_id;
        if !solve.source_policy.is_empty() || solve.proxy_network {
            return Err(unsupported(
                "a JSON source policy, or a build policy with a network proxy,",
                "build without it",
            ));
        }
        if solve.session_exporter {
            return Err(unsupported(
                "an exporter that the session chooses",
                "name the output with --output",
            ));
        }

        let mut exporters = solve.exporters;
        // A client may name one exporter in separate fields instead of the list.
        if exporters.is_empty() && !solve.single_exporter.is_empty() {
            exporters.push(Plugin {
                kind: solve.single_exporter,
                options: solve.single_exporter_options,
            });
        }
        options.outputs = exporters.iter().map(output).collect::<Result<_, _>>()?;
        options.set_caches(solve.caches.unwrap_or_default())?;
        Ok(options)
    }

    /// Applies an option whose key is `PREFIX:NAME`.
    fn set_prefixed(&mut self, prefix: &str, name: &str, value: String) -> Result<(), BuildError> {
        let table = match (prefix, name) {
            ("build-arg", _) => return self.set_build_arg(name, value),
            ("label", _) => &mut self.request.labels,
            ("local-sessionid", _) => &mut self.sources.session_ids,
            ("sharedkey", _) => &mut self.sources.shared_keys,
            ("context", _) => {
                self.request
                    .contexts
                    .insert(name.to_owned(), named_context(name, &value)?);
                return Ok(());
            }
            // This only repeats the URL of the LLB input, which `parse` has read.
            ("input", "context") => return Ok(()),
            ("vcs", _) => &mut self.sources.checkout,
            ("attest", _) => {
                return Err(unsupported(
                    &format!("the attestation {name:?}"),
                    "turn attestations off",
                ));
            }
            _ => return Err(unknown_option(&format!("{prefix}:{name}"))),
        };
        table.insert(name.to_owned(), value);
        Ok(())
    }

    /// Adds a build argument. A few names also have a meaning for the builder itself.
    fn set_build_arg(&mut self, name: &str, value: String) -> Result<(), BuildError> {
        match name {
            "BUILDKIT_CACHE_MOUNT_NS" if !value.is_empty() => {
                return Err(unsupported(name, "give the cache mounts distinct IDs instead"));
            }
            "BUILDKIT_SANDBOX_HOSTNAME" if !value.is_empty() => self.request.container.hostname = Some(value.clone()),
            // This only warns: buildx copies the argument from the environment, so refusing it would break builds that
            // do not depend on it.
            "SOURCE_DATE_EPOCH" => self.warnings.push(format!(
                "{name} is only a build argument in Shoal: it changes no timestamps"
            )),
            _ => {}
        }
        self.request.args.insert(name.to_owned(), value);
        Ok(())
    }

    /// Applies an option whose key has no prefix.
    fn set(&mut self, key: &str, value: String) -> Result<(), BuildError> {
        let request = &mut self.request;
        match (key, value.as_str()) {
            ("no-cache", "") => request.cache = CacheMode::Ignore,
            ("no-cache", stages) => request.no_cache_stages = stages.split(',').map(str::to_owned).collect(),
            // For all other options, an empty value means that the option is not set.
            (_, "") => {}
            // These repeat the request's cache imports, which `set_caches` applies.
            ("cache-from" | "cache-imports", _) => {}
            ("frontend.caps", _) | ("multi-platform", "false") => {}
            ("filename", _) => request.dockerfile_name = value,
            ("target", _) => request.target = Some(value),
            ("context", _) => self.sources.url = Some(value),
            ("dockerfilekey", "dockerfile") => self.sources.has_local_dockerfile = true,
            ("image-resolve-mode", "default" | "local" | "pull") => request.pull = value == "pull",
            ("platform", platform) if !platform.contains(',') => request.platform = Some(parse(key, platform)?),
            ("platform" | "multi-platform", _) => {
                return Err(unsupported("a multi-platform build", "build one platform at a time"));
            }
            ("requestid", _) => {
                return Err(unsupported(
                    &format!("the request {value:?}"),
                    "remove --check or --call",
                ));
            }
            _ => return set_container_option(&mut request.container, key, value),
        }
        Ok(())
    }

    fn set_caches(&mut self, caches: Caches) -> Result<(), BuildError> {
        for Plugin { kind, mut options } in caches.imports {
            match options.remove("ref") {
                Some(image) if kind == "registry" => self.request.cache_from.push(image),
                _ => self.warnings.push(format!(
                    "--cache-from type={kind} has no effect: Shoal reuses only images"
                )),
            }
        }
        for Plugin { kind, .. } in caches.exports {
            if kind != "inline" {
                return Err(unsupported(
                    &format!("the cache exporter {kind:?}"),
                    "remove --cache-to",
                ));
            }
            self.warnings
                .push("Shoal writes no inline cache: its own --cache-from needs none".to_owned());
        }
        Ok(())
    }
}

/// Fails unless the frontend is the Dockerfile frontend. If `BUILDKIT_SYNTAX` names a frontend's image, the client
/// sends `gateway.v0` with the options `source` and `cmdline`, which this function removes.
fn check_frontend(frontend: &str, options: &mut BTreeMap<String, String>) -> Result<(), BuildError> {
    let name = match frontend {
        "dockerfile.v0" => return Ok(()),
        "gateway.v0" => options.remove("source").unwrap_or_default(),
        other => other.to_owned(),
    };
    options.remove("cmdline");
    if Reference::parse(&name).is_ok_and(|image| image.familiar_name() == "docker/dockerfile") {
        return Ok(());
    }
    Err(unsupported(
        &format!("the frontend {name:?}"),
        "Shoal builds Dockerfiles with the syntax docker/dockerfile:1",
    ))
}

/// Applies an option for the containers of `RUN` steps.
fn set_container_option(container: &mut ContainerSpec, key: &str, value: String) -> Result<(), BuildError> {
    match key {
        "force-network-mode" => match value.as_str() {
            "host" | "none" => container.network_mode = value,
            "sandbox" => {}
            _ => return Err(invalid(key, &value)),
        },
        "add-hosts" => container.extra_hosts = parse_list(key, &value, extra_host)?,
        "ulimit" => container.ulimits = parse_list(key, &value, ulimit)?,
        "hostname" => {
            // The build argument `BUILDKIT_SANDBOX_HOSTNAME` takes precedence.
            container.hostname.get_or_insert(value);
        }
        "cgroup-parent" => container.cgroup_parent = Some(value),
        "shm-size" => container.shm_size = Some(parse(key, &value)?),
        "memory" => container.resources.limits.memory_bytes = parse(key, &value)?,
        "memswap" => {
            // `memswap` limits memory and swap together, but the spec holds the swap alone.
            let memory = container.resources.limits.memory_bytes;
            container.resources.swap_bytes = Some(match parse::<i64>(key, &value)? {
                UNLIMITED_SWAP => UNLIMITED_SWAP,
                total if memory > 0 && total >= memory => total - memory,
                _ => return Err(invalid(key, &value)),
            });
        }
        "cpushares" => container.cpu.shares = Some(parse(key, &value)?),
        "cpuperiod" => container.cpu.period = Some(parse(key, &value)?),
        "cpuquota" => container.cpu.quota = Some(parse(key, &value)?),
        "cpusetcpus" => container.cpu.cpuset_cpus = Some(value),
        "cpusetmems" => container.cpu.cpuset_mems = Some(value),
        _ => return Err(unknown_option(&format!("{key}={value}"))),
    }
    Ok(())
}

/// Converts `NAME=ADDRESS` to a line of `/etc/hosts`.
fn extra_host(text: &str) -> Option<String> {
    let (name, address) = text.split_once('=')?;
    let address: IpAddr = address.parse().ok()?;
    let address = if address == HOST_GATEWAY {
        "host-gateway".to_owned()
    } else {
        address.to_string()
    };
    let is_name_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    is_name_valid.then(|| format!("{address} {name}"))
}

/// Parses `NAME=SOFT[:HARD]`.
fn ulimit(text: &str) -> Option<Ulimit> {
    let (name, limits) = text.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Some(Ulimit {
        name: name.to_owned(),
        soft: soft.parse().ok()?,
        hard: hard.parse().ok()?,
    })
}

fn named_context(name: &str, source: &str) -> Result<NamedContext, BuildError> {
    if let Some(image) = source.strip_prefix("docker-image://") {
        return Ok(NamedContext::Image(image.to_owned()));
    }
    if is_url(source) {
        return Ok(NamedContext::Session(source.to_owned()));
    }
    let directory = source.strip_prefix("local:").ok_or_else(|| {
        unsupported(
            &format!("the source {source:?} of context {name:?}"),
            "use a directory, a URL or docker-image://IMAGE",
        )
    })?;
    Ok(NamedContext::Session(directory.to_owned()))
}

/// Converts one of the request's exporters, and refuses the options that Shoal cannot apply.
pub(super) fn output(Plugin { kind, options }: &Plugin) -> Result<Output, BuildError> {
    let output = match kind.as_str() {
        "moby" | "image" => {
            let parse_tag = |text: &str| Reference::parse(text).ok().filter(|tag| tag.digest().is_none());
            match options.get("name") {
                Some(names) if !names.is_empty() => Output::Image(parse_list("tag", names, parse_tag)?),
                Some(_) | None => Output::Image(Vec::new()),
            }
        }
        "local" => Output::Local,
        "tar" => Output::Tar,
        _ => {
            return Err(unsupported(
                &format!("the output type {kind:?}"),
                "use image, local, tar or cacheonly",
            ));
        }
    };
    for (key, value) in options {
        match (kind.as_str(), key.as_str(), value.as_str()) {
            // These options need no further action. The client pushes a `moby` output itself, and images are always
            // stored and unpacked.
            ("moby", "push", _)
            | ("moby" | "image", "name" | "load" | "unpack", _)
            | ("image", "push", "false")
            | ("local" | "tar", "platform-split", "false")
            | ("local", "mode", "copy") => {}
            _ => {
                return Err(unsupported(
                    &format!("the output option {:?}", format!("{key}={value}")),
                    "remove it",
                ));
            }
        }
    }
    Ok(output)
}

fn parse<T: FromStr>(key: &str, value: &str) -> Result<T, BuildError> {
    value.parse().map_err(|_| invalid(key, value))
}

fn parse_list<T>(key: &str, list: &str, parse_item: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, BuildError> {
    list.split(',')
        .map(|item| parse_item(item).ok_or_else(|| invalid(key, item)))
        .collect()
}

fn invalid(key: &str, value: &str) -> BuildError {
    BuildError::invalid(format!("invalid {key} {value:?}"))
}

fn unknown_option(option: &str) -> BuildError {
    unsupported(&format!("the build option {option:?}"), "remove it")
}

fn unsupported(what: &str, fix: &str) -> BuildError {
    BuildError::unsupported(format!("{what} is not supported by Shoal: {fix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses whitespace-separated `KEY=VALUE` pairs.
    fn pairs(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn plugin(kind: &str, options: &str) -> Plugin {
        Plugin {
            kind: kind.to_owned(),
            options: pairs(options),
        }
    }

    fn solve(options: &str) -> SolveRequest {
        SolveRequest {
            frontend: "dockerfile.v0".into(),
            frontend_options: pairs(options),
            ..SolveRequest::default()
        }
    }

    #[test]
    fn a_request_from_compose_is_accepted() {
        let options = Options::parse(SolveRequest {
            exporters: vec![plugin("moby", "name=app,registry.example/app:1 push=true unpack=false")],
            caches: Some(Caches {
                imports: vec![plugin("registry", "ref=app:old")],
                exports: Vec::new(),
            }),
            ..solve(
                "filename=App.Dockerfile image-resolve-mode=local label:com.docker.compose.version= build-arg:A:B=c=d \
                 local-sessionid:context=shared vcs:localdir:context=. frontend.caps=x cache-imports=[] \
                 context:lib=local:lib sharedkey:localdir:lib=key context:base=docker-image://busybox",
            )
        })
        .unwrap();
        let request = &options.request;
        assert_eq!(
            (request.dockerfile_name.as_str(), request.pull),
            ("App.Dockerfile", false)
        );
        assert_eq!(request.labels, pairs("com.docker.compose.version="));
        assert_eq!(request.args, pairs("A:B=c=d"));
        assert_eq!(request.cache_from, ["app:old"]);
        assert!(matches!(&request.contexts["lib"], NamedContext::Session(name) if name == "lib"));
        assert!(matches!(&request.contexts["base"], NamedContext::Image(name) if name == "busybox"));
        assert_eq!(options.sources.session_ids, pairs("context=shared"));
        let tags = ["app:latest", "registry.example/app:1"].map(|tag| Reference::parse(tag).unwrap());
        assert_eq!(options.outputs, [Output::Image(tags.to_vec())]);
        assert!(options.warnings.is_empty());
    }

    #[test]
    fn container_options_reach_the_steps() {
        let text = "add-hosts=db=10.0.0.1,v6=fd00::1,host=255.255.255.255 ulimit=nofile=10:20,core=-1 memory=100 \
                    memswap=150 force-network-mode=none shm-size=4096 build-arg:BUILDKIT_SANDBOX_HOSTNAME=box \
                    no-cache=";
        let request = Options::parse(solve(text)).unwrap().request;
        assert!(matches!(request.cache, CacheMode::Ignore));
        let container = request.container;
        assert_eq!(
            container.extra_hosts,
            ["10.0.0.1 db", "fd00::1 v6", "host-gateway host"]
        );
        let ulimits: Vec<_> = container
            .ulimits
            .iter()
            .map(|limit| (&*limit.name, limit.soft, limit.hard))
            .collect();
        assert_eq!(ulimits, [("nofile", 10, 20), ("core", -1, -1)]);
        assert_eq!(
            (container.resources.swap_bytes, container.shm_size),
            (Some(50), Some(4096))
        );
        assert_eq!(
            (container.network_mode.as_str(), container.hostname.as_deref()),
            ("none", Some("box"))
        );
    }

    #[test]
    fn what_is_not_supported_is_refused_by_name() {
        let exporting = |kind, options| SolveRequest {
            exporters: vec![plugin(kind, options)],
            ..solve("")
        };
        for (request, expected) in [
            (solve("requestid=frontend.lint"), "--check"),
            (solve("platform=linux/amd64,linux/arm64"), "multi-platform"),
            (solve("multi-platform=true"), "multi-platform"),
            (solve("attest:sbom="), "sbom"),
            (solve("context:base=oci-layout://x"), "oci-layout://x"),
            (solve("future=1"), "future=1"),
            (solve("shm-size=big"), "invalid shm-size \"big\""),
            (solve("memswap=5"), "invalid memswap"),
            (
                SolveRequest {
                    frontend: "gateway.v0".into(),
                    ..solve("source=example/frontend")
                },
                "example/frontend",
            ),
            (
                SolveRequest {
                    llb: "x".into(),
                    ..solve("")
                },
                "LLB",
            ),
            (
                SolveRequest {
                    proxy_network: true,
                    ..solve("")
                },
                "policy",
            ),
            (exporting("oci", ""), "\"oci\""),
            (exporting("image", "push=true"), "push=true"),
            (exporting("moby", "annotation.a=b"), "annotation.a=b"),
            (exporting("moby", "name=UPPER"), "invalid tag \"UPPER\""),
            (exporting("local", "mode=delete"), "mode=delete"),
        ] {
            let message = Options::parse(request).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
        let official = solve("source=docker/dockerfile:1 cmdline=docker/dockerfile:1");
        assert!(
            Options::parse(SolveRequest {
                frontend: "gateway.v0".into(),
                ..official
            })
            .is_ok()
        );
    }
}
