//! Archives, extracts and compares real trees as root, including trees that change meanwhile.

use std::{
    fs,
    io::Read as _,
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, symlink},
        net::UnixListener,
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::fs::{CWD, RenameFlags};
use shoal_fs::descriptor_path;

use super::*;
use crate::{
    digest::Algorithm,
    fixture::{LayerBuilder, Meta},
    unpack::unpack,
};

struct Scratch(tempfile::TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Returns a directory, which is created if necessary.
    fn directory(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(&path).unwrap();
        path
    }

    fn root(&self, name: &str) -> Root {
        Root::open(&self.directory(name)).unwrap()
    }
}

fn put(root: &Root, destination: &str, archive: LayerBuilder) -> Result<(), ArchiveError> {
    extract(
        &archive.build()[..],
        root,
        Path::new(destination),
        ExtractOptions::default(),
    )
}

/// Archives everything below `path`.
fn get(root: &Root, path: &str) -> Vec<u8> {
    let mut walk = root.walk(Path::new(path)).unwrap();
    let mut writer = TarWriter::new(Vec::new());
    walk.next_entry().unwrap();
    while let Some(found) = walk.next_entry().unwrap() {
        writer.append_found(found).unwrap();
    }
    writer.finish().unwrap()
}

fn entries(archive: &[u8]) -> Vec<Entry> {
    let mut reader = TarReader::new(archive);
    std::iter::from_fn(|| reader.next_entry().unwrap()).collect()
}

fn names(archive: &[u8]) -> Vec<String> {
    entries(archive).iter().map(Entry::display_path).collect()
}

fn read(root: &Root, path: &str) -> String {
    let mut text = String::new();
    root.open_file(Path::new(path))
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    text
}

#[test]
fn every_kind_of_entry_survives_extracting_archiving_and_copying() {
    let scratch = Scratch::new();
    let capability = vec![1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0x0a, 0, 0, 0, 0, 0, 0, 0];
    let xattrs = vec![("security.capability", capability), ("user.note", vec![b'\n'; 73])];
    let long = format!("bin/{}", "n".repeat(150));
    let original = LayerBuilder::default()
        .entry(
            b'5',
            "bin/",
            "",
            b"",
            &Meta {
                mode: 0o1777,
                uid: 5,
                gid: 6,
                mtime: 77,
                ..Meta::default()
            },
        )
        .symlink("bin/link", "/etc/passwd")
        .entry(
            b'0',
            &long,
            "",
            b"program",
            &Meta {
                mode: 0o4755,
                uid: 3_000_000,
                xattrs,
                ..Meta::default()
            },
        )
        .entry(
            b'3',
            "null",
            "",
            b"",
            &Meta {
                mode: 0o666,
                device: (1, 3),
                ..Meta::default()
            },
        )
        .file("one", "shared")
        .entry(b'6', "pipe", "", b"", &Meta::mode(0o640))
        .hard_link("two", "one");
    let source = scratch.root("source");
    put(&source, "/", original.clone()).unwrap();
    let _socket = UnixListener::bind(scratch.directory("source").join("socket")).unwrap();
    let archive = get(&source, "/");
    assert_eq!(entries(&archive), entries(&original.build()));
    assert!(source.open_file(Path::new("pipe")).is_err() && source.open_file(Path::new("null")).is_err());

    let mut independent = tar::Archive::new(&archive[..]);
    let paths: Vec<_> = independent
        .entries()
        .unwrap()
        .map(|entry| entry.unwrap().path().unwrap().into_owned())
        .collect();
    assert_eq!((paths.len(), paths[2].as_path()), (7, Path::new(&long)));

    let copy = scratch.root("copy");
    let mut walk = source.walk(Path::new("/")).unwrap();
    let mut extractor = Extractor::new(&copy, Path::new("/"), ExtractOptions::default());
    while let Some(found) = walk.next_entry().unwrap() {
        extractor.copy(found).unwrap();
    }
    extractor.finish().unwrap();
    assert!(get(&copy, "/") == archive);
}

