//! Decides in which order a group's standalone containers start and stop. Does no I/O.

use super::members::ContainerMember;

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";
/// Has entries of the form `SERVICE:CONDITION:RESTART`, separated by commas.
const DEPENDS_ON_LABEL: &str = "com.docker.compose.depends_on";

/// Returns the condition with which a container of a Compose project depends on another, or `None` if it does not.
pub(super) fn condition<'a>(member: &'a ContainerMember, dependency: &ContainerMember) -> Option<&'a str> {
    let labels = &member.container.config.labels;
    let dependency_labels = &dependency.container.config.labels;
    if member.host != dependency.host || labels.get(PROJECT_LABEL) != dependency_labels.get(PROJECT_LABEL) {
        return None;
    }
    let service = dependency_labels.get(SERVICE_LABEL)?;
    for entry in labels.get(DEPENDS_ON_LABEL)?.split(',') {
        let mut fields = entry.split(':');
        let name = fields.next().unwrap_or_default();
        let condition = fields.next().unwrap_or_default();
        if name == service {
            return Some(condition);
        }
    }
    None
}

/// Returns whether a container needs another: by Compose's `depends_on`, by a link, or for a namespace.
fn depends_on(member: &ContainerMember, other: &ContainerMember) -> bool {
    if member.host != other.host {
        return false;
    }
    let config = &member.container.host_config;
    let modes = [&config.network_mode, &config.pid_mode, &config.ipc_mode];
    let mut owners = modes.into_iter().filter_map(|mode| mode.strip_prefix("container:"));
    let shares_namespace = owners.any(|owner| owner == other.name() || owner == other.container.id);
    // A link looks like `/db:/web/alias`.
    let link_start = format!("/{}:", other.name());
    let has_link = config.links.iter().flatten().any(|link| link.starts_with(&link_start));
    shares_namespace || has_link || condition(member, other).is_some()
}

/// Puts each container after those that it depends on, and otherwise in the order of creation.
pub(super) fn start_order(mut waiting: Vec<&ContainerMember>) -> Vec<&ContainerMember> {
    waiting.sort_by_key(|member| member.container.created);
    let mut order = Vec::new();
    while !waiting.is_empty() {
        let can_start = |member: &&ContainerMember| waiting.iter().all(|other| !depends_on(member, other));
        // In a cycle, the oldest container comes first.
        let next = waiting.iter().position(can_start).unwrap_or(0);
        order.push(waiting.remove(next));
    }
    order
}

/// Divides the containers into rounds that can each stop at once. A container's dependents are in earlier rounds.
pub(super) fn stop_rounds(members: Vec<&ContainerMember>) -> Vec<Vec<&ContainerMember>> {
    let mut rounds: Vec<Vec<&ContainerMember>> = Vec::new();
    for member in start_order(members).into_iter().rev() {
        let last_with_dependent = rounds
            .iter()
            .rposition(|round| round.iter().any(|other| depends_on(other, member)));
        let index = last_with_dependent.map_or(0, |last| last + 1);
        if index == rounds.len() {
            rounds.push(Vec::new());
        }
        rounds[index].push(member);
    }
    rounds
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_starts_after_and_stops_before_those_that_it_depends_on() {
        let member = |name: &str, year: u32, depends_on: &str| {
            let labels = json!({"com.docker.compose.service": name, "com.docker.compose.depends_on": depends_on});
            let container =
                json!({"Name": name, "Created": format!("{year}-01-01T00:00:00Z"), "Config": {"Labels": labels}});
            ContainerMember {
                host: String::new(),
                container: serde_json::from_value(container).unwrap(),
            }
        };
        let web = member("web", 2020, "cache:service_started:false,db:service_healthy:false");
        let db = member("db", 2022, "");
        let cache = member("cache", 2021, "");
        let order: Vec<&str> = start_order(vec![&web, &db, &cache])
            .into_iter()
            .map(ContainerMember::name)
            .collect();
        assert_eq!(order, ["cache", "db", "web"]);
        assert_eq!(condition(&web, &db), Some("service_healthy"));

        let mut proxy = member("proxy", 2019, "");
        proxy.container.host_config.links = Some(vec!["/web:/proxy/web".to_owned()]);
        let rounds: Vec<Vec<&str>> = stop_rounds(vec![&web, &db, &cache, &proxy])
            .into_iter()
            .map(|round| round.into_iter().map(ContainerMember::name).collect())
            .collect();
        assert_eq!(rounds, [vec!["proxy"], vec!["web"], vec!["db", "cache"]]);
    }
}
