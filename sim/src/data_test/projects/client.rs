//! Simulates the I/O of `shoal up` and `shoal down` around the real planner (`shoal_plan`): gathers the facts, sends
//! the files, and submits the release.
//!
//! A *copy* is a volume that holds a directory of the project, and a *fill* is the image from which a new copy gets its
//! first content. Each has a [`SentRecord`] of the files that were sent to it.
//! A *tree* is an immutable path of the project. It is sent as an image, and has no record.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use shoal_api::types::{self as api, ReleaseRequest, ReleaseService};
use shoal_compose::{Base, Dialect, Stack, StackContext, service_name};
use shoal_plan::down::{self, Deletes, Down, Target};
use shoal_plan::edits::{Comparison, LocalFiles, RemoteFiles};
use shoal_plan::{
    CopyOnNode, CopyUpdate, Deployment, Directory, Disk, Found, Images, Input, Intent, Meaning, Names, Plan, Questions,
    Refusal, SentRecord, SwarmFacts, Transfers, select,
};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, HeldImage, ImageDigest, MountKind, Release,
    ReleasePolicy, ReleaseTarget,
};
use shoal_syntax::label::FILL_FROM;
use shoal_syntax::project_files::REPOSITORY;

use super::convert;
use super::files::{Files, PROFILE};
use super::machines::{CHECKOUTS, Checkout, Machine, Machines};
use crate::data_test::project::Project;
use crate::data_test::swarm::{HOSTS, Swarm};
use crate::host::SimHost;
use crate::network::HostId;

pub(super) const STACK: &str = "s";
const NO_ANSWER: &str = "the node does not answer";

/// `shoal up` or `shoal compose up`, with its flags.
#[derive(Debug)]
pub(super) struct Up {
    /// Which of the two commands it is.
    pub(super) meaning: Meaning,
    /// The machine and the directory in which the command runs.
    pub(super) checkout: Checkout,
    /// Empty for all.
    pub(super) services: Vec<String>,
    pub(super) has_profile: bool,
    pub(super) prunes: bool,
    /// `--use-checkout`: mount this checkout's paths, although the swarm has data for them elsewhere.
    pub(super) uses_checkout: bool,
}

#[derive(Debug)]
pub(super) enum Failure {
    /// By the planner or by the managers.
    Refused(String),
    /// The release may have been stored nevertheless.
    Unavailable(String),
}

impl From<Vec<Refusal>> for Failure {
    fn from(refusals: Vec<Refusal>) -> Self {
        let lines: Vec<String> = refusals
            .iter()
            .map(|refusal| format!("{}: {}", refusal.problem, refusal.fix))
            .collect();
        Self::Refused(lines.join("\n"))
    }
}

impl From<ControlError> for Failure {
    fn from(error: ControlError) -> Self {
        assert_ne!(
            error.kind,
            ControlErrorKind::Invalid,
            "the planner has made an invalid release: {error}"
        );
        if error.kind == ControlErrorKind::Unavailable {
            Self::Unavailable(error.message)
        } else {
            Self::Refused(error.message)
        }
    }
}

/// The user's `shoal` program. It also holds the records of what was sent, because the simulator's volumes and images
/// have no files.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// By the image's reference.
    fill_records: BTreeMap<String, SentRecord>,
    /// By the volume's name.
    copy_records: BTreeMap<String, SentRecord>,
    /// The number of containers that [`Self::note_fills`] has seen.
    containers_seen: usize,
}

impl Client {
    /// Records the new copies. A new volume is filled from the image in its [`FILL_FROM`] label, so it inherits that
    /// image's [`SentRecord`].
    pub(super) fn note_fills(&mut self, swarm: &Swarm) {
        let mounts_by_container = &swarm.world.scenario.mounts;
        if self.containers_seen == mounts_by_container.len() {
            return;
        }
        self.containers_seen = mounts_by_container.len();
        for mount in mounts_by_container.values().flatten() {
            if let MountKind::Volume { source, options } = &mount.kind
                && let Some(image) = options.labels.get(FILL_FROM)
                && !self.copy_records.contains_key(source)
            {
                self.copy_records
                    .insert(source.clone(), self.fill_records[image].clone());
            }
        }
    }

