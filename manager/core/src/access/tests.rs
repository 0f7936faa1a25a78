//! Tries every dangerous field as a deployer, on every path by which a spec can take effect.

use shoal_proto::model::*;
use shoal_syntax::access::{DENIED, OidcTrust, Right, Rights, UserRole};

use super::{authorize, authorize_task, may_see_named};
use crate::allowances::entry::check_labels_reach;
use crate::control::write;
use crate::plan::tasks::next_task;
use crate::random::Random;
use crate::store::PendingState;
use crate::store::mounts::local_mounts;
use crate::volumes::upgrade::new_record;

type Edit = fn(&mut ServiceSpec);

struct Swarm(PendingState, Random);

fn in_stack(stack: &str) -> Labels {
    [(STACK_LABEL.to_owned(), stack.to_owned())].into()
}

fn web(edit: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: "shop_web".to_owned(),
        labels: in_stack("shop"),
        ..Default::default()
    };
    spec.task.container.image = "web".to_owned();
    edit(&mut spec);
    spec
}

fn release(target: ReleaseTarget) -> ControlRequest {
    ControlRequest::Release {
        release: Box::new(Release {
            id: RevisionId::from_random(1),
            stack: "shop".to_owned(),
            policy: Default::default(),
            target,
        }),
    }
}

impl Swarm {
    /// Has a user for each role in the stack `shop`, and objects of the stacks `bank` and `shop_eu`.
    fn new() -> Self {
        let mut pending = PendingState::new(Default::default(), 1, Timestamp::default());
        for (id, role) in (1..).zip([
            UserRole::Viewer,
            UserRole::Operator,
            UserRole::Deployer,
            UserRole::Admin,
        ]) {
            pending.put(User {
                id: UserId::from_random(id),
                meta: Meta::default(),
                name: role.to_string(),
                rights: Rights::of(role, "shop"),
                serial: 0,
                expires: None,
                oidc: None,
            });
        }
        for (id, name, driver) in [
            (1, "host", NetworkDriver::Host),
            (2, "bank_net", NetworkDriver::Overlay),
        ] {
            let spec = NetworkSpec {
                name: name.to_owned(),
                driver,
                ..Default::default()
            };
            pending.put(Network {
                id: NetworkId::from_random(id),
                meta: Meta::default(),
                spec,
                subnet: None,
                extra_subnets: Vec::new(),
                vni: None,
            });
        }
        for (id, kind) in [(1, SecretOrConfigKind::Secret), (2, SecretOrConfigKind::Config)] {
            let spec = SecretOrConfigSpec {
                name: "bank_key".to_owned(),
                labels: in_stack("bank"),
                ..Default::default()
            };
            pending.put(SecretOrConfig {
                id: SecretOrConfigId::from_random(id),
                meta: Meta::default(),
                kind,
                spec,
                is_manual: false,
            });
        }
        let mut swarm = Self(pending, Random::new([1; 4]));
        for stack in ["shop", "bank", "shop_eu"] {
            let spec = ServiceSpec {
                name: format!("{stack}_web"),
                labels: in_stack(stack),
                ..web(|_| ())
            };
            swarm
                .apply(ControlRequest::CreateService { spec: Box::new(spec) })
                .unwrap();
        }
        swarm
    }

    fn apply(&mut self, request: ControlRequest) -> Result<ControlReply, ControlError> {
        write(
            &mut self.0,
            &mut self.1,
            &Default::default(),
            &Default::default(),
            Default::default(),
            request,
        )
    }

    fn allow(&mut self, text: &str) -> Result<ControlReply, ControlError> {
        let allowances = text
            .split(' ')
            .filter_map(|entry| entry.split_once('='))
            .map(|(kind, value)| (kind.parse().unwrap(), [value.to_owned()].into()))
            .collect();
        self.apply(ControlRequest::Access {
            request: Box::new(AccessRequest::Allow {
                stack: "shop".to_owned(),
                allowances,
            }),
        })
    }

    fn service(&self) -> ServiceId {
        self.0.tables().service_named("shop_web").unwrap().id
    }

    /// Returns the request as the leader would apply it, or `None` if it is refused.
    fn check(&self, user: &str, mut request: ControlRequest) -> Option<ControlRequest> {
        let key = UserKey {
            id: self.0.tables().user_named(user).unwrap().id,
            serial: 0,
        };
        let checked = authorize(
            self.0.tables(),
            Some(&Actor {
                name: user.to_owned(),
                kind: ActorKind::User(key),
            }),
            &mut request,
        );
        checked
            .inspect_err(|error| assert!(error.message.starts_with(DENIED), "{error}"))
            .ok()
            .map(|_| request)
    }

    fn update(&self, spec: ServiceSpec, rollback: Rollback) -> ControlRequest {
        ControlRequest::UpdateService {
            service: self.service(),
            version: Version(1),
            spec: Box::new(spec),
            rollback,
        }
    }

