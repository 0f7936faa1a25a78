//! Lists and inspects this node's containers.
//!
//! Only a standalone container has a stored spec. The container of a swarm task has none, and is recognized by
//! `Owner::Client`: the swarm agent, which is a client of the engine, decides when it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::ops::RangeInclusive;
use std::path::Path;

use shoal_api::types::{ContainerInspect, ContainerSummary, Filters, GraphDriver, PortSummary};
use shoal_api::{ApiError, ContainerListQuery};
use shoal_engine::{ContainerSpec, ContainerView, HealthStatus, Owner, RunState};
use shoal_proto::model::Timestamp;

use super::containers::{Containers, container_error};
use crate::convert::{self, ContainerFacts};

impl Containers {
    pub(super) async fn container_list(&self, query: ContainerListQuery) -> Result<Vec<ContainerSummary>, ApiError> {
        let mut summaries = self.summaries(&query)?;
        if query.size {
            for container in &mut summaries {
                (container.size_rw, container.size_root_fs) =
                    self.container_sizes(&container.id, &container.image_id).await;
            }
        }
        Ok(summaries)
    }

    pub(super) async fn container_details(&self, id: &str, with_size: bool) -> Result<ContainerInspect, ApiError> {
        let engine = self.worker.containers();
        engine.await_recent_start(id).await;
        let view = match engine.inspect(id) {
            Ok(view) => view,
            Err(error) => self.find_by_link_name(id).ok_or_else(|| container_error(error))?,
        };
        let spec = engine.spec(&view.record.id);
        let mut inspect = self.with_facts(&view, spec.as_ref(), convert::container_inspect);
        inspect.exec_ids = Some(engine.execs().running_in(&inspect.id)).filter(|execs| !execs.is_empty());
        // The spec has the ID of each link's target, and the response shows the target's current name.
        let describe_link = |(id, name)| Some(format!("/{}:{name}", engine.inspect(id).ok()?.record.name));
        let links: Vec<_> = spec.iter().flat_map(bridge_links).filter_map(describe_link).collect();
        inspect.host_config.links = if links.is_empty() { None } else { Some(links) };
        self.add_host_paths(&mut inspect);
        if spec.is_none() {
            self.add_task_settings(&view, &mut inspect);
        }
        if with_size {
            let (written, with_image) = self.container_sizes(&inspect.id, &inspect.image).await;
            inspect.size_rw = Some(written);
            inspect.size_root_fs = Some(with_image);
        }
        Ok(inspect)
    }

    /// Takes the mounts and the init setting of a task's container, which has no stored spec, from its assignment.
    fn add_task_settings(&self, view: &ContainerView, inspect: &mut ContainerInspect) {
        let task_label = view.record.config.labels.get("com.docker.swarm.task.id");
        if let Some(task) = task_label.and_then(|id| id.parse().ok())
            && let Some(assigned) = self.worker.assignments().tasks.get(&task)
        {
            let container = &assigned.task.spec.container;
            inspect.host_config.mounts = container.mounts.iter().cloned().map(convert::api_mount).collect();
            inspect.host_config.init = container.init.or(inspect.host_config.init);
        }
    }

    /// Finds the target of a link by the name that the link gives it: `/CONTAINER/ALIAS`.
    fn find_by_link_name(&self, name: &str) -> Option<ContainerView> {
        let engine = self.worker.containers();
        let name = format!("/{}", name.trim_start_matches('/'));
        let (linking_name, _alias) = name.rsplit_once('/')?;
        let linking = engine.inspect(linking_name).ok()?;
        let spec = engine.spec(&linking.record.id)?;
        let (target, _) = bridge_links(&spec).find(|(_, link)| *link == name)?;
        engine.inspect(target).ok()
    }

    /// Returns the containers that match the query, newest first.
    fn summaries(&self, query: &ContainerListQuery) -> Result<Vec<ContainerSummary>, ApiError> {
        let engine = self.worker.containers();
        let now = crate::swarm::now();
        let filter = self.list_filter(query)?;
        let mut views = engine.list();
        views.sort_by_key(|view| std::cmp::Reverse(view.record.created_at));
        // A container is also listed under the names that other containers' links give it. The key is its ID.
        let mut link_names: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut summaries = Vec::new();
        for view in &views {
            let spec = engine.spec(&view.record.id);
            for (target, name) in spec.iter().flat_map(bridge_links) {
                link_names.entry(target.to_owned()).or_default().push(name);
            }
            if !filter.matches_record(view) || !self.has_ancestor(view, &query.filters) {
                continue;
            }
            let (mut summary, health) = self.with_facts(view, spec.as_ref(), |facts| {
                (
                    convert::container_summary(&facts, now),
                    convert::health_status(&facts.health),
                )
            });
            // As in Docker, the ID replaces a name that no longer refers to the container's image.
            if spec.is_some() && self.image_id(&summary.image).as_ref() != Some(&summary.image_id) {
                summary.image.clone_from(&summary.image_id);
            }
            if filter.matches_summary(&summary) && query.filters.matches_exact("health", health) {
                summaries.push(summary);
            }
        }
        if let Some(limit) = query.limit
            && let Ok(limit) = usize::try_from(limit)
        {
            summaries.truncate(limit);
        }
        for summary in &mut summaries {
            summary.names.extend(link_names.remove(&summary.id).unwrap_or_default());
        }
        Ok(summaries)
    }

