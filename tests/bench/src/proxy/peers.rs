//! nginx, HAProxy and Traefik in front of the same task, with the same certificate and forwarding headers, and no access log.

use shoal_cluster_tests::{Follower, Swarm};

use super::site::{command, shell, wait_serving, write};
use crate::footprint::processes_with;
use crate::measurement::WAIT_TIMEOUT;

pub(super) const NAMES: [&str; 4] = ["Shoal", "nginx", "HAProxy", "Traefik"];

const NGINX: &str = "daemon off; worker_processes auto; pid nginx.pid; events { worker_connections 15000; }
http { access_log off; keepalive_requests 100000000;
  upstream web { server TASK; keepalive 512; keepalive_requests 100000000; }
  server { listen [::]:8001 ipv6only=off ssl http2 reuseport backlog=4096; ssl_protocols TLSv1.3;
    ssl_certificate tls.pem; ssl_certificate_key tls.pem;
    location / { proxy_pass http://web; proxy_http_version 1.1; proxy_max_temp_file_size 0;
      proxy_set_header Connection ''; proxy_set_header Host $host; proxy_set_header X-Forwarded-Host $host;
      proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme; } } }";

/// It asks for two descriptors for each connection, but an idle one needs only one.
const HAPROXY: &str = "
global
  maxconn 11000
  no strict-limits
listen web
  mode http
  timeout connect 5s
  timeout client 75s
  timeout server 75s
  bind :::8003 v4v6 ssl crt tls.pem ssl-min-ver TLSv1.3 alpn h2,http/1.1
  option forwardfor
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request set-header X-Forwarded-Proto https
  http-reuse always
  server task TASK:80
";

const TRAEFIK: &str = "
tls: {certificates: [{certFile: tls.pem, keyFile: tls.pem}]}
http:
  routers: {web: {rule: Host(`localhost`), service: web, tls: {}}}
  services: {web: {loadBalancer: {servers: [{url: 'http://TASK'}]}}}";

pub(super) struct Proxy {
    pub(super) port: u16,
    pub(super) pids: Vec<String>,
    process: Option<Follower>,
}

/// nginx's workers would outlast SIGKILL of their parent.
impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            process.interrupt();
        }
    }
}

/// Returns the proxies in the order of [`NAMES`].
pub(super) fn start(swarm: &Swarm) -> [Proxy; 4] {
    let format = "{{range .NetworksAttachments}}{{index .Addresses 0}}{{end}}";
    let address = swarm.cli(0, &["inspect", "--format", format, &swarm.cli_ok("service ps -q web")]);
    let task = address.ok().split('/').next().unwrap_or_default();
    write(swarm, "nginx.conf", &NGINX.replace("TASK", task));
    write(swarm, "haproxy.cfg", &HAPROXY.replace("TASK", task));
    write(swarm, "routes.yml", &TRAEFIK.replace("TASK", task));
    let peer = |port, line| {
        let mut process = Follower::start(&mut command(swarm, 0, &format!("echo $$; exec {line}")));
        let pid = process.wait_line(&[], WAIT_TIMEOUT);
        let mut proxy = Proxy {
            port,
            pids: Vec::new(),
            process: Some(process),
        };
        wait_serving(swarm, 0, port);
        proxy.pids = shell(swarm, 0, &format!("ps -o pid= -p {pid} --ppid {pid}"))
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        proxy
    };
    let traefik = "$SHOAL_DOCKER_PLUGINS/bin/traefik --global.checknewversion=false --entrypoints.web.address=:8002 \
                   --providers.file.filename=routes.yml";
    // The keeper writes the access log.
    let keeper = processes_with(&["shoal-runtime", &swarm.directory().display().to_string()]);
    [
        Proxy {
            port: 443,
            pids: [swarm.hosts[0].proxies(), keeper].concat(),
            process: None,
        },
        peer(8001, "/usr/sbin/nginx -e stderr -p $PWD -c nginx.conf"),
        peer(8003, "/usr/sbin/haproxy -db -f haproxy.cfg"),
        peer(8002, traefik),
    ]
}