    /// Deploys the spec as an administrator, and returns its running task.
    fn run(&mut self, spec: ServiceSpec) -> TaskId {
        self.apply(self.update(spec, Rollback::No)).unwrap();
        let mut task = next_task(self.0.tables(), self.service(), "shop_web", 1);
        task.id = TaskId::from_random(7);
        task.node = Some(NodeId::from_random(1));
        task.status.state = TaskState::Running;
        self.0.put(task);
        TaskId::from_random(7)
    }

    /// Creates a service in a stack, records its volume, and removes the service again.
    fn leave_volume(&mut self, stack: &str, name: &str, source: &str) -> VolumeRecordId {
        let spec = ServiceSpec {
            name: name.to_owned(),
            labels: in_stack(stack),
            ..web(|spec| volume(spec, source, "", ""))
        };
        self.apply(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        let tables = self.0.tables();
        let task = next_task(tables, tables.service_named(name).unwrap().id, name, 1);
        let record = new_record(
            tables,
            &task,
            local_mounts(&task.spec).next().unwrap(),
            NodeId::from_random(1),
        );
        let id = self.1.id();
        self.0.put(VolumeRecord { id, ..record });
        self.apply(ControlRequest::RemoveService {
            reference: name.to_owned(),
        })
        .unwrap();
        id
    }

    /// Returns on which paths the spec is accepted, for a deployer and for the stack's administrator.
    fn accepts(&mut self, spec: &ServiceSpec) -> Vec<bool> {
        self.0.change(self.service(), |service| {
            service.previous_spec = Some(Box::new(spec.clone()))
        });
        let revision = self.0.tables().stack_revisions("shop")[0].id;
        self.0.change(self.0.tables().entries_of(revision)[0].id, |entry| {
            entry.after = Some(spec.clone().into())
        });
        let requests = [
            ControlRequest::CreateService {
                spec: Box::new(ServiceSpec {
                    name: "shop_new".to_owned(),
                    ..spec.clone()
                }),
            },
            self.update(spec.clone(), Rollback::No),
            self.update(web(|_| ()), Rollback::Previous),
            release(ReleaseTarget::Specs(StackSpecs {
                services: vec![(spec.clone(), Vec::new())],
                ..Default::default()
            })),
            release(ReleaseTarget::Revision(Some(1))),
            ControlRequest::Plan {
                what_if: Box::new(WhatIf {
                    spec: Some(Box::new(spec.clone())),
                    ..Default::default()
                }),
            },
        ];
        let both = |swarm: &Self, request: ControlRequest| {
            ["deployer", "admin"].map(|user| swarm.check(user, request.clone()).is_some())
        };
        let mut accepted: Vec<bool> = requests.into_iter().flat_map(|request| both(self, request)).collect();

        // An administrator has deployed it.
        self.0.change(self.service(), |service| service.spec = spec.clone());
        let reference = || "shop_web".to_owned();
        accepted.extend(both(
            self,
            ControlRequest::RequestBackupAction {
                reference: reference(),
                request: BackupAction::Restore { at: None, node: None },
            },
        ));
        accepted.extend(both(
            self,
            ControlRequest::CreateMove {
                subject: MoveRequest::Task { reference: reference() },
                target: String::new(),
            },
        ));
        if spec.task != web(|_| ()).task {
            accepted.extend(both(
                self,
                ControlRequest::RunTask {
                    reference: reference(),
                    suffix: "run".to_owned(),
                    one_off: Box::default(),
                },
            ));
            let task = next_task(self.0.tables(), self.service(), "shop_web", 1);
            accepted.push(
                authorize_task(
                    self.0.tables(),
                    "ci",
                    &Rights::of(UserRole::Deployer, "shop"),
                    Right::Exec,
                    &task,
                )
                .is_ok(),
            );
        }
        self.0.change(self.service(), |service| service.spec = web(|_| ()));
        accepted
    }
}

fn label(labels: &mut Labels, text: &str) {
    labels.extend(
        text.split_once('=')
            .map(|(key, value)| (key.to_owned(), value.to_owned())),
    );
}

fn mount(spec: &mut ServiceSpec, kind: MountKind, read_only: bool) {
    spec.task.container.mounts.push(Mount {
        read_only,
        ..Mount::new(kind, "/m")
    });
}

fn bind(spec: &mut ServiceSpec, source: &str, read_only: bool) {
    mount(
        spec,
        MountKind::Bind {
            source: source.to_owned(),
            options: Default::default(),
        },
        read_only,
    );
}

fn volume(spec: &mut ServiceSpec, source: &str, driver: &str, option: &str) {
    let mut options = VolumeOptions {
        driver: driver.to_owned(),
        ..Default::default()
    };
    label(&mut options.driver_options, option);
    mount(
        spec,
        MountKind::Volume {
            source: source.to_owned(),
            options,
        },
        false,
    );
}

fn attach(spec: &mut ServiceSpec, target: impl ToString) {
    spec.task.networks.push(NetworkAttachmentSpec {
        target: target.to_string(),
        aliases: Vec::new(),
        driver_options: Labels::new(),
    });
}

fn publish(spec: &mut ServiceSpec, published_port: u16) {
    spec.endpoint.ports.push(PortConfig {
        name: String::new(),
        protocol: PortProtocol::Tcp,
        target_port: 80,
        published_port,
        mode: PublishMode::Host,
        host_address: None,
    });
}

fn refer(spec: &mut ServiceSpec, kind: SecretOrConfigKind, id: u128) {
    spec.task.container.secrets_and_configs.push(SecretOrConfigRef {
        kind,
        id: SecretOrConfigId::from_random(id),
        name: "bank_key".to_owned(),
        target: SecretOrConfigTarget::Runtime,
    });
}

fn sign_in(spec: &mut ServiceSpec, service: &str) {
    label(&mut spec.labels, "shoal.route=a.com:80");
    label(&mut spec.labels, &format!("shoal.route.forward-auth@/={service}:80"));
}

/// Each has allowances that must not be enough, and those that are. Nothing allows it if the latter are empty.
#[rustfmt::skip]
const DANGEROUS: &[(Edit, &str, &str)] = &[
    (|spec| bind(spec, "/etc", true), "bind=/et", "bind=/etc:ro"),
    (|spec| bind(spec, "/etc", false), "bind=/etc:ro", "bind=/etc"),
    (|spec| bind(spec, "/etc:ro", false), "bind=/etc:ro", ""),
    (|spec| bind(spec, "/srv/link", false), "bind=/srv", ""),
    (|spec| bind(spec, "/srv/../etc", true), "bind=/srv", ""),
    (|spec| bind(spec, "/var/run/docker.sock", true), "api=read-only", ""),
    (|spec| volume(spec, "shop_data", "", "o=bind"), "", ""),
    (|spec| volume(spec, "", "local", "device=/dev/sda"), "", ""),
    (|spec| volume(spec, "shop_data", "plugin", ""), "", ""),
    (|spec| volume(spec, "bank_data", "", ""), "volume=bank", "volume=bank_data"),
    (|spec| volume(spec, "shop_eu_data", "", ""), "", "volume=shop_eu_data"),
    (|spec| volume(spec, "shop_{{.Node.Hostname}}_data", "", ""), "", ""),
    (|spec| volume(spec, "shop_{{index .Service.Labels \"x\"}}", "", ""), "", ""),
    (|spec| mount(spec, MountKind::Cluster { source: "shop_disk".into() }, false), "", "volume=shop_disk"),
    (|spec| spec.task.container.capability_add.push("CAP_SYS_ADMIN".into()), "capability=NET_RAW", ""),
    (|spec| spec.task.container.capability_add.push("net_raw".into()), "", "capability=NET_RAW"),
    (|spec| spec.task.container.privileges.seccomp_unconfined = true, "", ""),
    (|spec| spec.task.container.privileges.seccomp_profile = Some("{}".into()), "", ""),
    (|spec| spec.task.container.privileges.apparmor_unconfined = true, "", ""),
    (|spec| spec.task.container.oom_score_adj = -1, "", ""),
    (|spec| spec.task.container.ulimits.push(Ulimit { name: "rtprio".into(), soft: 9, hard: 9 }), "", "ulimit=rtprio"),
    (|spec| label(&mut spec.task.container.sysctls, "net.core.somaxconn=9"), "", "sysctl=net.core.somaxconn"),
    (|spec| label(&mut spec.task.container.labels, "shoal.privileged= true"), "", ""),
    (|spec| label(&mut spec.task.container.labels, r#"shoal.post-start=[{"command":["a"],"privileged":true}]"#), "", ""),
    (|spec| label(&mut spec.task.container.labels, r#"shoal.pre-stop=[{"command":["a"],"privileged":true}]"#), "", ""),
    (|spec| label(&mut spec.task.container.labels, "shoal.devices=/dev/sda"), "", ""),
    (|spec| label(&mut spec.task.container.labels, "shoal.api=read-only"), "", "api=read-only"),
    (|spec| label(&mut spec.task.container.labels, "com.docker.stack.namespace=bank"), "", ""),
    (|spec| spec.task.resources.generic.extend([("gpu".into(), 1)]), "", "resource=gpu"),
    (|spec| spec.task.log_driver = Some(LogDriver { name: "syslog".into(), ..Default::default() }), "", "log-driver=syslog"),
    (|spec| attach(spec, "host"), "network=bank_net", ""),
    (|spec| attach(spec, NetworkId::from_random(1)), "", ""),
    (|spec| attach(spec, NetworkId::from_random(2)), "", "network=bank_net"),
    (|spec| { attach(spec, "bank_net"); spec.task.container.hostname = Some("db".into()) }, "network=bank_net", "alias=db"),
    (|spec| refer(spec, SecretOrConfigKind::Secret, 1), "config=bank_key", "secret=bank_key"),
    (|spec| refer(spec, SecretOrConfigKind::Config, 2), "secret=bank_key", "config=bank_key"),
    (|spec| publish(spec, 22), "port=23-99", "port=20-22"),
    (|spec| label(&mut spec.labels, "shoal.route=A.bank.com:80"), "host=*.ank.com", "host=*.bank.com"),
    (|spec| label(&mut spec.labels, "shoal.route.certificate=bank_key"), "", "secret=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.route.basic-auth=bank_key"), "", "secret=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.route.basic-auth@/admin=bank_key"), "config=bank_key", "secret=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.route.certificate@a.com=bank_key"), "", "secret=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.route.error-page@a.com=bank_key"), "secret=bank_key", "config=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.route.task-ca=bank_key"), "", "config=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.route=http://*:80"), "host=*.com", "host=*"),
    (|spec| label(&mut spec.labels, "shoal.route=bank.com:80"), "host=*", "host=bank.com"),
    (|spec| sign_in(spec, "bank_web"), "host=a.com forward-auth=bank", "forward-auth=bank_web"),
    (|spec| label(&mut spec.labels, "shoal.backup.secret=bank_key"), "", "secret=bank_key"),
    (|spec| label(&mut spec.labels, "shoal.backup.to=/mnt/shop"), "backup=/mnt", "backup=/mnt/shop"),
    (|spec| label(&mut spec.labels, "shoal.unclassified=1"), "", ""),
];

