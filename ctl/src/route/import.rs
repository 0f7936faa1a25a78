//! `shoal route import`: prints an override file with the routes that replace a stack's Traefik routers.

use std::path::{Path, PathBuf};

use clap::Args;
use shoal_api::types::Service;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, EXIT_WARNING, Error};
use shoal_console::input;
use shoal_console::streams::{note, print};
use shoal_traefik::{Conversion, RouterOutcome, Setup};

use crate::failure::CommandError;
use crate::limits::SPEC_BYTES_MAX;
use crate::stack::{default_override, read_document};

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// Compose or stack files, of which later ones override earlier ones; without any, the running services are read
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Convert this running stack (default: the services outside stacks)
    #[arg(long, value_name = "string", conflicts_with = "files")]
    stack: Option<String>,
    /// Also read Traefik's static or dynamic YAML file, or the Compose file that runs it
    #[arg(long, value_name = "list")]
    traefik: Vec<PathBuf>,
    /// Take an entry point for port 80 or 443, as NAME=PORT; it has no middlewares unless a file gives it some
    #[arg(long, value_name = "list")]
    entrypoint: Vec<String>,
}

impl ImportArgs {
    /// Converts the running services.
    pub(crate) async fn run(&self, client: &Client) -> Result<u8, Error> {
        let running: Vec<Service> = client.get("/services", "list the services").fetch().await?;
        let mut setup = Setup::default();
        setup.add_running_services(running.iter().map(|service| &service.spec), self.stack.as_deref());
        self.import(setup)
    }

    /// Converts the files, which needs no daemon.
    pub(crate) fn run_offline(&self) -> Result<u8, Error> {
        self.import(Setup::default())
    }

    fn import(&self, mut setup: Setup) -> Result<u8, Error> {
        if !self.files.is_empty() {
            setup.add_converted_file(&read_document(&self.files)?);
        }
        for path in &self.traefik {
            add_file(&mut setup, path)?;
        }
        let mut conversion = setup.convert(&self.entrypoint)?;
        conversion.warnings.extend(self.warnings_on_overrides()?);
        print_conversion(&conversion)
    }

    /// Compose loads the file that overrides a default name by itself, unless the user names the files. It may also be
    /// meant only for development, so it is not merged unasked.
    fn warnings_on_overrides(&self) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::new();
        let named = || self.files.iter().chain(&self.traefik);
        for overlay in named().filter_map(|file| default_override(file)) {
            if named().any(|file| file.canonicalize().ok() == overlay.canonicalize().ok()) {
                continue;
            }
            let text = input::read_text(&overlay, SPEC_BYTES_MAX)?;
            if text.to_lowercase().contains("traefik") {
                warnings.push(format!(
                    "{} has settings for Traefik, and was not read: if the deployment uses it, name it after its main \
                     file, and in the same way.",
                    overlay.display()
                ));
            }
        }
        Ok(warnings)
    }
}

/// Adds a file of `--traefik`, which is either the Compose file that runs Traefik, or Traefik's own configuration.
fn add_file(setup: &mut Setup, path: &Path) -> Result<(), Error> {
    if path.extension().is_some_and(|extension| extension == "toml") {
        return Err(Error::usage(
            format!("{} is in TOML", path.display()),
            "convert it to YAML",
        ));
    }
    let text = input::read_text(path, SPEC_BYTES_MAX)?;
    let document = shoal_compose::parse(&text).map_err(|source| CommandError::Stack {
        path: path.to_owned(),
        source,
    })?;
    if document["services"].is_object() {
        setup.add_other_file(&read_document(&[path.to_owned()])?);
    } else {
        setup.add_traefik_file(&document);
    }
    Ok(())
}

/// Prints the override file, and the notes on standard error. The exit code warns if a router was left out, or if a
/// part of Traefik's configuration is unknown.
fn print_conversion(conversion: &Conversion) -> Result<u8, Error> {
    let Conversion {
        document,
        notes,
        warnings,
        routers,
    } = conversion;
    let print_notes = || {
        for text in notes {
            note(text);
        }
        for text in warnings {
            note(&format!("WARNING: {text}"));
        }
    };
    if routers.is_empty() {
        print_notes();
        return Err(Error::usage(
            "found no Traefik routers",
            "name a Compose file, or a running stack with --stack",
        ));
    }
    let text = serde_saphyr::to_string(document).map_err(|source| CommandError::Yaml {
        source: Box::new(source),
    })?;
    // The output is a Compose file, in which `$` starts a variable, so escape it.
    print(&text.replace('$', "$$"))?;
    print_notes();
    for RouterOutcome { name, obstacle } in routers {
        if let Some(obstacle) = obstacle {
            note(&format!("Not converted: router {name}: {obstacle}"));
        }
    }
    let converted = routers.iter().filter(|router| router.obstacle.is_none()).count();
    note(&format!("Converted {converted} of {} routers.", routers.len()));
    Ok(if converted == routers.len() && warnings.is_empty() {
        EXIT_SUCCESS
    } else {
        EXIT_WARNING
    })
}
