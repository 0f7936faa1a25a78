//! Fake services, whose tasks are running as soon as they are desired.

use futures_util::StreamExt as _;
use shoal_api::types::{
    DomainSurvival, Endpoint, Filters, Forecast, NodeFilterResult, PlanRequest, ReplicatedService, Service,
    ServiceCreateResponse, ServiceExplanation, ServiceSpec, ServiceStatus, ServiceUpdateResponse, StringMap, Survival,
    Task, TaskEndpoint, TaskExplanation, TaskState, TaskStatus, TaskTraffic, Version,
};
use shoal_api::{
    ApiError, LogFeed, LogRecord, LogsQuery, OutputStream, ServiceBackend, ServiceCreateQuery, ServiceListQuery,
    ServiceUpdateQuery,
};
use shoal_boxed_async::boxed_async;

use super::{Fake, NODE_ID, State, find, no_such, task_name, time};

fn names(service: &Service) -> [&str; 2] {
    [&service.id, &service.spec.name]
}

fn replicas(spec: &ServiceSpec) -> u64 {
    spec.mode
        .replicated
        .as_ref()
        .and_then(|ReplicatedService { replicas }| *replicas)
        .unwrap_or(1)
}

fn tasks(state: &State) -> Vec<Task> {
    let of_service = |service: &Service| {
        let service = service.clone();
        (1..=replicas(&service.spec)).map(move |slot| Task {
            id: format!("task{slot}of{:0>18}", service.id.trim_start_matches("service")),
            version: Version { index: 20 },
            created_at: time(3),
            updated_at: time(4),
            spec: service.spec.task_template.clone(),
            service_id: service.id.clone(),
            slot,
            node_id: NODE_ID.into(),
            status: TaskStatus {
                timestamp: time(4),
                state: TaskState::Running,
                message: "started".into(),
                ..TaskStatus::default()
            },
            desired_state: TaskState::Running,
            ..Task::default()
        })
    };
    state.services.iter().flat_map(of_service).collect()
}

fn sample_explanation(task_id: String, name: String) -> TaskExplanation {
    let rejection = NodeFilterResult {
        node_id: NODE_ID.into(),
        hostname: "host-1".into(),
        filter: "ready".into(),
        reason: "drained".into(),
        refusals: 1,
        ..NodeFilterResult::default()
    };
    TaskExplanation {
        task_id,
        name,
        stage: "placement".into(),
        nodes: vec![rejection],
        ..TaskExplanation::default()
    }
}

fn log_feed(query: &LogsQuery, task: &Task) -> LogFeed {
    let details = StringMap::from([
        ("com.docker.swarm.node.id".into(), task.node_id.clone()),
        ("com.docker.swarm.service.id".into(), task.service_id.clone()),
        ("com.docker.swarm.task.id".into(), task.id.clone()),
    ]);
    let lines = ["one\n", "two\n", "three\n"];
    let skip = query
        .tail
        .map_or(0, |tail| lines.len().saturating_sub(usize::try_from(tail).unwrap()));
    let records: Vec<_> = lines[skip..]
        .iter()
        .map(|line| {
            Ok(LogRecord {
                stream: OutputStream::Stdout,
                time: time(5),
                details: details.clone(),
                line: line.as_bytes().into(),
            })
        })
        .collect();
    LogFeed {
        tty: false,
        records: futures_util::stream::iter(records).boxed(),
    }
}

#[boxed_async]
impl ServiceBackend for Fake {
    async fn list_services(&self, query: ServiceListQuery) -> Result<Vec<Service>, ApiError> {
        let state = self.record_and_lock(format!(
            "list_services({}, status: {})",
            query.filters.to_json(),
            query.status
        ));
        let mut services = state.services.clone();
        services.retain(|service| {
            query.filters.matches_prefix("name", &service.spec.name) && query.filters.matches_prefix("id", &service.id)
        });
        if !query.status {
            return Ok(services);
        }
        for service in &mut services {
            let tasks = replicas(&service.spec);
            service.service_status = Some(ServiceStatus {
                running_tasks: tasks,
                desired_tasks: tasks,
                completed_tasks: 0,
            });
        }
        Ok(services)
    }

    async fn service_problems(&self, _: ServiceSpec) -> Vec<String> {
        Vec::new()
    }

    async fn create_service(
        &self,
        spec: ServiceSpec,
        query: ServiceCreateQuery,
    ) -> Result<ServiceCreateResponse, ApiError> {
        let mut state = self.record_and_lock(format!("create_service({:?}, {query:?})", spec.name));
        if state.services.iter().any(|service| service.spec.name == spec.name) {
            return Err(ApiError::conflict(format!("service {} already exists", spec.name)));
        }
        let id = format!("service{:0>18}", state.next_number());
        state.services.push(Service {
            id: id.clone(),
            version: Version { index: 10 },
            created_at: time(3),
            updated_at: time(3),
            endpoint: Endpoint {
                ports: spec.endpoint_spec.clone().unwrap_or_default().ports,
                ..Endpoint::default()
            },
            spec,
            ..Service::default()
        });
        Ok(ServiceCreateResponse {
            id,
            warnings: Vec::new(),
        })
    }