#[test]
fn each_dangerous_field_is_refused_on_every_path_until_it_is_allowed() {
    for (index, (edit, too_little, enough)) in DANGEROUS.iter().enumerate() {
        let mut swarm = Swarm::new();
        swarm.allow(too_little).unwrap();
        let accepted = swarm.accepts(&web(edit));
        assert!(!accepted.contains(&true), "case {index}: {accepted:?}");
        if !enough.is_empty() {
            swarm.allow(enough).unwrap();
            let accepted = swarm.accepts(&web(edit));
            assert!(!accepted.contains(&false), "case {index} with {enough}: {accepted:?}");
        }
    }
}

#[test]
fn an_invalid_option_does_not_hide_a_route_from_the_allow_list() {
    let mut swarm = Swarm::new();
    let spec = web(|spec| {
        label(&mut spec.labels, "shoal.route=bank.com:80");
        label(&mut spec.labels, "shoal.route.max-body=much");
    });
    let create = ControlRequest::CreateService { spec: Box::new(spec) };
    assert!(swarm.check("deployer", create.clone()).is_none());
    swarm.allow("host=bank.com").unwrap();
    assert!(swarm.check("deployer", create).is_some());
}

/// Gives a service routes without admission, which would need the ingress network.
fn put_routes(swarm: &mut Swarm, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
    let id = swarm.0.tables().service_named(name).unwrap().id;
    swarm.0.change(id, |service| edit(&mut service.spec));
}

