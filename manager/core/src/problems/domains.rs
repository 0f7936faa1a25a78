//! Notices when DNS stops sending the visitors of a probed domain to the swarm. A probe cannot, because it goes
//! straight to a proxy. The record may have changed, its node may have stopped serving routes, or its floating
//! address may have been removed.
//!
//! Only a change counts: an address outside the swarm may be a load balancer's, or a node's public one. A change may
//! also be intended, so it gives an event and no open problem. The answers are kept in the leader's memory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{FloatingStatus, NodeId, Problem, ProxySettings, Rule, Severity, Timestamp};

use super::check::problem;
use super::routes::host_subject;
use super::task_fixes::for_waiting;
use crate::alerts::delay_cap;
use crate::constraint::{self, ConstraintFix};
use crate::limits::{DOMAIN_LOOKUP_INTERVAL, DOMAIN_LOOKUP_PERIOD, DOMAIN_LOOKUPS_MAX, DOMAIN_REPAIRED_AFTER};
use crate::names::{display_name, name_list};
use crate::routes;
use crate::store::Tables;

/// What the leader knows of the probed domains.
#[derive(Debug, Default)]
pub(super) struct Domains {
    known: BTreeMap<String, Domain>,
    next_lookups: Timestamp,
}

#[derive(Debug, Default)]
struct Domain {
    /// The last answer that counts. It is empty until the domain has had an address.
    addresses: BTreeSet<IpAddr>,
    /// The last lookup has shown a change, which the next one must confirm.
    is_in_doubt: bool,
    next_lookup: Timestamp,
    /// The outside addresses of the last event. DNS that shares the visitors with another site keeps returning
    /// to them.
    announced: BTreeSet<IpAddr>,
    /// When the domain last had one of them.
    announced_seen_at: Timestamp,
    /// The nodes to which the last answer led, and which served routes then.
    proxies: Vec<Proxy>,
    /// The addresses of the last answer that were floating addresses then.
    floating: BTreeSet<IpAddr>,
}

#[derive(Debug)]
struct Proxy {
    node: NodeId,
    name: String,
    address: IpAddr,
}

impl Proxy {
    /// Returns those of the nodes that serve routes that have one of the addresses.
    fn at(tables: &Tables, addresses: &BTreeSet<IpAddr>) -> Vec<Self> {
        let settings = routes::settings(tables);
        let mut proxies = Vec::new();
        for node in tables.nodes() {
            if let Ok(address) = node.data_path_address.parse()
                && addresses.contains(&address)
                && routes::is_selected(&settings, node)
            {
                proxies.push(Self {
                    node: node.id,
                    name: display_name(node),
                    address,
                });
            }
        }
        proxies
    }

    fn still_serves(&self, tables: &Tables, settings: &ProxySettings) -> bool {
        let node = tables.node(self.node);
        node.is_some_and(|node| routes::is_selected(settings, node))
    }
}

impl Domains {
    /// Returns the domains to look up now, beginning with those that have been due for longest.
    pub(super) fn take_due(&mut self, tables: &Tables, floating: &FloatingStatus, now: Timestamp) -> Vec<String> {
        if now < self.next_lookups {
            return Vec::new();
        }
        self.next_lookups = now + delay_cap(tables, DOMAIN_LOOKUP_PERIOD);
        self.known.retain(|name, _| is_watched(tables, name));
        for host in tables.routed_hosts() {
            if !self.known.contains_key(host) && is_watched(tables, host) {
                self.known.insert(host.clone(), Domain::default());
            }
        }
        let mut due: Vec<(&String, &mut Domain)> = self.known.iter_mut().collect();
        let settings = routes::settings(tables);
        let floating = floating_addresses(floating);
        for (_, domain) in &mut due {
            let has_its_proxies = domain.proxies.iter().all(|proxy| proxy.still_serves(tables, &settings));
            if !has_its_proxies || !domain.floating.is_subset(&floating) {
                domain.next_lookup = domain.next_lookup.min(now);
            }
        }
        due.retain(|(_, domain)| domain.next_lookup <= now);
        due.sort_by_key(|(_, domain)| domain.next_lookup);
        let mut names = Vec::new();
        for (name, domain) in due.into_iter().take(DOMAIN_LOOKUPS_MAX) {
            domain.next_lookup = now + delay_cap(tables, DOMAIN_LOOKUP_INTERVAL);
            names.push(name.clone());
        }
        names
    }

