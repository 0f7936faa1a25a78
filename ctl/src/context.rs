//! `shoal context`: Docker's commands for the contexts that both programs share, and `connect`.

mod archive;
mod endpoint_flag;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use shoal_client::context_store::StoredContext;
use shoal_client::select::Selection;
use shoal_client::{ConfigDir, DEFAULT_CONTEXT};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_formatted, print_line};
use shoal_fs::chain;

use crate::hosts::{self, ConnectArgs, context_name};
use crate::output::{Inspection, ListFormat, Listing, Row};

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Create a context for an existing swarm, through any of its hosts
    Connect(ConnectArgs),
    /// Create a context
    Create(CreateArgs),
    /// Export a context to a tar archive FILE or a tar stream on STDOUT
    Export {
        #[arg(value_name = "CONTEXT")]
        name: String,
        /// A new file, or "-" (default: CONTEXT.dockercontext)
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Import a context from a tar archive
    Import {
        #[arg(value_name = "CONTEXT", value_parser = context_name)]
        name: String,
        /// The archive, or "-" for STDIN
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Display detailed information on one or more contexts
    Inspect {
        /// Format output: 'json' or a Go template
        #[arg(short, long, value_name = "string")]
        format: Option<String>,
        /// The default is the current context
        #[arg(value_name = "CONTEXT")]
        names: Vec<String>,
    },
    /// List contexts
    #[command(visible_alias = "list")]
    Ls(ListFormat),
    /// Remove one or more contexts
    #[command(visible_alias = "remove")]
    Rm {
        /// Force the removal of a context in use
        #[arg(short, long)]
        force: bool,
        #[arg(required = true, value_name = "CONTEXT")]
        names: Vec<String>,
    },
    /// Print the name of the current context
    Show,
    /// Update a context
    Update {
        #[command(flatten)]
        settings: SettingFlags,
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// Set the current context, for `docker` too
    Use {
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct SettingFlags {
    /// Description of the context
    #[arg(long, value_name = "string")]
    description: Option<String>,
    /// Set the daemon's endpoint ("host=ADDRESS,ca=FILE,cert=FILE,key=FILE,skip-tls-verify=BOOL")
    #[arg(long, value_name = "stringToString", value_delimiter = ',')]
    docker: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    settings: SettingFlags,
    /// Create the context from a named context (default: the current one)
    #[arg(long, value_name = "string", conflicts_with = "docker")]
    from: Option<String>,
    #[arg(value_name = "CONTEXT", value_parser = context_name)]
    name: String,
}

impl ContextCommand {
    pub(crate) async fn run(self, selection: &Selection) -> Result<u8, Error> {
        let config = selection.config_dir();
        match self {
            Self::Connect(args) => hosts::connect(args, selection).await?,
            Self::Create(args) => create(args, selection)?,
            Self::Export { name, file } => archive::export(&load(selection, &name)?, file)?,
            Self::Import { name, file } => add(&config, &archive::import(name, &file)?, "imported")?,
            Self::Inspect { format, names } => inspect(selection, format.as_deref(), names)?,
            Self::Ls(format) => format.print(&list(selection)?)?,
            Self::Rm { force, names } => {
                let failures = names.iter().filter_map(|name| remove(selection, name, force).err());
                Error::all(failures.collect())?;
            }
            Self::Show => print_line(&selection.context_name()?)?,
            Self::Update { settings, name } => {
                let mut context = config.load_context(&name)?;
                settings.apply(&mut context)?;
                config.store_context(&context)?;
                report(&name, "updated")?;
            }
            Self::Use { name } => select(selection, &name)?,
        }
        Ok(EXIT_SUCCESS)
    }
}

impl SettingFlags {
    fn apply(self, context: &mut StoredContext) -> Result<(), Error> {
        for section in ["Metadata", "Endpoints"] {
            if !context.meta[section].is_object() {
                context.meta[section] = json!({});
            }
        }
        if let Some(description) = self.description {
            context.meta["Metadata"]["Description"] = description.into();
        }
        if self.docker.is_empty() {
            return Ok(());
        }
        endpoint_flag::apply(&self.docker, context)
    }
}

/// Loads a context, which may be the built-in one.
fn load(selection: &Selection, name: &str) -> Result<StoredContext, Error> {
    if name != DEFAULT_CONTEXT {
        return selection.config_dir().load_context(name);
    }
    let meta = json!({
        "Name": name,
        "Metadata": {"Description": "Current DOCKER_HOST based configuration"},
        "Endpoints": {"docker": {"Host": selection.default_address()?, "SkipTLSVerify": false}},
    });
    Ok(StoredContext {
        name: name.to_owned(),
        meta,
        ..StoredContext::default()
    })
}

fn create(args: CreateArgs, selection: &Selection) -> Result<(), Error> {
    let mut context = match args.from {
        Some(from) => load(selection, &from)?,
        None if args.settings.docker.is_empty() => load(selection, &selection.context_name()?)?,
        None => StoredContext::default(),
    };
    context.name = args.name;
    // Always set the description, so that a copied context does not inherit that of its source.
    let settings = SettingFlags {
        description: Some(args.settings.description.unwrap_or_default()),
        ..args.settings
    };
    settings.apply(&mut context)?;
    add(&selection.config_dir(), &context, "created")
}

/// Stores a context whose name must be unused. `action` is the verb for the message, such as "created".
fn add(config: &ConfigDir, context: &StoredContext, action: &str) -> Result<(), Error> {
    if config.has_context(&context.name) {
        let hint = "choose another name, or remove it with `shoal context rm`";
        return Err(Error::usage(format!("context {:?} already exists", context.name), hint));
    }
    config.store_context(context)?;
    report(&context.name, action)
}

fn report(name: &str, action: &str) -> Result<(), Error> {
    print_line(name)?;
    note(&format!("Successfully {action} context {name:?}"));
    Ok(())
}

fn inspect(selection: &Selection, format: Option<&str>, mut names: Vec<String>) -> Result<(), Error> {
    let inspection = Inspection::new(format)?;
    if names.is_empty() {
        names.push(selection.context_name()?);
    }
    let mut objects = Vec::new();
    for name in &names {
        let StoredContext { mut meta, tls, .. } = load(selection, name)?;
        let files: Vec<&String> = tls.keys().collect();
        meta["TLSMaterial"] = if files.is_empty() {
            json!({})
        } else {
            json!({"docker": files})
        };
        let [meta_path, tls_path] = selection.config_dir().context_paths(name);
        meta["Storage"] = json!({"MetadataPath": meta_path.to_string_lossy(), "TLSPath": tls_path.to_string_lossy()});
        objects.push(meta);
    }
    print_formatted(&inspection.render(&objects)?)
}

fn list(selection: &Selection) -> Result<Listing, Error> {
    let current = selection.context_name()?;
    let mut names = vec![DEFAULT_CONTEXT.to_owned()];
    names.extend(selection.config_dir().context_names()?);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut rows = Vec::new();
    for name in names {
        let meta = match load(selection, &name) {
            Ok(context) => context.meta,
            Err(error) => {
                note(&format!("WARNING: cannot load context {name:?}: {}", chain(&error)));
                Value::Null
            }
        };
        let is_current = name == current;
        let marked = if is_current { format!("{name} *") } else { name.clone() };
        rows.push(
            Row::default()
                .with("Name", name)
                .with("MarkedName", marked)
                .with_flag("Current", is_current)
                .with("Description", text(&meta["Metadata"]["Description"]))
                .with("DockerEndpoint", text(&meta["Endpoints"]["docker"]["Host"])),
        );
    }
    Ok(Listing {
        table: vec![
            ("MarkedName", "NAME"),
            ("Description", "DESCRIPTION"),
            ("DockerEndpoint", "DOCKER ENDPOINT"),
        ],
        extra_columns: vec![("Name", "NAME"), ("Current", "CURRENT")],
        identifier: "Name",
        rows,
    })
}

fn remove(selection: &Selection, name: &str, force: bool) -> Result<(), Error> {
    let config = selection.config_dir();
    if name == DEFAULT_CONTEXT {
        return Err(Error::usage(
            "the context \"default\" cannot be removed",
            "name another",
        ));
    }
    if !force {
        // This fails if the context does not exist.
        config.load_context(name)?;
        if selection.context_name()? == name {
            return Err(Error::usage(
                format!("context {name:?} is in use"),
                "select another, or add --force",
            ));
        }
    }
    if config.current_context()?.as_deref() == Some(name) {
        config.select_context(DEFAULT_CONTEXT)?;
    }
    config.remove_context(name)?;
    print_line(name)
}

fn select(selection: &Selection, name: &str) -> Result<(), Error> {
    load(selection, name)?;
    selection.config_dir().select_context(name)?;
    print_line(name)?;
    note(&format!("Current context is now {name:?}"));
    if selection.context_name()? != name {
        note("WARNING: a flag, or SHOAL_HOST, DOCKER_HOST or DOCKER_CONTEXT, overrides it");
    }
    Ok(())
}
