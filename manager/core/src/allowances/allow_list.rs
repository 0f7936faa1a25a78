//! Checks the specs of deployers against an allow-list. A deployer may change one stack, but must not reach the host or
//! another stack. Each setting is either harmless, refused, or needs an administrator's *allowance* for its value.
//!
//! The patterns are exhaustive on purpose: a new field does not compile until it is listed, and a `shoal.*` label is
//! refused unless its row in the table of labels allows it. Bind a field to `_` only if no value of it can affect the
//! host or another stack.

use shoal_proto::model::{
    BindOptions, CONFINED, ContainerSpec, DEPENDS_ON, DnsConfig, EndpointSpec, HealthCheck, Labels, LogDriver, Mount,
    MountKind, MountPropagation, NetworkAttachmentSpec, NetworkDriver, NetworkSpec, Placement, PortConfig, Privileges,
    ROUTE, Resources, STACK_LABEL, SecretOrConfig, SecretOrConfigKind, SecretOrConfigRef, SecretOrConfigSpec,
    ServiceRoutes, ServiceSpec, TaskSpec, TmpfsOptions, VolumeOptions,
};
use shoal_syntax::access::Allowance;
use shoal_syntax::hooks::Hook;
use shoal_syntax::label::{
    self, API, BACKUP_TO, Deployer, NAMESPACES, Object, POST_START, PRE_STOP, PRIVILEGED, ROUTE_FORWARD_AUTH,
    SNAPSHOT_BINDS, VERSION_OF, Value,
};
use shoal_syntax::namespaces::{Namespaces, Owner};

use super::ownership::{Wildcard, may_name_service, may_take_name, may_use_volume};
use super::{capability, is_allowed};
use crate::labels::backups::bind_source;
use crate::labels::routes::effective_routes;
use crate::limits::CONFINED_SERVICE_NAME_LENGTH;
use crate::names::shell_word;
use crate::store::Tables;

/// The most problems that one refusal lists.
const PROBLEMS_MAX: usize = 20;

/// Collects the settings that the deployers of one stack may not use. The methods `service`, `task`, `network` and
/// `secret_or_config` each check a spec of that kind.
pub(crate) struct AllowList<'a> {
    tables: &'a Tables,
    stack: &'a str,
    /// The settings that no allowance permits.
    problems: Vec<String>,
    /// The allowances that the stack lacks, as `KIND=VALUE`.
    missing: Vec<String>,
    /// The services whose namespaces are joined, so that each is checked once.
    joined: Vec<String>,
}

impl<'a> AllowList<'a> {
    /// Returns the problems that `visit` finds, as one message.
    pub(crate) fn check(tables: &'a Tables, stack: &'a str, visit: impl FnOnce(&mut Self)) -> Result<(), String> {
        let mut list = Self {
            tables,
            stack,
            problems: Vec::new(),
            missing: Vec::new(),
            joined: Vec::new(),
        };
        visit(&mut list);
        if !list.missing.is_empty() {
            list.problems.push(format!(
                "{} in stack {stack}; to allow that, an administrator can run: shoal stack allow {stack} {}",
                list.missing.join(", "),
                list.missing.join(" ")
            ));
        }
        if list.problems.is_empty() {
            Ok(())
        } else {
            Err(list.problems.join("; "))
        }
    }

    fn refuse(&mut self, what: impl std::fmt::Display) {
        add(&mut self.problems, what.to_string());
    }

    fn refuse_if(&mut self, is_used: bool, what: impl std::fmt::Display) {
        if is_used {
            self.refuse(what);
        }
    }

    /// Records a missing allowance, unless the stack has it.
    fn require(&mut self, kind: Allowance, value: &str) {
        if !is_allowed(self.tables, self.stack, kind, value) {
            add(&mut self.missing, format!("{kind}={}", shell_word(value)));
        }
    }

    fn owns(&self, labels: &Labels) -> bool {
        labels.get(STACK_LABEL).is_some_and(|owner| owner == self.stack)
    }

    /// Checks that the stack owns the object with this name, or may create it. `stored` holds the labels of the
    /// existing object, if there is one.
    fn check_identity(&mut self, name: &str, labels: &Labels, stored: Option<&Labels>) {
        let is_own = match stored {
            Some(stored_labels) => self.owns(stored_labels),
            None => may_take_name(self.tables, self.stack, name),
        };
        self.check_name(name, labels, is_own);
    }

    fn check_service_identity(&mut self, name: &str, labels: &Labels) {
        let is_own = match self.tables.service_named(name) {
            Some(stored) => self.owns(&stored.spec.labels),
            None => may_name_service(self.tables, self.stack, name),
        };
        self.check_name(name, labels, is_own);
    }

