//! `shoal swarm upgrade`, `shoal node reboot` and `shoal node retire`.

use std::time::Duration;

use clap::Args;
use shoal_client::{Client, Endpoint};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_line};
use shoal_hosts::{Reboot, Repair, RetireOptions, Retirement, RolloutOptions, RolloutPlan, Ssh, Upgrade};

use super::flags::{ConfirmFlags, LocateFlags, PackageFlags};
use crate::flags::duration::PositiveNanoseconds;

#[derive(Args, Debug)]
struct RollingFlags {
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    locate: LocateFlags,
    /// How long to wait for a host to return, or for tasks to move or start
    #[arg(long, value_name = "duration", default_value = "15m")]
    timeout: PositiveNanoseconds,
    /// How long daemons and tasks must keep running after the first host, and after the last
    #[arg(long, value_name = "duration", default_value = "30s")]
    monitor: PositiveNanoseconds,
}

impl RollingFlags {
    fn options(&self) -> RolloutOptions {
        let timeout = Duration::from_nanos(self.timeout.0.unsigned_abs());
        RolloutOptions {
            locator: self.locate.clone().into(),
            timeout,
            monitor: Duration::from_nanos(self.monitor.0.unsigned_abs()),
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    packages: PackageFlags,
    #[command(flatten)]
    rolling: RollingFlags,
}

#[derive(Args, Debug)]
pub(crate) struct RebootArgs {
    /// Reboot every node
    #[arg(long, conflicts_with = "nodes")]
    all: bool,
    /// A shell command to run as root before each reboot, without a terminal; its failure stops the reboots
    #[arg(long, value_name = "command")]
    run: Option<String>,
    #[command(flatten)]
    rolling: RollingFlags,
    /// Names or IDs
    #[arg(required_unless_present = "all", value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct RetireArgs {
    /// Move tasks with their local volumes to other nodes
    #[arg(long)]
    move_volumes: bool,
    /// A path, read-only or anonymous volume, image or standby copy of the host that may be left behind
    #[arg(long, value_name = "path")]
    abandon: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    locate: LocateFlags,
    /// The node's name or ID
    #[arg(value_name = "NODE")]
    node: String,
}

pub(crate) async fn upgrade(args: UpgradeArgs, endpoint: Endpoint) -> Result<u8, Error> {
    let unfinished = |error| args.rolling.confirm.unfinished(error);
    let Some(client) = connect_after_repair(&args, endpoint).await.map_err(unfinished)? else {
        return Ok(EXIT_SUCCESS);
    };
    let mut upgrade = Upgrade::gather(&client, &args.packages.package, args.rolling.options()).await?;
    if upgrade.is_done() {
        let exceptions = except_for(upgrade.left_out());
        print_line(&format!("Every host already runs this release{exceptions}."))?;
        return Ok(EXIT_SUCCESS);
    }
    print_plan(&upgrade.plan().await?).map_err(unfinished)?;
    if args.rolling.confirm.proceed()? {
        let left_out = upgrade.apply().await.map_err(unfinished)?;
        let exceptions = except_for(&left_out);
        print_line(&format!("The swarm is upgraded{exceptions}."))?;
    }
    Ok(EXIT_SUCCESS)
}

/// Repairs the hosts whose daemons do not start, and connects. Returns `None` if a dry run ends at that repair.
async fn connect_after_repair(args: &UpgradeArgs, endpoint: Endpoint) -> Result<Option<Client>, Error> {
    let RolloutOptions { locator, timeout, .. } = args.rolling.options();
    let connection = Repair::find_manager(endpoint.clone()).await;
    let repair = Repair::gather(&endpoint, connection.as_ref().ok(), &args.packages.package, &locator).await?;
    let lines = repair.plan();
    if lines.is_empty() {
        return connection.map(Some).map_err(|error| endpoint.explain_lost_swarm(error));
    }
    lines.iter().try_for_each(|line| print_line(line))?;
    if !args.rolling.confirm.proceed()? {
        return Ok(None);
    }
    repair.apply(timeout).await?;
    Client::connect(endpoint).await.map(Some)
}

pub(crate) async fn reboot(args: RebootArgs, client: &Client) -> Result<u8, Error> {
    // `--all=false` satisfies the parser, and an empty list would select every node.
    if !args.all && args.nodes.is_empty() {
        return Err(Error::usage("no node to reboot", "name the nodes, or add --all"));
    }
    let mut reboot = Reboot::gather(client, &args.nodes, args.run, args.rolling.options()).await?;
    let unfinished = |error| args.rolling.confirm.unfinished(error);
    print_plan(&reboot.plan().await?).map_err(unfinished)?;
    if args.rolling.confirm.proceed()? && !reboot.is_empty() {
        let left_out = reboot.apply().await.map_err(unfinished)?;
        let exceptions = except_for(&left_out);
        print_line(&format!("The reboots are finished{exceptions}."))?;
    }
    Ok(EXIT_SUCCESS)
}

pub(crate) async fn retire(args: RetireArgs, client: &Client) -> Result<u8, Error> {
    let ssh = Ssh::new(&client.endpoint().config)?;
    let options = RetireOptions {
        moves_volumes: args.move_volumes,
        abandoned: args.abandon,
        locator: args.locate.into(),
    };
    let mut retirement = Retirement::gather(&ssh, client, &args.node, options).await?;
    let unfinished = |error| args.confirm.unfinished(error);
    for line in retirement.plan() {
        print_line(&line).map_err(unfinished)?;
    }
    if let Some(warning) = retirement.lock_warning() {
        note(&format!("WARNING: {warning}"));
    }
    if !args.confirm.proceed()? {
        return Ok(EXIT_SUCCESS);
    }
    retirement.apply().await.map_err(unfinished)?;
    if retirement.leaves_two_managers() {
        note("WARNING: the swarm has two managers, so losing either one blocks all changes; promote a third");
    }
    print_line(&format!("Node {} is retired.", retirement.name()))?;
    if retirement.has_checked_host() {
        note(
            "Only its volumes and the paths of current services were checked, except those that the plan lists as \
             unchecked. Look at those and at any other files before you delete the machine.",
        );
    } else {
        note("WARNING: its host was not checked for data; if it still exists, look before you delete it");
    }
    Ok(EXIT_SUCCESS)
}

/// Returns the end of the closing sentence, which names the hosts that were left out.
fn except_for(left_out: &[String]) -> String {
    match left_out {
        [] => String::new(),
        names => format!(", except for {}", names.join(", ")),
    }
}

fn print_plan(plan: &RolloutPlan) -> Result<(), Error> {
    for line in &plan.lines {
        print_line(line)?;
    }
    for warning in &plan.warnings {
        note(&format!("WARNING: {warning}"));
    }
    Ok(())
}
