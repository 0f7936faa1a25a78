//! The decisions about a project's paths, with a fake disk.

use super::*;

/// What is at each path. The directory `big` cannot be sent, unless it is left out.
struct FakeDisk(Vec<(&'static str, Found)>);

impl Disk for FakeDisk {
    fn find(&self, path: &Path) -> Found {
        self.0.iter().find(|(known, _)| Path::new(known) == path).map_or(Found::Nothing, |(_, found)| *found)
    }

    fn obstacle(&self, path: &Path, left_out: &[PathBuf]) -> Option<String> {
        let mut big = self.0.iter().map(|(known, _)| Path::new(known)).filter(|known| known.ends_with("big"));
        big.any(|big| big.starts_with(path) && !left_out.iter().any(|it| big.starts_with(it))).then(|| "too big".into())
    }
}

/// The project `shop` in `/p/shop`.
struct Case {
    node: Option<&'static str>,
    held: Held,
    disk: FakeDisk,
}

fn directory() -> Directory {
    Directory { stack: "shop".into(), path: "/p/shop".into() }
}

fn on(node: Option<&'static str>) -> Case {
    let files = vec![
        ("/p/shop", Found::Other),
        ("/p/shop/data", Found::Other),
        ("/p/shop/big", Found::Other),
        ("/p/shop/empty", Found::EmptyDirectory),
        ("/p/shop/app.conf", Found::TextFile),
        ("/p/shop/app.db", Found::OtherFile),
    ];
    Case { node, held: Held::default(), disk: FakeDisk(files) }
}

impl Case {
    fn with_binds(mut self, node: &str, sources: &[&str]) -> Self {
        self.held.binds.extend(sources.iter().map(|source| HeldBind::recorded(source, node, 0)));
        self
    }

    /// Decides for mounts such as `data conf:ro /host/path`, and describes the results in the order of their paths.
    fn decide(&self, mounts: &str) -> String {
        let directory = directory();
        let (host, own): (Vec<&str>, Vec<&str>) = mounts.split(' ').partition(|mount| mount.starts_with('/'));
        let path_use = |mount: &&str| PathUse {
            path: normalize(&directory.path.join(mount.split(':').next().unwrap())),
            is_writable: !mount.ends_with(":ro"),
            may_create: !mount.contains(":existing"),
            may_bind: self.node.is_some() && !mount.contains(":spread"),
        };
        let uses: Vec<PathUse> = own.iter().map(path_use).collect();
        let host_paths: Vec<PathBuf> = host.iter().map(PathBuf::from).collect();
        let facts = Facts { directory: &directory, node: self.node, held: &self.held, disk: &self.disk };
        let describe = |decision: &Decision| match &decision.storage {
            Storage::Copy { left_out } if left_out.is_empty() => "copy".to_owned(),
            Storage::Copy { left_out } => format!("copy without {left_out:?}"),
            Storage::Bind { source, node, reason } => format!("{reason:?} {}:{source}", node.as_deref().unwrap_or("?")),
            Storage::Volume { root, is_file, .. } => {
                format!("{} {}", if *is_file { "file volume" } else { "volume" }, directory.relative(root).display())
            }
        };
        match decide(&uses, &host_paths, facts) {
            Ok(decisions) => decisions.values().map(describe).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string(),
        }
    }
}

#[test]
fn a_first_release_depends_on_where_the_client_runs() {
    let missing = "bind source path does not exist: /p/shop/new";
    for (mounts, on_node, on_laptop) in [
        ("app.conf:ro app.db:ro data:ro new:ro", "copy, copy, copy, copy", "copy, copy, copy, copy"),
        ("data", "Here a:/p/shop/data", "volume ./data"),
        ("../shared", "Here a:/p/shared", "volume ../shared"),
        ("app.conf", "Here a:/p/shop/app.conf", "copy"),
        ("app.db", "Here a:/p/shop/app.db", "file volume ./app.db"),
        ("data:spread", "volume ./data", "volume ./data"),
        ("data data/a:ro", "Here a:/p/shop/data, Here a:/p/shop/data/a", "volume ./data, volume ./data"),
        ("data:ro data", "Here a:/p/shop/data", "volume ./data"),
        ("new:existing", missing, missing),
        ("new:existing:ro", missing, missing),
        ("big:ro", "Unsendable(\"too big\") a:/p/shop/big", "./big cannot be sent to the swarm: too big"),
    ] {
        assert_eq!(on(Some("a")).decide(mounts), on_node, "{mounts}");
        assert_eq!(on(None).decide(mounts), on_laptop, "{mounts}");
    }
    assert_eq!(on(Some("a")).decide(".:ro big"), "copy without [\"/p/shop/big\"], Here a:/p/shop/big");
}

#[test]
fn a_bind_stays_on_its_node_and_in_its_checkout() {
    for node in [None, Some("b")] {
        let case = on(node).with_binds("a", &["/p/shop/data"]);
        assert_eq!(case.decide("data data/new"), "Kept a:/p/shop/data, Kept a:/p/shop/data/new");
    }
    for node in [None, Some("a"), Some("b")] {
        let mut case = on(node).with_binds("a", &["/q/old/data", "/q/old/x/data", "/q/old/../shared"]);
        case.disk.0.push(("/q/old/data", Found::Other));
        let expected = "Kept a:/q/old/../shared, Kept a:/q/old/data, Kept a:/q/old/x/data";
        assert_eq!(case.decide("data x/data ../shared"), expected);
    }
    let case = on(None).with_binds("a", &["/q/data/db"]);
    assert_eq!(case.decide("data data/db data/new"), "Kept a:/q/data, Kept a:/q/data/db, Kept a:/q/data/new");
    assert_eq!(case.decide("data/db other"), "Kept a:/q/data/db, volume ./other");
}

#[test]
fn the_latest_of_the_recorded_paths_counts_unless_there_is_a_volume() {
    let mut case = on(None);
    let sources = ["/z/data", "/a/data", "/p/shop/data"];
    case.held.binds.extend((1..).zip(sources).map(|(age, source)| HeldBind::recorded(source, "a", age)));
    assert_eq!(case.decide("data"), "Kept a:/z/data");
    case.held.volumes.insert(directory().volume_name(Path::new("/p/shop/data"), false), None);
    assert_eq!(case.decide("data"), "volume ./data");
}

#[test]
fn other_binds_are_not_taken_for_the_projects() {
    assert_eq!(on(None).with_binds("a", &["/srv/data"]).decide("data /srv/data"), "volume ./data");
    assert_eq!(on(Some("a")).with_binds("a", &["/p/shop/x/data"]).decide("data"), "Here a:/p/shop/data");
}

#[test]
fn a_directory_that_was_moved_is_followed_and_one_that_vanished_is_refused() {
    assert_eq!(on(Some("a")).with_binds("a", &["/q/data"]).decide("data"), "Here a:/p/shop/data");
    assert_eq!(on(Some("a")).with_binds("a", &["/q/empty"]).decide("empty"), "Kept a:/q/empty");
    for (source, mount) in [("/p/shop/new", "new"), ("/srv/db", "/srv/db")] {
        let refusal = on(Some("a")).with_binds("a", &[source]).decide(mount);
        assert_eq!(refusal, format!("the stack keeps data in {source}, but this node does not have that path"));
    }
    let mut unplaced = on(Some("b")).with_binds("a", &["/p/shop/new"]);
    unplaced.held.binds[0].node = None;
    assert!(unplaced.decide("new").starts_with("the stack keeps data in"));
    assert_eq!(on(Some("b")).with_binds("a", &["/srv/db"]).decide("/srv/db"), "");
}

#[test]
fn a_volume_stays_a_volume_unless_the_path_is_now_only_read() {
    for node in [None, Some("a")] {
        let mut case = on(node);
        for (path, is_file) in [("/p/shop/data", false), ("/p/shop/gone.db", true), ("/p/shop/big", false)] {
            case.held.volumes.insert(directory().volume_name(Path::new(path), is_file), None);
        }
        case.held.volumes.insert(directory().volume_name(Path::new("/p/shop/app.conf"), false), None);
        case.held.copies.insert(directory().copy_name(Path::new("/p/shop/app.conf"), true));
        assert_eq!(
            case.decide("app.conf big data/db gone.db"),
            "copy, volume ./big, volume ./data, file volume ./gone.db"
        );
        assert_eq!(case.decide("data:ro"), "copy");
    }
}

#[test]
fn a_read_only_bind_is_replaced_only_by_a_checkout_that_has_its_files() {
    let mut case = on(None).with_binds("a", &["/q/data", "/q/empty", "/q/big"]);
    case.held.binds.iter_mut().for_each(|bind| bind.is_writable = false);
    assert_eq!(case.decide("big:ro data:ro empty:ro"), "Kept a:/q/big, copy, Kept a:/q/empty");
    case.held.binds[0].was_not_sent = true;
    assert_eq!(case.decide("data:ro"), "Kept a:/q/data");
}

#[test]
fn names_are_the_same_in_every_checkout_and_differ_for_similar_paths() {
    let other = Directory { stack: "shop".into(), path: "/home/x".into() };
    let name = |path: &str| directory().volume_name(Path::new(path), false);
    assert_eq!(name("/p/shop/data/db"), other.volume_name(Path::new("/home/x/data/db"), false));
    assert_eq!(name("/p/shop/data/db"), "shop_data-db-26c98b02cc");
    assert_ne!(name("/p/shop/data-db"), name("/p/shop/data/db"));
    assert_ne!(name("/p/data"), name("/p/shop/data"));
}
