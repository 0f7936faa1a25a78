//! Tests that a manager with a full disk stops with a clear error and loses no data.

use std::process::Command;

use shoal_manager::wal::LogError;
use shoal_manager::{ManagerError, ManagerExit};

use crate::host::{Swarm, create, leader_of, service_names, with_deadline};

/// A small tmpfs that is unmounted on drop.
struct SmallDisk(std::path::PathBuf);

impl SmallDisk {
    fn mount(path: std::path::PathBuf) -> Self {
        std::fs::create_dir_all(&path).unwrap();
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=3m", "tmpfs"])
            .arg(&path)
            .status();
        assert!(status.unwrap().success());
        Self(path)
    }

    fn fill(&self) {
        let ballast = self.0.join("ballast");
        let full = std::fs::write(&ballast, vec![1; 16 << 20]).unwrap_err();
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    }

    fn empty(&self) {
        std::fs::remove_file(self.0.join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_whose_disk_is_full_steps_down() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    let full = followers[0];
    hosts[full].kill().await;
    let directory = hosts[full].directory.path().join("swarm");
    let aside = hosts[full].directory.path().join("aside");
    std::fs::rename(&directory, &aside).unwrap();
    let disk = SmallDisk::mount(directory.clone());
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(aside.join("."))
            .arg(&directory)
            .status()
            .unwrap()
            .success()
    );
    hosts[full].start(&swarm).await;
    create(&hosts[full].handle(), "before").await.unwrap();
    disk.fill();
    // The preallocated space still accepts some writes.
    let mut written = 0;
    let mut manager = hosts[full].manager.take().unwrap();
    let writer = hosts[leader].handle();
    let end = {
        let ended = manager.wait();
        tokio::pin!(ended);
        loop {
            let name = format!("service-{written}");
            tokio::select! {
                end = &mut ended => break end,
                created = create(&writer, &name) => {
                    created.unwrap();
                    written += 1;
                }
            }
        }
    };
    assert!(
        matches!(end, ManagerExit::Failed(ManagerError::Log(LogError::Full { .. }))),
        "{end:?}"
    );
    drop(manager);
    create(&writer, "during").await.unwrap();
    disk.empty();
    hosts[full].start(&swarm).await;
    let names = with_deadline("the names", service_names(&hosts[full].handle())).await;
    assert!(names.contains(&"before".to_owned()) && names.contains(&"during".to_owned()));
    hosts[full].kill().await;
}
