//! Defines only the command that a command line names.
//!
//! Building the definitions of all commands takes more than half of the time of a short one. Clap's own `defer` cannot
//! be used instead, because the deferred arguments would not get Docker's conventions.
//!
//! If a command line parses with a partial definition, the full definition gives the same result. The full definition is
//! used for help, for errors, and for the commands that are not listed here.

use clap::{Args, Command, Subcommand};

use crate::container::{ContainerCommand, ContainerShortcut, ExecArgs, ListArgs, LogsArgs};
use crate::flags::ConnectionFlags;
use crate::image::{ImageCommand, ImageListArgs, ImageRemoveArgs, ImageShortcut, LoadArgs, PullArgs};
use crate::network::NetworkCommand;
use crate::node::NodeCommand;
use crate::secret_config::{ConfigCommand, SecretCommand};
use crate::service::ServiceCommand;
use crate::stack::{ComposeArgs, DownArgs, UpArgs};
use crate::status::StatusArgs;
use crate::system::{FormatArgs, InspectArgs, SystemCommand};
use crate::volume::VolumeCommand;

/// Returns the client's own flags and the command `name`, if it is one that scripts are likely to repeat.
pub(super) fn definition_of(name: &str) -> Option<Command> {
    let command = match name {
        "up" => with_arguments::<UpArgs>("up"),
        "down" => with_arguments::<DownArgs>("down"),
        "compose" => with_arguments::<ComposeArgs>("compose"),
        "status" => with_arguments::<StatusArgs>("status"),
        "ps" => with_arguments::<ListArgs>("ps"),
        "exec" => with_arguments::<ExecArgs>("exec"),
        "logs" => with_arguments::<LogsArgs>("logs"),
        "inspect" => with_arguments::<InspectArgs>("inspect"),
        "pull" => with_arguments::<PullArgs>("pull"),
        "load" => with_arguments::<LoadArgs>("load"),
        "images" => with_arguments::<ImageListArgs>("images"),
        "rmi" => with_arguments::<ImageRemoveArgs>("rmi"),
        "version" => with_arguments::<FormatArgs>("version"),
        "info" => with_arguments::<FormatArgs>("info"),
        "node" => with_subcommands::<NodeCommand>("node"),
        "service" => with_subcommands::<ServiceCommand>("service"),
        "secret" => with_subcommands::<SecretCommand>("secret"),
        "config" => with_subcommands::<ConfigCommand>("config"),
        "container" => with_subcommands::<ContainerCommand>("container"),
        "image" => with_subcommands::<ImageCommand>("image"),
        "network" => with_subcommands::<NetworkCommand>("network"),
        "volume" => with_subcommands::<VolumeCommand>("volume"),
        "system" => with_subcommands::<SystemCommand>("system"),
        _ if ContainerShortcut::has_subcommand(name) => return Some(ContainerShortcut::augment_subcommands(root())),
        _ if ImageShortcut::has_subcommand(name) => return Some(ImageShortcut::augment_subcommands(root())),
        _ => return None,
    };
    Some(root().subcommand(command))
}

fn root() -> Command {
    with_arguments::<ConnectionFlags>("shoal").disable_help_subcommand(true)
}

fn with_arguments<T: Args>(name: &'static str) -> Command {
    T::augment_args(Command::new(name))
}

fn with_subcommands<T: Subcommand>(name: &'static str) -> Command {
    T::augment_subcommands(Command::new(name))
        .subcommand_required(true)
        .arg_required_else_help(true)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::command::Arguments;

    /// Formats a command's definition for comparison, without its description and its position in the help.
    fn syntax(command: &Command) -> String {
        let command = command.clone().about(None).long_about(None).display_order(0);
        format!("{command:?}")
    }

    #[test]
    fn each_partial_definition_equals_its_part_of_the_full_one() {
        let full = Arguments::command();
        let mut compared = Vec::new();
        for command in full.get_subcommands() {
            let name = command.get_name();
            let Some(partial) = definition_of(name) else {
                continue;
            };
            assert!(partial.get_arguments().eq(full.get_arguments()), "{name}");
            assert_eq!(syntax(partial.find_subcommand(name).unwrap()), syntax(command));
            compared.push(name);
        }
        for name in ["up", "service", "run", "build"] {
            assert!(compared.contains(&name), "{name}");
        }
    }
}