    /// Gathers what the conversions need to know about a container, and calls `describe` with it.
    fn with_facts<T>(
        &self,
        view: &ContainerView,
        spec: Option<&ContainerSpec>,
        describe: impl FnOnce(ContainerFacts<'_>) -> T,
    ) -> T {
        // The container may have just been removed.
        let mut health = self.worker.containers().health(&view.record.id).unwrap_or_default();
        // As in Docker, a container whose checks have stopped does not count as healthy.
        if health.status != HealthStatus::None && (view.paused || view.state.is_finished()) {
            health.status = HealthStatus::Unhealthy;
        }
        let network_name = &|network| self.worker.networks().name_of(network);
        describe(ContainerFacts {
            view,
            spec,
            health,
            network_name,
        })
    }

    /// Applies the `ancestor` filter, which matches the container's image and the parents of that image.
    fn has_ancestor(&self, view: &ContainerView, filters: &Filters) -> bool {
        let record = &view.record;
        filters.matches("ancestor", |name| {
            name == record.image
                || record.image.split('@').next() == Some(name)
                || self
                    .image_id(name)
                    .is_some_and(|ancestor| self.descends_from(&record.image_id, &ancestor))
        })
    }

    /// Returns whether the image is the ancestor itself, or has it in its chain of parents.
    fn descends_from(&self, image_id: &str, ancestor_id: &str) -> bool {
        let parent_of = |id: &String| {
            let image = self.worker.images().inspect(id).ok()?;
            Some(image.parent?.to_string())
        };
        let mut seen = BTreeSet::new();
        for id in successors(Some(image_id.to_owned()), parent_of) {
            if id == ancestor_id {
                return true;
            }
            let is_cycle = !seen.insert(id);
            if is_cycle {
                break;
            }
        }
        false
    }

    fn image_id(&self, name: &str) -> Option<String> {
        self.worker
            .images()
            .inspect(name)
            .ok()
            .map(|image| image.id.to_string())
    }

    /// Adds the paths of the container's generated files and of its writable layer.
    fn add_host_paths(&self, inspect: &mut ContainerInspect) {
        let id = inspect.id.clone();
        let path = |root: &Path, name: &str| root.join("container").join(&id).join(name);
        // These files exist once the container has started.
        let if_exists = |name: &str| {
            let file = path(&self.settings.exec_root, name);
            if file.exists() {
                file.display().to_string()
            } else {
                String::new()
            }
        };
        inspect.resolv_conf_path = if_exists("resolv.conf");
        inspect.hostname_path = if_exists("hostname");
        inspect.hosts_path = if_exists("hosts");
        let layer = |name: &str| path(&self.settings.data_root, name).display().to_string();
        let data = [
            ("UpperDir".to_owned(), layer("upper")),
            ("WorkDir".to_owned(), layer("work")),
        ];
        inspect.graph_driver = GraphDriver {
            name: inspect.driver.clone(),
            data: data.into(),
        };
    }

    fn list_filter<'a>(&self, query: &'a ContainerListQuery) -> Result<ListFilter<'a>, ApiError> {
        let filters = &query.filters;
        let created_at = |key| -> Result<Option<Timestamp>, ApiError> {
            let Some(name) = filters.values(key).next() else {
                return Ok(None);
            };
            let view = self.worker.containers().inspect(name).map_err(container_error)?;
            Ok(Some(view.record.created_at))
        };
        let exit_code = |text: &str| text.parse().map_err(|_| invalid_filter("exited", text, "an exit code"));
        let implies_all = ["status", "exited", "before", "since"]
            .iter()
            .any(|key| filters.contains(key));
        Ok(ListFilter {
            filters,
            includes_stopped: query.all || query.limit.is_some() || implies_all,
            before: created_at("before")?,
            since: created_at("since")?,
            exit_codes: filters.values("exited").map(exit_code).collect::<Result<_, _>>()?,
            published: PortFilter::parse(filters, "publish", None)?,
            exposed: PortFilter::parse(filters, "expose", Some("tcp"))?,
        })
    }
}

