//! The project `shop`, a swarm of the nodes `a` and `b`, and the client's disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{from_value, json};
use shoal_api::types::{Home, MountType, ReleaseRequest, ReleaseService, Service, ServiceSpec, VolumeRecord};
use shoal_compose::{Base, Dialect, Stack, StackContext};
use shoal_syntax::label::HOME_PATHS_ON;

use crate::edits::{Comparison, LocalFile, LocalFiles, RemoteFiles};
use crate::spec::{binds, container, has_home, mounts};
use crate::*;

const DECLARATIONS: &str = "volumes: {named: , scratch: , bound: {driver_opts: {type: none, o: bind, device: /srv/db}}}
secrets: {token: {file: ./app.conf}}";

/// A directory called `big` cannot be sent, unless it is left out.
#[derive(Default)]
pub(super) struct FakeDisk {
    pub(super) entries: BTreeMap<PathBuf, Found>,
    pub(super) symlinks: Vec<(PathBuf, PathBuf)>,
    /// The identities that differ from their paths, as after a rename.
    pub(super) identities: BTreeMap<PathBuf, String>,
    /// The files that can be read.
    pub(super) texts: BTreeMap<PathBuf, String>,
    /// Stands for the contents of all other files.
    pub(super) version: u32,
}

impl Disk for FakeDisk {
    fn find(&self, path: &Path) -> Found {
        self.entries.get(&self.resolve(path)).copied().unwrap_or(Found::Nothing)
    }

    fn file(&self, path: &Path) -> Option<FileInfo> {
        self.find(path).is_file().then_some(FileInfo {
            size: 1,
            mode: 0o644,
            ..FileInfo::default()
        })
    }

    fn read_text(&self, path: &Path) -> Option<String> {
        self.texts.get(&self.resolve(path)).cloned()
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        let follow = |(link, target): &(PathBuf, PathBuf)| Some(normalize(&target.join(path.strip_prefix(link).ok()?)));
        self.symlinks.iter().find_map(follow).unwrap_or_else(|| path.to_owned())
    }

    fn obstacle(&self, path: &Path, left_out: &[PathBuf]) -> Option<String> {
        let mut big = self
            .entries
            .keys()
            .filter(|known| known.ends_with("big") && known.starts_with(path));
        big.any(|big| !left_out.iter().any(|skipped| big.starts_with(skipped)))
            .then(|| "too big".to_owned())
    }

    fn identity(&self, directory: &Path) -> Option<String> {
        let changed = self.identities.get(directory).cloned();
        Some(changed.unwrap_or_else(|| directory.display().to_string()))
    }

    fn fingerprint(&self, _: &Path) -> String {
        self.version.to_string()
    }
}

/// A swarm and a client's disk, which each planned release changes as the real ones would be changed.
pub(super) struct World {
    pub(super) name: &'static str,
    pub(super) directory: &'static str,
    pub(super) intent: Intent,
    pub(super) swarm: SwarmFacts,
    pub(super) disk: FakeDisk,
    pub(super) unreachable: Vec<UnreachableCopy>,
    /// The services of other stacks.
    pub(super) other_services: Vec<Service>,
    pub(super) prunes: bool,
    /// Those of the last release.
    pub(super) notes: Vec<String>,
    pub(super) request: ReleaseRequest,
}

impl World {
    /// The client runs on the node `a`.
    pub(super) fn on_node() -> Self {
        let mut world = Self::elsewhere();
        world.swarm.client_node = Some("a".to_owned());
        world
    }

    pub(super) fn input<'a>(&'a self, stack: &'a Stack) -> Input<'a> {
        Input {
            stack,
            intent: &self.intent,
            swarm: &self.swarm,
            disk: &self.disk,
        }
    }

    pub(super) fn elsewhere() -> Self {
        let node =
            |id| json!({"ID": id, "Description": {"Hostname": format!("host-{id}"), "Engine": {"FormatVersion": 17}}});
        let nodes = from_value(json!([node("a"), node("b")])).unwrap();
        let mut world = Self {
            name: "shop",
            directory: "/p/shop",
            intent: Intent {
                meaning: Meaning::Compose,
                ..Intent::default()
            },
            swarm: SwarmFacts {
                nodes,
                daemon_format: 17,
                ..SwarmFacts::default()
            },
            disk: FakeDisk::default(),
            unreachable: Vec::new(),
            other_services: Vec::new(),
            prunes: false,
            notes: Vec::new(),
            request: ReleaseRequest::default(),
        };
        for directory in ["/p/shop", "/p/shop/data", "/p/shop/conf", "/p/shared"] {
            world.put(directory, Found::Directory);
        }
        world.put("/p/shop/app.conf", Found::TextFile);
        world
    }

