//! `shoal build`: sends a context to `POST /build` and shows the steps.
//!
//! The daemon cancels a build when its connection closes, so Ctrl-C needs no handler.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use clap::Args;
use serde_json::json;
use shoal_api::types::ProgressMessage;
use shoal_client::progress::{failure, show};
use shoal_client::stream::JsonStream;
use shoal_client::{Call, Client, registry_auth};
use shoal_compose::Build;
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::screen::Screen;
use shoal_console::streams::{print_bytes, print_error_bytes, print_line};
use shoal_console::{escape, input};
use shoal_syntax::colors::without_colors;
use shoal_syntax::human::byte_size;

use super::build_context::Context;
use super::build_session::Session;
use super::publish;
use crate::archive::upload;
use crate::failure::CommandError;
use crate::flags::csv::{CsvError, fields, invalid_value, key_value, required};
use crate::flags::host_entry::HostEntry;
use crate::flags::pair::{Pair, label, to_map, variable, with_inherited_value};
use crate::limits::BUILD_SECRETS_BYTES_MAX;

#[derive(Args, Debug, Default)]
pub(crate) struct BuildArgs {
    /// Add a custom host-to-IP mapping (host:ip)
    #[arg(long, value_name = "list")]
    add_host: Vec<HostEntry>,
    /// Set build-time variables
    #[arg(long, value_name = "list", value_parser = variable)]
    build_arg: Vec<String>,
    /// Additional build context (format: "NAME=PATH|URL|docker-image://IMAGE")
    #[arg(long, value_name = "list")]
    build_context: Vec<String>,
    /// Local images to use instead of the build cache
    #[arg(long, value_name = "list", value_delimiter = ',')]
    cache_from: Vec<String>,
    /// Name of the Dockerfile, or - for STDIN (default "PATH/Dockerfile")
    #[arg(short, long, value_name = "string")]
    file: Option<String>,
    /// Write the image ID to the file
    #[arg(long, value_name = "string")]
    iidfile: Option<PathBuf>,
    /// Set metadata for an image
    #[arg(long, value_name = "list", value_parser = label)]
    label: Vec<Pair>,
    /// Accepted for compatibility; the image is always stored on the daemon's host
    #[arg(long = "load")]
    _load: bool,
    /// Write the image's names and digests to the file, as JSON
    #[arg(long, value_name = "string")]
    metadata_file: Option<PathBuf>,
    /// Set the networking mode for the RUN instructions
    #[arg(long, value_name = "string")]
    network: Option<String>,
    /// Do not use cache when building the image
    #[arg(long)]
    no_cache: bool,
    /// Set the target platform
    #[arg(long, value_name = "string")]
    platform: Option<String>,
    /// Accepted for compatibility ("auto", "plain"); the output is always plain
    #[arg(long = "progress", value_name = "string", value_parser = ["auto", "plain"])]
    _progress: Option<String>,
    /// Always attempt to pull a newer version of each base image
    #[arg(long)]
    pull: bool,
    /// Push each tag after the build
    #[arg(long)]
    push: bool,
    /// Suppress the build output and print image ID on success
    #[arg(short, long)]
    quiet: bool,
    /// Accepted for compatibility; the containers of steps are always removed
    #[arg(long = "rm", alias = "force-rm")]
    _rm: bool,
    /// Secret for RUN --mount=type=secret (format: "id=NAME[,src=PATH|env=VARIABLE]")
    #[arg(long, value_name = "list", value_parser = SecretFlag::parse)]
    secret: Vec<SecretFlag>,
    /// SSH agent or keys for RUN --mount=type=ssh and Git (format: "default|ID[=SOCKET|KEY[,KEY]]")
    #[arg(long, value_name = "list")]
    ssh: Vec<String>,
    /// Name and optionally a tag (format: "name:tag")
    #[arg(short, long, value_name = "list")]
    tag: Vec<String>,
    /// Set the target build stage to build
    #[arg(long, value_name = "string")]
    target: Option<String>,
    /// The build context: a directory, a Git or HTTP URL, or - for a tar archive or a Dockerfile on STDIN
    #[arg(value_name = "PATH")]
    context: String,
}

