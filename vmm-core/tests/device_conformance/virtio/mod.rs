//! What the virtio drivers of virtio-win, FreeBSD, OpenBSD, NetBSD and EDK2 do at start, at their largest request, at a
//! timeout and at a reset, repeated on the PCI bus of a Q35 machine without KVM.

mod block;
mod driver;
mod guest;
mod net;
mod scsi;
mod small;
mod transport;
