//! Tells whether a loopback connection comes from another user of this machine.

use std::net::SocketAddr;

/// Whether the client at `peer`, which is connected to `server`, is run by neither this program's user nor root.
///
/// Only Linux can say, and only of IPv4 clients that it runs itself. For any other client, the answer is no.
#[must_use]
pub fn is_another_user(peer: SocketAddr, server: SocketAddr) -> bool {
    socket_owner(peer, server).is_some_and(|Owner { uid, inode }| {
        // A socket that its program has closed has no inode, and shows root as its owner.
        inode == 0 || ![0, rustix::process::geteuid().as_raw()].contains(&uid)
    })
}

struct Owner {
    uid: u32,
    inode: u32,
}

/// Asks the kernel about one TCP socket. The manual page sock_diag(7) has the formats.
#[cfg(target_os = "linux")]
fn socket_owner(local: SocketAddr, remote: SocketAddr) -> Option<Owner> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

    const REQUEST_BYTES: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const AF_INET: u8 = 2;
    const IPPROTO_TCP: u8 = 6;
    const ALL_STATES: [u8; 4] = [0xff; 4];
    const NO_COOKIE: [u8; 8] = [0xff; 8];
    const UID_AT: usize = 80;
    const INODE_AT: usize = 84;

    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return None;
    };
    let request: [&[u8]; 14] = [
        // nlmsghdr
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // inet_diag_req_v2
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &ALL_STATES,
        // inet_diag_sockid
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],
        &NO_COOKIE,
    ];
    let kernel = net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(net::netlink::SOCK_DIAG),
    );
    let kernel = kernel.ok()?;
    net::send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    let mut answer = [0; 256];
    net::recv(&kernel, &mut answer, RecvFlags::DONTWAIT).ok()?;
    let number = |at: usize| Some(u32::from_ne_bytes(*answer.get(at..)?.first_chunk()?));
    let kind = u16::from_ne_bytes(*answer.get(4..)?.first_chunk()?);
    (kind == SOCK_DIAG_BY_FAMILY).then_some(Owner {
        uid: number(UID_AT)?,
        inode: number(INODE_AT)?,
    })
}

#[cfg(not(target_os = "linux"))]
fn socket_owner(_: SocketAddr, _: SocketAddr) -> Option<Owner> {
    None
}
