//! Builds the administrator's floating command, with environment variables that name the holders and the serving nodes.

use shoal_proto::model::{FloatingStatus, Sensitive};

use crate::FloatingCommand;

/// Returns the command with its environment, or `None` if it must not run. It does not run while no node serves: it
/// might then delete all DNS records, whereas stale records may still work.
pub(super) fn wanted(command: &str, status: &FloatingStatus) -> Option<FloatingCommand> {
    if status.is_paused || status.serving.is_empty() {
        return None;
    }
    Some(FloatingCommand {
        command: Sensitive(command.to_owned()),
        environment: environment(status),
    })
}

fn environment(status: &FloatingStatus) -> Vec<(&'static str, String)> {
    let mut holders = Vec::new();
    for view in &status.addresses {
        if let Some(node) = &view.holder {
            holders.push(format!(
                "{} {} {} {}",
                view.address,
                word(&node.name),
                node.id,
                node.address
            ));
        }
    }
    let names: Vec<String> = status.serving.iter().map(|node| word(&node.name)).collect();
    let addresses: Vec<String> = status.serving.iter().map(|node| node.address.to_string()).collect();
    vec![
        ("SHOAL_HOLDERS", holders.join("\n")),
        ("SHOAL_SERVING_NAMES", names.join(" ")),
        ("SHOAL_SERVING_ADDRESSES", addresses.join(" ")),
    ]
}

/// Replaces the unsafe characters of a node's name. A node chooses its own name, which a script must not take for
/// several words, a pattern or an option.
fn word(name: &str) -> String {
    let mut word = String::new();
    for character in name.chars() {
        let is_inner_sign = !word.is_empty() && matches!(character, '.' | '-');
        let is_safe = character.is_ascii_alphanumeric() || is_inner_sign;
        word.push(if is_safe { character } else { '_' });
    }
    word
}
