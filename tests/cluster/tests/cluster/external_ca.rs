//! Debian's cfssl acts as an external CA, both from `swarm init` and after rotating to the built-in CA and back.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::rc::Rc;
use std::time::Duration;

use shoal_cluster_tests::{CommandOutput, Lan, Swarm, run, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cfssl server with its own root CA, on the swarm's spare host.
struct Cfssl {
    lan: Rc<Lan>,
    number: usize,
    directory: PathBuf,
    url: String,
    child: Child,
}

impl Cfssl {
    fn start(swarm: &Swarm) -> Self {
        let number = swarm.hosts.len() + 1;
        let address = swarm.lan.address(number);
        let directory = swarm.directory().join("cfssl");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("config.json"), CONFIG).unwrap();
        fs::write(directory.join("root.json"), ROOT).unwrap();
        fs::write(directory.join("server.json"), SERVER.replace("ADDRESS", &address)).unwrap();
        let script = "cfssl gencert -initca root.json | cfssljson -bare root; \
                    cfssl gencert -ca root.pem -ca-key root-key.pem -config config.json server.json | cfssljson -bare server";
        run(
            swarm
                .lan
                .command(number, "sh")
                .current_dir(&directory)
                .args(["-ec", script]),
            TIMEOUT,
        )
        .ok();
        let url = format!("https://{address}:8888/api/v1/cfssl/sign");
        let child = serve(&swarm.lan, number, &directory);
        let cfssl = Self {
            lan: Rc::clone(&swarm.lan),
            number,
            directory,
            url,
            child,
        };
        cfssl.wait_ready();
        cfssl
    }

    fn wait_ready(&self) {
        wait_for("cfssl responds", TIMEOUT, || {
            let mut curl = self.lan.command(self.number, "curl");
            let output = run(
                curl.args(["-s", "--noproxy", "*", "--cacert", &self.root(), &self.url]),
                TIMEOUT,
            );
            if output.code == 0 { Ok(()) } else { Err(output.err) }
        });
    }

    fn root(&self) -> String {
        self.directory.join("root.pem").to_string_lossy().into_owned()
    }

    fn flag(&self) -> String {
        format!("protocol=cfssl,url={},cacert={}", self.url, self.root())
    }
}

impl Drop for Cfssl {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("failed to stop cfssl: {error}");
        }
    }
}

fn serve(lan: &Lan, number: usize, directory: &Path) -> Child {
    let log = fs::File::create(directory.join("log")).unwrap();
    lan.command(number, "cfssl")
        .current_dir(directory)
        .args(["serve", "-address", &lan.address(number), "-config", "config.json"])
        .args([
            "-ca",
            "root.pem",
            "-ca-key",
            "root-key.pem",
            "-tls-cert",
            "server.pem",
            "-tls-key",
            "server-key.pem",
        ])
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

#[test]
fn external_ca_signs_node_certificates() {
    let swarm = Swarm::unjoined(2);
    let mut cfssl = Cfssl::start(&swarm);
    let root = fs::read_to_string(cfssl.root()).unwrap();
    let unreachable = cfssl.flag().replace(":8888", ":1");
    let error = init(&swarm, &unreachable).expect_failure();
    assert!(error.contains("failed to reach the external CA at https://"), "{error}");
    init(&swarm, &cfssl.flag()).ok();
    let token = swarm.cli(0, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    let (remote, own) = (format!("{}:2377", swarm.hosts[0].address()), swarm.hosts[1].address());
    swarm
        .cli(
            1,
            &["swarm", "join", "--advertise-addr", &own, "--token", &token, &remote],
        )
        .ok();
    swarm.wait_ready(2);
    assert_eq!(swarm.cli(0, &["swarm", "ca"]).ok(), root.trim());
    // Rotate to a built-in root CA, which the external CA cross-signs, and back. The CLI waits for all nodes.
    swarm.cli(0, &["swarm", "ca", "--rotate", "--quiet"]).ok();
    assert_ne!(swarm.cli(0, &["swarm", "ca"]).ok(), root.trim());
    let back = [
        "swarm",
        "ca",
        "--rotate",
        "--quiet",
        "--ca-cert",
        &cfssl.root(),
        "--external-ca",
    ];
    let error = swarm.cli(0, &[&back[..], &[&unreachable]].concat()).expect_failure();
    assert!(error.contains("failed to reach the external CA at https://"), "{error}");
    swarm.cli(0, &[&back[..], &[&cfssl.flag()]].concat()).ok();
    assert_eq!(swarm.cli(0, &["swarm", "ca"]).ok(), root.trim());
    promotion_waits_for_the_external_ca(&swarm, &mut cfssl);
}

fn promotion_waits_for_the_external_ca(swarm: &Swarm, cfssl: &mut Cfssl) {
    cfssl.child.kill().and_then(|()| cfssl.child.wait()).unwrap();
    swarm.cli_ok("node promote host2");
    let has_failed = || {
        fs::read_to_string(swarm.hosts[1].log())
            .unwrap()
            .contains("failed to renew the certificate")
    };
    wait_until_eq("whether a renewal has failed", TIMEOUT, &true, has_failed);
    cfssl.child = serve(&cfssl.lan, cfssl.number, &cfssl.directory);
    let is_manager = || {
        swarm
            .cli(1, &["info", "--format", "{{.Swarm.ControlAvailable}}"])
            .out
            .trim()
            == "true"
    };
    wait_until_eq("whether the node is a manager", TIMEOUT, &true, is_manager);
}

fn init(swarm: &Swarm, external: &str) -> CommandOutput {
    swarm.cli(
        0,
        &[
            "swarm",
            "init",
            "--advertise-addr",
            &swarm.hosts[0].address(),
            "--external-ca",
            external,
        ],
    )
}

const ROOT: &str = r#"{"CN": "Example Root", "key": {"algo": "ecdsa", "size": 256}, "ca": {"expiry": "87600h"}}"#;
const SERVER: &str = r#"{"CN": "ca.example", "hosts": ["ADDRESS"], "key": {"algo": "ecdsa", "size": 256}}"#;
const CONFIG: &str = r#"{"signing": {
    "default": {"expiry": "2160h", "usages": ["signing", "key encipherment", "server auth", "client auth"]},
    "profiles": {"CA": {"expiry": "43800h", "usages": ["cert sign", "crl sign"], "ca_constraint": {"is_ca": true}}}
}}"#;