    /// Plans a release, and carries out its transfers.
    pub(super) fn plan(
        &mut self,
        project: &mut Project,
        machines: &mut Machines,
        files: &Files,
        up: &Up,
    ) -> Result<Box<Release>, Failure> {
        let stack = read(files, up);
        let selected = select::named(&stack, &up.services).unwrap();
        let part = select::part(&stack, &selected);
        let intent = Intent {
            meaning: up.meaning,
            selected: Some(selected),
            uses_checkout: up.uses_checkout,
            ..Intent::default()
        };
        let mut facts = gather(&mut project.swarm, up.checkout.machine)?;
        self.note_fills(&project.swarm);
        let disk = machines.disk(up.checkout.machine);
        let questions = Questions::new(Input {
            stack: &stack,
            intent: &intent,
            swarm: &facts,
            disk: &disk,
        });
        facts.copies = self.describe_copies(&project.swarm, &facts, &questions);
        if !questions.host_paths.is_empty() {
            let hosts = project.swarm.world.hosts.iter();
            facts.host_paths = hosts
                .map(|host| find_host_paths(host, machines, &questions.host_paths))
                .collect();
        }

        let input = Input {
            stack: &stack,
            intent: &intent,
            swarm: &facts,
            disk: &disk,
        };
        let deployment = Deployment::new(input);
        let plan = Plan::new(input, &deployment)?;
        for directory in &plan.transfers.directories {
            machines.create(up.checkout.machine, directory);
        }
        let images = self.send_files(input, &plan.transfers, up.checkout);
        for image in images.trees.values().chain(images.fills.values()) {
            store_everywhere(&mut project.swarm, image);
        }
        let services = part.services.iter().map(|service| ReleaseService {
            spec: service.spec.clone(),
            ..Default::default()
        });
        let mut request = ReleaseRequest {
            services: services.collect(),
            prune: up.prunes,
            keep: part.inactive_services.clone(),
            ..ReleaseRequest::default()
        };
        plan.adapt(&mut request, &images);
        for line in plan.describe(false) {
            println!("  {line}");
        }

        let mut release = project.release(ReleaseTarget::Specs(convert::stack_specs(request)));
        if up.meaning == Meaning::Compose {
            release.policy = ReleasePolicy {
                is_compose: true,
                ..ReleasePolicy::default()
            };
        }
        Ok(release)
    }

    fn describe_copies(&self, swarm: &Swarm, facts: &SwarmFacts, questions: &Questions) -> Vec<CopyOnNode> {
        let mut copies = Vec::new();
        for volume in &questions.copies {
            for node in volume.nodes(facts) {
                let host = swarm
                    .world
                    .hosts
                    .iter()
                    .find(|host| host.node.to_string() == node)
                    .unwrap();
                let copy = CopyOnNode {
                    volume: volume.name.clone(),
                    node_id: node.to_owned(),
                    ..Default::default()
                };
                if host.agent.is_none() {
                    copies.push(CopyOnNode {
                        error: Some(NO_ANSWER.to_owned()),
                        ..copy
                    });
                } else if host.kernel.data.copies.contains_key(&volume.name) {
                    copies.push(CopyOnNode {
                        record: self.copy_records.get(&volume.name).cloned(),
                        ..copy
                    });
                }
            }
        }
        copies
    }

    /// Updates the records as if the files had been sent, and returns made-up references for their images.
    ///
    /// The images are numbered. All trees of a checkout share its index in [`CHECKOUTS`], and each fill takes the next
    /// free number after those.
    fn send_files(&mut self, input: Input<'_>, transfers: &Transfers, checkout: Checkout) -> Images {
        let mut images = Images::default();
        let checkout_number = CHECKOUTS.iter().position(|known| *known == checkout).unwrap();
        for tree in &transfers.trees {
            images.trees.insert(tree.root.clone(), image(checkout_number));
        }
        for update in &transfers.copies {
            let name = &update.volume.name;
            if let Some(record) = update
                .volume
                .on_nodes(input.swarm)
                .find_map(|copy| copy.record.as_ref())
            {
                self.copy_records
                    .insert(name.clone(), updated_record(input.stack, update, record));
            }
            if update.needs_fill {
                let fill = image(CHECKOUTS.len() + self.fill_records.len());
                self.fill_records.insert(
                    fill.clone(),
                    updated_record(input.stack, update, &SentRecord::default()),
                );
                images.fills.insert(name.clone(), fill);
            }
        }
        images
    }
}

pub(super) fn submit(project: &mut Project, release: Box<Release>) -> Result<(), Failure> {
    project.swarm.request(ControlRequest::Release { release })?;
    Ok(())
}

