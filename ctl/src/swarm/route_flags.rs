//! The flags of `shoal swarm update` for HTTP routes. Each sets a label of the swarm, which the leader validates.

use clap::Args;
use shoal_console::error::Error;
use shoal_console::input;
use shoal_syntax::label;

use crate::limits::SPEC_BYTES_MAX;

#[derive(Args, Debug)]
#[command(next_help_heading = "Routes (an empty value restores the default)")]
pub(super) struct RouteFlags {
    /// Obtain certificates with this contact address, and agree to the CA's terms of service
    #[arg(long, value_name = "string")]
    acme_email: Option<String>,
    /// Directory of the ACME CA (default: Let's Encrypt)
    #[arg(long, value_name = "url")]
    acme_directory: Option<String>,
    /// PEM file with the root certificate of that directory's server
    #[arg(long, value_name = "file")]
    acme_ca: Option<String>,
    /// Port for HTTP (default 80)
    #[arg(long, value_name = "port")]
    proxy_http_port: Option<String>,
    /// Port for HTTPS (default 443)
    #[arg(long, value_name = "port")]
    proxy_https_port: Option<String>,
    /// Constraints on the nodes that serve routes, such as "node.labels.edge==true" (default: all nodes)
    #[arg(long, value_name = "list")]
    proxy_nodes: Option<Vec<String>>,
    /// Addresses or subnets of the load balancers that may state a client's address
    #[arg(long, value_name = "list")]
    proxy_trusted: Option<Vec<String>>,
    /// Those load balancers use the PROXY protocol (true|false)
    #[arg(long, value_name = "bool", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    proxy_protocol: Option<String>,
}

impl RouteFlags {
    /// Returns the labels of the flags that were given.
    pub(super) fn into_labels(mut self) -> Result<Vec<(String, String)>, Error> {
        // The label holds the certificate itself, so the file's name is replaced with its content.
        if let Some(file) = &mut self.acme_ca
            && !file.is_empty()
        {
            *file = input::read_text(file.as_ref(), SPEC_BYTES_MAX)?;
        }
        let all = [
            (label::ACME_EMAIL, self.acme_email),
            (label::ACME_DIRECTORY, self.acme_directory),
            (label::ACME_CA, self.acme_ca),
            (label::PROXY_HTTP_PORT, self.proxy_http_port),
            (label::PROXY_HTTPS_PORT, self.proxy_https_port),
            (label::PROXY_NODES, self.proxy_nodes.map(|list| list.join(","))),
            (label::PROXY_TRUSTED, self.proxy_trusted.map(|list| list.join(","))),
            (label::PROXY_PROTOCOL, self.proxy_protocol),
        ];
        Ok(all
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
            .collect())
    }
}
