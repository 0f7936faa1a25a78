//! Tests of the edits of a volume, of what they refuse, and of the volumes that may be opened.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use sha2::{Digest, Sha256};
use shoal_proto::model::{DataIdentity, Id, Labels, MoveId};
use tempfile::TempDir;

use super::*;
use crate::{DriverOptions, VolumeLock};

/// A store with the volume `site` of the stack `shop`.
struct TestHost {
    root: TempDir,
    volumes: Volumes,
    data: PathBuf,
}

impl TestHost {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let data = volumes
            .create("site", &labels(), DriverOptions::default())
            .unwrap()
            .mountpoint;
        Self { root, volumes, data }
    }

    fn files(&self) -> VolumeFiles {
        self.volumes
            .open_files("site", "shop", RecordedVolume::default())
            .unwrap()
    }

    fn edit(&self, edits: &[FileEdit], contents: &str) -> Result<(), FilesError> {
        self.files().edit(edits, &mut contents.as_bytes())
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.data.join(path)).unwrap()
    }

    /// Lists the paths below the root.
    fn paths(&self) -> String {
        let files = self.files().describe(&[String::new()], Depth::Recursive).unwrap();
        Vec::from_iter(files.into_keys().skip(1)).join(" ")
    }
}

fn labels() -> Labels {
    Labels::from([(STACK_LABEL.to_owned(), "shop".to_owned())])
}

fn state(kind: FileKind, content: &str) -> Option<FileState> {
    Some(FileState {
        kind,
        content: content.to_owned(),
        size: 0,
        mode: 0o750,
        uid: 7,
        gid: 8,
        modified: 1000,
    })
}

fn file(text: &str) -> Option<FileState> {
    let digest = shoal_syntax::hex::encode(Sha256::digest(text));
    state(FileKind::File, &digest).map(|state| FileState {
        size: text.len() as u64,
        ..state
    })
}

fn directory() -> Option<FileState> {
    state(FileKind::Directory, "")
}

fn edit(path: &str, old: Option<FileState>, new: Option<FileState>) -> FileEdit {
    FileEdit {
        path: path.to_owned(),
        old,
        new,
        in_place: false,
    }
}

/// An empty body, which runs a function when it is read.
struct Meanwhile<F>(F);

impl<F: FnMut()> Read for Meanwhile<F> {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0();
        Ok(0)
    }
}

#[test]
fn edits_create_replace_and_delete_each_kind() {
    let host = TestHost::new();
    let link = || state(FileKind::Symlink, "/etc");
    let first = [
        edit("a/b/c", None, file("one")),
        edit("d", None, directory()),
        edit("l", None, link()),
    ];
    host.edit(&first, "one").unwrap();
    let found = host
        .files()
        .describe(
            &["a/b/c", "a", "d", "l/passwd", "none"].map(String::from),
            Depth::Itself,
        )
        .unwrap();
    assert_eq!(Vec::from_iter(found.keys()), ["a", "a/b/c", "d"]);
    assert_eq!(found.get("a/b/c"), file("one").as_ref());
    assert_eq!(found.get("d"), directory().as_ref());
    assert_eq!(found["a"].mode, 0o755);

    let second = [
        edit("a/b/c", file("one"), None),
        edit("a/b", directory(), file("two")),
        edit("a", directory(), None),
        edit("d", directory(), None),
        edit("l", link(), directory()),
        edit("l/passwd", None, file("three")),
    ];
    host.edit(&second, "twothree").unwrap();
    assert_eq!(host.paths(), "a a/b l l/passwd");
    assert_eq!([host.read("a/b"), host.read("l/passwd")], ["two", "three"]);
    assert_eq!(fs::read_dir(host.volumes.root()).unwrap().count(), 1);
}

#[test]
fn only_an_edit_in_place_keeps_the_inode() {
    let host = TestHost::new();
    host.edit(&[edit("conf", None, file("long text"))], "long text")
        .unwrap();
    let mounted = fs::File::open(host.data.join("conf")).unwrap();
    host.edit(
        &[FileEdit {
            in_place: true,
            ..edit("conf", file("long text"), file("short"))
        }],
        "short",
    )
    .unwrap();
    assert_eq!(io::read_to_string(&mounted).unwrap(), "short");
    host.edit(&[edit("conf", file("short"), file("new"))], "new").unwrap();
    assert_eq!(mounted.metadata().unwrap().nlink(), 0);
}