#[test]
fn a_new_service_cannot_become_the_sign_in_service_of_anothers_route() {
    for (user, named, is_confined, is_refused) in [
        ("bank_web", "shop_gate", false, true),
        ("bank_web", "gate", false, false),
        ("shop_web", "gate", false, true),
        ("shop_web", "gate", true, false),
    ] {
        let mut swarm = Swarm::new();
        put_routes(&mut swarm, user, |spec| {
            sign_in(spec, named);
            spec.labels
                .extend(is_confined.then(|| (CONFINED.to_owned(), "true".to_owned())));
        });
        let create = ControlRequest::CreateService {
            spec: Box::new(web(|spec| spec.name = "shop_gate".to_owned())),
        };
        assert_eq!(
            swarm.check("deployer", create.clone()).is_none(),
            is_refused,
            "{user} {named}"
        );
        swarm.allow("forward-auth=shop_gate").unwrap();
        assert!(swarm.check("deployer", create).is_some());
    }
}

#[test]
fn an_operator_pauses_only_the_hosts_of_its_stack() {
    let mut swarm = Swarm::new();
    put_routes(&mut swarm, "shop_web", |spec| {
        label(&mut spec.labels, "shoal.route=shop.com:80")
    });
    put_routes(&mut swarm, "bank_web", |spec| {
        label(&mut spec.labels, "shoal.route=bank.com:80")
    });
    for (user, host, is_allowed) in [
        ("operator", "shop.com", true),
        ("viewer", "shop.com", false),
        ("admin", "bank.com", false),
        ("admin", "unknown.com", false),
    ] {
        for pause in [None, Some(HostPause::default())] {
            let request = ControlRequest::PauseHost {
                host: host.to_owned(),
                pause,
            };
            assert_eq!(swarm.check(user, request).is_some(), is_allowed, "{user} {host}");
        }
    }
}

