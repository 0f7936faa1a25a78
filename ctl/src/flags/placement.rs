//! Parses the values of `--placement-pref`, such as `spread=node.labels.zone`, and `--generic-resource`, such as
//! `gpu=2`.

use std::str::FromStr;

/// A preference to spread tasks over the values of a label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpreadFlag(pub(crate) String);

/// An amount of a user-defined resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GenericAmount {
    pub(crate) kind: String,
    pub(crate) value: i64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PlacementError {
    #[error("placement preference must be of the format \"<strategy>=<arg>\", for example spread=node.labels.zone")]
    Form,
    #[error("unsupported placement preference {0} (only spread is supported)")]
    Strategy(String),
    #[error("invalid generic-resource format `{0}` expected `name=value`, for example gpu=2")]
    Amount(String),
    #[error(
        "invalid generic-resource request `{0}`, Named Generic Resources is not supported for service create or update"
    )]
    Named(String),
    #[error(
        "invalid generic resource specification: could not parse GenericResource: cannot ask for negative resource {0}"
    )]
    Negative(String),
}

impl FromStr for SpreadFlag {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Self, PlacementError> {
        let (strategy, descriptor) = text.split_once('=').ok_or(PlacementError::Form)?;
        if descriptor.contains('=') {
            return Err(PlacementError::Form);
        }
        if strategy != "spread" {
            return Err(PlacementError::Strategy(strategy.to_owned()));
        }
        Ok(Self(descriptor.to_owned()))
    }
}

impl FromStr for GenericAmount {
    type Err = PlacementError;

    fn from_str(text: &str) -> Result<Self, PlacementError> {
        let (kind, value) = text
            .split_once('=')
            .ok_or_else(|| PlacementError::Amount(text.to_owned()))?;
        match value.parse() {
            // A value that is not a number would name one unit, such as `gpu=UUID`, which a service cannot request.
            Err(_) => Err(PlacementError::Named(text.to_owned())),
            Ok(value) if value < 0 => Err(PlacementError::Negative(kind.to_owned())),
            Ok(value) if !kind.is_empty() => Ok(Self {
                kind: kind.to_owned(),
                value,
            }),
            Ok(_) => Err(PlacementError::Amount(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferences_and_amounts() {
        assert_eq!(
            "spread=node.labels.zone".parse::<SpreadFlag>().unwrap().0,
            "node.labels.zone"
        );
        assert_eq!(
            "gpu=2".parse::<GenericAmount>().unwrap(),
            GenericAmount {
                kind: "gpu".into(),
                value: 2
            }
        );
        assert!("gpu=UUID1".parse::<GenericAmount>().is_err());
    }
}
