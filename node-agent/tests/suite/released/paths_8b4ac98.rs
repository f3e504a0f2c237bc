//! The public module-level items that commit 8b4ac98 added. The compiler checks them.
//!
//! This list is frozen. If an import fails, restore the old path with a re-export or an alias.

#![allow(unused_imports, deprecated, reason = "the imports are the test")]

use cluster::{Joins as _, is_repeated_peer_warning as _};
use firewall::{
    Cause as _, ClusterTraffic as _, Explanation as _, GUARDS_TABLE as _, NODE_TABLE as _,
    Nic as _, Packet as _, Peers as _, Trial as _, VMS_TABLE as _, counter_names as _,
    explain_node as _, explain_vm as _, guards_table as _, is_filtered as _, nic_mark as _,
    node_table as _, vms_table as _, with_counts as _, zone as _,
};
use guest_services::{
    Config as _, Directory as _, Gateway4 as _, Gateway6 as _, Host as _, Network as _, READY as _,
    Resolution as _, parse_resolv_conf as _, run as _,
};
use ha_manager::edit::edits_confirmed_off as _;
use ha_manager::handover::{Message as _, close as _, message as _, open as _};
use ha_manager::locks::{
    FENCED_WRITERS_MAX as _, delay_has_passed as _, pass_after_ms as _, proof as _,
};
use ha_manager::owner::start_waits as _;
use ha_manager::placement::{check_stopped as _, place_stopped as _};
use ha_manager::replication::spread::{Candidate as _, Departure as _, choose as _, relocate as _};
use ha_manager::replication::{
    Change as _, Connect as _, Copies as _, Denied as _, Disk as _, Epoch as _, Link as _,
    Replica as _, Standing as _, View as _, Writer as _, attach as _, begin_resync as _,
    connect as _, mark_current as _, note_failed_disk as _, promote_connected as _,
    promote_migration_target as _, replace as _, start_from_stale as _, write_alone as _,
};
use ha_manager::transition::{
    MovedBy as _, NotStartable as _, abort_migration as _, abort_stop as _, begin_migration as _,
    begin_relocation as _, begin_restore as _, begin_stop as _, check_startable as _,
    finish_restore as _, finish_stop as _, may_have_process as _, start as _,
};
use ha_manager::{
    Devices as _, Unreadable as _, check_stopped as _, edits_confirmed_off as _,
    note_lost_pools as _, place_stopped as _,
};
use ha_simulator::live::{
    File as _, Invalid as _, PREFIXES as _, Present as _, check as _, forecast as _,
    kind_in_words as _,
};
use ha_simulator::replicated::{DiskOutcome as _, Mistake as _, run as _};
use identity::acme::{
    AcmeError as _, Challenges as _, Issued as _, LETS_ENCRYPT as _, order as _, register as _,
};
use identity::http::{Client as _, HttpError as _};
use identity::ldap::{Connection as _, Directory as _, LdapError as _, User as _};
use identity::oidc::{Claims as _, Flow as _, OidcError as _, Provider as _};
use identity::password::{HashError as _, hash as _, verify as _};
use identity::totp::{secret as _, step_of as _, uri as _};
use node_agent::access::{Caller as _, Named as _, set_user as _};
use node_agent::agent::mount::run as _;
use node_agent::agent::rebuild::{rebuild as _, run as _};
use node_agent::agent::recover::{recover as _, run as _};
use node_agent::agent::witness::allocator_gives_back as _;
use node_agent::api::{forward as _, leader as _};
use node_agent::config::{Web as _, WebListen as _};
use node_agent::failure::Failure as _;
use node_agent::ha::arming::{arm as _, disarm as _, follow as _};
use node_agent::ha::tolerance::{
    Outlook as _, Voice as _, no_reserve as _, outlook as _, voices as _,
};
use node_agent::hardware::{Hardware as _, arch_capabilities as _, baseline as _};
use node_agent::network::{BridgeProblem as _, bridge_problems as _};
use node_agent::reconcile::liveness::follow as _;
use node_agent::reconcile::memory::follow as _;
use node_agent::reconcile::migrated_disks::follow as _;
use node_agent::reconcile::readiness::follow as _;
use node_agent::storage::{ImageShared as _, ImageUse as _, check_sharing as _, image_uses as _};
use node_agent::store::Snapshot as _;
use node_agent::store::events::{plain as _, stamped as _};
use node_agent::task::Shutdowns as _;
use node_agent::task::vm_lock::{Job as _, Jobs as _};
use proto::document::syntax_error as _;
use proto::documents::parse::{
    DOCUMENT_MAX as _, Document as _, DocumentError as _, Fault as _, Faults as _, Position as _,
    check as _, locate as _, parse as _, syntax_error as _,
};
use proto::documents::{
    AddressSet as _, BackupJobSpec as _, BackupKeep as _, BackupRepoSpec as _,
    BackupsDocument as _, BareSize as _, BootDevice as _, CdromBus as _, CloudInitAddress as _,
    DEFAULT_NETWORK as _, DiskBus as _, DisplayKind as _, FEATURES as _, Feature as _,
    FeatureUse as _, FirewallAction as _, FirewallDirection as _, FirewallDocument as _,
    FirewallDocuments as _, FirewallPolicy as _, FirewallProtocol as _, FirewallRule as _,
    FirewallScope as _, ForwardProtocol as _, ForwardSpec as _, GrantSpec as _, GroupDocument as _,
    GuestOs as _, MachineType as _, MailSecurity as _, MailTarget as _, MappingKind as _,
    MappingSpec as _, MappingsDocument as _, MemorySettings as _, NetworkKind as _,
    NewSpelling as _, NfsShare as _, NfsVersion as _, NicModel as _, NotificationEvent as _,
    NotificationSettings as _, NumaSpec as _, Overlay as _, Passthrough as _,
    PoolCapabilities as _, QuotaSpec as _, RealmDocument as _, RealmKind as _, RtcBase as _,
    RuleGroup as _, SPELLINGS_LEVEL as _, SmbiosSpec as _, StartupSpec as _, TopologySpec as _,
    UserDocument as _, VMIDS as _, VNI_MAX as _, VmFirewallDocument as _, WebhookTarget as _,
    backup_repo_kind as _, bare_sizes as _, features_above as _, is_realm_name as _, is_tag as _,
    new_spellings as _, word_level as _,
};
use proto::ha::events::{
    DEFAULT_LIMIT as _, Names as _, PAGE as _, Search as _, events as _, names as _,
};
use proto::ha::rehearsal::{
    DEFAULT_LIMIT as _, Denied as _, POLL_INTERVAL as _, Progress as _, Recovered as _,
    Report as _, check as _, seconds as _,
};
use proto::ha::{NodeState as _, TaskState as _};
use proto::keys::{
    ADDRESSES as _, BACKUP_RUNS as _, BACKUPS_DOCUMENT as _, DISK_VERSIONS as _, FIREWALL as _,
    FIREWALL_CHANGED as _, FIREWALL_DOCUMENT as _, FIREWALL_TRIAL as _, GROUPS as _,
    LAST_BACKUPS as _, LEVEL as _, LOGINS as _, LOGINS_CHANGED as _, MAPPINGS_DOCUMENT as _,
    NODE_FIREWALLS as _, NOTIFIED as _, POOL_FILES as _, RBD_WRITERS as _, REALMS as _,
    SESSION_EPOCHS as _, USERS as _, VM_FIREWALLS as _, VMIDS as _, VOLUMES as _, account as _,
    disk_versions as _, group_document as _, node_firewall as _, realm_document as _,
    user_document as _, vm_firewall as _, vmid as _,
};
use proto::methods::DESCRIPTORS as _;
use proto::record::{
    EndProof as _, FencedWriter as _, FirewallTrial as _, Handover as _, LevelRecord as _,
    Unknown as _, VmidRecord as _, WaitCause as _, Waiting as _,
};
use proto::{
    AddressRange as _, BootDevice as _, CdromBus as _, CloudInitAddress as _, DiskBus as _,
    DisplayKind as _, FirewallPeer as _, GuestOs as _, InvalidMatch as _, InvalidSchedule as _,
    InvalidSubnet as _, InvalidVlanRange as _, Level as _, MIGRATION_PORTS as _, MachineType as _,
    NfsMount as _, NicModel as _, NumaSpec as _, Passthrough as _, PortRange as _, Reason as _,
    RtcBase as _, Schedule as _, SmbiosSpec as _, StartupSpec as _, Subnet as _, TopologySpec as _,
    VLAN_IDS as _, VMIDS as _, VlanRange as _, format_mac as _, is_tag as _, nfs_mounts as _,
};
use vm_import::vmdk::{
    DESCRIPTOR_MAX as _, Descriptor as _, Extent as _, ExtentKind as _, Parent as _,
};
use vm_import::{
    DEFINITION_MAX as _, Error as _, ExportFile as _, Format as _, Image as _, ImageKind as _,
    Location as _, Manifest as _, Member as _, Options as _, OvaReader as _, Plan as _,
    Report as _, Setting as _, Snippet as _, Source as _, VmaReader as _, plan as _,
    write_ova as _,
};
use vm_process::jail::NFS_DISK_GROUP as _;
use vm_process::{
    HostDevice as _, Passthrough as _, PcLaunch as _, Port as _, ReservedByNode as _,
    SavedDisk as _, SavedVersions as _, TapFiles as _, WantedDevice as _, check_post_copy as _,
    listen_for_migration as _, no_disc as _, read_backup as _, send_go as _,
};
use vmm_core::cpuid::{Cpu as _, CpuMismatch as _, host_arch_capabilities as _};
use vmm_core::interrupt::{IrqLine as _, IrqLines as _};
use vmm_core::machine::{
    TPM_IMAGE as _, sample_new_vcpu as _, try_tsc_rate as _, try_vcpu_sample as _,
};
use vmm_core::migrate::PauseSteps as _;
use vmm_core::migrate::source::PauseSteps as _;
use vmm_core::pc::ahci::{cdrom as _, disk as _};
use vmm_core::pc::e1000::card as _;
use vmm_core::pc::fake::FakeBoard as _;
use vmm_core::pc::layout::memory_slot::{
    BASE_RAM as _, LOW_RAM as _, PASSTHROUGH as _, SMM as _, TSEG as _, VGA_WINDOW as _,
    VIDEO_RAM as _,
};
use vmm_core::pc::layout::section::{
    DEVICES as _, FW_CFG as _, GENERATION_ID as _, HPET as _, HYPERV as _, PCI_BUS as _,
    PCI_FUNCTION as _, POWER as _, PS2 as _, PVPANIC as _, RTC as _, SMM as _, TPM as _,
    VCPU_EXTRA as _,
};
use vmm_core::pc::layout::{
    APM_PORT as _, ECAM_BYTES as _, ECAM_START as _, HOTPLUG_PORT as _, HPET_START as _,
    LOW_RAM_MAX as _, PCI_WINDOW_END as _, PCI_WINDOW_START as _, PCI_WINDOW64_BYTES as _,
    PIRQ_GSI as _, PM_PORT as _, PM_PORTS as _, PROCESSORS_PORT as _, PVPANIC_PORT as _,
    SLOT_ICH9 as _, SLOT_LAST_DISK as _, SLOT_ROOT_PORTS as _, SLOT_VGA as _, SLOT_XHCI as _,
    SLOTS_PLUGGABLE as _, TIMER_PIN as _, TPM_START as _, VGA_WINDOW_BYTES as _,
    VGA_WINDOW_START as _, VIDEO_RAM_BYTES as _, VIDEO_RAM_HOME as _, WATCHDOG_PORT as _,
    pirq as _, ram_ranges as _,
};
use vmm_core::pc::platform::fake::{firmware as _, power as _};
use vmm_core::pc::platform::{
    BootDevice as _, Firmware as _, Ich9Power as _, PlatformConfig as _, Smbios as _, Timers as _,
};
use vmm_core::pc::ps2::{Input as _, Ps2 as _};
use vmm_core::pc::smm::Smm as _;
use vmm_core::pc::tpm::{Crb as _, STATE_BYTES as _, Swtpm as _, Tpm as _};
use vmm_core::pc::usb::{IOCTLS as _, Xhci as _};
use vmm_core::pc::vfio::{IOCTLS as _, Vfio as _, VfioConfig as _, VfioGroup as _};
use vmm_core::pc::vga::{Adapter as _, Legacy as _, LegacyRange as _, Vga as _};
use vmm_core::pc::{
    Backend as _, Chipset as _, ConfigRegisters as _, Device as _, DeviceRam as _,
    DeviceState as _, DriveBus as _, NicModel as _, PcConfig as _, Resources as _, Tuning as _,
};
use vmm_core::pci::{
    Bar as _, Identity as _, IrqMode as _, PciConfig as _, PciFunction as _, PciIrq as _,
    ROM_BAR as _,
};
use vmm_core::rfb::{
    CHORDS_MAX as _, Chord as _, Display as _, DisplayError as _, Frame as _, HOLD as _, Key as _,
    KeyError as _, Keyboard as _, Mouse as _, POINTER_MAX as _, Pointer as _, Screen as _,
    Tablet as _, VIEWERS_MAX as _, chords_of_text as _, parse_chord as _,
};
use vmm_core::vcpu::host_has_hyperv as _;
use vmm_core::virtio::{
    Capture as _, FencedLock as _, ImageTransfer as _, LockHolder as _, SEGMENT_BYTES as _,
    Scratch as _, SparseReader as _, Versions as _, Writer as _, is_on_nfs as _,
    open_undelegated as _, scsi_disk as _,
};
use web::{
    Backend as _, Gateway as _, REMOTE_HEADER as _, openapi as _, serve as _, serve_challenges as _,
};