#[test]
fn a_stacks_own_volumes_need_no_allowance_and_the_leader_confines_them() {
    let mut swarm = Swarm::new();
    for source in [
        "",
        "shop_db_data",
        "shop_data_{{.Task.Slot}}",
        "{{ .Service.Name }}-data",
    ] {
        assert!(
            !swarm
                .accepts(&web(|spec| volume(spec, source, "", "")))
                .contains(&false),
            "{source}"
        );
    }
    let forged = swarm.update(
        web(|spec| label(&mut spec.labels, "shoal.confined=true,shop_root")),
        Rollback::No,
    );
    assert_eq!(
        swarm.check("deployer", forged),
        Some(swarm.update(web(|spec| label(&mut spec.labels, "shoal.confined=true")), Rollback::No))
    );
}

#[test]
fn nothing_leaves_its_stack_or_takes_anothers_name() {
    let swarm = Swarm::new();
    let network = |edit: fn(&mut NetworkSpec)| {
        let mut spec = NetworkSpec {
            name: "shop_net".to_owned(),
            labels: in_stack("shop"),
            ..Default::default()
        };
        edit(&mut spec);
        [
            ControlRequest::CreateNetwork {
                spec: Box::new(spec.clone()),
            },
            release(ReleaseTarget::Specs(StackSpecs {
                networks: vec![spec],
                ..Default::default()
            })),
        ]
    };
    let secret = |name: &str, driver| {
        let spec = SecretOrConfigSpec {
            name: name.to_owned(),
            labels: in_stack("shop"),
            driver,
            ..Default::default()
        };
        let kind = SecretOrConfigKind::Secret;
        [
            ControlRequest::CreateSecretOrConfig {
                kind,
                spec: Box::new(spec.clone()),
            },
            release(ReleaseTarget::Specs(StackSpecs {
                secrets_and_configs: vec![(kind, spec)],
                ..Default::default()
            })),
        ]
    };
    let service = |edit: Edit| {
        [
            ControlRequest::CreateService {
                spec: Box::new(web(edit)),
            },
            swarm.update(web(edit), Rollback::No),
        ]
    };
    let step = OneOff {
        privileged: true,
        ..Default::default()
    };
    let requests = [
        network(|spec| spec.name = "bank_net".to_owned()),
        network(|spec| spec.ingress = true),
        network(|spec| spec.labels = in_stack("bank")),
        network(|spec| {
            spec.per_host = Some(PerHost {
                driver: LocalDriver::Macvlan,
                configuration: String::new(),
            })
        }),
        network(|spec| {
            label(
                &mut spec.driver_options,
                "com.docker.network.driver.overlay.vxlanid_list=4097",
            )
        }),
        secret("bank_key", None),
        secret("shop_eu_key", None),
        secret(
            "shop_key",
            Some(SecretDriver {
                name: "vault".to_owned(),
                options: Labels::new(),
            }),
        ),
        service(|spec| spec.labels.clear()),
        service(|spec| spec.labels = in_stack("bank")),
        service(|spec| spec.name = "shop_EU_db".to_owned()),
        [
            ControlRequest::RunTask {
                reference: "shop_web".to_owned(),
                suffix: String::new(),
                one_off: Box::new(step.clone()),
            },
            release(ReleaseTarget::Specs(StackSpecs {
                services: vec![(web(|_| ()), vec![step])],
                ..Default::default()
            })),
        ],
    ];
    for request in requests.concat() {
        assert_eq!(swarm.check("deployer", request), None);
    }
}

#[test]
fn an_operator_only_scales_and_restarts_even_a_privileged_service() {
    let mut swarm = Swarm::new();
    let privileged = |edit: Edit| {
        web(|spec| {
            bind(spec, "/", false);
            edit(spec)
        })
    };
    swarm
        .0
        .change(swarm.service(), |service| service.spec = privileged(|_| ()));
    let cases: [(Edit, bool); 5] = [
        (|spec| spec.mode = ServiceMode::Replicated { replicas: 9 }, true),
        (
            |spec| spec.labels.extend([("shoal.stopped".to_owned(), "true".to_owned())]),
            true,
        ),
        (
            |spec| spec.labels.extend([("shoal.rebalance".to_owned(), "true".to_owned())]),
            false,
        ),
        (|spec| spec.task.force_update = 1, true),
        (|spec| spec.task.container.args.push("sh".to_owned()), false),
    ];
    for (edit, is_allowed) in cases {
        let accepted = ["viewer", "operator", "deployer"].map(|user| {
            swarm
                .check(user, swarm.update(privileged(edit), Rollback::No))
                .is_some()
        });
        assert_eq!(accepted, [false, is_allowed, is_allowed]);
    }
}

#[test]
fn invalid_and_nested_allowances_are_refused() {
    let mut swarm = Swarm::new();
    swarm.allow("bind=/srv/shop").unwrap();
    for text in [
        "bind=/srv/shop/inner:ro",
        "bind=/srv",
        "bind=srv",
        "port=9-1",
        "host=*com",
        "host=Shop.com",
        "api=all",
        "volume=a,b",
    ] {
        assert_eq!(swarm.allow(text).unwrap_err().kind, ControlErrorKind::Invalid, "{text}");
    }
}

