//! The entry point of the processes that the daemon runs on the keeper: the HTTP proxy and the WireGuard tunnel.

use std::io;
use std::path::Path;

use crate::allocator;

/// Runs the proxy or the tunnel if `argv[0]` is its name, with the socket path in `argv[1]`. Returns `None` otherwise.
#[must_use]
pub fn run_if_helper() -> Option<io::Result<()>> {
    let mut arguments = std::env::args_os();
    let run: fn(&Path) -> io::Result<()> = match arguments.next()?.to_str()? {
        shoal_proxy::PROGRAM => |socket| shoal_proxy::run(socket, allocator::release_unused_memory),
        shoal_worker::TUNNEL_PROGRAM => shoal_worker::run_tunnel,
        _ => return None,
    };
    let socket = arguments.next()?;
    Some(allocator::disable_huge_pages().and_then(|()| run(socket.as_ref())))
}
