//! Creates a standalone container: resolves the networks, images and containers that the request names, and passes the
//! spec to the engine.

use shoal_api::types::{ContainerCreateRequest, ContainerCreateResponse, EndpointSettings};
use shoal_api::{ApiError, ContainerCreateQuery, ErrorKind};
use shoal_engine::{ContainerSpec, resource_warnings};
use shoal_image::{ImageRecord, Platform};
use shoal_network::EndpointConfig;
use shoal_runtime::host::HostSupport;
use shoal_syntax::label::Object;
use shoal_syntax::reason::ErrorCode;

use super::containers::container_error;
use super::control::bad_request;
use super::images::image_error;
use super::lifecycle::Lifecycle;
use crate::convert::{self, CreateContext};
use crate::labels;

impl Lifecycle {
    pub(super) async fn create_standalone(
        &self,
        query: ContainerCreateQuery,
        mut request: ContainerCreateRequest,
    ) -> Result<ContainerCreateResponse, ApiError> {
        let name = if query.name.is_empty() {
            convert::generate_name(rand::random())
        } else {
            query.name
        };
        convert::normalize_networking(&mut request).map_err(bad_request)?;
        let networks = self.requested_networks(&request).await?;
        // A missing image is not an error yet. The engine reports it later, so that errors in the request come first.
        let image = self.worker.images().inspect(&request.config.image).ok();
        let platform_warning = check_platform(&request.config.image, image.as_ref(), &query.platform)?;
        let context = CreateContext {
            image: &image.map(|image| image.config).unwrap_or_default(),
            settings: &self.settings.containers,
            legacy: query.legacy,
            cgroup_version: HostSupport::get().cgroup_version,
        };
        let label_warnings = labels::warnings(&request.config.labels, Object::StandaloneContainer);
        let (mut spec, mut warnings) = convert::standalone_spec(name, request, context).map_err(bad_request)?;
        spec.networks = networks;
        self.resolve_links(&mut spec)?;
        for mount in &mut spec.image_mounts {
            let image = self.worker.images().inspect(&mount.source);
            mount.image_id = image.map_err(|error| image_error(&error))?.id.to_string();
        }
        warnings.extend(resource_warnings(&spec));
        warnings.extend(platform_warning);
        warnings.extend(label_warnings);
        let id = self.worker.containers().create(spec).await.map_err(container_error)?;
        Ok(ContainerCreateResponse { id, warnings })
    }

    /// On the default bridge, a link refers to an existing container and follows it through a rename, so its name is
    /// replaced by its ID. On other networks, a link is a DNS alias for whichever container has that name.
    fn resolve_links(&self, spec: &mut ContainerSpec) -> Result<(), ApiError> {
        if !matches!(spec.network_mode.as_str(), "default" | "bridge") {
            return Ok(());
        }
        for link in &mut spec.links {
            let (name, alias) = link.split_once(':').unwrap_or_default();
            let target = self.worker.containers().inspect(name).map_err(|error| {
                let ApiError { kind, message, .. } = not_found_is_invalid(container_error(error));
                ApiError::new(kind, format!("could not get container for {name}: {message}"))
            })?;
            if target.record.network.mode == "host" {
                return Err(ApiError::invalid_parameter(
                    "conflicting options: host type networking can't be used with links. This would result in \
                     undefined behavior",
                ));
            }
            *link = format!("{}:{alias}", target.record.id);
        }
        Ok(())
    }

    /// Returns the networks for a new container: the one named by the network mode first, then the others.
    async fn requested_networks(&self, request: &ContainerCreateRequest) -> Result<Vec<EndpointConfig>, ApiError> {
        let mode = request.host_config.network_mode.as_str();
        let endpoints = &request.networking_config.endpoints_config;
        if !convert::has_interfaces(mode) {
            let other = endpoints.keys().find(|name| *name != mode);
            return match other {
                None => Ok(Vec::new()),
                Some(other) => Err(ApiError::invalid_parameter(format!(
                    "conflicting options: a container with network mode {mode} cannot be connected to network {other}"
                ))),
            };
        }
        let mode = if matches!(mode, "" | "default") { "bridge" } else { mode };
        let mut configs: Vec<EndpointConfig> = Vec::new();
        let default_settings = EndpointSettings::default();
        // Clients repeat the network mode's network in the endpoint list, along with its settings.
        let other_names = endpoints.keys().map(String::as_str).filter(|name| *name != mode);
        for name in std::iter::once(mode).chain(other_names) {
            let reference = if name == "default" { "bridge" } else { name };
            let network = self.networks.attachment_network(reference).await;
            let network = network.map_err(not_found_is_invalid)?;
            let spec = convert::standalone_endpoint_spec(network, endpoints.get(name).unwrap_or(&default_settings))
                .map_err(bad_request)?;
            match configs.iter_mut().find(|known| known.network == network) {
                Some(known) => merge_endpoint(known, spec),
                None => configs.push(spec),
            }
        }
        Ok(configs)
    }
}

/// Adds the settings that were given under another name of the same network. In a conflict, `known` keeps its
/// addresses and its gateway priority.
fn merge_endpoint(known: &mut EndpointConfig, repeated: EndpointConfig) {
    known.aliases.extend(repeated.aliases);
    known.address = known.address.or(repeated.address);
    known.address6 = known.address6.or(repeated.address6);
    known.mac = known.mac.or(repeated.mac);
    known.link_local.extend(repeated.link_local);
    known.options.extend(repeated.options);
    known.links.extend(repeated.links);
    if known.gateway_priority == 0 {
        known.gateway_priority = repeated.gateway_priority;
    }
}

/// Turns a 404 into a 400, because clients take any 404 from a create request for a missing image, and pull it.
fn not_found_is_invalid(error: ApiError) -> ApiError {
    if error.kind == ErrorKind::NotFound {
        ApiError::invalid_parameter(error.message)
    } else {
        error
    }
}

/// Checks that the image matches the requested platform. A mismatch returns 404, so that the client pulls the image for
/// that platform and retries. If no platform is requested, an image that this host cannot run causes a warning.
fn check_platform(name: &str, image: Option<&ImageRecord>, requested: &str) -> Result<Option<String>, ApiError> {
    let requested = match requested {
        "" => None,
        text => Some(
            text.parse::<Platform>()
                .map_err(|error| ApiError::invalid_parameter(error.to_string()))?,
        ),
    };
    let Some(actual) = image.map(|image| &image.platform) else {
        return Ok(None);
    };
    let host = Platform::host();
    let is_32_bit_variant = matches!(
        (host.architecture.as_str(), actual.architecture.as_str()),
        ("amd64", "386") | ("arm64", "arm")
    );
    let may_run_here = host.rank(actual).is_some() || is_32_bit_variant || actual.architecture.is_empty();
    match requested {
        Some(requested) if requested.rank(actual).is_none() => Err(ApiError::not_found(format!(
            "image with reference {name} was found but its platform ({actual}) does not match the specified platform \
             ({requested})"
        ))
        .with_code(ErrorCode::NoSuchImage)),
        None if !may_run_here => Ok(Some(format!(
            "The requested image's platform ({actual}) does not match the detected host platform ({host}) and no \
             specific platform was requested"
        ))),
        _ => Ok(None),
    }
}
