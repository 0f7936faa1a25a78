//! `shoal` over mutual TLS, compared with `docker`.

use std::fs;

use crate::sandbox::{Sandbox, echo_daemon, named_daemon};
use crate::tls_proxy::{TlsProxy, create_certificates};

#[test]
fn tls_flags_variables_and_contexts_match_docker() {
    let sandbox = Sandbox::new();
    let certs = sandbox.path("certs");
    create_certificates(&certs);
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    fs::write(sandbox.path("other.pem"), other.cert.pem()).unwrap();
    fs::write(sandbox.path("other-key.pem"), other.signing_key.serialize_pem()).unwrap();
    let daemon = named_daemon("secure");
    let proxy = TlsProxy::start(&daemon, &certs);
    let host = format!("tcp://127.0.0.1:{}", proxy.port);
    let identity = "cert=certs/cert.pem,key=certs/key.pem";
    for (name, settings) in [
        ("mutual", format!("ca=certs/ca.pem,{identity}")),
        ("unverified", format!("skip-tls-verify=true,{identity}")),
        ("system-roots", identity.to_owned()),
        ("anonymous", "ca=certs/ca.pem".to_owned()),
    ] {
        sandbox.stdout(&format!("docker context create {name} --docker host={host},{settings}"));
    }
    let line = |environment: &str, program: &str, flags: &str| {
        format!("{environment} {program} {flags}")
            .replace("ADDRESS", &host)
            .replace("PORT", &proxy.port.to_string())
    };
    let certs_path = "DOCKER_CERT_PATH=certs";
    for (environment, flags) in [
        (
            "",
            "-H ADDRESS --tlsverify --tlscacert certs/ca.pem --tlscert certs/cert.pem --tlskey certs/key.pem",
        ),
        (certs_path, "-H ADDRESS --tlsverify --tlskey certs/key-pkcs1.pem"),
        (certs_path, "-H ADDRESS --tls --tlscacert other.pem"),
        (certs_path, "-H ADDRESS --tlsverify=false --tlscacert other.pem"),
        ("DOCKER_CERT_PATH=certs DOCKER_TLS=1 DOCKER_HOST=ADDRESS", ""),
        ("DOCKER_CONFIG=certs DOCKER_TLS_VERIFY=1 DOCKER_HOST=ADDRESS", ""),
        ("", "-c mutual"),
        ("", "-c unverified"),
        ("SSL_CERT_FILE=certs/ca.pem", "-c system-roots"),
    ] {
        for program in ["docker", "shoal"] {
            assert_eq!(sandbox.reached_by(&line(environment, program, flags)), "secure");
        }
    }
    daemon.take();
    for (environment, flags, message) in [
        (certs_path, "-H ADDRESS", "add --tlsverify"),
        (
            certs_path,
            "-H ADDRESS --tlsverify --tlscacert other.pem",
            "UnknownIssuer",
        ),
        (
            "DOCKER_CERT_PATH=certs DOCKER_TLS_VERIFY=0",
            "-H ADDRESS --tls=false --tlscacert other.pem",
            "UnknownIssuer",
        ),
        (certs_path, "-H tcp://localhost:PORT --tlsverify", "not valid for name"),
        (
            certs_path,
            "-H ADDRESS --tlsverify --tlscert other.pem --tlskey other-key.pem",
            "your client certificate",
        ),
        (
            certs_path,
            "-H ADDRESS --tlsverify --tlscert other.pem",
            "does not match the certificate other.pem",
        ),
        (
            certs_path,
            "-H ADDRESS --tlsverify --tlskey other.pem",
            "other.pem: expected an unencrypted private key",
        ),
        (
            certs_path,
            "-H ADDRESS --tlsverify --tlscacert other-key.pem",
            "other-key.pem: expected a certificate",
        ),
        ("", "-H ADDRESS --tlsverify", ".docker/ca.pem: no such file"),
        ("", "-H ADDRESS --tlscacert certs/ca.pem", "require TLS"),
        ("", "-c anonymous", "your client certificate"),
        ("SSL_CERT_FILE=other.pem", "-c system-roots", "UnknownIssuer"),
    ] {
        sandbox.assert_fails(&(line(environment, "docker", flags) + " volume ls"), "");
        sandbox.assert_fails(&(line(environment, "shoal", flags) + " volume ls"), message);
    }
    sandbox.assert_fails("shoal -c unverified --tlsverify volume ls", "TLS flags do not apply");
    assert!(daemon.take().is_empty());

    let echo = echo_daemon();
    let proxy = TlsProxy::start(&echo, &certs);
    sandbox.assert_exec_echoes(&format!(
        "{certs_path} shoal --tlsverify -H tcp://127.0.0.1:{}",
        proxy.port
    ));
}
