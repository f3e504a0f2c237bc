//! A tap on a bridge. The agent creates it and hands its descriptors to the VM process. It is not
//! persistent: the kernel deletes it when the last descriptor is closed.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use proto_types::VlanRange;
use serde::{Deserialize, Serialize};

/// `struct virtio_net_hdr_v1`: stands before each frame (virtio 1.2 §5.1.6).
pub const VNET_HEADER_BYTES: i32 = 12;

/// The settings of a NIC's port on its bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// VLAN of the guest's untagged frames. `None`: the bridge's default.
    pub vlan: Option<u16>,
    /// VLANs that the guest sends and receives with their tags.
    pub trunks: Vec<VlanRange>,
    /// MTU to announce to the guest. `None`: see [`Tap::guest_mtu`].
    pub mtu: Option<u16>,
    /// `host:port` of this node's API, which the uplink must not carry. Empty: unknown.
    pub node_address: String,
}

impl Port {
    /// Whether the bridge must filter VLANs.
    #[must_use]
    pub fn has_vlans(&self) -> bool {
        self.vlan.is_some() || !self.trunks.is_empty()
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// An open tap and its interface.
#[derive(Debug)]
pub struct Tap {
    /// Frames, each behind a [`VNET_HEADER_BYTES`] long virtio-net header: a file for each queue, among which the kernel
    /// divides the connections. Non-blocking.
    pub files: Vec<File>,
    /// The interface's name, chosen by the kernel.
    pub name: String,
}

/// What a VM process gets of a tap.
#[derive(Debug)]
#[non_exhaustive]
pub struct TapFiles {
    /// One file for each queue, as in [`Tap::files`].
    pub queues: Vec<File>,
    /// The MTU to announce to the guest, if any.
    pub guest_mtu: Option<u16>,
}

impl From<Tap> for TapFiles {
    fn from(tap: Tap) -> Self {
        Self { guest_mtu: tap.guest_mtu(), queues: tap.files }
    }
}

/// The kernel makes no tap, or does not plug it in.
#[derive(Debug, thiserror::Error)]
#[error("{action} `{bridge}` failed: {source}")]
pub struct TapError {
    /// What was being done.
    action: &'static str,
    /// The bridge that the tap is for.
    bridge: String,
    /// The kernel's reason.
    source: io::Error,
}

impl TapError {
    /// The failed action, the bridge and the kernel's error.
    #[must_use]
    pub fn into_parts(self) -> (&'static str, String, io::Error) {
        (self.action, self.bridge, self.source)
    }

    fn io(action: &'static str, bridge: &str) -> impl FnOnce(io::Error) -> Self {
        let bridge = bridge.to_owned();
        move |source| Self { action, bridge, source }
    }
}

const ETHERNET_MTU: u16 = 1500;

/// `linux/sockios.h`: plug an interface into a bridge.
const SIOCBRADDIF: libc::c_ulong = 0x89a2;

nix::ioctl_write_ptr_bad!(tun_set_iff, libc::TUNSETIFF, libc::ifreq);
nix::ioctl_write_ptr_bad!(tun_set_vnet_hdr_sz, libc::TUNSETVNETHDRSZ, libc::c_int);
nix::ioctl_write_ptr_bad!(bridge_add_interface, SIOCBRADDIF, libc::ifreq);
nix::ioctl_readwrite_bad!(get_flags, libc::SIOCGIFFLAGS, libc::ifreq);
nix::ioctl_write_ptr_bad!(set_flags, libc::SIOCSIFFLAGS, libc::ifreq);
nix::ioctl_readwrite_bad!(get_mtu, libc::SIOCGIFMTU, libc::ifreq);
nix::ioctl_write_ptr_bad!(set_mtu, libc::SIOCSIFMTU, libc::ifreq);
nix::ioctl_readwrite_bad!(get_address, libc::SIOCGIFHWADDR, libc::ifreq);
nix::ioctl_write_ptr_bad!(set_address, libc::SIOCSIFHWADDR, libc::ifreq);

impl Tap {
    /// Opens a new tap with so many queues and plugs it into `bridge`, with the bridge's MTU. Needs CAP_NET_ADMIN.
    ///
    /// # Errors
    /// [`TapError`]: says which step the kernel refused.
    pub fn open(bridge: &str, queues: u16) -> Result<Self, TapError> {
        let tap = Self::open_down(bridge, queues)?;
        tap.bring_up().map_err(TapError::io("plugging a tap into bridge", bridge))?;
        Ok(tap)
    }

    /// As [`Self::open`], but no frame passes until [`Self::bring_up`].
    ///
    /// # Errors
    /// [`TapError`]: says which step the kernel refused.
    pub fn open_down(bridge: &str, queues: u16) -> Result<Self, TapError> {
        let mut tap = Self { files: Vec::new(), name: "hftap%d".to_owned() };
        for _ in 0..queues.max(1) {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
                .open("/dev/net/tun")
                .map_err(TapError::io("opening /dev/net/tun for", bridge))?;
            tap.name = attach(&file, &tap.name, queues > 1)
                .map_err(TapError::io("making a tap for", bridge))?;
            tap.files.push(file);
        }
        // The host must not speak IPv6 on it; where the file is missing, it does not.
        let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{}/disable_ipv6", tap.name), "1");
        tap.plug_in(bridge).map_err(TapError::io("plugging a tap into bridge", bridge))?;
        Ok(tap)
    }

    /// The MTU to announce to the guest: the bridge's, if that is below Ethernet's 1500, because the
    /// bridge drops larger frames silently. A larger one is not announced: other hosts on the
    /// network may not take it.
    #[must_use]
    pub fn guest_mtu(&self) -> Option<u16> {
        let mtu = mtu_of(&control_socket().ok()?, &self.name).ok()?;
        u16::try_from(mtu).ok().filter(|mtu| *mtu < ETHERNET_MTU)
    }

    /// A bridge without a configured address takes the lowest of its ports
    /// (br_stp_recalculate_bridge_id). With `fe` as its first byte, a tap loses to any NIC.
    fn raise_address(&self, control: &OwnedFd) -> io::Result<()> {
        let mut own = self.request()?;
        // SAFETY: a valid ifreq that names an interface; the kernel fills the address.
        unsafe { get_address(control.as_raw_fd(), &raw mut own) }?;
        // SAFETY: SIOCGIFHWADDR has just written this member of the union.
        unsafe { own.ifr_ifru.ifru_hwaddr.sa_data[0] = 0xfe_u8.cast_signed() };
        // SAFETY: a valid ifreq with a name and an address, as SIOCSIFHWADDR takes it.
        unsafe { set_address(control.as_raw_fd(), &raw const own) }?;
        Ok(())
    }

    fn plug_in(&self, bridge: &str) -> io::Result<()> {
        let control = control_socket()?;
        self.raise_address(&control)?;
        let mtu = mtu_of(&control, bridge)?;
        let mut own = self.request()?;
        own.ifr_ifru.ifru_mtu = mtu;
        // SAFETY: a valid ifreq with a name and an MTU, as SIOCSIFMTU takes it.
        unsafe { set_mtu(control.as_raw_fd(), &raw const own) }?;
        self.join(&control, bridge)
    }

    /// Lets frames pass.
    ///
    /// # Errors
    /// The kernel's.
    pub fn bring_up(&self) -> io::Result<()> {
        let control = control_socket()?;
        let mut own = self.request()?;
        // SAFETY: a valid ifreq that names an interface; the kernel fills the flags.
        unsafe { get_flags(control.as_raw_fd(), &raw mut own) }?;
        let up = i16::try_from(libc::IFF_UP).map_err(io::Error::other)?;
        // SAFETY: SIOCGIFFLAGS has just written this member of the union.
        unsafe { own.ifr_ifru.ifru_flags |= up };
        // SAFETY: a valid ifreq with a name and flags, as SIOCSIFFLAGS takes it.
        unsafe { set_flags(control.as_raw_fd(), &raw const own) }?;
        Ok(())
    }

    fn join(&self, control: &OwnedFd, bridge: &str) -> io::Result<()> {
        let index = nix::net::if_::if_nametoindex(self.name.as_str())?;
        let mut join = request(bridge)?;
        join.ifr_ifru.ifru_ifindex = i32::try_from(index).map_err(io::Error::other)?;
        // SAFETY: a valid ifreq with the bridge's name and the tap's index, as SIOCBRADDIF takes it.
        unsafe { bridge_add_interface(control.as_raw_fd(), &raw const join) }?;
        Ok(())
    }

    fn request(&self) -> io::Result<libc::ifreq> {
        request(&self.name)
    }
}

fn control_socket() -> io::Result<OwnedFd> {
    Ok(socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?)
}

fn mtu_of(control: &OwnedFd, interface: &str) -> io::Result<libc::c_int> {
    let mut request = request(interface)?;
    // SAFETY: `request` is a valid ifreq that names an interface; the kernel fills the MTU.
    unsafe { get_mtu(control.as_raw_fd(), &raw mut request) }?;
    // SAFETY: SIOCGIFMTU has just written this member of the union.
    Ok(unsafe { request.ifr_ifru.ifru_mtu })
}

/// Turns an open /dev/net/tun into a queue of the tap `name`, which is made with the first; gives the name that the kernel
/// chose.
fn attach(file: &File, name: &str, is_one_of_several: bool) -> io::Result<String> {
    let mut wish = request(name)?;
    let several = if is_one_of_several { libc::IFF_MULTI_QUEUE } else { 0 };
    let flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR | several;
    wish.ifr_ifru.ifru_flags = i16::try_from(flags).map_err(io::Error::other)?;
    // SAFETY: a valid ifreq; the kernel writes the chosen name into it (the ioctl is declared as a
    // write in Linux' header, yet copies back), and `wish` is a mutable local that outlives the call.
    unsafe { tun_set_iff(file.as_raw_fd(), &raw mut wish) }?;
    // SAFETY: the argument points to an int that outlives the call.
    unsafe { tun_set_vnet_hdr_sz(file.as_raw_fd(), &VNET_HEADER_BYTES) }?;
    let name = wish.ifr_name.iter().take_while(|c| **c != 0).map(|c| c.cast_unsigned());
    String::from_utf8(name.collect()).map_err(io::Error::other)
}

/// An ifreq that names an interface.
fn request(name: &str) -> io::Result<libc::ifreq> {
    // SAFETY: ifreq is plain data for which all zeroes is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if name.len() >= request.ifr_name.len() {
        return Err(io::Error::other("interface name too long"));
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from.cast_signed();
    }
    Ok(request)
}
