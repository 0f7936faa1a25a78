//! Verifies an OIDC token with its issuer's keys. Only RS256 and ES256 are accepted.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use shoal_syntax::access::OidcTrust;

use crate::limits::OIDC_CLOCK_SKEW;

/// The messages reveal no expected value, because anyone can cause them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the user has no OIDC issuer that signed this token")]
    Signature,
    #[error("the token has expired or is not valid yet: get a new one, and check the clocks")]
    Time,
    #[error("the token's claim {0:?} does not have the value that the user requires")]
    Claim(String),
    #[error("the issuer's keys could not be fetched: see the manager's log")]
    Issuer,
}

/// Returns the token's subject. `keys` are JSON Web Keys, and `now` is in seconds since 1970.
pub(super) fn verify(token: &str, keys: &[Value], trust: &OidcTrust, now: f64) -> Result<String, TokenError> {
    let claims = signed_claims(token, keys).ok_or(TokenError::Signature)?;
    if claims["exp"].as_f64().is_none_or(|end| end + OIDC_CLOCK_SKEW < now)
        || claims["nbf"].as_f64().is_some_and(|start| start - OIDC_CLOCK_SKEW > now)
    {
        return Err(TokenError::Time);
    }
    let own = trust.claims.iter().map(|(name, value)| (name.as_str(), value));
    match [("iss", &trust.issuer), ("aud", &trust.audience)]
        .into_iter()
        .chain(own)
        .find(|(name, wanted)| !has(&claims[name], wanted))
    {
        Some((name, _)) => Err(TokenError::Claim(name.to_owned())),
        None => Ok(claims["sub"].as_str().unwrap_or_default().to_owned()),
    }
}

fn has(claim: &Value, wanted: &str) -> bool {
    match claim {
        Value::String(text) => text == wanted,
        Value::Array(values) => values.iter().any(|value| value == wanted),
        Value::Bool(_) | Value::Number(_) => serde_json::from_str::<Value>(wanted).is_ok_and(|wanted| wanted == *claim),
        Value::Null | Value::Object(_) => false,
    }
}

fn signed_claims(token: &str, keys: &[Value]) -> Option<Value> {
    let decode = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
    let (message, signature) = token.rsplit_once('.')?;
    let (header, claims) = message.split_once('.')?;
    let header: Value =
        serde_json::from_slice(&decode(header)?).ok().filter(|header: &Value| header["crit"].is_null())?;
    let signature = decode(signature)?;
    keys.iter()
        .filter(|key| key["use"] != "enc" && (header["kid"].is_null() || key["kid"] == header["kid"]))
        .find_map(|key| {
            let part = |name: &str| decode(key[name].as_str()?);
            match (header["alg"].as_str()?, key["kty"].as_str()?) {
                ("RS256", "RSA") => RsaPublicKeyComponents { n: part("n")?, e: part("e")? }
                    .verify(&RSA_PKCS1_2048_8192_SHA256, message.as_bytes(), &signature)
                    .ok(),
                ("ES256", "EC") => {
                    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [vec![4], part("x")?, part("y")?].concat())
                        .verify(message.as_bytes(), &signature)
                        .ok()
                }
                _ => None,
            }
        })?;
    serde_json::from_slice(&decode(claims)?).ok()
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn encode(bytes: impl AsRef<[u8]>) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    #[test]
    fn only_a_signed_current_token_with_every_claim_is_accepted() {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pair = EcdsaKeyPair::from_pkcs8(
            algorithm,
            EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap().as_ref(),
            &random,
        )
        .unwrap();
        let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
        let keys = [json!({"kty": "EC", "kid": "1", "x": encode(x), "y": encode(y)})];
        let trust = OidcTrust {
            issuer: "https://ci".into(),
            audience: "shoal".into(),
            claims: [("project".into(), "7".into())].into(),
            roots: String::new(),
        };
        let token = |algorithm: &str, name: &str, value: Value| {
            let mut claims =
                json!({"iss": "https://ci", "aud": ["other", "shoal"], "exp": 1000, "project": 7, "sub": "job"});
            claims[name] = value;
            let message =
                format!("{}.{}", encode(json!({"alg": algorithm, "kid": "1"}).to_string()), encode(claims.to_string()));
            format!("{message}.{}", encode(pair.sign(&random, message.as_bytes()).unwrap()))
        };
        let check = |token: &str| verify(token, &keys, &trust, 900.0);
        let good = token("ES256", "nbf", json!(910));
        assert_eq!(check(&good), Ok("job".to_owned()));
        for (name, value) in [("exp", json!(800)), ("exp", Value::Null), ("nbf", json!(990))] {
            assert_eq!(check(&token("ES256", name, value)), Err(TokenError::Time));
        }
        for (name, value) in
            [("iss", json!("https://ci/")), ("aud", json!("other")), ("project", json!("70")), ("project", Value::Null)]
        {
            assert_eq!(check(&token("ES256", name, value)), Err(TokenError::Claim(name.to_owned())));
        }
        for algorithm in ["none", "HS256", "RS256"] {
            assert_eq!(check(&token(algorithm, "nbf", Value::Null)), Err(TokenError::Signature));
        }
        for index in 0..good.len() {
            assert_eq!(check(&[&good[..index], &good[index + 1..]].concat()), Err(TokenError::Signature));
        }
    }
}
