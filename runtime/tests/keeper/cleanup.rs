//! Stopping everything without a daemon.

use std::fs;

use shoal_runtime::client::{Keeper, KeeperOptions};
use shoal_runtime::keeper::cleanup;
use shoal_runtime::signal::Signal;

use crate::fixture::{Fixture, cgroups_of};

#[test]
fn cleanup_stops_only_its_own_containers_and_keeper() {
    // The fixture's keeper and its container represent other software under the same cgroup parent.
    let fixture = Fixture::new();
    let bystander = fixture.container("bystander", &["/bin/sleep", "1000"]);
    let bystander_pid = fixture.keeper.run(&bystander).unwrap().pid;
    let (directory, parent) = (fixture.path("second"), fixture.options.cgroup_parent.as_str());
    let options = KeeperOptions::in_directory(&fixture.options.binary, &directory);
    // Drop the handle that launches the keeper, because it would launch it again.
    drop(
        Keeper::launch(KeeperOptions {
            cgroup_parent: parent.to_owned(),
            ..options.clone()
        })
        .unwrap(),
    );
    let keeper = Keeper::connect(&options.socket).unwrap();

    let mut polite = fixture.shell("polite", "trap 'echo bye; exit' HUP; echo up; sleep 1000 & wait");
    (polite.stop_signal, polite.stop_timeout_s) = (Signal::HUP, Some(1000));
    keeper.create(&polite).unwrap();
    let mut output = fs::File::from(keeper.attach(&polite.id, false).unwrap().stdout);
    keeper.start(&polite.id).unwrap();
    std::io::Read::read_exact(&mut output, &mut [0; 3]).unwrap();
    // As PID 1 of its namespace, it ignores SIGTERM.
    let mut stubborn = fixture.container("stubborn", &["/bin/sleep", "1000"]);
    stubborn.stop_timeout_s = Some(0);
    keeper.run(&stubborn).unwrap();
    keeper.pause(&stubborn.id).unwrap();
    keeper.create(&fixture.shell("created", "true")).unwrap();
    drop(keeper);

    assert_eq!(cleanup(&directory, Some(parent)).unwrap(), 3);
    assert_eq!(fixture.log_text(&polite.id), "up\nbye\n");
    assert!(Keeper::connect(&options.socket).is_err());
    for name in ["polite", "stubborn", "created"] {
        assert!(cgroups_of(&format!("{}/{name}", &parent[1..])).is_empty(), "{name}");
    }
    assert_eq!(cleanup(&directory, Some(parent)).unwrap(), 0);
    assert_eq!(cleanup(&fixture.path("missing"), Some(parent)).unwrap(), 0);
    assert_eq!(fixture.keeper.list().unwrap()[0].pid, Some(bystander_pid));
    // The fixture's leak check fails if a cgroup of the second keeper remains.
}