    /// Refuses a name that is not the stack's own, and an object without the stack's label.
    fn check_name(&mut self, name: &str, labels: &Labels, is_own: bool) {
        let stack = self.stack;
        self.refuse_if(
            !is_own,
            format_args!("the name {name:?}, which must begin with {stack}_ and belong to no other stack"),
        );
        self.refuse_if(
            !self.owns(labels),
            format_args!("{name:?} without the label {STACK_LABEL}={stack}"),
        );
    }

    pub(crate) fn service(&mut self, spec: &ServiceSpec) {
        let ServiceSpec {
            name,
            labels,
            task,
            endpoint,
            mode: _,
            update: _,
            rollback: _,
            given_parts: _,
        } = spec;
        self.check_service_identity(name, labels);
        self.check_sign_in_name(name);
        self.refuse_if(
            name.len() > CONFINED_SERVICE_NAME_LENGTH,
            format_args!("a name of more than {CONFINED_SERVICE_NAME_LENGTH} characters"),
        );
        for (key, value) in labels {
            self.check_service_label(spec, key, value.trim());
        }
        let EndpointSpec { ports, mode: _ } = endpoint;
        for port in ports {
            let PortConfig {
                published_port,
                name: _,
                protocol: _,
                target_port: _,
                mode: _,
                host_address: _,
            } = port;
            self.require(Allowance::Port, &published_port.to_string());
        }
        self.task(name, task);
    }

    /// Checks one label of a service. A value that cannot be parsed has no effect, so it needs no allowance; admission
    /// refuses such a value if it is new.
    fn check_service_label(&mut self, spec: &ServiceSpec, key: &str, value: &str) {
        let row = label::find(key).filter(|row| row.deployer != Deployer::Refused);
        // Match by the key in the table of labels, because the key of a route's option may also contain a selector.
        match row.map_or(key, |row| row.key) {
            ROUTE => self.check_routes(spec),
            // `check_routes` has checked it. Without a route, it has no effect.
            ROUTE_FORWARD_AUTH => {}
            SNAPSHOT_BINDS => self.check_replaced_data(spec),
            BACKUP_TO => self.require(Allowance::Backup, value),
            _ if row.is_some_and(|row| matches!(row.value, Value::Secret(_))) => {
                self.check_named_object(SecretOrConfigKind::Secret, value);
            }
            _ if row.is_some_and(|row| matches!(row.value, Value::Config(_))) => {
                self.check_named_object(SecretOrConfigKind::Config, value);
            }
            DEPENDS_ON => {
                for (name, _) in spec.dependencies().unwrap_or_default() {
                    self.check_service_identity(&name, &spec.labels);
                }
            }
            _ => self.refuse_if(!is_free(Object::Service, key), format_args!("the label {key:?}")),
        }
    }

    /// Checks a secret or config that a label names.
    fn check_named_object(&mut self, kind: SecretOrConfigKind, name: &str) {
        // The name may mean the stack's own object or a global one. Both are checked, because the global one takes over
        // if the stack's own is removed.
        for name in [&format!("{}_{name}", self.stack), name] {
            if let Some(object) = self.tables.secret_or_config_named(kind, name) {
                self.check_reference(object);
            }
        }
    }

    fn check_routes(&mut self, spec: &ServiceSpec) {
        // The hosts are checked even if an invalid option keeps the routes out of effect, because someone may correct
        // that option later.
        for route in ServiceRoutes::named_in(&spec.labels).unwrap_or_default() {
            self.require(Allowance::Host, &route.host);
        }
        let routes = effective_routes(spec);
        for auth in routes.forward_auths() {
            let sign_in_service = self.tables.service_named(&auth.service);
            if sign_in_service.is_some_and(|service| !self.owns(&service.spec.labels)) {
                self.require(Allowance::ForwardAuth, &auth.service);
            }
        }
    }

    /// A route's `forward-auth` option names a *sign-in service*, which authenticates its requests and may not exist
    /// yet. A new service needs an allowance to take such a name, unless the stack's deployers wrote the route.
    fn check_sign_in_name(&mut self, name: &str) {
        if self.tables.service_named(name).is_some() {
            return;
        }
        let short = name
            .strip_prefix(self.stack)
            .and_then(|rest| rest.strip_prefix('_'))
            .unwrap_or(name);
        let is_awaited = self.tables.routed_services().any(|(routed, routes)| {
            if !self.owns(&routed.spec.labels) {
                return signs_in_with(routes, name);
            }
            // Within the stack, a route may also use the name without the stack's prefix.
            let is_by_administrator = !routed.spec.labels.contains_key(CONFINED);
            is_by_administrator && (signs_in_with(routes, name) || signs_in_with(routes, short))
        });
        if is_awaited {
            self.require(Allowance::ForwardAuth, name);
        }
    }

