//! `shoal swarm create`, `shoal node add` and `shoal context connect`.

use std::net::IpAddr;

use clap::Args;
use shoal_api::types::NodeRole;
use shoal_client::Client;
use shoal_client::select::Selection;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{agrees, note, print, print_line};
use shoal_hosts::{Addition, Creation, Destination, NewSwarm, Promotion, SetupOptions, Ssh};
use shoal_syntax::human::counted;

use super::flags::{ConfirmFlags, LocateFlags, SetupFlags};
use super::recovery::RecoveryFlags;
use crate::flags::enum_value::parse_enum;

#[derive(Args, Debug)]
struct JoinFlags {
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    setup: SetupFlags,
    /// An address, a subnet or an interface through which the nodes reach each other (default: the best that works)
    #[arg(long, value_name = "list", value_delimiter = ',')]
    advertise_addr: Vec<String>,
    /// [USER@]HOST or ssh://[USER@]HOST[:PORT], where the user is root or may use sudo
    #[arg(required = true, value_name = "DESTINATION")]
    destinations: Vec<Destination>,
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the context to create and select
    #[arg(long, value_name = "string", default_value = "shoal", value_parser = context_name)]
    #[arg(default_value_if("drill", "true", "drill"))]
    context: String,
    /// An unused IP address that follows the serving nodes
    #[arg(long, value_name = "ip")]
    floating_address: Vec<IpAddr>,
    /// How many of the first hosts become managers (default: 3, or 1 with fewer hosts)
    #[arg(long, value_name = "uint")]
    managers: Option<usize>,
    #[command(flatten)]
    join: JoinFlags,
    #[command(flatten, next_help_heading = "Recovery")]
    recovery: Box<RecoveryFlags>,
}

#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// Role of the new nodes ("worker", "manager") (default: worker, unless they complete three managers)
    #[arg(long, value_name = "string", value_parser = parse_enum::<NodeRole>)]
    role: Option<NodeRole>,
    #[command(flatten)]
    join: JoinFlags,
    #[command(flatten)]
    locate: LocateFlags,
}

#[derive(Args, Debug)]
pub(crate) struct ConnectArgs {
    /// Name of the context to create and select
    #[arg(long, value_name = "string", default_value = "shoal", value_parser = context_name)]
    name: String,
    /// Any host of the swarm, as [USER@]HOST or ssh://[USER@]HOST[:PORT]; the user is in the group docker, or may use sudo
    #[arg(value_name = "DESTINATION")]
    destination: Destination,
}

/// Accepts the names that `docker context create` does.
pub(crate) fn context_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.+-".contains(letter);
    let starts_with_alphanumeric = name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    if name.len() > 1 && starts_with_alphanumeric && name.chars().all(is_allowed) && name != "default" {
        return Ok(name.to_owned());
    }
    Err("use two or more letters, digits and \"_.+-\", starting with a letter or digit, and not \"default\"")
}

pub(crate) async fn create(args: CreateArgs, selection: &Selection) -> Result<u8, Error> {
    let CreateArgs {
        context,
        floating_address,
        managers,
        join,
        recovery,
    } = args;
    let JoinFlags {
        confirm,
        setup,
        advertise_addr,
        destinations,
    } = join;
    if let Some(count) = managers
        && !(1..=destinations.len()).contains(&count)
    {
        let hint = format!("choose from 1 to {}, the number of hosts", destinations.len());
        return Err(Error::usage(format!("invalid value {count} for --managers"), hint));
    }
    let recovery = recovery.read()?;
    let success = match &recovery {
        Some(options) if options.is_drill && !options.start_empty.is_empty() => {
            "The drill has finished. It has not proven the data that --start-empty gave up."
        }
        Some(options) if options.is_drill => "The drill has succeeded.",
        Some(_) => "The swarm is recovered.",
        None => "The swarm is ready. Deploy a Compose project with `shoal up`.",
    };
    let context_change = if recovery.as_ref().is_some_and(|options| options.is_drill) {
        format!("The drill gets the context {context:?}.\n")
    } else {
        format!(
            "The context {context:?} becomes the current one.\n\
             Your `docker` commands will go to this swarm too, which works only if `docker` is installed on the hosts.\n\
             To switch back, run `shoal context use NAME`; `shoal context ls` lists the names.\n"
        )
    };
    let ssh = Ssh::new(&selection.config_dir())?;
    let swarm = NewSwarm {
        context: context.clone(),
        destinations,
        managers,
        floating_addresses: floating_address,
        recovery,
    };
    let options = SetupOptions {
        addresses: advertise_addr,
        ..setup.into()
    };
    let mut creation = Creation::gather(&ssh, selection, swarm, &options).await?;
    let unfinished = |error| confirm.unfinished(error);
    if let Some(plan) = creation.describe() {
        print(&format!("{plan}{context_change}")).map_err(unfinished)?;
    }
    creation.setup.check()?;
    if confirm.proceed()? {
        creation.apply().await.map_err(unfinished)?;
        print_line(success)?;
    }
    Ok(EXIT_SUCCESS)
}

pub(crate) async fn add(args: AddArgs, client: &Client) -> Result<u8, Error> {
    let JoinFlags {
        confirm,
        setup,
        advertise_addr,
        destinations,
    } = args.join;
    let ssh = Ssh::new(&client.endpoint().config)?;
    let options = SetupOptions {
        addresses: advertise_addr,
        ..setup.into()
    };
    let mut addition = Addition::gather(&ssh, client, &destinations, args.role, &options, args.locate.into()).await?;
    let unfinished = |error| confirm.unfinished(error);
    if let Some(plan) = addition.setup.describe() {
        print(&plan).map_err(unfinished)?;
    }
    addition.setup.check()?;
    if confirm.proceed()? {
        addition.apply().await.map_err(unfinished)?;
        print_line("The nodes are ready.")?;
        if args.role.is_none() {
            offer_managers(client, confirm.asks()).await?;
        }
    }
    Ok(EXIT_SUCCESS)
}

/// Offers three managers to a swarm that has grown to three nodes. If `asks` is false, it only prints the command.
async fn offer_managers(client: &Client, asks: bool) -> Result<(), Error> {
    let Some(promotion) = Promotion::find(client).await? else {
        return Ok(());
    };
    let names = promotion.names();
    let command = format!("shoal node promote {}", names.join(" "));
    note("With three managers, the swarm would keep working after the loss of any one host.");
    if asks && agrees(&format!("Promote {}?", names.join(" and ")))? {
        promotion.apply(client).await?;
        return print_line("The swarm has three managers.");
    }
    note(&format!("To get them, run `{command}`."));
    Ok(())
}

pub(crate) async fn connect(args: ConnectArgs, selection: &Selection) -> Result<(), Error> {
    let config = selection.config_dir();
    let context = shoal_hosts::discover(&config, &args.name, &args.destination).await?;
    config.select_context(&args.name)?;
    print_line(&format!(
        "The context {:?} reaches {}, and is now the current one.",
        args.name,
        counted(context.managers.len(), "manager")
    ))?;
    if selection.context_name()? != args.name {
        note(&format!(
            "WARNING: a flag or a variable overrides it; use --context {}",
            args.name
        ));
    }
    Ok(())
}
