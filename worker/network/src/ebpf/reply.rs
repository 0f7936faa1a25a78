//! Attaches the program that sends a task's replies back to the host that forwarded the request, by rewriting their
//! destination MAC address. It is needed on kernels without the nftables egress hook (see `firewall::container`).
//!
//! The program has no maps and lives as long as the interface, so nothing is pinned.

use aya::Ebpf;
use aya::programs::tc::{NlOptions, TcAttach, qdisc_add_clsact};
use aya::programs::{SchedClassifier, TcAttachType};

use super::pins::{EbpfError, interface_name, program};

/// The object built by `program/build.sh`.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!("program/reply.bpf.o");

const PROGRAM: &str = "reply";

/// Loads the program and attaches it to an interface in the calling thread's network namespace.
pub(crate) fn attach_reply_program(link: &str) -> Result<(), EbpfError> {
    let mut object = Ebpf::load(OBJECT).map_err(EbpfError::Load)?;
    let reply: &mut SchedClassifier = program(&mut object, PROGRAM)?;
    reply.load().map_err(|source| EbpfError::Program {
        what: "load",
        name: PROGRAM,
        source,
    })?;
    let failed = |source| EbpfError::Link {
        link: link.to_owned(),
        name: PROGRAM,
        source,
    };
    let interface = interface_name(link).map_err(failed)?;
    // The qdisc may already exist. If it cannot be added, attaching fails.
    let _added = qdisc_add_clsact(&interface);
    let filter = TcAttach::Netlink {
        parent: TcAttachType::Egress.into(),
        options: NlOptions::default(),
    };
    let attached = reply.attach(&interface, filter).map_err(failed)?;
    // Leak the link so that the program stays attached until the interface is deleted.
    std::mem::forget(reply.take_link(attached).map_err(failed)?);
    Ok(())
}