    pub(super) fn put(&mut self, path: &str, found: Found) {
        self.disk.entries.insert(path.into(), found);
    }

    pub(super) fn write(&mut self, path: &str, text: &str) {
        self.put(path, Found::TextFile);
        self.disk.texts.insert(path.into(), text.to_owned());
    }

    /// Gives `/p/shop` and another directory the same Compose file.
    pub(super) fn add_checkout(&mut self, directory: &str) {
        for checkout in ["/p/shop", directory] {
            self.write(&format!("{checkout}/compose.yaml"), "services:");
        }
    }

    /// Reads services such as `db: {volumes: [./data:/d]}`, one on each line. All get an image.
    pub(super) fn read(&self, services: &str) -> Stack {
        let lines = services
            .lines()
            .map(|line| format!("  {}\n", line.trim().replacen('{', "{image: app, ", 1)));
        let text = format!("{DECLARATIONS}\nservices:\n{}", lines.collect::<String>());
        let mut document = shoal_compose::parse(&text).unwrap();
        let base = Base {
            directory: Path::new(self.directory),
            home: None,
        };
        let binds = shoal_compose::declared_binds(&document, self.name, base);
        let inactive = shoal_compose::select_profiles(&mut document, &[]);
        let inactive_services = inactive
            .iter()
            .map(|key| shoal_compose::service_name(self.name, key))
            .collect();
        let context = StackContext {
            stack: self.name,
            base,
            dialect: Dialect::Project,
            builds: false,
        };
        Stack {
            file: Path::new(self.directory).join("compose.yaml"),
            binds,
            inactive_services,
            ..shoal_compose::read(document, context).unwrap()
        }
    }

    /// Releases the services, and describes what each mounts. If the release is refused, returns the problems instead.
    pub(super) fn up(&mut self, services: &str) -> String {
        match self.plan(&self.read(services), &[]) {
            Ok(()) => {
                self.deploy();
                self.request
                    .services
                    .iter()
                    .map(|service| describe(&service.spec))
                    .collect::<Vec<_>>()
                    .join("; ")
            }
            Err(refusals) => refusals
                .iter()
                .map(|refusal| refusal.problem.as_str())
                .collect::<Vec<_>>()
                .join("; "),
        }
    }

    /// Makes the request, and creates the copies that it needs on the node `a`.
    pub(super) fn plan(&mut self, stack: &Stack, others: &[OtherCopy]) -> Result<(), Vec<Refusal>> {
        let input = Input {
            stack,
            intent: &self.intent,
            swarm: &self.swarm,
            disk: &self.disk,
        };
        let deployment = Deployment::new(input);
        let plan = Plan::new(input, &deployment)?;
        let others = OtherCopies {
            readable: others.to_vec(),
            unreachable: self.unreachable.clone(),
        };
        self.notes = plan.check_other_stacks(&others)?;
        self.notes.extend(plan.describe(false));
        let mut images = Images::default();
        for tree in &plan.transfers.trees {
            images.trees.insert(
                tree.root.clone(),
                format!("shoal.invalid/project-files@{}", self.disk.version),
            );
        }
        let copies = plan.transfers.copies.clone();
        images.fills.extend(
            copies
                .iter()
                .filter(|update| update.needs_fill)
                .map(|update| (update.volume.name.clone(), "fill".to_owned())),
        );
        let selected = stack
            .services
            .iter()
            .filter(|service| input.is_selected(&service.spec.name));
        let mut services = Vec::new();
        for written in selected {
            let mut spec = written.spec.clone();
            if let Some(deployed) = self.swarm.deployed(&spec.name) {
                keep_mode(&mut spec, written, deployed, stack);
            }
            services.push(ReleaseService {
                spec,
                ..ReleaseService::default()
            });
        }
        self.request = ReleaseRequest {
            services,
            prune: self.prunes,
            ..ReleaseRequest::default()
        };
        one_off::check_dependency_settings(input, &self.request, &[]).map_err(|refusal| vec![refusal])?;
        self.notes.extend(plan.adapt(&mut self.request, &images));
        check_anonymous_volumes(input, &self.request).map_err(|refusal| vec![refusal])?;
        let all = [self.swarm.services.as_slice(), &self.other_services].concat();
        let warnings = check_predecessors(input, &self.request, &all).map_err(|refusal| vec![refusal])?;
        self.notes.extend(warnings);
        let directories = plan.transfers.directories.clone();
        if let Some(claims) = plan.new_claims() {
            self.swarm.claims = claims;
        }
        self.disk
            .entries
            .extend(directories.into_iter().map(|path| (path, Found::EmptyDirectory)));
        for update in &copies {
            self.update_copy(stack, update);
        }
        Ok(())
    }

