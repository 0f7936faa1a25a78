//! Finds a directory's place in its Git repository. It reads Git's files, because a CI image may lack `git`.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::directory::normalize;
use crate::disk::{Disk, Found};

/// A place that is the same in every clone and worktree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GitPosition {
    /// The last part of the URL of the remote `origin`, without `.git`. A repository without that remote has the name of
    /// its directory, which is what its clones see.
    repository: String,
    /// The path in that URL before the name, such as a team. Empty unless the remote is on a server.
    owner: PathBuf,
    /// The path from the root of the working tree.
    pub(crate) path: PathBuf,
}

impl GitPosition {
    pub(crate) fn is_in_repository_of(&self, other: &Self) -> bool {
        let has_no_owner = |position: &Self| position.owner.as_os_str().is_empty();
        let is_same_owner = self.owner == other.owner || has_no_owner(self) || has_no_owner(other);
        self.repository == other.repository && is_same_owner
    }
}

/// Returns the root of the working tree that contains the directory.
pub(crate) fn working_tree<'a>(disk: &dyn Disk, directory: &'a Path) -> Option<&'a Path> {
    directory
        .ancestors()
        .find(|root| disk.find(&root.join(".git")) != Found::Nothing)
}

pub(crate) fn position(disk: &dyn Disk, directory: &Path) -> Option<GitPosition> {
    let root = working_tree(disk, directory)?;
    let git_directory = common_directory(disk, root);
    let config = disk.read_text(&git_directory.join("config")).unwrap_or_default();
    let local_location = git_directory.to_string_lossy();
    let (owner, repository) = owner_and_name(origin_url(&config).unwrap_or(&local_location));
    Some(GitPosition {
        repository: repository.to_owned(),
        owner,
        path: directory.strip_prefix(root).ok()?.to_owned(),
    })
}

/// Returns the directory with the repository's configuration. In a worktree or a submodule, `.git` is a file that leads
/// there.
fn common_directory(disk: &dyn Disk, root: &Path) -> PathBuf {
    let mut directory = root.join(".git");
    if let Some(text) = disk.read_text(&directory)
        && let Some(target) = text.trim().strip_prefix("gitdir: ")
    {
        directory = root.join(target);
    }
    if let Some(target) = disk.read_text(&directory.join("commondir")) {
        directory = directory.join(target.trim());
    }
    normalize(&directory)
}

fn origin_url(config: &str) -> Option<&str> {
    let after_header = config
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != "[remote \"origin\"]")
        .skip(1);
    let mut settings = after_header
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='));
    settings.find(|(key, _)| key.trim() == "url").map(|(_, url)| url.trim())
}

/// Returns `team` and `shop` for `git@example.com:team/shop.git`. A local path, such as `/home/alice/shop/.git`, has no owner.
fn owner_and_name(location: &str) -> (PathBuf, &str) {
    let location = location
        .trim_end_matches(['/', '.'])
        .trim_end_matches(".git")
        .trim_end_matches('/');
    let name = location.rsplit(['/', ':']).next().unwrap_or_default();
    let server_and_path = match location.split_once("://") {
        Some(("file", _)) => None,
        Some((_, address)) => address.split_once('/'),
        None => location.split_once(':'),
    };
    let owner = server_and_path
        .and_then(|(_, path)| path.strip_suffix(name))
        .unwrap_or_default();
    let parts: Vec<&str> = owner.split('/').filter(|part| !part.is_empty()).collect();
    // A repository's SSH and HTTPS URLs must give the same owner. So drop the segments that only one of them has: `v3`
    // and `_git` on Azure DevOps, and `scm` on Bitbucket.
    let parts = match parts[..] {
        ["v3", organization, project] | [organization, project, "_git"] => vec![organization, project],
        ["scm", project] if location.contains("://") => vec![project],
        _ => parts,
    };
    (parts.into_iter().map(str::to_lowercase).collect(), name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_same(first: &str, second: &str) -> bool {
        let [first, second] = [first, second].map(|location| {
            let (owner, name) = owner_and_name(location);
            GitPosition {
                repository: name.to_owned(),
                owner,
                path: PathBuf::new(),
            }
        });
        first.is_in_repository_of(&second)
    }

    #[test]
    fn the_addresses_of_one_repository_match_and_those_of_two_do_not() {
        for (first, second, expected) in [
            ("git@h:team/shop.git", "https://ci:token@h/Team/shop", true),
            ("ssh://git@h:7999/team/shop.git", "https://h/scm/team/shop.git", true),
            ("git@h:v3/org/shop/deploy", "https://org@h/org/shop/_git/deploy", true),
            ("git@h:team/shop.git", "/home/alice/shop/.git", true),
            ("git@h:team/shop.git", "git@h:team/blog.git", false),
            ("git@h:shop/v3/deploy.git", "git@h:shop/deploy.git", false),
            ("git@h:infra/deploy.git", "git@h:blog/infra/deploy.git", false),
            ("git@h:shop/infra/deploy.git", "git@h:blog/infra/deploy.git", false),
            (
                "https://h/org/shop/_git/deploy",
                "https://h/org/blog/_git/deploy",
                false,
            ),
        ] {
            assert_eq!(are_same(first, second), expected, "{first} {second}");
        }
    }
}