/// Does what `shoal down` or `shoal compose down` does, and returns the names of the removed services.
pub(super) fn down(project: &mut Project, files: &Files, meaning: Meaning) -> Vec<String> {
    let full_names = |keys: Vec<&str>| -> Names { keys.into_iter().map(|key| service_name(STACK, key)).collect() };
    let files = down::Files {
        services: full_names(files.names()),
        selected: full_names(files.names_without_profile()),
        volumes: Vec::new(),
    };
    let target = match meaning {
        Meaning::Swarm => Target::Stack,
        Meaning::Compose => Target::Project {
            named: Names::new(),
            removes_orphans: false,
        },
    };
    let command = Down {
        stack: STACK.to_owned(),
        target,
        files: Some(files),
        deletes: Deletes::default(),
    };
    let Ok(facts) = gather(&mut project.swarm, Machine::Laptop) else {
        return Vec::new();
    };
    let mut removed = Vec::new();
    for service in command.services(&facts.services, &BTreeMap::new()) {
        if project
            .swarm
            .request(ControlRequest::RemoveService { reference: service.id })
            .is_ok()
        {
            removed.push(service.spec.name);
        }
    }
    removed
}

fn read(files: &Files, up: &Up) -> Stack {
    let mut document = shoal_compose::parse(&files.to_yaml()).unwrap();
    let base = Base {
        directory: Path::new(up.checkout.directory),
        home: None,
    };
    let binds = shoal_compose::declared_binds(&document, STACK, base);
    let profiles = if up.has_profile {
        vec![PROFILE.to_owned()]
    } else {
        Vec::new()
    };
    let inactive = shoal_compose::select_profiles(&mut document, &profiles);
    let inactive_services = inactive.iter().map(|key| service_name(STACK, key)).collect();
    let context = StackContext {
        stack: STACK,
        base,
        dialect: Dialect::Project,
        builds: false,
    };
    Stack {
        binds,
        inactive_services,
        ..shoal_compose::read(document, context).unwrap()
    }
}

/// Reads the facts from the leader.
fn gather(swarm: &mut Swarm, client: Machine) -> Result<SwarmFacts, Failure> {
    let ControlReply::Homes(homes) = swarm.request(ControlRequest::ListHomes {
        stack: STACK.to_owned(),
    })?
    else {
        panic!("expected the homes")
    };
    let ControlReply::VolumeRecords(volumes) = swarm.request(ControlRequest::ListVolumeRecords)? else {
        panic!("expected the volume records")
    };
    let tables = swarm
        .tables()
        .ok_or_else(|| Failure::Unavailable("there is no leader".to_owned()))?;
    let client_node = match client {
        Machine::Laptop => None,
        Machine::Node(host) => Some(swarm.world.hosts[host.0].node.to_string()),
    };
    Ok(SwarmFacts {
        client_node,
        nodes: tables.nodes().map(|node| convert::node(node)).collect(),
        daemon_format: FormatVersion::CURRENT.0,
        services: tables.services().map(|service| convert::service(service)).collect(),
        tasks: tables.tasks().map(|task| convert::task(task)).collect(),
        homes: homes.into_iter().map(convert::home).collect(),
        volumes: volumes.into_iter().map(convert::volume_record).collect(),
        ..SwarmFacts::default()
    })
}

fn find_host_paths(host: &SimHost, machines: &Machines, paths: &[PathBuf]) -> api::NodeHostPaths {
    let hostname = host.description.hostname.clone();
    let mut answer = api::NodeHostPaths {
        node_id: host.node.to_string(),
        hostname,
        ..Default::default()
    };
    if host.agent.is_none() {
        return api::NodeHostPaths {
            error: NO_ANSWER.to_owned(),
            ..answer
        };
    }
    let disk = machines.disk(Machine::Node(host.id));
    for path in paths {
        let found = disk.find(path);
        if found != Found::Nothing {
            let identity = disk.identity(path).unwrap();
            let is_empty = found == Found::EmptyDirectory;
            answer
                .paths
                .insert(path.display().to_string(), api::HostPath { is_empty, identity });
        }
    }
    answer
}

/// Returns the record after `update` is sent. The simulator has no files to compare, so only the planner's bookkeeping
/// changes, such as the paths that services have mounted.
fn updated_record(stack: &Stack, update: &CopyUpdate, record: &SentRecord) -> SentRecord {
    let comparison = Comparison {
        directory: &Directory::of(stack),
        update,
        record,
        local: &LocalFiles::new(),
    };
    comparison.send(&RemoteFiles::new()).unwrap().record
}

/// Puts the image on every node at once. Other tests cover how images reach the nodes.
fn store_everywhere(swarm: &mut Swarm, image: &str) {
    let digest = ImageDigest::of_reference(image).unwrap();
    for host in (0..HOSTS).map(HostId) {
        swarm.world.hosts[host.0].images.insert(digest, HeldImage::default());
        swarm.world.feed_images(host);
    }
}

fn image(number: usize) -> String {
    format!("{REPOSITORY}@sha256:{number:064x}")
}
