//! `shoal route import`: prints an override file with the routes that replace a stack's Traefik routers.

use std::path::PathBuf;

use clap::Args;
use shoal_api::types::Service;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, EXIT_WARNING, Error};
use shoal_console::streams::{note, print};
use shoal_traefik::{Conversion, RouterOutcome, Setup};

use super::import_files::{Alternative, ImportFiles};
use crate::failure::CommandError;

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// Compose or stack files, of which later ones override earlier ones; without any, the running services are read
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Convert this running stack (default: the services outside stacks)
    #[arg(long, value_name = "string", conflicts_with = "files")]
    stack: Option<String>,
    /// Read the variables of the FILEs from this file instead of .env
    #[arg(long, value_name = "list", requires = "files")]
    env_file: Vec<PathBuf>,
    /// Also read Traefik's static or dynamic YAML file, its dynamic directory, or the Compose file that runs it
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
        self.import(&running)
    }

    /// Converts the files, which needs no daemon.
    pub(crate) fn run_offline(&self) -> Result<u8, Error> {
        self.import(&[])
    }

    fn import(&self, running: &[Service]) -> Result<u8, Error> {
        let files = ImportFiles::new(&self.files, &self.env_file, &self.traefik)?;
        let mut conversion = self.convert(running, &files)?;
        // An override may be meant only for development, so none is merged unasked.
        let warnings = self.differences(running, &conversion, files.alternatives()?);
        let notes = self.differences(running, &conversion, files.with_unnamed_overrides()?);
        conversion.warnings.extend(warnings);
        conversion.notes.extend(notes);
        for path in files.default_env_files()? {
            conversion.notes.push(format!(
                "The variables of {} were used. `stack deploy` ignores that file: if you deploy with it, compare the \
                 result with that of --stack.",
                path.display()
            ));
        }
        print_conversion(&conversion)
    }

    /// Returns the messages of the alternatives that do not give the same result as `conversion`.
    fn differences(&self, running: &[Service], conversion: &Conversion, alternatives: Vec<Alternative>) -> Vec<String> {
        let is_same = |other: Conversion| {
            other.document == conversion.document && other.warnings.len() <= conversion.warnings.len()
        };
        let mut messages = Vec::new();
        for Alternative { files, message } in alternatives {
            if !self.convert(running, &files).is_ok_and(is_same) || files.has_assumed_rule() {
                messages.push(message);
            }
        }
        messages
    }

    fn convert(&self, running: &[Service], files: &ImportFiles) -> Result<Conversion, Error> {
        let mut setup = Setup::default();
        setup.add_running_services(running.iter().map(|service| &service.spec), self.stack.as_deref());
        files.add_to(&mut setup)?;
        let mut conversion = setup.convert(&self.entrypoint)?;
        conversion.warnings.extend(files.traefik.warnings(&conversion.sources));
        Ok(conversion)
    }
}

/// Prints the override file, and the notes on standard error. The exit code warns if a router was left out, or if a
/// part of Traefik's configuration is unknown.
fn print_conversion(conversion: &Conversion) -> Result<u8, Error> {
    let Conversion {
        document,
        notes,
        warnings,
        routers,
        sources: _,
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
