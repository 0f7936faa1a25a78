//! Debian's cfssl signs for a swarm: from its beginning, and in place of the managers again after they did it themselves.

#![expect(clippy::unwrap_used, reason = "a test fails where it breaks")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::rc::Rc;
use std::time::Duration;

use shoal_cluster_tests::{Finished, Lan, Swarm, run, wait_for, wait_until_is};

const SOON: Duration = Duration::from_secs(60);

/// A certificate authority with a root of its own, on the last host of a swarm's network.
struct Cfssl {
    lan: Rc<Lan>,
    number: usize,
    folder: PathBuf,
    url: String,
    child: Child,
}

impl Cfssl {
    fn start(swarm: &Swarm) -> Self {
        let number = swarm.hosts.len() + 1;
        let address = swarm.lan.address(number);
        let folder = swarm.folder().join("cfssl");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("config.json"), CONFIG).unwrap();
        fs::write(folder.join("root.json"), ROOT).unwrap();
        fs::write(folder.join("server.json"), SERVER.replace("ADDRESS", &address)).unwrap();
        let make = "cfssl gencert -initca root.json | cfssljson -bare root; \
                    cfssl gencert -ca root.pem -ca-key root-key.pem -config config.json server.json | cfssljson -bare server";
        run(swarm.lan.command(number, "sh").current_dir(&folder).args(["-ec", make]), SOON).ok();
        let url = format!("https://{address}:8888/api/v1/cfssl/sign");
        let child = serve(&swarm.lan, number, &folder);
        let cfssl = Self { lan: Rc::clone(&swarm.lan), number, folder, url, child };
        cfssl.wait_answer();
        cfssl
    }

    fn wait_answer(&self) {
        wait_for("cfssl answers", SOON, || {
            let mut curl = self.lan.command(self.number, "curl");
            let answer = run(curl.args(["-s", "--noproxy", "*", "--cacert", &self.root(), &self.url]), SOON);
            if answer.code == 0 { Ok(()) } else { Err(answer.err) }
        });
    }

    fn root(&self) -> String {
        self.folder.join("root.pem").to_string_lossy().into_owned()
    }

    fn flag(&self) -> String {
        format!("protocol=cfssl,url={},cacert={}", self.url, self.root())
    }
}

impl Drop for Cfssl {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("cfssl could not be ended: {error}");
        }
    }
}

fn serve(lan: &Lan, number: usize, folder: &Path) -> Child {
    let log = fs::File::create(folder.join("log")).unwrap();
    lan.command(number, "cfssl")
        .current_dir(folder)
        .args(["serve", "-address", &lan.address(number), "-config", "config.json"])
        .args(["-ca", "root.pem", "-ca-key", "root-key.pem", "-tls-cert", "server.pem", "-tls-key", "server-key.pem"])
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

#[test]
fn an_external_ca_signs_for_a_swarm() {
    let swarm = Swarm::apart(2);
    let mut cfssl = Cfssl::start(&swarm);
    let root = fs::read_to_string(cfssl.root()).unwrap();
    let none = cfssl.flag().replace(":8888", ":1");
    let refused = init(&swarm, &none).refused();
    assert!(refused.contains("failed to reach the external CA at https://"), "{refused}");
    init(&swarm, &cfssl.flag()).ok();
    let token = swarm.ask(0, &["swarm", "join-token", "-q", "worker"]).ok().to_owned();
    let (remote, own) = (format!("{}:2377", swarm.hosts[0].address()), swarm.hosts[1].address());
    swarm.ask(1, &["swarm", "join", "--advertise-addr", &own, "--token", &token, &remote]).ok();
    swarm.wait_ready(2);
    assert_eq!(swarm.ask(0, &["swarm", "ca"]).ok(), root.trim());
    // To a root of the swarm's own, for which the external one vouches, and back. The client waits for all nodes.
    swarm.ask(0, &["swarm", "ca", "--rotate", "--quiet"]).ok();
    assert_ne!(swarm.ask(0, &["swarm", "ca"]).ok(), root.trim());
    let back = ["swarm", "ca", "--rotate", "--quiet", "--ca-cert", &cfssl.root(), "--external-ca"];
    let refused = swarm.ask(0, &[&back[..], &[&none]].concat()).refused();
    assert!(refused.contains("failed to reach the external CA at https://"), "{refused}");
    swarm.ask(0, &[&back[..], &[&cfssl.flag()]].concat()).ok();
    assert_eq!(swarm.ask(0, &["swarm", "ca"]).ok(), root.trim());
    a_promotion_waits_for_it(&swarm, &mut cfssl);
}

fn a_promotion_waits_for_it(swarm: &Swarm, cfssl: &mut Cfssl) {
    cfssl.child.kill().and_then(|()| cfssl.child.wait()).unwrap();
    swarm.order("node promote host2");
    let has_failed = || fs::read_to_string(swarm.hosts[1].log()).unwrap().contains("the certificate was not renewed");
    wait_until_is("whether a renewal has failed", SOON, &true, has_failed);
    cfssl.child = serve(&cfssl.lan, cfssl.number, &cfssl.folder);
    let manages = || swarm.ask(1, &["info", "--format", "{{.Swarm.ControlAvailable}}"]).out.trim() == "true";
    wait_until_is("whether it manages", SOON, &true, manages);
}

fn init(swarm: &Swarm, external: &str) -> Finished {
    swarm.ask(0, &["swarm", "init", "--advertise-addr", &swarm.hosts[0].address(), "--external-ca", external])
}

const ROOT: &str = r#"{"CN": "Example Root", "key": {"algo": "ecdsa", "size": 256}, "ca": {"expiry": "87600h"}}"#;
const SERVER: &str = r#"{"CN": "ca.example", "hosts": ["ADDRESS"], "key": {"algo": "ecdsa", "size": 256}}"#;
const CONFIG: &str = r#"{"signing": {
    "default": {"expiry": "2160h", "usages": ["signing", "key encipherment", "server auth", "client auth"]},
    "profiles": {"CA": {"expiry": "43800h", "usages": ["cert sign", "crl sign"], "ca_constraint": {"is_ca": true}}}
}}"#;