    /// Notes a name server's answer, and returns the event that it confirms.
    pub(super) fn on_answer(
        &mut self,
        tables: &Tables,
        floating: &FloatingStatus,
        name: &str,
        addresses: BTreeSet<IpAddr>,
        now: Timestamp,
    ) -> Option<Problem> {
        let domain = self.known.get_mut(name)?;
        if !addresses.is_disjoint(&domain.announced) {
            domain.announced_seen_at = now;
        } else if now.since(domain.announced_seen_at) >= DOMAIN_REPAIRED_AFTER {
            domain.announced.clear();
        }
        let leads_to_swarm = |addresses: &BTreeSet<IpAddr>| has_own_address(tables, floating, addresses);
        let is_lost = if addresses.is_empty() {
            !domain.addresses.is_empty()
        } else {
            let is_news = addresses != domain.addresses && addresses.is_disjoint(&domain.announced);
            is_news && leads_to_swarm(&domain.addresses) && !leads_to_swarm(&addresses)
        };
        if is_lost && !domain.is_in_doubt {
            domain.is_in_doubt = true;
            domain.next_lookup = Timestamp::default();
            return None;
        }
        domain.is_in_doubt = false;
        let earlier_proxies = std::mem::replace(&mut domain.proxies, Proxy::at(tables, &addresses));
        let earlier_floating = std::mem::replace(&mut domain.floating, &addresses & &floating_addresses(floating));
        let earlier = std::mem::replace(&mut domain.addresses, addresses);
        if !is_lost {
            return describe_lost_floating(tables, name, domain, earlier_floating, now)
                .or_else(|| describe_lost_proxies(tables, name, domain, earlier_proxies, now));
        }
        domain.announced.clone_from(&domain.addresses);
        domain.announced_seen_at = now;
        describe(tables, name, &earlier, &domain.addresses, now)
    }
}

/// Returns whether the host has a probe, and is a name that a name server can answer for.
fn is_watched(tables: &Tables, host: &str) -> bool {
    let mut specs = tables.host_services(host).map(|(_, spec, _)| spec);
    let has_probe = specs.any(|spec| spec.probes().any(|(route, _)| route.host == host));
    has_probe && !host.starts_with('*') && host.parse::<IpAddr>().is_err()
}

fn floating_addresses(floating: &FloatingStatus) -> BTreeSet<IpAddr> {
    floating.addresses.iter().map(|view| view.address).collect()
}

fn has_own_address(tables: &Tables, floating: &FloatingStatus, addresses: &BTreeSet<IpAddr>) -> bool {
    let of_nodes = tables.nodes().filter_map(|node| node.data_path_address.parse().ok());
    let mut own = of_nodes.chain(floating_addresses(floating));
    own.any(|address| addresses.contains(&address))
}

fn describe(
    tables: &Tables,
    name: &str,
    earlier: &BTreeSet<IpAddr>,
    present: &BTreeSet<IpAddr>,
    now: Timestamp,
) -> Option<Problem> {
    let subject = host_subject(tables, name)?;
    let list = |addresses: &BTreeSet<IpAddr>| name_list(addresses.iter().map(IpAddr::to_string).collect());
    let earlier = list(earlier);
    let rule = Rule::DomainAddressChanged;
    if present.is_empty() {
        let title = format!("The domain {name} no longer has an address");
        let cause = format!("It led to {earlier}. DNS now has no record for it, so visitors cannot find the site.");
        let fix = format!(
            "If the domain has expired, renew it at its registrar. Otherwise create its record for {earlier} again at \
             your DNS provider."
        );
        return Some(Problem {
            severity: Severity::Critical,
            ..problem(rule, subject, now, &title, &cause, &fix)
        });
    }
    let title = format!("The domain {name} no longer leads to the swarm");
    let cause = format!(
        "It led to {earlier}. DNS now gives {}, which no node has in the swarm.",
        list(present)
    );
    let fix = format!(
        "If that is your load balancer or CDN, nothing is needed. Otherwise point the record at {earlier} again. If \
         nobody has changed it, check at the registrar whether the domain has expired."
    );
    Some(problem(rule, subject, now, &title, &cause, &fix))
}

