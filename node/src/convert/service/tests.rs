//! Tests that service specs survive the conversion to the model and back.

use super::*;
use shoal_proto::model::{Id, Meta, ServiceId, ServiceStatus, Version};

fn view(spec: ServiceSpec) -> ServiceView {
    let service = Service {
        id: ServiceId::from_random(7),
        meta: Meta::default(),
        spec,
        spec_version: Version(3),
        previous_spec: None,
        is_spec_repeated: false,
        is_held: false,
        canary: None,
        scale: None,
        previous_spec_version: None,
        endpoint: Endpoint::default(),
        update_status: None,
        cron_state: None,
        job_iteration: None,
    };
    ServiceView {
        service,
        status: ServiceStatus::default(),
        schedule: None,
    }
}

fn inspect(sent: &types::ServiceSpec, defaults: Defaults) -> types::ServiceSpec {
    service(
        view(service_spec(sent.clone()).unwrap()),
        false,
        defaults,
        &BTreeMap::new(),
    )
    .spec
}

#[test]
fn an_unchanged_update_replaces_the_previous_spec_but_not_the_rollback_target() {
    let current = service_spec(serde_json::from_str(FULL).unwrap()).unwrap();
    let mut earlier = current.clone();
    earlier.task.force_update = 3;
    for (stored, expected) in [(None, None), (Some(Box::new(earlier)), Some(3))] {
        let mut repeated = view(current.clone());
        repeated.service.previous_spec = stored;
        repeated.service.is_spec_repeated = true;
        let sent = service(repeated, false, Defaults::Omit, &BTreeMap::new());
        let received: types::Service = serde_json::from_value(serde_json::to_value(sent).unwrap()).unwrap();
        assert_eq!(received.previous_spec.as_deref(), Some(&received.spec));
        assert_eq!(
            received.rollback_spec().map(|spec| spec.task_template.force_update),
            expected
        );
    }
}

/// A spec that sets every field that Shoal supports.
const FULL: &str = r#"{
    "Name": "web", "Labels": {"a": "b"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "registry:5000/web:1@sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
            "Labels": {"c": "d"}, "Command": ["/bin/x"], "Args": ["-v"], "Hostname": "h", "Env": ["A=b"], "Dir": "/d",
            "User": "1:2", "Groups": ["3"], "Privileges": {"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}},
            "Init": true, "StopSignal": "SIGINT", "TTY": true, "OpenStdin": true, "ReadOnly": true,
            "Mounts": [
                {"Type": "bind", "Source": "/s", "Target": "/t", "ReadOnly": true, "Consistency": "cached", "BindOptions": {"Propagation": "rslave"}},
                {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"NoCopy": true, "Labels": {"e": "f"}}},
                {"Type": "tmpfs", "Target": "/m", "TmpfsOptions": {"SizeBytes": 4096, "Mode": 448}}
            ],
            "StopGracePeriod": 3000000000,
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 1000000000, "Retries": 2},
            "Hosts": ["10.0.0.1 db"], "DNSConfig": {"Nameservers": ["10.0.0.2"], "Search": ["x"], "Options": ["ndots:1"]},
            "Isolation": "default", "Sysctls": {"net.core.somaxconn": "1"}, "CapabilityAdd": ["CAP_NET_ADMIN"],
            "CapabilityDrop": ["CAP_CHOWN"], "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}], "OomScoreAdj": 5
        },
        "Resources": {"Limits": {"NanoCPUs": 500000000, "MemoryBytes": 67108864, "Pids": 10},
                      "Reservations": {"NanoCPUs": 1000000, "MemoryBytes": 4194304}, "SwapBytes": 0},
        "RestartPolicy": {"Condition": "on-failure", "Delay": 1000000000, "MaxAttempts": 3, "Window": 2000000000},
        "Placement": {"Constraints": ["node.role==worker"], "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.z"}}],
                      "MaxReplicas": 2, "Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
        "Networks": [{"Target": "host"}], "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
        "ForceUpdate": 4, "Runtime": "container"
    },
    "Mode": {"Replicated": {"Replicas": 3}},
    "UpdateConfig": {"Parallelism": 2, "Delay": 1000000000, "FailureAction": "rollback", "Monitor": 6000000000,
                     "MaxFailureRatio": 0.5, "Order": "start-first"},
    "RollbackConfig": {"Parallelism": 1, "FailureAction": "continue", "Monitor": 5000000000, "MaxFailureRatio": 0.0, "Order": "stop-first"},
    "EndpointSpec": {"Mode": "vip", "Ports": [{"Name": "n", "Protocol": "udp", "TargetPort": 53, "PublishedPort": 53, "PublishMode": "host"}]}
}"#;