pub(super) async fn build(args: BuildArgs, client: &Client) -> Result<u8, Error> {
    if args.push && args.tag.is_empty() {
        return Err(Error::usage(
            "tag is needed when pushing to registry",
            "add --tag REGISTRY/NAME",
        ));
    }
    if let Some(path) = &args.iidfile {
        remove_earlier_result(path)?;
    }
    if let Some(path) = &args.metadata_file {
        remove_earlier_result(path)?;
    }
    let context = Context::find(&args.context, args.file.as_deref())?;
    let mut secrets = Secrets::new();
    for secret in &args.secret {
        secrets.insert(secret.id.clone(), secret.read()?);
    }
    let output = start(&args, context, secrets, client).await?;
    let id = follow(output, args.quiet).await?;
    // As with buildx, an image that has not been pushed has its ID in place of a manifest's digest.
    let mut digest = id.clone();
    if args.push {
        for tag in &args.tag {
            let all_tags = false;
            if let Some(pushed_digest) = publish::send(client, tag, all_tags, args.quiet).await? {
                digest = pushed_digest;
            }
        }
    }
    if let Some(path) = &args.metadata_file {
        let mut metadata = json!({"containerimage.config.digest": id, "containerimage.digest": digest});
        if !args.tag.is_empty() {
            metadata["image.name"] = args.tag.join(",").into();
        }
        std::fs::write(path, format!("{metadata:#}\n")).map_err(Error::file("write", path))?;
    }
    if let Some(path) = &args.iidfile {
        std::fs::write(path, &id).map_err(Error::file("write", path))?;
    }
    if args.quiet {
        print_line(&id)?;
    }
    Ok(EXIT_SUCCESS)
}

/// Removes the file in which an earlier build has left its result, so that it cannot pass for the result of this build
/// if that fails. Anything but a regular file, such as `/dev/stdout`, is left alone.
fn remove_earlier_result(path: &Path) -> Result<(), Error> {
    if path.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
        std::fs::remove_file(path).map_err(Error::file("remove", path))?;
    }
    Ok(())
}

/// Builds the image of a service, passes each line of output to `show`, and returns the image's ID.
pub(crate) async fn build_for_stack(
    client: &Client,
    build: &Build,
    tags: &[String],
    secrets: Secrets,
    show: &mut dyn FnMut(&str) -> Result<(), Error>,
) -> Result<String, Error> {
    let title = tags.first().unwrap_or(&build.context);
    let build = build.clone();
    let invalid = |error: &dyn std::fmt::Display| {
        Error::usage(
            format!("the build of {title} is invalid: {error}"),
            "correct the Compose file",
        )
    };
    let args = BuildArgs {
        add_host: build
            .extra_hosts
            .iter()
            .map(|entry| entry.parse::<HostEntry>().map_err(|error| invalid(&error)))
            .collect::<Result<_, _>>()?,
        label: build
            .labels
            .iter()
            .map(|entry| label(entry).map_err(|error| invalid(&error)))
            .collect::<Result<_, _>>()?,
        build_arg: build.args,
        build_context: build.additional_contexts,
        cache_from: build.cache_from,
        network: build.network,
        no_cache: build.no_cache,
        platform: build.platforms.first().cloned(),
        pull: build.pull,
        ssh: build.ssh,
        tag: tags.to_vec(),
        target: build.target,
        ..BuildArgs::default()
    };
    let context = match &build.dockerfile_inline {
        Some(text) => Context::from_directory(Path::new(&build.context), None, Some(text))?,
        None => Context::find(&build.context, build.dockerfile.as_deref())?,
    };
    let mut stream = start(&args, context, secrets, client).await?;
    let mut id = None;
    while let Some(message) = stream.next::<ProgressMessage>().await? {
        if let Some(text) = failure(&message) {
            return Err(CommandError::Build {
                message: format!("{title}: {text}"),
                code: EXIT_FAILED,
            }
            .into());
        }
        id = image_id(&message).or(id);
        for line in plain(&message.stream).lines() {
            if !line.trim().is_empty() {
                show(line)?;
            }
        }
    }
    id.ok_or_else(no_image)
}