    fn update_copy(&mut self, stack: &Stack, update: &CopyUpdate) {
        let earlier = update.volume.record(&self.swarm).cloned().unwrap_or_default();
        let directory = Directory::of(stack);
        let present = update
            .paths
            .keys()
            .filter(|path| self.disk.find(path) != Found::Nothing);
        let local: LocalFiles = present
            .map(|path| (update.volume.key(path), LocalFile::default()))
            .collect();
        let comparison = Comparison {
            directory: &directory,
            update,
            record: &earlier,
            local: &local,
        };
        let record = Some(comparison.send(&RemoteFiles::new()).unwrap().record);
        let volume = update.volume.name.clone();
        self.swarm.copies.retain(|copy| copy.volume != volume);
        self.swarm.copies.push(CopyOnNode {
            volume,
            node_id: "a".to_owned(),
            record,
            ..CopyOnNode::default()
        });
    }

    /// Stores the request's services, and gives those that need a home the node `a` unless a label says otherwise.
    pub(super) fn deploy(&mut self) {
        for ReleaseService { spec, .. } in self.request.services.clone() {
            let node = spec.labels.get(HOME_PATHS_ON).map_or("a", String::as_str);
            if has_home(&spec) {
                self.record_home(&spec, node);
            }
            for mount in mounts(&spec).filter(|mount| mount.kind == Some(MountType::Volume)) {
                self.add_volume(&mount.source.replace("{{.Task.Slot}}", "1"));
            }
            self.swarm.services.retain(|service| service.spec.name != spec.name);
            self.swarm.services.push(Service {
                id: spec.name.clone(),
                spec,
                ..Service::default()
            });
        }
    }

    pub(super) fn add_volume(&mut self, name: &str) {
        let node_id = "a".to_owned();
        self.swarm.volumes.push(VolumeRecord {
            name: name.to_owned(),
            node_id,
            current: true,
            ..VolumeRecord::default()
        });
    }

    pub(super) fn record_home(&mut self, spec: &ServiceSpec, node: &str) {
        let mut paths: Vec<String> = binds(spec)
            .filter(|mount| !mount.read_only)
            .map(|mount| mount.source.clone())
            .collect();
        let mut home = Home {
            service: spec.name.clone(),
            node_id: node.to_owned(),
            ..Home::default()
        };
        if let Some(earlier) = self
            .swarm
            .homes
            .extract_if(.., |known| known.service == spec.name)
            .next()
        {
            paths.extend(earlier.paths);
            home.node_id = earlier.node_id;
        }
        self.swarm.homes.push(Home { paths, ..home });
    }

    pub(super) fn down(&mut self) {
        self.swarm.services.clear();
    }

    /// Returns a service of the last request.
    pub(super) fn spec(&self, key: &str) -> &ServiceSpec {
        let name = format!("{}_{key}", self.name);
        self.request
            .services
            .iter()
            .map(|service| &service.spec)
            .find(|spec| spec.name == name)
            .unwrap()
    }

    pub(super) fn says(&self, text: &str) -> bool {
        self.notes.iter().any(|note| note.contains(text))
    }
}

/// Lists the sources of a service's mounts, without the digests in the names of volumes.
fn describe(spec: &ServiceSpec) -> String {
    let mut sources: Vec<String> = container(spec)
        .unwrap()
        .configs
        .iter()
        .map(|_| "immutable".to_owned())
        .collect();
    for mount in mounts(spec) {
        let subpath = mount.volume_options.as_ref().map_or("", |options| &options.subpath);
        sources.push(match (mount.kind, mount.source.rsplit_once('-')) {
            (Some(MountType::Image), _) => "immutable".to_owned(),
            (Some(MountType::Volume), Some((name, _))) => format!("{name}:{subpath}"),
            _ => mount.source.clone(),
        });
    }
    sources.join(" ")
}
