//! Reverse name lookups through the C library's resolver, which the standard library does not offer.

use std::ffi::CStr;
use std::net::{IpAddr, SocketAddr};

use nix::libc;
use nix::sys::socket::{SockaddrLike as _, SockaddrStorage};

/// The first name that `/etc/hosts` or DNS has for an address. Blocks until the name servers respond.
pub fn name_of(address: IpAddr) -> Option<String> {
    let socket = SockaddrStorage::from(SocketAddr::new(address, 0));
    let mut name = [0u8; libc::NI_MAXHOST as usize];
    // SAFETY: `socket` and `name` outlive the call and have the lengths passed to it; no service name is
    // requested.
    let failure = unsafe {
        libc::getnameinfo(
            socket.as_ptr(),
            socket.len(),
            name.as_mut_ptr().cast(),
            libc::NI_MAXHOST,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    if failure != 0 {
        return None;
    }
    CStr::from_bytes_until_nul(&name).ok()?.to_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_a_name() {
        let name = name_of(IpAddr::from([127, 0, 0, 1])).unwrap();
        assert!(!name.is_empty() && name.parse::<IpAddr>().is_err(), "{name}");
    }
}