/// The values of a build's secrets, by ID.
type Secrets = BTreeMap<String, Vec<u8>>;

/// Sends the request with the context, and returns the stream of the build's messages.
async fn start(args: &BuildArgs, context: Context, secrets: Secrets, client: &Client) -> Result<JsonStream, Error> {
    let call = request(args, &secrets, client)?
        .query("dockerfile", &context.dockerfile)
        .query_if("remote", context.remote.as_ref())
        .query_if("shoal.dockerfile-name", context.dockerfile_name.as_ref());
    let call = Session::new(&args.ssh, &args.build_context)?.open(client, call).await?;
    let response = upload(call, move |out| context.write(out)).await?;
    Ok(JsonStream::new(response.into_body(), BUILD))
}

fn request<'a>(args: &BuildArgs, secrets: &Secrets, client: &'a Client) -> Result<Call<'a>, Error> {
    // An argument without a value here or in the environment keeps the Dockerfile's default.
    let variables = args.build_arg.iter().map(|text| with_inherited_value(text)).collect();
    let variables = client.endpoint().with_proxy_variables(variables)?;
    let variables: BTreeMap<&str, &str> = variables.iter().filter_map(|text| text.split_once('=')).collect();
    // `shoal.client` asks for a build by BuildKit's rules, with plain text as its output.
    let mut call = client
        .post("/build", BUILD)
        .query("shoal.client", "1")
        .query("buildargs", json!(variables).to_string())
        .query("labels", json!(to_map(&args.label)).to_string())
        .query("cachefrom", json!(args.cache_from).to_string())
        .query_if("target", args.target.as_ref())
        .query_if("platform", args.platform.as_ref())
        .query_if("networkmode", args.network.as_ref())
        .query_if("nocache", args.no_cache.then_some("1"))
        .query_if("pull", args.pull.then_some("1"))
        .query_if("q", args.quiet.then_some("1"))
        .header(
            "x-registry-config",
            URL_SAFE.encode(json!(registry_auth::all(client)?).to_string()),
        );
    for tag in &args.tag {
        call = call.query("t", tag);
    }
    for entry in &args.add_host {
        call = call.query("extrahosts", format!("{}:{}", entry.name, entry.address));
    }
    with_secrets(call, secrets)
}

/// Adds the header with the build's secrets. Fails if they are too large for it.
fn with_secrets<'a>(mut call: Call<'a>, secrets: &Secrets) -> Result<Call<'a>, Error> {
    let bytes: u64 = secrets.values().map(|value| value.len() as u64).sum();
    let secrets: BTreeMap<_, _> = secrets.iter().map(|(id, value)| (id, STANDARD.encode(value))).collect();
    if bytes > BUILD_SECRETS_BYTES_MAX {
        let message = format!(
            "the secrets total {}; the limit is {}",
            byte_size(bytes),
            byte_size(BUILD_SECRETS_BYTES_MAX)
        );
        return Err(Error::usage(
            message,
            "for larger secrets, use the Docker CLI with buildx",
        ));
    }
    if !secrets.is_empty() {
        call = call.header("x-shoal-build-secrets", URL_SAFE.encode(json!(secrets).to_string()));
    }
    Ok(call)
}

