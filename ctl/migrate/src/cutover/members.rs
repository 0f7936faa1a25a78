//! Reads what one system has of a group, and interprets it. Members have the same names in both systems.

use futures_util::future::try_join_all;
use shoal_api::types::{ContainerInspect, ContainerSummary, Service, Task, TaskSpec, TaskState};
use shoal_client::services::is_stopped;
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_hosts::SurveyedHost;

use crate::fleet::Fleet;
use crate::groups::Group;
use crate::state::Record;
use crate::step::{Phase, Side, System};

/// Stops a service in Docker, also a global one, and keeps `docker service scale` from starting it.
pub(super) const STOP_CONSTRAINT: &str = "node.id==moved-to-shoal";

const SERVICE_LABEL: &str = "com.docker.swarm.service.name";

pub(super) fn daemon(host: &SurveyedHost, system: System) -> Result<&Client, Error> {
    match system {
        System::Docker => host.docker(),
        System::Shoal => host.shoal(),
    }
}

pub(super) fn filter<'a>(key: &str, values: impl IntoIterator<Item = &'a String>) -> Filters {
    Filters::from([(
        key.to_owned(),
        values.into_iter().map(|value| (value.clone(), true)).collect(),
    )])
}

/// Turns status 404 into `None`.
pub(super) fn optional<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(Error::Api { status: 404, .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}

pub(super) fn has_stop_constraint(spec: &TaskSpec) -> bool {
    spec.placement
        .iter()
        .flat_map(|placement| &placement.constraints)
        .any(|it| it == STOP_CONSTRAINT)
}

pub(super) struct ServiceMember {
    pub(super) service: Service,
    pub(super) tasks: Vec<Task>,
    /// The system may start tasks. Docker leaves a completed service alone, and an update would run it again.
    pub(super) is_enabled: bool,
}

impl ServiceMember {
    fn is_busy(&self) -> bool {
        self.tasks.iter().any(|task| {
            let may_be_assigned = task.desired_state <= TaskState::Complete && !has_stop_constraint(&task.spec);
            task.status.state <= TaskState::Running && (task.status.state >= TaskState::Assigned || may_be_assigned)
        })
    }
}

pub(super) struct ContainerMember {
    pub(super) host: String,
    pub(super) container: ContainerInspect,
}

impl ContainerMember {
    pub(super) fn name(&self) -> &str {
        self.container.name.trim_start_matches('/')
    }

    pub(super) fn restarts(&self) -> bool {
        !matches!(self.container.host_config.restart_policy.name.as_str(), "" | "no")
    }

    /// Returns `None` if there is no container of that name.
    pub(super) async fn read(host: &SurveyedHost, system: System, name: &str) -> Result<Option<Self>, Error> {
        let call = daemon(host, system)?.get(format!("/containers/{name}/json"), "inspect a container");
        let found = optional(call.fetch().await)?.map(|container| Self {
            host: host.name().to_owned(),
            container,
        });
        // A name can also be the start of another container's ID.
        Ok(found.filter(|found| found.name() == name))
    }
}

pub(super) struct Members {
    pub(super) system: System,
    pub(super) services: Vec<ServiceMember>,
    pub(super) containers: Vec<ContainerMember>,
    /// A container that mounts one of the volumes, and is no member.
    pub(super) stranger: Option<String>,
    /// A running container that mounts one of the volumes. The managers may not know of it.
    user: Option<String>,
}

impl Members {
    pub(super) async fn read(fleet: &Fleet, system: System, group: &Group) -> Result<Self, Error> {
        let services = read_services(daemon(&fleet.hosts[0], system)?, system, group).await?;
        let mut members = Self {
            system,
            services,
            containers: Vec::new(),
            stranger: None,
            user: None,
        };
        let on_hosts = try_join_all(fleet.hosts.iter().map(|host| read_host(host, system, group))).await?;
        for (host, (containers, users)) in fleet.hosts.iter().zip(on_hosts) {
            members.containers.extend(containers);
            for user in users {
                let name = user
                    .names
                    .iter()
                    .map(|name| name.trim_start_matches('/'))
                    .find(|name| !name.contains('/'));
                let name = name.unwrap_or(&user.id);
                let service = user.labels.get(SERVICE_LABEL);
                let is_member = group.services.iter().any(|member| Some(&member.name) == service)
                    || group
                        .containers
                        .iter()
                        .any(|member| member.host == host.name() && member.name == name);
                let is_running = matches!(user.state.as_str(), "running" | "paused" | "restarting");
                let described = || Some(format!("container {name} on {}", host.name()));
                // In Docker, a container that has ended would be a member unless it is new, and may have written.
                if !is_member && (is_running || (system == System::Docker && service.is_none())) {
                    members.stranger = described();
                }
                if is_running {
                    members.user = described();
                }
            }
        }
        Ok(members)
    }

    pub(super) fn side(&self, is_ready: bool) -> Side {
        Side {
            has_members: self.any().is_some(),
            is_enabled: self.enabled().is_some(),
            is_busy: self.busy().is_some(),
            is_stopping: self
                .services
                .iter()
                .any(|it| has_stop_constraint(&it.service.spec.task_template) && it.is_busy()),
            is_ready,
            has_stranger: self.stranger.is_some(),
        }
    }

    /// Names the first member that meets its condition.
    fn find(&self, service: fn(&ServiceMember) -> bool, container: fn(&ContainerMember) -> bool) -> Option<String> {
        let service = self
            .services
            .iter()
            .find(|it| service(it))
            .map(|it| format!("service {}", it.service.spec.name));
        service.or_else(|| {
            self.containers
                .iter()
                .find(|it| container(it))
                .map(|it| format!("container {}", it.name()))
        })
    }

    pub(super) fn any(&self) -> Option<String> {
        self.find(|_| true, |_| true)
    }

    pub(super) fn enabled(&self) -> Option<String> {
        self.find(|it| it.is_enabled, |it| it.restarts() || it.container.state.running)
    }

    pub(super) fn busy(&self) -> Option<String> {
        self.find(ServiceMember::is_busy, |it| it.container.state.running)
            .or_else(|| self.user.clone())
    }

    pub(super) fn service(&self, name: &str) -> Option<&ServiceMember> {
        self.services.iter().find(|it| it.service.spec.name == name)
    }

    pub(super) fn container(&self, host: &str, name: &str) -> Option<&ContainerMember> {
        self.containers.iter().find(|it| it.host == host && it.name() == name)
    }

    /// Names a member that Docker no longer has.
    pub(super) fn removed(&self, group: &Group) -> Option<String> {
        let service = group
            .services
            .iter()
            .find(|member| self.services.iter().all(|it| it.service.id != member.id));
        let container = group
            .containers
            .iter()
            .find(|member| self.containers.iter().all(|it| it.container.id != member.id));
        service
            .map(|it| format!("service {}", it.name))
            .or(container.map(|it| format!("container {}", it.name)))
    }

    /// Names a member of Docker's that someone else has changed or removed.
    pub(super) fn changed(&self, record: &Record) -> Option<String> {
        for member in &record.group.services {
            let is_same = self.service(&member.name).is_some_and(|ServiceMember { service, .. }| {
                let was_stopped = service
                    .previous_spec
                    .as_ref()
                    .map(|spec| has_stop_constraint(&spec.task_template));
                let is_stop_last_update =
                    has_stop_constraint(&service.spec.task_template) && was_stopped == Some(false);
                service.id == member.id && (service.version.index == member.version || is_stop_last_update)
            });
            if !is_same {
                return Some(format!("service {}", member.name));
            }
        }
        for member in &record.group.containers {
            let is_same =
                self.container(&member.host, &member.name)
                    .is_some_and(|ContainerMember { container, .. }| {
                        let is_as_recorded = container.state.running == member.is_running
                            && record.policies.get(&member.id) == Some(&container.host_config.restart_policy);
                        container.id == member.id && (is_as_recorded || record.phase != Phase::Docker)
                    });
            if !is_same {
                return Some(format!("container {}", member.name));
            }
        }
        None
    }

    /// Describes a member that has fewer ready tasks than it had before the move. `counts` is asked about every ready
    /// task, and every start of a container.
    pub(super) fn unready(&self, record: &Record, counts: &mut dyn FnMut(String) -> bool) -> Option<String> {
        let mut problems = Vec::new();
        let was_ready = |id: &String| record.ready.get(id).copied().unwrap_or(0);
        for member in &record.group.services {
            let Some(ServiceMember { service, tasks, .. }) = self.service(&member.name) else {
                problems.extend(self.missing(&member.name));
                continue;
            };
            let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas);
            let wanted = was_ready(&member.id).min(replicas.map_or(usize::MAX, |count| count as usize));
            let running = tasks
                .iter()
                .filter(|task| [task.status.state, task.desired_state] == [TaskState::Running; 2]);
            let ready = running.filter(|task| counts(task.id.clone())).count();
            if ready < wanted {
                let failed = tasks
                    .iter()
                    .filter(|task| !task.status.err.is_empty())
                    .max_by_key(|task| task.created_at);
                let reason = failed.map(|task| format!(" ({})", task.status.err)).unwrap_or_default();
                problems.push((
                    failed.is_none(),
                    format!("service {} has {ready} of {wanted} tasks{reason}", member.name),
                ));
            }
        }
        for member in record
            .group
            .containers
            .iter()
            .filter(|member| was_ready(&member.id) > 0)
        {
            let Some(ContainerMember { container, .. }) = self.container(&member.host, &member.name) else {
                problems.extend(self.missing(&member.name));
                continue;
            };
            let state = &container.state;
            let health = state.health.as_ref().map_or("healthy", |health| &health.status);
            if !state.running || state.restarting {
                problems.push((
                    false,
                    format!("container {} has exited with code {}", member.name, state.exit_code),
                ));
            } else if health != "healthy" || !counts(format!("{} {}", container.id, state.started_at)) {
                let status = if health == "healthy" { "starting" } else { health };
                problems.push((true, format!("container {} is {status}", member.name)));
            }
        }
        // A member that has failed is the likely cause of those that only wait.
        problems.into_iter().min().map(|(_, problem)| problem)
    }

    /// What someone has removed from Docker is not waited for.
    fn missing(&self, name: &str) -> Option<(bool, String)> {
        (self.system == System::Shoal).then(|| (false, format!("{name} does not exist")))
    }

    /// Returns the name and the last failed task of each service that has one.
    pub(super) fn failed_tasks(&self) -> impl Iterator<Item = (&str, &str)> {
        self.services.iter().filter_map(|member| {
            let failed = member
                .tasks
                .iter()
                .filter(|task| task.status.state == TaskState::Failed);
            Some((
                member.service.spec.name.as_str(),
                failed.max_by_key(|task| task.created_at)?.id.as_str(),
            ))
        })
    }

    /// Removes Shoal's members, which frees their ports. Their volumes stay.
    pub(super) async fn remove(&self, fleet: &Fleet) -> Result<(), Error> {
        for ServiceMember { service, .. } in &self.services {
            fleet
                .shoal()?
                .delete(format!("/services/{}", service.id), "remove a service from Shoal")
                .done()
                .await?;
        }
        for ContainerMember { host, container } in &self.containers {
            let path = format!("/containers/{}", container.id);
            fleet
                .host(host)?
                .shoal()?
                .delete(path, "remove a container from Shoal")
                .done()
                .await?;
        }
        Ok(())
    }
}

