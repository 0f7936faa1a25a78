//! Containers that join the namespaces of another one.

use std::fs::{self, File};

use shoal_runtime::client::{KeeperError, Stdio};
use shoal_runtime::failure::Failure;
use shoal_runtime::spec::{ContainerSpec, ExecSpec, Namespace, NetworkNamespace};

use crate::fixture::Fixture;

fn joining(mut spec: ContainerSpec, owner: &ContainerSpec) -> ContainerSpec {
    let namespaces = &mut spec.namespaces;
    (namespaces.pid, namespaces.ipc) = (
        Namespace::Container(owner.id.clone()),
        Namespace::Container(owner.id.clone()),
    );
    namespaces.network = NetworkNamespace::Container(owner.id.clone());
    spec
}

#[test]
fn a_container_joins_the_namespaces_and_shared_memory_of_another() {
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        let owner = fixture.shell("owner", "echo shared > /dev/shm/file; echo up; exec sleep 1000");
        let script = "readlink /proc/self/ns/pid /proc/self/ns/ipc; cat /dev/shm/file";
        let guest = joining(fixture.shell("guest", "sleep 1000 & exec sleep 1000"), &owner);
        fixture.keeper.create(&owner).unwrap();
        assert!(matches!(
            fixture.keeper.run(&guest),
            Err(KeeperError::Rejected(Failure::WrongStatus { .. }))
        ));
        fixture.keeper.start(&owner.id).unwrap();
        fixture.wait_logged(&owner.id, "up");
        let pid = fixture.keeper.list().unwrap()[0].pid.unwrap();
        let link = |name| {
            fs::read_link(format!("/proc/{pid}/ns/{name}"))
                .unwrap()
                .display()
                .to_string()
        };
        let expected = format!("{}\n{}\nshared\n", link("pid"), link("ipc"));
        assert_eq!(
            fixture.output(&joining(fixture.shell("once", script), &owner)),
            (0, expected.clone())
        );

        fixture.keeper.run(&guest).unwrap();
        let exec = ExecSpec::new(["/bin/sh", "-c", script].map(str::to_owned).to_vec());
        let Stdio::Pipes { stdout, .. } = fixture.keeper.exec(&guest.id, &exec).unwrap().stdio else {
            panic!("a terminal")
        };
        assert_eq!(std::io::read_to_string(File::from(stdout.unwrap())).unwrap(), expected);
        // The kernel kills every process of a PID namespace when its init exits.
        fixture.keeper.delete(&owner.id).unwrap();
        assert_eq!(fixture.wait(&guest.id).code(), 137);
    }
}

#[test]
fn an_ipc_namespace_can_be_joined_and_configured_before_its_owner_starts() {
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        let owner = fixture.shell("owner", "cat /proc/sys/kernel/shmmni; exec sleep 1000");
        fixture.keeper.create(&owner).unwrap();
        let mut guest = fixture.shell("guest", "true");
        guest.namespaces.ipc = Namespace::Container(owner.id.clone());
        guest.sysctls.insert("kernel.shmmni".to_owned(), "1234".to_owned());
        assert_eq!(fixture.output(&guest), (0, String::new()));
        fixture.keeper.start(&owner.id).unwrap();
        fixture.wait_logged(&owner.id, "1234");
    }
}

#[test]
fn a_paused_guest_does_not_keep_the_owner_of_its_pid_namespace_from_exiting() {
    let fixture = Fixture::new();
    let owner = fixture.shell("owner", "trap 'exit 3' TERM; echo up; sleep 1000 & wait");
    fixture.keeper.run(&owner).unwrap();
    fixture.wait_logged(&owner.id, "up");
    let guest = joining(fixture.shell("guest", "exec sleep 1000"), &owner);
    fixture.keeper.run(&guest).unwrap();
    fixture.keeper.pause(&guest.id).unwrap();
    fixture.keeper.stop(&owner.id, None, None).unwrap();
    assert_eq!([&owner.id, &guest.id].map(|id| fixture.wait(id).code()), [3, 137]);
}

#[test]
fn deleting_a_guest_kills_only_its_own_processes() {
    let fixture = Fixture::new();
    let owner = fixture.shell("owner", "echo up; exec sleep 1000");
    let pid = fixture.keeper.run(&owner).unwrap().pid;
    let guest = joining(fixture.shell("guest", "sleep 1000 & echo up; wait"), &owner);
    fixture.keeper.run(&guest).unwrap();
    fixture.wait_logged(&guest.id, "up");
    fixture.keeper.delete(&guest.id).unwrap();
    assert_eq!(
        crate::fixture::cgroups_of(&format!("{}/guest", &fixture.options.cgroup_parent[1..])).len(),
        0
    );
    assert_eq!(fixture.keeper.list().unwrap()[0].pid, Some(pid));
}