#[test]
fn a_request_with_one_bad_edit_changes_nothing() {
    let host = TestHost::new();
    let outside = host.root.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::create_dir_all(host.data.join("full/inner")).unwrap();
    fs::write(host.data.join("own"), "by a service").unwrap();
    symlink(&outside, host.data.join("link")).unwrap();
    mknodat(CWD, host.data.join("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let before = host.paths();
    for (bad, contents, reason) in [
        (edit("own", file("sent"), None), "", "\"own\" has changed"),
        (edit("own", None, file("x")), "x", "\"own\" has changed"),
        (edit("gone", file("sent"), None), "", "\"gone\" has changed"),
        (
            FileEdit {
                in_place: true,
                ..edit("pipe", file(""), file("x"))
            },
            "x",
            "\"pipe\" has changed",
        ),
        (
            edit("link/deep/file", None, file("x")),
            "x",
            "\"link\" is not a directory",
        ),
        (edit("full", directory(), file("x")), "x", "not empty"),
        (edit("b", None, file("x")), "y", "another digest"),
        (edit("b", None, file("xx")), "x", "ends before"),
        (edit("b", None, file("x")), "xx", "longer than"),
        (edit("b", None, state(FileKind::Other, "")), "", "cannot be created"),
        (edit("../b", None, file("x")), "x", "relative to"),
        (edit("/b", None, file("x")), "x", "relative to"),
        (edit("", directory(), None), "", "must stay a directory"),
    ] {
        let error = host
            .edit(&[edit("a", None, file("a")), bad], &format!("a{contents}"))
            .unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(host.paths(), before);
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[test]
fn a_move_or_a_restore_that_begins_during_the_upload_fails_the_request() {
    let host = TestHost::new();
    let edits = [edit("new", None, directory())];
    let id = MoveId::from_random(1);
    let mut fence = Meanwhile(|| host.volumes.lock(id, "site", VolumeLock::Fenced).unwrap());
    assert!(matches!(
        host.files().edit(&edits, &mut fence),
        Err(FilesError::Volume(VolumeError::Moving(_)))
    ));
    assert_eq!(host.paths(), "");
    host.volumes.unlock(id);
    let mut restore = Meanwhile(|| host.volumes.set_aside("site", "old").unwrap());
    assert!(matches!(
        host.files().edit(&edits, &mut restore),
        Err(FilesError::Replaced(_))
    ));
}

#[test]
fn of_several_requests_that_expect_the_same_content_only_one_succeeds() {
    let host = &TestHost::new();
    host.edit(&[edit("conf", None, file("0"))], "0").unwrap();
    let winners: Vec<&str> = std::thread::scope(|scope| {
        let send = |text| scope.spawn(move || host.edit(&[edit("conf", file("0"), file(text))], text).map(|()| text));
        ["1", "2", "3", "4"]
            .map(send)
            .into_iter()
            .filter_map(|thread| thread.join().unwrap().ok())
            .collect()
    });
    assert_eq!(winners, [host.read("conf")]);
}

#[test]
fn a_volume_on_a_small_disk_of_its_own_takes_only_what_fits() {
    let host = TestHost::new();
    mount("none", &host.data, "tmpfs", MountFlags::empty(), c"size=256k").unwrap();
    let small = Vec::from_iter((0..40).map(|number| edit(&format!("{number}/file"), None, file("x"))));
    let fitting = host.edit(&small, &"x".repeat(40));
    let before = host.paths();
    let large = "x".repeat(200 << 10);
    let too_large = host.edit(&[edit("large", None, file(&large))], &large);
    // Each takes a whole page.
    let many = Vec::from_iter((0..40).map(|number| edit(&format!("{number}/more"), None, file("x"))));
    let too_many = host.edit(&many, &"x".repeat(40));
    let after = host.paths();
    unmount(&host.data, UnmountFlags::DETACH).unwrap();
    fitting.unwrap();
    assert!(matches!(too_large, Err(FilesError::DiskFull { .. })), "{too_large:?}");
    assert!(matches!(too_many, Err(FilesError::File { .. })), "{too_many:?}");
    assert_eq!(before.split(' ').count(), 80);
    assert_eq!(after, before);
}

#[test]
fn only_a_plain_volume_of_the_stack_with_the_recorded_data_is_opened() {
    let host = TestHost::new();
    let options = [("type", "tmpfs"), ("device", "tmpfs")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    host.volumes
        .create("fast", &labels(), DriverOptions::new(options.into()).unwrap())
        .unwrap();
    let open = |name, stack, identity| {
        host.volumes.open_files(
            name,
            stack,
            RecordedVolume {
                identity,
                is_in_use: true,
            },
        )
    };
    assert!(matches!(open("site", "blog", None), Err(FilesError::OtherStack { .. })));
    assert!(matches!(open("fast", "shop", None), Err(FilesError::NotPlain(_))));
    assert!(matches!(
        open("site", "shop", Some(DataIdentity(1))),
        Err(FilesError::Fault { .. })
    ));
    assert!(matches!(
        open("lost", "shop", Some(DataIdentity(1))),
        Err(FilesError::Fault { .. })
    ));
    let identity = host.volumes.identify("site").unwrap();
    open("site", "shop", identity).unwrap();
    host.volumes.remove("site").unwrap();
    assert!(matches!(
        open("site", "shop", identity),
        Err(FilesError::Volume(VolumeError::NotFound(_)))
    ));
}

#[test]
fn a_record_that_a_service_has_put_back_counts_as_a_restore() {
    let record = shoal_syntax::project_files::SENT_RECORD_PATH;
    let host = TestHost::new();
    let recovered_at = || {
        let mut files = host.files();
        files.check_record().unwrap();
        files.recovered_at()
    };
    host.edit(&[edit(record, None, file("first"))], "first").unwrap();
    host.edit(&[edit(record, file("first"), file("second"))], "second")
        .unwrap();
    assert_eq!(recovered_at(), None);
    assert!(host.volumes.definition("site").unwrap().record_digest.is_some());

    fs::write(host.data.join(record), "first").unwrap();
    let noticed_at = recovered_at();
    assert!(noticed_at.is_some());
    assert_eq!(recovered_at(), noticed_at);
}