#[test]
fn spec_round_trips() {
    let sent: types::ServiceSpec = types::decode(FULL.as_bytes()).unwrap();
    assert_eq!(inspect(&sent, Defaults::Omit), sent);
}

#[test]
fn defaults_match_swarm_mode() {
    let spec: types::ServiceSpec =
        types::decode(br#"{"Name":"x","TaskTemplate":{"ContainerSpec":{"Image":"y"}}}"#).unwrap();
    let spec = service_spec(spec).unwrap();
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 1 });
    assert_eq!(spec.update.monitor.as_secs(), 5);
    assert_eq!(spec.task.restart.delay, None);
}

#[test]
fn specs_come_back_in_the_form_in_which_they_were_sent() {
    let bodies = [
        r#"{"Mode": {"Global": {}},
            "TaskTemplate": {"Runtime": "container", "ContainerSpec": {"Image": "y", "Isolation": "default"}}}"#,
        r#"{"Mode": {"Global": {}}, "EndpointSpec": {"Mode": "vip"}, "UpdateConfig": {"Parallelism": 1},
            "TaskTemplate": {
                "Runtime": "container", "Placement": {}, "RestartPolicy": {"MaxAttempts": 0},
                "Resources": {"Limits": {"Pids": 0}, "Reservations": {"GenericResources": [
                    {"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}, {"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}
                ]}},
                "ContainerSpec": {
                    "Image": "y", "Isolation": "default", "DNSConfig": {},
                    "Privileges": {"SELinuxContext": {"Disable": true}, "Seccomp": {"Mode": "default"}},
                    "Mounts": [{"Type": "volume", "Target": "/a", "VolumeOptions": {}}, {"Type": "volume", "Target": "/b"}]
                }
            }}"#,
    ];
    for body in bodies {
        let sent: types::ServiceSpec = types::decode(body.as_bytes()).unwrap();
        assert_eq!(inspect(&sent, Defaults::Omit), sent);
    }
}

#[test]
fn defaults_are_shown_on_request_and_for_specs_of_earlier_releases() {
    let sent = types::decode(br#"{"Name":"x","TaskTemplate":{"ContainerSpec":{"Image":"y"}}}"#).unwrap();
    let filled = inspect(&sent, Defaults::Insert);
    assert_eq!(filled.task_template.restart_policy.unwrap().delay, Some(5_000_000_000));
    assert_eq!(filled.rollback_config.unwrap().monitor, 5_000_000_000);
    let earlier = ServiceSpec {
        given_parts: Default::default(),
        ..service_spec(sent).unwrap()
    };
    let earlier = api_service_spec(earlier, Defaults::Omit);
    assert_eq!(
        (
            earlier.update_config,
            earlier.task_template.restart_policy.unwrap().delay
        ),
        (filled.update_config, None)
    );
}

#[test]
fn errors_name_field_and_value() {
    let cases = [
        (r#"{"Mode":{"Global":{},"Replicated":{}}}"#, "Mode"),
        (r#"{"UpdateConfig":{"Delay":-1}}"#, "UpdateConfig.Delay"),
        (r#"{"EndpointSpec":{"Ports":[{"TargetPort":70000}]}}"#, "70000"),
        (r#"{"TaskTemplate":{"PluginSpec":{"Name":"p"}}}"#, "PluginSpec"),
        (
            r#"{"TaskTemplate":{"ContainerSpec":{"Secrets":[{"SecretName":"s"}]}}}"#,
            "Secrets",
        ),
        (
            r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Type":"npipe","Target":"/x"}]}}}"#,
            "npipe",
        ),
        (
            r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Target":"/x","Consistency":"odd"}]}}}"#,
            "odd",
        ),
    ];
    for (body, expected) in cases {
        let message = service_spec(types::decode(body.as_bytes()).unwrap())
            .unwrap_err()
            .to_string();
        assert!(message.contains(expected), "{body}: {message}");
    }
}