#[test]
fn directories_merge_and_other_entries_replace() {
    let scratch = Scratch::new();
    let root = scratch.root("root");
    let existing = LayerBuilder::default()
        .file("usr/lib/old", "old")
        .symlink("lib", "/usr/lib")
        .file("tree/leaf", "");
    put(&root, "/", existing.file("file", "").symlink("alias", "usr/lib/old")).unwrap();

    let strict = ExtractOptions {
        no_overwrite_dir_non_dir: true,
        owner: Some((7, 8)),
        root: (0, 0),
    };
    let put_strictly = |archive: LayerBuilder| extract(&archive.build()[..], &root, Path::new("/"), strict);
    let error = put_strictly(LayerBuilder::default().file("tree", "")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot overwrite directory \"/tree\" with non-directory"
    );
    put_strictly(LayerBuilder::default().directory("file", 0o755)).unwrap_err();
    put_strictly(
        LayerBuilder::default()
            .file("lib/implied/new", "new")
            .file("alias", "own"),
    )
    .unwrap();
    let metadata = |path: &str| root.symlink_metadata(Path::new(path)).unwrap();
    assert_eq!(
        ["usr/lib", "usr/lib/implied", "usr/lib/implied/new"].map(|path| metadata(path).gid()),
        [0, 8, 8]
    );
    assert_eq!([read(&root, "usr/lib/old"), read(&root, "alias")], ["old", "own"]);

    let replacing = LayerBuilder::default()
        .directory("./", 0o700)
        .file("tree", "flat")
        .directory("usr", 0o711);
    let mode_before = metadata("/").mode();
    put(&root, "/", replacing).unwrap();
    assert_eq!([read(&root, "tree"), read(&root, "lib/old")], ["flat", "old"]);
    assert_eq!(
        (metadata("/").mode(), metadata("usr").mode() & 0o777),
        (mode_before, 0o711)
    );
}

#[test]
fn links_and_dots_stay_inside_the_root() {
    let scratch = Scratch::new();
    let root = scratch.root("root");
    let outside = scratch.directory("outside");
    fs::write(outside.join("secret"), "secret").unwrap();
    symlink(&outside, scratch.directory("root").join("absolute")).unwrap();
    put(
        &root,
        "/",
        LayerBuilder::default()
            .symlink("relative", "../outside")
            .symlink("loop", "loop"),
    )
    .unwrap();
    for path in ["absolute/secret", "relative/secret", "../outside/secret", "loop"] {
        root.open_file(Path::new(path)).unwrap_err();
        put(
            &root,
            "/",
            LayerBuilder::default().hard_link("stolen", path).file("stolen/x", ""),
        )
        .unwrap_err();
    }
    put(&root, "/", LayerBuilder::default().file("../outside/new", "")).unwrap_err();
    put(
        &root,
        "/",
        LayerBuilder::default()
            .file("absolute/new", "a")
            .file("relative/new", "r"),
    )
    .unwrap();
    assert_eq!(
        root.resolve(Path::new("relative/./missing")).unwrap(),
        Path::new("/outside/missing")
    );
    assert_eq!(
        [
            read(&root, "/outside/new"),
            read(&root, outside.join("new").to_str().unwrap())
        ],
        ["r", "a"]
    );
    assert_eq!(
        (
            fs::read_dir(&outside).unwrap().count(),
            fs::metadata(outside.join("secret")).unwrap().nlink()
        ),
        (1, 1)
    );
}

