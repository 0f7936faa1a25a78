//! `shoal plugin create`, `install`, `upgrade` and `push`, and the privilege prompt.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use shoal_api::types::{Plugin, PluginPrivilege};
use shoal_client::images::with_tag;
use shoal_client::progress::show_progress;
use shoal_client::{Call, Client, registry_auth};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::{agrees, print_error_line, print_line};
use shoal_syntax::dockerignore::Matcher;

use crate::archive::{Packer, upload};
use crate::output::reference::familiar;

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Compress the upload with gzip
    #[arg(long)]
    compress: bool,
    /// Name of the new plugin
    plugin: String,
    /// Directory with config.json and rootfs
    #[arg(value_name = "PLUGIN-DATA-DIR")]
    directory: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct InstallArgs {
    /// Local name for the plugin
    #[arg(long, value_name = "string")]
    alias: Option<String>,
    /// Do not enable the plugin
    #[arg(long)]
    disable: bool,
    /// Grant the privileges that the plugin requests, without a prompt
    #[arg(long)]
    grant_all_permissions: bool,
    /// Plugin to pull
    plugin: String,
    /// Settings, as for "plugin set"
    #[arg(value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    /// Grant the privileges that the plugin requests, without a prompt
    #[arg(long)]
    grant_all_permissions: bool,
    /// Do not ask for confirmation if REMOTE differs from the plugin's source
    #[arg(long)]
    skip_remote_check: bool,
    /// Name or ID
    plugin: String,
    /// Plugin to pull [default: where the plugin was pulled from]
    remote: Option<String>,
}

pub(super) async fn create(args: CreateArgs, client: &Client) -> Result<(), Error> {
    let CreateArgs {
        compress,
        plugin,
        directory,
    } = args;
    let config = directory.join("config.json");
    let config = config
        .canonicalize()
        .map_err(|source| Error::ReadFile { path: config, source })?;
    let rootfs = directory.join("rootfs");
    let rootfs = rootfs
        .canonicalize()
        .map_err(|source| Error::ReadFile { path: rootfs, source })?;
    let write_archive = move |out: &mut dyn Write| {
        if compress {
            pack_compressed(out, &config, &rootfs)
        } else {
            pack(out, &config, &rootfs)
        }
    };
    let call = client
        .post("/plugins/create", "create the plugin")
        .query("name", &plugin);
    upload(call, write_archive).await?;
    print_line(&plugin)
}

/// Writes a plugin's tar archive.
fn pack(out: &mut dyn Write, config: &Path, rootfs: &Path) -> Result<(), Error> {
    let mut packer = Packer::new(out);
    packer.add_tree(config, Path::new("config.json"), &Matcher::default())?;
    packer.add_tree(rootfs, Path::new("rootfs"), &Matcher::default())?;
    packer.finish()
}

fn pack_compressed(out: &mut dyn Write, config: &Path, rootfs: &Path) -> Result<(), Error> {
    let mut encoder = GzEncoder::new(out, Compression::fast());
    pack(&mut encoder, config, rootfs)?;
    encoder
        .finish()
        .and_then(|out| out.flush())
        .map_err(|source| Error::Local {
            action: "send the archive".into(),
            source,
        })
}

pub(super) async fn install(args: InstallArgs, client: &Client) -> Result<(), Error> {
    // The daemon names the plugin after its alias, or else after its reference without the digest.
    let name = match &args.alias {
        Some(alias) => alias.as_str(),
        None => args.plugin.split('@').next().unwrap_or_default(),
    };
    let call = client
        .post("/plugins/pull", PULL)
        .query_if("name", args.alias.as_deref());
    pull(client, call, &args.plugin, args.grant_all_permissions).await?;
    if !args.settings.is_empty() {
        client
            .post(format!("/plugins/{name}/set"), "configure the installed plugin")
            .json(&args.settings)
            .done()
            .await?;
    }
    if !args.disable {
        // A timeout of zero selects the daemon's default.
        client
            .post(format!("/plugins/{name}/enable"), "enable the installed plugin")
            .query("timeout", "0")
            .done()
            .await?;
    }
    print_line(&format!("Installed plugin {}", args.plugin))
}

pub(super) async fn upgrade(args: UpgradeArgs, client: &Client) -> Result<(), Error> {
    let plugin: Plugin = client
        .get(format!("/plugins/{}/json", args.plugin), "inspect the plugin")
        .fetch()
        .await?;
    if plugin.enabled {
        let hint = format!("run `shoal plugin disable --force {}`", plugin.name);
        return Err(Error::usage("the plugin must be disabled before upgrading", hint));
    }
    let remote = with_tag(args.remote.as_ref().unwrap_or(&plugin.plugin_reference));
    let old = familiar(&plugin.plugin_reference);
    let new = familiar(&remote);
    print_line(&format!("Upgrading plugin {} from {old} to {new}", plugin.name))?;
    if old != new && !args.skip_remote_check && !agrees("Plugin images do not match, are you sure?")? {
        return Err(Error::usage(
            "plugin upgrade has been cancelled",
            "to skip the question, use --skip-remote-check",
        ));
    }
    pull(
        client,
        client.post(format!("/plugins/{}/upgrade", plugin.name), PULL),
        &remote,
        args.grant_all_permissions,
    )
    .await?;
    print_line(&format!("Upgraded plugin {} to {new}", plugin.name))
}

pub(super) async fn push(name: &str, client: &Client) -> Result<(), Error> {
    let call = client.post(format!("/plugins/{name}/push"), PUSH);
    show_progress(
        call.header(registry_auth::HEADER, registry_auth::for_image(client, name)?),
        PUSH,
        Screen::new(false),
    )
    .await
}

/// Looks up the privileges that the plugin `remote` requests, and asks the user to grant them unless `grants_all` is
/// set. Then sends `call`, which installs or upgrades the plugin, with the granted privileges.
async fn pull(client: &Client, call: Call<'_>, remote: &str, grants_all: bool) -> Result<(), Error> {
    let auth = registry_auth::for_image(client, remote)?;
    let lookup = client
        .get("/plugins/privileges", PULL)
        .query("remote", remote)
        .header(registry_auth::HEADER, &auth);
    // dockerd sends `null` for an empty list.
    let privileges = lookup
        .fetch::<Option<Vec<PluginPrivilege>>>()
        .await?
        .unwrap_or_default();
    if !grants_all && !privileges.is_empty() {
        print_error_line(&format!("Plugin {remote:?} is requesting the following privileges:"))?;
        for privilege in &privileges {
            print_error_line(&format!(" - {}: [{}]", privilege.name, privilege.value.join(" ")))?;
        }
        if !agrees("Do you grant the above permissions?")? {
            let hint = "answer y, or use --grant-all-permissions";
            return Err(Error::usage(
                format!("permission denied while installing plugin {remote}"),
                hint,
            ));
        }
    }
    let call = call
        .query("remote", remote)
        .header(registry_auth::HEADER, auth)
        .json(&privileges);
    show_progress(call, PULL, Screen::new(false)).await
}

const PULL: &str = "pull the plugin";
const PUSH: &str = "push the plugin";
