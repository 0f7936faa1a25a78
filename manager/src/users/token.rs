//! Verifies an ID token with its issuer's keys, by OpenID Connect Core 1.0, sections 2 and 3.1.3.7.
//!
//! Only RS256 and ES256 are accepted. Shoal sends no authentication request, so there is no `nonce`, `acr` or
//! `auth_time` to compare.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use shoal_syntax::access::OidcTrust;

use crate::limits::OIDC_CLOCK_SKEW;

/// The reason why a token is rejected. The messages reveal no expected value, because anyone can cause them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the user has no OIDC issuer that signed this token")]
    Signature,
    #[error("the token has expired or is not valid yet: get a new one, and check the clocks")]
    Time,
    #[error("the token's claim {0:?} does not have the value that the user requires")]
    Claim(String),
    #[error("the token lacks the claim {0:?}: use an OpenID Connect ID token")]
    Missing(&'static str),
    #[error("the issuer's keys could not be fetched: see the manager's log")]
    Issuer,
}

/// Returns the token's subject. `keys` are JSON Web Keys, and `now` is in seconds since 1970.
pub(super) fn verify(token: &str, keys: &[Value], trust: &OidcTrust, now: f64) -> Result<String, TokenError> {
    let claims = signed_claims(token, keys).ok_or(TokenError::Signature)?;
    check_lifetime(&claims, now)?;
    let subject = claims["sub"]
        .as_str()
        .filter(|subject| !subject.is_empty())
        .ok_or(TokenError::Missing("sub"))?;
    require("iss", claims["iss"] == trust.issuer)?;
    require("aud", has_trusted_audiences(&claims["aud"], trust))?;
    require("azp", is_trusted_party(&claims["azp"], subject, trust))?;
    for (name, wanted) in &trust.claims {
        require(name, has(&claims[name], wanted))?;
    }
    Ok(subject.to_owned())
}

/// Fails with an error that names the claim, unless the condition on it `is_met`.
fn require(claim_name: &str, is_met: bool) -> Result<(), TokenError> {
    if is_met {
        Ok(())
    } else {
        Err(TokenError::Claim(claim_name.to_owned()))
    }
}

/// Checks the `aud` claim, which is one audience or a list. It must include the configured audience. Any further
/// audience could replay the token here, so it is accepted only if the user's required claims name it.
fn has_trusted_audiences(claim: &Value, trust: &OidcTrust) -> bool {
    let audiences = match claim.as_array() {
        Some(list) => list.as_slice(),
        None => std::slice::from_ref(claim),
    };
    let is_configured = |audience: &Value| *audience == trust.audience;
    let is_required = |audience: &Value| trust.claims.get("aud").is_some_and(|required| audience == required);
    let are_all_trusted = audiences
        .iter()
        .all(|audience| is_configured(audience) || is_required(audience));
    audiences.iter().any(is_configured) && are_all_trusted
}

/// Checks the optional `azp` claim, which names the party that requested the token. That may be the configured
/// audience, or the subject, because a service account requests its own tokens. If the user's required claims include
/// `azp`, it is compared together with those instead.
fn is_trusted_party(party: &Value, subject: &str, trust: &OidcTrust) -> bool {
    party.is_null() || *party == trust.audience || party == subject || trust.claims.contains_key("azp")
}

/// Checks the times of issue (`iat`), of the start (`nbf`, which is optional) and of expiry (`exp`).
fn check_lifetime(claims: &Value, now: f64) -> Result<(), TokenError> {
    if claims["iat"].is_null() {
        return Err(TokenError::Missing("iat"));
    }
    let has_passed = |name: &str| {
        claims[name]
            .as_f64()
            .is_some_and(|start| start - OIDC_CLOCK_SKEW <= now)
    };
    let is_issued = has_passed("iat");
    let has_started = claims["nbf"].is_null() || has_passed("nbf");
    let has_expired = claims["exp"].as_f64().is_none_or(|end| end + OIDC_CLOCK_SKEW <= now);
    if !is_issued || !has_started || has_expired {
        return Err(TokenError::Time);
    }
    Ok(())
}

/// Returns whether a claim is the wanted value, or is a list that contains it.
fn has(claim: &Value, wanted: &str) -> bool {
    match claim {
        Value::String(text) => text == wanted,
        Value::Array(values) => values.iter().any(|value| value == wanted),
        Value::Bool(_) | Value::Number(_) => serde_json::from_str::<Value>(wanted).is_ok_and(|wanted| wanted == *claim),
        Value::Null | Value::Object(_) => false,
    }
}

/// Returns the token's claims if one of `keys` has signed it.
fn signed_claims(token: &str, keys: &[Value]) -> Option<Value> {
    let (message, signature) = token.rsplit_once('.')?;
    let (header, claims) = message.split_once('.')?;
    let header: Value = serde_json::from_slice(&decode(header)?).ok()?;
    // `crit` lists extensions that the recipient must understand, and Shoal implements none.
    if !header["crit"].is_null() {
        return None;
    }
    let signature = decode(signature)?;
    let algorithm = &header["alg"];
    let is_signed = keys
        .iter()
        .filter(|key| header["kid"].is_null() || key["kid"] == header["kid"])
        .filter(|key| may_verify(key, algorithm))
        .any(|key| has_signed(key, algorithm, message.as_bytes(), &signature));
    if !is_signed {
        return None;
    }
    serde_json::from_slice(&decode(claims)?).ok()
}

