//! Small value types that are validated when they are parsed. The crate root re-exports them.

mod cpu_features;
mod endpoint;
mod ids;
mod image_ref;
pub(crate) mod mac;
mod packet_match;
mod ports;
mod probe;
mod schedule;
mod size;
mod subnet;
mod time_span;
mod vlan;

pub use cpu_features::{CpuFeature, CpuFeatures};
pub use endpoint::{split_host_port, unbracketed};
pub use ids::{Generation, InvalidName, Name, NodeId, Revision, VmId};
pub use image_ref::{InvalidImage, parse_image};
pub use mac::{format_mac, parse_mac};
pub use packet_match::{AddressRange, FirewallPeer, InvalidMatch, PortRange};
pub use ports::MIGRATION_PORTS;
pub use probe::{InvalidLifeSign, LifeSign};
pub use schedule::{InvalidSchedule, Schedule};
pub use size::{ByteSize, InvalidSize, VM_OVERHEAD_BYTES, vm_needs_bytes};
pub use subnet::{InvalidSubnet, Subnet};
pub use time_span::{InvalidTimeSpan, TimeSpan};
pub use vlan::{InvalidVlanRange, VLAN_IDS, VlanRange};