#[test]
fn an_operator_can_promote_only_a_restart() {
    let edits: [(Edit, bool); 2] = [
        (|spec| spec.task.force_update += 1, true),
        (|spec| spec.task.container.image.push('2'), false),
    ];
    for (edit, is_allowed) in edits {
        let mut swarm = Swarm::new();
        swarm.apply(swarm.update(web(edit), Rollback::No)).unwrap();
        let canary = Canary {
            id: Version(1),
            share: Share::NONE,
            stage: CanaryStage::Ready,
            slots: [2].into(),
        };
        swarm
            .0
            .change(swarm.service(), |service| service.canary = Some(Box::new(canary)));
        let may = |user| {
            swarm
                .check(
                    user,
                    ControlRequest::PromoteService {
                        reference: "shop_web".to_owned(),
                        version: None,
                    },
                )
                .is_some()
        };
        assert_eq!(["viewer", "operator", "deployer"].map(may), [false, is_allowed, true]);
    }
}

#[test]
fn a_new_oidc_rule_must_name_an_owner_and_an_existing_one_is_reported() {
    let user = |claims: &str| {
        let claims = claims
            .split(' ')
            .map(|name| (name.to_owned(), "1".to_owned()))
            .collect();
        let trust = OidcTrust {
            issuer: "https://ci".into(),
            audience: "shoal".into(),
            claims,
            roots: String::new(),
        };
        User {
            id: UserId::from_random(9),
            meta: Meta::default(),
            name: "ci".to_owned(),
            rights: Rights::default(),
            serial: 0,
            expires: None,
            oidc: Some(trust),
        }
    };
    let access = |request| ControlRequest::Access {
        request: Box::new(request),
    };
    for (claims, is_accepted) in [
        ("ref environment", false),
        ("ref repository_visibility job_workflow_ref", false),
        ("repository_id aud", false),
        ("repository_id ref", true),
        ("project_path ref", true),
        ("sub", true),
    ] {
        assert_eq!(
            Swarm::new()
                .apply(access(AccessRequest::CreateUser(user(claims))))
                .is_ok(),
            is_accepted,
            "{claims}"
        );
    }
    let warns = |claims| user(claims).oidc.unwrap().warning("ci").is_some();
    assert_eq!(["ref environment", "repository_id ref"].map(warns), [true, false]);

    let mut swarm = Swarm::new();
    swarm.0.put(user("ref environment"));
    let rights = Rights::of(UserRole::Viewer, "shop");
    swarm
        .apply(access(AccessRequest::Grant {
            name: "ci".to_owned(),
            rights,
        }))
        .unwrap();
}

#[test]
fn a_task_of_an_earlier_spec_keeps_its_data_from_a_deployer_until_it_ends() {
    let mut swarm = Swarm::new();
    let old = swarm.run(web(|spec| bind(spec, "/etc", false)));
    swarm
        .apply(swarm.update(web(|spec| label(&mut spec.labels, "shoal.confined=true")), Rollback::No))
        .unwrap();
    let reference = || "shop_web".to_owned();
    let requests = [
        ControlRequest::RequestBackupAction {
            reference: reference(),
            request: BackupAction::Backup,
        },
        ControlRequest::RequestBackupAction {
            reference: reference(),
            request: BackupAction::Restore { at: None, node: None },
        },
        ControlRequest::RequestBackupAction {
            reference: reference(),
            request: BackupAction::Failover { is_forced: true },
        },
        ControlRequest::CreateMove {
            subject: MoveRequest::Task { reference: reference() },
            target: String::new(),
        },
    ];
    let accepted = |swarm: &Swarm| {
        requests
            .clone()
            .map(|request| swarm.check("deployer", request).is_some())
    };
    assert_eq!(accepted(&swarm), [false; 4]);
    swarm.0.change(old, |task| task.status.state = TaskState::Shutdown);
    assert_eq!(accepted(&swarm), [true; 4]);
}

#[test]
fn a_deployer_cannot_start_an_administrators_privileged_job() {
    let mut swarm = Swarm::new();
    for (suffix, privileged) in [("plain", false), ("root", true)] {
        let one_off = Box::new(OneOff {
            privileged,
            ..Default::default()
        });
        swarm
            .apply(ControlRequest::RunTask {
                reference: "shop_web".to_owned(),
                suffix: suffix.to_owned(),
                one_off,
            })
            .unwrap();
        let start = ControlRequest::StartTask {
            reference: format!("shop_web-{suffix}"),
        };
        assert_eq!(swarm.check("deployer", start).is_some(), !privileged);
    }
}

