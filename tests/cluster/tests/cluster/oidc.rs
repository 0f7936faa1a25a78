//! `shoal login --oidc` against a mock issuer. OpenSSL serves its keys over HTTPS and signs its RS256 tokens.

use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use shoal_cluster_tests::{Client, Follower, Swarm, UserShell};

/// On the spare host.
const ISSUER: &str = "https://10.99.0.2:8443";
const SERVE: &str = r#"cd "$0"; mkdir -p issuer/.well-known
    new() { name=$1; shift; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=$name -keyout $name.key -out $name.pem "$@"; }
    new ca
    new issuer -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:10.99.0.2
    n=$(openssl rsa -in issuer.key -noout -modulus | cut -d= -f2 | basenc -d --base16 | basenc -w0 --base64url | tr -d =)
    respond() { printf 'HTTP/1.0 200 OK\r\nContent-Length: %s\r\n\r\n%s' ${#1} "$1"; }
    cd issuer
    respond '{"issuer":"'$1'","jwks_uri":"'$1'/keys"}' >.well-known/openid-configuration
    respond '{"keys":[{"kty":"RSA","kid":"1","e":"AQAB","n":"'$n'"}]}' >keys
    exec openssl s_server -HTTP -accept 10.99.0.2:8443 -cert ../issuer.pem -key ../issuer.key"#;

/// Returns a script that signs a token with `key` and logs in. `changes` replace claims of a valid token.
fn login(key: &str, changes: &Value) -> String {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut claims = json!({"iss": ISSUER, "aud": "shoal", "iat": now, "exp": now + 300, "sub": "job-7", "repo": "42", "ref": "main"});
    for (name, value) in changes.as_object().into_iter().flatten() {
        claims[name] = value.clone();
    }
    let parts = [json!({"alg": "RS256", "kid": "1"}), claims];
    let message = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    format!(
        "signature=$(printf {message} | openssl dgst -sha256 -sign {key}.key | basenc -w0 --base64url | tr -d =)
        export SHOAL_OIDC_TOKEN={message}.$signature; shoal login --oidc -u ci"
    )
}

#[test]
fn a_matching_token_is_exchanged_for_a_short_lived_certificate() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    swarm.enable_users();
    let mut issuer = Follower::start(
        swarm
            .lan
            .command(2, "sh")
            .args(["-ec", SERVE])
            .arg(swarm.directory())
            .arg(ISSUER),
    );
    issuer.wait_line(&["ACCEPT"], Duration::from_secs(60));
    let trust = format!(
        "--oidc-issuer {ISSUER} --oidc-ca {}/ca.pem",
        swarm.directory().display()
    );
    let claims = "--oidc-claim repo=42 --oidc-claim ref=main";
    let user = UserShell::import(
        &swarm,
        &format!("create ci --role deployer --stack shop {trust} {claims}"),
    );
    let files = "$DOCKER_CONFIG/contexts/tls/*/docker";
    assert_eq!(user.run(&format!("ls {files}")).ok(), "ca.pem");
    let mut anonymous = swarm.connect_user(0, &json!({"CA": user.run(&format!("cat {files}/ca.pem")).ok()}));
    user.assert_refused(&[
        (&login("issuer", &json!({"ref": "feature"})), r#"claim "ref""#),
        (&login("issuer", &json!({"aud": "other"})), r#"claim "aud""#),
        (&login("issuer", &json!({"exp": 1_700_000_000})), "expired"),
        (&login("ca", &json!({})), "signed this token"),
        ("docker service ls", "no certificate"),
    ]);

    let certificates = ["first", "second"].map(|name| {
        assert_eq!(user.run(&login("issuer", &json!({}))).ok(), "Login Succeeded");
        user.run(&format!(
            "echo text | docker config create -l com.docker.stack.namespace=shop shop_{name} -"
        ))
        .ok();
        user.run(&format!("cat {files}/cert.pem")).ok().to_owned()
    });
    assert_ne!(certificates[0], certificates[1]);
    let lasts = |seconds: u32| {
        user.run(&format!("openssl x509 -in {files}/cert.pem -checkend {seconds}"))
            .code
            == 0
    };
    assert_eq!([14 * 60, 15 * 60 + 1].map(lasts), [true, false]);
    assert_eq!(
        swarm.cli_ok("audit --user ci --action login --result ok --format {{.Detail}}"),
        "job-7\njob-7"
    );

    // An address gets 30 attempts at once, and then one per second.
    let started = Instant::now();
    let attempt = json!({"User": "ci", "Token": "invalid"});
    anonymous.change_address();
    let statuses: Vec<u16> = (0..33)
        .map(|_| anonymous.post("/shoal/login", &attempt).status)
        .collect();
    assert_eq!(statuses, [401; 33]);
    assert!(
        started.elapsed() >= Duration::from_secs(3),
        "33 failed sign-ins took {:?}",
        started.elapsed()
    );
    user.run(&login("issuer", &json!({}))).ok();
}
