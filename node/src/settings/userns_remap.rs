//! Resolves `--userns-remap` to the ID mappings of the containers' user namespace, from subuid(5) and subgid(5).

use nix::unistd::{Gid, Group, Uid, User};
use shoal_runtime::spec::{IdMappings, IdRange};

use super::error::SettingsError;
use crate::doctor::check_kernel_for_userns_remap;

/// The name that `default` stands for, as in Docker. It needs ranges, but no account.
const DEFAULT_USER: &str = "dockremap";

/// Parses `default` or `USER[:GROUP]`, as names or numbers.
pub(super) fn parse(value: &str) -> Result<IdMappings, SettingsError> {
    let resolved = check_kernel_for_userns_remap().and_then(|()| resolve(value));
    resolved.map_err(|remedy| SettingsError::invalid("userns-remap", value, remedy))
}

fn resolve(value: &str) -> Result<IdMappings, String> {
    let (user, group) = match value.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (value, None),
    };
    let user_names = if user == "default" {
        vec![DEFAULT_USER.to_owned()]
    } else {
        find_user(user)?
    };
    let group_names = group.map(find_group).transpose()?;
    // The group's ranges are preferred. If it has none, the user's ranges in /etc/subgid apply.
    let gid_owners = match &group_names {
        Some(group_names) => vec![group_names.as_slice(), user_names.as_slice()],
        None => vec![user_names.as_slice()],
    };
    let user_name = &user_names[0];
    Ok(IdMappings {
        uids: read_ranges("/etc/subuid", &[user_names.as_slice()], user_name)?,
        gids: read_ranges("/etc/subgid", &gid_owners, user_name)?,
    })
}

/// Returns the ranges in the file `path` of the first of `owners` that has any. Each owner is given as the list of
/// names under which the file may list it. `user_name` is for the error message.
fn read_ranges(path: &str, owners: &[&[String]], user_name: &str) -> Result<Vec<IdRange>, String> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(format!("failed to read {path}: {error}")),
    };
    for names in owners {
        let found = ranges(&text, names).map_err(|line| {
            format!("the line {line:?} of {path} is invalid: expected NAME:FIRST:COUNT with 32-bit numbers above 0")
        })?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Err(format!(
        "{path} has no ranges for {user_name}: add a line with unused IDs, such as {user_name}:231072:65536"
    ))
}

/// Looks up a user by name or ID. Returns its name and its ID, because /etc/subuid may list it under either.
fn find_user(text: &str) -> Result<Vec<String>, String> {
    let found = match text.parse() {
        Ok(uid) => User::from_uid(Uid::from_raw(uid)),
        Err(_) => User::from_name(text),
    };
    let Ok(Some(user)) = found else {
        return Err("no such user: expected default, or an existing USER[:GROUP]".to_owned());
    };
    Ok(vec![user.name, user.uid.to_string()])
}

/// Looks up a group by name or ID. Returns only its name, as a list for [`read_ranges`].
fn find_group(text: &str) -> Result<Vec<String>, String> {
    let found = match text.parse() {
        Ok(gid) => Group::from_gid(Gid::from_raw(gid)),
        Err(_) => Group::from_name(text),
    };
    let Ok(Some(group)) = found else {
        return Err("no such group: expected default, or an existing USER[:GROUP]".to_owned());
    };
    Ok(vec![group.name])
}

/// Maps the ranges of `names` to consecutive IDs from 0. The error is a line that is malformed or includes root.
fn ranges<'a>(text: &'a str, names: &[String]) -> Result<Vec<IdRange>, &'a str> {
    let mut found = Vec::new();
    let mut container = 0_u32;
    for line in text.lines().map(str::trim) {
        let Some((owner, range)) = line.split_once(':') else {
            continue;
        };
        if !names.iter().any(|name| name == owner) {
            continue;
        }
        let (host, size) = range.split_once(':').ok_or(line)?;
        let host: u32 = host.parse().map_err(|_| line)?;
        let size: u32 = size.parse().map_err(|_| line)?;
        if host == 0 || size == 0 || host.checked_add(size).is_none() {
            return Err(line);
        }
        found.push(IdRange { container, host, size });
        container = container.checked_add(size).ok_or(line)?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_the_name_and_the_number_are_joined() {
        let names = ["web", "7"].map(str::to_owned);
        let expected = [
            IdRange {
                container: 0,
                host: 500,
                size: 10,
            },
            IdRange {
                container: 10,
                host: 100,
                size: 5,
            },
        ];
        assert_eq!(
            ranges("# web:1:1\nweb:500:10\nwebs:x\n\n7:100:5\n", &names).unwrap(),
            expected
        );
        for line in ["web:0:65536", "web:1:0", "web:1", "web:1:2:3", "web:4294967295:2"] {
            assert_eq!(ranges(line, &names), Err(line));
        }
    }

    #[test]
    fn unknown_accounts_are_refused() {
        assert!(resolve("no-such-user").unwrap_err().starts_with("no such user"));
        assert!(resolve("0:no-such-group").unwrap_err().starts_with("no such group"));
    }
}
