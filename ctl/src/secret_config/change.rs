//! `create` and `rm` of secrets and configs.

use std::path::{Path, PathBuf};

use clap::Args;
use shoal_api::types::{Driver, SecretSpec, UpperIdResponse};
use shoal_client::Client;
use shoal_client::limits::SECRET_OR_CONFIG_BYTES_MAX;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::input;
use shoal_console::streams::print_line;

use super::kind::Kind;
use crate::failure::{CommandError, FlagError};
use crate::flags::pair::{Pair, label, to_map};

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// Labels
    #[arg(short, long, value_name = "list", value_parser = label)]
    label: Vec<Pair>,
    /// Template driver
    #[arg(long, value_name = "string")]
    template_driver: Option<String>,
    /// Name of the secret or config
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Args, Debug)]
pub(crate) struct SecretArgs {
    /// Secret driver: a plugin on the manager nodes that provides the content
    #[arg(short, long, value_name = "string")]
    driver: Option<String>,
    #[command(flatten)]
    common: CreateArgs,
    /// File with the content (use "-" for STDIN)
    #[arg(value_name = "file|-")]
    file: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    common: CreateArgs,
    /// File with the content (use "-" for STDIN)
    #[arg(value_name = "file|-")]
    file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// Names or IDs
    #[arg(required = true, value_name = "NAME|ID")]
    names: Vec<String>,
}

pub(super) async fn create_secret(args: SecretArgs, client: &Client) -> Result<u8, Error> {
    let data = match (&args.file, &args.driver) {
        (Some(file), None) => content(file)?,
        (None, Some(_)) => Vec::new(),
        (Some(_), Some(_)) => return Err(FlagError::DriverAndFile.into()),
        (None, None) => return Err(FlagError::NoSecretFile.into()),
    };
    create(Kind::Secret, args.common, data, args.driver, client).await
}

pub(super) async fn create_config(args: ConfigArgs, client: &Client) -> Result<u8, Error> {
    let data = content(&args.file).map_err(|source| CommandError::ConfigContent {
        path: args.file,
        source: source.into(),
    })?;
    create(Kind::Config, args.common, data, None, client).await
}

/// Reads the content of a secret or config from a file, or from standard input for `-`. Empty content is an error.
pub(super) fn content(file: &Path) -> Result<Vec<u8>, Error> {
    let source = match input::read(file, SECRET_OR_CONFIG_BYTES_MAX) {
        Ok(data) if data.is_empty() => Error::from(CommandError::NoContent),
        Ok(data) => return Ok(data),
        Err(error) => error,
    };
    let origin = if file == Path::new("-") {
        "STDIN".to_owned()
    } else {
        file.display().to_string()
    };
    Err(CommandError::Content {
        origin,
        source: source.into(),
    }
    .into())
}

async fn create(
    kind: Kind,
    args: CreateArgs,
    data: Vec<u8>,
    secret_driver: Option<String>,
    client: &Client,
) -> Result<u8, Error> {
    let driver = |name| Driver {
        name,
        ..Driver::default()
    };
    // A config's spec is a subset of a secret's, so the same type serves both.
    let spec = SecretSpec {
        name: args.name,
        labels: to_map(&args.label).into_iter().collect(),
        data: data.into(),
        driver: secret_driver.map(driver),
        templating: args.template_driver.map(driver),
    };
    let action = kind.choose("create the secret", "create the config");
    let created: UpperIdResponse = client
        .post(format!("{}/create", kind.path()), action)
        .json(&spec)
        .fetch()
        .await?;
    print_line(&created.id)?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn remove(kind: Kind, args: RemoveArgs, client: &Client) -> Result<u8, Error> {
    let action = kind.choose("remove the secret", "remove the config");
    let mut failures = Vec::new();
    for name in &args.names {
        match client.delete(format!("{}/{name}", kind.path()), action).done().await {
            Ok(()) => print_line(name)?,
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}
