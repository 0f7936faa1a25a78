//! Resolves the process's user and groups against the container's passwd and group files. The files are untrusted and
//! are opened beneath the container's root.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use rustix::fs::OFlags;

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::root::Root;
use crate::limits::{ACCOUNT_FILE_BYTES_MAX, GROUPS_MAX};
use crate::plan::{PlannedUser, ProcessPlan};

/// A resolved user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResolvedUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Supplementary groups.
    pub(super) groups: Vec<u32>,
    pub(super) home: String,
}

/// Resolves the plan's user and groups.
pub(super) fn resolve(root: &Root, process: &ProcessPlan) -> Result<ResolvedUser, StartFailure> {
    match &process.user {
        PlannedUser::Names { user, groups } => {
            let passwd = read(root, "/etc/passwd")?;
            let group_file = read(root, "/etc/group")?;
            resolve_in(user, groups, &passwd, &group_file).map_err(|why| stage_failure(Stage::User, why))
        }
        PlannedUser::Ids { uid, gid, groups } => {
            let home = default_home(root, process, *uid);
            Ok(ResolvedUser {
                uid: *uid,
                gid: *gid,
                groups: groups.clone(),
                home,
            })
        }
    }
}

/// Returns the home directory of `uid`, or `/` if it is unknown or the process sets `HOME` itself. An unreadable passwd
/// file is not an error, because the process can do without a home.
fn default_home(root: &Root, process: &ProcessPlan, uid: u32) -> String {
    let from_env = process.env.iter().rev().find_map(|pair| pair.strip_prefix("HOME="));
    if from_env.is_some_and(|home| !home.is_empty()) {
        return "/".to_owned();
    }
    let passwd = read(root, "/etc/passwd").unwrap_or_default();
    let home = accounts(&passwd).find(|entry| entry.uid == uid).map(|entry| entry.home);
    home.filter(|home| !home.is_empty()).unwrap_or("/").to_owned()
}

/// Returns the UID and GID of `USER[:GROUP]`, given the content of a container's passwd and group files.
///
/// # Errors
/// Fails with a message for the user if a name has no entry.
pub fn resolve_user(user: &str, passwd: &str, group: &str) -> Result<(u32, u32), String> {
    resolve_in(user, &[], passwd, group).map(|resolved| (resolved.uid, resolved.gid))
}

/// Reads a passwd or group file. A missing file is treated as empty.
fn read(root: &Root, path: &str) -> Result<String, StartFailure> {
    let file = match root.open(Path::new(path), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => return Ok(String::new()),
        outcome => File::from(outcome.at(Stage::User, || path.to_owned())?),
    };
    if !file.metadata().at(Stage::User, || path.to_owned())?.is_file() {
        return Err(stage_failure(Stage::User, format!("{path} is not a regular file")));
    }
    let mut bytes = Vec::new();
    match file.take(ACCOUNT_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => return Ok(String::new()),
        outcome => outcome.at(Stage::User, || path.to_owned())?,
    };
    if bytes.len() > ACCOUNT_FILE_BYTES_MAX {
        return Err(stage_failure(
            Stage::User,
            format!("{path} is longer than {ACCOUNT_FILE_BYTES_MAX} bytes"),
        ));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Resolves `USER[:GROUP]` as Docker does: a numeric ID needs no entry, but a name does. The user's group memberships
/// apply only if no group is given. An empty user means root, and an empty group counts as not given.
///
/// `additional` names more supplementary groups. `passwd` and `group_file` are the contents of the two files.
fn resolve_in(user: &str, additional: &[String], passwd: &str, group_file: &str) -> Result<ResolvedUser, String> {
    let (user, given_group) = match user.split_once(':') {
        Some((user, "")) => (user, None),
        Some((user, group)) => (user, Some(group)),
        None => (user, None),
    };
    if user.contains('\0') {
        return Err(format!("user {user:?} contains a NUL byte"));
    }
    let wanted = if user.is_empty() { "0" } else { user };
    let number = parse_number(wanted)?;
    let entry = accounts(passwd).find(|entry| match number {
        Some(uid) => entry.uid == uid,
        None => entry.name == wanted,
    });
    let (uid, mut gid, home) = match (&entry, number) {
        (Some(entry), _) => (entry.uid, entry.gid, entry.home.to_owned()),
        (None, Some(uid)) => (uid, 0, "/".to_owned()),
        (None, None) => {
            return Err(format!(
                "unable to find user {wanted}: no matching entries in passwd file"
            ));
        }
    };
    let mut groups = Vec::new();
    if let Some(name) = given_group {
        gid = find_group(name, group_file)?;
    } else if let Some(account) = &entry {
        groups = groups_with_member(account.name, group_file);
    }
    for name in additional {
        groups.push(find_group(name, group_file)?);
    }
    // Include the primary group, or a setgid program could drop a group that is used to deny access (CVE-2022-36109).
    groups.push(gid);
    groups.sort();
    groups.dedup();
    if groups.len() > GROUPS_MAX {
        return Err(format!(
            "user {wanted} is in {} groups, more than {GROUPS_MAX}",
            groups.len()
        ));
    }
    let home = if home.is_empty() { "/".to_owned() } else { home };
    Ok(ResolvedUser { uid, gid, groups, home })
}

/// Returns the GIDs of the entries in the group file whose list of members includes `user_name`.
fn groups_with_member(user_name: &str, group_file: &str) -> Vec<u32> {
    let mut gids = Vec::new();
    for fields in lines(group_file) {
        let Some(members) = fields.get(3) else { continue };
        if members.split(',').any(|member| member == user_name)
            && let Some(gid) = gid_of(&fields)
        {
            gids.push(gid);
        }
    }
    gids
}

/// Resolves a group name or number to a GID.
fn find_group(wanted: &str, group_file: &str) -> Result<u32, String> {
    if let Some(gid) = parse_number(wanted)? {
        return Ok(gid);
    }
    let found = lines(group_file)
        .find(|fields| fields.first() == Some(&wanted))
        .and_then(|fields| gid_of(&fields));
    found.ok_or_else(|| format!("unable to find group {wanted}: no matching entries in group file"))
}

/// Parses a numeric ID, or returns `None` for a name. IDs above Docker's maximum (2^31 - 1) are rejected so that none
/// wraps around to another user.
fn parse_number(text: &str) -> Result<Option<u32>, String> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(None);
    }
    match text.parse::<u32>() {
        Ok(number) if number <= i32::MAX.cast_unsigned() => Ok(Some(number)),
        _ => Err(format!("uids and gids must be in range 0-{}: {text}", i32::MAX)),
    }
}