/// Returns whether `signature` is this key's signature of `message`. A malformed key has signed nothing.
fn has_signed(key: &Value, algorithm: &Value, message: &[u8], signature: &[u8]) -> bool {
    /// The first byte of an uncompressed elliptic curve point (SEC 1).
    const UNCOMPRESSED: u8 = 4;
    let part = |name: &str| decode(key[name].as_str()?);
    match (algorithm.as_str(), key["kty"].as_str()) {
        (Some("RS256"), Some("RSA")) => {
            let (Some(n), Some(e)) = (part("n"), part("e")) else {
                return false;
            };
            let public_key = RsaPublicKeyComponents { n, e };
            public_key
                .verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
                .is_ok()
        }
        (Some("ES256"), Some("EC")) if key["crv"] == "P-256" => {
            let (Some(x), Some(y)) = (part("x"), part("y")) else {
                return false;
            };
            let point = [vec![UNCOMPRESSED], x, y].concat();
            let public_key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point);
            public_key.verify(message, signature).is_ok()
        }
        _ => false,
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Returns whether the issuer has published the key for signatures with this algorithm (RFC 7517, section 4).
fn may_verify(key: &Value, algorithm: &Value) -> bool {
    (key["use"].is_null() || key["use"] == "sig")
        && (key["key_ops"].is_null() || has(&key["key_ops"], "verify"))
        && (key["alg"].is_null() || key["alg"] == *algorithm)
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
        let keys = [json!({"kty": "EC", "crv": "P-256", "kid": "1", "x": encode(x), "y": encode(y)})];
        let trust = OidcTrust {
            issuer: "https://ci".into(),
            audience: "shoal".into(),
            claims: [("project".into(), "7".into())].into(),
            roots: String::new(),
        };
        let token = |algorithm: &str, name: &str, value: Value| {
            let mut claims =
                json!({"iss": "https://ci", "aud": ["shoal"], "iat": 890, "exp": 1000, "project": 7, "sub": "job"});
            claims[name] = value;
            let message = format!(
                "{}.{}",
                encode(json!({"alg": algorithm, "kid": "1"}).to_string()),
                encode(claims.to_string())
            );
            format!("{message}.{}", encode(pair.sign(&random, message.as_bytes()).unwrap()))
        };
        let check = |token: &str| verify(token, &keys, &trust, 900.0);
        let good = token("ES256", "nbf", json!(910));
        assert_eq!(check(&good), Ok("job".to_owned()));
        let with = |name: &str, value: Value| check(&token("ES256", name, value));
        for (name, value) in [
            ("exp", json!(800)),
            ("exp", Value::Null),
            ("nbf", json!(990)),
            ("nbf", json!("0")),
            ("iat", json!(990)),
        ] {
            assert_eq!(with(name, value), Err(TokenError::Time), "{name}");
        }
        for (name, value) in [("iat", Value::Null), ("sub", Value::Null), ("sub", json!(""))] {
            assert_eq!(with(name, value), Err(TokenError::Missing(name)));
        }
        for (name, value) in [
            ("iss", json!("https://ci/")),
            ("iss", json!(["https://ci"])),
            ("aud", json!("other")),
            ("aud", json!([])),
            ("aud", json!(["other", "shoal"])),
            ("azp", json!("other")),
            ("project", json!("70")),
            ("project", Value::Null),
        ] {
            assert_eq!(with(name, value), Err(TokenError::Claim(name.to_owned())));
        }
        for (name, value) in [("aud", "shoal"), ("azp", "shoal"), ("azp", "job")] {
            assert_eq!(with(name, json!(value)), Ok("job".to_owned()));
        }
        for (name, value) in [("aud", json!(["other", "shoal"])), ("azp", json!("other"))] {
            let trust = OidcTrust {
                claims: [(name.into(), "other".into())].into(),
                ..trust.clone()
            };
            assert_eq!(
                verify(&token("ES256", name, value), &keys, &trust, 900.0),
                Ok("job".to_owned())
            );
        }
        for (name, value) in [
            ("use", json!("enc")),
            ("key_ops", json!(["encrypt"])),
            ("alg", json!("ES384")),
            ("crv", json!("secp256k1")),
        ] {
            let mut keys = keys.clone();
            keys[0][name] = value;
            assert_eq!(
                verify(&good, &keys, &trust, 900.0),
                Err(TokenError::Signature),
                "{name}"
            );
        }
        for algorithm in ["none", "HS256", "RS256"] {
            assert_eq!(check(&token(algorithm, "nbf", Value::Null)), Err(TokenError::Signature));
        }
        for index in 0..good.len() {
            assert_eq!(
                check(&[&good[..index], &good[index + 1..]].concat()),
                Err(TokenError::Signature)
            );
        }
    }
}