#[test]
fn a_deployers_labels_reach_only_tasks_that_it_could_enter() {
    let reaches = |earlier: Edit, later: Edit| {
        let mut swarm = Swarm::new();
        let task = swarm.run(web(earlier));
        swarm.apply(swarm.update(web(later), Rollback::No)).unwrap();
        let tables = swarm.0.tables();
        check_labels_reach(
            tables,
            tables.service(swarm.service()).unwrap(),
            tables.task(task).unwrap(),
        )
        .is_ok()
    };
    let confined: Edit = |spec| label(&mut spec.labels, "shoal.confined=true");
    assert!(!reaches(|spec| bind(spec, "/etc", false), confined));
    assert!(reaches(|spec| spec.task.container.image.push('0'), confined));
    assert!(reaches(|spec| bind(spec, "/etc", false), |_| ()));
    // An administrator has added the mount to a deployer's service.
    let extended: Edit = |spec| {
        bind(spec, "/etc", false);
        label(&mut spec.labels, "shoal.confined=true");
    };
    assert!(reaches(extended, extended));
}

#[test]
fn a_volume_and_its_services_name_stay_with_the_stack_that_used_them() {
    let mut swarm = Swarm::new();
    let foreign = swarm.leave_volume("shop_us", "shop_us_db", "shop_us_data_{{.Task.Slot}}");
    // The stack shop_eu has a service, so shop could not take these names now.
    swarm.leave_volume("shop", "shop_eu_db", "shop_eu_data");
    let may_create = |swarm: &Swarm, name: &str, source: &str| {
        let spec = ServiceSpec {
            name: name.to_owned(),
            ..web(|spec| volume(spec, source, "", ""))
        };
        swarm
            .check("deployer", ControlRequest::CreateService { spec: Box::new(spec) })
            .is_some()
    };
    assert!(may_create(&swarm, "shop_eu_db", "shop_eu_data"));
    assert!(may_create(&swarm, "shop_us_new", "shop_us_unused"));
    assert!(!may_create(&swarm, "shop_us_db", ""));
    assert!(!may_create(&swarm, "shop_new", "shop_us_data_1"));
    assert!(!may_create(&swarm, "shop_new", "shop_us_data_{{.Task.Slot}}"));
    let sees = |name| {
        may_see_named(
            swarm.0.tables(),
            &Rights::of(UserRole::Viewer, "shop"),
            Right::View,
            name,
        )
    };
    assert_eq!(
        ["shop_eu_db", "shop_us_db", "shop_unknown"].map(sees),
        [true, false, false]
    );

    // An earlier release recorded no stack, so only the node can tell.
    let mut record = VolumeRecord::clone(swarm.0.tables().volume_record(foreign).unwrap());
    record.user.iter_mut().for_each(|user| user.stack = None);
    swarm.0.put(record);
    assert!(may_create(&swarm, "shop_us_db", "shop_us_data_1"));
}

#[test]
fn a_volume_template_must_not_reach_another_stacks_volume() {
    let may_mount = |swarm: &Swarm, source: &str| {
        let spec = ServiceSpec {
            name: "shop_new".to_owned(),
            ..web(|spec| volume(spec, source, "", ""))
        };
        let request = ControlRequest::CreateService { spec: Box::new(spec) };
        swarm.check("deployer", request).is_some()
    };
    let mut swarm = Swarm::new();
    swarm.leave_volume("shop", "shop_db", "shop_1_data");
    assert!(may_mount(&swarm, "shop_{{.Node.Hostname}}_data"));
    swarm.leave_volume("shop_eu", "shop_eu_db", "shop_eu_data");
    assert!(!may_mount(&swarm, "shop_{{.Node.Hostname}}_data"));
    assert!(may_mount(&swarm, "shop_{{.Task.Slot}}_data"));
    swarm.leave_volume("shop_2", "shop_2_db", "shop_2_data");
    assert!(!may_mount(&swarm, "shop_{{.Task.Slot}}_data"));
}

#[test]
fn a_deployer_can_roll_back_past_a_removed_secret_only_with_one_that_it_may_use() {
    let mut swarm = Swarm::new();
    let kind = SecretOrConfigKind::Secret;
    let own = SecretOrConfigSpec {
        name: "shop_key".to_owned(),
        labels: in_stack("shop"),
        ..Default::default()
    };
    swarm.0.put(SecretOrConfig {
        id: SecretOrConfigId::from_random(3),
        meta: Meta::default(),
        kind,
        spec: own,
        is_manual: false,
    });
    let key = UserKey {
        id: swarm.0.tables().user_named("deployer").unwrap().id,
        serial: 0,
    };
    let deployer = Actor {
        name: "deployer".to_owned(),
        kind: ActorKind::User(key),
    };
    for (name, is_allowed) in [("shop_key", true), ("bank_key", false)] {
        let target = SecretOrConfigTarget::File(FileTarget {
            name: "key".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        });
        let removed = SecretOrConfigRef {
            kind,
            id: SecretOrConfigId::from_random(4),
            name: name.to_owned(),
            target,
        };
        let earlier = web(|spec| spec.task.container.secrets_and_configs.push(removed));
        swarm.0.change(swarm.service(), |service| {
            service.previous_spec = Some(Box::new(earlier.clone()))
        });
        let revision = swarm.0.tables().stack_revisions("shop")[0].id;
        swarm.0.change(swarm.0.tables().entries_of(revision)[0].id, |entry| {
            entry.after = Some(earlier.into())
        });

        let mut of_stack = release(ReleaseTarget::Revision(Some(1)));
        for mut request in [swarm.update(web(|_| ()), Rollback::Previous), of_stack.clone()] {
            let error = authorize(swarm.0.tables(), Some(&deployer), &mut request).unwrap_err();
            assert!(error.message.contains("--keep-secrets"), "{error}");
        }
        let ControlRequest::Release { release } = &mut of_stack else {
            panic!("not a release")
        };
        release.policy.keeps_secrets = true;
        for request in [swarm.update(web(|_| ()), Rollback::KeepSecrets), of_stack] {
            assert_eq!(swarm.check("deployer", request).is_some(), is_allowed, "{name}");
        }
    }
}