    pub(crate) fn task(&mut self, service: &str, spec: &TaskSpec) {
        let TaskSpec {
            container,
            resources,
            placement,
            networks,
            log_driver,
            restart: _,
            force_update: _,
        } = spec;
        let Placement {
            constraints: _,
            preferences: _,
            max_replicas: _,
            platforms: _,
        } = placement;
        let Resources {
            generic,
            named_generic,
            limits: _,
            reservations: _,
            swap_bytes: _,
            memory_swappiness: _,
        } = resources;
        for kind in generic.keys().chain(named_generic.keys()) {
            self.require(Allowance::Resource, kind);
        }
        let is_swarm_default = self
            .tables
            .cluster()
            .is_some_and(|cluster| cluster.spec.log_driver == *log_driver);
        // Log drivers other than the local ones connect from the host's network, so they need an allowance, unless the
        // spec repeats the swarm's default.
        if let Some(LogDriver { name, options }) = log_driver
            && !matches!(name.as_str(), "" | "json-file" | "local" | "none")
            && !is_swarm_default
        {
            self.require(Allowance::LogDriver, name);
            for (_, address) in options.iter().filter(|(key, _)| key.ends_with("-address")) {
                self.require(Allowance::LogDriver, address);
            }
        }
        self.check_attachments(networks, container);
        self.check_container(service, container);
    }

    fn check_attachments(&mut self, networks: &[NetworkAttachmentSpec], container: &ContainerSpec) {
        for attachment in networks {
            let NetworkAttachmentSpec {
                target,
                aliases,
                driver_options,
            } = attachment;
            self.refuse_if(!driver_options.is_empty(), "driver options of a network attachment");
            let network = self.tables.resolve_network(target).map(|network| &network.spec);
            let needs_no_allowance = match network {
                Some(network) => self.owns(&network.labels) && network.per_host.is_none(),
                None => target == "none",
            };
            if needs_no_allowance {
                continue;
            }
            self.require(Allowance::Network, network.map_or(target, |network| &network.name));
            // On a shared network, other stacks resolve these names. So an alias needs an allowance if it could be a
            // domain or a template, or lacks the stack's prefix.
            for alias in aliases.iter().chain(&container.hostname) {
                if alias.contains(['.', '{']) || !may_take_name(self.tables, self.stack, alias) {
                    self.require(Allowance::Alias, alias);
                }
            }
        }
    }

    fn check_container(&mut self, service: &str, spec: &ContainerSpec) {
        #[rustfmt::skip]
        let ContainerSpec {
            labels, privileges, mounts, sysctls, capability_add, ulimits, oom_score_adj, secrets_and_configs, health_check, dns,
            image: _, command: _, args: _, hostname: _, env: _, dir: _, user: _, groups: _, init: _, stop_signal: _, tty: _,
            open_stdin: _, read_only: _, stop_grace_period: _, hosts: _, capability_drop: _, pull_credentials: _,
        } = spec;
        let DnsConfig {
            nameservers: _,
            search: _,
            options: _,
        } = dns;
        // Like the pattern above, this one only makes sure that a new field does not compile until it is listed.
        let (None
        | Some(HealthCheck {
            test: _,
            interval: _,
            timeout: _,
            start_period: _,
            start_interval: _,
            retries: _,
        })) = health_check;
        for (key, value) in labels {
            match (key.as_str(), value.trim()) {
                (PRIVILEGED, "false") => {}
                (API, value) => self.require(Allowance::Api, value),
                (NAMESPACES, _) => self.check_namespaces(Namespaces::from_labels(labels).unwrap_or_default()),
                (POST_START | PRE_STOP, _) => {
                    // Admission refuses a malformed label.
                    let hooks = Hook::from_label(labels, key).unwrap_or_default();
                    self.refuse_if(
                        hooks.iter().any(is_privileged),
                        format_args!("a privileged command in {key:?}"),
                    );
                }
                (STACK_LABEL, _) => self.refuse_if(value != self.stack, "another stack's label on its containers"),
                _ => self.refuse_if(
                    !is_free(Object::Container, key),
                    format_args!("the container label {key:?}"),
                ),
            }
        }
        let Privileges {
            seccomp_unconfined,
            seccomp_profile,
            apparmor_unconfined,
            no_new_privileges: _,
        } = privileges;
        self.refuse_if(
            *seccomp_unconfined || seccomp_profile.is_some(),
            "another seccomp profile",
        );
        self.refuse_if(*apparmor_unconfined, "turning AppArmor off");
        self.refuse_if(*oom_score_adj < 0, "a negative OOM score adjustment");
        for name in sysctls.keys() {
            self.require(Allowance::Sysctl, name);
        }
        for ulimit in ulimits {
            self.require(Allowance::Ulimit, &ulimit.name);
        }
        for name in capability_add {
            self.require(Allowance::Capability, &capability(name));
        }
        for mount in mounts {
            self.check_mount(service, mount);
        }
        for reference in secrets_and_configs {
            let SecretOrConfigRef {
                kind,
                id,
                name,
                target: _,
            } = reference;
            match self.tables.secret_or_config(*id) {
                Some(object) => self.check_reference(object),
                None => self.refuse(format_args!("the {kind} {name:?}, which does not exist")),
            }
        }
    }

