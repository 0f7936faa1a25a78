//! The `--label` flag. `rack=a,b,c` assigns the values to nodes round-robin, and `disk=ssd:2` labels only the first two
//! nodes.

use std::str::FromStr;

use shoal_api::types::SimulatedNode;

use crate::failure::FlagError;

/// A label to assign to simulated nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeLabel {
    /// The flag as the user wrote it, for error messages.
    text: String,
    key: String,
    /// Each value with its number of nodes. Values with `None` share the remaining nodes.
    values: Vec<(String, Option<usize>)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum NodeLabelError {
    #[error("write KEY=VALUE; rack=a,b,c assigns values round-robin, and disk=ssd:2 labels the first two nodes")]
    Form,
    #[error("invalid node count {0:?}: write for example disk=ssd:2")]
    Count(String),
}

impl FromStr for NodeLabel {
    type Err = NodeLabelError;

    fn from_str(text: &str) -> Result<Self, NodeLabelError> {
        let (key, values) = text
            .split_once('=')
            .filter(|(key, _)| !key.is_empty())
            .ok_or(NodeLabelError::Form)?;
        let parse_value = |text: &str| match text.rsplit_once(':') {
            Some((value, count)) => {
                let number = count.parse().map_err(|_| NodeLabelError::Count(count.to_owned()))?;
                Ok((value.to_owned(), Some(number)))
            }
            None => Ok((text.to_owned(), None)),
        };
        let values = values.split(',').map(parse_value).collect::<Result<_, _>>()?;
        Ok(Self {
            text: text.to_owned(),
            key: key.to_owned(),
            values,
        })
    }
}

impl NodeLabel {
    /// Assigns the label to the nodes, starting with the values that have a count.
    pub(super) fn assign(&self, nodes: &mut [SimulatedNode]) -> Result<(), FlagError> {
        // One value for each node, in the order of the nodes.
        let mut values: Vec<&String> = Vec::new();
        let mut round_robin_values: Vec<&String> = Vec::new();
        for (value, count) in &self.values {
            match count {
                Some(count) => values.extend(std::iter::repeat_n(value, *count)),
                None => round_robin_values.push(value),
            }
        }
        if values.len() > nodes.len() {
            return Err(FlagError::MoreLabels {
                label: self.text.clone(),
                nodes: nodes.len(),
            });
        }
        let remaining_nodes = nodes.len() - values.len();
        values.extend(round_robin_values.into_iter().cycle().take(remaining_nodes));
        for (node, value) in nodes.iter_mut().zip(values) {
            node.labels.insert(self.key.clone(), value.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned(text: &str) -> String {
        let mut nodes = vec![SimulatedNode::default(); 5];
        let label = match text.parse::<NodeLabel>() {
            Ok(label) => label,
            Err(error) => return error.to_string(),
        };
        if let Err(error) = label.assign(&mut nodes) {
            return error.to_string();
        }
        let value = |node: &SimulatedNode| node.labels.get("k").cloned().unwrap_or_else(|| "-".to_owned());
        nodes.iter().map(value).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn values_are_assigned_round_robin_or_by_count() {
        assert_eq!(assigned("k=a"), "a a a a a");
        assert_eq!(assigned("k=a,b"), "a b a b a");
        assert_eq!(assigned("k=a:2"), "a a - - -");
        assert_eq!(assigned("k=a,b:2,c"), "b b a c a");
        assert_eq!(assigned("k=a:6"), "--label k=a:6 applies to more nodes than exist (5)");
        assert!(assigned("k").starts_with("write KEY=VALUE") && assigned("=a").starts_with("write KEY=VALUE"));
        assert_eq!(
            assigned("k=a:b"),
            "invalid node count \"b\": write for example disk=ssd:2"
        );
    }
}
