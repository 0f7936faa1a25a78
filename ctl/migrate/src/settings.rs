//! Gives each host's shoald the settings of its dockerd, and checks that the host can take its part.

use futures_util::future::try_join_all;
use ipnet::Ipv4Net;
use serde_json::{Map, Value, json};
use shoal_api::types::Plugin;
use shoal_client::ssh::quote;
use shoal_console::error::Error;
use shoal_hosts::{Findings, SurveyedHost, subnets};
use shoal_syntax::human::byte_size;

use crate::groups::Group;
use crate::images;
use crate::inventory::{DockerHost, Inventory};
use crate::limits::DISK_RESERVE_BYTES;

/// While this file exists, containers that mount Docker's socket get Shoal's. If it says "host", the host does too.
pub(crate) const SOCKET_MARKER: &str = "/etc/shoal/replace-docker-socket";

const POOLS: &str = "default-address-pools";

/// The settings with which the two daemons would get in each other's way, and those of Docker's storage.
const NOT_COPIED: [&str; 12] = [
    "bip",
    "bip6",
    "data-root",
    "exec-root",
    "fixed-cidr",
    "fixed-cidr-v6",
    "graph",
    "hosts",
    "metrics-addr",
    "pidfile",
    "storage-driver",
    POOLS,
];

/// Prints the kilobytes that the data root has and may add.
const SPACE: &str = r#"
if [ -d "$root" ]; then du -sxk "$root" 2>/dev/null | cut -f1; fi
while [ ! -d "$root" ]; do root=$(dirname "$root"); done
df -Pk "$root" | awk 'NR == 2 { print $4 }'
"#;

/// Prints "listens" if dockerd serves TCP, and "rules" if the user has added any to Docker's chain for them.
const ACCESS: &str = r#"
if { cat /etc/docker/daemon.json || true; ps -o args= -C dockerd; } 2>/dev/null | grep -q 'tcp://\|metrics-addr'; then echo listens; fi
for tables in iptables ip6tables; do
    if $tables -w -S DOCKER-USER 2>/dev/null | grep '^-A' | grep -qvx -e '-A DOCKER-USER -j RETURN'; then echo rules; fi
done
"#;

/// Replaces daemon.json with its input. The file can have the password of a proxy.
const WRITE: &str = r#"
cd /etc/shoal
(umask 077; head -c "$size" >daemon.json.new)
[ "$(wc -c <daemon.json.new)" = "$size" ]
if cmp -s daemon.json.new daemon.json; then rm daemon.json.new; exit; fi
[ ! -e daemon.json ] || cp -p daemon.json daemon.json.before-migration
sync daemon.json.new
mv daemon.json.new daemon.json
if systemctl is-active --quiet shoald.service; then systemctl restart shoald.service; fi
"#;

/// dockerd makes the host drop forwarded packets, and with br_netfilter even those between two containers on one of Shoal's
/// bridges. This accepts the bridges' interface group, after the user's own rules, now and at each start of dockerd.
const ACCEPT_BRIDGES: &str = r#"
cat >/etc/shoal/accept-bridges.sh <<'END'
for tables in iptables ip6tables; do
    $tables -w -S DOCKER-USER >/dev/null 2>&1 || continue
    for end in src dst; do
        rule="FORWARD -m devgroup --$end-group 0x5c000000 -j ACCEPT"
        $tables -w -C $rule 2>/dev/null || $tables -w -A $rule
    done
done
END
sh -e /etc/shoal/accept-bridges.sh
mkdir -p /etc/systemd/system/docker.service.d
printf '[Service]\nExecStartPost=-/bin/sh /etc/shoal/accept-bridges.sh\n' >/etc/systemd/system/docker.service.d/shoal.conf
systemctl daemon-reload
"#;

/// The contents of a host's /etc/shoal/daemon.json.
#[derive(Debug, Default)]
pub(crate) struct Settings(Map<String, Value>);

impl Settings {
    /// Reads both daemons' files. Shoal's takes precedence, and is all that counts once the host is in its swarm.
    pub(crate) async fn read(host: &SurveyedHost, docker: &DockerHost, taken: &[Ipv4Net]) -> Result<Self, Error> {
        let read = async |daemon: &str| {
            let action = format!("read /etc/{daemon}/daemon.json");
            let script = format!("grep -v '^ *//' /etc/{daemon}/daemon.json 2>/dev/null || true");
            let text = host.connection.run(&action, &script).await?;
            let parsed = if text.trim().is_empty() {
                Ok(Map::new())
            } else {
                serde_json::from_str(&text)
            };
            parsed.map_err(|error| host.connection.failure(&action)(error.into()))
        };
        let own = read("shoal").await?;
        if is_in_swarm(host) {
            return Ok(Self(own));
        }
        let taken: Vec<Ipv4Net> = host.facts.routes.iter().chain(taken).copied().collect();
        Ok(Self::merge(read("docker").await?, own, docker, &taken))
    }

