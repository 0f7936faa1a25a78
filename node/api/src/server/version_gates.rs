//! Differences between API versions: where old clients put a field, and which fields they expect in a response.
//!
//! Unlike dockerd, Shoal applies a service field that is newer than the request's API version. Dropping it would
//! silently remove settings such as `NoNewPrivileges` or `CapabilityDrop`.

use super::version::ApiVersion;
use crate::ApiError;
use crate::types::{ContainerInspect, Driver, ImageInspect, ImageSummary, InitRequest, Service, ServiceSpec};

/// Moves the deprecated `Networks` field into the task template. If the two differ, the backend refuses the spec.
pub(super) fn service_spec(spec: &mut ServiceSpec) {
    if spec.task_template.networks.is_empty() || spec.task_template.networks == spec.networks {
        spec.task_template.networks = std::mem::take(&mut spec.networks);
    }
}

/// Adapts a service in a response to the client's API version.
pub(super) fn service(version: ApiVersion, service: &mut Service) {
    if version.before(25) {
        service.spec.networks = service.spec.task_template.networks.clone();
    }
}

/// Checks a secret or config create request against the client's API version.
///
/// # Errors
/// Fails if the request uses templating with an API version that predates it.
pub(super) fn templating(version: ApiVersion, kind: &str, templating: Option<&Driver>) -> Result<(), ApiError> {
    if version.before(37) && templating.is_some() {
        return Err(ApiError::invalid_parameter(format!(
            "{kind} templating is not supported on the specified API version: use 1.37 or later"
        )));
    }
    Ok(())
}

/// Clears the fields of `POST /swarm/init` that the client's API version does not have.
pub(super) fn init_request(version: ApiVersion, request: &mut InitRequest) {
    if version.before(39) {
        request.default_addr_pool.clear();
        request.subnet_size = 0;
    }
    if version.before(40) {
        request.data_path_port = 0;
    }
}

/// Adapts a container inspect response to the client's API version.
pub(super) fn container_inspect(version: ApiVersion, container: &mut ContainerInspect) {
    if !version.before(45) {
        return;
    }
    // These versions list the short ID and the host name among the aliases on user-defined networks.
    let names = [
        container.id.chars().take(12).collect(),
        container.config.hostname.clone(),
    ];
    for (network, endpoint) in &mut container.network_settings.networks {
        if !matches!(network.as_str(), "bridge" | "host" | "none") {
            let aliases = endpoint.aliases.get_or_insert_default();
            for name in &names {
                if !aliases.contains(name) {
                    aliases.push(name.clone());
                }
            }
        }
    }
}

/// Adapts an image list entry to the client's API version.
pub(super) fn image_summary(version: ApiVersion, image: &mut ImageSummary) {
    if version.before(44) {
        image.virtual_size = Some(image.size);
    }
    if version.before(43) && image.repo_tags.is_empty() && image.repo_digests.is_empty() {
        image.repo_tags.push("<none>:<none>".into());
        image.repo_digests.push("<none>@<none>".into());
    }
}

/// Adapts an image inspect response to the client's API version.
pub(super) fn image_inspect(version: ApiVersion, image: &mut ImageInspect) {
    if version.before(44) {
        image.virtual_size = Some(image.size);
        image.created.get_or_insert_default();
    }
    if version.before(45) {
        image.container_config = Some(image.config.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::version::split_version;
    use crate::types::decode;

    fn version(text: &str) -> ApiVersion {
        split_version(&format!("/v{text}/x")).unwrap().0
    }

    #[test]
    fn deprecated_networks_move_into_the_task_template() {
        let targets = |json: &str| {
            let mut spec: ServiceSpec = decode(json.as_bytes()).unwrap();
            service_spec(&mut spec);
            [spec.networks, spec.task_template.networks]
                .map(|list| list.into_iter().map(|network| network.target).collect::<String>())
        };
        assert_eq!(targets(r#"{"Networks":[{"Target":"a"}]}"#), ["", "a"]);
        assert_eq!(
            targets(r#"{"Networks":[{"Target":"a"}],"TaskTemplate":{"Networks":[{"Target":"a"}]}}"#),
            ["", "a"]
        );
        assert_eq!(
            targets(r#"{"Networks":[{"Target":"a"}],"TaskTemplate":{"Networks":[{"Target":"b"}]}}"#),
            ["a", "b"]
        );
    }

    #[test]
    fn old_clients_get_the_short_id_as_an_alias() {
        let aliases = |api: &str| {
            let json = br#"{"Id":"0123456789abcdef","Config":{"Hostname":"0123456789ab"},
                "NetworkSettings":{"Networks":{"bridge":{},"net":{"Aliases":["db"]}}}}"#;
            let mut container: ContainerInspect = decode(json).unwrap();
            container_inspect(version(api), &mut container);
            container
                .network_settings
                .networks
                .into_values()
                .flat_map(|network| network.aliases)
                .collect::<Vec<_>>()
        };
        assert_eq!(aliases("1.45"), [["db"]]);
        assert_eq!(aliases("1.44"), [["db", "0123456789ab"]]);
    }

    #[test]
    fn old_clients_get_none_tags_and_virtual_size() {
        let mut image = ImageSummary {
            size: 7,
            ..ImageSummary::default()
        };
        image_summary(version("1.44"), &mut image);
        assert_eq!((image.virtual_size, image.repo_tags.len()), (None, 0));
        image_summary(version("1.42"), &mut image);
        assert_eq!(
            (image.virtual_size, image.repo_tags.as_slice()),
            (Some(7), &["<none>:<none>".to_owned()][..])
        );
    }
}