    async fn inspect_service(&self, id: &str, insert_defaults: bool) -> Result<Service, ApiError> {
        let state = self.record_and_lock(format!("inspect_service({id}, {insert_defaults})"));
        find(&state.services, id, names)
            .cloned()
            .ok_or_else(|| no_such("service", id))
    }

    async fn update_service(
        &self,
        id: &str,
        spec: ServiceSpec,
        query: ServiceUpdateQuery,
    ) -> Result<ServiceUpdateResponse, ApiError> {
        let mut state = self.record_and_lock(format!("update_service({id}, {query:?})"));
        let service = state
            .services
            .iter_mut()
            .find(|service| names(service).contains(&id))
            .ok_or_else(|| no_such("service", id))?;
        if service.version.index != query.version {
            return Err(ApiError::system(
                "rpc error: code = Unknown desc = update out of sequence",
            ));
        }
        service.version.index += 1;
        service.spec = spec;
        Ok(ServiceUpdateResponse::default())
    }

    async fn remove_service(&self, id: &str) -> Result<Vec<String>, ApiError> {
        let mut state = self.record_and_lock(format!("remove_service({id})"));
        find(&state.services, id, names).ok_or_else(|| no_such("service", id))?;
        state.services.retain(|service| !names(service).contains(&id));
        Ok(Vec::new())
    }

    async fn service_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError> {
        let state = self.record_and_lock(format!("service_logs({id}, {query:?})"));
        let service = find(&state.services, id, names).ok_or_else(|| no_such("service", id))?;
        let task = tasks(&state)
            .into_iter()
            .find(|task| task.service_id == service.id)
            .unwrap();
        Ok(log_feed(&query, &task))
    }

    async fn list_tasks(&self, filters: Filters) -> Result<Vec<Task>, ApiError> {
        let state = self.record_and_lock(format!("list_tasks({})", filters.to_json()));
        let mut tasks = tasks(&state);
        tasks.retain(|task| filters.matches_exact("service", &task.service_id));
        Ok(tasks)
    }

    async fn inspect_task(&self, id: &str) -> Result<Task, ApiError> {
        let state = self.record_and_lock(format!("inspect_task({id})"));
        find(&tasks(&state), id, task_name)
            .cloned()
            .ok_or_else(|| no_such("task", id))
    }

    async fn explain_task(&self, id: &str) -> Result<TaskExplanation, ApiError> {
        let state = self.record_and_lock(format!("explain_task({id})"));
        let task = find(&tasks(&state), id, task_name)
            .cloned()
            .ok_or_else(|| no_such("task", id))?;
        Ok(sample_explanation(task.id, format!("web.{}", task.slot)))
    }

    async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ApiError> {
        let state = self.record_and_lock(format!("explain_service({id})"));
        let service = find(&state.services, id, names)
            .cloned()
            .ok_or_else(|| no_such("service", id))?;
        let tasks = vec![sample_explanation("t1".into(), "web.1".into())];
        Ok(ServiceExplanation {
            service_id: service.id,
            name: service.spec.name,
            wanted: 1,
            tasks,
            ..ServiceExplanation::default()
        })
    }

    async fn service_endpoints(&self, id: &str) -> Result<Vec<TaskEndpoint>, ApiError> {
        let state = self.record_and_lock(format!("service_endpoints({id})"));
        let service = find(&state.services, id, names).ok_or_else(|| no_such("service", id))?;
        let endpoint = TaskEndpoint {
            name: format!("{}.1", service.spec.name),
            hostname: "host-1".into(),
            state: "active".into(),
            addresses: vec!["10.0.0.3".into()],
            traffic: Some(TaskTraffic {
                accepted: 7,
                ..TaskTraffic::default()
            }),
            ..TaskEndpoint::default()
        };
        Ok(vec![endpoint])
    }

    async fn plan(&self, request: PlanRequest) -> Result<Forecast, ApiError> {
        let name = request.spec.map(|spec| spec.name);
        self.record(format!(
            "plan({name:?}, drain {:?}, lose {:?})",
            request.drain, request.lose
        ));
        Ok(Forecast {
            notes: vec!["service web is created".into()],
            whole: true,
            ..Forecast::default()
        })
    }

    async fn survive(&self, by: &str) -> Result<Survival, ApiError> {
        self.record(format!("survive({by})"));
        let domain = DomainSurvival {
            name: "host-1".into(),
            survives: true,
            whole: true,
            ..DomainSurvival::default()
        };
        Ok(Survival {
            by: by.to_owned(),
            domains: vec![domain],
            managers: 1,
            ..Survival::default()
        })
    }

    async fn task_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError> {
        let state = self.record_and_lock(format!("task_logs({id}, {query:?})"));
        find(&tasks(&state), id, task_name)
            .map(|task| log_feed(&query, task))
            .ok_or_else(|| no_such("task", id))
    }
}