    fn merge(
        mut settings: Map<String, Value>,
        own: Map<String, Value>,
        docker: &DockerHost,
        taken: &[Ipv4Net],
    ) -> Self {
        settings.retain(|key, _| !NOT_COPIED.contains(&key.as_str()) && !key.starts_with("tls"));
        // These may come from dockerd's flags.
        if !docker.info.labels.is_empty() {
            settings.insert("labels".to_owned(), json!(docker.info.labels));
        }
        if !matches!(docker.info.logging_driver.as_str(), "" | "json-file") {
            settings.insert("log-driver".to_owned(), json!(docker.info.logging_driver));
        }
        // Docker hides the password of a proxy that only its environment names.
        let info = &docker.info;
        for (key, value) in [
            ("http-proxy", &info.http_proxy),
            ("https-proxy", &info.https_proxy),
            ("no-proxy", &info.no_proxy),
        ] {
            if !value.is_empty() && !value.contains('@') && !settings.contains_key("proxies") {
                settings.insert(key.to_owned(), json!(value));
            }
        }
        // Docker's default pools leave out 172.16.0.0/16, and applications often trust all of 172.16.0.0/12.
        let in_172 = [16]
            .into_iter()
            .chain((17..32).rev())
            .map(|second| format!("172.{second}.0.0/16"));
        let mut candidates = in_172.chain((0..=255).rev().map(|second| format!("10.{second}.0.0/16")));
        let is_free = |pool: Ipv4Net| taken.iter().all(|subnet| !subnets::collide(*subnet, pool));
        if let Some(base) = candidates.find(|base| subnets::parse(base).is_some_and(is_free)) {
            settings.insert(POOLS.to_owned(), json!([{"base": base, "size": 22}]));
        }
        settings.extend(own);
        Self(settings)
    }

    /// Returns the pools for the host's bridges.
    pub(crate) fn pools(&self) -> impl Iterator<Item = Ipv4Net> {
        let pools = self.0.get(POOLS).and_then(Value::as_array).into_iter().flatten();
        pools.filter_map(|pool| subnets::parse(pool["base"].as_str()?))
    }

    fn text(&self) -> String {
        format!("{:#}\n", Value::Object(self.0.clone()))
    }

    pub(crate) async fn write(&self, host: &SurveyedHost) -> Result<(), Error> {
        let mut script = format!("mkdir -p /etc/shoal\ntouch {SOCKET_MARKER}{ACCEPT_BRIDGES}sync -f /etc/shoal\n");
        let mut text = String::new();
        if !is_in_swarm(host) {
            text = self.text();
            script += &format!("size={}{WRITE}", text.len());
        }
        host.connection
            .run_with("write Shoal's settings", &script, text.as_bytes())
            .await
            .map(drop)
    }
}

fn is_in_swarm(host: &SurveyedHost) -> bool {
    host.facts.swarm.as_ref().is_some_and(|swarm| !swarm.node_id.is_empty())
}

/// Returns Docker's subnets and pools on all hosts.
pub(crate) fn docker_subnets(inventory: &Inventory) -> Vec<Ipv4Net> {
    let networks = inventory
        .hosts
        .iter()
        .flat_map(|host| &host.networks)
        .chain(&inventory.networks);
    let in_networks = networks
        .flat_map(|network| &network.ipam.config)
        .map(|config| &config.subnet);
    let pools = inventory
        .hosts
        .iter()
        .flat_map(|host| &host.info.default_address_pools)
        .map(|pool| &pool.base);
    in_networks
        .chain(pools)
        .filter_map(|subnet| subnets::parse(subnet))
        .collect()
}

/// Reports the ways to reach dockerd that end with it, and the firewall rules that protect only its containers.
pub(crate) async fn check_access(
    hosts: &[SurveyedHost],
    ignores_rules: bool,
    findings: &mut Findings,
) -> Result<(), Error> {
    let outputs = try_join_all(
        hosts
            .iter()
            .map(|host| host.connection.run("check dockerd's access", ACCESS)),
    )
    .await?;
    for (host, output) in hosts.iter().zip(outputs) {
        for line in output.lines() {
            if line == "listens" {
                let fix = "after the move, set hosts, tls* or metrics-addr in /etc/shoal/daemon.json";
                findings.warn(
                    host.name(),
                    "dockerd's TCP port for its API or its metrics is not taken over",
                    fix,
                );
            } else if !ignores_rules {
                let fix = "add input rules for those ports, such as `ufw deny 5432`, and then --ignore-docker-firewall";
                findings.refuse(
                    host.name(),
                    "the rules in DOCKER-USER would no longer restrict published ports",
                    fix,
                );
            }
        }
    }
    Ok(())
}