#[test]
fn a_deployer_cannot_move_or_restore_a_group_with_a_service_of_another_stack() {
    let mut swarm = Swarm::new();
    let member = web(|spec| {
        volume(spec, "shop_data", "", "");
        spec.labels.insert(HOME.to_owned(), "true".to_owned());
    });
    swarm.apply(swarm.update(member.clone(), Rollback::No)).unwrap();
    let allowed = |swarm: &Swarm| {
        let reference = || "shop_web".to_owned();
        let restore = BackupAction::Restore { at: None, node: None };
        let requests = [
            ControlRequest::CreateMove {
                subject: MoveRequest::Task { reference: reference() },
                target: "h".to_owned(),
            },
            ControlRequest::RequestBackupAction {
                reference: reference(),
                request: restore,
            },
        ];
        requests.map(|request| swarm.check("deployer", request).is_some())
    };
    assert_eq!(allowed(&swarm), [true; 2]);
    let mut other = ServiceSpec {
        name: "bank_db".to_owned(),
        ..member
    };
    other.labels.extend(in_stack("bank"));
    swarm
        .apply(ControlRequest::CreateService { spec: Box::new(other) })
        .unwrap();
    assert_eq!(allowed(&swarm), [false; 2]);
}

#[test]
fn a_deployer_joins_only_the_namespaces_of_what_it_could_deploy() {
    let mut swarm = Swarm::new();
    let may_join = |swarm: &Swarm, namespaces: &str| {
        let mut spec = ServiceSpec {
            name: "shop_app".to_owned(),
            ..web(|_| ())
        };
        label(
            &mut spec.task.container.labels,
            &format!("shoal.namespaces={namespaces}"),
        );
        swarm
            .check("deployer", ControlRequest::CreateService { spec: Box::new(spec) })
            .is_some()
    };
    assert!(may_join(&swarm, "network=service:shop_web,ipc=service:shop_new"));
    assert!(!may_join(&swarm, "pid=service:shop_web"));
    for namespaces in [
        "pid=host",
        "ipc=host",
        "network=service:bank_web",
        "ipc=service:shop_eu_web",
        "ipc=service:db",
    ] {
        assert!(!may_join(&swarm, namespaces), "{namespaces}");
    }
    swarm.run(web(|spec| {
        label(&mut spec.task.container.labels, "shoal.namespaces=pid=host")
    }));
    assert!(!may_join(&swarm, "ipc=service:shop_web"));
    // The administrator's task still runs.
    swarm.0.change(swarm.service(), |service| service.spec = web(|_| ()));
    assert!(!may_join(&swarm, "ipc=service:shop_web"));
}

#[test]
fn a_service_that_a_deployer_has_joined_does_not_return_with_more_rights() {
    let mut swarm = Swarm::new();
    let create = |name: &str, namespaces: &str| {
        let mut spec = ServiceSpec {
            name: name.to_owned(),
            ..web(|_| ())
        };
        spec.labels.insert(HOME.to_owned(), "true".to_owned());
        label(
            &mut spec.task.container.labels,
            &format!("shoal.namespaces={namespaces}"),
        );
        ControlRequest::CreateService { spec: Box::new(spec) }
    };
    swarm
        .apply(swarm.update(web(|spec| label(&mut spec.labels, "shoal.home=true")), Rollback::No))
        .unwrap();
    swarm.apply(create("shop_db", "ipc=service:shop_web")).unwrap();
    let confined = swarm
        .check("deployer", create("shop_app", "ipc=service:shop_db"))
        .unwrap();
    swarm.apply(confined).unwrap();
    swarm
        .apply(ControlRequest::RemoveService {
            reference: "shop_web".to_owned(),
        })
        .unwrap();

    let error = swarm
        .apply(ControlRequest::CreateService {
            spec: Box::new(web(|_| ())),
        })
        .unwrap_err();
    assert!(
        error.message.contains("shop_db cannot join the namespaces of shop_web"),
        "{error}"
    );
    let error = swarm.apply(create("shop_web", "pid=host")).unwrap_err();
    assert!(error.message.contains("a deployer's service shop_app"), "{error}");
}
