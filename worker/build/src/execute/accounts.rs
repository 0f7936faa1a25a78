//! Resolves the `USER[:GROUP]` of `--chown` and `WORKDIR` with the stage's own `/etc/passwd` and `/etc/group`.

use std::io::{self, Read};
use std::path::Path;

use shoal_image::archive::Root;

use crate::error::BuildError;
use crate::limits::ACCOUNT_FILE_BYTES_MAX;

/// Returns the user ID and the group ID. Blocks.
pub(super) fn owner(root: &Root, text: &str) -> Result<(u32, u32), BuildError> {
    resolve(text, |path| {
        let mut bytes = Vec::new();
        match root
            .open_file(Path::new(path))
            .and_then(|file| file.take(ACCOUNT_FILE_BYTES_MAX).read_to_end(&mut bytes))
        {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(BuildError::io(format!("read {path}"))(error)),
            _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        }
    })
}

/// Without a group, a name implies the user's primary group, and a number implies the same number.
fn resolve(text: &str, read: impl Fn(&str) -> Result<String, BuildError>) -> Result<(u32, u32), BuildError> {
    // chown(2) reads the largest ID as "unchanged".
    let number = |text: &str| text.parse().ok().filter(|id| *id < u32::MAX);
    let find = |kind: &str, name: &str, path: &str, field: usize| {
        if let Some(id) = if name.is_empty() { Some(0) } else { number(name) } {
            return Ok(id);
        }
        let file = read(path)?;
        let line = file.lines().find(|line| line.split(':').next() == Some(name));
        let missing = || {
            format!(
                "unable to find {kind} {name}: no matching entries in {path}; add it in an earlier step or use a number"
            )
        };
        let id = line.and_then(|line| number(line.split(':').nth(field)?));
        id.or((name == "root").then_some(0))
            .ok_or_else(|| BuildError::invalid(missing()))
    };
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let uid = find("user", user, "/etc/passwd", 2)?;
    let gid = if group.is_empty() {
        find("user", user, "/etc/passwd", 3)?
    } else {
        find("group", group, "/etc/group", 2)?
    };
    Ok((uid, gid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_from_the_stage_and_numbers_need_no_entry() {
        let read = |path: &str| {
            Ok(if path == "/etc/passwd" {
                "apps:x:1:1::/:\napp:x:10:20::/:\n"
            } else {
                "staff:x:50:\n"
            }
            .to_owned())
        };
        for (text, ids) in [
            ("app", (10, 20)),
            ("app:staff", (10, 50)),
            ("10", (10, 10)),
            ("7:8", (7, 8)),
            (":8", (0, 8)),
        ] {
            assert_eq!(resolve(text, read), Ok(ids), "{text}");
        }
        assert!(
            resolve("none", read)
                .unwrap_err()
                .message
                .starts_with("unable to find user none")
        );
        assert!(
            resolve("app:app", read)
                .unwrap_err()
                .message
                .starts_with("unable to find group app")
        );
    }
}