/// Checks the settings, the disk space and the plugins of each host. `groups` are those that have moved or will.
pub(crate) async fn check(
    hosts: &[SurveyedHost],
    settings: &[Settings],
    inventory: &Inventory,
    groups: &[&Group],
    findings: &mut Findings,
) -> Result<(), Error> {
    let on_host = async |(host, settings): (&SurveyedHost, &Settings)| {
        let mut found = missing_plugins(host).await?;
        if let Some(shoald) = host.shoald() {
            let script = format!("exec {shoald} --config-file /dev/stdin --log-level error --validate");
            let outcome = host
                .connection
                .run_with("validate the settings", &script, settings.text().as_bytes())
                .await;
            let fix = "remove that key from /etc/docker/daemon.json, or set it in /etc/shoal/daemon.json";
            found.extend(outcome.err().map(|error| (shoal_fs::chain(&error), fix)));
        }
        let root = settings
            .0
            .get("data-root")
            .and_then(Value::as_str)
            .unwrap_or("/var/lib/shoal");
        let space = host
            .connection
            .run("measure the disk", &format!("root={}{SPACE}", quote(root)))
            .await?;
        let room = space
            .lines()
            .filter_map(|line| line.trim().parse::<u64>().ok())
            .sum::<u64>()
            << 10;
        let volumes = groups
            .iter()
            .flat_map(|group| &group.volumes)
            .filter(|volume| volume.host == host.name());
        let data = volumes.map(|volume| volume.bytes).sum::<u64>() + images::bytes(inventory, host.name());
        if data + DISK_RESERVE_BYTES > room {
            let needed = byte_size(data + DISK_RESERVE_BYTES);
            let fix = "remove unused volumes and images, or set data-root in /etc/shoal/daemon.json to a larger disk";
            found.push((
                format!(
                    "the disk is too small: {root} needs {needed}, and has {}",
                    byte_size(room)
                ),
                fix,
            ));
        }
        Ok::<_, Error>(found)
    };
    for (host, found) in hosts
        .iter()
        .zip(try_join_all(hosts.iter().zip(settings).map(on_host)).await?)
    {
        found
            .into_iter()
            .for_each(|(problem, fix)| findings.refuse(host.name(), problem, fix));
    }
    Ok(())
}

async fn missing_plugins(host: &SurveyedHost) -> Result<Vec<(String, &'static str)>, Error> {
    let mut plugins: Vec<Plugin> = host.docker()?.get("/plugins", "list Docker's plugins").fetch().await?;
    plugins.retain(|plugin| plugin.enabled);
    if let Ok(shoal) = host.shoal() {
        let installed: Vec<Plugin> = shoal.get("/plugins", "list the plugins").fetch().await?;
        plugins.retain(|plugin| !installed.iter().any(|other| other.enabled && other.name == plugin.name));
    }
    let fix = "install Shoal's package there and run `shoal plugin install`, or disable a plugin that is not used";
    Ok(plugins
        .iter()
        .map(|plugin| (format!("Shoal lacks the plugin {}", plugin.name), fix))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_settings_are_copied_except_for_those_that_would_collide() {
        let object = |value: Value| value.as_object().unwrap().clone();
        let docker = json!({"data-root": "/srv/docker", "hosts": ["tcp://:2376"], "tlsverify": true, "bip": "10.9.0.1/24",
            "insecure-registries": ["registry:5000"], "dns": ["10.0.0.2"]});
        let mut host = DockerHost::default();
        host.info.labels = vec!["zone=a".to_owned()];
        let taken = ["172.16.5.0/24", "172.31.0.0/16"].map(|subnet| subnets::parse(subnet).unwrap());
        let settings = Settings::merge(object(docker), object(json!({"dns": ["10.0.0.3"]})), &host, &taken);
        let expected = json!({"insecure-registries": ["registry:5000"], "dns": ["10.0.0.3"], "labels": ["zone=a"],
            POOLS: [{"base": "172.30.0.0/16", "size": 22}]});
        assert_eq!(settings.0, object(expected));
        assert_eq!(
            settings.pools().collect::<Vec<_>>(),
            [subnets::parse("172.30.0.0/16").unwrap()]
        );
    }
}