async fn read_services(manager: &Client, system: System, group: &Group) -> Result<Vec<ServiceMember>, Error> {
    if group.services.is_empty() {
        return Ok(Vec::new());
    }
    let names = filter("name", group.services.iter().map(|member| &member.name));
    let mut members = Vec::new();
    for service in manager
        .get("/services", "list the services")
        .filters(&names)
        .fetch::<Vec<Service>>()
        .await?
    {
        // The filter matches prefixes.
        let Some(member) = group.services.iter().find(|member| member.name == service.spec.name) else {
            continue;
        };
        let is_enabled = match system {
            System::Docker => !member.is_completed && !has_stop_constraint(&service.spec.task_template),
            System::Shoal => !is_stopped(&service.spec),
        };
        members.push(ServiceMember {
            service,
            tasks: Vec::new(),
            is_enabled,
        });
    }
    if !members.is_empty() {
        let ids = filter("service", members.iter().map(|member| &member.service.id));
        for task in manager
            .get("/tasks", "list the tasks")
            .filters(&ids)
            .fetch::<Vec<Task>>()
            .await?
        {
            if let Some(member) = members.iter_mut().find(|member| member.service.id == task.service_id) {
                member.tasks.push(task);
            }
        }
    }
    Ok(members)
}

/// Returns the host's members, and its containers that mount one of the volumes.
async fn read_host(
    host: &SurveyedHost,
    system: System,
    group: &Group,
) -> Result<(Vec<ContainerMember>, Vec<ContainerSummary>), Error> {
    let mut containers = Vec::new();
    for member in group.containers.iter().filter(|member| member.host == host.name()) {
        containers.extend(ContainerMember::read(host, system, &member.name).await?);
    }
    let volumes: Vec<&String> = group
        .volumes
        .iter()
        .filter(|it| it.host == host.name())
        .map(|it| &it.name)
        .collect();
    if volumes.is_empty() {
        return Ok((containers, Vec::new()));
    }
    let list = daemon(host, system)?
        .get("/containers/json", "list the containers")
        .query("all", "1");
    Ok((containers, list.filters(&filter("volume", volumes)).fetch().await?))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::groups::GroupService;

    fn record() -> Record {
        let db = GroupService {
            id: "1".to_owned(),
            version: 7,
            name: "db".to_owned(),
            ..GroupService::default()
        };
        let group = Group {
            services: vec![db],
            ..Group::default()
        };
        Record {
            group,
            ready: [("1".to_owned(), 1)].into(),
            ..Record::default()
        }
    }

    fn spec(is_stopped: bool) -> Value {
        let constraints = if is_stopped { vec![STOP_CONSTRAINT] } else { Vec::new() };
        json!({"Name": "db", "TaskTemplate": {"Placement": {"Constraints": constraints}}})
    }

    fn members(service: Value, tasks: Value) -> Members {
        let service = serde_json::from_value(service).unwrap();
        let member = ServiceMember {
            service,
            tasks: serde_json::from_value(tasks).unwrap(),
            is_enabled: false,
        };
        Members {
            system: System::Docker,
            services: vec![member],
            containers: Vec::new(),
            stranger: None,
            user: None,
        }
    }

    #[test]
    fn every_update_but_the_stop_is_a_change() {
        let is_changed = |id: &str, version: u64, was_stopped: bool, is_stopped: bool| {
            let service = json!({"ID": id, "Version": {"Index": version}, "Spec": spec(is_stopped), "PreviousSpec": spec(was_stopped)});
            members(service, json!([])).changed(&record()).is_some()
        };
        assert!(!is_changed("1", 7, false, false) && !is_changed("1", 9, false, true));
        assert!(is_changed("1", 8, false, false), "updated before the stop");
        assert!(is_changed("1", 9, true, true), "scaled after the stop");
        assert!(is_changed("1", 9, true, false), "deployed after the stop");
        assert!(is_changed("2", 7, false, false), "created again");
    }

    #[test]
    fn a_service_is_busy_while_a_task_runs_or_may_start() {
        let with_task = |state: &str, desired: &str, is_stopped: bool| {
            let task =
                json!({"Status": {"State": state}, "DesiredState": desired, "Spec": spec(is_stopped)["TaskTemplate"]});
            members(json!({"ID": "1", "Spec": spec(true)}), json!([task]))
        };
        assert!(with_task("running", "remove", false).side(false).is_stopping);
        assert!(with_task("pending", "running", false).busy().is_some());
        assert!(
            with_task("pending", "running", true).busy().is_none(),
            "no node meets its constraint"
        );
        assert!(with_task("complete", "complete", false).busy().is_none());

        let running = with_task("running", "running", false);
        assert_eq!(running.unready(&record(), &mut |_| true), None);
        assert_eq!(
            running.unready(&record(), &mut |_| false).unwrap(),
            "service db has 0 of 1 tasks"
        );
        assert!(
            with_task("running", "shutdown", false)
                .unready(&record(), &mut |_| true)
                .is_some()
        );
    }
}