/// Describes the floating addresses that were removed since the last answer, although the domain still has them.
fn describe_lost_floating(
    tables: &Tables,
    name: &str,
    domain: &Domain,
    mut lost: BTreeSet<IpAddr>,
    now: Timestamp,
) -> Option<Problem> {
    lost.retain(|address| domain.addresses.contains(address) && !domain.floating.contains(address));
    if lost.is_empty() {
        return None;
    }
    let addresses = name_list(lost.iter().map(IpAddr::to_string).collect());
    let flags: Vec<String> = lost
        .iter()
        .map(|address| format!("--floating-address-add {address}"))
        .collect();
    let title = format!("The domain {name} leads to a floating address that was removed");
    let cause = format!("DNS still gives {addresses}, which no node holds any more.");
    let fix = format!(
        "Unless another machine has taken it over, run `shoal swarm update {}`. Or point the record at a node that \
         serves routes.",
        flags.join(" ")
    );
    let subject = host_subject(tables, name)?;
    let mut event = problem(Rule::DomainAddressChanged, subject, now, &title, &cause, &fix);
    if domain.proxies.is_empty() && domain.floating.is_empty() {
        event.severity = Severity::Critical;
    }
    Some(event)
}

/// Describes the nodes that have stopped serving routes since the last answer, although the domain still leads to them.
fn describe_lost_proxies(
    tables: &Tables,
    name: &str,
    domain: &Domain,
    mut lost: Vec<Proxy>,
    now: Timestamp,
) -> Option<Problem> {
    // A host that has joined again is a new node with the same address.
    let is_served = |address: IpAddr| domain.proxies.iter().any(|proxy| proxy.address == address);
    let settings = routes::settings(tables);
    lost.retain(|proxy| {
        domain.addresses.contains(&proxy.address) && !is_served(proxy.address) && !proxy.still_serves(tables, &settings)
    });
    if lost.is_empty() {
        return None;
    }
    // A swarm without any proxy has a problem of its own.
    let other = tables.nodes().find(|node| routes::is_selected(&settings, node))?;
    let (site, ..) = tables.host_services(name).next()?;
    let hosts = name_list(lost.iter().map(|proxy| proxy.name.clone()).collect());
    let addresses = name_list(lost.iter().map(|proxy| proxy.address.to_string()).collect());
    let title = format!("The domain {name} leads to {hosts}, where routes are no longer served");
    let mut cause = format!("DNS still gives {addresses}, and visitors cannot connect there.");
    let mut fix = format!(
        "At your DNS provider, replace {addresses} with the address of a node that serves routes, such as {}.",
        display_name(other)
    );
    for proxy in &lost {
        let Some(node) = tables.node(proxy.node) else {
            cause += &format!(" Node {} has been removed from the swarm.", proxy.name);
            continue;
        };
        cause += &format!(
            " Node {} no longer meets the swarm's --proxy-nodes, which is {}.",
            proxy.name,
            settings.nodes.join(",")
        );
        let remedy = constraint::remedy(&settings.nodes, node);
        let step = match remedy {
            ConstraintFix::Label(_) => for_waiting(&site.spec, &remedy.text(node)),
            ConstraintFix::Change(_) | ConstraintFix::RemoveOne(..) => {
                "Correct the setting with shoal swarm update --proxy-nodes CONSTRAINT.".to_owned()
            }
        };
        fix += &format!(" Or let {} serve them again. {step}", proxy.name);
    }
    let subject = host_subject(tables, name)?;
    let mut event = problem(Rule::DomainAddressChanged, subject, now, &title, &cause, &fix);
    if domain.proxies.is_empty() {
        event.severity = Severity::Critical;
    }
    Some(event)
}
