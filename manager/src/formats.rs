//! Opens the released fixtures of the Raft member file. See `tests/formats/README.md`.

use shoal_format_tests::{Host, Json};

use crate::member_file::MemberFile;

#[test]
fn member_file() {
    Json.check_samples::<MemberFile>("raft-member");
    let host = Host::unpack("v1/manager.tar.gz");
    let member: MemberFile = Json.round_trip(&host.file("data/swarm/raft/member.json"));
    assert!(member.raft_id != 0 && !member.recovering);
}
