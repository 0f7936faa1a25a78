//! Proxies, certificates and redirects of registries.
