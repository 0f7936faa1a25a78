//! Chooses the manager to connect to: the most recently reported leader, otherwise round-robin.

use crate::limits::MANAGERS_MAX;

/// The known managers and the round-robin position.
#[derive(Debug)]
pub(super) struct ManagerPicker {
    managers: Vec<String>,
    /// Leader address from a redirect. It is tried once, before the list.
    hint: Option<String>,
    position: usize,
}

impl ManagerPicker {
    pub(super) fn new(managers: Vec<String>) -> Self {
        let mut picker = Self {
            managers: Vec::new(),
            hint: None,
            position: 0,
        };
        picker.replace(managers);
        picker
    }

    /// Replaces the list, which has the leader first. An empty list is ignored. Returns whether the list changed.
    pub(super) fn replace(&mut self, mut managers: Vec<String>) -> bool {
        managers.truncate(MANAGERS_MAX);
        if managers.is_empty() || managers == self.managers {
            return false;
        }
        self.managers = managers;
        self.position = 0;
        true
    }

    /// Records the leader address from a redirect.
    pub(super) fn hint(&mut self, leader: String) {
        self.hint = Some(leader);
    }

    /// Returns the next manager to try, or `None` if none is known.
    pub(super) fn next(&mut self) -> Option<String> {
        if let Some(hint) = self.hint.take() {
            return Some(hint);
        }
        // `max(1)` avoids a division by zero for an empty list.
        let candidate = self.managers.get(self.position % self.managers.len().max(1)).cloned();
        self.position = self.position.wrapping_add(1);
        candidate
    }

    /// Continues the round after this manager, so that it is tried last. The position cannot be relied on for that,
    /// because the list may have been replaced during the manager's session.
    pub(super) fn continue_after(&mut self, address: &str) {
        if let Some(index) = self.managers.iter().position(|manager| manager == address) {
            self.position = index + 1;
        }
    }

    /// Steps the round back, so that the manager most recently taken from the list is tried again. Called after a
    /// session ends.
    pub(super) fn retry_last(&mut self) {
        self.position = self.position.wrapping_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_comes_first_then_round_robin() {
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let mut picker = ManagerPicker::new(list(&["a:1", "b:1"]));
        assert_eq!(picker.next().as_deref(), Some("a:1"));
        picker.hint("c:1".into());
        assert_eq!(picker.next().as_deref(), Some("c:1"));
        assert_eq!(picker.next().as_deref(), Some("b:1"));
        assert_eq!(picker.next().as_deref(), Some("a:1"));
        assert!(picker.replace(list(&["d:1", "a:1"])));
        assert!(!picker.replace(Vec::new()));
        assert_eq!(picker.next().as_deref(), Some("d:1"));
        assert!(picker.replace(list(&["e:1", "a:1"])));
        picker.continue_after("e:1");
        assert_eq!(picker.next().as_deref(), Some("a:1"));
        assert_eq!(ManagerPicker::new(Vec::new()).next(), None);
    }
}
