//! The arguments of the commands that `clusterctl vm` and `clusterctl container` share.

use proto::v1;
use proto::v1::vms_client::VmsClient;
use tonic::transport::Channel;

use super::{Targets, at_least_one, migrate};
use crate::connect::Session;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct Graceful {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Time to wait for the guest to power off [default: 60s, or more for a container with a long
    /// `stop_timeout`]
    #[arg(long, value_name = "TIME")]
    pub(super) limit: Option<proto::TimeSpan>,
    /// Force the VM off when --limit expires. WARNING: unsaved guest data is lost
    #[arg(long)]
    pub(super) force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Deletion {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Also delete the writable disks, the UEFI variables, the TPM state and the snapshots.
    /// WARNING: this cannot be undone
    #[arg(long)]
    pub(super) with_disks: bool,
    /// Do not ask for confirmation when --all or a filter selects the VMs
    #[arg(long)]
    pub(super) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Migration {
    /// Name or numeric ID of the VM
    pub(crate) vm: String,
    /// Target node [default: the least loaded node]
    #[arg(default_value = "", hide_default_value = true)]
    pub(super) target: String,
    /// Maximum downtime to aim for, such as 30ms [default: the cluster's `migration.downtime`]
    #[arg(long, value_name = "TIME")]
    pub(super) downtime: Option<proto::TimeSpan>,
    /// Bandwidth limit per second in whole MiB, such as 200MiB [default: the cluster's
    /// `migration.bandwidth`]
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<proto::ByteSize>,
    /// Compress the transfer when the network is slower than compression [default: the
    /// cluster's `migration.compress`]
    #[arg(long)]
    compress: bool,
    /// Time limit for pre-copy, such as 30s or 5min, after which --on-timeout applies [default:
    /// none, copy while it makes progress]
    #[arg(long, value_name = "TIME")]
    limit: Option<proto::TimeSpan>,
    /// Action when pre-copy does not converge [default: complete if the expected downtime is at
    /// most 3 s, else cancel]
    #[arg(long, value_enum)]
    on_timeout: Option<OnTimeout>,
    /// Switch to post-copy instead of throttling the guest when pre-copy does not converge.
    /// WARNING: the guest's memory is lost if the source node fails during post-copy
    #[arg(long, conflicts_with = "on_timeout")]
    post_copy: bool,
    /// Copy disks in local pools even if the cluster chooses the target [default: only when
    /// TARGET is given]
    #[arg(long)]
    with_disks: bool,
    /// Convert the copied disks to this format. The VM document is updated; image names do not
    /// change [default: keep the format]
    #[arg(long, value_name = "FORMAT", value_parser = ["raw", "qcow2"])]
    disk_format: Option<String>,
    /// Check whether the VM can migrate and show how much data would be transferred
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum OnTimeout {
    /// Cancel the migration; the VM keeps running on the source node
    Cancel,
    /// Complete the migration, however long the downtime
    Force,
    /// Switch to post-copy; also applies if the guest would need heavy throttling
    PostCopy,
}

impl Migration {
    pub(super) async fn run(
        self,
        session: &Session,
        client: &mut VmsClient<Channel>,
    ) -> Result<(), Failure> {
        let on_timeout = match self.on_timeout {
            None => v1::OnTimeout::Unspecified,
            Some(OnTimeout::Cancel) => v1::OnTimeout::Cancel,
            Some(OnTimeout::Force) => v1::OnTimeout::Force,
            Some(OnTimeout::PostCopy) => v1::OnTimeout::PostCopy,
        };
        if let Some(limit) = self.bandwidth.filter(|limit| limit.0 < 1 << 20) {
            eprintln!(
                "warning: --bandwidth of {} bytes is raised to the lowest limit, 1MiB per second; \
                 write a unit, such as 200MiB, or leave it out",
                limit.0
            );
        }
        let request = v1::MigrateVmRequest {
            vm: self.vm,
            target: self.target,
            // 0 stands for the cluster's settings.
            downtime_limit_ms: self.downtime.map_or(0, |it| at_least_one(it.as_ms())),
            bandwidth_limit_mib_s: self.bandwidth.map_or(0, |it| at_least_one(it.0 >> 20)),
            limit_ms: self.limit.map_or(0, |limit| limit.as_ms()),
            on_timeout: on_timeout.into(),
            post_copy: self.post_copy,
            reason: String::new(),
            compress: self.compress,
            with_disks: self.with_disks,
            disk_format: self.disk_format.unwrap_or_default(),
        };
        if self.dry_run {
            return migrate::check(session, client, request).await;
        }
        migrate::run(session, client, request).await
    }
}
