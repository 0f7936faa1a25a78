//! The keys of requests match in any case.

use serde::Deserialize;

use crate::types::{
    AuthConfig, ContainerCreateRequest, DecodeError, ServiceSpec, decode, decode_exact, decode_partial,
};

fn error_path<T: std::fmt::Debug>(result: Result<T, DecodeError>) -> String {
    match result {
        Err(DecodeError::Field { path, .. }) => path,
        other => panic!("expected a field error: {other:?}"),
    }
}

#[test]
fn struct_keys_match_in_any_case_and_map_keys_keep_theirs() {
    let sent = br#"{"name":"web","LABELS":{"name":"a","Name":"b"},"mode":{"replicated":{"replicas":5}},
            "tasktemplate":{"containerSpec":{"readOnly":true,"HealthCheck":{"test":["NONE"]},
            "mounts":[{"type":"bind","readonly":true}]}}}"#;
    let canonical = br#"{"Name":"web","Labels":{"name":"a","Name":"b"},"Mode":{"Replicated":{"Replicas":5}},
            "TaskTemplate":{"ContainerSpec":{"ReadOnly":true,"Healthcheck":{"Test":["NONE"]},
            "Mounts":[{"Type":"bind","ReadOnly":true}]}}}"#;
    let spec: ServiceSpec = decode(sent).unwrap();
    assert_eq!(spec, serde_json::from_slice(canonical).unwrap());
    assert_eq!(spec.labels.len(), 2);
    assert_eq!(decode_exact::<ServiceSpec>(sent).unwrap(), ServiceSpec::default());

    // {"Username":"ann"}
    assert_eq!(AuthConfig::from_header("eyJVc2VybmFtZSI6ImFubiJ9").username, "ann");
}

#[test]
fn an_embedded_struct_matches_in_any_case() {
    let sent = br#"{"image":"web","HealthCheck":{"retries":2},"labels":{"hostconfig":"x"},
            "hostconfig":{"readOnlyRootfs":true}}"#;
    let request: ContainerCreateRequest = decode(sent).unwrap();
    assert_eq!(request.config.image, "web");
    assert_eq!(request.config.healthcheck.unwrap().retries, 2);
    assert_eq!(request.config.labels["hostconfig"], "x");
    assert!(request.host_config.readonly_rootfs);
}

#[test]
fn repeated_keys_merge_objects_and_replace_other_values() {
    let sent = br#"{"Name":"first","name":"last","TaskTemplate":{"ContainerSpec":{"Image":"a","Args":["1"]}},
            "tasktemplate":{"containerspec":{"args":["2"]}}}"#;
    let spec: ServiceSpec = decode(sent).unwrap();
    assert_eq!(spec.name, "last");
    let container = spec.task_template.container_spec.unwrap();
    assert_eq!((container.image.as_str(), container.args), ("a", vec!["2".to_owned()]));
}

#[test]
fn an_exact_match_wins() {
    #[derive(Debug, Deserialize, PartialEq)]
    struct Both {
        id: u8,
        #[serde(rename = "ID")]
        upper: u8,
    }
    assert_eq!(decode::<Both>(br#"{"ID":2,"Id":1}"#).unwrap(), Both { id: 1, upper: 2 });
}

#[test]
fn errors_use_the_spelling_of_the_api() {
    let sent = br#"{"name":"web","tasktemplate":{"containerspec":{"mounts":[{"readonly":"yes"}]}}}"#;
    assert_eq!(
        error_path(decode::<ServiceSpec>(sent)),
        "TaskTemplate.ContainerSpec.Mounts[0].ReadOnly"
    );
    let (spec, errors) = decode_partial::<ServiceSpec>(sent, 1).unwrap();
    assert_eq!((spec.name.as_str(), errors.len()), ("web", 1));

    assert_eq!(error_path(decode::<ContainerCreateRequest>(br#"{"tty":1}"#)), "Tty");
    let (request, errors) = decode_partial::<ContainerCreateRequest>(br#"{"tty":1,"image":"web"}"#, 1).unwrap();
    assert_eq!((request.config.image.as_str(), errors.len()), ("web", 1));

    assert_eq!(
        error_path(decode::<ServiceSpec>(br#"{"mode":[{"Replicas":5}]}"#)),
        "Mode"
    );
    assert_eq!(
        error_path(decode::<ServiceSpec>(br#"{"endpointspec":{"mode":"Both"}}"#)),
        "EndpointSpec.Mode"
    );
}
