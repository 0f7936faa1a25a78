//! The value of `--chmod`: an octal mode, or a symbolic one as chmod(1) takes, such as `u=rwX,go=rX`.

use serde::Serialize;

use crate::error::BuildError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) enum Chmod {
    Octal(u32),
    Symbolic(Vec<Clause>),
}

/// One operation of a symbolic mode, such as the `go+r` in `go+r-w`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Clause {
    /// The mode bits that belong to the clause's users (`u`, `g`, `o` or `a`).
    mask: u32,
    operator: char,
    permissions: String,
}

impl Chmod {
    pub(super) fn parse(text: &str) -> Result<Self, BuildError> {
        let parsed = match u32::from_str_radix(text, 8) {
            Ok(mode) => (mode <= 0o7777).then_some(Self::Octal(mode)),
            Err(_) => text
                .split(',')
                .map(clauses)
                .collect::<Option<Vec<_>>>()
                .map(|all| Self::Symbolic(all.concat())),
        };
        let remedy = "use an octal mode up to 7777, or a symbolic one such as u=rwX,go=rX";
        parsed.ok_or_else(|| BuildError::invalid(format!("invalid chmod parameter: '{text}': {remedy}")))
    }

    /// Returns the new mode of an entry that has `mode`.
    pub(crate) fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        match self {
            Self::Octal(mode) => *mode,
            Self::Symbolic(clauses) => {
                let is_executable = is_directory || mode & 0o111 != 0;
                clauses
                    .iter()
                    .fold(mode, |current, clause| clause.apply(current, is_executable))
            }
        }
    }
}

impl Clause {
    /// Returns the mode after this clause. `X` counts only if the entry `is_executable` before the first clause.
    fn apply(&self, mode: u32, is_executable: bool) -> u32 {
        let mut bits = 0;
        for permission in self.permissions.chars() {
            bits |= match permission {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                'X' if is_executable => 0o111,
                's' => 0o6000,
                't' => 0o1000,
                // These copy the current permissions of one class of users. The product repeats them for all three.
                'u' => ((mode >> 6) & 7) * 0o111,
                'g' => ((mode >> 3) & 7) * 0o111,
                'o' => (mode & 7) * 0o111,
                _ => 0,
            };
        }
        bits &= self.mask;
        match self.operator {
            '+' => mode | bits,
            '-' => mode & !bits,
            // The operator is `=`.
            _ => (mode & !self.mask) | bits,
        }
    }
}

/// Parses one item of the list, such as `go+r-w`.
fn clauses(text: &str) -> Option<Vec<Clause>> {
    const OPERATORS: [char; 3] = ['+', '-', '='];
    let (users, actions) = text.split_at(text.find(OPERATORS)?);
    // Naming no users means all of them.
    let users = if users.is_empty() { "a" } else { users };
    let mut mask = 0;
    for user in users.chars() {
        mask |= match user {
            'u' => 0o4700,
            'g' => 0o2070,
            'o' => 0o1007,
            'a' => 0o7777,
            _ => return None,
        };
    }
    let operators = actions.chars().filter(|char| OPERATORS.contains(char));
    // `actions` begins with an operator, so the first piece of the split is empty.
    let permission_lists = actions.split(OPERATORS).skip(1);
    let mut clauses = Vec::new();
    for (operator, permissions) in operators.zip(permission_lists) {
        if !permissions.chars().all(|permission| "rwxXstugo".contains(permission)) {
            return None;
        }
        clauses.push(Clause {
            mask,
            operator,
            permissions: permissions.to_owned(),
        });
    }
    Some(clauses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_change_as_with_chmod() {
        for (text, before, file, directory) in [
            ("0750", 0o4644, 0o750, 0o750),
            ("+x", 0o644, 0o755, 0o755),
            ("u=rwX,go=rX", 0o600, 0o644, 0o755),
            ("a+X", 0o700, 0o711, 0o711),
            ("go+r-w,u+s", 0o622, 0o4644, 0o4644),
            ("g=u,o=", 0o645, 0o660, 0o660),
        ] {
            let chmod = Chmod::parse(text).unwrap();
            assert_eq!(
                (chmod.apply(before, false), chmod.apply(before, true)),
                (file, directory),
                "{text}"
            );
        }
        for malformed in ["17777", "888", "rwx", "z+x", "u+y", "u+x,"] {
            assert!(Chmod::parse(malformed).is_err(), "{malformed}");
        }
    }
}