/// Returns the ID of each container that `spec` links to on the default bridge, and the name that the link gives it.
fn bridge_links(spec: &ContainerSpec) -> impl Iterator<Item = (&str, String)> {
    let is_on_default_bridge = matches!(spec.network_mode.as_str(), "default" | "bridge");
    let links: &[String] = if is_on_default_bridge { &spec.links } else { &[] };
    links
        .iter()
        .filter_map(|link| link.split_once(':'))
        .map(|(id, alias)| (id, format!("/{}/{alias}", spec.name)))
}

/// The filters of a list request, parsed and resolved. As in Docker on Linux, `isolation` matches every container.
struct ListFilter<'a> {
    filters: &'a Filters,
    includes_stopped: bool,
    before: Option<Timestamp>,
    since: Option<Timestamp>,
    exit_codes: Vec<i32>,
    published: Vec<PortFilter<'a>>,
    exposed: Vec<PortFilter<'a>>,
}

impl ListFilter<'_> {
    /// Applies the filters that are cheap enough for every container.
    fn matches_record(&self, view: &ContainerView) -> bool {
        let record = &view.record;
        let filters = self.filters;
        let status = convert::container_status(view);
        let has_exit_code = matches!(&view.state, RunState::Exited(exit) if self.exit_codes.contains(&exit.code));
        let has_volume = |value: &str| {
            let path = Path::new(value);
            let mut mounts = record.mounts.iter();
            mounts.any(|mount| {
                mount.volume() == Some(value) || mount.source.as_path() == path || Path::new(&mount.target) == path
            })
        };
        let matches_state = self.includes_stopped || view.is_active();
        let matches_exit_code = self.exit_codes.is_empty() || (has_exit_code && status == "exited");
        matches_state
            && self.before.is_none_or(|before| record.created_at < before)
            && self.since.is_none_or(|since| record.created_at > since)
            && matches_exit_code
            && filters.matches_prefix("id", &record.id)
            && filters.matches_name("name", &record.name)
            && filters.matches_labels("label", &record.config.labels)
            && filters.matches_exact("status", status)
            && filters.matches("is-task", |value| {
                matches!(value, "true" | "1") == (record.owner == Owner::Client)
            })
            && filters.matches("volume", has_volume)
    }

    fn matches_summary(&self, summary: &ContainerSummary) -> bool {
        let networks = &summary.network_settings.networks;
        // The filter matches the name of a network, or a prefix of its ID.
        let has_network = |value: &str| {
            // A predefined network's ID is its name, which a prefix must not match.
            let mut ids = networks.values().map(|endpoint| &endpoint.network_id);
            networks.contains_key(value) || ids.any(|id| id.starts_with(value) && !networks.contains_key(id))
        };
        let has_port = |port: &PortSummary| {
            let is_published = self
                .published
                .iter()
                .any(|filter| filter.matches(port.public_port, &port.kind));
            let is_exposed = self
                .exposed
                .iter()
                .any(|filter| filter.matches(port.private_port, &port.kind));
            is_published || is_exposed
        };
        let has_port_filters = !self.published.is_empty() || !self.exposed.is_empty();
        let matches_ports = !has_port_filters || summary.ports.iter().any(has_port);
        self.filters.matches("network", has_network) && matches_ports
    }
}

/// A value of the `publish` or `expose` filter: `PORT[-PORT][/PROTOCOL]`.
struct PortFilter<'a> {
    numbers: RangeInclusive<u16>,
    /// `None` matches any protocol.
    protocol: Option<&'a str>,
}

impl<'a> PortFilter<'a> {
    fn parse(filters: &'a Filters, key: &str, default_protocol: Option<&'a str>) -> Result<Vec<Self>, ApiError> {
        let mut parsed = Vec::new();
        for text in filters.values(key) {
            let (range, protocol) = match text.split_once('/') {
                Some((range, protocol)) => (range, Some(protocol)),
                None => (text, default_protocol),
            };
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (Ok(first), Ok(last)) = (first.parse(), last.parse()) else {
                let expected = "a port or a range, such as 53/udp or 8000-8010";
                return Err(invalid_filter(key, text, expected));
            };
            parsed.push(Self {
                numbers: first..=last,
                protocol,
            });
        }
        Ok(parsed)
    }

    fn matches(&self, number: u16, protocol: &str) -> bool {
        self.numbers.contains(&number) && self.protocol.is_none_or(|wanted| wanted.eq_ignore_ascii_case(protocol))
    }
}

fn invalid_filter(key: &str, value: &str, expected: &str) -> ApiError {
    ApiError::invalid_parameter(format!(
        "invalid filter '{key}={}': expected {expected}",
        value.escape_debug()
    ))
}