struct Account<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

/// Parses a passwd file, whose lines are `NAME:PASSWORD:UID:GID:GECOS:HOME:SHELL`. Malformed lines are skipped.
fn accounts(passwd: &str) -> impl Iterator<Item = Account<'_>> {
    lines(passwd).filter_map(|fields| {
        let uid = numeric_field(&fields, 2)?;
        let gid = numeric_field(&fields, 3)?;
        Some(Account {
            name: fields[0],
            uid,
            gid,
            home: fields.get(5).copied().unwrap_or("/"),
        })
    })
}

/// Returns the GID in a line of the group file, which is `NAME:PASSWORD:GID:MEMBERS`.
fn gid_of(fields: &[&str]) -> Option<u32> {
    numeric_field(fields, 2)
}

/// Returns `None` if the field is missing or is not a valid ID.
fn numeric_field(fields: &[&str], index: usize) -> Option<u32> {
    parse_number(fields.get(index)?).unwrap_or(None)
}

/// Splits each line of a passwd or group file into its fields, and skips blank lines and comments.
fn lines(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| line.split(':').collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\n# comment\nbroken\nweb:x:33:34:web:/var/www:/bin/sh\nbig:x:4294967296:0::/:\n";
    const GROUP: &str = "root:x:0:\nbin:x:1:root,web\nwww:x:34:\nlog:x:4:web\n";

    fn identity(user: &str) -> Result<(u32, u32, Vec<u32>, String), String> {
        resolve_in(user, &[], PASSWD, GROUP).map(|i| (i.uid, i.gid, i.groups, i.home))
    }

    #[test]
    fn users_resolve_as_docker_resolves_them() {
        assert_eq!(identity(""), Ok((0, 0, vec![0, 1], "/root".into())));
        assert_eq!(identity("web"), Ok((33, 34, vec![1, 4, 34], "/var/www".into())));
        assert_eq!(identity("33"), Ok((33, 34, vec![1, 4, 34], "/var/www".into())));
        assert_eq!(identity("web:log"), Ok((33, 4, vec![4], "/var/www".into())));
        assert_eq!(identity("1234"), Ok((1234, 0, vec![0], "/".into())));
        assert_eq!(identity("1234:5678"), Ok((1234, 5678, vec![5678], "/".into())));
        let more = resolve_in("web:34", &["7".into(), "log".into(), "7".into()], PASSWD, GROUP).unwrap();
        assert_eq!(more.groups, [4, 7, 34]);
    }

    #[test]
    fn invalid_users_do_not_fall_back_to_root() {
        for user in [
            "nobody",
            "web:nogroup",
            "4294967296",
            "2147483648",
            "root\0x",
            "-1",
            "+0",
            "0x0",
            " 0",
            "big",
        ] {
            assert!(identity(user).is_err(), "{user:?} was accepted: {:?}", identity(user));
        }
    }

    proptest! {
        #[test]
        fn only_an_explicit_root_resolves_to_uid_0(user in "\\PC{0,12}") {
            if let Ok((uid, ..)) = identity(&user) {
                let name = user.split(':').next().unwrap();
                let is_root = name.is_empty() || name == "root" || name.bytes().all(|b| b == b'0');
                prop_assert!(uid != 0 || is_root, "{user:?} became root");
            }
        }
    }

    #[test]
    fn an_empty_user_or_group_has_its_default() {
        for (user, expected) in [
            ("1000:", (1000, 0)),
            (":1000", (0, 1000)),
            (":", (0, 0)),
            ("web:", (5, 6)),
        ] {
            assert_eq!(resolve_user(user, "web:x:5:6::/:", ""), Ok(expected), "{user}");
        }
    }
}
