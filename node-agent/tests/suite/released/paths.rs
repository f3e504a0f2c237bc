//! The public module-level items of the first release, commit 9e770f0. The compiler checks them.
//!
//! This list is frozen. If an import fails, restore the old path with a re-export or an alias.
//! `cli` checks `ha_simulator` and the .proto files behind `proto::v1`.

#![allow(unused_imports, deprecated, reason = "the imports are the test")]

use cluster::host::{
    Connection as _, Done as _, GroupCommit as _, Host as _, Io as _, Listen as _, SyncNow as _,
    ThisHost as _,
};
use cluster::tls::{
    ConnectInfo as _, PeerIdentity as _, TlsConnection as _, client_serial as _, peer as _,
    peer_of as _, require_any as _, require_node as _,
};
use cluster::tree::{Mount as _, MountError as _, TreeConfig as _};
use cluster::{
    CertificateLives as _, Change as _, Cluster as _, ClusterConfig as _, Compacted as _,
    Confirmed as _, Consistency as _, EnrolmentService as _, FileChange as _, FileRefused as _,
    FileWriter as _, Heard as _, History as _, InitError as _, JoinError as _, KeyValue as _,
    Leadership as _, Limits as _, Member as _, MembershipError as _, NotLeader as _,
    OpenError as _, Opened as _, RaftService as _, RaftTimings as _, RangeResult as _,
    ReadAtError as _, RebuildError as _, RecoverError as _, Recovered as _, RestoreError as _,
    Restored as _, Retention as _, SECRET_MAX as _, SecretError as _, StoreError as _, Survey as _,
    Survivor as _, Txn as _, TxnOutcome as _, Uninitialized as _, WatchBatch as _, WatchError as _,
    WatchEvent as _, Write as _, finish_recovery as _, never_connected as _, open as _,
    rebuild as _, says_removed as _,
};
use ha_manager::admission::{
    Admitted as _, GrowthDenied as _, StartDenied as _, admit as _, admit_memory as _,
    admit_running as _,
};
use ha_manager::by_hand::{ByHand as _, FenceDenied as _, by_word_alone as _, plan_by_hand as _};
use ha_manager::detector::{Detector as _, NodeState as _, Verdict as _};
use ha_manager::edit::{Edit as _, edits as _};
use ha_manager::lease::{
    Ack as _, InvalidLease as _, LeaseState as _, NodeLease as _, Timing as _, UnfitWatchdog as _,
};
use ha_manager::owner::{
    Ended as _, HANG_LIMIT_MS as _, Process as _, ProcessState as _, READY_LIMIT_MS as _,
    STEADY_AFTER_MS as _, Step as _, committed as _, decide as _, forget_failures as _,
    handed_over as _, has_failures as _, is_at_rest as _, is_bound_for_nothing as _,
    looked_after as _, lost as _, not_handed_over as _, start_failed as _, started as _,
    stopped as _, unkillable as _, unkillable_remedy as _,
};
use ha_manager::placement::{
    Denied as _, NoPlace as _, check_start as _, check_target as _, place as _,
};
use ha_manager::plan::{
    Action as _, Cause as _, Explainer as _, FencedVm as _, Place as _, Plan as _, VmReport as _,
    plan as _,
};
use ha_manager::policy::{Admission as _, Balance as _, Policy as _, Shutdown as _};
use ha_manager::requested::{
    Denied as _, ask as _, end_ha as _, leave_alone as _, look_after as _,
};
use ha_manager::reserve::{Loss as _, in_words as _, loss as _, shortfall as _};
use ha_manager::rules::{
    Conflict as _, Kind as _, Rule as _, Rules as _, WEIGHT_MAX as _, cycle as _, of_document as _,
};
use ha_manager::state::{
    Attempts as _, ClusterState as _, Disarm as _, DiskFault as _, FencingCheck as _, Heat as _,
    Mobility as _, NodeView as _, Now as _, Observations as _, Outages as _, Places as _,
    PowerFencing as _, Usage as _, VmRef as _, VmView as _, Wishes as _,
};
use ha_manager::{
    Ack as _, Action as _, Admission as _, Admitted as _, Attempts as _, Balance as _, ByHand as _,
    Cause as _, ClusterState as _, Conflict as _, Denied as _, Detector as _, Disarm as _,
    DiskFault as _, Edit as _, Explainer as _, FenceDenied as _, FencedVm as _, FencingCheck as _,
    GrowthDenied as _, Heat as _, InvalidLease as _, LeaseState as _, Mobility as _, NoPlace as _,
    NodeLease as _, NodeState as _, NodeView as _, Now as _, Observations as _, Outages as _,
    Place as _, Plan as _, Policy as _, PowerFencing as _, Rule as _, Rules as _, Shutdown as _,
    StartDenied as _, Timing as _, UnfitWatchdog as _, Usage as _, Verdict as _, VmRef as _,
    VmReport as _, VmView as _, Wishes as _, admit as _, admit_memory as _, admit_running as _,
    check_start as _, check_target as _, edits as _, place as _, plan_by_hand as _,
};
use node_agent::absence::{
    Departure as _, Left as _, Permit as _, leave as _, machine_goes_down as _, run as _,
};
use node_agent::access::{
    Access as _, Granted as _, Guard as _, Has as _, Known as _, Needs as _, Refused as _,
    Roles as _, Rule as _, again as _, has as _, judge as _, may_cancel as _, may_issue as _,
    may_write as _, resting as _, rules as _, to_cancel as _, to_issue as _, to_write as _,
};
use node_agent::agent::{Agent as _, EXIT_REMOVED as _, Ended as _, Started as _, run as _};
use node_agent::api::forward::{
    Caller as _, channel as _, no_quorum as _, set_user as _, unreachable as _,
};
use node_agent::api::leader::{ask as _, ask_of_nodes as _, have_done as _};
use node_agent::api::{
    Api as _, Former as _, Named as _, SocketError as _, bind_local as _, serve_enrolment as _,
    serve_local as _, serve_members as _,
};
use node_agent::arming::{arm as _, disarm as _, follow as _};
use node_agent::clock::boottime_ns as _;
use node_agent::config::{
    Config as _, ConfigError as _, DEFAULT_BIOS as _, DEFAULT_PATH as _, DEFAULT_UEFI as _,
    DEFAULT_UEFI_VARIABLES as _, Flags as _, Limits as _, Log as _, NodeRole as _, Timing as _,
    Tree as _, Watchdog as _,
};
use node_agent::documents::renamed::{drop_old as _, name_both as _};
use node_agent::documents::{
    Documents as _, Done as _, Entry as _, Refusal as _, Wanted as _, commit as _, need_leader as _,
};
use node_agent::drain::run as _;
use node_agent::events::{plain as _, stamped as _};
use node_agent::ha::{
    Leader as _, NodeLook as _, Snapshot as _, fence_by_hand as _, hear_out as _, movable as _,
    observations as _, observe as _, run as _,
};
use node_agent::hardware::{
    cpuid as _, cpus as _, has_all_of as _, in_vm as _, intersect as _, kvm as _,
    memory_available_bytes as _, memory_total_bytes as _,
};
use node_agent::health::{Health as _, Seen as _, Used as _, follow as _};
use node_agent::heartbeat::follow as _;
use node_agent::jobs::{Job as _, Jobs as _};
use node_agent::leading::leave_if_drained as _;
use node_agent::lease::{
    Keeper as _, Lease as _, LeaseMemory as _, boottime_ms as _, take_leave as _, this_machine as _,
};
use node_agent::memory::follow as _;
use node_agent::migration::{
    CommitOutcome as _, Incoming as _, LocalFiles as _, MigrationError as _, Moved as _,
    MovedDisk as _, PROTOCOL as _, Rest as _, SourceOptions as _, TargetPeer as _, ask_target as _,
    run_source as _, vm_of as _,
};
use node_agent::network::{
    NetworkError as _, check_bridge as _, ensure_bridge as _, has_interface as _,
};
use node_agent::node::{Hardware as _, Node as _, Slot as _};
use node_agent::outlook::{Outlook as _, Voice as _, no_reserve as _, outlook as _, voices as _};
use node_agent::power::{
    Action as _, Agent as _, AgentError as _, AgentFailure as _, AgentReport as _, Denied as _,
    Level as _, LevelFailure as _, LevelReport as _, Levels as _, LevelsError as _, NotOff as _,
    OptionValue as _, Outcome as _, Power as _, Programs as _, switched_on as _,
};
use node_agent::ready::follow as _;
use node_agent::rebuild::{rebuild as _, run as _};
use node_agent::reconcile::{LaunchError as _, make_launch as _, may_run as _, run as _};
use node_agent::recover::{recover as _, run as _};
use node_agent::storage::{
    Arrival as _, Content as _, Copied as _, DiskCopy as _, DiskRestore as _, ImageInfo as _,
    ImageKind as _, Import as _, MemoryCopy as _, Pool as _, PoolUsage as _, Pools as _,
    StorageError as _, Transit as _, UnknownKind as _,
};
use node_agent::store::{
    Board as _, BoardView as _, RecordError as _, Store as _, UpdateError as _, Versioned as _,
    giving_to as _, store_status as _,
};
use node_agent::supervisor::{
    BootFiles as _, CpuidLeaf as _, DiskFile as _, ExitReason as _, IncomingLaunch as _,
    Launch as _, Nic as _, NoProgram as _, NodeFirmware as _, Purpose as _, ResolveError as _,
    RunningVm as _, StartError as _, Started as _, Stop as _, Supervisor as _,
    SupervisorConfig as _, VmDisks as _, VmError as _, VmExited as _, VmState as _, Writes as _,
    mac_of as _, resolve as _,
};
use node_agent::task::{
    KEPT_MAX as _, LOG_MAX as _, TaskContext as _, TaskFailure as _, TaskStore as _, parse_id as _,
};
use node_agent::telemetry::{
    install as _, notify_longer as _, notify_ready as _, notify_status as _, notify_stopping as _,
};
use node_agent::transit::follow as _;
use node_agent::tree::run as _;
use node_agent::vms::{
    ImageShared as _, ImageUse as _, Shutdowns as _, check_migration as _, check_sharing as _,
    copy as _, create as _, create_snapshot as _, delete as _, delete_snapshot as _, ignore as _,
    image_uses as _, list as _, list_snapshots as _, manage as _, migrate as _, pause as _,
    reset as _, restore_snapshot as _, resume as _, show as _, shutdown as _, snapshot_holder as _,
    specs as _, start as _, stop as _,
};
use node_agent::watchdog::{
    Watchdog as _, WatchdogError as _, get_boot_status as _, get_support as _, get_timeout as _,
    keep_alive as _, set_options as _, set_timeout as _,
};
use node_agent::witness::allocator_gives_back as _;
use proto::backup::{
    BackupError as _, Header as _, Reader as _, Row as _, Summary as _, Writer as _, is_kept as _,
};
use proto::document::{
    DOCUMENT_MAX as _, Document as _, DocumentError as _, Fault as _, Faults as _, Position as _,
    check as _, locate as _, parse as _,
};
use proto::documents::{
    AccessDocument as _, Admission as _, AnyDocument as _, BalanceBy as _, BootSpec as _,
    CMDLINE_MAX as _, CPUS_MAX as _, CloudInitSpec as _, ClusterDocument as _, CpuModel as _,
    DiskCache as _, DiskFormat as _, DiskSpec as _, DocumentKind as _, DocumentPath as _,
    FencingAgent as _, FencingLevel as _, HaSettings as _, HaSpec as _, HistorySettings as _,
    InvalidImage as _, LimitSettings as _, MEMORY_MIN as _, MigrationSettings as _,
    NIC_QUEUES_MAX as _, NetworkSpec as _, NetworksDocument as _, NicSpec as _, NodeDocument as _,
    PATH_MAX as _, PathKind as _, PathRefused as _, PoolKind as _, PoolSpec as _, Role as _,
    RolesByName as _, RuleKind as _, RuleSpec as _, RulesDocument as _, SEGMENT_MAX as _,
    ShutdownPolicy as _, StorageDocument as _, ValidatedVmSpec as _, VmSpec as _, WEIGHT_MAX as _,
    classify as _, parse_image as _, parse_mac as _, roles as _,
};
use proto::keys::{
    ACCESS as _, ADMINISTRATION as _, CA_TRUST as _, CERTIFICATES as _, CLUSTER_DOCUMENT as _,
    DISKS as _, FENCED as _, HA_CLOSED as _, HA_DISARMED as _, HA_FAILURES as _, HA_HOLDERS as _,
    HA_LEADER as _, HA_POWER as _, HA_UNARMED as _, HISTORY_AGE as _, IDENTITY as _,
    NETWORKS_DOCUMENT as _, NODE_DOCUMENTS as _, NODES as _, PLACEMENTS as _, PRIV as _,
    REMOVALS as _, RULES_DOCUMENT as _, SECRETS as _, SNAPSHOTS as _, STATUS as _,
    STORAGE_DOCUMENT as _, VERIFICATION as _, VMS as _, access_document as _, ca_trust as _,
    certificate as _, closed as _, disk_claim as _, failures as _, fenced as _, lease_holder as _,
    node as _, node_document as _, placement as _, power as _, removal as _, secret as _,
    snapshot as _, snapshots as _, unarmed as _, vm_document as _,
};
use proto::methods::{METHODS as _, Method as _, PACKAGE as _};
use proto::record::{
    Absence as _, AbsenceKind as _, AdministrationRecord as _, AgeMark as _, AgeRecord as _,
    CertificateHolder as _, CertificateRecord as _, CpuidRecord as _, Disarm as _,
    DisarmedRecord as _, DiskClaim as _, DisksFailed as _, FailuresRecord as _, FencedRecord as _,
    HaLeaderRecord as _, Ignored as _, LeaseHolder as _, MemberVerification as _,
    NetworkRecord as _, NodeRecord as _, Phase as _, Placement as _, PoolKind as _,
    PoolRecord as _, PowerRecord as _, RemovalRecord as _, RemovalState as _, Requested as _,
    Resume as _, Revocation as _, SnapshotDisk as _, SnapshotMemory as _, SnapshotRecord as _,
    UnarmedRecord as _, VerificationOutcome as _, VerificationRecord as _,
};
use proto::schema::{
    Default as _, Described as _, Explanation as _, Field as _, Shape as _, Table as _,
    explain as _,
};
use proto::{
    BootSpec as _, ByteSize as _, CMDLINE_MAX as _, CPUS_MAX as _, CloudInitSpec as _,
    CpuModel as _, DiskCache as _, DiskFormat as _, DiskSpec as _, DocumentError as _,
    Generation as _, HaSpec as _, InvalidImage as _, InvalidLifeSign as _, InvalidName as _,
    InvalidSize as _, InvalidTimeSpan as _, LifeSign as _, MEMORY_MIN as _, NIC_QUEUES_MAX as _,
    Name as _, NicSpec as _, NodeId as _, Revision as _, TREE_TYPE as _, TimeSpan as _,
    VM_OVERHEAD_BYTES as _, ValidatedVmSpec as _, VmId as _, VmSpec as _, parse_image as _,
    parse_mac as _, tree_mounts as _, v1 as _, vm_needs_bytes as _,
};
use vm_process::handover::send as _;
use vm_process::jail::seccomp::{FilterError as _, confine as _, install as _};
use vm_process::jail::{
    JailError as _, drop_privileges as _, enter_namespaces as _, join_cgroup as _,
};
use vm_process::text::give_back as _;
use vm_process::{
    BootFiles as _, CpuidLeaf as _, DiskFile as _, ExitRecord as _, Folder as _, GO as _,
    IncomingLaunch as _, Launch as _, Nic as _, ProcessLaunch as _, Startup as _, Tap as _,
    TapError as _, VNET_HEADER_BYTES as _, main as _, open_vhost as _, rarp_frame as _,
};
use vmm_core::acpi::{AcpiTables as _, LinkedTable as _, tables as _};
use vmm_core::boot::{
    BootError as _, BootRegisters as _, BootSource as _, RegistersError as _,
    set_boot_registers as _,
};
use vmm_core::bus::{Bus as _, BusDevice as _, RangeTaken as _};
use vmm_core::cpuid::{CpuidEntry as _, CpuidError as _, CpuidList as _, CpuidPolicy as _};
use vmm_core::gate::{NO_DEADLINE as _, Refused as _, WriteGate as _, boottime_ns as _};
use vmm_core::interrupt::{
    Gsi as _, GsiRouter as _, InterruptError as _, KvmPlatform as _, MsiVector as _, Platform as _,
};
use vmm_core::kvm_ext::{
    KVM_CLEAR_DIRTY_LOG as _, KVM_GET_DEVICE_ATTR as _, KVM_GET_XSAVE2 as _,
    KVM_HAS_DEVICE_ATTR as _, KVM_REINJECT_CONTROL as _, KVM_SET_DEVICE_ATTR as _,
    KVM_SET_XSAVE as _, clear_dirty_log as _, drop_missed_ticks as _, get_xsave as _,
    set_tsc_offset as _, set_xsave as _, tsc_offset as _,
};
use vmm_core::legacy::Notify as _;
use vmm_core::legacy::fw_cfg::{FwCfg as _, PORT as _, SavedFwCfg as _};
use vmm_core::legacy::i8042::{COMMAND_PORT as _, I8042 as _, PORT as _, SavedI8042 as _};
use vmm_core::legacy::log_ring::{LogChunk as _, LogFile as _, LogRing as _};
use vmm_core::legacy::power::{
    CONTROL_OFFSET as _, Power as _, RESET_OFFSET as _, RESET_VALUE as _, SLEEP_TYPE_S5 as _,
    SavedPower as _, SciLine as _,
};
use vmm_core::legacy::rtc::{PORT as _, REGISTER_CENTURY as _, Rtc as _};
use vmm_core::legacy::serial::{IrqTrigger as _, SavedSerial as _, SerialLine as _};
use vmm_core::legacy::watchdog::{
    COUNT_MAX as _, COUNT_MIN as _, COUNTDOWN_OFFSET as _, RESET_OFFSET as _, UNIT as _,
    Watchdog as _,
};
use vmm_core::machine::{
    Answer as _, Machine as _, MachineConfig as _, MachineError as _, MachineEvent as _,
    ResetCause as _, RunState as _, Saving as _, VARIABLES_IMAGE as _, VCPUS_MAX as _,
    VcpuCount as _,
};
use vmm_core::memory::dirty::{DirtyError as _, DirtyLog as _};
use vmm_core::memory::fault::{
    UFFDIO_API as _, UFFDIO_COPY as _, UFFDIO_REGISTER as _, UFFDIO_UNREGISTER as _,
    UFFDIO_WAKE as _, UFFDIO_ZEROPAGE as _, USERFAULTFD_IOC_NEW as _, Userfault as _,
    WatchedMemory as _,
};
use vmm_core::memory::hotplug::{BLOCK_BYTES as _, HotplugRegion as _};
use vmm_core::memory::layout::{
    ACPI_END as _, ACPI_START as _, EBDA_START as _, FIRMWARE_SHADOW as _,
    FIRMWARE_SHADOW_END as _, HIGH_MEMORY as _, HIGH_RAM_START as _, HOLE_START as _,
    IOAPIC_START as _, KVM_IDENTITY_MAP as _, KVM_TSS as _, LAPIC_START as _, MAX_FIRMWARE as _,
    MIN_MEMORY as _, PCI_ECAM_SIZE as _, PCI_ECAM_START as _, PCI_HIGH_MMIO_SIZE as _,
    PCI_HIGH_MMIO_START as _, PCI_LOW_MMIO_SIZE as _, PCI_LOW_MMIO_START as _, PCI_MMIO_SIZE as _,
    PCI_MMIO_START as _, PIIX4_PM_PORT as _, PM_PORT as _, PM_PORTS as _, PROCESSORS_PORT as _,
    PROCESSORS_PORTS as _, SCI_GSI as _, SERIAL_GSI as _, SERIAL_PORT as _, VARIABLES_SLOT as _,
    WATCHDOG_PORT as _, WATCHDOG_PORTS as _, firmware_range as _, ram_ranges as _,
    variables_range as _,
};
use vmm_core::memory::{
    GuestMemory as _, KernelWrites as _, MemoryError as _, PAGE_SIZE as _, Written as _,
    create as _,
};
use vmm_core::migrate::converge::{
    Decision as _, Estimate as _, GaveUp as _, Limits as _, Round as _, StopReason as _,
    decide as _, estimate as _, time_left as _,
};
use vmm_core::migrate::source::{
    Commit as _, CommitWanted as _, Migrated as _, Phase as _, Progress as _, SourceHooks as _,
    SourceOptions as _, migrate as _,
};
use vmm_core::migrate::target::{
    MissingMemory as _, Outcome as _, Ready as _, TargetOptions as _, receive as _,
};
use vmm_core::migrate::tls::{
    CONNECTIONS_MAX as _, Fingerprint as _, Identity as _, InvalidFingerprint as _,
    TlsAcceptor as _, TlsConnector as _,
};
use vmm_core::migrate::{
    Acceptor as _, CancelToken as _, Commit as _, CommitWanted as _, Connector as _,
    DirtyPages as _, Fetching as _, IncomingVm as _, Migrated as _, MigrationVm as _,
    MissingMemory as _, MovedDisk as _, Outcome as _, PAGE_SIZE as _, PROTOCOL_MAX as _,
    PROTOCOL_MIN as _, PageRun as _, Pagemap as _, Phase as _, Progress as _, Ready as _,
    SourceError as _, SourceHooks as _, SourceOptions as _, Stream as _, StreamError as _,
    Subject as _, TargetError as _, TargetOptions as _, VmError as _, migrate as _, receive as _,
};
use vmm_core::pci::{
    ConfigState as _, Msix as _, MsixState as _, NO_VECTOR as _, NewDevice as _, PciError as _,
    PciLayout as _, PciRoot as _, SECTION_CHIP as _, SECTION_DEVICE as _, SECTION_ROOT as _,
    SECTION_TRANSPORT as _, SLOTS as _,
};
use vmm_core::saved::{Loading as _, MEMORY_FILES as _, SavedFiles as _};
use vmm_core::sockets::{Loan as _, Sockets as _};
use vmm_core::state::{
    SECTION_BYTES_MAX as _, SECTIONS_MAX as _, STATE_BYTES_MAX as _, Section as _, StateError as _,
    find_section as _, read_sections as _, write_sections as _,
};
use vmm_core::threads::{KVM_RUN as _, Kind as _, confine_with as _, spawn as _};
use vmm_core::vcpu::{
    Buses as _, MsrIndices as _, PauseTimeout as _, Pulse as _, Throttle as _, VcpuContext as _,
    VcpuControl as _, VcpuState as _, VcpuStateError as _, join_tsc as _, spawn as _,
};
use vmm_core::virtio::{
    Backing as _, BalloonControl as _, BlockConfig as _, Buffers as _, BuffersError as _,
    ConsolePort as _, DeviceError as _, DeviceEvent as _, DeviceQueue as _, DiskHealth as _,
    EventSink as _, GiveSlot as _, GuestStats as _, Image as _, ImageError as _, KernelAccess as _,
    MAX_DESCRIPTORS as _, MemControl as _, NetConfig as _, NicStatus as _, Qcow2Header as _,
    QueueBroken as _, QueueState as _, RateLimits as _, Request as _, Run as _, Signal as _,
    Tap as _, TapError as _, TransportState as _, VirtioDevice as _, VirtioPci as _,
    VsockError as _, VsockHost as _, VsockStream as _, no_events as _, split_chain as _,
};

// Also a module, so the import above does not prove that the function exists.
const _: () = {
    let _ = ha_manager::plan;
};