#[test]
fn a_directory_that_is_swapped_for_a_symlink_never_leads_outside() {
    let scratch = Scratch::new();
    let root = scratch.root("root");
    let outside = scratch.directory("outside");
    fs::write(outside.join("secret"), "secret").unwrap();
    let directory = scratch.directory("root/top/swapped");
    let link = scratch.directory("root").join("link");
    symlink(&outside, &link).unwrap();
    let is_done = AtomicBool::new(false);
    let copy = || {
        for _ in 0..500 {
            // It may fail, depending on what is in the directory's place.
            let _ = put(&root, "/top", LayerBuilder::default().file("swapped/planted", "x"));
            assert!(!names(&get(&root, "/top")).iter().any(|name| name.contains("secret")));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                rustix::fs::renameat_with(CWD, &directory, CWD, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        let copied = scope.spawn(copy).join();
        is_done.store(true, Ordering::Relaxed);
        copied.unwrap();
    });
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
}

#[test]
fn kernel_file_systems_appear_empty() {
    let root = Root::open(Path::new("/proc/self")).unwrap();
    assert_eq!(root.list(Path::new("/")).unwrap(), [""; 0]);
    for path in ["status", "cwd/"] {
        root.lstat(Path::new(path)).unwrap_err();
    }
}

/// Changes an overlay in every way that a layer must express, and checks its layer and its list of changes.
fn check_layer(scratch: &Scratch, mount: impl FnOnce(&Path, &Path, &Path) -> Root) {
    let [lower, upper, work] = ["lower", "upper", "work"].map(|name| scratch.directory(name));
    let files = [
        "etc/gone",
        "etc/kept",
        "etc/mode",
        "etc/opened",
        "remade/old",
        "tree/leaf",
        "moved/file",
    ];
    let base = files
        .into_iter()
        .fold(LayerBuilder::default(), |base, path| base.file(path, path));
    put(&scratch.root("lower"), "/", base).unwrap();
    let merged = mount(&lower, &upper, &work);
    let at = |path: &str| descriptor_path(&merged).join(path);
    fs::remove_file(at("etc/gone")).unwrap();
    fs::set_permissions(at("etc/mode"), fs::Permissions::from_mode(0o600)).unwrap();
    fs::File::options().append(true).open(at("etc/opened")).unwrap();
    for directory in ["remade", "tree"] {
        fs::remove_dir_all(at(directory)).unwrap();
    }
    put(&merged, "/", LayerBuilder::default().file("remade/new", "new")).unwrap();
    // Without redirect_dir, a lower directory cannot be renamed, and mv copies it.
    if fs::rename(at("moved"), at("renamed")).is_err() {
        fs::create_dir(at("renamed")).unwrap();
        fs::rename(at("moved/file"), at("renamed/file")).unwrap();
        fs::remove_dir(at("moved")).unwrap();
    }

    let found = changes(&upper, &merged, &scratch.root("lower")).unwrap();
    let found: Vec<String> = found
        .iter()
        .map(|(path, change)| format!("{change:?} {}", path.display()))
        .collect();
    let expected = "Modified /etc, Deleted /etc/gone, Modified /etc/mode, Deleted /moved, Modified /remade, \
        Added /remade/new, Deleted /remade/old, Added /renamed, Added /renamed/file, Deleted /tree";
    assert_eq!(found.join(", "), expected);

    let mut layer = Vec::new();
    write_layer(&upper, Some(&merged), &mut layer).unwrap();
    assert!(
        names(&layer).contains(&"etc/.wh.gone".to_owned()),
        "{:?}",
        names(&layer)
    );
    assert!(entries(&layer).iter().all(|entry| entry.xattrs.is_empty()));
    unpack(&layer[..], &scratch.directory("unpacked"), Algorithm::Sha256).unwrap();
    let stacked = Root::overlay(&[scratch.directory("unpacked"), lower], None).unwrap();
    assert!(get(&stacked, "/") == get(&merged, "/"));
}

#[test]
fn a_layer_reproduces_the_overlay() {
    check_layer(&Scratch::new(), |lower, directory, work| {
        Root::overlay(
            &[lower.to_owned()],
            Some(Upper {
                directory,
                work,
                is_scratch: true,
            }),
        )
        .unwrap()
    });
}

#[test]
fn a_layer_reproduces_an_overlay_with_metacopy_and_redirects() {
    use rustix::mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
    };
    let scratch = Scratch::new();
    check_layer(&scratch, |lower, upper, work| {
        let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
        let on = Path::new("on");
        for (key, value) in [
            ("lowerdir", lower),
            ("upperdir", upper),
            ("workdir", work),
            ("metacopy", on),
            ("redirect_dir", on),
        ] {
            fsconfig_set_string(&context, key, value).unwrap();
        }
        fsconfig_create(&context).unwrap();
        fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
            .unwrap()
            .into()
    });
    assert!(
        xattr::get(scratch.directory("upper/renamed"), "trusted.overlay.redirect")
            .unwrap()
            .is_some()
    );
}