/// Shows the output and returns the image's ID. A quiet build has output only if it fails.
async fn follow(mut stream: JsonStream, quiet: bool) -> Result<String, Error> {
    let mut id = None;
    // The progress of a base image, while it is pulled.
    let mut pull: Option<Screen> = None;
    while let Some(message) = stream.next::<ProgressMessage>().await? {
        if !message.status.is_empty() {
            show(pull.get_or_insert_with(|| Screen::new(quiet)), message)?;
            continue;
        }
        if let Some(mut screen) = pull.take() {
            screen.close();
        }
        if let Some(text) = failure(&message) {
            // Exit with the code of the step that failed, if the daemon reports it.
            let code = message.error_detail.and_then(|detail| u8::try_from(detail.code).ok());
            return Err(CommandError::Build {
                message: text,
                code: code.filter(|code| *code != 0).unwrap_or(EXIT_FAILED),
            }
            .into());
        }
        id = image_id(&message).or(id);
        // A quiet build that succeeds sends only the image's ID, which the caller prints.
        let is_image_id = id.as_deref() == Some(message.stream.trim_end());
        if !quiet {
            print_bytes(plain(&message.stream).as_bytes())?;
        } else if !is_image_id {
            print_error_bytes(plain(&message.stream).as_bytes())?;
        }
    }
    id.ok_or_else(no_image)
}

fn image_id(message: &ProgressMessage) -> Option<String> {
    message.aux.as_ref()?["ID"].as_str().map(str::to_owned)
}

fn no_image() -> Error {
    Error::Body {
        action: BUILD,
        source: "the build ended without an image".into(),
    }
}

/// Makes a step's output safe for a terminal: removes colours, turns redrawn lines into new ones, and escapes the rest.
fn plain(output: &str) -> String {
    let text = without_colors(output);
    escape::text(&text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[derive(Clone, Debug, Default)]
struct SecretFlag {
    id: String,
    /// A file's path or a variable's name. The default is the ID.
    source: Option<String>,
    /// Whether `source` names a variable instead of a file, or `None` if the flag does not say. In that case, `src` is
    /// a file, and a bare `id=NAME` reads the variable `NAME` if it is set, or else the file `NAME`.
    from_environment: Option<bool>,
}

impl SecretFlag {
    fn parse(text: &str) -> Result<Self, CsvError> {
        let mut secret = Self::default();
        for field in fields(text)? {
            let (key, value) = key_value(&field);
            match (key.as_str(), required(&field, value)?) {
                ("id", id) => secret.id = id.to_owned(),
                ("src" | "source", source) => secret.source = Some(source.to_owned()),
                ("env", name) => {
                    secret.source = Some(name.to_owned());
                    secret.from_environment = Some(true);
                }
                ("type", kind @ ("file" | "env")) => secret.from_environment = Some(kind == "env"),
                ("type", kind) => return Err(invalid_value("type", kind, "use file or env")),
                _ => {
                    return Err(CsvError::Key {
                        key: key.clone(),
                        field: field.clone(),
                    });
                }
            }
        }
        if secret.id.is_empty() {
            Err(invalid_value("id", "", "add id=NAME"))
        } else {
            Ok(secret)
        }
    }

    fn read(&self) -> Result<Vec<u8>, Error> {
        let source = self.source.as_ref().unwrap_or(&self.id);
        let variable = std::env::var_os(source);
        let has_variable_of_id = self.source.is_none() && variable.is_some();
        let from_environment = self.from_environment.unwrap_or(has_variable_of_id);
        if !from_environment {
            return input::read(Path::new(source), BUILD_SECRETS_BYTES_MAX);
        }
        let unset = || {
            Error::usage(
                format!("the variable {source} for the secret {} is not set", self.id),
                "export it",
            )
        };
        variable.map(OsStringExt::into_vec).ok_or_else(unset)
    }
}

const BUILD: &str = "build the image";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_loses_its_colours_and_cannot_drive_the_terminal() {
        assert_eq!(plain("\x1b[91m10%\r20%\r\n\x1b[0m"), "10%\n20%\n");
        assert_eq!(plain("a\x1b[2Jb\x1b]0;title\x07"), "a\\u001b[2Jb\\u001b]0;title\\u0007");
    }
}
