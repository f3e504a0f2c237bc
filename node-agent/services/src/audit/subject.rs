//! Which calls are recorded, and which of their fields.

use prost::Message;
use proto::v1::{self, AuditEntry, write_op};

use crate::access::logins::{passkeys, secret};
use crate::access::{Needs, Reach, Rule};
use crate::task::parse_id;

pub(super) fn is_recorded(rule: &Rule) -> bool {
    match rule.call.split_once('.').unwrap_or_default() {
        ("Sessions", "Login" | "FinishOidc" | "Logout" | "CreateLink")
        | ("Membership", "IssueClient") => true,
        // They need more than the viewer role, but change nothing.
        ("Vms", "CheckMigration")
        | ("HostNetworks", "Show")
        | ("Guests", "PollCommand")
        | ("Nodes", "Check")
        | ("Mappings", "ListDevices" | "CheckDirectory")
        | ("Audit" | "Users" | "Notifications", "List") => false,
        _ => rule.changes() || rule.needs == Needs::Root || Reach::of(rule) == Reach::Own,
    }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    M::decode(bytes).ok()
}

/// What the first message of a call names.
pub(super) fn of_request(rule: &Rule, bytes: &[u8]) -> Option<String> {
    // These two messages stand for all that have text in field 1, or in fields 1 and 2.
    let first = || decode::<v1::VmRequest>(bytes).map(|it| it.vm);
    let both = |separator: &str| {
        decode::<v1::RenameVmRequest>(bytes).map(|it| [it.vm, it.name].join(separator))
    };
    let tried = |subject: String, dry_run: bool| match dry_run {
        true => format!("{subject} (dry run)"),
        false => subject,
    };
    Some(match rule.call.split_once('.')? {
        ("Config", "Commit") => {
            let commit: v1::CommitRequest = decode(bytes)?;
            let paths: Vec<String> = commit.changes.into_iter().map(|it| it.path).collect();
            tried(paths.join(" "), commit.dry_run)
        }
        ("Config", "Txn") => {
            let writes = decode::<v1::TxnRequest>(bytes)?.writes.into_iter();
            let keys = writes.filter_map(|write| write.op).map(|op| match op {
                write_op::Op::Put(put) => put.key,
                write_op::Op::Delete(delete) => delete.key,
            });
            keys.collect::<Vec<_>>().join(" ")
        }
        ("Vms", "Create") => {
            let create: v1::CreateVmRequest = decode(bytes)?;
            tried(name_in(&create.document)?, create.dry_run)
        }
        ("Imports", "CreateVm") => {
            let header = decode::<v1::VmCreateRequest>(bytes)?.header?;
            tried(name_in(&header.document)?, header.dry_run)
        }
        ("Imports", "ImportVm") => {
            let header = decode::<v1::VmImportRequest>(bytes)?.header?;
            tried(format!("{} {}", header.name, header.file), header.dry_run)
        }
        // Only the host, also if the user has written `USER:PASSWORD@` before it.
        ("HostImports", "Import") => {
            let header = decode::<v1::HostImportRequest>(bytes)?.header?;
            let host = header.from.rsplit('@').next()?;
            let vm = if header.all { "(all)" } else { header.vm.as_str() };
            let shutdown = if header.shutdown { " (shutdown)" } else { "" };
            let dry_run = header.options.as_ref().is_some_and(|options| options.dry_run);
            tried(format!("{host} {vm}{shutdown}"), dry_run)
        }
        // Never the source, which may be a URL with a password.
        ("ContainerImages", "Create") => {
            let header = decode::<v1::ContainerCreateRequest>(bytes)?.header?;
            tried(name_in(&header.document)?, header.dry_run)
        }
        ("ContainerImages", "Update") => {
            let update: v1::ContainerUpdateRequest = decode(bytes)?;
            format!("{}{}", update.vm, if update.rollback { " (rollback)" } else { "" })
        }
        // Only the host, also if the user has written `USER:PASSWORD@` before it.
        ("ContainerImages", "SetRegistry" | "DeleteRegistry") => {
            first()?.rsplit('@').next().map(str::to_owned)?
        }
        ("HostNetworks", "Apply") => {
            let apply: v1::ApplyHostNetworkRequest = decode(bytes)?;
            tried(apply.node, apply.dry_run)
        }
        ("HostNetworks", "Bridge") => {
            let bridge: v1::BridgeInterfaceRequest = decode(bytes)?;
            tried(format!("{} {}", bridge.node, bridge.interface), bridge.dry_run)
        }
        // Both requests have these fields. The answer to a download names the backup that was chosen.
        ("BackupFiles", "List" | "Download") => {
            let v1::DownloadBackupFileRequest { vm, repo, id, path, .. } = decode(bytes)?;
            format!("{vm} {repo} {} {path}", if id.is_empty() { "-" } else { id.as_str() })
        }
        ("Updates", "Start") => {
            let start: v1::StartClusterUpdateRequest = decode(bytes)?;
            let reboot = if start.reboot.is_empty() { "if-needed" } else { start.reboot.as_str() };
            format!("reboot={reboot} {}", start.stop_vms.join(" ")).trim_end().to_owned()
        }
        // Never the URL, which may have a password.
        ("Imports", "ImportImage") => {
            let header = decode::<v1::ImageImportRequest>(bytes)?.header?;
            let name = if header.name.is_empty() { header.file } else { header.name };
            format!("{}/{name}", header.pool)
        }
        ("Imports", "InspectUrl") => host_in(&first()?)?.to_owned(),
        ("Storage", "ImportImage") => {
            let header = decode::<v1::ImportImageRequest>(bytes)?.header?;
            format!("{}/{}", header.pool, header.name)
        }
        ("Storage", "CreatePool") => decode::<v1::CreatePoolRequest>(bytes)?.pool?.name,
        ("NodeDisks", "CreatePool") => {
            let create: v1::CreatePoolOnDisksRequest = decode(bytes)?;
            format!("{} {}", create.pool?.name, create.disks.join(" "))
        }
        ("Storage", "CreateNetwork") => decode::<v1::CreateNetworkRequest>(bytes)?.network?.name,
        ("Storage", "DeleteImage" | "DeleteSnippet") | ("Imports", "Download") => both("/")?,
        // Never the environment or the input, which are the places for secrets.
        ("Containers", "Exec") => {
            let exec: v1::ContainerExecInput = decode(bytes)?;
            let command =
                if exec.command.is_empty() { "(shell)".to_owned() } else { exec.command.join(" ") };
            format!("{} {command}", exec.vm)
        }
        ("Containers", "CopyIn" | "CopyOut") => both(" ")?,
        ("Sessions", "Login") => {
            let login: v1::LoginRequest = decode(bytes)?;
            let id = login.passkey.map(|passkey| secret::hex(&passkey.credential_id));
            id.map_or(login.user, |id| format!("passkey {}", passkeys::fingerprint(&id)))
        }
        ("Users", "BeginPasskey" | "AddPasskey" | "RemovePasskey") => both(" ")?,
        ("Users", "RenamePasskey") => {
            let v1::RenamePasskeyRequest { user, name, new_name } = decode(bytes)?;
            format!("{user} {name} {new_name}")
        }
        ("Vms", "Migrate" | "Rename" | "Copy")
        | ("Vms", "CreateSnapshot" | "RestoreSnapshot" | "DeleteSnapshot")
        | ("Volumes", "MoveDisk" | "ResizeDisk" | "MoveCopy" | "UseStaleCopy")
        | ("Nodes", "Rename")
        | ("Backups", "Create" | "Delete" | "Restore" | "Verify")
        | ("Users", "CreateToken" | "RevokeToken") => both(" ")?,
        ("Volumes", "ReadSnippet") => both("/snippets/")?,
        _ if Reach::of(rule) == Reach::Vm => first()?,
        ("Nodes", "Drain" | "Resume" | "Shutdown" | "Reset" | "Fence" | "TestFencing")
        | ("Nodes", "SetSecret" | "DeleteSecret")
        | ("Storage", "DeletePool" | "DeleteNetwork")
        | ("Networks", "Update" | "AddForward" | "RemoveForward")
        | ("Firewall", "AddRule" | "RemoveRule" | "Update" | "PutSet")
        | ("Firewall", "DeleteSet" | "DeleteGroup")
        | ("Mappings", "Create" | "Delete")
        | ("Backups", "CreateRepo" | "DeleteRepo" | "CheckRepo" | "Prune")
        | ("Backups", "CreateJob" | "DeleteJob" | "RunJob")
        | ("Membership", "Init" | "RemoveNode" | "TransferLeader" | "IssueClient")
        | ("Membership", "RenewCertificates" | "RevokeCertificates")
        | (
            "Users",
            "Create" | "Update" | "Delete" | "SetPassword" | "EnableTotp" | "DisableTotp",
        )
        | ("Users", "CreateGroup" | "UpdateGroup" | "DeleteGroup" | "CheckRealm")
        | ("Sessions", "CreateLink")
        | ("ClusterShutdown", "Start")
        | ("Ha", "Disarm")
        | ("HostNetworks", "Confirm" | "Rollback")
        | ("HaOperations", "Rehearse")
        | ("Tasks", "Cancel" | "Resolve")
        | ("Volumes", "VerifyCopies" | "ConvertPool" | "ImportDisks")
        | ("Notifications", "Test") => first()?,
        _ => return None,
    })
}