    /// Joining a service's namespaces gives access to its tasks, so their specs must pass the allow-list too.
    fn check_namespaces(&mut self, namespaces: Namespaces<'_>) {
        self.refuse_if(namespaces.ipc == Some(Owner::Host), "a namespace of the host");
        // `/proc/PID/root` leads to the other task's volumes, whose owners only a node can check.
        self.refuse_if(namespaces.pid.is_some(), "another PID namespace");
        let tables = self.tables;
        for name in namespaces.services() {
            if self.joined.iter().any(|known| known == name) {
                continue;
            }
            self.joined.push(name.to_owned());
            let stored = tables.service_named(name);
            let is_own = match stored {
                Some(owner) => self.owns(&owner.spec.labels),
                None => may_name_service(tables, self.stack, name),
            };
            self.refuse_if(
                !is_own,
                format_args!("the namespaces of {name:?}, which is outside the stack"),
            );
            if is_own && let Some(owner) = stored {
                self.task(name, &owner.spec.task);
                let tasks = tables.service_tasks(owner.id);
                for task in tasks.filter(|task| !task.status.state.is_terminal()) {
                    self.task(name, &task.spec);
                }
            }
        }
    }

    /// Requires an allowance for a secret or config outside the stack. All versions of it share the allowance.
    fn check_reference(&mut self, object: &SecretOrConfig) {
        let kind = match object.kind {
            SecretOrConfigKind::Secret => Allowance::Secret,
            SecretOrConfigKind::Config => Allowance::Config,
        };
        if !self.owns(&object.spec.labels) {
            self.require(kind, object.spec.labels.get(VERSION_OF).unwrap_or(&object.spec.name));
        }
    }

    fn check_mount(&mut self, service: &str, mount: &Mount) {
        let Mount {
            kind,
            read_only,
            target: _,
            consistency: _,
        } = mount;
        match kind {
            MountKind::Tmpfs { options } => {
                let TmpfsOptions {
                    size_bytes: _,
                    mode: _,
                    exec: _,
                    uid: _,
                    gid: _,
                } = options;
            }
            // The node refuses the project files of another stack, whatever the image is called.
            MountKind::Image { source: _, subpath: _ } => {}
            MountKind::Cluster { source } => self.require(Allowance::Volume, source),
            // An allowance covers only its exact path, because a task can put symlinks below it.
            MountKind::Bind { source, options } => {
                let BindOptions {
                    propagation,
                    read_only_non_recursive,
                    non_recursive: _,
                    create_source: _,
                } = options;
                self.refuse_if(
                    matches!(propagation, MountPropagation::Shared | MountPropagation::RShared),
                    "shared mount propagation",
                );
                // Such a source would match a read-only allowance, even if the mount is writable.
                self.refuse_if(source.ends_with(":ro"), format_args!("the bind source {source:?}"));
                if !is_allowed(self.tables, self.stack, Allowance::Bind, source) {
                    let suffix = if *read_only && !read_only_non_recursive {
                        ":ro"
                    } else {
                        ""
                    };
                    self.require(Allowance::Bind, &format!("{source}{suffix}"));
                }
            }
            MountKind::Volume { source, options } => {
                let VolumeOptions {
                    driver,
                    driver_options,
                    no_copy: _,
                    labels: _,
                    subpath: _,
                } = options;
                let is_plain = matches!(driver.as_str(), "" | "local") && driver_options.is_empty();
                let mut stored = self
                    .tables
                    .stack_services(self.stack)
                    .flat_map(|service| &service.spec.task.container.mounts);
                // A driver or its options can reach the host, so a deployer may only repeat what the stack already
                // mounts.
                let has_new_driver_settings = !is_plain && !stored.any(|known| known.kind == *kind);
                let is_anonymous = source.is_empty();
                let needs_no_allowance = is_plain && (is_anonymous || self.owns_volume(service, source));
                if has_new_driver_settings {
                    self.refuse(format_args!("a new driver or driver options of volume {source:?}"));
                } else if !needs_no_allowance {
                    self.require(Allowance::Volume, source);
                }
            }
        }
    }

