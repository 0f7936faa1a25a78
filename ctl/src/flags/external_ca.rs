//! Parses the value of `--external-ca`, such as `protocol=cfssl,url=URL,cacert=FILE`. Other keys become options of the
//! CA.

use std::str::FromStr;

use shoal_api::types::ExternalCa;

use super::csv::{CsvError, fields, key_value, required};
use super::pem::{PemError, pem_file};

/// An external CA in the API's form, with the contents of its certificate file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExternalCaFlag(pub(crate) ExternalCa);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExternalCaError {
    #[error(transparent)]
    Csv(#[from] CsvError),
    #[error("the external-ca option needs a {0}= parameter: write protocol=cfssl,url=URL,cacert=FILE")]
    Missing(&'static str),
    #[error("unrecognized external CA protocol {0}: use cfssl")]
    Protocol(String),
    #[error("unable to read CA cert for external CA: {0}")]
    File(PemError),
    #[error("CA cert for external CA must be in PEM format")]
    Form,
}

impl FromStr for ExternalCaFlag {
    type Err = ExternalCaError;

    fn from_str(text: &str) -> Result<Self, ExternalCaError> {
        let mut external = ExternalCa::default();
        for field in fields(text)? {
            let (key, value) = key_value(&field);
            let value = required(&field, value)?.to_owned();
            match key.as_str() {
                "protocol" if !value.eq_ignore_ascii_case("cfssl") => return Err(ExternalCaError::Protocol(value)),
                "protocol" => external.protocol = value.to_ascii_lowercase(),
                "url" => external.url = value,
                "cacert" => match pem_file(&value) {
                    Ok(certificate) => external.ca_cert = certificate,
                    Err(PemError::Form) => return Err(ExternalCaError::Form),
                    Err(error) => return Err(ExternalCaError::File(error)),
                },
                _ => {
                    external.options.insert(key, value);
                }
            }
        }
        if external.protocol.is_empty() {
            return Err(ExternalCaError::Missing("protocol"));
        }
        if external.url.is_empty() {
            return Err(ExternalCaError::Missing("url"));
        }
        Ok(Self(external))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_protocol_url_and_options() {
        let parsed: ExternalCaFlag = "protocol=CFSSL,url=https://ca:8888/sign?a=b,k=v".parse().unwrap();
        assert_eq!(
            (&*parsed.0.protocol, &*parsed.0.url),
            ("cfssl", "https://ca:8888/sign?a=b")
        );
        assert_eq!(parsed.0.options["k"], "v");
    }
}
