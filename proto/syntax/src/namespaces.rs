//! The container label through which a service runs in namespaces of the host or of another service.

use std::collections::BTreeMap;

use crate::label::{LabelError, NAMESPACES};

/// The namespaces that a service's tasks join. They get a new one of each kind that is `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Namespaces<'a> {
    /// Never [`Owner::Host`], because a service uses the host's network by attaching to the network named `host`.
    pub network: Option<Owner<'a>>,
    pub pid: Option<Owner<'a>>,
    pub ipc: Option<Owner<'a>>,
}

/// Whose namespace a task joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner<'a> {
    Host,
    /// The task of the service with this full name, on the same node.
    Service(&'a str),
}

impl<'a> Namespaces<'a> {
    /// Parses the labels of a service's container spec. Never pass an image's labels, because an image must not be
    /// able to enter the namespaces of the host or of another service.
    ///
    /// # Errors
    /// Fails if an entry is malformed, or repeats a kind.
    pub fn from_labels(labels: &'a BTreeMap<String, String>) -> Result<Self, LabelError> {
        let mut found = Self::default();
        let Some(list) = labels.get(NAMESPACES) else {
            return Ok(found);
        };
        for entry in list.split(',').map(str::trim) {
            let invalid = |fix| LabelError::invalid(NAMESPACES, entry, fix);
            let (kind, owner) = entry.split_once('=').unwrap_or((entry, ""));
            let owner = match owner.strip_prefix("service:") {
                Some(name) if !name.is_empty() => Owner::Service(name),
                None if owner == "host" => Owner::Host,
                _ => return Err(invalid("write KIND=host or KIND=service:NAME")),
            };
            let field = match kind {
                "network" if owner == Owner::Host => return Err(invalid("attach the service to the network host")),
                "network" => &mut found.network,
                "pid" => &mut found.pid,
                "ipc" => &mut found.ipc,
                _ => return Err(invalid("use the kind network, pid or ipc")),
            };
            if field.is_some() {
                return Err(invalid("name each kind once"));
            }
            *field = Some(owner);
        }
        Ok(found)
    }

    /// Returns the names of the services whose namespaces are joined. A name may be repeated.
    pub fn services(self) -> impl Iterator<Item = &'a str> {
        [self.network, self.pid, self.ipc]
            .into_iter()
            .filter_map(|owner| match owner? {
                Owner::Host => None,
                Owner::Service(name) => Some(name),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_at_most_one_owner() {
        let labels = |value: &str| BTreeMap::from([(NAMESPACES.to_owned(), value.to_owned())]);
        let valid = labels("network=service:app_vpn, pid=host");
        let expected = Namespaces {
            network: Some(Owner::Service("app_vpn")),
            pid: Some(Owner::Host),
            ipc: None,
        };
        assert_eq!(Namespaces::from_labels(&valid), Ok(expected));
        for value in [
            "",
            "pid",
            "pid=db",
            "pid=service:",
            "uts=host",
            "network=host",
            "ipc=host,ipc=service:db",
        ] {
            assert!(Namespaces::from_labels(&labels(value)).is_err(), "{value}");
        }
    }
}