    /// Returns whether the stack owns every volume that `source` can name. The known template fields are replaced by
    /// their values, or by `*` where those vary. Any other template could expand to any name, so it never counts as
    /// owned.
    fn owns_volume(&self, service: &str, source: &str) -> bool {
        let mut name = source
            .replace("{{ .", "{{.")
            .replace(" }}", "}}")
            .replace("{{.Service.Name}}", service)
            .replace("{{.Task.Name}}", &format!("{service}.*"));
        for field in ["{{.Task.Slot}}", "{{.Task.ID}}", "{{.Node.ID}}", "{{.Node.Hostname}}"] {
            name = name.replace(field, "*");
        }
        let wildcard = if source.contains(".Node.Hostname") {
            Wildcard::AnyText
        } else {
            Wildcard::SlotOrId
        };
        !name.contains('{') && may_use_volume(self.tables, self.stack, &name, wildcard)
    }

    pub(crate) fn network(&mut self, spec: &NetworkSpec) {
        let NetworkSpec {
            name,
            labels,
            driver,
            driver_options,
            ingress,
            ipam,
            ipam_options,
            reserved,
            per_host,
            attachable: _,
            internal: _,
            families: _,
        } = spec;
        let stored = self.tables.resolve_network(name);
        self.check_identity(name, labels, stored.map(|stored| &stored.spec.labels));
        // No request changes an existing network, so the remaining fields have no effect.
        if stored.is_some() {
            return;
        }
        self.refuse_if(
            *driver != NetworkDriver::Overlay || per_host.is_some(),
            "a network driver other than overlay",
        );
        self.refuse_if(*ingress, "an ingress network");
        self.refuse_if(
            !ipam.is_empty() || !ipam_options.is_empty() || !reserved.is_empty(),
            "choosing a network's addresses",
        );
        for key in driver_options.keys() {
            self.refuse_if(
                !matches!(key.as_str(), "encrypted" | "com.docker.network.driver.mtu"),
                format_args!("the network option {key:?}"),
            );
        }
    }

    pub(crate) fn secret_or_config(&mut self, kind: SecretOrConfigKind, spec: &SecretOrConfigSpec) {
        let SecretOrConfigSpec {
            name,
            labels,
            driver,
            data: _,
            template: _,
        } = spec;
        let stored = self
            .tables
            .secret_or_config_named(kind, name)
            .map(|stored| &stored.spec);
        self.check_identity(name, labels, stored.map(|stored| &stored.labels));
        // A driver chooses the value by the secret's labels, so a deployer could ask it for any value.
        self.refuse_if(
            driver.is_some() || stored.is_some_and(|stored| stored.driver.is_some()),
            "a secret driver",
        );
    }

    /// Requires a writable allowance for each bind mount that snapshots hold. A restore or a failover replaces those
    /// directories, even if the task only reads them.
    fn check_replaced_data(&mut self, spec: &ServiceSpec) {
        for listed in label::entries(&spec.labels, SNAPSHOT_BINDS) {
            let mounts = spec.task.container.mounts.iter();
            for source in mounts.filter_map(|mount| bind_source(mount, listed)) {
                self.require(Allowance::Bind, source);
            }
        }
    }
}

/// Returns whether one of the routes names `service` in its `forward-auth` option.
fn signs_in_with(routes: &ServiceRoutes, service: &str) -> bool {
    routes
        .forward_auths()
        .any(|auth| auth.service.eq_ignore_ascii_case(service))
}

fn is_privileged(hook: &Hook) -> bool {
    let Hook {
        privileged,
        command: _,
        user: _,
        working_dir: _,
        environment: _,
    } = hook;
    *privileged
}

/// Returns whether a deployer may give the label any value on this kind of object.
fn is_free(object: Object, key: &str) -> bool {
    let is_allowed =
        label::find(key).is_some_and(|row| row.objects.contains(&object) && row.deployer == Deployer::Allowed);
    is_allowed || !key.starts_with(label::PREFIX)
}

/// Appends the text, unless the list is full or has it already.
fn add(list: &mut Vec<String>, text: String) {
    if list.len() < PROBLEMS_MAX && !list.contains(&text) {
        list.push(text);
    }
}