/// The other parts of a URL may be secret.
fn host_in(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split(['/', '?', '#']).next()?.rsplit('@').next()
}

fn name_in(document: &str) -> Option<String> {
    // Larger ones are refused anyway, and anybody can send one.
    let table: toml::Table =
        toml::from_str(Some(document).filter(|it| it.len() <= 256 << 10)?).ok()?;
    table.get("name")?.as_str().map(str::to_owned)
}

/// Notes what an answer with the status OK says: a task, a refusal, or a more exact subject.
pub(super) fn note_answer(entry: &mut AuditEntry, bytes: &[u8]) {
    match entry.call.as_str() {
        "BackupFiles.Download" => {
            let header = decode::<v1::BackupFileChunk>(bytes).and_then(|chunk| chunk.header);
            if let Some(v1::BackupFileHeader { backup: Some(backup), path, .. }) = header {
                entry.subject = format!("{} {} {} {path}", backup.vm, backup.repo, backup.id);
            }
        }
        "Config.Commit" => {
            let refusals = decode::<v1::CommitResponse>(bytes).unwrap_or_default().refusals;
            entry.reason = refusals.into_iter().next().unwrap_or_default().reason_code;
        }
        "Config.Txn" => {
            if decode::<v1::TxnResponse>(bytes).is_some_and(|it| !it.succeeded) {
                entry.reason = proto::Reason::RevisionMismatch.as_str().to_owned();
            }
        }
        "Sessions.Login" => {
            if decode::<v1::LoginResponse>(bytes).is_some_and(|it| it.code_required) {
                entry.reason = "code-required".to_owned();
            }
        }
        "Vms.Create" => {
            entry.task_id = decode::<v1::CreateVmResponse>(bytes).unwrap_or_default().task_id;
        }
        _ => {
            let task = decode::<v1::TaskRef>(bytes).filter(|it| parse_id(&it.task_id).is_some());
            entry.task_id = task.unwrap_or_default().task_id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::rules;

    fn subject(call: &str, message: &impl Message) -> Option<String> {
        of_request(rules().find(|rule| rule.call == call).unwrap(), &message.encode_to_vec())
    }

    #[test]
    fn a_subject_has_names_and_no_secret() {
        let secret = v1::SetSecretRequest { name: "ipmi".into(), value: b"hidden".to_vec() };
        assert_eq!(subject("Nodes.SetSecret", &secret).unwrap(), "ipmi");
        let registry = v1::SetRegistryRequest {
            host: "ann:hidden@a.test".into(),
            password: "hidden".into(),
            ..v1::SetRegistryRequest::default()
        };
        assert_eq!(subject("ContainerImages.SetRegistry", &registry).unwrap(), "a.test");
        let begin = v1::BeginPasskeyRequest {
            user: "ann".into(),
            name: "phone".into(),
            password: "hidden".into(),
            ..v1::BeginPasskeyRequest::default()
        };
        assert_eq!(subject("Users.BeginPasskey", &begin).unwrap(), "ann phone");
        let join = v1::JoinRequest { token: "hidden".into(), ..v1::JoinRequest::default() };
        assert_eq!(subject("Membership.Join", &join), None);
        let keys = v1::SendKeysRequest {
            vm: "web".into(),
            keys: vec!["a".into()],
            text: "hidden".into(),
            keyboard: "de".into(),
        };
        assert_eq!(subject("Displays.SendKeys", &keys).unwrap(), "web");
        let exec = v1::ContainerExecInput {
            vm: "web".into(),
            command: vec!["ls".into(), "/".into()],
            env: [("KEY".to_owned(), "hidden".to_owned())].into(),
            stdin: b"hidden".to_vec(),
            ..v1::ContainerExecInput::default()
        };
        assert_eq!(subject("Containers.Exec", &exec).unwrap(), "web ls /");
        let copy = v1::ContainerCopyInput {
            vm: "web".into(),
            path: "/etc".into(),
            data: vec![0xff],
            complete: true,
        };
        assert_eq!(subject("Containers.CopyIn", &copy).unwrap(), "web /etc");
        let migrate = v1::MigrateVmRequest {
            vm: "web".into(),
            target: "n2".into(),
            limit_ms: 5,
            ..v1::MigrateVmRequest::default()
        };
        assert_eq!(subject("Vms.Migrate", &migrate).unwrap(), "web n2");
    }
}
